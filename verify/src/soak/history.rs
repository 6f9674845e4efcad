//! The history file: one JSON line per operation, in order of completion.
//!
//! Times are in microseconds since the start of the run. To keep the file small, a run of 64 or
//! more `x` characters in a value is stored as `~LENGTH~`.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::Path;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::sim::{Action, End, Record};
use raftkv::kv::{Op, Reply};

/// The shortest run of `x` that is stored as a length.
const LONG_RUN: usize = 64;

/// One operation of one client.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Line {
    /// The client's number.
    pub client: usize,
    /// Taken just before the call.
    pub called_us: u64,
    /// Taken just after the call returned.
    pub returned_us: u64,
    /// The request.
    #[serde(rename = "ask")]
    pub request: Request,
    /// Its outcome.
    pub outcome: Outcome,
}

/// A client request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub enum Request {
    /// A linearizable read that bypasses the log.
    Get { key: String },
    /// A read through the log.
    LoggedGet { key: String },
    /// Sets a value.
    Put { key: String, value: String },
    /// Appends to a value.
    Append { key: String, value: String },
    /// Removes a key.
    Delete { key: String },
    /// Compare-and-swap.
    Cas { key: String, expected: Option<String>, value: String },
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// A read returned this value.
    Value(Option<String>),
    /// A put succeeded.
    Done,
    /// An append succeeded; holds the new length in bytes.
    Appended(u64),
    /// A delete succeeded; holds whether the key existed.
    Deleted(bool),
    /// A compare-and-swap succeeded.
    Swapped,
    /// A compare-and-swap failed; holds the current value.
    Differs(Option<String>),
    /// The request was not executed and never will be.
    NotExecuted(String),
    /// A read failed. It does not constrain the order of operations, but is counted so that a
    /// cluster that answers no reads cannot pass.
    Unread(String),
    /// An invalid reply, which fails the run.
    Wrong(String),
    /// A write that may have been executed, or may still be.
    Unknown(String),
}

impl Request {
    /// The key of the request.
    pub fn key(&self) -> &str {
        match self {
            Request::Get { key }
            | Request::LoggedGet { key }
            | Request::Put { key, .. }
            | Request::Append { key, .. }
            | Request::Delete { key }
            | Request::Cas { key, .. } => key,
        }
    }

    /// Whether the request is read-only.
    pub fn is_read(&self) -> bool {
        matches!(self, Request::Get { .. } | Request::LoggedGet { .. })
    }

    /// The operation's name in the report.
    pub fn kind(&self) -> &'static str {
        match self {
            Request::Get { .. } => "get",
            Request::LoggedGet { .. } => "get through the log",
            Request::Put { .. } => "put",
            Request::Append { .. } => "append",
            Request::Delete { .. } => "delete",
            Request::Cas { .. } => "cas",
        }
    }

    /// The corresponding store operation.
    pub fn op(&self) -> Op {
        let bytes = |text: &str| Bytes::from(text.to_string());
        let key = bytes(self.key());
        match self {
            Request::Get { .. } | Request::LoggedGet { .. } => Op::Get { key },
            Request::Put { value, .. } => Op::Put { key, value: bytes(value) },
            Request::Append { value, .. } => Op::Append { key, value: bytes(value) },
            Request::Delete { .. } => Op::Delete { key },
            Request::Cas { expected, value, .. } => {
                Op::Cas { key, expected: expected.as_deref().map(bytes), value: bytes(value) }
            }
        }
    }
}

impl Outcome {
    /// Whether the cluster returned a valid reply.
    pub fn is_answer(&self) -> bool {
        !matches!(
            self,
            Outcome::NotExecuted(_) | Outcome::Unread(_) | Outcome::Unknown(_) | Outcome::Wrong(_)
        )
    }

    /// The outcome's column in the report.
    pub fn kind(&self) -> &'static str {
        match self {
            Outcome::NotExecuted(_) => "not executed",
            Outcome::Unread(_) | Outcome::Unknown(_) => "unknown",
            Outcome::Wrong(_) => "wrong",
            _ => "answered",
        }
    }

    fn end(&self) -> End {
        let bytes = |text: &Option<String>| text.clone().map(Bytes::from);
        End::Reply(match self {
            Outcome::Value(value) => Reply::Value(bytes(value)),
            Outcome::Done => Reply::Done,
            Outcome::Appended(len) => Reply::Appended(*len),
            Outcome::Deleted(existed) => Reply::Deleted(*existed),
            Outcome::Swapped => Reply::Swapped(Ok(())),
            Outcome::Differs(present) => Reply::Swapped(Err(bytes(present))),
            Outcome::NotExecuted(why) | Outcome::Unread(why) => {
                return End::NotExecuted(why.clone());
            }
            Outcome::Unknown(why) | Outcome::Wrong(why) => return End::Unknown(why.clone()),
        })
    }
}

