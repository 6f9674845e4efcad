//! A command's metadata and handler.

use bytes::Bytes;

use crate::redis::client::state::Talk;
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
    pub words: &'static str,
    pub summary: &'static str,
    pub act: Act,
}

impl Spec {
    /// Runs the handler.
    pub fn plan(&self, talk: &mut Talk, words: &[Bytes]) -> Plan {
        match self.act {
            Act::Store(plan) => plan(words),
            Act::Talk(plan) => match plan(talk, words) {
                Plan::UnknownSubcommand => self.unknown_subcommand(&words[1]).into(),
                plan => plan,
            },
        }
    }

    /// The reply to a subcommand that the handler did not accept: the `HELP` text, or an error.
    fn unknown_subcommand(&self, part: &[u8]) -> Value {
        let command = self.name.to_ascii_uppercase();
        if part.eq_ignore_ascii_case(b"HELP") {
            let lines = [format!("{command} {}", self.words), self.summary.into()];
            return Value::Array(lines.map(|line| Value::Simple(line.into())).into());
        }
        let parts = self.words.split([' ', ']']).next();
        let mut parts = parts.unwrap_or("").trim_start_matches('[').split('|');
        if let Some(part) = parts.find(|known| known.as_bytes().eq_ignore_ascii_case(part)) {
            return wrong_arity(&format!("{command}|{part}").to_ascii_lowercase());
        }
        let part = String::from_utf8_lossy(&part[..part.len().min(128)]);
        Value::error(format!(
            "ERR unknown subcommand or wrong number of arguments for '{part}'. Try {command} HELP."
        ))
    }

    /// Whether the command is allowed in RESP2 subscribed mode, where a client cannot distinguish
    /// other replies from messages.
    pub fn is_for_listeners(&self) -> bool {
        let is_question = self.name == "pubsub";
        self.group == "pubsub" && !is_question || matches!(self.name, "ping" | "quit" | "reset")
    }
}

/// The flag of a command that is not allowed inside `MULTI`.
pub const ALONE: &str = "no_multi";

/// Takes the command name and arguments, after the arity check.
#[derive(Clone, Copy, Debug)]
pub enum Act {
    /// A key command that depends only on its arguments.
    Store(fn(&[Bytes]) -> Plan),
    /// A command that needs the client or server state.
    Talk(fn(&mut Talk, &[Bytes]) -> Plan),
}

/// Derives [`Spec::arity`] from a command's syntax.
pub const fn arity(words: &str) -> i64 {
    let bytes = words.as_bytes();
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
pub fn keys_of<'a>(spec: &Spec, words: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> + use<'a> {
    let (first, last, step) = spec.keys;
    let last = if last < 0 {
        words.len() as i64 + last
    } else {
        last
    };
    let count = if first > 0 { last - first + 1 } else { 0 };
    let keys = words
        .iter()
        .skip(first.max(0) as usize)
        .take(count.max(0) as usize);
    keys.step_by(step.max(1) as usize)
}
