//! Drives a [`ProtocolServer`] in tests, on one thread and without an event loop.

use std::io::{self, ErrorKind, Read};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use mio::Token;
use mio::net::TcpStream;

use super::handler::ProtocolServer;
use super::protocol::{Admitted, PluginProtocol};
use crate::net::config::{Config, Limits};
use crate::net::conn::protocol::{Local, Next, Protocol, Turn};
use crate::net::conn::read_buffer::ReadBuffer;
use crate::net::conn::signals::ConnectionSignals;
use crate::net::conn::writer::Writer;
use crate::net::event_loop::client_bounds;
use crate::net::event_loop::signals::LoopSignals;
use crate::net::service::Service;
use crate::raft::DirectoryId;

/// A test client. Requests pass in memory; responses use a socket pair, which the writer needs.
pub struct TestConnection {
    protocol: Box<dyn Protocol>,
    local: Local,
    signals: Arc<ConnectionSignals>,
    writer: Arc<Writer>,
    input: ReadBuffer,
    receives: UnixStream,
    is_open: bool,
}

impl TestConnection {
    /// Connects to the server.
    ///
    /// # Errors
    /// If the system refuses a file descriptor.
    pub fn new(server: &dyn ProtocolServer, service: &mut dyn Service) -> io::Result<Self> {
        let (receives, sends) = UnixStream::pair()?;
        receives.set_nonblocking(true)?;
        sends.set_nonblocking(true)?;
        let local = local()?;
        let writer = Arc::new(Writer::new(client_bounds(&local.limits)));
        // The writer only writes and shuts down, which works on any stream socket.
        let sends = TcpStream::from_std(OwnedFd::from(sends).into());
        writer.open(Arc::new(sends), None, &[]);
        let signals = ConnectionSignals::new(Token(0), &local.signals);
        let turn = turn(service, &local, &signals, &writer);
        let handler = PluginProtocol::new(server, Admitted::Client, &turn);
        Ok(Self {
            protocol: Box::new(handler),
            local,
            signals,
            writer,
            input: ReadBuffer::default(),
            receives,
            is_open: true,
        })
    }

    /// Queues bytes for the next [`hear`](Self::hear).
    pub fn send(&mut self, bytes: &[u8]) {
        self.input.append(bytes);
    }

    /// Runs the handler on the queued input. Returns whether it started any request.
    pub fn hear(&mut self, service: &mut dyn Service) -> bool {
        let mut turn = turn(service, &self.local, &self.signals, &self.writer);
        while self.writer.is_open() {
            match self.protocol.on_bytes(&mut self.input, &mut turn) {
                Ok(Next::Become(next)) => self.protocol = next,
                // The turn's time has run out. What a test sees must not depend on that.
                Ok(Next::Yield) if turn.messages_left > 0 => {}
                _ => break,
            }
        }
        turn.delivered
    }

    /// What the client has received since the last call.
    ///
    /// # Errors
    /// If the client cannot read.
    pub fn receive(&mut self) -> io::Result<Vec<u8>> {
        let mut received = Vec::new();
        while self.is_open {
            match self.receives.read_to_end(&mut received) {
                Ok(_) => self.is_open = false,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    if self.writer.queued() == 0 {
                        break;
                    }
                    self.writer.room();
                }
                Err(error) => return Err(error),
            }
        }
        Ok(received)
    }

    #[cfg(test)]
    pub(crate) fn held_bytes(&self) -> usize {
        self.protocol.held_bytes()
    }

    /// False once [`receive`](Self::receive) has seen EOF.
    pub fn is_open(&self) -> bool {
        self.is_open
    }
}

/// What a connection knows of a node that has neither peers nor an event loop.
fn local() -> io::Result<Local> {
    let config = Config {
        listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        admin: None,
        id: 1,
        cluster: String::new(),
        machine: String::new(),
        dir: DirectoryId::default(),
        address: String::new(),
        founding: 0,
        peers: Vec::new(),
        reach: Default::default(),
        tls: None,
        limits: Limits::default(),
        loops: 1,
    };
    Ok(Local::new(config, LoopSignals::unpolled()?))
}

fn turn<'a>(
    service: &'a mut dyn Service,
    local: &'a Local,
    signals: &'a Arc<ConnectionSignals>,
    writer: &'a Arc<Writer>,
) -> Turn<'a> {
    Turn {
        service,
        local,
        writer,
        signals,
        address: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)),
        port: crate::net::conn::protocol::Port::Main,
        is_encrypted: false,
        room_for_client: true,
        messages_left: usize::MAX,
        delivered: false,
    }
}
