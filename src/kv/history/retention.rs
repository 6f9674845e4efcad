//! How much the history keeps from cluster version 7, unless its size is set explicitly.
//!
//! While native or etcd clients write, the history borrows memory that the quota does not use, and
//! gives it back as the store grows. So the memory plan holds without a part for a large history,
//! and a cluster with only Redis clients borrows nothing. From cluster version 8, the history also
//! borrows no more than its [credit](super::credit).

use super::History;
use super::deletions::Deletions;
use crate::kv::api::numbers::Revision;
use crate::kv::data::digest::Digest;

/// How long changes stay in borrowed memory. Kubernetes compacts every five minutes, up to the
/// revision of five minutes before.
pub(super) const KEEP_MS: u64 = 600_000;
/// The most changes for which memory is borrowed. Every snapshot writes them again, so millions of
/// small ones would slow a busy cluster.
pub(super) const MAX_CHANGES: usize = if cfg!(test) { 40_000 } else { 200_000 };
/// How long the last revision stays although it exceeds the limit.
const KEEP_LAST_MS: u64 = 10_000;
/// How many borrowed bytes one command gives back, besides its own size. Dropping hundreds of MiB
/// at once would stall the replica.
const STEP: usize = 1 << 20;
/// How many borrowed bytes one [release](History::release) gives back.
const RELEASE_STEP: usize = 32 << 20;
/// How long after a release nothing is borrowed. The same writes would soon fill the disk again.
const PAUSE_MS: u64 = 3_600_000;

/// The replicated state that cluster version 7 adds to the history. Times are cluster times.
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Retention {
    /// The history has all changes after this time.
    pub forgotten_ms: u64,
    /// The history may borrow memory until this time.
    pub borrows_until_ms: u64,
    /// After a release, the history may not borrow memory before this time.
    pub paused_until_ms: u64,
    /// The bytes that the history may have beyond its size.
    pub borrowed: usize,
    pub deletions: Deletions,
}

impl Retention {
    pub(super) fn digest(&self, digest: &mut Digest) {
        let borrowed = self.borrowed as u64;
        let unknown = self.deletions.unknown;
        digest.numbers([self.forgotten_ms, self.borrows_until_ms, borrowed, unknown]);
        digest.number(self.paused_until_ms);
        for (first, (last, revision)) in self.deletions.spans() {
            digest.bytes(&first);
            digest.number(*revision);
            digest.bytes(last);
        }
    }
}

/// The memory beyond its size that a history may use, in bytes.
#[derive(Clone, Copy)]
pub(in crate::kv) struct Spare {
    /// For the replicated changes.
    pub replicated: usize,
    /// For those together with the [retained](super::retained) ones.
    pub total: usize,
}

impl History {
    /// Enables cluster version 7. Any key may have been deleted up to the revision `unknown`.
    pub fn raise(&mut self, now_ms: u64, unknown: Revision) {
        self.retention.get_or_insert(Retention {
            forgotten_ms: now_ms,
            deletions: Deletions::new(unknown, []),
            ..Retention::default()
        });
    }

    /// Notes a write of a client that may watch or read the past.
    pub fn extend_retention(&mut self) {
        if let Some(retention) = &mut self.retention {
            retention.borrows_until_ms = self.now_ms.saturating_add(KEEP_MS);
        }
    }

    /// Sets the time of the next changes, for a command whose [tick](Self::tick) follows it.
    pub fn set_time(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }

    /// Adjusts how much the history borrows, and drops the changes that no longer fit. Call before
    /// each command, which has `command_bytes`. `spare` is `None` if the history has an explicit
    /// size.
    pub fn tick(&mut self, now_ms: u64, size: usize, spare: Option<Spare>, command_bytes: usize) {
        let Some(retention) = &mut self.retention else {
            return;
        };
        self.now_ms = now_ms;

        let used = retention.borrowed.min(self.bytes.saturating_sub(size));
        let min_borrowed = used.saturating_sub(STEP + command_bytes);
        let may_borrow = (retention.paused_until_ms..retention.borrows_until_ms).contains(&now_ms);
        retention.borrowed = spare.map_or(0, |spare| {
            if may_borrow { min_borrowed.max(spare.replicated) } else { min_borrowed }
        });

        if let Some(credit) = &mut self.credit {
            credit.tick(now_ms, used as u64, (STEP + command_bytes) as u64);
        }
        let room = spare.map_or(0, |spare| size + size / 2 + spare.total);
        self.retained.tick(now_ms, room, self.forgotten);

        let floor = size.max(self.bytes.saturating_sub(STEP));
        self.drop_while(size, self.last(), |history, first| {
            let is_old = now_ms.saturating_sub(first.meta.time_ms) > KEEP_MS;
            let is_excess = history.len > MAX_CHANGES && first.revision < history.last();
            history.bytes > floor && (is_old || is_excess)
        });
        self.trim(size);
    }

    /// Shrinks the history by up to [`RELEASE_STEP`] towards `size`, and keeps the history from
    /// growing for [`PAUSE_MS`]. Snapshots include the history, which holds the values of deleted
    /// keys. Without a release, deleting keys on a full disk would free no space for ten minutes.
    pub fn release(&mut self, size: usize) {
        if let Some(retention) = &mut self.retention {
            retention.paused_until_ms = self.now_ms.saturating_add(PAUSE_MS);
            let used = retention.borrowed.min(self.bytes.saturating_sub(size));
            retention.borrowed = used.saturating_sub(RELEASE_STEP);
        }
        self.trim(size);
    }

    /// The bytes that the history may have, if its size is `size`.
    pub fn limit(&self, size: usize) -> usize {
        let credit = self.credit.as_ref().map_or(u64::MAX, |credit| credit.bytes());
        (self.max_limit(size) as u64).min(credit.saturating_add(size as u64)) as usize
    }

    /// The [limit](Self::limit) of a history that has credit for all that it may borrow.
    pub fn max_limit(&self, size: usize) -> usize {
        size + self.retention.as_ref().map_or(0, |retention| retention.borrowed)
    }

    /// Whether watchers have had time to read a revision that was made at this time.
    pub(super) fn has_waited_for_watchers(&self, time_ms: u64) -> bool {
        self.retention.is_some() && self.now_ms.saturating_sub(time_ms) > KEEP_LAST_MS
    }
}
