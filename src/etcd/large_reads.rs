//! Serves a read whose result is too large for the leader to send, from a copy of the local state.
//! A read also waits here while its client has too much to read.

use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::caller::{Caller, Permits};
use super::status::{self, status_of};
use crate::frontend::local_state::{self, BUDGET_PARTS, NoState, Position};
use crate::frontend::workers::{Kind, Owner};
use crate::grpc::Status;
use crate::kv::etcd::request::Request;
use crate::kv::etcd::response::{Refusal, Response};
use crate::kv::policy::budget;
use crate::memory::Claim;
use crate::net::Replies;

/// How long a read waits for a thread, for its client, and for the node to catch up.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long a read waits for a slow client before it yields its thread to other clients.
const TURN: Duration = Duration::from_millis(5);

type Then = Box<dyn FnOnce(Caller, Result<Response, Status>, &mut Replies) + Send>;

struct Read {
    caller: Caller,
    body: Bytes,
    position: Position,
    deadline: Instant,
    permits: (Claim, Permits),
    then: Then,
}

pub(super) fn start(caller: Caller, body: Bytes, position: Position, then: Then) {
    let slot = (caller.server.large_reads).claim_for(caller.principal.user(), 1);
    let permits = (slot.ok_or(status::TOO_MANY_REQUESTS))
        .and_then(|slot| Ok((slot, caller.admit(|it| &it.reads, body.len())?)));
    match permits {
        Ok(permits) => Read {
            caller,
            body,
            position,
            deadline: Instant::now() + PATIENCE,
            permits,
            then,
        }
        .queue(),
        Err(status) => then(caller, Err(status), &mut Replies::new()),
    }
}

impl Read {
    fn queue(self) {
        let owner = Owner {
            user: self.caller.principal.user(),
            client: self.caller.sink.connection().map(|it| it.client.address()),
            kind: Kind::Read,
        };
        let workers = self.caller.server.frontend.workers.clone();
        workers.submit(owner, move || self.take_turn());
    }

    fn take_turn(self) {
        if self.must_wait_for_client() {
            thread::sleep(TURN);
            return self.queue();
        }
        let mut result = self.read(BUDGET_PARTS);
        let needs_more = matches!(result, Ok(Err(Refusal::Exceeded(_))));
        let workers = self.caller.server.frontend.workers.clone();
        let turn = needs_more.then(|| workers.whole_budget());
        if needs_more {
            // The previous holder of the budget may have just filled this client's buffer.
            if self.must_wait_for_client() {
                drop(turn);
                return self.queue();
            }
            result = self.read(1);
        }
        drop(self.permits);
        let result = result.and_then(|it| it.map_err(status_of));
        (self.then)(self.caller, result, &mut Replies::new());
    }

    fn must_wait_for_client(&self) -> bool {
        self.caller.is_behind() && self.check_wanted().is_ok()
    }

    fn check_wanted(&self) -> Result<(), Status> {
        if self.caller.sink.is_closed() || self.caller.server.frontend.workers.is_stopping() {
            Err(status::STOPPED)
        } else if Instant::now() <= self.deadline {
            Ok(())
        } else if self.caller.is_behind() {
            Err(status::TOO_MANY_REQUESTS)
        } else {
            Err(status::TIMED_OUT)
        }
    }

    fn read(&self, shares: u64) -> Result<Result<Response, Refusal>, Status> {
        let node = self.caller.server.headers.node.get();
        let state = local_state::copy_at(node, self.position, || self.check_wanted());
        let state = state.map_err(|why| match why {
            NoState::Stopped => status::STOPPED,
            NoState::Stalled => status::STALLED,
            NoState::Unwanted(status) => status,
        })?;
        let request = Request::decode(&self.body).ok_or(status::TOO_MANY_OPS)?;
        let (sink, server) = (self.caller.sink.clone(), self.caller.server.clone());
        let has_left = move || sink.is_closed() || server.frontend.workers.is_stopping();
        let read = || state.read_etcd(self.caller.principal, &request, shares);
        budget::unless_abandoned(has_left, read).ok_or(status::STOPPED)
    }
}
