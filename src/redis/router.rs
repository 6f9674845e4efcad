//! Puts the jobs of many clients into few requests, and gives each its result.
//!
//! A task is one client's [batch](super::pipeline) of jobs. The router groups those of one event
//! loop iteration, so that many clients share a log entry or a read. A group has one user, because
//! the store authorizes a request for one principal, and one kind of task (see `Task::needs`). The
//! store limits the work per request; [`delivery`] resends the commands that it did not execute.

#![expect(clippy::vec_box, reason = "a task is large, and is moved a dozen times")]

mod delivery;
mod large;
mod local;
mod window;

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::accounting::Records;
use super::client::exec_reply::ExecReply;
use super::client::info::ClientInfo;
use super::client::responder::Responder;
use super::errors::unexpected_reply;
use super::pipeline::{Batch, MAX_BATCH_BYTES, MAX_BATCH_STEPS, Part};
use super::pubsub::tracking::Tracking;
use super::time::{now_us, random_number};
use crate::client::{Error, Kind, RequestKind, WINDOW};
use crate::frontend::Frontend;
use crate::frontend::forwarder::{Forwarder, HasLeft, Outgoing};
use crate::frontend::metrics::outcome_of;
use crate::frontend::workers::Workers;
use crate::kv::redis::request::{self, Job, Tail};
use crate::kv::redis::response::{self, JobResult};
use crate::kv::redis::table::{Flags, POP, READ, SCRIPT, SLOW, WRITE};
use crate::kv::{Reply, Revision, SessionId, SessionSeq};
use crate::memory::{Pool, Purpose};
use crate::net::requests::{Outcome, Protocol};
use crate::net::{ConnectionHandle, NodeContext, Replies};
use crate::resp::{Value, Values};
use crate::users::Principal;
use local::LocalRead;
use window::Load;

/// A read counts as this many steps of a batch. The store starts over on another thread if the
/// replies turn out large, whereas small batches share the leader's confirmation anyway.
const READ_WEIGHT: usize = 16;

/// A longer job is never resent after its batch was withdrawn.
const HARMLESS_BYTES: usize = 16 << 10;

/// A write of more words is batched with [`SLOW`] ones.
const FEW_WORDS: usize = 1024;

/// The [needs](Task::needs) of writes that are [tentative](Task::is_tentative).
const TENTATIVE: Flags = READ | WRITE;

/// Takes a job's result, or an error reply. It runs on any thread and must not block.
pub type Callback = Box<dyn FnOnce(Result<JobResult, Value>, &mut Replies) + Send>;

/// The flags of a request, and when it was sent.
#[derive(Clone, Copy)]
struct Sent {
    needs: Flags,
    began: Duration,
}

#[expect(clippy::large_enum_variant, reason = "its task is boxed, and most are of clients")]
enum Sink {
    /// Gets the replies of a batch as they come.
    Client(Responder),
    /// Gets all replies at the end, and collects them until then.
    Callback(Callback, Values),
}

/// Jobs in flight, with the receiver of their replies.
pub struct Task {
    pub principal: Principal,
    /// The first job that has no result yet.
    pub job: Job,
    /// Completes the reply if that job is a client's transaction.
    exec: ExecReply,
    /// The calls of a long transaction that follow those of the job.
    tail: Tail,
    /// The session and sequence number of a `ONCE` write.
    pub once: Option<(SessionId, u64)>,
    sink: Sink,
    /// The client's next jobs.
    later: VecDeque<Part>,
    /// How many of those are in the [`window`].
    joined: usize,
    /// Limits the window. A refusal halves it, and a result doubles it.
    max_units: usize,
    /// Whether a read has to go through the log, which removes overdue keys.
    is_logged: bool,
    /// Whether the first attempt is a query, because the writes will probably change nothing. No
    /// later attempt may be a query, because an earlier write could still take effect.
    is_tentative: bool,
    /// Whether its session has to keep the reply of a script that only reads. Without this, a
    /// script would run again for as long as each reply arrives after the attempt's timeout.
    must_keep_reply: bool,
    /// The client whose blocking command it is.
    waiter: Option<Arc<ClientInfo>>,
    /// Set if the next attempt of a read runs on a copy of this node's state.
    local: Option<LocalRead>,
    /// Whether the next result must not be retried as a stream: it comes from one, or the upload
    /// has consumed the tail.
    must_not_stream: bool,
    /// Set if the client has to know which changes are its own (`NOLOOP`).
    tracking: Option<Arc<Tracking>>,
}

