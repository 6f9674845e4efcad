//! The recent requests that ran for long while others had to wait. They explain why those were slow.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::{Origin, without_forwarder};
use crate::users::Principal;

/// A request that runs at least this long is a stall.
pub const MIN_STALL: Duration = Duration::from_millis(20);
/// A command with less work is never blamed: its request was a large batch, or waited for a CPU.
pub const MIN_BLAMED_WORK: u64 = 10_000_000;
/// Consecutive stalls then cover more than the timeout of a request.
const KEPT: usize = 256;

/// Identifies a request across its evaluation, its log entry and its retries.
pub type RequestId = u128;

pub struct Stall {
    pub began: Instant,
    pub ended: Instant,
    pub request: RequestId,
    pub principal: Principal,
    /// Reads go on while a script runs, and writes during a large read.
    pub holds_reads: bool,
    pub holds_writes: bool,
    /// What ran, and for whom.
    pub text: String,
    /// The expensive command in it, until that has been blamed.
    pub culprit: Option<Origin>,
}

/// The time from a request's arrival until some later moment.
#[derive(Clone, Copy)]
pub struct Wait {
    pub from: Instant,
    pub to: Instant,
    pub is_read: bool,
}

impl Stall {
    /// For how much of a wait it has held the request.
    pub fn overlap(&self, wait: Wait) -> Duration {
        let holds = if wait.is_read { self.holds_reads } else { self.holds_writes };
        if !holds {
            return Duration::ZERO;
        }
        self.ended.min(wait.to).saturating_duration_since(self.began.max(wait.from))
    }
}

#[derive(Default)]
pub struct Stalls {
    /// Oldest first.
    all: VecDeque<Stall>,
    /// When the last one with a culprit has ended. Most requests need no other look at the stalls.
    pub last_culprit: Option<Instant>,
}

impl Stalls {
    pub fn add(&mut self, stall: Stall) {
        if self.all.len() == KEPT {
            self.all.pop_front();
        }
        if stall.culprit.is_some() {
            self.last_culprit = Some(stall.ended);
        }
        self.all.push_back(stall);
    }

    /// The stalls that have ended after this time.
    pub fn since(&self, time: Instant) -> impl Iterator<Item = &Stall> + Clone {
        self.all.iter().rev().take_while(move |stall| stall.ended > time)
    }

    /// Calls `blame` once for each expensive command that has held this request.
    pub fn blame_for(
        &mut self,
        request: RequestId,
        principal: Principal,
        wait: Wait,
        mut blame: impl FnMut(Origin, Duration),
    ) {
        // A bulk job whose requests wait only for each other harms nobody else.
        let is_stall = self.since(wait.from).any(|stall| stall.request == request);
        for stall in self.all.iter_mut().rev().take_while(|stall| stall.ended > wait.from) {
            let is_own =
                is_stall && without_forwarder(stall.principal) == without_forwarder(principal);
            if !is_own
                && stall.overlap(wait) >= MIN_STALL / 2
                && let Some(origin) = stall.culprit.take()
            {
                blame(origin, stall.ended - stall.began);
            }
        }
    }
}