impl Line {
    /// Converts the operation for the linearizability checker.
    pub fn record(&self) -> Record {
        let action = match &self.request {
            Request::Get { key } => Action::Get(key.clone().into()),
            other => Action::Execute(other.op()),
        };
        Record {
            client: self.client,
            action,
            called: self.called_us,
            number: None,
            end: Some((self.returned_us, self.outcome.end())),
        }
    }

    /// Returns a copy with `convert` applied to every value.
    fn map(&self, convert: impl Fn(&str) -> String) -> Self {
        let mut line = self.clone();
        let all = |value: &mut String| *value = convert(value);
        let maybe = |value: &mut Option<String>| *value = value.as_deref().map(&convert);
        match &mut line.request {
            Request::Put { value, .. } | Request::Append { value, .. } => all(value),
            Request::Cas { expected, value, .. } => {
                maybe(expected);
                all(value);
            }
            Request::Get { .. } | Request::LoggedGet { .. } | Request::Delete { .. } => {}
        }
        if let Outcome::Value(value) | Outcome::Differs(value) = &mut line.outcome {
            maybe(value);
        }
        line
    }
}

fn compress(value: &str) -> String {
    let mut short = String::new();
    let mut rest = value;
    while let Some(at) = rest.find('x') {
        short.push_str(&rest[..at]);
        let after = rest[at..].trim_start_matches('x');
        match rest.len() - at - after.len() {
            run @ LONG_RUN.. => short.push_str(&format!("~{run}~")),
            run => short.push_str(&rest[at..at + run]),
        }
        rest = after;
    }
    short + rest
}

fn expand(short: &str) -> String {
    let mut parts = short.split('~');
    let mut value = parts.next().unwrap_or_default().to_string();
    while let (Some(run), Some(rest)) = (parts.next(), parts.next()) {
        value.push_str(&"x".repeat(run.parse().unwrap_or(0)));
        value.push_str(rest);
    }
    value
}

/// Writes a history.
pub struct Writer(BufWriter<File>);

impl Writer {
    /// Creates the file.
    ///
    /// # Errors
    /// An I/O error.
    pub fn create(path: &Path) -> io::Result<Self> {
        Ok(Self(BufWriter::new(File::create(path)?)))
    }

    /// Appends a line.
    ///
    /// # Errors
    /// An I/O error.
    pub fn add(&mut self, line: &Line) -> io::Result<()> {
        serde_json::to_writer(&mut self.0, &line.map(compress))?;
        self.0.write_all(b"\n")
    }

    /// Flushes the file.
    ///
    /// # Errors
    /// An I/O error.
    pub fn finish(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Reads a history file.
///
/// # Errors
/// An I/O error, or an invalid line.
pub fn read(path: &Path) -> io::Result<Vec<Line>> {
    let lines = BufReader::new(File::open(path)?).lines();
    let parse = |(number, text): (usize, io::Result<String>)| {
        let line: Line = serde_json::from_str(&text?).map_err(|error| {
            let message = format!("{} line {number}: {error}", path.display());
            io::Error::new(io::ErrorKind::InvalidData, message)
        })?;
        Ok(line.map(expand))
    };
    (1..).zip(lines).map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_runs_are_compressed_and_restored() {
        let run = "x".repeat(70);
        for value in ["", "x", "<1.2>xxx", &run, &format!("<1>{run}<2>x<3>{run}")] {
            assert_eq!(expand(&compress(value)), value);
        }
        assert_eq!(compress(&format!("<1>{run}<2>")), "<1>~70~<2>");
    }

    #[test]
    fn a_history_file_round_trips() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("history");
        let line = Line {
            client: 3,
            called_us: 5,
            returned_us: 9,
            request: Request::Cas { key: "k".into(), expected: None, value: "x".repeat(100) },
            outcome: Outcome::Differs(Some("<1.1>".into())),
        };
        let mut writer = Writer::create(&path).unwrap();
        writer.add(&line).unwrap();
        writer.finish().unwrap();
        let read = read(&path).unwrap();
        assert_eq!(format!("{read:?}"), format!("{:?}", [line]));
    }
}
