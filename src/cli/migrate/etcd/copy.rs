//! Copies etcd with its revisions and leases, as the store's [import](crate::kv::etcd::import)
//! takes them.
//!
//! etcd lists keys by name, and they must be written in the order of their last changes. So they
//! are first saved in a file, with only their positions in memory. A second copy, after a lost
//! watch, writes only what differs from the inventory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::client::{Client, Error};
use super::inventory::{Inventory, Summary, between};
use super::pages::Pages;
use super::server::{KeyValue, Lease, TOO_LARGE, unreadable};
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::{Key, is_refusal};
use crate::cli::migrate::sink::Report;
use crate::cli::migrate::spool::Appender;
use crate::client::Clerk;
use crate::kv::Revision;
use crate::kv::etcd::import::{self, Life, MAX_STEPS, Put, Step};
use crate::wire::codec;

const BATCH_BYTES: usize = 512 << 10;
/// How often a copy begins, if etcd compacts the revision that is being read.
const MAX_READS: u32 = 5;

/// The shortest TTL of leases during the import, which renews them. Their holders still renew only
/// those at the source.
const HELD_TTL: Duration = Duration::from_secs(600);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(120);
/// At the end, a lease has at least this long left, up to its TTL, so its holder can reconnect.
const TIME_TO_RECONNECT: Duration = Duration::from_secs(60);

/// Revisions continue this far above the source's, in case that gets some more writes.
const HEADROOM: Revision = 1_000_000;

/// The source's leases by id; `None` for one that has ended.
pub type Leases = BTreeMap<i64, Option<Lease>>;

pub struct Settings<'a> {
    pub prefix: &'a [u8],
    pub leased_ttl: Option<Duration>,
    /// The lowest revision that a key can have in the cluster.
    pub first_revision: Revision,
    pub is_followed: bool,
}

pub struct Copy<'a> {
    pub settings: Settings<'a>,
    pub clerk: &'a Clerk,
    report: &'a Report,
    pub etcd: Client,
    /// The source's revision that was copied or applied last.
    pub revision: Revision,
    /// The source's keys at that revision. Empty unless the copy is followed.
    pub inventory: Inventory,
    steps: Vec<Step>,
    bytes: usize,
    /// The highest revision of creation so far.
    last_created: Revision,
    /// The leases that were created here, each with its TTL during the import.
    held: BTreeMap<i64, Duration>,
    renewed: Instant,
    pub written: u64,
}

/// How a revision of the source differs from the inventory.
struct Saved {
    revision: Revision,
    /// The new and changed keys.
    file: File,
    /// The revision of each one's last change, and its offset and length in the file.
    places: Vec<(Revision, u64, usize)>,
    /// The revisions that created the new keys.
    created: Vec<Revision>,
    deleted: Vec<Bytes>,
}

fn lease(id: i64, ttl: Duration, left: Duration) -> import::Lease {
    import::Lease { id, ttl_ms: ttl.as_millis() as u64, left_ms: left.as_millis() as u64 }
}

impl<'a> Copy<'a> {
    pub fn new(etcd: Client, settings: Settings<'a>, clerk: &'a Clerk, report: &'a Report) -> Self {
        Self {
            etcd,
            revision: 0,
            inventory: Inventory::new(),
            last_created: settings.first_revision.saturating_sub(1),
            settings,
            clerk,
            report,
            steps: Vec::new(),
            bytes: 0,
            held: BTreeMap::new(),
            renewed: Instant::now(),
            written: 0,
        }
    }

    pub fn failed(&self, error: impl Into<Error>) -> Failure {
        unreadable(&self.etcd.url, &error.into())
    }

    /// The source's current revision.
    pub fn head(&mut self) -> Result<Revision, Error> {
        self.etcd.head(self.settings.prefix, self.revision)
    }

    /// Copies the source's current revision.
    pub fn copy_keys(&mut self, interrupt: &Interrupt) -> Result<(), Failure> {
        let mut reads = 1;
        let mut saved = loop {
            match self.save(interrupt)? {
                Err(Error::Lost(why)) if reads < MAX_READS => {
                    reads += 1;
                    self.report.note(&format!("{why}; copying again"));
                }
                other => break other.map_err(|error| self.failed(error))?,
            }
        };

        // In the same history, a deletion or a new key would have a later revision than the copy.
        if saved.created.iter().chain([&saved.revision]).any(|revision| *revision <= self.revision)
        {
            crate::cli::migrate::follow::check_loss(saved.deleted.len(), self.inventory.len())?;
        }
        self.revision = saved.revision;

        // Deletions come first, to make room. Their revisions are unknown.
        for key in saved.deleted {
            self.delete(key, 0)?;
        }

        let first = self.last_created + 1;
        let raised = self.plan_creation(saved.created);
        saved.places.sort_unstable();
        let mut has_moved_lock = false;
        for (_, offset, len) in saved.places {
            let mut bytes = vec![0; len];
            let read = saved.file.read_exact_at(&mut bytes, offset);
            let read = read.and_then(|()| codec::decode(&bytes).map_err(io::Error::other));
            let found: KeyValue = read.map_err(|error| self.failed(error))?;

            let place = raised.binary_search(&found.created);
            let created = place.map_or(found.created, |rank| first + rank as u64);
            has_moved_lock |= found.lease != 0 && created != found.created;
            let is_new = self.is_new(&found);
            self.put(found, is_new.then_some(created))?;

            interrupt.check()?;
        }

        if has_moved_lock {
            self.report.note(
                "warning: this cluster's history starts after some leased keys were created, so \
                 their create revisions have changed. Restart the clients that use locks",
            );
        }
        self.flush()
    }

