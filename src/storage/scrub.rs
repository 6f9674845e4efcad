//! Incrementally verifies the log and snapshots of a running node, without changing them.
//!
//! A running node rarely reads its files, so bit rot would otherwise show only when a file is
//! needed and can no longer be rewritten from memory.
//!
//! A [`Scrub`] runs concurrently with the log writer, and reads only durable records. A compacted
//! segment's file may be reused at any time. So a record counts as damaged only if a second read
//! that bypasses the page cache agrees, and the segment is still in the log afterwards.

use std::sync::Arc;

use crate::raft::EntryId;

use super::block::BLOCK;
use super::disk::{DataDir, NamedFile};
use super::error::{Damage, StorageError};
use super::log::files::LogFiles;
use super::log::segment::{self, SegmentHeader};
use super::log::{Checked, check_records, replay};
use super::snapshot::{SnapshotReader, Snapshots};
use super::voter::owner::DirOwner;
use crate::storage::resize_zeroed;

/// How many bytes of a segment are read at a time, if no record is longer.
const CHUNK: u64 = 64 << 10;

/// What a step of a [`Scrub`] has found.
#[derive(Debug)]
pub enum Scrubbed {
    /// This many bytes were verified.
    Whole(u64),
    /// All of the log and all snapshots have been read. The next step begins again.
    All,
    /// Damage was found. The next step skips it.
    Damaged(DamagedPart, StorageError),
    /// A file cannot be read. The next step skips it.
    Unread(StorageError),
}

/// What is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamagedPart {
    /// The segment of the log that has this number.
    Segment(u64),
    /// The snapshot that ends with this entry.
    Snapshot(EntryId),
}

/// Reads the log and the snapshots of a data directory, and verifies them.
pub struct Scrub {
    dir: DataDir,
    owner: DirOwner,
    log: Arc<LogFiles>,
    snapshots: Snapshots,
    at: Cursor,
    buffer: Vec<u8>,
}

/// How far a pass has come.
enum Cursor {
    /// Next is the first segment with at least this number.
    BeforeSegment(u64),
    InSegment(OpenSegment),
    /// Next is the first snapshot after this entry.
    AfterSnapshot(EntryId),
    InSnapshot(EntryId, Box<SnapshotReader>),
}

struct OpenSegment {
    file: NamedFile,
    header: SegmentHeader,
    /// Up to here the segment has been verified, in bytes from the start of the file.
    at: u64,
    /// The sequence number of the record there.
    sequence: u64,
}

impl Scrub {
    pub(super) fn new(
        dir: &DataDir,
        owner: &DirOwner,
        log: Arc<LogFiles>,
        snapshots: Snapshots,
    ) -> Self {
        Self {
            dir: dir.clone(),
            owner: owner.clone(),
            log,
            snapshots,
            at: Cursor::BeforeSegment(0),
            buffer: Vec::new(),
        }
    }

    /// How many bytes a whole pass would read now.
    pub fn bytes(&self) -> u64 {
        let snapshots = self.snapshots.list();
        self.log.bytes() + snapshots.iter().map(|info| info.bytes).sum::<u64>()
    }

    /// Whether the segment is still a part of the log.
    pub fn is_in_log(&self, number: u64) -> bool {
        self.log.end(number).is_some()
    }

    /// Makes the writer roll over from this segment, so that snapshots can replace it.
    pub fn give_up(&self, number: u64) {
        self.log.give_up(number);
    }

    /// Reads and verifies about 64 KiB more: one piece of a snapshot, or some records; at least one
    /// record, however long it is.
    pub fn step(&mut self) -> Scrubbed {
        let at = std::mem::replace(&mut self.at, Cursor::BeforeSegment(0));
        match at {
            Cursor::BeforeSegment(from) => match self.log.next(from) {
                Some(number) => self.open_segment(number),
                None => {
                    self.at = Cursor::AfterSnapshot(EntryId::ZERO);
                    Scrubbed::Whole(0)
                }
            },
            Cursor::InSegment(open) => self.read_segment(open),
            Cursor::AfterSnapshot(last) => self.open_snapshot(last),
            Cursor::InSnapshot(last, reader) => self.read_snapshot(last, reader),
        }
    }

    fn open_segment(&mut self, number: u64) -> Scrubbed {
        let opened = self.dir.open(&segment::name(number)).and_then(|file| {
            file.forget(0, BLOCK as u64);
            self.buffer.resize(BLOCK, 0);
            file.read(&mut self.buffer, 0)?;
            let header = replay::read_header(&file, &self.buffer, number, &self.owner)?;
            Ok((file, header))
        });
        match opened {
            Ok((file, header)) => {
                self.at = Cursor::InSegment(OpenSegment {
                    at: BLOCK as u64,
                    sequence: header.first_sequence,
                    file,
                    header,
                });
                Scrubbed::Whole(BLOCK as u64)
            }
            Err(error) => self.bad_segment(number, error),
        }
    }

