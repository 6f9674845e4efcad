//! The `http` thread, which authorizes and serves requests off the event loop.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use mio::Waker;
use parking_lot::Mutex;

use super::exchange::Exchange;
use super::gateway::{Gateway, Responder};
use super::key_requests::{KeyRequest, Sent};
use super::members::{self, Fetched, Members, StatusRequest, Wanted};
use super::request::split_at_user;
use super::response::{Response, Status};
use super::routes::Route;
use super::streams::Http2;
use super::watch::Streams;
use super::{hosts, keys, metrics, status};
use crate::client::{Completion, Error, Multiplexer};
use crate::frontend::Frontend;
use crate::frontend::access::{Client, Verdict};
use crate::kv::{Query, Reply};
use crate::net::{
    ConfirmTimeout, LoginError, NodeContext, Overview, ReplyTo, Sharing, UserRefusal,
};
use crate::raft::NodeId;
use crate::users::{ConnectionIdentity, LOG_IN, Principal};
use crate::util::latency::{MAX_ROUND_TRIP, allowance};
use crate::wire::client::{Answer, Ask};
use crate::wire::codec;
use crate::wire::handshake::Login;

/// The timeout of the readiness read. Probes usually wait at least a second.
const PROBE_TIMEOUT: Duration = Duration::from_millis(800);

/// The self-contained web page.
const PAGE: &str = concat!(
    "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>raftkv</title>",
    "<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">",
    "<link rel=\"icon\" href=\"data:,\"><style>",
    include_str!("page/style.css"),
    "</style><body>",
    include_str!("page/index.html"),
    "<script>",
    include_str!("page/program.js"),
    include_str!("page/login.js"),
    include_str!("page/drafts.js"),
    include_str!("page/value.js"),
    include_str!("page/editor.js"),
    include_str!("page/du.js"),
    include_str!("page/load.js"),
    include_str!("page/keys.js"),
    "</script></body></html>\n",
);

/// Work for the thread. A connection has at most one job.
pub enum Job {
    /// A new request, or one whose credentials the node has checked.
    Request(Box<(Route, Exchange)>),
    /// The store's result for a request on keys.
    Result(Box<KeyRequest>, Sent, Result<Reply, Error>),
    /// The answer to the watch poll with this tag.
    Polled(usize, Answer),
    /// Another member's status.
    Fetched(Box<Fetched>),
    /// Another member's request for this node's status.
    FromMember(Bytes, ReplyTo),
    /// The user of the watch with this id has lost its connection.
    EndWatch(usize, UserRefusal),
    /// The node is stopping.
    EndWatches,
}

/// A handle to the thread.
pub struct Worker {
    pub frontend: Arc<Frontend>,
    has_gateway: bool,
    inbox: Mutex<Vec<Job>>,
    waker: Waker,
    is_stopping: AtomicBool,
}

/// Readiness probes by read id. Concurrent probes share one read on the leader.
type Waiting = BTreeMap<usize, (Overview, Vec<(Verbosity, Exchange)>)>;

/// The detail in a readiness response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verbosity {
    Nothing,
    /// List the checks only if one fails.
    OnFailure,
    All,
}

impl Worker {
    /// Starts the thread.
    pub fn start(
        frontend: Arc<Frontend>,
        mut gateway: Option<Box<dyn Gateway>>,
    ) -> io::Result<(Arc<Self>, JoinHandle<()>)> {
        let context = &frontend.context;
        let multiplexer =
            Multiplexer::of_node(context.cluster.clone(), &context.address, context.tls.clone())?;
        let worker = Arc::new(Self {
            frontend,
            has_gateway: gateway.is_some(),
            inbox: Mutex::default(),
            waker: multiplexer.waker()?,
            is_stopping: AtomicBool::new(false),
        });

        if let Some(gateway) = &mut gateway {
            gateway.attach(Http2(worker.clone()));
        }

        let shared = worker.clone();
        let thread = thread::Builder::new().name("http".into()).spawn(move || {
            if let Err(error) = shared.run(multiplexer, gateway) {
                log::error!("the HTTP worker stopped: {error}");
            }
        })?;
        Ok((worker, thread))
    }

