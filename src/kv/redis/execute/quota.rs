//! Holds a unit to the quota of each [share](Share) that it makes larger.

use super::Executor;
use super::estimate::{Estimate, moves_keys};
use crate::kv::keyspace::evict;
use crate::kv::keyspace::eviction::Eviction;
use crate::kv::keyspace::shares::Share;
use crate::kv::policy::quota::{ceiling, margin};
use crate::kv::redis::context::Outcome;
use crate::kv::redis::request::Job;
use crate::kv::redis::table::GROW;
use crate::users::DATABASES;

/// How the current unit is checked.
#[derive(Default)]
pub(super) struct QuotaCheck {
    /// The store's contents before the unit, in bytes; `None` if they are not checked.
    contents_before: Option<u64>,
    /// Whether the unit is checked against the quota's ceiling. That includes every unit whose
    /// contents are checked.
    checks_ceiling: bool,
    /// Whether the first change of the contents in the unit has freed memory.
    pub began_by_freeing: Option<bool>,
    /// Empty unless the unit is checked, or may evict keys.
    shares_before: Vec<Before>,
    /// The length of the notices before the unit.
    notices_before: usize,
}

/// A share before the current unit.
#[derive(Clone, Copy)]
struct Before {
    share: Share,
    usage: u64,
    contents: u64,
    may_evict: bool,
    /// Whether no other share exists.
    is_sole: bool,
}

