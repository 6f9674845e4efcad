//! The `archive` thread: copies committed entries from the log on disk to the
//! [log archive](crate::storage::archive), and keeps that within its bounds.
//!
//! The node never waits for this thread. If it compacts its log first, the archive has a gap, and
//! an extra backup makes the entries after the gap usable.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender};
use parking_lot::Mutex;

use super::series::{Lineage, Series};
use super::{MIN_ARCHIVE_BYTES, MIN_RETRY, Schedule, Worker, describe};
use crate::kv::Kv;
use crate::node::Handle;
use crate::node::backup::ArchiveStatus;
use crate::raft::{Entry, EntryId, Index};
use crate::storage::archive::{self, Archive, ArchiveWriter, Span, merged, shared_disk};
use crate::storage::{OldEntries, SnapshotInfo, StorageError};
use crate::wire::replica::gauge;

/// Far shorter than the time in which a node can write and compact 64 MiB of log.
const POLL: Duration = Duration::from_millis(100);
/// Entries are written when they have this weight, or have waited this long. A sync for every poll
/// would delay the log's own syncs on a shared disk.
const FRAME_BYTES: usize = 2 << 20;
const MAX_DELAY: Duration = Duration::from_secs(1);
/// A reader holds one file in memory.
const MAX_FILE_BYTES: u64 = 16 << 20;
/// How often the directories are read for changes by others.
const SURVEY_INTERVAL: Duration = Duration::from_secs(60);
/// The archive leaves room for this many backups, because the nodes may share a directory.
const SPARE_BACKUPS: u64 = 3;
/// How long a backup or the node must lack space before the archive shrinks.
pub(super) const LASTING: Duration = Duration::from_secs(7);

/// One of this node's backups.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Backup {
    /// Its last entry.
    pub index: Index,
    pub time_ms: u64,
    bytes: u64,
    /// False for an extra one.
    is_scheduled: bool,
}

impl Backup {
    pub fn path_in(&self, series: &Series) -> PathBuf {
        match self.is_scheduled {
            true => series.path(self.time_ms),
            false => series.of_archive().path(self.time_ms),
        }
    }

    pub fn of(time_ms: u64, info: &SnapshotInfo, is_scheduled: bool) -> Self {
        Self {
            index: info.meta.last.index,
            time_ms,
            bytes: info.bytes,
            is_scheduled,
        }
    }
}

/// What the `backup` thread tells the archiver.
#[derive(Default)]
pub(super) struct Link {
    /// Ascending by index. Empty until the directory was read, or if all were moved away.
    pub backups: Mutex<Vec<Backup>>,
    /// Set after each failure of a backup, once they have been [lasting](LASTING).
    pub are_backups_failing: AtomicBool,
}

pub(super) struct Archiver {
    schedule: Schedule,
    node: Arc<Handle<Kv>>,
    link: Arc<Link>,
    requests: Sender<Index>,
    log: OldEntries,
    status: ArchiveStatus,
    /// The last entry that was deleted for lack of space.
    dropped: Index,
    /// While the disk is short of space, the size that the archive had when that began.
    frozen_bytes: Option<u64>,
    /// Since when the data directory on the same disk is close to its reserve.
    short_since: Option<Instant>,
}

/// The archive while it can be written.
struct Open {
    series: Series,
    writer: ArchiveWriter,
    /// Consecutive entries that wait for their frame, and their weight.
    pending: Vec<Entry>,
    pending_bytes: usize,
    written: Instant,
    /// The backups as of the last check of the bounds.
    backups: Vec<Backup>,
    /// The entries in the archives of all nodes, if this node's has a gap, and when they were read.
    others: Vec<Span>,
    surveyed: Option<Instant>,
}

fn failed(error: StorageError) -> String {
    describe(error.into())
}

impl Archiver {
    pub fn new(worker: &Worker) -> Self {
        Self {
            schedule: worker.schedule.clone(),
            node: worker.node.clone(),
            link: worker.link.clone(),
            requests: worker.requests.0.clone(),
            log: worker.node.log_reader(),
            status: ArchiveStatus {
                until_ms: worker.node.now_ms(),
                ..ArchiveStatus::default()
            },
            dropped: 0,
            frozen_bytes: None,
            short_since: None,
        }
    }

    /// After the stop, it still archives what the node has committed.
    pub fn run(mut self, stopped: &Receiver<()>) {
        let (mut open, mut is_failing, mut is_last) = (None, false, false);
        loop {
            let result = self.step(&mut open, is_last);
            match &result {
                Err(error) if !is_failing => log::error!("the log is not archived: {error}"),
                Ok(true) if is_failing => log::info!("the log is archived again"),
                _ => {}
            }
            is_failing = result.as_ref().map_or(true, |wrote| is_failing && !wrote);
            self.report();
            let wait = if result.is_ok() { POLL } else { MIN_RETRY };
            if is_last {
                return;
            }
            is_last = stopped.recv_timeout(wait) != Err(RecvTimeoutError::Timeout);
        }
    }

