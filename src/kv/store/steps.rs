//! Transaction execution.

use std::cmp::Ordering;
use std::ops::Deref;

use bytes::Bytes;
use smallvec::SmallVec;

use super::allowance::Allowance;
use super::reading::at_most;
use super::{Details, ReadTime, Store};
use crate::kv::api::command::Reply;
use crate::kv::api::numbers::{LeaseId, Revision};
use crate::kv::api::transaction::{
    Comparison, ConditionOf, Expiry, Failure, Life, OUTCOME_OVERHEAD, OnFailure, Outcome, StepOf,
    TestOf, Transacted, TransactionOf, Versioned,
};
use crate::kv::data::stamp::{Stamp, Until};
use crate::kv::data::tree::PREFETCHED;
use crate::kv::data::value::Value;
use crate::kv::history::Now;
use crate::kv::policy::budget;
use crate::kv::policy::limits::Limits;
use crate::machine::At;

/// A smaller store stays in the CPU's cache, so a prefetch would only repeat each search.
const MIN_PREFETCHED_KEYS: usize = 1024;

/// A placeholder that no client sees. The owner of the budget replaces it with a refusal.
const OVER_BUDGET: Reply = Reply::Done;

/// Refuses a value that a step would make too long.
pub(super) fn check_len(len: usize, limits: &Limits) -> Result<(), Failure> {
    let (len, limit) = (len as u64, limits.max_value_bytes as u64);
    if len > limit { Err(Failure::TooLong { len, limit }) } else { Ok(()) }
}

/// Whether a step after the first write can fail the whole transaction.
fn may_roll_back(steps: &[StepOf<&[u8]>], goes_on: bool) -> bool {
    let may_undo_all = if goes_on { StepOf::can_exceed } else { StepOf::can_fail };
    let first_write = steps.iter().position(|step| !step.only_reads());
    let last_fallible = steps.iter().rposition(may_undo_all);
    first_write.zip(last_fallible).is_some_and(|(write, fallible)| write < fallible)
}

impl Store {
    /// Executes a transaction. If it fails as a whole, nothing has changed.
    ///
    /// The exception is a transaction that exceeds the running [budget]: it stops half done, with
    /// the reply [`OVER_BUDGET`]. The caller that started the budget must check it and roll back.
    pub(super) fn transact(
        &mut self,
        at: At,
        source: &Bytes,
        transaction: TransactionOf<&[u8]>,
        limits: &Limits,
    ) -> Reply {
        // Cannot happen: the leader takes no transaction before cluster version 2. If one came, all
        // replicas would refuse it alike.
        if self.details.is_none() {
            return Reply::NotYet;
        }

        let time = ReadTime::logged(at);
        let held = transaction.conditions.iter().all(|condition| self.holds(time, condition));
        let steps = if held { transaction.then } else { transaction.otherwise };
        let goes_on = transaction.on_failure == OnFailure::GoOn;
        // Cloning is O(1), but makes each later write copy map nodes.
        let before = may_roll_back(&steps, goes_on).then(|| self.clone());

        self.begin();
        let mut allowance = Allowance::new(limits, usize::MAX);
        let mut outcomes = Vec::with_capacity(steps.len());
        let contents = self.contents();
        for (number, step) in steps.iter().enumerate() {
            self.prefetch(&steps, number);
            let outcome = self.step(at, source, step.clone(), &mut allowance, limits);
            let outcome = match outcome {
                Err(failure) if !goes_on || failure.concerns_all() => {
                    match before {
                        Some(before) => *self = before,
                        None => self.settle(at, limits),
                    }
                    let step = number as u32 + 1;
                    return Reply::Failed { step, failure };
                }
                outcome => outcome.unwrap_or_else(Outcome::Failed),
            };
            outcomes.push(outcome);

            budget::end_command(self.contents().saturating_sub(contents));
            if budget::check().is_err() {
                return OVER_BUDGET;
            }
        }

        self.settle(at, limits);
        Reply::Transacted(Transacted { revision: at.index, held, outcomes })
    }

