//! A node without consensus, for the unit tests of front ends.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::Leader;
use crate::kv::Limits;
use crate::kv::redis::request;
use crate::kv::redis::table::GROW;
use crate::machine::StateMachine;
use crate::net::{
    ConfirmTimeout, FakeNodeApi, LoginCallback, LoginClient, LoginError, NodeContext, ReplyTo,
    Service,
};
use crate::raft::{Envelope, NodeId};
use crate::users::ConnectionIdentity;
use crate::wire::client::{Answer, Ask, DISK_FULL, Request};
use crate::wire::handshake::{Hello, Login, PeerWelcome, Welcome};

/// Executes every request at once. Clones share the store.
#[derive(Clone)]
pub(crate) struct FakeNode {
    leader: Arc<Mutex<Leader>>,
    /// The result of every login; `None`: the password is wrong.
    pub login: Option<ConnectionIdentity>,
    /// Whether the node cannot confirm that its users are current.
    pub is_stale: bool,
    /// On whose behalf the last request was made.
    pub requester: Option<ConnectionIdentity>,
    /// Whether Redis requests that may add data are refused.
    pub is_disk_full: bool,
    /// How many more scripts that may bypass the log get an empty reply, as a retry would after the
    /// real reply was lost.
    pub lost_replies: usize,
}

impl FakeNode {
    pub fn new() -> Self {
        Self {
            leader: Arc::new(Mutex::new(Leader::new(Limits::default()))),
            login: None,
            is_stale: false,
            requester: None,
            is_disk_full: false,
            lost_replies: 0,
        }
    }

    pub fn context(&self) -> NodeContext {
        self.context_with_leader(|| None)
    }

    /// The context of a follower of the node at the address that `leader_elsewhere` returns.
    pub fn context_with_leader(
        &self,
        leader_elsewhere: impl Fn() -> Option<String> + Send + Sync + 'static,
    ) -> NodeContext {
        let leader = self.leader.clone();
        Leader::context(FakeNodeApi {
            users: Box::new(move || leader.lock().kv.users()),
            leader_elsewhere: Box::new(leader_elsewhere),
            ..self.leader.lock().api()
        })
    }

    pub fn execute(&self, command: Bytes) -> Answer {
        self.leader.lock().execute(command)
    }

    pub fn store(&self) -> crate::kv::Kv {
        self.leader.lock().kv.clone()
    }

    pub fn last_index(&self) -> u64 {
        self.leader.lock().kv.last().index
    }
}

impl Service for FakeNode {
    fn hello(&mut self, _: &Hello, _: SocketAddr) -> Option<Welcome> {
        None
    }

    fn queue_login(&mut self, _: Login, _: LoginClient, tell: LoginCallback) {
        tell(self.login.ok_or(LoginError::Wrong("wrong password".into())));
    }

    fn confirm(&mut self, who: ConnectionIdentity, _: ConfirmTimeout, tell: LoginCallback) {
        tell(if self.is_stale { Err(LoginError::NotNow("no leader".into())) } else { Ok(who) });
    }

    fn welcomed(&mut self, _: &PeerWelcome, _: &str) {}

    fn report_unreachable(&mut self, _: NodeId) {}

    fn peer(&mut self, _: Envelope) {}

    fn request(&mut self, request: Request, reply: ReplyTo) {
        self.requester = Some(reply.who());
        if self.is_disk_full
            && let Ask::Submit(command) = &request.ask
            && request::Envelope::open(command).is_some_and(|envelope| envelope.traits.are(GROW))
        {
            return reply.send(Answer::Invalid(DISK_FULL.into()));
        }

        if self.lost_replies > 0
            && let Ask::Submit(command) = &request.ask
            && let Some(envelope) =
                request::Envelope::open(command).filter(|envelope| envelope.is_sole)
        {
            self.lost_replies -= 1;
            let empty: request::Request =
                request::Request { unix_us: 0, seed: 0, jobs: vec![request::Job::empty()] };
            return reply.send(self.execute(envelope.numbers.command(&empty.encode())));
        }

        self.leader.lock().request(request, reply);
    }

    fn flush(&mut self) {}
}