    fn report(&self) {
        (self.node).update_backup_status(|status| status.archive = Some(self.status));
    }

    /// Archives the entries that are committed by now. Returns whether all of them are written. An
    /// error closes the archive, so the next step finds out from the files what it holds.
    fn step(&mut self, slot: &mut Option<Open>, is_last: bool) -> Result<bool, String> {
        let now_ms = self.node.now_ms();
        let mut open = match slot.take() {
            Some(open) => open,
            None => match self.schedule.series(&self.node) {
                Some(series) => self.open(series)?,
                None => {
                    self.status.until_ms = now_ms;
                    return Ok(false);
                }
            },
        };
        if let Some(last) = self.node.durable_commit() {
            while self.read(&mut open, last)? {}
        }
        let is_due = is_last || open.written.elapsed() >= MAX_DELAY;
        if is_due {
            self.write(&mut open)?;
            self.status.until_ms = now_ms;
        }
        *slot = Some(open);
        Ok(is_due)
    }

    fn open(&self, series: Series) -> Result<Open, String> {
        self.schedule.check_links()?;
        let own = series.of_archive();
        series.create_directory()?;
        own.create_directory()?;
        let writer = shared_disk(own.directory()).and_then(ArchiveWriter::open);
        if let Err(error) = archive::note_location(&self.schedule.data, own.directory()) {
            log::debug!("cannot record where the log archive is: {error}");
        }
        Ok(Open {
            series,
            writer: writer.map_err(failed)?,
            pending: Vec::new(),
            pending_bytes: 0,
            written: Instant::now(),
            backups: Vec::new(),
            others: Vec::new(),
            surveyed: None,
        })
    }

    /// Reads the next entries up to `last`, and writes a frame if it is full. Returns whether there
    /// were any.
    fn read(&mut self, open: &mut Open, last: EntryId) -> Result<bool, String> {
        let known = open
            .pending
            .last()
            .map_or(open.writer.last(), |it| it.id.index);
        let room = FRAME_BYTES - open.pending_bytes;
        let entries = self.log.read_committed(known + 1, last, room)?;
        let Some(first) = entries.first().map(|it| it.id.index) else {
            return Ok(false);
        };
        if first > known + 1 && known > 0 {
            self.write(open)?;
            log::warn!(
                "the log archive lacks the entries {} to {}, which this node's log no longer has",
                known + 1,
                first - 1
            );
        }
        open.pending_bytes += entries.iter().map(Entry::weight).sum::<usize>();
        open.pending.extend(entries);
        if open.pending_bytes >= FRAME_BYTES / 2 {
            self.write(open)?;
        }
        Ok(true)
    }

    /// Writes the pending entries, within the bounds.
    fn write(&mut self, open: &mut Open) -> Result<(), String> {
        self.follow_backups(open).map_err(failed)?;
        let size = self.make_room(open);
        self.survey(open).map_err(failed)?;
        let size = size?;
        let file_bytes = MAX_FILE_BYTES.min(size / 8);
        (open.writer.append(&open.pending, file_bytes)).map_err(failed)?;
        (open.pending, open.pending_bytes) = Default::default();
        open.written = Instant::now();
        self.request_backup(open);
        self.survey(open).map_err(failed)
    }

    /// Deletes the log before the oldest backup.
    fn follow_backups(&self, open: &mut Open) -> Result<(), StorageError> {
        let backups = self.link.backups.lock().clone();
        if backups != open.backups {
            // Otherwise a quiet cluster would keep deleted data in one file for ever.
            open.writer.complete_file()?;
            let oldest = backups.first().map_or(0, |it| it.index);
            // The backup's own last entry stays, for the time of the earliest point.
            open.writer.delete_while(|span, _| *span.end() < oldest)?;
            open.backups = backups;
        }
        Ok(())
    }

    /// Deletes the oldest files until the pending entries fit. Returns the size that is in force.
    ///
    /// The archive stops growing while there is still room for the next backups and for the data
    /// directory, which matter more.
    fn make_room(&mut self, open: &mut Open) -> Result<u64, String> {
        let directory = open.series.directory();
        let backup = open.backups.last().map_or(0, |it| it.bytes);
        let reserve = self.node.reserve_beside(directory);
        let used = self.node.status().gauge(gauge::USED_BYTES).unwrap_or(0);
        let spare = (SPARE_BACKUPS * backup).max(used) + 2 * reserve;
        let (held, more) = (open.writer.bytes_after(0), open.pending_bytes as u64);
        let free = open.writer.free_bytes().unwrap_or(u64::MAX);
        let given = self.give_way(open, free, spare).min(held);
        let frozen = self
            .frozen_bytes
            .filter(|_| given == 0)
            .unwrap_or(held - given);
        self.frozen_bytes = (free < spare + more).then_some(frozen.max(MIN_ARCHIVE_BYTES as u64));
        let size = (self.schedule.archive_bytes).min(self.frozen_bytes.unwrap_or(u64::MAX));
        let can_write = free >= backup + reserve * 3 / 2 + more;
        let excess = if can_write {
            (held + more).saturating_sub(size)
        } else {
            0
        };
        if given > 0 {
            open.writer.complete_file().map_err(failed)?;
        }
        self.delete_oldest(open, excess.max(given))
            .map_err(failed)?;
        can_write.then_some(size).ok_or_else(|| {
            format!(
                "{} has {free} bytes free, and the next backups and the node need {spare}. Make \
                 room, or turn the archive off with --backup-archive-size 0",
                open.series.directory().display()
            )
        })
    }

