//! The interface between the phases of a benchmark and its load generators.

use std::io;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::load::Kind;
use crate::client::{Error, Stats};
use crate::kv::Op;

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
    fn tick(&mut self, now: Duration, counts: Stats);
}

/// A load generator: clients on one event loop, or with a thread each.
pub trait Generator {
    /// The current time, on the clock that a [`Phase`] is told.
    fn now(&self) -> Duration;
    /// How many clients there are.
    fn count(&self) -> usize;
    /// The counters of all clients together, from the beginning of the run.
    fn counts(&self) -> Stats;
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

/// What one slot of a client is given to do: open the session, close it, or execute a request.
#[derive(Debug)]
pub enum Work {
    Open,
    Close,
    /// Execute this request, with as many attempts as it takes. A get is a read, without an entry
    /// in the log.
    Ask(Kind, Op),
}

/// The end of the work that a slot was given: for which client, when, and with which result.
#[derive(Debug)]
pub struct Done {
    /// The slot that did the work. It can be given other work now.
    pub slot: usize,
    pub client: usize,
    /// The kind of the request; `None` if the work was to open or close a session.
    pub kind: Option<Kind>,
    /// When the work was due. Its latency counts from this time.
    pub intended: Duration,
    pub at: Duration,
    pub result: Result<(), Error>,
}
