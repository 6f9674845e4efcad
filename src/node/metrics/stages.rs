//! The latency of each stage of the request path over the last 10 to 20 seconds, per batch.
//!
//! | stage | from | to |
//! | --- | --- | --- |
//! | `queue` | the oldest input arrives | the write begins |
//! | `write` | the write begins | the OS has the record |
//! | `sync` | the OS has the record | the record is durable |
//! | `round` | the leader sends entries | the follower acknowledges them |
//! | `heartbeat` | the leader sends a heartbeat | the follower answers |
//! | `apply` | the batch begins | its last reply is encoded |
//! | `reply` | the last reply is encoded | the OS has all replies |
//!
//! Writes, round trips and applying each have a leaf lock. Recording holds it for tens of
//! nanoseconds, and a status for a copy of 24 KiB.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::histogram::{self, Recent};
use super::round_trips::Rounds;
use crate::net::requests::KINDS;
use crate::net::{RequestInfo, Sizes, Times, Totals};
use crate::node::runtime::sync::{self, AtomicU64, Mutex};
use crate::raft::Envelope;
use crate::wire::client::Stage;

pub(crate) use super::round_trips::Acknowledged;

pub(crate) struct Stages {
    started: Instant,
    /// The arrival of the oldest input that the log writer has not taken, in nanoseconds since the
    /// start, or [`NONE`]. Written under the replica lock.
    waits_since: AtomicU64,
    /// The same for the write in flight.
    taken_since: AtomicU64,
    writing: Mutex<Writing>,
    rounds: Mutex<Rounds>,
    execution: Mutex<Execution>,
}

const NONE: u64 = u64::MAX;
const NAMES: [&str; 7] = ["queue", "write", "sync", "round", "heartbeat", "apply", "reply"];

/// The stages that the log writer measures.
struct Writing {
    queue: Recent,
    write: Recent,
    sync: Recent,
    /// How many entries each write had.
    batches: Sizes,
}

/// The stages that are measured under the machine lock.
struct Execution {
    apply: Recent,
    reply: Recent,
    /// How long requests took, by their kind.
    requests: [Times; KINDS.len()],
}

/// The timestamps of one log write.
pub(crate) struct Written {
    /// The oldest input of the write arrived at the replica.
    pub oldest_input: Option<Instant>,
    /// The log writer began to write the record.
    pub began: Instant,
    /// The operating system had the whole record.
    pub written: Instant,
    /// The record was on the disk.
    pub durable: Instant,
    /// How many entries the record has.
    pub entries: usize,
}

impl Stages {
    pub fn new(now: Instant) -> Self {
        Self {
            started: now,
            waits_since: AtomicU64::new(NONE),
            taken_since: AtomicU64::new(NONE),
            writing: Mutex::new(Writing {
                queue: Recent::new(now),
                write: Recent::new(now),
                sync: Recent::new(now),
                batches: Sizes::default(),
            }),
            rounds: Mutex::new(Rounds::new(now)),
            execution: Mutex::new(Execution {
                apply: Recent::new(now),
                reply: Recent::new(now),
                requests: Default::default(),
            }),
        }
    }

    /// Records an input's arrival. Call under the replica lock, or the time could be attributed to
    /// a much later write.
    pub fn record_arrival(&self, at: Instant) {
        if self.waits_since.load(Ordering::Relaxed) == NONE {
            let ns = at.saturating_duration_since(self.started).as_nanos();
            self.waits_since.store(ns as u64, Ordering::Relaxed);
        }
    }

    /// The log writer takes all inputs that have to be written. Called under the replica's lock.
    pub fn taken(&self) {
        let since = self.waits_since.swap(NONE, Ordering::Relaxed);
        self.taken_since.store(since, Ordering::Relaxed);
    }

    /// The arrival of the oldest input of the write in flight.
    pub fn oldest_input(&self) -> Option<Instant> {
        match self.taken_since.load(Ordering::Relaxed) {
            NONE => None,
            ns => Some(self.started + Duration::from_nanos(ns)),
        }
    }

    /// A write of the log is durable: notes the times of its stages.
    pub fn wrote(&self, write: &Written) {
        let mut writing = self.writing.lock();
        if let Some(oldest_input) = write.oldest_input {
            writing.queue.note(oldest_input, write.began);
        }
        writing.write.note(write.began, write.written);
        writing.sync.note(write.written, write.durable);
        writing.batches.note(write.entries as u64);
    }

