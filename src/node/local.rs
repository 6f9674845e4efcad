//! Answers the front ends in the node's own process, without a connection.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use super::auth::confirmation::Subject;
use super::auth::{access, confirmer};
use super::metrics::{charge, status};
use super::nudge::Task;
use super::outcome::{Outcome, Waiter};
use super::shared::Shared;
use super::store;
use super::watch::stall;
use crate::load::Account;
use crate::load::sampler::Samples;
use crate::machine::StateMachine;
use crate::net::{
    ClientCount, ConfirmTimeout, Identity, LocalNode, LoginCallback, Net, NodeApi, OnConfirmed,
    OnEvents, Overview, Times,
};
use crate::raft::{Index, NodeId, Raft, RoleName};
use crate::users::{ConnectionIdentity, Principal, Users};
use crate::wire::client::Status;

const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an event loop waits for the machine, which another loop may have for a short read.
const OTHER_LOOP_WAIT: Duration = Duration::from_micros(200);

struct Api<S: StateMachine> {
    shared: Arc<Shared<S>>,
    clients: ClientCount,
    wake: Box<dyn Fn() + Send + Sync>,
}

pub(super) fn local_node<S: StateMachine>(shared: &Arc<Shared<S>>, net: &Net) -> LocalNode {
    let wake = Box::new(net.waker());
    LocalNode {
        api: Arc::new(Api { shared: shared.clone(), clients: net.client_count(), wake }),
        requests: shared.counters.requests.clone(),
        memory: shared.memory.clone(),
    }
}

fn confirm<S: StateMachine>(shared: &Shared<S>, then: OnConfirmed) {
    let timeout = ConfirmTimeout::WhileLed(CONFIRM_TIMEOUT);
    confirmer::confirm(shared, timeout, |result| then(result.is_ok()));
}

impl<S: StateMachine> NodeApi for Api<S> {
    fn wake(&self) {
        (self.wake)();
    }

    fn overview(&self) -> Overview {
        let mut overview = status::overview(&self.shared, self.clients.get());
        self.clients.add_gauges(&mut overview.status);
        overview
    }

    fn status(&self) -> Status {
        let mut status = status::without_stages(&self.shared);
        self.clients.add_gauges(&mut status);
        status
    }

    fn account(&self) -> Option<&Account> {
        Some(&self.shared.account)
    }

    fn charge_read(&self, principal: Principal, took: Duration, samples: Samples) {
        charge::local_read(&self.shared, principal, took, samples);
    }

    fn users(&self) -> Users {
        self.shared.known_users.all()
    }

    fn has_users(&self) -> bool {
        self.shared.known_users.are_any()
    }

    fn events(&self, index: Index, then: OnEvents) {
        self.shared.watches.add_reader(index, then);
        self.shared.wake(Task::Watch);
    }

    fn try_events(&self) -> Option<(Index, Box<dyn Any + Send>)> {
        let wait = Duration::from_millis(1);
        let (index, events) = self
            .shared
            .execution
            .try_with_position(wait, |machine, index| (index, machine.events()))?;
        Some((index, Box::new(events)))
    }

    fn copy(&self) -> Option<Box<dyn Any + Send>> {
        Some(Box::new(self.shared.execution.with_machine(S::copy)?))
    }

    fn try_with_store(&self, read: &mut dyn FnMut(&dyn Any)) {
        let wait = if self.shared.config.io_threads > 1 { OTHER_LOOP_WAIT } else { Duration::ZERO };
        let read = |machine: &S, _| store::of(machine).map(|kv| read(kv));
        self.shared.execution.try_with_position(wait, read);
    }

    fn time_ms(&self) -> u64 {
        self.shared.with_raft(Raft::read_time_ms)
    }

    fn log_index(&self, revision: u64) -> Index {
        self.shared.lineage.to_log(revision)
    }

    fn confirm(&self, then: OnConfirmed) {
        confirm(&self.shared, then);
    }

    fn confirm_events(&self, then: OnConfirmed) {
        let Some(query) = S::revision_query() else {
            return self.confirm(then);
        };
        let node = Arc::downgrade(&self.shared);
        let waiter = Waiter::Local(Box::new(move |outcome| match (outcome, node.upgrade()) {
            (Outcome::Reply(_), _) => then(true),
            // A follower refuses reads while it lags, and under some eviction policies.
            (_, Some(node)) => confirm(&node, then),
            (_, None) => {}
        }));
        let ticks = self.shared.timeout_ticks(CONFIRM_TIMEOUT);
        self.shared.update_and_send(|replica| replica.query_anywhere(query, ticks, waiter));
    }

    fn confirm_login(&self, who: ConnectionIdentity, timeout: ConfirmTimeout, then: LoginCallback) {
        let shared = self.shared.clone();
        let subject = Some(Subject::Identity(who));
        confirmer::confirm_for(&shared.clone(), subject, timeout, move |confirmed| {
            then(access::confirmed_as(&shared, who, confirmed));
        });
    }

    fn read_floor(&self) -> Option<Index> {
        let shared = &self.shared;
        // A replica that has diverged is abandoned before the node stops.
        let is_abandoned = shared.replica().is_abandoned();
        if is_abandoned { None } else { shared.read_floor() }
    }

    fn is_stalled(&self) -> bool {
        self.shared.is_removed() || stall::is_stalled(&self.shared)
    }

    fn identity(&self) -> Option<Identity> {
        let shared = &self.shared;
        Some(shared.with_raft(|raft| (shared.config.id, raft.term(), shared.lineage.id(raft))))
    }

    fn batch_limit(&self) -> usize {
        self.shared.batch_limit.load(std::sync::atomic::Ordering::Relaxed)
    }

    fn has_leader(&self) -> bool {
        self.shared.followed_leader().is_ok()
    }

    fn follower_indexes(&self) -> Option<Vec<Index>> {
        self.shared.with_raft(|raft| {
            let heard = raft.heard();
            let members = raft.member_progress().into_iter();
            let active = members.filter(|member| heard.contains(&member.id));
            (raft.role() == RoleName::Leader).then(|| active.map(|member| member.matched).collect())
        })
    }

    fn leader_elsewhere(&self) -> Option<String> {
        status::leader_elsewhere(&self.shared)
    }

    fn leaderless_time(&self) -> Duration {
        self.shared.replica().leaderless_time()
    }

    fn is_starting(&self) -> bool {
        self.shared.check_starting()
    }

    fn is_removed(&self) -> bool {
        self.shared.is_removed()
    }

    fn round_trips(&self) -> Vec<(NodeId, Times)> {
        self.shared.stages.round_trips()
    }
}
