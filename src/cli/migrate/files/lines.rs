//! The JSON Lines format: `{"key":"k","value":{"base64":"AP8="},"ttl_ms":5000}` on each line.
//!
//! If the source has a clock, `expires_at_ms` follows the TTL, and a hash field has its deadline as
//! a fourth word.
//!
//! The line of a collection also has a `type`, and its value is an array of [rows](RowType). If it
//! takes several lines, each but the first has a `part` number and each but the last has `more`, so
//! that a lost line is noticed.

use std::io::{self, BufRead, Read, Write};

use base64::Engine;
use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::formats::FROM_CONSUL;
use crate::cli::error::Failure;
use crate::cli::loader::Key;
use crate::cli::loader::deadline::{Deadline, add_field_deadline};
use crate::cli::migrate::libraries;
use crate::cli::migrate::sink::Sink;
use crate::kv::MAX_STRING;
use crate::kv::collection::rows::RowType;
use crate::kv::collection::{Collection, Kind};
use crate::kv::redis::request::DATABASES;
use crate::kv::{Content, Expiry, LeaseId, Record};
use crate::wire::frame::MAX_PAYLOAD;
use crate::wire::json::text;

/// The longest string in base64, and room for the other fields.
const MAX_LINE: usize = MAX_STRING / 3 * 4 + MAX_PAYLOAD;

/// A line gets no further row once its rows have this many bytes.
const FULL_LINE: usize = 64 << 10;

/// If this many lines at the start are bad, the file has another format.
const MAX_BAD_START: u64 = 10;

/// March 1973. An earlier deadline without a TTL was probably given in seconds.
const MIN_DEADLINE_MS: u64 = 100_000_000_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a key and a value")]
struct Line {
    key: Value,
    /// A `null` is refused: it usually comes from a converter that has missed the field.
    #[serde(default = "database_0")]
    db: Value,
    #[serde(rename = "type")]
    kind: Option<String>,
    part: Option<u64>,
    value: Value,
    more: Option<bool>,
    ttl_ms: Option<u64>,
    expires_at_ms: Option<u64>,
    lease: Option<LeaseId>,
}

fn database_0() -> Value {
    0.into()
}

/// A valid line.
struct Parsed {
    key: Key,
    expiry: Expiry,
    /// The Unix time at which the TTL ends.
    end_ms: Option<u64>,
    body: Body,
}

enum Body {
    String(Bytes),
    Rows(Part),
}

struct Part {
    row_type: RowType,
    rows: Vec<Vec<Bytes>>,
    /// Counts from 1.
    number: u64,
    has_more: bool,
}

/// `since_ms` is the Unix time from which the record's TTLs count, if that is known.
pub fn write(out: &mut dyn Write, record: &Record, since_ms: Option<u64>) -> io::Result<()> {
    let mut head = format!("{{\"key\":{}", text(&record.key));
    if record.database != 0 {
        head += &format!(",\"db\":{}", record.database);
    }
    let expiry = match record.expiry {
        Expiry::Never => String::new(),
        Expiry::In(ms) if let Some(since_ms) = since_ms => {
            format!(",\"ttl_ms\":{ms},\"expires_at_ms\":{}", since_ms.saturating_add(ms))
        }
        Expiry::In(ms) => format!(",\"ttl_ms\":{ms}"),
        Expiry::Lease(id) => format!(",\"lease\":{id}"),
    };

    match &record.content {
        // As text, each zero of a bitmap would take six bytes.
        Content::String(value) if value.len() > MAX_PAYLOAD / 2 => {
            let encoded = Base64Display::new(value, &BASE64_STANDARD);
            writeln!(out, "{head},\"value\":{{\"base64\":\"{encoded}\"}}{expiry}}}")
        }
        Content::String(value) => {
            out.write_all(format!("{head},\"value\":{}{expiry}}}\n", text(value)).as_bytes())
        }
        Content::Collection(collection) => {
            write_collection(out, &head, collection, &expiry, since_ms)
        }
    }
}