    /// Reads all keys at one revision. The inner error is the source's.
    fn save(&mut self, interrupt: &Interrupt) -> Result<Result<Saved, Error>, Failure> {
        let mut pages = Pages::new(self.settings.prefix);
        let file = Appender::new().map_err(|error| self.failed(error))?;
        let mut file = BufWriter::with_capacity(1 << 20, file);
        let mut places = Vec::new();
        let mut created = Vec::new();
        let mut deleted = Vec::new();
        let mut offset = 0;

        while let Some(start) = pages.start.clone() {
            let mut page = match pages.read(&mut self.etcd) {
                Ok(page) => page.unwrap_or_default(),
                Err(error) => return Ok(Err(error)),
            };

            for (key, _) in between(&self.inventory, start, pages.start.clone()) {
                if page.binary_search_by(|found| found.key.cmp(key)).is_err() {
                    deleted.push(key.clone());
                }
            }

            page.retain(|found| self.inventory.get(&found.key) != Some(&Summary::of(found)));
            for found in page {
                let bytes = codec::to_bytes(&found);
                file.write_all(&bytes).map_err(|error| self.failed(error))?;
                places.push((found.modified, offset, bytes.len()));
                created.extend(self.is_new(&found).then_some(found.created));
                offset += bytes.len() as u64;
            }

            self.renew_leases()?;
            self.report.bar.set_position(places.len() as u64);
            interrupt.check()?;
        }

        let file = file.into_inner().map_err(|error| self.failed(error.into_error()))?;
        Ok(Ok(Saved { revision: pages.revision, file: file.file, places, created, deleted }))
    }

    fn is_new(&self, found: &KeyValue) -> bool {
        self.inventory.get(&found.key).is_none_or(|known| known.created != found.created)
    }

    /// Returns the revisions of creation that are too low, ascending. They become those after
    /// `last_created`, until the source's own are higher.
    fn plan_creation(&mut self, mut created: Vec<Revision>) -> Vec<Revision> {
        created.sort_unstable();
        created.dedup();
        let last = created.last().copied().unwrap_or(0);
        let pairs = created.iter().zip(self.last_created + 1..);
        let raised = pairs.take_while(|(own, least)| **own < *least).count();
        created.truncate(raised);
        self.last_created = last.max(self.last_created + raised as u64);
        created
    }

    pub fn delete(&mut self, key: Bytes, revision: Revision) -> Result<(), Failure> {
        self.inventory.remove(&key);
        self.queue(Step::Delete { key, revision })
    }

    /// Queues a later change. `shares_revision`: its revision has created another key.
    pub fn put_later(&mut self, found: KeyValue, shares_revision: bool) -> Result<(), Failure> {
        let is_new = found.version == 1;
        if is_new && !shares_revision {
            self.last_created = found.created.max(self.last_created + 1);
        }
        self.put(found, is_new.then_some(self.last_created))
    }

    fn put(&mut self, found: KeyValue, created: Option<Revision>) -> Result<(), Failure> {
        if self.settings.is_followed {
            // A shared name would keep its whole reply in memory.
            self.inventory.insert(Bytes::copy_from_slice(&found.key), Summary::of(&found));
        }

        let Some(value) = found.value else {
            self.skip_key(&found.key, TOO_LARGE);
            return Ok(());
        };
        let life = match (found.lease, self.settings.leased_ttl) {
            (0, _) => Life::UntilDeleted,
            (_, Some(ttl)) => Life::For(ttl.as_millis().max(1) as u64),
            (id, None) => {
                if !self.held.contains_key(&id) {
                    // A long lease must not end early if the import is interrupted.
                    let at_source = self.etcd.lease(id).map_err(|error| self.failed(error))?;
                    let ttl = at_source.map_or(HELD_TTL, |lease| lease.granted.max(HELD_TTL));
                    self.held.insert(id, ttl);
                    self.queue(Step::Lease(lease(id, ttl, ttl)))?;
                }
                Life::Lease(id)
            }
        };

        self.queue(Step::Put(Put {
            key: found.key,
            value,
            revision: found.modified,
            created,
            version: found.version,
            life,
        }))
    }