/// Tells whether a task's client still waits for its reply.
struct Presence {
    connection: ConnectionHandle,
    is_blocked: bool,
}

impl Presence {
    /// A client that has hung up may have closed only its sending half. That ends a blocking
    /// command, whereas other commands are owed their replies unless there is an outage.
    fn has_left(&self, is_outage: bool) -> bool {
        (is_outage || self.is_blocked) && self.connection.has_hung_up()
    }
}

/// Tasks that become one request.
struct Group {
    principal: Principal,
    needs: Flags,
    steps: usize,
    bytes: usize,
    tasks: Vec<Box<Task>>,
}

pub struct Router {
    pub context: NodeContext,
    pub forwarder: Arc<Forwarder>,
    records: Arc<Records>,
    groups: Mutex<Vec<Group>>,
    /// Tasks that wait for their clients to read.
    paused: Mutex<Vec<Box<Task>>>,
    /// Large tasks with their bytes, until the event loop hands them to the workers.
    large: Mutex<Vec<(usize, Box<Task>)>>,
    /// Likewise, the expensive reads.
    local: Mutex<Vec<(LocalRead, Box<Task>)>>,
    workers: Arc<Workers>,
    /// The large tasks that the workers have not finished.
    large_requests: Pool,
    last_revision: AtomicU64,
}

impl Task {
    fn with_sink(principal: Principal, job: Job, sink: Sink) -> Box<Self> {
        Box::new(Self {
            principal,
            job,
            once: None,
            sink,
            exec: ExecReply::default(),
            later: VecDeque::new(),
            joined: 0,
            max_units: usize::MAX,
            is_logged: false,
            is_tentative: false,
            must_keep_reply: false,
            waiter: None,
            local: None,
            tail: Tail::default(),
            must_not_stream: false,
            tracking: None,
        })
    }

    /// A pipeline whose replies go to a client.
    pub fn for_client(principal: Principal, job: Job, responder: Responder) -> Box<Self> {
        Self::with_sink(principal, job, Sink::Client(responder))
    }

    /// The batch must not be empty.
    pub fn for_batch(principal: Principal, batch: Batch, responder: Responder) -> Box<Self> {
        let first = batch.first.expect("the batch has a job");
        let mut task = Self::for_client(principal, first.job, responder);
        task.exec = first.exec;
        task.tail = batch.tail;
        task.later = batch.later;

        let later = task.later.iter_mut().map(|part| &mut part.job);
        for step in later.chain([&mut task.job]).flat_map(|job| &mut job.steps) {
            if let request::Step::Call(call) = step {
                call.prefer_read();
            }
        }

        let is_predicted = |responder: &Responder| responder.client().unchanged.predicts(&task.job);
        task.is_tentative = task.later.is_empty()
            && task.job.calls().all(|call| call.is(WRITE))
            && task.responder().is_some_and(is_predicted)
            && task.job.size() <= HARMLESS_BYTES;
        task
    }

    pub fn new(
        principal: Principal,
        job: Job,
        then: impl FnOnce(Result<JobResult, Value>, &mut Replies) + Send + 'static,
    ) -> Box<Self> {
        Self::with_sink(principal, job, Sink::Callback(Box::new(then), Values::default()))
    }

    /// Gives the task a log entry of its own if its client's tracking needs that.
    pub fn tracked_by(mut self: Box<Self>, tracking: Option<Arc<Tracking>>) -> Box<Self> {
        self.is_tentative &= tracking.is_none();
        self.tracking = tracking.filter(|tracking| tracking.needs_own_revision());
        self
    }

