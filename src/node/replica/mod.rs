//! The Raft core and the requests that wait for it, as one pure unit.
//!
//! A [`Replica`] has no clock, thread, socket or file. Threads share it under one lock, feed it
//! inputs and carry out its [`output`]. `W` is what the caller needs to answer a request; each of
//! these [`waiters`] is handed back exactly once.
//!
//! | module | decides |
//! | --- | --- |
//! | `admission`, `held` | whether a command is logged, held or refused |
//! | `apply_batch` | what the state machine gets at a time |
//! | `cluster_version` | when new commands may be logged, and from which version on clients are served |
//! | `defragmentation` | when the state moves to new memory |
//! | `disk_health` | when the disk counts as full or slow |
//! | `evaluation` | when the leader runs scripts, and whose |
//! | `follower_reads` | when a follower answers reads |
//! | `headroom` | whether this node needs the caches to shrink, or has room for them to grow |
//! | `leader_waiters` | when clients are told of a new leader |
//! | `login_index` | up to which entry the node looks for changes of users |
//! | `members_report`, `resources` | what the leader reports of the members' progress and capacity |
//! | `memory_pressure` | when a copy of the state has retained too much memory |
//! | `pacing` | how fast writes may use memory during a snapshot or a defragmentation |
//! | `propose` | how a command enters the log |
//! | `retries` | which entry in the log answers a retried request |
//! | `snapshot_policy`, `snapshots` | when to take a snapshot, and what it covers |
//! | `timed_proposal`, `unix_clock` | when the leader proposes expiry and clock commands |
//! | `turn_reports` | what leader and followers tell each other about the active users |
//! | `turns` | when a user's command must wait, so that others are not delayed |

mod admission;
pub(crate) mod apply_batch;
pub(crate) mod cluster_version;
pub(crate) mod defragmentation;
pub(crate) mod disk_health;
pub(crate) mod evaluation;
mod follower_reads;
mod headroom;
mod held;
mod leader_waiters;
pub(crate) mod login_index;
pub(crate) mod members_report;
pub(crate) mod memory_pressure;
pub(crate) mod output;
mod pacing;
mod propose;
pub(crate) mod resources;
mod retries;
pub(crate) mod snapshot_policy;
mod snapshots;
pub(crate) mod timed_proposal;
mod turn_reports;
mod turns;
pub(crate) mod unix_clock;
pub(crate) mod waiters;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::machine::StateMachine;
use crate::memory::{Memory, Plan, Pool, Purpose};
use crate::raft::{
    Change, ChangeError, Changed, Entry, EntryId, Envelope, Index, LogRead, MemberId,
    MemberProgress, NodeId, Raft, ReadError, ReadId, RoleName, Term, WriteId,
};
use crate::users::Users;
use crate::users::pending::Decoder;
use crate::util::fair_queue::user_of;
use crate::wire::client::UnknownCause;
use apply_batch::ReadyReads;
use cluster_version::ClusterVersion;
use disk_health::{DiskHealth, DiskState};
use evaluation::Evaluations;
use follower_reads::Lag;
use held::Held;
use leader_waiters::LeaderWaiters;
use login_index::IndexRequest;
use memory_pressure::Resident;
use output::End;
use resources::MemberResources;
use retries::Retries;
use snapshot_policy::SnapshotPolicy;
use timed_proposal::TimedProposal;
use turn_reports::TurnReports;
use turns::Turns;
use unix_clock::UnixClock;
use waiters::{Reads, Writes};

