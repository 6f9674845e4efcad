//! One connection of the event loop. When the loop gives it a *turn*, it reads from its socket and
//! delivers messages, up to a limit, and then the loop goes on to the next connection.

pub(crate) mod handshake;
pub(crate) mod protocol;
pub(crate) mod read_buffer;
pub(crate) mod writer;

use std::io::{ErrorKind, Read};
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use mio::event::Event;
use mio::net::TcpStream;

use super::error::Close;
use super::peer::directory::DialerId;
use protocol::{Called, Next, Protocol, Stage, Turn};
use read_buffer::Input;
use writer::Outlet;

/// How many bytes are read from one connection before the event loop goes on to the next one.
const READ_PER_TURN: usize = 256 << 10;

/// A connection that was accepted, or that this node dialled.
pub(crate) struct Connection {
    pub(crate) address: SocketAddr,
    pub(crate) outlet: Arc<Outlet>,
    /// The dialer that opened the connection; `None` if the connection was accepted.
    pub(crate) dialled: Option<DialerId>,
    /// Whether this node dialled the connection and does not know yet whether it is established.
    pub(crate) connecting: bool,
    /// Whether the event loop's list of runnable connections contains this one already.
    pub(crate) runnable: bool,
    /// When the event loop closes the connection because it is not open yet. `None` once a client
    /// or peer has been accepted on it, or once a connection that this node dialled is established.
    pub(crate) deadline: Option<Instant>,
    /// Whether the connection was accepted, and the other side has sent nothing so far.
    pub(crate) is_silent: bool,
    /// How far the connection had come at the end of its last turn. The event loop counts clients
    /// by this: what a protocol says of itself may change between two turns.
    pub(crate) stage: Stage,
    /// Whether it was accepted at the port for operators.
    pub(crate) is_admin: bool,
    /// Whether the connection speaks TLS.
    pub(crate) is_encrypted: bool,
    /// Whether anything has come in TLS, besides its greeting.
    has_spoken: bool,
    socket: Arc<TcpStream>,
    input: Input,
    protocol: Box<dyn Protocol>,
    /// Whether the kernel has reported an error on the socket, or that the other side has closed it
    /// for sending.
    ended: bool,
    suspended: bool,
}

/// How a connection's turn ended. The event loop decides by it when the connection gets its next
/// turn.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Turned {
    /// The connection has read all bytes that had arrived. Its next turn comes when the kernel
    /// reports more bytes.
    Idle,
    /// More bytes have arrived than one turn may read or deliver, so the connection gets another
    /// turn in the next round of the event loop.
    More,
    /// The client is throttled, or the service has not judged the hello yet. Nothing more is read
    /// until another thread wakes the event loop.
    Suspended,
}

impl Connection {
    pub(crate) fn new(
        socket: Arc<TcpStream>,
        address: SocketAddr,
        outlet: Arc<Outlet>,
        protocol: Box<dyn Protocol>,
    ) -> Self {
        Self {
            stage: protocol.stage(),
            address,
            outlet,
            dialled: None,
            connecting: false,
            runnable: false,
            deadline: None,
            is_silent: false,
            has_spoken: false,
            is_admin: false,
            is_encrypted: false,
            socket,
            input: Input::default(),
            protocol,
            ended: false,
            suspended: false,
        }
    }

    /// Looks how far the connection has come. Returns the stage before, and the present one.
    pub(crate) fn advance(&mut self) -> (Stage, Stage) {
        let before = std::mem::replace(&mut self.stage, self.protocol.stage());
        (before, self.stage)
    }

    /// The peer that opened the connection, if it was let in.
    pub(crate) fn caller(&self) -> Option<&Called> {
        self.protocol.caller()
    }

    /// Handles an event that the kernel reports about the socket: notes that the connection has
    /// ended, and sends waiting bytes if the kernel has room. Received bytes are read later, in
    /// [`turn`](Self::turn).
    pub(crate) fn on_event(&mut self, event: &Event) -> Result<(), Close> {
        self.ended |= event.is_read_closed() || event.is_error();
        if self.suspended && self.ended && !self.protocol.answers_to_the_end() {
            // The connection is suspended and the other side has closed it, so nobody waits for
            // answers. Requests that have not been read need not be executed, because no client was
            // told that they would be.
            return Err(Close::Ended);
        }
        if event.is_writable() && !self.connecting {
            self.outlet.room();
        }
        Ok(())
    }

