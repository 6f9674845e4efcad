//! Decides whether a node is starting or removed, and which of its states it may serve unconfirmed.
//!
//! A node restarts from its snapshot, and does not know how much it had applied. The end of its log
//! is no bound either: entries are applied before the node's own disk has them, and a repair drops
//! the log. So the node serves its own state only after one
//! [confirmation](super::auth::confirmation), or from the commit index that a
//! [clean stop](CleanStop) has recorded.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::auth::confirmation::Stale;
use super::membership::join::is_member;
use super::runtime::sync::Mutex;
use super::shared::Shared;
use crate::machine::StateMachine;
use crate::raft::{EntryId, Index, Raft};
use crate::storage::{CleanStop, StorageError};

#[derive(Default)]
pub(crate) struct LifecycleState {
    has_had_leader: AtomicBool,
    /// The index of a committed configuration without this node, by a peer or by the file
    /// `members`; 0 if none is known. The node's own log may never get that far.
    removed_at: AtomicU64,
    /// The commit index at the end of the last run, if that run has recorded it.
    stopped_at: OnceLock<Index>,
    /// Whether the end of this run has yet to be recorded. Held while it is.
    owes_record: Mutex<bool>,
    serves_local_reads: AtomicBool,
}

impl LifecycleState {
    pub fn note_removal(&self, configuration: Index) {
        self.removed_at.fetch_max(configuration, Ordering::SeqCst);
    }

    /// Whether a removal was noted, and the node has not been added again.
    pub fn knows_of_removal(&self, raft: &Raft) -> bool {
        let at = self.removed_at.load(Ordering::SeqCst);
        at > 0 && !(raft.committed_configuration().index > at && is_member(raft))
    }
}

impl<S: StateMachine> Shared<S> {
    /// Whether the node has yet to follow its first leader. The ticker calls this too, so that a
    /// leader counts even if no client has asked meanwhile.
    pub(super) fn check_starting(&self) -> bool {
        let has_had_leader = &self.lifecycle.has_had_leader;
        if has_had_leader.load(Ordering::Relaxed) {
            return false;
        }
        let leader = self.followed_leader();
        has_had_leader.fetch_or(leader.is_ok(), Ordering::Relaxed);
        leader == Err(Stale::NoLeader)
    }

    pub(super) fn is_removed(&self) -> bool {
        self.with_raft(|raft| raft.is_removed() || self.lifecycle.knows_of_removal(raft))
    }

    /// See [`NodeApi::read_floor`](crate::net::NodeApi::read_floor).
    pub(super) fn read_floor(&self) -> Option<Index> {
        if self.is_removed() || self.replica().awaits_address {
            return None;
        }
        let confirmed = self.confirmations.current_at().map(|_| 0);
        confirmed.or(self.lifecycle.stopped_at.get().copied())
    }

    /// Takes the record of the last run's clean stop, and commits the log as far as it says.
    pub(super) fn resume_after_stop(&self) -> Result<(), StorageError> {
        if let Some(CleanStop { commit, is_read_floor: true, last, .. }) =
            CleanStop::take(&self.files.snapshots)?
            && self.with_raft(|raft| raft.term_at(last.index)) == Some(last.term)
        {
            self.update(|replica| replica.restore_commit(commit));
            self.lifecycle.stopped_at.get_or_init(|| commit);
        }
        *self.lifecycle.owes_record.lock() = true;
        Ok(())
    }

    /// Records the end of this run once, unless the node has failed. Call after its threads have
    /// ended.
    pub(super) fn record_clean_stop(&self) {
        let mut owes_record = self.lifecycle.owes_record.lock();
        if !std::mem::take(&mut *owes_record) || self.has_failure() {
            return;
        }

        let is_read_floor =
            self.lifecycle.serves_local_reads.load(Ordering::SeqCst) && self.read_floor().is_some();
        let stop = self.with_raft(|raft| clean_stop(raft, is_read_floor));
        if let Err(error) = stop.write(&self.files.snapshots) {
            log::warn!("cannot record the clean stop, so the next start sees a crash: {error}");
        }
    }
}

/// The record of a stop in this state. A node may stop before it has written its newest entries, or
/// before they have replaced others on disk. So the record names only a durable entry.
fn clean_stop(raft: &Raft, is_read_floor: bool) -> CleanStop {
    let last = raft.durable_commit().unwrap_or(EntryId::ZERO);
    CleanStop {
        durable: raft.durable_index(),
        last,
        commit: last.index,
        // A local read may have seen a committed entry that is not durable.
        is_read_floor: is_read_floor && last.index == raft.commit(),
    }
}

#[cfg(feature = "cli")]
impl<S: StateMachine> super::Handle<S> {
    /// Lets the run after a clean stop serve local reads without a quorum.
    pub(crate) fn expect_local_reads(&self) {
        self.shared.lifecycle.serves_local_reads.store(true, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Config, Configuration, Entry, Envelope, HardState, Message, Payload};

    /// A follower with three durable entries of term 1, which has not written this request yet.
    fn follower(prev: Index, end: Index, commit: Index) -> Raft {
        let entry = |id| Entry { id, time_ms: 0, payload: Payload::Empty };
        let config = Config::new(1, Configuration::of_voters(1..=3), 1);
        let durable = (1..=3).map(|index| entry(EntryId { term: 1, index })).collect();
        let mut raft = Raft::new(config, HardState { term: 2, vote: None }, durable);

        let entries = (prev + 1..=end).map(|index| entry(EntryId { term: 2, index })).collect();
        let message = Message::Append { prev: EntryId { term: 1, index: prev }, entries, commit };
        let from_dir = crate::raft::MemberId::plain(2).dir;
        raft.step(Envelope { from: 2, from_dir, to: 1, to_dir: None, term: 2, message });
        assert_eq!(raft.commit(), commit);
        raft
    }

    #[test]
    fn a_clean_stop_names_the_last_committed_entry_on_disk_whatever_is_unwritten() {
        for (prev, added) in (1..=3).flat_map(|prev| (0..=2).map(move |added| (prev, added))) {
            for commit in 1..=prev + added {
                let stop = clean_stop(&follower(prev, prev + added, commit), true);
                let index = commit.min(prev);
                assert_eq!(
                    (stop.last, stop.commit, stop.is_read_floor),
                    (EntryId { term: 1, index }, index, commit <= prev),
                    "{added} entries after {prev}, committed up to {commit}"
                );
            }
        }
    }
}
