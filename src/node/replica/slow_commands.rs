//! Limits how many [slow](StateMachine::is_slow) commands of one user are in the log unapplied.
//!
//! Every replica applies the log in order. A burst of expensive transactions would therefore delay
//! all later writes, and the renewals of leases, by the sum of their times. With this limit other
//! users wait for one of them.
//!
//! Most commands that may be slow are not. So while a user's commands wait, the limit grows with
//! each one that is applied quickly. It returns to 1 after one that is not.

use std::collections::{BTreeMap, VecDeque};

use crate::fair_queue::{User, user_of};
use crate::machine::StateMachine;
use crate::raft::Index;

/// A batch that takes longer to apply counts as slow.
const SLOW_BATCH_MS: u64 = 50;
const MAX_EXTRA: usize = 15;
/// The extra commands are halved this often, so that an idle user starts at 1 again.
const HALF_LIFE_MS: u64 = 1000;

#[derive(Debug, Default)]
struct Window {
    used: usize,
    /// How many commands are allowed beyond the first.
    extra: usize,
    /// Whether a command has had to wait since the window was last empty.
    is_too_small: bool,
}

#[derive(Debug)]
pub(super) struct SlowCommands {
    pub(super) is_slow: fn(&[u8]) -> bool,
    /// In log order.
    unapplied: VecDeque<(Index, User)>,
    windows: BTreeMap<User, Window>,
    /// When the state machine took its current batch.
    batch_began_ms: u64,
    halved_at_ms: u64,
}

impl Default for SlowCommands {
    fn default() -> Self {
        Self {
            is_slow: |_| false,
            unapplied: VecDeque::new(),
            windows: BTreeMap::new(),
            batch_began_ms: 0,
            halved_at_ms: 0,
        }
    }
}

impl SlowCommands {
    pub fn of<S: StateMachine>() -> Self {
        Self { is_slow: S::is_slow, ..Self::default() }
    }

    pub fn must_wait(&self, command: &[u8]) -> bool {
        let is_full = |window: &Window| window.used > window.extra;
        !self.unapplied.is_empty()
            && self.windows.get(&user_of(command)).is_some_and(is_full)
            && (self.is_slow)(command)
    }

    pub fn note_waiting(&mut self, command: &[u8]) {
        if let Some(window) = self.windows.get_mut(&user_of(command)) {
            window.is_too_small = true;
        }
    }

    pub fn note_logged(&mut self, index: Index, command: &[u8]) {
        if (self.is_slow)(command) {
            let user = user_of(command);
            self.unapplied.push_back((index, user));
            self.windows.entry(user).or_default().used += 1;
        }
    }

    pub fn note_batch(&mut self, now_ms: u64) {
        self.batch_began_ms = now_ms;
    }

    /// Returns whether a waiting command may have room now.
    pub fn note_applied(&mut self, applied: Index, now_ms: u64) -> bool {
        let before = self.unapplied.len();
        let was_slow = now_ms > self.batch_began_ms + SLOW_BATCH_MS;
        while let Some((_, user)) = self.unapplied.pop_front_if(|(index, _)| *index <= applied) {
            let window = self.windows.entry(user).or_default();
            window.used -= 1;
            window.extra = if was_slow {
                0
            } else {
                MAX_EXTRA.min(window.extra + usize::from(window.is_too_small))
            };
            window.is_too_small &= window.used > 0;
        }
        self.unapplied.len() < before
    }

    pub fn tick(&mut self, now_ms: u64) {
        if now_ms >= self.halved_at_ms + HALF_LIFE_MS {
            self.halved_at_ms = now_ms;
            self.windows.retain(|_, window| {
                window.extra /= 2;
                window.used + window.extra > 0
            });
        }
    }

    /// Forgets all unapplied commands. Call when leadership ends: the entries may never be applied.
    pub fn clear(&mut self) {
        self.unapplied.clear();
        self.windows.clear();
    }
}

#[cfg(test)]
mod tests;
