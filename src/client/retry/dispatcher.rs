//! Drives many calls at once for an event loop, executing each write exactly once. Pure.
//!
//! The caller begins requests, carries out each [`Step`], and reports the results of attempts.
//! Writes share a [`SessionPool`], and keep their sequence numbers across retries and leaders.
//!
//! A script that is [withdrawn](super::poison) may be in the log already. So an empty request is
//! sent under its number. The session answers with the script's reply if it has one. Otherwise the
//! empty request takes the number, and no copy of the script can be executed any more. A pop
//! that is in doubt at its deadline gets such an inquiry too, because its reply has the element.

mod pending;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::call::{AttemptOutcome, Call, Idempotency, Next, transfer_time};
use super::routes::{READER_PAUSE, Routes};
use super::session::SessionPool;
use crate::client::error::{Error, Kind};
use crate::client::options::Stats;
use crate::client::transport::{Answered, CallError};
use crate::kv::redis::response;
use crate::kv::{Op, Query, Reply};
use crate::raft::Index;
use crate::users::Principal;
use crate::util::latency::{MAX_ROUND_TRIP, allowance};
use crate::wire::client::{Answer, Ask, UnknownCause};
use pending::{Pending, Waits, Work, Write};

/// This many windows fill up only if the cluster is in trouble. Further writes then wait.
const MAX_SESSIONS: usize = 64;

/// The bytes of other nodes' large writes that may be ahead of one at the leader.
const FROM_OTHER_NODES: usize = 16 << 20;

/// What a request does.
#[derive(Clone, Debug)]
pub enum RequestKind {
    /// Executes an operation exactly once.
    Write(Op),
    /// Runs a query.
    Read(Query),
    /// Submits a command that the caller has numbered in a session of its own.
    Submit(Bytes),
}

/// What the caller of [`Dispatcher::step`] must do next.
#[derive(Debug)]
pub enum Step<T> {
    /// Send this attempt, and report its result to [`Dispatcher::heard`].
    Ask(Attempt),
    /// A request has ended.
    Done(T, Result<Reply, Error>),
}

/// One attempt of a request, at one server.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The request's id.
    pub request_id: usize,
    /// The server's index in [`Dispatcher::routes`].
    pub server: usize,
    /// The server's address.
    pub address: String,
    /// What to send.
    pub ask: Ask,
    /// The index of the client's member list.
    pub known: Index,
    /// How long to wait for the answer.
    pub timeout: Duration,
}

/// The requests in flight. `T` is the caller's context, which comes back with the result. All times
/// count from an origin that the caller chooses.
pub struct Dispatcher<T> {
    routes: Routes,
    timeout: Duration,
    attempt_timeout: Duration,
    /// Whether deadlines grow with `large_bytes`, and all timeouts with the latency.
    has_adaptive_timeouts: bool,
    /// The server that reads are sent to first, even if it is a follower.
    reader: Option<usize>,
    /// Until this time reads skip that server, because it has left an attempt unanswered.
    reader_paused_until: Duration,
    /// The size of the large writes in flight.
    large_bytes: usize,
    /// One, except in the benchmark.
    clients: Vec<ClientState>,
    /// By id. Ids are never reused. Boxed, because the map shifts its values on each removal.
    in_flight: BTreeMap<usize, Box<Pending<T>>>,
    last_id: usize,
    /// The ends of backoffs, and the deadlines of writes that wait for a sequence number.
    timers: BinaryHeap<Reverse<(Duration, usize)>>,
    steps: VecDeque<Step<T>>,
    stats: Stats,
}

struct ClientState {
    sessions: SessionPool,
    /// The writes that wait for a sequence number, oldest first.
    unnumbered: VecDeque<usize>,
    /// The id of the latest request to open a session; 0 before the first.
    opener: usize,
    /// The attempt timeout with which the next request to open a session starts. A busy, slow
    /// leader admits few attempts. If each request started with the shortest timeout, all of those
    /// attempts could time out, and the client would never get a session.
    open_timeout: Duration,
}

impl ClientState {
    fn new(max_sessions: usize) -> Self {
        Self {
            sessions: SessionPool::new(max_sessions),
            unnumbered: VecDeque::new(),
            opener: 0,
            open_timeout: Duration::ZERO,
        }
    }
}

