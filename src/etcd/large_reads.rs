//! Serves a read whose result is too large for the leader to send, from a copy of the local state.
//!
//! The leader has named the index at which it would have read. Any later state is as linearizable.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use super::caller::{Caller, Permits};
use super::status::{self, status_of};
use crate::frontend::workers::{Claim, Kind};
use crate::grpc::Status;
use crate::kv::Kv;
use crate::kv::etcd::request::Request;
use crate::kv::etcd::response::{Refusal, Response};
use crate::net::Replies;

/// The most reads that run or wait for a thread.
const MAX_READS: usize = 256;
/// How long a read waits for a thread, and for the node to catch up.
const PATIENCE: Duration = Duration::from_secs(30);
/// How often a waiting read checks whether it is still wanted.
const POLL: Duration = Duration::from_millis(50);
/// Reads run in parallel if each fits one of this many shares of the budget.
const SHARES: u64 = 8;

/// Held by the read that has the whole budget. With its encoded reply it takes up to a quarter of
/// the memory, so one on each thread would take all of it.
static WHOLE_BUDGET: Mutex<()> = Mutex::new(());

pub(super) fn start(
    caller: Caller,
    (body, index): (Bytes, u64),
    permits: Permits,
    then: impl FnOnce(Caller, Result<Response, Status>, &mut Replies) + Send + 'static,
) {
    let (server, user) = (caller.server.clone(), caller.principal.user());
    // Each claim has one byte, so these are numbers of reads.
    let (own, all) = server.frontend.workers.bytes(&[Kind::Read], user);
    if all >= MAX_READS || (user.is_some() && own >= MAX_READS / 2) {
        return then(caller, Err(status::TOO_MANY_REQUESTS), &mut Replies::new());
    }
    let claim = Claim {
        user,
        kind: Kind::Read,
        bytes: 1,
    };
    let deadline = Instant::now() + PATIENCE;
    server.frontend.workers.submit(claim, move || {
        let mut result = read(&caller, (&body[..], index), deadline, SHARES);
        let needs_more = matches!(result, Ok(Err(Refusal::Exceeded(_))));
        let _turn = needs_more.then(|| WHOLE_BUDGET.lock());
        if needs_more {
            result = read(&caller, (&body[..], index), deadline, 1);
        }
        drop(permits);
        let result = result.and_then(|it| it.map_err(status_of));
        then(caller, result, &mut Replies::new());
    });
}

fn read(
    caller: &Caller,
    (body, index): (&[u8], u64),
    deadline: Instant,
    shares: u64,
) -> Result<Result<Response, Refusal>, Status> {
    let node = caller.server.headers.node.get().ok_or(status::STOPPED)?;
    let (sender, applied) = mpsc::sync_channel(1);
    (node.events)(index, Box::new(move |_, _| _ = sender.try_send(())));
    loop {
        if caller.sink.is_closed() || caller.server.frontend.workers.is_stopping() {
            return Err(status::STOPPED);
        }
        if Instant::now() > deadline {
            return Err(status::TIMED_OUT);
        }
        match applied.recv_timeout(POLL) {
            Ok(()) => break,
            Err(mpsc::RecvTimeoutError::Timeout) => {}
            Err(mpsc::RecvTimeoutError::Disconnected) => return Err(status::STOPPED),
        }
    }
    if caller.is_behind() {
        return Err(status::TOO_MANY_REQUESTS);
    }
    let request = Request::decode(body).ok_or(status::TOO_MANY_OPS)?;
    let copy = (node.copy)().and_then(|it| it.downcast::<Kv>().ok());
    let copy = copy.ok_or(status::STOPPED)?;
    Ok(copy.read_etcd(caller.principal, &request, shares))
}
