//! Evaluates Redis requests with scripts at the leader.
//!
//! From cluster version 8, scripts run in the speculative state itself, which then equals the state
//! that applying their entry gives. Whatever depends on that entry [follows](Kv::end_evaluated) the
//! request on every replica, so a request that turns out to change nothing leaves no trace.
//!
//! Such a request is answered as a read if it is the [sole copy](crate::kv::redis::request::SOLE).
//! If time alone has changed the state, an empty request is logged in its place. Otherwise a key
//! that it saw as expired could reappear under a leader whose cluster time is earlier.

use std::any::Any;

use bytes::Bytes;

use super::Kv;
use super::redis_requests::{Source, response};
use crate::kv::api::logged::Logged;
use crate::kv::history::feed::Feed;
use crate::kv::policy::budget;
use crate::kv::policy::cluster_version::{V5_REDIS, V6_BUDGET, V7_DATABASES, V8_ISOLATION};
use crate::kv::redis::execute::evaluation::Run;
use crate::kv::redis::execute::{Executor, MAX_RESPONSE, Setting};
use crate::kv::redis::request::{Body, Envelope, Job, Request, Traits};
use crate::kv::redis::response::{unexecuted, with_revision};
use crate::kv::redis::table::SCRIPT;
use crate::kv::redis::upload::{Name, Upload};
use crate::machine::speculation::{Evaluation, Options, Progress, Speculation};
use crate::machine::{At, StateMachine};

/// The most bytes of an evaluated request. Its parts enter the log at once, so they must stay below
/// the leader's limit on uncommitted commands.
const MAX_EVALUATED: u64 = 48 << 20;

/// Removing or adding a small key copies a leaf of about this many times its usage.
const CHANGED_PER_USAGE: u64 = 16;

/// A request that is being evaluated.
struct Input<'a> {
    /// The revision and the cluster time.
    at: At,
    envelope: &'a Envelope<'a>,
    source: &'a Source,
    /// Whether the result may be logged in parts.
    may_split: bool,
}

impl Kv {
    /// Implements [`evaluate_in_parts`](StateMachine::evaluate_in_parts). Without `may_split`, the
    /// result is one command.
    pub(super) fn evaluate_redis(
        &self,
        at: At,
        entry: &Bytes,
        may_split: bool,
    ) -> Option<Vec<Bytes>> {
        let envelope = Envelope::open(entry).filter(|envelope| envelope.traits.are(SCRIPT))?;
        (self.local.redis_hook)(entry);

        let mut copy = (self.version >= V5_REDIS).then(|| self.clone())?;
        let at = copy.advance(at);
        let source = Source::take(&mut copy.redis, entry, &envelope)?;
        let input = Input {
            at,
            envelope: &envelope,
            source: &source,
            may_split: may_split && self.version >= V6_BUDGET,
        };
        if source.upload.is_some() && !input.may_split {
            return None;
        }

        let mut request = source.request(&envelope, self.budget().memory, self.version).ok()?;
        let mut is_costly = false;
        if self.admits(&input) {
            is_costly = copy.run_scripts(&input, &mut request).is_costly;
        } else if self.version >= V7_DATABASES {
            // A renewal that is logged first can make the session admit the request after all. Its
            // sender then finds that no command has run, and sends them again.
            request.jobs.fill_with(Job::empty);
        } else {
            // The session will answer without executing anything, as it does for a retry.
            request.jobs.clear();
        }

        Some(self.commands_for(&input, &request, is_costly))
    }

    /// Runs the scripts in this state, which saves a copy and a second execution of their writes.
    /// Returns `None` and changes nothing below cluster version 8, for an upload, and for a request
    /// that would not be executed. The caller then evaluates the request on a copy.
    fn evaluate_in_place(&mut self, at: At, entry: &Bytes, options: Options) -> Option<Evaluation> {
        let envelope = Envelope::open(entry).filter(|envelope| envelope.traits.are(SCRIPT))?;
        if self.version < V8_ISOLATION || Upload::open(envelope.body).is_some() {
            return None;
        }

        let source = Source::take(&mut self.redis, entry, &envelope)?;
        let input = Input {
            at: At { index: at.index + self.index_offset(), ..at },
            envelope: &envelope,
            source: &source,
            may_split: true,
        };
        let body = Body::open(envelope.body).filter(|_| self.admits(&input))?;
        let mut request = body.decode_in(entry)?;

        (self.local.redis_hook)(entry);
        let is_due = self.keyspace.first_deadline().is_some_and(|first| first <= at.time_ms);
        let age = self.age();
        self.begin_evaluated(at.time_ms);
        let mut run = self.run_scripts(&input, &mut request);

        let mut evaluation = Evaluation::logged(Vec::new(), Progress::Unchanged);
        let is_read = run.is_replayable && !run.has_effects;
        if is_read && envelope.is_sole && (options.may_bypass_log)(run.response.len()) {
            if !is_due && self.age() == age {
                let reply = response(with_revision(run.response, self.last.index));
                evaluation.reply = Some(Box::new(reply));
                return Some(evaluation);
            }

            // Time alone has changed the state, so an empty request replaces the scripts.
            evaluation.reply = Some(Box::new(response(run.response.into())));
            request.jobs.fill_with(Job::empty);
            run.response = unexecuted(input.at.index, request.jobs.len());
            run.is_costly = false;
        }

        evaluation.commands = self.commands_for(&input, &request, run.is_costly);
        evaluation.progress = match &evaluation.commands[..] {
            [command] if run.is_replayable => {
                self.complete_entry(at, command, &envelope, run.response.into());
                Progress::Applied
            }
            _ => Progress::Lost,
        };
        Some(evaluation)
    }