    /// Starts timing messages that are about to be sent.
    pub fn sending(&self, messages: &[Envelope]) {
        if super::round_trips::has_timed(messages) {
            let now = sync::now();
            self.rounds.lock().sent(messages, now);
        }
    }

    pub fn acknowledged(&self, acks: &[Acknowledged], at: Instant) {
        if acks.is_empty() {
            return;
        }
        let mut rounds = self.rounds.lock();
        for ack in acks {
            rounds.acknowledged(ack, at);
        }
    }

    /// Records a batch and its requests. `replied` is `None` if there were no replies to send.
    pub fn executed(
        &self,
        began: Instant,
        executed: Instant,
        replied: Option<Instant>,
        asked: impl Iterator<Item = RequestInfo>,
    ) {
        let mut execution = self.execution.lock();
        execution.apply.note(began, executed);
        if let Some(replied) = replied {
            execution.reply.note(executed, replied);
        }

        let finished = replied.unwrap_or(executed);
        for RequestInfo { kind, at } in asked {
            execution.requests[kind as usize].note_time(finished.saturating_duration_since(at));
        }
    }

    /// The round trips of heartbeats to each follower.
    pub fn round_trips(&self) -> Vec<(crate::raft::NodeId, Times)> {
        self.rounds.lock().by_follower.clone().into_iter().collect()
    }

    /// Adds what was counted since the start.
    pub fn add_totals(&self, totals: &mut Totals) {
        let writing = self.writing.lock();
        let [queue, write, sync] =
            [&writing.queue, &writing.write, &writing.sync].map(Recent::total);
        totals.batches = writing.batches;
        drop(writing);

        let rounds = self.rounds.lock();
        let [round, heartbeat] = [&rounds.appends, &rounds.heartbeats].map(Recent::total);
        drop(rounds);

        let execution = self.execution.lock();
        let [apply, reply] = [&execution.apply, &execution.reply].map(Recent::total);
        let kinds = KINDS.iter().zip(execution.requests);
        totals.executed = kinds.map(|(name, times)| (*name, times)).collect();
        drop(execution);

        let all = [queue, write, sync, round, heartbeat, apply, reply];
        totals.stages = NAMES.into_iter().zip(all).collect();
    }

    /// The recent latencies, in request path order.
    pub fn recent(&self) -> Vec<Stage> {
        let now = sync::now();
        // Lock for one copy at a time, and summarize without a lock.
        let queue = self.writing.lock().queue.copy(now);
        let write = self.writing.lock().write.copy(now);
        let sync = self.writing.lock().sync.copy(now);
        let round = self.rounds.lock().appends.copy(now);
        let heartbeat = self.rounds.lock().heartbeats.copy(now);
        let apply = self.execution.lock().apply.copy(now);
        let reply = self.execution.lock().reply.copy(now);

        let all = [queue, write, sync, round, heartbeat, apply, reply];
        let sum_up = |(name, times)| histogram::sum_up(name, times);
        NAMES.into_iter().zip(all).map(sum_up).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_of_a_batch_starts_at_its_oldest_input() {
        let start = Instant::now();
        let second = |n| start + Duration::from_secs(n);
        let stages = Stages::new(start);
        let taken = || {
            stages.taken();
            stages.oldest_input()
        };
        assert_eq!(taken(), None);
        stages.record_arrival(second(1));
        stages.record_arrival(second(2));
        assert_eq!(taken(), Some(second(1)));
        assert_eq!(taken(), None);
        stages.record_arrival(second(3));
        assert_eq!(stages.oldest_input(), None, "of the write before");
        assert_eq!(taken(), Some(second(3)));
    }

    #[test]
    fn write_stages_are_timed_separately_and_empty_stages_are_not_counted() {
        let start = Instant::now();
        let us = |n| start + Duration::from_micros(n);
        let stages = Stages::new(start);
        stages.wrote(&Written {
            oldest_input: Some(us(0)),
            began: us(10),
            written: us(30),
            durable: us(130),
            entries: 3,
        });
        stages.executed(us(140), us(145), None, std::iter::empty());
        let rounded = |stage: Stage| (stage.name, stage.count, stage.max_ns / 1000);
        let shown: Vec<_> = stages.recent().into_iter().map(rounded).collect();
        let expected = [
            ("queue", 1, 10),
            ("write", 1, 20),
            ("sync", 1, 100),
            ("round", 0, 0),
            ("heartbeat", 0, 0),
            ("apply", 1, 5),
            ("reply", 0, 0),
        ];
        let expected = expected.map(|(name, count, us)| (name.to_string(), count, us));
        assert_eq!(shown, expected);
    }
}
