//! Executing committed entries in log order, and answering the requests that wait for them.
//!
//! A thread executes while it holds the machine's lock. With a [quick](StateMachine::QUICK)
//! machine, most of the time that is the thread whose input committed the entries (`rpc` or
//! `replicator`): to wake the apply thread would take longer than the work. The apply thread
//! executes the rest:
//!
//! - what becomes committed while another thread executes;
//! - a snapshot to be installed, and reads with large answers: other threads wait for `rpc` and
//!   `replicator`, so these do no work that takes long;
//! - everything, for a machine that is not quick, or was slow the last time.
//!
//! The apply thread works in batches, and begins each batch with what is committed by then. So a
//! write waits for a page or two of a scan at the most, however many scans there are.
//!
//! Which thread executes is decided here alone: [`Hub::execute_here`] refuses or executes, and
//! [`Hub::apply`] does all that is left. No work is forgotten between the two: each thread that
//! leaves work wakes the apply thread after it has released the replica's lock.

pub(crate) mod applier;
pub(crate) mod state;
pub(crate) mod validation;

use std::time::{Duration, Instant};

use super::NodeError;
use super::auth::confirmer;
use super::nudge::Task;
use super::outcome::Waiter;
use super::replica::Replica;
use super::replica::apply_batch::ApplyBudget;
use super::replica::output::ReadyFilter;
use super::runtime::sync::{self, Nudged};
use super::shared::Shared;
use crate::machine::StateMachine;
use crate::raft::Write;
use state::{Machine, StateCopy};

/// If the machine took longer than this for its last batch, the apply thread executes the next one,
/// whichever thread committed it.
const SLOW_BATCH: Duration = Duration::from_millis(2);

/// Implements [`Shared::begin_apply`].
pub fn begin_apply<S: StateMachine>(shared: &Shared<S>) -> bool {
    begin(
        &mut shared.execution.machine.lock(),
        shared,
        shared.shares().own,
    )
}

/// Implements [`Shared::finish_apply`].
pub fn finish_apply<S: StateMachine>(shared: &Shared<S>) -> Result<(), NodeError> {
    let has_moved = finish(&mut shared.execution.machine.lock(), shared)?;
    after_batch(shared, has_moved);
    Ok(())
}

/// Executes one share of the work. Returns false if there was no work.
fn apply<S: StateMachine>(shared: &Shared<S>) -> Result<bool, NodeError> {
    let mut machine = shared.execution.machine.lock();
    let has_begun = begin(&mut machine, shared, shared.shares().own);
    let has_moved = has_begun && finish(&mut machine, shared)?;
    drop(machine);
    after_batch(shared, has_moved);
    Ok(has_begun)
}

/// The apply thread: executes until the node stops. Entries that are committed and not executed
/// by then are left: all requests have ended, and the next start executes them from the log.
pub(super) fn run<S: StateMachine>(shared: &Shared<S>, nudged: &Nudged) -> Result<(), NodeError> {
    while !shared.is_stopping() {
        if !apply(shared)? {
            nudged.wait();
        }
    }
    Ok(())
}

/// Executes one share of short work on the caller's thread, `rpc` or `replicator`. Returns
/// false if work may be left: then the caller must wake the apply thread.
fn apply_inline<S: StateMachine>(shared: &Shared<S>) -> bool {
    // A machine that does not say that it is quick may take long, or hang. Elections and the
    // log must go on meanwhile.
    if !S::QUICK {
        return false;
    }
    // Another thread is executing. The caller wakes the apply thread, which waits for the
    // machine's lock and then looks for work.
    let Some(mut machine) = shared.execution.machine.try_lock() else {
        return false;
    };
    if machine.slow || machine.taken.is_some() || shared.is_stopping() {
        return false;
    }
    if !begin(&mut machine, shared, shared.shares().here) {
        return true;
    }
    let finished = finish(&mut machine, shared);
    drop(machine);
    // If more work is left, the apply thread has been woken with the report to the replica.
    match finished {
        Ok(has_moved) => after_batch(shared, has_moved),
        Err(error) => shared.stop(Some(error)),
    }
    true
}

