//! Builds the reply to `EXEC` from the replies of the store and of the node.

use super::info::ClientInfo;
use crate::resp::{Value, Values};

#[derive(Default)]
pub struct ExecReply {
    /// The node's own replies, each with the number of the store's replies before it.
    pub known: Vec<(usize, Value)>,
    /// The database before the transaction, if the transaction ends in another one.
    pub selected: Option<u8>,
}

impl ExecReply {
    pub fn commit(self, from_store: Values) -> Values {
        from_store.into_array(&self.known)
    }

    /// Undoes the `SELECT` of a transaction that was not executed.
    pub fn abort(&self, client: &ClientInfo) {
        if let Some(database) = self.selected {
            client.select(database);
        }
    }
}
