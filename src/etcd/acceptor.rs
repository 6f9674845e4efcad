//! Accepts gRPC connections and owns the front end's threads.

use std::io;
use std::thread::{self, JoinHandle};

use super::connection::Calls;
use super::server::Server;
use super::status;
use crate::client::Multiplexer;
use crate::grpc;
use crate::kv::etcd::request::MAX_REQUEST;
use crate::net::{
    ConnectionHandle, ConnectionHandler, DialAddress, NodeContext, ProtocolServer, Service,
};
use crate::redis::forwarder::Forwarder;

struct Acceptor {
    server: Server,
    grpc: Box<dyn ProtocolServer>,
    thread: Option<JoinHandle<()>>,
}

/// Starts the etcd front end. It must precede those of HTTP and Redis, which would claim the
/// preface of HTTP/2.
pub(crate) fn host(context: NodeContext) -> io::Result<Box<dyn ProtocolServer>> {
    let (cluster, tls) = (context.cluster.clone(), context.tls.clone());
    let multiplexer = Multiplexer::of_node(cluster, &context.address, tls)?;
    let forwarder = Forwarder::new(context.clone(), multiplexer.start(), multiplexer.waker()?)?;
    let server = Server::start(context, forwarder.clone())?;
    let limits = grpc::Limits {
        max_message: MAX_REQUEST,
        too_large: status::TOO_LARGE,
        name: crate::audit::ETCD,
        ..grpc::Limits::default()
    };
    // If the thread cannot be started, dropping this stops the server.
    let mut acceptor = Acceptor {
        server: server.clone(),
        grpc: grpc::acceptor(limits, move |conn| Box::new(Calls::new(&server, conn))),
        thread: None,
    };
    let thread = thread::Builder::new().name("etcd-forward".into());
    acceptor.thread = Some(thread.spawn(move || {
        if let Err(error) = forwarder.forward(multiplexer) {
            log::error!("etcd request forwarding stopped: {error}");
        }
    })?);
    Ok(Box::new(acceptor))
}

impl ProtocolServer for Acceptor {
    fn name(&self) -> &'static str {
        self.grpc.name()
    }

    fn knows(&self, first: &[u8]) -> Option<bool> {
        self.grpc.knows(first)
    }

    fn receive(&self, conn: ConnectionHandle) -> Box<dyn ConnectionHandler> {
        self.grpc.receive(conn)
    }

    fn flush(&self, node: &mut dyn Service) -> bool {
        self.server.flush(node)
    }

    fn set_dial_address(&self, dial_address: DialAddress) {
        let _ = self.server.forwarder.dial_address.set(dial_address);
    }

    fn turn_away(&self) -> Vec<u8> {
        self.grpc.turn_away()
    }

    fn refuse(&self, why: &str) -> Vec<u8> {
        self.grpc.refuse(why)
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        self.server.stop();
        if let Some(thread) = self.thread.take() {
            // A thread that panicked has reported the panic itself.
            let _ = thread.join();
        }
    }
}
