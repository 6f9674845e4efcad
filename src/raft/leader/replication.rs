//! Log replication: sends appends and heartbeats (paper 5.3), or a snapshot (paper 7).
//!
//! Each follower's [`Progress`] decides what may be sent. The concerns here are liveness and
//! bounded resources; safety rests on the follower's consistency check and on the commit rule.

use super::Leader;
use super::progress::Progress;
use super::retention;
use crate::raft::common::Common;
use crate::raft::entry::Entry;
use crate::raft::log::on_disk::LogRead;
use crate::raft::message::{Conflict, Message, Receiver};
use crate::raft::snapshot::sender::StoredSnapshot;
use crate::raft::types::{EntryId, Index, NodeId};

impl Leader {
    /// Probes followers that have stalled since the last heartbeat. This is the only loss
    /// detection: messages have no timers of their own.
    pub(crate) fn resend_probes(&mut self, common: &mut Common) {
        // A follower that needs a snapshot cannot be probed: its `prev` entry was compacted.
        for (id, progress) in &mut self.progress {
            if progress.heartbeat_due() && !progress.needs_snapshot(common.log.compacted()) {
                progress.probe_sent();
                let to = receiver(*id, progress);
                send_probe(common, to, progress.next());
            }
        }
    }

    /// Sends every follower a heartbeat with the commit index and the latest ReadIndex round.
    pub(crate) fn send_heartbeats(&mut self, common: &mut Common) {
        self.send_heartbeats_if(common, |_, _| true);
    }

    /// Sends followers a new commit index, which their watchers and subscribers wait for. While
    /// entries are uncommitted, a later append or announcement carries it instead.
    pub(crate) fn announce_commit(&mut self, common: &mut Common) {
        if common.log.committed() == common.log.last().index {
            // A listening follower asks once in each election timeout, and a request may be late.
            let interest_ticks = common.config.election_ticks.saturating_mul(4);
            self.send_heartbeats_if(common, |progress, commit| {
                commit > progress.announced && progress.unasked_ticks < interest_ticks
            });
        }
    }

    fn send_heartbeats_if(
        &mut self,
        common: &mut Common,
        is_due: impl Fn(&Progress, Index) -> bool,
    ) {
        let round = self.reads.number();
        let committed = common.log.committed();
        let matched_by_all = self.matched_by_all(common);

        for (id, progress) in &mut self.progress {
            // Past its match index the follower may have conflicting entries.
            let commit = committed.min(progress.matched());
            if !is_due(progress, commit) {
                continue;
            }

            progress.announced = commit;
            let heartbeat =
                Message::Heartbeat { commit, matched_by_all, round, time_ms: common.time.ms() };
            common.send_request(receiver(*id, progress), heartbeat);
        }
    }

    /// The last index durable on every member, including this node and learners.
    fn matched_by_all(&self, common: &Common) -> Index {
        let members = self.progress.values().filter(|progress| progress.departing.is_none());
        let others = members.map(Progress::matched);
        others.fold(common.log.durable(), Index::min)
    }

    /// Lets the log evict what every member has. The last to have it may be this node.
    pub(crate) fn note_matched_by_all(&self, common: &mut Common) {
        common.log.set_matched_by_all(self.matched_by_all(common));
    }

    /// Sends the follower snapshot chunks, a probe or entries, as its [`Progress`] allows.
    pub(crate) fn send_appends(&mut self, common: &mut Common, id: NodeId) {
        let Some(progress) = self.progress.get_mut(&id) else {
            return;
        };
        let to = receiver(id, progress);
        let base = common.log.compacted();

        retention::drop_stalled_transfer(common, progress);
        if progress.needs_snapshot(base) {
            // Do not read or take a snapshot for a follower that is down or removed.
            if !progress.active || progress.departing.is_some() {
                return;
            }
            // If no snapshot reaches the start of the log, this requests one for a later call.
            let Some(snapshot) = common.snapshots.reaching(base) else {
                return;
            };
            progress.send_snapshot(snapshot);
        }

        let sending = progress.sending();
        let needed = sending.map(|sending| (sending.last(), sending.received()));
        // Cancel queued disk reads for chunks that the follower no longer needs.
        common.snapshots.keep_requests(id, needed);

        let chunk_bytes = common.config.snapshot_part_bytes;
        let window = common.config.snapshot_window_bytes;
        while let Some((snapshot, chunk)) = progress.next_chunk(chunk_bytes, window) {
            common.request_chunk(to, snapshot, chunk);
        }

        if progress.may_probe() {
            progress.probe_sent();
            send_probe(common, to, progress.next());
        }

        let in_memory = common.log.base().index + 1..=common.log.last().index;
        while has_room(common, progress) && in_memory.contains(&progress.next()) {
            let max_bytes = common.config.max_append_bytes;
            let entries = common.log.slice(progress.next(), Index::MAX, max_bytes);
            send_entries(common, id, progress, entries);
        }
    }

    /// Whether a follower is ready for entries that must be read from disk.
    pub(crate) fn needs_log_read(&self, common: &Common) -> bool {
        self.progress.values().any(|progress| needs_disk(common, progress))
    }

