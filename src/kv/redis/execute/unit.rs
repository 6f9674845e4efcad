//! Begins and ends a *unit*: one command, one script or one transaction.
//!
//! A unit is held to the [budget] unless it is a write whose cost follows from its few arguments.
//! Such a write saves no state for a rollback, which keeps it fast.

use super::estimate::Estimate;
use super::{Executor, FULL_REPLY, MAX_UNIT_REPLY};
use crate::kv::history::HEAVY;
use crate::kv::keyspace::savepoint::Savepoint;
use crate::kv::policy::budget::{self, Budget, Running};
use crate::kv::policy::cluster_version;
use crate::kv::redis::context::{Outcome, Stop};
use crate::kv::redis::request::{CallRef, Job, Step};
use crate::kv::redis::room::Room;
use crate::kv::redis::state::RedisState;
use crate::kv::redis::v5;

/// Once the commands have done this much work, the remaining ones are left for another request.
const FULL_WORK: u64 = 20_000_000;

/// What a request may cost, and what it has cost so far.
pub(super) struct Costs {
    /// That of each unit; `None` at cluster version 5.
    pub budget: Option<Budget>,
    /// The work of the units so far; their elements at cluster version 5.
    work: u64,
    /// The store's contents before the current unit, if that is held to the budget.
    budgeted_since: Option<u64>,
    /// The weight of the history before the first unit.
    history_before: usize,
}

impl Costs {
    pub fn new(budget: Option<Budget>) -> Self {
        Self { budget, work: 0, budgeted_since: None, history_before: 0 }
    }

    pub fn is_high(&self) -> bool {
        self.budget.is_some() && self.work > FULL_WORK
    }
}

/// The state before a unit that may have to be undone.
pub(super) struct Saved<K = Savepoint> {
    keyspace: K,
    state: RedisState,
    notices: usize,
    audited: usize,
}

impl Executor<'_> {
    /// Begins the unit of a pipeline's step. Saves the state if the step may have to be undone.
    pub(super) fn begin_step(
        &mut self,
        step: &Step<&[u8]>,
        is_script: bool,
    ) -> (Option<Box<Saved>>, Running) {
        if is_script {
            self.choose_checks(true, true);
            return (None, self.begin_unit(true, None));
        }

        let estimate = Estimate::of(step, self.cx.version);
        let is_checked = self.check_quota_of(&estimate);
        let may_exceed_budget =
            self.costs.budget.is_some() && estimate.is_write && estimate.is_costly;
        let is_tentative = self.cx.is_query && estimate.is_write;
        let may_be_undone = is_checked || may_exceed_budget || is_tentative;
        // Most steps save nothing, and would otherwise copy a large `None`.
        let saved = may_be_undone.then(|| Box::new(self.save()));
        let is_budgeted = may_exceed_budget || !estimate.is_write;
        (saved, self.begin_unit(is_budgeted, estimate.only_database(step)))
    }

    pub(super) fn begin_transaction(&mut self, job: &Job<&[u8]>) -> Running {
        self.check_quota_of_transaction(job);
        self.begin_unit(true, None)
    }

    pub(super) fn begin_unit(&mut self, is_budgeted: bool, only_database: Option<u8>) -> Running {
        let mut budget = self.costs.budget.filter(|_| is_budgeted);
        if self.cx.version >= cluster_version::V7_DATABASES {
            self.cx.keyspace.db0.begin();
        }

        self.measure_shares(only_database);
        self.costs.budgeted_since = budget.map(|_| self.contents());

        self.cx.room = self.query.room(self.cx.is_query);
        if let Some(budget) = budget.as_mut().filter(|_| self.query.is_quick()) {
            budget.work = self.query.work_after(self.costs.work);
        }
        let elements = self.costs.budget.map_or(v5::MAX_ELEMENTS, |_| u64::MAX);
        self.cx.elements_left.set(elements);
        budget::start(budget.unwrap_or(Budget::UNLIMITED))
    }

    /// Ends a unit whose replies begin at `start`. Returns its result, or the limit that it has
    /// exceeded.
    pub(super) fn end_unit(
        &mut self,
        unit: Running,
        start: usize,
        result: Outcome<()>,
    ) -> Outcome<()> {
        self.query.end_unit(self.out.len() - start, budget::check().err());
        let work = unit.finish();
        self.is_full |= self.out.len() > FULL_REPLY;

        if self.costs.budget.is_none() {
            self.costs.work += v5::MAX_ELEMENTS - self.cx.elements_left.get();
            self.is_full |= self.costs.work > v5::FULL_ELEMENTS;
            return result;
        }

        self.costs.work = self.costs.work.saturating_add(work);
        self.is_full |= self.costs.is_high() || self.query.is_spent(self.costs.work);

        // A response that does not fit into a message would lose the replies of executed commands.
        // A write that cannot be undone returns one element at most.
        let reply_len = match &result {
            Err(Stop::Blocked(wait)) => wait.size(),
            _ => self.out.len() - start,
        };
        if reply_len > MAX_UNIT_REPLY {
            return Err(Room::exceeded());
        }
        result
    }

    /// Charges the memory by which the unit has grown the store. Call after each command.
    #[inline]
    pub(super) fn charge_growth(&self) {
        if let Some(before) = self.costs.budgeted_since {
            budget::end_command(self.contents().saturating_sub(before));
        }
    }

    /// Call before the first unit.
    pub(super) fn note_history(&mut self) {
        let details = self.cx.keyspace.db0.details();
        self.costs.history_before = details.map_or(0, |details| details.history.bytes());
    }

    /// Ends the history's batch of the current changes. Call once a unit's savepoint has ended.
    /// The savepoint holds the old values, so the history's copies of a large deletion would double
    /// their memory.
    pub(super) fn settle_history(&mut self) {
        if self.cx.version >= cluster_version::V7_DATABASES {
            let history = &mut self.cx.keyspace.db0.details_mut().history;
            history.settle(self.cx.at.index);
            // The history keeps a whole revision whatever its weight, so a heavy one must end.
            self.is_full |= history.bytes().saturating_sub(self.costs.history_before) > HEAVY;
        }
    }

    /// Runs a command only for its result. Replicas never run the command, so it must not affect
    /// the quota check of the unit.
    pub(in crate::kv::redis) fn call_and_undo(&mut self, call: CallRef) -> Outcome {
        // A clone, because this may run within a savepoint.
        let saved = self.save_with(self.cx.keyspace.clone());
        let began_by_freeing = self.quota.began_by_freeing;
        let result = self.call(call, 0);
        *self.cx.keyspace = self.restore(saved);
        self.quota.began_by_freeing = began_by_freeing;
        result
    }

    pub(super) fn save(&mut self) -> Saved {
        let keyspace = self.cx.keyspace.save();
        self.save_with(keyspace)
    }

    fn save_with<K>(&self, keyspace: K) -> Saved<K> {
        Saved {
            keyspace,
            state: self.cx.state.clone(),
            notices: self.notices.len(),
            audited: self.audited.count(),
        }
    }

    /// Restores all but the keyspace, and returns what was saved of that.
    fn restore<K>(&mut self, saved: Saved<K>) -> K {
        *self.cx.state = saved.state;
        self.notices.truncate(saved.notices);
        self.audited.undo_after(saved.audited);
        saved.keyspace
    }

    pub(super) fn finish(&mut self, saved: Saved, is_undone: bool) {
        if is_undone {
            let saved = self.restore(saved);
            self.cx.keyspace.roll_back(saved);
        } else {
            self.cx.keyspace.commit(saved.keyspace);
        }
    }
}
