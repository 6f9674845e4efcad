//! What a node remembers of the changes that were compacted from the history.
//!
//! Two large values or one `FLUSHALL` replace the whole history, faster than any watcher can poll.
//! So the node keeps the keys of compacted changes, and their values if they are small. A watch
//! then ends only if one of its own changes is lost. This is not replicated state: it is in no
//! snapshot or digest, and no command reads it.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use imbl::Vector;

use super::{Event, Now};
use crate::kv::api::numbers::Revision;
use crate::kv::api::watch::{Change, Changed, Position, Values, Watch};
use crate::kv::data::value::{Value, ValueRef};
use crate::resp::binary::{Reader, put_number};

/// A block is closed when it has this many bytes.
const BLOCK: usize = 16 << 10;
/// What a block takes besides its records.
const BLOCK_OVERHEAD: usize = 128;
/// What an edited value takes besides its bytes.
const EDITED_OVERHEAD: usize = 512;
/// The keys take this fraction of the history's limit, and so do the values.
const SHARE: usize = 4;
/// A value is kept if its change weighs at most this fraction of the history's limit.
const SMALL: usize = 256;
/// The keys of one large revision may take this multiple of the history's limit in addition.
const LARGE_REVISION: usize = 4;
/// How many later revisions a watcher gets to read a small value, or to pass a large revision.
const GRACE: u64 = 4096;

/// The bits of [`Record::kind`]. Without the first two, the change is a put.
const DELETED: u64 = 1;
const EXPIRED: u64 = 2;
const HAD_PREVIOUS: u64 = 4;

/// A clone takes O(1).
#[derive(Clone, Debug)]
pub(in crate::kv) struct Compacted {
    keys: Log,
    values: Log,
    /// The values that appends and overwrites have made, instead of copies in `values`. A copy
    /// would make each small edit cost the length of its value.
    edited: Vector<(Position, Value)>,
    edited_bytes: usize,
    /// The position of the next change, if that has the same revision as the last.
    next: Position,
    /// The bytes in `keys` of the last revision.
    revision_bytes: usize,
    /// The latest revision that would fill much of `keys`, and its bytes.
    large: (Revision, usize),
}

/// Records in the order of their positions.
#[derive(Clone, Debug)]
struct Log {
    blocks: Vector<Arc<Block>>,
    bytes: usize,
    /// The last revision of which records were dropped.
    forgotten: Revision,
}

#[derive(Debug)]
struct Block {
    records: Vec<u8>,
    last: Position,
    /// The offsets of the records, sorted by key. Built by the first watch that needs it.
    sorted: OnceLock<Vec<u32>>,
}

struct Record<'a> {
    position: Position,
    /// For a key, the kind of change. For a value, its version.
    kind: u64,
    /// The key or the value.
    bytes: &'a [u8],
}

impl Compacted {
    pub fn after(forgotten: Revision) -> Self {
        let log = Log { blocks: Vector::new(), bytes: 0, forgotten };
        Self {
            keys: log.clone(),
            values: log,
            edited: Vector::new(),
            edited_bytes: 0,
            next: Position::before(0),
            revision_bytes: 0,
            large: (0, 0),
        }
    }

    /// The keys of all compacted changes after this revision are known.
    pub fn forgotten(&self) -> Revision {
        self.keys.forgotten
    }

    /// Adds the oldest change of a history whose last revision is `last`.
    pub(super) fn push(&mut self, event: Event, last: Revision, history_bytes: usize) {
        if self.next.revision != event.revision {
            self.next = Position::before(event.revision);
            self.revision_bytes = 0;
        }
        let position = self.next;
        self.next.skip += 1;

        let kind = match event.now {
            Now::Deleted => DELETED,
            Now::Expired => EXPIRED,
            Now::Value(value) => {
                if last - event.revision < GRACE && event.size() <= history_bytes / SMALL {
                    self.push_value(position, value);
                    self.trim_values(history_bytes / SHARE);
                }
                0
            }
        };

        let kind = kind | event.previous.map_or(0, |_| HAD_PREVIOUS);
        let key = event.key;
        let fill = |out: &mut Vec<u8>| out.extend_from_slice(key);
        self.revision_bytes += self.keys.push(position, kind, key.len(), fill);
        if self.revision_bytes > history_bytes / SHARE / 2 {
            self.large = (event.revision, self.revision_bytes);
        }

        self.trim(last, history_bytes);
    }

