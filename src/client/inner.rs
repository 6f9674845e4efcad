//! The blocking driver behind a Clerk.
//!
//! Each call runs on its caller's thread. One lock guards the routes and the session. It is
//! released while a request is in flight, so calls do not wait for each other.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::cause::{CANCELLED, SUPERSEDED};
use super::error::{EndpointError, Error};
use super::leader_probe::{CHECK_INTERVAL, LeaderProbe};
use super::options::{Options, Stats};
use super::retry::call::{AttemptOutcome, Call, Idempotency, Next};
use super::retry::routes::Routes;
use super::retry::session::{PoolTicket, SessionPool, Ticket};
use super::transport::{CallError, Stop, Transport};
use crate::kv::{Command, Maintenance, Op, Reply, Revision, SessionId};
use crate::wire::client::Ask;
use crate::wire::{codec, embedded, frame};

/// The largest command that this client sends, in bytes: the largest payload of a frame, less the
/// space for the other fields of a request.
const MAX_COMMAND: usize = frame::MAX_PAYLOAD - 64;

/// How long dropping a Clerk waits for its session to be closed.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// Encodes a command with its place in a session.
pub(crate) type Encode<'a> = &'a dyn Fn(Ticket) -> bytes::Bytes;

pub(crate) struct ClerkInner {
    pub(super) transport: Arc<dyn Transport>,
    pub(super) options: Options,
    pub(super) state: Arc<Mutex<State>>,
    /// Whether reads go to all members in turn.
    pub(super) spreads_reads: AtomicBool,
    probe: Option<Arc<LeaderProbe>>,
    /// The origin of the clock.
    start: Instant,
    /// How often calls have been cancelled: see [`Stop`].
    epoch: Arc<AtomicU64>,
    /// Notified when opening a session has ended, and when an operation is settled.
    session_moved: Condvar,
    /// Notified on cancellation, to end backoffs early.
    cancelled: Condvar,
}

pub(super) struct State {
    pub(super) routes: Routes,
    pub(super) stats: Stats,
    sessions: SessionPool,
    /// The failures of the last try to open a session, for the errors of threads that waited on it.
    open_failures: Vec<EndpointError>,
}

impl ClerkInner {
    pub(super) fn new(transport: Arc<dyn Transport>, routes: Routes, options: Options) -> Self {
        let state = Arc::new(Mutex::new(State {
            routes,
            stats: Stats::default(),
            sessions: SessionPool::new(1),
            open_failures: Vec::new(),
        }));
        let probe = || LeaderProbe::new(transport.clone(), state.clone());

        ClerkInner {
            probe: transport.allows_leader_probe().then(probe),
            transport,
            options,
            state,
            spreads_reads: AtomicBool::new(false),
            start: Instant::now(),
            epoch: Arc::new(AtomicU64::new(0)),
            session_moved: Condvar::new(),
            cancelled: Condvar::new(),
        }
    }

    /// The cancellation signal for a call that starts now.
    pub(super) fn cancel_token(&self) -> Stop {
        Stop::after(&self.epoch)
    }

    pub(super) fn cancel(&self) {
        // Take the lock, so that no thread has read the epoch and has not begun to wait yet. Such a
        // thread would miss the notification.
        let _state = self.state.lock();
        self.epoch.fetch_add(1, Ordering::SeqCst);
        self.session_moved.notify_all();
        self.cancelled.notify_all();
    }

    #[cfg(test)]
    pub(super) fn has_pausing_call(&self) -> bool {
        let state = self.state.lock();
        let is_pausing = self.cancelled.notify_one();
        // The woken call gets the lock next, so it pauses again before anybody can cancel it.
        parking_lot::MutexGuard::unlock_fair(state);
        is_pausing
    }

    pub(super) fn query(&self, query: bytes::Bytes) -> Result<Reply, Error> {
        self.query_within(query, self.options.deadline, &self.cancel_token())
    }

    /// As [`query`](Self::query), with a deadline and a cancellation signal of its own.
    pub(super) fn query_within(
        &self,
        query: bytes::Bytes,
        within: Duration,
        stop: &Stop,
    ) -> Result<Reply, Error> {
        check_len(query.len())?;

        let mut call = self.begin_within(Idempotency::Harmless, within);
        if self.spreads_reads.load(Ordering::Relaxed)
            && let Some(server) = self.state.lock().routes.next_reader(self.now())
        {
            call.start_at(server);
        }

        match self.run(&mut call, &Ask::Query(query), stop)? {
            AttemptOutcome::Reply(reply) => Ok(reply),
            other => Err(Error::bad_answer(&other, "a query")),
        }
    }

