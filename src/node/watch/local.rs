//! Lets the node's front ends follow its events in process.

use std::sync::Arc;
use std::time::Duration;

use super::stall::is_stalled;
use crate::machine::StateMachine;
use crate::net::{ConfirmTimeout, LocalNode};
use crate::node::auth::confirmation::Subject;
use crate::node::auth::{access, confirmer};
use crate::node::nudge::Task;
use crate::node::shared::Shared;
use crate::raft::Raft;

const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// The result does not keep the node alive, because the node holds its callbacks.
pub(crate) fn local_node<S: StateMachine>(shared: &Arc<Shared<S>>) -> LocalNode {
    let [watched, confirmed, copied, timed, led, probed, named, indexed, measured] =
        [(); 9].map(|()| Arc::downgrade(shared));
    let logged_in = Arc::downgrade(shared);

    LocalNode {
        events: Arc::new(move |index, then| {
            if let Some(shared) = watched.upgrade() {
                shared.watches.add_reader(index, then);
                shared.wake(Task::Watch);
            }
        }),
        confirm: Arc::new(move |then| {
            if let Some(shared) = confirmed.upgrade() {
                let timeout = ConfirmTimeout::WhileLed(CONFIRM_TIMEOUT);
                confirmer::confirm(&shared, timeout, |result| then(result.is_ok()));
            }
        }),
        confirm_login: Arc::new(move |who, timeout, respond| {
            if let Some(shared) = logged_in.upgrade() {
                let subject = Some(Subject::Identity(who));
                confirmer::confirm_for(&shared.clone(), subject, timeout, move |confirmed| {
                    respond(access::confirmed_as(&shared, who, confirmed));
                });
            }
        }),
        copy: Arc::new(move || Some(Box::new(copied.upgrade()?.execution.with_machine(S::copy)?))),
        time_ms: Arc::new(move || {
            timed.upgrade().map_or(0, |shared| shared.with_raft(Raft::read_time_ms))
        }),
        has_leader: Arc::new(move || {
            led.upgrade().is_some_and(|shared| shared.followed_leader().is_ok())
        }),
        is_stalled: Arc::new(move || {
            probed.upgrade().is_some_and(|shared| shared.is_removed() || is_stalled(&shared))
        }),
        identity: Arc::new(move || {
            let shared = named.upgrade()?;
            let id = shared.config.id;
            let history = &shared.history;
            Some(shared.with_raft(|raft| (id, raft.term(), history.lineage(raft))))
        }),
        log_index: Arc::new(move |revision| Some(indexed.upgrade()?.history.to_log(revision))),
        round_trips: Arc::new(move || {
            measured.upgrade().map_or_else(Vec::new, |shared| shared.stages.round_trips())
        }),
        lifecycle: Arc::new(Arc::downgrade(shared)),
        requests: shared.counters.requests.clone(),
        memory: shared.memory.clone(),
    }
}
