//! Turns a credential into an identity that the node has confirmed.
//!
//! A node's users may be outdated, so nothing but diagnostics is granted by them alone. See "A
//! stale node grants nothing" in `SECURITY.md`.

use std::sync::Arc;

use super::Frontend;
use super::forwarder::REQUEST_TIMEOUT;
use crate::net::{ConfirmTimeout, ConnectionHandle, LoginError};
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

    /// Waits until the node's users are current, and passes on an identity that is not provisional.
    ///
    /// `login` is the credential of a provisional `who`. If the confirmation rejects that, it is
    /// verified once more: the same password may have been set again, with another salt.
    pub fn confirm(
        self: &Arc<Self>,
        client: Client,
        who: ConnectionIdentity,
        login: Option<Login>,
        then: impl FnOnce(Verdict) + Send + 'static,
    ) {
        let frontend = self.clone();
        let confirmed = move |verdict| match (verdict, login) {
            (Err(LoginError::Wrong(_)), Some(login)) => {
                frontend.log_in(client, login, |verdict| then(unless_provisional(verdict)));
            }
            (verdict, _) => then(verdict),
        };
        let timeout = ConfirmTimeout::AcrossElections(REQUEST_TIMEOUT);
        self.on_event_loop(move |node| node.confirm(who, timeout, Box::new(confirmed)));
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
        self.log_in(
            client.clone(),
            login.clone(),
            move |verdict| match verdict {
                Ok(who) if who.is_provisional() => frontend.confirm(client, who, Some(login), then),
                verdict => then(verdict),
            },
        );
    }
}

fn unless_provisional(verdict: Verdict) -> Verdict {
    match verdict {
        Ok(who) if who.is_provisional() => Err(LoginError::NotNow(
            "the login cannot be confirmed now".into(),
        )),
        verdict => verdict,
    }
}
