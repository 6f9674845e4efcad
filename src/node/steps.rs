//! The tasks of a node as steps, for a caller that brings its own threads, clock and network: the
//! simulator, above all. Other programs start a node with [`Node::start`](super::Node::start).
//!
//! [`assemble`] puts a node together from what was found on its disk. From then on the caller takes
//! a step of a task whenever [`Surroundings::wake`] names the task, and another one as long as a
//! step returns that there is more to do. The [`Ticker`] and the [`Scrubber`] return when their
//! next steps are due. Nothing
//! happens between steps. The steps of one task must be taken one after the other; those of
//! different tasks may be taken in any order, and from any thread.
//!
//! Access is decided in steps too. A login is [`Hub::confirm`] and then [`Hub::identify`]; each
//! request passes [`Hub::authorize`]. After these, and again after ticks, the caller sends the
//! [`LeaderRead`] of [`Hub::begin_confirmation`], if there is one, and passes its answer to
//! [`Hub::finish_confirmation`]. A machine that wraps another has to forward `users`,
//! `users_after`, `revision_query`, `revision_in` and `index_offset`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::auth::{access, confirmer};
use super::history::handshake::judge_hello;
use super::membership::{change, join};
use super::metrics::status;
use super::replica::Replica;
use super::rpc_loop::admin;
use super::{NodeError, apply_loop, watch};
use crate::machine::StateMachine;
use crate::raft::{EntryId, Index, SnapshotMeta};
use crate::storage::{QuarantineCause, Snapshots};
use crate::users::{User, Who};
use crate::wire::client::{Answer, Ask, Status};
use crate::wire::handshake::{Hello, Login, PeerWelcome, Standing};
use crate::wire::members::{ChangeRequest, JoinRequest, MemberList, MembersReport};

pub use super::apply_loop::applier::restore;
pub use super::auth::access::Authorized;
pub use super::auth::confirmation::{LeaderRead, Stale};
pub use super::disk::io_worker::IoWorker;
pub use super::disk::log_writer::LogWriter;
pub use super::disk::scrubber::Scrubber;
pub use super::history::verifier::Verifier;
pub use super::membership::rejoin_check::{RejoinCheck, Verdict};
pub use super::nudge::{Task, Wake};
pub use super::outcome::{AnswerCallback, Waiter};
pub use super::peers::handshake::HandshakeHandler;
pub use super::peers::handshake_rules::{
    Exclusion, HandshakeConfig, HelloVerdict, OwnMembership, View, WelcomeVerdict, founding_digest,
    judge, learn, let_in,
};
pub use super::peers::registry::{
    HelloFacts, PeerRegistry, RegistryWriter, WitnessStatus, Written,
};
pub use super::rpc_loop::admin::{snapshot, transfer};
pub use super::rpc_loop::intake::Intake;
pub use super::runtime::clock::Clock;
pub use super::shared::{Environment, Shared};
pub use super::snapshot::writer::Snapshotter;
pub use super::startup::parts::{Parts, assemble};
pub use super::ticker::Ticker;
pub use super::watch::Watcher;
pub use crate::net::Patience;

// The names of 0.2.0.
#[doc(hidden)]
pub use self::{
    AnswerCallback as Tell, Environment as Surroundings, Exclusion as Estranged,
    HandshakeConfig as Given, HandshakeHandler as Greeter, HelloFacts as Greeted,
    HelloVerdict as Judged, IoWorker as Courier, LogWriter as Replicator, OwnMembership as Own,
    PeerRegistry as Register, RegistryWriter as Registrar, RejoinCheck as Asking, Shared as Hub,
    Snapshotter as Taker, WelcomeVerdict as Learned, WitnessStatus as Acquainted,
};

/// The subsystems' entry points, for callers outside this crate.
impl<S: StateMachine> Shared<S> {
    /// What this node knows of the members.
    pub fn members_report(&self) -> MembersReport {
        self.replica().members_report()
    }

    /// Changes the members as an operator asks, if this node leads. Never blocks: if an address has
    /// to be probed, the answer comes from another thread.
    pub fn change(self: &Arc<Self>, request: ChangeRequest, force: bool, respond: AnswerCallback) {
        change::change(self, request, force, respond);
    }

    /// Lets a node in that asks for itself, or gives it its place back, if this node leads.
    pub fn join(self: &Arc<Self>, request: JoinRequest, respond: AnswerCallback) {
        change::join(self, request, respond);
    }

    /// The committed list of members, if it is newer than the one with this index.
    pub fn members_after(&self, known: Index) -> Option<Box<MemberList>> {
        self.membership.members_after(known)
    }

    /// What this node says of itself to a peer or a probe, to which its folder has this standing.
    pub fn introduction(&self, standing: Standing) -> PeerWelcome {
        status::introduction(self, standing)
    }

    /// Another node says that this one, with its folder, is outside of the cluster.
    ///
    /// If this node never was a member, it asks to be let in, provided that the cluster has its id:
    /// an id that the others do not have is one that was removed, and to come back it is added. If
    /// another folder has taken the place of this node's, it stops: it would only campaign in vain.
    pub fn estranged(&self, estranged: &Exclusion) {
        join::estranged(self, estranged);
    }

