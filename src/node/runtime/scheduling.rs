//! The CPU scheduling policy of a node's busy threads.
//!
//! By default a woken thread preempts its waker, which splits batches into many small ones. So the
//! busy threads use `SCHED_BATCH` (see sched(7)), and wait for a free CPU instead.
//!
//! That helps when they share CPUs with each other, and changes nothing when a CPU is idle. Beside
//! a CPU-bound program it would add a time slice to every step. So each thread measures its run
//! queue wait, and if that is too long, all return to the default policy for a while.

use std::time::{Duration, Instant};

use super::sync::{self, Mutex};

/// How often a thread measures its wait.
const INTERVAL: Duration = Duration::from_millis(200);
/// The fewest time slices in an interval that give a meaningful average, unless their waits take a
/// quarter of it: on an overloaded machine a thread gets few.
const FEWEST_TURNS: u64 = 8;
/// The highest acceptable average wait. Measured: a tenth of this when nodes share CPUs, and twice
/// this beside a CPU-bound program.
const MAX_WAIT: Duration = Duration::from_millis(1);
/// How long the default policy is kept. The pause doubles each time, and resets after
/// [`LONGEST_PAUSE`] without one.
const FIRST_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(600);

/// When a node's busy threads use the default policy.
#[derive(Default)]
pub(crate) struct Scheduling(Mutex<Pauses>);

#[derive(Debug, Default)]
struct Pauses {
    last: Duration,
    /// When the last pause ends or has ended; `None` before the first one.
    until: Option<Instant>,
}

impl Pauses {
    /// Begins a pause, unless one is in progress.
    fn pause(&mut self, now: Instant) {
        if self.are_on(now) {
            return;
        }
        let went_well = self.until.is_some_and(|end| now - end > LONGEST_PAUSE);
        self.last = if self.last.is_zero() || went_well {
            FIRST_PAUSE
        } else {
            (self.last * 2).min(LONGEST_PAUSE)
        };
        self.until = Some(now + self.last);
    }

    fn are_on(&self, now: Instant) -> bool {
        self.until.is_some_and(|end| now < end)
    }
}

/// A thread's total run queue wait and number of time slices.
#[derive(Clone, Copy, Debug)]
struct Turns {
    waited: Duration,
    count: u64,
}

impl Turns {
    /// Whether the average wait for a CPU was too long between `before` and now.
    fn were_late(&self, before: &Self) -> bool {
        let count = self.count.saturating_sub(before.count);
        let waited = self.waited.saturating_sub(before.waited);
        let is_significant = count >= FEWEST_TURNS || waited >= INTERVAL / 4;
        is_significant && waited.as_nanos() > MAX_WAIT.as_nanos() * u128::from(count)
    }
}

/// One busy thread's policy and last measurement.
pub(crate) struct ThreadPolicy {
    looked: Option<Instant>,
    before: Option<Turns>,
    is_batch: bool,
    /// The policy cannot or must not be changed.
    is_fixed: bool,
}

impl ThreadPolicy {
    /// For the calling thread.
    pub fn new() -> Self {
        Self { looked: None, before: None, is_batch: false, is_fixed: !system::takes_part() }
    }

    /// Measures the wait once an interval, and sets the policy. Call before each round of work.
    pub fn adjust(&mut self, scheduling: &Scheduling) {
        if self.is_fixed {
            return;
        }

        let now = sync::now();
        let is_early = |measured_at: Instant| now - measured_at < INTERVAL;
        if self.looked.is_some_and(is_early) {
            return;
        }
        self.looked = Some(now);

        let Some(turns) = system::turns() else {
            // Without measurements harm would go unnoticed, so use the default policy.
            self.is_fixed = !self.become_batch(false);
            return;
        };
        let was_late = self.is_batch && self.before.is_some_and(|before| turns.were_late(&before));
        self.before = Some(turns);

        let mut pauses = scheduling.0.lock();
        if was_late {
            pauses.pause(now);
        }
        let are_batch = !pauses.are_on(now);
        drop(pauses);
        self.is_fixed = !self.become_batch(are_batch);
    }

    /// Sets the policy of the calling thread. Returns false if the system refuses.
    fn become_batch(&mut self, batch: bool) -> bool {
        let change = self.is_batch != batch;
        self.is_batch = batch;
        !change || system::set_batch(batch)
    }
}

