//! Reads the keys of a running etcd, in pages at one revision.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};

use super::etcd_gateway::{Error, Gateway, MAX_BODY, Url};
use super::lines::decode;
use super::sink::Sink;
use crate::cli::error::Failure;
use crate::cli::loader::Key;
use crate::kv::Expiry;
use crate::users::prefix_end;

/// The keys per page. It starts low because etcd builds a whole reply in memory, and grows because
/// etcd counts the rest of the range for every page.
const FIRST_LIMIT: usize = 64;
const MAX_LIMIT: usize = 16_384;

/// How many leases are remembered, at most.
const MAX_LEASES: usize = 100_000;

/// The gateway writes a 64-bit integer as a string.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(try_from = "String")]
struct Integer(i64);

impl TryFrom<String> for Integer {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

/// The gateway leaves out empty and zero fields.
#[derive(Deserialize)]
struct Page {
    header: Header,
    #[serde(default)]
    kvs: Vec<Entry>,
    #[serde(default)]
    more: bool,
}

#[derive(Deserialize)]
struct Header {
    /// The current revision, even if an older one is read.
    revision: Integer,
}

#[derive(Deserialize)]
struct Entry {
    key: String,
    #[serde(default)]
    value: String,
    #[serde(default)]
    lease: Integer,
}

#[derive(Deserialize)]
struct Lease {
    /// In seconds, rounded down; -1 if the lease has ended.
    #[serde(default, rename = "TTL")]
    ttl: Integer,
}

/// The size of etcd's database; `None` if it does not say, which it may to root only.
pub fn database_bytes(url: &Url, timeout: Duration) -> Result<Option<u64>, Failure> {
    let mut etcd = Gateway::open(url, timeout).map_err(|error| unreadable(url, &error))?;
    let status: Value = etcd
        .call("maintenance/status", &json!({}))
        .unwrap_or_default();
    Ok(status["dbSize"].as_str().and_then(|it| it.parse().ok()))
}

pub fn read(url: &Url, timeout: Duration, sink: &mut Sink) -> Result<(), Failure> {
    let failed = |error| unreadable(url, &error);
    let mut reader = Reader::new(Gateway::open(url, timeout).map_err(failed)?, sink.prefix);
    loop {
        let (page, has_values) = reader.next_page().map_err(failed)?;
        for entry in &page.kvs {
            let name = reader.pass(entry).map_err(failed)?;
            let key = Key { database: 0, name };
            if !has_values {
                sink.report.skip_key(&key, "its value is too large to read");
                continue;
            }
            let expiry = match entry.lease.0 {
                0 => Some(Expiry::Never),
                _ if sink.leased_ttl.is_some() => Some(Expiry::Lease(0)),
                lease => reader.time_left(lease).map_err(failed)?.map(Expiry::In),
            };
            // Without an expiry, the key has expired since the revision that is read.
            if let Some(expiry) = expiry {
                let value = decoded(&entry.value).map_err(failed)?;
                sink.put(key, value, expiry)?;
            }
        }
        if sink.interrupt.is_set() {
            return Err(Failure::Interrupted);
        }
        if !page.more {
            let (read, current) = (reader.revision, page.header.revision.0);
            if current > read {
                sink.report.note(&format!(
                    "warning: etcd went from revision {read} to {current} while it was read, and \
                     those changes are not imported. Are its writers stopped?"
                ));
            }
            return Ok(());
        }
    }
}

fn unreadable(url: &Url, error: &Error) -> Failure {
    let advice = if error.says("has been compacted") {
        ". etcd dropped the revision that was being read: stop its writers, or pause its \
         compaction, and import again"
    } else if error.says("user name is empty") {
        ". Log in with USER:PASSWORD@ before the host"
    } else if error.says("permission denied") {
        ". Log in as root, or give a --prefix that the user may read"
    } else {
        ""
    };
    let address = &url.address;
    Failure::Input(format!("cannot read etcd at {address}: {error}{advice}"))
}

fn decoded(base64: &str) -> Result<Bytes, Error> {
    decode("", base64).or(Err(Error::Malformed))
}

struct Reader<'a> {
    etcd: Gateway<'a>,
    /// The range that is still to be read.
    start: Vec<u8>,
    end: Bytes,
    /// 0, which reads the latest, until the first page has arrived.
    revision: i64,
    limit: usize,
    /// When each lease was looked up, and the time that it had left then.
    leases: HashMap<i64, (Instant, Duration)>,
}

