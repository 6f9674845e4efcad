//! The event loop: polls the sockets and gives each ready connection a *turn*.
//!
//! [`accept`] and [`connecting`] open connections, [`contacts`] decides which peers to dial,
//! [`slots`] counts connections, [`tunnel`] relays clients to other members, and [`drain`] closes
//! them in a planned stop. Other threads reach the loop through [`signals`].
//!
//! A suspended connection costs nothing: whatever ends its wait requests a turn for it alone.

pub(crate) mod accept;
mod connecting;
mod contacts;
mod drain;
pub(crate) mod listen;
pub(crate) mod signals;
mod slots;
pub(crate) mod socket_options;
mod tunnel;
pub(crate) mod user_slots;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use mio::event::Event;
use mio::net::TcpListener;
use mio::{Events, Interest, Poll, Token, Waker};
use rustc_hash::FxHashMap;

use super::client::handler::ProtocolServer;
use super::config::Config;
use super::conn::admission::Admission;
use super::conn::protocol::{Local, Port, Slot, Stage, Turn};
use super::conn::usage::BufferUsage;
use super::conn::{Connection, TurnOutcome};
use super::error::{Close, NetError};
use super::peer::advertised::Advertised;
use super::peer::dialer::Dialer;
use super::peer::directory::DialerId;
use super::peer::sender::Peers;
use super::service::Service;
use crate::dial;
use crate::raft::{Contact, NodeId};
use accept::Acceptor;
use listen::bind;
use signals::{LoopSignals, Stopper};
use slots::Slots;

pub(super) use connecting::client_bounds;

/// The listeners have the tokens before it, in the order of [`Port`].
const WAKER: Token = Token(Port::ALL.len());
/// The first connection token. Tokens are never reused, so a late event cannot be misattributed.
const FIRST_CONNECTION: usize = WAKER.0 + 1;

/// How many events the event loop takes from the kernel at a time.
const EVENTS: usize = 1024;
/// How many messages one connection may deliver per turn.
const MESSAGES_PER_TURN: usize = 512;
/// After this time, the clients that have had no turn wait for the next round. Peers never wait, so
/// no number of clients can delay a heartbeat by more.
const LONGEST_ROUND: Duration = Duration::from_millis(10);
/// With TLS, a round has at least this many handshake turns. Each may spend some tenths of a
/// millisecond on cryptography, which delays established connections.
const HANDSHAKES_PER_ROUND: usize = 4;
/// A round serves further handshakes until they have used this much time. Partial handshakes are
/// cheap, and with a fixed count a flood of them would delay new clients until their eviction.
const HANDSHAKE_TIME: Duration = Duration::from_millis(1);
/// The size in bytes of the buffer that all connections read into.
const SCRATCH: usize = 64 << 10;
/// The capacity that a peer's empty write buffer retains. Peers are few and their messages large.
const PEER_KEEPS: usize = 1 << 20;

pub(super) struct EventLoop {
    poll: Poll,
    local: Local,
    address: SocketAddr,
    /// The listener of each [`Port`] that is configured.
    listeners: [Option<(SocketAddr, Acceptor)>; 3],
    /// No client chooses a token, so the hash need not resist collisions.
    connections: FxHashMap<Token, Connection>,
    dialers: BTreeMap<DialerId, Dialer>,
    next_dialer: DialerId,
    /// Whether the contacts changed since the connected peers were last checked.
    contacts_changed: bool,
    /// The address that the open connections' hellos gave, and whether it was unrecorded.
    claim: (String, bool),
    /// An ordered index of each connection's `deadline`.
    deadlines: BTreeSet<(Instant, Token)>,
    /// The same for each connection's `timer`.
    timers: BTreeSet<(Instant, Token)>,
    /// The unidentified connections that are silent and so have no deadline, the oldest first.
    silent: BTreeSet<Token>,
    /// The connections that are due a turn.
    runnable: Vec<Token>,
    /// With TLS, the handshakes that are due a turn, the oldest first.
    handshakes: VecDeque<Token>,
    /// The handshakes that the service has yet to decide. Each wake-up retries them.
    undecided: BTreeSet<Token>,
    pub(super) buffers: Arc<BufferUsage>,
    /// The peers that refused a connection in this round.
    unreachable: Vec<NodeId>,
    /// Whether the last round left handshakes without a turn.
    has_waiting_handshakes: bool,
    /// The connection counts of each [`Port`].
    slots: [Slots; 3],
    /// Each end of a tunnel holds a reference.
    tunnels: Arc<()>,
    /// When the connections that are about to close are checked again.
    next_drain: Option<Instant>,
    /// The connections that close after their replies, each with the time at which it must.
    dismissed: Vec<(Token, Instant)>,
    next_token: usize,
    scratch: Vec<u8>,
}

