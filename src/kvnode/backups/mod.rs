//! Scheduled backups and the log archive: their options, and what their two threads share.
//!
//! | file | job |
//! | --- | --- |
//! | `series` | the names of a node's files |
//! | `owner` | whether those names need the node's address |
//! | `lineage` | which files belong to one history |
//! | `later` | what a restore or a recovery would leave out |
//! | `catalog` | which backups exist, and which are obsolete |
//! | `earlier` | whether an empty node may found a cluster |
//! | `inspected` | which files were read since they last changed |
//! | `scheduler` | the `backup` thread |
//! | `archiver` | the `archive` thread |
//! | `space` | how much of the volume the archive may use |
//!
//! Each thread reads the directory about once a second, and reports only what it finds there. A
//! scheduled backup is deleted only after a new one is verified.

mod archiver;
mod catalog;
mod earlier;
mod inspected;
pub(super) mod later;
mod lineage;
mod owner;
mod scheduler;
mod series;
mod space;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use parking_lot::Mutex;
use rustix::fs::{Access, access};

use super::args::{bytes, seconds};
use crate::kv::Kv;
use crate::node::backup::{ArchiveStatus, BackupError};
use crate::node::{Config, Handle};
use crate::raft::Index;
use crate::storage::StorageError;
use crate::util::input::quote;
use crate::wire::replica::gauge;
use archiver::Archiver;
pub(super) use lineage::Lineage;
use owner::{Naming, Owner};
use scheduler::Scheduler;
use series::{Series, failure};

const DEFAULT_INTERVAL_SECONDS: u64 = 86_400;
const DEFAULT_KEEP: u32 = 7;
const DEFAULT_ARCHIVE_BYTES: usize = 10 << 30;
/// A smaller size has probably lost its unit.
const MIN_ARCHIVE_BYTES: usize = 1 << 20;

/// The first delay after a failure.
const MIN_RETRY: Duration = Duration::from_secs(1);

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

        let directory = absolute(directory);
        let data = absolute(data);
        check_outside(&directory, &data)?;
        Ok(Some(Schedule {
            directory,
            data,
            interval: Duration::from_secs(self.backup_interval),
            keep: self.backup_keep as usize,
            archive_bytes: self.backup_archive_size as u64,
            address: None,
            naming: Arc::default(),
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
    /// The node's address, if its settings have one.
    address: Option<String>,
    naming: Arc<Mutex<Naming>>,
}

impl Schedule {
    /// For `--check-config`. Only a warning, because the node serves without its backups.
    pub fn warn_if_unusable(&self) {
        if let Err(error) = self.check_links() {
            log::warn!("backups would fail: {}", quote::for_process(&error.to_string()));
        }
        let parent = self.directory.parent().filter(|_| !self.directory.exists());
        // With the dot, the check also fails for a file.
        let checked = parent.unwrap_or(&self.directory).join(".");
        if let Err(error) = access(checked, Access::WRITE_OK) {
            let directory = quote::for_process(&self.directory.to_string_lossy());
            log::warn!("backups would fail: cannot write to {directory}: {error}");
        }
    }

    /// Fails if a symbolic link leads into the data directory.
    fn check_links(&self) -> Result<(), String> {
        check_outside(&resolved(&self.directory), &resolved(&self.data))
    }

    /// The series of this node's backups; `None` until the node belongs to a cluster.
    fn series(&self, node: &Handle<Kv>) -> Result<Option<Series>, String> {
        let status = node.status();
        let Some(lineage) = status.gauge(gauge::LINEAGE).filter(|lineage| *lineage != 0) else {
            return Ok(None);
        };
        let plain = Series::new(&self.directory, &status.cluster, status.id, lineage);

        let id = status.id;
        let recorded = node.with_raft(|raft| {
            raft.configuration().configuration.contact(id).map(|own| own.address.clone())
        });
        // A node that is joining has no recorded address yet.
        let Some(address) = self.address.as_ref().or(recorded.as_ref()) else {
            return Ok(None);
        };
        let owner = Owner { id, address, recorded: recorded.as_ref().unwrap_or(address) };
        self.naming.lock().choose(plain, &owner).map(Some)
    }

    pub fn start(mut self, node: Arc<Handle<Kv>>, config: &Config) -> io::Result<BackupThread> {
        let is_wildcard =
            |address: SocketAddr| address.ip().is_unspecified() || address.port() == 0;
        let listed = config.members.get(&config.id).or(config.listen.as_ref());
        let address = config.address.as_ref().or(listed);
        self.address = address.filter(|address| !address.parse().is_ok_and(is_wildcard)).cloned();

        let (stop, stopped) = bounded(0);
        let (running, ended) = bounded(0);

        // Before the directory is touched, so that the alerts also fire if that hangs.
        node.update_backup_status(|status| {
            status.interval_ms = u64::try_from(self.interval.as_millis()).unwrap_or(u64::MAX);
            status.archive = (self.archive_bytes > 0).then(|| ArchiveStatus::empty(Instant::now()));
        });

        let link = Arc::new(Mutex::new(Link::default()));
        if self.archive_bytes > 0 {
            node.serve_archive(|data| Some(super::lineages::Lineages::of_node(data)?.archive));
            let archiver = Archiver::new(self.clone(), node.clone(), link.clone());
            let stopped = stopped.clone();
            let running = running.clone();
            thread::Builder::new().name("archive".into()).spawn(move || {
                archiver.run(&stopped);
                drop(running);
            })?;
        }

        thread::Builder::new().name("backup".into()).spawn(move || {
            Scheduler::new(self, node, link).run(&stopped);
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
    /// Stops the backup and archive threads, and waits for them up to [`STOP_TIMEOUT`]. Call once
    /// the node has stopped, which cancels a backup in progress.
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

/// What the two threads tell each other.
#[derive(Clone, Default)]
struct Link {
    /// Whether the archiver asks for an extra backup. The scheduler sets the other fields.
    wants_backup: bool,
    writing: Option<Writing>,
    shortage: Option<Shortage>,
    /// The size of the last backup, if it did not fit.
    measured_backup: Option<u64>,
}

/// A backup in progress.
#[derive(Clone, PartialEq, Eq)]
struct Writing {
    path: PathBuf,
    /// The backup reaches at least this entry.
    index: Index,
}

/// The first and the last time that a backup which is still due has failed for lack of space.
#[derive(Clone, Copy)]
struct Shortage {
    since: Instant,
    last: Instant,
}

/// The pause after reading the directory has taken this long. A large one is read less often.
fn survey_pause(took: Duration) -> Duration {
    (20 * took).clamp(Duration::from_secs(1), Duration::from_secs(10))
}

fn lacks_room(error: &BackupError) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error, BackupError::Storage(StorageError::Io { source, .. })
        if matches!(source.kind(), StorageFull | QuotaExceeded))
}

/// Replaces the advice of a storage error, which is about a data directory.
fn describe(error: BackupError) -> String {
    match error {
        BackupError::Storage(StorageError::Io { path, operation, source }) => {
            failure(operation, &path, &source)
        }
        BackupError::Storage(StorageError::Damaged { path, problem, .. }) => {
            let path = path.display();
            format!("{path} failed its verification: {problem}. Check that disk")
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests;
