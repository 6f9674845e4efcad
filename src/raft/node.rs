//! [`Raft`], the entry point of the core: every input, and [`Raft::output`]. The read-only
//! accessors are in `status.rs`.

use std::time::Duration;

use bytes::Bytes;

use super::common::Common;
use super::config::Config;
use super::configuration::change::{Change, Changed};
use super::configuration::update::{News, Told};
use super::entry::Entry;
use super::error::{ChangeError, ProposeError, ReadError};
use super::event::ConfigurationEvent;
use super::message::{Envelope, Message, Sender};
use super::output::{Left, Output, Room};
use super::role::Role;
use super::role::follower::Follower;
use super::snapshot::sender::StoredSnapshot;
use super::types::{EntryId, HardState, Index, MemberId, NodeId, ReadId, Term, WriteId};

/// A message of a term beyond this is dropped, so that `term + 1` cannot overflow. No cluster lives
/// to see so many elections.
const MAX_TERM: Term = Term::MAX / 2;

/// The consensus core of one node. Inputs are method calls; [`output`](Self::output) hands out the
/// work that they lead to.
///
/// ```
/// use raftkv::raft::{Config, Configuration, HardState, Raft, RoleName, Room};
///
/// // The only node of its cluster elects itself as soon as its vote is on disk.
/// let config = Config::new(1, Configuration::of_voters([1]), 7);
/// let mut raft = Raft::new(config, HardState::default(), Vec::new());
/// while raft.role() != RoleName::Leader {
///     raft.tick();
///     if let Some(write) = raft.output(Room::EVERYTHING).write {
///         raft.durable(write.id);
///     }
/// }
/// let id = raft.propose("command".into()).unwrap();
/// assert_eq!(raft.commit(), 0, "not committed before it is on disk");
/// let write = raft.output(Room::EVERYTHING).write.unwrap();
/// raft.durable(write.id);
/// assert_eq!(raft.commit(), id.index);
/// let entries = raft.output(Room::EVERYTHING).entries;
/// assert_eq!(entries.last().map(|entry| entry.id), Some(id));
/// ```
#[derive(Debug)]
pub struct Raft {
    /// The state that the node has in every role.
    pub(super) common: Common,
    /// The state that it has in its present role.
    pub(super) role: Role,
}

impl Raft {
    /// A node as it comes up: a follower with what was found on its disk.
    ///
    /// # Panics
    /// If the settings are not [valid](Config::validate), or the entries are not a log.
    pub fn new(config: Config, hard_state: HardState, entries: Vec<Entry>) -> Self {
        Self::restore(config, hard_state, None, entries)
    }

