//! Reads the keys of a running etcd, in pages at one revision.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::etcd_gateway::{Error, Gateway, MAX_BODY, Url};
use super::lines::decode;
use super::sink::{Report, Sink};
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
pub struct Integer(pub i64);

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
pub struct Header {
    /// The current revision, even if an older one is read.
    #[serde(default)]
    pub revision: Integer,
}

#[derive(Deserialize)]
pub struct Entry {
    key: String,
    #[serde(default)]
    value: String,
    #[serde(default)]
    create_revision: Integer,
    #[serde(default)]
    mod_revision: Integer,
    #[serde(default)]
    version: Integer,
    #[serde(default)]
    lease: Integer,
}

#[derive(Serialize, Deserialize)]
pub struct KeyValue {
    pub key: Bytes,
    /// `None` if it is too large to read.
    pub value: Option<Bytes>,
    pub created: u64,
    pub modified: u64,
    pub version: u64,
    /// 0: none.
    pub lease: i64,
}

impl Entry {
    pub fn decode(&self, has_value: bool) -> Result<KeyValue, Error> {
        let decoded = |base64| decode("", base64).or(Err(Error::Malformed));
        let number = |it: Integer| u64::try_from(it.0).or(Err(Error::Malformed));
        Ok(KeyValue {
            key: decoded(&self.key)?,
            value: has_value.then(|| decoded(&self.value)).transpose()?,
            created: number(self.create_revision)?,
            modified: number(self.mod_revision)?,
            version: number(self.version)?,
            lease: self.lease.0,
        })
    }
}

pub const TOO_LARGE: &str = "its value is too large to read";

pub struct Lease {
    pub granted: Duration,
    /// Rounded up, so that a lock is not free here while its holder may still rely on it.
    pub left: Duration,
}

impl Lease {
    /// `None` if the lease has ended.
    pub fn look_up(etcd: &mut Gateway, id: i64) -> Result<Option<Self>, Error> {
        #[derive(Deserialize)]
        struct Reply {
            /// In seconds, rounded down; -1 if the lease has ended.
            #[serde(default, rename = "TTL")]
            left: Integer,
            #[serde(default, rename = "grantedTTL")]
            granted: Integer,
        }

        let reply: Reply = etcd.call("lease/timetolive", &json!({"ID": id.to_string()}))?;
        Ok(u64::try_from(reply.left.0).ok().map(|left| Self {
            granted: Duration::from_secs(reply.granted.0.unsigned_abs()),
            left: Duration::from_secs(left + 1),
        }))
    }
}

/// The size of etcd's database; `None` if it does not say, which it may to root only.
pub fn database_bytes(url: &Url, timeout: Duration) -> Result<Option<u64>, Failure> {
    let mut etcd = Gateway::open(url, timeout).map_err(|error| unreadable(url, &error))?;
    let status: Value = etcd
        .call("maintenance/status", &json!({}))
        .unwrap_or_default();
    Ok(status["dbSize"].as_str().and_then(|it| it.parse().ok()))
}

/// Passes the keys to the sink, without their revisions. Leased keys get a TTL.
pub fn read(url: &Url, timeout: Duration, sink: &mut Sink) -> Result<(), Failure> {
    let failed = |error| unreadable(url, &error);
    let mut reader = Reader::new(Gateway::open(url, timeout).map_err(failed)?, sink.prefix, 0);
    while let Some(page) = reader.next_page().map_err(failed)? {
        for found in page {
            let (database, name) = (0, found.key);
            let key = Key { database, name };
            let Some(value) = found.value else {
                sink.report.skip_key(&key, TOO_LARGE);
                continue;
            };
            let expiry = match found.lease {
                0 => Some(Expiry::Never),
                _ if sink.leased_ttl.is_some() => Some(Expiry::Lease(0)),
                lease => reader.time_left(lease).map_err(failed)?.map(Expiry::In),
            };
            // Without an expiry, the key has expired since the revision that is read.
            if let Some(expiry) = expiry {
                sink.put(key, value, expiry)?;
            }
        }
        sink.check_interrupt()?;
    }
    warn_of_changes(reader.revision, reader.current, sink.report);
    Ok(())
}

pub fn warn_of_changes(read: u64, current: u64, report: &Report) {
    if current > read {
        report.note(&format!(
            "warning: etcd went from revision {read} to {current} while it was read, and those \
             changes are not imported. Stop its writers, or use --follow"
        ));
    }
}

pub fn unreadable(url: &Url, error: &Error) -> Failure {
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

pub struct Reader<'a> {
    pub etcd: Gateway<'a>,
    /// The range that is still to be read.
    start: Vec<u8>,
    end: Bytes,
    is_done: bool,
    /// The revision that is read. 0, which reads the latest, until the first page has arrived.
    pub revision: u64,
    /// The server's revision at the last page.
    pub current: u64,
    limit: usize,
    /// When each lease was looked up, and the time that it had left then.
    leases: HashMap<i64, (Instant, Duration)>,
}

impl<'a> Reader<'a> {
    pub fn new(etcd: Gateway<'a>, prefix: &[u8], revision: u64) -> Self {
        // A zero byte is etcd's lowest key, and as an end it means that there is none.
        const OPEN: &[u8] = b"\0";
        Self {
            etcd,
            start: prefix.max(OPEN).to_vec(),
            end: prefix_end(prefix).unwrap_or(Bytes::from_static(OPEN)),
            is_done: false,
            revision,
            current: 0,
            limit: FIRST_LIMIT,
            leases: HashMap::new(),
        }
    }

    /// The next keys, ascending; `None` after the last.
    pub fn next_page(&mut self) -> Result<Option<Vec<KeyValue>>, Error> {
        if self.is_done {
            return Ok(None);
        }
        let (page, has_values) = self.fitting_page()?;
        self.is_done = !page.more;
        let keys = page.kvs.iter().map(|entry| {
            let found = entry.decode(has_values)?;
            // Keys out of order could make the import read the same pages forever.
            if found.key[..] < self.start[..] {
                return Err(Error::Malformed);
            }
            self.start = [&found.key[..], b"\0"].concat();
            Ok(found)
        });
        keys.collect::<Result<_, _>>().map(Some)
    }

    /// Also returns whether the page has values. A single key whose value is too large has none.
    fn fitting_page(&mut self) -> Result<(Page, bool), Error> {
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
        self.current = page.header.revision.0.unsigned_abs();
        if self.revision == 0 {
            self.revision = self.current;
        }
        Ok(page)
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
        let left = Lease::look_up(&mut self.etcd, id)?.map_or(Duration::ZERO, |it| it.left);
        let found = (Instant::now(), left);
        if self.leases.len() == MAX_LEASES {
            self.leases.clear();
        }
        self.leases.insert(id, found);
        Ok(found)
    }
}