#[cfg(all(target_os = "linux", not(feature = "shuttle")))]
mod system {
    use std::fs;
    use std::time::Duration;

    use thread_priority::unix::{set_thread_priority_and_policy, thread_native_id};
    use thread_priority::{NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy};

    use super::Turns;

    const USUAL_NICENESS: i32 = 0;
    /// The same niceness in the crate's scale, from 0 for 19 to 99 for -20. A test checks that the
    /// niceness stays as it was.
    const USUAL_PRIORITY: u8 = 47;

    /// False if the process was reniced: the crate sets policy and niceness together.
    pub fn takes_part() -> bool {
        rustix::process::getpriority_process(None) == Ok(USUAL_NICENESS)
    }

    /// `schedstat` (proc(5)) holds CPU time and wait time in nanoseconds, then time slices.
    pub fn turns() -> Option<Turns> {
        let text = fs::read_to_string("/proc/thread-self/schedstat").ok()?;
        let mut numbers = text.split_whitespace().map(str::parse::<u64>);
        let _worked = numbers.next()?.ok()?;
        let waited = Duration::from_nanos(numbers.next()?.ok()?);
        let count = numbers.next()?.ok()?;
        Some(Turns { waited, count })
    }

    /// Returns false if the OS refuses.
    pub fn set_batch(batch: bool) -> bool {
        let policy = if batch {
            NormalThreadSchedulePolicy::Batch
        } else {
            NormalThreadSchedulePolicy::Other
        };

        let Ok(usual) = USUAL_PRIORITY.try_into() else {
            return false;
        };
        set_thread_priority_and_policy(
            thread_native_id(),
            ThreadPriority::Crossplatform(usual),
            ThreadSchedulePolicy::Normal(policy),
        )
        .is_ok()
    }
}

#[cfg(not(all(target_os = "linux", not(feature = "shuttle"))))]
mod system {
    use super::Turns;

    pub fn takes_part() -> bool {
        false
    }

    pub fn turns() -> Option<Turns> {
        None
    }

    pub fn set_batch(_: bool) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turns(waited_us: u64, count: u64) -> Turns {
        let waited = Duration::from_micros(waited_us);
        Turns { waited, count }
    }

    #[test]
    fn scheduling_delay_is_judged_per_turn_and_only_on_enough_evidence() {
        let before = turns(5000, 100);
        assert!(!turns(5000 + 20_000, 120).were_late(&before));
        assert!(turns(5000 + 20_001, 120).were_late(&before));
        assert!(!turns(5000 + 20_000, 107).were_late(&before));
        assert!(turns(5000 + 200_000, 101).were_late(&before));
    }

    #[test]
    fn scheduling_pauses_back_off_and_reset_after_a_long_healthy_period() {
        let mut pauses = Pauses::default();
        let mut now = sync::now();
        assert!(!pauses.are_on(now));
        for seconds in [10, 20, 40, 80, 160, 320, 600, 600] {
            pauses.pause(now);
            // A second thread also reports a wait that was too long: the pause stays as it is.
            pauses.pause(now);
            assert!(pauses.are_on(now + Duration::from_secs(seconds) - INTERVAL));
            now += Duration::from_secs(seconds);
            assert!(!pauses.are_on(now));
        }
        now += LONGEST_PAUSE + INTERVAL;
        pauses.pause(now);
        assert!(!pauses.are_on(now + FIRST_PAUSE));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_worker_uses_batch_scheduling_except_during_a_pause() {
        use thread_priority::unix::thread_schedule_policy;
        use thread_priority::{NormalThreadSchedulePolicy, ThreadSchedulePolicy};

        let policy = || thread_schedule_policy().unwrap();
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        let before = niceness();
        let scheduling = Scheduling::default();
        let mut thread_policy = ThreadPolicy::new();
        thread_policy.adjust(&scheduling);
        // Where this test itself runs with another niceness, the policy is not changed.
        let batch = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Batch);
        assert_eq!(policy() == batch, before == 0);
        scheduling.0.lock().pause(sync::now());
        thread_policy.looked = None;
        thread_policy.adjust(&scheduling);
        assert_ne!(policy(), batch);
        assert_eq!(niceness(), before);
    }
}
