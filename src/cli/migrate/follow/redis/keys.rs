//! Which keys belong to an import from Redis, and which of them wait for a comparison.
//!
//! Only waiting keys are kept by name. The others take a 64-bit hash each.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::mem;
use std::time::{Duration, Instant};

use bytes::Bytes;
pub use xxhash_rust::xxh3::xxh3_64 as hash;

/// A changed key waits this long, so that one comparison covers many changes.
const DELAY: Duration = Duration::from_millis(500);
/// Before the switch, one key is read from the source at no more than this many bytes per second.
const READ_RATE: usize = 100_000;
/// With more bytes of waiting keys, all keys are compared again instead.
const MAX_WAITING_BYTES: usize = 128 << 20;
/// What a waiting key takes besides its name.
const WAITING_OVERHEAD: usize = 128;

/// What the source has done to a key while that was being compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Meanwhile {
    Nothing,
    /// It has deleted the key or some fields, as it does when they expire.
    Deleted,
    Written,
}

#[derive(Default)]
pub struct Keys {
    /// The source's keys. The import deletes no others.
    owned: HashSet<u64>,
    /// The keys that the source has written since they were copied or found equal.
    unverified: HashSet<u64>,
    /// Each waiting key, after the time at which it is due.
    queue: BTreeSet<(Instant, Bytes)>,
    waiting: HashSet<u64>,
    waiting_bytes: usize,
    /// The earliest time for the next comparison of each large key.
    not_before: HashMap<u64, Instant>,
    in_comparison: HashMap<u64, Meanwhile>,
    /// Whether keys may have changed that are not waiting.
    pub has_unknown_changes: bool,
}

impl Keys {
    /// Starts over with the keys of a new copy. Returns the keys that were owned and are not now.
    pub fn replace(&mut self, owned: HashSet<u64>) -> HashSet<u64> {
        let mut former = mem::take(self).owned;
        former.retain(|key| !owned.contains(key));
        self.owned = owned;
        self.has_unknown_changes = true;
        former
    }

    pub fn count(&self) -> usize {
        self.owned.len()
    }

    pub fn waiting_count(&self) -> usize {
        self.queue.len()
    }

    pub fn owns(&self, key: &[u8]) -> bool {
        self.owned.contains(&hash(key))
    }

    pub fn is_unverified(&self, key: &[u8]) -> bool {
        self.unverified.contains(&hash(key))
    }

    pub fn written(&mut self, key: &[u8], now: Instant) {
        self.owned.insert(hash(key));
        self.unverified.insert(hash(key));
        self.note(key, Meanwhile::Written);
        self.enqueue(key, now);
    }

    pub fn deleted(&mut self, key: &[u8]) {
        self.settle(key, false);
        self.note(key, Meanwhile::Deleted);
    }

    pub fn note(&mut self, key: &[u8], change: Meanwhile) {
        if let Some(known) = self.in_comparison.get_mut(&hash(key)) {
            *known = change.max(*known);
        }
    }

    /// Records that a key is as at the source.
    pub fn settle(&mut self, key: &[u8], exists: bool) {
        let key = hash(key);
        self.unverified.remove(&key);
        if exists {
            self.owned.insert(key);
        } else {
            self.owned.remove(&key);
            self.not_before.remove(&key);
        }
    }

    /// Records that so many bytes of a key were read from the source.
    pub fn was_read(&mut self, key: &[u8], bytes: usize, now: Instant) {
        let pause = Duration::from_secs_f64(bytes as f64 / READ_RATE as f64);
        if pause > DELAY {
            self.not_before.insert(hash(key), now + pause);
        }
    }

    pub fn enqueue(&mut self, key: &[u8], now: Instant) {
        if !self.waiting.insert(hash(key)) {
            return;
        }

        let earliest = self.not_before.get(&hash(key)).copied().unwrap_or(now);
        // A slice would keep its whole message in memory.
        self.queue.insert((earliest.max(now + DELAY), Bytes::copy_from_slice(key)));
        self.waiting_bytes += key.len() + WAITING_OVERHEAD;

        if self.waiting_bytes > MAX_WAITING_BYTES {
            self.take_all();
            self.has_unknown_changes = true;
        }
    }

    fn has_due(&self, time: Instant) -> bool {
        self.queue.first().is_some_and(|(due, _)| *due <= time)
    }

    /// Takes nothing until a key is due, and then fills the batch with those that soon are.
    pub fn take_due(&mut self, now: Instant, count: usize) -> Vec<Bytes> {
        let mut keys = Vec::new();
        let mut time = now;
        while keys.len() < count
            && self.has_due(time)
            && let Some((_, key)) = self.queue.pop_first()
        {
            self.waiting.remove(&hash(&key));
            self.waiting_bytes -= key.len() + WAITING_OVERHEAD;
            keys.push(key);
            time = now + DELAY;
        }
        keys
    }

    pub fn take_all(&mut self) -> Vec<Bytes> {
        self.waiting.clear();
        self.waiting_bytes = 0;
        let queue = mem::take(&mut self.queue);
        queue.into_iter().map(|(_, key)| key).collect()
    }

    pub fn begin_comparison(&mut self, keys: &[Bytes]) {
        let unchanged = keys.iter().map(|key| (hash(key), Meanwhile::Nothing));
        self.in_comparison = unchanged.collect();
    }

    /// After a [replacement](Self::replace), every key counts as written.
    pub fn meanwhile(&self, key: &[u8]) -> Meanwhile {
        let known = self.in_comparison.get(&hash(key));
        known.copied().unwrap_or(Meanwhile::Written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_waits_once_and_a_large_one_waits_longer() {
        let mut keys = Keys::default();
        let now = Instant::now();
        keys.was_read(b"large", 60 * READ_RATE, now);
        for key in ["large", "small", "small"] {
            keys.written(key.as_bytes(), now);
        }
        assert_eq!(keys.waiting_count(), 2);
        assert!(keys.take_due(now, 9).is_empty());
        assert_eq!(keys.take_due(now + DELAY, 9), ["small"]);
        assert!(keys.take_due(now + Duration::from_secs(59), 9).is_empty());
        assert_eq!(keys.take_all(), ["large"]);
    }

    #[test]
    fn too_many_waiting_keys_are_dropped_for_a_comparison_of_all() {
        let mut keys =
            Keys { waiting_bytes: MAX_WAITING_BYTES - WAITING_OVERHEAD - 1, ..Keys::default() };
        keys.written(b"a", Instant::now());
        assert!(!keys.has_unknown_changes);
        keys.written(b"b", Instant::now());
        assert!(keys.has_unknown_changes && keys.take_all().is_empty());
        assert!(keys.is_unverified(b"a"));
    }
}
