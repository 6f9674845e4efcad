//! Carries one call between its HTTP connection and the service.
//!
//! Any thread queues steps. A relay with steps is in exactly one lane, whose thread takes them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use super::errors;
use super::routes::{Route, count_objects};
use crate::frontend::etcd::call::{Connection, Credentials, Sink};
use crate::frontend::etcd::load::Loads;
use crate::frontend::etcd::open_call::OpenCall;
use crate::frontend::etcd::server::Server;
use crate::frontend::grpc::{self, Code};
use crate::frontend::http::{Output, Responder, Status};
use crate::net::{LEFT, Replies};

/// A step of more bytes belongs in the second lane. A turn also ends after this many.
const LARGE: usize = 64 << 10;
/// So does a request with more objects, which can take milliseconds even if it is short.
const MANY_OBJECTS: usize = 256;

/// The largest body that is parsed without credentials. A login fits.
const MAX_UNAUTHENTICATED_BODY: usize = 8 << 10;

/// The relays that wait for a thread: those with a small next step, and those with a large one.
#[derive(Default)]
pub struct Lanes {
    state: Mutex<LaneState>,
    has_work: [Condvar; 2],
}

#[derive(Default)]
struct LaneState {
    /// Each with the size of its next step, if that is a response that no other call shares.
    waiting: [VecDeque<(Arc<Relay>, usize)>; 2],
    /// The sum of those sizes.
    backlog: usize,
    is_stopped: bool,
}

impl Lanes {
    /// Serves a lane until [`stop`](Self::stop).
    pub fn run(&self, lane: usize, server: &Server) {
        while let Some(relay) = self.next(lane) {
            relay.take_turn(server);
        }
    }

    pub fn stop(&self) {
        self.state.lock().is_stopped = true;
        for has_work in &self.has_work {
            has_work.notify_one();
        }
    }

    fn next(&self, lane: usize) -> Option<Arc<Relay>> {
        let mut state = self.state.lock();
        while !state.is_stopped {
            if let Some((relay, bytes)) = state.waiting[lane].pop_front() {
                state.backlog -= bytes;
                return Some(relay);
            }
            self.has_work[lane].wait(&mut state);
        }
        None
    }

    fn push(&self, relay: Arc<Relay>, next: &Step) {
        let lane = usize::from(next.is_large());
        let bytes = match next {
            Step::Message(message) => message.len(),
            _ => 0,
        };

        let mut state = self.state.lock();
        state.backlog += bytes;
        state.waiting[lane].push_back((relay, bytes));
        drop(state);
        self.has_work[lane].notify_one();
    }
}

enum Step {
    /// Opens the call with this body.
    Begin(Bytes, Credentials),
    Message(Bytes),
    /// A message whose second piece other calls share.
    Joined([Bytes; 2]),
    Finish(grpc::Status),
    Cancel,
    /// See [`OpenCall::drain`].
    Drain,
}

impl Step {
    fn is_large(&self) -> bool {
        self.len() > LARGE
            || matches!(self, Self::Begin(body, _) if count_objects(body) > MANY_OBJECTS)
    }

    fn len(&self) -> usize {
        match self {
            Self::Begin(bytes, _) | Self::Message(bytes) => bytes.len(),
            Self::Joined([head, tail]) => head.len() + tail.len(),
            Self::Finish(_) | Self::Cancel | Self::Drain => 0,
        }
    }
}

pub struct Relay {
    this: Weak<Self>,
    lanes: Weak<Lanes>,
    route: &'static Route,
    output: Output,
    shared: Connection,
    queue: Mutex<Queue>,
    /// `None` once the call has ended. Only the thread that has the turn locks this.
    ends: Mutex<Option<Ends>>,
}

#[derive(Default)]
struct Queue {
    steps: VecDeque<Step>,
    /// The size of the steps, and of those in the current turn.
    bytes: usize,
    /// Whether the relay is in a lane or has its turn.
    is_scheduled: bool,
    has_ended: bool,
}

/// The two sides of a call.
struct Ends {
    responder: Responder,
    call: Option<OpenCall>,
}

impl Relay {
    pub fn start(
        lanes: &Arc<Lanes>,
        route: &'static Route,
        body: Bytes,
        credentials: Credentials,
        responder: Responder,
    ) -> Arc<Self> {
        let relay = Arc::new_cyclic(|this| Self {
            this: this.clone(),
            lanes: Arc::downgrade(lanes),
            route,
            output: responder.output().clone(),
            shared: Connection {
                client: responder.output().conn.clone(),
                loads: Loads::of_connection(),
                is_trusted: AtomicBool::new(false),
            },
            queue: Mutex::default(),
            ends: Mutex::new(Some(Ends { responder, call: None })),
        });
        relay.push([Step::Begin(body, credentials)]);
        relay
    }

    /// Cancels the call if its client has left. Returns whether the call is still open.
    pub fn sweep(&self) -> bool {
        if self.queue.lock().has_ended {
            return false;
        }

        if self.has_lost_client() {
            self.push([Step::Cancel]);
        } else if self.route.may_wait() && self.output.conn.is_draining() {
            self.push([Step::Drain]);
        } else if self.route.may_wait() {
            // It must not hold up others' large requests. Its connection is charged for the body.
            self.output.conn.release_permit();
        }
        true
    }

    /// Ends the call after the lanes have stopped. It and the service refer to each other.
    pub fn abandon(&self) {
        self.end();
        let ends = self.ends.lock().take();
        drop(ends);
    }

    /// TCP does not tell a client that has left from one that only closed its sending half. That
    /// one still gets a response that is sure to come.
    fn has_lost_client(&self) -> bool {
        self.output.is_closed() || self.route.may_wait() && self.output.has_hung_up()
    }

