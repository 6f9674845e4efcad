//! The `evaluate` thread, on which the leader runs scripts before they enter the log.
//!
//! A round brings the speculative [`state`] to the end of the log, and then evaluates the queued
//! commands in it, one after the other. It holds no lock meanwhile, so heartbeats, commits and
//! reads go on. The replica [reserves](super::replica::evaluation) the end of the log.
//!
//! The next round reuses the state only if all results have entered the log exactly as they were
//! evaluated. Otherwise it starts from a new copy of the state machine.

mod state;

use std::time::Duration;

use bytes::Bytes;

use super::metrics::charge::{Meter, Place};
use super::replica::apply_batch::Prepared;
use super::replica::evaluation::{Round, Verdict};
use super::runtime::sync::{self, Mutex, Nudger};
use super::shared::Shared;
use super::{NodeError, store};
use crate::machine::StateMachine;
use crate::machine::speculation::{Copied, Evaluation, Factory, Options, Progress, Speculation};
use state::State;

/// How often the thread checks whether a user's pause has ended, or the state is to be dropped.
const POLL: Duration = Duration::from_millis(10);
/// For this long after a state was lost, evaluations keep a backup. In a full store many scripts
/// fail, and each would otherwise make the next repeat all unapplied entries.
const BACKUP_TIME: Duration = Duration::from_secs(1);

/// What the evaluator keeps between rounds.
#[derive(Default)]
pub(super) struct Evaluator {
    /// `None` until the thread runs.
    nudger: Mutex<Option<Nudger>>,
    /// `None` during a round.
    state: Mutex<Option<State>>,
    /// The uptime at which [`BACKUP_TIME`] ends.
    backups_until: Mutex<Duration>,
}

impl Evaluator {
    pub fn wake(&self) {
        if let Some(nudger) = &*self.nudger.lock() {
            nudger.nudge();
        }
    }
}

fn copy<S: StateMachine>(machine: &S, factory: Option<Factory>) -> Option<Box<dyn Speculation>> {
    match factory.and_then(|factory| (factory.0)(store::of(machine)?)) {
        Some(own) => Some(own),
        None => Some(Box::new(Copied(machine.copy()?))),
    }
}

/// A round whose results are not logged yet.
pub struct Evaluated {
    round: Round,
    verdicts: Vec<Verdict>,
    /// How long each verdict took.
    times: Vec<Duration>,
    /// `None` if it is lost.
    state: Option<State>,
}

/// Begins a round on the kept state, or else on a new copy. Drops a state that should not stay,
/// even if there is nothing to evaluate.
fn begin_round<S: StateMachine>(shared: &Shared<S>) -> Option<(State, Round)> {
    let kept = shared.evaluator.state.lock().take();
    if let Some(state) = kept {
        let now = shared.uptime();
        let mut replica = shared.replica_now();
        if state.should_stay(&replica, now) {
            let round = replica.begin_round(state.index());
            drop(replica);
            let Some(round) = round else {
                *shared.evaluator.state.lock() = Some(state);
                return None;
            };
            return Some((state, round));
        }
        // Freeing the state can take long.
        drop(replica);
    }

    if !shared.replica().awaits_evaluation() {
        return None;
    }
    // Under the machine's lock, the log cannot lose the entries that the copy lacks.
    shared.execution.with_position(|machine, applied| {
        let resources = machine.resources().unwrap_or_default();
        let copy = copy(machine, resources.speculation)?;
        let round = shared.replica_now().begin_round(applied)?;
        let state = State::new(copy, round.term, applied, resources.memory_limit);
        Some((state, round))
    })
}

/// Implements [`Shared::begin_evaluation`].
pub fn begin<S: StateMachine>(shared: &Shared<S>) -> Option<Evaluated> {
    let (mut state, mut round) = begin_round(shared)?;
    let deadline = shared.uptime() + round.time_left;
    state.catch_up(&round.unapplied);

    let began = shared.uptime();
    let keeps_backup = began < *shared.evaluator.backups_until.lock();
    let mut now = began;
    let mut verdicts = Vec::with_capacity(round.commands.len());
    let mut times = Vec::with_capacity(round.commands.len());
    let mut progress = Progress::Unchanged;
    for (_, command) in &round.commands {
        let mut claim = None;
        // After its deadline a client retries, and would run a slow script again unless the log
        // has its reply.
        let mut may_bypass_log = |bytes: usize| {
            claim = round.memory.claim_unless_short(bytes).ok();
            claim.is_some() && shared.uptime() < deadline
        };
        let options = Options { keeps_backup, may_bypass_log: &mut may_bypass_log };
        let meter = Meter::begin(shared);
        let evaluation = state.evaluate(round.time_ms, command, options);
        let mut evaluation = checked(shared, evaluation, command);

        let before = std::mem::replace(&mut now, shared.uptime());
        times.push(now - before);
        meter.charge(Place::Evaluator, command, now - before);
        drop(meter);
        progress = evaluation.progress;
        let result = evaluation.commands.pop();
        round.parts = evaluation.commands;

        let is_last = progress == Progress::Lost
            || !round.parts.is_empty()
            || times.len() == round.commands.len()
            || now - began > round.max_time;
        // The next command of the round must see this result. The last result is not applied here,
        // which would delay it: the next round finds it in the log.
        if let (Some(result), Progress::Unchanged, false) = (&result, progress, is_last) {
            state.apply(round.time_ms, result);
            now = shared.uptime();
        }

        verdicts.push(match evaluation.reply {
            Some(reply) => {
                Verdict::Read { reply: Prepared::new(reply, claim.flatten()), after: result }
            }
            None => Verdict::Write(result.expect("an evaluation without a reply has a command")),
        });
        if is_last {
            break;
        }
    }

    state.end_round(now);
    if progress == Progress::Lost {
        *shared.evaluator.backups_until.lock() = now + BACKUP_TIME;
    }

    let state = (progress != Progress::Lost).then_some(state);
    Some(Evaluated { round, verdicts, times, state })
}

/// Replaces an unusable result by the command itself. One that the gate refuses would stop every
/// follower.
fn checked<S: StateMachine>(shared: &Shared<S>, result: Evaluation, command: &Bytes) -> Evaluation {
    let gate = shared.execution.gate();
    let is_empty = result.commands.is_empty() && result.reply.is_none();
    if is_empty || result.commands.iter().any(|command| gate(command).is_err()) {
        return Evaluation::logged(vec![command.clone()], Progress::Lost);
    }
    result
}

/// Implements [`Shared::finish_evaluation`].
pub fn finish<S: StateMachine>(shared: &Shared<S>, evaluated: Evaluated) {
    let Evaluated { round, verdicts, times, state } = evaluated;
    let is_as_evaluated = shared.update_and_send(|replica| {
        replica.charge_round(&round, &times);
        replica.finish_round(&round, verdicts)
    });
    if is_as_evaluated {
        *shared.evaluator.state.lock() = state;
    } else {
        drop(state);
        *shared.evaluator.state.lock() = None;
    }
}

/// Runs until the node stops.
pub(super) fn run<S: StateMachine>(shared: &Shared<S>) -> Result<(), NodeError> {
    let (nudger, nudged) = sync::nudges();
    *shared.evaluator.nudger.lock() = Some(nudger);
    let has_state = || shared.evaluator.state.lock().is_some();
    while !shared.is_stopping() {
        if let Some(evaluated) = begin(shared) {
            finish(shared, evaluated);
        } else if has_state() || shared.replica().may_await_evaluation() {
            nudged.wait_for(POLL);
        } else {
            nudged.wait();
        }
    }
    Ok(())
}
