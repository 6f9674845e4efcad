//! An accepted connection of a client, on which the node receives requests and sends responses.

use std::sync::Arc;

use super::reply::{Client, ReplyTo};
use crate::net::conn::protocol::{Close, Next, Protocol, Stage, Turn};
use crate::net::conn::read_buffer::Input;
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
        let most = turn.local.limits.max_in_flight;
        let client = Client::new(turn.outlet, who, turn.local, most);
        Self {
            client: Arc::new(client),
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
