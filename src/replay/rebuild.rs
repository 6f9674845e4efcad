//! Rebuilds a state from a snapshot and the entries after it.

use std::io;
use std::ops::ControlFlow;

use super::History;
use crate::machine::{At, StateMachine};
use crate::raft::{Configuration, Entry, EntryId, Index, LoggedConfiguration};
use crate::raft::{Payload, SnapshotMeta};
use crate::storage::StorageError;

pub enum ReplayError<E> {
    /// The history cannot be read.
    Source(E),
    /// The state machine refuses an intact snapshot.
    Snapshot(io::Error),
    /// The state machine refuses the command of this entry, for this reason.
    Entry(Index, String),
    /// The history lacks this entry.
    Missing(Index),
}

/// The state after some entry.
pub struct Replay<'a, H: History + ?Sized, S> {
    history: &'a H,
    cluster_version: u32,
    pub state: S,
    pub meta: SnapshotMeta,
    /// The snapshot from which it began.
    pub base: Index,
    /// What is wrong with the later snapshots that would have served.
    pub skipped: Vec<H::Error>,
}

impl<'a, H: History + ?Sized, S: StateMachine> Replay<'a, H, S> {
    /// The state after the entry `last`. The log reaches `cluster_version`.
    pub fn up_to(
        history: &'a H,
        empty: S,
        last: Index,
        cluster_version: u32,
    ) -> Result<Self, ReplayError<H::Error>> {
        let mut replay = Self::start(history, empty, last, cluster_version)?;
        replay.run(last, |_, _| ControlFlow::Continue(()))?;
        Ok(replay)
    }

    /// Loads the newest intact snapshot that ends with the entry `last` or before it. Any older one
    /// and more of the log give the same state.
    pub fn start(
        history: &'a H,
        empty: S,
        last: Index,
        cluster_version: u32,
    ) -> Result<Self, ReplayError<H::Error>> {
        let mut skipped = Vec::new();
        let mut end = last + 1;
        // A source may find further snapshots while it looks for one.
        while let Some(base) = history.bases().into_iter().rfind(|base| *base < end) {
            end = base;
            let (state, meta) = match history.snapshot(base) {
                Ok(None) => (empty, before_the_log(history)),
                Ok(Some(mut snapshot)) => {
                    match empty.restore_stored(&mut snapshot.state, cluster_version) {
                        Ok(state) => (state, snapshot.meta),
                        Err(error) => {
                            let damage = error.downcast::<StorageError>();
                            skipped.push(damage.map_err(ReplayError::Snapshot)?.into());
                            continue;
                        }
                    }
                }
                Err(error) => {
                    skipped.push(error);
                    continue;
                }
            };
            let cluster_version = cluster_version.max(state.level());
            return Ok(Self { history, cluster_version, state, meta, base, skipped });
        }
        Err(skipped.into_iter().next().map_or(ReplayError::Missing(1), ReplayError::Source))
    }