    pub fn context(&self) -> &NodeContext {
        &self.frontend.context
    }

    /// Serves a new request, on the event loop.
    pub fn route(&self, exchange: Exchange) {
        let is_at_metrics_port = exchange.output.conn.is_at_metrics_port();
        match Route::of(&exchange.request, self.has_gateway, is_at_metrics_port) {
            Ok(route) => self.submit(route, exchange),
            Err(response) => exchange.respond(response),
        }
    }

    /// Queues a request for the thread.
    fn submit(&self, route: Route, exchange: Exchange) {
        self.queue(Job::Request(Box::new((route, exchange))));
    }

    pub fn queue(&self, job: Job) {
        let mut inbox = self.inbox.lock();
        // Checked under the lock: after the stop, nothing would drop the job.
        if self.is_stopping.load(Ordering::SeqCst) {
            return;
        }
        inbox.push(job);
        // If the inbox was not empty, a wake-up is already pending.
        if inbox.len() == 1 {
            self.wake();
        }
    }

    /// Verifies the request's credentials, and submits it again with the verdict.
    fn log_in(self: &Arc<Self>, login: Login, route: Route, mut exchange: Exchange) {
        let worker = self.clone();
        let client = Client::Connection(exchange.output.conn.clone());
        let then = move |verdict: Verdict| {
            if let Ok(who) = verdict
                && let Err(refusal) = exchange.output.conn.admit(who, Sharing::Shared)
            {
                let status = match refusal {
                    UserRefusal::Withdrawn(_) => Status::Forbidden,
                    UserRefusal::TooMany { .. } => Status::TooManyRequests,
                };
                return exchange.refuse(status, &refusal.to_string());
            }
            // Set before the event loop resumes the connection and gives it a slot.
            exchange.is_authenticated.fetch_or(verdict.is_ok(), Ordering::SeqCst);
            exchange.auth_result = Some(verdict);
            worker.submit(route, exchange);
        };
        match route {
            Route::Keys | Route::Load => self.frontend.authenticate(client, login, then),
            // Diagnostics accept a provisional login.
            _ => self.frontend.log_in(client, login, then),
        }
    }

    /// Asks whether the node follows the log, and submits the request again with the answer.
    fn check_readiness(self: &Arc<Self>, route: Route, mut exchange: Exchange) {
        let worker = self.clone();
        let then = Box::new(move |verdict| {
            exchange.is_current = Some(verdict);
            worker.submit(route, exchange);
        });
        let timeout = ConfirmTimeout::WhileLed(PROBE_TIMEOUT);
        self.frontend
            .on_event_loop(move |node| node.confirm(ConnectionIdentity::Anonymous, timeout, then));
    }

    /// Stops the thread, and drops the unanswered requests.
    pub fn close(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.wake();
        self.frontend.stop();
        let jobs = std::mem::take(&mut *self.inbox.lock());
        drop(jobs);
    }

    fn wake(&self) {
        if let Err(error) = self.waker.wake() {
            log::error!("cannot wake the HTTP worker: {error}");
        }
    }

