//! The entries that are not in memory although a follower or a replay may still need them. They are
//! durable, so the caller can read them from its log on disk. Only their terms are kept here.

use std::collections::VecDeque;

use crate::raft::types::{EntryId, Index, NodeId, Term};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OnDisk {
    /// The entry before the first.
    base: EntryId,
    /// The last entry of each term, ascending and after `base`.
    ends: VecDeque<EntryId>,
}

/// A request to read entries from the log on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogRead {
    /// The follower that needs the entries, or this node for its replay.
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

    pub fn last(&self) -> EntryId {
        self.ends.back().copied().unwrap_or(self.base)
    }

    /// The last index of an entry with this term or a lower one; the base's index if there is none.
    pub fn last_index_up_to_term(&self, term: Term) -> Index {
        let end = self.ends.iter().rfind(|end| end.term <= term);
        end.unwrap_or(&self.base).index
    }

    /// Drops the entries after `index`.
    pub fn keep_through(&mut self, index: Index) {
        if let Some(term) = self.term_at(index) {
            self.ends.retain(|end| end.index < index);
            if index > self.base.index {
                self.push(EntryId { term, index });
            }
        }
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
