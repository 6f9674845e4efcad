//! One TCP connection. In each *turn* it reads and delivers a bounded amount, for fairness.
//!
//! Bytes go from the socket into [`read_buffer`], where a [`protocol`] decodes them, starting with
//! the [`handshake`]. Any thread sends through [`writer`]. [`admission`] and [`usage`] bound the
//! memory of all clients together.

pub(crate) mod admission;
pub(crate) mod handshake;
pub(crate) mod protocol;
pub(crate) mod read_buffer;
pub(crate) mod shared_output;
pub(crate) mod signals;
pub(crate) mod usage;
pub(crate) mod writer;

use std::io::{ErrorKind, Read};
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use mio::event::Event;
use mio::net::TcpStream;

use super::error::Close;
use super::peer::directory::DialerId;
use crate::audit::{Record, TLS};
use protocol::{AcceptedPeer, Draining, Next, Protocol, Refused, Slot, Stage, Turn};
use read_buffer::ReadBuffer;
use signals::ConnectionSignals;
use usage::Buffers;
use writer::Writer;

/// How many bytes are read from one connection before the event loop goes on to the next one.
const READ_PER_TURN: usize = 256 << 10;

/// The same for a peer, whose one connection carries the writes of all clients.
const PEER_READ_PER_TURN: usize = 4 << 20;

/// How often a suspended connection gets a turn if no event announces the end of its wait.
const RETRY: Duration = Duration::from_millis(100);

/// A connection that was accepted, or that this node dialled.
pub(crate) struct Connection {
    pub(crate) signals: Arc<ConnectionSignals>,
    pub(crate) address: SocketAddr,
    pub(crate) writer: Arc<Writer>,
    /// The dialer that opened the connection; `None` if the connection was accepted.
    pub(crate) dialled: Option<DialerId>,
    /// Whether this node dialled the connection and does not know yet whether it is established.
    pub(crate) connecting: bool,
    /// Whether the event loop's list of runnable connections contains this one already.
    pub(crate) runnable: bool,
    /// The connect or handshake deadline. `None` once the connection is established or accepted.
    pub(crate) deadline: Option<Instant>,
    /// When the event loop gives it a turn even without input.
    pub(crate) timer: Option<Instant>,
    /// Whether the caller has sent nothing since it connected or was last idle before its login.
    pub(crate) is_silent: bool,
    /// The stage after the last turn. The protocol's own stage may change between turns.
    pub(crate) stage: Stage,
    /// The slot in which the connection is counted.
    pub(crate) slot: Slot,
    /// Where it was accepted; [`Main`](protocol::Port::Main) if this node has dialled it.
    pub(crate) port: protocol::Port,
    /// Whether the connection uses TLS.
    pub(crate) is_encrypted: bool,
    /// The memory of an accepted connection.
    pub(crate) buffers: Option<Arc<Buffers>>,
    /// Whether it counts among the clients that its event loop has been given.
    pub(crate) is_placed: bool,
    /// How many turns it has had, up to the number after which it is placed.
    pub(crate) turns: u8,
    /// When the connection last had a turn.
    pub(crate) served: Instant,
    /// Whether that turn ended with [`TurnOutcome::Suspended`].
    pub(crate) is_held_back: bool,
    /// Whether a round ended before its turn, since its deadline was last extended.
    pub(crate) was_postponed: bool,
    /// Whether it still waits for that turn.
    pub(crate) is_waiting: bool,
    /// How many more logins may extend the deadline. Otherwise wrong passwords would keep an
    /// unauthenticated connection open for ever.
    pub(crate) logins_left: usize,
    /// Whether any application data has arrived over TLS.
    has_data: bool,
    socket: Arc<TcpStream>,
    input: ReadBuffer,
    protocol: Box<dyn Protocol>,
    /// Whether the kernel has reported an error or EOF.
    ended: bool,
    suspended: bool,
    /// Whether input has arrived while the connection was suspended.
    has_late_input: bool,
    /// How many bytes that arrived before a planned stop are still in the socket. The connection
    /// drops all later bytes, so that no new request starts.
    last_input: Option<usize>,
}

