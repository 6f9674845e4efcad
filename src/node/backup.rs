//! Writes a backup from a running node's memory, for the scheduled backups of `kvnode`, and gives
//! its log archive the committed entries.
//!
//! It does not take a snapshot. That would need space in the data directory, and would discard the
//! log that point-in-time recovery reads.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use super::Handle;
use super::auth::confirmation::Stale;
use super::auth::confirmer::confirm;
use super::runtime::sync::{self, bounded};
use super::snapshot::pipe::pipe;
use super::snapshot::throttle::{Pace, Throttled};
use crate::machine::StateMachine;
use crate::net::ConfirmTimeout;
use crate::raft::{EntryId, Raft};
use crate::storage::{Identity, OldEntries, SnapshotInfo, StorageError, write_backup};
use crate::wire::replica::gauge;

/// How long a backup waits for a leader, and for the node to catch up with it.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// An archiver that has not reported for this long is probably blocked by its volume.
const ARCHIVER_TIMEOUT: Duration = Duration::from_secs(10);

/// A backup is compressed in pieces of this size.
const PIECE: usize = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error("{0}, so its data may be out of date")]
    Stale(#[from] Stale),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// What a node's status reports about its scheduled backups.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BackupStatus {
    pub interval_ms: u64,
    /// See [`gauge::BACKUP_AGE_MS`].
    pub age: Option<Age>,
    /// Whether the directory had backups of this node, and has none now.
    pub are_lost: bool,
    pub failures: u64,
    /// See [`gauge::EARLIER_BACKUPS`].
    pub earlier: u64,
    /// `None` if the log is not archived.
    pub archive: Option<ArchiveStatus>,
}

/// An age that grows with the monotonic clock, even if the thread that measured it hangs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Age {
    measured: Duration,
    at: Instant,
}

impl Age {
    pub fn of(measured: Duration) -> Self {
        Self { measured, at: Instant::now() }
    }

    pub fn now(self) -> Duration {
        self.measured + self.at.elapsed()
    }
}

/// What a node's status reports about its log archive.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArchiveStatus {
    /// See [`gauge::ARCHIVE_WINDOW_MS`].
    pub window_ms: u64,
    /// When the archive last held all entries that the node knew to be committed.
    pub reached_at: Instant,
    pub reported_at: Instant,
    pub gaps: u64,
    /// See [`gauge::ARCHIVE_TRIMMED`].
    pub is_trimmed: bool,
    /// See [`gauge::ARCHIVE_SHORTENED`].
    pub is_shortened: bool,
    /// Whether there are backups, but none leads to the end of the archive.
    pub needs_backup: bool,
    pub bytes: u64,
    /// Whether the archive has files on the data directory's disk, which it deletes for the node.
    pub can_free_space: bool,
    /// Whether the node's files on that disk leave too little room for the archive and a backup.
    pub wants_compaction: bool,
}

impl ArchiveStatus {
    pub fn empty(reached_at: Instant) -> Self {
        Self {
            window_ms: 0,
            reached_at,
            reported_at: Instant::now(),
            gaps: 0,
            is_trimmed: false,
            is_shortened: false,
            needs_backup: false,
            bytes: 0,
            can_free_space: false,
            wants_compaction: false,
        }
    }
}

impl BackupStatus {
    /// The archive's status, unless its thread hangs and so will free no space.
    pub fn responsive_archive(self) -> Option<ArchiveStatus> {
        self.archive.filter(|archive| archive.reported_at.elapsed() < ARCHIVER_TIMEOUT)
    }

    pub(super) fn gauges(self) -> Vec<(&'static str, u64)> {
        let mut gauges = vec![
            (gauge::BACKUP_INTERVAL_MS, self.interval_ms),
            (gauge::BACKUP_FAILURES, self.failures),
        ];
        gauges.extend((self.earlier > 0).then_some((gauge::EARLIER_BACKUPS, self.earlier)));
        gauges.extend(self.age.map(|age| (gauge::BACKUP_AGE_MS, age.now().as_millis() as u64)));
        if self.are_lost || self.archive.is_some_and(|archive| archive.needs_backup) {
            gauges.push((gauge::BACKUP_NEEDED, 1));
        }

        if let Some(archive) = self.archive {
            let lag_ms = archive.reached_at.elapsed().as_millis() as u64;
            gauges.extend(archive.is_trimmed.then_some((gauge::ARCHIVE_TRIMMED, 1)));
            gauges.extend(archive.is_shortened.then_some((gauge::ARCHIVE_SHORTENED, 1)));
            gauges.extend([
                (gauge::ARCHIVE_WINDOW_MS, archive.window_ms),
                (gauge::ARCHIVE_LAG_MS, lag_ms),
                (gauge::ARCHIVE_GAPS, archive.gaps),
                (gauge::ARCHIVE_BYTES, archive.bytes),
            ]);
        }
        gauges
    }
}

