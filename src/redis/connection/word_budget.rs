//! Bounds the memory of parsed commands that wait for the cluster. A short command takes ten times
//! its input, and a short word of a handler more, so the limits on input do not.
//!
//! While the budget is used up, connections parse only a few words at a time, and a longer command
//! waits unparsed. No connection is closed: that would not free its command.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::memory::{Claim, Pool};
use crate::net::ReadPause;

/// An upper bound on the memory of a parsed word, besides its text.
const WORD_BYTES: usize = 100;

/// Up to this many words of a connection are not counted, and never wait.
pub const FEW_WORDS: usize = 256;

pub struct WordBudget {
    memory: Pool,
    waiting: Mutex<VecDeque<ReadPause>>,
}

/// The words of one connection, while a request of it is in flight.
pub struct WordPermit {
    budget: Arc<WordBudget>,
    bytes: usize,
    claim: Claim,
}

impl WordBudget {
    pub fn new(memory: Pool) -> Self {
        Self { memory, waiting: Mutex::default() }
    }

    pub fn is_used_up(&self) -> bool {
        self.memory.is_exceeded()
    }

    pub fn take(self: &Arc<Self>, words: usize) -> Option<WordPermit> {
        (words > FEW_WORDS).then(|| WordPermit {
            budget: self.clone(),
            bytes: words * WORD_BYTES,
            claim: self.memory.charge(words * WORD_BYTES),
        })
    }

    /// Keeps a connection paused until there may be room.
    pub fn wait(&self, pause: ReadPause) {
        // The lock comes first, or the last permit could be released before the pause is queued.
        let mut waiting = self.waiting.lock();
        if self.is_used_up() {
            waiting.push_back(pause);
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
        self.claim.resize(self.bytes);
    }

    /// Stops counting the words, and resumes connections that wait for room. Idempotent.
    pub fn release(&self) {
        let mut waiting = self.budget.waiting.lock();
        self.claim.resize(0);
        // Each connection that is resumed in vain parses its command again.
        let count = match self.budget.memory.used() {
            0 => waiting.len(),
            _ => waiting.len().min(2),
        };
        let resumed: Vec<_> = waiting.drain(..count).collect();
        drop(waiting);
        drop(resumed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewed_permit_counts_once() {
        let budget = Arc::new(WordBudget::new(Pool::fixed(1000 * WORD_BYTES)));
        let permit = budget.take(1001).unwrap();
        permit.release();
        assert!(!budget.is_used_up());
        permit.renew();
        permit.renew();
        assert!(budget.is_used_up());
        drop(permit);
        assert_eq!(budget.memory.used(), 0);
    }
}
