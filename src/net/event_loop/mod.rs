//! An event loop: polls its sockets and gives each ready connection a *turn*.
//!
//! [`accept`] and [`connecting`] open connections, [`contacts`] decides which peers to dial,
//! [`slots`] counts connections, and [`tunnel`] relays clients to other members. Only the first
//! loop has work in those, and [`placement`] hands its clients to the others. [`eviction`] and
//! [`drain`] close connections. Other threads reach a loop through its [`mailbox`], and the loops
//! reach the node through the [`shared_service`].
//!
//! A suspended connection costs nothing: whatever ends its wait requests a turn for it alone.

pub(crate) mod accept;
mod connecting;
mod contacts;
mod deadlines;
mod drain;
mod eviction;
pub(crate) mod listen;
pub(crate) mod mailbox;
mod placement;
mod shared_service;
pub(crate) mod signals;
mod slots;
pub(crate) mod socket_options;
mod tunnel;
pub(crate) mod user_slots;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam::channel::Sender;
use mio::event::Event;
use mio::net::TcpListener;
use mio::{Events, Interest, Poll, Token};
use rustc_hash::FxHashMap;

use super::conn::protocol::{Local, Port, Slot, Stage, Turn};
use super::conn::{Connection, TurnOutcome};
use super::error::{Close, NetError};
use super::peer::dialer::Dialer;
use super::peer::directory::DialerId;
use super::service::Service;
use crate::raft::NodeId;
use accept::Acceptor;
use mailbox::Mailbox;
use signals::FIRST_LOOP;

#[cfg(any(test, feature = "unstable"))]
pub(super) use connecting::client_bounds;
#[cfg(test)]
pub(super) use placement::TURNS_BEFORE_MOVE;
pub(super) use shared_service::SharedService;
pub(super) use slots::Slots;

/// The listeners have the tokens before it, in the order of [`Port`].
pub(super) const WAKER: Token = Token(Port::ALL.len());
/// The first connection token. The first loop gives out all tokens and reuses none,
/// so a late event cannot be misattributed.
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
    /// Its position among the node's loops.
    number: usize,
    poll: Poll,
    local: Arc<Local>,
    /// The listener of each [`Port`] that is configured.
    listeners: [Option<Acceptor>; 3],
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
    /// The connections that may go to another loop after this round.
    misplaced: Vec<Token>,
    /// The senders of [`Mail::waiters`](mailbox::Mail::waiters), kept until the next round's turns.
    waiters: Vec<Sender<()>>,
    /// Whether this round has waited for other loops to free a slot.
    has_awaited_departures: bool,
    /// Whether anything in this round may have left work for the front ends.
    needs_flush: bool,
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
    /// The connections that close after their replies, each with the time of its dismissal.
    dismissed: BTreeMap<Token, Instant>,
    next_token: usize,
    scratch: Vec<u8>,
}

impl EventLoop {
    pub(super) fn new(number: usize, poll: Poll, local: Arc<Local>, slots: [Slots; 3]) -> Self {
        Self {
            number,
            poll,
            slots,
            claim: (local.address.clone(), false),
            local,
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
            misplaced: Vec::new(),
            waiters: Vec::new(),
            has_awaited_departures: false,
            needs_flush: true,
            unreachable: Vec::new(),
            has_waiting_handshakes: false,
            tunnels: Arc::new(()),
            next_drain: None,
            dismissed: BTreeMap::new(),
            next_token: FIRST_CONNECTION,
            scratch: vec![0; SCRATCH],
        }
    }

    pub(super) fn listen(&mut self, port: Port, mut listener: TcpListener) -> Result<(), NetError> {
        self.poll.registry().register(&mut listener, Token(port as usize), Interest::READABLE)?;
        self.listeners[port as usize] = Some(Acceptor::new(listener));
        Ok(())
    }

    fn acceptors(&self) -> impl Iterator<Item = &Acceptor> {
        self.listeners.iter().flatten()
    }

    fn mailbox(&self) -> &Mailbox {
        &self.local.signals.mailboxes[self.number]
    }

    pub(super) fn run(
        mut self,
        service: &mut SharedService,
        before_round: &mut dyn FnMut(),
    ) -> Result<(), NetError> {
        let mut events = Events::with_capacity(EVENTS);
        let served = self.serve(&mut events, service, before_round);
        for connection in self.mailbox().close().arrivals {
            self.adopt(connection);
        }
        let result = served.and_then(|()| self.linger(&mut events));

        self.connections.values().for_each(Connection::shut_down);
        self.local.signals.drain.report(self.number, true);
        result
    }

