//! Accepts connections from the listen backlog.

use std::io::{ErrorKind, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::net::{TcpListener, TcpStream};

use crate::wire::frame;
use crate::wire::handshake::Welcome;

/// How many connections are accepted before the event loop serves the open connections again.
const PER_TURN: usize = 64;

/// The pause after `accept` fails, usually for lack of file descriptors, to avoid a busy loop.
const PAUSE: Duration = Duration::from_millis(100);

/// What to do with pending connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Take {
    /// Accept this many, and leave the rest in the backlog.
    AtMost(usize),
    /// Refuse them: no slot is free or can be freed.
    Refuse,
}

/// The node's listening socket: accepts connections, with a pause after a failure.
pub(crate) struct Acceptor {
    listener: TcpListener,
    /// Whether the backlog may be non-empty. Readiness is edge-triggered, so it is remembered here.
    pub(crate) ready: bool,
    /// When the pause after a failure to accept a connection ends; `None` if there is no pause.
    paused_until: Option<Instant>,
    /// Whether the last `accept` failed. Only the first of consecutive failures is logged.
    failing: bool,
    /// Whether the last connection was refused. Only the first of consecutive refusals is logged.
    full: bool,
}

impl Acceptor {
    pub(crate) fn new(listener: TcpListener) -> Self {
        Self { listener, ready: false, paused_until: None, failing: false, full: false }
    }

    /// When connections are accepted again after a failure; `None` if there is no pause.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.paused_until
    }

    /// Whether to call [`accept`](Self::accept) without waiting for an event.
    pub(crate) fn is_runnable(&self) -> bool {
        self.ready && self.paused_until.is_none()
    }

    /// Accepts at most `PER_TURN` pending connections.
    pub(crate) fn accept(&mut self, now: Instant, take: Take) -> Vec<(TcpStream, SocketAddr)> {
        if self.paused_until.is_some_and(|until| until <= now) {
            self.paused_until = None;
        }

        let mut callers = Vec::new();
        let limit = match take {
            Take::AtMost(limit) => limit.min(PER_TURN),
            Take::Refuse => PER_TURN,
        };
        for _ in 0..limit {
            if !self.is_runnable() {
                break;
            }
            match self.listener.accept() {
                Ok(caller) => {
                    self.failing = false;
                    if take == Take::Refuse {
                        self.refuse(caller);
                    } else {
                        self.full = false;
                        callers.push(caller);
                    }
                }
                Err(error) => self.failed(&error, now),
            }
        }
        callers
    }

    fn failed(&mut self, error: &std::io::Error, now: Instant) {
        match error.kind() {
            ErrorKind::WouldBlock => self.ready = false,
            // Only this connection failed; more may be pending.
            ErrorKind::Interrupted | ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset => {}
            _ => {
                if !self.failing {
                    log::error!(
                        "cannot accept connections: {error}. Trying again every {PAUSE:?}. If too \
                         many files are open, raise the limit (ulimit -n)"
                    );
                }
                self.failing = true;
                self.paused_until = Some(now + PAUSE);
            }
        }
    }

    fn refuse(&mut self, (mut socket, address): (TcpStream, SocketAddr)) {
        if !self.full {
            log::warn!(
                "refused the connection from {address}: there are too many connections. Further \
                 refusals are not logged until one closes"
            );
        }
        self.full = true;

        let mut refusal = Vec::new();
        frame::put(&Welcome::Refused("too many connections".into()), &mut refusal);
        // If the refusal cannot be sent, the other side sees the connection close without a reason.
        let _ = socket.write(&refusal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_failure_accepting_pauses_and_then_takes_the_waiting_connections() {
        let listener = TcpListener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let (mut acceptor, now) = (Acceptor::new(listener), Instant::now());
        let _caller = std::net::TcpStream::connect(address).unwrap();
        let one = Take::AtMost(1);
        acceptor.ready = true;
        // The error when no file descriptor is free has no `ErrorKind` of its own.
        let error = std::io::Error::other("too many open files");
        acceptor.failed(&error, now);
        assert!(!acceptor.is_runnable());
        assert_eq!(acceptor.deadline(), Some(now + PAUSE));
        assert!(acceptor.accept(now + PAUSE / 2, one).is_empty());
        assert_eq!(acceptor.accept(now + PAUSE, one).len(), 1);
        assert_eq!(acceptor.deadline(), None);
    }
}