impl<S: StateMachine> Handle<S> {
    /// Writes and verifies a backup with every write that was acknowledged before this call. A
    /// failure leaves no file. The calling thread keeps a low priority afterwards.
    pub(crate) fn back_up(&self, file: &Path) -> Result<SnapshotInfo, BackupError> {
        let shared = &*self.shared;
        sync::lower_priority();
        self.confirm_current()?;

        let is_on_data_disk = file.parent().and_then(device) == device(&shared.config.data);
        let members = |index| shared.with_raft(|raft| raft.configuration_at(index).cloned());
        let copy = shared.execution.copy(members).ok_or(Stale::Lagging)?;
        let identity = Identity {
            cluster: shared.config.cluster.clone(),
            node: shared.config.id,
            machine: shared.identity.clone(),
        };

        let check_may_continue = || {
            if shared.is_stopping() {
                Err(io::Error::other(Stale::Stopping))
            } else if is_on_data_disk && self.is_near_disk_reserve() {
                Err(io::Error::new(
                    io::ErrorKind::StorageFull,
                    "the data directory is on the same disk, and needs the remaining space",
                ))
            } else {
                Ok(())
            }
        };

        let resident = shared.replica().resident();
        let has_yielded = AtomicBool::new(false);
        // The copy retains every value that is overwritten meanwhile, so the backup is not
        // throttled under heavy writes, and frees the copy before the sync and the verification.
        let pace = || {
            let replica = shared.replica();
            match Pace::under(replica.copy_pressure(resident)) {
                _ if shared.is_stopping() => Pace::GiveUp,
                pace if pace == Pace::GiveUp || replica.is_short_for_two_copies() => {
                    has_yielded.store(true, Ordering::Relaxed);
                    Pace::GiveUp
                }
                _ if replica.snapshot_is_late() => Pace::Hurry,
                pace => pace,
            }
        };

        let (input, output) = pipe(|| pace() == Pace::GiveUp);
        let meta = copy.meta;
        let state = copy.state;
        let encode = || {
            let mut input = Throttled::new(input, shared.clock(), || shared.activity(), |_| pace());
            let written = S::write_snapshot(&state, &mut input);
            drop(state);
            written.and_then(|()| input.into_inner().finish())
        };

        let write_state = |out: &mut dyn io::Write| {
            let is_whole =
                output.copy_to(|chunk| check_may_continue().and_then(|()| out.write_all(chunk)))?;
            check_may_continue()?;
            if is_whole {
                return Ok(());
            }

            let why = if has_yielded.load(Ordering::Relaxed) {
                "the node needs its remaining memory. If this repeats, lower the quota or \
                 use a faster directory"
            } else {
                "the state could not be encoded"
            };
            Err(io::Error::other(why))
        };

        Ok(thread::scope(|scope| {
            // If the thread cannot start, its input is dropped, which fails the backup.
            let _ = thread::Builder::new().name("backup".into()).spawn_scoped(scope, encode);
            write_backup(file, &identity, meta, write_state)
        })?)
    }

    /// About how many bytes a backup would take now. Encodes the whole state, and writes nothing.
    /// `None` if the node stops or needs its memory meanwhile.
    pub(crate) fn measure_backup(&self) -> Option<u64> {
        let shared = &*self.shared;
        let state = shared.execution.with_machine(S::snapshot);
        let must_end = || shared.is_stopping() || shared.replica().is_short_for_two_copies();
        let mut counter = io::BufWriter::with_capacity(PIECE, Counter(0, must_end));
        S::write_snapshot(&state, &mut counter).ok()?;
        let bytes = counter.into_inner().ok()?.0;
        // The margin covers the file's headers, and the growth of the state until the next attempt.
        Some(bytes + bytes / 16 + PIECE as u64)
    }

    /// Waits until this node has applied all that a quorum has committed by now.
    fn confirm_current(&self) -> Result<(), Stale> {
        let (sender, confirmed) = bounded(1);
        let timeout = ConfirmTimeout::AcrossElections(CONFIRM_TIMEOUT);
        confirm(&self.shared, timeout, move |result| {
            // Sending fails only if the receiver has given up.
            let _ = sender.try_send(result);
        });
        let result = confirmed.recv_timeout(2 * CONFIRM_TIMEOUT);
        result.unwrap_or(Err(Stale::NoAnswer))
    }

    /// At the reserve itself the node would refuse writes, so a backup stops well before it.
    fn is_near_disk_reserve(&self) -> bool {
        let files = &self.shared.files;
        let needed = files.reserve_bytes().saturating_mul(3) / 2;
        let free = files.snapshots.free_bytes();
        free.is_some_and(|free| free < needed)
    }

    /// What the node needs free if this directory is on the data directory's disk, and else 0.
    pub(crate) fn reserve_beside(&self, directory: &Path) -> u64 {
        let files = &self.shared.files;
        let is_on_data_disk = device(directory) == device(&self.shared.config.data);
        // A snapshot in progress has already taken its part of the reserve.
        let reserve = files.reserve_bytes().saturating_sub(files.snapshots.unfinished_bytes());
        reserve * u64::from(is_on_data_disk)
    }

    /// A reader of the log on disk.
    pub(crate) fn log_reader(&self) -> OldEntries {
        self.shared.files.old_entries.lock().another()
    }

    /// The last entry that [`log_reader`](Self::log_reader) can read as committed, if it is known.
    pub(crate) fn durable_commit(&self) -> Option<EntryId> {
        self.shared.with_raft(Raft::durable_commit)
    }

    pub(crate) fn update_backup_status(&self, update: impl FnOnce(&mut BackupStatus)) {
        update(self.shared.backup_status.lock().get_or_insert_default());
    }

    /// The cluster time, which no wall clock affects.
    pub(crate) fn cluster_ms(&self) -> u64 {
        self.shared.with_raft(Raft::time_ms)
    }

    /// The wall clock, in Unix milliseconds.
    pub(crate) fn now_ms(&self) -> u64 {
        self.shared.files.snapshots.now_ms()
    }
}

/// Counts the bytes of its input as a backup compresses them, until its function returns true.
struct Counter<F>(u64, F);

impl<F: Fn() -> bool> io::Write for Counter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.1() {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        let piece = &bytes[..bytes.len().min(PIECE)];
        self.0 += lz4_flex::block::compress(piece).len().min(piece.len()) as u64;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn device(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|metadata| metadata.dev())
}
