//! Reads entries that are not in memory, for a replay, a follower that is behind or the archive.
//!
//! This runs concurrently with the log writer, and reads only durable records. A segment may be
//! removed and its file reused at any time. Checksums and salts then make the read fail.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::files::LogFiles;
use super::record::RecordHeader;
use super::replay;
use super::segment::{self, SegmentHeader};
use crate::raft::{Entry, EntryId, Index, LogRead, NodeId};
use crate::storage::block::BLOCK;
use crate::storage::disk::{DataDir, NamedFile};
use crate::storage::error::{StorageError, at};
use crate::storage::voter::owner::DirOwner;

/// How many bytes of a segment are read at a time, if no record is longer.
const CHUNK: u64 = 256 << 10;

/// How many followers' positions are remembered.
const MAX_CURSORS: usize = 8;

const GONE: &str = "the log on disk no longer has them";

pub(crate) struct OldEntries {
    dir: DataDir,
    owner: DirOwner,
    files: Arc<LogFiles>,
    cursors: BTreeMap<NodeId, Cursor>,
}

/// Where the last read for a follower ended.
struct Cursor {
    /// The index that the next read is expected to begin with.
    next: Index,
    /// The entries that are decoded but not used yet.
    decoded: VecDeque<Entry>,
    /// The position of the first record that is not decoded.
    segment: u64,
    offset: u64,
}

impl OldEntries {
    pub(in crate::storage) fn new(dir: &DataDir, owner: &DirOwner, files: Arc<LogFiles>) -> Self {
        Self { dir: dir.clone(), owner: owner.clone(), files, cursors: BTreeMap::new() }
    }

    /// Returns at least one entry, or why the first cannot be read.
    pub fn read(&mut self, read: &LogRead) -> Result<Vec<Entry>, String> {
        // A cursor in a removed segment would fail, although the entries are in the next.
        let is_usable =
            |cursor: &Cursor| cursor.next == read.from && self.files.end(cursor.segment).is_some();
        let mut cursor = match self.cursors.remove(&read.to) {
            Some(cursor) if is_usable(&cursor) => cursor,
            _ => self.seek(read.from)?,
        };

        let mut entries = Vec::new();
        let mut bytes = 0;
        while let Some(term) = read.terms.term_at(cursor.next) {
            let Some(entry) = cursor.decoded.pop_front() else {
                self.decode_more(&mut cursor)?;
                continue;
            };
            // Skip the entries before `cursor.next`, and those that a later record has replaced.
            if (entry.id.index, entry.id.term) != (cursor.next, term) {
                continue;
            }

            bytes += entry.weight();
            if bytes > read.max_bytes && !entries.is_empty() {
                cursor.decoded.push_front(entry);
                break;
            }
            cursor.next += 1;
            entries.push(entry);
        }

        // The cursor is kept even after the last entry, because the leader may evict more entries.
        // Without the cursor, the next read would decode the segment from its start.
        if self.cursors.len() >= MAX_CURSORS {
            self.cursors.pop_first();
        }
        self.cursors.insert(read.to, cursor);
        Ok(entries)
    }

    /// The error that stops a node whose replay cannot [`read`](Self::read) its next entries.
    pub fn replay_error(&self, why: String) -> StorageError {
        at(self.dir.path(), "replay the log in")(std::io::Error::other(why))
    }

    /// Another reader of the same log.
    pub fn another(&self) -> Self {
        Self::new(&self.dir, &self.owner, self.files.clone())
    }

    /// Reads committed entries up to `last`, beginning with `from` or else with the first that the
    /// log still has. Returns none if the log on disk does not hold `last` yet.
    pub fn read_committed(
        &mut self,
        from: Index,
        last: EntryId,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, String> {
        // A log that holds `last` has the committed entries before it. Its records also hold
        // replaced entries, which only their terms tell apart.
        let Some(terms) = self.files.outline.lock().up_to(last) else {
            return Ok(Vec::new());
        };

        let mut read = LogRead {
            to: self.owner.node,
            from: from.max(terms.base().index + 1),
            max_bytes,
            terms,
        };
        if read.from > last.index {
            return Ok(Vec::new());
        }

        self.read(&read).or_else(|error| {
            // If `from` has been compacted away, retry from the first entry of the oldest segment.
            let (_, oldest) = self.open(self.files.next(0).ok_or(GONE)?)?;
            if oldest.previous.index < read.from {
                return Err(error);
            }
            read.from = oldest.previous.index + 1;
            self.read(&read)
        })
    }

    /// Starts at the last segment that began while the log ended before `index`.
    fn seek(&self, index: Index) -> Result<Cursor, String> {
        let next = |number: &u64| self.files.next(number + 1);
        let numbers: Vec<u64> = std::iter::successors(self.files.next(0), next).collect();
        for segment in numbers.into_iter().rev() {
            let (_, header) = self.open(segment)?;
            if header.previous.index < index {
                return Ok(Cursor {
                    next: index,
                    decoded: VecDeque::new(),
                    segment,
                    offset: BLOCK as u64,
                });
            }
        }
        Err(GONE.into())
    }

    fn open(&self, number: u64) -> Result<(NamedFile, SegmentHeader), String> {
        let open = || -> Result<_, StorageError> {
            let file = self.dir.open(&segment::name(number))?;
            let mut block = vec![0; BLOCK];
            file.read(&mut block, 0)?;
            let header = replay::read_header(&file, &block, number, &self.owner)?;
            Ok((file, header))
        };
        open().map_err(|error| error.to_string())
    }

    /// Decodes at least one more record, or moves to the next segment.
    fn decode_more(&self, cursor: &mut Cursor) -> Result<(), String> {
        // The successor is read before the end. In the other order, the writer could append a
        // record and start a new segment in between, and the cursor would skip that record.
        let successor = self.files.next(cursor.segment + 1);
        let end = self.files.end(cursor.segment).ok_or(GONE)?;
        let remaining = end.saturating_sub(cursor.offset);
        if remaining == 0 {
            cursor.segment = successor.ok_or(GONE)?;
            cursor.offset = BLOCK as u64;
            return Ok(());
        }

        let (file, SegmentHeader { marks, .. }) = self.open(cursor.segment)?;
        let name = segment::name(cursor.segment);
        let offset = cursor.offset;
        let invalid = || format!("{name} has an invalid record at or after offset {offset}");
        let fetch = |len: u64| {
            let mut bytes = vec![0; len.min(remaining) as usize];
            // The writer bypasses the page cache, so what an earlier read left there may be stale.
            file.forget(offset, len);
            let done = file.read(&mut bytes, offset);
            done.map(|()| bytes).map_err(|error| error.to_string())
        };

        let mut bytes = fetch(CHUNK)?;
        let first = RecordHeader::read(&bytes, marks).ok_or_else(invalid)?;
        if first.record_len() > bytes.len() {
            bytes = fetch(first.record_len() as u64)?;
        }

        let mut rest = &bytes[..];
        let mut buffer = Vec::new();
        while let Some(header) = RecordHeader::read(rest, marks)
            && let Some(payload) = header.payload(rest, marks, &mut buffer)
        {
            cursor.decoded.extend(header.contents(payload)?.entries);
            cursor.offset += header.record_len() as u64;
            rest = &rest[header.record_len()..];
        }
        if cursor.offset <= offset {
            return Err(invalid());
        }
        Ok(())
    }
}
