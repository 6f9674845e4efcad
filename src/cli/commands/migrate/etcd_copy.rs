//! Copies etcd with its revisions and leases, as the store's [import](crate::kv::etcd::import)
//! takes them.
//!
//! etcd lists keys by name, and they must be written in the order of their last changes. So they
//! are first saved in a file, with only their positions in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;

use super::etcd_gateway::{self, Gateway, Url};
use super::etcd_server::{Header, Integer, KeyValue, Lease, Reader, TOO_LARGE, unreadable};
use super::sink::Report;
use super::spool::Appender;
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::{Key, is_about_keys};
use crate::client::{Clerk, Kind};
use crate::kv::Revision;
use crate::kv::etcd::import::{self, Life, MAX_STEPS, Put, Step};
use crate::wire::codec;

const BATCH_BYTES: usize = 512 << 10;

/// The shortest TTL of leases during the import, which renews them. Their holders still renew only
/// those at the source.
const HELD_TTL: Duration = Duration::from_secs(600);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(120);
/// At the end, a lease has at least this long left, up to its TTL, so its holder can reconnect.
const TIME_TO_RECONNECT: Duration = Duration::from_secs(60);

/// Revisions continue this far above the source's, in case that gets some more writes.
const HEADROOM: Revision = 1_000_000;

pub struct Settings<'a> {
    pub url: &'a Url,
    pub timeout: Duration,
    pub prefix: &'a [u8],
    pub leased_ttl: Option<Duration>,
    /// The lowest revision that a key can have in the cluster.
    pub first_revision: Revision,
}

pub struct Copy<'a> {
    pub settings: Settings<'a>,
    pub clerk: &'a Clerk,
    report: &'a Report,
    etcd: Gateway<'a>,
    steps: Vec<Step>,
    bytes: usize,
    /// The source's lowest revisions of creation, ascending. They become `first_revision` and the
    /// following ones, until the source's own are higher.
    raised: Vec<Revision>,
    /// The highest revision of creation so far.
    last_created: Revision,
    /// The leases that were created here, each with its TTL during the import.
    held: BTreeMap<i64, Duration>,
    renewed: Instant,
    pub written: u64,
}

fn lease(id: i64, ttl: Duration, left: Duration) -> import::Lease {
    let (ttl_ms, left_ms) = (ttl.as_millis() as u64, left.as_millis() as u64);
    import::Lease {
        id,
        ttl_ms,
        left_ms,
    }
}

impl<'a> Copy<'a> {
    pub fn new(
        settings: Settings<'a>,
        clerk: &'a Clerk,
        report: &'a Report,
    ) -> Result<Self, Failure> {
        let etcd = Gateway::open(settings.url, settings.timeout);
        Ok(Self {
            etcd: etcd.map_err(|error| unreadable(settings.url, &error))?,
            last_created: settings.first_revision.saturating_sub(1),
            settings,
            clerk,
            report,
            steps: Vec::new(),
            bytes: 0,
            raised: Vec::new(),
            held: BTreeMap::new(),
            renewed: Instant::now(),
            written: 0,
        })
    }

    pub fn failed(&self, error: impl Into<etcd_gateway::Error>) -> Failure {
        unreadable(self.settings.url, &error.into())
    }

