//! ReadIndex: linearizable reads without a log write (thesis 6.4).
//!
//! Pending reads share one heartbeat round, which starts after they arrive. A response to round `n`
//! also confirms all earlier rounds. Lost heartbeats need no retransmission, because every periodic
//! heartbeat starts a later round.

use std::collections::VecDeque;

use crate::raft::types::{Index, ReadId};

#[derive(Debug, Default)]
pub(crate) struct ReadIndex {
    /// The reads that have arrived and are in no round yet.
    waiting: Vec<ReadId>,
    /// Unconfirmed rounds, in ascending order up to `number`.
    rounds: VecDeque<Round>,
    /// The number of the last round begun; 0 before the first. It only grows within a term.
    number: u64,
    /// How many reads are in `waiting` and `rounds` together.
    pending: usize,
}

#[derive(Debug)]
struct Round {
    number: u64,
    /// The commit index when the round began. It covers all writes acknowledged before the reads.
    index: Index,
    /// The reads that had arrived when the round began; never empty.
    reads: Vec<ReadId>,
}

impl ReadIndex {
    /// Queues a read for the next round.
    pub fn add(&mut self, id: ReadId) {
        self.waiting.push(id);
        self.pending += 1;
    }

    /// How many reads wait, in a round or for one.
    pub fn pending(&self) -> usize {
        self.pending
    }

    /// The number of the last round begun, which each heartbeat carries.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Starts a round if reads are waiting, and returns whether it did. The leader must have
    /// committed an entry of its own term.
    pub fn begin_round(&mut self, commit: Index) -> bool {
        if self.waiting.is_empty() {
            return false;
        }
        self.number += 1;
        self.rounds.push_back(Round {
            number: self.number,
            index: commit,
            reads: std::mem::take(&mut self.waiting),
        });
        true
    }

    /// Starts a round that none of this node's reads wait for.
    pub fn begin_empty_round(&mut self) {
        self.number += 1;
    }

    /// Takes the reads of all rounds through `number`, each with the index to apply before serving.
    pub fn take_confirmed(&mut self, number: u64) -> Vec<(ReadId, Index)> {
        let mut ready = Vec::new();
        while let Some(round) = self.rounds.front() {
            if round.number > number {
                break;
            }
            let index = round.index;
            ready.extend(round.reads.iter().map(|id| (*id, index)));
            self.rounds.pop_front();
        }
        self.pending -= ready.len();
        ready
    }

    /// Takes all pending reads, on loss of leadership.
    pub fn abandon(&mut self) -> Vec<ReadId> {
        let Self { waiting, rounds, .. } = std::mem::take(self);
        let in_rounds = rounds.into_iter().flat_map(|round| round.reads);
        in_rounds.chain(waiting).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_confirms_what_arrived_before_it_began_and_nothing_later() {
        let mut reads = ReadIndex::default();
        reads.add(1);
        reads.add(2);
        assert!(reads.begin_round(10));
        reads.add(3);
        assert_eq!(reads.take_confirmed(1), [(1, 10), (2, 10)]);
        assert_eq!(reads.pending(), 1);
        assert!(reads.begin_round(12));
        assert_eq!(reads.take_confirmed(1), []);
        assert_eq!(reads.take_confirmed(2), [(3, 12)]);
        assert_eq!(reads.pending(), 0);
    }

    #[test]
    fn no_round_starts_without_a_pending_read() {
        assert!(!ReadIndex::default().begin_round(10));
    }

    #[test]
    fn abandoned_reads_are_each_reported_once() {
        let mut reads = ReadIndex::default();
        reads.add(1);
        reads.begin_round(1);
        reads.add(2);
        assert_eq!(reads.abandon(), [1, 2]);
    }
}
