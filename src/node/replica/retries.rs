//! Finds the log entry of a request that is retried while it is still in progress.
//!
//! Appending the retry would add load exactly when the cluster is slow. Entries are indexed only
//! once they are a tick old, so a cluster that keeps up pays nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::machine::StateMachine;
use crate::raft::{EntryId, Index, Payload, Raft, RoleName};

#[derive(Debug)]
pub(crate) struct Retries {
    request_id: fn(&[u8]) -> Option<u128>,
    /// The leader's unapplied entries up to `indexed`, by request id.
    by_id: BTreeMap<u128, Index>,
    /// The same in log order.
    in_order: VecDeque<(Index, u128)>,
    indexed: Index,
    /// The last index at the previous tick.
    last_at_tick: Index,
    /// The unapplied entries that have had their early reply. An entry has only one, so a retry
    /// that joined the entry would wait for the slow command, and its lease could expire.
    answered_early: BTreeSet<Index>,
}

impl Default for Retries {
    fn default() -> Self {
        Self::with(|_| None)
    }
}

impl Retries {
    pub fn of<S: StateMachine>() -> Self {
        Self::with(S::request_id)
    }

    fn with(request_id: fn(&[u8]) -> Option<u128>) -> Self {
        Self {
            request_id,
            by_id: BTreeMap::new(),
            in_order: VecDeque::new(),
            indexed: 0,
            last_at_tick: 0,
            answered_early: BTreeSet::new(),
        }
    }

    pub fn note_early_reply(&mut self, index: Index) {
        self.answered_early.insert(index);
    }

    /// Entries up to `applying` have been handed to the state machine.
    pub fn tick(&mut self, raft: &Raft, applying: Index) {
        self.answered_early = self.answered_early.split_off(&(applying + 1));

        // During a replay, millions of unapplied entries may be on disk only.
        if raft.role() != RoleName::Leader || raft.replay_position().is_some() {
            *self = Self {
                // A follower computes early replies too, and may get the retries once it leads.
                answered_early: std::mem::take(&mut self.answered_early),
                ..Self::with(self.request_id)
            };
            return;
        }

        while let Some((index, id)) = self.in_order.pop_front_if(|(index, _)| *index <= applying) {
            // A later copy may have taken its place.
            if self.by_id.get(&id) == Some(&index) {
                self.by_id.remove(&id);
            }
        }

        for index in self.indexed.max(applying) + 1..=self.last_at_tick {
            if let Some((_, command)) = command_at(raft, index)
                && let Some(id) = (self.request_id)(command)
            {
                self.by_id.insert(id, index);
                self.in_order.push_back((index, id));
            }
        }
        self.indexed = std::mem::replace(&mut self.last_at_tick, raft.last().index);
    }

    /// The leader's entry after `applying` that holds this command.
    pub fn find(&self, raft: &Raft, applying: Index, command: &Bytes) -> Option<EntryId> {
        if self.by_id.is_empty() || raft.role() != RoleName::Leader {
            return None;
        }
        let index = *self.by_id.get(&(self.request_id)(command)?)?;
        if self.answered_early.contains(&index) {
            return None;
        }
        let (entry, logged) = command_at(raft, index)?;
        // Ids can be guessed. Equal bytes also mean the same principal.
        (index > applying && logged == command).then_some(entry)
    }
}

fn command_at(raft: &Raft, index: Index) -> Option<(EntryId, &Bytes)> {
    let entry = raft.entry(index)?;
    match &entry.payload {
        Payload::Command(command) => Some((entry.id, command)),
        _ => None,
    }
}