fn write_collection(
    out: &mut dyn Write,
    head: &str,
    collection: &Collection,
    expiry: &str,
    since_ms: Option<u64>,
) -> io::Result<()> {
    let mut rows = collection.rows().peekable();
    let mut number = 1;
    while let Some(&(row_type, _)) = rows.peek() {
        let mut value = String::new();
        while let Some((_, mut row)) =
            rows.next_if(|(next_type, _)| *next_type == row_type && value.len() < FULL_LINE)
        {
            add_field_deadline(row_type, &mut row, since_ms);
            let row = match &row[..] {
                [word] => text(word),
                words => words.iter().map(|word| text(word)).collect(),
            };
            value += if value.is_empty() { "" } else { "," };
            value += &row.to_string();
        }

        let (part, expiry) = match number {
            1 => (String::new(), expiry),
            _ => (format!(",\"part\":{number}"), ""),
        };
        let name = row_type.name();
        let more = rows.peek().map_or("", |_| ",\"more\":true");
        let line =
            format!("{head},\"type\":\"{name}\"{part},\"value\":[{value}]{more}{expiry}}}\n");
        out.write_all(line.as_bytes())?;
        number += 1;
    }
    Ok(())
}

/// With `keeps_ttls`, keys and fields get the TTL that they had left, whatever their deadline.
pub fn read(
    name: &str,
    input: &mut dyn BufRead,
    keeps_ttls: bool,
    sink: &mut Sink,
) -> Result<(), Failure> {
    let unreadable = |error| Failure::Input(format!("cannot read {name}: {error}"));
    let mut line = Vec::new();
    let mut bad_start = Some(0);
    let mut assembler = Assembler::default();

    for number in 1_u64.. {
        line.clear();
        let read = (&mut *input).take(MAX_LINE as u64).read_until(b'\n', &mut line);
        let parsed = match read.map_err(unreadable)? {
            0 => break,
            MAX_LINE if !line.ends_with(b"\n") => {
                input.skip_until(b'\n').map_err(unreadable)?;
                Err(format!("it is longer than {MAX_LINE} bytes"))
            }
            _ if line.trim_ascii().is_empty() => continue,
            _ if let Some(code) = library(&line) => {
                bad_start = None;
                libraries::import(code, sink)?;
                continue;
            }
            _ if is_cut(&line) => {
                Err("the input ends inside it, so later keys are missing. Export them again".into())
            }
            _ => parse(line.trim_ascii_end(), keeps_ttls),
        };

        match parsed {
            Ok(parsed) => {
                bad_start = None;
                assembler.take(number, parsed, sink)?;
            }
            Err(why) => {
                sink.report.skip(&format!("line {number}"), &why);
                bad_start = bad_start.map(|count| count + 1);
            }
        }

        if bad_start == Some(MAX_BAD_START) {
            return Err(Failure::Input(format!(
                "cannot import {name}: expected the output of kvcli export (one JSON object per \
                 line) or of etcdctl get -w json"
            )));
        }
    }

    assembler.give_up("the end of the input", sink);
    Ok(())
}

/// Joins the lines of a collection, and skips the whole key if one is missing.
#[derive(Default)]
struct Assembler {
    /// The key, its type and the number of the part that must come next.
    expected: Option<(Key, Kind, u64)>,
    /// The last key that was reported as incomplete. Its other lines are dropped silently.
    broken: Option<Key>,
}

impl Assembler {
    fn take(&mut self, line: u64, parsed: Parsed, sink: &mut Sink) -> Result<(), Failure> {
        let Parsed { key, expiry, end_ms, body } = parsed;
        let part = match body {
            Body::Rows(part) => part,
            Body::String(value) => {
                self.give_up(format_args!("line {line}"), sink);
                return sink.put_until(key, value, expiry, end_ms);
            }
        };

        let kind = part.row_type.kind();
        if self.expected != Some((key.clone(), kind, part.number)) {
            self.give_up(format_args!("line {line}"), sink);
            if part.number > 1 {
                if self.broken.as_ref() != Some(&key) {
                    self.report(key, 1, format_args!("line {line}"), sink);
                }
                return Ok(());
            }
            self.broken = None;
            sink.begin(key.clone(), expiry, end_ms)?;
        }

        for row in part.rows {
            sink.row(part.row_type, row)?;
        }
        self.expected = part.has_more.then(|| (key, kind, part.number + 1));
        if part.has_more { Ok(()) } else { sink.finish() }
    }

