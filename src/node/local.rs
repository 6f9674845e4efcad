//! Answers the front ends in the node's own process, without a connection.

use std::any::Any;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::auth::confirmation::Subject;
use super::auth::{access, confirmer};
use super::nudge::Task;
use super::shared::Shared;
use super::watch::stall;
use crate::machine::StateMachine;
use crate::net::{
    ConfirmTimeout, Identity, LocalNode, LoginCallback, NodeApi, OnConfirmed, OnEvents, Times,
};
use crate::raft::{Index, NodeId, Raft};
use crate::users::ConnectionIdentity;

const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// The result does not keep the node alive, because the node holds its callbacks.
pub(crate) fn local_node<S: StateMachine>(shared: &Arc<Shared<S>>) -> LocalNode {
    LocalNode {
        api: Arc::new(Arc::downgrade(shared)),
        requests: shared.counters.requests.clone(),
        memory: shared.memory.clone(),
    }
}

impl<S: StateMachine> NodeApi for Weak<Shared<S>> {
    fn events(&self, index: Index, then: OnEvents) {
        let Some(shared) = self.upgrade() else { return };
        shared.watches.add_reader(index, then);
        shared.wake(Task::Watch);
    }

    fn copy(&self) -> Option<Box<dyn Any + Send>> {
        Some(Box::new(self.upgrade()?.execution.with_machine(S::copy)?))
    }

    fn time_ms(&self) -> u64 {
        self.upgrade().map_or(0, |shared| shared.with_raft(Raft::read_time_ms))
    }

    fn log_index(&self, revision: u64) -> Option<Index> {
        Some(self.upgrade()?.history.to_log(revision))
    }

    fn confirm(&self, then: OnConfirmed) {
        let Some(shared) = self.upgrade() else { return };
        let timeout = ConfirmTimeout::WhileLed(CONFIRM_TIMEOUT);
        confirmer::confirm(&shared, timeout, |result| then(result.is_ok()));
    }

    fn confirm_login(&self, who: ConnectionIdentity, timeout: ConfirmTimeout, then: LoginCallback) {
        let Some(shared) = self.upgrade() else { return };
        let subject = Some(Subject::Identity(who));
        confirmer::confirm_for(&shared.clone(), subject, timeout, move |confirmed| {
            then(access::confirmed_as(&shared, who, confirmed));
        });
    }

    fn read_floor(&self) -> Option<Index> {
        let shared = self.upgrade()?;
        // A replica that has diverged is abandoned before the node stops.
        let is_abandoned = shared.replica().is_abandoned();
        if is_abandoned { None } else { shared.read_floor() }
    }

    fn is_stalled(&self) -> bool {
        self.upgrade().is_some_and(|shared| shared.is_removed() || stall::is_stalled(&shared))
    }

    fn identity(&self) -> Option<Identity> {
        let shared = self.upgrade()?;
        Some(shared.with_raft(|raft| (shared.config.id, raft.term(), shared.history.lineage(raft))))
    }

    fn has_leader(&self) -> bool {
        self.upgrade().is_some_and(|shared| shared.followed_leader().is_ok())
    }

    fn leaderless_time(&self) -> Duration {
        self.upgrade().map_or(Duration::MAX, |shared| shared.replica().leaderless_time())
    }

    fn is_starting(&self) -> bool {
        self.upgrade().is_some_and(|shared| shared.check_starting())
    }

    fn is_removed(&self) -> bool {
        self.upgrade().is_some_and(|shared| shared.is_removed())
    }

    fn round_trips(&self) -> Vec<(NodeId, Times)> {
        self.upgrade().map_or_else(Vec::new, |shared| shared.stages.round_trips())
    }
}
