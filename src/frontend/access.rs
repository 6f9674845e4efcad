//! Authenticates the clients of the front ends.
//!
//! This takes two steps, because a node's copy of the users may be stale:
//!
//! 1. [`Frontend::log_in`] verifies a credential against that copy. If the copy may be stale, the
//!    identity is *provisional* and grants only diagnostics.
//! 2. [`Frontend::confirm`] waits until the node knows that its copy is current, and then checks
//!    the identity again.
//!
//! Requests on keys and users are authorized at their place in the log. Whatever a node answers by
//! itself needs a confirmation: logins, tokens, each piece of a backup, membership changes,
//! transfers, watches, subscriptions, and the Redis commands that show or affect other clients.
//! Anonymous clients need one too, because the node may have missed the first user. See "A stale
//! node grants nothing" in `SECURITY.md`.

use std::sync::Arc;
use std::time::Duration;

use super::Frontend;
use super::forwarder::{OUTAGE, REQUEST_TIMEOUT};
use crate::client::LONGEST_CALL;
use crate::net::{ConfirmTimeout, ConnectionHandle, LoginCallback, LoginError};
use crate::users::ConnectionIdentity;
use crate::wire::handshake::Login;

/// A client's identity, or why the node has rejected the client or cannot authenticate it now.
pub(crate) type Verdict = Result<ConnectionIdentity, LoginError>;

/// The client that waits for a verdict.
#[derive(Clone)]
pub(crate) enum Client {
    /// A connection that reads nothing meanwhile, and therefore must not time out.
    Connection(ConnectionHandle),
    /// One of many calls on a connection.
    #[cfg(feature = "cli")]
    Call(crate::net::LoginClient),
}

/// The part of the node's state that must be current for a confirmation.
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

    /// Waits until the `scope` is current, and calls `then` with an identity that is not
    /// provisional, or with an error.
    ///
    /// `login` is the credential of a provisional `identity`. If the confirmation rejects the
    /// identity, the node verifies `login` again: the same password may have been set again, with
    /// another salt.
    pub fn confirm(
        self: &Arc<Self>,
        scope: Scope,
        client: Client,
        identity: ConnectionIdentity,
        login: Option<Login>,
        then: impl FnOnce(Verdict) + Send + 'static,
    ) {
        let frontend = self.clone();
        let began = self.forwarder.now();
        let had_leader = self.forwarder.has_leader();

        let on_verdict = move |verdict| {
            // A client that left during an outage must not have its request run afterwards. The
            // forwarder drops such requests, but never sees an outage that they waited out here.
            let is_abandoned =
                !had_leader && client.has_hung_up() && frontend.forwarder.now() >= began + OUTAGE;
            if is_abandoned {
                return then(Err(LoginError::NotNow("the node has had no leader".into())));
            }

            match (verdict, login) {
                (Err(LoginError::Wrong(_)), Some(login)) => {
                    frontend.log_in(client, login, |verdict| then(reject_provisional(verdict)));
                }
                (verdict, _) => then(reject_provisional(verdict)),
            }
        };

        self.await_current_users(scope, identity, began + LONGEST_CALL, Box::new(on_verdict));
    }

    /// Asks the node for a confirmation. Repeats one that times out while the leader is only busy,
    /// until the `deadline`, because forwarded requests wait for such a leader too.
    fn await_current_users(
        self: &Arc<Self>,
        scope: Scope,
        identity: ConnectionIdentity,
        deadline: Duration,
        then: LoginCallback,
    ) {
        let frontend = self.clone();
        let began = self.forwarder.now();
        let on_verdict = move |verdict: Verdict| {
            // The error does not say whether it is a timeout, so a late one counts as such.
            let retry_window = began + REQUEST_TIMEOUT / 2..deadline;
            let may_retry = matches!(verdict, Err(LoginError::NotNow(_)))
                && retry_window.contains(&frontend.forwarder.now());
            if !may_retry {
                return then(verdict);
            }

            // The node may call back under a lock that these checks need.
            frontend.clone().on_event_loop(move |_| {
                let is_leader_busy = frontend.forwarder.has_leader() && !frontend.is_stalled();
                if is_leader_busy {
                    frontend.await_current_users(scope, identity, deadline, then);
                } else {
                    then(verdict);
                }
            });
        };

        let timeout = ConfirmTimeout::AcrossElections(REQUEST_TIMEOUT);
        let forwarder = self.forwarder.clone();
        self.on_event_loop(move |node| match forwarder.node() {
            Some(local) if scope == Scope::Login => {
                local.api.confirm_login(identity, timeout, Box::new(on_verdict));
            }
            _ => node.confirm(identity, timeout, Box::new(on_verdict)),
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
        let on_verdict = move |_: Verdict| frontend.on_event_loop(move |_| then());
        let timeout = ConfirmTimeout::AcrossElections(limit);
        self.on_event_loop(move |node| {
            node.confirm(ConnectionIdentity::Anonymous, timeout, Box::new(on_verdict));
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
            Ok(identity) if identity.is_provisional() => {
                frontend.confirm(Scope::Login, client, identity, Some(login), then)
            }
            verdict => then(verdict),
        });
    }
}

fn reject_provisional(verdict: Verdict) -> Verdict {
    match verdict {
        Ok(identity) if identity.is_provisional() => {
            Err(LoginError::NotNow("the login cannot be confirmed now".into()))
        }
        verdict => verdict,
    }
}