/// How a turn ended, which decides when the next one comes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TurnOutcome {
    /// The socket is drained: wait for readiness.
    Idle,
    /// The turn's budget ran out: continue in the next round.
    More,
    /// The client is throttled or its handshake is pending: wait until a turn is requested.
    Suspended,
    /// The client asks to be relayed to the member with this address.
    Tunnel(String),
}

impl Connection {
    pub(crate) fn new(
        signals: Arc<ConnectionSignals>,
        socket: Arc<TcpStream>,
        address: SocketAddr,
        writer: Arc<Writer>,
        protocol: Box<dyn Protocol>,
    ) -> Self {
        Self {
            stage: protocol.stage(),
            slot: Slot::Spare,
            signals,
            address,
            writer,
            dialled: None,
            connecting: false,
            runnable: false,
            deadline: None,
            timer: None,
            is_silent: false,
            buffers: None,
            is_placed: false,
            turns: 0,
            served: Instant::now(),
            is_held_back: false,
            was_postponed: false,
            is_waiting: false,
            logins_left: 3,
            has_data: false,
            port: protocol::Port::Main,
            is_encrypted: false,
            socket,
            input: ReadBuffer::default(),
            protocol,
            ended: false,
            suspended: false,
            has_late_input: false,
            last_input: None,
        }
    }

    /// Refreshes the stage and the charge. Returns the old and the new stage.
    pub(crate) fn advance(&mut self) -> (Stage, Stage) {
        let before = std::mem::replace(&mut self.stage, self.protocol.stage());
        if let Some(buffers) = self.buffers.as_ref().filter(|_| self.stage != Stage::Peer) {
            *buffers.served.lock() = (!self.is_held_back).then_some(self.served);
            buffers.input.set(self.input.bytes().len() + self.protocol.held_bytes());
        }
        (before, self.stage)
    }

    /// Refreshes the slot. Returns the old and the new one.
    pub(crate) fn change_slot(&mut self) -> (Slot, Slot) {
        let before = std::mem::replace(&mut self.slot, self.protocol.slot());
        (before, self.slot)
    }

    /// See [`Protocol::next_timer`]. A suspended connection could not act on it.
    pub(crate) fn next_timer(&self) -> Option<Instant> {
        // A large request that arrives slowly makes room for the next one without an event.
        if self.is_held_back && (self.protocol.needs_retry() || self.input.is_next_in_queue()) {
            return Some(self.served + RETRY);
        }
        self.protocol.next_timer().filter(|_| !self.suspended)
    }

    /// See [`Protocol::announce_close`].
    pub(crate) fn announce_close(&mut self, why: &str) {
        self.protocol.announce_close(why);
    }

    /// Tells a planned stop whether the connection can be closed. Until the stop `is_late`,
    /// received requests keep the connection busy, so that a pipeline is not cut in the middle.
    pub(crate) fn drain(&mut self, is_late: bool) -> Draining {
        if self.last_input.is_none() && self.protocol.drops_input_at_stop() {
            // Only a socket that is gone fails.
            self.last_input = Some(rustix::io::ioctl_fionread(&*self.socket).unwrap_or(0) as usize);
        }
        if is_late && self.last_input.is_some() {
            self.last_input = Some(0);
            self.input.clear();
        }

        let has_input = self.runnable || self.is_held_back || self.last_input > Some(0);
        match self.protocol.drain(is_late) {
            Draining::Idle if has_input && !is_late && !self.protocol.awaits_node() => {
                Draining::Busy
            }
            draining => draining,
        }
    }

    /// Ends the output after the queued replies, and discards the input from now on.
    pub(crate) fn finish(&mut self) {
        self.writer.finish();
        self.protocol = Box::new(Refused);
    }

