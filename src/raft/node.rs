//! [`Raft`], the entry point of the core: every input, and [`Raft::output`]. The read-only
//! accessors are in `status.rs`.

use std::time::Duration;

use bytes::Bytes;

use super::common::Common;
use super::config::Config;
use super::configuration::change::{Change, Changed};
use super::configuration::update::{MembershipUpdate, Reported};
use super::entry::Entry;
use super::error::{ChangeError, ProposeError, ReadError};
use super::event::ConfigurationEvent;
use super::extension::POLL_TERM;
use super::log::on_disk::LogRead;
use super::message::{Envelope, Message, Sender};
use super::output::{Capacity, Output, PendingWork};
use super::role::Role;
use super::role::follower::Follower;
use super::snapshot::sender::StoredSnapshot;
use super::types::{EntryId, HardState, Index, NodeId, ReadId, Term, WriteId};

/// Messages with a higher term are dropped, so that `term + 1` cannot overflow.
const MAX_TERM: Term = Term::MAX / 2;

/// One Raft node. Inputs are method calls; [`output`](Self::output) returns the resulting work.
///
/// ```
/// use raftkv::raft::{Config, Configuration, HardState, Raft, RoleName, Capacity};
///
/// // The only node of its cluster elects itself as soon as its vote is on disk.
/// let config = Config::new(1, Configuration::of_voters([1]), 7);
/// let mut raft = Raft::new(config, HardState::default(), Vec::new());
/// while raft.role() != RoleName::Leader {
///     raft.tick();
///     if let Some(write) = raft.output(Capacity::EVERYTHING).write {
///         raft.durable(write.id);
///     }
/// }
/// let id = raft.propose("command".into()).unwrap();
/// assert_eq!(raft.commit(), 0, "not committed before it is on disk");
/// let write = raft.output(Capacity::EVERYTHING).write.unwrap();
/// raft.durable(write.id);
/// assert_eq!(raft.commit(), id.index);
/// let entries = raft.output(Capacity::EVERYTHING).entries;
/// assert_eq!(entries.last().map(|entry| entry.id), Some(id));
/// ```
#[derive(Debug)]
pub struct Raft {
    pub(super) common: Common,
    pub(super) role: Role,
}

impl Raft {
    /// Starts a follower from its persisted state.
    ///
    /// # Panics
    /// If the settings are not [valid](Config::validate), or the entries are not a log.
    pub fn new(config: Config, hard_state: HardState, entries: Vec<Entry>) -> Self {
        Self::restore(config, hard_state, None, entries)
    }

    /// Starts a follower from a snapshot and the entries after it. The caller restores the state
    /// machine from the snapshot.
    ///
    /// # Panics
    /// If the settings are not [valid](Config::validate), or the entries do not follow the
    /// snapshot.
    pub fn restore(
        config: Config,
        hard_state: HardState,
        snapshot: Option<StoredSnapshot>,
        entries: Vec<Entry>,
    ) -> Self {
        let raft = Self::restore_abridged(config, hard_state, snapshot, entries);
        assert!(!raft.common.log.is_replaying(), "the log would get a hole");
        raft
    }

    /// As [`restore`](Self::restore), but `entries` need only include each configuration, the first
    /// entry of each term and the last entry. The caller must serve
    /// [`take_log_read`](Self::take_log_read) for the others.
    pub(crate) fn restore_abridged(
        config: Config,
        hard_state: HardState,
        snapshot: Option<StoredSnapshot>,
        entries: Vec<Entry>,
    ) -> Self {
        if let Err(problem) = config.validate() {
            panic!("invalid settings: {problem}");
        }

        let mut common = Common::new(config, hard_state, snapshot, entries);
        let follower = Follower::new(&mut common, None);
        Self { common, role: Role::Follower(follower) }
    }

    /// Admits the data directory; see [`Config::admitted`]. Entries received earlier are
    /// acknowledged when the leader next probes, within one heartbeat interval.
    pub fn admit(&mut self) {
        self.common.config.admitted = true;
    }

    /// Sets the monotonic clock, whose origin is arbitrary. Call this before every other input:
    /// cluster time follows the clock, while ticks only drive timeouts.
    pub fn clock_shows(&mut self, now: Duration) {
        let config = &self.common.config;
        let most = Duration::from_millis(config.tick_ms) * config.election_ticks;
        let has_led = matches!(self.role, Role::Leader(_));
        self.common.time.clock_shows(now, has_led, most);
    }