    /// Discards the collection that still lacks a part, if there is one.
    fn give_up(&mut self, place: impl std::fmt::Display, sink: &mut Sink) {
        if let Some((key, _, part)) = self.expected.take() {
            sink.abandon();
            self.report(key, part, place, sink);
        }
    }

    fn report(&mut self, key: Key, part: u64, place: impl std::fmt::Display, sink: &Sink) {
        if key.name.starts_with(sink.prefix) {
            let why = format!(
                "part {part} is missing before {place}, so the key is unchanged. Keep its lines \
                 complete and in order, or export it again"
            );
            sink.report.skip_key(&key, &why);
        }
        self.broken = Some(key);
    }
}

/// The code in the line of a function library. Other lines fail at their first field.
fn library(line: &[u8]) -> Option<Bytes> {
    let line: libraries::Line = serde_json::from_slice(line).ok()?;
    bytes("library", line.library).ok()
}

/// Whether this is the last line of an export that did not finish.
fn is_cut(line: &[u8]) -> bool {
    !line.ends_with(b"\n")
        && serde_json::from_slice::<IgnoredAny>(line).is_err_and(|error| error.is_eof())
}

fn parse(line: &[u8], keeps_ttls: bool) -> Result<Parsed, String> {
    let line: Line = serde_json::from_slice(line).map_err(|error| {
        let why = error.to_string();
        if why.starts_with("unknown field `library`") {
            return r#"the line of a library must be {"library":"CODE"}"#.to_owned();
        }
        if why.starts_with("unknown field `flags`") {
            return format!(
                "Consul's values are in base64: convert each with jq -c '{FROM_CONSUL}'"
            );
        }
        why.replace(" at line 1 column ", " at column ")
    })?;

    let end_ms = line.expires_at_ms.filter(|_| !keeps_ttls || line.ttl_ms.is_none());
    let expiry = match (line.ttl_ms, line.lease) {
        (None, _) if let Some(end_ms) = end_ms => {
            if end_ms < MIN_DEADLINE_MS {
                return Err(format!("expires_at_ms is {end_ms}: give Unix time in milliseconds"));
            }
            Expiry::In(u64::MAX)
        }
        (None, None) => Expiry::Never,
        (Some(0), _) => return Err("ttl_ms is 0: leave it out for no expiry".into()),
        (Some(ms), _) => Expiry::In(ms),
        (None, Some(id)) => Expiry::Lease(id),
    };

    let database = line.db.as_u64().and_then(|number| u8::try_from(number).ok());
    let database = database.filter(|number| *number < DATABASES);
    let key = Key {
        name: bytes("key", line.key)?,
        database: database.ok_or("db must be a number from 0 to 15")?,
    };

    let number = line.part.unwrap_or(1);
    let has_more = line.more.unwrap_or(false);
    let body = match line.kind.as_deref() {
        _ if number == 0 => return Err("part counts from 1".into()),
        _ if number > 1 && expiry != Expiry::Never => {
            return Err("ttl_ms, expires_at_ms and lease belong in the first part".into());
        }
        None | Some("string") if number > 1 || has_more => {
            return Err("part and more need the type of a collection".into());
        }
        None if line.value.is_array() => {
            return Err(format!("value must be a string, or add a type: {TYPES}"));
        }
        None | Some("string") => Body::String(bytes("value", line.value)?),
        Some(name) => {
            let row_type = RowType::named(name.as_bytes());
            let row_type = row_type.ok_or_else(|| format!("type {name:?} is not {TYPES}"))?;
            Body::Rows(Part {
                row_type,
                rows: rows(row_type, line.value, keeps_ttls)?,
                number,
                has_more,
            })
        }
    };
    Ok(Parsed { key, expiry, end_ms, body })
}

const TYPES: &str = "list, set, hash, zset or stream";

