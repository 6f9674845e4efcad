//! The apply loop: applies committed entries in log order and answers the waiting requests.
//!
//! A [nudge](super::nudge) wakes the `apply` thread for committed entries and confirmed reads that
//! another thread leaves to it. A batch holds the machine lock throughout, and the replica lock
//! only to take its work and report it. Each entry is applied once in a run, and a read is answered
//! only after its read index.
//!
//! The thread that holds the machine lock ([`state`]) applies. For a [quick](StateMachine::QUICK)
//! machine that is usually the RPC loop or the log writer, whose input committed the entries:
//! waking the `apply` thread would cost more than the work. The `apply` thread ([`run`]) takes:
//!
//! - entries that commit while another thread applies, or while the log writer has more to write;
//! - snapshot installs, large reads, slow commands and the rest of a long batch, which would stall
//!   the other two threads;
//! - everything, if the machine is not quick or its last batch was slow.
//!
//! The `apply` thread answers large reads from a [copy](StateMachine::copy) if the machine has one,
//! so the other threads apply writes meanwhile. Otherwise a write waits for a page or two of scans.
//! A thread that leaves work wakes the `apply` thread after releasing the replica lock.

mod answers;
pub(crate) mod applier;
pub(crate) mod early;
pub(crate) mod marker;
pub(crate) mod state;
pub(crate) mod tracker;
pub(crate) mod validation;

use std::ops::DerefMut;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::NodeError;
use super::auth::confirmer;
use super::metrics::charge::{Meter, Place};
use super::nudge::Task;
use super::outcome::Waiter;
use super::replica::Replica;
use super::replica::apply_batch::{ApplyBudget, ReadyReads};
use super::replica::defragmentation::Effort;
use super::replica::output::ReadyFilter;
use super::runtime::sync::{self, Nudged};
use super::shared::Shared;
use crate::machine::{OUTAGE_MARGIN_MS, StateMachine};
use crate::raft::Write;
use answers::Answers;
use state::{Machine, StateCopy};

/// After a batch that took longer, the next one goes to the `apply` thread.
const SLOW_BATCH: Duration = Duration::from_millis(2);

/// Implements [`Shared::begin_apply`].
#[cfg(any(test, feature = "unstable"))]
pub fn begin_apply<S: StateMachine>(shared: &Shared<S>) -> bool {
    let mut machine = shared.execution.machine.lock();
    take_batch(&mut machine, shared, shared.apply_budgets().own)
}

/// Implements [`Shared::finish_apply`].
#[cfg(any(test, feature = "unstable"))]
pub fn finish_apply<S: StateMachine>(shared: &Shared<S>) -> Result<(), NodeError> {
    apply_with_large_reads(shared.execution.machine.lock(), shared)
}

/// Applies one batch. Returns false if there was none.
fn apply<S: StateMachine>(shared: &Shared<S>) -> Result<bool, NodeError> {
    let mut machine = shared.execution.machine.lock();
    let has_begun = take_batch(&mut machine, shared, shared.apply_budgets().own);
    apply_with_large_reads(machine, shared)?;
    Ok(has_begun)
}

/// Applies a batch of the `apply` thread, and answers its large reads after releasing the lock.
fn apply_with_large_reads<S: StateMachine>(
    mut machine: impl DerefMut<Target = Machine<S>>,
    shared: &Shared<S>,
) -> Result<(), NodeError> {
    let mut large_reads = ReadyReads::default();
    let mut now_ms = 0;
    let Machine { taken, state, .. } = &mut *machine;
    if let Some((work, _)) = taken
        && !work.reads.large.is_empty()
        && state.copy().is_some()
    {
        large_reads.large = std::mem::take(&mut work.reads.large);
        now_ms = work.now_ms;
    }

    // Copy the state only after the batch: the large reads may depend on its entries.
    let has_moved = apply_batch(&mut machine, shared)?;
    let copy = (!large_reads.is_empty()).then(|| machine.state.copy());
    drop(machine);
    after_batch(shared, has_moved);

    let Some(copy) = copy else {
        return Ok(());
    };
    if let Some(state) = copy {
        let mut answers = Answers::new();
        let now = shared.clock().now;
        let began = sync::now();
        let started = now();
        let budget = shared.apply_budgets().own;
        let meter = Meter::begin(shared);
        large_reads.answer(
            &state,
            now_ms,
            &budget,
            || now() - started,
            |query, took| meter.charge(Place::Copy, query, took),
            |waiter, query, answer| answers.add::<S>(waiter, query, answer),
        );
        answers.send(shared, Some(began));
    }

    shared.update(|replica| replica.give_back(large_reads));
    Ok(())
}

/// Runs until the node stops. Entries that are unapplied by then are replayed at the next start.
pub(super) fn run<S: StateMachine>(shared: &Shared<S>, nudged: &Nudged) -> Result<(), NodeError> {
    while !shared.is_stopping() {
        if shared.execution.is_slice_due.swap(false, Ordering::Relaxed) {
            defragment(shared);
        }
        if !apply(shared)? {
            nudged.wait();
        }
    }
    Ok(())
}

/// Does one slice of a defragmentation. Requests wait meanwhile.
fn defragment<S: StateMachine>(shared: &Shared<S>) {
    let slice = match shared.replica().defragmentation_effort() {
        None => return,
        Some(Effort::Low) => Duration::from_millis(1),
        Some(Effort::High) => Duration::from_millis(6),
    };

    let mut machine = shared.execution.machine.lock();
    let deadline = sync::now() + slice;
    while !machine.is_invalid && sync::now() < deadline {
        if !machine.state.defragment() {
            return shared.replica().end_defragmentation();
        }
    }
}

