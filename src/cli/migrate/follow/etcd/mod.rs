//! Follows etcd with a watch, and compares it with the inventory of the keys that were read.
//!
//! A watch resumes without an error on an etcd that was restored meanwhile and has reached the same
//! revision again. So etcd is compared again after each outage, and copied again if it differs.

mod target;
mod watch;

use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, never};

use super::{Compared, Comparison, Followed, Progress, Source, Stop, Until};
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::Key;
use crate::cli::migrate::etcd::client::{COMPACTED, Client, Error, REPLACED};
use crate::cli::migrate::etcd::copy::{Copy, Leases};
use crate::cli::migrate::etcd::inventory::{Summary, between};
use crate::cli::migrate::etcd::pages::Pages;
use crate::cli::migrate::etcd::server::unreadable;
use crate::cli::migrate::sink::Report;
use crate::client::Clerk;
use crate::kv::etcd::import::MAX_STEPS;
use crate::kv::{Revision, Scan};
use target::Target;
use watch::{Change, Changes};

struct Following<'a, 'b> {
    copy: &'a mut Copy<'b>,
    responses: Receiver<Changes>,
    changes: u64,
    writes: u64,
    /// The last revision that created a key.
    last_creation: Revision,
    /// The revision and the lease of the last expiry.
    last_expiry: (Revision, i64),
    /// The keys of etcd that are not compared yet.
    pages: Pages,
    /// The number of outages when that comparison began.
    compared_outages: u64,
    target: Target<'b>,
    /// Empty until the switch.
    leases: Leases,
}

/// Refuses a target that has a key which etcd lacks. The copy replaces all others.
pub fn check_target(etcd: &mut Client, clerk: &Clerk, prefix: &[u8]) -> Result<(), Failure> {
    let mut pages = Pages::new(prefix);
    let mut source = Vec::new();
    let mut rest = Some(Scan::prefix(prefix.to_vec()));
    while let Some(scan) = rest {
        let page = clerk.scan(scan.clone())?;
        rest = scan.next(&page);

        for item in page.items {
            while pages.start.as_ref().is_some_and(|start| *start <= item.key) {
                // The latest revision cannot have been compacted.
                pages.revision = 0;
                let read = pages.read(etcd).map_err(|error| unreadable(&etcd.url, &error))?;
                source = read.unwrap_or_default();
            }
            if source.binary_search_by(|found| found.key.cmp(&item.key)).is_err() {
                return Err(super::extra_key(&Key { database: 0, name: item.key }));
            }
        }
    }
    Ok(())
}

/// Follows the changes after the revision that was copied, and finishes the copy.
pub fn follow(
    copy: &mut Copy,
    until: Until,
    interrupt: &Interrupt,
    report: &Report,
) -> Result<Followed, Failure> {
    let mut following = Following {
        responses: watch(copy)?,
        changes: 0,
        writes: 0,
        last_creation: 0,
        last_expiry: (0, 0),
        pages: Pages::new(copy.settings.prefix),
        compared_outages: copy.etcd.outages(),
        target: Target::new(copy.clerk, copy.settings.prefix)?,
        leases: Leases::new(),
        copy,
    };

    let mut followed = super::run(&mut following, until, interrupt, report)?;
    let compared = Instant::now();
    following.copy.finish_with(following.leases)?;
    followed.switch += compared.elapsed();
    Ok(followed)
}

fn watch(copy: &Copy) -> Result<Receiver<Changes>, Failure> {
    watch::start(copy.etcd.fork(), copy.revision).map_err(|error| copy.failed(error))
}

impl Following<'_, '_> {
    fn stop(&self, error: Error) -> Stop {
        match error {
            Error::Lost(why) => Stop::Lost(why.into()),
            other => Stop::Failed(self.copy.failed(other)),
        }
    }

    /// `is_active`: this batch has a write, so expiries need not be told from deletions.
    fn apply(&mut self, change: Change, is_active: bool) -> Result<(), Stop> {
        let Change { is_deletion, found } = change;
        let revision = found.modified;
        self.copy.revision = revision;
        if !found.key.starts_with(self.copy.settings.prefix) {
            return Ok(());
        }

        self.changes += 1;
        self.target.note_change(&found.key);
        if is_deletion {
            let is_write = is_active || !self.has_expired(&found.key)?;
            self.writes += u64::from(is_write);
            return Ok(self.copy.delete(found.key, revision)?);
        }

        self.writes += 1;
        let shares_revision = self.last_creation == revision;
        if found.version == 1 {
            self.last_creation = revision;
        }
        Ok(self.copy.put_later(found, shares_revision)?)
    }