    /// Has the courier read a piece of the snapshot up to this index, for a client.
    pub fn lend(&self, snapshot: Index, offset: u64, respond: AnswerCallback) {
        admin::lend(self, snapshot, offset, respond);
    }

    /// Why this run has quarantined the data directory, if it has.
    pub fn quarantined(&self) -> Option<QuarantineCause> {
        self.history.quarantined()
    }

    /// Judges a hello as `greeter` does, and by the history of this node's data directory.
    pub fn judge_hello(&self, handshake: &HandshakeHandler, hello: &Hello) -> HelloVerdict {
        judge_hello(self, handshake, hello)
    }

    /// Calls `then` once this node has applied everything that was acknowledged before this call,
    /// or with the reason why it has not. `then` runs within any step and must not block.
    pub fn confirm(
        &self,
        patience: Patience,
        then: impl FnOnce(Result<(), Stale>) + Send + 'static,
    ) {
        confirmer::confirm(self, patience, then);
    }

    /// The read that waiting requests need; `None` if none does, or no leader is heard.
    pub fn begin_confirmation(&self) -> Option<LeaderRead> {
        confirmer::begin_confirmation(self)
    }

    /// Takes the answer to a read that this hub began. Returns false if another read is needed.
    pub fn finish_confirmation(&self, read: &LeaderRead, answer: &Answer) -> bool {
        confirmer::finish_confirmation(self, read, answer)
    }

    /// Who a login proves the client to be; `None` if it is wrong. `confirmed` is the result of a
    /// [`confirm`](Self::confirm) that began after the login arrived: after an error the identity
    /// is provisional. `is_password` verifies the password, and is also called if there is no such
    /// user, so that both take equally long. A login without a password has shown a certificate.
    pub fn identify(
        &self,
        login: &Login,
        confirmed: Result<(), Stale>,
        is_password: impl FnOnce(Option<&User>) -> bool,
    ) -> Option<Who> {
        access::identify(self, login, confirmed, is_password)
    }

    /// Decides whether a client may make a request, and calls `then` at once or within a later
    /// step. `then` must not block.
    pub fn authorize(
        self: &Arc<Self>,
        ask: Ask,
        who: Who,
        timeout: Duration,
        then: impl FnOnce(Authorized) + Send + 'static,
    ) {
        access::authorize(self, ask, who, timeout, then);
    }

    /// A client asks what has happened. The waiter gets an answer when there is something to tell,
    /// or a little before `timeout` has passed.
    pub fn watch(&self, question: Bytes, timeout: Duration, waiter: Waiter<S::Reply>) {
        watch::watch(self, question, timeout, waiter);
    }

    /// Takes one share of the state machine's work from the replica, for
    /// [`finish_apply`](Self::finish_apply). Returns false if there is no work.
    ///
    /// Production does both under one lock, in [`apply`](Self::apply). For the simulator they are
    /// two steps: between them anything may happen that another thread could do meanwhile.
    pub fn begin_apply(&self) -> bool {
        apply_loop::begin_apply(self)
    }

    /// Executes what [`begin_apply`](Self::begin_apply) took, and answers the requests that wait
    /// for it.
    ///
    /// # Errors
    /// [`NodeError`] if the state of a snapshot cannot be taken over.
    pub fn finish_apply(&self) -> Result<(), NodeError> {
        apply_loop::finish_apply(self)
    }

    /// The snapshot whose state the next [`finish_apply`](Self::finish_apply) takes over, if there
    /// is one.
    pub fn installing(&self) -> Option<SnapshotMeta> {
        self.execution.installing()
    }

    /// The last entry that the machine has executed.
    pub fn executed(&self) -> EntryId {
        self.execution.executed()
    }

    /// Calls `look` with the state machine, between two commands.
    pub fn with_machine<T>(&self, look: impl FnOnce(&S) -> T) -> T {
        self.execution.with_machine(look)
    }

    /// The node's status at present.
    pub fn status(&self) -> Status {
        status::status(self)
    }

    /// The snapshots on the node's disk.
    pub fn snapshots(&self) -> &Snapshots {
        &self.files.snapshots
    }

    /// What was found damaged in this node's files, and is not repaired.
    pub fn damage(&self) -> Option<String> {
        self.files.damage()
    }

    /// The index up to which, inclusive, the replicator is to drop the log on disk; 0 if nothing is
    /// to be dropped.
    pub fn cut_to(&self) -> Index {
        self.files.cut_to()
    }

    #[doc(hidden)]
    pub fn input<T>(&self, put: impl FnOnce(&mut Replica<Waiter<S::Reply>>) -> T) -> T {
        self.update(put)
    }

    #[doc(hidden)]
    pub fn exchange<T>(&self, put: impl FnOnce(&mut Replica<Waiter<S::Reply>>) -> T) -> T {
        self.update_and_send(put)
    }
}