    /// What a request changes by its time alone, although no deadline is due.
    fn age(&self) -> (Option<u64>, u64) {
        let history = self.keyspace.db0.details().map(|details| &details.history);
        let periods = self.keyspace.evictions().map(|eviction| u64::from(eviction.period()));
        (history.map(|history| history.forgotten()), periods.sum())
    }

    /// Does what applying `command` does besides executing its jobs, which have run already.
    fn complete_entry(&mut self, at: At, command: &Bytes, envelope: &Envelope, reply: Bytes) {
        let at = self.advance(at);
        self.settle_time(&Logged::open(command), command);
        let Envelope { principal, numbers, .. } = *envelope;
        self.sessions.execute_once(at, principal, numbers, &self.limits, || response(reply));
        self.limit_replies();
        self.end_evaluated(command.len());
    }

    /// Precedes an evaluated request from cluster version 8. Changes no replicated state.
    pub(super) fn begin_evaluated(&mut self, time_ms: u64) {
        self.keyspace.db0.details_mut().history.set_time(time_ms);
    }

    /// Follows an evaluated request from cluster version 8. Other requests begin with these steps,
    /// but before a script has run, the leader knows neither whether it has an entry nor how long
    /// that is.
    pub(super) fn end_evaluated(&mut self, command_bytes: usize) {
        self.keyspace.clock.advance(self.last, self.version);
        self.size_history(command_bytes);
    }

    /// Whether applying the request would execute its jobs.
    fn admits(&self, input: &Input) -> bool {
        let principal = input.envelope.principal;
        let numbers = input.envelope.numbers;
        self.sessions.would_execute(input.at.time_ms, principal, numbers, &self.limits)
            && self.users.allow_any(principal).is_ok()
    }

    /// Executes the jobs, and replaces their scripts by their effects.
    fn run_scripts(&mut self, input: &Input, request: &mut Request<&[u8]>) -> Run {
        let principal = input.envelope.principal;
        let mut room = MAX_RESPONSE;
        if input.may_split {
            let mut uploads = self.redis.uploads.clone();
            uploads.expire(input.at.time_ms);
            let free = uploads.free(principal.owner(), self.budget().memory);
            room = room.max(free.min(MAX_EVALUATED) as usize);
        }

        let setting = Setting {
            version: self.version,
            limits: &self.limits,
            users: &self.users,
            principal,
            source: &input.source.bytes,
            at: input.at,
            quota: self.quota_bytes(),
            budget: self.logged_budget(),
        };
        let executor = Executor::new(&mut self.keyspace, &mut self.redis, setting);
        executor.evaluate(request, self.local.script_time_limit, room)
    }

    /// The commands that log an evaluated request.
    fn commands_for(&self, input: &Input, request: &Request<&[u8]>, is_costly: bool) -> Vec<Bytes> {
        let mut body = request.encode();
        if is_costly {
            Traits::mark_costly(&mut body);
        }

        let numbers = input.envelope.numbers;
        let command = |body: Vec<u8>| {
            input.envelope.principal.with_header(&match self.version {
                V7_DATABASES.. => numbers.evaluated(input.at.time_ms, &body),
                _ => numbers.command(&body),
            })
        };

        let upload = input.source.upload;
        if !input.may_split || upload.is_none() && body.len() <= MAX_RESPONSE {
            return vec![command(body)];
        }
        // With the same id, the result replaces the request's own upload.
        let name = Name::of(upload.map_or(input.at.index, |name| name.id), &body);
        let bodies = name.parts(&body).chain([name.execution(&body)]);
        bodies.map(command).collect()
    }
}

/// The store's speculative state.
pub(super) struct Speculative {
    pub kv: Kv,
    changed_bytes: u64,
}

impl Speculative {
    pub fn new(store: &Kv) -> Self {
        let mut kv = store.clone();
        // Nobody reads these here, and they would keep old data in memory.
        kv.local.feed = Feed::default();
        kv.local.checkpoint = None;
        Self { kv, changed_bytes: 0 }
    }

    /// The store's [`Factory`](crate::machine::speculation::Factory).
    pub fn of(machine: &dyn Any) -> Option<Box<dyn Speculation>> {
        Some(Box::new(Self::new(machine.downcast_ref::<Kv>()?)))
    }

    /// A short command can change much memory. Its work shows that, or for an expiry the usage.
    fn measure<T>(&mut self, change: impl FnOnce(&mut Kv) -> T) -> T {
        let usage = self.kv.keyspace.usage();
        let work = budget::total_work();
        let result = change(&mut self.kv);
        self.changed_bytes += budget::total_work().wrapping_sub(work)
            + CHANGED_PER_USAGE * usage.abs_diff(self.kv.keyspace.usage());
        result
    }
}

impl Speculation for Speculative {
    fn apply(&mut self, at: At, command: &Bytes) {
        self.measure(|kv| kv.apply(at, command));
        self.kv.local.checkpoint = None;
    }

    fn evaluate(&mut self, at: At, command: &Bytes, options: Options) -> Evaluation {
        // A backup or a journal makes each script copy the tree nodes that it changes.
        let backup = options.keeps_backup.then(|| self.kv.clone());
        let Some(mut result) = self.measure(|kv| kv.evaluate_in_place(at, command, options)) else {
            return Evaluation::logged(self.kv.evaluate_in_parts(at, command), Progress::Unchanged);
        };
        if let (Progress::Lost, Some(backup)) = (result.progress, backup) {
            self.kv = backup;
            result.progress = Progress::Unchanged;
        }
        result
    }

    fn changed_bytes(&self) -> u64 {
        self.changed_bytes
    }
}
