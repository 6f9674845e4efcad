//! What a client sees when the cluster cannot serve its command. No I/O.
//!
//! Libraries for a standalone Redis retry after `-LOADING` and after a closed connection, which is
//! what a restart looks like. They take the errors of a cluster as fatal, so workers exit.

use std::borrow::Cow;

use crate::resp::{Failure, Value};

/// The errors that plain clients get while the cluster has no leader or is overloaded. Clients in
/// Cluster mode and `ONCE` always get those of [`Cluster`](Self::Cluster).
///
/// Outside a transaction, a subscription or `CLIENT TRACKING ON` gets neither kind. Its connection
/// is closed instead, so that the client's library sends the command again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum OutageErrors {
    /// `-CLUSTERDOWN` or `-TRYAGAIN` if nothing was executed, `-UNKNOWN` if that is unknown.
    #[default]
    Cluster,
    /// `-LOADING` if nothing was executed, a closed connection if that is unknown.
    Standalone,
}

/// The reason for closing a connection instead of replying `-UNKNOWN`.
pub const UNKNOWN_OUTCOME: &str = "the outcome of its last command is unknown";

/// The reason for closing a connection instead of failing its subscription or `CLIENT TRACKING ON`.
/// Redis never fails them, so libraries repeat them only on a new connection.
pub const CANNOT_LISTEN: &str =
    "it would subscribe or track keys, and no leader confirms that this node is current";

impl OutageErrors {
    /// The error for a command that was not executed and may be retried. `code` is that for Cluster
    /// mode.
    pub(super) fn not_executed(self, code: &str, why: &str) -> Value {
        match self {
            Self::Cluster => Value::error(format!("{code} {why}")),
            Self::Standalone => Value::error(format!("LOADING {why}")),
        }
    }

    /// The replies that the client gets. `None` if its connection has to be closed instead.
    pub(super) fn translate(self, replies: &[Value]) -> Option<Cow<'_, [Value]>> {
        if self == Self::Cluster || replies.iter().all(|reply| reply.failure().is_none()) {
            return Some(Cow::Borrowed(replies));
        }
        let translate = |reply: &Value| match reply {
            Value::Failed(Failure::Unknown, _) => None,
            Value::Failed(Failure::NoLeader | Failure::Refused, text) => {
                let (code, why) = text.split_once(' ')?;
                Some(self.not_executed(code, why))
            }
            _ => Some(reply.clone()),
        };
        replies.iter().map(translate).collect()
    }
}
