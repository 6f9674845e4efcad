//! The budget of work and memory for one *unit*: a command, a transaction, a script or a read.
//!
//! Every replica executes what is logged, again at each restart, so one expensive unit could stop
//! them all. The data structures therefore charge the budget themselves, wherever they search,
//! iterate, copy, record history or notify, and a command cannot forget to. The meter belongs to
//! the executing thread, so that they need no extra parameter.
//!
//! A charge never fails. Once the budget is exceeded, iterators over stored data end early, so the
//! command soon returns. Whoever [started](start) the unit then discards its result and rolls its
//! changes back. Changes to a collection always complete, so it stays consistent meanwhile.
//!
//! From cluster version 6, replicas must refuse the same units. So a charge may depend on counts
//! and lengths, but never on a tree's shape, on shared memory or on `size_of`. Changing a charge
//! needs a new cluster version.
//!
//! Three things are not charged, because they are bounded otherwise: the request, its reply in
//! encoded form, and the old version of the data that the unit changes, which is kept for the
//! rollback.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::kv::policy::quota::QuotaState;

/// The work of one unit. A step of work takes about a nanosecond.
pub(crate) const MAX_WORK: u64 = 4_000_000_000;
/// A command's first work is free, up to this fraction of the unit's work for each of its words.
/// That covers changing a key, so the number of keys in a request is not limited by the work.
const WORDS_PER_BUDGET: i64 = 1 << 19;
/// The free work of a unit is at most this multiple of its work.
const MAX_FREE_BUDGETS: i64 = 4;
/// A read that [may be abandoned](unless_abandoned) is checked after this much work.
const WORK_PER_CHECK: i64 = 10_000_000;

#[derive(Clone, Copy, Debug)]
pub(in crate::kv) struct Budget {
    pub work: u64,
    /// In bytes.
    pub memory: u64,
}

impl Budget {
    /// For a unit that cannot be rolled back. Its work is only counted.
    pub const UNLIMITED: Self = Self { work: i64::MAX as u64, memory: i64::MAX as u64 };

    pub fn new(work: u64, quota: Option<QuotaState>) -> Self {
        let smallest = quota.and_then(|quota| quota.memory);
        Self { work, memory: crate::memory::replicated::budget(smallest) }
    }
}

/// The part of the budget that a unit has exceeded first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::kv) enum Exceeded {
    #[error("the work exceeds the budget of a request; process fewer elements at once")]
    Work,
    #[error(
        "the memory exceeds the budget of a request, {0} bytes; process fewer elements at once, or \
         give the smallest node more memory"
    )]
    Memory(u64),
}

struct Meter {
    budget: Cell<Budget>,
    work_left: Cell<i64>,
    /// [`Meter::review`] runs once `work_left` is below this. Never negative.
    review_below: Cell<i64>,
    may_be_abandoned: Cell<bool>,
    /// The work that [`with_free_work`] has added to `work_left`.
    free_work: Cell<i64>,
    memory_left: Cell<i64>,
    /// The memory that stays in use until the unit ends.
    retained: Cell<i64>,
    exceeded: Cell<Option<Exceeded>>,
    /// The work of all units that have ended on this thread.
    total_work: Cell<u64>,
    /// Keeps [`Meter::position`] unchanged when the meter is reset.
    offset: Cell<i64>,
}

thread_local! {
    static METER: Meter = const {
        Meter {
            budget: Cell::new(Budget::UNLIMITED),
            work_left: Cell::new(i64::MAX),
            review_below: Cell::new(0),
            may_be_abandoned: Cell::new(false),
            free_work: Cell::new(0),
            memory_left: Cell::new(i64::MAX),
            retained: Cell::new(0),
            exceeded: Cell::new(None),
            total_work: Cell::new(0),
            offset: Cell::new(0),
        }
    };
    /// This is no field of the meter: a thread-local with a destructor is checked at every access.
    static IS_ABANDONED: RefCell<Option<Box<dyn Fn() -> bool>>> = const { RefCell::new(None) };
}

