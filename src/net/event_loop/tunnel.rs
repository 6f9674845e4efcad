//! Relays a client's connection to another member, for clients that reach only this node.
//!
//! The bytes are copied unchanged, so TLS and the login are between the client and that member.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mio::Token;
use mio::net::TcpStream;

use super::{EventLoop, client_bounds, socket_options};
use crate::net::conn::Connection;
use crate::net::conn::protocol::{Next, Protocol, Slot, Stage, Turn};
use crate::net::conn::read_buffer::ReadBuffer;
use crate::net::conn::writer::Writer;
use crate::net::error::Close;

/// One end is not read while this many bytes wait for the other.
const WINDOW: usize = 256 << 10;

/// One connection of a tunnel, as the other one writes to it.
struct End {
    token: Token,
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
    fn on_bytes(&mut self, input: &mut ReadBuffer, turn: &mut Turn<'_>) -> Result<Next, Close> {
        let Self { from, to, .. } = self;
        // Output drains on a writable event, which gives that connection a turn.
        if from.writer.queued() < WINDOW && from.is_full.swap(false, Ordering::Relaxed) {
            turn.local.signals.request_turn(to.token);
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
        if self.slots[0].clients + 2 > limit || Arc::strong_count(&self.tunnels) > limit / 2 {
            return Err(Close::Aborted("there is no room for another tunnel".into()));
        }

        let unreachable = || io::Error::other("no such member is connected");
        let address = self.connected_member(member).ok_or_else(unreachable)?;
        // Writes wait until the socket is connected, and reads report a failure.
        let socket = TcpStream::connect(address)?;
        socket_options::set_accepted(&socket)?;
        crate::dial::reset_on_close(&socket)?;
        let (far_token, socket) = self.register(socket)?;
        let writer = Writer::new(client_bounds(&self.local.limits));
        let writer = Arc::new(writer.with_charge(self.buffers.charge()));
        writer.open(socket.clone(), None, &[]);

        let client = self.connections.get_mut(&token).ok_or(Close::Ended)?;
        let end = |token, writer: &Arc<Writer>, socket: &Arc<TcpStream>| {
            Arc::new(End {
                token,
                writer: writer.clone(),
                socket: socket.clone(),
                is_full: AtomicBool::new(false),
            })
        };
        let near = end(token, &client.writer, client.socket());
        let far = end(far_token, &writer, &socket);
        let pipe = |from: &Arc<End>, to: &Arc<End>| {
            Box::new(Pipe { from: from.clone(), to: to.clone(), _counted: self.tunnels.clone() })
        };

        client.switch_to(pipe(&near, &far));
        let far = Connection::new(socket, address, writer, pipe(&far, &near));
        self.connections.insert(far_token, far);
        self.slots[0].accepted += 1;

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
