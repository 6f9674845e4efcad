//! A throttled writer for background work.

use std::io::{self, Write};
use std::time::Duration;

use crate::memory::pressure::Pressure;
use crate::node::runtime::clock::Clock;

/// The work between two sleeps. Low priority is not enough: a woken thread may have to wait for a
/// whole time slice, which is ten times as long.
const BURST: Duration = Duration::from_micros(50);

/// The ratio of sleep to work.
const REST: u32 = 4;

/// Caps the sleep after a burst in which the disk stalled.
const LONGEST_REST: Duration = Duration::from_millis(10);

/// How long the node counts as serving clients after a request.
const SERVING_TIME: Duration = Duration::from_secs(1);

/// What to do after a burst.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// The writer sleeps if the node has served a client recently, so that requests need not wait
    /// for the CPU or the disk. At an idle node the writer continues, because sleep helps nobody.
    Rest,
    /// Continue at once.
    Hurry,
    /// Fail the write.
    GiveUp,
}

impl Pace {
    /// For a copy of the state that no write should wait for.
    pub fn under(pressure: Pressure) -> Self {
        match pressure {
            Pressure::Low => Self::Rest,
            Pressure::Rising => Self::Hurry,
            Pressure::High | Pressure::Critical => Self::GiveUp,
        }
    }
}

/// Writes in bursts, and consults `pace` after each with the bytes written so far.
pub(crate) struct Throttled<W, P, A> {
    out: W,
    clock: Clock,
    pace: P,
    /// Returns the node's [activity](crate::node::shared::Shared::activity).
    activity: A,
    last_activity: u64,
    /// When the writer last saw the activity change; `None` until the first change.
    served_at: Option<Duration>,
    /// When the burst began.
    since: Duration,
    written: u64,
}

impl<W: Write, P: Fn(u64) -> Pace, A: Fn() -> u64> Throttled<W, P, A> {
    pub fn new(out: W, clock: Clock, activity: A, pace: P) -> Self {
        let (last_activity, since) = (activity(), (clock.now)());
        Self { out, clock, pace, activity, last_activity, served_at: None, since, written: 0 }
    }

    fn is_serving(&mut self) -> bool {
        let activity = (self.activity)();
        if std::mem::replace(&mut self.last_activity, activity) != activity {
            self.served_at = Some(self.since);
        }
        self.served_at.is_some_and(|at| self.since < at + SERVING_TIME)
    }

    pub fn into_inner(self) -> W {
        self.out
    }
}

impl<W: Write, P: Fn(u64) -> Pace, A: Fn() -> u64> Write for Throttled<W, P, A> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.written += written as u64;
        let took = (self.clock.now)() - self.since;
        if took >= BURST {
            match (self.pace)(self.written) {
                Pace::Rest if self.is_serving() => {
                    (self.clock.rest)((took * REST).min(LONGEST_REST));
                }
                Pace::Rest | Pace::Hurry => {}
                Pace::GiveUp => return Err(io::Error::other("the write was cancelled")),
            }
            self.since = (self.clock.now)();
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    thread_local! {
        static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    }

    const VIRTUAL: Clock = Clock { now: || NOW.get(), rest: |time| NOW.set(NOW.get() + time) };

    /// A writer that takes a millisecond for each write.
    struct Slow(Vec<u8>);

    impl Write for Slow {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            (VIRTUAL.rest)(Duration::from_millis(1));
            self.0.extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_throttled_writer_sleeps_most_of_the_time_while_clients_are_served() {
        let activity = Cell::new(7);
        let mut out = Throttled::new(Slow(Vec::new()), VIRTUAL, || activity.get(), |_| Pace::Rest);
        let mut millis_of = |writes| {
            let begun = NOW.get();
            (0..writes).for_each(|_| out.write_all(b"piece ").unwrap());
            (NOW.get() - begun).as_millis()
        };
        assert_eq!(millis_of(10), 10, "an idle node rests");
        activity.set(8);
        assert_eq!(millis_of(200), 1000);
        assert_eq!(millis_of(10), 10, "the node rests long after its last request");
        assert_eq!(out.into_inner().0, b"piece ".repeat(220));
    }

    #[test]
    fn the_pace_is_checked_only_after_each_burst() {
        let asked = Cell::new(0);
        let pace = |_| {
            asked.set(asked.get() + 1);
            Pace::Hurry
        };
        let mut out = Throttled::new(Slow(Vec::new()), VIRTUAL, || 0, pace);
        for piece in [&b"piece "[..], b"", b"piece "] {
            out.write_all(piece).unwrap();
        }
        assert_eq!(asked.get(), 2);
    }

    #[test]
    fn a_cancelled_write_stops_after_one_burst() {
        let mut out = Throttled::new(Slow(Vec::new()), VIRTUAL, || 0, |_| Pace::GiveUp);
        assert!(out.write_all(b"piece ").is_err());
        assert_eq!(out.into_inner().0, b"piece ");
    }
}
