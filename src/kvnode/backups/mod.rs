//! Scheduled backups: the options, and the `backup` thread. [`archiver`] archives the log beside
//! them.
//!
//! The files are the only state. The schedule and the reported age follow from the newest one, so a
//! restart changes neither. Old files are deleted only after a new one is verified.

mod archiver;
mod series;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{io, thread};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded, never, select};
use rustix::fs::{Access, access};

use super::args::{bytes, seconds};
use crate::audit::{Event, Record};
use crate::kv::Kv;
use crate::node::Handle;
use crate::node::backup::{ArchiveStatus, BackupError};
use crate::raft::Index;
use crate::storage::{SnapshotInfo, StorageError};
use crate::users::{Principal, Users};
use crate::wire::replica::gauge;
use archiver::{Archiver, Backup, LASTING, Link};
pub(super) use series::Lineage;
use series::{Series, failure};

const DEFAULT_INTERVAL_SECONDS: u64 = 86_400;
const DEFAULT_KEEP: u32 = 7;
const DEFAULT_ARCHIVE_BYTES: usize = 10 << 30;
/// A smaller size has probably lost its unit.
const MIN_ARCHIVE_BYTES: usize = 1 << 20;

/// How many extra backups the archive keeps. One is written when no backup leads to the end of the
/// archived log. They are kept apart, so that repeated gaps cannot displace the scheduled backups.
const EXTRA_BACKUPS: usize = 2;
/// After an extra backup, the next one waits for this many times its duration.
const EXTRA_PAUSE: u32 = 10;

/// The delay after a failure doubles from the first to the second.
const MIN_RETRY: Duration = Duration::from_secs(1);
const MAX_RETRY: Duration = Duration::from_secs(300);

/// The longest wait between two readings of the wall clock, which may jump.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// How long a shutdown waits for the thread. A network file system can block it indefinitely.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(clap::Args)]
pub(super) struct BackupArgs {
    /// Write verified backups to this directory, such as /var/backups/raftkv. Nodes may share it.
    #[arg(long, env = "RAFTKV_BACKUP_DIR", value_name = "DIR")]
    backup_dir: Option<PathBuf>,
    /// Interval in seconds between two backups in --backup-dir.
    #[arg(long, env = "RAFTKV_BACKUP_INTERVAL", default_value_t = DEFAULT_INTERVAL_SECONDS,
          value_name = "SECONDS", value_parser = seconds)]
    backup_interval: u64,
    /// How many of its backups this node keeps in --backup-dir.
    #[arg(long, env = "RAFTKV_BACKUP_KEEP", default_value_t = DEFAULT_KEEP, value_name = "COUNT",
          value_parser = clap::value_parser!(u32).range(1..=10_000))]
    backup_keep: u32,
    /// The most space that this node's log archive takes in --backup-dir. With the archive, any
    /// moment since the oldest backup can be restored. 0 turns it off [default: 10GiB].
    #[arg(long, env = "RAFTKV_BACKUP_ARCHIVE_SIZE", default_value_t = DEFAULT_ARCHIVE_BYTES,
          hide_default_value = true, value_name = "BYTES", value_parser = bytes)]
    backup_archive_size: usize,
}

impl BackupArgs {
    /// Validates the options for a node with this data directory. `None` if backups are off.
    ///
    /// It does not access the backup directory: a hung mount must not keep the node from starting.
    pub fn schedule(&self, data: &Path) -> Result<Option<Schedule>, String> {
        let Some(directory) = &self.backup_dir else {
            if ![0, DEFAULT_ARCHIVE_BYTES].contains(&self.backup_archive_size) {
                return Err("--backup-archive-size needs --backup-dir".into());
            }
            if self.backup_interval == DEFAULT_INTERVAL_SECONDS && self.backup_keep == DEFAULT_KEEP
            {
                return Ok(None);
            }
            return Err("--backup-interval and --backup-keep need --backup-dir".into());
        };
        if self.backup_interval == 0 {
            let message = "--backup-interval must be at least 1s. To turn backups off, remove it \
                           and --backup-dir";
            return Err(message.into());
        }
        if (1..MIN_ARCHIVE_BYTES).contains(&self.backup_archive_size) {
            return Err("--backup-archive-size must be 0 or at least 1MiB: add a unit".into());
        }
        let (directory, data) = (absolute(directory), absolute(data));
        check_outside(&directory, &data)?;
        Ok(Some(Schedule {
            directory,
            data,
            interval: Duration::from_secs(self.backup_interval),
            keep: self.backup_keep as usize,
            archive_bytes: self.backup_archive_size as u64,
        }))
    }
}