    /// Reads the keys at this revision, or with 0 at the current one.
    pub fn reader(&self, revision: Revision) -> Result<Reader<'a>, Failure> {
        let etcd = Gateway::open(self.settings.url, self.settings.timeout);
        let etcd = etcd.map_err(|error| self.failed(error))?;
        Ok(Reader::new(etcd, self.settings.prefix, revision))
    }

    /// The source's current revision.
    pub fn head(&mut self) -> Result<Revision, Failure> {
        #[derive(Deserialize)]
        struct Reply {
            header: Header,
        }

        let key = base64::Engine::encode(
            &base64::prelude::BASE64_STANDARD,
            self.settings.prefix.max(b"\0"),
        );
        let reply = self
            .etcd
            .call("kv/range", &json!({"key": key, "count_only": true}));
        let reply: Reply = reply.map_err(|error| self.failed(error))?;
        Ok(reply.header.revision.0.unsigned_abs())
    }

    /// Copies all keys, and returns the revision at which they were read.
    pub fn copy_keys(&mut self, interrupt: &Interrupt) -> Result<Revision, Failure> {
        let check = || {
            (!interrupt.is_set())
                .then_some(())
                .ok_or(Failure::Interrupted)
        };
        let mut reader = self.reader(0)?;
        let mut saved =
            BufWriter::with_capacity(1 << 20, Appender::new().map_err(|it| self.failed(it))?);
        let (mut places, mut created, mut offset) = (Vec::new(), Vec::new(), 0);
        while let Some(page) = reader.next_page().map_err(|error| self.failed(error))? {
            for found in page {
                let bytes = codec::to_bytes(&found);
                saved
                    .write_all(&bytes)
                    .map_err(|error| self.failed(error))?;
                places.push((found.modified, offset, bytes.len()));
                created.push(found.created);
                offset += bytes.len() as u64;
            }
            self.report.bar.set_position(places.len() as u64);
            check()?;
        }
        let file = saved
            .into_inner()
            .map_err(|it| self.failed(it.into_error()))?
            .file;
        self.plan_creation(created);
        places.sort_unstable();
        let mut has_moved_lock = false;
        for (_, offset, len) in places {
            let mut bytes = vec![0; len];
            let read = file.read_exact_at(&mut bytes, offset);
            let read = read.and_then(|()| codec::decode(&bytes).map_err(io::Error::other));
            let found: KeyValue = read.map_err(|error| self.failed(error))?;
            let place = self.raised.binary_search(&found.created);
            let created =
                place.map_or(found.created, |it| self.settings.first_revision + it as u64);
            has_moved_lock |= found.lease != 0 && created != found.created;
            self.put(found, Some(created))?;
            check()?;
        }
        if has_moved_lock {
            self.report.note(
                "warning: this cluster's history starts after some leased keys were created, so \
                 their create revisions have changed. Restart the clients that use locks",
            );
        }
        self.flush().map(|()| reader.revision)
    }

    fn plan_creation(&mut self, mut created: Vec<Revision>) {
        created.sort_unstable();
        created.dedup();
        let (first, last) = (self.settings.first_revision, created.last().copied());
        let pairs = created.into_iter().zip(first..);
        self.raised = pairs
            .take_while(|(own, least)| own < least)
            .map(|it| it.0)
            .collect();
        let last_raised = (first + self.raised.len() as u64).saturating_sub(1);
        self.last_created = last_raised.max(last.unwrap_or(0));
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
                    let ttl = self
                        .look_up(id)?
                        .map_or(HELD_TTL, |it| it.granted.max(HELD_TTL));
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

    fn look_up(&mut self, id: i64) -> Result<Option<Lease>, Failure> {
        Lease::look_up(&mut self.etcd, id).map_err(|error| self.failed(error))
    }

    pub fn queue(&mut self, step: Step) -> Result<(), Failure> {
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
        if self.renewed.elapsed() >= RENEWAL_INTERVAL {
            self.renewed = Instant::now();
            // A lease that has ended at the source gets its last renewal, which outlasts the lag.
            let held = self.held.clone();
            if let Some(existing) = self.leases_of_source() {
                self.held.retain(|id, _| existing.contains(id));
            }
            for (id, ttl) in held {
                self.queue(Step::Lease(lease(id, ttl, ttl)))?;
            }
        }
        Ok(())
    }

    /// A refused request is split, to isolate the steps at fault.
    fn write(&mut self, steps: &[Step]) -> Result<(), Failure> {
        let Some(first) = steps.first() else {
            return Ok(());
        };
        let error = match self.clerk.import(steps) {
            Ok(()) => {
                self.written += steps.iter().filter(|it| matches!(it, Step::Put(_))).count() as u64;
                return Ok(());
            }
            Err(error) => error,
        };
        let is_refused = is_about_keys(&error) || error.kind() == Kind::Usage;
        match first {
            _ if is_refused && steps.len() > 1 => {
                let (first, second) = steps.split_at(steps.len() / 2);
                return self.write(first).and_then(|()| self.write(second));
            }
            Step::Put(Put { key, .. }) if is_refused => self.skip_key(key, &error.to_string()),
            Step::Lease(lease) | Step::NewLease(lease) if is_refused => {
                self.report
                    .skip(&format!("lease {:x}", lease.id), &error.to_string());
            }
            _ => {
                let done = format!("{} keys were imported before the error", self.written);
                return Err(Failure::Partly { done, error });
            }
        }
        Ok(())
    }

    fn skip_key(&self, name: &Bytes, why: &str) {
        let (database, name) = (0, name.clone());
        self.report.skip_key(&Key { database, name }, why);
    }

    /// `None` if the source does not list them, as it may for root only.
    fn leases_of_source(&mut self) -> Option<BTreeSet<i64>> {
        #[derive(Deserialize)]
        struct Listed {
            #[serde(rename = "ID")]
            id: Integer,
        }
        #[derive(Deserialize)]
        struct Reply {
            #[serde(default)]
            leases: Vec<Listed>,
        }

        let reply: Reply = self.etcd.call("lease/leases", &json!({})).ok()?;
        Some(reply.leases.iter().map(|it| it.id.0).collect())
    }

    /// Makes every watch that comes from the source list its keys again.
    pub fn compact(&mut self) -> Result<(), Failure> {
        let revision = self.head()?.saturating_add(HEADROOM);
        self.queue(Step::Compact(revision))?;
        self.flush()
    }

    /// Gives each lease its own TTL.
    pub fn release_leases(&mut self) -> Result<(), Failure> {
        let held = BTreeSet::from_iter(std::mem::take(&mut self.held).into_keys());
        // A session has a lease before it has a key.
        let copies_all = self.settings.prefix.is_empty() && self.settings.leased_ttl.is_none();
        let listed = copies_all.then(|| self.leases_of_source()).flatten();
        for id in held.union(&listed.unwrap_or_default()) {
            let found = self.look_up(*id)?;
            let own = found.map(|it| lease(*id, it.granted, it.left.max(TIME_TO_RECONNECT)));
            let ended = lease(*id, Duration::ZERO, Duration::ZERO);
            match own {
                _ if held.contains(id) => self.queue(Step::Lease(own.unwrap_or(ended)))?,
                Some(own) => self.queue(Step::NewLease(own))?,
                None => {}
            }
        }
        self.flush()
    }
}
