//! The Lease service.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::caller::{Caller, Started, decode, encode};
use super::{pb, status};
use crate::frontend::grpc::Status;
use crate::kv::etcd::request::{MAX_OPS, Request};
use crate::kv::etcd::response::{Outcome, Response};

/// The most renewals that wait on one stream.
const MAX_WAITING: usize = 4 * MAX_OPS;
/// A stream with more unread bytes is ended.
const MAX_UNREAD: usize = 1 << 20;

pub(super) fn grant(caller: Caller, message: Bytes) -> Started {
    let pb::LeaseGrantRequest { ttl, id } = decode(message)?;
    caller.answer(&Request::Grant { id, ttl_s: ttl }, |header, outcome| {
        let Outcome::Granted { id, ttl_s } = outcome else {
            return Err(status::unexpected());
        };
        Ok(pb::LeaseGrantResponse { header, id, ttl: ttl_s, error: String::new() })
    });
    Ok(None)
}

pub(super) fn revoke(caller: Caller, message: Bytes) -> Started {
    let pb::LeaseRevokeRequest { id } = decode(message)?;
    caller.answer(&Request::Revoke(id), |header, _| Ok(pb::LeaseRevokeResponse { header }));
    Ok(None)
}

pub(super) fn time_to_live(caller: Caller, message: Bytes) -> Started {
    let pb::LeaseTimeToLiveRequest { id, keys: with_keys } = decode(message)?;
    caller.answer(&Request::TimeToLive { id, with_keys }, move |header, outcome| {
        let Outcome::TimeToLive { left_s, granted_s, keys } = outcome else {
            return Err(status::unexpected());
        };
        Ok(pb::LeaseTimeToLiveResponse { header, id, ttl: left_s, granted_ttl: granted_s, keys })
    });
    Ok(None)
}

pub(super) fn list(caller: Caller, message: Bytes) -> Started {
    let pb::LeaseLeasesRequest {} = decode(message)?;
    caller.answer(&Request::Leases, |header, outcome| {
        let Outcome::Leases(ids) = outcome else {
            return Err(status::unexpected());
        };
        let leases = ids.into_iter().map(|id| pb::LeaseStatus { id }).collect();
        Ok(pb::LeaseLeasesResponse { header, leases })
    });
    Ok(None)
}

/// A `LeaseKeepAlive` stream. It has one request in flight, which keeps the answers in order, and
/// the renewals that arrive meanwhile share the next.
pub(super) struct KeepAlive {
    caller: Caller,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    waiting: Vec<i64>,
    is_renewing: bool,
    is_half_closed: bool,
}

impl KeepAlive {
    pub fn new(caller: Caller) -> Arc<Self> {
        Arc::new(Self { caller, state: Mutex::default() })
    }

    pub fn message(self: &Arc<Self>, message: Bytes) -> Result<(), Status> {
        let pb::LeaseKeepAliveRequest { id } = decode(message)?;
        let mut state = self.state.lock();
        if state.waiting.len() >= MAX_WAITING || self.caller.sink.queued_bytes() > MAX_UNREAD {
            return Err(status::TOO_MANY_REQUESTS);
        }
        state.waiting.push(id);
        drop(state);
        self.advance();
        Ok(())
    }

    pub fn half_close(self: &Arc<Self>) {
        self.state.lock().is_half_closed = true;
        self.advance();
    }

    fn advance(self: &Arc<Self>) {
        let mut state = self.state.lock();
        if state.is_renewing || (state.waiting.is_empty() && !state.is_half_closed) {
            return;
        }

        let count = state.waiting.len().min(MAX_OPS);
        let ids: Vec<_> = state.waiting.drain(..count).collect();
        // A long-lived stream does not keep the memory of a burst.
        state.waiting.shrink_to(16);
        state.is_renewing = true;
        drop(state);
        if ids.is_empty() {
            return self.caller.sink.finish(Status::OK);
        }

        let stream = self.clone();
        let request = Request::Renew(ids.clone());
        self.caller.clone().execute(&request, move |caller, result, _| {
            match result.and_then(|response| stream.send(ids, response)) {
                Ok(()) => {
                    stream.state.lock().is_renewing = false;
                    stream.advance();
                }
                Err(why) if why == status::NO_LEADER => {
                    caller.sink.finish(caller.server.no_leader())
                }
                Err(status) => caller.sink.finish(status),
            }
        });
    }

    fn send(&self, ids: Vec<i64>, response: Response) -> Result<(), Status> {
        let Outcome::Renewed(ttls) = response.outcome else {
            return Err(status::unexpected());
        };

        let header = self.caller.server.headers.at(response.revision);
        for (id, ttl) in ids.into_iter().zip(ttls) {
            let response = pb::LeaseKeepAliveResponse { header: Some(header.clone()), id, ttl };
            self.caller.sink.send(encode(&response));
        }
        Ok(())
    }
}
