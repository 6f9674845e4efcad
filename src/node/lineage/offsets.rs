//! Converts between log indexes and revisions, whose difference forks and imports increase.

use std::collections::VecDeque;

use crate::raft::Index;

/// A long import changes the offset with every command. This many changes take a megabyte, and last
/// for minutes, during which a client can download a snapshot by its revision.
const MAX_CHANGES: usize = 1 << 16;

/// Each offset with an index from which it holds, ascending. The first also stands for all earlier
/// indexes.
#[derive(Default)]
pub(super) struct Offsets(VecDeque<(Index, u64)>);

impl Offsets {
    /// Records the offset that the state has at this index.
    pub fn note(&mut self, index: Index, offset: u64) {
        if self.0.back().is_none_or(|(_, last)| *last != offset) {
            if self.0.len() == MAX_CHANGES {
                self.0.pop_front();
            }
            self.0.push_back((index, offset));
        }
    }

    /// The last offset for whose start `is_reached` returns true.
    fn find(&self, is_reached: impl Fn(Index, u64) -> bool) -> u64 {
        let reached = self.0.partition_point(|(index, offset)| is_reached(*index, *offset));
        self.0.get(reached.saturating_sub(1)).map_or(0, |(_, offset)| *offset)
    }

    /// The revision at `index`. It is exact if the state was published at that index, which is true
    /// of every snapshot's index.
    pub fn revision_at(&self, index: Index) -> u64 {
        index + self.find(|start, _| start <= index)
    }

    /// The inverse of [`revision_at`](Self::revision_at).
    pub fn index_of(&self, revision: u64) -> Index {
        revision.saturating_sub(self.find(|start, offset| start + offset <= revision))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_keeps_its_revision_when_the_offset_grows() {
        let mut offsets = Offsets::default();
        for (index, offset) in [(5, 0), (9, 0), (10, 100), (20, 1000)] {
            offsets.note(index, offset);
        }
        for (index, revision) in [(2, 2), (9, 9), (10, 110), (19, 119), (25, 1025)] {
            assert_eq!(offsets.revision_at(index), revision);
            assert_eq!(offsets.index_of(revision), index);
        }
    }
}
