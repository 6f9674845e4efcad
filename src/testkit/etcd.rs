//! etcd requests in the form in which a node's front end sends them to the leader.

use std::time::Duration;

use bytes::Bytes;

use crate::client::Dispatcher;
use crate::frontend::etcd::find_route;
use crate::frontend::etcd::pb::{self, Json};
pub use crate::frontend::etcd::watch::stepped::{WatchEvent, WatchResponse, WatchStream};
pub use crate::frontend::grpc::stepped::{CallEvent, Http2Session};
use crate::kv::SessionId;
use crate::kv::etcd::request::{self, Envelope};
pub use crate::kv::etcd::request::{Compare, Keys, Op, Put, Range, Request, Test, Txn};
pub use crate::kv::etcd::response::{KeyValue, Outcome, Refusal, Response, decode};
use crate::users::Principal;

/// The query for the state machine; `None` if the request goes through the log.
pub fn query(request: &Request) -> Option<Bytes> {
    (!request.writes()).then(|| request::query(&request.encode()))
}

/// Begins the request. The dispatcher numbers a write in one of its sessions.
pub fn begin<T>(request: &Request, dispatcher: &mut Dispatcher<T>, now: Duration, context: T) {
    match query(request) {
        Some(query) => dispatcher.begin_query(Principal::Anonymous, now, query, context),
        None => dispatcher.begin_etcd(Principal::Anonymous, now, request.encode(), context),
    }
}

/// The session and sequence number of a command; `None` unless it is an etcd request.
pub fn number_of(command: &[u8]) -> Option<(SessionId, u64)> {
    Envelope::open(command).map(|envelope| (envelope.numbers.session, envelope.numbers.seq))
}

/// The request in a command; `None` unless it is an etcd request.
pub fn request_of(command: &[u8]) -> Option<Request> {
    Request::decode(Envelope::open(command)?.body)
}

/// A path of the JSON gateway, and a function that turns its encoded request back into JSON.
pub type JsonPath = (&'static str, fn(Bytes) -> Option<String>);

/// Paths whose requests together have every kind of field that a request can have.
pub const JSON_PATHS: &[JsonPath] = &[
    ("/v3/kv/txn", to_json::<pb::TxnRequest>),
    ("/v3/watch", to_json::<pb::WatchRequest>),
    ("/v3/auth/authenticate", to_json::<pb::AuthenticateRequest>),
    ("/v3/maintenance/alarm", to_json::<pb::AlarmRequest>),
];

fn to_json<M: prost::Message + Json + Default>(message: Bytes) -> Option<String> {
    let mut json = String::new();
    M::decode(message).ok()?.write_json(&mut json);
    Some(json)
}

/// The encoded requests that the JSON gateway makes of a body; `None` if it refuses the body.
pub fn from_json(path: &str, body: &[u8]) -> Option<Vec<Bytes>> {
    find_route(path)?.requests(body).ok()
}