    /// The router batches only tasks with equal flags, because the leader delays or refuses a batch
    /// as a whole. In a mixed batch, a read would wait for the log, a write for a script, and a
    /// small request for a [`SLOW`] one. A full disk would refuse a delete along with a growing
    /// write. Read-only scripts get [`READ`], because beside a write their replies would be logged.
    /// A [`POP`] waits out an outage, in which other writes should fail.
    fn needs(&self, load: Load) -> Flags {
        if self.is_tentative {
            return TENTATIVE;
        }

        let calls = || self.jobs().flat_map(Job::calls);
        let flags = load.flags;
        let logged = if self.is_logged { WRITE } else { 0 };

        // The cost of a write depends on its words, not its bytes. In a batch with expensive
        // transactions, a SET of one large value would wait for all of its user's earlier ones.
        let is_long = match flags & WRITE {
            0 => load.bytes > HARMLESS_BYTES,
            _ => load.words > FEW_WORDS,
        };
        let long = if is_long { SLOW } else { 0 };

        let has_reading_scripts = flags & SCRIPT == SCRIPT && calls().all(|call| call.only_reads());
        let reading = if has_reading_scripts { READ } else { 0 };
        flags & (SCRIPT | WRITE | SLOW | POP) | logged | long | reading
    }

    /// Whether the task shares its log entry with no other. `ONCE` numbers a whole request. A
    /// logged read and a `NOLOOP` write each need a revision that no other change has.
    fn is_alone(&self) -> bool {
        self.is_logged || self.once.is_some() || self.tracking.is_some()
    }

    /// Whether even a script that changes nothing has to be logged. For a reply that its session
    /// keeps, a shared entry suffices.
    fn needs_entry(&self) -> bool {
        self.is_alone() || self.must_keep_reply
    }

    /// Whether the task costs too little to kill a leader.
    fn is_harmless(&self) -> bool {
        let is_cheap = |flags: Flags| flags & SLOW == 0 && flags & SCRIPT != SCRIPT;
        self.jobs()
            .all(|job| job.size() <= HARMLESS_BYTES && job.calls().all(|call| is_cheap(call.flags)))
    }

    /// Lets the router give up a blocking command whose client leaves before a retry. The
    /// element that it took afterwards would be lost.
    pub fn awaited_by(mut self: Box<Self>, client: Arc<ClientInfo>) -> Box<Self> {
        self.waiter = Some(client);
        self
    }

    fn presence(&self) -> Option<Presence> {
        let waiter = self.waiter.as_ref().map(|client| &client.conn);
        let connection = self.responder().map(Responder::connection).or(waiter)?;
        Some(Presence { connection: connection.clone(), is_blocked: waiter.is_some() })
    }

    fn has_left(&self, is_outage: bool) -> bool {
        self.presence().is_some_and(|presence| presence.has_left(is_outage))
    }

    /// The request that logs this body for the task.
    fn as_write(&self, body: Vec<u8>) -> Outgoing {
        match self.once {
            Some(number) => Outgoing::Native(RequestKind::Submit(numbered(number).command(&body))),
            None => Outgoing::Write(body.into()),
        }
    }
}

impl Router {
    pub fn new(frontend: &Frontend, records: Arc<Records>) -> Self {
        Self {
            context: frontend.context.clone(),
            forwarder: frontend.forwarder.clone(),
            records,
            groups: Mutex::default(),
            paused: Mutex::default(),
            large: Mutex::default(),
            local: Mutex::default(),
            workers: frontend.workers.clone(),
            large_requests: frontend.forwarder.pool(Purpose::RedisLargeRequests),
            last_revision: AtomicU64::new(0),
        }
    }

    /// The highest revision in any result so far.
    pub fn last_revision(&self) -> Revision {
        self.last_revision.load(Ordering::SeqCst)
    }

