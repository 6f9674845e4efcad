//! The embedding program's handle to a running node.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::apply_loop::{self, validation};
use super::lineage::verifier::Verifier;
use super::membership::change;
use super::metrics::stages::Acknowledged;
use super::metrics::status;
use super::nudge::Receivers;
use super::outcome::{AnswerCallback, Outcome, Pending, channel, receive};
use super::replica::Replica;
use super::rpc_loop::admin;
use super::rpc_loop::intake::accepts;
use super::runtime::sync::{self, bounded};
use super::runtime::threads::Threads;
use super::shared::Shared;
use super::startup::parts::Parts;
use super::{NodeError, StartError, replay_source, watch};
use crate::machine::StateMachine;
use crate::net::Stopper;
use crate::raft::{Envelope, Index, Raft, RoleName};
use crate::storage::QuarantineCause;
use crate::users::Users;
use crate::wire::client::{Answer, Ask, Status, UnknownCause};
use crate::wire::handshake::{PeerWelcome, Standing};
use crate::wire::members::{MemberList, MembersReport};

/// How long a planned stop waits for a successor. After that, the others elect one by themselves.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(1);

/// A running node. Dropping it stops the node.
#[must_use = "dropping a `Handle` stops the node; keep it in a variable, or call `wait`"]
pub struct Handle<S: StateMachine> {
    pub(super) shared: Arc<Shared<S>>,
    pub(super) threads: Threads<S>,
    pub(super) address: Option<SocketAddr>,
    pub(super) admin_address: Option<SocketAddr>,
    /// `None` if the node was started on another transport.
    pub(super) event_loop: Option<Stopper>,
}

impl<S: StateMachine> fmt::Debug for Handle<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle")
            .field("address", &self.address)
            .field("admin_address", &self.admin_address)
            .finish_non_exhaustive()
    }
}

impl<S: StateMachine> Handle<S> {
    /// Starts a thread for each task.
    pub(super) fn start_threads(parts: Parts<S>, receivers: Receivers) -> Result<Self, StartError> {
        let shared = parts.shared;
        let writer = parts.replicator;
        let worker = parts.io_worker;

        // If a spawn fails, dropping the handle stops the threads that already run.
        let mut handle = Self {
            shared: shared.clone(),
            threads: Threads::new(shared),
            address: None,
            admin_address: None,
            event_loop: None,
        };

        let threads = &mut handle.threads;
        let [apply, replicate, io, snapshot, watch, tick, scrub] = receivers;
        threads.start("apply", move |shared| apply_loop::run(shared, &apply))?;
        threads.start("replicator", move |shared| writer.run(shared, &replicate))?;
        threads.start("io_worker", move |shared| worker.run(shared, &io))?;
        threads.start("snapshot", move |shared| parts.snapshotter.run(shared, &snapshot))?;
        threads.start("watch", move |shared| parts.watcher.run(shared, &watch))?;
        threads.start("scrub", move |shared| parts.scrubber.run(shared, &scrub))?;
        threads.start("verify", |shared| Verifier::default().run(shared))?;
        threads.start("ticker", move |shared| parts.ticker.run(shared, &tick))?;
        Ok(handle)
    }

    /// Where the node listens; `None` if it was started on another transport.
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// The separate HTTP address, if there is one.
    pub fn admin_address(&self) -> Option<SocketAddr> {
        self.admin_address
    }

