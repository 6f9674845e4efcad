//! Checks in the node's own state whether woken consumers have anything to read.
//!
//! The feed gives the length of a list, but not the number of entries that a group has left.
//! Without this check, every node would log an attempt for an entry that is already delivered.

use std::sync::Arc;

use super::waiters::{Demand, Id, Wait};
use crate::kv::{Kv, Revision};
use crate::net::LocalNode;

/// A woken client of `XREADGROUP`.
pub(super) struct Consumer {
    pub id: Id,
    pub wait: Wait,
    /// Set by the check: a revision at which none of its streams had an entry for it.
    pub drained_at: Option<Revision>,
}

fn drained_at(state: &Kv, wait: &Wait) -> Option<Revision> {
    let Demand::Group(group) = &wait.demand else {
        return None;
    };
    wait.keys.iter().try_fold(0, |_, key| state.group_drained_at(wait.database, key, group))
}

/// Checks the consumers against one state, and passes them to `then`.
pub(super) fn check(
    node: &LocalNode,
    mut consumers: Vec<Consumer>,
    then: impl FnOnce(Vec<Consumer>) + Send + 'static,
) {
    let api = Arc::downgrade(&node.api);
    // Copying the store takes the state machine's lock, so a slow command would stall the `feed`
    // thread. The copy is made in this callback, whose thread needs that lock anyway.
    node.api.events(
        0,
        Box::new(move |_, _| {
            let copy = api.upgrade().and_then(|api| api.copy());
            if let Some(state) = copy.and_then(|state| state.downcast::<Kv>().ok()) {
                for consumer in &mut consumers {
                    consumer.drained_at = drained_at(&state, &consumer.wait);
                }
            }
            then(consumers);
        }),
    );
}
