//! `GET /status/ID` and `GET /load`: what other members know, for a client that reaches only this
//! node.
//!
//! The node asks over the native protocol, so it needs neither a leader nor the member's HTTP port.
//! The client names an id and never an address. Concurrent requests for a member share one fetch.
//! Each fetch has its own thread, because resolving the name of a stopped container can block for
//! seconds, which must delay neither the probes nor the other members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io, thread};

use bytes::Bytes;

use super::exchange::Exchange;
use super::response::{Response, Status};
use super::status;
use super::worker::{Job, Worker};
use crate::client::Multiplexer;
use crate::client::cause::unless_of_another_release;
use crate::load::report::{self, ClusterLoad};
use crate::net::{NodeContext, Overview};
use crate::raft::NodeId;
use crate::users::LOG_IN;
use crate::wire::client::{Answer, Ask};
use crate::wire::codec;
use crate::wire::handshake::Caller;

/// How requests between nodes and their answers begin. No query of the store does.
pub const MAGIC: &[u8] = b"http-status/1:";

/// How long a client waits for a member.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a member may take for its load. The others' figures then still arrive in time.
const LOAD_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long unused connections stay open.
const IDLE: Duration = Duration::from_secs(30);

/// What a node asks of a member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct StatusRequest {
    pub id: NodeId,
    /// Whether the client has not logged in. The member decides whether it must: a node that has
    /// lost its data has no users, and admits every client.
    pub is_anonymous: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wanted {
    Status(StatusRequest),
    /// That of all members.
    Load,
}

impl fmt::Display for Wanted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(request) => write!(f, "the status of node {}", request.id),
            Self::Load => f.write_str("the load"),
        }
    }
}

/// The result of a fetch, which hands its connections back.
pub struct Fetched {
    request: Wanted,
    connections: Connections,
    result: Result<Bytes, Failure>,
}

enum Failure {
    Denied(String),
    Unavailable(String),
}

/// The fetches of the `http` thread: at most two for each member, and one for the load.
#[derive(Default)]
pub struct Members(BTreeMap<Wanted, Fetch>);

enum Fetch {
    Running {
        until: Duration,
        clients: Vec<Exchange>,
    },
    /// The clients have timed out, and the thread is still running.
    Overdue,
    Idle {
        until: Duration,
        connections: Box<Connections>,
    },
}

impl Members {
    /// Responds once the members have answered or timed out. For a status, `members` has exactly
    /// one entry.
    pub fn ask(
        &mut self,
        worker: &Arc<Worker>,
        now: Duration,
        request: Wanted,
        members: Vec<(NodeId, String)>,
        exchange: Exchange,
    ) {
        match self.0.get_mut(&request) {
            Some(Fetch::Running { clients, .. }) => return clients.push(exchange),
            Some(Fetch::Overdue) => return exchange.respond(unavailable(request, "timed out")),
            Some(Fetch::Idle { .. }) | None => {}
        }

        let connections = match self.0.remove(&request) {
            Some(Fetch::Idle { connections, .. }) => Ok(*connections),
            _ => Connections::new(worker.context()),
        };

        // The thread can block in a DNS lookup. A strong reference would keep the worker and its
        // front end from being dropped when the node stops.
        let worker = Arc::downgrade(worker);
        let started = connections.and_then(|mut connections| {
            thread::Builder::new().name("status".into()).spawn(move || {
                let result = match request {
                    Wanted::Status(request) => connections.fetch(&members[0].1, request),
                    Wanted::Load => connections.fetch_load(&members),
                };
                if let Some(worker) = worker.upgrade() {
                    worker.queue(Job::Fetched(Box::new(Fetched { request, connections, result })));
                }
            })
        });
        if let Err(error) = started {
            return exchange.respond(unavailable(request, &error.to_string()));
        }

        let running = Fetch::Running { until: now + TIMEOUT, clients: vec![exchange] };
        self.0.insert(request, running);
    }

    pub fn finish(&mut self, now: Duration, fetched: Fetched) {
        let idle = Fetch::Idle { until: now + IDLE, connections: Box::new(fetched.connections) };
        let Some(Fetch::Running { clients, .. }) = self.0.insert(fetched.request, idle) else {
            return;
        };

        for client in clients {
            client.respond(match &fetched.result {
                Ok(json) => Response::json(Status::Ok, json.clone()),
                Err(Failure::Denied(why)) if let Wanted::Status(request) = fetched.request => {
                    let why = format!("node {} refuses: {why}\n", request.id);
                    Response::text(Status::Forbidden, why)
                }
                Err(Failure::Denied(why) | Failure::Unavailable(why)) => {
                    unavailable(fetched.request, why)
                }
            });
        }
    }