    fn run(
        self: &Arc<Self>,
        mut multiplexer: Multiplexer,
        mut gateway: Option<Box<dyn Gateway>>,
    ) -> io::Result<()> {
        let mut completions = Vec::new();
        let mut waiting = Waiting::new();
        let mut last_tag = 0;
        let mut streams = Streams::new(&self.frontend);
        let mut members = Members::default();

        while !self.is_stopping.load(Ordering::SeqCst) {
            let jobs = std::mem::take(&mut *self.inbox.lock());
            let mut requests = Vec::new();
            for job in jobs {
                match job {
                    Job::Request(request) => requests.push(*request),
                    Job::Result(request, sent, result) => {
                        request.finish(self, &mut streams, sent, result)
                    }
                    Job::Polled(tag, answer) => streams.on_answer(multiplexer.now(), tag, answer),
                    Job::EndWatch(id, refusal) => streams.end(id, &refusal),
                    Job::EndWatches => streams.end_all(),
                    Job::Fetched(fetched) => members.finish(multiplexer.now(), *fetched),
                    Job::FromMember(request, reply) => {
                        let context = self.context();
                        reply.send(members::answer(context, &context.api.overview(), &request));
                    }
                }
            }

            if !requests.is_empty() {
                let overview = self.context().api.overview();
                let mut batch = Batch {
                    worker: self,
                    overview: &overview,
                    streams: &streams,
                    members: &mut members,
                    now: multiplexer.now(),
                    gateway: &mut gateway,
                    ready: Vec::new(),
                    metrics: None,
                    status: None,
                };
                requests.into_iter().for_each(|(route, exchange)| batch.authorize(route, exchange));

                let ready = batch.ready;
                if !ready.is_empty() {
                    last_tag += 1;
                    self.ask_leader(&overview, last_tag, read_timeout(&ready), &mut multiplexer);
                    waiting.insert(last_tag, (overview, ready));
                }
            }

            streams.poll(multiplexer.now(), self);
            let due =
                gateway.as_mut().map_or(Duration::MAX, |gateway| gateway.poll(multiplexer.now()));
            let due = due.min(members.poll(multiplexer.now()));
            multiplexer.wait(due.min(streams.due()), &mut completions)?;

            for completion in completions.drain(..) {
                if let Some((overview, probes)) = waiting.remove(&completion.tag) {
                    respond_to_probes(&overview, completion, probes);
                }
            }
        }
        Ok(())
    }

    /// Where this node dials a member. Its own advertised address may be unreachable from here.
    fn dialled(&self, address: &str) -> String {
        if self.context().is_at(address) {
            return match self.context().listens {
                // A connection to `[::]` goes to `::1`, which a container without IPv6 lacks.
                any if any.ip().is_unspecified() => format!("127.0.0.1:{}", any.port()),
                listens => listens.to_string(),
            };
        }
        let other = self.frontend.forwarder.dial_address.get();
        let other = other.and_then(|dial_address| dial_address(address));
        other.unwrap_or_else(|| address.to_string())
    }

    /// Sends the readiness read to the leader, or to this node if no leader is known.
    fn ask_leader(
        &self,
        overview: &Overview,
        tag: usize,
        timeout: Duration,
        multiplexer: &mut Multiplexer,
    ) {
        let status = &overview.status;
        let mut members = status.routes().iter();
        let leader = members.find(|(id, _)| Some(*id) == status.leader && *id != status.id);
        let address = &self.dialled(leader.map_or(&self.context().address, |(_, address)| address));

        let query = Query::Get { key: Bytes::from_static(b"readyz") };
        let principal = self.context().own_principal();
        let ask = Ask::Query(principal.with_header(&codec::to_bytes(&query)));

        multiplexer.ask(0, (0, address), tag, (ask, 0), timeout);
    }
}

/// Serves one drained inbox from a single overview of the node.
struct Batch<'a> {
    worker: &'a Arc<Worker>,
    overview: &'a Overview,
    streams: &'a Streams,
    members: &'a mut Members,
    now: Duration,
    gateway: &'a mut Option<Box<dyn Gateway>>,
    /// The readiness probes in this batch.
    ready: Vec<(Verbosity, Exchange)>,
    metrics: Option<Bytes>,
    status: Option<Bytes>,
}

