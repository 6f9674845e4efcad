//! The `backup` thread: writes the scheduled backups, and the extra ones that keep the directory
//! restorable between them.
//!
//! The wall clock only gives the age of the backups that the node finds at its start. From its own
//! first backup on, the schedule follows the monotonic clock.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use crossbeam::channel::{Receiver, RecvTimeoutError};
use parking_lot::Mutex;

use super::catalog::{Backup, Catalog, Retention};
use super::inspected::Inspected;
use super::series::{Series, delete, failure};
use super::{Link, MIN_RETRY, Schedule, Shortage, Writing, describe, lacks_room, survey_pause};
use crate::audit::{Event, Record};
use crate::kv::Kv;
use crate::node::Handle;
use crate::node::backup::Age;
use crate::storage::archive::Base;
use crate::storage::{SnapshotInfo, StorageError};
use crate::users::{Principal, Users};
use crate::wire::replica::gauge;

const MAX_RETRY: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Scheduled,
    Extra,
}

/// Changes when another volume or directory takes the place of the backup directory.
#[derive(PartialEq, Eq)]
struct MountedDirectory {
    device: u64,
    inode: u64,
    /// File systems reuse the two numbers.
    created: Option<Duration>,
}

impl MountedDirectory {
    fn of(path: &Path) -> Option<Self> {
        let metadata = path.metadata().ok()?;
        let created = metadata.created().ok();
        Some(Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            created: created.and_then(|time| time.duration_since(UNIX_EPOCH).ok()),
        })
    }
}

/// A delay that doubles each time it starts.
#[derive(Default)]
struct Backoff {
    started: Option<Instant>,
    delay: Duration,
}

impl Backoff {
    fn start(&mut self, max_delay: Duration) {
        self.started = Some(Instant::now());
        self.delay = self.delay.saturating_mul(2).max(MIN_RETRY).min(max_delay);
    }

    fn is_over(&self) -> bool {
        self.started.is_none_or(|started| started.elapsed() >= self.delay)
    }
}

/// A backup that this process has written.
struct Written {
    path: PathBuf,
    at: Instant,
}

pub(super) struct Scheduler {
    schedule: Schedule,
    node: Arc<Handle<Kv>>,
    link: Arc<Mutex<Link>>,
    started: Instant,
    directory: Option<MountedDirectory>,
    series: Option<Series>,
    catalog: Catalog,
    inspected: Inspected,
    last_scheduled: Option<Written>,
    last_extra: Option<Written>,
    /// The age of the newest scheduled backup in this directory. It outlasts the files, so that
    /// another program may move them away without causing further scheduled backups.
    scheduled_age: Option<Age>,
    /// See [`gauge::EARLIER_BACKUPS`]. `None` until this directory was searched.
    earlier: Option<u64>,
    retry: Backoff,
    /// Limits the work if another program keeps removing the backups that replace lost ones.
    replacement: Backoff,
    next_extra: Instant,
}

impl Scheduler {
    pub fn new(schedule: Schedule, node: Arc<Handle<Kv>>, link: Arc<Mutex<Link>>) -> Self {
        Self {
            schedule,
            node,
            link,
            started: Instant::now(),
            directory: None,
            series: None,
            catalog: Catalog::default(),
            inspected: Inspected::default(),
            last_scheduled: None,
            last_extra: None,
            scheduled_age: None,
            earlier: None,
            retry: Backoff::default(),
            replacement: Backoff::default(),
            next_extra: Instant::now(),
        }
    }

