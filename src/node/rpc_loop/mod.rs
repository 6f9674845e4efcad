//! What the event loop calls: requests of clients and messages of peers become inputs.

pub(crate) mod intake;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::auth::confirmer;
use super::auth::login::Logins;
use super::outcome::Waiter;
use super::peers::handshake::Greeter;
use super::peers::tcp::Link;
use super::runtime::scheduling::Worker;
use super::runtime::sync;
use super::shared::Hub;
use super::{Handle, StartError};
use crate::machine::StateMachine;
use crate::net::{Kind, Patience, Replies, ReplyTo, Service, TellWho};
use crate::raft::{Envelope, NodeId, Raft};
use crate::users::Who;
use crate::wire::client::{Answer, Ask, Request};
use crate::wire::handshake::{Hello, Login, PeerWelcome, Welcome};
use intake::Intake;

/// The node as the event loop sees it.
pub(super) struct NodeService<S: StateMachine> {
    hub: Arc<Hub<S>>,
    /// Decides who is let in, and what to make of what others say.
    greeter: Greeter,
    /// Verifies passwords.
    logins: Logins,
    /// Gathers the requests and messages of one wake-up of the event loop.
    intake: Intake<S>,
    /// The clients that have asked for a status in this wake-up of the loop. All of them get the
    /// same status, in [`flush`](Service::flush): to sum up what a status shows takes longer than
    /// to take in any other request, and hundreds of clients may ask at once.
    ask_for_status: Vec<ReplyTo>,
    /// When the first request of this wake-up of the loop came. The clock is read once for all.
    now: Option<Instant>,
    /// The scheduling of the event loop's thread.
    worker: Worker,
}

impl<S: StateMachine> NodeService<S> {
    /// Starts the threads that the service needs.
    pub fn start(node: &mut Handle<S>, greeter: Greeter, link: Link) -> Result<Self, StartError> {
        let (hub, threads) = (node.hub.clone(), &mut node.threads);
        let (logins, clerk) = Logins::new();
        threads.start("login", &hub, move |hub| clerk.run(hub))?;
        threads.start("confirm", &hub, move |hub| confirmer::run(hub, link))?;
        hub.with_raft(|raft| greeter.notice(raft));
        Ok(Self {
            greeter,
            logins,
            intake: Intake::new(hub.clone()),
            hub,
            ask_for_status: Vec::new(),
            now: None,
            worker: Worker::new(),
        })
    }
}

impl<S: StateMachine> NodeService<S> {
    fn now(&mut self) -> Instant {
        *self.now.get_or_insert_with(sync::now)
    }

    fn answer_statuses(&mut self) {
        if self.ask_for_status.is_empty() {
            return;
        }
        let status = self.hub.status();
        let mut replies = Replies::new();
        for client in std::mem::take(&mut self.ask_for_status) {
            client.queue(Answer::Status(Box::new(status.clone())), &mut replies);
        }
    }
}

impl<S: StateMachine> Service for NodeService<S> {
    fn hello(&mut self, hello: &Hello, _: SocketAddr) -> Option<Welcome> {
        let judged = self.hub.judge_hello(&self.greeter, hello);
        self.greeter.answer(judged)
    }

    fn log_in(&mut self, login: Login, from: SocketAddr, tell: TellWho) {
        self.logins.put(&self.hub, login, from.ip(), tell);
    }

    fn confirm(&mut self, who: Who, patience: Patience, tell: TellWho) {
        let hub = self.hub.clone();
        self.hub.confirm(patience, move |confirmed| {
            tell(hub.confirmed_as(who, confirmed))
        });
    }

    fn turns_strangers_away(&self) -> bool {
        self.hub.turns_strangers_away()
    }

    fn welcomed(&mut self, welcome: &PeerWelcome, address: &str) {
        let greeter = &self.greeter;
        let learned = |raft: &Raft| greeter.learn(welcome, raft);
        let learned = self.hub.with_raft(learned);
        // What follows is logged, which may take its time: the core is free again.
        greeter.conclude(learned, welcome, address);
    }

    fn absent(&mut self, peer: NodeId) {
        self.intake.absent(peer);
    }

    fn peer(&mut self, envelope: Envelope) {
        self.intake.message(envelope);
    }