    /// How much of a pause of this leader the last [`clock_shows`](Self::clock_shows) has left out
    /// of cluster time. A [reported stall](Self::limit_time) is no pause.
    pub(crate) fn dropped_time(&self) -> Duration {
        self.common.time.dropped
    }

    /// Gives the current leader one more tick to be heard, or to hear its quorum. This is always
    /// safe, because no decision depends on time. It only delays a failover.
    pub(crate) fn extend_timeout(&mut self) {
        match &mut self.role {
            Role::Follower(follower) => follower.extend_timeout(&self.common),
            Role::Leader(leader) => leader.extend_timeout(),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
        }
    }

    /// Reports before a tick whether this node is too busy to read messages. That must not make any
    /// member look dead.
    pub(crate) fn note_stall(&mut self, is_stalled: bool) {
        match &mut self.role {
            Role::Follower(follower) if is_stalled => {
                follower.repeat_heartbeat_reply(&mut self.common)
            }
            Role::Leader(leader) if is_stalled => leader.excuse_silence(),
            _ => {}
        }
    }

    /// Reports before a tick whether this node is too busy to answer lease renewals. Such a period
    /// adds at most one election timeout to cluster time.
    pub(crate) fn limit_time(&mut self, do_renewals_wait: bool) {
        self.common.time.note_stall(do_renewals_wait);
    }

    /// Restores the commit index that an earlier run had with this log. Call before other inputs.
    pub(crate) fn restore_commit(&mut self, index: Index) {
        self.common.log.commit_to(index);
    }

    /// Makes the only voter campaign after `ticks`, whatever its election timeout: it has no other
    /// leader to wait for.
    pub(crate) fn campaign_if_alone(&mut self, ticks: u32) {
        if let Role::Follower(follower) = &mut self.role
            && self.common.may_campaign()
            && self.common.other_voters().is_empty()
        {
            follower.campaign_after(ticks);
        }
    }

    /// Lets other voters campaign first while committed entries are unapplied, because this node
    /// could not serve as the leader. Call before a tick.
    pub(crate) fn defer_campaign_if_behind(&mut self) {
        if self.applied_index() < self.commit()
            && let Role::Follower(follower) = &mut self.role
            && !self.common.other_voters().is_empty()
        {
            follower.defer_campaign(&self.common);
        }
    }

    /// Sets the lowest term in which this node campaigns. Nodes on copied data directories must
    /// skip the original cluster's terms, or two different entries could share an index and a term.
    pub(crate) fn set_min_campaign_term(&mut self, term: Term) {
        self.common.min_campaign_term = term;
    }

    /// Records whether a member may still be replaying its log. Transfers prefer other targets.
    pub(crate) fn set_replaying(&mut self, peer: NodeId, is_replaying: bool) {
        let members = self.common.configuration().contacts().map(|member| member.id);
        let replaying = members.filter(|id| {
            if *id == peer { is_replaying } else { self.common.replaying.contains(id) }
        });
        self.common.replaying = replaying.collect();
    }

    /// See [`set_replaying`](Self::set_replaying).
    pub(crate) fn is_replaying(&self, peer: NodeId) -> bool {
        self.common.replaying.contains(&peer)
    }

    /// Advances the logical clock by one tick.
    pub fn tick(&mut self) {
        self.role.tick(&mut self.common);
        self.common.follower_reads.tick();
        self.common.founders.tick();
        self.check();
        self.common.evict_replicated();
    }

    /// Handles a message. Never panics: an invalid one is dropped or causes a [fault](Self::fault).
    pub fn step(&mut self, envelope: Envelope) {
        let Envelope { from, to, to_dir, term, .. } = envelope;
        // Misrouted or corrupt. Dropping is safe: senders must tolerate message loss.
        if to != self.common.id() || from == to || term > MAX_TERM {
            return;
        }
        // Addressed to another data directory of this node, whose votes and entries we do not have.
        if to_dir.is_some_and(|dir| dir != self.common.config.dir) {
            self.common.report_wrong_dir(from);
            return;
        }

        if let Message::PreVoteReply { next_term: POLL_TERM, .. } = envelope.message {
            for deferred in self.common.poll_answered(envelope.sender()) {
                self.receive(deferred);
            }
        } else if let Some(envelope) = self.common.verify_sender(envelope, self.role.name()) {
            self.receive(envelope);
        }
    }

