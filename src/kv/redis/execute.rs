//! Runs the jobs of a request.
//!
//! Limits, the quota and rollback apply per [`unit`]: one command, one script or one transaction. A
//! client that exceeds a limit therefore never fails another client's command.
//!
//! The [`Executor`] has the response so far. Each rule has its own state and file:
//! [`unit`] for the budget, [`quota`], [`reading`] for the limits of a query, and [`evaluation`].

mod estimate;
pub(in crate::kv) mod evaluation;
mod expiry;
mod quota;
pub(in crate::kv) mod reading;
pub(crate) mod streaming;
mod tentative;
mod unit;
pub(super) mod writing;

use bytes::Bytes;

use super::audit::Records;
use super::context::{Caller, Context, Outcome, Overdue, Stop};
use super::request::{CallRef, Effects, EncodedCall, Job, Mode, Request, Step, Watched};
use super::response::End;
use super::room::MAX_REPLY;
use super::state::RedisState;
use super::table::{COMMANDS, WRITE};
use super::v5;
use crate::audit::Record;
use crate::kv::data::digest::mix;
use crate::kv::data::tree::PREFETCHED;
use crate::kv::describe::sampled;
use crate::kv::keyspace::Keyspace;
use crate::kv::policy::budget::{self, Budget};
use crate::kv::policy::cluster_version;
use crate::kv::policy::limits::Limits;
use crate::kv::store::Store;
use crate::load::sampler;
use crate::machine::At;
use crate::resp::Value;
use crate::resp::binary::{put_number, put_value};
use crate::users::{Principal, Range, Right, Users};
use evaluation::Evaluation;
use quota::QuotaCheck;
use reading::Query;
use unit::Costs;

/// Once the replies have this many bytes, the remaining commands are left for another request.
const FULL_REPLY: usize = 512 << 10;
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

pub(in crate::kv) struct Executor<'a> {
    pub(super) cx: Context<'a>,
    /// The seed of the current job.
    seed: u64,
    /// The response so far.
    out: Vec<u8>,
    /// The encoded notices of the commands so far.
    notices: Vec<u8>,
    has_lost_notices: bool,
    audited: Records,
    /// Whether the remaining commands are left for another request.
    is_full: bool,
    costs: Costs,
    quota: QuotaCheck,
    query: Query,
    pub(super) evaluation: Evaluation,
}

impl<'a> Executor<'a> {
    pub fn new(
        keyspace: &'a mut Keyspace,
        state: &'a mut RedisState,
        setting: Setting<'a>,
    ) -> Self {
        Self {
            cx: Context::new(keyspace, state, setting),
            seed: 0,
            out: Vec::with_capacity(BUFFER),
            notices: Vec::new(),
            has_lost_notices: false,
            audited: Records::default(),
            is_full: false,
            costs: Costs::new(setting.budget),
            quota: QuotaCheck::default(),
            query: Query::UNLIMITED,
            evaluation: Evaluation::default(),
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

    /// Grows with each change of a key. From cluster version 8 it also grows with each new
    /// database, which even a write that changes no key creates.
    pub(super) fn changes(&self) -> usize {
        if self.cx.version < cluster_version::V8_ISOLATION {
            return self.notices.len();
        }
        self.notices.len() + self.cx.keyspace.others().len()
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
        self.note_history();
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
            Mode::Aborted(reply)
                if self.costs.budget.is_none() || self.has_room_for(reply.len()) =>
            {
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

        end.encode(self.cx.take_lookups(), &mut self.out);
        self.is_full |= self.costs.budget.is_some() && self.out.len() > FULL_REPLY;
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

        let Watched { database, key, revision, .. } = *watched;
        // The answer would tell when a key was changed.
        let allowed = self.cx.allow_in([Some(database)], Right::Read, Range::one(key));
        allowed.is_err()
            || is_modified && counts_stamp
            || !is_live && watched.left_ms.is_some()
            || self.cx.keyspace.watch_records.has_since(database, key, value.is_some(), revision)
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
                Err(Stop::Limit(_)) if self.query.is_capped() => return self.leave_out(start),
                Err(stop) => self.error_of(stop),
            };

            self.out.truncate(start);
            put_value(&mut self.out, &error);
            if is_script {
                self.evaluation.has_failed_script = true;
                // The failed script's writes are not logged, but remain on this copy of the state,
                // so no further command may run on it.
                *step = Step::Effects(Effects::encode(&self.out[start..], b""));
                self.is_full = true;
            }
        }
        End::Stopped
    }

    fn transaction(&mut self, job: &mut Job<&[u8]>) -> End {
        let saved = self.save();
        let start = self.out.len();
        let unit = self.begin_transaction(job);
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
            Stop::Limit(_) if self.query.is_capped() => return self.leave_out(start),
            _ => {}
        }
        let error = self.error_of(stop);
        self.abort(job, &error)
    }

