//! The Lock service.

use bytes::Bytes;

use super::caller::{Caller, Started, decode, encode};
use super::{pb, queue};
use crate::kv::etcd::request::Request;

pub(super) fn lock(caller: Caller, message: Bytes) -> Started {
    let pb::LockRequest { name, lease } = decode(message)?;
    queue::join(caller, &name, lease, None, |header, place| {
        encode(&pb::LockResponse { header, key: place.key })
    })
}

pub(super) fn unlock(caller: Caller, message: Bytes) -> Started {
    let pb::UnlockRequest { key } = decode(message)?;
    caller.answer(&Request::Op(queue::delete(key)), |header, _| Ok(pb::UnlockResponse { header }));
    Ok(None)
}