    fn receive(&mut self, envelope: Envelope) {
        let sender = Sender { member: envelope.sender(), names_our_dir: envelope.to_dir.is_some() };
        let Envelope { term, message, .. } = envelope;
        self.role.receive(&mut self.common, sender, term, message);
        self.check();
    }

    /// Reports that a peer's address refuses connections. If that peer is the leader, the election
    /// timeout is cut short. Pre-vote makes a false report harmless (thesis 9.6).
    pub fn report_unreachable(&mut self, peer: NodeId) {
        if let Role::Follower(follower) = &mut self.role {
            follower.report_unreachable(&mut self.common, peer);
        }
    }

    /// Appends a command to the leader's log. It is applied if and only if the returned entry, with
    /// this index *and* term, is committed.
    ///
    /// # Errors
    /// [`ProposeError`] if the command was refused; then it is never applied.
    pub fn propose(&mut self, command: Bytes) -> Result<EntryId, ProposeError> {
        self.propose_at(command, None)
    }

    /// As [`propose`](Self::propose). The entry gets the cluster time `time_ms`, if there is one.
    /// That must have been this leader's time at some moment since its log last grew.
    pub(crate) fn propose_at(
        &mut self,
        command: Bytes,
        time_ms: Option<u64>,
    ) -> Result<EntryId, ProposeError> {
        let time_ms = time_ms.unwrap_or(self.time_ms());
        match &mut self.role {
            Role::Leader(leader) => leader.propose(&mut self.common, command, time_ms),
            _ => Err(ProposeError::NotLeader),
        }
    }