    /// Whether the node has yet to answer a login.
    pub(crate) fn is_logging_in(&self) -> bool {
        self.writer.logins.load(Ordering::Relaxed) > 0
    }

    /// Whether its hello waits for the service. The end of a login requests a turn by itself.
    pub(crate) fn is_undecided(&self) -> bool {
        self.protocol.has_pending_hello() && !self.is_logging_in()
    }

    /// Whether this node, not the client, has kept the handshake from ending by its deadline. A
    /// postponed turn counts once.
    pub(crate) fn is_delayed_by_node(&mut self) -> bool {
        let was_postponed = std::mem::replace(&mut self.was_postponed, self.is_waiting);
        let awaits_node = self.is_logging_in() || self.protocol.awaits_node();
        self.stage == Stage::Handshake && (was_postponed || awaits_node && self.logins_left > 0)
    }

    pub(crate) fn socket(&self) -> &Arc<TcpStream> {
        &self.socket
    }

    /// Replaces the protocol by `pipe`, which copies the buffered and later input to the tunnel's
    /// other end. Pins the connection, because both ends must run on the same event loop.
    pub(crate) fn relay(&mut self, pipe: Box<dyn Protocol>) {
        self.protocol = pipe;
        self.signals.set_pinned(true);
    }

    /// Sends what the socket takes, and closes it. Dropping the connection would not, because other
    /// threads share the writer, which shares the socket.
    pub(crate) fn shut_down(&self) {
        self.writer.finish();
        self.writer.close();
    }

    /// The accepted peer that opened this connection, if any.
    pub(crate) fn caller(&self) -> Option<&AcceptedPeer> {
        self.protocol.caller()
    }

    /// Handles a readiness event: notes EOF and flushes. Reading happens in [`turn`](Self::turn).
    pub(crate) fn on_event(&mut self, event: &Event) -> Result<(), Close> {
        self.ended |= event.is_read_closed() || event.is_error();
        if self.ended {
            self.writer.has_hung_up.store(true, Ordering::SeqCst);
            self.writer.report_hang_up();
        }

        if self.suspended && self.ended && !self.protocol.allows_half_close() {
            // The client is gone. Its unread requests were never acknowledged, so drop them.
            return Err(Close::Ended);
        }

        self.has_late_input |= self.suspended && event.is_readable();
        if event.is_writable() && !self.connecting {
            self.writer.room();
        }
        Ok(())
    }

