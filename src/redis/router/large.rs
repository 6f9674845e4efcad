//! Runs a task whose request or reply does not fit into one message, on a `large` thread.
//!
//! - A read is answered from a copy of this node's state, and its reply is streamed.
//! - Any other task is [uploaded](crate::kv::redis::upload) in parts.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::window::Load;
use super::{Router, Sent, Sink, Task, empty_write, has_left, local, new_body, revision_of};
use crate::client::{Cause, Error};
use crate::frontend::forwarder::Outgoing;
use crate::frontend::slow_reader::{GiveUp, Pace};
use crate::frontend::workers::{Kind, Owner};
use crate::kv::redis::execute::streaming::{Stream, Streamed};
use crate::kv::redis::request::{EncodedCall, Job, Mode, Step};
use crate::kv::redis::response::{End, JobResult};
use crate::kv::redis::spool::{can_stream, needs_streaming};
use crate::kv::redis::table::WRITE;
use crate::kv::redis::upload::Name;
use crate::kv::refusals::UPLOADS_FULL;
use crate::kv::{Reply, Revision};
use crate::net::{ConnectionHandle, Replies};
use crate::redis::client::responder::Responder;
use crate::redis::errors::{cluster_error, failed};
use crate::redis::pipeline::is_transaction;
use crate::redis::time::random_number;
use crate::resp::{Failure, Value, Values};

/// The most bytes, words, and commands or watched keys of a job that is sent as one message.
const MAX_JOB: usize = (16 << 20) + (512 << 10);
const MAX_WORDS: usize = 1 << 19;
const MAX_STEPS: usize = 50_000;

/// How long a task waits for room for its upload.
const PATIENCE: Duration = Duration::from_secs(30);
/// How often it asks for that room.
const POLL: Duration = Duration::from_millis(250);

impl Task {
    /// Whether the window is too large for one message.
    pub(super) fn is_large(&self, load: Load) -> bool {
        let Load { steps, words, bytes, .. } = load;
        self.tail.count() > 0 || bytes > MAX_JOB || words > MAX_WORDS || steps > MAX_STEPS
    }

    pub(super) fn responder(&self) -> Option<&Responder> {
        match &self.sink {
            Sink::Client(responder) => Some(responder),
            Sink::Callback(..) => None,
        }
    }

    fn send_partial(&mut self, values: &Values) {
        if let Sink::Client(responder) = &mut self.sink {
            responder.send_partial(values);
        }
    }

    /// The number of steps whose reply is streamed: a whole transaction, or else the first.
    fn streamed_steps(&self) -> usize {
        match self.job.mode {
            Mode::Transaction(_) => self.job.steps.len(),
            _ => 1,
        }
    }

    /// Whether the job only reads, and its reply can be streamed. If so, the client is marked as
    /// streaming. `unsent` replies precede the job's reply.
    fn is_streamable(&self, unsent: usize) -> bool {
        let mut calls = self.job.calls().take(self.streamed_steps());
        !self.tail.writes()
            && calls.all(|call| !call.is(WRITE))
            && self.responder().is_some_and(|responder| responder.try_begin_streaming(unsent))
    }
}

impl Router {
    /// The most bytes of a command or a transaction.
    pub fn max_request(&self) -> usize {
        self.forwarder.memory_plan().redis_request()
    }

    /// Queues a task for [`start_large`](Self::start_large), unless it exceeds a limit.
    pub(super) fn run_large(&self, mut task: Box<Task>) {
        task.joined = 0;
        task.responder().inspect(|responder| responder.release_words());

        let bytes = task.job.size() + task.tail.size();
        let long_calls = task.job.calls().filter(|call| call.size() > MAX_JOB);
        // No argument can be that long, and a node without consensus has no threads.
        let is_hopeless = long_calls.flat_map(EncodedCall::words).any(|word| word.len() > MAX_JOB);
        let max_bytes = match self.forwarder.node() {
            Some(_) if !is_hopeless => self.max_request(),
            _ => MAX_JOB,
        };
        if bytes > max_bytes {
            let error = format!("ERR the request has {bytes} bytes; the limit is {max_bytes}");
            return task.fail(Value::error(error), &mut Replies::new());
        }

        self.large.lock().push((bytes, task));
    }