    /// Appends an entry without a command, if this node leads and no transfer is in progress.
    pub(crate) fn propose_no_op(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.propose_no_op(&mut self.common);
        }
    }

    /// Requests a linearizable read (ReadIndex). `id` is returned in [`Output::reads`].
    ///
    /// # Errors
    /// [`ReadError`] if the read was refused; then `id` does not come back.
    pub fn read(&mut self, id: ReadId) -> Result<(), ReadError> {
        match &mut self.role {
            Role::Leader(leader) => leader.read(&self.common, id),
            _ => Err(ReadError::NotLeader),
        }
    }

    /// As [`read`](Self::read), at a follower that hears its leader and is a member.
    pub(crate) fn read_at_follower(&mut self, id: ReadId) -> Result<(), ReadError> {
        if !self.may_ask_leader() {
            return Err(ReadError::NotLeader);
        }
        self.common.add_follower_read(id)
    }

    /// Asks a leader that [withholds commits](Self::withhold_commits) to announce them for a while.
    pub(crate) fn ask_for_commits(&mut self) {
        if self.may_ask_leader() {
            self.common.want_commits();
        }
    }

    fn may_ask_leader(&self) -> bool {
        self.heard_leader().is_some() && !self.is_unknown_to_leader() && !self.is_removed()
    }

    /// Sets whether a leader announces a commit only to followers that have recently asked for a
    /// read index. The others learn of it with the next append or heartbeat.
    pub(crate) fn withhold_commits(&mut self, withholds: bool) {
        if let Role::Leader(leader) = &mut self.role {
            leader.withholds_commits = withholds;
        }
    }

    /// Whether the node hears a leader to which it may not respond. That leader does not keep the
    /// node's log up to date.
    pub(crate) fn is_unknown_to_leader(&self) -> bool {
        self.heard_leader().is_some_and(|leader| !self.common.may_respond(leader))
    }

    fn heard_leader(&self) -> Option<Sender> {
        match &self.role {
            Role::Follower(follower) if follower.hears_leader(&self.common) => follower.leader(),
            _ => None,
        }
    }

    /// Sets whether a leader makes followers wait for a read index.
    pub(crate) fn hold_read_requests(&mut self, holds: bool) {
        if let Role::Leader(leader) = &mut self.role {
            leader.holds_read_requests = holds;
        }
    }

    /// The cluster time at which to answer reads. Never below [`time_ms`](Self::time_ms).
    pub(crate) fn read_time_ms(&self) -> u64 {
        self.common.read_time_ms()
    }

    /// Transfers leadership to `to`, or to the most up-to-date voter (thesis 3.10). Returns the
    /// target; `None` if there is none or this is not the leader. Aborts after an election timeout.
    pub fn transfer(&mut self, to: Option<NodeId>) -> Option<NodeId> {
        match &mut self.role {
            Role::Leader(leader) => leader.transfer(&mut self.common, to),
            _ => None,
        }
    }

    /// Makes the voter `to` campaign although it lacks entries. Even if it loses, its higher term
    /// deposes this leader, so that the others can elect one.
    pub(crate) fn transfer_now(&mut self, to: NodeId) {
        if let Role::Leader(leader) = &mut self.role {
            leader.transfer_now(&mut self.common, to);
        }
    }

    /// Reports that all writes up to and including this one are synced to disk. This releases the
    /// messages that waited for them, and may commit entries or complete an election.
    ///
    /// # Panics
    /// If no such write is in flight.
    pub fn durable(&mut self, write: WriteId) {
        self.common.mark_durable(write);
        self.role.on_durable(&mut self.common);
        self.check();
    }

    /// Reports that the state machine has applied all entries up to `index`.
    ///
    /// # Panics
    /// If `index` goes back, or beyond what [`Output::entries`] gave out.
    pub fn applied(&mut self, index: Index) {
        self.common.log.applied_to(index);
        self.common.evict_replicated();
    }

    /// Proposes a membership change. Watch
    /// [`committed_configuration`](Self::committed_configuration) for its completion. Retries are
    /// idempotent. `force` skips the check that a majority of the new voters is reachable.
    ///
    /// # Errors
    /// [`ChangeError`]; then nothing was appended.
    pub fn change(&mut self, change: &Change, force: bool) -> Result<Changed, ChangeError> {
        let Role::Leader(leader) = &mut self.role else {
            return Err(ChangeError::NotLeader);
        };
        let changed = leader.change(&mut self.common, change, force);
        self.check();
        changed
    }

    /// Makes a leader log the first configuration without waiting for absent founders.
    pub(crate) fn stop_awaiting_founders(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.skip_absent_founders = true;
        }
    }

    /// A dry run of [`change`](Self::change), for callers with slow checks of their own.
    ///
    /// # Errors
    /// [`ChangeError`] if the change would be refused.
    pub fn may_change(&self, change: &Change, force: bool) -> Result<(), ChangeError> {
        match &self.role {
            Role::Leader(leader) => leader.may_change(&self.common, change, force),
            _ => Err(ChangeError::NotLeader),
        }
    }

    /// Reports that a local snapshot is durable, and compacts the log.
    pub fn snapshot_taken(&mut self, snapshot: StoredSnapshot) {
        self.snapshot_taken_within(snapshot, usize::MAX);
    }

    /// As [`snapshot_taken`](Self::snapshot_taken). A leader keeps at most `most` bytes of covered
    /// entries for slow followers, or [`Config::trailing_bytes`] if that is more.
    pub(crate) fn snapshot_taken_within(&mut self, snapshot: StoredSnapshot, most: usize) {
        let (needed, first_needed) = match &self.role {
            Role::Leader(leader) => (
                leader.needed_bytes(&self.common, &snapshot, most),
                leader.first_needed(&self.common).min(),
            ),
            _ => (0, None),
        };

        let last = snapshot.meta.last.index;
        self.common.snapshots.record_stored(snapshot);
        let trailing = self.common.config.trailing_bytes.max(needed);
        self.common.log.compact(last, trailing);

        // Entries that a slow follower still needs remain readable from disk.
        let unneeded = first_needed.map_or(last, |first| last.min(first - 1));
        self.common.log.forget_on_disk(unneeded);
        self.check();
    }

    /// Whether this node leads, and a follower has long stored nothing of the snapshot sent to it.
    pub(crate) fn has_stalled_transfer(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.has_stalled_transfer(&self.common))
    }

    /// Lets applied entries above this many bytes leave memory even if a member lacks them. The
    /// caller must then serve [`take_log_read`](Self::take_log_read).
    pub(crate) fn limit_log_memory(&mut self, bytes: usize) {
        self.common.log.memory_limit = Some(bytes);
    }

    pub(crate) fn needs_log_read(&self) -> bool {
        self.common.log.needs_read()
            || matches!(&self.role, Role::Leader(leader) if leader.needs_log_read(&self.common))
    }

    /// Whether a read of the log on disk is needed or in flight, or a commit may wait for a read of
    /// the snapshot.
    pub(crate) fn awaits_log_read(&self) -> bool {
        self.common.log.needs_read()
            || self.common.log.awaits_disk
            || matches!(&self.role, Role::Leader(leader) if leader.awaits_log_read(&self.common))
    }

    /// Takes a request to read entries. Report its result to [`log_read`](Self::log_read).
    pub(crate) fn take_log_read(&mut self) -> Option<LogRead> {
        let config = &self.common.config;
        if let Some(read) = self.common.log.take_read(config.id, config.max_append_bytes) {
            return Some(read);
        }
        match &mut self.role {
            Role::Leader(leader) => leader.take_log_read(&self.common),
            _ => None,
        }
    }

    /// Whether `read` asks for entries that this node has yet to replay. No snapshot can replace
    /// them, so the caller must stop the node if the read fails.
    pub(crate) fn depends_on(&self, read: &LogRead) -> bool {
        self.common.log.is_current(read) && read.from > self.common.log.start()
    }

    /// Reports the entries that were read. Without any, followers that are behind get a snapshot.
    pub(crate) fn log_read(&mut self, read: &LogRead, mut entries: Vec<Entry>) {
        if !self.common.log.is_current(read) {
            entries.clear();
        } else if entries.is_empty() {
            // The newest snapshot will do if the entries after it may still be readable.
            let newest = self.newest_snapshot().map(|snapshot| snapshot.meta.last.index);
            let lost = newest.filter(|newest| *newest >= read.from);
            self.common.log.forget_on_disk(lost.unwrap_or(Index::MAX));
        }

        if read.to == self.common.id() {
            self.common.log.finish_read(entries);
        } else if let Role::Leader(leader) = &mut self.role {
            leader.log_read(&mut self.common, read.to, entries);
        }
        self.check();
    }

    /// Reports that a chunk for `to` cannot be read, because the snapshot is missing or corrupt.
    pub fn snapshot_gone(&mut self, to: NodeId, gone: &StoredSnapshot) {
        self.common.snapshots.forget(gone);
        if let Role::Leader(leader) = &mut self.role {
            leader.snapshot_gone(to, gone);
        }
    }

    /// Reports a corrupt snapshot. If it was the latest, the core has none until the next is taken.
    pub fn snapshot_lost(&mut self, lost: &StoredSnapshot) {
        self.common.snapshots.forget(lost);
    }

    /// Reports that the first `received` bytes of the snapshot ending at `last` are stored, and
    /// informs the leader, if any. A new leader starts from the beginning.
    pub fn part_stored(&mut self, last: EntryId, received: u64) {
        self.common.snapshots.finish_oldest_chunk();
        if let Role::Follower(follower) = &self.role
            && let Some(leader) = follower.leader()
        {
            let reply = Message::SnapshotReply { last, received };
            self.common.respond(leader, reply);
        }
    }

    /// Reports that a received snapshot is complete, verified and durable. Returns false if it is
    /// not installed, because this node has committed as much or is no longer a follower.
    ///
    /// A snapshot holds only committed state, so it may be installed after the term has changed.
    /// It is acknowledged once the log on disk reaches it, which may take a write without entries.
    pub fn install(&mut self, snapshot: StoredSnapshot) -> bool {
        self.common.snapshots.finish_oldest_chunk();
        let meta = snapshot.meta.clone();
        // A leader's log is append-only, and a candidate has requested votes for its current log.
        // Dropping is safe: a leader resends the snapshot if it is still needed.
        let Role::Follower(follower) = &self.role else {
            return false;
        };
        let leader = follower.leader();

        self.common.snapshots.record_stored(snapshot);
        let index = meta.last.index;
        let is_newer = index > self.common.log.committed();

        // An older snapshot would roll the state machine back.
        if is_newer {
            let fits = self.common.matches_term(meta.last);
            self.common.log.install(&meta, fits);
            let last_ms = self.common.log.last_time_ms();
            self.common.time.follow_entry(last_ms);
            self.common.snapshots.to_install = Some(meta);
        }

        // In either case, the log is committed up to `index`, so it matches the leader's.
        if let Some(leader) = leader {
            self.common.acknowledge(leader, index);
        }
        self.check();
        is_newer
    }

    /// Returns the pending work that fits in `room`. Call it after each input, before releasing the
    /// lock that guards the core, so that no work goes unnoticed.
    pub fn output(&mut self, room: Capacity) -> Output {
        if room.messages {
            if let Role::Leader(leader) = &mut self.role {
                leader.broadcast(&mut self.common);
            }
            self.common.request_read_index(self.heard_leader());
        }

        let membership_update = self.take_membership_update();
        let common = &mut self.common;
        let events = std::mem::take(&mut common.events);
        let configuration_events = std::mem::take(&mut common.configuration_events);
        if let fault @ Some(_) = common.fault {
            return Output { fault, events, configuration_events, ..Output::default() };
        }

        let mut output = Output {
            events,
            membership_update,
            configuration_events,
            reads: std::mem::take(&mut common.reads_decided),
            wants_snapshot: common.snapshots.take_wanted(),
            removed: common.log.take_removed(),
            ..Output::default()
        };

        if room.messages {
            output.messages = common.take_messages();
        }
        if room.write {
            output.write = common.take_write();
        }

        // Store and apply nothing until the term is durable: a snapshot must not contain a term
        // that a crash could make the node forget.
        let is_durable = common.hard_state_durable();
        if room.parts {
            output.to_send = common.snapshots.take_request();
            if is_durable {
                output.to_store = common.snapshots.take_received();
            }
        }
        // The snapshot was durable before the core heard of it, so it waits for nothing.
        if room.install {
            output.install = common.snapshots.to_install.take();
        }
        // Entries can be applied only after the snapshot that precedes them.
        let waits = common.snapshots.to_install.is_some();

        if is_durable && !waits && room.entry_bytes > 0 {
            output.entries = common.log.take_committed(room.entry_bytes);
        }

        output.left = PendingWork {
            write: common.has_write(),
            parts: common.snapshots.has_request() || is_durable && common.snapshots.has_received(),
            install: waits,
            entries: is_durable && common.log.has_committed(),
        };
        output
    }

    /// What has changed about the members since the last call.
    fn take_membership_update(&mut self) -> Option<MembershipUpdate> {
        let common = &mut self.common;
        let configurations = common.log.configurations();
        let version = configurations.version();
        let newest = configurations.newest().index;
        let committed = common.committed_configuration().index;

        let reported = &common.reported;
        let in_force = version != reported.version;
        let is_committed = committed != reported.committed;
        if !in_force && !is_committed && !reported.contacts_changed {
            return None;
        }

        if in_force {
            let logged = configurations.newest().clone();
            let event = if newest >= reported.index {
                ConfigurationEvent::InForce(logged)
            } else {
                ConfigurationEvent::TakenBack(logged)
            };
            common.configuration_events.push(event);
        }
        if is_committed {
            let event = ConfigurationEvent::Committed(committed);
            common.configuration_events.push(event);
        }

        let is_member = common.is_member(common.committed_configuration());
        let was_member = common.reported.was_member;
        let was_removed = common.reported.is_removed;
        common.reported = Reported {
            version,
            index: newest,
            committed,
            was_member: was_member || is_member,
            is_removed: was_member && !is_member,
            contacts_changed: false,
        };
        if common.reported.is_removed && !was_removed {
            let event = ConfigurationEvent::Removed;
            common.configuration_events.push(event);
        }

        Some(MembershipUpdate {
            contacts: self.contacts(),
            committed: self.common.committed_configuration().clone(),
        })
    }

    /// Asserts what must hold between any two inputs.
    fn check(&self) {
        let common = &self.common;
        common.log.check();
        assert!(common.log.last().term <= common.term(), "the log is ahead of the term");

        if let Role::Leader(leader) = &self.role {
            assert_eq!(common.vote(), Some(common.me()), "a leader without a vote");
            let last = common.log.last().index;
            assert!(leader.first() <= last, "a leader without its first entry");

            let configuration = common.configuration();
            for (id, progress) in leader.progress() {
                let contact = configuration.contact(id);
                let is_contact = contact.is_some_and(|member| member.dir == progress.dir);
                let is_known = is_contact || progress.departing.is_some();
                assert!(is_known, "node {id} is tracked but not a member");
                let in_order = progress.matched() < progress.next() && progress.next() <= last + 1;
                assert!(in_order, "node {id} has progress past the log");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Configuration;

    #[test]
    fn every_term_up_to_the_limit_is_adopted_and_no_higher_one() {
        let config = Config::new(1, Configuration::of_voters(1..=3), 7);
        let mut raft = Raft::new(config, HardState::default(), Vec::new());

        for term in [MAX_TERM, MAX_TERM + 1] {
            let message = Message::Outdated;
            raft.step(Envelope { from: 2, from_dir: 2, to: 1, to_dir: None, term, message });
            assert_eq!(raft.term(), MAX_TERM);
        }
    }
}
