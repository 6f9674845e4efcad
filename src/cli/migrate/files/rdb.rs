//! Reads an RDB file of Redis or Valkey.

use std::io::{BufReader, Read};

use bytes::Bytes;

use super::formats::AOF_ADVICE;
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::Key;
use crate::cli::migrate::sink::Sink;
use crate::cli::migrate::{libraries, unix_ms};
use crate::kv::Expiry;
use crate::kv::collection::rows::{Parsed, RowType};
use crate::kv::redis::rdb::file::{File, Record};
use crate::kv::redis::rdb::{Error, Payload, Visitor};
use crate::kv::redis::request::DATABASES;
use crate::resp::number::integer;

/// What is read of a file.
#[derive(Clone, Copy, Default)]
pub struct Selection {
    /// `None`: all databases.
    pub database: Option<u64>,
    pub clock: Clock,
}

/// What the deadlines in a file are compared with.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Clock {
    /// The cluster's time, when the key is written.
    #[default]
    Target,
    /// The time of the file's server, which is running, and this far ahead of this host.
    Source { ahead_ms: i64 },
    /// The time at which the file was written, so that keys get the TTL that they had left.
    Saved,
}

fn open<R: Read>(name: &str, input: R) -> Result<File<BufReader<R>>, Failure> {
    File::open(BufReader::with_capacity(256 << 10, input)).map_err(|error| invalid(name, 0, &error))
}

fn invalid(name: &str, position: u64, error: &Error) -> Failure {
    Failure::Input(match error {
        Error::Io(error) => format!("cannot read {name}: {error}"),
        Error::Truncated => {
            format!("cannot import {name}: it is truncated after {position} bytes. Copy it again")
        }
        Error::Unsupported(_) => format!(
            "cannot import {name}: {error} (before byte {position}). Unless the file is corrupt, \
             start a server on it, and run: kvcli import redis://HOST:PORT"
        ),
        _ => format!("cannot import {name}: it is corrupt before byte {position}: {error}"),
    })
}

/// Verifies the whole file. Its checksum is at its end, so keys must not be written before this.
/// Returns the database that is selected at the start of the replication stream after the file.
pub fn verify(name: &str, input: impl Read, interrupt: &Interrupt) -> Result<i64, Failure> {
    let mut file = open(name, input)?;
    let mut selected = 0;
    while !interrupt.is_set() {
        let read = match file.next_record() {
            Ok(None) => return Ok(selected),
            Ok(Some(Record::Key { .. })) => file.skip_value(),
            Ok(Some(Record::Property(name, value))) => {
                if name == b"repl-stream-db" {
                    selected = integer(&value).unwrap_or(0);
                }
                Ok(())
            }
            other => other.map(drop),
        };
        read.map_err(|error| invalid(name, file.position(), &error))?;
    }
    Err(Failure::Interrupted)
}

/// Passes the keys and libraries of a [verified](verify) file to the sink.
pub fn read(
    name: &str,
    input: impl Read,
    selection: Selection,
    sink: &mut Sink,
) -> Result<(), Failure> {
    let mut file = open(name, input)?;
    if let Some(version) = file.unknown_version() {
        sink.report.note_once(&format!(
            "warning: RDB version {version} is newer than this kvcli, but all its types are known"
        ));
    }

    let clock = match selection.clock {
        // The file has no TTLs to fall back on if the cluster has no clock, or is not asked.
        Clock::Target if sink.time()? == 0 => Clock::Source { ahead_ms: 0 },
        clock => clock,
    };
    let mut saved_ms = None;

    loop {
        sink.interrupt.check()?;
        let record = file.next_record().map_err(|error| invalid(name, file.position(), &error))?;
        let now_ms = match clock {
            Clock::Source { ahead_ms } => Some(unix_ms() + ahead_ms),
            Clock::Saved if matches!(record, Some(Record::Key { .. } | Record::Library(_))) => {
                Some(saved_ms.ok_or_else(|| lacks_time(name))?)
            }
            Clock::Saved | Clock::Target => None,
        };

        let (database, key, end_ms) = match record {
            None => return Ok(()),
            Some(Record::Key { database, name, end_ms }) => (database, Bytes::from(name), end_ms),
            Some(Record::Library(code)) => {
                libraries::import(code.into(), sink)?;
                continue;
            }
            Some(Record::Property(property, value)) => {
                if property == b"ctime" {
                    saved_ms = integer(&value).map(|seconds| seconds.saturating_mul(1000));
                }
                if matches!(&property[..], b"aof-base" | b"aof-preamble") && value == b"1" {
                    let why =
                        format!("{name} is only the start of an append-only file. {AOF_ADVICE}");
                    sink.report.skip("the later writes", &why);
                }
                continue;
            }
        };

        let mut value = Value::new(sink, now_ms);
        if selection.database.is_none_or(|selected| selected == database) {
            value.select(database, key, end_ms)?;
        }
        let decoded = file.value(&mut value);
        value.finish()?;
        decoded.map_err(|error| invalid(name, file.position(), &error))?;
    }
}

