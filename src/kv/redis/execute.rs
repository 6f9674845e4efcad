//! Runs the jobs of a request.
//!
//! Limits, the quota and rollback apply per *unit*: one command, one script or one transaction. A
//! client that exceeds a limit therefore never fails another client's command.
//!
//! A unit is held to the [budget] unless it is a write whose cost follows from its few arguments.
//! Such a write saves no state for a rollback, which keeps it fast.

mod estimate;
mod expiry;
mod quota;
pub(in crate::kv) mod reading;
pub(crate) mod streaming;
mod tentative;
pub(super) mod writing;

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;

use super::audit::Records;
use super::context::{Caller, Context, Outcome, Overdue, Stop, permission_work};
use super::request::{CallRef, Effects, EncodedCall, Job, Mode, Request, Step, Watched};
use super::response::End;
use super::room::{Charge, MAX_REPLY, Room};
use super::state::RedisState;
use super::table::{COMMANDS, GROW, SCRIPT, WRITE};
use super::{scripts, v5};
use crate::audit::Record;
use crate::kv::data::digest::mix;
use crate::kv::data::tree::PREFETCHED;
use crate::kv::history::HEAVY;
use crate::kv::keyspace::Keyspace;
use crate::kv::keyspace::savepoint::Savepoint;
use crate::kv::policy::budget::{self, Budget, Exceeded, Running};
use crate::kv::policy::cluster_version;
use crate::kv::policy::limits::Limits;
use crate::kv::store::Store;
use crate::machine::At;
use crate::resp::Value;
use crate::resp::binary::{put_number, put_value};
use crate::users::{Principal, Range, Right, Users};
use estimate::{Estimate, moves_keys};
use quota::Before;
use reading::Query;

/// Once the replies have this many bytes, the remaining commands are left for another request.
const FULL_REPLY: usize = 512 << 10;
/// Likewise, once the commands have done this much work.
const FULL_WORK: u64 = 20_000_000;
/// The work of starting a command and encoding a short reply.
const COMMAND_WORK: usize = 200;
/// The most bytes that a unit adds to a response. A command may add a key's name to [`MAX_REPLY`].
const MAX_UNIT_REPLY: usize = MAX_REPLY + (64 << 10);
/// An upper bound on the size of a response.
pub(in crate::kv) const MAX_RESPONSE: usize = crate::kv::MAX_MESSAGE - 1024;

/// A job with this many commands prefetches their keys itself.
const LONG_PIPELINE: usize = 8;

/// The initial capacity of a response.
const BUFFER: usize = 512;

/// Everything that a request depends on besides the keys.
#[derive(Clone, Copy)]
pub(in crate::kv) struct Setting<'a> {
    /// The cluster version.
    pub version: u32,
    pub limits: &'a Limits,
    pub users: &'a Users,
    pub principal: Principal,
    pub source: &'a Bytes,
    pub at: At,
    pub quota: Option<u64>,
    /// `None` at cluster version 5.
    pub budget: Option<Budget>,
}

/// The state before a unit that may have to be undone.
struct Saved<K = Savepoint> {
    keyspace: K,
    state: RedisState,
    notices: usize,
    audited: usize,
}

/// The result of [`Executor::evaluate`].
pub(in crate::kv) struct Run {
    pub response: Vec<u8>,
    /// See [`Traits::is_costly`](super::request::Traits::is_costly).
    pub is_costly: bool,
    /// Whether the jobs may have changed the state.
    pub has_effects: bool,
    /// Whether executing the rewritten request gives the same state and response.
    pub is_replayable: bool,
}

