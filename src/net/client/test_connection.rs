//! A guest and its client in one thread, without an event loop, for tests of a [`Host`].

use std::io::{self, ErrorKind, Read};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use mio::net::TcpStream;
use mio::{Poll, Token, Waker};

use super::handler::Host;
use super::protocol::GuestSide;
use crate::net::config::Limits;
use crate::net::conn::protocol::{Local, Next, Protocol, Turn};
use crate::net::conn::read_buffer::Input;
use crate::net::conn::writer::Outlet;
use crate::net::event_loop::client_bounds;
use crate::net::event_loop::signals::LoopSignals;
use crate::net::peer::advertised::Announced;
use crate::net::service::Service;
use crate::raft::FolderId;
use crate::wire::spoken::Version;

/// A client that is connected to a host. What the client sends is handed over in memory. What the
/// host sends passes through a pair of sockets, because an outlet writes to a socket.
pub struct Visit {
    protocol: Box<dyn Protocol>,
    local: Local,
    outlet: Arc<Outlet>,
    input: Input,
    receives: UnixStream,
    is_open: bool,
}

impl Visit {
    /// The host receives a new client.
    ///
    /// # Errors
    /// If the system refuses a file descriptor.
    pub fn new(host: &dyn Host, service: &mut dyn Service) -> io::Result<Self> {
        let (receives, sends) = UnixStream::pair()?;
        receives.set_nonblocking(true)?;
        sends.set_nonblocking(true)?;
        let local = local()?;
        let outlet = Arc::new(Outlet::new(client_bounds(&local.limits)));
        // An outlet only writes to its socket and shuts it down, and both are the same for any.
        let sends = TcpStream::from_std(OwnedFd::from(sends).into());
        outlet.open(Arc::new(sends), Version::default(), None, &[]);
        let guest = GuestSide::new(host, &turn(service, &local, &outlet));
        Ok(Self {
            protocol: Box::new(guest),
            local,
            outlet,
            input: Input::default(),
            receives,
            is_open: true,
        })
    }

    /// The client sends these bytes. The guest [hears](Self::hear) them later.
    pub fn send(&mut self, bytes: &[u8]) {
        self.input.append(bytes);
    }

    /// Has the guest take as many messages as it may at present. Returns whether it took any.
    pub fn hear(&mut self, service: &mut dyn Service) -> bool {
        let mut turn = turn(service, &self.local, &self.outlet);
        // A guest whose connection has ended hears nothing more.
        while self.outlet.is_open() {
            match self.protocol.on_bytes(&mut self.input, &mut turn) {
                Ok(Next::Become(next)) => self.protocol = next,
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
                    if self.outlet.queued() == 0 {
                        break;
                    }
                    self.outlet.room();
                }
                Err(error) => return Err(error),
            }
        }
        Ok(received)
    }

    /// Whether the client can receive more. It finds out when it [receives](Self::receive) all.
    pub fn is_open(&self) -> bool {
        self.is_open
    }
}

/// What a connection knows of a node that has neither peers nor an event loop.
fn local() -> io::Result<Local> {
    let waker = Waker::new(Poll::new()?.registry(), Token(0))?;
    Ok(Local {
        id: 1,
        cluster: String::new(),
        machine: String::new(),
        folder: FolderId::default(),
        address: String::new(),
        has_older_peers: false,
        limits: Limits::default(),
        announced: Arc::new(Announced::new(0)),
        hosts: Vec::new(),
        has_admin: false,
        directory: Arc::default(),
        signals: Arc::new(LoopSignals::new(waker)),
        tls: None,
    })
}

fn turn<'a>(service: &'a mut dyn Service, local: &'a Local, outlet: &'a Arc<Outlet>) -> Turn<'a> {
    Turn {
        service,
        local,
        outlet,
        address: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)),
        is_admin: false,
        is_encrypted: false,
        room_for_client: true,
        messages_left: usize::MAX,
        delivered: false,
    }
}
