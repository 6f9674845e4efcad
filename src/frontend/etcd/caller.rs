//! Executes the requests of an authenticated call on the leader, and sends the answer.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::call::Sink;
use super::large_reads;
use super::load::Loads;
use super::pb;
use super::server::Server;
use super::status::{self, status_of, status_of_error};
use crate::audit::ETCD;
use crate::frontend::forwarder::{Delay, Outgoing};
use crate::frontend::grpc::{Code, Status};
use crate::frontend::local_state::Position;
use crate::kv::Reply;
use crate::kv::describe::sampled;
use crate::kv::etcd::request::{self, MAX_REQUEST, Request};
use crate::kv::etcd::response::{self, Outcome, Refusal, Response};
use crate::load::{self, Origin};
use crate::memory::{Claim, Pool};
use crate::net::Replies;
use crate::net::requests::{self, Protocol};
use crate::users::Principal;

/// Reads with large replies wait while their connection has this many unread bytes.
const MAX_UNREAD: usize = 64 << 20;
/// A write cannot wait, so its large reply is dropped above this many.
const MAX_UNREAD_FOR_WRITES: usize = 256 << 20;
const LARGE_REPLY: usize = 16 << 10;

/// A call, and on whose behalf it runs.
#[derive(Clone)]
pub(super) struct Caller {
    pub server: Server,
    pub principal: Principal,
    pub sink: Arc<dyn Sink>,
}

/// What becomes of a write that may have been executed when its call ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InDoubt {
    GiveUp,
    /// The forwarder resends the write until the result is known, so that the caller can undo it.
    Resolve,
}

/// The result of starting a call. One that waits returns a value whose drop cancels it.
pub(super) type Started = Result<Option<Box<dyn Send>>, Status>;

pub(super) type Header = Option<pb::ResponseHeader>;

/// A request's room on its connection and on the node.
pub(super) type Permits = (Option<Claim>, Claim);

pub(super) fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    let malformed = |why| Status::new(Code::InvalidArgument, format!("raftkv: {why}"));
    M::decode(message).map_err(malformed)
}

pub(super) fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

impl Caller {
    /// The caller of a call whose credentials are yet to be checked.
    pub fn anonymous(server: &Server, sink: &Arc<dyn Sink>) -> Self {
        Self { server: server.clone(), principal: Principal::Anonymous, sink: sink.clone() }
    }

    pub fn admit(&self, kind: fn(&Loads) -> &Pool, bytes: usize) -> Result<Permits, Status> {
        let admit = |loads, user| {
            let claim = kind(loads).claim_for(user, bytes);
            claim.ok_or(status::TOO_MANY_REQUESTS)
        };
        let own = self.sink.connection().map(|connection| admit(&connection.loads, None));
        let user = self.principal.user();
        Ok((own.transpose()?, admit(&self.server.loads, user)?))
    }

    pub fn is_behind(&self) -> bool {
        self.sink.connection_queued_bytes() > MAX_UNREAD
    }

    /// Executes a request, unless the call ends first. `then` runs on any thread, possibly at once,
    /// and must not block.
    pub fn execute(
        self,
        request: &Request,
        then: impl FnOnce(Self, Result<Response, Status>, &mut Replies) + Send + 'static,
    ) {
        self.execute_with(request, InDoubt::GiveUp, then);
    }

    /// Makes `then` count a request that begins now in the node's metrics.
    pub fn counting<F: FnOnce(Self, Result<Response, Status>, &mut Replies)>(
        &self,
        request: &Request,
        then: F,
    ) -> impl FnOnce(Self, Result<Response, Status>, &mut Replies) + use<F> {
        let began = self.server.frontend.forwarder.now();
        let (writes, command) = (request.writes(), sampled::etcd_name(request));
        move |caller, result, replies| {
            let outcome = result.as_ref().err().map_or(requests::Outcome::Ok, status::outcome_of);
            let forwarder = &caller.server.frontend.forwarder;
            let took = forwarder.count(Protocol::Etcd, writes, began, outcome);
            if let Some(connection) = caller.sink.connection() {
                forwarder.count_client(took, || load::Caller {
                    address: connection.client.address(),
                    protocol: ETCD,
                    origin: Origin::new(caller.principal, 0, command),
                });
            }
            then(caller, result, replies);
        }
    }

    /// As [`execute`](Self::execute), with a choice for a write that outlives its call.
    pub fn execute_with(
        self,
        request: &Request,
        in_doubt: InDoubt,
        then: impl FnOnce(Self, Result<Response, Status>, &mut Replies) + Send + 'static,
    ) {
        let writes = request.writes();
        let then = self.counting(request, then);

        let body = request.encode();
        let permits = match body.len() {
            bytes if bytes > MAX_REQUEST => Err(status::TOO_LARGE),
            bytes => self.admit(|loads| &loads.requests, bytes),
        };
        let permits = match permits {
            Ok(permits) => permits,
            Err(status) => return then(self, Err(status), &mut Replies::new()),
        };

        let (outgoing, read) = if writes {
            (Outgoing::Etcd(body), None)
        } else {
            (Outgoing::Query(request::query(&body)), Some(body))
        };
        let server = self.server.clone();
        let principal = self.principal;
        let sink = self.sink.clone();
        let has_left = Box::new(move |delay: Delay| {
            let has_hung_up =
                || sink.connection().is_some_and(|connection| connection.client.has_hung_up());
            (in_doubt == InDoubt::GiveUp || !delay.is_in_doubt)
                && (sink.is_closed() || delay.is_outage && has_hung_up())
        });

        server.frontend.forwarder.request_for(
            principal,
            outgoing,
            Some(has_left),
            move |reply, replies| {
                drop(permits);

                let is_large =
                    matches!(&reply, Ok(Reply::Value(Some(value))) if value.len() > LARGE_REPLY);
                let result = match (reply.map(|reply| response::decode(&reply)), read) {
                    (Ok(Some(Err(Refusal::ReadLocally { index }))), Some(body)) => {
                        return large_reads::start(
                            self,
                            body,
                            Position::Index(index),
                            Box::new(then),
                        );
                    }
                    (Ok(Some(Ok(response))), Some(body)) if is_large && self.is_behind() => {
                        let position = Position::Revision(response.revision);
                        return large_reads::start(self, body, position, Box::new(then));
                    }
                    (Ok(Some(result)), _) => result.map_err(status_of),
                    (Ok(None), _) => Err(status::unexpected()),
                    (Err(error), _) => Err(status_of_error(&error)),
                };
                then(self, result, replies);
            },
        );
        server.frontend.wake();
    }

    /// Executes a request, and ends the call with what `answer` makes of its outcome.
    pub fn answer<M: Message>(
        self,
        request: &Request,
        answer: impl FnOnce(Header, Outcome) -> Result<M, Status> + Send + 'static,
    ) {
        let writes = request.writes();
        self.execute(request, move |caller, result, replies| {
            let result = result.and_then(|response| {
                let header = caller.server.headers.at(response.revision);
                let message = encode(&answer(Some(header), response.outcome)?);
                let is_full = || caller.sink.connection_queued_bytes() > MAX_UNREAD_FOR_WRITES;
                if writes && message.len() > LARGE_REPLY && is_full() {
                    return Err(status::REPLY_DROPPED);
                }
                Ok(message)
            });
            caller.sink.respond_in(result, replies);
        });
    }

    pub fn respond(&self, message: &impl Message) {
        self.sink.respond(Ok(encode(message)));
    }
}