    fn push_value(&mut self, position: Position, value: ValueRef) {
        if value.is_edited() {
            self.edited_bytes += EDITED_OVERHEAD + value.len();
            self.edited.push_back((position, value.to_owned()));
        } else {
            self.values.push(position, version_of(value), value.len(), |out| {
                value.pieces().for_each(|piece| out.extend_from_slice(piece));
            });
        }
    }

    /// Drops the oldest values of both kinds until the rest fits.
    fn trim_values(&mut self, max_bytes: usize) {
        while self.values.bytes + self.edited_bytes > max_bytes {
            let copied = self.values.blocks.front().map(|block| block.last);
            match self.edited.front() {
                Some((position, value)) if copied.is_none_or(|last| *position < last) => {
                    self.edited_bytes -= EDITED_OVERHEAD + value.len();
                    self.edited.pop_front();
                }
                _ => self.values.trim(self.values.bytes - 1),
            }
        }
    }

    /// Drops the values from before `revision`, and the later ones in their blocks. The keys stay,
    /// so that the watches of other keys go on.
    pub(super) fn erase(&mut self, revision: Revision) {
        while let Some((position, value)) = self.edited.front()
            && position.revision < revision
        {
            self.edited_bytes -= EDITED_OVERHEAD + value.len();
            self.edited.pop_front();
        }
        while self
            .values
            .blocks
            .front()
            .is_some_and(|block| block.at(0).position.revision < revision)
        {
            self.values.trim(self.values.bytes - 1);
        }
    }

    /// The put at a position, if its value is kept.
    fn put_at(&self, position: Position, values: Values) -> Option<Changed> {
        let has_value = values != Values::None;
        let (value, version) = match self.edited.binary_search_by_key(&position, |edit| edit.0) {
            Ok(place) => {
                let value = self.edited[place].1.by_ref();
                (has_value.then(|| value.to_bytes()), version_of(value))
            }
            Err(_) => {
                let mut records = self.values.since(position).next()?.records();
                let (_, put) = records.find(|(_, record)| record.position == position)?;
                (has_value.then(|| Bytes::copy_from_slice(put.bytes)), put.kind)
            }
        };
        let value = value.unwrap_or_default();
        Some(Changed::Put { value, version })
    }

    fn key_limit(&self, last: Revision, history_bytes: usize) -> usize {
        let (revision, bytes) = self.large;
        let large = if last - revision < GRACE { bytes } else { 0 };
        history_bytes / SHARE + large.min(history_bytes.saturating_mul(LARGE_REVISION))
    }

    /// Whether [`trim`](Self::trim) would drop keys.
    pub(super) fn is_too_large(&self, last: Revision, history_bytes: usize) -> bool {
        self.keys.bytes > self.key_limit(last, history_bytes)
    }

    pub(super) fn trim(&mut self, last: Revision, history_bytes: usize) {
        self.keys.trim(self.key_limit(last, history_bytes));
    }

    /// The known keys of the changes from `revision` on.
    pub fn keys_since(&self, revision: Revision) -> impl Iterator<Item = &[u8]> {
        let from = Position::before(revision);
        let records = self.keys.since(from).flat_map(Block::records);
        records.filter_map(move |(_, record)| (record.position >= from).then_some(record.bytes))
    }

    /// The changes in a watch's range from `from` on, which must be after
    /// [`forgotten`](Self::forgotten). `None` stands for one that lacks a value that is asked for.
    pub fn find<'a>(
        &'a self,
        watch: &'a Watch,
        from: Position,
    ) -> impl Iterator<Item = Option<(Position, Change)>> {
        let records = self.keys.since(from).flat_map(|block| block.find(watch));
        let records = records.filter(move |record| record.position >= from);
        records.map(|record| Some((record.position, self.change(&record, watch.values)?)))
    }

    /// The revision of the first change that [`find`](Self::find) would return.
    pub fn first_change(&self, watch: &Watch, from: Position) -> Option<Revision> {
        let records = self.keys.since(from).flat_map(|block| block.find(watch));
        let mut positions = records.map(|record| record.position);
        Some(positions.find(|position| *position >= from)?.revision)
    }

    fn change(&self, record: &Record, values: Values) -> Option<Change> {
        if values == Values::NewAndPrevious && record.kind & HAD_PREVIOUS != 0 {
            return None;
        }

        let now = match record.kind & !HAD_PREVIOUS {
            DELETED => Changed::Deleted,
            EXPIRED => Changed::Expired,
            _ => self.put_at(record.position, values)?,
        };
        Some(Change {
            revision: record.position.revision,
            key: Bytes::copy_from_slice(record.bytes),
            now,
            previous: None,
        })
    }
}