fn check_outside(directory: &Path, data: &Path) -> Result<(), String> {
    match directory.strip_prefix(data) {
        Ok(rest) if !rest.starts_with("..") => Err(format!(
            "--backup-dir {} is inside the data directory, and would be lost with it. Choose \
             another directory, preferably on another disk",
            directory.display()
        )),
        _ => Ok(()),
    }
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.into())
}

/// Resolves the symbolic links in the part of an absolute path that exists.
fn resolved(path: &Path) -> PathBuf {
    let real = path.ancestors().find_map(|existing| {
        let rest = path.strip_prefix(existing).ok()?;
        Some(existing.canonicalize().ok()?.join(rest))
    });
    real.unwrap_or_else(|| path.into())
}

#[derive(Clone)]
pub(super) struct Schedule {
    directory: PathBuf,
    data: PathBuf,
    interval: Duration,
    keep: usize,
    /// 0 if the log is not archived.
    archive_bytes: u64,
}

impl Schedule {
    /// For `--check-config`. Only a warning, because the node serves without its backups.
    pub fn warn_if_unusable(&self) {
        if let Err(error) = self.check_links() {
            log::warn!("backups would fail: {error}");
        }
        let parent = self.directory.parent().filter(|_| !self.directory.exists());
        // With the dot, the check also fails for a file.
        let checked = parent.unwrap_or(&self.directory).join(".");
        if let Err(error) = access(checked, Access::WRITE_OK) {
            let directory = self.directory.display();
            log::warn!("backups would fail: cannot write to {directory}: {error}");
        }
    }

    /// Fails if a symbolic link leads into the data directory.
    fn check_links(&self) -> Result<(), String> {
        check_outside(&resolved(&self.directory), &resolved(&self.data))
    }

    /// `None` until the node belongs to a cluster.
    fn series(&self, node: &Handle<Kv>) -> Option<Series> {
        let status = node.status();
        let lineage = status.gauge(gauge::LINEAGE).filter(|it| *it != 0)?;
        Some(Series::new(
            &self.directory,
            &status.cluster,
            status.id,
            lineage,
        ))
    }

    pub fn start(self, node: Arc<Handle<Kv>>) -> io::Result<BackupThread> {
        let (stop, stopped) = bounded(0);
        let (running, ended) = bounded(0);
        // Before the directory is touched, so that the alerts also fire if that hangs.
        let until_ms = node.now_ms();
        node.update_backup_status(|status| {
            status.interval_ms = u64::try_from(self.interval.as_millis()).unwrap_or(u64::MAX);
            status.archive = (self.archive_bytes > 0).then(|| ArchiveStatus {
                until_ms,
                ..ArchiveStatus::default()
            });
        });
        let worker = Worker {
            schedule: self,
            node,
            newest_ms: None,
            earlier: 0,
            link: Arc::default(),
            requests: bounded(1),
            wanted: 0,
            next_extra: Instant::now(),
            full_since: None,
        };
        if worker.schedule.archive_bytes > 0 {
            let archiver = Archiver::new(&worker);
            let (stopped, running) = (stopped.clone(), running.clone());
            thread::Builder::new()
                .name("archive".into())
                .spawn(move || {
                    archiver.run(&stopped);
                    drop(running);
                })?;
        }
        thread::Builder::new()
            .name("backup".into())
            .spawn(move || {
                worker.run(&stopped);
                drop(running);
            })?;
        Ok(BackupThread { stop, ended })
    }
}

