//! The [`Protocol`]s of client connections: the native one, and the adapter for plug-ins.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::handler::{ConnectionHandle, ConnectionHandler, ProtocolServer, ReadOutcome};
use super::reply::{Client, ReplyTo};
use crate::net::conn::admission::{Admission, Permit, SLOW};
use crate::net::conn::handshake::turn_away;
use crate::net::conn::protocol::{Draining, Next, Protocol, Refused, Slot, Stage, Turn};
use crate::net::conn::read_buffer::ReadBuffer;
use crate::net::error::Close;
use crate::net::event_loop::user_slots::{Sharing, UserRefusal};
use crate::users::ConnectionIdentity;
use crate::util::time_slice;
use crate::wire::client::{Ask, Request};
use crate::wire::routing::Routing;

/// After this time a plug-in's connection starts no further request in its turn.
const TURN_TIME: Duration = Duration::from_millis(5);

/// The node buffers at most this many bytes of requests from a client that does not read its
/// replies. Without a limit, one client could fill the node's memory.
const MAX_READ_AHEAD: usize = 128 << 20;

fn read_if_admitted(input: &mut ReadBuffer, admission: &Arc<Admission>, client: &Client) -> Next {
    if input.is_admitted(admission, &client.signals, client.latest_user()) {
        Next::Read
    } else {
        Next::Suspend
    }
}

/// Passes native requests to the service, pausing while the client is throttled.
pub(crate) struct ClientProtocol {
    client: Arc<Client>,
    slot: Slot,
}

impl ClientProtocol {
    pub(crate) fn new(
        turn: &Turn<'_>,
        who: ConnectionIdentity,
        slot: Slot,
    ) -> Result<Self, UserRefusal> {
        let client = turn.new_client(who, turn.local.limits.max_in_flight);
        client.admit(who, Sharing::Exclusive)?;
        Ok(Self { client, slot })
    }
}

impl Drop for ClientProtocol {
    fn drop(&mut self) {
        self.client.leave();
    }
}

impl Protocol for ClientProtocol {
    fn on_bytes(&mut self, input: &mut ReadBuffer, turn: &mut Turn<'_>) -> Result<Next, Close> {
        while turn.messages_left > 0 {
            if self.client.throttle() {
                input.leave_queue();
                return Ok(Next::Suspend);
            }

            let Some(request) = input.next::<Request>("request")? else {
                return Ok(read_if_admitted(input, &turn.local.native_admission, &self.client));
            };
            let (_, members_index) = Routing::decode(request.known);
            self.client.knows(members_index);

            // A watch may wait for minutes, and needs no more memory meanwhile.
            let is_watch = matches!(request.ask, Ask::Watch(_));
            let permit = input.take_permit().filter(|_| !is_watch);
            let reply = ReplyTo::new(&self.client, request.id, is_watch).holding(permit);
            turn.count_message();

            let mut servers = turn.local.servers.iter();
            if let Ask::Query(query) = &request.ask
                && reply.who() == ConnectionIdentity::Node
                && let Some(server) = servers.find(|server| server.knows_node_request(query))
            {
                server.answer_node(query.clone(), reply);
            } else {
                turn.service.request(request, reply);
            }
        }
        Ok(Next::Yield)
    }

    fn stage(&self) -> Stage {
        Stage::Client
    }

    fn slot(&self) -> Slot {
        self.slot
    }

    /// A stopping node keeps reading from other members, so that it can answer their forwarded
    /// requests with `NotLeader`. A member that gets no answer to a script suspects that the script
    /// has crashed the leader, and fails the script instead of retrying it.
    fn drops_input_at_stop(&self) -> bool {
        self.client.who != ConnectionIdentity::Node
    }

    fn drain(&mut self, _: bool) -> Draining {
        if self.client.is_busy() {
            Draining::Busy
        } else if self.drops_input_at_stop() {
            Draining::Idle
        } else {
            Draining::Exempt
        }
    }

