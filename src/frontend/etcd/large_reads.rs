//! Serves a read whose result is too large for the leader to send, from a copy of the local state.
//! A read also waits here while its client has too much to read.

use std::sync::Arc;

use bytes::Bytes;

use super::caller::{Caller, Permits};
use super::long_range;
use super::status::{self, status_of};
use crate::frontend::grpc::Status;
use crate::frontend::local_read::{Client, Driver, Read};
use crate::frontend::local_state::{NoState, Position};
use crate::frontend::workers::{Kind, Owner};
use crate::kv::Kv;
use crate::kv::etcd::request::Request;
use crate::kv::etcd::response::{Outcome, Refusal, Response};
use crate::memory::Claim;
use crate::net::Replies;

type Then = Box<dyn FnOnce(Caller, Result<Response, Status>, &mut Replies) + Send>;

struct EtcdRead {
    caller: Caller,
    body: Bytes,
    permits: (Claim, Permits),
    then: Then,
}

pub(super) fn start(caller: Caller, body: Bytes, position: Position, then: Then) {
    let slot = caller.server.large_reads.claim_for(caller.principal.user(), 1);
    let permits = slot
        .ok_or(status::TOO_MANY_REQUESTS)
        .and_then(|slot| Ok((slot, caller.admit(|loads| &loads.reads, body.len())?)));
    let permits = match permits {
        Ok(permits) => permits,
        Err(status) => return then(caller, Err(status), &mut Replies::new()),
    };

    let owner = owner(&caller, Kind::Read);
    driver(&caller, position).start(owner, EtcdRead { caller, body, permits, then });
}

pub(super) fn owner(caller: &Caller, kind: Kind) -> Owner {
    let client = caller.sink.connection().map(|connection| connection.client.address());
    Owner { user: caller.principal.user(), client, kind }
}

pub(super) fn driver(caller: &Caller, position: Position) -> Driver {
    let frontend = &caller.server.frontend;
    let client = caller.clone();
    Driver {
        forwarder: frontend.forwarder.clone(),
        workers: frontend.workers.clone(),
        client: Arc::new(move || state_of(&client)),
        position,
        began: frontend.forwarder.now(),
    }
}

pub(super) fn status_without_state(caller: &Caller, why: NoState) -> Status {
    match why {
        NoState::Stopped => status::STOPPED,
        NoState::Stalled if caller.server.frontend.is_removed() => status::REMOVED,
        NoState::Stalled => status::STALLED,
        NoState::TimedOut if caller.is_behind() => status::TOO_MANY_REQUESTS,
        NoState::TimedOut => status::TIMED_OUT,
    }
}

fn state_of(caller: &Caller) -> Client {
    if caller.sink.is_closed() {
        Client::Closed
    } else if caller.is_behind() {
        Client::Behind
    } else {
        Client::Waiting
    }
}

impl Read for EtcdRead {
    type Output = Result<Response, Status>;

    fn attempt(&mut self, state: &Kv, parts: u64) -> Option<Self::Output> {
        let Some(request) = Request::decode(&self.body) else {
            return Some(Err(status::TOO_MANY_OPS));
        };
        let principal = self.caller.principal;
        let read = || state.read_etcd(principal, &request, parts);
        match self.caller.server.frontend.forwarder.charge_read(principal, read) {
            Err(Refusal::Exceeded(_)) if long_range::is_possible(&self.caller, &request) => {
                Some(Ok(Response { revision: state.revision(), outcome: Outcome::LongRange }))
            }
            Err(Refusal::Exceeded(_)) if parts > 1 => None,
            result => Some(result.map_err(status_of)),
        }
    }

    fn finish(self, result: Result<Self::Output, NoState>) {
        drop(self.permits);
        let result = result.map_err(|why| status_without_state(&self.caller, why));
        (self.then)(self.caller, result.flatten(), &mut Replies::new());
    }
}