impl<T> Dispatcher<T> {
    /// Creates a dispatcher whose requests end within `timeout`.
    pub fn new(routes: Routes, timeout: Duration, attempt_timeout: Duration) -> Self {
        Self {
            routes,
            timeout,
            attempt_timeout,
            has_adaptive_timeouts: false,
            reader: None,
            reader_paused_until: Duration::ZERO,
            large_bytes: 0,
            clients: vec![ClientState::new(MAX_SESSIONS)],
            in_flight: BTreeMap::new(),
            last_id: 0,
            timers: BinaryHeap::new(),
            steps: VecDeque::new(),
            stats: Stats::default(),
        }
    }

    /// Lets each request exceed the timeout by the time that the large writes in flight need, and
    /// adapts the timeouts to the latency. For forwarding, where the client has its own timeout.
    pub(crate) fn with_adaptive_timeouts(mut self) -> Self {
        self.has_adaptive_timeouts = true;
        self
    }

    /// Sends each read to this server first, which answers even if it is a follower.
    #[must_use]
    pub fn reading_at(mut self, server: usize) -> Self {
        self.reader = Some(server);
        self
    }

    /// When the oldest request in flight began.
    pub(crate) fn oldest_start(&self) -> Option<Duration> {
        Some(self.in_flight.first_key_value()?.1.call.started())
    }

    /// When a request began; `None` if it has ended.
    pub(crate) fn started(&self, id: usize) -> Option<Duration> {
        Some(self.in_flight.get(&id)?.call.started())
    }

    /// Routes later attempts to the leader at `address`, and returns its index. If it `is_new`,
    /// requests that pause between two rounds go there at once.
    pub(crate) fn follow(&mut self, now: Duration, address: &str, is_new: bool) -> Option<usize> {
        let leader = self.routes.learn(address)?;
        self.routes.set_leader(leader);
        if is_new {
            let resumes = |(id, request): (&usize, &mut Box<Pending<T>>)| {
                let is_redirected = request.call.redirect(leader);
                (is_redirected && matches!(request.waits, Waits::Pause)).then_some(*id)
            };
            let paused: Vec<_> = self.in_flight.iter_mut().filter_map(resumes).collect();
            paused.into_iter().for_each(|id| self.advance(now, id));
        }
        Some(leader)
    }

    /// The routing table.
    pub fn routes(&self) -> &Routes {
        &self.routes
    }

    /// Adds a server.
    #[cfg(any(test, feature = "unstable"))]
    pub fn learn(&mut self, address: &str) {
        self.routes.learn(address);
    }

    /// The open sessions.
    #[cfg(any(test, feature = "unstable"))]
    pub fn sessions(&self) -> impl Iterator<Item = crate::kv::SessionId> {
        self.clients.iter().flat_map(|client| client.sessions.ids())
    }

    /// Whether nothing is in flight.
    #[cfg(any(test, feature = "unstable"))]
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// A request's context, and whether it is in doubt. `None` if it has ended.
    pub fn look_up(&self, id: usize) -> Option<(Option<&T>, bool)> {
        let request = self.in_flight.get(&id)?;
        Some((request.context.as_ref(), request.call.in_doubt()))
    }

    /// Begins a request.
    #[cfg(any(test, feature = "unstable"))]
    pub fn begin(&mut self, now: Duration, kind: RequestKind, context: T) {
        self.begin_for(Principal::Anonymous, now, kind, context);
    }

    /// Begins a request on behalf of a principal. Servers accept that only from nodes.
    pub fn begin_for(&mut self, user: Principal, now: Duration, kind: RequestKind, context: T) {
        self.begin_in(0, user, now, kind, context);
    }

    /// As [`begin_for`](Self::begin_for), for an encoded query that is not a [`Query`].
    pub(crate) fn begin_query(&mut self, user: Principal, now: Duration, query: Bytes, context: T) {
        let work = Work::Other(Ask::Query(user.with_header(&query)));
        self.begin_work(0, now, Idempotency::Harmless, work, context);
    }