/// As [`exchange`](Self::exchange), and executes on this thread the entries that have become
/// committed: to wake the apply thread would take longer than the work. `at` is the moment at
/// which the input came.
///
/// If the thread wants a write and gets one, it executes nothing. The write comes first, for
/// clients of the whole cluster wait for it, and the apply thread can execute meanwhile.
pub(super) fn update_and_apply<S: StateMachine>(
    shared: &Shared<S>,
    at: Instant,
    wanted: ReadyFilter,
    put: impl FnOnce(&mut Replica<Waiter<S::Reply>>),
) -> Option<Write> {
    let ((), mut ready) = shared.collect_and_send(at, wanted, put);
    let write = ready.write.take();
    let has_work = std::mem::take(&mut ready.left.work);
    shared.dispatch(ready);
    if has_work && !(write.is_none() && apply_inline(shared)) {
        shared.wake(Task::Apply);
    }
    write
}

/// Takes one share of the state machine's work from the replica. Returns false if there is
/// none.
fn begin<S: StateMachine>(
    machine: &mut Machine<S>,
    shared: &Shared<S>,
    budget: ApplyBudget,
) -> bool {
    assert!(
        machine.taken.is_none(),
        "the machine does one thing at a time"
    );
    let Some(work) = shared.next_work(budget) else {
        return false;
    };
    machine.taken = Some((work, budget));
    true
}

/// Executes the batch that was taken, answers the requests in it, and reports to the replica.
/// Returns whether the state may be another one now.
fn finish<S: StateMachine>(
    machine: &mut Machine<S>,
    shared: &Shared<S>,
) -> Result<bool, NodeError> {
    let Some((work, budget)) = machine.taken.take() else {
        return Ok(false);
    };
    let now = shared.clock().now;
    let (began, started) = (sync::now(), now());
    // The stage `apply` shows how long a batch takes; a batch that installs a snapshot would
    // distort it.
    let is_batch = work.install.is_none() && !work.is_empty();
    if let Some(meta) = &work.install {
        let files = &shared.files.snapshots;
        machine.applier.install(&mut machine.state, files, meta)?;
        files.unpin();
        shared.verification.note_installed(meta.last.index);
    }
    let unanswered = machine.execute(work, &budget);
    let executed = sync::now();
    let replied = (!machine.replies.is_empty()).then(|| {
        machine.replies.flush();
        sync::now()
    });
    if is_batch {
        let moments = (began, executed, replied.unwrap_or(executed));
        shared.slow_log.executed::<S>(moments, &machine.asked);
        let asked = machine.asked.iter().map(|(asked, _)| *asked);
        shared.stages.executed((began, executed, replied), asked);
    }
    machine.asked.clear();
    publish(machine, shared);
    let moved = machine.applier.has_moved();
    let fork = shared
        .history
        .pending_fork(&machine.state, &shared.files.snapshots);
    let awaits_fork = fork.is_some();
    let next = if moved {
        machine.next_command(fork)
    } else {
        None
    };
    let (applier, state) = (&mut machine.applier, &machine.state);
    let (snapshot, before, version) = shared.update(|replica| {
        let before = replica.level();
        replica.awaits_fork = awaits_fork;
        replica.give_back(unanswered);
        let snapshot = applier.report(state, next, replica);
        (snapshot, before, replica.level())
    });
    if before != version {
        log::info!("level {version} of the state machine is in force: its commands may be used");
    }
    if moved {
        shared.notify_applied();
    }
    if let Some(meta) = snapshot {
        let state = machine.state.snapshot();
        shared.write_snapshot(StateCopy { meta, state });
    }
    machine.slow = now() - started > SLOW_BATCH;
    Ok(moved)
}

/// Copies what other threads read without the machine's lock.
fn publish<S: StateMachine>(machine: &mut Machine<S>, shared: &Shared<S>) {
    *shared.execution.gauges.lock() = machine.state.gauges();
    shared
        .known_users
        .set_applied(machine.applier.last(), machine.state.users());
    shared
        .history
        .note_index_offset(machine.state.index_offset());
    if let Some(checkpoint) = machine.state.take_checkpoint() {
        shared.verification.put(checkpoint);
    }
}

/// A batch is done, and the lock of the state machine is free again. If the batch has changed
/// something, those who wait for that are told.
fn after_batch<S: StateMachine>(shared: &Shared<S>, has_moved: bool) {
    confirmer::release_confirmed(shared);
    if has_moved && shared.watches.count() > 0 {
        shared.wake(Task::Watch);
    }
}