impl Batch<'_> {
    /// Checks the host, origin and credentials, then serves the request.
    fn authorize(&mut self, route: Route, mut exchange: Exchange) {
        let context = self.worker.context();
        let overview = self.overview;
        let host = &exchange.request.host;
        let conn = &exchange.output.conn;
        let is_encrypted = conn.is_encrypted();
        let is_at_metrics_port = conn.is_at_metrics_port();

        // These routes return no data without a token. A page cannot log in unnoticed, because a
        // browser sends its origin with every POST.
        let takes_any_host = context.refuses_anonymous()
            && matches!(route, Route::Gateway | Route::Ready { is_verbose: false })
            && exchange.request.origin.is_none();
        // Check this first, so that another site cannot even test passwords.
        if !is_encrypted && !takes_any_host && !hosts::is_known(host, context, overview) {
            let why = hosts::explain(host);
            return exchange.respond(Response::text(Status::Misdirected, why));
        }

        exchange.allowed_origin =
            status::allowed_origin(context, overview, &exchange.request, is_encrypted);
        let is_foreign = exchange.request.origin.is_some() && exchange.allowed_origin.is_none();
        if is_foreign
            && matches!(route, Route::Keys | Route::Gateway | Route::Preflight)
            && let Err(why) = hosts::check_proxied_page(&exchange.request, context, overview)
        {
            return exchange.respond(Response::text(Status::Forbidden, why));
        }

        if !context.refuses_anonymous() || route.is_public() || is_at_metrics_port {
            return self.answer(route, Principal::Anonymous, exchange);
        }

        if let Some(login) = &mut exchange.request.login {
            split_at_user(login, &context.api.users());
        }
        let principal = match exchange.auth_result.clone() {
            Some(Ok(ConnectionIdentity::User(id))) => Principal::NodeFor(id),
            Some(Err(LoginError::NotNow(why))) => {
                return exchange.refuse(Status::Unavailable, &why);
            }
            Some(Err(LoginError::Wrong(why))) => {
                return exchange.refuse(Status::Unauthorized, &why);
            }
            None if let Some(login) = exchange.request.login.clone() => {
                return self.worker.log_in(login, route, exchange);
            }
            _ => return exchange.refuse(Status::Unauthorized, LOG_IN),
        };
        self.answer(route, principal, exchange);
    }

    fn answer(&mut self, route: Route, principal: Principal, exchange: Exchange) {
        let context = self.worker.context();
        let overview = self.overview;

        let response = match route {
            Route::Page => Response::new(Status::Ok, "text/html; charset=utf-8", PAGE),
            Route::Ready { .. } | Route::Load if exchange.is_current.is_none() => {
                return self.worker.check_readiness(route, exchange);
            }
            Route::Ready { is_verbose } => {
                let verbosity = if is_verbose {
                    Verbosity::All
                } else if context.refuses_anonymous() {
                    Verbosity::Nothing
                } else {
                    Verbosity::OnFailure
                };
                return self.ready.push((verbosity, exchange));
            }
            Route::Metrics => {
                let node = self.worker.frontend.forwarder.node();
                let text = self.metrics.get_or_insert_with(|| {
                    let calls = self.gateway.as_ref().map(|gateway| gateway.calls());
                    metrics::text(overview, node, calls.as_deref()).into()
                });
                Response::new(Status::Ok, metrics::MEDIA_TYPE, text.clone())
            }
            Route::Status(Some(id)) if id != overview.status.id => {
                return self.ask_member(id, principal, exchange);
            }
            Route::Load => return self.ask_for_load(principal, exchange),
            Route::Status(_) => {
                let render = || status::json(context, overview).to_string().into();
                Response::json(Status::Ok, self.status.get_or_insert_with(render).clone())
            }
            Route::User => {
                let user = status::user(&context.api.users(), principal, &exchange.request);
                Response::json(Status::Ok, user.to_string())
            }
            // `Request::is_same_origin` relies on `x-requested-with` not being allowed here.
            Route::Preflight => Response::text(Status::NoContent, "")
                .with("access-control-allow-methods", "GET, PUT, PATCH, DELETE")
                .with("access-control-allow-headers", "authorization, if-match, if-none-match")
                .with("access-control-max-age", 600),
            Route::Keys => return self.forward(principal, exchange),
            Route::Gateway => return self.pass_to_gateway(exchange),
        };
        exchange.respond(response);
    }

    fn ask_member(&mut self, id: NodeId, principal: Principal, exchange: Exchange) {
        let mut members = self.overview.status.members.iter();
        let Some((_, address)) = members.find(|(member, _)| *member == id) else {
            let why = format!("node {id} is not a member: /status lists the members");
            return exchange.refuse(Status::NotFound, &why);
        };
        let request = StatusRequest { id, is_anonymous: principal == Principal::Anonymous };
        let members = vec![(id, self.worker.dialled(address))];
        self.members.ask(self.worker, self.now, Wanted::Status(request), members, exchange);
    }

    /// The members give their load to any node, so this node must check the client's rights. The
    /// check needs confirmed users, or a stale node would serve a removed administrator.
    fn ask_for_load(&mut self, principal: Principal, exchange: Exchange) {
        if let Some(Err(LoginError::NotNow(why) | LoginError::Wrong(why))) = &exchange.is_current {
            let why = why.clone();
            return exchange.refuse(Status::Unavailable, &why);
        }
        if let Err(why) = self.worker.context().api.users().allow_all(principal) {
            return exchange.refuse(Status::Forbidden, &why);
        }
        let members = self.overview.status.members.iter();
        let members = members.map(|(id, address)| (*id, self.worker.dialled(address))).collect();
        self.members.ask(self.worker, self.now, Wanted::Load, members, exchange);
    }

    fn pass_to_gateway(&mut self, mut exchange: Exchange) {
        let gateway = self.gateway.as_mut().expect("only a gateway's requests have this route");
        let streams = self.streams;
        let may_wait = gateway.may_wait(&exchange.request.path);
        if may_wait && let Some(why) = streams.refusal() {
            return exchange.refuse(Status::Unavailable, &why);
        }

        let place = may_wait.then(|| streams.etcd_places.clone());
        let request = exchange.request.clone();
        exchange.request.body = Bytes::new();
        gateway.serve(request, Responder::new(exchange, place));
    }

    fn forward(&mut self, principal: Principal, exchange: Exchange) {
        match keys::translate(&exchange.request) {
            Ok((op, request)) => {
                let key_request = KeyRequest { exchange, op, principal };
                key_request.send(self.worker, request);
            }
            Err(why) => exchange.refuse(Status::BadRequest, &why),
        }
    }
}

