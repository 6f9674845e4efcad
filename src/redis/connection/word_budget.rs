//! Bounds the memory of parsed commands that wait for the cluster. A short word takes 50 times its
//! input, so the limits on input do not.
//!
//! While the budget is used up, connections parse only a few words at a time, and a longer command
//! waits unparsed. No connection is closed: that would not free its command.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::net::ReadPause;

/// About 32 MiB.
const MAX_WORDS: usize = 320_000;

/// So many words of a connection are not counted, and never wait.
pub const FEW_WORDS: usize = 256;

#[derive(Default)]
pub struct WordBudget(Mutex<State>);

#[derive(Default)]
struct State {
    words: usize,
    waiting: VecDeque<ReadPause>,
}

/// The words of one connection, while a request of it is in flight.
pub struct WordPermit {
    budget: Arc<WordBudget>,
    words: usize,
    is_counted: AtomicBool,
}

impl WordBudget {
    pub fn is_used_up(&self) -> bool {
        self.0.lock().words >= MAX_WORDS
    }

    pub fn take(self: &Arc<Self>, words: usize) -> Option<WordPermit> {
        (words > FEW_WORDS).then(|| {
            self.0.lock().words += words;
            WordPermit {
                budget: self.clone(),
                words,
                is_counted: true.into(),
            }
        })
    }

    /// Keeps a connection paused until there may be room.
    pub fn wait(&self, pause: ReadPause) {
        let mut state = self.0.lock();
        if state.words >= MAX_WORDS {
            state.waiting.push_back(pause);
        }
    }
}

impl Drop for WordPermit {
    fn drop(&mut self) {
        self.release();
    }
}

impl WordPermit {
    /// Counts the words again after [`release`](Self::release). Idempotent.
    pub fn renew(&self) {
        let mut state = self.budget.0.lock();
        if !self.is_counted.swap(true, Ordering::Relaxed) {
            state.words += self.words;
        }
    }

    /// Idempotent.
    pub fn release(&self) {
        let mut state = self.budget.0.lock();
        if self.is_counted.swap(false, Ordering::Relaxed) {
            state.words -= self.words;
        }
        // Each connection that is resumed in vain parses its command again.
        let count = if state.words == 0 { usize::MAX } else { 2 };
        let count = count.min(state.waiting.len());
        let resumed: Vec<_> = state.waiting.drain(..count).collect();
        drop(state);
        drop(resumed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewed_permit_counts_once() {
        let budget = Arc::<WordBudget>::default();
        let permit = budget.take(MAX_WORDS).unwrap();
        permit.release();
        assert!(!budget.is_used_up());
        permit.renew();
        permit.renew();
        assert!(budget.is_used_up());
        drop(permit);
        assert_eq!(budget.0.lock().words, 0);
    }
}
