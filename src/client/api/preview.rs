//! The type, length and first elements of any key, for `kvcli show` and the web page.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde_json::{Value as Json, json};

use super::redis::{replies, request_of, transaction};
use crate::client::clerk::Clerk;
use crate::client::error::Error;
use crate::kv::redis::request::{self, Job};
use crate::kv::redis::response::{self, End, JobResult};
use crate::kv::{Expiry, Reply, Revision};
use crate::resp::Value;

/// How many keys one request asks about.
const BATCH: usize = 4096;

/// The newest entries of a stream are cut as the store cuts a preview: each word to this many
/// bytes, and each row to [`MAX_ROW_WORDS`] words.
const MAX_WORD_BYTES: usize = 1024;
const MAX_ROW_WORDS: usize = 201;

#[derive(Debug)]
pub(crate) struct Preview {
    /// The reply to `TYPE`.
    pub kind: String,
    /// The number of elements, or of a string's bytes.
    pub length: u64,
    pub expiry: Expiry,
    pub modified: Revision,
    /// The first elements. A string is one row of one word.
    pub rows: Vec<Start<Vec<Start<Bytes>>>>,
}

/// The start of a word or a row.
#[derive(Debug)]
pub(crate) struct Start<T> {
    pub start: T,
    /// The length of the whole, in bytes or words.
    pub length: usize,
}

fn job(database: u8, keys: impl IntoIterator<Item = Bytes>, rows: u32) -> Job {
    let command = |key| vec!["preview".into(), key, rows.to_string().into()];
    transaction(database, keys.into_iter().map(command))
}

fn job_result(reply: &Reply) -> Result<JobResult, Error> {
    let result = response::decode(reply).and_then(|mut results| results.pop());
    result.ok_or_else(|| Error::bad_answer(reply, "a preview"))
}

fn number(value: &Value) -> Option<u64> {
    match value {
        Value::Int(number) => Some(*number as u64),
        _ => None,
    }
}

fn items(value: &Value) -> Option<&[Value]> {
    match value {
        Value::Array(items) => Some(items),
        _ => None,
    }
}

fn row(value: &Value) -> Option<Start<Vec<Start<Bytes>>>> {
    let word = |value| match items(value)? {
        [length, Value::Bulk(start)] => {
            Some(Start { start: start.clone(), length: number(length)? as usize })
        }
        _ => None,
    };

    let (length, words) = items(value)?.split_first()?;
    Some(Start {
        start: words.iter().map(word).collect::<Option<_>>()?,
        length: number(length)? as usize,
    })
}

/// An entry of a reply to `XREVRANGE` as a row: its ID, then its fields and values.
fn entry_row(entry: &Value) -> Option<Start<Vec<Start<Bytes>>>> {
    let [id, fields] = items(entry)? else {
        return None;
    };
    let fields = items(fields)?;
    let words = [id].into_iter().chain(fields).take(MAX_ROW_WORDS).map(|word| match word {
        Value::Bulk(bytes) => Some(Start::of(bytes)),
        _ => None,
    });
    Some(Start { start: words.collect::<Option<_>>()?, length: 1 + fields.len() })
}

impl Start<Bytes> {
    /// Text is cut between characters, so that it remains text.
    fn of(word: &Bytes) -> Self {
        let mut end = word.len().min(MAX_WORD_BYTES);
        if let Err(error) = str::from_utf8(&word[..end])
            && error.error_len().is_none()
            && end < word.len()
        {
            end = error.valid_up_to();
        }
        Self { start: word.slice(..end), length: word.len() }
    }

    pub fn is_cut(&self) -> bool {
        self.start.len() < self.length
    }

    fn json(&self) -> Json {
        let text = match str::from_utf8(&self.start) {
            Ok(text) => json!(text),
            Err(_) => json!({"base64": BASE64_STANDARD.encode(&self.start)}),
        };
        if self.is_cut() { json!({"start": text, "bytes": self.length}) } else { text }
    }
}

impl Preview {
    /// The default and the maximum number of rows.
    pub const ROWS: (u32, u32) = (20, 1000);

    /// The encoded query, for a caller that does not block.
    pub fn query(database: u8, keys: impl IntoIterator<Item = Bytes>, rows: u32) -> Bytes {
        request::query(&request_of(vec![job(database, keys, rows)]).encode())
    }