    /// Hands the queued large tasks to the threads.
    pub(super) fn start_large(self: &Arc<Self>) {
        let tasks = std::mem::take(&mut *self.large.lock());
        for (bytes, task) in tasks {
            if self.forwarder.node().is_none() {
                let error = "ERR this node cannot run a request of so many arguments";
                task.fail(Value::error(error), &mut Replies::new());
                continue;
            }

            let user = task.principal.user();
            let max_bytes = self.max_request();
            let bytes = max_bytes.min(bytes + task.load().words * size_of::<Bytes>());
            let Some(claim) = self.large_requests.claim_for(user, bytes) else {
                task.fail(try_again(UPLOADS_FULL), &mut Replies::new());
                continue;
            };

            let router = self.clone();
            let is_stream = task.is_streamable(0);
            let conn = task.responder().map(|responder| responder.connection().clone());
            let owner = Owner {
                user,
                client: conn.as_ref().map(ConnectionHandle::address),
                kind: if is_stream { Kind::Stream } else { Kind::Wait },
            };

            let began = self.forwarder.now();
            let work = move || {
                if is_stream {
                    router.stream(task);
                } else {
                    router.upload(task, began);
                }
                drop(claim);
            };
            if self.workers.submit(owner, work) && is_stream {
                // The stream is queued behind slow readers. Its permit would hold up other clients.
                conn.iter().for_each(ConnectionHandle::release_permit);
            }
        }
    }

    /// Whether the result ends with a read whose reply was too large, and can be streamed. `unsent`
    /// replies precede those of the result.
    pub(super) fn must_stream(
        &self,
        task: &mut Task,
        result: &JobResult<Values>,
        unsent: usize,
    ) -> bool {
        let must_not_stream = std::mem::take(&mut task.must_not_stream);
        let last = result.replies.errors().find(|(place, _)| place + 1 == result.replies.len());
        let Some((earlier, error)) = last else {
            return false;
        };
        if must_not_stream || !needs_streaming(&error) || self.forwarder.node().is_none() {
            return false;
        }

        if is_transaction(&task.job) {
            return result.end == End::Aborted && task.is_streamable(unsent);
        }
        let step = task.job.steps.get(earlier);
        matches!(step, Some(Step::Call(call)) if can_stream(call))
            && task
                .responder()
                .is_some_and(|responder| responder.try_begin_streaming(unsent + earlier))
    }

    /// Sends the `earlier` replies, and runs the task's first unit again as a stream.
    pub(super) fn retry_as_stream(&self, mut task: Box<Task>, earlier: &Values) {
        task.send_partial(earlier);
        self.run_large(task);
        self.context.api.wake();
    }