    /// Watches can keep a throttled client above half of its limit for minutes.
    fn needs_retry(&self) -> bool {
        self.client.is_throttled()
    }
}

/// On what terms a plug-in's connection is served.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admitted {
    /// It gets a client slot once it has identified itself, if one is still free. Until then it
    /// can be evicted, so that unauthenticated connections do not lock clients out.
    Candidate {
        /// The index of its server.
        server: usize,
    },
    /// It keeps its slot until it closes.
    Client,
    /// It has a reserved slot, for one request.
    Probe,
}

/// Adapts a [`ConnectionHandler`] to the event loop.
pub(crate) struct PluginProtocol {
    client: Arc<Client>,
    handler: Box<dyn ConnectionHandler>,
    admitted: Admitted,
    /// The permit of the large request in flight, and since when it is held.
    permit: Option<(Permit, Instant)>,
}

impl PluginProtocol {
    pub(crate) fn new(server: &dyn ProtocolServer, admitted: Admitted, turn: &Turn<'_>) -> Self {
        let line = ConnectionHandle {
            client: turn.new_client(ConnectionIdentity::Anonymous, 1),
            address: turn.address,
            protocol: server.name(),
            is_encrypted: turn.is_encrypted,
            is_probe: admitted == Admitted::Probe,
            port: turn.port,
            output_bytes: None,
        };
        Self { client: line.client.clone(), handler: server.receive(line), admitted, permit: None }
    }

    /// Decides whether the event loop keeps reading the socket of a client whose requests must
    /// wait. `buffered` is the size of those requests. If the loop always stopped, a client that
    /// sends a whole pipeline before it reads any reply would deadlock with the node.
    fn while_throttled(&mut self, buffered: usize) -> Next {
        if self.handler.reads_ahead(buffered) {
            // A blocked request may wait for ever, and its permit would hold up large requests.
            self.permit = None;
            return Next::ReadAhead;
        }
        // The client may be blocked in sending, and then cannot read the queued replies.
        let writer = &self.client.writer;
        if self.client.has_many_unread()
            && buffered < MAX_READ_AHEAD
            && writer.has_spare_room(buffered)
            && !self.handler.must_hurry()
        {
            return Next::ReadAhead;
        }
        Next::Suspend
    }

    fn deliver(&mut self, input: &mut ReadBuffer, turn: &mut Turn<'_>) -> Result<Next, Close> {
        let began = Instant::now();
        while turn.messages_left > 0 {
            let is_released = &self.client.is_permit_released;
            if is_released.load(Ordering::SeqCst) && is_released.swap(false, Ordering::SeqCst) {
                self.permit = None;
            }
            // Do not throttle a client without pending input, which is the common case: the
            // responding thread would wake the loop needlessly.
            if input.bytes().is_empty() && !self.handler.is_behind() && self.permit.is_none() {
                return Ok(Next::Read);
            }

            let is_throttled = self.client.throttle();
            // Wrong passwords can wait for long, and must not hold up others' large requests.
            let is_delayed = turn.writer.logins.load(Ordering::Relaxed) > 0
                && self.permit.as_ref().is_some_and(|(_, since)| since.elapsed() > SLOW);
            if !is_throttled || is_delayed || self.client.in_flight.load(Ordering::SeqCst) == 0 {
                self.permit = None;
            }
            if is_throttled {
                input.leave_queue();
                return Ok(self.while_throttled(input.bytes().len()));
            }

            // Stop a pipeline after a disconnect or an unanswered command. Such a command aborts
            // the connection before it drops its `ReadPause`, so this check must come second.
            if turn.writer.is_cut() {
                return Err(Close::Ended);
            }
            // The limit was reached during its login. No request is in flight, so none is executed.
            if let Admitted::Candidate { server } = self.admitted
                && !turn.room_for_client
                && !self.handler.is_closing()
            {
                return Ok(Next::Become(turn_away(&*turn.local.servers[server], turn)));
            }

            let outcome = if self.client.is_ending.load(Ordering::SeqCst) {
                ReadOutcome::Farewell(None)
            } else {
                self.handler.hear(input, turn.service)
            };
            match outcome {
                ReadOutcome::Incomplete if self.handler.has_started_batch() => {
                    turn.count_message();
                    return Ok(Next::Read);
                }
                ReadOutcome::Incomplete => {
                    return Ok(read_if_admitted(input, &turn.local.plugin_admission, &self.client));
                }
                ReadOutcome::Message => {
                    self.permit = input.take_permit().map(|permit| (permit, Instant::now()));
                    turn.count_message();
                    if time_slice::is_over(began.elapsed(), TURN_TIME) {
                        break;
                    }
                }
                ReadOutcome::Farewell(why) => {
                    drop(input.take_permit());
                    if let Some(why) = why {
                        log::warn!("closing the connection from {}: {why}", turn.address);
                    }
                    input.clear();
                    turn.writer.finish();
                    return Ok(Next::Become(Box::new(Refused)));
                }
            }
        }
        Ok(Next::Yield)
    }
}

