//! Runs a request that only reads, within the time that its thread can spare.

use bytes::Bytes;

use super::{Executor, FULL_REPLY};
use crate::kv::policy::budget::Exceeded;
use crate::kv::redis::context::Overdue;
use crate::kv::redis::request::Request;
use crate::kv::redis::response::End;
use crate::kv::redis::room::MAX_REPLY;

/// The work of a quick query, which is one with less room than [`MAX_REPLY`].
const QUICK_WORK: u64 = 2_000_000;
/// The work and the reply bytes of a brief query. Every write may have to wait for one.
const BRIEF_WORK: u64 = 500_000;
const BRIEF_ROOM: usize = FULL_REPLY;

/// How a query is to be answered. With too little `room` for its reply, it gets no answer.
#[derive(Clone, Copy)]
pub(in crate::kv) enum Read {
    Whole {
        room: usize,
    },
    /// Ends before the first unit that is expensive. If that is the first of all, the sender must
    /// run it [`Locally`](Self::Locally).
    Brief {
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
    /// The room for the replies of a unit, or for all those of a quick query.
    pub room: usize,
    pub is_brief: bool,
}

impl Query {
    pub const UNLIMITED: Self = Self { room: MAX_REPLY, is_brief: false };

    pub fn is_quick(self) -> bool {
        self.room < MAX_REPLY
    }

    /// The work that a quick query has left.
    pub fn work_after(self, done: u64) -> u64 {
        let max_work = if self.is_brief { BRIEF_WORK } else { QUICK_WORK };
        max_work.saturating_sub(done)
    }
}

impl Executor<'_> {
    /// Executes a query on a copy of the state.
    pub fn read(mut self, request: &mut Request<&[u8]>, read: Read) -> Option<Bytes> {
        let mut overdue = Overdue::Stops;
        match read {
            Read::Whole { room } => self.query.room = room.min(MAX_REPLY),
            Read::Brief { room } => {
                self.query.room = room.min(BRIEF_ROOM);
                self.query.is_brief = true;
            }
            Read::Locally { is_at_log_time, parts } => {
                if is_at_log_time {
                    overdue = Overdue::IsMissing;
                }
                if let Some(budget) = &mut self.budget {
                    budget.memory /= parts;
                }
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
            Read::Brief { room } => room < BRIEF_ROOM && self.exceeded.is_none(),
            Read::Locally { parts, .. } => {
                parts > 1 && matches!(self.exceeded, Some(Exceeded::Memory(_)))
            }
        };
        (!self.has_met_limit || !can_get_more).then(|| self.out.into())
    }

    /// Ends a brief query before the unit whose replies begin at `start`.
    pub(super) fn leave_out(&mut self, start: usize) -> End {
        self.out.truncate(start);
        self.is_full = true;
        self.has_met_limit = true;
        End::Stopped
    }
}