    /// Sends a request for the task, and waits for its result. `None` if the node stops.
    fn ask(&self, task: &Task, request: Outgoing) -> Option<Result<Reply, Error>> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let has_left = has_left(WRITE, [task]);
        self.forwarder.request_for(task.principal, request, has_left, move |result, _| {
            drop(sender.send(result))
        });
        self.context.api.wake();
        receiver.recv().ok()
    }

    /// Fails if the client has left during an outage. The forwarder judges each request by itself,
    /// and so misses an outage that passed while the task waited for a thread or was encoded.
    fn check_awaited(&self, task: &Task, began: Duration) -> Result<(), Value> {
        if task.has_left(self.forwarder.has_met_outage(began)) {
            return Err(no_leader());
        }
        Ok(())
    }

    fn upload(&self, mut task: Box<Task>, began: Duration) {
        let replies = &mut Replies::new();
        task.must_not_stream = task.tail.count() > 0;
        let body = new_body([&task.job], &std::mem::take(&mut task.tail));

        let name = Name::of(random_number(), &body);
        let deadline = Instant::now() + PATIENCE;
        for part in name.parts(&body) {
            let error = loop {
                if let Err(error) = self.check_awaited(&task, began) {
                    break Some(error);
                }
                // The parts need the same owner as the execution, which for `ONCE` is the user.
                match self.ask(&task, task.as_write(part.clone())) {
                    None => return,
                    Some(Err(error)) if error.refusal() == Some(Cause::UploadsFull) => {
                        if Instant::now() > deadline {
                            break Some(try_again(UPLOADS_FULL));
                        }
                        thread::sleep(POLL);
                    }
                    Some(result) => break result.err().as_ref().map(not_executed),
                }
            };
            if let Some(error) = error {
                return task.fail(error, replies);
            }
        }

        // Parts use no session. The execution would discard them if its session had ended.
        let logged = self.log_empty_write(&task);
        if let Err(error) = logged.and_then(|_| self.check_awaited(&task, began)) {
            return task.fail(error, replies);
        }

        let execution = task.as_write(name.execution(&body));
        drop(body);
        match self.ask(&task, execution) {
            Some(Ok(reply)) => {
                self.distribute(vec![task], Sent { needs: WRITE, began }, reply, replies)
            }
            // The refusal has used up the number of a `ONCE` write, so a retry would get it again.
            Some(Err(error)) if task.once.is_some() => task.fail(cluster_error(&error), replies),
            Some(Err(error)) => task.fail(upload_error(&error), replies),
            None => {}
        }
    }

    /// Returns the revision of an [`empty_write`].
    fn log_empty_write(&self, task: &Task) -> Result<Revision, Value> {
        let reply = self.ask(task, empty_write()).ok_or_else(stopping)?;
        revision_of(&reply.map_err(|error| not_executed(&error))?)
    }

    fn stream(self: &Arc<Self>, mut task: Box<Task>) {
        let replies = &mut Replies::new();
        let revision = self.log_empty_write(&task);
        let state = match revision.map(|revision| self.driver(&task, revision).state()) {
            Ok(Ok(state)) => state,
            Ok(Err(why)) => return local::refuse(task, why, replies),
            Err(error) => return task.fail(error, replies),
        };

        let steps = task.job.steps.iter().take(task.streamed_steps()).cloned().collect();
        let streamed = Job { mode: task.job.mode.clone(), steps };
        let body = new_body([&streamed], &std::mem::take(&mut task.tail)).into();

        // The replies to `MULTI` and the queued commands may still be unsent.
        task.send_partial(&Values::default());
        let responder = task.responder().expect("a streamed task has a client");
        let router = self.clone();
        let conn = responder.connection().clone();
        let pace = Pace::begin(&self.forwarder);
        let stream = Stream {
            version: responder.version(),
            known: &task.exec.known,
            send: Box::new(move |piece| router.send_piece(&conn, piece, &pace)),
        };
        let revision = state.revision();
        let read = || state.stream_redis(task.principal, &body, stream);
        let streamed = self.forwarder.charge_read(task.principal, read);
        drop(state);

        let reply = match streamed {
            Streamed::Sent => Value::Encoded(Bytes::new()),
            Streamed::Refused(reply) if is_transaction(&task.job) => {
                return self.fail_job(task, reply, replies);
            }
            Streamed::Refused(reply) => reply,
            // Dropping the task closes the connection.
            Streamed::Interrupted => return,
        };

        if is_transaction(&task.job) {
            return self.finish_job(task, Values::of(&[reply]), replies);
        }
        task.must_not_stream = true;
        self.deliver(task, JobResult::of(revision, &[reply], End::Stopped), replies);
    }

    /// Sends a piece of a reply once the client has read enough. Returns false if it never does.
    fn send_piece(&self, conn: &ConnectionHandle, piece: &[u8], pace: &Pace) -> bool {
        let unread = || (!conn.is_closed() && !self.workers.is_stopping()).then(|| conn.queued());
        let admit_other_requests = || {
            conn.release_permit();
            // The client may be blocked in sending until the event loop reads ahead.
            self.context.api.wake();
        };

        let result = pace.await_room(unread, admit_other_requests);
        match result {
            Ok(()) => conn.say(|out| out.extend_from_slice(piece)),
            Err(GiveUp::Slow(why)) => conn.cut(why),
            Err(GiveUp::Closed) => {}
        }
        result.is_ok()
    }
}

pub(super) fn try_again(why: &str) -> Value {
    failed(Failure::Refused, format!("not executed: {why}"))
}

fn no_leader() -> Value {
    failed(Failure::NoLeader, "no leader answers; the request was not executed")
}

fn stopping() -> Value {
    try_again("the node is shutting down")
}

/// The reply after a failed write that only prepares the task, whose own outcome is thus known.
pub(super) fn not_executed(error: &Error) -> Value {
    match error.kind() {
        crate::client::Kind::Unknown => no_leader(),
        _ => upload_error(error),
    }
}