    /// Repeating such a command does no harm, so it needs no session. A setting can evict keys or
    /// drop history, so its caller must learn if a copy may have been executed.
    pub(super) fn maintain(&self, command: Maintenance) -> Result<Revision, Error> {
        let is_setting = matches!(command, Maintenance::Quota(_) | Maintenance::HistorySize { .. });
        let idempotency = if is_setting { Idempotency::Once } else { Idempotency::Harmless };
        let mut call = self.begin(idempotency);

        let ask = Ask::Submit(command.to_bytes());
        match self.run(&mut call, &ask, &self.cancel_token()) {
            Ok(AttemptOutcome::Reply(Reply::Transacted(done))) => Ok(done.revision),
            Ok(other) => Err(Error::bad_answer(&other, "a maintenance command")),
            // Without a session, the refusal of one copy says nothing about an earlier one.
            Err(Error::No { .. } | Error::Denied { .. }) if call.in_doubt() => {
                Err(call.give_up(self.now(), &self.state.lock().routes))
            }
            Err(error) => Err(error),
        }
    }

    /// An embedded cluster refuses the store's checkpoint command, and then gets its own.
    pub(super) fn checkpoint(&self) -> Result<Revision, Error> {
        match self.maintain(Maintenance::Checkpoint) {
            Err(Error::No { reason, .. }) if reason.starts_with(embedded::REFUSAL) => {}
            result => return result,
        }

        let session = embedded::CHECKPOINT_SESSION;
        let ask = Ask::Submit(Command::CloseSession { session }.to_bytes());
        let mut call = self.begin(Idempotency::Harmless);
        match self.run(&mut call, &ask, &self.cancel_token())? {
            AttemptOutcome::Reply(Reply::Transacted(done)) => Ok(done.revision),
            other => Err(Error::bad_answer(&other, "a checkpoint")),
        }
    }

    pub(super) fn transfer(&self, to: Option<u64>) -> Result<(), Error> {
        let mut call = self.begin(Idempotency::Single);
        match self.run(&mut call, &Ask::Transfer(to), &self.cancel_token())? {
            AttemptOutcome::Transferring => Ok(()),
            other => Err(Error::bad_answer(&other, "a transfer of leadership")),
        }
    }

    /// Executes an operation through the log, exactly once.
    ///
    /// Each pass of the loop takes a number in a session for the operation and makes attempts under
    /// that number. Only [`AttemptOutcome::Reopen`] leads to another pass: it says that the session
    /// is gone, and that no copy of the operation was executed in it or still can be. The next pass
    /// opens another session, or uses one that another thread has opened.
    pub(super) fn execute(&self, op: &Op) -> Result<Reply, Error> {
        self.execute_within(op, self.options.deadline)
    }

    /// As [`execute`](Self::execute), with a deadline of its own.
    pub(super) fn execute_within(&self, op: &Op, within: Duration) -> Result<Reply, Error> {
        let call = self.begin_within(Idempotency::of(op), within);
        self.execute_call(call, &|ticket| ticket.command(op.clone()))
    }

    /// As [`execute`](Self::execute), for a write that is not an [`Op`].
    pub(super) fn execute_encoded(&self, encode: Encode) -> Result<Reply, Error> {
        self.execute_call(self.begin(Idempotency::Once), encode)
    }

    fn execute_call(&self, mut call: Call, encode: Encode) -> Result<Reply, Error> {
        let stop = self.cancel_token();
        loop {
            let mut issued = self.ticket(&call, &stop)?;
            let _settle = Settle(self, issued);

            let outcome = loop {
                let command = encode(issued.ticket);
                check_len(command.len())?;
                let ask = Ask::Submit(command);
                match self.run_numbered(&mut call, &ask, Some(&mut issued), &stop)? {
                    AttemptOutcome::GoOn => {}
                    outcome => break outcome,
                }
            };

            match outcome {
                AttemptOutcome::Reply(reply) => return Ok(reply),
                AttemptOutcome::Reopen => self.state.lock().sessions.expired(&issued),
                other => return Err(Error::bad_answer(&other, "a command")),
            }
        }
    }

