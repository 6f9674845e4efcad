//! The entries that have left memory although a follower may still need them. They are committed
//! and durable, so the caller can read them from its log on disk. Only their terms are kept here.

use std::collections::VecDeque;

use crate::raft::types::{EntryId, Index, NodeId, Term};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OnDisk {
    /// The entry before the first.
    base: EntryId,
    /// The last entry of each term, ascending and after `base`.
    ends: VecDeque<EntryId>,
}

/// A request to read entries from the log on disk for a follower.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogRead {
    pub to: NodeId,
    /// The first index to read.
    pub from: Index,
    /// The most bytes to read, unless the first entry has more.
    pub max_bytes: usize,
    /// Tells the entries from replaced ones, which the log on disk still holds.
    pub terms: OnDisk,
}

impl OnDisk {
    pub fn after(base: EntryId) -> Self {
        let ends = VecDeque::new();
        Self { base, ends }
    }

    pub fn base(&self) -> EntryId {
        self.base
    }

    pub fn push(&mut self, id: EntryId) {
        self.ends.pop_back_if(|last| last.term == id.term);
        self.ends.push_back(id);
    }

    /// The term of the base or of an entry.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index <= self.base.index {
            return (index == self.base.index).then_some(self.base.term);
        }
        let place = self.ends.partition_point(|end| end.index < index);
        self.ends.get(place).map(|end| end.term)
    }

    /// Gives up the entries through `index`.
    pub fn forget(&mut self, index: Index) {
        let index = index.min(self.ends.back().map_or(0, |last| last.index));
        if let Some(term) = self.term_at(index) {
            self.base = EntryId { term, index };
            self.ends.retain(|end| end.index > index);
        }
    }
}