/// The Raft core and the requests that wait for it.
#[derive(Debug)]
pub struct Replica<W> {
    raft: Raft,
    ticks: u64,
    /// The ticks since this node last led or heard a leader, or else since its start.
    leaderless_ticks: u64,
    writes: Writes<W>,
    reads: Reads<W>,
    lag: Lag,
    index_request: IndexRequest,
    leader_waiters: LeaderWaiters<W>,
    ended: Vec<(W, End)>,
    max_waiting: usize,
    /// The index up to which entries have been handed to the state machine.
    applying: Index,
    /// The term that this node led after the last input; `None` if it did not lead.
    led: Option<Term>,
    snapshot_policy: SnapshotPolicy,
    /// The number of the latest membership update. It keeps a delayed thread from publishing an
    /// older one.
    membership_updates: u64,
    disk_health: DiskHealth,
    cluster_version: ClusterVersion,
    timed: TimedProposal,
    resources: MemberResources,
    pub(super) memory: Arc<Memory>,
    resident: Resident,
    held: Held<W>,
    evaluations: Evaluations<W>,
    turns: Turns,
    turn_reports: TurnReports,
    retries: Retries,
    unix_clock: UnixClock,
    /// The state machine has yet to start a new history after a restore or a recovery. Until then
    /// it would hand out ids that the old cluster has used, so a leader serves nobody.
    pub(super) awaits_fork: bool,
    /// Whether the node waits for an operator to record its new address. It may be a copy.
    pub(super) awaits_address: bool,
    /// The node has stopped: every request ends at once.
    stopped: bool,
}

impl<W> Replica<W> {
    /// Wraps a core. For the limits, see the fields of the same names in [`Config`](super::Config).
    pub fn new(raft: Raft, max_waiting: usize, snapshot_log_bytes: Option<u64>) -> Self {
        let last_bytes = raft.newest_snapshot().map_or(0, |newest| newest.bytes);
        let to_replay = raft.last().index - raft.applied_index();
        Self {
            snapshot_policy: SnapshotPolicy::new(snapshot_log_bytes)
                .after_restart(last_bytes, to_replay),
            applying: raft.applied_index(),
            raft,
            ticks: 0,
            leaderless_ticks: 0,
            writes: Writes::new(),
            reads: Reads::new(),
            lag: Lag::default(),
            index_request: IndexRequest::Idle,
            leader_waiters: LeaderWaiters::default(),
            ended: Vec::new(),
            max_waiting,
            led: None,
            membership_updates: 0,
            disk_health: DiskHealth::default(),
            cluster_version: ClusterVersion::default(),
            timed: TimedProposal::default(),
            resources: MemberResources::default(),
            memory: Arc::default(),
            resident: Resident::default(),
            held: Held::new(&Pool::of(Purpose::HeldWrites)),
            evaluations: Evaluations::default(),
            turns: Turns::default(),
            turn_reports: TurnReports::default(),
            retries: Retries::default(),
            unix_clock: UnixClock::default(),
            awaits_fork: false,
            awaits_address: false,
            stopped: false,
        }
    }

    /// Sets the cluster version. The default is for a state machine with a single version.
    pub fn with_cluster_version(self, versions: ClusterVersion) -> Self {
        Self { cluster_version: versions, ..self }
    }

    /// Enables the policies that depend on a state machine at the applied index.
    pub(crate) fn with_machine<S: StateMachine>(mut self, machine: &S) -> Self {
        self.resources = MemberResources::of(machine);
        self.memory = Memory::new(Plan::new(self.resources.memory_limit()));
        self.memory.note_store(self.resources.snapshot_bytes().unwrap_or(0));
        self.held = Held::new(&self.memory.pool(Purpose::HeldWrites));

        self.retries = Retries::of::<S>();
        self.unix_clock = UnixClock::of::<S>();
        self.evaluations = Evaluations::of::<S>(&self.memory.pool(Purpose::QueuedScripts));
        self.turns = Turns::of(machine);

        self.snapshot_policy.loads_whole_log = !super::store::replays_from_disk(machine);
        self.snapshot_policy.restored(machine.resources());
        self.raft.limit_log_memory(self.snapshot_policy.log_memory());
        self
    }

    /// The consensus core, for reading.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// This node's directory is admitted; see [`Raft::admit`].
    pub fn admit(&mut self) {
        self.raft.admit();
    }

    /// See [`Raft::restore_commit`].
    pub(crate) fn restore_commit(&mut self, index: Index) {
        self.raft.restore_commit(index);
    }

    /// See [`Raft::campaign_if_alone`].
    pub(crate) fn campaign_if_alone(&mut self, ticks: u32) {
        self.raft.campaign_if_alone(ticks);
    }