    /// Closes the session, if a connection to the leader is open. This only frees memory at the
    /// servers early: a session that is not closed expires.
    pub(super) fn close(&self) {
        self.probe.iter().for_each(|probe| probe.close());

        let (address, known, session) = {
            let state = self.state.lock();
            let (Some(session), Some(leader)) =
                (state.sessions.ids().next(), state.routes.leader())
            else {
                return;
            };
            let address = state.routes.address(leader).to_string();
            (address, state.routes.known(), session)
        };

        if self.transport.is_connected(&address) {
            let ask = Ask::Submit(codec::to_bytes(&Command::CloseSession { session }));
            let stop = Stop::never();
            let _ = self.transport.call(&address, &ask, known, CLOSE_TIMEOUT, &stop);
        }
    }

    /// Waits for this time, or until calls are cancelled.
    pub(super) fn pause(&self, pause: Duration) {
        let mut state = self.state.lock();
        self.cancelled.wait_for(&mut state, pause);
    }

    pub(super) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn begin(&self, idempotency: Idempotency) -> Call {
        self.begin_within(idempotency, self.options.deadline)
    }

    fn begin_within(&self, idempotency: Idempotency, within: Duration) -> Call {
        self.begin_with(idempotency, within, self.attempt_timeout())
    }

    pub(super) fn attempt_timeout(&self) -> Duration {
        let latency = self.state.lock().routes.latency;
        latency.adapt(self.options.attempt_timeout)
    }

    pub(super) fn begin_with(
        &self,
        idempotency: Idempotency,
        within: Duration,
        attempt: Duration,
    ) -> Call {
        self.state.lock().stats.calls += 1;
        Call::new(idempotency, self.now(), within, attempt)
    }

    /// Retries `ask` until the call has an outcome or fails.
    pub(super) fn run(
        &self,
        call: &mut Call,
        ask: &Ask,
        stop: &Stop,
    ) -> Result<AttemptOutcome, Error> {
        self.run_numbered(call, ask, None, stop)
    }

    /// As [`run`](Self::run). Returns `GoOn` if it has refreshed the ticket that `ask` encodes.
    fn run_numbered(
        &self,
        call: &mut Call,
        ask: &Ask,
        issued: Option<&mut PoolTicket>,
        stop: &Stop,
    ) -> Result<AttemptOutcome, Error> {
        let result = self.make_attempts(call, ask, issued, stop);
        if result.is_err() && call.in_doubt() {
            self.transport.discard_lost_writes();
        }
        result
    }

    fn make_attempts(
        &self,
        call: &mut Call,
        ask: &Ask,
        mut issued: Option<&mut PoolTicket>,
        stop: &Stop,
    ) -> Result<AttemptOutcome, Error> {
        if let (Ask::Submit(command), 0) = (ask, call.attempts()) {
            call.allow_for(command.len(), 0);
        }
        call.arm_poison_check(ask);

        // Leaving an attempt puts the call in doubt, which would hide the refusal of a change of
        // members.
        let may_leave = matches!(ask, Ask::Submit(_) | Ask::Query(_));
        let overdue = match (&self.probe, call.probe_after()) {
            (Some(probe), Some(delay)) if may_leave => probe.after(delay),
            _ => None,
        };

        let mut state = self.state.lock();
        loop {
            if stop.is_set() {
                return Err(Error::Cancelled { maybe_executed: call.in_doubt() });
            }

            // A full session makes room only when a command raises its bound.
            if let Some(issued) = issued.as_deref_mut()
                && call.found_session_full()
                && let Some(fresh) = state.sessions.refreshed(issued)
            {
                *issued = fresh;
                return Ok(AttemptOutcome::GoOn);
            }

            let searching = if call.is_backing_off() { None } else { overdue.as_ref() };
            if let Some(overdue) = searching
                && let Some((term, leader)) = overdue.new_leader()
            {
                overdue.note_tried(term);
                state.routes.set_leader(leader);
                call.redirect(leader);
            }

            let (server, timeout) = match call.next(self.now(), &mut state.routes) {
                Next::Ask { server, timeout } => (server, timeout),
                Next::Pause(pause) => {
                    let pause = searching.map_or(pause, |_| pause.min(CHECK_INTERVAL));
                    self.cancelled.wait_for(&mut state, pause);
                    continue;
                }
                Next::End(error) => return Err(error),
            };

            state.stats.record_attempt(call);
            let address = state.routes.address(server).to_string();
            let known = call.known(&state.routes);
            // Only an election justifies leaving these attempts. An address outside the member list
            // may be another name of the leader. A write at a slow follower will be refused, and
            // leaving before the refusal would make the write's outcome unknown.
            let needs_election = state.routes.is_gone(server)
                || call.can_be_in_doubt() && state.routes.leader() != Some(server);
            drop(state);

            let ends = stop
                .or_new_leader(overdue.as_ref().map(|overdue| overdue.at(server, needs_election)));
            let left = call.deadline().saturating_sub(self.now());
            let ends = ends.with_slack(left.saturating_sub(timeout));
            let mut result = self.transport.call(&address, ask, known, timeout, &ends);
            // The transport reports every stop as a cancellation, also one for a new leader.
            if let Err(CallError::Lost(why)) = &mut result
                && why == CANCELLED
                && !stop.is_set()
            {
                *why = SUPERSEDED.into();
            }

            state = self.state.lock();
            match call.heard(self.now(), server, result, &mut state.routes) {
                AttemptOutcome::GoOn => {}
                AttemptOutcome::Failed(error) => return Err(error),
                done => return Ok(done),
            }
        }
    }