fn rows(row_type: RowType, value: Value, keeps_ttls: bool) -> Result<Vec<Vec<Bytes>>, String> {
    let name = row_type.name();
    let rows = match value {
        Value::Array(rows) if !rows.is_empty() => rows,
        _ => return Err(format!("the value of a {name} must be a non-empty array")),
    };

    let parse_row = |row| {
        let words = match row {
            Value::Array(words) => words,
            word => vec![word],
        };
        let words = words.into_iter().map(|word| bytes("each item", word));
        let mut words = words.collect::<Result<Vec<_>, _>>()?;
        let has_deadline = row_type == RowType::Hash && words.len() == 4;
        let stored = words.len() - usize::from(has_deadline);
        row_type.parse(&words[..stored].iter().map(|word| &word[..]).collect::<Vec<_>>())?;

        if has_deadline && Deadline::of_field(row_type, &words).is_none() {
            return Err("its fourth item must be a Unix time in milliseconds".into());
        }
        if keeps_ttls {
            words.truncate(stored);
        }
        Ok(words)
    };

    let rows = (1..).zip(rows).map(|(place, element): (u64, _)| {
        parse_row(element).map_err(|why: String| format!("element {place} of the {name}: {why}"))
    });
    rows.collect()
}

fn bytes(field: &str, value: Value) -> Result<Bytes, String> {
    match value {
        Value::String(text) => Ok(text.into()),
        Value::Number(number) => Err(format!("{field} must be a string: write \"{number}\"")),
        other => match other.get("base64").and_then(Value::as_str) {
            Some(text) => decode(field, text),
            None => Err(format!("{field} must be a string or {{\"base64\": ...}}")),
        },
    }
}

pub fn decode(field: &str, base64: &str) -> Result<Bytes, String> {
    let bytes = BASE64_STANDARD.decode(base64).map(Bytes::from);
    bytes.map_err(|_| format!("{field} is not valid base64"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_library_is_not_reported_as_an_unknown_field() {
        for line in [r#"{"library":null}"#, r#"{"library":"x","db":1}"#] {
            assert!(library(line.as_bytes()).is_none());
            let why = parse(line.as_bytes(), false).err().unwrap();
            assert!(why.starts_with("the line of a library"), "{why}");
        }
    }

    #[test]
    fn remaining_ttls_drop_a_deadline_only_beside_a_ttl() {
        const END_MS: u64 = 2_000_000_000_000;
        for (fields, ends) in [
            (r#""ttl_ms":5"#, [None, None]),
            (r#""expires_at_ms":2000000000000"#, [Some(END_MS), Some(END_MS)]),
            (r#""ttl_ms":5,"expires_at_ms":2000000000000"#, [Some(END_MS), None]),
        ] {
            let line = format!(r#"{{"key":"k","value":"v",{fields}}}"#);
            let end = |keeps_ttls| parse(line.as_bytes(), keeps_ttls).unwrap().end_ms;
            assert_eq!([false, true].map(end), ends, "{fields}");
        }
    }

    #[test]
    fn a_deadline_is_refused_in_a_later_part_or_alone_before_march_1973() {
        for (fields, is_valid) in [
            (r#""expires_at_ms":0"#, false),
            (r#""expires_at_ms":99999999999"#, false),
            (r#""expires_at_ms":100000000000"#, true),
            (r#""ttl_ms":1,"expires_at_ms":99999999999"#, true),
            (r#""ttl_ms":0,"expires_at_ms":100000000000"#, false),
            (r#""part":1,"expires_at_ms":100000000000"#, true),
            (r#""part":2,"expires_at_ms":100000000000"#, false),
        ] {
            let line = format!(r#"{{"key":"k","type":"list","value":["a"],{fields}}}"#);
            assert_eq!(parse(line.as_bytes(), false).is_ok(), is_valid, "{fields}");
        }
    }

    #[test]
    fn a_line_counts_as_cut_only_if_it_lacks_both_its_newline_and_the_end_of_its_json() {
        for (line, expected) in [
            ("{\"key\":\"k\"", true),
            ("{\"key\":\"k\"\n", false),
            ("{\"key\":\"k\"}", false),
            ("{\"key\":]", false),
        ] {
            assert_eq!(is_cut(line.as_bytes()), expected, "{line:?}");
        }
    }
}
