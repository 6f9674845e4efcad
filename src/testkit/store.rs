//! Calls of the store that otherwise only a node's front ends make.

use bytes::Bytes;

use super::etcd::{Refusal, Request, Response};
pub use crate::kv::etcd::request::{Field, MAX_DEPTH, MAX_OPS, MAX_REQUEST};
use crate::kv::history::feed::Notices;
use crate::kv::redis::rdb::CHECKSUM;
use crate::kv::redis::rdb::file::{File, Record};
use crate::kv::{Kv, SessionId, SessionSeq, etcd};
use crate::machine::StateMachine;
use crate::resp::binary::Reader;
use crate::users::Principal;

/// The command for an etcd request. It acknowledges the session's earlier replies.
pub fn etcd_command(request: &Request, session: SessionId, seq: u64) -> Bytes {
    let numbers = SessionSeq { session, seq, lowest_unanswered: seq };
    etcd::request::command(numbers, &request.encode())
}

/// Answers an etcd read with the whole budget, as a node does after [`Refusal::ReadLocally`].
///
/// # Errors
/// The store refuses the read.
pub fn read_etcd_locally(store: &Kv, request: &Request) -> Result<Response, Refusal> {
    store.read_etcd(Principal::Anonymous, request, 1)
}

/// The encoded notices of the last command, from which a node wakes and notifies Redis clients.
pub fn last_notices(store: &Kv) -> Vec<u8> {
    let (feed, revision) = store.events().into_feed();
    let mut found = Vec::new();
    for block in feed.blocks(revision) {
        let mut rest = Notices(Reader(&block));
        let mut start = rest.0.0;
        while rest.next().is_some_and(|notice| notice.revision < revision) {
            start = rest.0.0;
        }
        found.extend_from_slice(start);
    }
    found
}

/// A store that passes `hook` each Redis write, script and local read before it runs them. A hook
/// that blocks makes the request last as long as a test needs, on any machine.
pub fn with_redis_hook(store: Kv, hook: fn(&[u8])) -> Kv {
    store.with_redis_hook(hook)
}

/// The values of an RDB file, each followed by its version. `None` if the file is invalid.
pub fn rdb_values(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut file = File::open(bytes).ok()?;
    let mut values = Vec::new();
    while let Some(record) = file.next_record().ok()? {
        if let Record::Key { .. } = record {
            let start = file.position() as usize;
            let (kind, version) = file.encoding();
            file.skip_value().ok()?;
            let value = &bytes[start..file.position() as usize];
            values.push([&[kind], value, &version.to_le_bytes()].concat());
        }
    }
    Some(values)
}

/// The argument of `RESTORE` for a value that is followed by its version.
pub fn rdb_payload(value: &[u8]) -> Vec<u8> {
    [value, &CHECKSUM.checksum(value).to_le_bytes()].concat()
}
