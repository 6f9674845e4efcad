//! The [`StateMachine`] trait: implement it to replicate any deterministic state.

mod events;
pub(crate) mod speculation;

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::audit::Record;
use crate::raft::Index;
use crate::users::Users;
use crate::users::pending::Decoder;

pub use events::{Events, Names};

/// Validates a command before it enters the log. It runs on many threads without access to the
/// state. The error is a message for the client.
pub type Gate = Arc<dyn Fn(&[u8]) -> Result<(), String> + Send + Sync>;

/// Decodes a new snapshot, and fails with [`io::ErrorKind::InvalidData`] if its state differs from
/// the one that was written. See [`StateMachine::snapshot_comparison`].
pub type SnapshotComparison = Box<dyn Fn(&mut (dyn io::Read + Send)) -> io::Result<()> + Send>;

/// Gets committed commands in log order, and may return the replies that they will have. See
/// [`StateMachine::early_replies`].
pub type EarlyReplies<R> = Box<dyn FnMut(At, &Bytes) -> Option<R> + Send>;

/// A deterministic state machine that the cluster replicates.
///
/// Every replica applies the same commands at the same indexes, so [`apply`](Self::apply) must
/// depend on nothing but the state, the command and [`At`]: no clock, no random number, no
/// iteration over an unordered map.
///
/// # What to implement
/// Most programs need only the two methods of [`State`](crate::embed::State). This trait requires
/// eleven, and leaves the deduplication of retries to you.
///
/// | purpose | methods |
/// | --- | --- |
/// | writes | [`gate`](Self::gate), [`apply`](Self::apply) |
/// | reads | [`query`](Self::query), [`encode_reply`](Self::encode_reply) |
/// | snapshots | [`snapshot`](Self::snapshot), [`write_snapshot`](Self::write_snapshot), [`restore`](Self::restore) |
/// | status | [`identity`](Self::identity), [`digest`](Self::digest), [`gauges`](Self::gauges) |
/// | watches | [`events`](Self::events), which may return `()` |
///
/// # Optional features
/// All other methods have defaults that leave their feature off. Implement a row as a whole.
///
/// | feature | methods |
/// | --- | --- |
/// | timers, such as expiry | [`due`](Self::due) |
/// | rolling upgrades | [`newest_level`](Self::newest_level), [`level`](Self::level), [`level_of`](Self::level_of), [`raise`](Self::raise) |
/// | refusing stored data that would be misread | [`restore_stored`](Self::restore_stored), [`check_command`](Self::check_command), [`check_snapshot`](Self::check_snapshot) |
/// | checking new snapshots | [`snapshot_trial`](Self::snapshot_trial), [`snapshot_comparison`](Self::snapshot_comparison) |
/// | comparing replicas | [`take_checkpoint`](Self::take_checkpoint) |
/// | commands that the leader computes | [`needs_evaluation`](Self::needs_evaluation), [`evaluate`](Self::evaluate), [`copy`](Self::copy) |
/// | applying without a thread switch | [`QUICK`](Self::QUICK), [`is_slow`](Self::is_slow), [`query_within`](Self::query_within), [`weight`](Self::weight) |
/// | requests in the log and in `inspect` | [`describe`](Self::describe), [`describe_query`](Self::describe_query) |
///
/// The remaining methods serve the key/value store's users, memory quota, wall clock, retries,
/// large scripts and restores. Other machines rarely need them.
pub trait StateMachine: Send + 'static {
    /// The machine's answer to a command or a query, which is sent to the client. Cheap to clone.
    type Reply: Clone + Send + 'static;

    /// A point-in-time copy from which a snapshot is written in the background. Taking it must be
    /// O(1), because it blocks the apply loop.
    type Snapshot: Send + 'static;

    /// The latest events, for clients that watch the machine. `()` for a machine without events.
    type Events: Events<Self::Reply>;

    // Required: writes and reads.

    /// Returns the check that every command must pass before it enters the log.
    fn gate(&self) -> Gate;

    /// Executes a committed command. The node calls this once for each command, in log order, on
    /// every replica.
    ///
    /// Commands of up to 1 KiB share memory. Copy what the state keeps of them: a slice would keep
    /// their neighbours, too.
    fn apply(&mut self, at: At, command: &Bytes) -> Self::Reply;

    /// Answers a query from the current state without changing it. The node calls this only when
    /// the state is known to hold every write that was acknowledged before the query came. The
    /// bytes come from a client unchecked.
    ///
    /// `now_ms` is the current cluster time: never lower than that of a command that was executed.
    fn query(&self, now_ms: u64, query: &Bytes) -> Self::Reply;

    /// Appends a reply to `out`, in the form in which it is sent to the client.
    fn encode_reply(reply: &Self::Reply, out: &mut Vec<u8>);

    // Required: snapshots.

    /// Returns a copy of the current state, made in O(1).
    fn snapshot(&self) -> Self::Snapshot;

    /// Writes the whole state. Equal states give equal bytes. The state is streamed, so writing it
    /// does not take the memory for a second copy.
    ///
    /// Any release that supports this state's [cluster version](Self::level) must be able to
    /// restore it: an older follower may receive these bytes.
    ///
    /// # Errors
    /// Only an error that `out` returns.
    fn write_snapshot(snapshot: &Self::Snapshot, out: &mut dyn io::Write) -> io::Result<()>;

    /// Makes a machine with the settings of this one and the state that
    /// [`write_snapshot`](Self::write_snapshot) wrote. The state must take up all of `input`. The
    /// new machine has the same digest as the one from which the snapshot was taken.
    ///
    /// # Errors
    /// An error that `input` returns, or [`io::ErrorKind::InvalidData`] with a message if the bytes
    /// are not a state of this machine.
    fn restore(&self, input: &mut dyn io::Read) -> io::Result<Self>
    where
        Self: Sized;

    // Required: status and watches.

    /// Names the machine and every setting that affects its results. To prevent divergence, a node
    /// refuses peers and data directories with another identity.
    fn identity(&self) -> String;

    /// A hash over the whole state: equal on all replicas that applied the same entries.
    fn digest(&self) -> u64;

    /// Named counters for the status of a node, such as the number of keys.
    fn gauges(&self) -> Vec<(&'static str, u64)>;

    /// Returns a copy of the latest events, made in O(1): no command is executed while it is made.
    fn events(&self) -> Self::Events;

    // Optional: timers.

    /// The next timed command, such as an expiry, and the cluster time at which the leader proposes
    /// it. Client commands may come first, so it must recheck what is left to do.
    ///
    /// Called after each batch, so it must be fast. If the time has passed, the command follows as
    /// soon as the previous one is applied: split large jobs so that clients need not wait. The
    /// command must pass the [`gate`](Self::gate) and fit the [cluster version](Self::level).
    fn due(&self) -> Option<(u64, Bytes)> {
        None
    }

    // Optional: rolling upgrades.

    /// The highest cluster version that this machine supports.
    ///
    /// A release that adds or changes commands must increase it. A mixed cluster stays at the lower
    /// version until all members support the higher one; the leader then proposes
    /// [`raise`](Self::raise). So the log decides what a command does, whichever release applies
    /// it.
    fn newest_level(&self) -> u32 {
        1
    }

    /// The cluster version: 1 until it is [raised](Self::raise). Snapshots must include it.
    fn level(&self) -> u32 {
        1
    }

    /// The cluster version that a valid command needs, by its form alone. Until then the leader
    /// refuses it from clients. A [`raise`](Self::raise) needs its target version, so that only
    /// leaders can propose it early.
    fn level_of(command: &[u8]) -> u32 {
        let _ = command;
        1
    }

    /// The command that raises the cluster version to the given one, and never lowers it. The gate
    /// must refuse [unsupported](Self::newest_level) versions. `None` for an unversioned machine.
    fn raise(cluster_version: u32) -> Option<Bytes> {
        let _ = cluster_version;
        None
    }

    // Optional: refusing stored data that would be misread.

    /// As [`restore`](Self::restore), for the data directory's snapshot at a start, a recovery or a
    /// backup. `cluster_version` is the highest one in that directory's log. `input` can only
    /// [rewind](io::Seek::rewind).
    ///
    /// # Errors
    /// As [`restore`](Self::restore), and also if a part of the snapshot would be lost.
    fn restore_stored(
        &self,
        input: &mut (impl io::Read + io::Seek),
        cluster_version: u32,
    ) -> io::Result<Self>
    where
        Self: Sized,
    {
        let _ = cluster_version;
        self.restore(input)
    }

    /// Checks a command that has passed the [`gate`](Self::gate), from a client or from the log in
    /// the data directory. `cluster_version` is that of the directory, or [`u32::MAX`] for a
    /// client's command. The leader's entries are not checked, because a refusal would stop the
    /// node.
    ///
    /// # Errors
    /// A message, if a part of the command would be lost.
    fn check_command(command: &[u8], cluster_version: u32) -> Result<(), String> {
        let _ = (command, cluster_version);
        Ok(())
    }

    /// Checks a snapshot from the leader as [`restore_stored`](Self::restore_stored) would, before
    /// the node keeps or acknowledges it. `open` returns the state's bytes.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] stops the node. Any other error restarts the transfer.
    fn check_snapshot<R: io::Read + io::Seek + Send>(
        open: impl FnOnce() -> io::Result<R>,
    ) -> io::Result<()> {
        let _ = open;
        Ok(())
    }

    // Optional: checking new snapshots.

    /// A function that decodes a snapshot as [`restore`](Self::restore) does, and drops the result.
    /// If it fails on a new snapshot, the node discards that and keeps its log. The node skips the
    /// trial if a second state may not fit in memory.
    fn snapshot_trial() -> Option<fn(&mut (dyn io::Read + Send)) -> io::Result<()>> {
        None
    }

    /// A stricter [trial](Self::snapshot_trial), for a state that decoding might change.
    /// If it fails, a running node keeps its log. An offline backup or recovery only warns, because
    /// it may be the last way to save the data.
    fn snapshot_comparison(snapshot: &Self::Snapshot) -> Option<SnapshotComparison> {
        let _ = snapshot;
        None
    }

    // Optional: comparing replicas.

    /// The latest checkpoint, unless it was taken already: the index of a command, and a copy of
    /// the state right after it. All replicas must make checkpoints at the same commands.
    ///
    /// The node asks after each batch. It hashes what [`write_snapshot`](Self::write_snapshot)
    /// writes and compares the result with the other replicas. A replica that differs from a
    /// majority stops.
    fn take_checkpoint(&mut self) -> Option<(Index, Self::Snapshot)> {
        None
    }

    // Optional: commands that the leader computes.

    /// Whether the leader must pass this command to [`evaluate`](Self::evaluate) and log the result
    /// instead. Return true for a command that is not deterministic, or replicas would diverge.
    ///
    /// The node asks only about commands of remote clients that the gate has accepted. Evaluation
    /// runs on a copy of the state, so the machine must also implement [`copy`](Self::copy).
    fn needs_evaluation(command: &[u8]) -> bool {
        let _ = command;
        false
    }

    /// Turns a command that is not deterministic, such as a script, into the one to log.
    ///
    /// Only the leader calls this, on a [copy](Self::copy) that has applied its whole log. If the
    /// result is logged at all, it is applied to exactly that state, at exactly `at`. Other
    /// commands wait meanwhile, for at most 20 seconds, unless they
    /// [commute](Self::commutes_with_evaluation) with it.
    fn evaluate(&self, at: At, command: &Bytes) -> Bytes {
        let _ = at;
        command.clone()
    }

    /// A copy of the machine, made in O(1), to which commands can be applied ahead of their commit.
    /// The leader may keep it for many [evaluations](Self::evaluate).
    fn copy(&self) -> Option<Self>
    where
        Self: Sized,
    {
        None
    }

    /// As [`evaluate`](Self::evaluate), for a result that may be too large for one entry. The node
    /// logs the commands in order, from `at` on, and answers the client with the last one's reply.
    /// Only the last may have a visible effect, because a new leader may lack it.
    fn evaluate_in_parts(&self, at: At, command: &Bytes) -> Vec<Bytes> {
        vec![self.evaluate(at, command)]
    }

    /// Whether this command may be logged during a long [evaluation](Self::evaluate), at
    /// `cluster_version`. The evaluation's result then follows it in the log, with a later
    /// index and time, and must still have the effect for which it was computed.
    fn commutes_with_evaluation(command: &[u8], cluster_version: u32) -> bool {
        let _ = (command, cluster_version);
        false
    }

    // Optional: applying without a thread switch.

    /// Whether each command and each query takes microseconds and never waits for anything. If so,
    /// the thread that has committed a command executes it, without waking the apply thread. That
    /// thread also reads the sockets or writes the log: a slow machine that sets `QUICK` delays
    /// both, and a command of over five seconds may cost the leader its leadership. Lease renewals
    /// wait behind a command that is not declared [slow](Self::is_slow). So that leases survive,
    /// the first five seconds of such a command add at most one election timeout to cluster time.
    const QUICK: bool = false;

    /// Whether a valid command may take long although the machine is [`QUICK`](Self::QUICK). It is
    /// then left to the apply thread.
    fn is_slow(command: &[u8]) -> bool {
        let _ = command;
        false
    }

    /// Like [`query`](Self::query), but returns `None` if the answer would [weigh](Self::weight)
    /// more than `room`. The machine must find that out without gathering much more than `room`:
    /// the thread that asks answers heartbeats, and leaves a query with a large answer to the apply
    /// thread. The default is for a machine whose answers are all small.
    fn query_within(&self, now_ms: u64, query: &Bytes, room: usize) -> Option<Self::Reply> {
        let _ = room;
        Some(self.query(now_ms, query))
    }

    /// The approximate cost of building and sending a reply, in bytes. The node yields to other
    /// work when the weights of a run of queries reach a limit.
    fn weight(reply: &Self::Reply) -> usize {
        let _ = reply;
        0
    }

    /// Called before a [slow](Self::is_slow) command is applied. While that runs, another thread
    /// passes it and the commands after it to the result, which must be quick. Clients get the
    /// returned replies at once. The commands are still applied in order.
    fn early_replies(&self) -> Option<EarlyReplies<Self::Reply>> {
        None
    }

    // Optional: what operators see.

    /// Describes a command briefly for the operator's log. It must not reveal client data.
    fn describe(command: &[u8]) -> String {
        format!("a command of {} bytes", command.len())
    }

    /// As [`describe`](Self::describe), for a query.
    fn describe_query(query: &[u8]) -> String {
        format!("a query of {} bytes", query.len())
    }

    /// Counters of this replica's own work, which the status shows with the gauges. They are not
    /// replicated state, so they may differ between replicas, and restart with a snapshot.
    fn counters(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }

    // Optional: retries that share a log entry.

    /// Identifies a command that the machine executes at most once, however often it is logged. If
    /// a remote client's retry finds the same bytes still unapplied in the log, it gets that
    /// entry's reply instead of an entry of its own.
    fn request_id(command: &[u8]) -> Option<u128> {
        let _ = command;
        None
    }

    // Optional: watches that need more than the latest events.

    /// As [`events`](Self::events), for the rare request that
    /// [needs more](Events::needs_complete). The node drops this copy soon, so it may share state
    /// that commands must copy before they change it.
    fn complete_events(&self) -> Self::Events {
        self.events()
    }

    // Optional: memory, disk space and the wall clock.

    /// What this replica has and needs, read after each batch. With `None`, the node reserves no
    /// disk space and does not limit its buffers by memory.
    fn resources(&self) -> Option<Resources> {
        None
    }

    /// Whether a valid command can enlarge the state. Only other commands may use the disk space
    /// that a node [reserves](Resources::snapshot_bytes).
    fn may_grow(command: &[u8]) -> bool {
        let _ = command;
        true
    }

    /// The command that sets [`Resources::smallest_memory_limit`]. The leader proposes it when the
    /// members' limits call for another value. A machine that returns one must keep its
    /// [cluster version](Self::newest_level) below 256.
    fn limit_memory(bytes: Option<u64>) -> Option<Bytes> {
        let _ = bytes;
        None
    }

    /// Moves the next small part of the state to new memory, and returns false once all of it was
    /// moved. The state must stay the same. The node calls this between commands if the process
    /// takes much more memory than [`Resources::snapshot_bytes`] accounts for.
    fn defragment(&mut self) -> bool {
        false
    }

    /// Frees the bulk of the state before [`restore`](Self::restore) reads the leader's snapshot,
    /// if both might not fit into the [memory limit](Resources::memory_limit). The node applies no
    /// further command to this machine.
    fn discard(&mut self) {}

    /// The command that sets [`Resources::unix_offset_ms`]. It must not lower that offset unless
    /// `may_go_back`. The leader proposes it at the start of its term, and when the offset no
    /// longer matches the wall clocks of a majority. Only nodes with front ends propose the first.
    fn set_unix_clock(offset_ms: i64, may_go_back: bool) -> Option<Bytes> {
        let _ = (offset_ms, may_go_back);
        None
    }

    // Optional: new histories after a restore.

    /// The command that starts a new history after a restore or a recovery, which kept the old
    /// cluster's log up to the index `after`. `None` once such a command has been applied after
    /// that index, and for a machine that needs none.
    ///
    /// The old cluster may have used the later indexes, too, so clients may hold ids that were
    /// derived from them. The leader proposes this command before it serves any client. `unix_ms`
    /// is its wall clock, which differs even if one backup is restored twice.
    fn fork(&self, after: Index, unix_ms: u64) -> Option<Bytes> {
        let _ = (after, unix_ms);
        None
    }

    /// What the machine adds to log indexes in its replies since a [`fork`](Self::fork). The node
    /// adds it to the indexes in its status, so that clients can compare the two.
    fn index_offset(&self) -> u64 {
        0
    }

    /// The [index offset](Self::index_offset) in a copy of the state, and the part of it that
    /// imports have added. A wrapper should forward this.
    fn offsets_in(_snapshot: &Self::Snapshot) -> Option<(u64, u64)> {
        None
    }

    // Optional: users.

    /// The user table, read after each batch. If it is not empty, commands, queries and watches may
    /// start with a [principal header](crate::users::Principal), which the machine must authorize.
    fn users(&self) -> Users {
        Users::default()
    }

    /// The users that this state would have after these commands, each with its log index. A node
    /// that restarts without a quorum applies nothing, and serves diagnostics to these users.
    fn users_after(&self, commands: &mut dyn Iterator<Item = (Index, &Bytes)>) -> Users {
        let _ = commands;
        self.users()
    }

    /// A query that needs no permissions, and from whose reply [`revision_in`](Self::revision_in)
    /// reads how far the state is. With it a node confirms that its users are current before it
    /// grants access. A machine that can have [users](Self::users) should provide it: with `None`,
    /// a node trusts the users that it has.
    fn revision_query() -> Option<Bytes> {
        None
    }

    /// The revision in an encoded reply to [`revision_query`](Self::revision_query): the log index
    /// of the last applied command plus the [offset](Self::index_offset).
    fn revision_in(reply: &[u8]) -> Option<u64> {
        let _ = reply;
        None
    }

    /// The audit records of the command that was just applied. A wrapper should forward this.
    fn take_audit_records(&mut self) -> Vec<Record> {
        Vec::new()
    }

    /// Large data that the command which was just applied has removed from the state. The node
    /// drops it on another thread, so that later commands need not wait. A wrapper should forward
    /// this.
    fn take_garbage(&mut self) -> Option<Box<dyn Send>> {
        None
    }

    // Optional: wrappers around another machine.

    /// The machine that this one wraps. If that is the store, a node treats both alike.
    #[cfg(any(test, feature = "unstable"))]
    fn wrapped(&self) -> &dyn std::any::Any
    where
        Self: Sized,
    {
        self
    }

    /// The part of a snapshot that belongs to the [wrapped](Self::wrapped) machine.
    #[cfg(any(test, feature = "unstable"))]
    fn wrapped_snapshot(snapshot: &Self::Snapshot) -> &dyn std::any::Any {
        snapshot
    }
}

