//! The queue behind a lock or an election, compatible with that of etcd's Go client.
//!
//! Each contender puts the key `NAME/LEASE`, with its lease in hexadecimal. The key with the lowest
//! create revision is the holder's. Each other contender waits for the key just before its own.
//!
//! Calls with the same lease share a key, as when a client retries. Each call writes the key, and
//! a failed call deletes it only if nobody has written it since. So the late end of one call cannot
//! release the lock that another has won.

use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::caller::{Caller, InDoubt, Permits, Started};
use super::{pb, status, watch};
use crate::frontend::forwarder::Outgoing;
use crate::frontend::grpc::{Code, Status};
use crate::kv::etcd::request::{Compare, Field, Keys, Op, Put, Range, Request, Test, Txn};
use crate::kv::etcd::response::{KeyValue, Outcome, Response};
use crate::kv::{Comparison, Revision};

/// The TTL for a contender that brings no lease.
const DEFAULT_TTL_S: i64 = 60;
/// A waiting call keeps its name in memory.
const MAX_NAME: usize = 64 << 10;
/// About how many copies of its name a waiting call keeps.
const NAME_COPIES: usize = 7;

/// Encodes the response for a contender that has reached the front.
type Answer = fn(Option<pb::ResponseHeader>, pb::LeaderKey) -> Bytes;

/// The keys of all contenders.
pub(super) fn contenders(name: &[u8]) -> Result<Keys, Status> {
    match name.len() {
        ..=MAX_NAME => Ok(Keys::prefix([name, b"/"].concat())),
        _ => Err(status::TOO_LARGE),
    }
}

/// Reads the holder's key.
pub(super) fn holder(keys: Keys) -> Range {
    Range { keys, limit: 1, sort: Field::Created, ..Range::default() }
}

/// A transaction that depends on the create revision of a key.
pub(super) fn if_created(key: Bytes, at: i64, success: Vec<Op>, failure: Vec<Op>) -> Request {
    if_equal(key, Test::Created(at), success, failure)
}

fn if_equal(key: Bytes, test: Test, success: Vec<Op>, failure: Vec<Op>) -> Request {
    let compares = vec![Compare { keys: Keys::one(key), is: Comparison::Equal, test }];
    Request::Op(Op::Txn(Txn { compares, success, failure }))
}

/// Without a value, the key keeps its own.
pub(super) fn put(key: Bytes, value: Option<Bytes>, lease: i64) -> Op {
    Op::Put(Put { key, value, lease: Some(lease), with_previous: false })
}

pub(super) fn delete(key: Bytes) -> Op {
    Op::Delete { keys: Keys::one(key), with_previous: false }
}

/// The first key that a range has found.
pub(super) fn first(outcome: Option<Outcome>) -> Result<Option<KeyValue>, Status> {
    match outcome {
        Some(Outcome::Range { found, .. }) => Ok(found.into_iter().next()),
        _ => Err(status::unexpected()),
    }
}

/// The outcomes of a transaction that requires the contender's key.
fn while_queued(outcome: Outcome) -> Result<Vec<Outcome>, Status> {
    match outcome {
        Outcome::Txn { succeeded: true, outcomes } => Ok(outcomes),
        _ => Err(Status::new(Code::Unknown, "mutex: session is expired")),
    }
}

/// Reads the first of these keys without its value.
fn peek(keys: Keys) -> Op {
    Op::Range(Range { keys_only: true, ..holder(keys) })
}

fn key_of(prefix: &[u8], lease: i64) -> Bytes {
    // Go prints a negative number with a sign.
    let sign = if lease < 0 { "-" } else { "" };
    let digits = lease.unsigned_abs();
    [prefix, format!("{sign}{digits:x}").as_bytes()].concat().into()
}

/// A call that waits for changes of a queue: that of a contender, or of an election's observer.
pub(super) struct WaitingCall {
    pub caller: Caller,
    /// The keys of all contenders.
    pub keys: Keys,
    state: Mutex<State>,
    _permits: Permits,
}

