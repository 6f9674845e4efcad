//! Decides what happens to waiting clients while their node may not be following the log.
//!
//! A node without a leader may be partitioned, so its subscribers must soon go elsewhere. A node
//! that hears its leader and still cannot confirm its state is usually behind one long entry. Its
//! clients lose nothing by waiting, except that their caches go stale. A node that is stalled, such
//! as by a hung disk, closes them without these limits.
//!
//! Blocked clients miss nothing, and most know only this node's address. They wait longest.

use std::time::Duration;

/// How often the node confirms its state while it has listeners.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);
/// How long a client's cache may be stale.
pub const MAX_STALE: Duration = Duration::from_secs(2);
/// How long the node may be without a leader. Longer than several elections.
const MAX_LEADERLESS: Duration = Duration::from_secs(5);
/// How long the node may fail to confirm its state although it has a leader.
const MAX_UNCONFIRMED: Duration = Duration::from_secs(60);
/// How long blocked clients stay at such a node. Behind a load balancer or with Sentinel, a new
/// connection may reach a better one.
const MAX_BLOCKED: Duration = Duration::from_secs(120);

#[derive(Default)]
pub struct Liveness {
    is_confirming: bool,
    confirm_at: Duration,
    /// When the first of the confirmations that have failed in a row began.
    failing_since: Option<Duration>,
    leaderless_since: Option<Duration>,
    invalidated_at: Duration,
    disconnected_at: Duration,
}

/// What the node must do to its listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    InvalidateCaches,
    CloseTrackers,
    CloseAll,
}

impl Liveness {
    /// Whether to begin a confirmation now, whose result must go to [`Self::confirmed`].
    pub fn begin_confirmation(&mut self, now: Duration) -> bool {
        let is_due = !self.is_confirming && now >= self.confirm_at;
        if is_due {
            self.is_confirming = true;
            self.confirm_at = now + CONFIRM_INTERVAL;
        }
        is_due
    }

    pub fn confirmed(&mut self, began: Duration, is_current: bool) {
        self.is_confirming = false;
        self.failing_since = (!is_current).then(|| self.failing_since.unwrap_or(began));
    }

    /// Forgets earlier failures, when there are no listeners.
    pub fn reset(&mut self) {
        self.failing_since = None;
        self.leaderless_since = None;
    }

    /// Whether to disconnect all blocked clients now. Those that return get the same time again.
    pub fn has_waited_too_long(&mut self, now: Duration) -> bool {
        let began = self.leaderless_since.into_iter().chain(self.failing_since).min();
        let is_due = began.is_some_and(|at| now >= at.max(self.disconnected_at) + MAX_BLOCKED);
        if is_due {
            self.disconnected_at = now;
        }
        is_due
    }

    pub fn check(
        &mut self,
        now: Duration,
        has_leader: bool,
        is_stalled: impl FnOnce() -> bool,
    ) -> Option<Action> {
        self.leaderless_since = (!has_leader).then(|| self.leaderless_since.unwrap_or(now));
        if self.failing_since.is_some() && is_stalled() {
            return Some(Action::CloseAll);
        }

        let since = |time: Option<Duration>| now.saturating_sub(time.unwrap_or(now));
        let leaderless = since(self.leaderless_since);
        let failing = since(self.failing_since);
        if leaderless >= MAX_LEADERLESS || failing >= MAX_UNCONFIRMED {
            Some(Action::CloseAll)
        } else if leaderless >= MAX_STALE {
            Some(Action::CloseTrackers)
        } else if has_leader && failing >= MAX_STALE && now >= self.invalidated_at + MAX_STALE {
            self.invalidated_at = now;
            Some(Action::InvalidateCaches)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_node_closes_its_listeners_at_the_first_failed_confirmation() {
        let mut liveness = Liveness::default();
        let now = Duration::ZERO;
        assert_eq!(liveness.check(now, true, || true), None);
        liveness.confirmed(now, false);
        assert_eq!(liveness.check(now, true, || false), None);
        assert_eq!(liveness.check(now, true, || true), Some(Action::CloseAll));
    }
}