    /// Queues a task for the next [`flush`](Self::flush). Call it on the event loop.
    pub fn run(&self, mut task: Box<Task>) {
        task.choose_window();
        let principal = task.principal;
        let mut load = task.load();
        let mut max_bytes = MAX_BATCH_BYTES;
        if principal.user().is_some()
            && load.flags & WRITE != 0
            && let Some(node) = self.forwarder.node()
        {
            let limit = node.api.batch_limit();
            load = task.fit_window(load, limit);
            max_bytes = max_bytes.min(limit);
        }
        let needs = task.needs(load);
        let Load { steps, bytes, .. } = load;
        if task.is_large(load) {
            return self.run_large(task);
        }

        task.responder().inspect(|responder| responder.renew_words());
        if let Some(read) = task.local.take() {
            return self.local.lock().push((read, task));
        }

        let steps = if task.is_alone() {
            MAX_BATCH_STEPS
        } else if is_query(needs) {
            steps * READ_WEIGHT
        } else {
            steps
        };

        let mut groups = self.groups.lock();
        let open = groups.iter_mut().rev().take(8).find(|group| {
            (group.principal, group.needs) == (principal, needs)
                && group.steps + steps <= MAX_BATCH_STEPS
                && group.bytes + bytes <= max_bytes
        });
        match open {
            Some(group) => {
                group.steps += steps;
                group.bytes += bytes;
                group.tasks.push(task);
            }
            None => groups.push(Group { principal, needs, steps, bytes, tasks: vec![task] }),
        }
    }

    /// As [`run`](Self::run), on any thread.
    pub fn run_and_wake(&self, task: Box<Task>) {
        self.run(task);
        self.context.api.wake();
    }

    /// Hands the queued tasks to the forwarder. Returns whether there were any.
    pub fn flush(self: &Arc<Self>) -> bool {
        // A client that reads or leaves wakes the event loop.
        let is_ready = |task: &mut Box<Task>| task.responder().is_none_or(Responder::has_room);
        let resumed: Vec<Box<Task>> = self.paused.lock().extract_if(.., is_ready).collect();
        resumed.into_iter().for_each(|task| self.run(task));
        self.start_large();

        let local = mem::take(&mut *self.local.lock());
        let groups = mem::take(&mut *self.groups.lock());
        let has_work = !groups.is_empty() || !local.is_empty();
        for (read, task) in local {
            self.start_local(task, read);
        }
        for group in groups {
            self.send(group.principal, group.needs, group.tasks);
        }
        has_work
    }

    fn send(self: &Arc<Self>, principal: Principal, needs: Flags, tasks: Vec<Box<Task>>) {
        let body = new_body(tasks.iter().flat_map(|task| task.jobs()), &Tail::default());

        let is_capped = needs & (SLOW | WRITE) == SLOW && self.forwarder.node().is_some();
        let needs = if is_capped { needs } else { needs & !SLOW };
        let outgoing = if is_capped {
            Outgoing::Query(request::capped_query(&body))
        } else if is_query(needs) {
            Outgoing::Query(request::query(&body))
        } else if needs & POP != 0 && tasks[0].once.is_none() {
            Outgoing::Pops(body.into())
        } else if needs & SCRIPT == SCRIPT && !tasks.iter().any(|task| task.needs_entry()) {
            Outgoing::Scripts(body.into())
        } else {
            tasks[0].as_write(body)
        };

        let router = self.clone();
        let has_left = has_left(needs, tasks.iter().map(|task| &**task));
        let sent = Sent { needs, began: self.forwarder.now() };
        self.forwarder.request_for(principal, outgoing, has_left, move |answer, replies| {
            match answer {
                Ok(reply) => router.distribute(tasks, sent, reply, replies),
                Err(error) => {
                    // Below cluster version 10, the store refuses a query with writes.
                    if needs == TENTATIVE && delivery::is_definite(&error) {
                        return tasks.into_iter().for_each(|mut task| {
                            task.end_tentative_attempt(false);
                            router.run_and_wake(task);
                        });
                    }
                    for task in router.resend_for_present_clients(sent, tasks, &error) {
                        router.counter(sent)(outcome_of(&error));
                        router.refused(task, &error, replies);
                    }
                }
            }
        });
    }

