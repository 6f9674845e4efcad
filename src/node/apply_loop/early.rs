//! Sends [early replies](StateMachine::early_replies) from the ticker while the `apply` thread is
//! busy with a slow command.

use std::collections::BTreeMap;

use super::answers::Answers;
use crate::machine::{At, EarlyReplies, StateMachine};
use crate::node::outcome::Waiter;
use crate::node::runtime::sync::Mutex;
use crate::node::shared::Shared;
use crate::raft::{Entry, Index, Payload};

/// The most entries that one tick looks at.
const ENTRIES_PER_TICK: u64 = 4096;

/// Lock order: after the machine, before the replica.
pub(super) struct Early<R>(Mutex<Option<Running<R>>>);

struct Running<R> {
    replies: EarlyReplies<R>,
    /// The first entry that `replies` has not seen.
    next: Index,
    /// The clients that wait for the rest of the current batch. The replica holds later clients.
    waiters: BTreeMap<Index, Waiter<R>>,
}

impl<R> Default for Early<R> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

type Entries<R> = [(Entry, Option<Waiter<R>>)];

/// Starts the early replies. Call before the slow command at `index` is applied to `state`. `rest`
/// follows the command in its batch. Returns false if the machine has no early replies; otherwise
/// [`end`] must follow.
pub(super) fn begin<S: StateMachine>(
    shared: &Shared<S>,
    state: &S,
    index: Index,
    rest: &mut Entries<S::Reply>,
) -> bool {
    // Followers prepare early replies too, because one may become leader during the command.
    let Some(replies) = state.early_replies() else {
        return false;
    };

    let waiters = rest.iter_mut().filter_map(|(entry, waiter)| {
        let is_candidate =
            matches!(&entry.payload, Payload::Command(command) if !S::is_slow(command));
        Some((entry.id.index, waiter.take_if(|_| is_candidate)?))
    });
    *shared.execution.early.0.lock() =
        Some(Running { replies, next: index, waiters: waiters.collect() });
    true
}

/// Stops the early replies, and returns the unanswered waiters to the `rest` of the batch.
pub(super) fn end<S: StateMachine>(shared: &Shared<S>, rest: &mut Entries<S::Reply>) {
    let running = shared.execution.early.0.lock().take();
    for (index, waiter) in running.into_iter().flat_map(|running| running.waiters) {
        let position = index - rest[0].0.id.index;
        rest[position as usize].1 = Some(waiter);
    }
}

/// Implements [`Shared::begin_slow_command`].
#[cfg(any(test, feature = "unstable"))]
pub(crate) fn begin_for_batch<S: StateMachine>(shared: &Shared<S>) -> bool {
    let mut machine = shared.execution.machine.lock();
    let machine = &mut *machine;
    if let Some((batch, _)) = &mut machine.taken
        && batch.install.is_none()
        && let Some(((first, _), rest)) = batch.entries.split_first_mut()
    {
        return begin(shared, &machine.state, first.id.index, rest);
    }
    false
}

/// Implements [`Shared::end_slow_command`].
#[cfg(any(test, feature = "unstable"))]
pub(crate) fn end_for_batch<S: StateMachine>(shared: &Shared<S>) {
    let mut machine = shared.execution.machine.lock();
    if let Some((batch, _)) = &mut machine.taken {
        end(shared, &mut batch.entries);
    }
}

/// Sends the early replies to entries that have committed since the last tick.
pub(crate) fn answer<S: StateMachine>(shared: &Shared<S>) {
    let mut early = shared.execution.early.0.lock();
    let Some(running) = early.as_mut() else {
        return;
    };

    // Only committed entries get an early reply. A deposed leader could otherwise confirm a lease
    // that the cluster lets expire.
    let entries: Vec<Entry> = {
        let replica = shared.replica();
        let raft = replica.raft();
        let first = running.next;
        let committed = first..=raft.commit().min(first + ENTRIES_PER_TICK);
        committed.map_while(|index| raft.entry(index).cloned()).collect()
    };

    // `replies` must see every command, even one that no client waits for here. For example, a
    // revocation changes the reply to a later renewal of that lease.
    let mut answers = Answers::new();
    for entry in entries {
        let index = entry.id.index;
        let time_ms = entry.time_ms;
        running.next = index + 1;
        if let Payload::Command(command) = entry.payload
            && let Some(reply) = (running.replies)(At { index, time_ms }, &command)
            && let Some(waiter) =
                running.waiters.remove(&index).or_else(|| shared.replica().take_waiter(entry.id))
        {
            answers.add::<S>(waiter, command, reply);
        }
    }

    drop(early);
    answers.send(shared, None);
}
