//! Finds the first log entry of a deletion that takes several. A recovery must leave out all of
//! them, so every record of the deletion names the first.
//!
//! The client repeats one request until no key is left. Every replica follows those requests, also
//! in a replay, so that a new leader knows where the deletion began.

use std::collections::VecDeque;

/// How many unfinished deletions are remembered.
const MAX_UNFINISHED: usize = 1024;

/// After this much cluster time, the same request in the same session is a new deletion.
const MAX_PAUSE_MS: u64 = 600_000;

/// A request that has deleted ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Step {
    pub session: u64,
    /// A hash of the database and the ranges.
    pub ranges: u64,
    pub has_more: bool,
    /// Whether the ranges had no keys. Such a request is recorded only if it ends a deletion.
    pub is_empty: bool,
}

struct Deletion {
    step: Step,
    first_index: u64,
    last_ms: u64,
}

/// The deletions that have keys left, most recent first.
#[derive(Default)]
pub(crate) struct Unfinished(VecDeque<Deletion>);

impl Unfinished {
    /// Takes the step in this log entry. Returns the index for its record; `None` if it needs none.
    pub fn follow(&mut self, step: Step, index: u64, time_ms: u64) -> Option<u64> {
        let is_same = |deletion: &Deletion| {
            deletion.step.session == step.session && deletion.step.ranges == step.ranges
        };
        let position = self.0.iter().position(is_same);
        let earlier = position.and_then(|position| self.0.remove(position));
        let earlier =
            earlier.filter(|deletion| time_ms.saturating_sub(deletion.last_ms) <= MAX_PAUSE_MS);

        let first_index = earlier.as_ref().map_or(index, |deletion| deletion.first_index);
        if step.has_more {
            self.0.truncate(MAX_UNFINISHED - 1);
            self.0.push_front(Deletion { step, first_index, last_ms: time_ms });
        }
        (earlier.is_some() || !step.is_empty).then_some(first_index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_names_the_first_entry_of_its_own_deletion() {
        // Session, ranges, keys before the step, which deletes one; time; the expected index.
        let log = [
            (1, 7, 4, 0, Some(1)),
            (2, 7, 3, 0, Some(2)),
            (1, 8, 2, 0, Some(3)),
            (1, 7, 2, 0, Some(1)),
            (1, 7, 1, 0, Some(1)),
            (2, 7, 0, 0, Some(2)),
            (2, 7, 0, 0, None),
            (1, 7, 1, 0, Some(8)),
            (1, 8, 1, MAX_PAUSE_MS + 1, Some(9)),
        ];
        let mut unfinished = Unfinished::default();
        for (index, (session, ranges, keys, time_ms, expected)) in (1..).zip(log) {
            let step = Step { session, ranges, has_more: keys > 1, is_empty: keys == 0 };
            let named = unfinished.follow(step, index, time_ms);
            assert_eq!(named, expected, "a record names the wrong entry");
        }
    }
}
