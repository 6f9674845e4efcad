//! Tells a client's node what a script has done, which only the leader sees.
//!
//! `TRACESCRIPT wanted command...` runs a script command. The trace is part of its reply, so the
//! log holds it and a retry gets it again.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::request::{Call, CallRef};
use super::table::{self, INTERNAL, READ, SCRIPT};
use crate::resp::Value;

const COMMAND: &str = "tracescript";

/// Byte limit on the calls of a trace, and on its keys. Each word counts [`WORD_BYTES`] more.
const MAX_BYTES: usize = 256 << 10;
const WORD_BYTES: usize = 16;
/// Takes the place of the calls beyond the limit.
const MORE_CALLS: &str = "... (more calls)";

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Wanted {
    /// The keys of the script's reads.
    pub reads: bool,
    pub calls: bool,
    /// Do not run a script that may write.
    pub only_if_read_only: bool,
}

impl Wanted {
    /// The command that traces `call`.
    pub fn wrap(self, call: &Call) -> Call {
        let flags = [self.reads, self.calls, self.only_if_read_only].map(u8::from);
        let start = [COMMAND.into(), Bytes::copy_from_slice(&flags)];
        Call { database: call.database, words: [&start[..], &call.words].concat() }
    }
}

/// The trace of a running script.
#[derive(Default)]
pub(super) struct Trace {
    wanted: Wanted,
    reads: BTreeSet<Vec<u8>>,
    read_bytes: usize,
    calls: Vec<Value>,
    call_bytes: usize,
    is_skipped: bool,
}

impl Trace {
    /// Splits a `TRACESCRIPT` into an empty trace and its script command. `None` for other calls,
    /// and for a malformed one.
    pub fn of(call: CallRef) -> Option<(Self, CallRef)> {
        let [_, [reads, calls, only_if_read_only], words @ ..] = call.words else {
            return None;
        };
        if call.spec.name != COMMAND {
            return None;
        }
        let spec = table::spec(words.first()?)?;
        if !spec.is(SCRIPT) || spec.is(INTERNAL) || !spec.accepts(words.len()) {
            return None;
        }

        let wanted = Wanted {
            reads: *reads != 0,
            calls: *calls != 0,
            only_if_read_only: *only_if_read_only != 0,
        };
        let trace = Self { wanted, ..Self::default() };
        Some((trace, CallRef { spec, words, ..call }))
    }

    /// Decides whether the script must not run.
    pub fn skips(&mut self, is_read_only: bool) -> bool {
        self.is_skipped = self.wanted.only_if_read_only && !is_read_only;
        self.is_skipped
    }

    /// Records a call of the script.
    pub fn add(&mut self, CallRef { database, spec, words }: CallRef) {
        if self.wanted.reads && spec.is(READ) {
            for key in spec.keys(words) {
                if self.read_bytes <= MAX_BYTES && self.reads.insert(key.to_vec()) {
                    self.read_bytes += key.len() + WORD_BYTES;
                }
            }
        }

        if self.wanted.calls && self.call_bytes <= MAX_BYTES {
            self.call_bytes += words.iter().map(|word| word.len() + WORD_BYTES).sum::<usize>();
            let is_shown = self.call_bytes <= MAX_BYTES;
            let more = [MORE_CALLS.as_bytes()];
            let words = if is_shown { words } else { &more };
            let mut call = vec![Value::Int(database.into())];
            call.extend(words.iter().map(|word| Value::copied(word)));
            self.calls.push(Value::Array(call));
        }
    }

    /// The reply to `TRACESCRIPT`, given the script's.
    pub fn finish(self, reply: Value) -> Value {
        if self.is_skipped {
            return Value::Null;
        }
        let reads = if self.read_bytes <= MAX_BYTES {
            Value::Array(self.reads.iter().map(|key| Value::copied(key)).collect())
        } else {
            Value::Null
        };
        Value::Array(vec![reply, reads, Value::Array(self.calls)])
    }
}

/// The decoded reply to `TRACESCRIPT`.
pub struct Traced {
    pub reply: Value,
    /// `None` if there were too many keys.
    pub reads: Option<Vec<Bytes>>,
    pub calls: Vec<Call>,
}

impl Traced {
    /// Whether `calls` shows all that the script has done. An error may come without a trace.
    pub fn has_all_calls(&self) -> bool {
        match self.calls.last() {
            Some(last) => last.words != [MORE_CALLS],
            None => !matches!(self.reply, Value::Error(_) | Value::Failed(..)),
        }
    }

    /// Decodes the reply to a traced script; `None` if the script was not run because it may write.
    pub fn decode(reply: Value) -> Option<Self> {
        let parts = match reply {
            Value::Null => return None,
            Value::Array(parts) => parts,
            error => vec![error, Value::Array(Vec::new())],
        };

        let mut parts = parts.into_iter();
        let reply = parts.next().unwrap_or(Value::Null);
        let reads = parts.next().and_then(items).map(strings);
        let calls = parts.next().and_then(items).unwrap_or_default();

        let calls = calls.into_iter().filter_map(items).map(|call| Call {
            database: match call.first() {
                Some(Value::Int(database)) => *database as u8,
                _ => 0,
            },
            words: strings(call),
        });
        Some(Self { reply, reads, calls: calls.collect() })
    }
}

fn items(value: Value) -> Option<Vec<Value>> {
    match value {
        Value::Array(items) => Some(items),
        _ => None,
    }
}

fn strings(items: Vec<Value>) -> Vec<Bytes> {
    let string = |item| match item {
        Value::Bulk(bytes) => Some(bytes),
        _ => None,
    };
    items.into_iter().filter_map(string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::Failure;

    /// The script may have written before its trace was lost.
    #[test]
    fn an_error_without_a_trace_does_not_show_all_calls() {
        for error in [Value::error("ERR"), Value::Failed(Failure::Unknown, "UNKNOWN".into())] {
            assert!(!Traced::decode(error).unwrap().has_all_calls());
        }
    }
}