/// Neither channel carries messages: dropping its sender is the signal.
pub(super) struct BackupThread {
    stop: Sender<()>,
    ended: Receiver<()>,
}

impl BackupThread {
    /// Call once the node has stopped, which cancels a backup in progress.
    pub fn stop(self) {
        drop(self.stop);
        if self.ended.recv_timeout(STOP_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            log::warn!(
                "the backup directory is slow: it may have an unfinished backup, and lack the last \
                 entries"
            );
        }
    }
}

struct Worker {
    schedule: Schedule,
    node: Arc<Handle<Kv>>,
    /// The Unix time of the newest scheduled backup.
    newest_ms: Option<u64>,
    /// See [`gauge::EARLIER_BACKUPS`].
    earlier: u64,
    link: Arc<Link>,
    /// The archiver asks for a backup that reaches this index.
    requests: (Sender<Index>, Receiver<Index>),
    wanted: Index,
    next_extra: Instant,
    /// Since when backups fail for lack of space.
    full_since: Option<Instant>,
}

impl Worker {
    fn run(mut self, stopped: &Receiver<()>) {
        let mut retry = MIN_RETRY;
        loop {
            let wait = match self.back_up_if_due() {
                Ok(wait) => {
                    retry = MIN_RETRY;
                    wait.min(MAX_WAIT)
                }
                Err(_) if self.node.is_stopping() => return,
                Err(error) => {
                    let wait = retry.min(self.schedule.interval);
                    retry = (2 * retry).min(MAX_RETRY);
                    self.node
                        .update_backup_status(|status| status.failures += 1);
                    log::error!("the scheduled backup failed: {error}. Next attempt in {wait:?}");
                    wait
                }
            };
            // A request must not cut the delay after a failure short.
            let requests = Some(&self.requests.1).filter(|_| retry == MIN_RETRY);
            select! {
                recv(stopped) -> _ => return,
                recv(requests.unwrap_or(&never())) -> index => self.wanted = index.unwrap_or(0),
                default(wait) => {}
            }
        }
    }

    /// Returns how long to wait before the next call.
    fn back_up_if_due(&mut self) -> Result<Duration, String> {
        let Some(series) = self.schedule.series(&self.node) else {
            return Ok(MIN_RETRY);
        };
        let now_ms = self.node.now_ms();
        if self.newest_ms.is_none() || self.earlier > 0 {
            self.look_for_earlier(&series)?;
        }
        // The directory is not read again while the newest backup is known, so that another
        // program may move the files away.
        if self.newest_ms.is_none_or(|newest| newest > now_ms) {
            self.set_newest(series.list(now_ms)?.last().map(|(time, _)| *time));
            self.publish(&series);
        }
        let is_gone = |it: &Backup| !it.path_in(&series).exists();
        let known = self.link.backups.lock().clone();
        if self.schedule.archive_bytes > 0 && known.iter().any(is_gone) {
            self.publish(&series);
        }
        let age = (self.newest_ms).map(|newest| Duration::from_millis(now_ms - newest));
        if let Some(age) = age.filter(|age| *age < self.schedule.interval) {
            return Ok(self
                .write_extra_if_wanted(&series)?
                .min(self.schedule.interval - age));
        }
        let time_ms = self.write(&series)?;
        self.set_newest(Some(time_ms));
        if let Err(error) = series.delete_oldest(self.schedule.keep, time_ms) {
            log::warn!("old backups were not deleted: {error}");
        }
        self.publish(&series);
        Ok(Duration::ZERO)
    }

    /// Returns how long to wait before the next call.
    fn write_extra_if_wanted(&mut self, series: &Series) -> Result<Duration, String> {
        let newest = self.link.backups.lock().last().map_or(0, |it| it.index);
        let started = Instant::now();
        if newest >= self.wanted {
            return Ok(MAX_WAIT);
        } else if started < self.next_extra {
            return Ok(self.next_extra - started);
        }
        let written = self.write(&series.of_archive());
        // Two backups within a second would have the same name.
        self.next_extra = Instant::now() + MIN_RETRY + EXTRA_PAUSE * started.elapsed();
        written?;
        // Once, even if another program removes the file.
        self.wanted = 0;
        self.publish(series);
        Ok(Duration::ZERO)
    }

