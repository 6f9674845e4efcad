//! The `archive` thread: copies committed entries from the log on disk to the
//! [log archive](crate::storage::archive), carries out the [plan](super::space) for its space, and
//! reports what the files can restore.
//!
//! The node never waits for entries to be archived, so a slow backup directory cannot stop writes.
//! If the node compacts entries that are not archived yet, the archive has a gap. A replay cannot
//! cross a gap, so the archiver then requests an extra backup.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError};
use parking_lot::Mutex;

use super::catalog::{Backup, Catalog};
use super::inspected::Inspected;
use super::lineage::{Lineage, count_other_archives};
use super::series::{Series, delete, written_bytes};
use super::space::{self, MIN_FILE_BYTES, NextBackup, Plan, Volume};
use super::{Link, MIN_RETRY, Schedule, Writing, describe, lacks_room, survey_pause};
use crate::kv::Kv;
use crate::node::Handle;
use crate::node::backup::{ArchiveStatus, BackupError};
use crate::raft::{Entry, EntryId, Index};
use crate::storage::archive::{self, Archive, ArchiveWriter, Span, merged, shared_disk};
use crate::storage::{OldEntries, StorageError};

/// Far shorter than the time in which a node can write and compact 64 MiB of log.
const POLL: Duration = Duration::from_millis(100);
/// Entries are written when they have half this weight, or have waited this long. A sync for every
/// poll would delay the log's own syncs on a shared disk.
const FRAME_BYTES: u64 = 2 << 20;
const MAX_DELAY: Duration = Duration::from_secs(1);
/// A frame may need a file header and the rest of a block.
const FRAME_OVERHEAD: u64 = 8 << 10;
/// How often the archives of other nodes are read while this one has a gap.
const OTHERS_INTERVAL: Duration = Duration::from_secs(10);
/// From this duration on, a shortage of space counts as lasting.
const LASTING: Duration = Duration::from_secs(5);

pub(super) struct Archiver {
    schedule: Schedule,
    node: Arc<Handle<Kv>>,
    link: Arc<Mutex<Link>>,
    log: OldEntries,
    catalog: Catalog,
    inspected: Inspected,
    /// The last entry that the node had committed when the archive was last up to date, and when.
    reached: Index,
    reached_at: Instant,
    /// The last entry that was deleted for lack of space.
    dropped: Index,
    /// Since when the plan would delete more in a lasting shortage.
    short_since: Option<Instant>,
    /// Whether a write that should have fitted has failed. The free space does not show a user's
    /// disk quota, so the volume then counts as full until something is deleted or written.
    is_full: bool,
    /// The last failure of a backup that `is_full` accounts for.
    seen_failure: Option<Instant>,
}

/// The archive while its files are as the writer has left them.
struct Open {
    series: Series,
    writer: ArchiveWriter,
    /// The last entry that the files had when they were opened, until the node has committed it.
    unconfirmed: Option<Entry>,
    /// Whether the node's history is known to lack that entry.
    is_foreign: bool,
    /// Consecutive entries that wait for their frame, and their weight.
    pending: Vec<Entry>,
    pending_bytes: u64,
    /// These two are from the last plan.
    frame_bytes: u64,
    wants_compaction: bool,
    next_survey: Instant,
    /// The backup in progress and the number of other nodes, as of the last survey.
    writing: Option<Writing>,
    other_nodes: u64,
    /// The entries in the archives of all nodes, if this node's has a gap, and when they were read.
    others: Vec<Span>,
    others_read: Option<Instant>,
}

enum Progress {
    UpToDate,
    /// Entries wait for their frame or for a backup, or the node has no cluster yet.
    Waiting,
    NoRoom,
    Foreign,
}

fn failed(error: StorageError) -> String {
    describe(error.into())
}

impl Archiver {
    pub fn new(schedule: Schedule, node: Arc<Handle<Kv>>, link: Arc<Mutex<Link>>) -> Self {
        Self {
            schedule,
            log: node.log_reader(),
            node,
            link,
            catalog: Catalog::default(),
            inspected: Inspected::default(),
            reached: 0,
            reached_at: Instant::now(),
            dropped: 0,
            short_since: None,
            is_full: false,
            seen_failure: None,
        }
    }

