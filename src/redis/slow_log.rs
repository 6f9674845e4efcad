//! The slow log: the most recent requests that exceeded a latency threshold.
//!
//! Redis measures execution time. Here replication and disk syncs dominate, so the time runs from
//! dispatch until the reply is ready. A pipelined batch is one entry, which names its slowest
//! command, or else its first.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::args::Args;
use super::client::info::ClientInfo;
use super::handlers::limits::MAX_ARGS;
use super::time::now_us;
use crate::resp::Value;

/// The default threshold in microseconds, as in Redis.
const LIMIT_US: i64 = 10_000;
/// The default capacity, as in Redis.
const LENGTH: usize = 128;
/// The maximum capacity, which takes up to 6 MiB.
pub const MAX_LENGTH: i64 = 1024;

/// Returns the loggable form of a command, or `None` to leave it out.
pub type Redact = fn(&[&[u8]]) -> Option<Vec<Bytes>>;

/// Slow requests, newest first.
pub struct SlowLog {
    /// A negative threshold disables the log.
    limit_us: AtomicI64,
    ring: Mutex<Ring>,
    redact: Redact,
}

struct Ring {
    entries: VecDeque<Entry>,
    length: usize,
    next: i64,
}

struct Entry {
    id: i64,
    at_s: i64,
    took_us: i64,
    args: Vec<Bytes>,
    /// How many more commands its pipeline has.
    others: usize,
    address: SocketAddr,
    name: Bytes,
}

impl SlowLog {
    pub fn new(redact: Redact) -> Self {
        let ring = Ring { entries: VecDeque::new(), length: LENGTH, next: 0 };
        Self { limit_us: AtomicI64::new(LIMIT_US), ring: Mutex::new(ring), redact }
    }

    /// The newest `count` entries, as the reply to `SLOWLOG GET`.
    pub fn newest(&self, count: usize) -> Value {
        let ring = self.ring.lock();
        Value::Array(ring.entries.iter().take(count).map(Entry::value).collect())
    }

    pub fn len(&self) -> usize {
        self.ring.lock().entries.len()
    }

    pub fn clear(&self) {
        self.ring.lock().entries.clear();
    }

    /// Records a completed request if it was slow, and returns the id of its entry.
    pub fn record(
        &self,
        client: &ClientInfo,
        took: Duration,
        args: &Args,
        others: usize,
    ) -> Option<i64> {
        let limit_us = self.limit_us.load(Ordering::Relaxed);
        let took_us = i64::try_from(took.as_micros()).unwrap_or(i64::MAX);
        if limit_us < 0 || took_us < limit_us {
            return None;
        }

        // Splitting millions of words would stall the event loop.
        let args = (self.redact)(&args.first_words(MAX_ARGS))?;
        let name = client.attrs.lock().name.clone();
        let address = client.conn.address();
        let at_s = now_us() / 1_000_000;

        let ring = &mut *self.ring.lock();
        let id = ring.next;
        ring.next += 1;
        ring.entries.push_front(Entry { id, at_s, took_us, args, others, address, name });
        ring.entries.truncate(ring.length);
        Some(id)
    }

    /// Replaces the command of an entry.
    pub fn rename(&self, id: i64, words: &[&[u8]]) {
        if let Some(args) = (self.redact)(words)
            && let Some(entry) = self.ring.lock().entries.iter_mut().find(|entry| entry.id == id)
        {
            entry.args = args;
        }
    }

    pub fn limit_us(&self) -> i64 {
        self.limit_us.load(Ordering::Relaxed)
    }

    pub fn set_limit_us(&self, limit_us: i64) {
        self.limit_us.store(limit_us, Ordering::Relaxed);
    }

    pub fn capacity(&self) -> i64 {
        self.ring.lock().length as i64
    }

    pub fn set_capacity(&self, length: i64) {
        let mut ring = self.ring.lock();
        ring.length = length as usize;
        ring.entries.truncate(length as usize);
    }
}

impl Entry {
    fn value(&self) -> Value {
        let others =
            (self.others > 0).then(|| format!("... ({} more commands)", self.others).into());
        Value::Array(vec![
            Value::Int(self.id),
            Value::Int(self.at_s),
            Value::Int(self.took_us),
            Value::Array(self.args.iter().cloned().chain(others).map(Value::Bulk).collect()),
            Value::text(self.address.to_string()),
            Value::Bulk(self.name.clone()),
        ])
    }
}