    pub fn run(mut self, stopped: &Receiver<()>) {
        loop {
            let series = self.schedule.series(&self.node).transpose();
            let wait = series.map_or(MIN_RETRY, |series| self.step(series));
            if stopped.recv_timeout(wait) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    }

    /// Returns how long to wait before the next step.
    fn step(&mut self, series: Result<Series, String>) -> Duration {
        if series.as_ref().ok() != self.series.as_ref() {
            // The files so far are no longer this node's, and the schedule begins again.
            self.series = series.clone().ok();
            self.catalog = Catalog::default();
            self.directory = None;
        }

        self.set_damaged_aside();
        let started = Instant::now();
        let surveyed = series.and_then(|series| self.survey(&series).map(|()| series));
        let pause = survey_pause(started.elapsed());

        if !self.retry.is_over() {
            return pause;
        }
        match surveyed.and_then(|series| self.back_up_if_due(&series)) {
            Ok(()) => self.retry = Backoff::default(),
            Err(_) if self.node.is_stopping() => {}
            Err(error) => {
                self.retry.start(MAX_RETRY.min(self.schedule.interval));
                self.node.update_backup_status(|status| status.failures += 1);
                let wait = self.retry.delay;
                log::error!("the scheduled backup failed: {error}. Next attempt in {wait:?}");
            }
        }

        let left = self.scheduled_age.and_then(|age| self.schedule.interval.checked_sub(age.now()));
        left.map_or(pause, |left| left.min(pause))
    }

    /// Renames damaged backups, so that neither thread nor a restore counts on them.
    fn set_damaged_aside(&mut self) {
        let files = self.catalog.backups.iter().rev().map(|backup| backup.path.clone());
        self.inspected.refresh(files, |path| {
            let verified = Base::open(path).ok()?.verify();
            match &verified {
                Ok(()) => {}
                Err(StorageError::Damaged { problem, .. }) => {
                    log::error!("{} is damaged: {problem}. Check that disk", path.display());
                    if let Err(error) = std::fs::rename(path, path.with_extension("damaged")) {
                        log::error!("{}", failure("rename", path, &error));
                    }
                }
                Err(error) => log::warn!("a backup could not be verified: {error}"),
            }
            Some(verified.is_ok())
        });
    }

    /// Reads the directory, and reports what it holds.
    fn survey(&mut self, series: &Series) -> Result<(), String> {
        let rejected = std::mem::take(&mut self.catalog.rejected);
        let had_backups = !self.catalog.backups.is_empty();
        let listed = self.catalog.refresh(series, self.node.now_ms());
        for why in self.catalog.rejected.iter().filter(|why| !rejected.contains(why)) {
            log::warn!("a file does not count as a backup: {why}");
        }

        let directory = MountedDirectory::of(series.directory());
        if directory != self.directory {
            self.directory = directory;
            self.scheduled_age = None;
            self.earlier = None;
            self.retry = Backoff::default();
            self.replacement = Backoff::default();
            // What a crash has left may take the room of the next backup, which reports errors.
            let _ = series.delete_unfinished();
        }

        let age = self.age();
        if self.catalog.scheduled().next().is_some() {
            self.scheduled_age = age;
        }
        let is_empty = self.catalog.backups.is_empty();
        if had_backups && is_empty {
            log::warn!("{} no longer has a backup of this node", series.directory().display());
        }
        self.node.update_backup_status(|status| {
            status.age = age;
            status.are_lost = is_empty && (had_backups || status.are_lost);
        });

        listed?;
        if self.earlier != Some(0) {
            self.look_for_earlier(series)?;
        }
        Ok(())
    }

    /// The age of the newest scheduled backup that exists, or else of the newest extra one. `None`
    /// also if that backup is dated in the future, so that its age is unknown.
    fn age(&self) -> Option<Age> {
        let backups = &self.catalog.backups;
        let newest = self.catalog.scheduled().next_back().or(backups.last())?;
        let own = if newest.is_scheduled { &self.last_scheduled } else { &self.last_extra };
        if let Some(own) = own
            && backups.iter().any(|backup| backup.path == own.path)
        {
            return Some(Age::of(own.at.elapsed()));
        }
        let by_name = Duration::from_millis(self.node.now_ms().checked_sub(newest.time_ms)?);
        Some(Age::of(by_name.max(self.started.elapsed())))
    }

    fn back_up_if_due(&mut self, series: &Series) -> Result<(), String> {
        let interval = self.schedule.interval;
        let is_old = |age: Option<Age>| age.is_none_or(|age| age.now() >= interval);
        let is_missing = is_old(self.age());
        let is_due = is_old(self.scheduled_age);
        let is_wanted = self.link.lock().wants_backup;

        if is_due && self.last_scheduled.as_ref().is_none_or(|last| last.at.elapsed() >= interval) {
            self.back_up(series, Kind::Scheduled)?;
            self.replacement = Backoff::default();
        } else if (is_due || is_missing) && self.replacement.is_over() {
            self.back_up(series, if is_due { Kind::Scheduled } else { Kind::Extra })?;
            self.replacement.start(interval);
        } else if is_wanted && Instant::now() >= self.next_extra {
            let started = Instant::now();
            self.back_up(series, Kind::Extra)?;
            // Extra backups take at most half of the time. A longer pause would stall the archive.
            self.next_extra = Instant::now() + MIN_RETRY.max(started.elapsed());
        } else {
            self.link.lock().shortage = None;
        }
        Ok(())
    }

    /// Writes a backup, and deletes those that it makes obsolete.
    fn back_up(&mut self, series: &Series, kind: Kind) -> Result<(), String> {
        self.schedule.check_links()?;
        series.prepare()?;

        let target = match kind {
            Kind::Scheduled => series.clone(),
            Kind::Extra => series.of_archive(),
        };
        target.create_directory()?;
        let path = target.path(self.node.now_ms());
        let written = Some(Written { path: path.clone(), at: Instant::now() });

        let previous = self.last_scheduled.as_ref().map_or(self.started, |last| last.at);
        let retention = Retention {
            keep: self.schedule.keep,
            interval: self.schedule.interval,
            waited: previous.elapsed(),
        };

        self.link.lock().writing = Some(Writing {
            path: path.clone(),
            index: self.node.durable_commit().map_or(0, |commit| commit.index),
        });
        let result = self.write(&path).and_then(|()| {
            self.inspected.note_intact(&path);
            match kind {
                Kind::Scheduled => self.last_scheduled = written,
                Kind::Extra => self.last_extra = written,
            }
            self.survey(series)
        });

        if result.is_ok()
            && let Some(new) = self.catalog.backups.iter().find(|backup| backup.path == path)
        {
            delete_all(self.catalog.obsolete(new, retention));
        }
        self.link.lock().writing = None;
        result
    }

    /// Writes the file, and tells the archiver if it does not fit.
    fn write(&self, path: &Path) -> Result<(), String> {
        let written = self.node.back_up(path);
        let is_full = written.as_ref().is_err_and(lacks_room);
        // Neither the last backup nor the store's usage tells how well this one compresses.
        let measured = is_full.then(|| self.node.measure_backup()).flatten();
        if is_full && self.schedule.archive_bytes == 0 {
            // There is no archiver to make room.
            delete_all(self.catalog.extra());
        }

        let mut link = self.link.lock();
        let since = link.shortage.map_or_else(Instant::now, |shortage| shortage.since);
        link.shortage = is_full.then(|| Shortage { since, last: Instant::now() });
        link.measured_backup = measured;
        link.wants_backup &= written.is_err();
        drop(link);

        self.audit(path, &written.map_err(describe)?);
        Ok(())
    }

    /// Nodes without their volumes still found a new cluster if they [see no
    /// backup](super::earlier) of their own. Only the backups of the lost one then show that data
    /// is missing.
    fn look_for_earlier(&mut self, series: &Series) -> Result<(), String> {
        let status = self.node.status();
        let is_restored = status.gauge(gauge::ORIGIN) > Some(0) || status.fork_offset() > 0;
        let count = if is_restored {
            0
        } else {
            series.count_earlier(&status.cluster, self.founded_ms())?
        };

        if self.earlier.replace(count).is_none() && count > 0 {
            let directory = self.schedule.directory.display();
            log::warn!(
                "this cluster started empty, but {directory} has backups of an earlier one with \
                 its name. If that is not intended, see kvcli doctor"
            );
        }
        self.node.update_backup_status(|status| status.earlier = count);
        Ok(())
    }

    /// The latest Unix time at which the cluster can have been founded. Cluster time omits outages,
    /// and this node may have joined later, so each gives only a bound.
    fn founded_ms(&self) -> u64 {
        let identity = self.schedule.data.join("identity").metadata();
        let created = identity.and_then(|metadata| metadata.modified()).ok();
        let created = created.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let by_log = self.node.now_ms().saturating_sub(self.node.cluster_ms());
        created.map_or(by_log, |created| by_log.min(created.as_millis() as u64))
    }

    fn audit(&self, file: &Path, info: &SnapshotInfo) {
        let offset = self.node.status().gauge(gauge::INDEX_OFFSET).unwrap_or(0);
        Record::new(Event::Backup, Principal::Node, &Users::default())
            .with("action", "scheduled")
            .with("file", file.display())
            .with("bytes", info.bytes)
            .with("revision", info.meta.last.index + offset)
            .with("index", info.meta.last.index)
            .write();
    }
}

/// One file that cannot be deleted must not make the others pile up.
fn delete_all<'a>(backups: impl IntoIterator<Item = &'a Backup>) {
    for backup in backups {
        if let Err(error) = delete(&backup.path) {
            log::warn!("an old backup was not deleted: {error}");
        }
    }
}
