//! The loop that begins requests in free slots: in closed loop as soon as a slot is free, in open
//! loop at the time when a request is due.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::clients::{Clients, Counts, Done, Work};

/// The longest time between two calls of [`Phase::tick`].
pub const TICK: Duration = Duration::from_millis(50);

/// How long requests that are in flight may take to end after Ctrl-C.
pub const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// What a phase has for a free slot.
#[derive(Debug)]
pub enum Pull {
    /// The slot begins this work, which was due at this time.
    Begin(Work, Duration),
    /// The phase has no work before this time.
    Later(Duration),
    /// The phase has no more work.
    Never,
}

/// A part of a benchmark, such as putting the keys, or the measurement.
pub trait Phase: Send {
    /// Asks the phase for work for this slot, which is free.
    fn pull(&mut self, slot: usize, now: Duration) -> Pull;
    /// Tells the phase that the work of a slot has ended.
    fn done(&mut self, done: Done);
    /// Tells the phase the current time and the counters of all clients, about 20 times a second or
    /// more often.
    fn tick(&mut self, now: Duration, counts: Counts);
}

/// A load generator: clients on one event loop, or with a thread each.
pub trait Generator {
    /// The current time, on the clock that a [`Phase`] is told.
    fn now(&self) -> Duration;
    /// How many clients there are.
    fn count(&self) -> usize;
    /// The counters of all clients together, from the beginning of the run.
    fn counts(&self) -> Counts;
    /// The addresses of all known servers: those that the user named, and those that the clients
    /// learned from answers.
    fn servers(&self) -> Vec<String>;
    /// Runs one phase of the load: starts its requests, and hands the answers to the phase. Ends
    /// when the phase has no more requests to start and none is unanswered, or earlier when `stop`
    /// is set. Returns true unless `stop` ended it.
    ///
    /// # Errors
    /// If the operating system cannot wait for sockets, or refuses to start a thread.
    fn drive(&mut self, phase: &mut dyn Phase, stop: &AtomicBool) -> io::Result<bool>;
}

/// [`Generator::drive`] for clients that share this thread.
///
/// # Errors
/// If the operating system cannot wait for sockets.
pub fn drive(clients: &mut Clients, phase: &mut dyn Phase, stop: &AtomicBool) -> io::Result<bool> {
    // Take the slot that was free for the longest time, so that in open loop all clients get the
    // same number of requests.
    let mut free: VecDeque<usize> = clients.slots().collect();
    let (mut busy, mut over) = (0_usize, false);
    let mut stopped: Option<Duration> = None;
    let mut done = Vec::new();
    loop {
        let now = clients.now();
        let mut until = now + TICK;
        phase.tick(now, clients.counts());
        if stopped.is_none() && stop.load(Ordering::Relaxed) {
            stopped = Some(now);
            over = true;
        }
        while !over && let Some(slot) = free.front().copied() {
            match phase.pull(slot, now) {
                Pull::Begin(work, intended) => {
                    free.pop_front();
                    busy += 1;
                    clients.begin(slot, work, intended, now);
                }
                Pull::Later(time) => {
                    until = until.min(time);
                    break;
                }
                Pull::Never => over = true,
            }
        }
        let grace_is_over = stopped.is_some_and(|since| now - since >= GRACE_PERIOD);
        if over && (busy == 0 || grace_is_over) {
            return Ok(stopped.is_none());
        }
        clients.wait(until, &mut done)?;
        for done in done.drain(..) {
            busy -= 1;
            free.push_back(done.slot);
            phase.done(done);
        }
    }
}
