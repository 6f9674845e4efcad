//! Decides when to ask the node for a copy of its events, or to confirm that it is current.
//!
//! A lagging follower would start a watch before changes that are already acknowledged, and would
//! judge it by outdated users. So a request gets a [`Ticket`], and waits for a copy that was taken
//! after a confirmation that began after the request. One confirmation serves all that wait.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use crate::kv::Events;

/// The pause after a failed confirmation.
const RETRY: Duration = Duration::from_millis(20);

/// The number of a confirmation.
pub(super) type Ticket = u64;

/// A question to the node.
pub(super) enum Ask {
    Confirm,
    /// For a copy, once this log index is applied.
    Copy(u64, Purpose),
}

#[derive(Clone, Copy)]
pub(super) enum Purpose {
    /// There is no copy.
    First,
    /// Follows the previous copy, and may take arbitrarily long.
    Next,
    /// Follows a confirmation.
    Confirmed,
    /// A [complete](crate::machine::StateMachine::complete_events) copy, which is used once.
    Complete,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Confirmation {
    #[default]
    Idle,
    Asked,
    Succeeded,
    Copying,
}

#[derive(Default)]
pub(super) struct Source {
    /// The latest copy, until it is taken.
    newer: Option<Box<Events>>,
    /// The log index of the latest copy.
    applied: u64,
    awaits_first: bool,
    awaits_next: bool,
    awaits_complete: bool,
    confirmation: Confirmation,
    retry_at: Duration,
    /// The highest ticket that was handed out.
    wanted: Ticket,
    begun: Ticket,
    /// The highest ticket that the latest copy serves.
    reached: Ticket,
}

impl Source {
    pub fn ticket(&mut self) -> Ticket {
        self.wanted = self.begun + 1;
        self.wanted
    }

    pub fn confirmed(&mut self, is_current: bool, now: Duration) {
        if is_current {
            self.confirmation = Confirmation::Succeeded;
        } else {
            self.confirmation = Confirmation::Idle;
            self.retry_at = now + RETRY;
        }
    }

    /// Takes a copy of the events. A confirmed copy bypasses the inbox, and can overtake an older
    /// copy. The older copy is then dropped, because watches must not go back in time.
    pub fn receive(&mut self, purpose: Purpose, applied: u64, events: Box<Events>) {
        match purpose {
            Purpose::First => self.awaits_first = false,
            Purpose::Next => self.awaits_next = false,
            Purpose::Complete => return self.awaits_complete = false,
            Purpose::Confirmed => {
                self.confirmation = Confirmation::Idle;
                self.reached = self.begun;
            }
        }
        if applied >= self.applied {
            self.newer = Some(events);
            self.applied = applied;
        }
    }

    /// The latest copy, and the highest ticket that it serves.
    pub fn take(&mut self) -> Option<(Box<Events>, Ticket)> {
        Some((self.newer.take()?, self.reached))
    }

    /// The copy from before a compaction, if the latest copy has one.
    pub fn before_compaction(&self) -> Option<Arc<Events>> {
        self.newer.as_ref()?.before_compaction.clone()
    }

    pub fn has_newer(&self) -> bool {
        self.newer.is_some()
    }

    /// Notes that no request waits any more.
    pub fn forget_tickets(&mut self) {
        self.wanted = self.reached;
    }

    /// When a failed confirmation is repeated, if that is after `now`.
    pub fn due(&self, now: Duration) -> Option<Duration> {
        Some(self.retry_at).filter(|at| *at > now && self.wanted > self.reached)
    }

    /// The next question. `need` is the copy that the caller could use now.
    pub fn ask(&mut self, need: Option<Purpose>, now: Duration) -> Option<Ask> {
        match self.confirmation {
            Confirmation::Idle if self.wanted > self.reached && now >= self.retry_at => {
                self.confirmation = Confirmation::Asked;
                self.begun += 1;
                return Some(Ask::Confirm);
            }
            Confirmation::Succeeded => {
                self.confirmation = Confirmation::Copying;
                return Some(Ask::Copy(0, Purpose::Confirmed));
            }
            _ => {}
        }

        let purpose = need.filter(|_| self.newer.is_none())?;
        let (is_awaited, index) = match purpose {
            Purpose::Next => (&mut self.awaits_next, self.applied + 1),
            Purpose::First | Purpose::Confirmed => (&mut self.awaits_first, 0),
            Purpose::Complete => (&mut self.awaits_complete, 0),
        };
        (!mem::replace(is_awaited, true)).then_some(Ask::Copy(index, purpose))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Kv, Limits};
    use crate::machine::StateMachine;

    #[test]
    fn a_copy_that_was_overtaken_is_dropped_and_asked_for_again() {
        let (mut source, now) = (Source::default(), Duration::ZERO);
        let copy = || Box::new(Kv::new(Limits::default()).events());
        assert!(matches!(source.ask(Some(Purpose::Next), now), Some(Ask::Copy(1, _))));
        source.receive(Purpose::Confirmed, 7, copy());
        assert!(source.take().is_some());

        source.receive(Purpose::Next, 6, copy());
        assert!(source.take().is_none(), "the watches went back in time");
        assert!(matches!(source.ask(Some(Purpose::Next), now), Some(Ask::Copy(8, _))));
    }
}
