//! Replays a cluster's past to its end, across gaps. Only a replay tells which deletions took
//! effect, what they removed, and which keys came back.

use std::hash::{BuildHasher, RandomState};
use std::ops::ControlFlow;

use bytes::Bytes;

use super::super::past::Past;
use super::super::saved_keys::Point;
use crate::audit::steps::{Step, Unfinished};
use crate::cli::error::Failure;
use crate::cli::parse::lexer;
use crate::kv::{Deletion, Kv, Recorded, describe};
use crate::machine::StateMachine;
use crate::raft::{Entry, Index, Payload};
use crate::replay::ReplayError;
use crate::users::prefix_end;

pub(super) enum Event {
    /// The hash of a new key.
    Creation(u64),
    /// A step of a deletion.
    Step(Row, Box<Deletion>),
}

/// What one deletion has removed from one database.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Row {
    pub id: Index,
    pub database: u8,
    pub start: Bytes,
    pub end: Option<Bytes>,
    pub user: String,
}

impl Row {
    fn of(id: Index, user: String, step: &Deletion) -> Self {
        Self { id, database: step.database, start: step.start.clone(), end: step.end.clone(), user }
    }

    pub fn range(&self) -> String {
        let start = lexer::excerpt(&self.start);
        match &self.end {
            None if matches!(*self.start, [] | [0]) => "all".into(),
            end if *end == prefix_end(&self.start) => format!("prefix {start}"),
            None => format!("from {start}"),
            Some(end) => format!("from {start} to {}", lexer::excerpt(end)),
        }
    }
}

/// Finds the deletion to which each step belongs.
#[derive(Default)]
struct Steps {
    unfinished: Unfinished,
    hasher: RandomState,
}

impl Steps {
    /// Takes a step of the entry that was just applied; `None` if it has done nothing.
    fn row(&mut self, entry: &Entry, store: &Kv, deletion: &Deletion) -> Option<Row> {
        let Payload::Command(command) = &entry.payload else { return None };
        let users = store.users();
        let user = describe::user(command, |id| users.get(id).map(|user| &user.name[..]));
        let step = Step {
            // A deletion that was interrupted and repeated has several sessions.
            session: self.hasher.hash_one(&user),
            ranges: self.hasher.hash_one((deletion.database, &deletion.start, &deletion.end)),
            has_more: deletion.has_more,
            is_empty: deletion.count == 0 && !deletion.has_more,
        };
        let id = self.unfinished.follow(step, entry.id.index, entry.time_ms)?;
        Some(Row::of(id, user.trim_matches('"').into(), deletion))
    }
}

/// The parts of the past that a walk has replayed.
#[derive(Default)]
pub(super) struct Walked {
    /// The base and the end of each part.
    parts: Vec<(Index, Point)>,
    /// Why the first snapshot that was skipped cannot be read.
    pub unread: Option<Failure>,
}

impl Walked {
    /// The end of the part that has the state after this entry.
    pub fn end_after(&self, index: Index) -> Option<&Point> {
        let has = |(base, end): &&(Index, Point)| (*base..=end.meta.last.index).contains(&index);
        self.parts.iter().rfind(has).map(|(_, end)| end)
    }
}

/// Replays from the base `first`. `visit` gets each event with the index of its entry, and the
/// store after that entry. The events of one database are in order.
pub(super) fn walk(
    past: &Past,
    first: Option<Index>,
    mut visit: impl FnMut(Index, &Kv, Event),
) -> Result<Walked, Failure> {
    let mut walked = Walked::default();
    let mut next = first;
    while let Some(base) = next {
        let mut replay = past.replay_towards(base)?;
        walked.unread = walked.unread.or(replay.skipped.drain(..).next());
        replay.state.take_recorded();
        let mut steps = Steps::default();
        let result = replay.run(past.last, |entry, store| {
            let index = entry.id.index;
            let events = store.take_recorded().into_iter().filter_map(|recorded| match recorded {
                Recorded::Creation(key) => Some(Event::Creation(key)),
                Recorded::Deletion(step) => {
                    Some(Event::Step(steps.row(entry, store, &step)?, step))
                }
            });
            // If the snapshot `base` is damaged, the replay starts from an older one. The entries
            // up to `base` would then be visited twice.
            events.filter(|_| index > base).for_each(|event| visit(index, store, event));
            ControlFlow::Continue(())
        });

        walked.parts.push((base, Point { revision: replay.state.revision(), meta: replay.meta }));
        next = match result {
            Ok(()) => None,
            Err(ReplayError::Missing(index)) => past.base_from(index.max(base + 1))?,
            Err(error) => return Err(past.explain(error)),
        };
    }
    Ok(walked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_called_all_or_a_prefix_only_if_it_is_exactly_that() {
        for (start, end, expected) in [
            ("", None, "all"),
            ("\0", None, "all"),
            ("\0", Some("b"), "from"),
            ("\0\0", None, "from"),
            ("a/", None, "from"),
            ("a/", Some("a/z"), "from"),
            ("a/", Some("a0"), "prefix"),
            ("a/", Some("a0\0"), "from"),
        ] {
            let (start, end) = (Bytes::from(start), end.map(Bytes::from));
            let row = Row { id: 2, database: 0, start, end, user: String::new() };
            assert_eq!(row.range().split(' ').next(), Some(expected), "{row:?}");
        }
    }
}
