//! Opens connections: accepts those that wait at the port, and dials peers.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use mio::net::TcpStream;
use mio::{Interest, Token};

use super::accept::{Acceptor, Take};
use super::listen::unmapped;
use super::{EventLoop, socket_options};
use crate::net::config::Limits;
use crate::net::conn::Connection;
use crate::net::conn::handshake::Handshake;
use crate::net::conn::protocol::Port;
use crate::net::conn::protocol::{Slot, Stage};
use crate::net::conn::signals::ConnectionSignals;
use crate::net::conn::writer::{Bounds, WhenFull, Writer};
use crate::net::error::Close;
use crate::net::peer::dialer::Dialer;
use crate::net::peer::directory::DialerId;
use crate::net::peer::protocol::OutboundPeer;

/// The limit on evictions per round. Each briefly needs an extra file descriptor.
const EVICTIONS_PER_ROUND: usize = 8;
/// The capacity that a client's empty write buffer retains. Small, because clients are many.
const CLIENT_KEEPS: usize = 16 << 10;

impl EventLoop {
    pub(super) fn accept(&mut self) {
        Port::ALL.into_iter().for_each(|port| self.accept_at(port));
    }

    fn accept_at(&mut self, port: Port) {
        let now = Instant::now();
        let is_due = |acceptor: &mut Acceptor| {
            acceptor.is_runnable() || acceptor.deadline().is_some_and(|deadline| deadline <= now)
        };
        if !self.acceptor_of(port).is_some_and(is_due) {
            return;
        }

        let mut room = self.slots[port as usize].room();
        // Evict unidentified connections, so that they cannot lock out clients and peers. If that
        // outpaced the handshakes, every new connection would be evicted before it is served.
        let take = match room {
            0 if self.evictable(port).is_some() => {
                Take::AtMost(if self.has_waiting_handshakes { 1 } else { EVICTIONS_PER_ROUND })
            }
            0 => Take::Refuse,
            room => Take::AtMost(room),
        };

        let callers = self.acceptor_of(port).map(|acceptor| acceptor.accept(now, take));
        for (socket, address) in callers.into_iter().flatten() {
            if room > 0 {
                room -= 1;
            } else if let Some(oldest) = self.evictable(port) {
                self.close(oldest, &Close::Crowded);
            }
            match self.add_caller(socket, unmapped(address), port) {
                Ok(token) => self.mark_silent(token),
                Err(error) => log::warn!("cannot serve the connection from {address}: {error}"),
            }
        }
    }

    fn acceptor_of(&mut self, port: Port) -> Option<&mut Acceptor> {
        self.listeners[port as usize].as_mut()
    }

    /// Clears the deadline of a connection that is idle before its login, and returns whether it
    /// did. The connection can still be evicted, and its next byte starts a new timeout.
    pub(super) fn wait_in_silence(&mut self, token: Token) -> bool {
        if let Some(connection) = self.connections.get_mut(&token)
            && connection.is_idle_before_login()
            && let Some(deadline) = connection.deadline.take()
        {
            self.deadlines.remove(&(deadline, token));
            self.mark_silent(token);
            return true;
        }
        false
    }

    fn mark_silent(&mut self, token: Token) {
        if let Some(connection) = self.connections.get_mut(&token) {
            connection.is_silent = true;
            self.silent.insert(token);
        }
    }

    /// The connection that makes room for a new one, which may be a member's.
    fn evictable(&self, port: Port) -> Option<Token> {
        let reserved = || self.idlest_reserved(port as usize, None);
        self.oldest_unidentified(port).or_else(reserved)
    }

    /// Evicts a reserved connection if `newest` is one too many, so no caller can hold them all.
    pub(super) fn limit_reserved(&mut self, port: usize, newest: Token) {
        if self.slots[port].has_too_many_reserved()
            && let Some(token) = self.idlest_reserved(port, Some(newest))
        {
            let why = "a newer operator needs its reserved connection".into();
            self.close(token, &Close::Aborted(why));
        }
    }

