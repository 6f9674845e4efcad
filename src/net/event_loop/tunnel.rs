//! Relays a client's connection to another member, for clients that reach only this node.
//!
//! The bytes are copied unchanged, so TLS and the login are between the client and that member.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mio::Token;
use mio::net::TcpStream;

use super::EventLoop;
use crate::net::conn::protocol::{Next, Port, Protocol, Slot, Stage, Turn};
use crate::net::conn::read_buffer::ReadBuffer;
use crate::net::conn::signals::ConnectionSignals;
use crate::net::conn::writer::Writer;
use crate::net::error::Close;

/// One end is not read while this many bytes wait for the other.
const WINDOW: usize = 256 << 10;

/// One connection of a tunnel, as the other one writes to it.
struct End {
    signals: Arc<ConnectionSignals>,
    writer: Arc<Writer>,
    socket: Arc<TcpStream>,
    /// Whether the other connection is suspended until this output drains.
    is_full: AtomicBool,
}

/// Copies the input of one end to the other.
struct Pipe {
    from: Arc<End>,
    to: Arc<End>,
    _counted: Arc<()>,
}

impl Protocol for Pipe {
    fn on_bytes(&mut self, input: &mut ReadBuffer, _: &mut Turn<'_>) -> Result<Next, Close> {
        let Self { from, to, .. } = self;
        // Output drains on a writable event, which gives that connection a turn.
        if from.writer.queued() < WINDOW && from.is_full.swap(false, Ordering::Relaxed) {
            to.signals.request_turn();
        }

        let bytes = input.bytes();
        if !bytes.is_empty() {
            to.writer.queue_bytes(|out| out.extend_from_slice(bytes));
            to.writer.flush();
            input.consume(bytes.len());
        }

        if to.writer.queued() < WINDOW {
            return Ok(Next::Read);
        }
        to.is_full.store(true, Ordering::Relaxed);
        Ok(Next::Suspend)
    }

    fn stage(&self) -> Stage {
        Stage::Client
    }

    fn slot(&self) -> Slot {
        Slot::Client
    }
}

impl Drop for Pipe {
    /// Shuts down the other socket, so that the event loop closes both ends and frees their slots.
    fn drop(&mut self) {
        let _ = self.to.socket.shutdown(Shutdown::Both);
    }
}

impl EventLoop {
    /// Dials the member with this advertised address, and relays the client at `token` to it.
    pub(super) fn open_tunnel(&mut self, token: Token, member: &str) -> Result<(), Close> {
        let limit = self.local.limits.max_clients;
        // Both ends count as clients. Tunnels are unauthenticated, so half of the slots stay free.
        let clients = self.slots[0].clients.load(Ordering::Relaxed);
        if clients + 2 > limit || Arc::strong_count(&self.tunnels) > limit / 2 {
            return Err(Close::Aborted("there is no room for another tunnel".into()));
        }

        let unreachable = || io::Error::other("no such member is connected");
        let address = self.connected_member(member).ok_or_else(unreachable)?;
        // Writes wait until the socket is connected, and reads report a failure.
        let socket = TcpStream::connect(address)?;
        crate::util::dial::reset_on_close(&socket)?;
        let far_token = self.add_caller(socket, address, Port::Main)?;

        let ends = self.connections.get_disjoint_mut([&token, &far_token]);
        let [Some(client), Some(relayed)] = ends else {
            unreachable!("only this loop closes them");
        };
        let [near, far] = [&*client, &*relayed].map(|connection| {
            Arc::new(End {
                signals: connection.signals.clone(),
                writer: connection.writer.clone(),
                socket: connection.socket().clone(),
                is_full: AtomicBool::new(false),
            })
        });
        for (connection, from, to) in [(client, &near, &far), (relayed, &far, &near)] {
            let pipe = Pipe { from: from.clone(), to: to.clone(), _counted: self.tunnels.clone() };
            connection.relay(Box::new(pipe));
        }

        self.advance(far_token);
        self.advance(token);
        self.make_runnable(token);
        Ok(())
    }

    /// Where this node's own connection to a member goes. Clients can reach nothing else.
    fn connected_member(&self, advertised: &str) -> Option<SocketAddr> {
        let list = self.local.announced.list();
        let is_listed = |id| {
            list.members.iter().any(|(listed, address)| *listed == id && address == advertised)
        };
        let members = self.dialers.values().filter(|dialer| dialer.is_for_contact());
        let mut found =
            members.filter(|dialer| dialer.address == advertised || is_listed(dialer.peer()));
        found.find_map(|dialer| dialer.connected_to())
    }
}
