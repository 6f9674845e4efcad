//! The state that a node's threads share: the replica under one lock, and each subsystem's state.
//!
//! | input method | after changing the replica |
//! | --- | --- |
//! | [`Shared::update`] | wakes the tasks that have work, and answers ended requests |
//! | [`Shared::update_and_send`] | also sends the outgoing messages |
//! | [`update_and_apply`](super::apply_loop::update_and_apply) | also applies committed entries on this thread |
//!
//! Output is collected under the replica lock, so no work goes unnoticed. It is dispatched after
//! the lock is released, so no thread waits for another's system call.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::apply_loop::state::{ApplyState, Machine, StateCopy};
use super::auditor::Auditor;
use super::auth::confirmation::{Confirmations, Stale};
use super::auth::known_users::KnownUsers;
use super::backup::BackupStatus;
use super::config::Config;
use super::disk::files::Files;
use super::lifecycle::LifecycleState;
use super::lineage::Lineage;
use super::lineage::digests::Verification;
use super::membership::routes::Mode;
use super::membership::state::{Membership, replaced, review};
use super::metrics::counters::Counters;
use super::metrics::slow_log::SlowLog;
use super::metrics::stages::Stages;
use super::nudge::{TASKS, Task, Wake};
use super::outcome::{Outcome, Waiter, answer, encode, without_space};
use super::replay_source::ReplaySource;
use super::replica::Replica;
use super::replica::apply_batch::{ApplyBatch, ApplyBudget, ApplyBudgets};
use super::replica::disk_health::DiskNotice;
use super::replica::output::{End, Members, Ready, ReadyFilter, SnapshotJobs};
use super::runtime::clock::Clock;
use super::runtime::scheduling::Scheduling;
use super::runtime::sync::{self, AtomicBool, Condvar, Mutex, MutexGuard};
use super::watch::inbox::Inbox;
use super::watch::stall::Stall;
use super::{NodeError, Transport, evaluator};
use crate::load::Account;
use crate::load::stalls::Stalls;
use crate::machine::StateMachine;
use crate::memory::{Memory, Purpose};
use crate::net::Replies;
use crate::raft::{ConfigurationEvent, Envelope, Event, Fault, NodeId, Raft, Write};
use crate::storage::QuarantineCause;
use crate::users::UserId;
use crate::wire::client::{Answer, Ask, Status};
use crate::wire::members::MembersReport;

/// A node's injected dependencies.
pub struct Environment {
    /// Carries messages to the peers.
    pub transport: Arc<dyn Transport>,
    /// Wakes the tasks of the node.
    pub wake: Wake,
    /// Called when the node stops, after all requests have ended; possibly more than once.
    pub on_stop: Box<dyn Fn() + Send + Sync>,
    /// The node's clock.
    pub clock: Clock,
    /// The limits on apply batches. Tests lower them to split batches.
    pub shares: ApplyBudgets,
}

/// The state that a node's tasks share.
///
/// Lock order: `sending`, the machine lock in `execution`, `replica`. No other of these locks is
/// taken under those of `files`, `membership`, `copied`, `stop_error`, `scheduling` and `stages`,
/// and those of `stages` are not taken under `replica`. Under `replica`, no system call is made and
/// no waiter is answered.
pub struct Shared<S: StateMachine> {
    pub(super) config: Config,
    replica: Mutex<Replica<Waiter<S::Reply>>>,
    /// Signalled when a role, a term, the applied index or the members have changed.
    pub(super) changed: Condvar,
    /// Signalled when the node stops. Separate, so that its waiters do not wake for each command.
    stopped: Condvar,
    env: Environment,
    /// Held from taking messages until they are sent. Otherwise threads could reorder appends,
    /// which a follower rejects as if the earlier ones were lost.
    sending: Mutex<()>,
    pub(super) memory: Arc<Memory>,
    pub(super) membership: Membership,
    pub(super) lifecycle: LifecycleState,
    pub(super) lineage: Lineage,
    /// The identity of the state machine.
    pub(super) identity: String,
    pub(super) execution: ApplyState<S>,
    pub(super) known_users: KnownUsers,
    pub(super) auditor: Auditor,
    pub(super) replay_source: ReplaySource,
    pub(super) confirmations: Confirmations,
    pub(super) files: Files,
    /// `None` unless backups are scheduled.
    pub(super) backup_status: Mutex<Option<BackupStatus>>,
    /// The next state to write as a snapshot. The replica allows one snapshot at a time.
    copied: Mutex<Option<StateCopy<S>>>,
    pub(super) watches: Inbox<S::Reply>,
    pub(super) stall: Mutex<Stall>,
    pub(super) verification: Verification<S>,
    pub(super) evaluator: evaluator::Evaluator,
    pub(super) stages: Stages,
    pub(super) slow_log: SlowLog,
    pub(super) account: Account,
    /// Only the locks of `account` are taken under this one.
    pub(super) stalls: parking_lot::Mutex<Stalls>,
    pub(super) counters: Counters,
    pub(super) scheduling: Scheduling,
    /// Set before the threads start.
    pub(super) has_front_ends: AtomicBool,
    /// [`Replica::batch_limit`] as of the last tick, so that a request takes no lock for it.
    pub(super) batch_limit: AtomicUsize,
    started: Duration,
    stopping: AtomicBool,
    stop_error: Mutex<Option<NodeError>>,
}

