//! The state machine of a node's blocked Redis clients. It has no clock, thread or socket.

use std::fmt;

use crate::kv::{Events, Revision};
use crate::redis::blocking::clients::record;
pub use crate::redis::blocking::waiters::{Change, Demand, Id, Outcome, Output, Wait, Waiters};
use crate::redis::pubsub::reader::FeedReader;

/// Reads one node's feed for its [`Waiters`], as the `feed` thread does.
#[derive(Default)]
pub struct Feed(FeedReader);

impl fmt::Debug for Feed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Feed").finish_non_exhaustive()
    }
}

impl Feed {
    /// Reports the changes since the last call. Returns the revision up to which `events` go.
    pub fn follow<R>(&mut self, events: Events, waiters: &mut Waiters<R>) -> Revision {
        let (feed, last) = events.into_feed();
        let is_starting = self.0.delivered().is_none();
        if is_starting {
            self.0.restart(waiters.first_unseen());
        }

        let has_gap = self.0.receive(0, &feed, last).is_some();
        if let Some(delivered) = self.0.delivered().filter(|_| is_starting || has_gap) {
            waiters.skip_to(delivered.start);
        }

        loop {
            self.0.deliver(|notice| record(notice, waiters));
            if !self.0.has_undelivered() {
                return last;
            }
        }
    }
}
