//! The RPC loop: the node's side of the [`net`](crate::net) event loops, which take turns at it. The
//! first runs on the `rpc` thread, and any others on `io` threads.
//!
//! It answers handshakes and authorizes requests. [`intake`] batches commands, reads and peer
//! messages for the replica, and [`admin`] serves operators' requests.
//!
//! `mio` wakes the thread when a socket is ready, a timer is due or another thread signals it. The
//! commands, reads and peer messages of one wake-up reach the replica in their order, under one
//! hold of the `sending` and replica locks. The thread never waits for a socket or a sync. It
//! usually applies a short batch itself; see [`apply_loop`](super::apply_loop).

pub(crate) mod admin;
pub(crate) mod intake;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::auditor::PendingAudit;
use super::auth::login::Logins;
use super::auth::{access, confirmer};
use super::lineage::handshake::judge_hello;
use super::membership::change;
use super::metrics::{charge, status};
use super::outcome::Waiter;
use super::peers::handshake::HandshakeHandler;
use super::peers::tcp::Tcp;
use super::runtime::sync;
use super::runtime::threads::Threads;
use super::shared::Shared;
use super::{StartError, watch};
use crate::load;
use crate::machine::StateMachine;
use crate::memory::{Claim, Pool, Purpose};
use crate::net::{
    ClientCount, ConfirmTimeout, Kind, LocalNode, LoginCallback, LoginClient, Net, Replies,
    ReplyTo, Service,
};
use crate::raft::{Envelope, NodeId, Raft};
use crate::users::ConnectionIdentity;
use crate::wire::client::{Answer, Ask, Request};
use crate::wire::codec;
use crate::wire::handshake::{Hello, Login, PeerWelcome, Welcome};
use crate::wire::routing::Routing;
use admin::{snapshot, transfer};
use intake::Intake;

/// The node as the event loop sees it.
pub(super) struct NodeService<S: StateMachine> {
    shared: Arc<Shared<S>>,
    handshake: HandshakeHandler,
    logins: Logins,
    tcp: Arc<Tcp>,
    clients: ClientCount,
    local: LocalNode,
    intake: Intake<S>,
    /// The peers whose last welcome was below the minimum cluster version. A hello has no version,
    /// so their own connections stay open, and their messages are ignored.
    too_old: BTreeSet<NodeId>,
    /// The status requests of this wake-up. They share one status, which is expensive to build.
    ask_for_status: Vec<ReplyTo>,
    /// The requests that wait for this node to confirm their rights.
    unconfirmed: Pool,
    /// When the first request of this wake-up of the loop came. The clock is read once for all.
    now: Option<Instant>,
}

impl<S: StateMachine> NodeService<S> {
    /// Starts the threads that the service needs.
    pub fn start(
        shared: &Arc<Shared<S>>,
        threads: &mut Threads<S>,
        handshake: HandshakeHandler,
        tcp: Arc<Tcp>,
        net: &Net,
    ) -> Result<Self, StartError> {
        let (logins, authenticator) = Logins::new();
        threads.start("login", move |shared| authenticator.run(shared))?;
        let link = tcp.link();
        threads.start("confirm", move |shared| confirmer::run(shared, link))?;

        shared.with_raft(|raft| handshake.notice(raft));
        net.count_users_in(&shared.known_users.slots);
        Ok(Self {
            handshake,
            logins,
            tcp,
            clients: net.client_count(),
            local: super::local::local_node(shared, net),
            intake: Intake::new(shared.clone()),
            shared: shared.clone(),
            too_old: BTreeSet::new(),
            ask_for_status: Vec::new(),
            unconfirmed: shared.memory.pool(Purpose::UnconfirmedRequests),
            now: None,
        })
    }

    fn now(&mut self) -> Instant {
        *self.now.get_or_insert_with(sync::now)
    }

    fn answer_statuses(&mut self) {
        if self.ask_for_status.is_empty() {
            return;
        }
        let mut status = status::status(&self.shared);
        self.clients.add_gauges(&mut status);
        status.gauges.extend(self.tcp.gauges(&self.shared.membership.peer_ids()));
        if access::is_open_to_nodes(&self.shared) {
            status.gauges.push((crate::health::gauges::OPEN_TO_NODES.into(), 1));
        }

        let mut replies = Replies::new();
        for client in std::mem::take(&mut self.ask_for_status) {
            client.queue(Answer::Status(Box::new(status.clone())), &mut replies);
        }
    }
}

impl<S: StateMachine> Service for NodeService<S> {
    fn hello(&mut self, hello: &Hello, _: SocketAddr) -> Option<Welcome> {
        self.handshake.answer(judge_hello(&self.shared, &self.handshake, hello))
    }

    fn local_node(&self) -> Option<LocalNode> {
        Some(self.local.clone())
    }

    fn queue_login(&mut self, login: Login, client: LoginClient, respond: LoginCallback) {
        self.logins.put(&self.shared, login, client, respond);
    }

    fn is_administrator(&self, who: ConnectionIdentity) -> bool {
        access::is_administrator(&self.shared, who)
    }

    fn confirm(
        &mut self,
        who: ConnectionIdentity,
        patience: ConfirmTimeout,
        respond: LoginCallback,
    ) {
        let shared = self.shared.clone();
        confirmer::confirm(&self.shared, patience, move |confirmed| {
            respond(access::confirmed_as(&shared, who, confirmed))
        });
    }

    fn refuses_anonymous(&self) -> bool {
        access::requires_login(&self.shared)
    }

    fn check_peer(&mut self, welcome: &PeerWelcome) -> Result<(), String> {
        let checked = self.shared.replica().check_peer(welcome.max_version);
        match checked {
            Ok(()) => self.too_old.remove(&welcome.id),
            Err(_) => self.too_old.insert(welcome.id),
        };
        checked
    }