/// How the refusal of a write for lack of memory begins, whether the node or the store refuses it.
pub(crate) const OVER_QUOTA: &str = "memory quota exceeded";
/// How the refusal of a user who is far beyond its share begins.
pub(crate) const OVER_SHARE: &str = "share exceeded";

/// What a replica has and needs; see [`StateMachine::resources`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Resources {
    /// The memory that this replica's process may use, in bytes. The node sizes its buffers by it.
    pub memory_limit: Option<u64>,
    /// An upper bound on the size of a snapshot of this state, for which the node keeps disk space
    /// free.
    pub snapshot_bytes: u64,
    /// Whether the cluster version allows [`StateMachine::limit_memory`]. From then on followers
    /// report their memory and disk space to the leader.
    pub is_shared: bool,
    /// The smallest member's memory limit, as the state has it.
    pub smallest_memory_limit: Option<u64>,
    /// Unix time minus cluster time, as the state has it; see [`StateMachine::set_unix_clock`].
    pub unix_offset_ms: Option<i64>,
    /// Whether a follower may answer the queries of clients that accept it. A query must not depend
    /// on the replica that answers it.
    pub allows_follower_reads: bool,
    /// Memory that the state keeps only until a later write. Refusing that write for lack of memory
    /// would keep the memory in use permanently.
    pub(crate) releasable_bytes: u64,
    /// A command that frees state which is only kept while there is room. The leader proposes it
    /// when a quorum lacks disk space or memory.
    pub(crate) release: Option<&'static [u8]>,
    /// `None` unless the state machine is the store, at a cluster version that counts outages.
    pub(crate) outage_commands: Option<OutageCommands>,
    /// By how much the last [end of an outage](ClockBounds::ends_outage) has shortened TTLs.
    pub(crate) last_outage_ms: u64,
    /// Finds the commands that change users, so that a login need not wait for the others. `None`
    /// if logins must wait for all commands.
    pub(crate) user_commands: Option<Decoder>,
    /// Whether every member sends and understands the reports for the users' turns, and asks for
    /// the commits that it listens for.
    pub(crate) has_version_11_messages: bool,
    /// The cluster version below which no client is served; 0 unless the state machine is the
    /// store.
    pub(crate) min_cluster_version: u32,
    /// `None` unless the state machine is the store.
    pub(crate) caches: Option<Caches>,
    /// `None` unless the state machine is the store.
    pub(crate) speculation: Option<speculation::Factory>,
}

