//! A connection's logins, and the confirmation that the node's users are current.
//!
//! The node answers both on another thread. The connection reads nothing until then.

use crate::frontend::access::{Client, Scope, Verdict};
use crate::kv::redis::request::{Job, Mode};
use crate::net::{LoginCallback, LoginError, Service};
use crate::redis::client::state::{AuthResult, ClientState};
use crate::redis::command::Command;
use crate::redis::handlers::guards;
use crate::redis::pubsub::access;
use crate::redis::router::Task;
use crate::resp::Value;
use crate::users::MAX_PASSWORD;
use crate::users::name::MAX_TEXT_NAME;
use crate::wire::handshake::Login;

/// The client's identity according to current users, or why the node cannot tell.
pub type Confirmation = Verdict;

#[derive(Default)]
pub struct Authenticator {
    /// The result of the confirmation in flight.
    confirmation: AuthResult,
    /// Set if the read that goes with the confirmation of a subscription has failed.
    failed_read: AuthResult,
    /// The credentials of a provisional login.
    provisional: Option<Login>,
    /// Whether a subscription was admitted, and the client has been subscribing ever since.
    may_subscribe: bool,
    /// Why a confirmation has failed. The rest of the backlog is refused without waiting again.
    failure: Option<String>,
}

/// Whether a command may rely on this node's users.
pub enum Clearance {
    Granted,
    /// The command has to wait for a confirmation.
    Unknown,
    /// The node cannot confirm its users now.
    Unavailable(Value),
    /// The login is no longer valid.
    Revoked(Value),
}

impl Authenticator {
    /// Starts a login. Returns the credentials for [`Self::logged_in`], unless they are too long to
    /// be valid.
    pub fn log_in(client: &ClientState, login: Login, node: &mut dyn Service) -> Option<Login> {
        let is_legal = login.user.len() <= MAX_TEXT_NAME && login.password.len() <= MAX_PASSWORD;
        let credentials = is_legal.then(|| login.clone());
        let tell = await_result(client, &client.auth_result);
        client.info.conn.log_in(node, login, tell);
        credentials
    }

    /// Keeps the credentials if the node has accepted them only provisionally.
    pub fn logged_in(&mut self, client: &ClientState, credentials: Option<Login>) {
        if let Some(Ok(who)) = *client.auth_result.lock() {
            self.provisional = credentials.filter(|_| who.is_provisional());
        }
    }

    /// Starts the confirmation that `command` needs.
    pub fn confirm(&self, client: &ClientState, command: Command) {
        if command.changes_subscriptions() {
            self.read_revision(client);
        }
        let tell = await_result(client, &self.confirmation);
        let conn = client.info.conn.clone();
        let login = self.provisional.clone();
        client.server.frontend.confirm(
            Scope::State,
            Client::Connection(conn),
            client.info.who(),
            login,
            tell,
        );
    }

    /// Brings the router's last revision up to date, so that even a lagging node sends a new
    /// subscriber only later messages.
    fn read_revision(&self, client: &ClientState) {
        let server = &client.server;
        let tell = await_result(client, &self.failed_read);
        let job = Job::of(Mode::Pipeline, []);
        server.router.run(Task::new(server.context.own_principal(), job, move |result, _| {
            if result.is_err() {
                tell(Err(LoginError::NotNow("no leader answers".into())));
            }
        }));
    }

    /// The result of [`Self::confirm`].
    pub fn take_confirmation(&mut self) -> Option<Confirmation> {
        let confirmation = self.confirmation.lock().take();
        if matches!(confirmation, Some(Ok(_))) {
            self.provisional = None;
        }
        self.failed_read.lock().take().or(confirmation)
    }

    /// Lets commands that arrive after a failed confirmation ask for a new one.
    pub fn forget_failure(&mut self) {
        self.failure = None;
    }

    /// Decides on a command, given the `confirmation` that it has waited for, if any.
    pub fn clearance(
        &mut self,
        client: &ClientState,
        command: Command,
        args: &[&[u8]],
        confirmation: Option<Confirmation>,
    ) -> Clearance {
        // A node that turns stale disconnects its subscribers, so they need only one confirmation.
        self.may_subscribe &= client.info.has_subscribed() || client.info.unconfirmed.weight() > 0;
        // A denial needs a new confirmation, because the node may not have applied a new grant yet.
        let is_covered = || {
            self.may_subscribe && command.changes_subscriptions() && {
                let users = client.server.context.api.users();
                access::allow_command(&users, client.info.subscriber(), args).is_ok()
            }
        };
        if !guards::needs_confirmation(client, command, args) || is_covered() {
            return Clearance::Granted;
        }

        match confirmation {
            Some(Ok(who)) => {
                if who != client.info.who()
                    && let Err(error) = client.info.set_user(who)
                {
                    return Clearance::Revoked(error);
                }
                self.may_subscribe |= command.changes_subscriptions();
                return Clearance::Granted;
            }
            Some(Err(LoginError::Wrong(why))) => {
                return Clearance::Revoked(Value::error(format!("NOAUTH {why}")));
            }
            Some(Err(LoginError::NotNow(why))) => self.failure = Some(why),
            None => {}
        }

        self.failure.as_ref().map_or(Clearance::Unknown, |why| {
            let errors = client.outage_errors(args[0]);
            Clearance::Unavailable(errors.not_executed("CLUSTERDOWN", why))
        })
    }
}

/// Reads nothing more from the client until the node has put its result into `slot`.
fn await_result(client: &ClientState, slot: &AuthResult) -> LoginCallback {
    let slot = slot.clone();
    let hold = client.info.conn.hold();
    Box::new(move |result| {
        *slot.lock() = Some(result);
        drop(hold);
    })
}
