//! Turns a credential into an identity that the node has confirmed.
//!
//! A node's users may be outdated, so unconfirmed users grant only diagnostics. See "A stale
//! node grants nothing" in `SECURITY.md`.
//!
//! Requests on keys and users are checked at their place in the log. What a node answers by itself
//! needs a confirmation: logins, tokens, each piece of a backup, membership changes, transfers,
//! watches, subscriptions, and the Redis commands that show or affect other clients. Anonymous
//! clients need one too, because the node may have missed the first user.

use std::sync::Arc;
use std::time::Duration;

use super::Frontend;
use super::forwarder::{OUTAGE, REQUEST_TIMEOUT};
use crate::client::LONGEST_CALL;
use crate::net::{ConfirmTimeout, ConnectionHandle, LoginCallback, LoginError};
use crate::users::ConnectionIdentity;
use crate::wire::handshake::Login;

/// A client's identity, or why the node has refused or cannot tell it.
pub(crate) type Verdict = Result<ConnectionIdentity, LoginError>;

/// Who waits for a verdict.
#[derive(Clone)]
pub(crate) enum Client {
    /// A connection that reads nothing meanwhile, and therefore must not time out.
    Connection(ConnectionHandle),
    /// One of many calls on a connection.
    #[cfg(feature = "cli")]
    Call(crate::net::LoginClient),
}

/// What a confirmation finds to be current.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The client's own user. This does not wait for a slow command.
    Login,
    /// All users, and the rest of the node's state.
    State,
}

impl Client {
    fn has_hung_up(&self) -> bool {
        match self {
            Self::Connection(conn) => conn.has_hung_up(),
            #[cfg(feature = "cli")]
            Self::Call(client) => client.has_hung_up(),
        }
    }
}

impl Frontend {
    /// Verifies a credential; the node throttles and audits failures. The identity may be
    /// provisional. `then` runs on any thread and must not block.
    pub fn log_in(
        &self,
        client: Client,
        login: Login,
        then: impl FnOnce(Verdict) + Send + 'static,
    ) {
        self.on_event_loop(move |node| match client {
            Client::Connection(conn) => conn.log_in(node, login, Box::new(then)),
            #[cfg(feature = "cli")]
            Client::Call(client) => node.queue_login(login, client, Box::new(then)),
        });
    }

    /// Waits until the `scope` is current, and passes on an identity that is not provisional.
    ///
    /// `login` is the credential of a provisional `who`. If the confirmation rejects `who`, the
    /// node verifies `login` again: the same password may have been set again, with another salt.
    pub fn confirm(
        self: &Arc<Self>,
        scope: Scope,
        client: Client,
        who: ConnectionIdentity,
        login: Option<Login>,
        then: impl FnOnce(Verdict) + Send + 'static,
    ) {
        let frontend = self.clone();
        let began = self.forwarder.now();
        let had_leader = self.forwarder.has_leader();

        let confirmed = move |verdict| match (verdict, login) {
            // The forwarder drops abandoned requests, but cannot see an outage that passed here.
            _ if !had_leader
                && client.has_hung_up()
                && frontend.forwarder.now() >= began + OUTAGE =>
            {
                then(Err(LoginError::NotNow("the node has had no leader".into())));
            }
            (Err(LoginError::Wrong(_)), Some(login)) => {
                frontend.log_in(client, login, |verdict| then(unless_provisional(verdict)));
            }
            (verdict, _) => then(unless_provisional(verdict)),
        };

        self.await_current_users(scope, who, began + LONGEST_CALL, Box::new(confirmed));
    }

    /// Repeats a confirmation that has timed out while the leader is busy, because forwarded
    /// requests wait for such a leader too.
    fn await_current_users(
        self: &Arc<Self>,
        scope: Scope,
        who: ConnectionIdentity,
        deadline: Duration,
        then: LoginCallback,
    ) {
        let frontend = self.clone();
        let began = self.forwarder.now();
        let answered = move |verdict: Verdict| {
            let timed_out = began + REQUEST_TIMEOUT / 2..deadline;
            if !matches!(verdict, Err(LoginError::NotNow(_)))
                || !timed_out.contains(&frontend.forwarder.now())
            {
                return then(verdict);
            }

            // The node may call back under a lock that these checks need.
            frontend.clone().on_event_loop(move |_| {
                if frontend.forwarder.has_leader() && !frontend.is_stalled() {
                    frontend.await_current_users(scope, who, deadline, then);
                } else {
                    then(verdict);
                }
            });
        };

        let timeout = ConfirmTimeout::AcrossElections(REQUEST_TIMEOUT);
        let forwarder = self.forwarder.clone();
        self.on_event_loop(move |node| match forwarder.node() {
            Some(local) if scope == Scope::Login => {
                local.api.confirm_login(who, timeout, Box::new(answered));
            }
            _ => node.confirm(who, timeout, Box::new(answered)),
        });
    }

    /// Calls `then` on the event loop once the node has confirmed that its state is current, or has
    /// failed to within `limit`.
    #[cfg(feature = "cli")]
    pub fn after_catching_up(
        self: &Arc<Self>,
        limit: Duration,
        then: impl FnOnce() + Send + 'static,
    ) {
        let frontend = self.clone();
        let ended = move |_: Verdict| frontend.on_event_loop(move |_| then());
        let timeout = ConfirmTimeout::AcrossElections(limit);
        self.on_event_loop(move |node| {
            node.confirm(ConnectionIdentity::Anonymous, timeout, Box::new(ended));
        });
    }

    /// [Logs in](Self::log_in), and [confirms](Self::confirm) a provisional identity.
    #[cfg(feature = "cli")]
    pub fn authenticate(
        self: &Arc<Self>,
        client: Client,
        login: Login,
        then: impl FnOnce(Verdict) + Send + 'static,
    ) {
        let frontend = self.clone();
        self.log_in(client.clone(), login.clone(), move |verdict| match verdict {
            Ok(who) if who.is_provisional() => {
                frontend.confirm(Scope::Login, client, who, Some(login), then)
            }
            verdict => then(verdict),
        });
    }
}

fn unless_provisional(verdict: Verdict) -> Verdict {
    match verdict {
        Ok(who) if who.is_provisional() => {
            Err(LoginError::NotNow("the login cannot be confirmed now".into()))
        }
        verdict => verdict,
    }
}