    /// After the stop, it still archives what the node has committed.
    pub fn run(mut self, stopped: &Receiver<()>) {
        let mut open = None;
        let mut is_failing = false;
        let mut is_last = false;
        loop {
            let result = self.step(&mut open, is_last);
            match &result {
                Ok(Progress::UpToDate) if is_failing => log::info!("the log is archived again"),
                Ok(Progress::NoRoom) if !is_failing => log::error!(
                    "the log is not archived: {} has no room for it. Free some space, or turn the \
                     archive off with --backup-archive-size 0",
                    self.schedule.directory.display()
                ),
                Ok(Progress::Foreign) if !is_failing => log::error!(
                    "the log is not archived: {} has entries that this cluster did not commit. A \
                     cluster that starts from copied data directories needs another --backup-dir",
                    self.schedule.directory.display()
                ),
                Err(error) if !is_failing => log::error!("the log is not archived: {error}"),
                _ => {}
            }

            if !matches!(result, Ok(Progress::Waiting)) {
                is_failing = !matches!(result, Ok(Progress::UpToDate));
            }
            self.report(open.as_ref());

            if is_last {
                return;
            }
            let wait = if result.is_ok() { POLL } else { MIN_RETRY };
            is_last = stopped.recv_timeout(wait) != Err(RecvTimeoutError::Timeout);
        }
    }

    /// An error closes the archive, so the next step finds out from the files what it holds.
    fn step(&mut self, slot: &mut Option<Open>, is_last: bool) -> Result<Progress, String> {
        let mut open = match slot.take() {
            Some(open) => open,
            None => match self.schedule.series(&self.node)? {
                Some(series) => self.open(series)?,
                None => {
                    self.reached_at = Instant::now();
                    return Ok(Progress::Waiting);
                }
            },
        };
        let progress = self.catch_up(&mut open, is_last)?;
        *slot = Some(open);
        Ok(progress)
    }

    fn open(&self, series: Series) -> Result<Open, String> {
        self.link.lock().wants_backup = false;
        self.schedule.check_links()?;
        let own = series.of_archive();
        series.create_directory()?;
        own.create_directory()?;

        let writer = shared_disk(own.directory()).and_then(ArchiveWriter::open);
        if let Err(error) = archive::note_location(&self.schedule.data, own.directory()) {
            log::debug!("cannot record where the log archive is: {error}");
        }
        let writer = writer.map_err(failed)?;
        let newest = writer.spans().last();
        Ok(Open {
            series,
            unconfirmed: newest.and_then(|span| writer.read_last(&span).ok()?),
            is_foreign: false,
            writer,
            pending: Vec::new(),
            pending_bytes: 0,
            frame_bytes: MIN_FILE_BYTES,
            wants_compaction: false,
            next_survey: Instant::now(),
            writing: None,
            other_nodes: 0,
            others: Vec::new(),
            others_read: None,
        })
    }

    /// Archives the entries that are committed by now, a frame at a time.
    fn catch_up(&mut self, open: &mut Open, is_last: bool) -> Result<Progress, String> {
        let started = Instant::now();
        let last = self.node.durable_commit().unwrap_or(EntryId::ZERO);
        let is_due = is_last || self.reached_at.elapsed() >= MAX_DELAY;
        loop {
            let link = self.link.lock().clone();
            if is_last || Instant::now() >= open.next_survey || link.writing != open.writing {
                self.survey(open)?;
                open.writing.clone_from(&link.writing);
            }

            if let Some(progress) = self.confirm_history(open, last)? {
                self.make_room(open, &link)?;
                return Ok(progress);
            }

            let has_more = self.read(open, last)?;
            let plan = self.make_room(open, &link)?;
            if !has_more && !is_due {
                return Ok(Progress::Waiting);
            }
            if !open.pending.is_empty() && !plan.may_append {
                let awaits_backup = plan.wants_backup || link.writing.is_some();
                return Ok(if awaits_backup { Progress::Waiting } else { Progress::NoRoom });
            }

            self.append(open, plan.file_bytes)?;
            if !has_more {
                self.reached = self.reached.max(last.index);
                self.reached_at = started;
                return Ok(Progress::UpToDate);
            }
            self.report(Some(open));
        }
    }