    /// Takes a sequence number for an operation. If no session is open, this thread opens one, or
    /// waits for the thread that is opening one. If the window is full, this thread waits until an
    /// operation is settled.
    fn ticket(&self, call: &Call, stop: &Stop) -> Result<PoolTicket, Error> {
        let mut state = self.state.lock();
        loop {
            if stop.is_set() {
                return Err(Error::Cancelled { maybe_executed: call.in_doubt() });
            }

            if let Some(issued) = state.sessions.issue() {
                return Ok(issued);
            }

            let left = call.deadline().saturating_sub(self.now());
            if left.is_zero() {
                return Err(self.not_admitted(&state));
            }
            let Some(ask) = state.sessions.begin_open() else {
                self.session_moved.wait_for(&mut state, left);
                continue;
            };

            drop(state);
            let opened = self.open(&ask, left, stop);
            state = self.state.lock();
            state.sessions.end_open(opened.as_ref().ok().copied());
            self.session_moved.notify_all();
            opened?;
            state.stats.sessions += 1;
        }
    }

    fn open(&self, ask: &Ask, within: Duration, stop: &Stop) -> Result<SessionId, Error> {
        let mut call = self.begin_within(Idempotency::Harmless, within);
        let heard = self.run(&mut call, ask, stop);

        let mut state = self.state.lock();
        state.open_failures = call.last_words(&state.routes);
        match heard? {
            AttemptOutcome::Reply(Reply::Opened(id)) => Ok(id),
            other => Err(Error::bad_answer(&other, "the opening of a session")),
        }
    }

    /// The error of a call that got no sequence number by its deadline. If a session is open, its
    /// window was full of other operations. If no session is open, another thread tried without
    /// success to open one.
    fn not_admitted(&self, state: &State) -> Error {
        let waited = self.options.deadline;
        match state.sessions.ids().next() {
            Some(_) => Error::Refused { asked: Vec::new(), waited },
            None => Error::Unavailable { asked: state.open_failures.clone(), waited },
        }
    }
}

/// Settles an operation when this guard is dropped, that is on every way out of its call. If a
/// number were never settled, the session's bound could never rise above it.
struct Settle<'a>(&'a ClerkInner, PoolTicket);

impl Drop for Settle<'_> {
    fn drop(&mut self) {
        let Settle(shared, ticket) = self;
        shared.state.lock().sessions.settle(ticket);
        shared.session_moved.notify_all();
    }
}

/// Refuses a request that does not fit into a frame, because no server would read it.
fn check_len(len: usize) -> Result<(), Error> {
    if len <= MAX_COMMAND {
        return Ok(());
    }
    Err(Error::No {
        server: "this client".into(),
        reason: format!("the request has {len} bytes, and no more than {MAX_COMMAND} can be sent"),
    })
}
