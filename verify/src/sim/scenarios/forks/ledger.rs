//! Every history of a run, recorded from the commands that replicas apply.
//!
//! The ledger relies on neither lineages nor origins nor the fork command, which are under test. A
//! history starts with the first command after an empty state, or after a state that the operator
//! put into a data directory. Anywhere else, two replicas must apply the same next command.

use std::collections::BTreeSet;

use bytes::Bytes;
use raftkv::kv::{Kv, Reply, Revision, SessionId};
use raftkv::machine::{At, StateMachine};
use raftkv::raft::{Index, Payload, Raft};
use raftkv::users::Principal;

use crate::sim::client::history::number_of;
use crate::sim::{Failure, Time};

pub(super) const EQUAL_REPLICAS: &str = "replicas are equal";

/// A state in the ledger. The default is the empty state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub history: usize,
    /// How many commands of that history are applied.
    pub step: usize,
}

/// What the operator knew when restoring or recovering a data directory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cut {
    /// The last log index that the directory kept.
    pub index: Index,
    pub time: Time,
    /// The highest fencing token that any client had received.
    pub token: Revision,
}

struct Step {
    at: At,
    command: Bytes,
    /// When the first replica applied it.
    time: Time,
    state: Kv,
}

pub(super) struct History {
    /// The state that it forked from, if that state is in another history.
    parent: Option<Position>,
    pub cut: Cut,
    pub initial: Kv,
    steps: Vec<Step>,
    sessions: BTreeSet<SessionId>,
}

impl History {
    fn state(&self, step: usize) -> &Kv {
        self.steps[..step].last().map_or(&self.initial, |step| &step.state)
    }

    /// Every state that was the latest one at some moment since `time`.
    pub fn states_since(&self, time: Time) -> impl Iterator<Item = &Kv> {
        let first = self.steps.partition_point(|step| step.time < time);
        (first..=self.steps.len()).map(|step| self.state(step))
    }
}

pub(super) struct Ledger {
    pub histories: Vec<History>,
    pub now: Time,
    /// The first failed check. `apply` cannot return an error, so the event loop collects it here.
    pub failure: Option<Failure>,
}

impl Ledger {
    pub fn new(empty: Kv) -> Self {
        let mut ledger = Self { histories: Vec::new(), now: 0, failure: None };
        ledger.add(None, Cut::default(), empty);
        ledger
    }

    /// Starts a history.
    pub fn add(&mut self, parent: Option<Position>, cut: Cut, initial: Kv) -> Position {
        let history = self.histories.len();
        self.histories.push(History {
            parent,
            cut,
            initial,
            steps: Vec::new(),
            sessions: BTreeSet::new(),
        });
        Position { history, step: 0 }
    }

    pub fn state(&self, position: Position) -> &Kv {
        self.histories[position.history].state(position.step)
    }

    /// Whether replicas at these positions can belong to one cluster.
    pub fn are_compatible(&self, a: Position, b: Position) -> bool {
        let precedes = |a: Position, b: Position| {
            a == Position::default() || self.histories[b.history].parent == Some(a)
        };
        a.history == b.history || precedes(a, b) || precedes(b, a)
    }

    /// The states that a replica at `from` may have served since `time`. A restored replica is at
    /// its backup's position until it applies a command, but has left that history. Its log then
    /// shows which history it has joined, if any has begun.
    pub fn states_of_replica(&self, from: Position, cut: Cut, raft: &Raft, time: Time) -> Vec<&Kv> {
        if self.state(from).last().index > cut.index {
            return self.histories[from.history].states_since(time).collect();
        }
        let is_logged = |step: &Step| {
            let entry = raft.entry(step.at.index);
            entry.is_some_and(|it| it.payload == Payload::Command(step.command.clone()))
        };
        let is_joined =
            |it: &&History| it.parent == Some(from) && it.steps.first().is_some_and(is_logged);
        match self.histories.iter().find(is_joined) {
            Some(history) => history.states_since(time).collect(),
            None => vec![self.state(from)],
        }
    }

    /// Records that a replica at `from` applies a command, and returns its next position.
    pub fn advance(&mut self, mut from: Position, cut: Cut, at: At, command: &Bytes) -> Position {
        let is_same = |step: &Step| step.at == at && step.command == command;
        let starts =
            |it: &History| it.parent == Some(from) && it.steps.first().is_some_and(is_same);
        if let Some(history) = self.histories.iter().position(starts) {
            return Position { history, step: 1 };
        }
        if self.state(from).last().index <= cut.index {
            from = self.add(Some(from), cut, self.state(from).clone());
        }
        match self.histories[from.history].steps.get(from.step) {
            None => self.append(from, at, command),
            Some(known) if is_same(known) => {}
            Some(known) => {
                let detail = format!(
                    "after {from:?}, replicas apply {:?} at {:?} and {command:?} at {at:?}",
                    known.command, known.at
                );
                self.failure.get_or_insert(Failure::new(EQUAL_REPLICAS, detail));
            }
        }
        Position { step: from.step + 1, ..from }
    }

    fn append(&mut self, last: Position, at: At, command: &Bytes) {
        let history = &mut self.histories[last.history];
        let mut state = history.state(last.step).clone();
        let reply = state.apply(at, command);
        state.take_checkpoint();
        let number = Principal::read(command).ok().and_then(|(_, it)| number_of(it));
        match (reply, number) {
            (Reply::Opened(session), _) => drop(history.sessions.insert(session)),
            (Reply::NoSession(_) | Reply::Denied(_), _) => {}
            (reply, Some((session, _))) if !history.sessions.contains(&session) => {
                let detail = format!("after {last:?}, session {session} gets {reply:?}");
                let failure = Failure::new("a session ends with its history", detail);
                self.failure.get_or_insert(failure);
            }
            _ => {}
        }
        history.steps.push(Step { at, command: command.clone(), time: self.now, state });
    }
}
