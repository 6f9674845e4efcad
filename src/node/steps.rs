//! The tasks of a node as steps, for a caller that brings its own threads, clock and network: the
//! simulator, above all. Other programs start a node with [`Node::start`](super::Node::start).
//!
//! [`assemble`] puts a node together from what was found on its disk. From then on the caller takes
//! a step of a task whenever [`Environment::wake`] names the task, and another one as long as a
//! step returns that there is more to do. The [`Ticker`] and the [`Scrubber`] return when their
//! next steps are due. Nothing happens between steps. The steps of one task must be taken one after
//! the other; those of different tasks may be taken in any order, and from any thread.
//!
//! Access is decided in steps too. A login is [`Shared::confirm_login`] and then
//! [`Shared::identify`]; each request passes [`Shared::authorize`]. After these, and again after
//! ticks, the caller sends the [`LeaderRead`] of [`Shared::begin_confirmation`], if there is one,
//! and passes its answer to [`Shared::finish_confirmation`]. A machine that wraps another has to
//! forward `users`, `users_after`, `revision_query`, `revision_in` and `index_offset`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::auth::{access, confirmer};
use super::lineage::handshake::judge_hello;
use super::membership::{change, join};
use super::metrics::status;
use super::rpc_loop::admin;
use super::{NodeError, apply_loop, evaluator, watch};
use crate::machine::StateMachine;
use crate::raft::{EntryId, Index, SnapshotMeta};
use crate::storage::{QuarantineCause, Snapshots};
use crate::users::{ConnectionIdentity, User};
use crate::wire::client::{Answer, Ask, Status};
use crate::wire::handshake::{Hello, Login, PeerWelcome, Standing};
use crate::wire::members::{ChangeRequest, JoinRequest, MemberList};

pub use super::apply_loop::applier::restore;
pub use super::auth::access::Authorized;
pub use super::auth::confirmation::{LeaderRead, Stale};
pub use super::disk::io_worker::IoWorker;
pub use super::disk::log_writer::LogWriter;
pub use super::disk::scrubber::Scrubber;
pub use super::evaluator::Evaluated;
pub use super::lineage::verifier::Verifier;
pub use super::membership::own_address::AddressSetting;
pub use super::membership::rejoin_check::{RejoinCheck, Verdict};
pub use super::nudge::{Task, Wake};
use super::outcome::AnswerCallback;
pub use super::outcome::Waiter;
pub use super::peers::handshake::HandshakeHandler;
pub use super::peers::handshake_rules::{
    Exclusion, HandshakeConfig, HelloVerdict, View, founding_digest, judge, learn,
};
pub use super::peers::registry::{PeerRegistry, RegistryWriter, Written};
pub use super::rpc_loop::admin::{snapshot, transfer};
pub use super::rpc_loop::intake::Intake;
pub use super::runtime::clock::Clock;
pub use super::shared::{Environment, Shared};
pub use super::snapshot::writer::Snapshotter;
pub use super::startup::parts::{Parts, assemble};
pub use super::ticker::Ticker;
pub use super::watch::Watcher;
pub use crate::net::ConfirmTimeout;

/// Leaves out the entries that a start with `bytes` of memory for its log would replay from disk.
pub fn abridge(machine: &impl StateMachine, entries: &mut Vec<crate::raft::Entry>, bytes: usize) {
    let mut abridger = super::startup::data_dir::abridger(machine, bytes);
    for entry in std::mem::take(entries) {
        abridger.push(entries, entry);
    }
}

/// Whether a node has yet to replay entries from its log on disk.
pub fn is_replaying(raft: &crate::raft::Raft) -> bool {
    raft.replay_position().is_some()
}

/// Whether a message answers another one.
pub fn is_response(message: &crate::raft::Message) -> bool {
    message.is_response()
}

/// Whether a node disconnects a peer that it has `told` one status, and that `now` has another.
pub fn must_reconnect(told: &Standing, now: &Standing) -> bool {
    now.supersedes(told)
}

/// Whether a node gives this machine the store's snapshot threshold, user recovery and digest.
pub fn treats_as_store<S: StateMachine>(machine: &S) -> bool {
    use super::store;
    store::replays_from_disk(machine) && store::snapshot_of::<S>(&machine.snapshot()).is_some()
}

/// The subsystems' entry points, for callers outside this crate.
impl<S: StateMachine> Shared<S> {
    /// Makes an operator's membership change, if this node leads. Never blocks: after a probe, the
    /// answer comes from another thread.
    pub fn change(self: &Arc<Self>, request: ChangeRequest, force: bool, respond: AnswerCallback) {
        change::change(self, request, force, respond);
    }

    /// Handles a node's request to join or rejoin, if this node leads.
    pub fn join(self: &Arc<Self>, request: JoinRequest, respond: AnswerCallback) {
        change::join(self, request, false, respond);
    }

    /// The committed member list, if its index is above `known`.
    pub fn members_after(&self, known: Index) -> Option<Box<MemberList>> {
        self.membership.members_after(known)
    }

    /// This node's welcome to a peer or probe that has this member status.
    pub fn introduction(&self, standing: Standing) -> PeerWelcome {
        status::introduction(self, standing)
    }

    /// Handles a peer's report that this data directory is not a member.
    ///
    /// A directory that never was a member asks to join, unless its id was removed. A directory
    /// that was replaced stops the node, which could only campaign in vain.
    pub fn estranged(&self, estranged: &Exclusion) {
        join::estranged(self, estranged);
    }