    /// Executes a transaction whose steps only read, in the state after the command at `last`.
    /// Returns `None` as soon as the answers would weigh more than `max_weight`.
    pub fn read<B: Deref<Target = [u8]>>(
        &self,
        last: Revision,
        time: ReadTime,
        transaction: &TransactionOf<B>,
        max_weight: usize,
        limits: &Limits,
    ) -> Option<Reply> {
        if let Some(refusal) = self.refuse_transaction(transaction, time.settled_ms) {
            return Some(refusal);
        }

        let held = transaction.conditions.iter().all(|condition| self.holds(time, condition));
        let steps = if held { &transaction.then } else { &transaction.otherwise };
        let mut allowance = Allowance::new(limits, max_weight);
        let mut outcomes = Vec::with_capacity(steps.len());
        for (number, step) in (1..).zip(steps) {
            self.prefetch(steps, number as usize - 1);
            match self.reading_step(time, step, &mut allowance, limits) {
                Ok(outcome) => outcomes.push(outcome),
                Err(_) if !allowance.is_whole => return None,
                // Steps that only read fail for lack of room for all answers, and for nothing else.
                Err(failure) => return Some(Reply::Failed { step: number, failure }),
            }
        }
        Some(Reply::Transacted(Transacted { revision: last, held, outcomes }))
    }

    /// At the first of each group of steps, loads their keys into the CPU's cache.
    fn prefetch<B: Deref<Target = [u8]>>(&self, steps: &[StepOf<B>], next: usize) {
        if !next.is_multiple_of(PREFETCHED) {
            return;
        }

        self.prefetch_keys(steps[next..].iter().take(PREFETCHED).filter_map(|step| match step {
            StepOf::Get { key } | StepOf::Put { key, .. } | StepOf::Delete { key } => Some(&**key),
            _ => None,
        }));
    }

    /// Loads keys into the CPU's cache, [`PREFETCHED`] at a time.
    pub fn prefetch_keys<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        if self.len() < MIN_PREFETCHED_KEYS {
            return;
        }