    /// The reserved connection to evict first. An active administrator comes last, because anyone
    /// can send a probe or begin a login.
    fn idlest_reserved(&self, port: usize, except: Option<Token>) -> Option<Token> {
        let now = Instant::now();
        let rank = |token: &Token| {
            let connection = self.connections.get(token)?;
            let is_active = now < connection.served + self.local.limits.handshake;
            Some((connection.stage == Stage::Client && is_active, connection.served))
        };
        let reserved = self.slots[port].reserved.iter().copied();
        reserved.filter(|token| Some(*token) != except).min_by_key(rank)
    }

    /// The oldest connection to this port that is still unidentified.
    fn oldest_unidentified(&self, port: Port) -> Option<Token> {
        let is_caller = |token: &Token| {
            let connection = self.connections.get(token);
            let connection = connection.filter(|connection| connection.slot == Slot::Spare);
            connection
                .is_some_and(|connection| connection.dialled.is_none() && connection.port == port)
        };
        let silent = self.silent.iter().copied().find(is_caller);
        let mut begun = self.deadlines.iter().map(|(_, token)| *token);
        // Tokens ascend from connection to connection.
        silent.into_iter().chain(begun.find(is_caller)).min()
    }

    /// Adds a connection that takes a slot at `port`, and begins with a handshake.
    pub(super) fn add_caller(
        &mut self,
        socket: TcpStream,
        address: SocketAddr,
        port: Port,
    ) -> io::Result<Token> {
        socket_options::set_accepted(&socket)?;
        let (signals, socket) = self.register(socket)?;
        let token = signals.token;

        let writer = Writer::new(client_bounds(&self.local.limits));
        let writer = Arc::new(writer.with_charge(self.local.usage.charge()));
        writer.open(socket.clone(), None, &[]);
        let buffers = self.local.usage.buffers(&signals, &writer);
        self.local.buffers.lock().insert(token, buffers.clone());

        let opening = Box::new(Handshake::default());
        let mut connection = Connection::new(signals, socket, address, writer, opening);
        connection.port = port;
        connection.buffers = Some(buffers);

        self.slots[port as usize].accepted.fetch_add(1, Ordering::Relaxed);
        self.connections.insert(token, connection);
        Ok(token)
    }

    fn register(
        &mut self,
        mut socket: TcpStream,
    ) -> io::Result<(Arc<ConnectionSignals>, Arc<TcpStream>)> {
        let token = Token(self.next_token);
        self.next_token += 1;
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(&mut socket, token, interest)?;
        Ok((ConnectionSignals::new(token, &self.local.signals), Arc::new(socket)))
    }

    pub(super) fn dial_due(&mut self) {
        let now = Instant::now();
        let signals = &self.local.signals;
        let due = self.dialers.iter_mut();
        let due = due.filter_map(|(&id, dialer)| Some((id, dialer.due(now, signals)?)));
        for (dialer, address) in due.collect::<Vec<_>>() {
            self.dial(dialer, address);
        }
    }

    pub(super) fn dial(&mut self, id: DialerId, address: SocketAddr) {
        let now = Instant::now();
        let Some(dialer) = self.dialers.get(&id) else {
            return;
        };

        let socket = connect(dialer, address, &self.local.limits);
        let socket = socket.and_then(|socket| self.register(socket));
        let Some(dialer) = self.dialers.get_mut(&id) else {
            return;
        };
        let (signals, socket) = match socket {
            Ok(registered) => registered,
            Err(error) => return dialer.lost(&Close::Io(error), now),
        };

        dialer.dialled = Some(address);
        let outbound = OutboundPeer::new(dialer.peer(), dialer.dir, dialer.address.clone());
        let mut protocol = Box::new(outbound);
        protocol.is_bulk = dialer.is_bulk;
        let token = signals.token;
        let writer = dialer.writer.clone();
        let mut connection = Connection::new(signals, socket, address, writer, protocol);

        let deadline = now + self.local.limits.connect;
        connection.dialled = Some(id);
        connection.connecting = true;
        connection.deadline = Some(deadline);
        self.deadlines.insert((deadline, token));
        self.connections.insert(token, connection);
    }