    /// Returns the time in the backup's name.
    fn write(&mut self, series: &Series) -> Result<u64, String> {
        // File names have whole seconds.
        let time_ms = self.node.now_ms() / 1000 * 1000;
        self.schedule.check_links()?;
        series.prepare()?;
        let file = series.path(time_ms);
        let written = self.node.back_up(&file);
        let is_full = written.as_ref().is_err_and(lacks_room);
        self.full_since = is_full.then(|| self.full_since.unwrap_or_else(Instant::now));
        let lasts = self
            .full_since
            .is_some_and(|since| since.elapsed() >= LASTING);
        // Neither the last backup nor the store's usage tells how well this one compresses.
        let measured = lasts.then(|| self.node.measure_backup()).flatten();
        *self.link.failed_backup_bytes.lock() = measured;
        self.link
            .backup_lacks_room
            .store(measured.is_some(), Ordering::Relaxed);
        let info = written.map_err(describe)?;
        self.audit(&file, &info);
        Ok(time_ms)
    }

    /// Deletes the extra backups that are not needed, and tells the archiver which backups exist.
    fn publish(&self, series: &Series) {
        let (extra, now_ms) = (series.of_archive(), self.node.now_ms());
        let list = |series: &Series, is_scheduled| {
            let all = series.list(now_ms).unwrap_or_default().into_iter();
            Vec::from_iter(all.map(|(time, base)| Backup::of(time, &base.info, is_scheduled)))
        };
        let mut backups = list(series, true);
        let oldest = backups.first().map_or(0, |it| it.index);
        let needed = list(&extra, false)
            .into_iter()
            .filter(|it| it.index > oldest);
        let needed = Vec::from_iter(needed.rev().take(EXTRA_BACKUPS));
        if let Err(error) = extra.delete_oldest(needed.len(), now_ms) {
            log::warn!("old backups were not deleted: {error}");
        }
        backups.extend(needed);
        backups.sort_by_key(|it| it.index);
        *self.link.backups.lock() = backups;
    }

    /// Nodes whose volumes are not mounted found a new cluster, which looks healthy. Only the
    /// backups of the lost one show that data is missing.
    fn look_for_earlier(&mut self, series: &Series) -> Result<(), String> {
        let status = self.node.status();
        let is_restored = status.gauge(gauge::ORIGIN) > Some(0) || status.fork_offset() > 0;
        let count = if is_restored {
            0
        } else {
            series.count_earlier(&status.cluster)?
        };
        if std::mem::replace(&mut self.earlier, count) == 0 && count > 0 {
            let directory = self.schedule.directory.display();
            log::warn!(
                "this cluster started empty, but {directory} has backups of an earlier one with \
                 its name. If that is not intended, see kvcli doctor"
            );
        }
        self.node
            .update_backup_status(|status| status.earlier = count);
        Ok(())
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

    fn set_newest(&mut self, time_ms: Option<u64>) {
        self.newest_ms = time_ms;
        self.node
            .update_backup_status(|status| status.newest_ms = time_ms);
    }
}

fn lacks_room(error: &BackupError) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error, BackupError::Storage(StorageError::Io { source, .. })
        if matches!(source.kind(), StorageFull | QuotaExceeded))
}

/// Replaces the advice of a storage error, which is about a data directory.
fn describe(error: BackupError) -> String {
    match error {
        BackupError::Storage(StorageError::Io {
            path,
            operation,
            source,
        }) => failure(operation, &path, &source),
        BackupError::Storage(StorageError::Damaged { path, problem, .. }) => {
            let path = path.display();
            format!("{path} failed its verification: {problem}. Check that disk")
        }
        other => other.to_string(),
    }
}