impl Drop for PluginProtocol {
    fn drop(&mut self) {
        self.client.leave();
    }
}

impl Protocol for PluginProtocol {
    fn on_bytes(&mut self, input: &mut ReadBuffer, turn: &mut Turn<'_>) -> Result<Next, Close> {
        let next = self.deliver(input, turn);
        if matches!(self.admitted, Admitted::Candidate { .. })
            && turn.room_for_client
            && !self.handler.must_hurry()
        {
            self.admitted = Admitted::Client;
        }
        next
    }

    fn stage(&self) -> Stage {
        // A connection that is being opened has a deadline.
        if self.admitted != Admitted::Client || self.handler.must_hurry() {
            Stage::Handshake
        } else {
            Stage::Client
        }
    }

    fn slot(&self) -> Slot {
        match self.admitted {
            Admitted::Candidate { .. } => Slot::Spare,
            Admitted::Client => Slot::Client,
            Admitted::Probe => Slot::Reserved,
        }
    }

    fn allows_half_close(&self) -> bool {
        true
    }

    fn awaits_node(&self) -> bool {
        self.client.in_flight.load(Ordering::SeqCst) > 0
    }

    fn is_between_batches(&self) -> bool {
        !self.awaits_node() && !self.handler.is_behind()
    }

    /// A connection with a client slot is never evicted, so it must time out once it needs a login.
    fn is_idle(&self) -> bool {
        matches!(self.admitted, Admitted::Candidate { .. })
            && !self.awaits_node()
            && !self.handler.is_behind()
            && self.client.is_idle.get().is_some_and(|is_idle| is_idle())
    }

    /// A permit is given up after some time, and memory for reading ahead becomes free without an
    /// event. Each such connection holds much memory, so there are few.
    fn needs_retry(&self) -> bool {
        self.permit.is_some() || self.client.has_many_unread()
    }

    fn held_bytes(&self) -> usize {
        self.handler.held_bytes()
    }

    fn next_timer(&self) -> Option<Instant> {
        self.handler.next_timer()
    }

    fn drops_input_at_stop(&self) -> bool {
        !self.handler.is_multiplexed()
    }

    fn drain(&mut self, is_late: bool) -> Draining {
        if is_late && self.drops_input_at_stop() {
            self.client.is_ending.store(true, Ordering::SeqCst);
        }
        match self.handler.drain() {
            Some(draining) => draining,
            None if self.awaits_node() => Draining::Busy,
            None => Draining::Idle,
        }
    }

    fn announce_close(&mut self, why: &str) {
        self.handler.announce_close(why);
    }

    fn owes_response(&self) -> bool {
        // If a request is in flight, the responding thread wakes the loop.
        self.client.throttle()
    }
}