    /// See [`Raft::set_min_campaign_term`].
    pub(crate) fn set_min_campaign_term(&mut self, term: Term) {
        self.raft.set_min_campaign_term(term);
    }

    /// See [`Raft::set_replaying`].
    pub(crate) fn set_replaying(&mut self, peer: NodeId, is_replaying: bool) {
        self.raft.set_replaying(peer, is_replaying);
    }

    /// See [`Raft::founder_met`].
    pub(crate) fn founder_met(&mut self, founder: MemberId) {
        self.raft.founder_met(founder);
    }

    /// See [`Raft::peer_verified`].
    pub(crate) fn peer_verified(&mut self, peer: MemberId) {
        self.raft.peer_verified(peer);
    }

    /// Records the disk's state. Call before each tick, because stalls are measured in ticks.
    pub fn note_disk(&mut self, state: DiskState) {
        self.disk_health.note(state);
    }

    /// The age of the log write in flight, in ticks.
    pub fn write_ticks(&self) -> u64 {
        self.disk_health.write_ticks()
    }

    /// Sets the clock. Call before every other input; see [`Raft::clock_shows`].
    pub fn clock_shows(&mut self, now: Duration) {
        self.raft.clock_shows(now);
        self.unix_clock.note_uptime(now);
        self.turns.now = now;
        self.note_pause(self.raft.dropped_time());
    }

    /// How many ticks have passed.
    pub fn ticks(&self) -> u64 {
        self.ticks
    }

    /// For how long this node has neither led nor heard a leader.
    pub(crate) fn leaderless_time(&self) -> Duration {
        Duration::from_millis(self.leaderless_ticks * self.raft.tick_ms().max(1))
    }

    fn elapsed_ms(&self) -> u64 {
        self.ticks * self.raft.tick_ms().max(1)
    }

    /// Advances one tick.
    pub fn tick(&mut self) {
        self.ticks += 1;
        self.raft.defer_campaign_if_behind();
        self.raft.tick();
        self.leaderless_ticks =
            if self.raft.hears_leader() { 0 } else { self.leaderless_ticks + 1 };

        let awaits_disk = self.raft.awaits_log_read() || self.writes_may_await_snapshot();
        let previous = self.raft.last();
        self.disk_health.tick(&mut self.raft, awaits_disk);
        // The tick may log a no-op, which would make a running script's result look stale.
        self.note_commuted(previous, self.raft.last());

        let late = self.writes.expired(self.ticks).into_iter();
        let late = late.chain(self.reads.expired(self.ticks));
        let ends = late.map(|waiter| (waiter, End::Unknown(UnknownCause::Timeout)));
        self.ended.extend(ends);
        self.redirect_lagging_reads();

        self.establish_lineage();
        self.maybe_raise_version();
        self.tick_resources();
        self.snapshot_policy.tick(self.elapsed_ms());
        self.replace_stalled_snapshot();
        self.tick_unix_clock();
        self.retries.tick(&self.raft, self.applying);
        self.turns.tick();

        self.fail_requests_if_deposed();
        self.expire_evaluations();
        self.release_held();
        self.expire_held();
        self.propose_timed();
    }

    /// See [`Raft::extend_timeout`].
    pub(crate) fn extend_timeout(&mut self) {
        self.raft.extend_timeout();
    }

    /// See [`Raft::limit_time`].
    pub(crate) fn limit_time(&mut self, do_renewals_wait: bool) {
        self.raft.limit_time(do_renewals_wait);
    }

    /// See [`Raft::note_stall`].
    pub(crate) fn note_stall(&mut self, is_stalled: bool) {
        self.raft.note_stall(is_stalled);
    }

    /// Handles a peer's message.
    pub fn step(&mut self, mut envelope: Envelope) {
        if self.take_clock_report(&envelope) || self.take_turn_report(&envelope) {
            return;
        }
        self.resources.take_report(&mut envelope);
        if !self.disk_health.admits(&envelope.message, &self.raft)
            || self.lacks_memory_for(&envelope.message)
        {
            return;
        }
        self.raft.step(envelope);
        self.fail_requests_if_deposed();
    }

