//! Checks the requests of the KV service, and converts them to those of the store. No I/O.

use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use super::{pb, status};
use crate::frontend::grpc::{Code, Status};
use crate::kv::Comparison;
use crate::kv::etcd::request::{
    Compare, Field, Keys, MAX_DEPTH, MAX_PARTS, Op, Put, Range, Test, Txn,
};

/// A negative number counts as 0.
pub(super) fn unsigned(number: i64) -> u64 {
    number.max(0) as u64
}

pub(super) fn range(request: pb::RangeRequest) -> Result<Op, Status> {
    let order = pb::SortOrder::try_from(request.sort_order).or(Err(status::INVALID_SORT))?;
    let target = pb::SortTarget::try_from(request.sort_target).or(Err(status::INVALID_SORT))?;
    // No key is within a negative upper bound.
    let bounds = |min, max: i64| match max {
        ..0 => (u64::MAX, 0),
        _ => (unsigned(min), unsigned(max)),
    };

    Ok(Op::Range(Range {
        keys: Keys { key: request.key, end: request.range_end },
        limit: unsigned(request.limit),
        revision: unsigned(request.revision),
        sort: match target {
            pb::SortTarget::Key => Field::Key,
            pb::SortTarget::Version => Field::Version,
            pb::SortTarget::Create => Field::Created,
            pb::SortTarget::Mod => Field::Modified,
            pb::SortTarget::Value => Field::Value,
        },
        is_descending: order == pb::SortOrder::Descend,
        keys_only: request.keys_only,
        count_only: request.count_only,
        modified: bounds(request.min_mod_revision, request.max_mod_revision),
        created: bounds(request.min_create_revision, request.max_create_revision),
    }))
}

pub(super) fn put(request: pb::PutRequest) -> Result<Op, Status> {
    if request.key.is_empty() {
        return Err(status::EMPTY_KEY);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(status::VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(status::LEASE_PROVIDED);
    }

    Ok(Op::Put(Put {
        key: request.key,
        value: (!request.ignore_value).then_some(request.value),
        lease: (!request.ignore_lease).then_some(request.lease),
        with_previous: request.prev_kv,
    }))
}

pub(super) fn delete(request: pb::DeleteRangeRequest) -> Op {
    let keys = Keys { key: request.key, end: request.range_end };
    Op::Delete { keys, with_previous: request.prev_kv }
}

pub(super) fn txn(request: pb::TxnRequest) -> Result<Op, Status> {
    let ops = |ops: Vec<pb::RequestOp>| ops.into_iter().map(op).collect::<Result<_, _>>();
    let compares = request.compare.into_iter().map(compare);
    Ok(Op::Txn(Txn {
        compares: compares.collect::<Result<_, _>>()?,
        success: ops(request.success)?,
        failure: ops(request.failure)?,
    }))
}

fn op(op: pb::RequestOp) -> Result<Op, Status> {
    match op.request.ok_or(status::KEY_NOT_FOUND)? {
        pb::Request::Range(request) => range(request),
        pb::Request::Put(request) => put(request),
        pb::Request::DeleteRange(request) => Ok(delete(request)),
        pb::Request::Txn(request) => txn(request),
    }
}

fn compare(compare: pb::Compare) -> Result<Compare, Status> {
    use pb::{CompareResult as Is, CompareTarget as Target, TargetUnion as Operand};
    let invalid = |_| Status::new(Code::InvalidArgument, "raftkv: invalid comparison");
    let is = match Is::try_from(compare.result).map_err(invalid)? {
        Is::Equal => Comparison::Equal,
        Is::Greater => Comparison::Greater,
        Is::Less => Comparison::Less,
        Is::NotEqual => Comparison::NotEqual,
    };

    let target = Target::try_from(compare.target).map_err(invalid)?;
    // An operand for another target counts as missing.
    let test = match (target, compare.target_union) {
        (Target::Version, Some(Operand::Version(version))) => Test::Version(version),
        (Target::Version, _) => Test::Version(0),
        (Target::Create, Some(Operand::CreateRevision(revision))) => Test::Created(revision),
        (Target::Create, _) => Test::Created(0),
        (Target::Mod, Some(Operand::ModRevision(revision))) => Test::Modified(revision),
        (Target::Mod, _) => Test::Modified(0),
        (Target::Lease, Some(Operand::Lease(lease))) => Test::Lease(lease),
        (Target::Lease, _) => Test::Lease(0),
        (Target::Value, Some(Operand::Value(value))) => Test::Value(value),
        (Target::Value, _) => Test::Value(Bytes::new()),
    };

    let keys = Keys { key: compare.key, end: compare.range_end };
    Ok(Compare { keys, is, test })
}

/// Checks the limits of an encoded transaction. Decoding an operation of two bytes takes about a
/// hundred times that memory, so this must come first.
pub(super) fn check_txn_size(message: &[u8]) -> Result<(), Status> {
    let mut room = MAX_PARTS - 1;
    count_parts(message, &mut room, MAX_DEPTH - 1).ok_or(status::TOO_MANY_OPS)
}

fn count_parts(txn: &[u8], room: &mut usize, depth: usize) -> Option<()> {
    const NESTED_TXN: u32 = 4;
    for (tag, part) in messages_in(txn).filter(|(tag, _)| *tag <= 3) {
        *room = room.checked_sub(1)?;
        let depth = depth.checked_sub(1)?;
        let is_op = tag != 1;
        for (_, nested) in messages_in(part).filter(|(tag, _)| is_op && *tag == NESTED_TXN) {
            count_parts(nested, room, depth)?;
        }
    }
    Some(())
}

/// The length-delimited fields of a message, up to the first error, at which decoding stops too.
fn messages_in(mut input: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        loop {
            // An error allocates.
            if input.is_empty() {
                return None;
            }
            let (tag, kind) = decode_key(&mut input).ok()?;
            if kind == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut input).ok()?).ok()?;
                return Some((tag, input.split_off(..length)?));
            }
            skip_field(kind, tag, &mut input, DecodeContext::default()).ok()?;
        }
    })
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::kv::etcd::request::Request;

    fn holding(request: pb::Request, count: usize) -> pb::TxnRequest {
        let request = Some(request);
        pb::TxnRequest { failure: vec![pb::RequestOp { request }; count], ..Default::default() }
    }

    #[test]
    fn the_limits_of_a_transaction_are_those_of_the_store() {
        let read = || pb::Request::Range(pb::RangeRequest::default());
        let nested =
            |depth| (2..depth).fold(holding(read(), 1), |it, _| holding(pb::Request::Txn(it), 1));
        for (request, fits) in [
            (holding(read(), MAX_PARTS - 1), true),
            (holding(read(), MAX_PARTS), false),
            (nested(MAX_DEPTH), true),
            (nested(MAX_DEPTH + 1), false),
        ] {
            assert_eq!(check_txn_size(&request.encode_to_vec()).is_ok(), fits);
            let body = Request::Op(txn(request).unwrap()).encode();
            assert_eq!(Request::decode(&body).is_some(), fits);
        }
    }

    #[test]
    fn a_put_cannot_both_keep_and_set_its_value() {
        let request = pb::PutRequest {
            key: "k".into(),
            value: "v".into(),
            ignore_value: true,
            ..Default::default()
        };
        let refusal = put(request).unwrap_err();
        assert_eq!(refusal.message, "etcdserver: value is provided");
    }
}