    fn serve(
        &mut self,
        events: &mut Events,
        service: &mut SharedService,
        before_round: &mut dyn FnMut(),
    ) -> Result<(), NetError> {
        while !self.local.signals.stopping() {
            self.dial_due();
            self.wait(events)?;
            before_round();
            let waiters = std::mem::take(&mut self.waiters);
            self.read_mail();
            for event in events.iter() {
                self.on_event(event);
            }

            self.fire_timers();
            self.recheck_peers(service);
            self.accept();

            if self.give_turns(service) {
                service.flush();
            }
            drop(waiters);
            // After the turns, so that a stall of this thread times out no hello that has arrived.
            self.close_overdue();
            self.evict_for_memory();
            self.drain();

            self.unreachable.drain(..).for_each(|peer| service.report_unreachable(peer));
            service.end_round(&self.local, self.number, std::mem::take(&mut self.needs_flush));
            self.place_all();
        }
        Ok(())
    }

    /// Waits for an event or the next deadline. Does not block if a connection is runnable.
    fn wait(&mut self, events: &mut Events) -> Result<(), NetError> {
        let accepts = self.acceptors().any(Acceptor::is_runnable);
        let is_idle = self.runnable.is_empty()
            && self.handshakes.is_empty()
            && self.waiters.is_empty()
            && !accepts;
        let timeout = if is_idle && self.mailbox().begin_wait() {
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

    fn read_mail(&mut self) {
        let Some(mail) = self.mailbox().take() else {
            return;
        };
        self.waiters.extend(mail.waiters);
        mail.writes.iter().for_each(|client| client.flush());
        mail.arrivals.into_iter().for_each(|connection| self.adopt(connection));
        mail.turns.into_iter().for_each(|token| self.resume(token));

        self.needs_flush |= mail.is_woken;
        if !mail.is_woken || self.number != FIRST_LOOP {
            return;
        }
        for token in std::mem::take(&mut self.undecided) {
            self.make_runnable(token);
        }

        if let Some(contacts) = self.local.signals.take_contacts() {
            self.set_contacts(contacts);
            self.contacts_changed = true;
        }

        for (id, found) in self.local.signals.take_resolved() {
            let dialer = self.dialers.get_mut(&id);
            if let Some(address) = dialer.and_then(|dialer| dialer.resolved(found, Instant::now()))
            {
                self.dial(id, address);
            }
        }
    }

    /// Follows a connection's signals, and gives it a turn. An ended login restarts its timeout.
    fn resume(&mut self, token: Token) {
        let Some(connection) = self.connections.get_mut(&token) else {
            return;
        };
        self.dismissed.extend(connection.signals.dismissed_at().map(|at| (token, at)));

        let logins = connection.signals.take_ended_logins();
        if logins > 0 {
            connection.writer.logins.fetch_sub(logins, Ordering::Relaxed);
            if connection.deadline.is_some() && connection.logins_left > 0 {
                connection.logins_left = connection.logins_left.saturating_sub(logins);
                self.give_deadline(token);
            }
        }
        self.make_runnable(token);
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
                if let Some(acceptor) = &mut self.listeners[port] {
                    acceptor.ready = true;
                }
            }
            // Each round reads the mail.
            WAKER => {}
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
        self.has_awaited_departures = false;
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

        self.needs_flush = true;
        connection.runnable = false;
        connection.is_waiting = false;
        let was_unidentified = connection.stage == Stage::Handshake;
        let slots = &self.slots[connection.port as usize];
        if was_unidentified
            && connection.slot != Slot::Client
            && !slots.has_room_for_client()
            && !std::mem::replace(&mut self.has_awaited_departures, true)
        {
            self.local.signals.await_departures(self.number, self.local.limits.departures);
        }
        let writer = connection.writer.clone();
        let signals = connection.signals.clone();

        let mut turn = Turn {
            service,
            local: &self.local,
            writer: &writer,
            signals: &signals,
            address: connection.address,
            is_encrypted: connection.is_encrypted,
            port: connection.port,
            room_for_client: slots.has_room_for_client(),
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
        self.note_turn(token);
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
            self.slots[port].change(token, from, to);
            self.limit_reserved(port, token);
        }
    }

    /// Takes a connection out of this loop, and keeps it open.
    fn remove(&mut self, token: Token) -> Option<Connection> {
        let connection = self.connections.remove(&token)?;
        self.undecided.remove(&token);
        self.silent.remove(&token);
        if let Some(deadline) = connection.deadline {
            self.deadlines.remove(&(deadline, token));
        }
        if let Some(at) = connection.timer {
            self.timers.remove(&(at, token));
        }
        Some(connection)
    }

    fn close(&mut self, token: Token, why: &Close) {
        let Some(connection) = self.remove(token) else {
            return;
        };

        self.needs_flush = true;
        connection.signals.set_pinned(false);
        if connection.is_placed {
            self.local.signals.placed[self.number].fetch_sub(1, Ordering::Relaxed);
        }
        if connection.dialled.is_none() {
            let slots = &mut self.slots[connection.port as usize];
            slots.accepted.fetch_sub(1, Ordering::Relaxed);
            slots.change(token, connection.slot, Slot::Spare);
            self.local.buffers.lock().remove(&token);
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
            dialer.lost(why, Instant::now());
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