    /// Reports that a peer refuses connections; see [`Raft::report_unreachable`].
    pub fn report_unreachable(&mut self, peer: NodeId) {
        self.raft.report_unreachable(peer);
    }

    /// Starts a linearizable read with a timeout in ticks.
    pub fn query(&mut self, query: Bytes, timeout: u64, waiter: W) {
        self.turns.note_active(user_of(&query));
        self.begin_read(query, timeout, waiter);
    }

    /// The number of entries and reads so far. Heartbeats and status requests do not count.
    pub(crate) fn activity(&self) -> u64 {
        self.raft.commit() + self.reads.begun()
    }

    /// Starts a read, and returns its id. If the read is refused, ends `waiter` and returns `None`.
    fn begin_read(&mut self, query: Bytes, timeout: u64, waiter: W) -> Option<ReadId> {
        if self.stopped {
            self.refuse(waiter, End::Unknown(UnknownCause::ShuttingDown));
            return None;
        }

        let id = self.reads.fresh_id();
        let accepted = if self.is_overloaded() || self.is_forking() {
            Err(ReadError::Busy)
        } else {
            self.raft.read(id)
        };
        match accepted {
            Ok(()) => self.reads.add(id, query, self.ticks + timeout, waiter),
            Err(ReadError::Busy) => drop(self.refuse(waiter, End::Busy)),
            Err(ReadError::NotLeader) => drop(self.refuse(waiter, self.not_leader())),
        }
        accepted.is_ok().then_some(id)
    }

    /// Whether requests for data must wait. Logins, status and membership changes do not.
    pub(crate) fn withholds_data(&self) -> bool {
        self.awaits_address || self.awaits_min_version()
    }

    pub(super) fn is_forking(&self) -> bool {
        self.awaits_fork && self.raft.role() == RoleName::Leader
    }

    /// Whether this node leads a restored cluster that has no lineage yet. It logs no command until
    /// then: only the lineage tells two restores of one backup apart.
    pub(super) fn awaits_lineage(&self) -> bool {
        self.is_forking() && self.raft.committed_configuration().configuration.is_founding()
    }

    /// A restored cluster serves nobody without a lineage, so it waits for an absent founder for
    /// one election timeout only.
    fn establish_lineage(&mut self) {
        let is_decided =
            |member: &MemberProgress| member.max_version.is_some() || self.raft.is_silent(member);
        if self.awaits_lineage() && self.raft.member_progress().iter().all(is_decided) {
            self.raft.stop_awaiting_founders();
        }
    }

    /// Whether the node refuses all requests: it stops, or its state has diverged.
    pub(super) fn is_abandoned(&self) -> bool {
        self.stopped
    }

    /// Finds the commands that change users, if the state machine can tell them apart.
    pub(crate) fn user_commands(&self) -> Option<Decoder> {
        self.resources.user_commands()
    }

    /// The numbers of pending writes and reads.
    pub fn waiting(&self) -> (usize, usize) {
        (self.writes.len(), self.reads.len())
    }

    /// Only a leader is ever busy: a client retries a busy node instead of looking for the leader.
    fn is_overloaded(&self) -> bool {
        let (writes, reads) = self.waiting();
        self.raft.role() == RoleName::Leader && writes + reads >= self.max_waiting
    }

    /// Proposes the state machine's timed command if it is due. The next tick retries a refusal.
    fn propose_timed(&mut self) {
        if let Some(command) = self.timed.due(&self.raft)
            && !self.awaits_lineage()
            && !self.evaluations.is_reserved()
            && let Some(id) = self.propose_internal(command.clone())
        {
            self.timed.note_proposed(id, &self.raft);
        }
    }

    fn refuse(&mut self, waiter: W, end: End) -> Option<EntryId> {
        self.ended.push((waiter, end));
        None
    }

    /// The refusal of a node that does not lead.
    pub fn not_leader(&self) -> End {
        End::NotLeader {
            role: self.raft.role(),
            term: self.raft.term(),
            leader: self.raft.leader(),
        }
    }

