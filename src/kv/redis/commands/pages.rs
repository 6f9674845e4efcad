//! Ends a page of elements before its bytes exceed the limit of a reply, from cluster version 6.
//!
//! A page is right only with a cursor, or for a consumer that reads in a loop and would never get
//! past an error. Any other reply is whole or an error.

use super::prelude::*;
use crate::kv::collection::stream::Fields;
use crate::kv::redis::room::MAX_REPLY;

/// The bytes of a page. The rest of a reply is left for key names and for other commands.
const MAX_PAGE: usize = MAX_REPLY - (1 << 20);
/// A stream's first entry of up to this many bytes is added even to a full page.
const SMALL_ENTRY: usize = 64 << 10;
/// Upper bounds on what a string takes in a reply and in memory, besides its bytes.
const STRING_SIZE: usize = 5;
const STRING_MEMORY: usize = 64;
/// The longest text of a stream id or a score.
const NUMBER: usize = 41;

/// The room that is left in a page. A read is first tried with little room for its reply, or with a
/// part of the budget. The page ignores both, so that such a read fails rather than returns less.
pub(super) struct Page {
    size: usize,
    memory: usize,
    is_empty: bool,
    begins_stream: bool,
    is_cut: bool,
}

impl Page {
    pub fn new(cx: &Context) -> Self {
        let (size, memory) = if cx.is_v5_or_older() {
            (usize::MAX, usize::MAX)
        } else {
            (MAX_PAGE, cx.undivided_memory.unwrap_or_else(budget::memory) / 3)
        };
        Self { size, memory, is_empty: true, begins_stream: false, is_cut: false }
    }

    /// Admits the next entry if it is small, so that each stream's pending entries make progress.
    pub fn begin_stream(&mut self) {
        self.begins_stream = true;
        self.is_cut = false;
    }

    /// Whether an element did not fit since [`begin_stream`](Self::begin_stream).
    pub fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Adds an element of `strings` strings if it fits, and returns whether it did. The first
    /// always fits.
    fn admits(&mut self, strings: usize, bytes: usize) -> bool {
        let size = bytes + STRING_SIZE * strings;
        let memory = bytes + STRING_MEMORY * strings;
        let fits = std::mem::take(&mut self.is_empty) || size <= self.size && memory <= self.memory;
        let fits = std::mem::take(&mut self.begins_stream) && size <= SMALL_ENTRY || fits;
        if fits {
            self.size = self.size.saturating_sub(size);
            self.memory = self.memory.saturating_sub(memory);
        }
        self.is_cut |= !fits;
        fits
    }

    /// Adds a stream entry if it fits, and returns whether it did. `None` stands for an entry that
    /// is returned without fields.
    pub fn admits_entry(&mut self, fields: Option<Fields>) -> bool {
        let add = |(strings, bytes), field: &[u8]| (strings + 1, bytes + field.len());
        let (strings, bytes) = fields.into_iter().flatten().fold((3, NUMBER), add);
        self.admits(strings, bytes)
    }

    /// Adds stream entries while they fit, and returns their number.
    pub fn count_entries<'a>(&mut self, all: impl Iterator<Item = Option<Fields<'a>>>) -> usize {
        all.take_while(|fields| self.admits_entry(*fields)).count()
    }

    /// Lowers the `COUNT` of `HSCAN`, `SSCAN` or `ZSCAN` to the elements that fit.
    pub fn count_scanned(mut self, all: &Collection, cursor: u64, count: usize) -> usize {
        let Some((page, _)) = all.scan_index(cursor, count) else {
            return count;
        };
        let mut lengths = page.map(|(name, value)| name.len() + value.len() + NUMBER);
        let first_excess = lengths.position(|bytes| !self.admits(2, bytes));
        first_excess.unwrap_or(count)
    }
}
