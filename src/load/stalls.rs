//! Remembers the recent requests that ran for long. The slow log and `doctor` use these stalls to
//! name the request that another one waited for.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::{Origin, without_forwarder};
use crate::users::Principal;

/// A request that runs at least this long is a stall.
pub const MIN_STALL: Duration = Duration::from_millis(20);
/// A command with less work is never blamed: its request was a large batch, or waited for a CPU.
pub const MIN_BLAMED_WORK: u64 = 10_000_000;
/// How many stalls are kept. Even the shortest stalls then span more than the timeout of a request,
/// so a waiting request still finds its cause.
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
    /// The request's expensive command. Blaming takes the command out, so that a stall counts once
    /// however many requests have waited.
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
    /// Returns the part of a wait during which this stall held the waiting request.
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
    /// When the latest stall with a culprit ended. A request that arrived later skips the search.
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