fn version_of(value: ValueRef) -> u64 {
    value.stamp().map_or(1, |stamp| stamp.version)
}

impl Log {
    /// Adds a record whose `len` bytes `fill` appends. Returns the memory that it takes.
    fn push(
        &mut self,
        position: Position,
        kind: u64,
        len: usize,
        fill: impl FnOnce(&mut Vec<u8>),
    ) -> usize {
        let encode = |out: &mut Vec<u8>| {
            for number in [position.revision, position.skip, kind, len as u64] {
                put_number(out, number);
            }
            fill(out);
        };

        // Four numbers take at most 40 bytes.
        let is_open = |block: &&mut Block| block.records.len() + len + 40 <= BLOCK;
        let open = self.blocks.back_mut().and_then(Arc::get_mut).filter(is_open);
        let added = if let Some(block) = open {
            let before = block.records.capacity();
            encode(&mut block.records);
            block.last = position;
            block.sorted = OnceLock::new();
            block.records.capacity() - before
        } else {
            let mut records = Vec::with_capacity(if len < BLOCK / 2 { 64 } else { len + 40 });
            encode(&mut records);
            let added = records.capacity() + BLOCK_OVERHEAD;
            self.blocks.push_back(Arc::new(Block {
                records,
                last: position,
                sorted: OnceLock::new(),
            }));
            added
        };

        self.bytes += added;
        added
    }

    fn trim(&mut self, max_bytes: usize) {
        while self.bytes > max_bytes
            && let Some(block) = self.blocks.pop_front()
        {
            self.bytes -= block.records.capacity() + BLOCK_OVERHEAD;
            self.forgotten = block.last.revision;
        }
    }

    /// The blocks that have records from this position on.
    fn since(&self, from: Position) -> impl Iterator<Item = &Block> {
        let (Ok(first) | Err(first)) = self.blocks.binary_search_by_key(&from, |block| block.last);
        (first..self.blocks.len()).map(|place| &*self.blocks[place])
    }
}

impl Block {
    /// Each record with its offset.
    fn records(&self) -> impl Iterator<Item = (u32, Record<'_>)> {
        let mut input = Reader(&self.records);
        std::iter::from_fn(move || {
            let offset = self.records.len() - input.0.len();
            Some((offset as u32, Record::read(&mut input)?))
        })
    }

    fn at(&self, offset: u32) -> Record<'_> {
        let record = Record::read(&mut Reader(&self.records[offset as usize..]));
        record.expect("a record begins at this offset")
    }

    /// The records whose keys are in a watch's range, in order.
    fn find(&self, watch: &Watch) -> impl Iterator<Item = Record<'_>> + use<'_> {
        let sorted = self.sorted.get_or_init(|| {
            let mut keys: Vec<_> =
                self.records().map(|(offset, record)| (record.bytes, offset)).collect();
            keys.sort_unstable();
            keys.iter().map(|(_, offset)| *offset).collect()
        });

        let start = sorted.partition_point(|offset| *self.at(*offset).bytes < *watch.start);
        let is_watched = |offset: &&u32| watch.contains(self.at(**offset).bytes);
        let mut found: Vec<u32> = sorted[start..].iter().take_while(is_watched).copied().collect();
        found.sort_unstable();
        found.into_iter().map(|offset| self.at(offset))
    }
}

impl<'a> Record<'a> {
    fn read(input: &mut Reader<'a>) -> Option<Self> {
        let revision = input.number()?;
        let skip = input.number()?;
        Some(Self {
            position: Position { revision, skip },
            kind: input.number()?,
            bytes: input.string()?,
        })
    }
}