    /// Whether a deleted key's lease has ended. A watch does not say why a key was deleted.
    fn has_expired(&mut self, key: &[u8]) -> Result<bool, Stop> {
        let id = self.copy.inventory.get(key).map_or(0, |known| known.lease);
        let expiry = (self.copy.revision, id);
        if id != 0 && self.last_expiry != expiry {
            let lease = self.copy.etcd.lease(id).map_err(|error| self.stop(error))?;
            if lease.is_none() {
                self.last_expiry = expiry;
            }
        }
        Ok(self.last_expiry == expiry)
    }

    fn restart_comparison(&mut self) {
        self.compared_outages = self.copy.etcd.outages();
        self.pages = Pages::new(self.copy.settings.prefix);
    }

    fn restart_comparison_after_outage(&mut self) {
        if self.compared_outages != self.copy.etcd.outages() {
            self.restart_comparison();
        }
    }

    /// Returns the result of a read at the applied revision, or catches up and returns `None` if
    /// that revision was compacted. The watch may still have the changes since, so the read can be
    /// repeated at a later revision.
    fn unless_compacted<T>(&mut self, read: Result<T, Error>) -> Result<Option<T>, Stop> {
        match read {
            Err(Error::Lost(COMPACTED)) => self.catch_up().map(|()| None),
            other => other.map(Some).map_err(|error| self.stop(error)),
        }
    }

    /// Compares a page of etcd at the revision that was applied last.
    fn compare_page(&mut self) -> Result<(), Stop> {
        let start = self.pages.start.clone();
        self.pages.revision = self.copy.revision;
        let read = self.pages.read(&mut self.copy.etcd);
        let Some((start, page)) = start.zip(self.unless_compacted(read)?.flatten()) else {
            return Ok(());
        };

        let expected = between(&self.copy.inventory, start, self.pages.start.clone());
        let found = page.iter().map(|found| (&found.key, Summary::of(found)));
        if !found.eq(expected.map(|(key, summary)| (key, *summary))) {
            return Err(Stop::Lost(REPLACED.into()));
        }
        Ok(())
    }

    /// Compares the pages that are left, or all of them after an outage.
    fn compare_pages(&mut self) -> Result<(), Stop> {
        self.restart_comparison_after_outage();
        while self.pages.start.is_some() {
            self.compare_page()?;
            // This renews the leases.
            self.copy.flush()?;
        }
        Ok(())
    }

    /// Finds deletions that a compaction has hidden from a slow watch.
    fn compare_count(&mut self) -> Result<(), Stop> {
        loop {
            let count = self.copy.etcd.count(self.copy.settings.prefix, self.copy.revision);
            match self.unless_compacted(count)? {
                None => {}
                Some(count) if count == self.copy.inventory.len() as u64 => return Ok(()),
                Some(_) => return Err(Stop::Lost("etcd's watch has left out changes".into())),
            }
        }
    }
}

impl Source for Following<'_, '_> {
    const UNIT: &'static str = "revisions";

    fn progress(&self) -> Progress {
        Progress {
            position: self.copy.revision,
            changes: self.changes,
            writes: self.writes,
            outages: self.copy.etcd.outages(),
        }
    }

    fn head(&mut self) -> Result<u64, Stop> {
        self.copy.head().map_err(|error| self.stop(error))
    }

    fn step(&mut self, mut wait: Duration) -> Result<(), Stop> {
        let end_revision = self.copy.revision + MAX_STEPS as u64;
        let writes = self.writes;
        while self.copy.revision < end_revision
            && let Ok(changes) = self.responses.recv_timeout(wait)
        {
            for change in changes.map_err(|error| self.stop(error))? {
                self.apply(change, self.writes > writes)?;
            }
            wait = Duration::ZERO;
        }
        Ok(self.copy.flush()?)
    }

    fn copy_again(&mut self) -> Result<(), Stop> {
        // This ends the old watch.
        self.responses = never();
        self.copy.copy_keys(&Interrupt::that_ends())?;
        self.responses = watch(self.copy)?;

        self.last_creation = 0;
        self.restart_comparison();
        self.target = Target::new(self.copy.clerk, self.copy.settings.prefix)?;
        Ok(())
    }

    fn compare_some(&mut self) -> Result<Compared, Stop> {
        self.restart_comparison_after_outage();
        self.compare_page()?;
        if self.target.compare_some(&self.copy.inventory)? && self.pages.start.is_none() {
            return Ok(Compared::Fully);
        }
        Ok(Compared::Partly)
    }

    fn compare_rest(&mut self, comparison: &mut Comparison) -> Result<(), Stop> {
        self.compare_pages()?;
        // This is most of the switch, so the checks for outages and for writes must come after it.
        self.leases = self.copy.read_leases()?;
        self.compare_pages()?;
        self.compare_count()?;
        Ok(self.target.compare_rest(&self.copy.inventory, comparison)?)
    }

    /// There is none: only a member that reaches its majority answers [`head`](Self::head).
    fn doubt(&mut self) -> Result<Option<String>, Stop> {
        Ok(None)
    }
}
