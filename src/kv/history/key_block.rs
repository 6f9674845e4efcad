//! The changes of a [`Block`] without their values, packed tightly and searchable by key.

use std::sync::OnceLock;

use super::Now;
use super::block::Block;
use crate::kv::api::watch::{Position, Watch};
use crate::resp::binary::{Reader, put_number, put_string};

/// What a block takes in the tail besides its records, in bytes.
const OVERHEAD: usize = 160;

/// The bits of a record's kind. Without the first two, the change is a put.
const DELETED: u64 = 1;
const EXPIRED: u64 = 2;
const HAD_PREVIOUS: u64 = 4;

#[derive(Debug)]
pub(super) struct KeyBlock {
    records: Box<[u8]>,
    pub has_puts: bool,
    /// The offsets of the records, sorted by key. Built by the first watch that needs it.
    sorted: OnceLock<Vec<u32>>,
}

pub(super) struct Record<'a> {
    pub position: Position,
    /// The index of the change in its block.
    pub place: usize,
    /// `None` for a put.
    pub removal: Option<Now<'static>>,
    pub had_previous: bool,
    pub key: &'a [u8],
}

impl KeyBlock {
    /// Advances `next` from before the block to after it.
    pub fn new(block: &Block, next: &mut Position) -> Self {
        let mut records = Vec::with_capacity(32 * block.heads().len());
        let mut has_puts = false;
        for (place, event) in (0..).zip(block.events(0)) {
            let position = next.pass(event.revision);
            let removal = match event.now {
                Now::Value(_) => 0,
                Now::Deleted => DELETED,
                Now::Expired => EXPIRED,
            };
            has_puts |= removal == 0;
            let kind = removal | event.previous.map_or(0, |_| HAD_PREVIOUS);
            for number in [position.revision, position.skip, place, kind] {
                put_number(&mut records, number);
            }
            put_string(&mut records, event.key);
        }
        Self {
            records: records.as_slice().into(),
            has_puts,
            sorted: OnceLock::new(),
        }
    }

    pub fn bytes(&self) -> usize {
        OVERHEAD + self.records.len()
    }

    /// Each record with its offset.
    pub fn records(&self) -> impl Iterator<Item = (u32, Record<'_>)> {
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

    /// The records of a watch's keys from `from` on, in order.
    pub fn find(&self, watch: &Watch, from: Position) -> Vec<Record<'_>> {
        let sorted = self.sorted.get_or_init(|| {
            let mut keys: Vec<_> = self.records().map(|(at, it)| (it.key, at)).collect();
            keys.sort_unstable();
            keys.iter().map(|(_, offset)| *offset).collect()
        });
        let start = sorted.partition_point(|offset| *self.at(*offset).key < *watch.start);
        let records = sorted[start..].iter().map(|offset| self.at(*offset));
        let watched = records.take_while(|record| watch.contains(record.key));
        let mut found = Vec::from_iter(watched.filter(|record| record.position >= from));
        found.sort_unstable_by_key(|record| record.place);
        found
    }
}

impl<'a> Record<'a> {
    fn read(input: &mut Reader<'a>) -> Option<Self> {
        let position = Position {
            revision: input.number()?,
            skip: input.number()?,
        };
        let place = input.number()? as usize;
        let kind = input.number()?;
        let removal = match kind & !HAD_PREVIOUS {
            DELETED => Some(Now::Deleted),
            EXPIRED => Some(Now::Expired),
            _ => None,
        };
        Some(Self {
            position,
            place,
            removal,
            had_previous: kind & HAD_PREVIOUS != 0,
            key: input.string()?,
        })
    }
}
