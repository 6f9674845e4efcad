//! A command that clients may send. `handlers::table` looks it up and runs it.

use bytes::Bytes;

use super::client::state::ClientState;
use super::plan::Plan;
use super::stats::Label;
use crate::kv::redis::table::{self as store, INTERNAL, Spec};
use crate::redis::args::Word;

/// Takes the command's name and arguments, after the arity check.
pub type Handler = fn(&mut ClientState, &[Bytes]) -> Plan;

#[derive(Clone, Copy)]
pub struct Command {
    pub spec: &'static Spec,
    /// `None` for a command of the store.
    pub handler: Option<Handler>,
    /// Small and unique, for statistics.
    pub number: usize,
}

impl Command {
    /// The store's command of this name.
    pub fn of_store(name: &[u8]) -> Option<Self> {
        let spec = store::spec(name).filter(|spec| !spec.is(INTERNAL))?;
        Some(Self { spec, handler: None, number: 2 * spec.place })
    }

    /// Identifies a call of the command in the statistics.
    pub fn label(self, args: &[impl Word]) -> Label {
        Label::of(self.spec, self.number, args)
    }

    /// Whether the store executes it, so that it depends only on its arguments.
    pub fn is_of_store(self) -> bool {
        self.handler.is_none()
    }

    /// Whether the command is allowed in RESP2 subscribed mode, where a client cannot distinguish
    /// other replies from messages.
    pub fn is_allowed_when_subscribed(self) -> bool {
        self.changes_subscriptions() || matches!(self.spec.name, "ping" | "quit" | "reset")
    }

    pub fn changes_subscriptions(self) -> bool {
        self.spec.name.ends_with("subscribe")
    }
}
