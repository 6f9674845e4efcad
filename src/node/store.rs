//! Every place where a node asks whether its state machine is the store.
//!
//! Only this project's own wrappers can show their store. A user's wrapper keeps the generic
//! behaviour: its digest must not change during a rolling upgrade.

use std::any::Any;

use crate::kv::{self, Kv};
use crate::machine::StateMachine;

/// The store that `machine` is or wraps.
pub(super) fn of<S: StateMachine>(machine: &S) -> Option<&Kv> {
    #[cfg(any(test, feature = "unstable"))]
    let machine = machine.wrapped();
    <dyn Any>::downcast_ref(machine)
}

/// The snapshot of the store that `snapshot` is or wraps.
pub(super) fn snapshot_of<S: StateMachine>(snapshot: &S::Snapshot) -> Option<&kv::Snapshot> {
    #[cfg(any(test, feature = "unstable"))]
    let snapshot = S::wrapped_snapshot(snapshot);
    <dyn Any>::downcast_ref(snapshot)
}

/// Whether a start may leave a part of this state machine's log on disk. Only the store allows it,
/// because [`users_after`](StateMachine::users_after) borrows all commands at once.
pub(super) fn replays_from_disk(machine: &impl StateMachine) -> bool {
    of(machine).is_some()
}