fn signed(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

impl Meter {
    /// A running total of all work on this thread, within and outside units. Only the difference
    /// between two readings has a meaning.
    #[inline]
    fn position(&self) -> i64 {
        self.offset.get().wrapping_add(self.free_work.get()).wrapping_sub(self.work_left.get())
    }

    fn reset(&self, budget: Budget) {
        self.offset.set(self.position().wrapping_add(signed(budget.work)));
        self.budget.set(budget);
        self.work_left.set(signed(budget.work));
        self.memory_left.set(signed(budget.memory));
        self.free_work.set(0);
        self.retained.set(0);
        self.exceeded.set(None);
        self.schedule_review();
    }

    fn schedule_review(&self) {
        self.review_below.set(if self.may_be_abandoned.get() {
            self.work_left.get().saturating_sub(WORK_PER_CHECK).max(0)
        } else {
            0
        });
    }

    #[cold]
    fn review(&self) {
        if self.exceeded.get().is_none() && (self.work_left.get() < 0 || is_abandoned()) {
            self.exceeded.set(Some(Exceeded::Work));
        }
        self.schedule_review();
    }

    fn work_done(&self) -> u64 {
        let granted = signed(self.budget.get().work).saturating_add(self.free_work.get());
        granted.abs_diff(self.work_left.get())
    }

    #[inline]
    fn deduct_work(&self, steps: i64) {
        self.work_left.update(|left| left.saturating_sub(steps));
        if self.work_left.get() < self.review_below.get() {
            self.review();
        }
    }

    #[inline]
    fn deduct_memory(&self, bytes: i64) {
        self.memory_left.update(|left| left.saturating_sub(bytes));
        if self.memory_left.get() < 0 && self.exceeded.get().is_none() {
            let limit = self.budget.get().memory;
            self.exceeded.set(Some(Exceeded::Memory(limit)));
        }
    }
}

fn is_abandoned() -> bool {
    IS_ABANDONED.with_borrow(|slot| slot.as_ref().is_some_and(|check| check()))
}

/// Runs a read on a copy of the state, and ends it early once `check` says that nobody waits for
/// it. The result is then `None`. Replicas would disagree if a logged command ran like this.
pub(crate) fn unless_abandoned<T>(
    check: impl Fn() -> bool + 'static,
    read: impl FnOnce() -> T,
) -> Option<T> {
    // A result that was cut short must stay discarded, even if the check changes its answer.
    let was_abandoned = Rc::new(Cell::new(false));
    let latch = was_abandoned.clone();
    IS_ABANDONED.set(Some(Box::new(move || {
        latch.set(latch.get() || check());
        latch.get()
    })));

    METER.with(|meter| meter.may_be_abandoned.set(true));
    let result = read();
    METER.with(|meter| meter.may_be_abandoned.set(false));
    IS_ABANDONED.set(None);

    (!was_abandoned.get()).then_some(result)
}

/// A running unit. Outside of one, nothing is limited.
#[must_use]
pub(in crate::kv) struct Running(());

/// Starts a unit on this thread.
pub(in crate::kv) fn start(budget: Budget) -> Running {
    METER.with(|meter| meter.reset(budget));
    Running(())
}

impl Running {
    /// Ends the unit, and returns the work that it has done.
    pub fn finish(self) -> u64 {
        METER.with(Meter::work_done)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        METER.with(|meter| {
            meter.total_work.update(|total| total.wrapping_add(meter.work_done()));
            meter.reset(Budget::UNLIMITED);
        });
    }
}

/// The work of all units that have ended on this thread.
pub(crate) fn total_work() -> u64 {
    METER.with(|meter| meter.total_work.get())
}

/// Measures the work of a command on this thread, within and outside units.
pub(in crate::kv) struct Mark(i64);

impl Mark {
    #[inline]
    pub fn now() -> Self {
        Self(METER.with(Meter::position))
    }

    /// Returns the work since the mark. The result is at least 1, because a request's time is
    /// divided among its commands by work, and a command with none would be charged no time.
    #[inline]
    pub fn work(self) -> u64 {
        // A command that exceeds its budget can saturate the meter, which makes the difference
        // meaningless. The upper bound keeps the sum for a request from overflowing.
        METER.with(Meter::position).wrapping_sub(self.0).clamp(1, 16 * MAX_WORK as i64) as u64
    }
}

/// Runs a command of `words` words with their free work. Other commands cannot use the rest of it.
#[inline]
pub(in crate::kv) fn with_free_work<T>(words: usize, command: impl FnOnce() -> T) -> T {
    let add = |meter: &Meter, steps: i64| {
        meter.work_left.update(|left| left + steps);
        meter.free_work.update(|free| free + steps);
    };

    let before = METER.with(|meter| {
        let work = signed(meter.budget.get().work);
        let left = meter.work_left.get();
        if let Some(max_work) = work.checked_mul(MAX_FREE_BUDGETS + 1) {
            let wanted = (work / WORDS_PER_BUDGET).saturating_mul(signed(words));
            add(meter, wanted.min(max_work - work - meter.free_work.get()));
        }
        left
    });

    let result = command();
    METER.with(|meter| add(meter, before.saturating_sub(meter.work_left.get()).min(0)));
    result
}

/// The memory that the whole unit may use, in bytes.
pub(in crate::kv) fn memory() -> usize {
    let bytes = METER.with(|meter| meter.budget.get().memory);
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Ends a command of the unit, which frees its temporary memory. The unit has grown the store by
/// `growth` bytes so far.
pub(in crate::kv) fn end_command(growth: u64) {
    METER.with(|meter| {
        meter.memory_left.set(signed(meter.budget.get().memory));
        meter.deduct_memory(meter.retained.get().saturating_add(signed(growth)));
    });
}

#[inline]
pub(in crate::kv) fn check() -> Result<(), Exceeded> {
    METER.with(|meter| meter.exceeded.get()).map_or(Ok(()), Err)
}

/// Charges steps of work.
#[inline]
pub(in crate::kv) fn work(steps: usize) {
    METER.with(|meter| meter.deduct_work(signed(steps)));
}

/// Charges memory that the current command fills, and the work of filling it.
#[inline]
pub(in crate::kv) fn allocate(bytes: usize) {
    METER.with(|meter| meter.deduct_memory(signed(bytes)));
    work(bytes / 2);
}

/// Returns memory that the current command has charged and freed again.
pub(in crate::kv) fn free(bytes: usize) {
    METER.with(|meter| meter.memory_left.update(|left| left.saturating_add(signed(bytes))));
}

/// As [`allocate`], for memory outside the store's contents that outlives the command.
#[inline]
pub(in crate::kv) fn retain(bytes: usize) {
    METER.with(|meter| meter.retained.update(|retained| retained.saturating_add(signed(bytes))));
    allocate(bytes);
}

/// Whether the current command may allocate this much more.
pub(in crate::kv) fn has_memory(bytes: usize) -> bool {
    METER.with(|meter| meter.memory_left.get() >= signed(bytes))
}

/// Exceeds the budget now if [`allocate`] would, so that the caller need not allocate first.
pub(in crate::kv) fn check_allocation(bytes: usize) -> Result<(), Exceeded> {
    if !has_memory(bytes) || METER.with(|meter| meter.work_left.get() < signed(bytes / 2)) {
        allocate(bytes);
    }
    check()
}

/// Exceeds the budget now if this much more [`work`] would.
pub(in crate::kv) fn check_work(steps: usize) -> Result<(), Exceeded> {
    if METER.with(|meter| meter.work_left.get() < signed(steps)) {
        work(steps);
    }
    check()
}

/// Charges a search for a key of `key_len` bytes in a tree of `len` entries.
#[inline]
pub(in crate::kv) fn search(len: usize, key_len: usize) {
    work(search_work(len, key_len));
}

#[inline]
pub(in crate::kv) fn search_work(len: usize, key_len: usize) -> usize {
    150 + 50 * (len + 1).ilog2() as usize + 2 * key_len
}

/// Charges sorting `len` items whose keys have `bytes` bytes together. A sort cannot end early, so
/// it must not begin after an error.
pub(in crate::kv) fn sort(len: usize, bytes: usize) -> Result<(), Exceeded> {
    work((12 * len + bytes / 8).saturating_mul((len + 1).ilog2() as usize));
    check()
}

/// An empty vector for `len` items, each of which counts as `SIZE` bytes.
pub(in crate::kv) fn vector<T, const SIZE: usize>(len: usize) -> Result<Vec<T>, Exceeded> {
    const { assert!(size_of::<T>() <= SIZE) };
    allocate(len.saturating_mul(SIZE));
    check().map(|()| Vec::with_capacity(len))
}

/// Appends to a vector of unknown length, whose items count as `SIZE` bytes.
#[inline]
pub(in crate::kv) fn push<T, const SIZE: usize>(vector: &mut Vec<T>, item: T) {
    const { assert!(size_of::<T>() <= SIZE) };
    // While a vector doubles, it takes three times its length.
    allocate(3 * SIZE);
    vector.push(item);
}

/// Collects items that count as `SIZE` bytes each.
pub(in crate::kv) fn collect<T, const SIZE: usize>(
    mut items: impl Iterator<Item = T>,
) -> Result<Vec<T>, Exceeded> {
    let min_len = items.size_hint().0;
    let mut all = vector::<T, SIZE>(min_len)?;
    all.extend(items.by_ref().take(min_len));
    for item in items {
        push::<T, SIZE>(&mut all, item);
        check()?;
    }
    check().map(|()| all)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: Budget = Budget { work: 10_000, memory: 1000 };

    #[test]
    fn temporary_memory_ends_with_its_command_and_retained_memory_with_the_unit() {
        let unit = start(SMALL);
        for _ in 0..4 {
            allocate(600);
            retain(100);
            end_command(0);
        }
        assert_eq!(check(), Ok(()));
        end_command(601);
        assert_eq!(check(), Err(Exceeded::Memory(1000)));
        end_command(0);
        work(usize::MAX);
        assert_eq!(check(), Err(Exceeded::Memory(1000)), "the first error stays");
        drop(unit);
        assert_eq!(check(), Ok(()));
    }

    #[test]
    fn an_abandoned_read_ends_long_before_its_budget() {
        let read = || {
            let unit = start(Budget::new(MAX_WORK, None));
            while check().is_ok() {
                work(1_000_000);
            }
            unit.finish()
        };
        let (checks, done) = (Cell::new(0), Cell::new(0));
        let at_third_check = move || checks.replace(checks.get() + 1) == 2;
        assert_eq!(unless_abandoned(at_third_check, || done.set(read())), None);
        assert_eq!(done.get(), 33_000_000);
        assert_eq!(unless_abandoned(|| false, read), Some(read()));
    }

    #[test]
    fn a_mark_counts_the_work_before_within_and_after_a_unit() {
        let mark = Mark::now();
        work(1);
        let unit = start(Budget::new(MAX_WORK, None));
        with_free_work(2, || work(20));
        work(300);
        drop(unit);
        work(4000);
        assert_eq!(mark.work(), 4321);
    }

    #[test]
    fn a_unit_may_use_exactly_its_work() {
        let unit = start(SMALL);
        work(10_000);
        assert_eq!(check(), Ok(()));
        work(1);
        assert_eq!((check(), unit.finish()), (Err(Exceeded::Work), 10_001));
    }
}