    /// Transfers leadership; see [`Raft::transfer`].
    pub fn transfer(&mut self, to: Option<NodeId>) -> Option<NodeId> {
        self.raft.transfer(to)
    }

    /// Changes the members; see [`Raft::change`].
    ///
    /// # Errors
    /// [`ChangeError`]; then nothing was changed.
    pub fn change(&mut self, change: &Change, force: bool) -> Result<Changed, ChangeError> {
        self.raft.change(change, force)
    }

    /// Reports that all writes up to this one are persisted.
    pub fn durable(&mut self, write: WriteId) {
        self.raft.durable(write);
        self.disk_health.note_durable();
        self.fail_requests_if_deposed();
        self.release_held();
    }

    /// Records the applied index and the [next timed command](crate::machine::StateMachine::due).
    pub fn applied(&mut self, index: Index, next: Option<(u64, Bytes)>) {
        self.raft.applied(index);
        self.timed.note_applied(next, &self.raft);
        if self.turns.note_applied(index) {
            self.release_held();
        }
        self.propose_timed();
    }

    /// Takes the waiter of a committed, unapplied entry for its early reply. Later retries of the
    /// request get their own entries.
    pub(crate) fn take_waiter(&mut self, id: EntryId) -> Option<W> {
        self.retries.note_early_reply(id.index);
        self.writes.take_if_of(id)
    }

    /// See [`Raft::take_log_read`].
    pub(crate) fn take_log_read(&mut self) -> Option<LogRead> {
        self.raft.take_log_read()
    }

    /// See [`Raft::log_read`].
    pub(crate) fn log_read(&mut self, read: &LogRead, entries: Vec<Entry>) {
        self.raft.log_read(read, entries);
    }

    /// The last index handed to the state machine. No reply comes from a later entry, whereas the
    /// core's applied index trails the replies.
    pub fn applying(&self) -> Index {
        self.applying
    }

    /// Records the time that the state machine has spent on each of these entries. Call before
    /// [`applied`](Self::applied).
    pub(crate) fn note_apply_times(&mut self, times: impl Iterator<Item = (Index, Duration)>) {
        let each = times.inspect(|(index, took)| self.turns.note_apply_time(*index, *took));
        self.snapshot_policy.note_apply_time(each.map(|(_, took)| took).sum());
    }

    /// Records the users at the applied index.
    pub(crate) fn note_users(&mut self, users: Users) {
        if self.turns.set_users(users) {
            self.release_held();
        }
    }

    /// Requeues reads that exceeded a batch's budget. After a stop they end as unknown.
    pub fn give_back(&mut self, reads: ReadyReads<W>) {
        if self.stopped {
            let unknown = End::Unknown(UnknownCause::ShuttingDown);
            let ends = reads.into_waiters().map(|waiter| (waiter, unknown));
            self.ended.extend(ends);
        } else {
            self.reads.give_back(reads)
        }
    }

    /// Ends all pending requests, and later ones at once, because no tick would expire them.
    pub fn abandon(&mut self) {
        self.stopped = true;
        self.turns.clear();
        self.expire_evaluations();
        self.release_held();
        self.expire_held();
        self.release_leader_waiters();

        let all = self.writes.take_all().chain(self.reads.take_all());
        let ends = all.map(|waiter| (waiter, End::Unknown(UnknownCause::ShuttingDown)));
        self.ended.extend(ends);
    }

    /// After a loss of leadership, ends the requests that depend on uncommitted entries.
    fn fail_requests_if_deposed(&mut self) {
        let leads = (self.raft.role() == RoleName::Leader).then(|| self.raft.term());
        if self.led.is_some() && self.led != leads {
            let lost = End::Unknown(UnknownCause::LeadershipLost);
            self.turns.clear();
            let waiters = self.writes.take_uncommitted(self.raft.commit());
            let waiters = waiters.chain(self.reads.take_prepared());
            self.ended.extend(waiters.map(|waiter| (waiter, lost)));
        }
        self.led = leads;
    }
}

#[cfg(test)]
pub(super) mod tests;