    fn request(&mut self, request: Request, reply: ReplyTo) {
        let timeout = Duration::from_millis(request.timeout_ms.into());
        if !self.hub.decides_at_once(&request.ask, reply.who()) {
            return authorize_and_serve(&self.hub, request.ask, timeout, reply);
        }
        let ask = match self.hub.entitled(request.ask, reply.who()) {
            Ok(ask) => ask,
            Err(denied) => return reply.send(denied),
        };
        match ask {
            Ask::Submit(command) => {
                let waiter = Waiter::Remote(reply.counted(Kind::Write, self.now()));
                self.intake.submit(command, timeout, waiter);
            }
            Ask::Query(query) => {
                let waiter = Waiter::Remote(reply.counted(Kind::Read, self.now()));
                self.intake.query(query, timeout, waiter);
            }
            Ask::Status => self.ask_for_status.push(reply),
            ask => serve(&self.hub, ask, timeout, reply),
        }
    }

    fn flush(&mut self) {
        self.now = None;
        self.worker.look(&self.hub.scheduling);
        self.intake.flush();
        self.answer_statuses();
    }
}

fn authorize_and_serve<S: StateMachine>(
    hub: &Arc<Hub<S>>,
    ask: Ask,
    timeout: Duration,
    reply: ReplyTo,
) {
    let (shared, arrived) = (hub.clone(), hub.uptime());
    hub.authorize(ask, reply.who(), timeout, move |authorized| {
        if let Some(who) = authorized.who.filter(|who| *who != reply.who()) {
            reply.confirm_as(who);
        }
        let left = (arrived + timeout).saturating_sub(shared.uptime());
        match authorized.request {
            Ok(ask) => serve(&shared, ask, left, reply),
            Err(refusal) if authorized.who.is_none() => reply.send_last(refusal),
            Err(refusal) => reply.send(refusal),
        }
    });
}

/// Serves an authorized request on any thread.
fn serve<S: StateMachine>(hub: &Arc<Hub<S>>, ask: Ask, timeout: Duration, reply: ReplyTo) {
    let tell = |reply: ReplyTo| Box::new(|answer| reply.send(answer));
    match ask {
        // Only the event loop takes these in.
        Ask::Submit(_) | Ask::Query(_) => reply.send(Answer::Busy),
        Ask::Watch(question) => hub.watch(question, timeout, Waiter::Remote(reply)),
        Ask::Status => reply.send(Answer::Status(Box::new(hub.status()))),
        Ask::Members => reply.send(Answer::Members(Box::new(hub.members_report()))),
        Ask::Transfer(to) => reply.send(transfer(hub, to)),
        Ask::Snapshot => reply.send(snapshot(hub)),
        Ask::Change { change, force } => hub.change(change, force, tell(reply)),
        Ask::Join(request) => hub.join(request, tell(reply)),
        Ask::Fetch { snapshot, offset } => hub.lend(snapshot, offset, tell(reply)),
    }
}

/// Begins to hand leadership over. Returns whether that could be begun, or why not.
pub fn transfer<S: StateMachine>(hub: &Hub<S>, to: Option<NodeId>) -> Answer {
    let begun = hub.exchange(|replica| match replica.transfer(to) {
        Some(_) => Ok(()),
        None => Err((replica.raft().leader(), replica.not_leader())),
    });
    match begun {
        Ok(()) => Answer::Transferring,
        // The wanted node leads already. The request may be the repeat of one whose answer was
        // lost.
        Err((Some(leader), _)) if to == Some(leader) && leader == hub.config.id => {
            Answer::Transferring
        }
        Err((Some(leader), _)) if leader == hub.config.id => Answer::Invalid(match to {
            Some(to) => format!("node {to} is not another voter of this cluster"),
            None => "there is no other voter to lead this cluster".to_string(),
        }),
        Err((_, not_leader)) => hub.answer_to_end(not_leader),
    }
}

/// Begins to take a snapshot, and answers before it is written. The client watches the status for
/// the end of it, because the event loop must not wait.
pub fn snapshot<S: StateMachine>(hub: &Hub<S>) -> Answer {
    hub.input(|replica| {
        let is_there = !replica.want_snapshot();
        let up_to = hub.files.history.to_client(replica.applying());
        Answer::Snapshot { up_to, is_there }
    })
}