    /// As [`begin_for`](Self::begin_for), for the body of a Redis request that writes.
    pub(crate) fn begin_redis(&mut self, user: Principal, now: Duration, body: Bytes, context: T) {
        let work = Work::Write(user, Write::Redis(body), None);
        self.begin_work(0, now, Idempotency::Once, work, context);
    }

    /// As [`begin_redis`](Self::begin_redis), for a request that needs no log entry if its scripts
    /// change nothing.
    pub(crate) fn begin_scripts(
        &mut self,
        user: Principal,
        now: Duration,
        body: Bytes,
        context: T,
    ) {
        let work = Work::Write(user, Write::Scripts(body), None);
        self.begin_work(0, now, Idempotency::Once, work, context);
    }

    /// As [`begin_redis`](Self::begin_redis), for a request whose elements would be lost with its
    /// reply. If it is in doubt at its deadline, it goes on until its outcome is known.
    pub(crate) fn begin_pops(&mut self, user: Principal, now: Duration, body: Bytes, context: T) {
        let work = Work::Write(user, Write::Pops(body), None);
        self.begin_work(0, now, Idempotency::Once, work, context);
    }

    /// As [`begin_for`](Self::begin_for), for the body of an etcd request that writes.
    #[cfg(feature = "cli")]
    pub(crate) fn begin_etcd(&mut self, user: Principal, now: Duration, body: Bytes, context: T) {
        let work = Work::Write(user, Write::Etcd(body), None);
        self.begin_work(0, now, Idempotency::Once, work, context);
    }

    /// As [`begin_for`](Self::begin_for), for a change of etcd's users or roles.
    #[cfg(feature = "cli")]
    pub(crate) fn begin_roles(
        &mut self,
        user: Principal,
        now: Duration,
        change: Box<crate::users::roles::RoleChange>,
        context: T,
    ) {
        let work = Work::Write(user, Write::Roles(change), None);
        self.begin_work(0, now, Idempotency::Once, work, context);
    }

    /// Ends a request instead of making the attempt that [`step`](Self::step) has just returned.
    pub(crate) fn give_up(&mut self, now: Duration, id: usize) {
        if let Some(request) = self.in_flight.get(&id) {
            let client = request.client;
            let error = request.call.give_up(now, &self.routes);
            self.end(now, id, Err(error));
            self.number_waiting(now, client);
        }
    }

    /// Removes the contexts of all requests. Those in flight then end without being reported.
    pub(crate) fn take_contexts(&mut self) -> Vec<T> {
        let done = self.steps.drain(..).filter_map(|step| match step {
            Step::Done(context, _) => Some(context),
            Step::Ask(_) => None,
        });
        done.chain(self.in_flight.values_mut().filter_map(|request| request.context.take()))
            .collect()
    }

    /// Begins a request in the sessions of the client with this index.
    pub(crate) fn begin_in(
        &mut self,
        client: usize,
        principal: Principal,
        now: Duration,
        kind: RequestKind,
        context: T,
    ) {
        let (idempotency, work) = match kind {
            RequestKind::Write(op) => {
                (Idempotency::of(&op), Work::Write(principal, Write::Op(op), None))
            }
            RequestKind::Read(query) => {
                let ask = Ask::Query(principal.with_header(&query.to_bytes()));
                (Idempotency::Harmless, Work::Other(ask))
            }
            RequestKind::Submit(command) => {
                // The command's session belongs to the user, not to this node.
                let owner = principal.user().map_or(principal, Principal::User);
                let ask = Ask::Submit(owner.with_header(&command));
                (Idempotency::Once, Work::Other(ask))
            }
        };

        self.begin_work(client, now, idempotency, work, context);
    }

