//! Builds the reply to `EXEC` from the replies of the store and of the node.

use super::info::ClientInfo;
use crate::resp::{Value, Values, Version};

/// A reply of more elements is translated before the connection is locked, because the event loop
/// may wait for that lock.
const LONG_REPLY: usize = 10_000;

#[derive(Default)]
pub struct ExecReply {
    /// The node's own replies, each with the number of the store's replies before it.
    pub known: Vec<(usize, Value)>,
    /// The database before the transaction, if the transaction ends in another one.
    pub selected: Option<u8>,
}

impl ExecReply {
    pub fn commit(self, from_store: Values, version: Version) -> Values {
        let is_long = from_store.len() + self.known.len() > LONG_REPLY;
        let array = from_store.into_array(&self.known);
        if !is_long {
            return array;
        }
        let mut translated = Vec::new();
        array.write(version, &mut translated);
        Values::of(&[Value::Encoded(translated.into())])
    }

    /// Undoes the `SELECT` of a transaction that was not executed.
    pub fn abort(&self, client: &ClientInfo) {
        if let Some(database) = self.selected {
            client.select(database);
        }
    }
}