    fn abort(&mut self, job: &mut Job<&[u8]>, reply: &Value) -> End {
        if self.evaluation.engine.is_some() {
            // Replicas do not execute the aborted commands, so their response counts no lookups.
            self.cx.take_lookups();
        }
        let start = self.out.len();
        put_value(&mut self.out, reply);
        *job =
            Job { mode: Mode::Aborted(Bytes::copy_from_slice(&self.out[start..])), ..Job::empty() };
        End::Aborted
    }

    fn error_of(&mut self, stop: Stop) -> Value {
        // A command that fails at a limit has done much work for a short reply. Ending the request
        // keeps a pipeline of such commands from stalling every replica within one log entry.
        if let Stop::Limit(_) = stop {
            self.end_at_limit();
        }
        match stop {
            Stop::Error(text) => Value::Error(text),
            Stop::Refused(text) | Stop::Limit(text) => Value::error(text),
            Stop::Blocked(_) | Stop::NeedsLog => Value::error("ERR this command cannot wait here"),
        }
    }

    /// Runs a step and appends its reply.
    fn step(&mut self, step: &mut Step<&[u8]>, place: usize) -> Outcome<()> {
        let seed = mix(self.seed.wrapping_add(place as u64));
        if let Step::Call(call) = &*step
            && self.is_script(step)
        {
            let (reply, calls) = self.run_script(call, seed)?;
            self.end_script(&calls);
            let start = self.out.len();
            put_value(&mut self.out, &reply);
            *step = Step::Effects(Effects::encode(&self.out[start..], &calls));
            return Ok(());
        }

        let mark = budget::Mark::now();
        let result = self.run_step(step, seed);
        let bytes = match step {
            Step::Call(call) => call.size(),
            Step::Effects(effects) => effects.len(),
        };
        sampler::note(mark.work() + bytes as u64, || {
            // A query that gives up is sent again, and an evaluated command runs again from the log.
            let is_repeated = self.evaluation.engine.is_some()
                || self.cx.is_query && matches!(result, Err(Stop::NeedsLog | Stop::Limit(_)));
            sampled::redis_step(step).counted_if(!is_repeated && step.call().is_some())
        });
        result
    }

    /// Runs a step that needs no Lua.
    #[inline]
    fn run_step(&mut self, step: &Step<&[u8]>, seed: u64) -> Outcome<()> {
        match step {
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

    /// Runs one command.
    pub(super) fn call(&mut self, call: CallRef, seed: u64) -> Outcome {
        let result = budget::with_free_work(call.words.len(), || {
            budget::work(COMMAND_WORK + 2 * call.size() + 20 * call.words.len());
            self.dispatch(call, seed)
        });

        self.note_first_change();
        self.charge_growth();

        // Iterators end early when the budget is exceeded, so the result may be wrong.
        budget::check()?;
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
        self.cx.count_lookups(counted.unwrap_or(0));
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
        if self.notices.len() > v5::MAX_NOTICES && self.costs.budget.is_none() {
            self.notices = Vec::new();
            self.has_lost_notices = true;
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