impl EventLoop {
    pub(super) fn bind(config: Config) -> Result<Self, NetError> {
        let listener = bind(config.listen)?;
        let admin = config.admin.map(bind).transpose()?;
        let contacts = first_contacts(&config)?;

        let poll = Poll::new()?;
        let registry = poll.registry();
        let signals = Arc::new(LoopSignals::new(Waker::new(registry, WAKER)?));
        let buffers = BufferUsage::new(&signals);

        let mut event_loop = Self {
            address: listener.local_addr()?,
            poll,
            slots: Slots::of_ports(&config.limits),
            claim: (config.address.clone(), false),
            local: Local {
                id: config.id,
                cluster: config.cluster,
                machine: config.machine,
                dir: config.dir,
                address: config.address,
                limits: config.limits,
                announced: Arc::new(Advertised::new(config.founding)),
                servers: Vec::new(),
                has_admin: admin.is_some(),
                directory: Arc::default(),
                native_admission: Admission::new(&signals, &buffers),
                plugin_admission: Admission::new(&signals, &buffers),
                signals: signals.clone(),
                tls: config.tls,
            },
            listeners: Default::default(),
            connections: FxHashMap::default(),
            dialers: BTreeMap::new(),
            next_dialer: 0,
            contacts_changed: false,
            deadlines: BTreeSet::new(),
            timers: BTreeSet::new(),
            silent: BTreeSet::new(),
            runnable: Vec::new(),
            handshakes: VecDeque::new(),
            undecided: BTreeSet::new(),
            buffers,
            unreachable: Vec::new(),
            has_waiting_handshakes: false,
            tunnels: Arc::new(()),
            next_drain: None,
            dismissed: Vec::new(),
            next_token: FIRST_CONNECTION,
            scratch: vec![0; SCRATCH],
        };

        event_loop.add_listener(Port::Main, listener)?;
        if let Some(listener) = admin {
            event_loop.add_listener(Port::Admin, listener)?;
        }

        let directory = &event_loop.local.directory;
        directory.change(|lists| lists.reach = config.reach);
        event_loop.set_contacts(contacts);
        Ok(event_loop)
    }

    fn add_listener(&mut self, port: Port, mut listener: TcpListener) -> Result<(), NetError> {
        self.poll.registry().register(&mut listener, Token(port as usize), Interest::READABLE)?;
        self.listeners[port as usize] = Some((listener.local_addr()?, Acceptor::new(listener)));
        Ok(())
    }

    pub(super) fn listen_for_metrics(&mut self, address: SocketAddr) -> Result<(), NetError> {
        self.add_listener(Port::Metrics, bind(address)?)
    }

