//! Accepts Redis connections and owns the front end's threads.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;

use super::accounting::Records;
use super::client::coordinator;
use super::connection::Connection;
use super::handlers::persistence;
use super::handlers::redaction::redact;
use super::handlers::table::all_commands;
use super::outage::OutageErrors;
use super::periodic;
use super::pubsub::keyspace_events::EventClasses;
use super::pubsub::notifier::Notifier;
use super::server::Server;
use super::slow_log::SlowLog;
use super::stats::Stats;
use crate::client::Multiplexer;
use crate::frontend::Frontend;
use crate::net::{
    ConnectionHandle, ConnectionHandler, DialAddress, NodeContext, ProtocolServer, ReplyTo, Service,
};

/// How long a stopping node serves other commands after its last blocking pop. A Celery worker
/// records a popped job with a second command, and loses the job if that fails.
const TIME_AFTER_POP: Duration = Duration::from_millis(500);

pub(super) struct Acceptor {
    pub(super) server: Arc<Server>,
    pub(super) threads: Vec<JoinHandle<()>>,
}

/// The settings of the front end, for [`host_with`].
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// What plain clients see during an outage.
    pub outage_errors: OutageErrors,
    /// Whether clients may look up the members' addresses with `SENTINEL` before they log in.
    pub has_open_sentinel: bool,
    /// The initial `notify-keyspace-events`. `None`: events name the effect of each change.
    pub keyspace_events: Option<EventClasses>,
    /// Whether followers are replicas, and `CLUSTER` is served, as Cluster clients need. Otherwise
    /// each node is a standalone primary, because plain clients refuse a replica or a redirect.
    pub has_actual_role: bool,
}

impl Options {
    /// Sets [`outage_errors`](Self::outage_errors).
    #[must_use]
    pub fn with_outage_errors(mut self, errors: OutageErrors) -> Self {
        self.outage_errors = errors;
        self
    }

    /// Sets [`has_open_sentinel`](Self::has_open_sentinel).
    #[must_use]
    pub fn with_open_sentinel(mut self, is_open: bool) -> Self {
        self.has_open_sentinel = is_open;
        self
    }
}

/// Starts the Redis front end for a node that runs the [key/value store](crate::kv::Kv).
///
/// # Errors
/// If a thread or a file descriptor cannot be created.
pub fn host(context: NodeContext) -> io::Result<Box<dyn ProtocolServer>> {
    host_with(context, Options::default())
}

/// As [`host`], with other settings.
///
/// ```
/// use raftkv::redis::{Options, OutageErrors, host_with};
///
/// let mut config = raftkv::node::Config::new(1, [(1, "127.0.0.1:7001".to_string())], "data");
/// config.hosts = vec![|node| {
///     host_with(node, Options::default().with_outage_errors(OutageErrors::Standalone))
/// }];
/// ```
///
/// # Errors
/// As for [`host`].
pub fn host_with(context: NodeContext, options: Options) -> io::Result<Box<dyn ProtocolServer>> {
    Frontend::start(context, |frontend| serve(frontend, options))
}

/// As [`host_with`], on a layer that other front ends share.
pub(crate) fn serve(
    frontend: &Arc<Frontend>,
    options: Options,
) -> io::Result<Box<dyn ProtocolServer>> {
    let context = &frontend.context;
    let connect =
        || Multiplexer::of_node(context.cluster.clone(), &context.address, context.tls.clone());
    let feed = connect()?;
    let peers = connect()?;
    let notifier = Arc::new(Notifier::new(feed.waker()?));
    if let Some(classes) = options.keyspace_events {
        notifier.keyspace_events.set(classes);
    }

    let mut server = new_server(frontend.clone(), notifier);
    server.outage_errors = options.outage_errors;
    server.has_open_sentinel = options.has_open_sentinel;
    server.has_actual_role = options.has_actual_role;
    let server = Arc::new(server);

    // If a thread cannot be started, dropping this stops the others.
    let mut acceptor = Acceptor { server: server.clone(), threads: Vec::new() };
    acceptor.threads.push(coordinator::start(&server, peers)?);
    acceptor.threads.push(thread::Builder::new().name("feed".into()).spawn(move || {
        if let Err(error) = server.notifier.run(feed, &server.router) {
            log::error!("Redis notifications stopped: {error}");
        }
    })?);
    let server = acceptor.server.clone();
    let thread =
        thread::Builder::new().name("upkeep".into()).spawn(move || periodic::run(&server))?;
    acceptor.threads.push(thread);
    Ok(Box::new(acceptor))
}

pub(super) fn new_server(frontend: Arc<Frontend>, notifier: Arc<Notifier>) -> Server {
    let stats = Stats::new(all_commands().map(|command| (command.number, command.spec.name)));
    let records = Records::new(&frontend.context, stats, SlowLog::new(redact));
    Server::new(frontend, notifier, records)
}

impl ProtocolServer for Acceptor {
    fn name(&self) -> &'static str {
        crate::audit::REDIS
    }

    /// Accepts RESP arrays and inline commands, also from a file with a byte-order mark.
    fn knows(&self, first: &[u8]) -> Option<bool> {
        let is_text = |byte: &u8| byte.is_ascii_graphic() || byte.is_ascii_whitespace();
        Some(matches!(first, [0xef, ..] | [0xff, 0xfe, ..]) || first.first().is_some_and(is_text))
    }

    fn receive(&self, conn: ConnectionHandle) -> Box<dyn ConnectionHandler> {
        let stats = &self.server.records.stats;
        stats.connections.add(1);
        conn.keep_while_idle(|| true);
        let info = self.server.register(conn.counting_output(&stats.output_bytes));
        Box::new(Connection::new(self.server.clone(), info))
    }

    fn refuse(&self, why: &str) -> Vec<u8> {
        format!("-ERR {why}\r\n").into()
    }

    fn flush(&self, node: &mut dyn Service) -> bool {
        self.server.notifier.attach(node);
        self.server.router.flush();
        persistence::flush(&self.server, node);
        self.server.frontend.flush(node)
    }

    fn prepare_drain(&self, lasted: Duration) -> bool {
        let has_had_workers = self.server.notifier.stop_popping();
        !has_had_workers || lasted >= TIME_AFTER_POP
    }

    /// A pop that is in flight still gets its reply.
    fn drain(&self) -> bool {
        self.server.notifier.submit(|listeners, _| listeners.blocked.disconnect(true));
        true
    }

    fn knows_node_request(&self, request: &[u8]) -> bool {
        request.starts_with(coordinator::MAGIC)
    }

    fn answer_node(&self, request: Bytes, reply: ReplyTo) {
        self.server.coordinator.answer(request, reply);
    }

    fn set_dial_address(&self, dial_address: DialAddress) {
        let _ = self.server.frontend.forwarder.dial_address.set(dial_address);
    }

    fn turn_away(&self) -> Vec<u8> {
        self.server.records.stats.rejected_connections.add(1);
        b"-ERR max number of clients reached\r\n".to_vec()
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        self.server.stop();
        self.server.coordinator.stop();
        self.server.upkeep.stop();
        for thread in self.threads.drain(..) {
            // A thread that panicked has reported the panic itself.
            let _ = thread.join();
        }
        self.server.pause.end();
        // The threads may have queued more.
        self.server.stop();
        self.server.saves.stop();
        self.server.waits.stop();
    }
}
