//! Reads the values of given keys from a running Redis, in [bounded](super::pages) replies.
//!
//! Each key is measured first. Small values are then fetched together, and large ones in parts.

use std::io;
use std::ops::RangeInclusive;
use std::time::Instant;

use bytes::Bytes;

use super::Stop;
use super::collections::{Collection, Reader};
use super::pages::{WORD_BYTES, reply_bytes};
use super::replies::{Answer, Tree, count, text, too_long};
use super::server::Server;
use crate::cli::migrate::unix_ms;
use crate::kv::MAX_STRING;
use crate::kv::collection::rows::RowType;
use crate::kv::redis::rdb::{Payload, Visitor};

/// `MEMORY USAGE` is exact up to this many elements, and more do not fit one reply. Measuring all
/// elements of a huge key would block the server.
const SAMPLES: &[u8] = b"16384";
/// How many collections one request measures.
const MEASURED_TOGETHER: usize = 64;
/// The most keys in one request, since the server serves nobody else meanwhile.
const MAX_KEYS: u64 = 1000;

pub const CHANGED: &str =
    "it changed while it was read in parts: stop its writers, and import it again";

pub enum Value {
    String(Bytes),
    /// A string that came in several replies.
    Parts(Bytes),
    /// A payload that can be decoded.
    Dump(Bytes),
    /// Still to be read, with a [`Reader`].
    Collection(Collection),
    Unreadable(String),
}

/// A reply to `PTTL`.
#[derive(Clone, Copy)]
pub struct Ttl {
    ms: Option<u64>,
    asked_at: Instant,
    read_at: Instant,
}

impl Ttl {
    /// The TTL that is left now. `None` for a key without a TTL.
    pub fn left_ms(self) -> Option<u64> {
        Some(self.ms?.saturating_sub(self.read_at.elapsed().as_millis() as u64))
    }

    /// The time since the request was sent.
    pub fn age_ms(self) -> i64 {
        self.asked_at.elapsed().as_millis() as i64
    }

    /// The local Unix times between which the key expires; `i64::MAX` without a TTL.
    pub fn end_ms(self) -> RangeInclusive<i64> {
        let after = |at: Instant| {
            let at_ms = unix_ms() - at.elapsed().as_millis() as i64;
            at_ms.saturating_add_unsigned(self.ms.unwrap_or(u64::MAX))
        };
        after(self.asked_at)..=after(self.read_at)
    }
}

pub struct Fetched {
    /// The key's index in the request.
    pub index: usize,
    pub ttl: Ttl,
    pub value: Value,
}

struct Measured<'a> {
    index: usize,
    key: &'a [u8],
    /// Empty if the user may not ask.
    type_name: String,
    /// `None` if the user may not ask.
    bytes: Option<u64>,
}

impl Measured<'_> {
    fn row_type(&self) -> Option<RowType> {
        RowType::named(self.type_name.as_bytes())
    }

    /// The command that reads the whole value; `None` if it is read in parts.
    fn command(&self, limit: u64) -> Option<&'static [u8]> {
        let fits = self.bytes.map(|bytes| bytes <= limit);
        match (&self.type_name[..], fits) {
            ("string", Some(false)) => None,
            ("string", _) => Some(b"GET"),
            ("", _) | (_, Some(true)) => Some(b"DUMP"),
            _ => None,
        }
    }
}

/// Splits `items` into batches whose weights add up to at most `limit`, or that have one item.
fn batches<T>(mut items: &[T], limit: u64, weight: impl Fn(&T) -> u64) -> Vec<&[T]> {
    let mut batches = Vec::new();
    while !items.is_empty() {
        let mut sum = 0;
        let fitting = items.iter().take_while(|item| {
            sum += weight(item).max(limit / MAX_KEYS);
            sum <= limit
        });
        let (batch, rest) = items.split_at(fitting.count().max(1));
        batches.push(batch);
        items = rest;
    }
    batches
}