    /// Whether the other side of an accepted connection has sent nothing so far, and the event does
    /// not say that it has. Its turn would be wasted, and turns of strangers are counted.
    pub(crate) fn awaits_first_bytes(&mut self, event: &Event) -> bool {
        self.is_silent &= !event.is_readable() && !self.ended;
        self.is_silent
    }

    /// Returns the socket once a dialled connection is established, and `None` before that.
    pub(crate) fn established(&mut self) -> Result<Option<Arc<TcpStream>>, Close> {
        if let Some(error) = self.socket.take_error()? {
            return Err(Close::Io(error));
        }
        match self.socket.peer_addr() {
            Ok(_) => {
                self.connecting = false;
                Ok(Some(self.socket.clone()))
            }
            Err(error) if error.kind() == ErrorKind::NotConnected && !self.ended => Ok(None),
            Err(error) => Err(Close::Io(error)),
        }
    }

    /// Reads bytes and delivers the messages in them, until the socket is empty or this turn's
    /// limit on bytes or messages is reached.
    pub(crate) fn turn(
        &mut self,
        scratch: &mut [u8],
        turn: &mut Turn<'_>,
    ) -> Result<Turned, Close> {
        self.suspended = false;
        let mut share = READ_PER_TURN;
        let mut drained = false;
        loop {
            match self.protocol.on_bytes(&mut self.input, turn)? {
                Next::Become(protocol) => {
                    self.protocol = protocol;
                    continue;
                }
                Next::Decrypt => {
                    (self.is_encrypted, turn.is_encrypted) = (true, true);
                    let greeting = self.input.take(self.input.bytes().len());
                    self.receive(&greeting)?;
                    continue;
                }
                Next::Yield => return Ok(Turned::More),
                // The other side has closed its end, so nobody waits for answers. Close the
                // connection instead of suspending it.
                Next::Suspend if self.ended && !self.protocol.answers_to_the_end() => {
                    return Err(Close::Ended);
                }
                Next::Suspend => {
                    self.suspended = true;
                    return Ok(Turned::Suspended);
                }
                Next::Read if drained => return Ok(Turned::Idle),
                Next::Read if share == 0 => return Ok(Turned::More),
                Next::Read => {}
            }
            let room = scratch.len().min(share);
            match (&*self.socket).read(&mut scratch[..room]) {
                Ok(0) if self.is_owed() => {
                    self.ended = true;
                    self.suspended = true;
                    return Ok(Turned::Suspended);
                }
                Ok(0) => return Err(self.hung_up()),
                Ok(len) => {
                    self.receive(&scratch[..len])?;
                    share -= len;
                    // Fewer bytes than asked for mean that the socket is empty, and the kernel will
                    // report bytes that come later. But once the kernel has reported the end, it
                    // reports nothing more. Then the loop must read on until `read` returns the
                    // end.
                    drained = len < room && !self.ended;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(Turned::Idle),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(Close::Io(error)),
            }
        }
    }

    /// Whether the other side, which has closed its end, still gets answers. Another thread may be
    /// about to send them, and would wake nobody when it has: so what waits is sent here. If the
    /// kernel does not take all of it, it reports when there is room.
    fn is_owed(&self) -> bool {
        let is_owed = || self.protocol.is_owed() || self.outlet.queued() > 0;
        self.protocol.answers_to_the_end() && is_owed() && {
            self.outlet.flush();
            is_owed()
        }
    }

    /// Whether all that has come so far is the greeting of TLS.
    pub(crate) fn has_only_shaken_hands(&self) -> bool {
        self.is_encrypted && !self.has_spoken && !self.outlet.is_shaking_hands()
    }

    /// Why the connection ends, if the other side has closed it.
    fn hung_up(&self) -> Close {
        match self.input.bytes().len() {
            _ if self.outlet.is_shaking_hands() => Close::NoTls,
            0 => Close::Ended,
            left => Close::CutShort(left),
        }
    }

    /// Adds received bytes to the input, or what they mean if they are encrypted.
    fn receive(&mut self, received: &[u8]) -> Result<(), Close> {
        if !self.is_encrypted {
            self.input.append(received);
            return Ok(());
        }
        let opened = self.outlet.decrypt(received, self.input.end());
        self.has_spoken |= !self.input.bytes().is_empty();
        if opened.map_err(Close::Tls)? {
            // From now on the socket reads as if the other side had closed it. If `shutdown` fails,
            // it has.
            self.ended = true;
            let _ = self.socket.shutdown(Shutdown::Read);
        }
        Ok(())
    }
}
