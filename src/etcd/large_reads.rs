//! Serves a read whose result is too large for the leader to send, from a copy of the local state.
//!
//! The leader has named the position at which it would have read. Any later state is as
//! linearizable. A read also waits here while its client has too much to read.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use super::caller::{Caller, Permits};
use super::load::MAX_READS;
use super::status::{self, status_of};
use crate::frontend::workers::{Claim, Kind};
use crate::grpc::Status;
use crate::kv::etcd::request::Request;
use crate::kv::etcd::response::{Refusal, Response};
use crate::kv::{Kv, Revision};
use crate::net::Replies;
use crate::raft::Index;

/// How long a read waits for a thread, for its client, and for the node to catch up.
const PATIENCE: Duration = Duration::from_secs(30);
/// How often a read that waits for the node checks whether it is still wanted.
const POLL: Duration = Duration::from_millis(50);
/// How long a read waits for a slow client before it yields its thread to other clients.
const TURN: Duration = Duration::from_millis(5);
/// Reads run in parallel if each fits one of this many shares of the budget.
const SHARES: u64 = 8;

/// Held by the read that has the whole budget. With its encoded reply it takes up to a quarter of
/// the memory, so one on each thread would take all of it.
static WHOLE_BUDGET: Mutex<()> = Mutex::new(());

/// The log position that the node must have applied before it reads.
#[derive(Clone, Copy)]
pub(super) enum Position {
    Index(Index),
    Revision(Revision),
}

type Then = Box<dyn FnOnce(Caller, Result<Response, Status>, &mut Replies) + Send>;

struct Read {
    caller: Caller,
    body: Bytes,
    position: Position,
    deadline: Instant,
    permits: Permits,
    then: Then,
}

pub(super) fn start(caller: Caller, body: Bytes, position: Position, then: Then) {
    let user = caller.principal.user();
    // Each claim has one byte, so this is a number of reads.
    let (own, _) = caller.server.frontend.workers.bytes(&[Kind::Read], user);
    let permits = match user {
        Some(_) if own >= MAX_READS / 2 => Err(status::TOO_MANY_REQUESTS),
        _ => caller.admit(|it| &it.reads, body.len()),
    };
    match permits {
        Ok(permits) => Read {
            caller,
            body,
            position,
            deadline: Instant::now() + PATIENCE,
            permits,
            then,
        }
        .queue(),
        Err(status) => then(caller, Err(status), &mut Replies::new()),
    }
}

impl Read {
    fn queue(self) {
        let claim = Claim {
            user: self.caller.principal.user(),
            client: self.caller.sink.connection().map(|it| it.client.address()),
            kind: Kind::Read,
            bytes: 1,
        };
        let workers = self.caller.server.frontend.workers.clone();
        workers.submit(claim, move || self.take_turn());
    }

    fn take_turn(self) {
        if self.must_wait_for_client() {
            thread::sleep(TURN);
            return self.queue();
        }
        let mut result = self.read(SHARES);
        let needs_more = matches!(result, Ok(Err(Refusal::Exceeded(_))));
        let turn = needs_more.then(|| WHOLE_BUDGET.lock());
        if needs_more {
            // The previous holder of the budget may have just filled this client's buffer.
            if self.must_wait_for_client() {
                drop(turn);
                return self.queue();
            }
            result = self.read(1);
        }
        drop(self.permits);
        let result = result.and_then(|it| it.map_err(status_of));
        (self.then)(self.caller, result, &mut Replies::new());
    }

    fn must_wait_for_client(&self) -> bool {
        self.caller.is_behind() && self.check_wanted().is_ok()
    }

    fn check_wanted(&self) -> Result<(), Status> {
        if self.caller.sink.is_closed() || self.caller.server.frontend.workers.is_stopping() {
            Err(status::STOPPED)
        } else if Instant::now() <= self.deadline {
            Ok(())
        } else if self.caller.is_behind() {
            Err(status::TOO_MANY_REQUESTS)
        } else {
            Err(status::TIMED_OUT)
        }
    }

    fn read(&self, shares: u64) -> Result<Result<Response, Refusal>, Status> {
        let node = self
            .caller
            .server
            .headers
            .node
            .get()
            .ok_or(status::STOPPED)?;
        let copy = || {
            let copy = (node.copy)().and_then(|it| it.downcast::<Kv>().ok());
            copy.ok_or(status::STOPPED)
        };
        self.check_wanted()?;
        let index = match self.position {
            Position::Index(index) => index,
            Position::Revision(revision) => {
                let copy = copy()?;
                // After a fork, revisions are ahead of log indexes.
                revision.saturating_sub(copy.revision() - copy.last().index)
            }
        };
        let (sender, applied) = mpsc::sync_channel(1);
        (node.events)(index, Box::new(move |_, _| _ = sender.try_send(())));
        loop {
            match applied.recv_timeout(POLL) {
                Ok(()) => break,
                Err(mpsc::RecvTimeoutError::Timeout) => self.check_wanted()?,
                Err(mpsc::RecvTimeoutError::Disconnected) => return Err(status::STOPPED),
            }
            if (node.is_stalled)() {
                return Err(status::STALLED);
            }
        }
        let request = Request::decode(&self.body).ok_or(status::TOO_MANY_OPS)?;
        Ok(copy()?.read_etcd(self.caller.principal, &request, shares))
    }
}
