//! A command's metadata and handler.

use bytes::Bytes;

use super::limits::shown;
use crate::redis::client::state::ClientState;
use crate::redis::errors::wrong_arity;
use crate::redis::exec::plan::Plan;
use crate::redis::resp::value::Value;

/// One row of the command table.
#[derive(Debug)]
pub struct Spec {
    /// Lowercase.
    pub name: &'static str,
    /// The argument count, including the name. A negative value is a minimum.
    pub arity: i64,
    /// The flags that `COMMAND INFO` reports.
    pub flags: &'static [&'static str],
    /// Key positions: first, last (-1 for the final argument) and step.
    pub keys: (i64, i64, i64),
    /// The group that `COMMAND DOCS` reports.
    pub group: &'static str,
    /// The arguments after the name, with optional ones in brackets.
    pub syntax: &'static str,
    pub summary: &'static str,
    pub handler: Handler,
}

impl Spec {
    /// Runs the handler.
    pub fn plan(&self, client: &mut ClientState, args: &[Bytes]) -> Plan {
        match self.handler {
            Handler::Store(plan) => plan(args),
            Handler::Client(plan) => match plan(client, args) {
                Plan::UnknownSubcommand => self.unknown_subcommand(&args[1]).into(),
                plan => plan,
            },
        }
    }

    /// The reply to a subcommand that the handler did not accept: the `HELP` text, or an error.
    fn unknown_subcommand(&self, name: &[u8]) -> Value {
        let command = self.name.to_ascii_uppercase();
        if name.eq_ignore_ascii_case(b"HELP") {
            let lines = [format!("{command} {}", self.syntax), self.summary.into()];
            return Value::Array(lines.map(|line| Value::Simple(line.into())).into());
        }
        let names = self.syntax.split([' ', ']']).next();
        let mut names = names.unwrap_or("").trim_start_matches('[').split('|');
        if let Some(name) = names.find(|known| known.as_bytes().eq_ignore_ascii_case(name)) {
            return wrong_arity(&format!("{command}|{name}").to_ascii_lowercase());
        }
        let name = String::from_utf8_lossy(shown(name));
        Value::error(format!(
            "ERR unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP."
        ))
    }

    /// Whether the command is allowed in RESP2 subscribed mode, where a client cannot distinguish
    /// other replies from messages.
    pub fn is_allowed_when_subscribed(&self) -> bool {
        let is_introspection = self.name == "pubsub";
        self.group == "pubsub" && !is_introspection
            || matches!(self.name, "ping" | "quit" | "reset")
    }
}

/// The flag of a command that is not allowed inside `MULTI`.
pub const NO_MULTI: &str = "no_multi";

/// Takes the command name and arguments, after the arity check.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// A key command that depends only on its arguments.
    Store(fn(&[Bytes]) -> Plan),
    /// A command that needs the client or server state.
    Client(fn(&mut ClientState, &[Bytes]) -> Plan),
}

/// Derives [`Spec::arity`] from a command's syntax.
pub const fn arity(syntax: &str) -> i64 {
    let bytes = syntax.as_bytes();
    let (mut at, mut depth, mut count, mut is_open) = (0, 0, 1, false);
    while at < bytes.len() {
        match bytes[at] {
            b'[' => (depth, is_open) = (depth + 1, true),
            b']' => depth -= 1,
            b' ' => {}
            _ if depth == 0 && (at == 0 || bytes[at - 1] == b' ') => count += 1,
            _ => {}
        }
        at += 1;
    }
    if is_open { -count } else { count }
}

/// A command's key arguments.
pub fn keys_of<'a>(spec: &Spec, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> + use<'a> {
    let (first, last, step) = spec.keys;
    let last = if last < 0 {
        args.len() as i64 + last
    } else {
        last
    };
    let count = if first > 0 { last - first + 1 } else { 0 };
    let keys = args
        .iter()
        .skip(first.max(0) as usize)
        .take(count.max(0) as usize);
    keys.step_by(step.max(1) as usize)
}
