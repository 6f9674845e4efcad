//! The slow log: the most recent requests that exceeded a latency threshold.
//!
//! Redis measures execution time. Here replication and disk syncs dominate, so the time runs from
//! dispatch until the reply is ready. A pipelined batch is one entry.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;

use super::plan::Plan;
use super::strings::number;
use super::table::{Act, find, named, unknown_part};
use super::talk::{Profile, Talk};
use super::time::now_us;
use super::value::Value;

/// The default threshold in microseconds, as in Redis.
const LIMIT_US: i64 = 10_000;
/// The default capacity, as in Redis.
const LENGTH: usize = 128;
/// The maximum capacity, which takes up to 6 MiB.
const MAX_LENGTH: i64 = 1024;
/// How many arguments, and bytes per argument, the slow log keeps, as in Redis.
const SHOWN: (usize, usize) = (32, 128);
/// In a command that is not about data, what follows one of these words may be a password.
const BEFORE_SECRETS: [&[u8]; 4] = [b"auth", b"masterauth", b"requirepass", b"setuser"];

/// The settings for `CONFIG`.
const LIMIT_NAME: &str = "slowlog-log-slower-than";
const LENGTH_NAME: &str = "slowlog-max-len";

/// Slow requests, newest first.
pub struct SlowLog {
    /// A negative threshold disables the log.
    limit_us: AtomicI64,
    kept: Mutex<Kept>,
}

struct Kept {
    entries: VecDeque<Entry>,
    length: usize,
    next: i64,
}

struct Entry {
    id: i64,
    at_s: i64,
    took_us: i64,
    words: Vec<Bytes>,
    address: String,
    name: Bytes,
}

/// Times a request in flight.
pub struct Timed {
    log: Arc<SlowLog>,
    client: Arc<Profile>,
    since: Instant,
    /// The first of its commands, and how many others there are.
    words: Vec<Bytes>,
    others: usize,
}

impl Default for SlowLog {
    fn default() -> Self {
        let kept = Kept {
            entries: VecDeque::new(),
            length: LENGTH,
            next: 0,
        };
        Self {
            limit_us: AtomicI64::new(LIMIT_US),
            kept: Mutex::new(kept),
        }
    }
}

impl Timed {
    /// `since` is when the request was dispatched.
    pub fn new(talk: &Talk, since: Instant, words: Vec<Bytes>, others: usize) -> Self {
        Self {
            log: talk.door.slow_log().clone(),
            client: talk.profile.clone(),
            since,
            words,
            others,
        }
    }

    /// Called when the reply is ready.
    pub fn answered(&self) {
        let log = &self.log;
        log.note(&self.client, self.since, &self.words, self.others);
    }
}

impl SlowLog {
    /// Records a completed request if it was slow.
    pub fn note(&self, client: &Profile, since: Instant, words: &[Bytes], others: usize) {
        let limit_us = self.limit_us.load(Ordering::Relaxed);
        if limit_us < 0 {
            return;
        }
        let took_us = i64::try_from(since.elapsed().as_micros()).unwrap_or(i64::MAX);
        if took_us < limit_us || find(words).is_err() {
            return;
        }
        let mut words = shown(words);
        if others > 0 {
            words.push(format!("... ({others} more commands)").into());
        }
        let entry = Entry {
            id: 0,
            at_s: now_us() / 1_000_000,
            took_us,
            words,
            address: client.line.address().to_string(),
            name: client.said.lock().name.clone(),
        };
        self.kept.lock().add(entry);
    }

    /// The settings that `CONFIG` shows, with their values.
    pub fn settings(&self) -> [(&'static str, String); 2] {
        let limit_us = self.limit_us.load(Ordering::Relaxed);
        let length = self.kept.lock().length;
        [
            (LIMIT_NAME, limit_us.to_string()),
            (LENGTH_NAME, length.to_string()),
        ]
    }

    /// Changes a setting. Returns `None` if `name` is not a slow log setting.
    pub fn set(&self, name: &str, value: &[u8]) -> Option<Result<(), String>> {
        let bounds = match name {
            LIMIT_NAME => -1..=i64::MAX,
            LENGTH_NAME => 0..=MAX_LENGTH,
            _ => return None,
        };
        let Ok(value) = number(value) else {
            return Some(Err("argument couldn't be parsed into an integer".into()));
        };
        if !bounds.contains(&value) {
            let (least, most) = bounds.into_inner();
            return Some(Err(format!(
                "argument must be between {least} and {most} inclusive"
            )));
        }
        match name {
            LIMIT_NAME => self.limit_us.store(value, Ordering::Relaxed),
            _ => self.kept.lock().resize(value as usize),
        }
        Some(Ok(()))
    }
}

impl Kept {
    fn add(&mut self, entry: Entry) {
        let id = self.next;
        self.next += 1;
        self.entries.push_front(Entry { id, ..entry });
        self.entries.truncate(self.length);
    }

