//! Runs a request with scripts at the leader, ahead of the log.

use std::cell::Cell;
use std::time::Duration;

use super::{BUFFER, Executor, with_words};
use crate::kv::describe::sampled;
use crate::kv::lua::TimeBudget;
use crate::kv::policy::{budget, cluster_version};
use crate::kv::redis::context::Outcome;
use crate::kv::redis::request::{EncodedCall, Job, Request, Step};
use crate::kv::redis::scripts;
use crate::kv::redis::table::SCRIPT;
use crate::load::sampler;
use crate::resp::Value;

/// The result of [`Executor::evaluate`].
pub(in crate::kv) struct Run {
    pub response: Vec<u8>,
    /// See [`Traits::is_costly`](crate::kv::redis::request::Traits::is_costly).
    pub is_costly: bool,
    /// Whether the jobs may have changed the state.
    pub has_effects: bool,
    /// Whether executing the rewritten request gives the same state and response.
    pub is_replayable: bool,
}

/// Has its default outside an evaluation.
#[derive(Default)]
pub(in crate::kv::redis) struct Evaluation {
    /// A script takes it while it runs.
    pub engine: Option<scripts::Engine>,
    /// True for as long as the notices show all changes.
    pub(super) are_changes_noticed: bool,
    pub(super) has_failed_script: bool,
}

impl Executor<'_> {
    /// Executes a request ahead of the log, and rewrites it so that it has the same result
    /// without running Lua. Scripts are off without a time limit. `room` limits the bytes of the
    /// rewritten request.
    pub fn evaluate(
        mut self,
        request: &mut Request<&[u8]>,
        time_limit: Option<Duration>,
        room: usize,
    ) -> Run {
        // The effects take the place of a script's text and arguments.
        let scripts = request.jobs.iter().flat_map(Job::calls).filter(|call| call.is(SCRIPT));
        let replaced: usize = scripts.flat_map(EncodedCall::words).map(<[u8]>::len).sum();
        let room = room.saturating_sub(self.cx.source.len() - replaced + 1024);

        if self.cx.version < cluster_version::V8_ISOLATION {
            self.cx.keyspace.clock.advance(self.cx.at, self.cx.version);
        }

        self.evaluation.engine = Some(scripts::Engine::new(time_limit, room, request.unix_us));
        self.cx.script_cursor = Some(Cell::new(None));

        let pace = self.expire(true);
        self.cx.keyspace.db0.begin();
        self.notices.reserve(BUFFER);

        let changes = self.changes();
        self.evaluation.are_changes_noticed = true;
        self.run(request);

        self.settle_history();
        self.keep_pace(pace);
        Run {
            is_costly: self.costs.is_high(),
            has_effects: !self.evaluation.are_changes_noticed || self.changes() > changes,
            is_replayable: !self.evaluation.has_failed_script,
            response: self.out,
        }
    }

    /// Returns a script's reply and its encoded writes.
    pub(super) fn run_script(
        &mut self,
        call: &EncodedCall<&[u8]>,
        seed: u64,
    ) -> Outcome<(Value, Vec<u8>)> {
        let before = self.script_time().map(TimeBudget::used).unwrap_or_default();
        let mark = budget::Mark::now();
        let result = with_words(call, |call| scripts::run(self, call, seed));
        // The budget counts only the script's calls, and its time limit the rest.
        let busy = self.script_time().map(|time| time.busy_since(before)).unwrap_or_default();
        sampler::note(mark.work().max(busy.as_nanos() as u64), || sampled::redis(call));
        result
    }

    fn script_time(&self) -> Option<&TimeBudget> {
        self.evaluation.engine.as_ref()?.time()
    }

    /// Leaves the rest of the request for later once its scripts have used their time or room.
    pub(super) fn end_if_scripts_are_spent(&mut self) {
        self.is_full |= self.evaluation.engine.as_ref().is_some_and(scripts::Engine::is_spent);
    }

    pub(super) fn is_script(&self, step: &Step<&[u8]>) -> bool {
        self.evaluation.engine.is_some() && step.call().is_some_and(|call| call.is(SCRIPT))
    }

    /// Advances the clock after a script that has written, so that the next script gets a later
    /// `TIME`. The clock is replicated state, so the leader must then log the request.
    pub(super) fn end_script(&mut self, writes: &[u8]) {
        if self.cx.version >= cluster_version::V9_CORRECTIONS && !writes.is_empty() {
            self.cx.keyspace.clock.advance(self.cx.at, self.cx.version);
            self.evaluation.are_changes_noticed = false;
        }
    }
}
