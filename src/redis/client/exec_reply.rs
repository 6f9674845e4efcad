//! Builds the reply to `EXEC` from the replies of the store and of the node.

use super::info::ClientInfo;
use crate::resp::{Value, Version};

/// A reply of more elements is encoded before the connection is locked, because the event loop may
/// wait for that lock.
const LONG_REPLY: usize = 10_000;

#[derive(Default)]
pub struct ExecReply {
    /// The node's own replies, each with the number of the store's replies before it.
    pub known: Vec<(usize, Value)>,
    /// The database before the transaction, if the transaction ends in another one.
    pub selected: Option<u8>,
}

impl ExecReply {
    pub fn commit(self, from_store: Vec<Value>, version: Version) -> Value {
        let all = self.merge(from_store);
        if all.len() <= LONG_REPLY {
            return Value::Array(all);
        }
        let mut encoded = Vec::new();
        Value::Array(all).write(version, &mut encoded);
        Value::Encoded(encoded.into())
    }

    fn merge(self, from_store: Vec<Value>) -> Vec<Value> {
        if self.known.is_empty() {
            return from_store;
        }

        let mut all = Vec::with_capacity(from_store.len() + self.known.len());
        let mut from_store = from_store.into_iter();
        let mut taken = 0;
        for (before, value) in self.known {
            all.extend(from_store.by_ref().take(before - taken).chain([value]));
            taken = before;
        }
        all.extend(from_store);
        all
    }

    /// Undoes the `SELECT` of a transaction that was not executed.
    pub fn abort(&self, client: &ClientInfo) {
        if let Some(database) = self.selected {
            client.select(database);
        }
    }
}