fn lacks_time(name: &str) -> Failure {
    Failure::Input(format!(
        "cannot import {name} with --remaining-ttls: it does not record when it was written. Give \
         that option to kvcli export instead"
    ))
}

/// Passes a payload of `DUMP` to the sink.
pub fn read_dump(
    key: &Key,
    payload: &[u8],
    left_ms: Option<u64>,
    clock_ahead_ms: i64,
    sink: &mut Sink,
) -> Result<(), Failure> {
    let mut value = Value::new(sink, Some(unix_ms() + clock_ahead_ms));
    value.select(key.database.into(), key.name.clone(), None)?;
    value.expiry = left_ms.map_or(Expiry::Never, Expiry::In);
    let decoded = Payload::visit(payload, &mut value);
    value.finish()?;
    decoded.map_err(|error| Failure::Input(format!("cannot import key {key}: {error}")))
}

/// Passes one key's value to the sink.
struct Value<'a, 'b> {
    sink: &'a mut Sink<'b>,
    /// `None` if the key is not imported.
    key: Option<Key>,
    expiry: Expiry,
    /// The key's deadline, if the sink compares it with the cluster's time.
    end_ms: Option<u64>,
    /// The Unix time from which TTLs count; `None` if the sink gets the deadlines.
    now_ms: Option<i64>,
    has_begun: bool,
    failure: Option<Failure>,
}

impl<'a, 'b> Value<'a, 'b> {
    fn new(sink: &'a mut Sink<'b>, now_ms: Option<i64>) -> Self {
        let expiry = Expiry::Never;
        Self { sink, key: None, expiry, end_ms: None, now_ms, has_begun: false, failure: None }
    }

    /// Makes the value that of this key, unless the key is left out.
    fn select(&mut self, database: u64, name: Bytes, end_ms: Option<i64>) -> Result<(), Failure> {
        if !name.starts_with(self.sink.prefix) {
            return Ok(());
        }

        if let Some(end_ms) = end_ms {
            let now_ms = match self.now_ms {
                Some(now_ms) => now_ms,
                None => self.sink.time()?.cast_signed(),
            };
            if end_ms <= now_ms {
                self.sink.report.count_expired();
                return Ok(());
            }
            self.expiry = Expiry::In(end_ms.abs_diff(now_ms));
            self.end_ms = self.now_ms.is_none().then_some(end_ms.cast_unsigned());
        }

        if database >= DATABASES.into() && self.sink.database.is_none() {
            let what = format!("key {} in database {database}", name.escape_ascii());
            let why = "the cluster has databases 0 to 15: choose one with --db";
            self.sink.report.skip(&what, why);
            return Ok(());
        }
        self.key = Some(Key { database: u8::try_from(database).unwrap_or(u8::MAX), name });
        Ok(())
    }

    /// Keeps the sink's error for [`finish`](Self::finish).
    fn keep(&mut self, result: Result<(), Failure>) -> Result<(), Error> {
        self.failure = result.err();
        self.failure.as_ref().map_or(Ok(()), |_| Err(Error::Stopped))
    }

    fn finish(self) -> Result<(), Failure> {
        match self.failure {
            Some(failure) => Err(failure),
            None if self.has_begun => self.sink.finish(),
            None => Ok(()),
        }
    }
}

impl Visitor for Value<'_, '_> {
    fn string(&mut self, bytes: Vec<u8>) -> Result<(), Error> {
        let put = self
            .key
            .take()
            .map(|key| self.sink.put_until(key, bytes.into(), self.expiry, self.end_ms));
        self.keep(put.unwrap_or(Ok(())))
    }

    fn row(&mut self, row_type: RowType, row: &[&[u8]]) -> Result<(), Error> {
        let Some(key) = &self.key else {
            return Ok(());
        };
        if !std::mem::replace(&mut self.has_begun, true) {
            let begun = self.sink.begin(key.clone(), self.expiry, self.end_ms);
            self.keep(begun)?;
        }

        let mut words = Vec::from_iter(row.iter().copied().map(Bytes::copy_from_slice));
        match row_type.parse(row) {
            Ok(Parsed::ExpiringField(.., end)) => match self.now_ms {
                // As a TTL, the deadline is too long to limit anything.
                None => words.push(words[2].clone()),
                Some(now_ms) => words[2] = end.saturating_sub_signed(now_ms).to_string().into(),
            },
            Ok(_) => {}
            Err(why) => self.refuse(why),
        }

        let added = self.sink.row(row_type, words);
        self.keep(added)
    }

    fn omit(&mut self, what: &str) {
        if let Some(key) = &self.key {
            self.sink.report.note(&format!("warning: key {key} is imported without {what}"));
        }
    }

    fn refuse(&mut self, why: String) {
        if let Some(key) = self.key.take() {
            self.sink.abandon();
            self.sink.report.skip_key(&key, &why);
        }
    }
}