    fn resize(&mut self, length: usize) {
        self.length = length;
        self.entries.truncate(length);
    }
}

impl Entry {
    fn value(&self) -> Value {
        Value::Array(vec![
            Value::Int(self.id),
            Value::Int(self.at_s),
            Value::Int(self.took_us),
            Value::Array(self.words.iter().cloned().map(Value::Bulk).collect()),
            Value::text(&*self.address),
            Value::Bulk(self.name.clone()),
        ])
    }
}

/// The arguments for a slow log entry: redacted, and copied so as not to pin the input buffer.
/// `None` for an invalid command, which Redis does not log either.
fn shown(words: &[Bytes]) -> Vec<Bytes> {
    let (most, room) = SHOWN;
    let is_data = named(&words[0]).is_some_and(|spec| matches!(spec.act, Act::Store(_)));
    let is_before_secret = |word: &Bytes| {
        let word = word.to_ascii_lowercase();
        !is_data && BEFORE_SECRETS.contains(&&*word)
    };
    let secret = words.iter().position(is_before_secret);
    let copy = |(place, word): (usize, &Bytes)| match word.len() {
        _ if secret.is_some_and(|before| place > before) => Bytes::from_static(b"(redacted)"),
        len if len > room => {
            let rest = format!("... ({} more bytes)", len - room);
            [&word[..room], rest.as_bytes()].concat().into()
        }
        _ => Bytes::copy_from_slice(word),
    };
    let copied = if words.len() > most { most - 1 } else { most };
    let mut shown: Vec<Bytes> = words.iter().enumerate().take(copied).map(copy).collect();
    if words.len() > most {
        shown.push(format!("... ({} more arguments)", words.len() - copied).into());
    }
    shown
}

/// `SLOWLOG GET [count]`, `SLOWLOG LEN`, `SLOWLOG RESET`
pub fn slow_log(talk: &mut Talk, words: &[Bytes]) -> Plan {
    // The log shows keys and values that other clients have sent.
    if let Err(error) = talk.check_admin() {
        return error.into();
    }
    let mut kept = talk.door.slow_log().kept.lock();
    let first =
        |count: usize| Value::Array(kept.entries.iter().take(count).map(Entry::value).collect());
    let value = match (&words[1].to_ascii_uppercase()[..], &words[2..]) {
        (b"GET", []) => first(10),
        (b"GET", [count]) => match number(count) {
            Ok(-1) => first(usize::MAX),
            Ok(count) if count >= 0 => first(count as usize),
            _ => Value::error("ERR count should be greater than or equal to -1"),
        },
        (b"LEN", []) => Value::Int(kept.entries.len() as i64),
        (b"RESET", []) => {
            kept.entries.clear();
            Value::OK
        }
        _ => unknown_part("SLOWLOG", &words[1]),
    };
    value.into()
}

/// `LATENCY DOCTOR|HISTORY event|LATEST|RESET [event...]`: as Redis with the monitor disabled.
pub fn latency(_: &mut Talk, words: &[Bytes]) -> Plan {
    let value = match (&words[1].to_ascii_uppercase()[..], &words[2..]) {
        (b"DOCTOR", []) => Value::Text(
            "No events are measured here. SLOWLOG GET shows slow requests, and\n\
             kvcli status -v how long each stage of a request takes on each node.\n"
                .into(),
        ),
        (b"HISTORY", [_]) | (b"LATEST", []) => Value::Array(Vec::new()),
        (b"RESET", _) => Value::Int(0),
        _ => unknown_part("LATENCY", &words[1]),
    };
    value.into()
}