    /// Returns why the archive cannot be continued, if so. A copy of a data directory has the same
    /// lineage, but commits other entries, and a replay of both histories would give wrong data.
    fn confirm_history(
        &mut self,
        open: &mut Open,
        last: EntryId,
    ) -> Result<Option<Progress>, String> {
        if let Some(end) = open.unconfirmed.as_ref().filter(|_| !open.is_foreign) {
            if last.index >= end.id.index {
                let own = self.log.read_committed(end.id.index, last, 1)?;
                let own = own.first().filter(|entry| entry.id.index == end.id.index);
                open.is_foreign =
                    own.is_some_and(|entry| entry.id != end.id || entry.time_ms != end.time_ms);
                open.unconfirmed = None;
            } else {
                let status = self.node.status();
                let has_all = status.leader == Some(status.id) && status.term == last.term;
                open.is_foreign = has_all || last.term > end.id.term;
                if !open.is_foreign {
                    // Without a leader, there are no writes that the archive could lack.
                    return Ok(status.leader.map(|_| Progress::Waiting));
                }
            }
        }
        Ok(open.is_foreign.then_some(Progress::Foreign))
    }

    /// Reads entries up to `last` into the next frame. Returns true if the frame can take no more.
    fn read(&mut self, open: &mut Open, last: EntryId) -> Result<bool, String> {
        while open.pending_bytes < open.frame_bytes / 2 {
            let written = open.writer.last().max(self.dropped);
            let last_read = open.pending.last().map_or(written, |entry| entry.id.index);
            if last_read >= last.index {
                return Ok(false);
            }

            let room = (open.frame_bytes - open.pending_bytes) as usize;
            let entries = self.log.read_committed(last_read + 1, last, room)?;
            let Some(first) = entries.first().map(|entry| entry.id.index) else {
                return Ok(false);
            };
            if first > last_read + 1 && last_read > 0 {
                if !open.pending.is_empty() {
                    break;
                }
                log::warn!(
                    "the log archive lacks the entries {} to {}, which this node's log no longer \
                     has",
                    last_read + 1,
                    first - 1
                );
            }

            open.pending_bytes += entries.iter().map(Entry::weight).sum::<usize>() as u64;
            open.pending.extend(entries);
        }
        Ok(true)
    }

    fn append(&mut self, open: &mut Open, file_bytes: u64) -> Result<(), String> {
        let entries = std::mem::take(&mut open.pending);
        open.pending_bytes = 0;
        let result = open.writer.append(&entries, file_bytes).map_err(BackupError::from);
        self.is_full = result.as_ref().is_err_and(lacks_room);
        result.map_err(describe)
    }

    /// Reads the directory, which others may have changed or replaced, and deletes the log before
    /// the oldest backup.
    fn survey(&mut self, open: &mut Open) -> Result<(), String> {
        let started = Instant::now();
        let series = self.schedule.series(&self.node)?.unwrap_or_else(|| open.series.clone());
        if series != open.series || !open.writer.is_unchanged() {
            *open = self.open(series)?;
        }

        let newest = self.catalog.backups.last().cloned();
        self.catalog.refresh(&open.series, self.node.now_ms())?;
        let own = open.series.of_archive();
        open.other_nodes = count_other_archives(own.directory()) as u64;
        open.next_survey = Instant::now() + survey_pause(started.elapsed());

        if self.catalog.backups.last() != newest.as_ref() {
            // Otherwise a quiet cluster would keep deleted data in one file forever.
            open.writer.complete_file().map_err(failed)?;
        }
        if let Some(oldest) = self.catalog.backups.first().filter(|_| !self.catalog.is_partial) {
            // The backup's own last entry stays, for the time of the earliest point.
            open.writer.delete_before(oldest.index).map_err(failed)?;
        }

        self.inspected.refresh(open.writer.complete_files(), |path| {
            let last = open.writer.read_last(&archive::span_of(path)?).ok()?;
            if last.is_none() {
                log::error!("{} is damaged. Check that disk", path.display());
            }
            Some(last.is_some())
        });

        // The other archives are known only by their names, and may have the same damage.
        if merged(open.writer.spans()).len() <= 1 || self.inspected.damaged().next().is_some() {
            open.others.clear();
        } else if open.others_read.is_none_or(|at| at.elapsed() >= OTHERS_INTERVAL) {
            let (_, lineage) = Lineage::with_archive(own.directory()).unwrap_or_default();
            open.others = Archive::open(&[], lineage.disks()).spans();
            open.others_read = Some(Instant::now());
        }
        Ok(())
    }

