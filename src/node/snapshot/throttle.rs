//! A throttled writer for background work.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use crate::memory::pressure::Pressure;
use crate::node::runtime::clock::Clock;

/// The work between two sleeps. Low priority is not enough: a woken thread may have to wait for a
/// whole time slice, which is ten times as long.
const BURST: Duration = Duration::from_micros(50);

/// The ratio of sleep to work.
const REST: u32 = 4;

/// Caps the sleep after a burst in which the disk stalled.
const LONGEST_REST: Duration = Duration::from_millis(10);

/// What to do after a burst.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// Sleep, leaving most of the CPU and disk to other threads.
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
pub(crate) struct Throttled<W, P> {
    out: W,
    clock: Clock,
    pace: P,
    /// When the burst began.
    since: Instant,
    written: u64,
}

impl<W: Write, P: Fn(u64) -> Pace> Throttled<W, P> {
    pub fn new(out: W, clock: Clock, pace: P) -> Self {
        Self { out, clock, pace, since: (clock.now)(), written: 0 }
    }

    pub fn into_inner(self) -> W {
        self.out
    }
}

impl<W: Write, P: Fn(u64) -> Pace> Write for Throttled<W, P> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.written += written as u64;
        let took = (self.clock.now)() - self.since;
        if took >= BURST {
            match (self.pace)(self.written) {
                Pace::Rest => (self.clock.rest)((took * REST).min(LONGEST_REST)),
                Pace::Hurry => {}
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
    use crate::node::runtime::sync;

    /// A writer that takes a millisecond for each write.
    struct Slow(Vec<u8>);

    impl Write for Slow {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let begun = sync::now();
            while sync::now() - begun < Duration::from_millis(1) {}
            self.0.extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_throttled_writer_sleeps_most_of_the_time() {
        let begun = sync::now();
        let mut out = Throttled::new(Slow(Vec::new()), Clock::default(), |_| Pace::Rest);
        for _ in 0..10 {
            out.write_all(b"piece ").unwrap();
        }
        assert_eq!(out.into_inner().0, b"piece ".repeat(10));
        assert!(sync::now() - begun >= Duration::from_millis(50));
    }

    #[test]
    fn the_pace_is_checked_only_after_each_burst() {
        let asked = Cell::new(0);
        let pace = |_| {
            asked.set(asked.get() + 1);
            Pace::Hurry
        };
        let mut out = Throttled::new(Slow(Vec::new()), Clock::default(), pace);
        for piece in [&b"piece "[..], b"", b"piece "] {
            out.write_all(piece).unwrap();
        }
        assert_eq!(asked.get(), 2);
    }

    #[test]
    fn a_cancelled_write_stops_after_one_burst() {
        let mut out = Throttled::new(Slow(Vec::new()), Clock::default(), |_| Pace::GiveUp);
        assert!(out.write_all(b"piece ").is_err());
        assert_eq!(out.into_inner().0, b"piece ");
    }
}
