//! Reacts to a full, slow or stalled local disk. Pure, and counted in ticks.
//!
//! - *Full:* the node refuses commands, serves reads, and transfers leadership to a voter with the
//!   whole log. Writes in flight still fit, because preallocation fails a segment early.
//! - *Behind:* the others commit without the leader's disk, so its backlog needs a limit.
//! - *Stalled:* the leader transfers leadership if the others have committed what it cannot write,
//!   or if they wait for entries from its disk.
//!
//! The core picks the successor, and the transfer writes nothing locally. So that leadership does
//! not circle among bad disks, a node transfers at most once in [`COOLDOWN_MS`], and ignores
//! `TimeoutNow` while its disk is bad. A transfer that fails is repeated, up to one attempt for
//! each other voter.

use std::fmt;

use crate::raft::{Entry, Message, NodeId, Raft, RoleName, Term, Write, WriteId};

/// A write is stalled after this many election timeouts: one second by default.
const STALL_TIMEOUTS: u64 = 4;

/// A write gets one more timeout for this many bytes: load alone must not depose a leader.
const STALL_BYTES: u64 = 1 << 20;

/// The minimum time between two transfers because of the disk.
const COOLDOWN_MS: u64 = 60_000;

/// The disk's state, as the node's threads see it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskState {
    /// Whether there is no space for the log's next segment.
    pub is_full: bool,
    /// The log write in flight: handed out, and not durable yet.
    pub write: Option<WriteId>,
}

/// What has changed about the disk, for the operator's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskNotice {
    /// The disk is full, or has space again.
    Full(bool),
    /// The current write has stalled.
    Hangs {
        /// The write's age in milliseconds.
        ms: u64,
    },
    /// This leader transfers leadership because of its disk.
    HandsOver {
        /// The voter that is to lead.
        to: NodeId,
        /// What is wrong with the disk.
        why: DiskProblem,
    },
}

/// What is wrong with a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskProblem {
    /// It is full.
    Full,
    /// A write has stalled.
    Hangs {
        /// The write's age in milliseconds.
        ms: u64,
    },
}

impl fmt::Display for DiskProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DiskProblem::Full => f.write_str("the disk of this node is full"),
            DiskProblem::Hangs { ms } => {
                write!(f, "a write of this node's log has not returned for {ms} ms")
            }
        }
    }
}

impl fmt::Display for DiskNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DiskNotice::Full(true) => f.write_str(
                "the disk is full: this node takes no commands until there is space for a whole \
                 segment of the log",
            ),
            DiskNotice::Full(false) => {
                f.write_str("the disk has space again: this node takes commands")
            }
            DiskNotice::Hangs { ms } => write!(
                f,
                "the disk hangs: a write of the log has not returned for {ms} ms. Look at the \
                 disk and at the operating system's log"
            ),
            DiskNotice::HandsOver { to, why } => {
                write!(f, "leadership is handed to node {to}: {why}")
            }
        }
    }
}

/// A node's own disk, as it was at the last tick.
#[derive(Debug, Default)]
pub(crate) struct DiskHealth {
    state: DiskState,
    /// The age of the write in flight.
    write_ticks: u64,
    /// How long this leader may have been waiting for a log read or a snapshot.
    wait_ticks: u64,
    /// The bytes of the last write that was handed out, until it is durable.
    write_bytes: usize,
    /// The bytes of commands that were proposed since.
    proposed_bytes: usize,
    /// Ticks until the next transfer is allowed.
    cooldown: u64,
    /// The target of the last transfer.
    handed_to: Option<NodeId>,
    retry: Option<Retry>,
    notices: Vec<DiskNotice>,
}

/// The attempts that a leader has left during the cooldown.
#[derive(Clone, Copy, Debug)]
struct Retry {
    /// A later term means that the transfer has succeeded.
    term: Term,
    /// Limited, because writes wait during each attempt.
    left: usize,
}

impl DiskHealth {
    /// Notes the state of the disk; a tick follows.
    pub fn note(&mut self, state: DiskState) {
        if state.write != self.state.write {
            self.write_ticks = 0;
        }
        if state.is_full != self.state.is_full {
            self.notices.push(DiskNotice::Full(state.is_full));
        }
        self.state = state;
    }

    /// Whether there is no space for the log's next segment.
    pub fn is_full(&self) -> bool {
        self.state.is_full
    }

    pub fn write_ticks(&self) -> u64 {
        self.write_ticks
    }

    pub fn note_proposal(&mut self, bytes: usize) {
        self.proposed_bytes += bytes;
    }

    /// A write of all pending entries was handed out.
    pub fn note_write(&mut self, write: &Write) {
        self.write_bytes = write.entries.iter().map(Entry::weight).sum();
        self.proposed_bytes = 0;
    }

    pub fn note_durable(&mut self) {
        self.write_bytes = 0;
    }

    /// The bytes that wait for the disk.
    pub fn backlog(&self) -> usize {
        self.write_bytes + self.proposed_bytes
    }

