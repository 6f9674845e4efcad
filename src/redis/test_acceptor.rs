//! A deterministic Redis front end without threads, for tests.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use mio::{Poll, Token, Waker};
use parking_lot::Mutex;

use super::acceptor::Acceptor;
use super::commands::guards::redact;
use super::exec::forwarder::Forwarder;
use super::pubsub::notifier::{Notifier, Subscriptions};
use super::server::Server;
use crate::net::{
    ConnectionHandle, ConnectionHandler, NodeContext, ProtocolServer, Replies, Service,
};

struct TestAcceptor {
    acceptor: Acceptor,
    subscriptions: Mutex<Subscriptions>,
}

/// Creates a front end that works only when called, for deterministic tests. Its node must be the
/// leader. Clients may subscribe, but receive no notifications.
///
/// # Errors
/// If a file descriptor cannot be created.
pub fn host_alone(context: NodeContext) -> io::Result<Box<dyn ProtocolServer>> {
    // Nothing waits on these wakers: the caller polls.
    let waker = || Waker::new(Poll::new()?.registry(), Token(0));
    let notifier = Arc::new(Notifier::new(waker()?));
    let forwarder = Forwarder::new(context.clone(), Instant::now(), waker()?)?;
    let server = Arc::new(Server::new(context, forwarder, notifier, redact));
    let threads = Vec::new();
    Ok(Box::new(TestAcceptor {
        acceptor: Acceptor { server, threads },
        subscriptions: Mutex::default(),
    }))
}

impl ProtocolServer for TestAcceptor {
    fn knows(&self, first: &[u8]) -> Option<bool> {
        self.acceptor.knows(first)
    }

    fn receive(&self, conn: ConnectionHandle) -> Box<dyn ConnectionHandler> {
        self.acceptor.receive(conn)
    }

    fn refuse(&self, why: &str) -> Vec<u8> {
        self.acceptor.refuse(why)
    }

    fn flush(&self, node: &mut dyn Service) -> bool {
        let server = &self.acceptor.server;
        let has_asked = server.forwarder.flush(node);
        let mut subscriptions = self.subscriptions.lock();
        let has_jobs = server
            .notifier
            .run_jobs(&mut subscriptions, &mut Replies::new());
        has_asked || has_jobs || server.forwarder.skip_backoff()
    }

    fn turn_away(&self) -> Vec<u8> {
        self.acceptor.turn_away()
    }
}