    /// Reads the reply to a [`query`](Self::query). `None` for a missing key.
    pub fn from_reply(reply: &Reply) -> Result<Vec<Option<Self>>, Error> {
        replies("the leader", job_result(reply)?)?.iter().map(Self::from_value).collect()
    }

    /// Encodes a query that previews a stream by its last `rows` entries, newest first. The usual
    /// preview shows the oldest entries, which hide a long stream's recent activity.
    pub fn newest_query(database: u8, key: Bytes, rows: u32) -> Bytes {
        // `COUNT 0` has a null reply.
        let count = rows.max(1).to_string().into();
        let range =
            ["xrevrange".into(), key.clone(), "+".into(), "-".into(), "count".into(), count];
        let commands = [vec!["preview".into(), key, "0".into()], range.into()];
        request::query(&request_of(vec![transaction(database, commands)]).encode())
    }

    /// Reads the reply to a [`newest_query`](Self::newest_query). `None` for a missing key.
    pub fn from_newest_reply(reply: &Reply, rows: u32) -> Result<Option<Self>, Error> {
        let result = job_result(reply)?;
        // The key has expired, and is not deleted yet.
        if result.end == End::NeedsLog {
            return Ok(None);
        }
        let bad_answer = || Error::bad_answer(reply, "a preview");
        let replies = replies("the leader", result)?;
        let [preview, Value::Array(entries)] = &replies[..] else {
            return Err(bad_answer());
        };
        let rows = entries.iter().take(rows as usize).map(entry_row).collect::<Option<_>>();
        let rows = rows.ok_or_else(bad_answer)?;
        Ok(Self::from_value(preview)?.map(|preview| Self { rows, ..preview }))
    }

    pub(crate) fn from_value(reply: &Value) -> Result<Option<Self>, Error> {
        if *reply == Value::Null {
            return Ok(None);
        }
        let preview = Self::decode(reply).map(Some);
        preview.ok_or_else(|| Error::bad_answer(reply, "a preview"))
    }

    fn decode(value: &Value) -> Option<Self> {
        let [Value::Bulk(kind), length, ttl_ms, lease, modified, rows] = items(value)? else {
            return None;
        };

        let expiry = number(ttl_ms).map(Expiry::In);
        let expiry = expiry.or(number(lease).map(Expiry::Lease));
        Some(Self {
            kind: kind.escape_ascii().to_string(),
            length: number(length)?,
            expiry: expiry.unwrap_or(Expiry::Never),
            modified: number(modified)?,
            rows: items(rows)?.iter().map(row).collect::<Option<_>>()?,
        })
    }

    pub fn is_string(&self) -> bool {
        self.kind == "string"
    }

    /// Whether elements, words or bytes are left out.
    pub fn is_truncated(&self) -> bool {
        let is_cut = |row: &Start<Vec<Start<Bytes>>>| {
            row.start.len() < row.length || row.start.iter().any(Start::is_cut)
        };
        let all = if self.is_string() { 1 } else { self.length };
        (self.rows.len() as u64) < all || self.rows.iter().any(is_cut)
    }

    pub fn json(&self) -> Json {
        let (ttl_ms, lease) = match self.expiry {
            Expiry::Never => (None, None),
            Expiry::In(ms) => (Some(ms), None),
            Expiry::Lease(lease) => (None, Some(lease)),
        };
        let rows = self.rows.iter().map(|row| match &row.start[..] {
            [word] => word.json(),
            words => words.iter().map(Start::json).collect(),
        });

        json!({
            "type": self.kind, "length": self.length, "ttl_ms": ttl_ms, "lease": lease,
            "revision": self.modified, "items": rows.collect::<Json>(),
            "truncated": self.is_truncated(),
        })
    }
}

impl Clerk {
    /// A preview of each key with up to `rows` elements; `None` for a missing key.
    pub(crate) fn previews(
        &self,
        database: u8,
        keys: &[Bytes],
        rows: u32,
    ) -> Result<Vec<Option<Preview>>, Error> {
        let mut previews = Vec::new();
        for keys in keys.chunks(BATCH) {
            let jobs = keys.iter().map(|key| job(database, [key.clone()], rows));
            for replies in self.redis(jobs.collect())? {
                for reply in replies? {
                    previews.push(Preview::from_value(&reply)?);
                }
            }
        }
        Ok(previews)
    }
}