    /// A damaged file stays, so that a restore reports it instead of ending early.
    fn intact_spans(&self, open: &Open) -> impl Iterator<Item = Span> {
        let damaged: HashSet<Span> =
            self.inspected.damaged().filter_map(archive::span_of).collect();
        open.writer.spans().filter(move |span| !damaged.contains(span))
    }

    /// Whether a replay of `runs` leads from this backup to the last entry that was archived.
    fn leads_to_end(&self, backup: &Backup, runs: &[Span], open: &Open) -> bool {
        let last_archived = open.writer.last().max(self.reached);
        let covers = |run: &Span| *run.start() <= backup.index + 1 && *run.end() >= last_archived;
        backup.index >= last_archived || runs.iter().any(covers)
    }

    /// The bytes of the log files and the extra backups.
    fn held_bytes(&self, open: &Open) -> u64 {
        open.writer.bytes_after(0) + self.catalog.extra().map(|backup| backup.bytes).sum::<u64>()
    }

    fn measure(&self, open: &Open, link: &Link) -> Volume {
        let runs = merged(self.intact_spans(open));
        let newest = self.catalog.backups.last();
        let base = newest.filter(|backup| self.leads_to_end(backup, &runs, open));

        // Without a base, the backup in progress becomes one if the log after it is kept.
        let from =
            base.map(|base| base.index).or(link.writing.as_ref().map(|writing| writing.index));
        let current = from.map_or(0, |index| open.writer.bytes_after(index.saturating_sub(1)))
            + base.filter(|base| !base.is_scheduled).map_or(0, |base| base.bytes);

        let free = open.writer.free_bytes().unwrap_or(u64::MAX).min(u64::MAX / 2);
        let backup = link.measured_backup.or(newest.map(|newest| newest.bytes)).unwrap_or(0);
        let written = link.writing.as_ref().map_or(0, |writing| written_bytes(&writing.path));

        Volume {
            free,
            reserve: self.node.reserve_beside(open.series.directory()),
            other_nodes: open.other_nodes,
            backup: backup.saturating_sub(written),
            next_backup: match link.shortage {
                Some(shortage) if shortage.last - shortage.since >= LASTING => NextBackup::Blocked,
                None if link.writing.is_none() => NextBackup::NotDue,
                _ => NextBackup::Due,
            },
            limit: self.schedule.archive_bytes,
            log: open.writer.bytes_after(0),
            tail: base.map_or(0, |base| open.writer.bytes_after(base.index)),
            current,
            history: self.held_bytes(open) - current,
            pending: open.pending_bytes + FRAME_OVERHEAD * u64::from(open.pending_bytes > 0),
            has_gap: newest.is_some() && base.is_none(),
        }
    }

    /// Deletes what the plan says, and passes on its request for a backup.
    fn make_room(&mut self, open: &mut Open, link: &Link) -> Result<Plan, String> {
        let mut volume = self.measure(open, link);
        let plan = space::plan(volume);

        let failure = link.shortage.map(|shortage| shortage.last);
        if std::mem::replace(&mut self.seen_failure, failure) < failure {
            self.is_full |= volume.reserve == 0 && volume.free >= volume.backup;
        }
        if self.is_full {
            volume.free = 0;
            volume.reserve = 0;
        }

        let deletion = space::plan(volume);
        // A backup in progress frees the space of an older one when it ends.
        let is_short = deletion.delete_if_lasting > deletion.delete && link.writing.is_none();
        self.short_since = is_short.then(|| self.short_since.unwrap_or_else(Instant::now));
        let bytes = match self.short_since.take_if(|since| since.elapsed() >= LASTING) {
            Some(_) => deletion.delete_if_lasting,
            None => deletion.delete,
        };

        let kept = volume.current + volume.history - bytes.max(plan.delete);
        let log = volume.log.saturating_sub(plan.excess_log);
        while open.writer.bytes_after(0) > log {
            self.delete_oldest_log(open)?;
        }
        while self.held_bytes(open) > kept {
            self.delete_oldest(open)?;
            self.is_full = false;
        }

        self.link.lock().wants_backup = plan.wants_backup && !open.is_foreign;
        open.frame_bytes = plan.file_bytes.min(FRAME_BYTES);
        open.wants_compaction = plan.wants_compaction;
        Ok(plan)
    }

