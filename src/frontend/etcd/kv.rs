//! The KV service.
//!
//! Known differences from etcd that the manual omits: in a transaction, all headers have its
//! revision, a negative revision means the current one, and a sort target without an order sorts
//! before the limit applies. A request with several faults can be refused for a different one.

use bytes::Bytes;

use super::caller::{Caller, Started, decode, encode};
use super::status::status_of;
use super::{large_reads, long_range, pb, requests, status};
use crate::frontend::grpc::{Code, Status};
use crate::frontend::local_state::{Position, read_now};
use crate::kv::etcd::request::{Op, Request};
use crate::kv::etcd::response::{KeyValue, Outcome, Response};
use crate::kv::{Kv, Revision};
use crate::net::Replies;
use crate::users::Principal;

/// Ends the call with the response of this kind.
macro_rules! answer {
    ($caller:ident, $op:ident, $kind:ident) => {{
        $caller.answer(&Request::Op($op), |header, outcome| match response(header, outcome)? {
            pb::Response::$kind(response) => Ok(response),
            _ => Err(status::unexpected()),
        });
        Ok(None)
    }};
}

pub(super) fn range(caller: Caller, message: Bytes) -> Started {
    let request: pb::RangeRequest = decode(message)?;
    // Only the leader can confirm a user's permissions, which costs as much as a read there.
    let is_local = request.serializable
        && caller.server.has_local_reads
        && caller.principal == Principal::Anonymous;
    let op = requests::range(request)?;
    let Op::Range(range) = op.clone() else {
        return Err(status::unexpected());
    };
    let then = |caller: Caller, result: Result<Response, Status>, replies: &mut Replies| {
        if let Ok(Response { outcome: Outcome::LongRange, .. }) = result {
            return long_range::start(caller, range);
        }
        let message = result.and_then(|read| {
            match response(Some(caller.server.headers.at(read.revision)), read.outcome)? {
                pb::Response::Range(response) => Ok(encode(&response)),
                _ => Err(status::unexpected()),
            }
        });
        caller.sink.respond_in(message, replies);
    };

    let request = Request::Op(op);
    if let Some(node) = caller.server.headers.node.get().filter(|_| is_local) {
        if let Some(floor) = node.api.read_floor() {
            let position = Position::Unconfirmed(floor);
            let then = caller.counting(&request, then);
            let read = |state: &Kv| state.read_etcd_capped(caller.principal, &request);
            // A client that does not read its replies waits with the large reads.
            let forwarder = &caller.server.frontend.forwarder;
            let attempt = || {
                forwarder.charge_capped_read(caller.principal, || read_now(node, position, read))
            };
            match (!caller.is_behind()).then(attempt).flatten() {
                Some(result) => then(caller, result.map_err(status_of), &mut Replies::new()),
                None => large_reads::start(caller, request.encode(), position, Box::new(then)),
            }
            return Ok(None);
        }
        if node.api.is_removed() {
            return Err(status::REMOVED);
        }
        // A confirmation lets later reads be local.
        node.api.confirm(Box::new(drop));
    }
    caller.execute(&request, then);
    Ok(None)
}

pub(super) fn put(caller: Caller, message: Bytes) -> Started {
    let op = requests::put(decode(message)?)?;
    answer!(caller, op, Put)
}

pub(super) fn delete_range(caller: Caller, message: Bytes) -> Started {
    let op = requests::delete(decode(message)?);
    answer!(caller, op, DeleteRange)
}

pub(super) fn txn(caller: Caller, message: Bytes) -> Started {
    requests::check_txn_size(&message)?;
    let op = requests::txn(decode(message)?)?;
    answer!(caller, op, Txn)
}

const NOT_ERASED: &str = "raftkv: only an administrator's compaction erases values: log in as one, \
    or omit physical";

pub(super) fn compact(caller: Caller, message: Bytes) -> Started {
    let request: pb::CompactionRequest = decode(message)?;
    let revision = u64::try_from(request.revision).or(Err(status::COMPACTED))?;
    // Only an administrator's compaction erases values. A success would tell any other user that a
    // secret is gone while the secret is still readable.
    if request.physical && caller.server.context.api.users().allow_all(caller.principal).is_err() {
        return Err(Status::new(Code::PermissionDenied, NOT_ERASED));
    }
    send_compaction(caller, Request::Compact(revision), request.physical.then_some(revision));
    Ok(None)
}

/// Replies once the values up to the `awaited` revision are erased. The leader would erase them
/// anyway, but each further request takes a step, so none of them waits in vain.
fn send_compaction(caller: Caller, request: Request, awaited: Option<Revision>) {
    caller.execute(&request, move |caller, result, replies| match (result, awaited) {
        (Ok(Response { outcome: Outcome::Erasing, .. }), Some(revision)) => {
            send_compaction(caller, Request::Erase(revision), awaited);
        }
        (result, _) => {
            let header = result.map(|done| Some(caller.server.headers.at(done.revision)));
            let message = header.map(|header| encode(&pb::CompactionResponse { header }));
            caller.sink.respond_in(message, replies);
        }
    });
}

pub(super) fn key_value(found: KeyValue) -> pb::KeyValue {
    pb::KeyValue {
        key: found.key,
        create_revision: found.created as i64,
        mod_revision: found.modified as i64,
        version: found.version as i64,
        value: found.value,
        lease: found.lease,
    }
}

fn response(header: Option<pb::ResponseHeader>, outcome: Outcome) -> Result<pb::Response, Status> {
    Ok(match outcome {
        Outcome::Range { found, more, count } => pb::Response::Range(pb::RangeResponse {
            header,
            kvs: found.into_iter().map(key_value).collect(),
            more,
            count: count as i64,
        }),
        Outcome::Put(previous) => {
            pb::Response::Put(pb::PutResponse { header, prev_kv: previous.map(key_value) })
        }
        Outcome::Delete { deleted, previous } => {
            pb::Response::DeleteRange(pb::DeleteRangeResponse {
                header,
                deleted: deleted as i64,
                prev_kvs: previous.into_iter().map(key_value).collect(),
            })
        }
        Outcome::Txn { succeeded, outcomes } => {
            // Kubernetes reads the revision from the header of a step.
            let inner = header.as_ref().map(|header| pb::ResponseHeader {
                revision: header.revision,
                ..Default::default()
            });
            let responses = outcomes.into_iter().map(|outcome| {
                let response = Some(response(inner.clone(), outcome)?);
                Ok(pb::ResponseOp { response })
            });
            pb::Response::Txn(pb::TxnResponse {
                header,
                succeeded,
                responses: responses.collect::<Result<_, Status>>()?,
            })
        }
        _ => return Err(status::unexpected()),
    })
}
