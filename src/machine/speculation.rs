//! The private interface of the *speculative state*: a copy of the state machine that has applied
//! the leader's whole log, committed or not.
//!
//! Any machine provides one through [`StateMachine::copy`] and [`StateMachine::evaluate`]. The
//! store has a faster one, which runs scripts in place.

use std::any::Any;

use bytes::Bytes;

use super::{At, StateMachine};

pub(crate) trait Speculation: Send {
    fn apply(&mut self, at: At, command: &Bytes);

    fn evaluate(&mut self, at: At, command: &Bytes, options: Options) -> Evaluation;

    /// An estimate of the memory that commands have changed so far, besides what their lengths
    /// suggest.
    fn changed_bytes(&self) -> u64 {
        0
    }
}

pub(crate) struct Options<'a> {
    /// Whether to spend the time for a copy, so that the state cannot be [lost](Progress::Lost).
    pub keeps_backup: bool,
    /// Asked after a run without effects: whether a reply of this many bytes may bypass the log.
    pub may_bypass_log: &'a mut dyn FnMut(usize) -> bool,
}

pub(crate) struct Evaluation {
    /// What to log, as for [`StateMachine::evaluate_in_parts`]. With a `reply`, at most one
    /// command.
    pub commands: Vec<Bytes>,
    /// The client's [reply](StateMachine::Reply), unless it gets that of the last command.
    pub reply: Option<Box<dyn Any + Send + Sync>>,
    pub progress: Progress,
}

/// What an evaluation has done to the speculative state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Unchanged,
    /// The state is as if it had applied the evaluation's only command.
    Applied,
    /// The state has changes that the log will not have, and must be dropped.
    Lost,
}

impl Evaluation {
    pub fn logged(commands: Vec<Bytes>, progress: Progress) -> Self {
        Self { commands, reply: None, progress }
    }
}

/// Makes the store's own speculative state. It returns `None` for another type, such as a wrapper
/// that forwards the store's [`Resources`](super::Resources) but has an `apply` of its own.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Factory(pub fn(&dyn Any) -> Option<Box<dyn Speculation>>);

impl PartialEq for Factory {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::fn_addr_eq(self.0, other.0)
    }
}

impl Eq for Factory {}

/// The speculative state of any machine: its copy.
pub(crate) struct Copied<S>(pub S);

impl<S: StateMachine> Speculation for Copied<S> {
    fn apply(&mut self, at: At, command: &Bytes) {
        self.0.apply(at, command);
    }

    fn evaluate(&mut self, at: At, command: &Bytes, _: Options) -> Evaluation {
        Evaluation::logged(self.0.evaluate_in_parts(at, command), Progress::Unchanged)
    }
}