    fn begin_work(
        &mut self,
        client: usize,
        now: Duration,
        idempotency: Idempotency,
        work: Work,
        context: T,
    ) {
        let own = work.large_bytes();
        self.large_bytes += own;

        let ahead = self.large_bytes + if own > 0 { FROM_OTHER_NODES } else { 0 };
        let extra = transfer_time(ahead) * u32::from(self.has_adaptive_timeouts);
        let within = self.timeout.saturating_add(extra);
        let mut call = Call::new(idempotency, now, within, self.attempt_timeout);

        if let (Some(server), Work::Other(Ask::Query(_))) = (self.reader, &work)
            && now >= self.reader_paused_until
        {
            call.start_at(server);
        }
        // Small requests are cheap to repeat, and find a new leader sooner.
        if own > 0 {
            call.allow_for(own, self.large_bytes - own);
        }

        let id = self.add(client, call, work, Some(context));
        self.in_flight.entry(id).and_modify(|request| request.large_bytes = own);
        self.advance(now, id);
    }

    /// The next thing to do, if any.
    pub fn step(&mut self) -> Option<Step<T>> {
        self.steps.pop_front()
    }

    /// Records the result of an attempt.
    pub fn heard(
        &mut self,
        now: Duration,
        (id, server): (usize, usize),
        result: Result<impl Into<Answered>, CallError>,
    ) {
        let Some(request) = self.in_flight.get_mut(&id) else {
            return;
        };
        let client = request.client;
        let result = result.map(Into::into);

        let is_late =
            |answered: &Answered| matches!(answered.answer, Answer::Unknown(UnknownCause::Timeout));
        if self.reader == Some(server) && result.as_ref().ok().is_none_or(is_late) {
            self.reader_paused_until = now + READER_PAUSE;
        }

        match request.call.heard(now, server, result, &mut self.routes) {
            AttemptOutcome::GoOn => self.advance(now, id),
            AttemptOutcome::Reply(reply) => self.end(now, id, Ok(reply)),
            AttemptOutcome::Failed(error) => self.failed(now, id, error),
            AttemptOutcome::Reopen => self.reopen(now, id, server),
            other @ (AttemptOutcome::Transferring | AttemptOutcome::Changed { .. }) => {
                let error = Error::bad_answer(&other, "a command or a query");
                self.end(now, id, Err(error));
            }
        }

        self.number_waiting(now, client);
    }

    /// Restarts the timeout of a request that is near its deadline and unanswered, if there is a
    /// leader: that leader is busy with a long request. Call it before [`heard`](Self::heard).
    pub(crate) fn prolong(
        &mut self,
        now: Duration,
        id: usize,
        answer: Result<&Answer, &CallError>,
        has_leader: impl FnOnce() -> bool,
    ) {
        let is_late =
            matches!(answer, Ok(Answer::Unknown(UnknownCause::Timeout)) | Err(CallError::Lost(_)));
        if !matches!(answer, Ok(Answer::Reply(_)))
            && let Some(request) = self.in_flight.get_mut(&id)
            && (is_late || request.call.in_doubt())
            && request.call.deadline() < now + self.timeout / 2
            && has_leader()
        {
            request.call.prolong(now + self.timeout);
        }
    }

    /// Ends a request, unless it is a withdrawn write whose outcome an inquiry can find.
    fn failed(&mut self, now: Duration, id: usize, error: Error) {
        if let Some(request) = self.in_flight.get_mut(&id)
            && request.call.withdrawal(&self.routes).is_some()
            && let Work::Write(
                principal,
                write @ (Write::Redis(_) | Write::Scripts(_) | Write::Pops(_)),
                Some((issued, ask)),
            ) = &mut request.work
        {
            *write = Write::Inquiry;
            *ask = write.submission(*principal, issued.ticket);
            return self.advance(now, id);
        }
        self.end(now, id, Err(error));
    }

    /// Moves a write whose session is gone to another session. Any other request fails.
    fn reopen(&mut self, now: Duration, id: usize, server: usize) {
        if let Some(request) = self.in_flight.get_mut(&id)
            && let Work::Write(.., numbered) = &mut request.work
        {
            if let Some((issued, _)) = numbered.take() {
                self.clients[request.client].sessions.expired(&issued);
            }
            return self.advance(now, id);
        }

        let reason = "there is no such session: it has expired, was closed, or never existed";
        self.end(now, id, Err(self.routes.rejection(server, reason.into())));
    }

    /// When to call [`wake`](Self::wake) next.
    pub fn due(&self) -> Option<Duration> {
        self.timers.peek().map(|Reverse((until, _))| *until)
    }