    /// The forwarder gives up a whole batch when one of its clients has left, so this runs the
    /// tasks of the other clients again. Returns the tasks that have failed.
    fn resend_for_present_clients(
        &self,
        sent: Sent,
        tasks: Vec<Box<Task>>,
        error: &Error,
    ) -> Vec<Box<Task>> {
        let is_unexecuted = matches!(error.kind(), Kind::Unavailable | Kind::Refused);
        let is_outage = self.forwarder.has_met_outage(sent.began);
        if sent.needs & WRITE == 0
            || !is_unexecuted
            || !tasks.iter().any(|task| task.has_left(is_outage))
        {
            return tasks;
        }

        let (departed, present): (Vec<_>, _) =
            tasks.into_iter().partition(|task| task.has_left(is_outage));
        for task in present {
            self.run_and_wake(task);
        }
        departed
    }

    /// Counts the jobs of a request that has just ended, each by its outcome.
    fn counter(&self, sent: Sent) -> impl Fn(Outcome) {
        let took = self.forwarder.now().saturating_sub(sent.began);
        self.forwarder.counter(Protocol::Redis, sent.needs & WRITE != 0, took)
    }

    /// Drops all tasks, which closes their clients' connections.
    pub fn stop(&self) {
        let groups = mem::take(&mut *self.groups.lock());
        let paused = mem::take(&mut *self.paused.lock());
        let large = mem::take(&mut *self.large.lock());
        let local = mem::take(&mut *self.local.lock());
        drop((groups, paused, large, local));
    }
}

fn is_query(needs: Flags) -> bool {
    needs & WRITE == 0 || needs == TENTATIVE
}

/// Tells the forwarder when to give up a batch of writes. A batch that may have been executed
/// cannot be split, so the forwarder resends it for as long as any of its clients waits.
fn has_left<'a>(needs: Flags, tasks: impl IntoIterator<Item = &'a Task>) -> Option<HasLeft> {
    if needs & WRITE == 0 {
        return None;
    }

    let clients: Vec<_> = tasks.into_iter().map(Task::presence).collect();
    Some(Box::new(move |delay| {
        let needed = if delay.is_in_doubt { clients.len() } else { 1 };
        let departed = clients.iter().flatten().filter(|client| client.has_left(delay.is_outage));
        departed.count() >= needed
    }))
}

/// The body of a request, in which `tail` continues the last job.
fn new_body<'a>(jobs: impl IntoIterator<Item = &'a Job, IntoIter: Clone>, tail: &Tail) -> Vec<u8> {
    request::encode_body(now_us() as u64, random_number() >> 32, jobs.into_iter(), tail)
}

/// A write without commands. It brings the state's cluster time up to date, and the forwarder opens
/// a new session for it if the old one has ended.
fn empty_write() -> Outgoing {
    Outgoing::Write(new_body([&Job::empty()], &Tail::default()).into())
}

/// The revision in the reply to an [`empty_write`].
fn revision_of(reply: &Reply) -> Result<Revision, Value> {
    let result = response::decode(reply).and_then(|mut results| results.pop());
    Ok(result.ok_or(unexpected_reply("wrong reply type"))?.revision)
}

/// The numbers of a `ONCE` write. The last [`WINDOW`] of them are deduplicated.
fn numbered((session, seq): (SessionId, u64)) -> SessionSeq {
    SessionSeq { session, seq, lowest_unanswered: seq.saturating_sub(WINDOW - 1).max(1) }
}

/// The reply to a job of one command.
pub fn only_reply(result: Result<JobResult, Value>) -> Value {
    let reply =
        result.and_then(|mut result| result.replies.pop().ok_or(unexpected_reply("no reply")));
    reply.unwrap_or_else(|error| error)
}

#[cfg(test)]
pub(super) mod tests;
