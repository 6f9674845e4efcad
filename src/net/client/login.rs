//! Starts a login on any protocol.
//!
//! A login may wait long for its turn. Meanwhile its connection does not time out, and only the
//! result resumes it, so that thousands of waiting logins cost the event loop nothing.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::audit::NATIVE;
use crate::net::conn::signals::ConnectionSignals;
use crate::net::conn::writer::Writer;
use crate::net::service::{LoginCallback, Service};
use crate::wire::handshake::Login;

/// The client that waits for a login.
#[derive(Clone)]
pub struct LoginClient {
    address: SocketAddr,
    protocol: &'static str,
    writer: Option<Arc<Writer>>,
}

impl LoginClient {
    /// A client of which only the address is known. It is assumed to stay connected.
    pub fn at(address: SocketAddr) -> Self {
        Self { address, protocol: NATIVE, writer: None }
    }

    /// Attributes the login to another protocol than the native one.
    #[cfg(feature = "cli")]
    pub(crate) fn speaking(self, protocol: &'static str) -> Self {
        Self { protocol, ..self }
    }

    pub(crate) fn of(address: SocketAddr, protocol: &'static str, writer: &Arc<Writer>) -> Self {
        Self { address, protocol, writer: Some(writer.clone()) }
    }

    /// The protocol's name in the audit log.
    pub(crate) fn protocol(&self) -> &'static str {
        self.protocol
    }

    /// The client's address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Whether the connection is closed, so that no answer reaches the client.
    pub fn is_closed(&self) -> bool {
        self.writer.as_ref().is_some_and(|writer| !writer.is_open())
    }

    /// Whether the client has closed at least its sending half. It may still read an answer.
    pub fn has_hung_up(&self) -> bool {
        let writer = self.writer.as_ref();
        writer.is_some_and(|writer| writer.has_hung_up.load(Ordering::SeqCst)) || self.is_closed()
    }

    /// Passes the login to the service. The event loop resumes the connection after `tell`.
    pub(crate) fn log_in(
        self,
        service: &mut dyn Service,
        login: Login,
        signals: &Arc<ConnectionSignals>,
        tell: LoginCallback,
    ) {
        if let Some(writer) = &self.writer {
            writer.logins.fetch_add(1, Ordering::Relaxed);
        }

        let signals = signals.clone();
        let tell = Box::new(move |result| {
            tell(result);
            signals.end_login();
        });
        service.queue_login(login, self, tell);
    }
}