impl Executor<'_> {
    /// Decides how the next unit is checked.
    pub(super) fn choose_checks(&mut self, contents: bool, ceiling: bool) {
        self.quota.contents_before = contents.then(|| self.contents());
        self.quota.checks_ceiling = contents || ceiling;
    }

    /// [Chooses the checks](Self::choose_checks) of one step. Returns whether it has any.
    pub(super) fn check_quota_of(&mut self, estimate: &Estimate) -> bool {
        let contents = estimate.is_write && self.may_exceed_quota(estimate);
        self.choose_checks(contents, !contents && self.may_exceed_ceiling(estimate));
        self.quota.checks_ceiling
    }

    pub(super) fn check_quota_of_transaction(&mut self, job: &Job<&[u8]>) {
        let may_grow = job.calls().any(|call| call.is(GROW))
            || job.calls().count() < job.steps.len()
            || self.cx.keyspace.reserved() > 0 && job.calls().any(moves_keys);
        let is_exempt = |step| Estimate::of(step, self.cx.version).exempt_growth > 0;
        self.choose_checks(may_grow, !may_grow && job.steps.iter().any(is_exempt));
    }

    /// Call after each command.
    #[inline]
    pub(super) fn note_first_change(&mut self) {
        if let (None, Some(before)) = (self.quota.began_by_freeing, self.quota.contents_before) {
            let order = self.contents().cmp(&before);
            self.quota.began_by_freeing = order.is_ne().then_some(order.is_lt());
        }
    }

    fn may_exceed_quota(&self, estimate: &Estimate) -> bool {
        let keyspace = &*self.cx.keyspace;
        let is_above = |share| {
            let limit = self.cx.usage_and_quota(share);
            limit.is_some_and(|(usage, quota)| usage.saturating_add(estimate.growth) > quota)
        };
        if keyspace.reserved() == 0 {
            return estimate.growth > 0 && is_above(Share::Shared);
        }

        // A command of unknown growth may also write to another database, as `COPY` does.
        let mut named = (0..DATABASES).filter(|number| estimate.databases >> number & 1 == 1);
        estimate.moves_keys
            || estimate.growth == u64::MAX
            || estimate.growth > 0 && named.any(|number| is_above(keyspace.share_of(number)))
    }

    fn may_exceed_ceiling(&self, estimate: &Estimate) -> bool {
        let growth = estimate.growth.saturating_add(estimate.exempt_growth);
        let is_above = |number| {
            let limit = self.cx.usage_and_quota(self.cx.keyspace.share_of(number));
            limit.is_some_and(|(usage, quota)| usage.saturating_add(growth) > ceiling(quota))
        };
        let mut named = (0..DATABASES).filter(|number| estimate.databases >> number & 1 == 1);
        estimate.exempt_growth > 0 && named.any(is_above)
    }

    /// Records the size of each share for the checks of the quota. Call before a unit, once it is
    /// decided whether the unit is checked. A share that the unit cannot make larger passes every
    /// check, so `only_database` saves measuring the others.
    pub(super) fn measure_shares(&mut self, only_database: Option<u8>) {
        let keyspace = &*self.cx.keyspace;
        self.quota.began_by_freeing = None;
        self.quota.shares_before.clear();
        self.quota.notices_before = self.notices.len();
        if !self.quota.checks_ceiling && !keyspace.evictions().any(Eviction::is_on) {
            return;
        }

        let is_sole = keyspace.shares().nth(1).is_none();
        let measure = |share| Before {
            share,
            usage: keyspace.usage_in(share),
            contents: keyspace.contents_in(share),
            may_evict: keyspace.may_evict_in(share),
            is_sole,
        };
        match only_database {
            Some(database) => self.quota.shares_before.push(measure(keyspace.share_of(database))),
            None => self.quota.shares_before.extend(keyspace.shares().map(measure)),
        }
    }

    /// Evicts keys for a finished unit, or else checks the quota. Nothing is evicted halfway, which
    /// would differ between the evaluation of a script and the execution of its effects.
    pub(super) fn fit_into_quota(&mut self) -> Outcome<()> {
        for place in 0..self.quota.shares_before.len() {
            let before = self.quota.shares_before[place];
            if !self.make_room(before) {
                self.check_quota(before, |_| 0)?;
                self.check_ceiling(before)?;
            }
        }
        Ok(())
    }

    /// Returns whether eviction has made the unit fit.
    fn make_room(&mut self, before: Before) -> bool {
        let limit = before.may_evict.then(|| self.cx.usage_and_quota(before.share));
        let Some((usage, quota)) = limit.flatten() else {
            return false;
        };

        // A write to one share does not wait for evictions in another.
        let is_concerned = before.is_sole || usage > before.usage;
        if usage <= quota || !is_concerned {
            return false;
        }

        let write = evict::Write::new(before.usage, &self.notices[self.quota.notices_before..]);
        let may_stay = evict::make_room(self.cx.keyspace, self.cx.at, before.share, quota, &write);
        self.take_notices();
        may_stay
    }

    /// Refuses a unit that has grown a share's contents by more than its quota `allows`, and leaves
    /// the share above that quota. Only the net effect counts, so that a script can drain a queue
    /// in a full store.
    ///
    /// A unit that began by freeing memory may use the quota's margin, so that a worker can release
    /// its job and record the result while producers are refused.
    fn check_quota(&self, before: Before, allows: impl FnOnce(u64) -> u64) -> Outcome<()> {
        let share = before.share;
        let is_checked = self.quota.contents_before.is_some();
        let Some((usage, quota)) = is_checked.then(|| self.cx.usage_and_quota(share)).flatten()
        else {
            return Ok(());
        };

        let is_within_margin = || self.cx.growth_left_in(share) > 0;
        if self.quota.began_by_freeing == Some(true)
            && !self.cx.is_v5_or_older()
            && is_within_margin()
        {
            return Ok(());
        }

        let max_contents = before.contents.saturating_add(allows(quota));
        if usage > quota && self.cx.keyspace.contents_in(share) > max_contents {
            return Err(self.cx.over_quota(share, usage, quota));
        }
        Ok(())
    }

    /// Bounds whatever [`check_quota`](Self::check_quota) exempts, such as TTLs.
    fn check_ceiling(&self, before: Before) -> Outcome<()> {
        let share = before.share;
        if self.quota.checks_ceiling
            && let Some((usage, quota)) = self.cx.usage_and_quota(share)
            && self.cx.keyspace.exceeds_ceiling(share, quota, before.usage)
        {
            return Err(self.cx.over_quota(share, usage, quota));
        }
        Ok(())
    }

    /// Stops a transaction or a script halfway, before it allocates many times the quota.
    pub(in crate::kv::redis) fn check_margin(&self) -> Outcome<()> {
        self.quota.shares_before.iter().try_for_each(|before| {
            // Eviction can make room for a whole quota, but only when the unit has ended.
            self.check_quota(*before, |quota| if before.may_evict { quota } else { margin(quota) })
        })
    }
}