#[derive(Default)]
struct State {
    /// The key and the revision of this call's write, while a failure must delete the key.
    claim: Option<(Bytes, Revision)>,
    waiting: Vec<watch::Waiting>,
    is_cancelled: bool,
}

/// Ends the waits of a call that has ended. A contender that has not reached the front leaves.
pub(super) struct Cancel(pub Arc<WaitingCall>);

impl Drop for Cancel {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_cancelled = true;
        let waiting = mem::take(&mut state.waiting);
        drop(state);
        drop(waiting);
        self.0.leave();
    }
}

impl WaitingCall {
    /// Takes room for a call on the queue of this name.
    pub fn new(caller: Caller, name: &[u8]) -> Result<Arc<Self>, Status> {
        let keys = contenders(name)?;
        let _permits = caller.admit(|loads| &loads.waits, NAME_COPIES * keys.key.len())?;
        Ok(Arc::new(Self { caller, keys, state: Mutex::default(), _permits }))
    }

    /// Replaces the call's waits by those that `begin` starts, unless the call is cancelled.
    pub fn wait(&self, begin: impl FnOnce() -> Vec<watch::Waiting>) {
        // Locked first, so that this wait cannot replace the next one.
        let mut state = self.state.lock();
        if !state.is_cancelled {
            let fired = mem::replace(&mut state.waiting, begin());
            drop(state);
            drop(fired);
        }
    }

    /// Deletes a contender's key. No limit refuses this, because the key would hold up all others.
    fn leave(self: &Arc<Self>) {
        let Some((key, written)) = self.state.lock().claim.take() else {
            return;
        };
        let test = Test::Modified(written as i64);
        let request = if_equal(key.clone(), test, vec![delete(key)], Vec::new());
        let server = &self.caller.server;
        let request = Outgoing::Etcd(request.encode());
        // A planned stop waits while a contender exists.
        let call = self.clone();
        server.frontend.forwarder.request(self.caller.principal, request, |_, _| drop(call));
        server.frontend.wake();
    }
}

struct Contender {
    call: Arc<WaitingCall>,
    name: Bytes,
    answer: Answer,
}

/// Queues a contender, and answers its call once it is at the front. A contender that is queued
/// already keeps its place, and its value unless there is a new one.
pub(super) fn join(
    caller: Caller,
    name: &[u8],
    lease: i64,
    value: Option<Bytes>,
    answer: Answer,
) -> Started {
    let call = WaitingCall::new(caller, name)?;
    let name = Bytes::copy_from_slice(name);
    let contender = Arc::new(Contender { call: call.clone(), name, answer });

    if lease == 0 {
        // The value waits for the lease. A slice would keep the whole message.
        let value = value.as_deref().map(Bytes::copy_from_slice);
        let bytes = value.as_ref().map_or(0, Bytes::len);
        let permits = call.caller.admit(|loads| &loads.requests, bytes)?;
        contender.step(&Request::Grant { id: 0, ttl_s: DEFAULT_TTL_S }, |contender, response| {
            let Outcome::Granted { id, .. } = response.outcome else {
                return Err(status::unexpected());
            };
            drop(permits);
            contender.enter(id, value);
            Ok(())
        });
    } else {
        contender.enter(lease, value);
    }

    Ok(Some(Box::new(Cancel(call))))
}

impl Contender {
    /// Executes a request. Any error ends the call.
    fn step(
        self: &Arc<Self>,
        request: &Request,
        then: impl FnOnce(&Arc<Self>, Response) -> Result<(), Status> + Send + 'static,
    ) {
        let contender = self.clone();
        let caller = self.call.caller.clone();
        caller.execute_with(request, InDoubt::Resolve, move |caller, result, _| {
            if let Err(status) = result.and_then(|response| then(&contender, response)) {
                contender.call.leave();
                caller.sink.finish(status);
            }
        });
    }

