//! What a range of keys held at an earlier revision, without reading every change since.
//!
//! A client lists a range in pages at one revision, and each page needs the exact count of the
//! remaining keys. So the blocks are grouped into *spans* of about [`SPAN`] changes. The first read
//! that needs a whole span sorts its keys, and sums its creations and deletions in that order. A
//! read then searches each span twice, and merges the spans only as far as its page reaches. Only
//! the two incomplete spans at the ends are scanned.
//!
//! Writes do no work for this, and an index is freed with its span's last block. The work of a
//! read depends on the blocks and on earlier reads, so a logged command must not use this module.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Range;

use super::{Event, History, Now};
use crate::kv::api::numbers::Revision;
use crate::kv::data::value::ValueRef;
use crate::kv::policy::budget::{self, Exceeded};

/// Blocks belong to one span if the numbers of their first changes have the same quotient by this.
const SPAN: u64 = if cfg!(test) { 64 } else { 512 };
/// The work of visiting a change, besides comparing its key.
const VISIT: usize = 60;

/// The first change of each key in a span, in the order of the keys.
pub(super) type SpanIndex = Box<[Indexed]>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Indexed {
    /// Counted from the span's first block.
    block: u16,
    offset: u16,
    /// The span's creations minus its deletions, of this key and all lower ones.
    created: i32,
}

/// A change. The order is by key, and then that of the history.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Change<'a> {
    key: &'a [u8],
    block: usize,
    offset: usize,
    /// The place in [`Past::spans`] of the span that continues after this change.
    span: Option<usize>,
}

/// The part of a span's index that a read has yet to visit.
struct Span<'a> {
    first_block: usize,
    rest: &'a [Indexed],
}

/// Yields the keys of a range that have changed since a revision, in ascending order, with their
/// values at that revision. Ends early if the budget is exceeded.
pub(in crate::kv) struct Past<'a> {
    /// How many more keys the range has now than it had then.
    pub created: isize,
    history: &'a History,
    spans: Vec<Span<'a>>,
    /// The scanned changes, and the next one of each span.
    next: BinaryHeap<Reverse<Change<'a>>>,
}

/// 1 if the change creates its key, and -1 if it deletes the key.
fn created_by(event: &Event) -> i32 {
    i32::from(matches!(event.now, Now::Value(_))) - i32::from(event.previous.is_some())
}

impl History {
    /// The past of the keys in `start..end` at `revision`, whose later changes must all be kept.
    pub fn past(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        revision: Revision,
    ) -> Result<Past<'_>, Exceeded> {
        let mut past =
            Past { created: 0, history: self, spans: Vec::new(), next: BinaryHeap::new() };
        let is_wanted = |event: &Event| {
            event.revision > revision && start <= event.key && end.is_none_or(|end| event.key < end)
        };

        let first = self.block_of(revision + 1);
        let mut place = first;
        while place < self.blocks.len() {
            let blocks = place..self.end_of_span(place);
            place = blocks.end;
            if blocks.start == first || blocks.end == self.blocks.len() {
                past.scan_blocks(blocks, is_wanted)?;
            } else {
                past.search_span(blocks, start, end)?;
            }
        }
        Ok(past)
    }

    /// The place of the first block after the span of the block at `place`.
    fn end_of_span(&self, place: usize) -> usize {
        let next = (self.blocks[place].first_number / SPAN + 1) * SPAN;
        let (Ok(end) | Err(end)) =
            self.blocks.binary_search_by_key(&next, |block| block.first_number);
        end
    }

    /// The index of a whole span. Clones of the history that share its last block also have the
    /// same blocks before it, so they share the index.
    fn span_index(&self, blocks: Range<usize>) -> Result<&[Indexed], Exceeded> {
        let cached = &self.blocks[blocks.end - 1].span_index;
        if let Some(index) = cached.get() {
            return Ok(index);
        }

        let mut changes = Vec::new();
        for (block, place) in (0..).zip(blocks) {
            for (offset, event) in (0..).zip(self.blocks[place].events(0)) {
                let created = created_by(&event);
                changes.push((event.key, Indexed { block, offset, created }));
            }
        }

        budget::sort(changes.len(), changes.iter().map(|change| change.0.len()).sum())?;
        // The sort is stable, so each key's first change stays first.
        changes.sort_by_key(|(key, _)| *key);

        let mut created = 0;
        let index = changes.chunk_by(|a, b| a.0 == b.0).map(|of_key| {
            created += of_key.iter().map(|(_, change)| change.created).sum::<i32>();
            Indexed { created, ..of_key[0].1 }
        });
        let index: SpanIndex = index.collect();
        Ok(&cached.get_or_init(|| index)[..])
    }
}

impl Past<'_> {
    fn scan_blocks(
        &mut self,
        blocks: Range<usize>,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Result<(), Exceeded> {
        let history = self.history;
        for block in blocks {
            for (offset, event) in history.blocks[block].events(0).enumerate() {
                budget::work(VISIT + event.key.len() / 8);
                if is_wanted(&event) {
                    self.created += created_by(&event) as isize;
                    self.next.push(Reverse(Change { key: event.key, block, offset, span: None }));
                }
            }
            budget::check()?;
        }
        Ok(())
    }

    fn search_span(
        &mut self,
        blocks: Range<usize>,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Result<(), Exceeded> {
        let history = self.history;
        let first_block = blocks.start;
        let index = history.span_index(blocks)?;

        let rank = |key: &[u8]| {
            budget::search(index.len(), key.len());
            let is_below = |change: &Indexed| {
                history.blocks[first_block + usize::from(change.block)].key_at(change.offset.into())
                    < key
            };
            // The end of a list often lies beyond all keys of a span.
            if index.last().is_none_or(is_below) {
                return index.len();
            }
            index.partition_point(is_below)
        };

        let start = rank(start);
        let end = end.map_or(index.len(), rank).max(start);
        let created_below = |rank: usize| index[..rank].last().map_or(0, |change| change.created);
        self.created += (created_below(end) - created_below(start)) as isize;
        let rest = &index[start..end];
        self.spans.push(Span { first_block, rest });
        self.advance(self.spans.len() - 1);
        budget::check()
    }

    /// Moves the next change of a span to `next`.
    fn advance(&mut self, place: usize) {
        let history = self.history;
        let span = &mut self.spans[place];
        if let Some(first) = span.rest.split_off_first() {
            let block = span.first_block + usize::from(first.block);
            let offset = usize::from(first.offset);
            let key = history.blocks[block].key_at(offset);
            self.next.push(Reverse(Change { key, block, offset, span: Some(place) }));
        }
    }
}

impl<'a> Iterator for Past<'a> {
    type Item = (&'a [u8], Option<ValueRef<'a>>);

    fn next(&mut self) -> Option<Self::Item> {
        let history = self.history;
        let Reverse(first) = self.next.peek()?;
        let event = history.blocks[first.block].at(first.offset);

        // The key's first change has its earlier value. Its later changes are skipped.
        loop {
            let same = self.next.peek_mut().filter(|change| change.0.key == event.key);
            let Some(Reverse(change)) = same.map(PeekMut::pop) else {
                return Some((event.key, event.previous));
            };
            budget::work(2 * VISIT + event.key.len());
            budget::check().ok()?;
            if let Some(span) = change.span {
                self.advance(span);
            }
        }
    }
}