    /// Appends a command to the log, nudges the log writer to replicate it, and returns at once.
    /// The command ends within `timeout`, with or without a reply.
    ///
    /// Only the store's leader may block: in a new, restored or upgraded cluster, it first raises
    /// the cluster version.
    ///
    /// # Errors
    /// The command was refused, and is never executed.
    pub fn start(
        &self,
        command: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<Pending<S::Reply>, Outcome<S::Reply>> {
        let command = command.into();
        validation::in_request::<S>(self.shared.execution.gate(), &command)
            .map_err(Outcome::Invalid)?;
        let timeout = self.await_min_version(timeout, |raft| raft.role() == RoleName::Leader);
        let (waiter, outcome) = channel();
        let ticks = self.shared.timeout_ticks(timeout);

        // The nudge: `update` wakes the log writer, which sends the entry and writes it.
        let id = self.shared.update(|replica| replica.submit(command, ticks, waiter));
        match id {
            Some(id) => Ok(Pending { id, outcome }),
            None => Err(receive(&outcome, Duration::ZERO)),
        }
    }

    /// Answers a query by a linearizable read.
    pub fn query(&self, query: impl Into<Bytes>, timeout: Duration) -> Outcome<S::Reply> {
        let (waiter, outcome) = channel();
        let ticks = self.shared.timeout_ticks(timeout);
        let query = query.into();
        self.shared.update_and_send(|replica| replica.query(query, ticks, waiter));
        receive(&outcome, timeout)
    }

    /// Waits for matching events until the timeout. Any node that has a leader answers; see
    /// [`Events`](crate::machine::Events).
    pub fn watch(&self, question: impl Into<Bytes>, timeout: Duration) -> Outcome<S::Reply> {
        let timeout = self.await_min_version(timeout, Raft::hears_leader);
        let (waiter, outcome) = channel();
        watch::watch(&self.shared, question.into(), timeout, waiter);
        receive(&outcome, timeout)
    }

    /// Waits for the minimum cluster version while this node `would_serve` a request, since a local
    /// caller does not retry. Returns the rest of the timeout.
    fn await_min_version(&self, timeout: Duration, would_serve: fn(&Raft) -> bool) -> Duration {
        let must_wait =
            |replica: &Replica<_>| replica.awaits_min_version() && would_serve(replica.raft());
        if !must_wait(&self.shared.replica()) {
            return timeout;
        }

        let began = sync::now();
        let limit = timeout.min(self.shared.config.max_request_time);
        self.shared.wait_until(limit, |replica| !must_wait(replica));
        timeout.saturating_sub(sync::now() - began)
    }

    /// Serves one protocol request and waits for its answer.
    pub fn ask(&self, ask: &Ask, timeout: Duration) -> Answer {
        let shared = &self.shared;
        match ask {
            Ask::Submit(command) => shared.answer(match self.start(command.clone(), timeout) {
                Ok(pending) => pending.wait(timeout),
                Err(outcome) => outcome,
            }),
            Ask::Query(query) => shared.answer(self.query(query.clone(), timeout)),
            Ask::Watch(question) => shared.answer(self.watch(question.clone(), timeout)),
            Ask::Status => Answer::Status(Box::new(self.status())),
            Ask::Transfer(to) => admin::transfer(shared, *to),
            Ask::Snapshot => admin::snapshot(shared),
            Ask::Members => Answer::Members(Box::new(self.members())),
            Ask::Change { change, force } => await_answer(timeout, |respond| {
                change::change(shared, change.clone(), *force, respond)
            }),
            Ask::Join(request) => await_answer(timeout, |respond| {
                change::join(shared, request.clone(), false, respond)
            }),
            Ask::Replay(request) => {
                await_answer(timeout, |respond| replay_source::serve(shared, request, respond))
            }
            Ask::Fetch { snapshot, offset } => await_answer(timeout, |respond| {
                admin::fetch_snapshot_chunk(shared, *snapshot, *offset, respond)
            }),
        }
    }

    /// The membership as this node sees it.
    pub fn members(&self) -> MembersReport {
        self.shared.members_report()
    }

    /// The committed member list, if its index is above `known`.
    pub fn members_after(&self, known: Index) -> Option<Box<MemberList>> {
        self.shared.membership.members_after(known)
    }

    /// The node's answer to a [probe](super::Transport::probe).
    pub fn introduction(&self) -> PeerWelcome {
        status::introduction(&self.shared, Standing::Member)
    }

    /// Delivers messages that arrived on a custom [`Transport`](super::Transport).
    pub fn deliver(&self, messages: impl IntoIterator<Item = Envelope>) {
        let messages = messages.into_iter();
        let messages: Vec<Envelope> =
            messages.filter(|envelope| accepts(&self.shared, envelope)).collect();

        let acknowledged = messages.iter().filter_map(Acknowledged::by);
        let acknowledged: Vec<Acknowledged> = acknowledged.collect();
        self.shared.stages.acknowledged(&acknowledged, sync::now());

        let messages = messages.into_iter();
        self.shared.update_and_send(|replica| messages.for_each(|message| replica.step(message)));
    }

    /// Requests a snapshot, after any in progress. Returns false if nothing new was applied.
    pub fn take_snapshot(&self) -> bool {
        self.shared.update(|replica| replica.want_snapshot())
    }

    /// Lets one tick pass, for a test in which time stands still.
    #[cfg(any(test, feature = "shuttle", feature = "unstable"))]
    pub fn tick(&self) {
        self.shared.update_and_send(Replica::tick);
    }

    /// The node's status, as clients get it.
    pub fn status(&self) -> Status {
        status::status(&self.shared)
    }

    /// Calls `read` with the consensus core.
    pub fn with_raft<T>(&self, read: impl FnOnce(&Raft) -> T) -> T {
        self.shared.with_raft(read)
    }

    /// The ticks since the node started. A growing number shows that it is alive.
    pub fn ticks(&self) -> u64 {
        self.shared.replica().ticks()
    }

    /// Calls `read` with the state machine, between two commands.
    pub fn with_machine<T>(&self, read: impl FnOnce(&S) -> T) -> T {
        self.shared.execution.with_machine(read)
    }

    /// Waits for a condition on the role or the applied index. Returns whether it held in time.
    pub fn wait_until(&self, timeout: Duration, mut holds: impl FnMut(&Raft) -> bool) -> bool {
        self.shared.wait_until(timeout, |replica| holds(replica.raft()))
    }

    /// Waits until a new cluster has logged the data directories of all its voters. Only then does
    /// it tolerate a failure. Returns whether that happened in time.
    pub fn wait_until_bootstrapped(&self, timeout: Duration) -> bool {
        self.wait_until(timeout, |raft| {
            let logged = raft.configuration();
            let mut voters = logged.configuration.voters();
            (1..=raft.commit()).contains(&logged.index)
                && !logged.configuration.is_joint()
                && voters.all(|voter| voter.dir.is_some())
        })
    }

    /// Transfers leadership to another voter. Returns false if this node still leads at the
    /// timeout.
    pub fn resign(&self, timeout: Duration) -> bool {
        let successor = self.shared.update_and_send(|replica| replica.transfer(None));
        // Without a successor there is nothing to wait for.
        let timeout = successor.map_or(Duration::ZERO, |_| timeout);
        self.wait_until(timeout, |raft| raft.role() != RoleName::Leader)
    }

    /// Prepares a planned [`shutdown`](Self::shutdown): transfers leadership, closes the ports, and
    /// answers the requests that have arrived over the network. Later ones are not executed.
    /// Returns false if some are unanswered at the timeout.
    pub fn drain(&self, timeout: Duration) -> bool {
        let began = sync::now();
        let left = || timeout.saturating_sub(sync::now() - began);
        let leads = || self.with_raft(|raft| raft.role() == RoleName::Leader);
        let resign = || {
            let timeout = left().min(RESIGN_TIMEOUT);
            // Members keep forwarding requests to this node until they know its successor.
            !leads()
                || self.resign(timeout) && self.wait_until(timeout, |raft| raft.leader().is_some())
        };
        // First, so that Sentinel and Cluster clients do not reconnect to this node.
        let has_resigned = resign();
        self.event_loop.iter().for_each(Stopper::drain);
        let is_drained = self.event_loop.as_ref().is_none_or(|net| net.wait_until_drained(left()));
        // The node may have been elected meanwhile.
        if has_resigned {
            resign();
        }
        is_drained
    }

    /// Names the users who get diagnostics without a quorum while this node's log has no user.
    pub fn expect_users(&self, users: Users) {
        self.shared.known_users.set_configured(users);
    }

    /// Why the node has quarantined its data directory, if it has.
    pub fn quarantined(&self) -> Option<QuarantineCause> {
        self.shared.lineage.quarantined()
    }

    /// Whether the node is stopping or has stopped.
    pub fn is_stopping(&self) -> bool {
        self.shared.is_stopping()
    }

    /// Stops the node and joins its threads, unless one of them is the caller. Pending and later
    /// requests end with an unknown outcome.
    pub fn shutdown(&self) {
        self.shared.stop(None);
        self.threads.join();
    }

    /// Waits until the node stops.
    ///
    /// # Errors
    /// [`NodeError`] if it stopped for another reason than [`shutdown`](Self::shutdown).
    pub fn wait(&self) -> Result<(), NodeError> {
        self.shared.wait_for_stop();
        self.threads.join();
        self.shared.failure().map_or(Ok(()), Err)
    }
}

/// Begins a request that answers by a callback, and waits for that answer.
fn await_answer(timeout: Duration, begin: impl FnOnce(AnswerCallback)) -> Answer {
    let (sender, answer) = bounded(1);
    // Sending fails only if the receiver has given up.
    begin(Box::new(move |answer| drop(sender.try_send(answer))));
    answer.recv_timeout(timeout).unwrap_or(Answer::Unknown(UnknownCause::Timeout))
}

impl<S: StateMachine> Drop for Handle<S> {
    fn drop(&mut self) {
        self.shutdown();
    }
}