    fn welcomed(&mut self, welcome: &PeerWelcome, address: &str) {
        self.shared.lineage.note_welcome(welcome);
        // The peer may have restarted. The `health` thread finds out when it can serve.
        self.shared.update(|replica| replica.set_replaying(welcome.id, true));
        let handshake = &self.handshake;
        let learned = |raft: &Raft| handshake.learn(welcome, raft);
        let learned = self.shared.with_raft(learned);
        // Outside the replica lock, because logging may block.
        handshake.conclude(learned, welcome, address);
    }

    fn refused(&mut self, peer: NodeId, why: &str) {
        self.shared.lineage.note_refusal(&self.handshake, peer, why);
    }

    fn report_unreachable(&mut self, peer: NodeId) {
        self.shared.update(|replica| replica.set_replaying(peer, true));
        self.intake.report_unreachable(peer);
    }

    fn peer(&mut self, envelope: Envelope) {
        if !self.too_old.contains(&envelope.from) {
            self.intake.message(envelope);
        }
    }

    fn request(&mut self, request: Request, reply: ReplyTo) {
        let timeout = Duration::from_millis(request.timeout_ms.into());
        // A request stays in memory while this node confirms the client's rights, so a pool limits
        // the size of all such requests.
        if !access::decides_at_once(&self.shared, &request.ask, reply.who()) {
            return match self.unconfirmed.claim_unless_short(codec::encoded_len(&request.ask)) {
                Ok(permit) => {
                    authorize_and_serve(&self.shared, request.ask, timeout, reply, permit)
                }
                Err(_) => reply.send(Answer::Busy),
            };
        }

        let audited = PendingAudit::of(&self.shared, &request.ask, &reply);
        let ask = match access::check_rights(&self.shared, request.ask, reply.who()) {
            Ok(ask) => ask,
            Err(denied) => return PendingAudit::callback(audited, reply)(denied),
        };

        match ask {
            Ask::Submit(command) => {
                let waiter = Waiter::Remote(reply.counted(Kind::Write, self.now()));
                self.intake.submit(command, timeout, waiter);
            }
            Ask::Query(query) => {
                // A wait for a new leader reads nothing, so the metrics do not count it as a read.
                let (routing, _) = Routing::decode(request.known);
                let reply = match routing {
                    Routing::AwaitLeader(_) => reply,
                    _ => reply.counted(Kind::Read, self.now()),
                };
                self.intake.route(request.known, query, timeout, Waiter::Remote(reply));
            }
            Ask::Status => self.ask_for_status.push(reply),
            ask => serve(&self.shared, ask, timeout, reply, audited),
        }
    }

    fn flush(&mut self) {
        self.now = None;
        self.intake.flush();
        self.answer_statuses();
    }
}

fn authorize_and_serve<S: StateMachine>(
    shared: &Arc<Shared<S>>,
    ask: Ask,
    timeout: Duration,
    reply: ReplyTo,
    permit: Option<Claim>,
) {
    let node = shared.clone();
    let arrived = shared.uptime();
    let audited = PendingAudit::of(shared, &ask, &reply);
    access::authorize(shared, ask, reply.who(), timeout, move |authorized| {
        drop(permit);
        if let Some(who) = authorized.who.filter(|who| *who != reply.who())
            && reply.confirm_as(who).is_err()
        {
            // The client reconnects, and its handshake gets the reason.
            return reply.send_last(Answer::Busy);
        }

        let left = (arrived + timeout).saturating_sub(node.uptime());
        match authorized.request {
            Ok(ask) => serve(&node, ask, left, reply, audited),
            Err(refusal) if authorized.who.is_none() => reply.send_last(refusal),
            Err(denied @ Answer::Denied(_)) => PendingAudit::callback(audited, reply)(denied),
            Err(refusal) => reply.send(refusal),
        }
    });
}

/// Serves an authorized request on any thread.
fn serve<S: StateMachine>(
    shared: &Arc<Shared<S>>,
    ask: Ask,
    timeout: Duration,
    reply: ReplyTo,
    audited: Option<PendingAudit>,
) {
    let respond = |reply: ReplyTo| PendingAudit::callback(audited, reply);
    match ask {
        // Only the event loop passes commands and queries to the replica. One that has waited for a
        // confirmation has lost its bytes, so the client must send it again.
        Ask::Submit(_) | Ask::Query(_) => reply.send(Answer::Busy),
        // A node's connection carries the watches of many clients.
        Ask::Watch(_)
            if reply.who() != ConnectionIdentity::Node
                && shared.watches.is_crowded_by(reply.in_flight()) =>
        {
            reply.send(Answer::Busy);
        }
        Ask::Watch(question) => watch::watch(shared, question, timeout, Waiter::Remote(reply)),
        Ask::Status => reply.send(Answer::Status(Box::new(status::status(shared)))),
        Ask::Members => reply.send(Answer::Members(Box::new(shared.members_report()))),
        Ask::Transfer(to) => respond(reply)(transfer(shared, to)),
        Ask::Snapshot => reply.send(snapshot(shared)),
        Ask::Change { change, force } => change::change(shared, change, force, respond(reply)),
        Ask::Join(request) => {
            change::join(shared, request, access::is_open_to_nodes(shared), respond(reply))
        }
        Ask::Replay(request) if request == load::report::REQUEST => {
            reply.send(charge::report(shared))
        }
        Ask::Replay(request) => super::replay_source::serve(shared, &request, respond(reply)),
        Ask::Fetch { snapshot, offset } => {
            admin::fetch_snapshot_chunk(shared, snapshot, offset, respond(reply))
        }
    }
}