    /// Deletes the log file or the extra backup that ends first.
    fn delete_oldest(&mut self, open: &mut Open) -> Result<(), String> {
        let log_end = open.writer.spans().next().map_or(Index::MAX, |span| *span.end());
        let is_older = |backup: &Backup| !backup.is_scheduled && backup.index <= log_end;
        match self.catalog.backups.iter().position(is_older) {
            Some(position) => delete(&self.catalog.backups.remove(position).path),
            None => self.delete_oldest_log(open),
        }
    }

    fn delete_oldest_log(&mut self, open: &mut Open) -> Result<(), String> {
        let last = open.writer.spans().next().map_or(0, |span| *span.end());
        open.writer.delete_before(last + 1).map_err(failed)?;
        let newest = self.catalog.scheduled().next_back();
        if newest.is_some_and(|backup| (self.dropped..last).contains(&backup.index)) {
            log::warn!(
                "the log archive no longer reaches back to the newest scheduled backup. Raise \
                 --backup-archive-size, make room on its disk, or shorten --backup-interval"
            );
        }
        self.dropped = self.dropped.max(last);
        Ok(())
    }

    /// An archive that is closed after an error promises nothing.
    fn report(&self, open: Option<&Open>) {
        let status = open.map_or(ArchiveStatus::empty(self.reached_at), |open| self.status(open));
        self.node.update_backup_status(|backups| backups.archive = Some(status));
    }

    /// Another node's archive in the same directory fills a gap.
    fn status(&self, open: &Open) -> ArchiveStatus {
        let start = open.writer.spans().next().map_or(Index::MAX, |span| *span.start());
        let mut runs = merged(self.intact_spans(open).chain(open.others.iter().cloned()));
        runs.retain(|run| *run.end() >= start && *run.start() <= open.writer.last());

        let backups = &self.catalog.backups;
        let oldest = backups.iter().find(|backup| self.leads_to_end(backup, &runs, open));
        let oldest = oldest.filter(|_| !open.is_foreign);
        let lacks_log = |backup: &Backup| backup.index < self.dropped.min(start - 1);
        let is_trimmed = self.catalog.scheduled().next_back().is_some_and(lacks_log);
        let unfinished = open.writing.as_ref().map_or(0, |writing| written_bytes(&writing.path));
        let holds_space = self.held_bytes(open) + unfinished > 0;

        ArchiveStatus {
            window_ms: oldest.map_or(0, |backup| self.window_ms(backup)),
            reached_at: self.reached_at,
            reported_at: Instant::now(),
            gaps: runs.len().saturating_sub(1) as u64 + u64::from(is_trimmed),
            is_trimmed,
            is_shortened: self.catalog.scheduled().any(lacks_log),
            needs_backup: oldest.is_none() && !backups.is_empty(),
            bytes: open.writer.bytes_after(0),
            wants_compaction: open.wants_compaction,
            can_free_space: holds_space && self.node.reserve_beside(open.series.directory()) > 0,
        }
    }

    /// The time from this backup to the end of the archive, and at least 1. Cluster time never runs
    /// ahead of real time, so a wrong clock cannot lengthen the result.
    fn window_ms(&self, oldest: &Backup) -> u64 {
        let by_log = self.node.cluster_ms().saturating_sub(oldest.cluster_ms);
        let by_name = self.node.now_ms().checked_sub(oldest.time_ms);
        let lag_ms = self.reached_at.elapsed().as_millis() as u64;
        by_name.map_or(by_log, |age_ms| age_ms.min(by_log)).saturating_sub(lag_ms).max(1)
    }
}

#[cfg(test)]
mod tests;