    /// Judges an error in a segment, and continues with the next one.
    fn bad_segment(&mut self, number: u64, error: StorageError) -> Scrubbed {
        self.at = Cursor::BeforeSegment(number + 1);
        match error {
            // It was cut off the log, and its file may have been removed or overwritten.
            _ if self.log.end(number).is_none() => Scrubbed::Whole(0),
            StorageError::Io { .. } if !is_missing(&error) => Scrubbed::Unread(error),
            _ => Scrubbed::Damaged(DamagedPart::Segment(number), error.while_running()),
        }
    }

    fn read_segment(&mut self, mut open: OpenSegment) -> Scrubbed {
        let number = open.header.number;
        let remaining = match self.log.end(number) {
            Some(end) if open.at < end => end - open.at,
            _ => {
                self.at = Cursor::BeforeSegment(number + 1);
                return Scrubbed::Whole(0);
            }
        };

        let mut checked = self.read_records(&open, remaining);
        // A single read may return wrong bytes, so damage counts only if it is found twice.
        if matches!(checked, Err(StorageError::Damaged { .. })) {
            checked = self.read_records(&open, remaining);
        }

        match checked {
            Ok((bytes, records)) => {
                open.at += bytes;
                open.sequence += records;
                self.at = Cursor::InSegment(open);
                Scrubbed::Whole(bytes)
            }
            Err(error) => self.bad_segment(number, error),
        }
    }

    /// Reads some records of the `remaining` bytes that follow. Returns how many bytes and records
    /// are intact.
    fn read_records(
        &mut self,
        open: &OpenSegment,
        remaining: u64,
    ) -> Result<(u64, u64), StorageError> {
        let mut len = remaining.min(CHUNK);
        loop {
            // Evict before reading, to reach the disk, and after, to leave the cache to other
            // files.
            open.file.forget(open.at, len);
            resize_zeroed(&mut self.buffer, len as usize);
            open.file.read(&mut self.buffer, open.at)?;
            open.file.forget(open.at, len);

            let damaged = |damage: Damage| {
                let offset = open.at as usize + damage.offset;
                replay::damaged_in(&open.file)(Damage { offset, ..damage })
            };
            let marks = open.header.marks;
            let checked = check_records(&self.buffer, remaining, open.sequence, marks);
            match checked.map_err(damaged)? {
                Checked::TooShort { needed } => len = needed,
                Checked::Intact { records, bytes } => return Ok((bytes, records)),
            }
        }
    }

    fn open_snapshot(&mut self, after: EntryId) -> Scrubbed {
        let list = self.snapshots.list();
        let next = list.iter().find(|info| info.meta.last > after);
        let Some(last) = next.map(|info| info.meta.last) else {
            self.at = Cursor::BeforeSegment(0);
            return Scrubbed::All;
        };

        match self.snapshots.open(last) {
            Ok(reader) => {
                self.at = Cursor::InSnapshot(last, Box::new(reader));
                Scrubbed::Whole(2 * BLOCK as u64)
            }
            Err(error) => self.bad_snapshot(last, error),
        }
    }

    fn read_snapshot(&mut self, last: EntryId, mut reader: Box<SnapshotReader>) -> Scrubbed {
        // A snapshot that has gone out of use is not held open, so that the disk gets its space.
        if !self.is_kept(last) {
            self.at = Cursor::AfterSnapshot(last);
            return Scrubbed::Whole(0);
        }

        match reader.verify_next() {
            Ok(Some(bytes)) => {
                self.at = Cursor::InSnapshot(last, reader);
                Scrubbed::Whole(bytes)
            }
            Ok(None) => {
                self.at = Cursor::AfterSnapshot(last);
                Scrubbed::Whole(0)
            }
            Err(error) => self.bad_snapshot(last, error),
        }
    }

    fn bad_snapshot(&mut self, last: EntryId, error: StorageError) -> Scrubbed {
        self.at = Cursor::AfterSnapshot(last);
        match error {
            _ if !self.is_kept(last) => Scrubbed::Whole(0),
            StorageError::Io { .. } => Scrubbed::Unread(error),
            _ => Scrubbed::Damaged(DamagedPart::Snapshot(last), error.while_running()),
        }
    }

    fn is_kept(&self, last: EntryId) -> bool {
        let list = self.snapshots.list();
        list.iter().any(|info| info.meta.last == last)
    }
}

/// Whether a file ends before bytes that were durable in it, or is not there at all.
fn is_missing(error: &StorageError) -> bool {
    use std::io::ErrorKind::{NotFound, UnexpectedEof};
    let StorageError::Io { source, .. } = error else {
        return false;
    };
    matches!(source.kind(), NotFound | UnexpectedEof)
}