    /// Times out clients and closes idle connections. Returns when to call it again.
    pub fn poll(&mut self, now: Duration) -> Duration {
        let mut due = Duration::MAX;
        self.0.retain(|request, fetch| {
            match fetch {
                Fetch::Running { until, .. } | Fetch::Idle { until, .. } if now < *until => {
                    due = due.min(*until);
                }
                Fetch::Running { clients, .. } => {
                    for client in clients.drain(..) {
                        client.respond(unavailable(*request, "timed out"));
                    }
                    *fetch = Fetch::Overdue;
                }
                Fetch::Idle { .. } => return false,
                Fetch::Overdue => {}
            }
            true
        });
        due
    }
}

fn unavailable(wanted: Wanted, why: &str) -> Response {
    Response::text(Status::Unavailable, format!("cannot get {wanted}: {why}\n"))
}

/// Serves another node's request.
pub fn answer(context: &NodeContext, overview: &Overview, request: &[u8]) -> Answer {
    match codec::decode::<StatusRequest>(&request[MAGIC.len()..]) {
        Ok(request) if request.is_anonymous && context.refuses_anonymous() => {
            Answer::Denied(LOG_IN.into())
        }
        Ok(request) if request.id == overview.status.id => {
            let json = status::json(context, overview).to_string();
            Answer::Reply([MAGIC, json.as_bytes()].concat().into())
        }
        _ => Answer::Invalid("not a request for the status of this node".into()),
    }
}

/// The connections to one member. Each is opened on demand.
struct Connections {
    as_node: Multiplexer,
    anonymous: Multiplexer,
}

impl Connections {
    fn new(context: &NodeContext) -> io::Result<Self> {
        let cluster = &context.cluster;
        let of_node =
            || Multiplexer::of_node(cluster.clone(), &context.address, context.tls.clone());
        Ok(Self { as_node: of_node()?, anonymous: of_node()?.calling_as(Caller::Client) })
    }

    fn fetch(&mut self, address: &str, request: StatusRequest) -> Result<Bytes, Failure> {
        let query = [MAGIC, &codec::to_bytes(&request)[..]].concat();
        if let Answer::Reply(reply) = call(&mut self.as_node, address, Ask::Query(query.into()))?
            && reply.starts_with(MAGIC)
        {
            return Ok(reply.slice(MAGIC.len()..));
        }

        // A node without the HTTP front end has only the native reports.
        let link = if request.is_anonymous { &mut self.anonymous } else { &mut self.as_node };
        let status = call(link, address, Ask::Status)?;
        match (status, call(link, address, Ask::Members)?) {
            (Answer::Status(status), Answer::Members(report)) if status.id == request.id => {
                Ok(status::of_reports(&status, &report).to_string().into())
            }
            _ => Err(Failure::Unavailable(format!(
                "the server at {address} does not answer as this node"
            ))),
        }
    }

    fn fetch_load(&mut self, members: &[(NodeId, String)]) -> Result<Bytes, Failure> {
        let failed = |error: io::Error| Failure::Unavailable(error.to_string());
        let link = &mut self.as_node;
        let mut completions = Vec::new();
        link.wait(Duration::ZERO, &mut completions).map_err(failed)?;
        for (place, (_, address)) in members.iter().enumerate() {
            let ask = Ask::Replay(report::REQUEST.into());
            link.ask(0, (place, address), place, (ask, 0), LOAD_TIMEOUT);
        }

        let mut answers = BTreeMap::new();
        while answers.len() < members.len() {
            link.wait(Duration::MAX, &mut completions).map_err(failed)?;
            for completion in completions.drain(..) {
                let answer = completion.result.map(|answered| answered.answer);
                let answer = answer.map_err(|why| why.to_string());
                answers
                    .insert(members[completion.tag].0, answer.and_then(unless_of_another_release));
            }
        }
        Ok(ClusterLoad::of(answers).json().to_string().into())
    }
}

fn call(link: &mut Multiplexer, address: &str, ask: Ask) -> Result<Answer, Failure> {
    let failed = |error: io::Error| Failure::Unavailable(error.to_string());
    let mut completions = Vec::new();
    // Drops the connection if the member has closed it since the last call.
    link.wait(Duration::ZERO, &mut completions).map_err(failed)?;
    link.ask(0, (0, address), 0, (ask, 0), TIMEOUT);

    loop {
        link.wait(Duration::MAX, &mut completions).map_err(failed)?;
        if let Some(completion) = completions.pop() {
            return match completion.result.map(|answered| answered.answer) {
                Ok(Answer::Denied(why)) => Err(Failure::Denied(why)),
                Ok(answer) => Ok(answer),
                Err(error) => Err(Failure::Unavailable(error.to_string())),
            };
        }
    }
}
