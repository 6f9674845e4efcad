//! etcd's JSON gateway: translates HTTP/1 requests into calls of the gRPC service.
//!
//! `http` parses and checks a request. Its [`routes`] entry converts the messages, on one of two
//! threads: large messages have their own, so that they delay no lease renewal. A [`relay`] keeps
//! the steps of one call in order.

mod errors;
mod relay;
pub(super) mod routes;

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use serde_json::json;

use super::call::Credentials;
use super::server::Server;
use super::{VERSION, cluster};
use crate::frontend::grpc::Code;
use crate::frontend::http::{self, Method, Request, Responder, Status};
use relay::{Lanes, Relay};

const HEALTHY: &str = r#"{"health":"true","reason":""}"#;

/// How often open calls are checked for a client that has left. No event reports that.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn start(server: Server) -> io::Result<Box<dyn http::Gateway>> {
    let mut gateway = Gateway {
        server,
        lanes: Arc::default(),
        threads: Vec::new(),
        open: Vec::new(),
        next_sweep: Duration::ZERO,
    };

    for (lane, name) in ["etcd-json", "etcd-json-large"].into_iter().enumerate() {
        let lanes = gateway.lanes.clone();
        let server = gateway.server.clone();
        let thread = thread::Builder::new().name(name.into());
        gateway.threads.push(thread.spawn(move || lanes.run(lane, &server))?);
    }
    Ok(Box::new(gateway))
}

struct Gateway {
    server: Server,
    lanes: Arc<Lanes>,
    threads: Vec<JoinHandle<()>>,
    /// The calls that had not ended at the last sweep, and all since.
    open: Vec<Arc<Relay>>,
    next_sweep: Duration,
}

impl Gateway {
    /// Why `/health` fails, in etcd's words.
    fn failed_check(&self, request: &Request) -> Option<&'static str> {
        let is_full = || cluster::is_full(&self.server.context.api.status());
        if !request.has_parameter("exclude=NOSPACE") && is_full() {
            Some("ALARM NOSPACE")
        } else if request.has_parameter("serializable=true") {
            None
        } else {
            (!self.server.has_leader()).then_some("RAFT NO LEADER")
        }
    }
}

impl http::Gateway for Gateway {
    fn attach(&mut self, http: http::Http2) {
        self.server.http.get_or_init(|| http);
    }

    fn calls(&self) -> Vec<http::metrics::etcd::MethodCounts> {
        self.server.counts.used()
    }

    fn may_wait(&self, path: &str) -> bool {
        routes::find(path).is_some_and(|route| route.may_wait())
    }

    fn serve(&mut self, request: Request, responder: Responder) {
        let (status, json) = match (&*request.path, routes::find(&request.path)) {
            ("/version", _) => {
                let json = json!({"etcdserver": VERSION, "etcdcluster": VERSION});
                (Status::Ok, json.to_string())
            }
            ("/health", _) => match self.failed_check(&request) {
                None => (Status::Ok, HEALTHY.into()),
                Some(why) => {
                    (Status::Unavailable, format!(r#"{{"health":"false","reason":"{why}"}}"#))
                }
            },
            (_, None) => (Status::NotFound, errors::unary(Code::NotFound, "Not Found")),
            (_, Some(_)) if request.method != Method::Post => {
                let why = "Method Not Allowed: use POST. There is no WebSocket";
                (Status::MethodNotAllowed, errors::unary(Code::Unimplemented, why))
            }
            (_, Some(route)) => {
                let credentials = Credentials {
                    token: request.token,
                    // As in etcd. A browser would present its certificate for any page.
                    certificate: None,
                    has_certificate: false,
                    address: Some(responder.output().conn.address()),
                    requires_leader: request.requires_leader,
                };
                let relay = Relay::start(&self.lanes, route, request.body, credentials, responder);
                return self.open.push(relay);
            }
        };

        responder.respond(status, json);
    }

    fn poll(&mut self, now: Duration) -> Duration {
        if now >= self.next_sweep {
            self.next_sweep = now + SWEEP_INTERVAL;
            self.open.retain(|relay| relay.sweep());
        }
        if self.open.is_empty() { Duration::MAX } else { self.next_sweep }
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.lanes.stop();
        for thread in self.threads.drain(..) {
            // A thread that panicked has reported the panic itself.
            let _ = thread.join();
        }
        self.open.iter().for_each(|relay| relay.abandon());
    }
}