/// This much of an outage is ignored, so that neither an election nor the skew between two leaders'
/// clocks expires a key early. Changing it needs a new cluster version.
pub(crate) const OUTAGE_MARGIN_MS: u64 = 1000;

/// The ceiling after [`OutageCommands::ignore`]. No offset is above it, so no outage counts.
pub(crate) const INFINITE_CEILING: i64 = i64::MAX;

/// What a leader knows about Unix time minus cluster time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockBounds {
    /// The lower bound; see [`StateMachine::set_unix_clock`].
    pub offset_ms: i64,
    /// The upper bound, from which the next outage counts.
    pub ceiling_ms: i64,
    pub may_go_back: bool,
    /// Whether the offset's rise above the last ceiling shortens TTLs.
    pub ends_outage: bool,
}

/// The commands by which a leader tells the state machine how long the cluster had none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutageCommands {
    /// The first cluster version that counts outages.
    pub since: u32,
    /// Whether [`set`](Self::set) records the ceiling. Otherwise outages count from the offset.
    pub has_ceiling: bool,
    /// Replaces [`StateMachine::set_unix_clock`].
    pub set: fn(ClockBounds) -> Bytes,
    /// Makes the ceiling infinite until the next offset.
    pub ignore: fn() -> Bytes,
}

impl PartialEq for OutageCommands {
    fn eq(&self, other: &Self) -> bool {
        // The functions follow from these.
        (self.since, self.has_ceiling) == (other.since, other.has_ceiling)
    }
}

impl Eq for OutageCommands {}

/// The data that a state machine can evict when a member is short of memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Caches {
    /// The usage above which caches evict, if a shortage has set one.
    pub threshold: Option<u64>,
    /// The limit on the usage, while there is a threshold. It can be the lower of the two.
    pub quota: Option<u64>,
    /// Whether the usage is still well above the threshold.
    pub is_evicting: bool,
    /// Whether a lower threshold would evict anything.
    pub can_shrink: bool,
    /// The command that raises the threshold by a step.
    pub raise: &'static [u8],
    /// The command that lowers the threshold by a step.
    pub lower: &'static [u8],
}

/// The index of a command in the log, and the cluster time at which it was proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct At {
    /// The index of the log entry that holds the command.
    pub index: Index,
    /// The cluster time that the leader wrote into the entry, in milliseconds. Never lower than
    /// that of an earlier entry.
    ///
    /// Cluster time gains less than 1 ms on real time between two commands. So a TTL of `n` ms has
    /// passed only when `time_ms` is more than `n` higher.
    pub time_ms: u64,
}
