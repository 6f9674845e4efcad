//! The `archive` thread: copies committed entries from the log on disk to the
//! [log archive](crate::storage::archive), and keeps that within its bounds.
//!
//! The node never waits for the archiver, so a slow backup directory cannot stop writes. If the
//! node compacts entries that are not archived yet, the archive has a gap. A replay cannot cross a
//! gap, so the archiver then requests an extra backup from which later entries can be replayed.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender};
use parking_lot::Mutex;

use super::series::{Lineage, Series};
use super::{MIN_RETRY, Schedule, Worker, describe};
use crate::kv::Kv;
use crate::node::Handle;
use crate::node::backup::ArchiveStatus;
use crate::raft::{Entry, EntryId, Index};
use crate::storage::archive::{self, Archive, ArchiveWriter, Span, merged, shared_disk};
use crate::storage::{OldEntries, SnapshotInfo, StorageError};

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
    /// The size of the backup that keeps failing for lack of space. The archive must not take the
    /// room again that it has made for it.
    pub failed_backup_bytes: Mutex<Option<u64>>,
    /// Set after each backup that fails for lack of space, once that is [lasting](LASTING).
    pub backup_lacks_room: AtomicBool,
}

/// The bytes that are free on the archive's disk, and those that others need there.
#[derive(Clone, Copy)]
struct Space {
    free: u64,
    /// The estimated size of the next backup.
    backup: u64,
    /// The node's reserve if its data directory is on the same disk.
    reserve: u64,
}

impl Space {
    /// Below this much free space the archiver pauses, or the next backup would fail: a backup
    /// stops before it leaves the node less than 1.5 reserves.
    fn least(self) -> u64 {
        self.backup + self.reserve * 3 / 2
    }

    /// Below this much free space, the archiver deletes old log and requests no extra backup. Three
    /// nodes may share the directory and write their backups at once, which would otherwise fail.
    fn comfortable(self) -> u64 {
        3 * self.backup + 2 * self.reserve
    }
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
    has_spare_room: bool,
    /// Since when the free space is not [comfortable](Space::comfortable).
    tight_since: Option<Instant>,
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
            has_spare_room: false,
            tight_since: None,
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
        let made = self.make_room(open);
        self.survey(open).map_err(failed)?;
        made?;
        let file_bytes = MAX_FILE_BYTES.min(self.schedule.archive_bytes / 8);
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

    /// Keeps the archive within its size, and fails if the pending entries would take the room of
    /// the next backup or of the node.
    fn make_room(&mut self, open: &mut Open) -> Result<(), String> {
        let space = self.space(open);
        let (held, more) = (open.writer.bytes_after(0), open.pending_bytes as u64);
        let excess = (held + more).saturating_sub(self.schedule.archive_bytes);
        self.delete_oldest(open, excess, Index::MAX)
            .map_err(failed)?;
        self.give_way(open, space).map_err(failed)?;
        self.has_spare_room = space.free >= space.comfortable();
        if space.free < space.least() + more {
            return Err(format!(
                "{} has {} bytes free, and new entries, the next backup and the node need about \
                 {}. Make room, or turn the archive off with --backup-archive-size 0",
                open.series.directory().display(),
                space.free,
                space.least() + more
            ));
        }
        Ok(())
    }

    fn space(&self, open: &Open) -> Space {
        let last = open.backups.last().map_or(0, |it| it.bytes);
        Space {
            free: open.writer.free_bytes().unwrap_or(u64::MAX / 2),
            backup: self.link.failed_backup_bytes.lock().unwrap_or(last),
            reserve: self.node.reserve_beside(open.series.directory()),
        }
    }

    /// Frees space during a lasting shortage. A brief shortage deletes nothing, because the node
    /// may have compacted the same entries, and could not archive them again.
    fn give_way(&mut self, open: &mut Open, space: Space) -> Result<(), StorageError> {
        let lasts = |since: &mut Option<Instant>, is_short: bool| {
            *since = is_short.then(|| since.unwrap_or_else(Instant::now));
            since.is_some_and(|since| since.elapsed() >= LASTING)
        };
        let is_tight = lasts(&mut self.tight_since, space.free < space.comfortable());
        let is_node_short = lasts(&mut self.short_since, space.free < space.reserve * 3 / 2);
        let extra = Vec::from_iter(open.backups.iter().filter(|it| !it.is_scheduled).copied());
        let own = open.writer.bytes_after(0) + extra.iter().map(|it| it.bytes).sum::<u64>();
        let has_failed = self.link.backup_lacks_room.swap(false, Ordering::Relaxed);
        let mut lacking = if is_node_short {
            2 * space.reserve - space.free
        } else if has_failed && space.free + own >= space.least() {
            // The free space does not show a user's disk quota, so each failure frees something.
            space.least().saturating_sub(space.free).max(1)
        } else if is_tight {
            // The entries after the newest backup stay, or no later entry could be restored.
            let newest = open.backups.last().map_or(0, |it| it.index);
            return self.delete_oldest(open, space.comfortable() - space.free, newest);
        } else {
            return Ok(());
        };
        for it in extra {
            let path = it.path_in(&open.series);
            if lacking > 0 && fs::remove_file(&path).is_ok() {
                log::warn!("{} was deleted for lack of space", path.display());
                self.link.backups.lock().retain(|other| *other != it);
                lacking = lacking.saturating_sub(it.bytes);
            }
        }
        open.writer.complete_file()?;
        self.delete_oldest(open, lacking, Index::MAX)
    }

    /// Deletes files of at least `bytes` together, of those that end before the entry `kept`.
    fn delete_oldest(
        &mut self,
        open: &mut Open,
        bytes: u64,
        kept: Index,
    ) -> Result<(), StorageError> {
        let mut freed = 0;
        let deleted = open.writer.delete_while(|span, size| {
            freed += size;
            freed - size < bytes && *span.end() < kept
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
        let Some(newest) = open.backups.last().filter(|_| self.has_spare_room) else {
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

#[cfg(test)]
mod tests;
