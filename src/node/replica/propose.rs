//! Takes a client's command through [admission](super::admission) into the log, and registers the
//! waiter that gets its reply.

use bytes::Bytes;

use super::Replica;
use super::admission::{Admission, Source};
use super::output::End;
use crate::memory::Claim;
use crate::raft::{EntryId, ProposeError};
use crate::util::fair_queue::user_of;
use crate::wire::client::UnknownCause;

impl<W> Replica<W> {
    /// As [`submit`](Self::submit), for a client that retries.
    pub(crate) fn submit_or_hold(&mut self, command: Bytes, timeout: u64, waiter: W) {
        if let Some(waiter) = self.take_kept_place(&command, timeout, waiter) {
            self.admit_or_hold(command, timeout, waiter, None);
        }
    }

    /// A command that was held before brings its `claim`, so that a full pool cannot refuse it.
    pub(super) fn admit_or_hold(
        &mut self,
        command: Bytes,
        timeout: u64,
        waiter: W,
        claim: Option<Claim>,
    ) {
        self.turns.note_active(user_of(&command));
        let refusal = match self.admission(&command, Source::Client) {
            Admission::Log => {
                let previous = self.raft.last();
                let is_slow = (self.turns.is_slow)(&command);
                if let Some(id) = self.propose(&[], command, is_slow, None, timeout, waiter) {
                    self.note_commuted(previous, id);
                }
                return;
            }
            Admission::Evaluate => return self.queue_evaluation(command, timeout, waiter),
            Admission::Duplicate(id) => {
                // An entry has one waiter, so the retry takes the place of the earlier attempt. The
                // entry may still commit, so the outcome of that attempt is unknown.
                if let Some(earlier) = self.writes.add(id, self.ticks + timeout, waiter) {
                    self.refuse(earlier, End::Unknown(UnknownCause::Timeout));
                }
                return;
            }
            Admission::Refuse(end) => return self.ended.push((waiter, end)),
            Admission::AwaitTurn => {
                self.turns.note_waiting(user_of(&command), &command);
                End::Busy
            }
            Admission::Hold(end) => end,
        };

        self.hold(command, timeout, waiter, claim, refusal);
    }

    /// Proposes a command with a timeout in ticks. Returns its entry; `None` if it was refused, and
    /// then `waiter` is in [`Ready::ended`](super::output::Ready::ended).
    pub fn submit(&mut self, command: Bytes, timeout: u64, waiter: W) -> Option<EntryId> {
        self.submit_at(&[], command, None, timeout, waiter)
    }

    /// As [`submit`](Self::submit). The entry gets the cluster time `time_ms`, if there is one.
    /// The `parts` enter the log just before it, without a waiter.
    pub(super) fn submit_at(
        &mut self,
        parts: &[Bytes],
        command: Bytes,
        time_ms: Option<u64>,
        timeout: u64,
        waiter: W,
    ) -> Option<EntryId> {
        match self.admission(&command, Source::Local) {
            Admission::Refuse(end) => self.refuse(waiter, end),
            _ => self.propose(parts, command, false, time_ms, timeout, waiter),
        }
    }

    /// Proposes a command that has been admitted. `is_slow`: it counts among its user's slow ones.
    fn propose(
        &mut self,
        parts: &[Bytes],
        command: Bytes,
        is_slow: bool,
        time_ms: Option<u64>,
        timeout: u64,
        waiter: W,
    ) -> Option<EntryId> {
        self.ignore_outage();
        let bytes = command.len() + parts.iter().map(Bytes::len).sum::<usize>();
        // Renewals are charged to nobody. They go on during a pause, and would prolong it for ever.
        let user = user_of(&command)
            .filter(|user| !self.turns.has_window(Some(*user)) || !self.only_renews(&command));
        self.turns.note_served(user, &command);
        let mut propose = |command| self.raft.propose_at(command, time_ms);
        let proposed = parts.iter().try_for_each(|part| propose(part.clone()).map(drop));
        match proposed.and_then(|()| propose(command)) {
            Ok(id) => {
                self.disk_health.note_proposal(bytes);
                self.turns.note_logged(id.index, user, bytes, is_slow, self.raft.applied_index());
                let replaced = self.writes.add(id, self.ticks + timeout, waiter);
                let lost = End::Unknown(UnknownCause::LeadershipLost);
                self.ended.extend(replaced.map(|waiter| (waiter, lost)));
                Some(id)
            }
            Err(ProposeError::Busy) => self.refuse(waiter, End::Busy),
            Err(ProposeError::NotLeader) => self.refuse(waiter, self.not_leader()),
        }
    }

    /// Proposes an internal command, which has no waiter.
    pub(in crate::node) fn propose_internal(&mut self, command: Bytes) -> Option<EntryId> {
        if self.stopped || self.disk_health.is_full() {
            return None;
        }
        self.raft.propose(command).ok()
    }
}
