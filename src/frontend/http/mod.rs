//! The HTTP front end: health probes, metrics, a key API and the web page. It is served on the
//! node's port, or on a separate one (`kvnode --admin-listen`). The probes and the metrics can have
//! a further port (`--metrics-listen`), where they need no login.
//!
//! | path | content |
//! | --- | --- |
//! | `/` | the web page |
//! | `/livez` | liveness, with or without a quorum |
//! | `/readyz` | whether the leader confirms a read and this node has applied up to it |
//! | `/metrics` | Prometheus [metrics] |
//! | `/user` | the authenticated user and its permissions |
//! | `/keys`, `/keys/KEY` | list, get, put and delete keys of any database, on the leader |
//! | `/du` | the memory of the keys, by prefix |
//! | `/load` | who causes the load of the cluster |
//! | `/watch`, `/watch/KEY` | a stream of changes |
//! | `/status` | the node's `kvcli -o json status`, and replication progress |
//! | `/status/ID` | the same of any member, which this node asks |
//! | `/v3/...`, `/version`, `/health` | etcd's JSON `gateway`, which has its own authentication |
//!
//! Most routes require a known host name. If the cluster has users, all routes except
//! the page and the plain probes require `Authorization: Basic`. Other origins cannot change keys.
//!
//! Requests are bounded in size and time, and each `connection` has one in flight; those of HTTP/2
//! arrive as `streams`. The event loop only parses them and serves `/livez`. The `worker` thread
//! does the rest, once for all waiting clients, so scraping costs at most one thread.

mod chunks;
mod connection;
mod date;
mod du;
mod exchange;
mod gateway;
mod hosts;
mod key_requests;
mod keys;
mod listing;
mod members;
pub(crate) mod metrics;
mod output;
mod preview;
mod process;
mod request;
mod response;
mod routes;
mod status;
mod streams;
mod target;
mod watch;
mod worker;

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;

use connection::Connection;
use request::MAX_HEAD;
use response::Response;
use worker::{Job, Worker};

pub(crate) use gateway::{Gateway, Responder, call_name};
pub(crate) use hosts::check_host_setting;
pub(crate) use output::Output;
pub(crate) use request::{MAX_GATEWAY_BODY, Method, Request};
pub(crate) use response::Status;
pub(crate) use streams::{Http2, Requests};

use crate::frontend::Frontend;
use crate::net::{
    ConnectionHandle, ConnectionHandler, DialAddress, ProtocolServer, ReplyTo, Service,
};

/// Accepts HTTP connections and owns the worker thread.
struct Acceptor {
    worker: Arc<Worker>,
    thread: Option<JoinHandle<()>>,
}

/// Starts the HTTP front end for a node that runs the [key/value store](crate::kv::Kv).
///
/// # Errors
/// If a thread or a file descriptor cannot be created.
#[cfg(any(test, feature = "unstable"))]
pub fn host(context: crate::net::NodeContext) -> io::Result<Box<dyn ProtocolServer>> {
    Frontend::start(context, |frontend| serve(frontend, None))
}

/// Starts the HTTP front end on a layer that other front ends share, optionally with etcd's routes.
pub(crate) fn serve(
    frontend: &Arc<Frontend>,
    gateway: Option<Box<dyn Gateway>>,
) -> io::Result<Box<dyn ProtocolServer>> {
    let (worker, thread) = Worker::start(frontend.clone(), gateway)?;
    Ok(Box::new(Acceptor { worker, thread: Some(thread) }))
}

impl ProtocolServer for Acceptor {
    fn name(&self) -> &'static str {
        crate::audit::HTTP
    }

    /// Looks for the HTTP version, because an inline Redis command can also start with `GET`.
    fn knows(&self, first: &[u8]) -> Option<bool> {
        if !first.first()?.is_ascii_uppercase() {
            return Some(false);
        }
        match first.iter().position(|byte| *byte == b'\n') {
            Some(end) => {
                let mut words = first[..end].split(|byte| *byte == b' ');
                Some(words.nth(2).is_some_and(|third| third.starts_with(b"HTTP/")))
            }
            None => (first.len() > MAX_HEAD).then_some(false),
        }
    }

    fn receive(&self, conn: ConnectionHandle) -> Box<dyn ConnectionHandler> {
        Box::new(Connection::new(self.worker.clone(), conn))
    }

    fn is_probe(&self, first: &[u8]) -> bool {
        const PATHS: [&[u8]; 5] = [b"/livez", b"/readyz", b"/status", b"/metrics", b"/health"];
        let mut words = first.split(|byte| b" ?".contains(byte));
        let is_probe = |path: &[u8]| {
            let mut rests = PATHS.iter().filter_map(|probe| path.strip_prefix(*probe));
            rests.any(|rest| matches!(rest, [] | [b'/', ..]))
        };
        matches!(words.next(), Some(b"GET" | b"HEAD")) && words.next().is_some_and(is_probe)
    }

    fn is_for_operators(&self) -> bool {
        true
    }

    fn flush(&self, node: &mut dyn Service) -> bool {
        self.worker.frontend.flush(node)
    }

    fn drain(&self) -> bool {
        self.worker.queue(Job::EndWatches);
        true
    }

    fn knows_node_request(&self, request: &[u8]) -> bool {
        request.starts_with(members::MAGIC)
    }

    fn answer_node(&self, request: Bytes, reply: ReplyTo) {
        self.worker.queue(Job::FromMember(request, reply));
    }

    fn set_dial_address(&self, dial_address: DialAddress) {
        let _ = self.worker.frontend.forwarder.dial_address.set(dial_address);
    }

    fn turn_away(&self) -> Vec<u8> {
        let why = "connection limit reached: try again later\n";
        Response::text(Status::Unavailable, why).bytes(false, true)
    }

    fn refuse(&self, why: &str) -> Vec<u8> {
        Response::text(Status::Misdirected, format!("{why}\n")).bytes(false, true)
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        self.worker.close();
        if let Some(thread) = self.thread.take() {
            // A thread that panicked has reported the panic itself.
            let _ = thread.join();
        }
    }
}