    /// Resumes requests after their backoff, and fails writes that got no number in time.
    pub fn wake(&mut self, now: Duration) {
        let mut woken = Vec::new();
        while let Some(&Reverse((until, id))) = self.timers.peek()
            && until <= now
        {
            self.timers.pop();
            let Some(request) = self.in_flight.get(&id) else {
                continue;
            };

            woken.push(request.client);
            match request.waits {
                Waits::Pause => self.advance(now, id),
                Waits::Number if until >= request.call.deadline() => {
                    // The write has made no attempt, so report those of opening the session.
                    let client = &mut self.clients[request.client];
                    let opener = self.in_flight.get(&client.opener);
                    let error = opener.unwrap_or(request).call.give_up(now, &self.routes);
                    client.unnumbered.retain(|waiting| *waiting != id);
                    self.end(now, id, Err(error));
                }
                // The timer belongs to a pause that ended early.
                Waits::Number | Waits::Answer => {}
            }
        }

        for client in woken {
            self.number_waiting(now, client);
        }
    }

    /// Resumes waiting writes for as long as a session has room.
    fn number_waiting(&mut self, now: Duration, client: usize) {
        while let Some(&next) = self.clients[client].unnumbered.front()
            && self.clients[client].sessions.has_room()
        {
            self.clients[client].unnumbered.pop_front();
            self.advance(now, next);
        }
    }

    fn add(&mut self, client: usize, call: Call, work: Work, context: Option<T>) -> usize {
        let request = Pending { client, call, work, waits: Waits::Answer, large_bytes: 0, context };
        self.stats.calls += 1;
        self.last_id += 1;
        self.in_flight.insert(self.last_id, Box::new(request));
        self.last_id
    }

    /// Numbers the request if needed, and takes the next step of its call.
    fn advance(&mut self, now: Duration, id: usize) {
        let Some(request) = self.in_flight.get_mut(&id) else {
            return;
        };
        let client = request.client;

        // A retry keeps its number, but what the earlier attempts met may change its command.
        if request.call.found_session_full() {
            request.raise_lowest_unanswered(&self.clients[client].sessions);
        }
        if request.call.in_doubt() {
            request.unmark_sole_copy();
            if now >= request.call.deadline() {
                request.replace_pops_by_inquiry();
            }
        }

        let ask = match &mut request.work {
            Work::Open(ask) | Work::Other(ask) | Work::Write(.., Some((_, ask))) => ask.clone(),
            Work::Write(principal, write, numbered) => {
                let Some(issued) = self.clients[client].sessions.issue() else {
                    request.waits = Waits::Number;
                    self.clients[client].unnumbered.push_back(id);
                    self.timers.push(Reverse((request.call.deadline(), id)));
                    return self.open_session(now, client, None);
                };

                // The leader recognizes a retry of an unapplied command by its bytes.
                let ask = write.submission(*principal, issued.ticket);
                *numbered = Some((issued, ask.clone()));
                ask
            }
        };

        if self.has_adaptive_timeouts && request.call.attempts() == 0 {
            // Assuming a distant leader at first delays no failover: a forwarder reroutes attempts.
            let measured = self.routes.latency.allowance();
            request.call.adapt(measured.unwrap_or(allowance(MAX_ROUND_TRIP)));
        }
        request.call.arm_poison_check(&ask);

        match request.call.next(now, &mut self.routes) {
            Next::Ask { server, timeout } => {
                request.waits = Waits::Answer;
                self.stats.record_attempt(&request.call);
                self.steps.push_back(Step::Ask(Attempt {
                    request_id: id,
                    server,
                    address: self.routes.address(server).to_string(),
                    ask,
                    known: request.call.known(&self.routes),
                    timeout,
                }));
            }
            Next::Pause(pause) => {
                request.waits = Waits::Pause;
                self.timers.push(Reverse((now + pause, id)));
            }
            Next::End(error) => self.end(now, id, Err(error)),
        }
    }