/// The timeout of the read for these probes. A leader that has just confirmed this node's state is
/// not silent, but it may be distant.
fn read_timeout(probes: &[(Verbosity, Exchange)]) -> Duration {
    let mut confirmations = probes.iter().map(|(_, exchange)| &exchange.is_current);
    if confirmations.any(|confirmation| matches!(confirmation, Some(Ok(_)))) {
        allowance(MAX_ROUND_TRIP)
    } else {
        PROBE_TIMEOUT
    }
}

fn respond_to_probes(
    overview: &Overview,
    completion: Completion,
    probes: Vec<(Verbosity, Exchange)>,
) {
    let checks = status::checks(overview, completion.result.map(|answered| answered.answer));
    let is_ready = checks.iter().all(|check| check.result.is_ok());

    let mut report = String::new();
    for check in &checks {
        let (mark, text) = match &check.result {
            Ok(text) => ('+', text),
            Err(text) => ('-', text),
        };
        report += &format!("[{mark}] {}: {text}\n", check.name);
    }

    for (verbosity, exchange) in probes {
        let mut report = report.clone();
        let mut is_ready = is_ready;
        // The leader also answers a node that was removed, or that does not apply its log.
        if is_ready && let Some(Err(LoginError::NotNow(why))) = &exchange.is_current {
            report += &format!("[-] log: {why}\n");
            is_ready = false;
        }

        let (status, word) =
            if is_ready { (Status::Ok, "ready\n") } else { (Status::Unavailable, "not ready\n") };
        let text = if verbosity == Verbosity::All || verbosity == Verbosity::OnFailure && !is_ready
        {
            format!("{report}{word}")
        } else {
            word.to_string()
        };
        exchange.respond(Response::text(status, text));
    }
}

#[cfg(test)]
mod tests;
