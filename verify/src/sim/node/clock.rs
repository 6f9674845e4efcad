//! A simulated node's clock, which presents virtual time to the production code.

use std::cell::Cell;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use crate::sim::Time;
use crate::sim::world::TICK;

/// The instant of virtual time 0. Only differences from it matter.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Each clock reading within a step is slightly later than the last. One reading in this many is
/// [`STALL_NS`] later, as if the thread had been descheduled; at most one per step.
const STALL_ONCE_IN: u64 = 16;
const STALL_NS: u64 = 3_000_000;

/// The clock within one step.
#[derive(Clone, Copy)]
struct StepClock {
    ns: u64,
    /// The state of the xorshift generator that advances `ns`.
    random: u64,
    has_stalled: bool,
}

thread_local! {
    /// A simulation runs on one thread.
    static NOW: Cell<StepClock> = const {
        Cell::new(StepClock {
            ns: 0,
            random: 1,
            has_stalled: false,
        })
    };
}

/// Begins a step at `now`. The seed determines how the clock advances within the step.
pub(crate) fn begin_step(now: Time, seed: u64) {
    NOW.set(StepClock { ns: now * 1000, random: seed | 1, has_stalled: false });
}

/// The monotonic clock that a node reads within a step.
pub(crate) fn now() -> Duration {
    let mut clock = NOW.get();
    clock.random ^= clock.random << 13;
    clock.random ^= clock.random >> 7;
    clock.random ^= clock.random << 17;
    if !clock.has_stalled && clock.random.is_multiple_of(STALL_ONCE_IN) {
        clock.has_stalled = true;
        clock.ns += STALL_NS;
    } else {
        clock.ns += clock.random % 50_000;
    }
    NOW.set(clock);
    Duration::from_nanos(clock.ns)
}

/// The time of day, in milliseconds since 1970. Each run begins in January 2027.
pub(crate) fn unix_ms() -> u64 {
    1_800_000_000_000 + NOW.get().ns / 1_000_000
}

/// Sleeping does nothing: virtual time passes only between steps.
pub(crate) fn rest(_: Duration) {}

/// A node's hardware clock, which may run faster or slower than virtual time.
pub(crate) struct NodeClock {
    /// The virtual time of the last change of speed.
    since: Time,
    /// The clock's reading at `since`.
    shown: Duration,
    /// The length of one tick, in virtual time.
    tick: Time,
}

impl NodeClock {
    pub fn new(now: Time, tick: Time) -> Self {
        let shown = Duration::from_micros(now);
        let since = now;
        Self { since, shown, tick }
    }

    /// The clock's reading at virtual time `now`.
    pub fn at(&self, now: Time) -> Instant {
        *ORIGIN + self.shown_at(now)
    }

    fn shown_at(&self, now: Time) -> Duration {
        self.shown + Duration::from_nanos((now - self.since) * 1000 * TICK / self.tick)
    }

    /// Changes the clock's speed: from `now` on, a tick takes `tick` of virtual time.
    pub fn set_tick(&mut self, now: Time, tick: Time) {
        self.shown = self.shown_at(now);
        self.since = now;
        self.tick = tick;
    }

    /// The virtual time from `now` until the clock reads `moment`.
    pub fn until(&self, now: Time, moment: Instant) -> Time {
        let left = moment.saturating_duration_since(self.at(now)).as_nanos() as u64;
        (left * self.tick).div_ceil(TICK * 1000)
    }
}