    /// Whether the connection is still silent. A turn would then waste the handshake budget.
    pub(crate) fn stays_silent(&mut self, event: &Event) -> bool {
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
    ) -> Result<TurnOutcome, Close> {
        self.suspended = false;
        self.read_late_input(scratch)?;

        let mut bytes_left = self.read_per_turn();
        let mut drained = false;
        loop {
            let when_drained = match self.protocol.on_bytes(&mut self.input, turn)? {
                Next::Become(protocol) => {
                    self.protocol = protocol;
                    continue;
                }
                Next::Decrypt => {
                    self.is_encrypted = true;
                    turn.is_encrypted = true;
                    let greeting = self.input.take(self.input.bytes().len());
                    self.receive(&greeting)?;
                    continue;
                }
                Next::Tunnel(member) => return Ok(TurnOutcome::Tunnel(member)),
                Next::Yield => return Ok(TurnOutcome::More),
                // The client is gone, so close rather than suspend.
                Next::Suspend if self.ended && !self.protocol.allows_half_close() => {
                    return Err(Close::Ended);
                }
                Next::Suspend => {
                    self.suspended = true;
                    return Ok(TurnOutcome::Suspended);
                }
                Next::Read | Next::ReadAhead if !drained && bytes_left == 0 => {
                    return Ok(TurnOutcome::More);
                }
                Next::Read => TurnOutcome::Idle,
                Next::ReadAhead => TurnOutcome::Suspended,
            };
            if drained {
                return Ok(when_drained);
            }

            let room = scratch.len().min(bytes_left);
            match (&*self.socket).read(&mut scratch[..room]) {
                Ok(0) if self.owes_response() => return Ok(self.suspend_half_closed()),
                // The response was sent during a read-ahead, so the input may still hold requests.
                Ok(0) if when_drained == TurnOutcome::Suspended => return Ok(TurnOutcome::More),
                Ok(0) => return Err(self.hung_up()),
                Ok(len) => {
                    self.receive(&scratch[..len])?;
                    bytes_left -= len;
                    // A short read drains the socket. After EOF is reported no further event comes,
                    // so keep reading until `read` returns 0.
                    drained = len < room && !self.ended;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(when_drained),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(Close::Io(error)),
            }
        }
    }

    /// Adds what arrived during a suspension to the next batch, saving those requests a commit.
    fn read_late_input(&mut self, scratch: &mut [u8]) -> Result<(), Close> {
        if !self.has_late_input || !self.protocol.is_between_batches() {
            return Ok(());
        }
        self.has_late_input = false;
        let room = admission::LARGE.saturating_sub(self.input.bytes().len()).min(scratch.len());
        match (&*self.socket).read(&mut scratch[..room]) {
            Ok(len @ 1..) => self.receive(&scratch[..len]),
            // The turn finds the end of the input again, after the requests that are buffered.
            _ => Ok(()),
        }
    }

    fn suspend_half_closed(&mut self) -> TurnOutcome {
        self.writer.has_hung_up.store(true, Ordering::SeqCst);
        self.writer.report_hang_up();
        self.ended = true;
        self.suspended = true;
        TurnOutcome::Suspended
    }

    fn read_per_turn(&self) -> usize {
        match self.stage {
            Stage::Peer => PEER_READ_PER_TURN,
            _ => READ_PER_TURN,
        }
    }

    /// Whether a half-closed connection still awaits responses. Flushes here, because another
    /// thread that did so would not wake the loop. A partial write causes a writable event.
    fn owes_response(&self) -> bool {
        let owes_response = || self.protocol.owes_response() || self.writer.queued() > 0;
        self.protocol.allows_half_close() && owes_response() && {
            self.writer.flush();
            owes_response()
        }
    }

    /// Whether an unidentified caller has finished all that it began: the TLS handshake, and any
    /// requests. Connection pools hold such connections for hours before they log in.
    pub(crate) fn is_idle_before_login(&self) -> bool {
        if self.stage != Stage::Handshake {
            return false;
        }
        if self.is_encrypted && !self.has_data {
            return !self.writer.is_handshaking();
        }
        self.logins_left > 0
            && !self.is_logging_in()
            && self.input.bytes().is_empty()
            && self.writer.queued() == 0
            && self.protocol.is_idle()
    }

    /// Why the connection ends, if the other side has closed it.
    fn hung_up(&self) -> Close {
        match self.input.bytes().len() {
            _ if self.dialled.is_some() && self.writer.is_handshaking() => Close::NoTls,
            0 => Close::Ended,
            left => Close::CutShort(left),
        }
    }

    /// Appends received bytes to the read buffer, decrypting them if necessary.
    fn receive(&mut self, mut received: &[u8]) -> Result<(), Close> {
        if let Some(left) = &mut self.last_input {
            received = &received[..received.len().min(*left)];
            *left -= received.len();
        }
        if !self.is_encrypted {
            self.input.append(received);
            return Ok(());
        }

        let opened = self.writer.decrypt(received, self.input.end());
        self.has_data |= !self.input.bytes().is_empty();
        if let Err(why) = &opened
            && self.dialled.is_none()
            && self.writer.has_refused_certificate()
        {
            let record = Record::refused_certificate(why);
            record.client(self.address, TLS).write();
        }

        if opened.map_err(Close::Tls)? {
            // Treat TLS `close_notify` as EOF. If `shutdown` fails, the socket is already closed.
            self.ended = true;
            let _ = self.socket.shutdown(Shutdown::Read);
        }
        Ok(())
    }
}
