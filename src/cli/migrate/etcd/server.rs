//! What an import asks a running etcd, and the import of its keys without their revisions.

use std::collections::{BTreeSet, HashMap};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::client::{Client, Error, LEASES, REPLACED, STATUS, TIME_TO_LIVE, Url};
use super::pages::{Pages, range};
use crate::cli::error::Failure;
use crate::cli::loader::Key;
use crate::cli::migrate::sink::{Report, Sink};
use crate::frontend::etcd::pb;
use crate::kv::Expiry;

/// How many leases are remembered, at most.
const MAX_LEASES: usize = 100_000;
/// How many connections look up leases, for which etcd needs one request each.
const LEASE_CONNECTIONS: usize = 8;
const MIN_LEASES_PER_CONNECTION: usize = 32;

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

impl KeyValue {
    pub fn of(entry: pb::KeyValue, has_value: bool) -> Self {
        Self {
            key: entry.key,
            value: has_value.then_some(entry.value),
            created: entry.create_revision.unsigned_abs(),
            modified: entry.mod_revision.unsigned_abs(),
            version: entry.version.unsigned_abs(),
            lease: entry.lease,
        }
    }
}

pub const TOO_LARGE: &str = "its value is too large to read";

pub struct Lease {
    pub granted: Duration,
    /// Rounded up, so that a lock is not free here while its holder may still rely on it.
    pub left: Duration,
}

/// The server's revision, even if an older one was read.
pub fn revision_of(reply: &pb::RangeResponse) -> Result<u64, Error> {
    let header = reply.header.as_ref().ok_or(Error::Malformed)?;
    Ok(header.revision.unsigned_abs())
}

/// The reply to a request that the import can do without. `None` if etcd refuses the request, which
/// may need root, or if the reply is too large.
fn optional<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Refused(_) | Error::TooLarge) => Ok(None),
        other => other.map(Some),
    }
}

impl Client {
    /// The current revision, which cannot be below one that was `seen`. The read is linearizable,
    /// so a member that is behind or cut off from its majority cannot answer it.
    pub fn head(&mut self, prefix: &[u8], seen: u64) -> Result<u64, Error> {
        let request =
            pb::RangeRequest { range_end: Bytes::new(), count_only: true, ..range(prefix) };
        let reply = self.range(&request)?;
        let head = revision_of(&reply)?;
        if head < seen {
            return Err(Error::Lost(REPLACED));
        }
        Ok(head)
    }

    /// The number of keys at this revision, or with 0 at the current one.
    pub fn count(&mut self, prefix: &[u8], revision: u64) -> Result<u64, Error> {
        let request =
            pb::RangeRequest { revision: revision as i64, count_only: true, ..range(prefix) };
        let reply = self.range(&request)?;
        Ok(reply.count.unsigned_abs())
    }

    pub fn database_bytes(&mut self) -> Result<Option<u64>, Error> {
        let status = self.call::<pb::StatusResponse>(STATUS, &pb::StatusRequest {});
        Ok(optional(status)?.map(|status| status.db_size.unsigned_abs()))
    }

    pub fn lease_ids(&mut self, prefix: &[u8]) -> Result<Option<BTreeSet<i64>>, Error> {
        // A member lists its own state, which a linearizable read brings up to date.
        self.head(prefix, 0)?;
        let reply = self.call::<pb::LeaseLeasesResponse>(LEASES, &pb::LeaseLeasesRequest {});
        Ok(optional(reply)?.map(|reply| reply.leases.iter().map(|lease| lease.id).collect()))
    }

    /// Asks for a lease's granted and remaining TTL. `None` if the lease has ended.
    pub fn lease(&mut self, id: i64) -> Result<Option<Lease>, Error> {
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let reply: pb::LeaseTimeToLiveResponse = self.call(TIME_TO_LIVE, &request)?;
        let granted = reply.granted_ttl.unsigned_abs();
        Ok(u64::try_from(reply.ttl).ok().map(|left| Lease {
            granted: Duration::from_secs(granted),
            // During an election, etcd says that a lease has centuries left.
            left: Duration::from_secs(left.min(granted) + 1),
        }))
    }

