//! Runs a request that only reads, within the time that its thread can spare.

use bytes::Bytes;

use super::{Executor, FULL_REPLY};
use crate::kv::policy::budget::{Budget, Exceeded};
use crate::kv::redis::context::Overdue;
use crate::kv::redis::request::{Request, Step};
use crate::kv::redis::response::End;
use crate::kv::redis::room::{Charge, MAX_REPLY, Room};

/// The work of a quick query, which is one with less room than [`MAX_REPLY`].
const QUICK_WORK: u64 = 2_000_000;
/// The work and the reply bytes of a capped query. Every write may have to wait for one.
const CAPPED_WORK: u64 = 500_000;
const CAPPED_ROOM: usize = FULL_REPLY;

/// A reply of at most this fraction of a quick query's room takes none of it. A pipeline of short
/// reads is thus limited by its work, and is not discarded halfway because its replies add up.
const SHORT_REPLY: usize = 4;

/// How a query is to be answered. With too little `room` for its long replies, it gets no answer.
#[derive(Clone, Copy)]
pub(in crate::kv) enum Read {
    Whole {
        room: usize,
    },
    /// Ends before the first unit that is expensive. If that is the first of all, the sender must
    /// run it [`Locally`](Self::Locally).
    Capped {
        room: usize,
    },
    /// On a copy that has a thread of its own.
    Locally {
        /// Whether the read is at the time of the last entry, so that overdue keys are missing.
        is_at_log_time: bool,
        /// The read gets one of this many parts of the budget's memory. If it needs more, it gets
        /// no answer, unless that was all.
        parts: u64,
    },
}

/// The limits of the current request besides the budget.
#[derive(Clone, Copy)]
pub(super) struct Query {
    /// The room for the replies of a unit, or for all the long ones of a quick query.
    room: usize,
    /// The bytes of those so far.
    long_replies: usize,
    is_capped: bool,
    has_met_limit: bool,
    /// The part of the budget that the last unit has exceeded.
    exceeded: Option<Exceeded>,
}

impl Query {
    pub const UNLIMITED: Self = Self {
        room: MAX_REPLY,
        long_replies: 0,
        is_capped: false,
        has_met_limit: false,
        exceeded: None,
    };

    pub fn is_quick(&self) -> bool {
        self.room < MAX_REPLY
    }

    pub fn is_capped(&self) -> bool {
        self.is_capped
    }

    /// The room for the next unit.
    pub fn room(&self, is_query: bool) -> Room {
        if self.is_quick() {
            let bytes = self.room.saturating_sub(self.long_replies);
            return Room { bytes, charge: Charge::QuickQueryBytes };
        }
        Room { bytes: self.room, charge: if is_query { Charge::Bytes } else { Charge::Values } }
    }

    pub fn end_unit(&mut self, reply_len: usize, exceeded: Option<Exceeded>) {
        self.exceeded = exceeded;
        if reply_len > self.room / SHORT_REPLY {
            self.long_replies += reply_len;
        }
    }

    /// The work that a quick query has left.
    pub fn work_after(&self, done: u64) -> u64 {
        let max_work = if self.is_capped { CAPPED_WORK } else { QUICK_WORK };
        max_work.saturating_sub(done)
    }

    /// Whether a quick query should end with the replies that it has, before its next unit runs out
    /// of work and discards them. A capped one keeps them anyway.
    pub fn is_spent(&self, done: u64) -> bool {
        self.is_quick() && !self.is_capped && self.work_after(done) < QUICK_WORK / 16
    }
}

impl Executor<'_> {
    /// Executes a query on a copy of the state.
    pub fn read(mut self, request: &mut Request<&[u8]>, read: Read) -> Option<Bytes> {
        let mut overdue = Overdue::Stops;
        match read {
            Read::Whole { room } => self.query.room = room.min(MAX_REPLY),
            Read::Capped { room } => {
                self.query.room = room.min(CAPPED_ROOM);
                self.query.is_capped = true;
            }
            Read::Locally { is_at_log_time, parts } => {
                if is_at_log_time {
                    overdue = Overdue::IsMissing;
                }
                if let Some(budget) = &mut self.costs.budget {
                    self.cx.undivided_memory = budget.memory.try_into().ok();
                    budget.memory /= parts;
                }
                self.lift_work_limit_of_keys(request);
            }
        }
        self.on_overdue(overdue);
        self.cx.is_query = true;

        // Growing the response would copy it several times.
        let expected = if self.query.is_quick() {
            8 * self.cx.source.len()
        } else {
            FULL_REPLY + FULL_REPLY / 4
        };
        self.out.reserve(expected.min(self.query.room));
        self.run(request);

        let can_get_more = match read {
            Read::Whole { .. } => self.query.is_quick(),
            Read::Capped { room } => room < CAPPED_ROOM && self.query.exceeded.is_none(),
            Read::Locally { parts, .. } => {
                parts > 1 && matches!(self.query.exceeded, Some(Exceeded::Memory(_)))
            }
        };
        (!self.query.has_met_limit || !can_get_more).then(|| self.out.into())
    }

    /// Lets a lone `KEYS` search a store of any size. It visits each name once, so the store bounds
    /// its work. Call this only on a copy that has a thread of its own, which no write waits for.
    pub(super) fn lift_work_limit_of_keys(&mut self, request: &Request<&[u8]>) {
        if let [job] = &request.jobs[..]
            && let [Step::Call(call)] = &job.steps[..]
            && call.spec.is_some_and(|spec| spec.name == "keys")
            && let Some(budget) = &mut self.costs.budget
        {
            budget.work = Budget::UNLIMITED.work;
        }
    }

    /// Ends a capped query before the unit whose replies begin at `start`.
    pub(super) fn leave_out(&mut self, start: usize) -> End {
        self.out.truncate(start);
        self.end_at_limit();
        End::Stopped
    }

    /// Leaves the remaining commands for another request.
    pub(super) fn end_at_limit(&mut self) {
        self.is_full = true;
        self.query.has_met_limit = true;
    }
}