    pub(super) fn local_addr(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn admin_addr(&self) -> Option<SocketAddr> {
        self.listeners[Port::Admin as usize].as_ref().map(|(address, _)| *address)
    }

    pub(super) fn max_clients(&self) -> usize {
        self.slots[0].max_clients
    }

    fn acceptors(&self) -> impl Iterator<Item = &Acceptor> {
        self.listeners.iter().flatten().map(|(_, acceptor)| acceptor)
    }

    pub(super) fn add_server(&mut self, server: Box<dyn ProtocolServer>) {
        self.local.servers.push(server);
    }

    pub(super) fn peers(&self) -> Peers {
        Peers { directory: self.local.directory.clone(), signals: self.local.signals.clone() }
    }

    pub(super) fn announced(&self) -> Arc<Advertised> {
        self.local.announced.clone()
    }

    pub(super) fn stopper(&self) -> Stopper {
        Stopper { signals: self.local.signals.clone() }
    }

    pub(super) fn run(mut self, service: &mut dyn Service) -> Result<(), NetError> {
        let mut events = Events::with_capacity(EVENTS);
        let served = self.serve(&mut events, service);
        let result = served.and_then(|()| self.linger(&mut events));

        // Dropping the connections would not close their sockets, because other threads share the
        // writers, which share the sockets.
        for connection in self.connections.values() {
            connection.writer.finish();
            connection.writer.close();
        }
        self.local.signals.drain.report(true);
        result
    }

    fn serve(&mut self, events: &mut Events, service: &mut dyn Service) -> Result<(), NetError> {
        while !self.local.signals.stopping() {
            self.dial_due();
            self.wait(events)?;
            for event in events.iter() {
                self.on_event(event);
            }

            self.fire_timers();
            self.recheck_peers(service);
            self.accept();

            let delivered = self.give_turns(service);
            // After the turns, so that a stall of this thread times out no hello that has arrived.
            self.close_overdue();
            self.evict_for_memory();
            self.drain();

            let unreachable = std::mem::take(&mut self.unreachable);
            unreachable.iter().for_each(|peer| service.report_unreachable(*peer));
            let mut has_submitted = false;
            for server in &self.local.servers {
                has_submitted |= server.flush(service);
            }
            if delivered || has_submitted || !unreachable.is_empty() {
                service.flush();
            }
        }
        Ok(())
    }

    /// Waits for an event or the next deadline. Does not block if a connection is runnable.
    fn wait(&mut self, events: &mut Events) -> Result<(), NetError> {
        let accepts = self.acceptors().any(Acceptor::is_runnable);
        let timeout = if self.runnable.is_empty() && self.handshakes.is_empty() && !accepts {
            let dials = self.dialers.values().filter_map(Dialer::deadline);
            let opening = self.deadlines.first().map(|&(deadline, _)| deadline);
            let accepting = self.acceptors().filter_map(Acceptor::deadline);
            let timer = self.timers.first().map(|&(at, _)| at);
            let others = [opening, timer, self.next_drain].into_iter().flatten();
            let next = dials.chain(accepting).chain(others).min();
            next.map(|deadline| deadline.saturating_duration_since(Instant::now()))
        } else {
            Some(Duration::ZERO)
        };

        poll(&mut self.poll, events, timeout)?;
        self.local.signals.wakeups.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Resumes the connections whose login has ended, and restarts their timeouts.
    fn resume_logins(&mut self) {
        for token in self.local.signals.take_logins() {
            let Some(connection) = self.connections.get_mut(&token) else {
                continue;
            };
            connection.writer.logins.fetch_sub(1, Ordering::Relaxed);
            if connection.deadline.is_some() && connection.logins_left > 0 {
                connection.logins_left -= 1;
                self.give_deadline(token);
            }
            self.make_runnable(token);
        }
    }

    fn fire_timers(&mut self) {
        while let Some(&(at, token)) = self.timers.first()
            && at <= Instant::now()
        {
            self.timers.pop_first();
            if let Some(connection) = self.connections.get_mut(&token) {
                connection.timer = None;
            }
            self.make_runnable(token);
        }
    }

    fn on_event(&mut self, event: &Event) {
        match event.token() {
            Token(port) if port < WAKER.0 => {
                if let Some((_, acceptor)) = &mut self.listeners[port] {
                    acceptor.ready = true;
                }
            }
            WAKER => {
                self.resume_logins();
                for token in self.local.signals.take_turns() {
                    self.make_runnable(token);
                }
                // After the turns, because a dismissal wakes the loop by requesting one.
                self.dismissed.append(&mut self.local.signals.dismissed.lock());

                for token in std::mem::take(&mut self.undecided) {
                    self.make_runnable(token);
                }

                if let Some(contacts) = self.local.signals.take_contacts() {
                    self.set_contacts(contacts);
                    self.contacts_changed = true;
                }

                for (id, found) in self.local.signals.take_resolved() {
                    let dialer = self.dialers.get_mut(&id);
                    if let Some(address) =
                        dialer.and_then(|dialer| dialer.resolved(found, Instant::now()))
                    {
                        self.dial(id, address);
                    }
                }
            }
            token => {
                let Some(connection) = self.connections.get_mut(&token) else {
                    return;
                };
                let was_silent = connection.is_silent;
                let mut result = connection.on_event(event);
                if connection.connecting && result.is_ok() {
                    result = self.establish(token);
                }

                let connection = self.connections.get_mut(&token);
                match result {
                    // A new connection can be written to, and nothing has come yet.
                    Ok(())
                        if connection.is_some_and(|connection| connection.stays_silent(event)) => {}
                    Ok(()) => {
                        if was_silent {
                            self.give_deadline(token);
                        }
                        self.make_runnable(token);
                    }
                    Err(why) => self.close(token, &why),
                }
            }
        }
    }

    fn make_runnable(&mut self, token: Token) {
        if let Some(connection) = self.connections.get_mut(&token)
            && !connection.runnable
            && !connection.connecting
        {
            connection.runnable = true;
            self.runnable.push(token);
        }
    }

    /// Gives every runnable connection one turn. Returns whether any message was delivered.
    fn give_turns(&mut self, service: &mut dyn Service) -> bool {
        let mut delivered = false;
        let mut queued = 0;
        self.has_waiting_handshakes = false;
        let until = Instant::now() + LONGEST_ROUND;
        let mut postponed = Vec::new();

        for token in std::mem::take(&mut self.runnable) {
            let Some(connection) = self.connections.get_mut(&token) else {
                continue;
            };
            connection.served = Instant::now();
            if self.local.tls.is_some() && connection.stage == Stage::Handshake {
                self.handshakes.push_back(token);
                queued += 1;
            } else if connection.served > until && connection.stage != Stage::Peer {
                self.postpone(token);
                postponed.push(token);
            } else {
                delivered |= self.give_turn(token, service);
            }
        }

        // The postponed connections go first in the next round.
        self.runnable.splice(..0, postponed);
        self.give_handshake_turns(queued, service) || delivered
    }

    /// Serves the oldest handshakes, of which the last `queued` are new in this round. Does not
    /// visit the others, so that thousands of them do not slow every round. Returns whether a
    /// message was delivered.
    fn give_handshake_turns(&mut self, queued: usize, service: &mut dyn Service) -> bool {
        let mut delivered = false;
        let mut turns = 0;
        let began = Instant::now();
        while (turns < HANDSHAKES_PER_ROUND || began.elapsed() < HANDSHAKE_TIME)
            && let Some(token) = self.handshakes.pop_front()
        {
            turns += usize::from(self.connections.contains_key(&token));
            delivered |= self.give_turn(token, service);
        }

        let remaining = self.handshakes.len();
        (remaining.saturating_sub(queued)..remaining)
            .for_each(|position| self.postpone(self.handshakes[position]));
        self.has_waiting_handshakes |= remaining > 0;
        delivered
    }

    /// Notes that a connection gets no turn in this round.
    fn postpone(&mut self, token: Token) {
        if let Some(connection) = self.connections.get_mut(&token) {
            self.has_waiting_handshakes |= connection.stage == Stage::Handshake;
            connection.was_postponed = true;
            connection.is_waiting = true;
        }
    }

    /// Returns whether a message was delivered.
    fn give_turn(&mut self, token: Token, service: &mut dyn Service) -> bool {
        let Some(connection) = self.connections.get_mut(&token) else {
            return false;
        };

        connection.runnable = false;
        connection.is_waiting = false;
        let was_unidentified = connection.stage == Stage::Handshake;
        let writer = connection.writer.clone();

        let mut turn = Turn {
            service,
            local: &self.local,
            writer: &writer,
            token,
            address: connection.address,
            is_encrypted: connection.is_encrypted,
            port: connection.port,
            room_for_client: self.slots[connection.port as usize].has_room_for_client(),
            messages_left: MESSAGES_PER_TURN,
            delivered: false,
        };
        let turned = connection.turn(&mut self.scratch, &mut turn);
        let delivered = turn.delivered;

        connection.is_held_back = matches!(turned, Ok(TurnOutcome::Suspended));
        if connection.is_undecided() {
            self.undecided.insert(token);
        }
        // A timer or another thread may have given a silent connection something to do.
        if connection.is_silent {
            self.give_deadline(token);
        }

        self.advance(token);
        self.end_turn(token, turned, was_unidentified);
        delivered
    }

    /// Decides when the connection has its next turn.
    fn end_turn(
        &mut self,
        token: Token,
        turned: Result<TurnOutcome, Close>,
        was_unidentified: bool,
    ) {
        match turned {
            Ok(TurnOutcome::Idle) if was_unidentified => _ = self.wait_in_silence(token),
            Ok(TurnOutcome::Idle | TurnOutcome::Suspended) => {}
            Ok(TurnOutcome::More) => self.make_runnable(token),
            Ok(TurnOutcome::Tunnel(member)) => {
                if let Err(why) = self.open_tunnel(token, &member) {
                    self.close(token, &why);
                }
            }
            Err(why) => self.close(token, &why),
        }
    }

    /// Follows the changes of a connection's stage and slot.
    fn advance(&mut self, token: Token) {
        let Some(connection) = self.connections.get_mut(&token) else {
            return;
        };
        let port = connection.port as usize;
        let (before, stage) = connection.advance();
        let (from, to) = connection.change_slot();

        let timer = connection.next_timer();
        if timer != connection.timer {
            if let Some(at) = std::mem::replace(&mut connection.timer, timer) {
                self.timers.remove(&(at, token));
            }
            self.timers.extend(timer.map(|at| (at, token)));
        }

        if stage != before {
            self.on_stage_change(token, before, stage);
        }
        if from != to {
            self.change_slot(port, token, from, to);
            self.limit_reserved(port, token);
        }
    }

    fn change_slot(&mut self, port: usize, token: Token, from: Slot, to: Slot) {
        self.slots[port].change(token, from, to);
        self.local.signals.clients.store(self.slots[0].clients, Ordering::Relaxed);
    }

    /// Updates the deadline after a stage change.
    fn on_stage_change(&mut self, token: Token, before: Stage, stage: Stage) {
        let Some(connection) = self.connections.get_mut(&token) else {
            return;
        };
        // A client that leaves this stage is closing, or must finish a login or request in time.
        if before == Stage::Client {
            return self.give_deadline(token);
        }

        let caller = connection.caller().map(|peer| peer.hello.from);
        match stage {
            Stage::Handshake | Stage::Refused => return,
            Stage::Client => {}
            Stage::Peer => {
                let dialled = connection.dialled;
                if let Some(dialer) = dialled.and_then(|id| self.dialers.get_mut(&id)) {
                    dialer.welcomed(Instant::now());
                }
            }
        }

        if let Some(deadline) = connection.deadline.take() {
            self.deadlines.remove(&(deadline, token));
        }

        if let Some(peer) = caller {
            for dialer in self.dialers.values_mut().filter(|dialer| dialer.peer() == peer) {
                dialer.peer_called(Instant::now());
            }
            self.sync_unknown_peers();
        }
    }

    /// Starts the timeout for a handshake, or for a refused client to read the reason and close.
    fn give_deadline(&mut self, token: Token) {
        let deadline = Instant::now() + self.local.limits.handshake;
        if let Some(connection) = self.connections.get_mut(&token) {
            connection.is_silent = false;
            self.silent.remove(&token);
            if let Some(earlier) = connection.deadline.replace(deadline) {
                self.deadlines.remove(&(earlier, token));
            }
            self.deadlines.insert((deadline, token));
        }
    }

    fn close_overdue(&mut self) {
        let now = Instant::now();
        while let Some(&(deadline, token)) = self.deadlines.first() {
            if deadline > now {
                break;
            }
            self.deadlines.pop_first();

            let connection = self.connections.get_mut(&token);
            if connection.is_some_and(Connection::is_delayed_by_node) {
                self.give_deadline(token);
                continue;
            }
            // Another thread may have sent the last reply, which causes no turn.
            if self.wait_in_silence(token) {
                continue;
            }

            let limits = &self.local.limits;
            let why = match self.connections.get(&token) {
                Some(connection) if connection.connecting => Close::ConnectTimeout(limits.connect),
                Some(connection) if connection.stage == Stage::Refused => Close::Ended,
                _ => Close::HandshakeTimeout(limits.handshake),
            };
            if let Some(connection) = self.connections.get_mut(&token) {
                connection.announce_close("the client did not authenticate in time");
            }
            self.close(token, &why);
        }
    }

    fn close(&mut self, token: Token, why: &Close) {
        let Some(connection) = self.connections.remove(&token) else {
            return;
        };

        self.undecided.remove(&token);
        self.silent.remove(&token);
        if connection.dialled.is_none() {
            let port = connection.port as usize;
            self.slots[port].accepted -= 1;
            self.change_slot(port, token, connection.slot, Slot::Spare);
        }

        let now = Instant::now();
        if let Some(deadline) = connection.deadline {
            self.deadlines.remove(&(deadline, token));
        }
        if let Some(at) = connection.timer {
            self.timers.remove(&(at, token));
        }

        // If this node aborted the connection, log why, not the resulting socket error.
        let broken = connection.writer.close();
        connection.writer.report_hang_up();
        let why = broken.as_ref().unwrap_or(why);

        let dialled = connection.dialled;
        if let Some(dialer) = dialled.and_then(|id| self.dialers.get_mut(&id)) {
            // Do not report unknown peers as unreachable: a contact may have the same id.
            if connection.connecting && why.is_refusal() && dialer.is_for_contact() {
                self.unreachable.push(dialer.peer());
            }
            dialer.lost(why, now);
        } else if dialled.is_some() {
            log::debug!("the connection to {} ended: {why}", connection.address);
        } else if why.is_ordinary() {
            log::debug!("the connection from {} ended: {why}", connection.address);
        } else {
            log::warn!("closed the connection from {}: {why}", connection.address);
        }

        if connection.caller().is_some() {
            self.sync_unknown_peers();
        }
        // Dropping the last handle of the socket closes it and removes it from the poll.
    }

    /// Flushes output after a stop, for at most [`Limits::linger`](super::Limits::linger).
    fn linger(&mut self, events: &mut Events) -> Result<(), NetError> {
        let until = Instant::now() + self.local.limits.linger;
        for connection in self.connections.values_mut() {
            connection.announce_close("the node is stopping");
            connection.writer.flush();
        }

        loop {
            let waiting =
                self.connections.values().any(|connection| connection.writer.queued() > 0);
            let time_left = until.saturating_duration_since(Instant::now());
            if !waiting || time_left.is_zero() {
                return Ok(());
            }

            poll(&mut self.poll, events, Some(time_left))?;
            for event in events.iter() {
                let connection = self.connections.get_mut(&event.token());
                // Errors are irrelevant: all connections are about to close.
                let _ = connection.map(|connection| connection.on_event(event));
            }
        }
    }
}

fn poll(poll: &mut Poll, events: &mut Events, timeout: Option<Duration>) -> Result<(), NetError> {
    match poll.poll(events, timeout) {
        Err(error) if error.kind() == ErrorKind::Interrupted => {
            events.clear();
            Ok(())
        }
        other => Ok(other?),
    }
}

/// The contacts with which the loop begins.
fn first_contacts(config: &Config) -> Result<Vec<Contact>, NetError> {
    let mut contacts: BTreeMap<NodeId, Contact> = BTreeMap::new();
    for (id, address) in config.peers.iter().filter(|(id, _)| *id != config.id) {
        if !dial::is_valid(address) {
            return Err(NetError::PeerAddress { id: *id, address: address.clone() });
        }
        let contact = Contact { id: *id, dir: None, address: address.clone() };
        if contacts.insert(*id, contact).is_some() {
            return Err(NetError::PeerTwice { id: *id });
        }
    }
    Ok(contacts.into_values().collect())
}
