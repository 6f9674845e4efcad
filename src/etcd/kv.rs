//! The KV service.
//!
//! Known differences from etcd that the manual omits: in a transaction, all headers have its
//! revision, a negative revision means the current one, and a sort target without an order sorts
//! before the limit applies. A request with several faults can be refused for a different one.

use bytes::Bytes;

use super::caller::{Caller, Started, decode, encode};
use super::{large_reads, pb, requests, status};
use crate::frontend::local_state::Position;
use crate::grpc::Status;
use crate::kv::etcd::request::Request;
use crate::kv::etcd::response::{KeyValue, Outcome, Response};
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
        && caller.principal == Principal::Nobody;
    let op = requests::range(request)?;

    let Some(node) = caller.server.headers.node.get().filter(|_| is_local) else {
        return answer!(caller, op, Range);
    };
    let Some(floor) = node.api.read_floor() else {
        if node.api.is_removed() {
            return Err(status::REMOVED);
        }
        // A confirmation lets later reads be local.
        node.api.confirm(Box::new(drop));
        return answer!(caller, op, Range);
    };

    let then = |caller: Caller, result: Result<Response, Status>, replies: &mut Replies| {
        let message = result.and_then(|read| {
            match response(Some(caller.server.headers.at(read.revision)), read.outcome)? {
                pb::Response::Range(response) => Ok(encode(&response)),
                _ => Err(status::unexpected()),
            }
        });
        caller.sink.respond_in(message, replies);
    };
    large_reads::start(
        caller,
        Request::Op(op).encode(),
        Position::Unconfirmed(floor),
        Box::new(then),
    );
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

pub(super) fn compact(caller: Caller, message: Bytes) -> Started {
    let request: pb::CompactionRequest = decode(message)?;
    let revision = u64::try_from(request.revision).or(Err(status::COMPACTED))?;
    caller.answer(&Request::Compact(revision), |header, _| Ok(pb::CompactionResponse { header }));
    Ok(None)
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
