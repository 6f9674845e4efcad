//! The interface between the replicated log and a state machine: a program that implements it can
//! replicate any deterministic machine.

mod events;

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::raft::Index;
use crate::users::Users;

pub use events::{Events, Names};

/// Tells whether a command may enter the log. Many threads call it, and it has no access to the
/// state, so it judges only the form of the command and not what the command would do.
///
/// The error is a sentence for the person who sent the command.
pub type Gate = Arc<dyn Fn(&[u8]) -> Result<(), String> + Send + Sync>;

/// A deterministic state machine that the cluster replicates.
///
/// Every replica applies the same commands at the same indexes, so [`apply`](Self::apply) must
/// depend on nothing but the state, the command and [`At`]: no clock, no random number, no
/// iteration over an unordered map.
pub trait StateMachine: Send + 'static {
    /// The machine's answer to a command or a query, which is sent to the client. Cheap to clone.
    type Reply: Clone + Send + 'static;

    /// A copy of the state at one moment. A snapshot is written from it while the machine goes on.
    /// A copy must be made in O(1), however large the state is: no command is executed while it is
    /// made.
    type Snapshot: Send + 'static;

    /// The latest events, for clients that watch the machine. `()` for a machine without events.
    type Events: Events<Self::Reply>;

    /// Whether each command and each query takes microseconds and never waits for anything. If so,
    /// the thread that has committed a command executes it, without waking the apply thread. That
    /// thread also answers heartbeats or writes the log: a slow machine that sets `QUICK` delays
    /// both, and may cost the leader its leadership.
    const QUICK: bool = false;

    /// The newest level whose commands this machine can execute.
    ///
    /// A version that brings new commands, or executes old ones in another way, has a higher level
    /// than the version before it. While nodes of both versions are members, the cluster stays at
    /// the lower level. Once all members have said that they can, the leader enters the command of
    /// [`raise`](Self::raise) into the log. So it is the log that decides what each command does,
    /// and all replicas execute it in the same way, whatever version each of them runs.
    fn newest_level(&self) -> u32 {
        1
    }

    /// The level in force in this state: 1 at first, and then what the last command of
    /// [`raise`](Self::raise) has brought. It is part of the state, so it stands in snapshots.
    fn level(&self) -> u32 {
        1
    }

    /// The lowest level at which all replicas can execute a command that the gate has admitted.
    /// Above the level in force, a leader takes it from no client. It depends on the form of the
    /// command alone. That of [`raise`](Self::raise) has the level that it brings, so that only
    /// leaders can enter it early.
    fn level_of(command: &[u8]) -> u32 {
        let _ = command;
        1
    }

    /// The command that puts a level in force. Where the level is in force already, or a higher
    /// one, it changes nothing. The gate refuses one above the [newest](Self::newest_level) that
    /// it can execute. `None` for a machine that never changes.
    fn raise(level: u32) -> Option<Bytes> {
        let _ = level;
        None
    }

    /// The name of the kind of machine, and each setting that its results depend on. Replicas that
    /// differ in these would diverge. So two nodes with different identities refuse to talk to each
    /// other, and a node does not start with a machine whose identity differs from the one that its
    /// data folder was made with.
    fn identity(&self) -> String;

    /// Returns the check that every command must pass before it enters the log.
    fn gate(&self) -> Gate;

    /// What a command does, in a few words for the log of operators. It must not tell what only
    /// clients may know.
    fn describe(command: &[u8]) -> String {
        format!("a command of {} bytes", command.len())
    }

    /// As [`describe`](Self::describe), for a query.
    fn describe_query(query: &[u8]) -> String {
        format!("a query of {} bytes", query.len())
    }

    /// Executes a committed command. The node calls this once for each command, in log order, on
    /// every replica.
    ///
    /// Commands of up to 1 KiB share memory. Copy what the state keeps of them: a slice would keep
    /// their neighbours, too.
    fn apply(&mut self, at: At, command: &Bytes) -> Self::Reply;

    /// The cluster time from which on the machine has something to do by itself, such as to remove
    /// what has expired, and the command that does it. The leader proposes the command when that
    /// time has come. Each command of clients may come before it, so this command does only what
    /// is still to be done by then.
    ///
    /// The node asks after each batch of commands, so the answer must not take long. If the time is
    /// past already, the next command follows as soon as the last one was executed: a machine that
    /// has much to do divides it into many commands, so that those of clients need not wait. The
    /// command must pass the [`gate`](Self::gate), and need no higher [level](Self::level) than the
    /// one in force.
    fn due(&self) -> Option<(u64, Bytes)> {
        None
    }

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

    /// The latest checkpoint, unless it was taken already: the index of a command, and a copy of
    /// the state right after it. All replicas must make checkpoints at the same commands.
    ///
    /// The node asks after each batch. It hashes what [`write_snapshot`](Self::write_snapshot)
    /// writes and compares the result with the other replicas. A replica that differs from a
    /// majority stops.
    fn take_checkpoint(&mut self) -> Option<(Index, Self::Snapshot)> {
        None
    }

    /// Answers a query from the present state without changing it. The node calls this only when
    /// the state is known to hold every write that was acknowledged before the query came. The
    /// bytes come from a client unchecked.
    ///
    /// `now_ms` is the present cluster time: never lower than that of a command that was executed.
    fn query(&self, now_ms: u64, query: &Bytes) -> Self::Reply;

    /// Like [`query`](Self::query), but returns `None` if the answer would [weigh](Self::weight)
    /// more than `room`. The machine must find that out without gathering much more than `room`:
    /// the thread that asks answers heartbeats, and leaves a query with a large answer to the apply
    /// thread. The default is for a machine whose answers are all small.
    fn query_within(&self, now_ms: u64, query: &Bytes, room: usize) -> Option<Self::Reply> {
        let _ = room;
        Some(self.query(now_ms, query))
    }

    /// About how much work it is to gather, to encode and to send a reply, in bytes. The node
    /// answers waiting queries one after the other, and lets other work come in between when the
    /// sum of their weights has reached a limit.
    fn weight(reply: &Self::Reply) -> usize {
        let _ = reply;
        0
    }

    /// Appends a reply to `out`, in the form in which it is sent to the client.
    fn encode_reply(reply: &Self::Reply, out: &mut Vec<u8>);

    /// Returns a copy of the present state, made in O(1).
    fn snapshot(&self) -> Self::Snapshot;

    /// The users of the cluster, if the machine has any in its state. Then its commands, its
    /// queries and the questions to its [events](Self::events) may begin with a
    /// [signature](crate::users::By), by which it judges them. A node asks after each batch.
    fn users(&self) -> Users {
        Users::default()
    }

    /// The users that this state would have after these commands, each with its log index. A node
    /// that restarts without a quorum applies nothing, and serves diagnostics to these users.
    fn users_after(&self, commands: &mut dyn Iterator<Item = (Index, &Bytes)>) -> Users {
        let _ = commands;
        self.users()
    }

    /// A query that needs no rights, and from whose reply [`revision_in`](Self::revision_in) reads
    /// how far the state is. With it a node confirms that its users are current before it grants
    /// access. A machine that can have [users](Self::users) should provide it: with `None`, a node
    /// trusts the users that it has.
    fn revision_query() -> Option<Bytes> {
        None
    }

    /// The revision in an encoded reply to [`revision_query`](Self::revision_query): the log index
    /// of the last applied command plus the [offset](Self::index_offset).
    fn revision_in(reply: &[u8]) -> Option<u64> {
        let _ = reply;
        None
    }

    /// Returns a copy of the latest events, made in O(1): no command is executed while it is made.
    fn events(&self) -> Self::Events;

    /// Writes the whole state. Equal states give equal bytes. The state is streamed, so writing it
    /// does not take the memory for a second copy.
    ///
    /// A version that can execute no more than the [level](Self::level) of this state must be able
    /// to restore it: a follower that runs that version may be sent these bytes.
    ///
    /// # Errors
    /// Only an error that `out` returns.
    fn write_snapshot(snapshot: &Self::Snapshot, out: &mut dyn io::Write) -> io::Result<()>;

    /// Makes a machine with the settings of this one and the state that
    /// [`write_snapshot`](Self::write_snapshot) wrote. The state must take up all of `input`. The
    /// new machine has the same digest as the one from which the snapshot was taken.
    ///
    /// # Errors
    /// An error that `input` returns, or [`io::ErrorKind::InvalidData`] with a sentence if the
    /// bytes are no state of this machine.
    fn restore(&self, input: &mut dyn io::Read) -> io::Result<Self>
    where
        Self: Sized;

    /// A hash over the whole state: equal on all replicas that applied the same entries.
    fn digest(&self) -> u64;

    /// Named counters for the status of a node, such as the number of keys.
    fn gauges(&self) -> Vec<(&'static str, u64)>;
}

/// The index of a command in the log, and the cluster time at which it was proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct At {
    /// The index of the log entry that holds the command.
    pub index: Index,
    /// The cluster time that the leader wrote into the entry, in milliseconds. Never lower than
    /// that of an earlier entry.
    ///
    /// Between two commands passes less than one millisecond more of cluster time than of real
    /// time. So what has to last for `n` milliseconds is not over before `time_ms` is more than `n`
    /// higher.
    pub time_ms: u64,
}
