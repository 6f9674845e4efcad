//! The texts of scripts. They are replicated, so that `EVALSHA` works through every node and under
//! every leader.
//!
//! From cluster version 6, the scripts of `SCRIPT LOAD` have a queue of their own, so `EVAL` never
//! evicts them. A script that is in use moves to the end of its queue before it reaches the front.

use bytes::Bytes;

use crate::kv::data::key::Key;
use crate::kv::data::tree::Tree;
use crate::resp::binary::{Reader, put_number, put_string};
use crate::resp::sha1_hex;

/// Beyond this size a queue evicts its oldest scripts. Clients resend them after `NOSCRIPT`.
const MAX_BYTES: usize = 16 << 20;
/// The bytes charged per script in addition to its text.
const OVERHEAD: usize = 256;

#[derive(Clone, Default)]
struct Queue {
    /// Each text with its key in `by_age`.
    by_name: Tree<Key, (u64, Bytes)>,
    /// The names, by the value of `added` when each was added.
    by_age: Tree<u64, Key>,
    /// The bytes that were ever added. Only the order of its values is replicated.
    added: u64,
    bytes: usize,
}

impl Queue {
    fn push(&mut self, name: Key, body: Bytes) {
        let size = body.len() + OVERHEAD;
        self.by_name.insert(name.clone(), (self.added, body));
        self.by_age.insert(self.added, name);
        self.added += size as u64;
        self.bytes += size;

        while self.bytes > MAX_BYTES
            && let Some(oldest) = self.by_age.nth(0).map(|(_, name)| name.clone())
        {
            self.remove(&oldest);
        }
    }

    fn remove(&mut self, name: &[u8]) -> Option<(Key, Bytes)> {
        let (name, (age, body)) = self.by_name.remove(name)?;
        self.by_age.remove(&age);
        self.bytes -= body.len() + OVERHEAD;
        Some((name, body))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, self.by_name.len() as u64);
        let names = self.by_age.iter().map(|(_, name)| name);
        for (_, body) in names.filter_map(|name| self.by_name.get(name)) {
            put_string(out, body);
        }
    }
}

#[derive(Clone, Default)]
pub(in crate::kv) struct ScriptCache {
    evaluated: Queue,
    loaded: Queue,
}

impl ScriptCache {
    fn find(&self, name: &[u8]) -> Option<(&Queue, &(u64, Bytes))> {
        let mut queues = [&self.loaded, &self.evaluated].into_iter();
        queues.find_map(|queue| Some((queue, queue.by_name.get(name)?)))
    }

    /// The script with this lowercase hex SHA-1.
    pub fn get(&self, name: &[u8]) -> Option<&Bytes> {
        self.find(name).map(|(_, (_, body))| body)
    }

    pub fn len(&self) -> usize {
        self.evaluated.by_name.len() + self.loaded.by_name.len()
    }

    pub fn is_loaded(&self, name: &[u8]) -> bool {
        self.loaded.by_name.get(name).is_some()
    }

    /// Whether a script is halfway to its eviction. Replicas may disagree, so only the leader asks.
    pub fn is_old(&self, name: &[u8]) -> bool {
        let found = self.find(name);
        found.is_some_and(|(queue, (age, _))| queue.added - age > MAX_BYTES as u64 / 2)
    }

    pub fn add(&mut self, body: &[u8]) {
        self.insert(body, false);
    }

    fn insert(&mut self, body: &[u8], is_loaded: bool) {
        let name = Key::new(sha1_hex(body).as_bytes());
        if self.get(&name).is_none() {
            self.queue(is_loaded).push(name, Bytes::copy_from_slice(body));
        }
    }

    fn queue(&mut self, is_loaded: bool) -> &mut Queue {
        if is_loaded { &mut self.loaded } else { &mut self.evaluated }
    }

    /// Moves a script to the end of its queue. With `is_load`, it moves to the queue of `SCRIPT
    /// LOAD`.
    pub fn renew(&mut self, name: &[u8], is_load: bool) {
        let was_loaded = self.is_loaded(name);
        if let Some((name, body)) = self.queue(was_loaded).remove(name) {
            self.queue(was_loaded || is_load).push(name, body);
        }
    }

    pub(super) fn size(&self) -> usize {
        20 + self.evaluated.bytes + self.loaded.bytes
    }

    pub(super) fn encode(&self, is_v6_or_newer: bool, out: &mut Vec<u8>) {
        self.evaluated.encode(out);
        if is_v6_or_newer {
            self.loaded.encode(out);
        }
    }

    pub(super) fn decode(input: &mut Reader, is_v6_or_newer: bool) -> Option<Self> {
        let mut cache = Self::default();
        for is_loaded in [false].into_iter().chain(is_v6_or_newer.then_some(true)) {
            for _ in 0..input.count()? {
                cache.insert(input.string()?, is_loaded);
            }
        }
        Some(cache)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_scripts_are_evicted() {
        let mut cache = ScriptCache::default();
        let body = |number: u8| vec![number; 1 << 20];
        (0..20).for_each(|number| cache.add(&body(number)));
        let is_cached = |number| cache.get(sha1_hex(&body(number)).as_bytes()).is_some();
        assert_eq!((cache.len(), is_cached(4), is_cached(5)), (15, false, true));
    }
}
