//! A deterministic Redis front end without threads, for tests.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use mio::{Poll, Token, Waker};
use parking_lot::Mutex;

use super::acceptor::{Acceptor, new_server};
use super::pubsub::notifier::{Listeners, Notifier};
use crate::frontend::Frontend;
use crate::net::{
    ConnectionHandle, ConnectionHandler, NodeContext, ProtocolServer, Replies, Service,
};

use crate::resp::Value;

struct TestAcceptor {
    acceptor: Acceptor,
    listeners: Mutex<Listeners>,
}

/// Creates a front end that works only when called, for deterministic tests. Its node must be the
/// leader. Clients may subscribe, but receive nothing. Blocking commands and pauses time out
/// at once.
///
/// # Errors
/// If a file descriptor cannot be created.
pub fn host_alone(context: NodeContext) -> io::Result<Box<dyn ProtocolServer>> {
    let origin = Instant::now();
    host_for(Frontend::without_thread(context, Box::new(move || origin.elapsed()))?)
}

/// As [`host_alone`], for a front end with a clock of the caller's choice.
pub(super) fn host_for(frontend: Arc<Frontend>) -> io::Result<Box<dyn ProtocolServer>> {
    // Nothing waits on this waker: the caller polls.
    let waker = Waker::new(Poll::new()?.registry(), Token(0))?;
    let server = Arc::new(new_server(frontend, Arc::new(Notifier::new(waker))));
    let listeners = Mutex::new(Listeners::new(&server.notifier, &server.router));
    let threads = Vec::new();
    Ok(Box::new(TestAcceptor { acceptor: Acceptor { server, threads }, listeners }))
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
        super::handlers::persistence::flush(server, node);
        let has_asked = server.router.flush() | server.frontend.flush(node);
        let (listeners, replies) = (&mut *self.listeners.lock(), &mut Replies::new());
        let has_jobs = server.notifier.run_jobs(listeners, replies, Default::default);
        listeners.blocked.unblock(|_| true, &Value::NullArray);
        listeners.blocked.advance(listeners.now, replies);
        let was_paused = server.pause.end();
        has_asked || has_jobs || was_paused || server.frontend.forwarder.skip_backoff()
    }

    fn turn_away(&self) -> Vec<u8> {
        self.acceptor.turn_away()
    }
}