        let mut keys: SmallVec<_, PREFETCHED> = keys.collect();
        keys.dedup();
        // With fewer, there is too little to overlap.
        for group in keys.chunks(PREFETCHED).filter(|group| group.len() >= 4) {
            self.map.prefetch(group, |long, value| {
                long.map_or(0, |key| key[0].into()) ^ value.load_into_cache()
            });
        }
    }

    fn holds<B: Deref<Target = [u8]>>(&self, time: ReadTime, condition: &ConditionOf<B>) -> bool {
        let value = self.live(&condition.key, time.settled_ms);
        let stamp = value.zip(self.details.as_ref());
        let stamp = stamp.map(|(value, details)| details.stamp(value));

        let number =
            |of: fn(Stamp) -> u64, wanted: &u64| condition.is.holds(&stamp.map_or(0, of), wanted);
        match &condition.test {
            TestOf::Value(wanted) => value.is_some_and(|value| match condition.is {
                Comparison::Equal => value.equals(wanted),
                Comparison::NotEqual => !value.equals(wanted),
                is => is.holds(&value.compare(wanted), &Ordering::Equal),
            }),
            TestOf::Version(wanted) => number(|stamp| stamp.version, wanted),
            TestOf::Modified(wanted) => number(|stamp| stamp.modified, wanted),
            TestOf::Created(wanted) => {
                // A lock from before a fork must not guard a write, though its key keeps `created`.
                let since = self.details.as_ref().map_or(0, |details| details.since);
                let created = stamp.map_or(0, |stamp| stamp.created.max(since));
                condition.is.holds(&created, wanted)
            }
            TestOf::TimeLeft(wanted) => {
                let left = stamp.map_or(0, |stamp| self.expiry(stamp.until, time).left_ms());
                condition.is.holds(&left, wanted)
            }
        }
    }

    /// Takes one step. If it fails, it has changed nothing.
    fn step(
        &mut self,
        at: At,
        source: &Bytes,
        step: StepOf<&[u8]>,
        allowance: &mut Allowance,
        limits: &Limits,
    ) -> Result<Outcome, Failure> {
        if step.only_reads() {
            return self.reading_step(ReadTime::logged(at), &step, allowance, limits);
        }
        Ok(match step {
            StepOf::Get { .. } | StepOf::Range { .. } => unreachable!("these only read"),
            StepOf::Put { key, value, life } => {
                let until = self.end_of(at, key, life)?;
                Outcome::Put(self.put(at, source, key, value, until))
            }
            StepOf::Append { key, value } => {
                let len = self.map.get(key).map_or(0, Value::len) + value.len();
                check_len(len, limits)?;
                self.append_unchecked(at, source, key, value, limits);
                Outcome::Length(len as u64)
            }
            StepOf::Add { key, amount } => Outcome::Sum(self.add(at, key, amount, limits)?),
            StepOf::Delete { key } => Outcome::Deleted(self.remove(at, key, Now::Deleted)),
            StepOf::DeleteRange { start, end } => self.deleting_range((start, end), |store| {
                store.delete_range(at, start, end, &mut allowance.removed)
            }),
            StepOf::Expire { key, life } => self.expire_at(at, key, life)?,
            StepOf::Grant { ttl_ms } => {
                let ends_ms = at.time_ms.saturating_add(ttl_ms);
                let deadlines = &mut self.details_mut().deadlines;
                deadlines.grant(at.index, ttl_ms, ends_ms);
                Outcome::Granted(at.index)
            }
            StepOf::Renew { lease } => {
                let details = self.details_mut();
                details.check_current(lease)?;
                Outcome::Renewed(details.deadlines.renew(lease, at.time_ms)?)
            }
            StepOf::Revoke { lease } => {
                Outcome::Revoked(self.end_lease(at, lease, Now::Deleted)?)
            }
            StepOf::Overwrite { key, offset, value } => {
                let start = offset as usize;
                Outcome::Length(self.overwrite(at, key, start, value, allowance, limits)?)
            }
            StepOf::AddDecimal { key, amount } => {
                Outcome::Decimal(self.add_decimal(at, key, amount, allowance, limits)?)
            }
            StepOf::Copy { from, to } => Outcome::Copied(self.copy(at, from, to, allowance)?),
            StepOf::Rename { from, to } => Outcome::Copied(self.rename(at, from, to)),
        })
    }

    pub fn details_mut(&mut self) -> &mut Details {
        self.details.as_mut().expect("no step is taken before cluster version 2 is in force")
    }

    /// Deletes keys of a range, up to a number of keys and bytes. The first may exceed the bytes.
    fn delete_range(
        &mut self,
        at: At,
        start: &[u8],
        end: Option<&[u8]>,
        (keys_left, bytes_left): &mut (usize, usize),
    ) -> Outcome {
        let mut keys = Vec::new();
        let mut more = false;
        for (key, value) in self.map.range(start, end) {
            let bytes = key.len() + value.len();
            if *keys_left == 0 || (bytes > *bytes_left && !keys.is_empty()) {
                more = true;
                break;
            }
            *keys_left -= 1;
            *bytes_left = bytes_left.saturating_sub(bytes);
            keys.push((key, self.hides(value, at.time_ms)));
        }

        for (key, is_hidden) in &keys {
            self.remove(at, key, if *is_hidden { Now::Expired } else { Now::Deleted });
        }
        let deleted = keys.iter().filter(|(_, is_hidden)| !is_hidden).count() as u64;
        Outcome::DeletedRange { deleted, more }
    }

    /// Ends a lease and deletes its keys atomically. Returns the number of keys.
    pub fn end_lease(&mut self, at: At, lease: LeaseId, now: Now) -> Result<u64, Failure> {
        let keys = self.details_mut().deadlines.end(lease)?;
        for (key, ()) in keys.iter() {
            self.remove(at, key, now);
        }
        Ok(keys.len() as u64)
    }

    fn expire_at(&mut self, at: At, key: &[u8], life: Life) -> Result<Outcome, Failure> {
        let until = self.end_of(at, key, life)?;
        Ok(Outcome::Expiry(match until {
            Some(until) => self.set_until(at, key, until),
            None => self.map.get(key).is_some(),
        }))
    }

    /// The expiry that `life` gives a key now; `None` keeps the old one.
    fn end_of(&self, at: At, key: &[u8], life: Life) -> Result<Option<Until>, Failure> {
        let of_lease = |id| {
            let details = self.details.as_ref().ok_or(Failure::NoLease(id))?;
            details.check_current(id)?;
            details.check_room(id, key)?;
            Ok(Some(Until::Lease(id)))
        };
        match life {
            Life::AsBefore => Ok(None),
            Life::UntilDeleted => Ok(Some(Until::Deleted)),
            Life::For(ttl_ms) => {
                Ok(Some(Until::Time(self.ttl_time(at.time_ms).saturating_add(ttl_ms))))
            }
            Life::Lease(id) => of_lease(id),
            // A lease has the index of the command that made it.
            Life::Granted => of_lease(at.index),
        }
    }

    /// Takes a step that only reads.
    fn reading_step<B: Deref<Target = [u8]>>(
        &self,
        time: ReadTime,
        step: &StepOf<B>,
        allowance: &mut Allowance,
        limits: &Limits,
    ) -> Result<Outcome, Failure> {
        match step {
            StepOf::Range { start, end, limit, keys_only } => {
                let range = (&**start, end.as_deref());
                self.range(range, *limit, *keys_only, time, allowance, limits)
            }
            StepOf::Get { key } => {
                let value = self.live(key, time.settled_ms);
                allowance.take(value.map_or(0, Value::len))?;
                let found = value.map(|value| self.versioned(value, time, false));
                Ok(Outcome::Found(found))
            }
            _ => unreachable!("this step does not only read"),
        }
    }

    /// Reads as many keys of a range as there is room for: at least one, unless it skips too many.
    fn range(
        &self,
        (start, end): (&[u8], Option<&[u8]>),
        requested: u32,
        keys_only: bool,
        time: ReadTime,
        allowance: &mut Allowance,
        limits: &Limits,
    ) -> Result<Outcome, Failure> {
        let mut records = Vec::new();
        let mut next = None;
        let max_records = at_most(requested, allowance.records);
        let hides_any = self.hides_any(time.settled_ms);
        for (key, value) in self.map.range(start, end) {
            let is_hidden = hides_any && self.hides(value, time.settled_ms);
            if is_hidden && allowance.skipped > 0 {
                allowance.skipped -= 1;
                continue;
            }

            let value_len = if keys_only { 0 } else { value.by_ref().for_other_protocols().len() };
            let weight = OUTCOME_OVERHEAD + key.len() + value_len;
            // There is always room left for the key where the next page starts.
            let is_full = allowance.is_whole && weight + limits.max_key_bytes > allowance.answers;
            if is_hidden || !records.is_empty() && (records.len() == max_records || is_full) {
                allowance.take(key.len())?;
                next = Some(Bytes::copy_from_slice(&key));
                break;
            }

            let too_many = Failure::TooManyKeys(limits.max_scan_items as u64);
            allowance.records = allowance.records.checked_sub(1).ok_or(too_many)?;
            allowance.take(weight)?;
            let found = self.versioned(value, time, keys_only);
            records.push((Bytes::copy_from_slice(&key), found));
        }
        Ok(Outcome::Records { records, next })
    }

    fn versioned(&self, value: &Value, time: ReadTime, without_value: bool) -> Versioned {
        let details = self.details.as_ref();
        let stamp = details.map(|details| details.stamp(value));
        // At cluster version 1 nothing is known of a key but its value; such a query is not
        // answered.
        let stamp = stamp.unwrap_or(Stamp::next(None, 0, Until::Deleted));
        Versioned {
            value: if without_value {
                Bytes::new()
            } else {
                value.by_ref().for_other_protocols().to_bytes()
            },
            version: stamp.version,
            created: stamp.created,
            modified: stamp.modified,
            expiry: self.expiry(stamp.until, time),
        }
    }

    fn expiry(&self, until: Until, time: ReadTime) -> Expiry {
        match until {
            Until::Deleted => Expiry::Never,
            Until::Time(end) => Expiry::In(end.saturating_sub(self.ttl_time(time.now_ms))),
            Until::Lease(id) => Expiry::Lease(id),
        }
    }
}