/// Calls `each` for every key that exists.
pub fn read(
    server: &mut Server,
    keys: &[Bytes],
    mut each: impl FnMut(&mut Server, Fetched) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let mut first = 0;
    for keys in batches(keys, reply_bytes(&server.info), |key| key.len() as u64 + WORD_BYTES) {
        server.refresh()?;
        let limit = reply_bytes(&server.info);
        let existing = measure(server, keys, first)?;
        first += keys.len();

        let weight = |measured: &Measured| match measured.command(limit) {
            Some(_) => measured.bytes.unwrap_or(limit) + 2 * WORD_BYTES,
            None => WORD_BYTES,
        };
        for batch in batches(&existing, limit, weight) {
            let mut commands: Vec<[&[u8]; 2]> = Vec::new();
            for measured in batch {
                commands.extend(measured.command(limit).map(|name| [name, measured.key]));
                commands.push([b"PTTL", measured.key]);
            }

            let asked_at = Instant::now();
            let mut answers = server.pipeline(&commands)?.into_iter();
            let read_at = Instant::now();
            for measured in batch {
                let whole = measured.command(limit).and_then(|name| Some((name, answers.next()?)));
                let (ms, value) = match answers.next() {
                    Some(Ok(Tree::Number(ms @ -1..))) => (ms, value_of(server, measured, whole)?),
                    Some(Err(why)) => (-1, Some(Value::Unreadable(why))),
                    _ => continue,
                };
                if let Some(value) = value {
                    let ttl = Ttl { ms: u64::try_from(ms).ok(), asked_at, read_at };
                    each(server, Fetched { index: measured.index, ttl, value })?;
                }
            }
        }
    }
    Ok(())
}

/// Leaves out the keys that are gone. `first` is the index of the first key.
fn measure<'a>(
    server: &mut Server,
    keys: &'a [Bytes],
    first: usize,
) -> io::Result<Vec<Measured<'a>>> {
    let commands = Vec::from_iter(keys.iter().map(|key| [&b"TYPE"[..], &key[..]]));
    let types = keys.iter().zip(server.pipeline(&commands)?);
    let all = types.zip(first..).map(|((key, answer), index)| Measured {
        index,
        key,
        type_name: text(answer),
        bytes: None,
    });
    let mut all: Vec<_> = all.filter(|measured| measured.type_name != "none").collect();

    let strings = Vec::from_iter(all.iter_mut().filter(|measured| measured.type_name == "string"));
    let commands = Vec::from_iter(strings.iter().map(|measured| [&b"STRLEN"[..], measured.key]));
    for (measured, answer) in strings.into_iter().zip(server.pipeline(&commands)?) {
        measured.bytes = count(answer);
    }

    let mut collections =
        Vec::from_iter(all.iter_mut().filter(|measured| measured.row_type().is_some()));
    for batch in collections.chunks_mut(MEASURED_TOGETHER) {
        let commands = batch
            .iter()
            .map(|measured| [&b"MEMORY"[..], b"USAGE", measured.key, b"SAMPLES", SAMPLES]);
        let answers = server.pipeline(&Vec::from_iter(commands))?;
        for (measured, answer) in batch.iter_mut().zip(answers) {
            measured.bytes = count(answer);
        }
    }
    Ok(all)
}

/// `whole` is the [command](Measured::command) with its reply. Returns `None` if the key is gone.
fn value_of(
    server: &mut Server,
    measured: &Measured,
    whole: Option<(&[u8], Answer)>,
) -> io::Result<Option<Value>> {
    Ok(match (whole, measured.row_type(), measured.bytes) {
        (Some((b"DUMP", Ok(Tree::Word(payload)))), ..) if Payload::is_decodable(&payload) => {
            Some(Value::Dump(payload))
        }
        // Pages also serve a user who may not run `DUMP`, and encodings of newer servers.
        (_, Some(row_type), bytes) => Some(Value::Collection(Collection { row_type, bytes })),
        (Some((b"DUMP", _)), ..) => string(server.call(&[b"GET", measured.key])?),
        (Some((_, answer)), ..) => string(answer),
        (None, None, Some(len)) if len > MAX_STRING as u64 => string(Err(too_long(len))),
        (None, None, Some(len)) => {
            // The allocator rounds the reply up, and the application needs memory too.
            let fits = server.info.spare_bytes().is_none_or(|spare| len <= spare / 2);
            match fits.then(|| server.call(&[b"GET", measured.key])).transpose()? {
                Some(Ok(whole)) => string(Ok(whole)),
                _ => string_in_parts(server, measured.key, len)?,
            }
        }
        (None, None, None) => {
            let why = format!("the type {} is not supported", measured.type_name.escape_debug());
            Some(Value::Unreadable(why))
        }
    })
}