impl<S: StateMachine> Shared<S> {
    pub(super) fn new(
        config: Config,
        identity: String,
        replica: Replica<Waiter<S::Reply>>,
        machine: Machine<S>,
        files: Files,
        lineage: Lineage,
        env: Environment,
    ) -> Self {
        Self {
            membership: Membership::new(replica.raft(), &config, files.stored_members()),
            auditor: Auditor::new(replica.raft().last()),
            replay_source: ReplaySource::default(),
            watches: Inbox::new(replica.memory.pool(Purpose::NativeWatches)),
            memory: replica.memory.clone(),
            lineage,
            identity,
            slow_log: SlowLog::new(config.slow_request),
            account: Account::new(sync::now()),
            stalls: parking_lot::Mutex::default(),
            stall: Mutex::default(),
            lifecycle: LifecycleState::default(),
            batch_limit: AtomicUsize::new(usize::MAX),
            has_front_ends: AtomicBool::new(!config.hosts.is_empty()),
            config,
            replica: Mutex::new(replica),
            changed: Condvar::new(),
            stopped: Condvar::new(),
            sending: Mutex::new(()),
            known_users: KnownUsers::new(machine.users()),
            confirmations: Confirmations::default(),
            execution: ApplyState::new(machine),
            files,
            backup_status: Mutex::new(None),
            copied: Mutex::new(None),
            verification: Verification::new(),
            evaluator: evaluator::Evaluator::default(),
            stages: Stages::new(sync::now()),
            counters: Counters::default(),
            scheduling: Scheduling::default(),
            started: (env.clock.now)(),
            env,
            stopping: AtomicBool::new(false),
            stop_error: Mutex::new(None),
        }
    }