    fn enter(self: &Arc<Self>, lease: i64, value: Option<Bytes>) {
        let key = key_of(&self.call.keys.key, lease);
        // Read the holder's key and this contender's in the same transaction as the write.
        let reads = [self.call.keys.clone(), Keys::one(key.clone())].map(peek);
        let write = |value| put(key.clone(), value, lease);
        let create = [write(Some(value.clone().unwrap_or_default()))];
        let create = create.into_iter().chain(reads.clone()).collect();
        let update = [write(value)].into_iter().chain(reads).collect();
        let request = if_created(key.clone(), 0, create, update);

        self.step(&request, move |contender, response| {
            let Outcome::Txn { succeeded, mut outcomes } = response.outcome else {
                return Err(status::unexpected());
            };
            let own = first(outcomes.pop())?.ok_or_else(status::unexpected)?;
            let is_first = first(outcomes.pop())?.is_some_and(|holder| holder.key == key);
            let place =
                pb::LeaderKey { name: contender.name.clone(), key, rev: own.created as i64, lease };

            // If an earlier call has won, the client holds the lock whatever becomes of this one.
            if succeeded || !is_first {
                contender.call.state.lock().claim = Some((place.key.clone(), own.modified));
            }
            if is_first {
                contender.win(place, response.revision);
            } else {
                contender.check(place);
            }
            Ok(())
        });
    }

    /// Looks for the contender ahead. The same read verifies that this one's key still exists.
    fn check(self: &Arc<Self>, place: pb::LeaderKey) {
        if self.call.state.lock().is_cancelled {
            return self.call.leave();
        }

        let ahead = Op::Range(Range {
            is_descending: true,
            keys_only: true,
            created: (0, place.rev as Revision - 1),
            ..holder(self.call.keys.clone())
        });
        let reads = vec![ahead, peek(Keys::one(place.key.clone()))];
        let request = if_created(place.key.clone(), place.rev, reads, Vec::new());

        self.step(&request, move |contender, response| {
            let mut outcomes = while_queued(response.outcome)?;
            let own = first(outcomes.pop())?.ok_or_else(status::unexpected)?;
            let wrote_last = contender.call.state.lock().claim == Some((own.key, own.modified));
            match first(outcomes.pop())? {
                Some(ahead) => contender.wait(place, ahead.key, response.revision),
                None if wrote_last => contender.win(place, response.revision),
                None => contender.take_over(place),
            }
            Ok(())
        });
    }

    /// Writes the key before winning, so that a later call can no longer delete it.
    fn take_over(self: &Arc<Self>, place: pb::LeaderKey) {
        let write = put(place.key.clone(), None, place.lease);
        let request = if_created(place.key.clone(), place.rev, vec![write], Vec::new());
        self.step(&request, move |contender, response| {
            while_queued(response.outcome)?;
            contender.win(place, response.revision);
            Ok(())
        });
    }

    /// Waits for a change of the key ahead, or of this contender's, which expires with its lease.
    fn wait(self: &Arc<Self>, place: pb::LeaderKey, ahead: Bytes, after: Revision) {
        let keys = [ahead, place.key.clone()].map(Keys::one);
        // Only the first of the two changes leads to a check.
        let place = Arc::new(Mutex::new(Some(place)));
        let wait = |keys| {
            let contender = self.clone();
            let place = place.clone();
            let then = Box::new(move || {
                let place = place.lock().take();
                if let Some(place) = place {
                    contender.check(place);
                }
            });
            self.call.caller.server.hub.on_change(keys, after, then)
        };

        self.call.wait(|| keys.map(wait).into());
    }

    fn win(self: &Arc<Self>, place: pb::LeaderKey, revision: Revision) {
        let is_closed = self.call.caller.sink.is_closed();
        let mut state = self.call.state.lock();
        if is_closed || state.is_cancelled {
            drop(state);
            return self.call.leave();
        }
        state.claim = None;

        // Under the lock, so that a cancellation cannot end the call with an error in between.
        let header = Some(self.call.caller.server.headers.at(revision));
        self.call.caller.sink.respond(Ok((self.answer)(header, place)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_named_as_by_the_go_client() {
        let prefix = contenders(b"lock").unwrap().key;
        assert_eq!(key_of(&prefix, 0x1f), "lock/1f");
        assert_eq!(key_of(&prefix, -0x1f), "lock/-1f");
    }
}