/// Applies one short batch on this thread. If it returns false, wake the `apply` thread.
fn apply_inline<S: StateMachine>(shared: &Shared<S>) -> bool {
    // A machine that is not quick may hang. Elections and the log must continue meanwhile.
    if !S::QUICK {
        return false;
    }

    // If another thread is applying, the `apply` thread will wait for the lock instead.
    let Some(mut machine) = shared.execution.machine.try_lock() else {
        return false;
    };
    if machine.slow || machine.taken.is_some() || shared.is_stopping() {
        return false;
    }

    if !take_batch(&mut machine, shared, shared.apply_budgets().here) {
        return true;
    }
    let finished = apply_batch(&mut machine, shared);
    drop(machine);

    // If work remains, the report to the replica has woken the `apply` thread.
    match finished {
        Ok(has_moved) => after_batch(shared, has_moved),
        Err(error) => shared.stop(Some(error)),
    }
    true
}

/// Like [`Shared::update_and_send`], and applies newly committed entries on this thread. `at` is
/// the input's arrival time. If a write is returned, applying is left to the `apply` thread,
/// because the whole cluster's clients wait for that write.
pub(super) fn update_and_apply<S: StateMachine>(
    shared: &Shared<S>,
    at: Instant,
    wanted: ReadyFilter,
    update: impl FnOnce(&mut Replica<Waiter<S::Reply>>),
) -> Option<Write> {
    let ((), mut ready) = shared.collect_and_send(at, wanted, update);
    let write = ready.write.take();
    let has_work = std::mem::take(&mut ready.left.work);
    shared.dispatch(ready);
    if has_work && !(write.is_none() && apply_inline(shared)) {
        shared.wake(Task::Apply);
    }
    write
}

/// Takes a batch from the replica. Returns false if there is none.
fn take_batch<S: StateMachine>(
    machine: &mut Machine<S>,
    shared: &Shared<S>,
    budget: ApplyBudget,
) -> bool {
    if machine.is_invalid {
        return false;
    }
    if machine.taken.is_some() {
        return true;
    }
    let Some(work) = shared.next_apply_batch(budget) else {
        return false;
    };
    machine.taken = Some((work, budget));
    true
}

/// Applies the batch, answers its requests and reports to the replica. Returns whether the applied
/// index has advanced.
fn apply_batch<S: StateMachine>(
    machine: &mut Machine<S>,
    shared: &Shared<S>,
) -> Result<bool, NodeError> {
    let Some((work, budget)) = machine.taken.take() else {
        return Ok(false);
    };
    let now = shared.clock().now;
    let began = sync::now();
    let started = now();

    // A snapshot install would distort the `apply` stage's latency.
    let is_batch = work.install.is_none() && !work.is_empty();
    let runs_machine = work.runs_machine();
    let files = &shared.files.snapshots;

    if let Some(meta) = &work.install {
        // The flag stays set if the install fails, because the old state may be discarded by then.
        machine.is_invalid = true;
        if shared.replica().tight_memory_limit().is_some() {
            machine.state.discard();
        }
        machine.applier.install(&mut machine.state, files, meta)?;
        machine.is_invalid = false;
        files.unpin();
        shared.verification.note_installed(meta.last.index);
    }

    let elapsed = || now() - started;
    let unanswered = machine.apply_and_read(shared, work, &budget, elapsed);
    if machine.taken.is_some() {
        shared.wake(Task::Apply);
    }

    machine.publish(shared);
    machine.answers.send(shared, is_batch.then_some(began));

    let has_moved = report(machine, shared, unanswered);
    machine.slow = now() - started > SLOW_BATCH || machine.slow && !runs_machine;
    Ok(has_moved)
}

/// Tells the replica what was applied, and starts a snapshot if one is due. Returns whether the
/// applied index has advanced.
fn report<S: StateMachine>(
    machine: &mut Machine<S>,
    shared: &Shared<S>,
    unanswered: ReadyReads<Waiter<S::Reply>>,
) -> bool {
    let has_moved = machine.applier.has_moved();
    let files = &shared.files.snapshots;
    let fork = shared.lineage.pending_fork(&machine.state, files);
    let awaits_fork = fork.is_some();
    let next = if has_moved { machine.next_command(fork) } else { None };

    let (snapshot, old_version, version, outage) = shared.update(|replica| {
        let old_version = replica.cluster_version();
        replica.awaits_fork = awaits_fork;
        replica.give_back(unanswered);
        replica.note_apply_times(machine.apply_times.drain(..));
        let snapshot = machine.applier.report(&machine.state, next, replica);
        (snapshot, old_version, replica.cluster_version(), replica.take_counted_outage())
    });

    if old_version != version {
        log::info!("the cluster version is now {version}");
    }
    if let Some(counted) = outage {
        let length = counted + Duration::from_millis(OUTAGE_MARGIN_MS);
        log::info!(
            "an outage of {:.1} s has ended; the TTLs of keys and fields are {:.1} s shorter",
            length.as_secs_f64(),
            counted.as_secs_f64()
        );
    }
    if has_moved {
        shared.notify_applied();
    }

    // The caller still holds the machine lock, so the copy is the state that `meta` describes.
    if let Some(meta) = snapshot {
        let state = machine.state.snapshot();
        shared.queue_snapshot(StateCopy { meta, state });
    }
    has_moved
}

/// Notifies confirmations and watches. Call after releasing the machine lock.
fn after_batch<S: StateMachine>(shared: &Shared<S>, has_moved: bool) {
    confirmer::release_confirmed(shared);
    if has_moved && shared.watches.count() > 0 {
        shared.wake(Task::Watch);
    }
}