    fn queue(&mut self, step: Step) -> Result<(), Failure> {
        let bytes = codec::encoded_len(&step);
        if self.steps.len() == MAX_STEPS || self.bytes + bytes > BATCH_BYTES {
            self.flush()?;
        }
        self.steps.push(step);
        self.bytes += bytes;
        Ok(())
    }

    /// Sends the queued steps, and renews the leases if that is due.
    pub fn flush(&mut self) -> Result<(), Failure> {
        let steps = std::mem::take(&mut self.steps);
        self.bytes = 0;
        self.write(&steps)?;
        self.report.bar.set_position(self.written);
        self.renew_leases()
    }

    fn renew_leases(&mut self) -> Result<(), Failure> {
        if self.held.is_empty() || self.renewed.elapsed() < RENEWAL_INTERVAL {
            return Ok(());
        }

        self.renewed = Instant::now();
        // A lease that has ended at the source gets its last renewal, which outlasts the lag.
        let held = self.held.clone();
        if let Some(existing) = self.leases_of_source()? {
            self.held.retain(|id, _| existing.contains(id));
        }

        for (id, ttl) in held {
            self.queue(Step::Lease(lease(id, ttl, ttl)))?;
        }
        self.flush()
    }

    /// A refused request is split, to isolate the steps at fault.
    fn write(&mut self, steps: &[Step]) -> Result<(), Failure> {
        let Some(first) = steps.first() else {
            return Ok(());
        };

        let error = match self.clerk.import(steps) {
            Ok(()) => {
                self.report.has_written.set(true);
                self.written +=
                    steps.iter().filter(|step| matches!(step, Step::Put(_))).count() as u64;
                return Ok(());
            }
            Err(error) => error,
        };

        let is_refused = is_refusal(&error);
        match first {
            _ if is_refused && steps.len() > 1 => {
                let (first, second) = steps.split_at(steps.len() / 2);
                return self.write(first).and_then(|()| self.write(second));
            }
            Step::Put(Put { key, .. }) if is_refused => self.skip_key(key, &error.to_string()),
            Step::Lease(lease) | Step::NewLease(lease) if is_refused => {
                self.report.skip(&format!("lease {:x}", lease.id), &error.to_string());
            }
            _ => return Err(Failure::after_writing(self.written, "imported", error)),
        }
        Ok(())
    }

    fn skip_key(&self, name: &Bytes, why: &str) {
        self.report.skip_key(&Key { database: 0, name: name.clone() }, why);
    }

    /// The ids of the source's leases. `None` if the source does not list them, as it may for root
    /// only.
    fn leases_of_source(&mut self) -> Result<Option<BTreeSet<i64>>, Failure> {
        let listed = self.etcd.lease_ids(self.settings.prefix);
        listed.map_err(|error| self.failed(error))
    }

    /// Asks the source for each lease that is copied.
    pub fn read_leases(&mut self) -> Result<Leases, Failure> {
        // A session has a lease before it has a key.
        let copies_all = self.settings.prefix.is_empty() && self.settings.leased_ttl.is_none();
        let listed = copies_all.then(|| self.leases_of_source()).transpose()?;
        let mut ids = listed.flatten().unwrap_or_default();
        ids.extend(self.held.keys());
        self.look_up(Vec::from_iter(ids))
    }

    fn look_up(&self, ids: Vec<i64>) -> Result<Leases, Failure> {
        let found = self.etcd.leases(&ids).map_err(|error| self.failed(error))?;
        Ok(ids.into_iter().zip(found).collect())
    }

    /// Gives each lease its own TTL, and makes every watch that comes from the source list its keys
    /// again. Returns the source's revision.
    pub fn finish(&mut self) -> Result<Revision, Failure> {
        let leases = self.read_leases()?;
        self.finish_with(leases)
    }

    /// As [`finish`](Self::finish), with leases that have just been read.
    pub fn finish_with(&mut self, mut leases: Leases) -> Result<Revision, Failure> {
        let held = BTreeSet::from_iter(std::mem::take(&mut self.held).into_keys());
        let newer = Vec::from_iter(held.iter().copied().filter(|id| !leases.contains_key(id)));
        leases.extend(self.look_up(newer)?);

        // Afterwards, because a member that has just been cut off still answers those lookups.
        let head = self.head().map_err(|error| self.failed(error))?;
        self.queue(Step::Compact(head.saturating_add(HEADROOM)))?;
        self.flush()?;

        for (id, found) in leases {
            let at_source =
                found.map(|found| lease(id, found.granted, found.left.max(TIME_TO_RECONNECT)));
            let ended = lease(id, Duration::ZERO, Duration::ZERO);
            match at_source {
                _ if held.contains(&id) => self.queue(Step::Lease(at_source.unwrap_or(ended)))?,
                Some(at_source) => self.queue(Step::NewLease(at_source))?,
                None => {}
            }
        }
        self.flush().map(|()| head)
    }
}