pub(in crate::kv) struct Executor<'a> {
    pub(super) cx: Context<'a>,
    /// The store's contents before the current unit, in bytes; `u64::MAX` if it is not checked.
    contents_before: u64,
    /// Whether the current unit is checked against the quota's ceiling. That includes every unit
    /// whose contents are checked.
    checks_ceiling: bool,
    /// Whether the first change of the contents in the current unit has freed memory.
    began_by_freeing: Option<bool>,
    /// Empty unless the current unit is checked against the quota, or may evict keys.
    shares_before: Vec<Before>,
    /// The length of the notices before the current unit.
    notices_before: usize,
    /// The weight of the history before the first unit.
    history_before: usize,
    seed: u64,
    /// The response so far.
    out: Vec<u8>,
    /// The encoded notices of the commands so far.
    notices: Vec<u8>,
    has_lost_notices: bool,
    audited: Records,
    /// The work of the units so far; their elements at cluster version 5.
    work: u64,
    budget: Option<Budget>,
    /// The store's contents before the current unit, if that is held to the budget.
    budgeted_since: Option<u64>,
    query: Query,
    /// The part of the budget that the last unit has exceeded.
    exceeded: Option<Exceeded>,
    /// Whether the remaining commands are left for another request.
    is_full: bool,
    has_met_limit: bool,
    /// True only during an evaluation, while the notices show all changes.
    are_changes_noticed: bool,
    has_failed_script: bool,
    /// Set while the leader evaluates the request.
    pub(super) engine: Option<scripts::Engine>,
}

impl<'a> Executor<'a> {
    pub fn new(
        keyspace: &'a mut Keyspace,
        state: &'a mut RedisState,
        setting: Setting<'a>,
    ) -> Self {
        let Setting { version, limits, users, principal, source, at, quota, budget } = setting;
        let cx = Context {
            keyspace,
            state,
            version,
            limits,
            max_string: limits.max_string_bytes(version, budget.map_or(0, |budget| budget.memory)),
            users,
            principal,
            source,
            at,
            has_full_access: users.allow_all(principal).is_ok(),
            permission_work: permission_work(users, principal),
            unix_ms: 0,
            quota,
            overdue: Overdue::Impossible,
            database: 0,
            caller: Caller::Client,
            is_query: false,
            script_cursor: None,
            room: Room::new(MAX_REPLY),
            elements_left: Cell::new(0),
            random: 0,
            lookups: Cell::default(),
            uncounted: Cell::new(0),
        };

        Self {
            cx,
            contents_before: u64::MAX,
            checks_ceiling: false,
            began_by_freeing: None,
            shares_before: Vec::new(),
            notices_before: 0,
            history_before: 0,
            seed: 0,
            out: Vec::with_capacity(BUFFER),
            notices: Vec::new(),
            has_lost_notices: false,
            audited: Records::default(),
            work: 0,
            budget,
            budgeted_since: None,
            query: Query::UNLIMITED,
            exceeded: None,
            is_full: false,
            has_met_limit: false,
            are_changes_noticed: false,
            has_failed_script: false,
            engine: None,
        }
    }

    /// Executes a logged request. Returns the response and the encoded notices, unless there
    /// are too many. Its audit records go to `audited`.
    pub fn write(
        mut self,
        request: &mut Request<&[u8]>,
        is_evaluated: bool,
        audited: &mut Vec<Record>,
    ) -> (Bytes, Option<Vec<u8>>) {
        self.notices.reserve(self.cx.source.len().min(BUFFER * 16));
        let pace = self.expire(is_evaluated);
        // The caller then advances the clock and trims the history after the request.
        let is_deferred = is_evaluated && self.cx.version >= cluster_version::V8_ISOLATION;
        if !is_deferred {
            self.cx.keyspace.clock.advance(self.cx.at, self.cx.version);
        }

        self.cx.keyspace.db0.begin();
        self.run(request);

        if is_deferred {
            self.settle_history();
        } else {
            self.cx.keyspace.db0.settle(self.cx.at, self.cx.limits);
        }
        self.keep_pace(pace);

        *audited = self.audited.into_vec();
        let notices = (!self.has_lost_notices).then_some(self.notices);
        // Sessions keep the response.
        (self.out.into_boxed_slice().into(), notices)
    }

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

        self.engine = Some(scripts::Engine::new(time_limit, room, request.unix_us));
        self.cx.script_cursor = Some(Cell::new(None));

