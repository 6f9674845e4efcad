//! `GET /keys`: one page of a database's keys. The keys are read first, and then a preview of each,
//! because a native range has no types.
//!
//! With `delimiters`, the keys that are equal up to the first delimiter after the prefix are folded
//! into one entry. The next read starts after all of them, so their number does not matter.

use bytes::Bytes;
use serde_json::{Value, json};

use super::keys::{StoreRequest, after, failed, reading, unexpected};
use super::request::Request;
use super::response::{Response, Status};
use super::target::{escaped, in_database, parameter, path_of, text_parameter};
use crate::client::{Error, Preview};
use crate::kv::{Expiry, Outcome, Reply, Step, Versioned};
use crate::users::prefix_end;

/// The page size of a request without `limit`.
const DEFAULT_LIMIT: u32 = 100;
/// A larger `limit` is lowered to this page size.
const MAX_LIMIT: u32 = 1000;

/// A page ends early after this many reads, or once they have returned this many bytes of keys.
const MAX_READS: usize = 32;
const MAX_READ_BYTES: usize = 1 << 20;

/// A page that is being read.
#[derive(Debug, Default)]
pub struct Listing {
    database: u8,
    prefix: Bytes,
    delimiters: Bytes,
    limit: u32,
    /// The last key or folded prefix that this page or an earlier one has listed.
    last: Option<Bytes>,
    records: Vec<(Bytes, Versioned)>,
    folded: Vec<Bytes>,
    has_more: bool,
    reads: usize,
    read_bytes: usize,
}

impl Listing {
    pub fn of(request: &Request, database: u8) -> Result<Self, String> {
        let prefix = parameter(request, "prefix").unwrap_or_default();
        let limit = match text_parameter(request, "limit").map(|text| text.parse()) {
            None => DEFAULT_LIMIT,
            Some(Ok(limit @ 1..)) => MAX_LIMIT.min(limit),
            Some(_) => return Err("limit must be a positive integer".into()),
        };

        let last = parameter(request, "after");
        if last.as_ref().is_some_and(|key| !key.starts_with(&prefix)) {
            return Err("the key in \"after\" does not begin with the prefix".into());
        }

        let delimiters = parameter(request, "delimiters").unwrap_or_default();
        if !delimiters.is_ascii() || delimiters.len() > 16 {
            return Err("delimiters must be at most 16 ASCII characters, such as /:".into());
        }

        Ok(Self { database, prefix, delimiters, limit, last, ..Self::default() })
    }

    /// The prefix into which a key is folded, if any.
    fn fold(&self, key: &Bytes) -> Option<Bytes> {
        let mut offsets = self.prefix.len()..key.len();
        let end = offsets.find(|offset| self.delimiters.contains(&key[*offset]))?;
        Some(key.slice(..=end))
    }

    /// The lowest key that no entry covers yet.
    fn start(&self) -> Bytes {
        let Some(last) = &self.last else {
            return self.prefix.clone();
        };
        let end = self.fold(last).and_then(|prefix| prefix_end(&prefix));
        end.unwrap_or_else(|| after(last))
    }

    fn is_full(&self) -> bool {
        self.records.len() + self.folded.len() == self.limit as usize
    }

    /// The next read of keys.
    pub fn read(&self) -> StoreRequest {
        let step = Step::Range {
            start: self.start(),
            end: prefix_end(&self.prefix),
            limit: self.limit,
            keys_only: true,
        };
        reading(self.database, step)
    }

    /// Takes the result of a [`read`](Self::read). Returns whether the page has all its entries.
    pub fn add(&mut self, result: Result<Reply, Error>) -> Result<bool, Response> {
        let outcome = match result.map_err(|error| failed(&error))? {
            Reply::Transacted(done) => done.outcomes.into_iter().next(),
            other => return Err(unexpected(&other)),
        };
        let Some(Outcome::Records { records, next }) = outcome else {
            return Err(unexpected(&outcome));
        };

        self.reads += 1;
        for (key, found) in records {
            self.read_bytes += key.len();
            if self.folded.last().is_some_and(|prefix| key.starts_with(prefix)) {
                continue;
            }
            if self.is_full() {
                self.has_more = true;
                return Ok(true);
            }
            let prefix = self.fold(&key);
            self.last = Some(prefix.as_ref().unwrap_or(&key).clone());
            match prefix {
                Some(prefix) => self.folded.push(prefix),
                None => self.records.push((key, found)),
            }
        }

        self.has_more = next.is_some();
        // Without delimiters, a page is a single read, and therefore consistent.
        let has_enough = self.is_full() || self.delimiters.is_empty();
        // If the next key is folded too, only another read tells whether there is a further page.
        let is_complete = next.is_none_or(|next| has_enough && next >= self.start());
        Ok(is_complete || self.reads == MAX_READS || self.read_bytes >= MAX_READ_BYTES)
    }

    /// The URL of a page with the same parameters.
    fn url(&self, prefix: &[u8], last: Option<&Bytes>) -> String {
        let mut url = format!("/keys?prefix={}", escaped(prefix));
        if let Some(last) = last {
            url += &format!("&after={}", escaped(last));
        }
        url += &format!("&limit={}", self.limit);
        if !self.delimiters.is_empty() {
            url += &format!("&delimiters={}", escaped(&self.delimiters));
        }
        in_database(self.database, url)
    }

    /// The query for the types; `None` if the page has no keys.
    pub fn query(&self) -> Option<Bytes> {
        let keys = self.records.iter().map(|(key, _)| key.clone());
        (!self.records.is_empty()).then(|| Preview::query(self.database, keys, 0))
    }

    /// Takes the result of the [`query`](Self::query).
    pub fn answer(&self, result: Result<Reply, Error>) -> Response {
        match result.and_then(|reply| Preview::from_reply(&reply)) {
            Ok(previews) => self.response(&previews),
            Err(error) => failed(&error),
        }
    }

    /// A key without a preview has no type: it was deleted between the two reads.
    pub fn response(&self, previews: &[Option<Preview>]) -> Response {
        let keys = self.records.iter().enumerate().map(|(index, record)| {
            self.entry(record, previews.get(index).and_then(Option::as_ref))
        });

        let next = self.has_more.then(|| self.url(&self.prefix, self.last.as_ref()));
        let mut page = json!({"keys": keys.collect::<Value>(), "next": next});
        if !self.delimiters.is_empty() {
            let entry =
                |prefix: &Bytes| json!({"prefix": shown(prefix), "path": self.url(prefix, None)});
            page["prefixes"] = self.folded.iter().map(entry).collect();
        }
        Response::json(Status::Ok, page.to_string())
    }

    fn entry(&self, (key, found): &(Bytes, Versioned), preview: Option<&Preview>) -> Value {
        let (ttl_ms, lease) = match found.expiry {
            Expiry::Never => (None, None),
            Expiry::In(ms) => (Some(ms), None),
            Expiry::Lease(lease) => (None, Some(lease)),
        };
        json!({
            "key": shown(key),
            "path": path_of(self.database, key),
            "type": preview.map(|preview| &preview.kind),
            "length": preview.map(|preview| preview.length),
            "version": found.version,
            "revision": found.modified,
            "ttl_ms": ttl_ms,
            "lease": lease,
        })
    }
}

/// A name that is not UTF-8 is shown escaped; its `path` is always exact.
fn shown(name: &[u8]) -> String {
    match str::from_utf8(name) {
        Ok(text) => text.to_string(),
        Err(_) => name.escape_ascii().to_string(),
    }
}
