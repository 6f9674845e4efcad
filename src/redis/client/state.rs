//! The state that commands read and change on their own connection.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::info::{ClientInfo, LastCommand};
use super::queue::Queue;
use super::responder::Responder;
use crate::kv::redis::request::Call;
use crate::net::LoginError;
use crate::redis::accounting::PendingRequest;
use crate::redis::blocking::read_ahead::ReadAhead;
use crate::redis::outage::OutageErrors;
use crate::redis::pubsub::tracking::Tracking;
use crate::redis::server::Server;
use crate::resp::{Value, Version};
use crate::users::{ConnectionIdentity, Principal};

pub struct ClientState {
    pub server: Arc<Server>,
    pub info: Arc<ClientInfo>,
    pub version: Version,
    pub reply_mode: ReplyMode,
    /// The commands between `MULTI` and `EXEC`.
    pub queue: Option<Queue>,
    /// Whether the client has read the cluster topology, and so understands `MOVED`.
    pub is_cluster_aware: bool,
    /// Set by `CLIENT CAPA redirect`.
    pub can_be_redirected: bool,
    /// Set by `READONLY`: reads are not redirected.
    pub is_readonly: bool,
    /// Whether the client has subscribed to anything since it connected.
    pub has_subscribed: bool,
    /// Set by `CLIENT TRACKING ON`.
    pub tracking: Option<Arc<Tracking>>,
    /// Set by `CLIENT CACHING`, for the next command or transaction.
    pub is_after_caching: bool,
    /// Set by `MONITOR`.
    pub is_monitor: bool,
    /// The command that was admitted last.
    pub last: Option<LastCommand>,
    /// Whether the connection closes after the pending reply.
    pub is_closing: bool,
    /// The result of the current command's login.
    pub auth_result: AuthResult,
    /// Whether the last `SELECT` was refused. Some clients ignore the error, and would then modify
    /// another database by mistake.
    pub has_no_database: bool,
    pub read_ahead: ReadAhead,
    /// How many commands `--open-sentinel` has admitted without a login. `RESET` keeps the count.
    pub lookups: u8,
}

/// The result of an authentication; `None` while it is pending.
pub type AuthResult = Arc<Mutex<Option<Result<ConnectionIdentity, LoginError>>>>;

/// The `CLIENT REPLY` mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyMode {
    All,
    None,
    /// Suppress this reply and the next.
    SkipNext,
    /// Suppress this reply only.
    Skip,
}

impl ClientState {
    pub fn new(server: Arc<Server>, info: Arc<ClientInfo>) -> Self {
        Self {
            server,
            info,
            version: Version::Two,
            reply_mode: ReplyMode::All,
            queue: None,
            is_cluster_aware: false,
            can_be_redirected: false,
            is_readonly: false,
            has_subscribed: false,
            tracking: None,
            is_after_caching: false,
            is_monitor: false,
            last: None,
            is_closing: false,
            auth_result: AuthResult::default(),
            has_no_database: false,
            read_ahead: ReadAhead::default(),
            lookups: 0,
        }
    }

    /// Suspends the connection until the returned responder has replied.
    pub fn responder(&self, pending: PendingRequest) -> Responder {
        let is_muted = self.reply_mode != ReplyMode::All;
        let errors = self.outage_errors(pending.args.name());
        Responder::new(self.version, is_muted, errors, self.tracking.clone(), pending)
    }

    /// The errors for the command with this name. Cluster clients and users of `ONCE` know the
    /// errors of a cluster, and retry on them.
    pub fn outage_errors(&self, name: &[u8]) -> OutageErrors {
        if self.is_cluster_aware || name.eq_ignore_ascii_case(b"once") {
            OutageErrors::Cluster
        } else {
            self.server.outage_errors
        }
    }

    /// A command for the selected database.
    pub fn call(&self, words: Vec<Bytes>) -> Call {
        Call { database: self.info.database(), words }
    }

    pub fn needs_auth(&self) -> bool {
        self.info.principal() == Principal::Anonymous && self.server.context.refuses_anonymous()
    }

    /// Requires administrator rights. Each command that calls this must be listed in
    /// `guards::needs_confirmation`.
    pub fn check_admin(&self) -> Result<(), Value> {
        let users = self.server.context.api.users();
        let allowed = users.allow_all(self.info.principal());
        allowed.map_err(|why| Value::error(format!("NOPERM {why}")))
    }

    /// Whether the client is in RESP2 subscribed mode, which allows only a few commands.
    pub fn in_subscribed_mode(&self) -> bool {
        self.version == Version::Two && self.info.has_subscribed()
    }

    /// Whether the handler that is running was queued by `MULTI`, and so cannot wait.
    pub fn is_in_exec(&self) -> bool {
        self.last.is_some_and(|last| last.name == "exec")
    }

    /// Shows the current state to other threads.
    pub fn publish(&self) {
        let mut attrs = self.info.attrs.lock();
        attrs.last = self.last;
        attrs.queued = self.queue.as_ref().map(Queue::len);
        attrs.queued_bytes = self.queue.as_ref().map_or(0, Queue::bytes);
        attrs.tracking.clone_from(&self.tracking);
        attrs.is_readonly = self.is_readonly;
        attrs.is_monitor = self.is_monitor;
    }

    /// Restores the state of a new connection.
    pub fn reset(&mut self) {
        self.info.set_user(ConnectionIdentity::Anonymous).expect("only users are refused");
        self.info.select(0);
        self.version = Version::Two;
        let mut attrs = self.info.attrs.lock();
        attrs.version = Version::Two;
        attrs.name = Bytes::new();
        attrs.is_no_touch = false;
        drop(attrs);

        self.info.conn.set_protected(false);
        self.server.monitors.remove(self.info.id);
        self.is_monitor = false;

        self.reply_mode = ReplyMode::All;
        self.queue = None;
        self.info.unwatch();
        self.is_cluster_aware = false;
        self.can_be_redirected = false;
        self.is_readonly = false;
        self.has_subscribed = false;
        self.tracking = None;
        self.has_no_database = false;
    }
}
