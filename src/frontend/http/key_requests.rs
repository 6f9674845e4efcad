//! Sends the requests of the key routes to the store, and turns the results into responses.

use std::sync::Arc;
use std::time::Duration;

use super::exchange::Exchange;
use super::keys::{self, KeyOp, StoreRequest};
use super::preview;
use super::response::{Response, Status};
use super::watch::Streams;
use super::worker::{Job, Worker};
use crate::audit::HTTP;
use crate::client::{Database, Error, RequestKind};
use crate::frontend::forwarder::{Delay, Outgoing};
use crate::frontend::metrics::outcome_of;
use crate::kv::Reply;
use crate::kv::describe::sampled;
use crate::load::{Caller, Origin};
use crate::net::requests::{Outcome, Protocol};
use crate::users::Principal;

/// A request on keys. A connection has at most one.
pub struct KeyRequest {
    pub exchange: Exchange,
    pub op: KeyOp,
    pub principal: Principal,
}

/// How a request was sent to the store.
pub struct Sent {
    writes: bool,
    /// In a database other than 0, a native request is the argument of a Redis command.
    is_wrapped: bool,
    at: Duration,
    origin: Origin,
}

impl KeyRequest {
    /// Forwards the request. Its result returns to the `http` thread, because encoding a large
    /// response would hold up the thread that applies the log.
    pub fn send(self, worker: &Arc<Worker>, request: StoreRequest) {
        let writes = matches!(request, StoreRequest::Write(..));
        let is_wrapped =
            matches!(request, StoreRequest::Read(Some(_), _) | StoreRequest::Write(Some(_), _));
        let (database, command) = match &request {
            StoreRequest::Read(database, query) => (*database, sampled::read(query)),
            StoreRequest::Write(database, op) => (*database, sampled::operation(op)),
            StoreRequest::Encoded(query) => (None, sampled::query(query)),
        };
        let database = database.map_or(command.database, Database::number);
        let origin = Origin::new(self.principal, database, command.name);
        let outgoing = match request {
            StoreRequest::Read(None, query) => Outgoing::Native(RequestKind::Read(query)),
            StoreRequest::Write(None, op) => Outgoing::Native(RequestKind::Write(op)),
            StoreRequest::Read(Some(database), query) => Outgoing::Query(database.query(&query)),
            StoreRequest::Write(Some(database), op) => Outgoing::Write(database.write(&op)),
            StoreRequest::Encoded(query) => Outgoing::Query(query),
        };

        let frontend = &worker.frontend;
        let worker = worker.clone();
        let sent = Sent { writes, is_wrapped, at: frontend.forwarder.now(), origin };
        let output = self.exchange.output.clone();
        let is_abandoned = Box::new(move |delay: Delay| delay.is_outage && output.has_hung_up());
        frontend.forwarder.request_for(
            self.principal,
            outgoing,
            Some(is_abandoned),
            move |result, _| {
                worker.queue(Job::Result(Box::new(self), sent, result));
            },
        );
        frontend.wake();
    }

    /// Responds to the request, or sends its next part.
    pub fn finish(
        self,
        worker: &Arc<Worker>,
        streams: &mut Streams,
        sent: Sent,
        mut result: Result<Reply, Error>,
    ) {
        if sent.is_wrapped {
            result = Database::native_result(result);
        }
        let outcome = result.as_ref().err().map_or(Outcome::Ok, outcome_of);
        let forwarder = &worker.frontend.forwarder;
        let took = forwarder.count(Protocol::Http, sent.writes, sent.at, outcome);
        let address = self.exchange.output.conn.address();
        forwarder.count_client(took, || Caller { address, protocol: HTTP, origin: sent.origin });

        let response = match (self.op, result) {
            (KeyOp::Watch(watch), Ok(Reply::Transacted(read))) => {
                return streams.open(worker, self.exchange, self.principal, watch, read.revision);
            }
            (KeyOp::List(mut listing), result) => match listing.add(result) {
                Ok(false) => {
                    let read = listing.read();
                    return Self { op: KeyOp::List(listing), ..self }.send(worker, read);
                }
                Ok(true) if let Some(query) = listing.query() => {
                    let read = StoreRequest::Encoded(query);
                    return Self { op: KeyOp::Types(listing), ..self }.send(worker, read);
                }
                Ok(true) => listing.response(&[]),
                Err(response) => response,
            },
            (KeyOp::Du(mut sizes), result) => match sizes.add(result) {
                Ok(true) => Response::json(Status::Ok, sizes.json().to_string()),
                Ok(false) if self.exchange.output.has_hung_up() => {
                    Response::text(Status::ClientClosedRequest, "the client has hung up\n")
                }
                Ok(false) => {
                    let read = StoreRequest::Encoded(sizes.next_query());
                    return Self { op: KeyOp::Du(sizes), ..self }.send(worker, read);
                }
                Err(error) => keys::failed(&error),
            },
            (KeyOp::Types(listing), result) => listing.answer(result),
            (KeyOp::Preview, result) => preview::answer(result),
            (KeyOp::NewestEntries(rows), result) => preview::answer_newest(result, rows),
            (op, result) => keys::answer(&op, result),
        };
        self.exchange.respond(response);
    }
}