        let pace = self.expire(true);
        self.cx.keyspace.db0.begin();
        self.notices.reserve(BUFFER);

        let changes = self.changes();
        self.are_changes_noticed = true;
        self.run(request);

        self.settle_history();
        self.keep_pace(pace);
        Run {
            is_costly: self.budget.is_some() && self.work > FULL_WORK,
            has_effects: !self.are_changes_noticed || self.changes() > changes,
            is_replayable: !self.has_failed_script,
            response: self.out,
        }
    }

    /// Grows with each change of a key. From cluster version 8 it also grows with each new
    /// database, which even a write that changes no key creates.
    pub(super) fn changes(&self) -> usize {
        if self.cx.version < cluster_version::V8_ISOLATION {
            return self.notices.len();
        }
        self.notices.len() + self.cx.keyspace.others.len()
    }

    fn on_overdue(&mut self, overdue: Overdue) {
        let first = self.cx.keyspace.first_deadline();
        if first.is_some_and(|first| first <= self.cx.at.time_ms) {
            self.cx.overdue = overdue;
        }
    }

    fn begin(&mut self, unix_us: u64) {
        let unix_ms = self.cx.keyspace.clock.unix_ms(self.cx.at);
        self.cx.unix_ms = unix_ms.unwrap_or(unix_us / 1000) as i64;
        put_number(&mut self.out, self.cx.at.index);
        self.history_before =
            self.cx.keyspace.db0.details().map_or(0, |details| details.history.bytes());
    }

    fn run(&mut self, request: &mut Request<&[u8]>) {
        self.begin(request.unix_us);
        let mut numbers = 0..;
        for jobs in request.jobs.chunks_mut(PREFETCHED) {
            // A long pipeline loads its keys as it goes.
            let short = jobs.iter().filter(|job| job.steps.len() < LONG_PIPELINE);
            self.prefetch(short.flat_map(|job| job.calls()));
            for (job, number) in jobs.iter_mut().zip(&mut numbers) {
                self.run_job(job, request.seed, number);
            }
        }
    }

    /// Loads the keys of these calls into the CPU's cache.
    fn prefetch<'b, B: AsRef<[u8]> + 'b>(
        &self,
        calls: impl Iterator<Item = &'b EncodedCall<B>> + Clone,
    ) {
        let databases = calls.clone().fold(0_u16, |all, call| all | 1 << call.database);
        for store in self.cx.keyspace.all().filter(|store| databases >> store.database() & 1 == 1) {
            let own = calls.clone().filter(|call| call.database == store.database());
            store.prefetch_keys(own.filter_map(EncodedCall::first_argument));
        }
    }

    fn run_job(&mut self, job: &mut Job<&[u8]>, seed: u64, number: u64) {
        self.seed = mix(seed ^ mix(number));
        self.end_if_scripts_are_spent();

        let end = match &job.mode {
            // The leader logs no more of these than fit.
            Mode::Aborted(reply) if self.budget.is_none() || self.has_room_for(reply.len()) => {
                self.out.extend_from_slice(reply);
                End::Aborted
            }
            Mode::Aborted(_) => End::Stopped,
            _ if self.is_full => {
                *job = Job::empty();
                End::Stopped
            }
            Mode::Transaction(watched) if watched.iter().any(|key| self.has_changed(key)) => {
                self.abort(job, &Value::NullArray)
            }
            Mode::Transaction(_) => self.transaction(job),
            Mode::Pipeline | Mode::Blocking | Mode::Woken => self.pipeline(job),
        };

        end.encode(self.cx.lookups.take(), &mut self.out);
        self.is_full |= self.budget.is_some() && self.out.len() > FULL_REPLY;
    }

    /// Leaves the rest of the request for later once its scripts have used their time or room.
    fn end_if_scripts_are_spent(&mut self) {
        self.is_full |= self.engine.as_ref().is_some_and(scripts::Engine::is_spent);
    }

    fn has_room_for(&self, reply_len: usize) -> bool {
        self.out.len() + reply_len <= FULL_REPLY + MAX_UNIT_REPLY
    }

    fn has_changed(&self, watched: &Watched<&[u8]>) -> bool {
        let keys = self.cx.keyspace.database(watched.database);
        let value = keys.and_then(|keys| keys.value(watched.key));
        // An import watches at the highest revision, which asks only whether the key still exists.
        let watches_changes = watched.revision < u64::MAX;
        if watches_changes && value.is_some_and(|value| self.cx.has_overdue_fields(value)) {
            return true;
        }

        let stamp = keys.and_then(|keys| Some(keys.details()?.stamp(value?)));
        let is_modified = stamp.is_some_and(|stamp| stamp.modified > watched.revision);
        let is_live = value.is_some_and(|value| !matches!(self.cx.is_live(value), Ok(false)));
        // Earlier versions overlook a key that was written and has expired, but is still stored.
        let counts_stamp = is_live || self.cx.version >= cluster_version::V7_DATABASES;

        let database = watched.database;
        let key = watched.key;
        // The answer would tell when a key was changed.
        let allowed = self.cx.allow_in([Some(database)], Right::Read, Range::one(key));
        allowed.is_err()
            || is_modified && counts_stamp
            || !is_live && watched.left_ms.is_some()
            || self.cx.keyspace.has_unstamped_change(
                database,
                key,
                value.is_some(),
                watched.revision,
            )
    }

    fn pipeline(&mut self, job: &mut Job<&[u8]>) -> End {
        let caller = match job.mode {
            Mode::Blocking => Caller::Blocking,
            Mode::Woken => Caller::Woken,
            _ => Caller::Client,
        };

        for place in 0..job.steps.len() {
            self.end_if_scripts_are_spent();
            if self.is_full {
                job.steps.truncate(place);
                break;
            }

            if job.steps.len() >= LONG_PIPELINE && place.is_multiple_of(PREFETCHED) {
                self.prefetch(job.steps[place..].iter().take(PREFETCHED).filter_map(Step::call));
            }

            let step = &mut job.steps[place];
            let start = self.out.len();
            let is_script = self.is_script(step);
            let (saved, unit) = self.begin_step(step, is_script);
            self.cx.caller = caller;
            let result = self.step(step, place).and_then(|()| self.fit_into_quota());
            let result = self.end_unit(unit, start, result);

            // A blocked command may have removed expired keys. Cluster version 6 keeps that change.
            let has_failed = !matches!(result, Ok(()) | Err(Stop::Blocked(_)));
            if let Some(saved) = saved {
                self.finish(*saved, has_failed);
            }
            self.settle_history();

            let error = match result {
                Ok(()) => continue,
                Err(Stop::Blocked(wait)) => return End::Blocked(wait),
                Err(Stop::NeedsLog) => return End::NeedsLog,
                Err(Stop::Limit(_)) if self.query.is_brief => return self.leave_out(start),
                Err(stop) => self.error_of(stop),
            };

            self.out.truncate(start);
            put_value(&mut self.out, &error);
            if is_script {
                self.has_failed_script = true;
                // The failed script's writes are not logged, but remain on this copy of the state,
                // so no further command may run on it.
                *step = Step::Effects(Effects::encode(&self.out[start..], b""));
                self.is_full = true;
            }
        }
        End::Stopped
    }

    /// Begins the unit of a pipeline's step. Saves the state if the step may have to be undone.
    fn begin_step(&mut self, step: &Step<&[u8]>, is_script: bool) -> (Option<Box<Saved>>, Running) {
        if is_script {
            self.contents_before = self.contents();
            self.checks_ceiling = true;
            return (None, self.begin_unit(true, None));
        }

        let estimate = Estimate::of(step, self.cx.version);
        let may_exceed_quota = self.may_exceed_quota(&estimate);
        self.contents_before = if may_exceed_quota { self.contents() } else { u64::MAX };

        let may_exceed_budget = self.budget.is_some() && estimate.is_write && estimate.is_costly;
        self.checks_ceiling = may_exceed_quota || self.may_exceed_ceiling(&estimate);

        let is_tentative = self.cx.is_query && estimate.is_write;
        let may_be_undone = self.checks_ceiling || may_exceed_budget || is_tentative;
        // Most steps save nothing, and would otherwise copy a large `None`.
        let saved = may_be_undone.then(|| Box::new(self.save()));
        (
            saved,
            self.begin_unit(may_exceed_budget || !estimate.is_write, estimate.only_database(step)),
        )
    }

    fn transaction(&mut self, job: &mut Job<&[u8]>) -> End {
        let saved = self.save();
        let start = self.out.len();
        let may_grow = job.calls().any(|call| call.is(GROW))
            || job.calls().count() < job.steps.len()
            || self.cx.keyspace.reserved() > 0 && job.calls().any(moves_keys);
        self.contents_before = if may_grow { self.contents() } else { u64::MAX };
        self.checks_ceiling = may_grow
            || job.steps.iter().any(|step| Estimate::of(step, self.cx.version).exempt_growth > 0);

        let unit = self.begin_unit(true, None);
        let mut steps = job.steps.iter_mut().enumerate();
        let result = steps.try_for_each(|(place, step)| {
            self.cx.caller = Caller::Client;
            let before = self.out.len();
            match self.step(step, place) {
                Err(Stop::Error(text)) => put_value(&mut self.out, &Value::Error(text)),
                result => result?,
            }
            self.check_margin()?;
            self.cx.room.take(self.out.len() - before)
        });

        let result = result.and_then(|()| self.fit_into_quota());
        let result = self.end_unit(unit, start, result);
        self.finish(saved, result.is_err());
        self.settle_history();

        let Err(stop) = result else {
            return End::Committed;
        };

        self.out.truncate(start);
        match stop {
            Stop::NeedsLog => return End::NeedsLog,
            Stop::Limit(_) if self.query.is_brief => return self.leave_out(start),
            _ => {}
        }
        let error = self.error_of(stop);
        self.abort(job, &error)
    }

    fn abort(&mut self, job: &mut Job<&[u8]>, reply: &Value) -> End {
        if self.engine.is_some() {
            // Replicas do not execute the aborted commands, so their response counts no lookups.
            self.cx.lookups.take();
        }
        let start = self.out.len();
        put_value(&mut self.out, reply);
        *job =
            Job { mode: Mode::Aborted(Bytes::copy_from_slice(&self.out[start..])), ..Job::empty() };
        End::Aborted
    }

    fn error_of(&mut self, stop: Stop) -> Value {
        self.has_met_limit |= matches!(stop, Stop::Limit(_));
        // A command that fails at a limit has done much work for a short reply. Ending the request
        // keeps a pipeline of such commands from stalling every replica within one log entry.
        self.is_full |= self.has_met_limit;
        match stop {
            Stop::Error(text) => Value::Error(text),
            Stop::Refused(text) | Stop::Limit(text) => Value::error(text),
            Stop::Blocked(_) | Stop::NeedsLog => Value::error("ERR this command cannot wait here"),
        }
    }

    fn begin_unit(&mut self, is_budgeted: bool, only_database: Option<u8>) -> Running {
        let mut budget = self.budget.filter(|_| is_budgeted);
        if self.cx.version >= cluster_version::V7_DATABASES {
            self.cx.keyspace.db0.begin();
        }

        self.measure_shares(only_database);
        self.budgeted_since = budget.map(|_| self.contents());
        self.began_by_freeing = None;

        let charge = if self.cx.is_query { Charge::Bytes } else { Charge::Values };
        self.cx.room = Room { bytes: self.query.room, charge };
        if let Some(budget) = budget.as_mut().filter(|_| self.query.is_quick()) {
            let bytes = self.query.room.saturating_sub(self.out.len());
            self.cx.room = Room { bytes, charge: Charge::QuickQueryBytes };
            budget.work = self.query.work_after(self.work);
        }
        let elements = self.budget.map_or(v5::MAX_ELEMENTS, |_| u64::MAX);
        self.cx.elements_left.set(elements);
        budget::start(budget.unwrap_or(Budget::UNLIMITED))
    }

    /// Ends a unit whose replies begin at `start`. Returns its result, or the limit that it has
    /// exceeded.
    fn end_unit(&mut self, unit: Running, start: usize, result: Outcome<()>) -> Outcome<()> {
        self.exceeded = budget::check().err();
        let work = unit.finish();
        self.is_full |= self.out.len() > FULL_REPLY;

        if self.budget.is_none() {
            self.work += v5::MAX_ELEMENTS - self.cx.elements_left.get();
            self.is_full |= self.work > v5::FULL_ELEMENTS;
            return result;
        }

        self.work = self.work.saturating_add(work);
        self.is_full |= self.work > FULL_WORK;

        // A response that does not fit into a message would lose the replies of executed commands.
        // A write that cannot be undone returns one element at most.
        let reply_len = match &result {
            Err(Stop::Blocked(wait)) => wait.size(),
            _ => self.out.len() - start,
        };
        if reply_len > MAX_UNIT_REPLY {
            return Err(Room::exceeded());
        }
        result
    }

    /// Ends the history's batch of the current changes. Call once a unit's savepoint has ended.
    /// The savepoint holds the old values, so the history's copies of a large deletion would double
    /// their memory.
    fn settle_history(&mut self) {
        if self.cx.version >= cluster_version::V7_DATABASES {
            let history = &mut self.cx.keyspace.db0.details_mut().history;
            history.settle(self.cx.at.index);
            // The history keeps a whole revision whatever its weight, so a heavy one must end.
            self.is_full |= history.bytes().saturating_sub(self.history_before) > HEAVY;
        }
    }

    fn is_script(&self, step: &Step<&[u8]>) -> bool {
        self.engine.is_some() && step.call().is_some_and(|call| call.is(SCRIPT))
    }

    /// Runs a step and appends its reply.
    fn step(&mut self, step: &mut Step<&[u8]>, place: usize) -> Outcome<()> {
        let seed = mix(self.seed.wrapping_add(place as u64));
        match &*step {
            Step::Call(call) if self.is_script(step) => {
                let (reply, calls) = with_words(call, |call| scripts::run(self, call, seed))?;
                self.end_script(&calls);
                let start = self.out.len();
                put_value(&mut self.out, &reply);
                *step = Step::Effects(Effects::encode(&self.out[start..], &calls));
            }
            Step::Call(call) => {
                let reply = with_words(call, |call| self.call(call, seed))?;
                put_value(&mut self.out, &reply);
            }
            Step::Effects(_) if self.cx.is_query => return Err(Stop::NeedsLog),
            Step::Effects(effects) => {
                let effects = Effects::decode(effects).ok_or("ERR malformed script effects")?;
                self.cx.caller = Caller::Script;
                effects.for_each(|number, call| {
                    // The script already received these results, including errors, on the leader.
                    let _ =
                        with_words(call, |call| self.call(call, seed.wrapping_add(mix(number))));
                    // The script has kept the budget, but a native client can forge effects.
                    budget::check().ok()
                });
                budget::check()?;
                self.end_script(effects.calls);
                self.out.extend_from_slice(effects.reply);
            }
        }
        Ok(())
    }

    /// Advances the clock after a script that has written, so that the next script gets a later
    /// `TIME`. The clock is replicated state, so the leader must then log the request.
    fn end_script(&mut self, writes: &[u8]) {
        if self.cx.version >= cluster_version::V9_CORRECTIONS && !writes.is_empty() {
            self.cx.keyspace.clock.advance(self.cx.at, self.cx.version);
            self.are_changes_noticed = false;
        }
    }

    /// Runs one command.
    pub(super) fn call(&mut self, call: CallRef, seed: u64) -> Outcome {
        let result = budget::with_free_work(call.words.len(), || {
            budget::work(COMMAND_WORK + 2 * call.size() + 20 * call.words.len());
            self.dispatch(call, seed)
        });

        if self.began_by_freeing.is_none() && self.contents_before < u64::MAX {
            let order = self.contents().cmp(&self.contents_before);
            self.began_by_freeing = order.is_ne().then_some(order.is_lt());
        }

        if let Some(before) = self.budgeted_since {
            budget::end_command(self.contents().saturating_sub(before));
        }

        // Iterators end early when the budget is exceeded, so the result may be wrong.
        budget::check()?;
        result
    }

    /// Runs a command only for its result. Replicas never run the command, so it must not affect
    /// the quota check of the unit.
    pub(super) fn call_and_undo(&mut self, call: CallRef) -> Outcome {
        // A clone, because this may run within a savepoint.
        let saved = self.save_with(self.cx.keyspace.clone());
        let began_by_freeing = self.began_by_freeing;
        let result = self.call(call, 0);
        *self.cx.keyspace = self.restore(saved);
        self.began_by_freeing = began_by_freeing;
        result
    }

    fn dispatch(&mut self, call: CallRef, seed: u64) -> Outcome {
        let CallRef { spec, words, .. } = call;
        let handler = COMMANDS.handler(spec);
        self.cx.database = call.database;
        self.cx.random = seed;
        self.cx.charge_v5(words.len())?;

        let is_counted = !spec.is(WRITE) && self.cx.caller != Caller::Script;
        let counted = is_counted.then(|| spec.keys(words).count());
        self.cx.uncounted.set(counted.unwrap_or(0));
        // A query on the event loop has small limits, and restarts on another thread if it exceeds
        // them. Failing on this estimate saves looking most keys up twice.
        if let Some(keys @ 2..) = counted.filter(|_| self.query.is_quick()) {
            let stored = self.cx.keys().map_or(0, Store::len);
            budget::check_work(keys * budget::search_work(stored, 0))?;
        }

        if !spec.is(WRITE) {
            handler(&mut self.cx, words)
        } else if self.cx.is_query {
            self.run_tentatively(spec, handler, words)
        } else {
            self.run_write(spec, handler, words)
        }
    }

    fn take_notices(&mut self) {
        self.cx.keyspace.take_notices(&mut self.notices);
        if self.notices.len() > v5::MAX_NOTICES && self.budget.is_none() {
            self.notices = Vec::new();
            self.has_lost_notices = true;
        }
    }

    fn save(&mut self) -> Saved {
        let keyspace = self.cx.keyspace.save();
        self.save_with(keyspace)
    }

    fn save_with<K>(&self, keyspace: K) -> Saved<K> {
        Saved {
            keyspace,
            state: self.cx.state.clone(),
            notices: self.notices.len(),
            audited: self.audited.count(),
        }
    }

    /// Restores all but the keyspace, and returns what was saved of that.
    fn restore<K>(&mut self, saved: Saved<K>) -> K {
        *self.cx.state = saved.state;
        self.notices.truncate(saved.notices);
        self.audited.undo_after(saved.audited);
        saved.keyspace
    }

    fn finish(&mut self, saved: Saved, is_undone: bool) {
        if is_undone {
            let saved = self.restore(saved);
            self.cx.keyspace.roll_back(saved);
        } else {
            self.cx.keyspace.commit(saved.keyspace);
        }
    }

    fn contents(&self) -> u64 {
        self.cx.keyspace.contents()
    }
}

/// Splits a call into its words, for as long as `run` takes.
#[inline]
fn with_words<T>(call: &EncodedCall<&[u8]>, run: impl FnOnce(CallRef) -> Outcome<T>) -> Outcome<T> {
    let spec = call.spec.ok_or("ERR unknown command")?;
    run(CallRef { database: call.database, spec, words: &call.words() })
}

#[cfg(test)]
mod tests;
