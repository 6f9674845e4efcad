//! The history's credit: the bytes by which it may exceed its size, from cluster version 8.
//!
//! Every snapshot holds the history, and Redis clients never read it. So only the changes of
//! native, HTTP and etcd clients add credit: each its own weight, for as long as the history would
//! keep the change if no Redis client wrote.
//!
//! The credit outlasts a change that Redis writes push out. Otherwise each dropped change would
//! shrink the history further, and one burst of Redis writes would drop all of it.

use super::retention::{KEEP_MS, MAX_CHANGES};
use super::{Event, History, Now};
use crate::kv::data::stamp::Until;
use crate::kv::data::value::ValueRef;

/// A period lasts at most [`KEEP_MS`] / `PERIODS`, and has about [`MAX_CHANGES`] / `PERIODS`
/// changes at most.
const PERIODS: u64 = 10;
/// Bounds the closed periods: each of the two limits closes at most `PERIODS + 2` of them.
pub(in crate::kv) const MAX_CLOSED: usize = 32;

/// Consecutive changes whose credit expires together.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::kv) struct Period {
    /// The cluster time of the last change.
    pub last_ms: u64,
    pub changes: u64,
    /// The credit of the changes.
    pub bytes: u64,
}

/// Replicated state.
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Credit {
    /// The bytes of expired credit that the history has not given back yet.
    pub expired: u64,
    /// The period to which new changes are added.
    pub open: Period,
    /// The earlier periods, oldest first.
    pub closed: Vec<Period>,
}

impl Credit {
    /// The credit, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.expired + self.sum(|period| period.bytes)
    }

    fn sum(&self, of: impl Fn(&Period) -> u64) -> u64 {
        of(&self.open) + self.closed.iter().map(&of).sum::<u64>()
    }

    /// Lets old periods expire. Of the `used` bytes of the credit, takes back at most `step`.
    pub(super) fn tick(&mut self, now_ms: u64, used: u64, step: u64) {
        let period_ms = KEEP_MS / PERIODS;
        let is_over = self.open.last_ms / period_ms < now_ms / period_ms
            || self.open.changes >= MAX_CHANGES as u64 / PERIODS;
        if is_over && self.open.bytes > 0 {
            self.closed.push(std::mem::take(&mut self.open));
        }

        while let Some(first) = self.closed.first()
            && (now_ms.saturating_sub(first.last_ms) > KEEP_MS
                || self.sum(|period| period.changes) - first.changes >= MAX_CHANGES as u64)
        {
            self.expired += self.closed.remove(0).bytes;
        }

        if self.expired > 0 {
            let needed = used.saturating_sub(self.sum(|period| period.bytes));
            self.expired = self.expired.min(needed).saturating_sub(step);
        }
    }

    /// The state as snapshots and digests have it.
    pub fn numbers(&self) -> impl Iterator<Item = u64> {
        let periods = [&self.open].into_iter().chain(&self.closed);
        let periods = periods.flat_map(|period| [period.last_ms, period.changes, period.bytes]);
        [self.expired, self.closed.len() as u64].into_iter().chain(periods)
    }
}

impl History {
    /// Enables cluster version 8 for a history of this size. Its changes do not say which protocol
    /// made them, so all the room that they take counts as new credit.
    pub fn require_credit(&mut self, now_ms: u64, size: usize) {
        let open = Period {
            last_ms: now_ms,
            changes: 0,
            bytes: self.bytes.min(self.limit(size)).saturating_sub(size) as u64,
        };
        self.credit.get_or_insert(Credit { open, ..Credit::default() });
    }

    /// Adds the credit for a change of the current command.
    pub(super) fn add_credit(&mut self, event: &Event) {
        if let Some(period) = self.period_for(event) {
            period.last_ms = event.meta.time_ms;
            period.changes += 1;
            period.bytes += room_for(event);
        }
    }

    /// Reverses [`Self::add_credit`] for a change that is coalesced, and then added again.
    pub(super) fn remove_credit(&mut self, event: &Event) {
        if let Some(period) = self.period_for(event) {
            period.changes = period.changes.saturating_sub(1);
            period.bytes = period.bytes.saturating_sub(room_for(event));
        }
    }

    /// The period that gets a change's credit; `None` if it has none. Any command can
    /// expire keys, and a TTL does not say which protocol set it. Redis has no leases, so only
    /// their expiry adds credit.
    fn period_for(&mut self, event: &Event) -> Option<&mut Period> {
        let is_credited = match event.now {
            Now::Value(_) | Now::Deleted => self.adds_credit,
            Now::Expired => matches!(event.previous?.stamp()?.until, Until::Lease(_)),
        };
        is_credited.then_some(&mut self.credit.as_mut()?.open)
    }
}

/// The weight of a change, plus what it adds to the weight of the key's expiry. The end of a TTL
/// adds no credit, so it would otherwise shorten the history even without Redis clients.
fn room_for(event: &Event) -> u64 {
    let added = match event.now {
        Now::Value(value) => expiry_weight(event.key, value).map_or(0, |weight| {
            let before = event.previous.and_then(|previous| expiry_weight(event.key, previous));
            weight.saturating_sub(before.unwrap_or(0))
        }),
        Now::Deleted | Now::Expired => 0,
    };
    (event.weight() + added) as u64
}

/// The weight of the change that the end of the value's TTL will add; `None` if it has no TTL.
fn expiry_weight(key: &[u8], value: ValueRef) -> Option<usize> {
    matches!(value.stamp()?.until, Until::Time(_)).then(|| {
        let mut expiry = Event::new(0, key, Now::Expired, Some(value));
        expiry.weigh(None);
        expiry.weight()
    })
}