impl<'a> Reader<'a> {
    fn new(etcd: Gateway<'a>, prefix: &[u8]) -> Self {
        // A zero byte is etcd's lowest key, and as an end it means that there is none.
        const OPEN: &[u8] = b"\0";
        Self {
            etcd,
            start: prefix.max(OPEN).to_vec(),
            end: prefix_end(prefix).unwrap_or(Bytes::from_static(OPEN)),
            revision: 0,
            limit: FIRST_LIMIT,
            leases: HashMap::new(),
        }
    }

    /// Also returns whether the page has values. A single key whose value is too large has none.
    fn next_page(&mut self) -> Result<(Page, bool), Error> {
        loop {
            match self.range(false) {
                Err(Error::TooLarge) if self.limit > 1 => self.limit /= 2,
                Err(Error::TooLarge) => return Ok((self.range(true)?, false)),
                Err(error) => return Err(error),
                Ok(page) => {
                    let sizes = page.kvs.iter().map(|it| it.key.len() + it.value.len());
                    if sizes.sum::<usize>() < MAX_BODY / 8 {
                        self.limit = MAX_LIMIT.min(self.limit * 2);
                    }
                    return Ok((page, true));
                }
            }
        }
    }

    fn range(&mut self, keys_only: bool) -> Result<Page, Error> {
        let request = json!({
            "key": BASE64_STANDARD.encode(&self.start),
            "range_end": BASE64_STANDARD.encode(&self.end),
            "limit": self.limit.to_string(),
            "revision": self.revision.to_string(),
            "keys_only": keys_only,
        });
        let page: Page = self.etcd.call("kv/range", &request)?;
        if page.more && page.kvs.is_empty() {
            return Err(Error::Malformed);
        }
        if self.revision == 0 {
            self.revision = page.header.revision.0;
        }
        Ok(page)
    }

    /// Moves the range past an entry, and returns its key.
    fn pass(&mut self, entry: &Entry) -> Result<Bytes, Error> {
        let name = decoded(&entry.key)?;
        // Keys out of order would make the import go round in circles.
        if name[..] < self.start[..] {
            return Err(Error::Malformed);
        }
        self.start = [&name[..], b"\0"].concat();
        Ok(name)
    }

    /// The milliseconds that a lease has left; `None` if it has ended.
    fn time_left(&mut self, id: i64) -> Result<Option<u64>, Error> {
        let known = self.leases.get(&id).copied();
        // A lease whose time has run out since may have been renewed.
        let known = known.filter(|(asked, ttl)| ttl.is_zero() || asked.elapsed() < *ttl);
        let (asked, ttl) = known.map_or_else(|| self.look_up(id), Ok)?;
        let left = ttl.saturating_sub(asked.elapsed()).as_millis();
        Ok((!ttl.is_zero()).then(|| u64::try_from(left).unwrap_or(u64::MAX)))
    }

    fn look_up(&mut self, id: i64) -> Result<(Instant, Duration), Error> {
        let request = json!({"ID": id.to_string()});
        let lease: Lease = self.etcd.call("lease/timetolive", &request)?;
        // Rounded up, so that a lock is not free here while its holder may still rely on it.
        let seconds = u64::try_from(lease.ttl.0).map_or(0, |seconds| seconds + 1);
        let found = (Instant::now(), Duration::from_secs(seconds));
        if self.leases.len() == MAX_LEASES {
            self.leases.clear();
        }
        self.leases.insert(id, found);
        Ok(found)
    }
}
