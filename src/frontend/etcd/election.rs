//! The Election service.

use std::sync::Arc;

use bytes::Bytes;

use super::caller::{Caller, Started, decode, encode};
use super::kv::key_value;
use super::queue::{self, Cancel, WaitingCall};
use super::{pb, status};
use crate::frontend::grpc::{Code, Status};
use crate::kv::Revision;
use crate::kv::etcd::request::{Keys, Op, Request};
use crate::kv::etcd::response::{Outcome, Response};

/// An observer with more unread bytes is ended.
const MAX_UNREAD: usize = 1 << 20;

pub(super) fn campaign(caller: Caller, message: Bytes) -> Started {
    let pb::CampaignRequest { name, lease, value } = decode(message)?;
    queue::join(caller, &name, lease, Some(value), |header, place| {
        encode(&pb::CampaignResponse { header, leader: Some(place) })
    })
}

fn required(leader: Option<pb::LeaderKey>) -> Result<pb::LeaderKey, Status> {
    leader.ok_or_else(|| Status::new(Code::Unknown, "\"leader\" field must be provided"))
}

pub(super) fn proclaim(caller: Caller, message: Bytes) -> Started {
    let pb::ProclaimRequest { leader, value } = decode(message)?;
    let not_leader = || Status::new(Code::Unknown, "election: not leader");
    // The revision 0 would match a missing key.
    let leader = Some(required(leader)?).filter(|leader| leader.rev > 0);
    let leader = leader.ok_or_else(not_leader)?;

    let put = queue::put(leader.key.clone(), Some(value), leader.lease);
    let request = queue::if_created(leader.key, leader.rev, vec![put], Vec::new());
    caller.answer(&request, move |header, outcome| match outcome {
        Outcome::Txn { succeeded, .. } if succeeded => Ok(pb::ProclaimResponse { header }),
        _ => Err(not_leader()),
    });
    Ok(None)
}

pub(super) fn resign(caller: Caller, message: Bytes) -> Started {
    let pb::ResignRequest { leader } = decode(message)?;
    let leader = required(leader)?;
    let delete = queue::delete(leader.key.clone());
    let request = queue::if_created(leader.key, leader.rev, vec![delete], Vec::new());
    caller.answer(&request, |header, _| Ok(pb::ResignResponse { header }));
    Ok(None)
}

fn read_leader(keys: Keys) -> Request {
    Request::Op(Op::Range(queue::holder(keys)))
}

pub(super) fn leader(caller: Caller, message: Bytes) -> Started {
    let pb::LeaderRequest { name } = decode(message)?;
    let request = read_leader(queue::contenders(&name)?);
    caller.answer(&request, |header, outcome| {
        let no_leader = || Status::new(Code::Unknown, "election: no leader");
        let leader = queue::first(Some(outcome))?.ok_or_else(no_leader)?;
        Ok(pb::LeaderResponse { header, kv: Some(key_value(leader)) })
    });
    Ok(None)
}

/// Reads the leader after each change, so it may skip a value that is replaced at once.
pub(super) fn observe(caller: Caller, message: Bytes) -> Started {
    let pb::LeaderRequest { name } = decode(message)?;
    let call = WaitingCall::new(caller, &name)?;
    read(call.clone(), None);
    Ok(Some(Box::new(Cancel(call))))
}

/// The key and the revision of the last value that was sent.
type Sent = Option<(Bytes, Revision)>;

fn read(call: Arc<WaitingCall>, sent: Sent) {
    let request = read_leader(call.keys.clone());
    call.caller.clone().execute(&request, move |caller, result, _| {
        if let Err(status) = result.and_then(|response| report(&call, sent, response)) {
            caller.sink.finish(status);
        }
    });
}

fn report(call: &Arc<WaitingCall>, sent: Sent, response: Response) -> Result<(), Status> {
    let Caller { server, sink, .. } = &call.caller;
    let leader = queue::first(Some(response.outcome))?;
    let current = leader.as_ref().map(|leader| (leader.key.clone(), leader.modified));
    if leader.is_some() && current != sent {
        if sink.queued_bytes() > MAX_UNREAD || call.caller.is_behind() {
            return Err(status::TOO_MANY_REQUESTS);
        }
        let header = Some(server.headers.at(response.revision));
        sink.send(encode(&pb::LeaderResponse { header, kv: leader.map(key_value) }));
    }

    // Only a change of its own key can replace a leader. Without a leader, any contender's key
    // can make one.
    let keys = match &current {
        Some((key, _)) => Keys::one(key.clone()),
        None => call.keys.clone(),
    };
    let observer = call.clone();
    let then = Box::new(move || read(observer, current));

    call.wait(|| vec![server.hub.on_change(keys, response.revision, then)]);
    Ok(())
}
