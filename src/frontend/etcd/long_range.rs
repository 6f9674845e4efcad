//! Sends a `Range` whose response is too large for memory, as its client reads it.
//!
//! The response cannot be shortened: a client that gets fewer keys than its limit takes them for
//! the last. gRPC needs the length of a message first, so the range is read twice, in pages, from
//! one copy of the state. Encoded messages merge when they are concatenated.

use bytes::Bytes;
use prost::Message;

use super::caller::{Caller, encode};
use super::kv::key_value;
use super::status::{self, status_of};
use super::{large_reads, pb};
use crate::frontend::grpc::{Code, Status};
use crate::frontend::local_state::Position;
use crate::frontend::slow_reader::{GiveUp, Pace};
use crate::frontend::workers::Kind;
use crate::kv::Kv;
use crate::kv::etcd::request::{Field, Op, Range, Request};
use crate::kv::etcd::response::Outcome;

const PAGE_BYTES: usize = 1 << 20;

/// Whether the caller could get the response to this request in pages.
pub(super) fn is_possible(caller: &Caller, request: &Request) -> bool {
    caller.sink.grpc_call().is_some()
        && matches!(request, Request::Op(Op::Range(range))
            if range.sort == Field::Key && !range.is_descending && !range.keys.is_one())
}

/// Streams a range that is too large for one reply, from this node's state. The caller has just
/// tried the range as an ordinary read, so no second read index is needed.
pub(super) fn start(caller: Caller, range: Range) {
    let permits =
        match caller.admit(|loads| &loads.reads, range.keys.key.len() + range.keys.end.len()) {
            Ok(permits) => permits,
            Err(status) => return caller.sink.finish(status),
        };
    let driver = large_reads::driver(&caller, Position::Index(0));
    let workers = driver.workers.clone();
    workers.submit(large_reads::owner(&caller, Kind::Stream), move || {
        let state = driver.state().map_err(|why| large_reads::status_without_state(&caller, why));
        let sent = state.and_then(|state| {
            driver.forwarder.charge_read(caller.principal, || send(&caller, &state, &range))
        });
        caller.sink.finish(sent.err().unwrap_or(Status::OK));
        drop(permits);
    });
}

fn send(caller: &Caller, state: &Kv, range: &Range) -> Result<(), Status> {
    let call = caller.sink.grpc_call().ok_or_else(status::unexpected)?;
    let frontend = &caller.server.frontend;
    let unread =
        || (!call.is_closed() && !frontend.workers.is_stopping()).then(|| call.queued_bytes());
    let header = Some(caller.server.headers.at(state.revision()));
    let start = pb::RangeResponse { header, ..Default::default() };

    let mut len = start.encoded_len();
    each_part(caller, state, range, |part| {
        len += part.encoded_len();
        if len > i32::MAX as usize {
            let why = "raftkv: the response exceeds gRPC's limit of 2 GiB: give the range a limit";
            return Err(Status::new(Code::ResourceExhausted, why));
        }
        unread().map(drop).ok_or(status::STOPPED)
    })?;

    call.announce(len as u32);
    call.send(encode(&start));
    let pace = Pace::begin(&frontend.forwarder);
    each_part(caller, state, range, |part| {
        pace.await_room(unread, || {}).map_err(|why| {
            if let GiveUp::Slow(why) = why {
                log::warn!("a Range of an etcd client is cancelled, because {why}");
            }
            status::STOPPED
        })?;
        call.send(encode(&part));
        Ok(())
    })
}

/// Visits the parts of the response after its header.
fn each_part(
    caller: &Caller,
    state: &Kv,
    range: &Range,
    mut visit: impl FnMut(pb::RangeResponse) -> Result<(), Status>,
) -> Result<(), Status> {
    let mut rest = range.clone();
    let mut total = None;
    loop {
        let request = Request::Op(Op::Range(rest.clone()));
        let page = state.read_etcd_page(caller.principal, &request, PAGE_BYTES);
        let Outcome::Range { found, more, count } = page.map_err(status_of)?.outcome else {
            return Err(status::unexpected());
        };

        let count = *total.get_or_insert(count) as i64;
        let is_at_limit = rest.limit == found.len() as u64;
        let last = found.last().filter(|_| more && !is_at_limit);
        let next = last.map(|last| Bytes::from([&last.key[..], b"\0"].concat()));
        rest.limit = rest.limit.saturating_sub(found.len() as u64);

        let kvs = found.into_iter().map(key_value).collect();
        let Some(next) = next else {
            return visit(pb::RangeResponse { header: None, kvs, more, count });
        };
        visit(pb::RangeResponse { kvs, ..Default::default() })?;
        rest.keys.key = next;
    }
}