fn string(answer: Answer) -> Option<Value> {
    match answer {
        Ok(Tree::Word(bytes)) => Some(Value::String(bytes)),
        Ok(_) => None,
        Err(why) => Some(Value::Unreadable(why)),
    }
}

/// The equivalent of `GET`, in parts.
pub fn string_in_parts(server: &mut Server, key: &[u8], len: u64) -> io::Result<Option<Value>> {
    let mut bytes = Vec::with_capacity(len as usize);
    while bytes.len() <= MAX_STRING {
        let end = bytes.len() + reply_bytes(&server.info) as usize;
        let [first, last] = [bytes.len(), end - 1].map(|offset| offset.to_string());
        match server.call(&[b"GETRANGE", key, first.as_bytes(), last.as_bytes()])? {
            Ok(Tree::Word(part)) => bytes.extend_from_slice(&part),
            // The user may not read a part.
            _ => return server.call(&[b"GET", key]).map(string),
        }
        if bytes.len() < end {
            break;
        }
    }

    if bytes.len() as u64 >= len {
        return Ok(Some(Value::Parts(bytes.into())));
    }
    Ok(match server.call(&[b"PTTL", key])? {
        Ok(Tree::Number(-2)) => None,
        _ => Some(Value::Unreadable(CHANGED.into())),
    })
}

pub struct Found<V> {
    /// The Unix time, by the local clock, at which the key expires.
    pub end_ms: Option<i64>,
    pub value: V,
}

/// Passes each key's value to a visitor of its own. Returns `None` for a key that is gone.
pub fn visit<V: Visitor + Default>(
    server: &mut Server,
    keys: &[Bytes],
) -> io::Result<Vec<Option<Found<V>>>> {
    let mut found: Vec<Option<Found<V>>> = keys.iter().map(|_| None).collect();
    let visited = read(server, keys, |server, fetched| {
        let key = &keys[fetched.index];
        if server.owns(key) {
            let left_ms = fetched.ttl.left_ms();
            let end_ms = left_ms.map(|ms| unix_ms().saturating_add_unsigned(ms));
            let mut visitor = V::default();
            match visit_one(server, key, fetched.value, &mut visitor) {
                Err(Stop::Key(why)) => visitor.refuse(why),
                other => other?,
            }
            found[fetched.index] = Some(Found { end_ms, value: visitor });
        }
        Ok(())
    });

    visited.map_err(|stop| match stop {
        Stop::Source(error) => error,
        other => io::Error::other(other.into_failure(server.url).to_string()),
    })?;
    Ok(found)
}

pub fn visit_one(
    server: &mut Server,
    key: &[u8],
    value: Value,
    visitor: &mut impl Visitor,
) -> Result<(), Stop> {
    let refused = |error: crate::kv::redis::rdb::Error| Stop::Key(error.to_string());
    match value {
        Value::String(bytes) | Value::Parts(bytes) => visitor.string(bytes.into()).map_err(refused),
        Value::Dump(bytes) => Payload::visit(&bytes, visitor).map_err(refused),
        Value::Collection(collection) => Reader {
            server,
            key,
            ttl_command: b"HPEXPIRETIME",
            on_row: &mut |row_type, row| {
                let words = Vec::from_iter(row.iter().map(|word| &word[..]));
                visitor.row(row_type, &words).map_err(refused)
            },
        }
        .read(collection)
        .map(drop),
        Value::Unreadable(why) => Err(Stop::Key(why)),
    }
}
