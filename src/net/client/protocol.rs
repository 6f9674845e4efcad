//! An accepted connection of a client, on which the node receives requests and sends responses.

use std::sync::Arc;

use super::handler::{Guest, Heard, Host, Line};
use super::reply::{Client, ReplyTo};
use crate::net::conn::protocol::{Next, Protocol, Refused, Stage, Turn};
use crate::net::conn::read_buffer::Input;
use crate::net::error::Close;
use crate::users::Who;
use crate::wire::client::Request;
use crate::wire::spoken::Version;
use crate::wire::v3;

/// Passes a client's requests to the service. Stops while the client is throttled because too many
/// of its requests or answers are under way.
pub(crate) struct ClientSide {
    client: Arc<Client>,
    speaks: Version,
}

impl ClientSide {
    pub(crate) fn new(turn: &Turn<'_>, who: Who, speaks: Version) -> Self {
        Self {
            client: turn.new_client(who, turn.local.limits.max_in_flight),
            speaks,
        }
    }

    fn next(&self, input: &mut Input) -> Result<Option<Request>, Close> {
        match self.speaks {
            Version::Present => input.next("request"),
            Version::V3 => input.next_by("request", v3::read_request),
        }
    }
}

impl Protocol for ClientSide {
    fn on_bytes(&mut self, input: &mut Input, turn: &mut Turn<'_>) -> Result<Next, Close> {
        while turn.messages_left > 0 {
            if self.client.must_wait() {
                return Ok(Next::Suspend);
            }
            let Some(request) = self.next(input)? else {
                return Ok(Next::Read);
            };
            self.client.knows(request.known);
            let reply = ReplyTo::new(&self.client, request.id);
            turn.count_message();
            turn.service.request(request, reply);
        }
        Ok(Next::Yield)
    }

    fn stage(&self) -> Stage {
        Stage::Client
    }
}

/// The protocol of a connection that has a guest.
pub(crate) struct GuestSide {
    client: Arc<Client>,
    guest: Box<dyn Guest>,
}

impl GuestSide {
    /// For a client that has just connected.
    pub(crate) fn new(host: &dyn Host, turn: &Turn<'_>) -> Self {
        let line = Line {
            client: turn.new_client(Who::Nobody, 1),
            address: turn.address,
            is_encrypted: turn.is_encrypted,
        };
        Self {
            client: line.client.clone(),
            guest: host.receive(line),
        }
    }
}

impl Protocol for GuestSide {
    fn on_bytes(&mut self, input: &mut Input, turn: &mut Turn<'_>) -> Result<Next, Close> {
        while turn.messages_left > 0 {
            // Most clients send nothing before they have their answer. A client that has sent
            // nothing is not throttled, because the thread that answers would wake the loop for
            // nothing.
            if input.bytes().is_empty() && !self.guest.is_behind() {
                return Ok(Next::Read);
            }
            if self.client.must_wait() {
                return Ok(Next::Suspend);
            }
            // The rest of a pipeline must not run after its client was disconnected, or behind a
            // command that got no answer. Such a command cuts the line before it drops its hold, so
            // this check has to come after the one above.
            if turn.outlet.is_cut() {
                return Err(Close::Ended);
            }
            match self.guest.hear(input, turn.service) {
                Heard::Incomplete => return Ok(Next::Read),
                Heard::Message => turn.count_message(),
                Heard::Farewell(why) => {
                    if let Some(why) = why {
                        log::warn!("closes the connection from {}: {why}", turn.address);
                    }
                    input.clear();
                    turn.outlet.finish();
                    return Ok(Next::Become(Box::new(Refused)));
                }
            }
        }
        Ok(Next::Yield)
    }

    fn stage(&self) -> Stage {
        // A connection that is being opened has a deadline.
        match self.guest.must_hurry() {
            true => Stage::Opening,
            false => Stage::Client,
        }
    }

    fn answers_to_the_end(&self) -> bool {
        true
    }

    fn is_owed(&self) -> bool {
        // If an answer is under way, the thread that has it wakes the loop.
        self.client.must_wait()
    }
}