    /// As [`lease`](Self::lease) for each id.
    pub fn leases(&self, ids: &[i64]) -> Result<Vec<Option<Lease>>, Error> {
        let share = ids.len().div_ceil(LEASE_CONNECTIONS);
        thread::scope(|scope| -> Result<_, Error> {
            let mut workers = Vec::new();
            for part in ids.chunks(share.max(MIN_LEASES_PER_CONNECTION)) {
                let mut etcd = self.fork();
                let work = move || -> Result<Vec<_>, Error> {
                    part.iter().map(|id| etcd.lease(*id)).collect()
                };
                workers.push(thread::Builder::new().spawn_scoped(scope, work)?);
            }

            let mut found = Vec::new();
            for worker in workers {
                found.extend(worker.join().expect("a lookup does not panic")?);
            }
            Ok(found)
        })
    }
}

/// Passes the keys to the sink, without their revisions. Leased keys get a TTL.
pub fn read(source: &Client, sink: &mut Sink) -> Result<(), Failure> {
    let failed = |error| unreadable(&source.url, &error);
    let mut etcd = source.fork();
    let mut pages = Pages::new(sink.prefix);
    let mut leases = Leases::default();

    loop {
        let page = match pages.read(&mut etcd) {
            Ok(Some(page)) => page,
            Ok(None) => break,
            // The sink cannot take back what it has written.
            Err(Error::Lost(why)) if pages.revision != 0 => {
                pages.revision = 0;
                sink.report.is_inconsistent.set(true);
                sink.report.note(&format!(
                    "{why}, so the keys are not of one revision. Stop etcd's writers, or pause its \
                     compaction"
                ));
                continue;
            }
            Err(error) => return Err(failed(error)),
        };

        for found in page {
            let key = Key { database: 0, name: found.key };
            let Some(value) = found.value else {
                sink.report.skip_key(&key, TOO_LARGE);
                continue;
            };

            let expiry = match found.lease {
                0 => Some(Expiry::Never),
                _ if sink.leased_ttl.is_some() => Some(Expiry::Lease(0)),
                id => leases.time_left(&mut etcd, id).map_err(failed)?.map(Expiry::In),
            };
            // Without an expiry, the key has expired since the revision that is read.
            if let Some(expiry) = expiry {
                sink.put(key, value, expiry)?;
            }
        }
        sink.interrupt.check()?;
    }

    let head = etcd.head(sink.prefix, pages.revision).map_err(failed)?;
    warn_of_changes(pages.revision, head, sink.report);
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
    let advice = if matches!(error, Error::Lost(_)) {
        ". Stop its writers, or pause its compaction, and import again"
    } else if error.says("no leader") || error.says("request timed out") || error.says("learner") {
        ". This member may lack the latest writes: import from a voter that reaches the majority"
    } else if error.says("user name is empty") {
        ". Log in with USER:PASSWORD@ before the host, or with --etcd-cert"
    } else if error.says("permission denied") {
        ". Log in as root, or give a --prefix that the user may read"
    } else {
        ""
    };
    let address = &url.address;
    Failure::Input(format!("cannot read etcd at {address}: {error}{advice}"))
}

/// When each lease was looked up, and the time that it had left then.
#[derive(Default)]
struct Leases(HashMap<i64, (Instant, Duration)>);

impl Leases {
    /// The milliseconds that a lease has left; `None` if it has ended.
    fn time_left(&mut self, etcd: &mut Client, id: i64) -> Result<Option<u64>, Error> {
        let cached = self.0.get(&id).copied();
        // A lease whose time has run out since may have been renewed.
        let cached = cached.filter(|(asked, ttl)| ttl.is_zero() || asked.elapsed() < *ttl);
        let (asked, ttl) = cached.map_or_else(|| self.look_up(etcd, id), Ok)?;
        let left = ttl.saturating_sub(asked.elapsed()).as_millis();
        Ok((!ttl.is_zero()).then(|| u64::try_from(left).unwrap_or(u64::MAX)))
    }

    fn look_up(&mut self, etcd: &mut Client, id: i64) -> Result<(Instant, Duration), Error> {
        let left = etcd.lease(id)?.map_or(Duration::ZERO, |lease| lease.left);
        let found = (Instant::now(), left);
        if self.0.len() == MAX_LEASES {
            self.0.clear();
        }
        self.0.insert(id, found);
        Ok(found)
    }
}