    /// Opens a session if the client's pool allows it. Otherwise `context` is done at once.
    pub(crate) fn open_session(&mut self, now: Duration, client: usize, context: Option<T>) {
        let Some(ask) = self.clients[client].sessions.begin_open() else {
            return self.complete(context, Ok(Reply::Done));
        };

        let call = Call::new(
            Idempotency::Harmless,
            now,
            self.timeout,
            self.attempt_timeout.max(self.clients[client].open_timeout),
        );

        let id = self.add(client, call, Work::Open(ask), context);
        self.clients[client].opener = id;
        self.advance(now, id);
    }

    fn end(&mut self, now: Duration, id: usize, mut result: Result<Reply, Error>) {
        let Some(request) = self.in_flight.remove(&id) else {
            return;
        };

        // An empty reply means that the inquiry took the number, so the write was not executed.
        if let (Work::Write(_, Write::Inquiry, _), Ok(reply)) = (&request.work, &result)
            && response::decode(reply).is_some_and(|jobs| jobs.is_empty())
        {
            result = Err(request.call.not_executed(now, &self.routes));
        }

        self.large_bytes -= request.large_bytes;
        let client = request.client;
        match &request.work {
            Work::Open(_) => {
                self.clients[client].open_timeout = if request.call.is_backing_off() {
                    request.call.attempt_timeout().min(self.timeout / 2)
                } else {
                    Duration::ZERO
                };
                self.opened(now, client, &result);
            }
            Work::Write(.., Some((issued, _))) => self.clients[client].sessions.settle(issued),
            Work::Write(.., None) | Work::Other(_) => {}
        }

        self.complete(request.context, result);
    }

    fn complete(&mut self, context: Option<T>, result: Result<Reply, Error>) {
        if let Some(context) = context {
            self.steps.push_back(Step::Done(context, result));
        }
    }

    /// Resumes the writes that waited for a session. After a transient failure they open another.
    fn opened(&mut self, now: Duration, client: usize, result: &Result<Reply, Error>) {
        let session = match result {
            Ok(Reply::Opened(session)) => Some(*session),
            Ok(other) => {
                log::error!("unexpected reply to opening a session: {other:?}");
                None
            }
            Err(_) => None,
        };
        self.stats.sessions += u64::from(session.is_some());
        self.clients[client].sessions.end_open(session);

        let is_final = |error: &Error| !matches!(error.kind(), Kind::Refused | Kind::Unavailable);
        for id in std::mem::take(&mut self.clients[client].unnumbered) {
            match result {
                Err(error) if is_final(error) => self.end(now, id, Err(error.clone())),
                _ => self.advance(now, id),
            }
        }
    }
}

/// For the benchmark, whose clients share the routes and have one session each.
#[cfg(feature = "cli")]
impl<T> Dispatcher<T> {
    pub(crate) fn with_clients(mut self, count: usize) -> Self {
        self.clients = (0..count).map(|_| ClientState::new(1)).collect();
        self
    }

    pub(crate) fn client_of(&self, attempt: &Attempt) -> usize {
        self.in_flight[&attempt.request_id].client
    }

    pub(crate) fn stats(&self) -> Stats {
        Stats { leader_changes: self.routes.leader_changes(), ..self.stats }
    }

    /// Closes the client's session. It gives up early, because the session expires anyway.
    pub(crate) fn close_session(&mut self, now: Duration, client: usize, context: T) {
        const TIMEOUT: Duration = Duration::from_millis(500);
        let Some(session) = self.clients[client].sessions.ids().next() else {
            return self.complete(Some(context), Ok(Reply::Done));
        };

        let ask = Ask::Submit(crate::kv::Command::CloseSession { session }.to_bytes());
        let call = Call::new(Idempotency::Harmless, now, TIMEOUT, self.attempt_timeout);
        let id = self.add(client, call, Work::Other(ask), Some(context));
        self.advance(now, id);
    }

    /// Drops all requests without reporting them. Late answers are ignored.
    pub(crate) fn abandon(&mut self, now: Duration) {
        self.clients.iter_mut().for_each(|client| client.unnumbered.clear());
        while let Some((&id, request)) = self.in_flight.first_key_value() {
            let maybe_executed = request.call.in_doubt();
            self.end(now, id, Err(Error::Cancelled { maybe_executed }));
        }
        self.steps.clear();
    }
}

#[cfg(test)]
mod tests;
