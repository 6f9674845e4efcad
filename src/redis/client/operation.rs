//! What an administrator's `CLIENT` command does at one node.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::listing::{Filter, base_of, describe, id_base};
use super::pause::Scope;
use crate::raft::NodeId;
use crate::redis::server::Server;
use crate::resp::Value;

/// Byte limit on one node's part of `CLIENT LIST`. One message must hold it.
pub const MAX_LIST: usize = 16 << 20;

/// Nodes send this to each other, so new variants go last.
#[derive(Serialize, Deserialize)]
pub enum Operation {
    List(Vec<Filter>),
    Kill(Vec<Filter>),
    Unblock { id: u64, is_error: bool },
    Pause { ms: u64, scope: Scope },
    Unpause,
}

/// The result at one node, or the sum for several.
#[derive(Default, Serialize, Deserialize)]
pub struct Outcome {
    /// How many clients were disconnected or unblocked.
    pub count: u64,
    pub lines: String,
    /// Whether a node's lines exceeded [`MAX_LIST`].
    pub is_too_long: bool,
    /// The nodes that may run, and have not answered.
    #[serde(skip)]
    pub missing: Vec<NodeId>,
}

impl Outcome {
    pub fn add(&mut self, other: &Self) {
        self.count = self.count.saturating_add(other.count);
        self.lines.push_str(&other.lines);
        self.is_too_long |= other.is_too_long;
        self.missing.extend(&other.missing);
    }

    /// The reply, or an error if the operation may have missed clients.
    pub fn unless_incomplete(&self, reply: Value) -> Value {
        if self.missing.is_empty() {
            return reply;
        }
        let nodes =
            Vec::from_iter(self.missing.iter().map(|id| format!("node {id}"))).join(" and ");
        Value::error(format!(
            "ERR {nodes} did not answer, so the command is known to have run only at the other \
             nodes: repeat it"
        ))
    }
}

impl Operation {
    /// Whether it can have an effect at this node.
    pub fn concerns(&self, node: NodeId) -> bool {
        match self {
            Self::List(filters) | Self::Kill(filters) => {
                filters.iter().all(|filter| filter.concerns(node))
            }
            Self::Unblock { id, .. } => base_of(*id) == id_base(node),
            Self::Pause { .. } | Self::Unpause => true,
        }
    }

    /// Runs the operation at this node, and calls `then` on any thread.
    pub fn start(&self, server: &Arc<Server>, then: impl FnOnce(Outcome) + Send + 'static) {
        let Self::Unblock { id, is_error } = *self else {
            return then(self.run(server));
        };

        let reply = if is_error {
            Value::error("UNBLOCKED client unblocked via CLIENT UNBLOCK")
        } else {
            Value::NullArray
        };
        server.notifier.submit(move |listeners, replies| {
            let count = listeners.blocked.unblock(|client| client.id == id, &reply);
            // The client is no longer blocked when the administrator gets the reply.
            listeners.blocked.advance(listeners.now, replies);
            then(Outcome { count: count as u64, ..Outcome::default() });
        });
    }

    /// Runs the operation at this node, on this thread. Unblocking needs [`Self::start`].
    pub fn run(&self, server: &Server) -> Outcome {
        let mut outcome = Outcome::default();
        let chosen = |filters: &[Filter]| {
            let mut clients = server.clients();
            clients.retain(|client| filters.iter().all(|filter| filter.matches(client)));
            clients
        };

        match self {
            Self::List(filters) => {
                let users = server.context.api.users();
                for client in chosen(filters) {
                    describe(&client, &users, false, &mut outcome.lines);
                    if outcome.lines.len() > MAX_LIST {
                        outcome.lines = String::new();
                        outcome.is_too_long = true;
                        break;
                    }
                }
            }
            Self::Kill(filters) => {
                for client in chosen(filters) {
                    client.conn.cut("killed by CLIENT KILL");
                    outcome.count += 1;
                }
            }
            Self::Unblock { .. } => {}
            Self::Pause { ms, scope } => {
                server.pause.begin(Duration::from_millis(*ms), *scope);
                server.coordinator.wake();
            }
            Self::Unpause => _ = server.pause.end(),
        }
        outcome
    }
}
