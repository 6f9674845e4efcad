//! The clients of `WAIT` and `WAITAOF`, which wait at the leader for more copies than a majority.
//!
//! A wait does not count on followers that the leader no longer hears. Libraries ask for all the
//! replicas that `INFO` has shown, and would otherwise run into their timeout at every write.

use std::mem;
use std::time::Instant;

use parking_lot::Mutex;

use super::client::responder::Responder;
use crate::net::Replies;
use crate::resp::Value;

pub struct Wait {
    pub responder: Responder,
    /// The commit index when the command arrived, which covers the client's writes.
    pub index: u64,
    pub wanted: usize,
    /// The other copies that every committed entry has.
    pub at_least: usize,
    pub deadline: Option<Instant>,
    pub to_reply: fn(usize) -> Value,
}

impl Wait {
    /// The number of other copies, if the wait is over. `followers` is `None` except at a leader.
    fn result(&self, followers: Option<&[u64]>, now: Instant) -> Option<usize> {
        let followers = followers.unwrap_or_default();
        let copies = followers.iter().filter(|index| **index >= self.index).count();
        let copies = copies.max(self.at_least);
        let is_over = copies >= self.wanted.min(followers.len())
            || self.deadline.is_some_and(|deadline| deadline <= now)
            || self.responder.connection().is_closed();
        is_over.then_some(copies)
    }
}

/// Each client has at most one wait here.
#[derive(Default)]
pub struct Waits(Mutex<Vec<Wait>>);

impl Waits {
    pub fn add(&self, wait: Wait) {
        self.0.lock().push(wait);
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Answers the clients whose wait is over.
    pub fn poll(&self, follower_indexes: impl FnOnce() -> Option<Vec<u64>>) {
        let waits = mem::take(&mut *self.0.lock());
        if waits.is_empty() {
            return;
        }

        let followers = follower_indexes();
        let now = Instant::now();
        let mut replies = Replies::new();
        for wait in waits {
            match wait.result(followers.as_deref(), now) {
                Some(copies) => wait.responder.send(&[(wait.to_reply)(copies)], &mut replies),
                None => self.add(wait),
            }
        }
        replies.flush();
    }

    /// Drops all waits, which closes their clients' connections.
    pub fn stop(&self) {
        let waits = mem::take(&mut *self.0.lock());
        drop(waits);
    }
}