    fn push(&self, steps: impl IntoIterator<Item = Step>) {
        let mut queue = self.queue.lock();
        if queue.has_ended {
            return;
        }

        for step in steps {
            queue.bytes += step.len();
            queue.steps.push_back(step);
        }
        if !queue.is_scheduled {
            self.schedule(&mut queue);
        }
    }

    fn schedule(&self, queue: &mut Queue) {
        queue.is_scheduled = !queue.steps.is_empty();
        if let Some(next) = queue.steps.front()
            && let (Some(lanes), Some(this)) = (self.lanes.upgrade(), self.this.upgrade())
        {
            lanes.push(this, next);
        }
    }

    fn end(&self) {
        *self.queue.lock() = Queue { has_ended: true, ..Queue::default() };
    }

    /// Takes the next step, and those after it that fit into [`LARGE`] bytes, for one write.
    fn take_turn(self: &Arc<Self>, server: &Server) {
        let mut ends = self.ends.lock().take();
        let mut bytes = 0;
        let mut is_first = true;
        while let Some(open) = ends.take() {
            let fits = |step: &mut Step| is_first || bytes + step.len() <= LARGE;
            let Some(step) = self.queue.lock().steps.pop_front_if(fits) else {
                return self.end_turn(open, bytes);
            };
            bytes += step.len();
            is_first = false;
            ends = self.take_step(step, open, server);
        }
        self.end();
    }

    fn end_turn(&self, mut ends: Ends, bytes: usize) {
        ends.responder.flush();
        *self.ends.lock() = Some(ends);
        let mut queue = self.queue.lock();
        queue.bytes -= bytes;
        self.schedule(&mut queue);
    }

    /// Returns the call's two sides, or `None` if the call is over.
    fn take_step(self: &Arc<Self>, step: Step, mut ends: Ends, server: &Server) -> Option<Ends> {
        match step {
            Step::Begin(body, credentials) => {
                // Credentials come first, so that an unauthenticated client cannot keep the thread
                // busy.
                let mut call = server.open(self.route.method, credentials, self.clone());
                let is_trusted = self.shared.is_trusted.load(Ordering::Relaxed);
                let is_unauthenticated = !is_trusted && server.context.refuses_anonymous();
                let requests = if call.is_refused() {
                    Ok(Vec::new())
                } else if is_unauthenticated && body.len() > MAX_UNAUTHENTICATED_BODY {
                    Err("etcdserver: request is too large".into())
                } else {
                    self.route.requests(&body)
                };

                match requests {
                    Ok(requests) => {
                        requests.into_iter().for_each(|request| call.message(request));
                        call.half_close();
                        ends.call = Some(call);
                        if self.shared.is_trusted.load(Ordering::Relaxed) {
                            ends.responder.set_authenticated();
                        }
                        return Some(ends);
                    }
                    Err(why) => self.fail(ends.responder, Code::InvalidArgument, &why),
                }
            }
            Step::Message(message) => match self.route.response(message) {
                Ok(json) if self.route.streams() => {
                    ends.responder.queue_line(Status::Ok, &json);
                    return Some(ends);
                }
                Ok(json) => ends.responder.respond(Status::Ok, json),
                Err(why) => self.fail(ends.responder, Code::Internal, &why),
            },
            Step::Joined(pieces) => {
                return self.take_step(Step::Message(pieces.concat().into()), ends, server);
            }
            Step::Finish(status) => match status.code {
                Code::Ok if self.route.streams() => ends.responder.end_stream(),
                Code::Ok => self.fail(ends.responder, Code::Internal, "the call had no response"),
                code => self.fail(ends.responder, code, &status.message),
            },
            Step::Drain => {
                ends.call.iter_mut().for_each(OpenCall::drain);
                return Some(ends);
            }
            // The response is incomplete, so the connection can serve no other.
            Step::Cancel => self.output.abort(LEFT),
        }
        None
    }

    fn fail(&self, mut responder: Responder, code: Code, message: &str) {
        let status = errors::http_status(code);
        if self.route.streams() {
            responder.queue_line(status, &errors::in_stream(code, message));
            responder.end_stream();
        } else {
            responder.respond(status, errors::unary(code, message));
        }
    }
}

impl Sink for Relay {
    fn send(&self, message: Bytes) {
        self.push([Step::Message(message)]);
    }

    fn send_joined(&self, message: [Bytes; 2], _: &mut Replies) {
        self.push([Step::Joined(message)]);
    }

    fn finish(&self, status: grpc::Status) {
        self.push([Step::Finish(status)]);
    }

    fn respond(&self, result: Result<Bytes, grpc::Status>) {
        // The message of a unary call ends it.
        self.push([result.map_or_else(Step::Finish, Step::Message)]);
    }

    fn is_closed(&self) -> bool {
        self.queue.lock().has_ended || self.has_lost_client()
    }

    fn queued_bytes(&self) -> usize {
        self.queue.lock().bytes + self.output.queued()
    }

    /// Includes the responses of all calls that wait for a thread, since no connection is charged
    /// for those.
    fn connection_queued_bytes(&self) -> usize {
        let backlog = self.lanes.upgrade().map_or(0, |lanes| lanes.state.lock().backlog);
        self.queued_bytes() + backlog
    }

    fn connection(&self) -> Option<&Connection> {
        Some(&self.shared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_large_by_its_bytes_or_by_its_objects() {
        let is_large = |body: String| Step::Begin(body.into(), Credentials::default()).is_large();
        assert!(!is_large(" ".repeat(LARGE)));
        assert!(is_large(" ".repeat(LARGE + 1)));
        assert!(!is_large("{}".repeat(MANY_OBJECTS)));
        assert!(is_large("{}".repeat(MANY_OBJECTS + 1)));
    }
}