    /// Locks the replica and advances its clock.
    pub(super) fn replica_now(&self) -> MutexGuard<'_, Replica<Waiter<S::Reply>>> {
        let mut replica = self.replica.lock();
        // Read under the lock, so that the clock never goes back for the replica.
        replica.clock_shows(self.uptime());
        replica
    }

    /// Locks the replica without collecting its output. A change that may cause messages, work or
    /// replies needs [`update`](Self::update) instead.
    pub(super) fn replica(&self) -> MutexGuard<'_, Replica<Waiter<S::Reply>>> {
        self.replica.lock()
    }

    /// The open connections at this node of each user who has any, ascending by id.
    pub fn connections_by_user(&self) -> Vec<(UserId, usize)> {
        self.known_users.slots.counts()
    }

    /// Calls `read` with the consensus core.
    pub fn with_raft<T>(&self, read: impl FnOnce(&Raft) -> T) -> T {
        read(self.replica.lock().raft())
    }

    /// Changes the replica and wakes the tasks that have work. Messages stay queued for the log
    /// writer, if there is something to write, or for the next tick.
    pub fn update<T>(&self, update: impl FnOnce(&mut Replica<Waiter<S::Reply>>) -> T) -> T {
        let (result, ready) = self.collect(sync::now(), ReadyFilter::NOTHING, update);
        self.dispatch(ready);
        result
    }

    /// Like [`update`](Self::update), and sends the outgoing messages.
    pub fn update_and_send<T>(
        &self,
        update: impl FnOnce(&mut Replica<Waiter<S::Reply>>) -> T,
    ) -> T {
        let (result, ready) = self.collect_and_send(sync::now(), ReadyFilter::MESSAGES, update);
        self.dispatch(ready);
        result
    }

    pub(super) fn next_snapshot_jobs(&self) -> SnapshotJobs {
        let ((), mut ready) = self.collect_and_send(sync::now(), ReadyFilter::IO_JOBS, |_| ());
        let jobs = std::mem::take(&mut ready.io_jobs);
        self.dispatch(ready);
        jobs
    }

    /// Takes the next write, and sends the messages that may precede it.
    pub(super) fn next_write(&self) -> Option<Write> {
        let ((), mut ready) = self.collect_and_send(sync::now(), ReadyFilter::WRITE, |_| ());
        let write = ready.write.take();
        self.dispatch(ready);
        write
    }

    /// Takes the next apply batch. Wakes no task: the input that caused the work has done so.
    pub(super) fn next_apply_batch(
        &self,
        budget: ApplyBudget,
    ) -> Option<ApplyBatch<Waiter<S::Reply>>> {
        let mut replica = self.replica_now();
        let ready = replica.output(ReadyFilter::work(budget));
        let work = ready.work;

        if let Some(meta) = &work.install {
            // Pin under the replica lock, under which the core learns of newer snapshots. Otherwise
            // two newer ones could get this file removed first.
            self.files.snapshots.pin(meta.last);
        }
        drop(replica);

        let notices = &ready.disk_notices;
        self.log_events(&ready.events, &ready.configuration_events, notices);
        self.publish_membership(ready.membership_update);
        self.fail_requests(ready.ended);
        (ready.left.work || !work.is_empty()).then_some(work)
    }

    pub(super) fn collect_and_send<T>(
        &self,
        at: Instant,
        wanted: ReadyFilter,
        update: impl FnOnce(&mut Replica<Waiter<S::Reply>>) -> T,
    ) -> (T, Ready<Waiter<S::Reply>>) {
        let sending = self.sending.lock();
        let (result, mut ready) = self.collect(at, wanted, update);

        let messages = std::mem::take(&mut ready.messages);
        // Send before waking the log writer: a follower needs a round trip on top of its sync.
        if !messages.is_empty() {
            self.stages.sending(&messages);
            self.env.transport.send(messages);
        }
        drop(sending);
        (result, ready)
    }

    /// Changes the replica and collects its output. The caller does the `wanted` work, and passes
    /// the rest to [`dispatch`](Self::dispatch).
    fn collect<T>(
        &self,
        at: Instant,
        wanted: ReadyFilter,
        update: impl FnOnce(&mut Replica<Waiter<S::Reply>>) -> T,
    ) -> (T, Ready<Waiter<S::Reply>>) {
        let mut replica = self.replica_now();
        let result = update(&mut replica);
        let ready = replica.output(wanted);

        if ready.write.is_some() {
            self.stages.taken();
        }
        if ready.left.write {
            self.stages.record_arrival(at);
        }
        (result, ready)
    }

    /// Wakes the tasks that have work, and ends requests.
    pub(super) fn dispatch(&self, ready: Ready<Waiter<S::Reply>>) {
        if let Some(fault) = ready.fault {
            self.stop_for(fault);
        }

        if ready.left.write {
            self.wake(Task::Replicate);
        }
        if ready.left.io_jobs {
            self.wake(Task::Io);
        }
        if ready.left.work {
            self.wake(Task::Apply);
        }

        let notices = &ready.disk_notices;
        self.log_events(&ready.events, &ready.configuration_events, notices);
        self.publish_membership(ready.membership_update);
        self.fail_requests(ready.ended);
        drop(ready.removed);
    }

    pub(super) fn fail_requests(&self, ended: Vec<(Waiter<S::Reply>, End)>) {
        if ended.is_empty() {
            return;
        }

        let mut replies = Replies::new();
        let now = sync::now();
        for (waiter, end) in ended {
            self.counters.ended(&waiter, &end);
            self.slow_log.ended(self, &waiter, &end, now);
            match waiter {
                Waiter::Remote(to) => to.queue(self.answer_to_end(end), &mut replies),
                Waiter::Local(respond) => respond(Outcome::Ended(end)),
            }
        }
    }

    pub(super) fn apply_budgets(&self) -> &ApplyBudgets {
        &self.env.shares
    }

    /// A number that changes while the node serves clients or applies their writes.
    pub(super) fn activity(&self) -> u64 {
        let of_replica = self.replica().activity();
        of_replica + self.counters.requests.served()
    }

    pub(super) fn clock(&self) -> Clock {
        self.env.clock
    }

    pub(super) fn uptime(&self) -> Duration {
        (self.clock().now)().saturating_sub(self.started)
    }

    pub(super) fn wake(&self, task: Task) {
        (self.env.wake)(task);
    }

    /// Sends a snapshot chunk without the `sending` lock: chunks carry their offsets.
    pub(super) fn transmit(&self, message: Envelope) {
        self.env.transport.send(vec![message]);
    }

    /// The answer that a client gets to a request with this outcome.
    pub fn answer(&self, outcome: Outcome<S::Reply>) -> Answer {
        match outcome {
            Outcome::Reply(reply) => encode::<S>(&reply),
            Outcome::Invalid(message) => Answer::Invalid(message),
            Outcome::Ended(end) => self.answer_to_end(end),
        }
    }

    pub(super) fn answer_to_end(&self, end: End) -> Answer {
        if let End::NotYet { cluster_version } = end {
            let message = self.replica().lacking(cluster_version).message();
            return message.map_or(Answer::Busy, Answer::Invalid);
        }

        let shortage = match end {
            End::NoSpace => self.files.spares.shortage(),
            _ => None,
        };
        if end == End::NoSpace && shortage.is_none() {
            let (space, nodes) = self.replica().shortage();
            return without_space(space, nodes);
        }
        answer(end, self.config.id, shortage, |id| self.membership.address_of(id))
    }

    /// A request's timeout in ticks, capped by the configured limit.
    pub(super) fn timeout_ticks(&self, timeout: Duration) -> u64 {
        self.config.ticks(timeout.min(self.config.max_request_time))
    }

    /// Hands a copy of the state to the snapshotter.
    pub(super) fn queue_snapshot(&self, copied: StateCopy<S>) {
        *self.copied.lock() = Some(copied);
        self.wake(Task::TakeSnapshot);
    }

    pub(super) fn take_state_copy(&self) -> Option<StateCopy<S>> {
        self.copied.lock().take()
    }

    /// Whether the node is stopping or has stopped.
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    /// Stops all tasks. [`failure`](Self::failure) returns the first reason.
    pub fn stop(&self, reason: Option<NodeError>) {
        if let Some(error) = reason {
            let mut stop_error = self.stop_error.lock();
            if !self.is_stopping() && stop_error.is_none() {
                log::error!("this node stops: {error}");
                *stop_error = Some(error);
            }
        }

        // Set under the lock, so a waiting thread either sees the flag or gets the notification.
        let mut replica = self.replica.lock();
        self.stopping.store(true, Ordering::SeqCst);
        replica.abandon();
        let ready = replica.output(ReadyFilter::NOTHING);
        drop(replica);
        self.changed.notify_all();
        self.stopped.notify_all();

        // Answer before stopping the event loop, which still sends the answers.
        self.fail_requests(ready.ended);

        TASKS.into_iter().for_each(|task| self.wake(task));
        self.verification.wake();
        self.evaluator.wake();
        self.execution.observations.wake();
        self.confirmations.expire(self.uptime(), self.followed_leader());
        self.confirmations.wake();

        (self.env.on_stop)();
    }

    /// Why the node stopped, unless it was told to. Only the first call returns the reason.
    pub fn failure(&self) -> Option<NodeError> {
        self.stop_error.lock().take()
    }

    /// Whether the node has stopped with an error that nobody has taken yet.
    pub(super) fn has_failure(&self) -> bool {
        self.stop_error.lock().is_some()
    }

    pub(super) fn notify_applied(&self) {
        self.changed.notify_all();
    }

    /// Signals a change outside the replica lock. Taking the lock once prevents a lost wake-up.
    pub(super) fn notify_changed(&self) {
        drop(self.replica.lock());
        self.changed.notify_all();
    }

    /// The membership as this node sees it.
    pub fn members_report(&self) -> MembersReport {
        self.replica().members_report()
    }

    /// Where this node sends its requests for a member.
    pub(super) fn dial_address(&self, id: NodeId) -> Option<String> {
        Some(self.config.dials(id, &self.membership.address_of(id)?))
    }

    /// The status of node `id`, if that node answers at `address` in time. Blocks.
    pub(super) fn status_at(&self, id: NodeId, address: &str, timeout: Duration) -> Option<Status> {
        match self.transport().ask(address, &Ask::Status, timeout) {
            Ok(Answer::Status(status)) if status.id == id => Some(*status),
            _ => None,
        }
    }

    pub(super) fn transport(&self) -> &dyn Transport {
        &*self.env.transport
    }

    /// Waits for the condition, a stop or the timeout. Returns whether the condition holds.
    pub(super) fn wait_until(
        &self,
        timeout: Duration,
        mut holds: impl FnMut(&Replica<Waiter<S::Reply>>) -> bool,
    ) -> bool {
        // `None` if the deadline overflows the clock.
        let deadline = sync::now().checked_add(timeout);
        let mut replica = self.replica.lock();
        loop {
            if holds(&replica) {
                return true;
            }
            if self.is_stopping() {
                return false;
            }

            let Some(deadline) = deadline else {
                self.changed.wait(&mut replica);
                continue;
            };
            if self.changed.wait_until(&mut replica, deadline).timed_out() {
                return holds(&replica);
            }
        }
    }

    pub(super) fn wait_for_stop(&self) {
        let mut replica = self.replica.lock();
        while !self.is_stopping() {
            self.stopped.wait(&mut replica);
        }
    }

    /// Logs the core's events and wakes threads that wait for a role or term. Events are handed out
    /// once, so every output must pass through here.
    fn log_events(&self, events: &[Event], members: &[ConfigurationEvent], notices: &[DiskNotice]) {
        events.iter().for_each(|event| log::info!("{event}"));
        members.iter().for_each(|event| log::info!("{event}"));
        notices.iter().for_each(|notice| log::warn!("{notice}"));
        if !events.is_empty() {
            self.counters.changed(events);
            review(self);
            self.changed.notify_all();
        }
    }

    /// Publishes a membership update to the transport, the address book and waiting threads.
    pub(super) fn publish_membership(&self, members: Option<Box<Members>>) {
        let Some(members) = members else {
            return;
        };
        let committed = members.committed.clone();
        if !self.membership.publish(*members, self.transport()) {
            return;
        }

        if self.files.note_members(committed) {
            self.wake(Task::Io);
        }
        // Read under the lock, so that a delayed thread cannot store an earlier mode.
        let mut replica = self.replica();
        replica.awaits_address = self.membership.mode() == Mode::Waiting;
        drop(replica);
        self.notify_changed();
        if let Some(error) = self.with_raft(replaced) {
            self.stop(Some(error));
        }
    }

    /// Notes that this node no longer founds its cluster, so it may join. Call once that is
    /// durable.
    pub(super) fn stop_founding(&self) {
        self.membership.stop_founding();
        self.notify_changed();
    }

    /// Has the log writer compact the log. Call once a new snapshot has its final name.
    pub(super) fn compact_log(&self) {
        self.files.request_compaction();
        self.wake(Task::Replicate);
    }

    /// Has the I/O worker check the disk's [reserve](super::disk::reserve).
    pub(super) fn check_space(&self) {
        if self.files.want_space_check() {
            self.wake(Task::Io);
        }
    }

    /// Stops the node for a fault that the core has found. If the fault proves that the data
    /// directory is unsafe, that is recorded first.
    fn stop_for(&self, fault: Fault) {
        if let Fault::AcknowledgedEntriesLost { acknowledged, last } = fault {
            let evidence = format!(
                "the node acknowledged the log up to {acknowledged} but holds it up to {last} only"
            );
            self.lineage.quarantine(QuarantineCause::RolledBack, &evidence);
        }

        // After a restart the node would not know that the entry is committed, and would drop it.
        if let Fault::CommittedEntryContradicted { leader, index } = fault {
            let evidence = format!(
                "entry {index} is committed here, and the leader, node {leader}, has another"
            );
            self.lineage.quarantine(QuarantineCause::Conflict, &evidence);
        }

        self.stop(Some(NodeError::Fault(fault)));
    }

    /// The leader whose log this node follows. A removed node or a partitioned learner remembers
    /// its last leader indefinitely, so knowing one is not enough.
    pub(super) fn followed_leader(&self) -> Result<NodeId, Stale> {
        let replica = self.replica();
        let raft = replica.raft();
        if replica.is_abandoned() {
            return Err(Stale::Stopping);
        }
        if raft.is_removed() {
            return Err(Stale::Removed);
        }

        if let Some(leader) = raft.leader()
            && raft.hears_leader()
            && !raft.is_unknown_to_leader()
        {
            return Ok(leader);
        }
        if self.lifecycle.knows_of_removal(raft) {
            Err(Stale::Removed)
        } else {
            Err(Stale::NoLeader)
        }
    }
}
