//! The log archive: committed entries in files beside the scheduled backups. A backup and the
//! entries after it give the state at any later entry.
//!
//! Each node has its own directory. Committed entries are equal on all nodes of a cluster, so a
//! reader may take each one from any of them.
//!
//! # Format
//!
//! A file is named `log-` and the index of its first entry in twenty digits. When it is complete,
//! `-` and the index of its last entry are added. It begins with a [block] with the magic
//! `rkvarch\n`, whose body is that first index. Frames with consecutive entries follow. Numbers are
//! little-endian.
//!
//! | offset | bytes | what |
//! | --- | --- | --- |
//! | 0 | 4 | CRC-32C of the rest of the frame |
//! | 4 | 4 | length of the body |
//! | 8 | 8, 8 | index of the first entry, and of the last |
//! | 24 | | the body: the length of a log record's payload (4), and that payload as an LZ4 block |
//!
//! A frame is synced before the next is written, so a crash can tear only the last one. No file is
//! continued after a crash or an error: the next one begins with the first entry that is missing.

mod reader;
#[cfg(test)]
mod tests;
mod writer;

use std::ffi::OsStr;
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::block::{self, BLOCK, Body};
use super::disk::{DataDir, Disk, Owner, RealDisk};
use super::error::{StorageError, at};
use super::layout::ARCHIVE;
use super::log::{decode_entries, encode_entries};
use crate::raft::{Entry, Index};
pub(crate) use reader::{Archive, Base};
pub(crate) use writer::ArchiveWriter;

const MAGIC: &[u8; 8] = b"rkvarch\n";
const PREFIX: &str = "log-";
const FRAME_HEADER: usize = 24;

/// Consecutive entries.
pub(crate) type Span = RangeInclusive<Index>;

#[derive(PartialEq, Serialize, Deserialize)]
struct Header {
    first: Index,
}

impl Body for Header {}

fn file_name(first: Index, last: Option<Index>) -> String {
    let last = last.map_or(String::new(), |last| format!("-{last:020}"));
    format!("{PREFIX}{first:020}{last}")
}

/// The inverse of [`file_name`].
fn parse_name(name: &str) -> Option<(Index, Option<Index>)> {
    let mut numbers = name.strip_prefix(PREFIX)?.split('-').map(str::parse);
    let (first, last) = (numbers.next()?.ok()?, numbers.next().transpose().ok()?);
    let is_valid = first > 0 && last.is_none_or(|last| (first..Index::MAX).contains(&last));
    (is_valid && file_name(first, last) == name).then_some((first, last))
}

/// The entries that the name of a complete file promises.
pub(crate) fn span_of(file: &Path) -> Option<Span> {
    let (first, last) = parse_name(file.file_name()?.to_str()?)?;
    Some(first..=last?)
}

/// The union of these spans, ascending, with a gap after each but the last.
pub(crate) fn merged(spans: impl IntoIterator<Item = Span>) -> Vec<Span> {
    let mut spans = Vec::from_iter(spans);
    spans.sort_by_key(|span| *span.start());
    spans.dedup_by(|next, run| {
        let is_adjacent = *next.start() <= run.end() + 1;
        if is_adjacent {
            *run = *run.start()..=*run.end().max(next.end());
        }
        is_adjacent
    });
    spans
}

/// A frame whose checksum holds.
struct Frame<'a> {
    span: Span,
    body: &'a [u8],
}

impl<'a> Frame<'a> {
    /// `entries` must not be empty.
    fn encode(entries: &[Entry]) -> Vec<u8> {
        let mut payload = Vec::new();
        encode_entries(entries, &mut payload);
        let body = lz4_flex::block::compress_prepend_size(&payload);
        drop(payload);

        let [first, last] =
            [0, entries.len() - 1].map(|place| entries[place].id.index.to_le_bytes());
        let len = (body.len() as u32).to_le_bytes();
        let mut frame = [&[0; 4][..], &len, &first, &last, &body].concat();
        let checksum = crc32c::crc32c(&frame[4..]);
        frame[..4].copy_from_slice(&checksum.to_le_bytes());
        frame
    }

    /// Takes a frame from the start of `bytes`, if a valid one begins there with the entry `first`.
    fn take(bytes: &mut &'a [u8], first: Index) -> Option<Self> {
        let (checksum, rest) = bytes.split_first_chunk()?;
        let (len, rest) = rest.split_first_chunk()?;
        let (start, rest) = rest.split_first_chunk()?;
        let (last, rest) = rest.split_first_chunk()?;
        let (body, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        let span = Index::from_le_bytes(*start)..=Index::from_le_bytes(*last);

        let checked = &bytes[4..FRAME_HEADER + body.len()];
        let is_valid = crc32c::crc32c(checked) == u32::from_le_bytes(*checksum);
        (is_valid && *span.start() == first && (first..Index::MAX).contains(span.end())).then(
            || {
                *bytes = rest;
                Self { span, body }
            },
        )
    }

    fn entries(&self) -> Option<Vec<Entry>> {
        let payload = lz4_flex::block::decompress_size_prepended(self.body).ok()?;
        let entries = decode_entries(&payload).ok()?;
        let indexes = entries.iter().map(|entry| entry.id.index);
        indexes.eq(self.span.clone()).then_some(entries)
    }
}

/// The valid frames at the start of the file that begins with the entry `first`, and the number of
/// bytes after them.
fn frames(file: &[u8], first: Index) -> (Vec<Frame<'_>>, usize) {
    if block::unseal(MAGIC, file) != Ok(Header { first }) {
        return (Vec::new(), file.len());
    }

    let mut frames = Vec::new();
    let mut rest = &file[BLOCK..];
    let mut next = first;
    while let Some(frame) = Frame::take(&mut rest, next) {
        next = frame.span.end() + 1;
        frames.push(frame);
    }
    (frames, rest.len())
}

/// Searches `rest`, which begins with an invalid frame, for later valid frames, and returns their
/// last entry. A crash tears only the last frame, so a result means that archived entries are lost.
fn last_after_damage(mut rest: &[u8], mut next: Index) -> Option<Index> {
    let mut last = None;
    while let Some(header) = rest.first_chunk::<FRAME_HEADER>() {
        let first = Index::from_le_bytes(std::array::from_fn(|place| header[8 + place]));
        let is_plausible = first >= next && first - next <= u32::MAX.into();
        match is_plausible.then(|| Frame::take(&mut rest, first)).flatten() {
            Some(frame) => {
                last = Some(*frame.span.end());
                next = frame.span.end() + 1;
            }
            None => rest = &rest[1..],
        }
    }
    last
}

/// A directory that other processes may use too.
pub(crate) fn shared_disk(path: &Path) -> Result<Arc<dyn Disk>, StorageError> {
    let disk = RealDisk::unlocked(path, Owner::of(path)).map_err(at(path, "open the directory"))?;
    Ok(Arc::new(disk))
}

/// Records in a data directory where its archive is, for the offline commands.
pub(crate) fn note_location(data: &Path, archive: &Path) -> Result<(), StorageError> {
    if location(data).as_deref() != Some(archive) {
        let path = archive.as_os_str().as_bytes();
        DataDir::new(shared_disk(data)?).create(ARCHIVE, |file| file.write(path, 0))?;
    }
    Ok(())
}

/// What [`note_location`] has recorded.
pub(crate) fn location(data: &Path) -> Option<PathBuf> {
    let path = std::fs::read(data.join(ARCHIVE)).ok()?;
    Some(OsStr::from_bytes(&path).into())
}