    /// Applies the entries up to `last`, with the checks of a node's start, and calls `visit` after
    /// each.
    pub fn run(
        &mut self,
        last: Index,
        mut visit: impl FnMut(&Entry, &mut S) -> ControlFlow<()>,
    ) -> Result<(), ReplayError<H::Error>> {
        let Self { history, cluster_version, state, meta, .. } = self;
        if meta.last.index >= last {
            return Ok(());
        }

        let gate = state.gate();
        let mut end = None;
        let read = history.entries(meta.last.index, &mut |entry| {
            // The same index in another term belongs to another history.
            if entry.id == meta.last {
                return ControlFlow::Continue(());
            }
            let index = entry.id.index;
            if index != meta.last.index + 1 || entry.id.term < meta.last.term {
                return ControlFlow::Break(());
            }

            if let Payload::Command(command) = &entry.payload {
                let checked =
                    gate(command).and_then(|()| S::check_command(command, *cluster_version));
                if let Err(reason) = checked {
                    end = Some(Err(ReplayError::Entry(index, reason)));
                    return ControlFlow::Break(());
                }
                state.apply(At { index, time_ms: entry.time_ms }, command);
            }
            meta.extend_to(entry);
            if visit(entry, state).is_break() || index == last {
                end = Some(Ok(()));
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        read.map_err(ReplayError::Source)?;

        end.unwrap_or_else(|| {
            // If no entry continues the older snapshot, report the damage of the newer one: the
            // missing entries would not have been needed otherwise.
            let is_stuck = self.meta.last.index == self.base && !self.skipped.is_empty();
            if is_stuck {
                Err(ReplayError::Source(self.skipped.remove(0)))
            } else {
                Err(ReplayError::Missing(self.meta.last.index + 1))
            }
        })
    }
}

fn before_the_log(history: &(impl History + ?Sized)) -> SnapshotMeta {
    // A snapshot must name a voter. The log does so soon, and a restore replaces them anyway.
    let alone = Configuration::founding([(history.identity().node.max(1), String::new())]);
    let configuration = LoggedConfiguration::founding(alone);
    SnapshotMeta { last: EntryId::ZERO, time_ms: 0, configuration }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Kv, Limits};
    use crate::replay::{Snapshot, Visit};
    use crate::storage::Identity;

    /// Has the entries 1 to 8 of term 2, and snapshots after the entries 3 and 6.
    struct Past {
        identity: Identity,
        log: Vec<EntryId>,
        bases: Vec<Index>,
        damaged: Vec<Index>,
    }

    impl History for Past {
        type Error = StorageError;

        fn identity(&self) -> &Identity {
            &self.identity
        }

        fn bases(&self) -> Vec<Index> {
            self.bases.clone()
        }

        fn snapshot(&self, base: Index) -> Result<Option<Snapshot>, StorageError> {
            if self.damaged.contains(&base) {
                let problem = base.to_string();
                return Err(StorageError::Unusable { path: "past".into(), problem, advice: "" });
            }
            let mut state = Vec::new();
            Kv::write_snapshot(&Kv::new(Limits::default()).snapshot(), &mut state).unwrap();
            let last = EntryId { term: 2, index: base };
            let meta = SnapshotMeta { last, ..before_the_log(self) };
            Ok((base > 0).then(|| Snapshot { meta, state: Box::new(io::Cursor::new(state)) }))
        }

        fn entries(&self, after: Index, visit: Visit<'_>) -> Result<(), StorageError> {
            let mut ids = self.log.iter().filter(|id| id.index >= after);
            _ = ids
                .try_for_each(|id| visit(&Entry { id: *id, time_ms: 0, payload: Payload::Empty }));
            Ok(())
        }
    }

    #[derive(Debug, PartialEq)]
    enum Outcome {
        Base(Index),
        Missing(Index),
        Damaged(Index),
    }

    fn replay(last: Index, change: impl FnOnce(&mut Past)) -> Outcome {
        let mut past = Past {
            identity: Identity { cluster: "c".into(), node: 1, machine: "m".into() },
            log: Vec::from_iter((1..=8).map(|index| EntryId { term: 2, index })),
            bases: vec![0, 3, 6],
            damaged: Vec::new(),
        };
        change(&mut past);
        match Replay::up_to(&past, Kv::new(Limits::default()), last, u32::MAX) {
            Ok(replay) => {
                assert_eq!(replay.meta.last.index, last);
                Outcome::Base(replay.base)
            }
            Err(ReplayError::Missing(index)) => Outcome::Missing(index),
            Err(ReplayError::Source(StorageError::Unusable { problem, .. })) => {
                Outcome::Damaged(problem.parse().unwrap())
            }
            Err(_) => panic!("the store refuses its own snapshot or an empty entry"),
        }
    }

    #[test]
    fn a_replay_begins_at_the_newest_intact_snapshot_that_has_no_later_entry() {
        for (last, base) in (0..).zip([0, 0, 0, 3, 3, 3, 6, 6, 6]) {
            assert_eq!(replay(last, |_| ()), Outcome::Base(base), "up to {last}");
        }
        assert_eq!(replay(9, |_| ()), Outcome::Missing(9));
        assert_eq!(replay(2, |past| past.bases = vec![3, 6]), Outcome::Missing(1));
        for (damaged, base) in [(vec![3], 6), (vec![6], 3), (vec![3, 6], 0)] {
            assert_eq!(replay(7, |past| past.damaged = damaged), Outcome::Base(base));
        }
        assert_eq!(replay(7, |past| past.damaged = vec![0, 3, 6]), Outcome::Damaged(6));
    }

    #[test]
    fn a_replay_fails_only_for_a_gap_between_its_snapshot_and_its_end() {
        for gap in 1..=8 {
            let expected =
                if matches!(gap, 4 | 5) { Outcome::Missing(gap) } else { Outcome::Base(3) };
            assert_eq!(replay(5, |past| past.log.retain(|id| id.index != gap)), expected);
        }
    }

    #[test]
    fn a_replay_takes_no_entries_of_another_history() {
        for (index, term, expected) in [
            (3, 1, Outcome::Missing(4)),
            (3, 3, Outcome::Missing(4)),
            (4, 1, Outcome::Missing(4)),
            (5, 1, Outcome::Missing(5)),
            (5, 3, Outcome::Base(3)),
        ] {
            let outcome = replay(5, |past| past.log[index - 1].term = term);
            assert_eq!(outcome, expected, "entry {index} of term {term}");
        }
    }

    #[test]
    fn a_damaged_snapshot_is_blamed_only_if_no_entry_continues_the_older_one() {
        for (gap, expected) in [(4, Outcome::Damaged(6)), (5, Outcome::Missing(5))] {
            let outcome = replay(7, |past| {
                past.damaged = vec![6];
                past.log.retain(|id| id.index != gap);
            });
            assert_eq!(outcome, expected);
        }
    }
}