    /// Sends the hello once TCP connects, and clears the deadline. A frozen peer's kernel still
    /// accepts connections, and redialling would not make it respond sooner.
    pub(super) fn establish(&mut self, token: Token) -> Result<(), Close> {
        let Some(connection) = self.connections.get_mut(&token) else {
            return Ok(());
        };
        let Some(socket) = connection.established()? else {
            return Ok(());
        };

        if let Some(deadline) = connection.deadline.take() {
            self.deadlines.remove(&(deadline, token));
        }

        let dialled = connection.dialled;
        if let Some(dialer) = dialled.and_then(|id| self.dialers.get(&id)) {
            let session = self.local.tls.as_ref().map(|tls| tls.call(&dialer.address));
            let session = session.transpose().map_err(Close::Tls)?.flatten();
            connection.is_encrypted = session.is_some();
            let prelude = dialer.prelude(&self.local);
            dialer.writer.open(socket, session, &prelude);
        }
        Ok(())
    }
}

fn connect(dialer: &Dialer, address: SocketAddr, limits: &Limits) -> io::Result<TcpStream> {
    let socket = if dialer.needs_small_segments {
        socket_options::connect_with_small_segments(address)?
    } else {
        TcpStream::connect(address)?
    };
    socket_options::set_dialled(&socket, limits.peer_stall)?;
    if !dialer.is_bulk {
        socket_options::probe_while_idle(&socket)?;
    }
    Ok(socket)
}

pub(in crate::net) fn client_bounds(limits: &Limits) -> Bounds {
    Bounds {
        queue: limits.client_queue_bytes.saturating_mul(8),
        when_full: WhenFull::Abort,
        keep: CLIENT_KEEPS,
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use socket2::SockRef;

    use super::*;

    /// The smallest MTU of IPv6, without the headers of IPv6 and TCP.
    const SAFE_SEGMENT_BYTES: u32 = 1280 - 40 - 20;

    fn dial(listener: &TcpListener, is_bulk: bool, needs_small_segments: bool) -> TcpStream {
        let address = listener.local_addr().unwrap();
        let writer = Arc::new(Writer::new(client_bounds(&Limits::default())));
        let mut dialer = Dialer::new(1, 2, None, &address.to_string(), writer).unwrap();
        dialer.is_bulk = is_bulk;
        dialer.needs_small_segments = needs_small_segments;
        connect(&dialer, address, &Limits::default()).unwrap()
    }

    #[test]
    fn both_sides_send_small_segments_only_if_the_dialer_needs_them() {
        // A machine may lack IPv6.
        let ipv6 = TcpListener::bind("[::1]:0");
        for listener in [TcpListener::bind("127.0.0.1:0").unwrap()].into_iter().chain(ipv6) {
            for is_needed in [false, true] {
                let dialled = dial(&listener, true, is_needed);
                let (accepted, _) = listener.accept().unwrap();

                for socket in [SockRef::from(&dialled), SockRef::from(&accepted)] {
                    assert_eq!(socket.tcp_mss().unwrap() <= SAFE_SEGMENT_BYTES, is_needed);
                }
            }
        }
    }

    #[test]
    fn every_peer_connection_times_out_and_only_the_first_one_is_probed_while_idle() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let timeout = Limits::default().peer_stall;

        for (is_bulk, needs_small_segments) in [(false, false), (true, false), (true, true)] {
            let dialled = dial(&listener, is_bulk, needs_small_segments);
            let socket = SockRef::from(&dialled);
            assert!(socket.nonblocking().unwrap(), "it would block the event loop");
            assert_eq!(socket.tcp_user_timeout().unwrap(), Some(timeout));

            assert_eq!(socket.keepalive().unwrap(), !is_bulk);
            if !is_bulk {
                assert!(socket.tcp_keepalive_time().unwrap() < timeout);
                assert!(socket.tcp_keepalive_interval().unwrap() < timeout);
            }
        }
    }
}