    /// Returns how many bytes of log must go for a backup or for the node, and deletes the extra
    /// backups before that. Only a lasting shortage counts, because the log cannot be had again.
    fn give_way(&mut self, open: &Open, free: u64, spare: u64) -> u64 {
        let backup = open.backups.last().map_or(0, |it| it.bytes);
        let reserve = self.node.reserve_beside(open.series.directory());
        let is_node_short = free < reserve * 3 / 2;
        let since = self.short_since.unwrap_or_else(Instant::now);
        self.short_since = is_node_short.then_some(since);
        let extra = || open.backups.iter().filter(|it| !it.is_scheduled);
        let own = open.writer.bytes_after(0) + extra().map(|it| it.bytes).sum::<u64>();
        let has_failed = self.link.are_backups_failing.swap(false, Ordering::Relaxed);
        let needed = if is_node_short && since.elapsed() >= LASTING {
            2 * reserve
        } else if has_failed && free.saturating_add(own) >= backup + reserve * 3 / 2 {
            spare
        } else {
            0
        };
        let mut lacking = needed.saturating_sub(free);
        for it in extra() {
            if lacking > 0 && fs::remove_file(it.path_in(&open.series)).is_ok() {
                lacking = lacking.saturating_sub(it.bytes);
            }
        }
        lacking
    }

    fn delete_oldest(&mut self, open: &mut Open, excess: u64) -> Result<(), StorageError> {
        let mut freed = 0;
        let deleted = open.writer.delete_while(|_, bytes| {
            freed += bytes;
            freed - bytes < excess
        });
        if let Some(last) = deleted? {
            let newest = open.backups.iter().rfind(|it| it.is_scheduled);
            if newest.is_some_and(|it| (self.dropped..last).contains(&it.index)) {
                log::warn!(
                    "the log archive no longer reaches back to the newest scheduled backup. Raise \
                     --backup-archive-size, make room on its disk, or shorten --backup-interval"
                );
            }
            self.dropped = last;
        }
        Ok(())
    }

    /// Asks for a backup if none leads to the end of the log, or the size will soon cut that path.
    fn request_backup(&self, open: &Open) {
        // On a disk that is short of space, an extra backup would take the room of a scheduled one.
        let Some(newest) = open.backups.last().filter(|_| self.frozen_bytes.is_none()) else {
            return;
        };
        let run = merged(open.writer.spans()).pop();
        let needed = run.map_or(self.dropped, |run| run.start() - 1);
        let is_long = open.writer.bytes_after(newest.index) > self.schedule.archive_bytes / 2;
        if is_long || newest.index < needed {
            // If the channel is full, the next write asks again.
            let _ = self.requests.try_send(needed.max(newest.index + 1));
        }
    }

    /// Updates the window and the gaps. Another node's archive in the same directory fills a gap.
    fn survey(&mut self, open: &mut Open) -> Result<(), StorageError> {
        let is_due = (open.surveyed).is_none_or(|at| at.elapsed() >= SURVEY_INTERVAL);
        if is_due {
            open.writer.refresh()?;
        }
        let own = merged(open.writer.spans());
        if is_due || own.len() > 1 && open.others.is_empty() {
            open.others = if own.len() > 1 {
                all_spans(&open.series)
            } else {
                Vec::new()
            };
            open.surveyed = Some(Instant::now());
        }
        let ends = own.first().zip(own.last());
        let (start, end) = ends.map_or((0, 0), |(first, last)| (*first.start(), *last.end()));
        let mut runs = merged(own.iter().chain(&open.others).cloned());
        runs.retain(|run| *run.end() >= start && *run.start() <= end);
        let leads_to_end =
            |it: &&Backup| runs.last().is_some_and(|run| it.index + 1 >= *run.start());
        let scheduled = open.backups.iter().rfind(|it| it.is_scheduled);
        let is_cut = scheduled
            .is_some_and(|it| it.index < self.dropped && (start == 0 || it.index + 1 < start));
        self.status.since_ms = open.backups.iter().find(leads_to_end).map(|it| it.time_ms);
        self.status.gaps = runs.len().saturating_sub(1) as u64 + u64::from(is_cut);
        self.status.bytes = open.writer.bytes_after(0);
        Ok(())
    }
}

/// The entries in the archives of all nodes of this cluster that use the directory.
fn all_spans(series: &Series) -> Vec<Span> {
    let number = Lineage::of_archive(series.of_archive().directory());
    let lineage = number.and_then(|it| Lineage::all_in(series.directory()).remove(&it));
    Archive::open(&[], lineage.unwrap_or_default().disks()).spans()
}