    /// A node as it comes up with a snapshot, from which the state machine has been restored, and
    /// the entries that follow it.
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
        if let Err(sentence) = config.validate() {
            panic!("invalid settings: {sentence}");
        }
        let mut common = Common::new(config, hard_state, snapshot, entries);
        let follower = Follower::new(&mut common, None);
        Self {
            common,
            role: Role::Follower(follower),
        }
    }

    /// From now on the node votes, stands for election and acknowledges; see [`Config::admitted`].
    /// Entries that it took in before are acknowledged when the leader asks again, with its next
    /// heartbeat at the latest.
    pub fn admit(&mut self) {
        self.common.config.admitted = true;
    }

    /// The node's own clock, which never goes back, shows `now`. What it shows first does not
    /// matter. To be called before every other input, because leaders count cluster time by it
    /// (`cluster_time.rs`): ticks only decide when something is overdue.
    pub fn clock_shows(&mut self, now: Duration) {
        let config = &self.common.config;
        let most = Duration::from_millis(config.tick_ms) * config.election_ticks;
        let has_led = matches!(self.role, Role::Leader(_));
        self.common.time.clock_shows(now, has_led, most);
    }

    /// One tick of time has passed.
    pub fn tick(&mut self) {
        self.role.tick(&mut self.common);
        self.check();
        self.common.let_go_of_matched();
    }

    /// A message has arrived. Whatever it holds, it does not panic: what no correct node sends is
    /// dropped, or recorded as a [`fault`](Self::fault).
    pub fn step(&mut self, envelope: Envelope) {
        let Envelope {
            from,
            from_folder,
            to,
            to_folder,
            term,
            message,
        } = envelope;
        // A message for another node, or a message of an incredible term, which is damaged. To drop
        // them is to lose a message, which every sender has to expect.
        if to != self.common.id() || from == to || term > MAX_TERM {
            return;
        }
        // Meant for a folder that this node had once, or has on another machine. What that one was
        // asked for this one must not answer: it knows nothing of its votes and entries.
        if to_folder.is_some_and(|folder| folder != self.common.config.folder) {
            self.common.wrong_folder(from);
            return;
        }
        let sender = Sender {
            member: MemberId {
                id: from,
                folder: from_folder,
            },
            names_us: to_folder.is_some(),
        };
        self.role.receive(&mut self.common, sender, term, message);
        self.check();
    }

    /// Nobody listens at a peer's address, so its process has most likely ended. If it led, this
    /// node does not wait for the election timeout to find that out. If the report is wrong, the
    /// others hear the leader, and refuse: nobody is disturbed (thesis 9.6).
    pub fn absent(&mut self, peer: NodeId) {
        if let Role::Follower(follower) = &mut self.role {
            follower.absent(&mut self.common, peer);
        }
    }

    /// Appends a command to the leader's log and returns the id of its entry. The command is
    /// executed if and only if this very entry, of this index *and* term, is committed.
    ///
    /// # Errors
    /// [`ProposeError`] if the command was refused; then it is never executed.
    pub fn propose(&mut self, command: Bytes) -> Result<EntryId, ProposeError> {
        match &mut self.role {
            Role::Leader(leader) => leader.propose(&mut self.common, command),
            _ => Err(ProposeError::NotLeader),
        }
    }

    /// Asks for a linearizable read. `id` comes back with [`Output::reads`].
    ///
    /// # Errors
    /// [`ReadError`] if the read was refused; then `id` does not come back.
    pub fn read(&mut self, id: ReadId) -> Result<(), ReadError> {
        match &mut self.role {
            Role::Leader(leader) => leader.read(&self.common, id),
            _ => Err(ReadError::NotLeader),
        }
    }

    /// Transfers leadership to `to`, or to the voter that is furthest along (thesis 3.10). Returns
    /// that voter, or `None` if this node does not lead or there is no such voter. The transfer is
    /// given up if it has not happened within an election timeout.
    pub fn transfer(&mut self, to: Option<NodeId>) -> Option<NodeId> {
        match &mut self.role {
            Role::Leader(leader) => leader.transfer(&mut self.common, to),
            _ => None,
        }
    }

    /// All writes up to and including this one are on disk.
    ///
    /// # Panics
    /// If no such write is under way.
    pub fn durable(&mut self, write: WriteId) {
        self.common.durable(write);
        self.role.disk_returned(&mut self.common);
        self.check();
    }

    /// The state machine has executed all entries up to `index`.
    ///
    /// # Panics
    /// If `index` goes back, or beyond what [`Output::entries`] gave out.
    pub fn applied(&mut self, index: Index) {
        self.common.log.applied_to(index);
        self.common.let_go_of_matched();
    }

    /// Changes the members. When this returns, the change is in the leader's log only; whether it
    /// is done shows in [`committed_configuration`](Self::committed_configuration). It may be
    /// repeated: a change that is made already is not made again.
    ///
    /// With `force` it is made even if the voters after it do not answer.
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
            leader.settles_now = true;
        }
    }

    /// Whether [`change`](Self::change) would be made now. For who has to find out something else
    /// first that takes time.
    ///
    /// # Errors
    /// [`ChangeError`] if it would not.
    pub fn may_change(&self, change: &Change, force: bool) -> Result<(), ChangeError> {
        match &self.role {
            Role::Leader(leader) => leader.may_change(&self.common, change, force),
            _ => Err(ChangeError::NotLeader),
        }
    }

    /// A snapshot of this node's own state has become durable: the log drops the entries that it
    /// covers, and hands them out to be freed.
    pub fn snapshot_taken(&mut self, snapshot: StoredSnapshot) {
        let last = snapshot.meta.last.index;
        self.common.snapshots.stored(snapshot);
        let up_to = match &self.role {
            // A follower that is being sent an older snapshot needs the entries after that one.
            Role::Leader(leader) => last.min(leader.may_compact_to()),
            _ => last,
        };
        let trailing = self.common.config.trailing_bytes;
        self.common.log.compact(up_to, trailing);
        self.check();
    }

    /// A part that was requested for `to` cannot be read: this snapshot is gone, or is damaged and
    /// must not be used.
    pub fn snapshot_gone(&mut self, to: NodeId, gone: &StoredSnapshot) {
        self.common.snapshots.forget(gone);
        if let Role::Leader(leader) = &mut self.role {
            leader.snapshot_gone(to, gone);
        }
    }

    /// The file of this snapshot was found damaged, and is out of use. If it was the newest one,
    /// the core knows of none until the next one is taken.
    pub fn snapshot_lost(&mut self, lost: &StoredSnapshot) {
        self.common.snapshots.forget(lost);
    }

    /// The file of the snapshot up to `last` has been stored up to the offset `received`,
    /// exclusive. The leader is told. A node that does not follow a leader any more tells nobody:
    /// the next leader starts from the beginning.
    pub fn part_stored(&mut self, last: EntryId, received: u64) {
        self.common.snapshots.reported();
        if let Role::Follower(follower) = &self.role
            && let Some(leader) = follower.leader()
        {
            let reply = Message::SnapshotReply { last, received };
            self.common.answer(leader, reply);
        }
    }

    /// A snapshot from the leader is whole, verified and durable. Returns whether it takes the
    /// place of this node's state: it does not if this node has committed as much meanwhile, or is
    /// no follower any more.
    ///
    /// A snapshot stands for committed entries, whichever leader sent it, so it may be installed in
    /// a later term than the one in which it came.
    pub fn install(&mut self, snapshot: StoredSnapshot) -> bool {
        self.common.snapshots.reported();
        let meta = snapshot.meta.clone();
        // Only a follower installs a snapshot: a leader's log only grows, and a candidate has asked
        // for votes for the log that it has. To drop the snapshot is safe: a leader sends one again
        // if this node still needs it.
        let Role::Follower(follower) = &self.role else {
            return false;
        };
        let leader = follower.leader();
        self.common.snapshots.stored(snapshot);
        let index = meta.last.index;
        let news = index > self.common.log.committed();
        // A node that has committed as much has executed as much, or will: a snapshot would take
        // its state machine back.
        if news {
            let fits = self.common.fits(meta.last);
            self.common.log.install(&meta, fits);
            let last_ms = self.common.log.last_time_ms();
            self.common.time.follow_entry(last_ms);
            self.common.snapshots.to_install = Some(meta);
        }
        // The acknowledgement is true in either case: the log up to `index` is covered by a durable
        // snapshot, or committed.
        if let Some(leader) = leader {
            self.common.acknowledge(leader, index);
        }
        self.check();
        news
    }

    /// Hands out the work that has come up since the last call, as far as the caller has `room` for
    /// it. To be called after each input, before the lock that guards this value is released: then
    /// there is never work of which no thread knows.
    pub fn output(&mut self, room: Room) -> Output {
        if room.messages
            && let Role::Leader(leader) = &mut self.role
        {
            leader.broadcast(&mut self.common);
        }
        let news = self.take_news();
        let common = &mut self.common;
        let events = std::mem::take(&mut common.events);
        let configuration_events = std::mem::take(&mut common.configuration_events);
        if let fault @ Some(_) = common.fault {
            return Output {
                fault,
                events,
                configuration_events,
                ..Output::default()
            };
        }
        let mut output = Output {
            events,
            news,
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
        // While the term is not durable, nothing of the term is stored or executed: neither a file
        // nor a state may name a term that the node has forgotten after a crash.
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
        // Entries follow the snapshot: without its state they cannot be executed.
        let waits = common.snapshots.to_install.is_some();
        if is_durable && !waits && room.entry_bytes > 0 {
            output.entries = common.log.take_committed(room.entry_bytes);
        }
        output.left = Left {
            write: common.has_write(),
            parts: common.snapshots.has_request() || is_durable && common.snapshots.has_received(),
            install: waits,
            entries: is_durable && common.log.has_committed(),
        };
        output
    }

    /// What has changed about the members since the last call.
    fn take_news(&mut self) -> Option<News> {
        let common = &mut self.common;
        let configurations = common.log.configurations();
        let (version, newest) = (configurations.version(), configurations.newest().index);
        let committed = common.committed_configuration().index;
        let told = &common.told;
        let in_force = version != told.version;
        let is_committed = committed != told.committed;
        if !in_force && !is_committed && !told.contacts_changed {
            return None;
        }
        if in_force {
            let logged = configurations.newest().clone();
            let event = match newest >= told.index {
                true => ConfigurationEvent::InForce(logged),
                false => ConfigurationEvent::TakenBack(logged),
            };
            common.configuration_events.push(event);
        }
        if is_committed {
            let event = ConfigurationEvent::Committed(committed);
            common.configuration_events.push(event);
        }
        let is_member = common.is_member(common.committed_configuration());
        let (was_member, was_removed) = (common.told.was_member, common.told.is_removed);
        common.told = Told {
            version,
            index: newest,
            committed,
            was_member: was_member || is_member,
            is_removed: was_member && !is_member,
            contacts_changed: false,
        };
        if common.told.is_removed && !was_removed {
            let event = ConfigurationEvent::Removed;
            common.configuration_events.push(event);
        }
        Some(News {
            contacts: self.contacts(),
            committed: self.common.committed_configuration().clone(),
        })
    }

    /// Asserts what must hold between any two inputs.
    fn check(&self) {
        let common = &self.common;
        common.log.check();
        assert!(
            common.log.last().term <= common.term(),
            "the log is ahead of the term"
        );
        if let Role::Leader(leader) = &self.role {
            assert_eq!(common.vote(), Some(common.me()), "a leader without a vote");
            let last = common.log.last().index;
            assert!(leader.first() <= last, "a leader without its first entry");
            let configuration = common.configuration();
            for (id, progress) in leader.progress() {
                let contact = configuration.contact(id);
                let is_contact = contact.is_some_and(|member| member.folder == progress.folder);
                let is_known = is_contact || progress.departing.is_some();
                assert!(is_known, "node {id} is followed and no member");
                let in_order = progress.matched() < progress.next() && progress.next() <= last + 1;
                assert!(in_order, "node {id} is followed past the log");
            }
        }
    }
}