/// Parts are lost in an outage, or if a leader fails while it replaces them with a script's writes.
fn upload_error(error: &Error) -> Value {
    match error.refusal() {
        Some(Cause::UploadLost) => try_again("the upload was interrupted"),
        _ => cluster_error(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontend::local_state::tests::node_at;
    use crate::kv::refusals::UPLOAD_LOST;
    use crate::redis::router::tests::{start, unflushed_acceptor};
    use crate::testkit::FakeNode;
    use crate::users::Principal;

    #[test]
    fn temporary_refusals_count_as_outage_errors() {
        let (server, reason) = ("leader".into(), UPLOAD_LOST.into());
        let lost = not_executed(&Error::No { server, reason });
        for reply in [try_again(UPLOADS_FULL), stopping(), lost] {
            assert_eq!(reply.failure(), Some(Failure::Refused), "{reply:?}");
        }
    }

    #[test]
    fn a_window_is_large_above_any_one_limit_or_with_a_tail() {
        let mut task = Task::new(Principal::Anonymous, Job::empty(), |_, _| {});
        let full = Load { flags: 0, steps: MAX_STEPS, words: MAX_WORDS, bytes: MAX_JOB };
        assert!(!task.is_large(full));
        assert!(task.is_large(Load { steps: MAX_STEPS + 1, ..Load::default() }));
        assert!(task.is_large(Load { words: MAX_WORDS + 1, ..Load::default() }));
        assert!(task.is_large(Load { bytes: MAX_JOB + 1, ..Load::default() }));

        task.tail.push(&EncodedCall::new(0, &["GET", "a"]));
        assert!(task.is_large(Load::default()));
    }

    #[test]
    fn a_job_may_exceed_one_message_only_with_a_node_and_no_argument_of_that_size() {
        let zeros = Bytes::from(vec![0; MAX_JOB + 1]);
        let push = |len| Job::single(0, vec!["RPUSH".into(), "k".into(), zeros.slice(..len)]);
        let fitting = MAX_JOB - push(0).size();
        for (has_node, len, is_accepted) in [
            (false, fitting, true),
            (false, fitting + 1, false),
            (true, fitting + 1, true),
            (true, MAX_JOB, true),
            (true, MAX_JOB + 1, false),
        ] {
            let acceptor = unflushed_acceptor(&FakeNode::new());
            let router = &acceptor.server.router;
            if has_node {
                router.forwarder.attach(node_at(1));
            }
            router.run_large(Task::new(Principal::Anonymous, push(len), |_, _| {}));
            assert_eq!(router.large.lock().len(), usize::from(is_accepted), "{has_node}, {len}");
        }
    }

    /// A result with a reply for each letter: `L` is too large, `E` another error, `v` a value.
    fn result_of(letters: &str, end: End) -> JobResult<Values> {
        let replies = letters.chars().map(|letter| match letter {
            'L' => Value::error("ERR the reply exceeds a limit"),
            'E' => Value::error("ERR other"),
            _ => Value::text("ERR the reply exceeds a limit"),
        });
        JobResult::of(1, &Vec::from_iter(replies), end)
    }

    #[test]
    fn only_a_last_reply_that_is_too_large_and_of_a_streamable_read_is_streamed() {
        let pipeline = "GET a;GET b;TTL c";
        let skipping = "GET a;CLIENT REPLY SKIP;GET b;GET c";
        for (commands, letters, end, expected) in [
            (pipeline, "", End::Stopped, false),
            (pipeline, "L", End::Stopped, true),
            (pipeline, "v", End::Stopped, false),
            (pipeline, "vL", End::Stopped, true),
            (pipeline, "EL", End::Stopped, true),
            (pipeline, "Lv", End::Stopped, false),
            (pipeline, "LE", End::Stopped, false),
            (pipeline, "vvL", End::Stopped, false),
            (skipping, "L", End::Stopped, true),
            (skipping, "vL", End::Stopped, false),
            (skipping, "vvL", End::Stopped, true),
            ("MULTI;TTL a;GET b;EXEC", "L", End::Aborted, true),
            ("MULTI;TTL a;GET b;EXEC", "vL", End::Committed, false),
            ("MULTI;GET a;DEL b;EXEC", "L", End::Aborted, false),
        ] {
            let acceptor = unflushed_acceptor(&FakeNode::new());
            let router = &acceptor.server.router;
            let (_client, mut task) = start(&acceptor, commands);
            let result = result_of(letters, end);
            assert!(!router.must_stream(&mut task, &result, 0), "no node has a copy to read");

            router.forwarder.attach(node_at(1));
            task.must_not_stream = true;
            assert!(!router.must_stream(&mut task, &result, 0), "a stream is repeated");
            assert_eq!(
                router.must_stream(&mut task, &result, 0),
                expected,
                "{commands}: {letters}"
            );
        }
    }
}
