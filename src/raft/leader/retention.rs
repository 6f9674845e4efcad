//! What a leader keeps for slow followers when it takes a snapshot, and for how long.
//!
//! A follower that loses its next entry to compaction needs a snapshot. If the same happens during
//! that transfer, or while it works off the entries since, it never catches up. So those entries
//! stay, as long as they are not much larger than the snapshot that would replace them. That is
//! enough for any link that is faster than the writes.
//!
//! Entries above the log's memory limit are [read from disk](crate::raft::log::on_disk) instead,
//! for as long as the disk has them.

use super::Leader;
use super::progress::Progress;
use crate::raft::common::Common;
use crate::raft::snapshot::sender::{SnapshotSender, StoredSnapshot};
use crate::raft::types::Index;

/// The entries may exceed the snapshot's size by this many times `trailing_bytes`, 64 MiB by
/// default. With a small state, a few large values would otherwise cause a snapshot transfer.
const MARGIN: usize = 8;

/// No entries are kept for a follower that was silent for this many election timeouts: 10 s by
/// default.
const SILENCE: u32 = 40;

/// A transfer is stalled after this many election timeouts without progress: 2 minutes by default.
/// That covers one chunk on a very slow link, and the follower's verification of a large file.
const STALL: u32 = 480;

impl Leader {
    /// The bytes of entries covered by `snapshot` that slow followers need. A follower that needs
    /// more than `most` does not count: a part of its entries would not spare it a snapshot.
    pub fn needed_bytes(&self, common: &Common, snapshot: &StoredSnapshot, most: usize) -> usize {
        let config = &common.config;
        let size = usize::try_from(snapshot.bytes).unwrap_or(usize::MAX);
        let most = most.min(size.saturating_add(config.trailing_bytes.saturating_mul(MARGIN)));
        let firsts = self.first_needed(common);
        let last = snapshot.meta.last.index;
        let needed = firsts.filter_map(|first| common.log.weight_within(first, last, most));
        needed.max().unwrap_or(0)
    }

    /// The first entry that each slow follower needs and can still get.
    pub fn first_needed(&self, common: &Common) -> impl Iterator<Item = Index> {
        let silence = SILENCE.saturating_mul(common.config.election_ticks);
        let members = self.progress.values().filter(|progress| progress.departing.is_none());
        let heard = members.filter(move |progress| progress.silent_ticks < silence);
        let firsts = heard.filter_map(Progress::lagging_from);
        firsts.filter(|first| *first > common.log.compacted())
    }

    pub fn has_stalled_transfer(&self, common: &Common) -> bool {
        let mut transfers = self.progress.values().filter_map(Progress::sending);
        transfers.any(|sending| is_stalled(common, sending))
    }
}

fn is_stalled(common: &Common, sending: &SnapshotSender) -> bool {
    sending.is_stalled(STALL.saturating_mul(common.config.election_ticks))
}

/// Ends a stalled transfer of an outdated snapshot, so that its file can be removed. The follower
/// gets the newest snapshot instead.
pub(super) fn drop_stalled_transfer(common: &Common, progress: &mut Progress) {
    if let Some(sending) = progress.sending()
        && is_stalled(common, sending)
        && let Some(newest) = common.snapshots.newest()
        && newest.meta.last.index > sending.last().index
    {
        progress.abandon_snapshot(&sending.snapshot().clone());
    }
}
