//! The texts of scripts. They are replicated, so that `EVALSHA` works through every node and under
//! every leader.

use bytes::Bytes;

use crate::kv::key::Key;
use crate::kv::tree::Tree;
use crate::resp::binary::{Reader, put_number, put_string};
use crate::resp::sha1_hex;

/// Beyond this size the oldest scripts are evicted. Clients resend them after `NOSCRIPT`.
const MAX_BYTES: usize = 16 << 20;
/// The bytes charged per script in addition to its text.
const OVERHEAD: usize = 256;

#[derive(Clone, Default)]
pub(in crate::kv) struct ScriptCache {
    by_name: Tree<Key, Bytes>,
    /// The names, oldest first.
    by_age: Tree<u64, Key>,
    added: u64,
    bytes: usize,
}

impl ScriptCache {
    /// The script with this lowercase hex SHA-1.
    pub fn get(&self, name: &[u8]) -> Option<&Bytes> {
        self.by_name.get(name)
    }

    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    pub fn add(&mut self, body: &[u8]) {
        let name = Key::new(sha1_hex(body).as_bytes());
        if self.get(&name).is_some() {
            return;
        }
        self.by_name
            .insert(name.clone(), Bytes::copy_from_slice(body));
        self.by_age.insert(self.added, name);
        self.added += 1;
        self.bytes += body.len() + OVERHEAD;
        while self.bytes > MAX_BYTES
            && let Some((_, name)) = self.by_age.remove(&(self.added - self.len() as u64))
            && let Some((_, body)) = self.by_name.remove(&name)
        {
            self.bytes -= body.len() + OVERHEAD;
        }
    }

    pub(super) fn size(&self) -> usize {
        10 + self.bytes
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, self.len() as u64);
        let bodies = self.by_age.iter().filter_map(|(_, name)| self.get(name));
        bodies.for_each(|body| put_string(out, body));
    }

    pub(super) fn decode(input: &mut Reader) -> Option<Self> {
        let mut cache = Self::default();
        for _ in 0..input.count()? {
            cache.add(input.string()?);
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
