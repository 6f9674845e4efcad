//! Accepts gRPC connections, and stops the front end.

use std::io;
use std::sync::Arc;

use super::connection::Calls;
use super::server::Server;
use super::{gateway, status};
use crate::frontend::Frontend;
use crate::frontend::{grpc, http};
use crate::kv::etcd::request::MAX_REQUEST;
use crate::net::{ConnectionHandle, ConnectionHandler, DialAddress, ProtocolServer, Service};

struct Acceptor {
    server: Server,
    grpc: Box<dyn ProtocolServer>,
}

/// Starts the etcd front end: its gRPC server, and its routes for the HTTP front end.
pub(crate) fn serve(
    frontend: &Arc<Frontend>,
    has_local_reads: bool,
) -> io::Result<(Box<dyn ProtocolServer>, Box<dyn http::Gateway>)> {
    let server = Server::start(frontend.clone(), has_local_reads)?;
    let limits = grpc::Limits {
        max_message: MAX_REQUEST,
        too_large: status::TOO_LARGE,
        max_http_body: Some(http::MAX_GATEWAY_BODY),
        name: crate::audit::ETCD,
        ..grpc::Limits::default()
    };

    // If the gateway cannot be started, dropping this stops the server.
    let acceptor = Acceptor {
        server: server.clone(),
        grpc: grpc::acceptor(limits, move |conn| Box::new(Calls::new(&server, conn))),
    };
    let gateway = gateway::start(acceptor.server.clone())?;
    Ok((Box::new(acceptor), gateway))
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

    /// Waits until the cancelled contenders for locks have deleted their keys. A key that stayed
    /// would hold up its lock until its lease ends.
    fn drain(&self) -> bool {
        self.server.loads.waits.claims() == 0
    }

    fn set_dial_address(&self, dial_address: DialAddress) {
        let _ = self.server.frontend.forwarder.dial_address.set(dial_address);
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
    }
}