    pub fn take_notices(&mut self) -> Vec<DiskNotice> {
        std::mem::take(&mut self.notices)
    }

    /// Drops `TimeoutNow` while the disk is bad, because this node would transfer again at once.
    /// Dropping is safe: senders tolerate lost messages.
    pub fn admits(&self, message: &Message, raft: &Raft) -> bool {
        !(matches!(message, Message::TimeoutNow) && self.trouble(raft).is_some())
    }

    /// Advances one tick. A leader with a bad disk transfers leadership. `awaits_disk` tells
    /// whether the node may be waiting for a log read or a snapshot.
    pub fn tick(&mut self, raft: &mut Raft, awaits_disk: bool) {
        self.probe(raft, awaits_disk);
        self.cooldown = self.cooldown.saturating_sub(1);

        if self.state.write.is_some() {
            self.write_ticks += 1;
            if self.write_ticks == self.stall_ticks(raft) && !self.state.is_full {
                let ms = self.write_ticks * raft.tick_ms();
                self.notices.push(DiskNotice::Hangs { ms });
            }
        }

        let Some(why) = self.trouble(raft) else {
            return;
        };
        // Under load, no follower may ever have the whole log, so a second attempt does not wait.
        let skips_catch_up = self.cooldown > 0 && !self.state.is_full;
        let is_stalled = self.write_ticks >= self.stall_ticks(raft);
        // Before this leader's first commit, the followers may lack entries that only the stalled
        // disk has. No follower can catch up then, so `transfer_now` does not wait for that.
        if is_stalled && let Some(to) = raft.lagging_successor() {
            if self.hand_over(to, why, raft) {
                raft.transfer_now(to);
            }
        } else if let Some(to) = raft.successor_by_disk(self.handed_to)
            && self.hand_over(to, why, raft)
        {
            if skips_catch_up {
                raft.transfer_now(to);
            } else {
                raft.transfer(Some(to));
            }
        }
    }

    /// Logs a no-op during a long wait for the disk. Only a log write reveals a stall, and the wait
    /// can keep clients from making one. The interval doubles, so that few entries are added.
    fn probe(&mut self, raft: &mut Raft, awaits_disk: bool) {
        let waits = awaits_disk && raft.role() == RoleName::Leader;
        self.wait_ticks = if waits { self.wait_ticks + 1 } else { 0 };
        let first = STALL_TIMEOUTS * u64::from(raft.election_ticks());
        let is_due =
            self.wait_ticks.is_multiple_of(first) && (self.wait_ticks / first).is_power_of_two();
        if is_due && self.state.write.is_none() && !self.state.is_full {
            raft.propose_no_op();
        }
    }

    /// Whether to transfer leadership now, because only the reserve is left on the disk.
    pub fn may_hand_over(&mut self, to: NodeId, raft: &Raft) -> bool {
        self.hand_over(to, DiskProblem::Full, raft)
    }

    /// Records a leadership transfer and restarts the cooldown. Returns false if none is allowed.
    fn hand_over(&mut self, to: NodeId, why: DiskProblem, raft: &Raft) -> bool {
        let Some(left) = self.attempts_left(raft).checked_sub(1) else {
            return false;
        };

        let term = raft.term();
        self.retry = Some(Retry { term, left });
        self.cooldown = cooldown_ticks(raft);
        self.handed_to = Some(to);
        self.notices.push(DiskNotice::HandsOver { to, why });
        true
    }

    /// How many leadership transfers the leader may try now. The end of a cooldown grants one per
    /// other voter. Returns 0 soon after an attempt, so as not to disturb the target's election.
    fn attempts_left(&self, raft: &Raft) -> usize {
        if self.cooldown == 0 {
            let voters = raft.configuration().configuration.voters();
            return voters.filter(|voter| voter.id != raft.id()).count();
        }

        let waited = cooldown_ticks(raft) - self.cooldown;
        let has_failed = waited >= STALL_TIMEOUTS * u64::from(raft.election_ticks());
        match self.retry {
            Some(retry) if has_failed && retry.term == raft.term() => retry.left,
            _ => 0,
        }
    }

    fn trouble(&self, raft: &Raft) -> Option<DiskProblem> {
        let ms = self.write_ticks * raft.tick_ms();
        if self.state.is_full {
            Some(DiskProblem::Full)
        } else {
            (self.write_ticks >= self.stall_ticks(raft)).then_some(DiskProblem::Hangs { ms })
        }
    }

    fn stall_ticks(&self, raft: &Raft) -> u64 {
        let timeouts = STALL_TIMEOUTS + self.write_bytes as u64 / STALL_BYTES;
        timeouts * u64::from(raft.election_ticks())
    }
}

fn cooldown_ticks(raft: &Raft) -> u64 {
    COOLDOWN_MS / raft.tick_ms().max(1)
}

#[cfg(test)]
mod tests;
