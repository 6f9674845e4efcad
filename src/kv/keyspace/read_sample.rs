//! The keys that this node has read recently, until the leader logs them for LRU and LFU eviction.
//!
//! The sample is not replicated state, and decides nothing before it is in the log. It is bounded:
//! reads beyond its room are dropped.
//!
//! The command is [`PREFIX`], then for each key its database, its name and its number of reads.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::kv::data::key::Key;
use crate::resp::binary::{Reader, put_number, put_string};
use crate::users::Principal;

/// The first byte of the command. No variant of `Command` has this number.
pub(in crate::kv) const PREFIX: u8 = 247;

/// A command is complete once it has this many keys, or bytes of names.
const MAX_KEYS: usize = 2048;
const FULL_BYTES: usize = 128 << 10;
/// How many commands may wait for the log.
const MAX_WAITING: usize = 16;

/// The least time between two commands. It is shorter while keys are being evicted, because a
/// small cache can be replaced within the longer one.
const INTERVAL_MS: u64 = 50;
const EVICTING_INTERVAL_MS: u64 = 5;

/// All copies of a store share one sample, so that the reads of scripts count too.
#[derive(Default)]
pub(in crate::kv) struct ReadSample(Mutex<Reads>);

#[derive(Default)]
struct Reads {
    /// The reads of each key that are in no command yet, and the bytes of these names.
    counts: BTreeMap<(u8, Key), u32>,
    bytes: usize,
    waiting: VecDeque<Bytes>,
    /// The cluster time and the number of evictions when the last command was applied.
    logged_ms: u64,
    evicted: u64,
}

impl Reads {
    fn is_full(&self) -> bool {
        self.counts.len() >= MAX_KEYS || self.bytes >= FULL_BYTES
    }

    fn make_command(&mut self) {
        let mut command = vec![PREFIX];
        for ((database, key), count) in std::mem::take(&mut self.counts) {
            command.push(database);
            put_string(&mut command, &key);
            put_number(&mut command, count.into());
        }

        self.bytes = 0;
        self.waiting.push_back(Principal::Node.with_header(&command.into()));
    }
}

impl ReadSample {
    pub fn add(&self, database: u8, key: &[u8]) {
        let reads = &mut *self.0.lock();
        if reads.is_full() {
            if reads.waiting.len() == MAX_WAITING {
                return;
            }
            reads.make_command();
        }

        let count = reads.counts.entry((database, Key::new(key))).or_default();
        if *count == 0 {
            reads.bytes += key.len();
        }
        *count = count.saturating_add(1);
    }

    /// The next command, and the cluster time at which it is due. `evicted` counts all evictions.
    pub fn due(&self, evicted: u64) -> Option<(u64, Bytes)> {
        let mut reads = self.0.lock();
        if reads.waiting.is_empty() && !reads.counts.is_empty() {
            reads.make_command();
        }

        let interval = if evicted == reads.evicted { INTERVAL_MS } else { EVICTING_INTERVAL_MS };
        let command = reads.waiting.front()?.clone();
        Some((reads.logged_ms.saturating_add(interval), command))
    }

    /// Notes that a command was applied. Another leader may have proposed the command.
    pub fn applied(&self, command: &Bytes, time_ms: u64, evicted: u64) {
        let mut reads = self.0.lock();
        // Another database's sample must not postpone this one.
        if reads.waiting.pop_front_if(|first| first == command).is_some() {
            reads.logged_ms = time_ms;
            reads.evicted = evicted;
        }
    }
}

/// A key in a logged sample.
pub(in crate::kv) struct Read<'a> {
    pub database: u8,
    pub key: &'a [u8],
    pub count: u32,
}

/// The reads in a command; `None` unless it is a well-formed sample from a node.
pub(in crate::kv) fn decode(command: &[u8]) -> Option<Vec<Read<'_>>> {
    let (Principal::Node, [PREFIX, body @ ..]) = Principal::read(command).ok()? else {
        return None;
    };

    let mut input = Reader(body);
    let mut reads = Vec::new();
    while !input.0.is_empty() && reads.len() < MAX_KEYS {
        reads.push(Read {
            database: input.byte()?,
            key: input.string()?,
            count: input.number()?.try_into().ok()?,
        });
    }
    input.0.is_empty().then_some(reads)
}