    /// Has the I/O worker read a chunk of the snapshot up to this index, for a backup.
    pub fn lend(&self, snapshot: Index, offset: u64, respond: AnswerCallback) {
        admin::fetch_snapshot_chunk(self, snapshot, offset, respond);
    }

    /// Why this run has quarantined the data directory, if it has.
    pub fn quarantined(&self) -> Option<QuarantineCause> {
        self.lineage.quarantined()
    }

    /// Checks a hello as `handshake` does, and against the history of this node's data directory.
    pub fn judge_hello(&self, handshake: &HandshakeHandler, hello: &Hello) -> HelloVerdict {
        judge_hello(self, handshake, hello)
    }

    /// As [`confirm`](Self::confirm), but only for the user of this login, so that a slow command
    /// does not delay it.
    pub fn confirm_login(
        &self,
        user: &str,
        patience: ConfirmTimeout,
        then: impl FnOnce(Result<(), Stale>) + Send + 'static,
    ) {
        let subject = super::auth::confirmation::Subject::Name(user.into());
        confirmer::confirm_for(self, Some(subject), patience, then);
    }

    /// The read that waiting requests need; `None` if none does, or no leader is heard.
    pub fn begin_confirmation(&self) -> Option<LeaderRead> {
        confirmer::begin_confirmation(self)
    }

    /// Takes the answer to a read that this node began. Returns false if another read is needed.
    pub fn finish_confirmation(&self, read: &LeaderRead, answer: &Answer) -> bool {
        confirmer::finish_confirmation(self, read, answer)
    }

    /// The identity that a login proves; `None` if it is wrong. `confirmed` is the result of a
    /// [`confirm`](Self::confirm) that began after the login arrived: after an error the identity
    /// is provisional. `is_password` verifies the password, and is also called if there is no such
    /// user, so that both take equally long. A login without a password has shown a certificate.
    pub fn identify(
        &self,
        login: &Login,
        confirmed: Result<(), Stale>,
        is_password: impl FnOnce(Option<&User>) -> bool,
    ) -> Option<ConnectionIdentity> {
        access::identify(self, login, confirmed, is_password)
    }

    /// Decides whether a client may make a request, and calls `then` at once or within a later
    /// step. `then` must not block.
    pub fn authorize(
        self: &Arc<Self>,
        ask: Ask,
        who: ConnectionIdentity,
        timeout: Duration,
        then: impl FnOnce(Authorized) + Send + 'static,
    ) {
        access::authorize(self, ask, who, timeout, then);
    }

    /// Starts a watch. It is answered on a matching event, or shortly before `timeout`.
    pub fn watch(&self, question: Bytes, timeout: Duration, waiter: Waiter<S::Reply>) {
        watch::watch(self, question, timeout, waiter);
    }

    /// Takes a batch for [`finish_apply`](Self::finish_apply). Returns false if there is none.
    /// Production does both under one lock; the simulator interleaves other steps.
    pub fn begin_apply(&self) -> bool {
        apply_loop::begin_apply(self)
    }

    /// Treats the first entry of the taken batch as a slow command that is running, so that ticks
    /// send [early replies](StateMachine::early_replies). Returns false if there can be none.
    pub fn begin_slow_command(&self) -> bool {
        apply_loop::early::begin_for_batch(self)
    }

    /// Stops the early replies. Call before [`finish_apply`](Self::finish_apply).
    pub fn end_slow_command(&self) {
        apply_loop::early::end_for_batch(self);
    }

    /// Applies the batch that [`begin_apply`](Self::begin_apply) took, and answers its requests.
    ///
    /// # Errors
    /// [`NodeError`] if a snapshot cannot be restored.
    pub fn finish_apply(&self) -> Result<(), NodeError> {
        apply_loop::finish_apply(self)
    }

    /// Evaluates the commands that [need it](StateMachine::needs_evaluation); `None` if there are
    /// none. No wake-up asks for this step: try it after requests, and after each
    /// [`finish_evaluation`](Self::finish_evaluation).
    pub fn begin_evaluation(&self) -> Option<Evaluated> {
        evaluator::begin(self)
    }

    /// Logs the results of an evaluation, unless the log has changed since it began.
    pub fn finish_evaluation(&self, evaluated: Evaluated) {
        evaluator::finish(self, evaluated);
    }

    /// The snapshot that the next [`finish_apply`](Self::finish_apply) installs, if any.
    pub fn installing(&self) -> Option<SnapshotMeta> {
        self.execution.installing()
    }

    /// The last applied entry.
    pub fn executed(&self) -> EntryId {
        self.execution.executed()
    }

    /// Calls `read` with the state machine, between two commands.
    pub fn with_machine<T>(&self, read: impl FnOnce(&S) -> T) -> T {
        self.execution.with_machine(read)
    }

    /// The node's status.
    pub fn status(&self) -> Status {
        status::status(self)
    }

    /// The snapshots on the node's disk.
    pub fn snapshots(&self) -> &Snapshots {
        &self.files.snapshots
    }

    /// Corruption that the scrubber has found and not repaired yet.
    pub fn damage(&self) -> Option<String> {
        self.files.damage()
    }

    /// The index, inclusive, up to which the log writer is to compact; 0 for nothing.
    pub fn cut_to(&self) -> Index {
        self.files.cut_to()
    }
}