    /// Whether a follower waits for data from the leader's disk, which may hang. A queued read
    /// counts, because a hung disk may block the I/O thread before the read begins. A snapshot
    /// transfer counts while entries are uncommitted, because the quorum may need that follower.
    pub(crate) fn awaits_log_read(&self, common: &Common) -> bool {
        // `active` would not do here, because every quorum check clears it.
        let responds = |progress: &Progress| progress.silent_ticks < common.config.election_ticks;
        let has_uncommitted = common.log.committed() < common.log.last().index;
        let waits = |progress: &Progress| {
            is_ready_for_disk(common, progress) || has_uncommitted && progress.sending().is_some()
        };
        self.progress.values().any(|progress| responds(progress) && waits(progress))
    }

    /// Takes the next read. The follower that is nearest to catching up comes first.
    pub(crate) fn take_log_read(&mut self, common: &Common) -> Option<LogRead> {
        let ready = self.progress.iter_mut().filter(|(_, progress)| needs_disk(common, progress));
        let (id, progress) = ready.max_by_key(|(_, progress)| progress.next())?;
        progress.awaits_disk = true;
        Some(LogRead {
            to: *id,
            from: progress.next(),
            max_bytes: common.config.max_append_bytes,
            terms: common.log.on_disk.clone(),
        })
    }

    /// Sends entries that were read from disk, if they are still the next ones for the follower.
    pub(crate) fn log_read(&mut self, common: &mut Common, id: NodeId, entries: Vec<Entry>) {
        let Some(progress) = self.progress.get_mut(&id) else {
            return;
        };
        progress.awaits_disk = false;
        let is_next = entries.first().is_some_and(|entry| entry.id.index == progress.next());
        if is_next && needs_disk(common, progress) {
            send_entries(common, id, progress, entries);
        }
    }

    /// Handles a successful append.
    pub(crate) fn handle_append_accepted(
        &mut self,
        common: &mut Common,
        from: NodeId,
        matched: Index,
    ) {
        let Some(progress) = self.progress.get_mut(&from) else {
            return;
        };
        // Ignore an index beyond the log: counting it would commit entries that do not exist yet.
        if matched <= common.log.last().index && progress.maybe_update(matched) {
            self.advance_commit(common);
            self.note_matched_by_all(common);
            self.finish_transfer(common);
        }
    }

    /// Handles a rejected append: chooses the next index to probe.
    pub(crate) fn handle_append_rejected(
        &mut self,
        common: &mut Common,
        from: NodeId,
        prev: Index,
        conflict: Conflict,
    ) {
        let Some(progress) = self.progress.get_mut(&from) else {
            return;
        };

        // Back up by a whole term rather than by one entry (end of paper 5.3).
        let next = match conflict.term {
            // The follower has computed the index itself.
            None => conflict.first_index,
            Some(term) => {
                let possible = common.log.last_index_up_to_term(term);
                if common.log.term_at(possible) == Some(term) {
                    // We have entries of that term too: the logs may match up to our last one.
                    possible + 1
                } else {
                    // We have none: skip that term, and all our entries of higher terms.
                    conflict.first_index.min(possible + 1)
                }
            }
        };
        progress.maybe_decrease_next(prev, next);
    }

    /// Aborts sending an unreadable snapshot. The next broadcast picks another.
    pub fn snapshot_gone(&mut self, to: NodeId, gone: &StoredSnapshot) {
        if let Some(progress) = self.progress.get_mut(&to) {
            progress.abandon_snapshot(gone);
        }
    }
}

/// The address of a follower.
pub(crate) fn receiver(id: NodeId, progress: &Progress) -> Receiver {
    let dir = progress.dir;
    Receiver { id, dir }
}

/// Sends an empty append to test whether the logs match at `next - 1`.
fn send_probe(common: &mut Common, to: Receiver, next: Index) {
    send_append(common, to, next, Vec::new());
}

fn has_room(common: &Common, progress: &Progress) -> bool {
    let config = &common.config;
    progress.may_send(config.max_inflight_messages, config.max_inflight_bytes)
}

fn needs_disk(common: &Common, progress: &Progress) -> bool {
    is_ready_for_disk(common, progress) && progress.active && !progress.awaits_disk
}

/// Whether a follower has room for its next entries, and they are only on disk.
fn is_ready_for_disk(common: &Common, progress: &Progress) -> bool {
    let on_disk = common.log.compacted() + 1..=common.log.base().index;
    on_disk.contains(&progress.next()) && has_room(common, progress)
}

/// Sends a follower its next entries.
fn send_entries(common: &mut Common, id: NodeId, progress: &mut Progress, entries: Vec<Entry>) {
    let next = progress.next();
    let weight = entries.iter().map(Entry::weight).sum();
    progress.record_sent(next - 1 + entries.len() as Index, weight);
    send_append(common, receiver(id, progress), next, entries);
}

fn send_append(common: &mut Common, to: Receiver, next: Index, entries: Vec<Entry>) {
    let log = &common.log;
    let index = next - 1;
    let term = log.term_at(index).or_else(|| log.on_disk.term_at(index));
    let term = term.expect("next is in the log");
    let prev = EntryId { term, index };
    let append = Message::Append { prev, entries, commit: common.log.committed() };
    common.send_request(to, append);
}
