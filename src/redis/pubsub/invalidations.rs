//! The invalidations that a tracking client has not received yet, and their messages.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::kv::Revision;
use crate::resp::{Value, Version};

/// With more keys or bytes than this, the client's whole cache is invalidated.
pub const MAX_KEYS: usize = 1024;
const MAX_BYTES: usize = 64 << 10;

/// The channel on which a RESP2 client gets redirected invalidations.
const CHANNEL: &str = "__redis__:invalidate";

pub struct Invalidation {
    pub key: Bytes,
    pub revision: Revision,
    /// In `BCAST` mode. The keys of one revision and prefix share a message.
    pub prefix: Option<Bytes>,
    /// Whether the client's command in flight may have made the change.
    pub may_be_own: bool,
}

impl Invalidation {
    /// For a key that is no longer tracked, whether or not it has changed.
    pub fn untracked(key: Bytes) -> Self {
        Self { key, revision: 0, prefix: None, may_be_own: false }
    }
}

#[derive(Default)]
pub struct Outbox {
    invalidations: Vec<Invalidation>,
    bytes: usize,
    is_everything: bool,
}

impl Outbox {
    pub fn add(&mut self, invalidation: Invalidation) {
        if self.is_full() {
            self.add_everything();
        }
        if !self.is_everything {
            self.bytes += invalidation.key.len();
            self.invalidations.push(invalidation);
        }
    }

    pub fn add_untracked(&mut self, keys: Vec<Bytes>) {
        keys.into_iter().for_each(|key| self.add(Invalidation::untracked(key)));
    }

    pub fn add_everything(&mut self) {
        *self = Self { is_everything: true, ..Self::default() };
    }

    pub fn is_empty(&self) -> bool {
        self.invalidations.is_empty() && !self.is_everything
    }

    /// Whether one more key would invalidate everything.
    pub fn is_full(&self) -> bool {
        self.invalidations.len() == MAX_KEYS || self.bytes > MAX_BYTES
    }

    /// The keys of each message: an array, or null for all keys.
    pub fn into_messages(mut self, is_wanted: impl Fn(&Invalidation) -> bool) -> Vec<Value> {
        if self.is_everything {
            return vec![Value::Null];
        }

        self.invalidations.retain(is_wanted);
        let mut messages = Vec::new();
        for revision in self.invalidations.chunk_by(|a, b| a.revision == b.revision) {
            let mut by_prefix: BTreeMap<&Bytes, BTreeSet<&Bytes>> = BTreeMap::new();
            for Invalidation { key, prefix, .. } in revision {
                match prefix {
                    Some(prefix) => _ = by_prefix.entry(prefix).or_default().insert(key),
                    None => messages.push(Value::Array(vec![Value::Bulk(key.clone())])),
                }
            }
            for keys in by_prefix.into_values() {
                let keys = keys.into_iter().cloned().map(Value::Bulk);
                messages.push(Value::Array(keys.collect()));
            }
        }
        messages
    }
}

/// Writes [messages](Outbox::into_messages). In RESP2 only a subscriber can tell them from replies.
pub fn write(messages: Vec<Value>, version: Version, out: &mut Vec<u8>) {
    for keys in messages {
        let parts = match (version, keys) {
            (Version::Three, keys) => vec![Value::text("invalidate"), keys],
            (Version::Two, keys) => vec![Value::text("message"), Value::text(CHANNEL), keys],
        };
        Value::Push(parts).write(version, out);
    }
}
