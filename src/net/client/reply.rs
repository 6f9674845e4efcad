//! Sends answers to clients, and bounds how many requests and bytes of answers each client has
//! under way.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use crate::net::conn::writer::Outlet;
use crate::net::event_loop::signals::LoopSignals;
use crate::net::peer::advertised::Announced;
use crate::raft::Index;
use crate::users::Who;
use crate::wire::client::{Answer, Response};
use crate::wire::members::MemberList;

/// A client, as seen by the threads that answer its requests.
///
/// A client at one of its bounds is *throttled*: the event loop does not read from its connection.
/// The thread whose answer brings the client down to half of each bound wakes the loop, which then
/// reads again. If the loop were woken as soon as the client is below its bound, each answer to a
/// busy client would wake it.
pub(crate) struct Client {
    pub(crate) outlet: Arc<Outlet>,
    /// Who the client is.
    who: Who,
    /// Replaces a provisional `who`.
    confirmed: OnceLock<Who>,
    pub(crate) in_flight: AtomicUsize,
    throttled: AtomicBool,
    max_in_flight: usize,
    max_queued: usize,
    signals: Arc<LoopSignals>,
    /// The index of the newest list of members that the client has, or was sent on this connection.
    told: AtomicU64,
    announced: Arc<Announced>,
}

impl Client {
    /// A client that may have so many requests without an answer.
    pub(crate) fn new(
        outlet: &Arc<Outlet>,
        who: Who,
        max_in_flight: usize,
        max_queued: usize,
        signals: &Arc<LoopSignals>,
        announced: &Arc<Announced>,
    ) -> Self {
        Self {
            outlet: outlet.clone(),
            who,
            confirmed: OnceLock::new(),
            in_flight: AtomicUsize::new(0),
            throttled: AtomicBool::new(false),
            max_in_flight,
            max_queued,
            signals: signals.clone(),
            told: AtomicU64::new(0),
            announced: announced.clone(),
        }
    }

    /// Notes the list of members that the client says it has.
    pub(crate) fn knows(&self, index: Index) {
        if self.told.load(Ordering::Relaxed) < index {
            self.told.fetch_max(index, Ordering::Relaxed);
        }
    }

    /// The announced list of members, if the client has not got it yet: one response has to carry
    /// it. Every response asks, so without news this only compares two numbers. If several threads
    /// ask at once, one of them gets the list.
    fn news(&self) -> Option<Box<MemberList>> {
        let newest = self.announced.newest();
        if newest <= self.told.load(Ordering::Relaxed) {
            return None;
        }
        let list = self.announced.list();
        let is_first = self.told.fetch_max(list.index, Ordering::Relaxed) < list.index;
        is_first.then(|| Box::new((*list).clone()))
    }

    /// The response to the request with this id.
    fn response(&self, id: u64, answer: Answer) -> Response {
        Response {
            id,
            answer,
            members: self.news(),
        }
    }

    /// Decides whether to throttle the client. If so, returns true, and the thread whose answer
    /// brings the client down to half of its bounds wakes the event loop.
    pub(crate) fn must_wait(&self) -> bool {
        let over = self.in_flight.load(Ordering::SeqCst) >= self.max_in_flight
            || self.outlet.queued() >= self.max_queued;
        self.throttled.store(over, Ordering::SeqCst);
        // A thread may have answered after the bounds were read and before `throttled` was set, and
        // so not have woken the loop. Therefore read the bounds once more. All these accesses are
        // sequentially consistent: either the answering thread sees `throttled` set, or this thread
        // sees the effect of the answer.
        over && !(self.is_relieved() && self.throttled.swap(false, Ordering::SeqCst))
    }

    fn is_relieved(&self) -> bool {
        self.in_flight.load(Ordering::SeqCst) <= self.max_in_flight / 2
            && self.outlet.queued() <= self.max_queued / 2
    }

    /// Called after each answer to the client. Wakes the event loop if the client is throttled and
    /// has come down to half of its bounds.
    fn relieve(&self) {
        if self.throttled.load(Ordering::SeqCst)
            && self.is_relieved()
            && self.throttled.swap(false, Ordering::SeqCst)
        {
            self.signals.wake();
        }
    }
}

/// A client that waits for an answer. As long as this value lives, the answer counts as under way.
pub(crate) struct Waiting(Arc<Client>);

impl Waiting {
    pub(crate) fn new(client: &Arc<Client>) -> Self {
        client.in_flight.fetch_add(1, Ordering::SeqCst);
        Self(client.clone())
    }

    pub(crate) fn client(&self) -> &Arc<Client> {
        &self.0
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::SeqCst);
        self.0.relieve();
    }
}

/// Takes the answer to one request, from any thread, and never blocks.
///
/// If a client asked on its connection, the answer is sent there. If the connection has closed, the
/// answer is dropped: the client sees the connection close and treats the request's outcome as
/// unknown. If a `ReplyTo` is dropped without an answer, the client waits until the request's time
/// is up.
pub struct ReplyTo {
    way: Way,
    who: Who,
    asked: Option<Asked>,
}

/// What a client has asked for, and when: by this requests are counted.
#[derive(Clone, Copy, Debug)]
pub struct Asked {
    /// What the client has asked for.
    pub kind: Kind,
    /// When the request came.
    pub at: Instant,
}

/// The kinds of requests that are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A command, which takes an entry in the log.
    Write,
    /// A query.
    Read,
}

/// Takes an answer within this process, on the thread that has it. It must not block.
type Take = Box<dyn FnOnce(Answer, &mut Replies) + Send>;

enum Way {
    /// The answer becomes the response to the request with this id.
    Response(Waiting, u64),
    /// Somebody in this process has asked.
    Function(Take),
}

impl ReplyTo {
    pub(crate) fn new(client: &Arc<Client>, id: u64) -> Self {
        let who = *client.confirmed.get().unwrap_or(&client.who);
        Self::by(Way::Response(Waiting::new(client), id), who)
    }

    /// For a request that this node makes itself: the answer goes to `take`, which is called on any
    /// thread and must not block.
    pub fn function(take: impl FnOnce(Answer, &mut Replies) + Send + 'static) -> Self {
        Self::by(Way::Function(Box::new(take)), Who::Node)
    }

    fn by(way: Way, who: Who) -> Self {
        let asked = None;
        Self { way, who, asked }
    }

    /// The same for a request that a node makes for somebody.
    pub fn made_for(self, who: Who) -> Self {
        Self { who, ..self }
    }

    /// Who asks.
    pub fn who(&self) -> Who {
        self.who
    }

    /// The connection's provisional login is confirmed: later requests come from this user.
    pub(crate) fn confirm_as(&self, who: Who) {
        if let Way::Response(waiting, _) = &self.way {
            waiting.client().confirmed.get_or_init(|| who);
        }
    }

    /// Sends the answer and closes the connection, so that the client logs in again.
    pub(crate) fn send_last(self, answer: Answer) {
        let Way::Response(waiting, _) = &self.way else {
            return self.send(answer);
        };
        let outlet = waiting.client().outlet.clone();
        self.send(answer);
        outlet.cut("its login is no longer valid");
    }

    /// The same for a request that is to be counted.
    pub fn counted(self, kind: Kind, at: Instant) -> Self {
        let asked = Some(Asked { kind, at });
        Self { asked, ..self }
    }

    /// What was asked for, if the request is to be counted.
    pub fn asked(&self) -> Option<Asked> {
        self.asked
    }

    /// The client that has asked on its connection.
    #[cfg(test)]
    pub(crate) fn client(&self) -> &Arc<Client> {
        match &self.way {
            Way::Response(waiting, _) => waiting.client(),
            Way::Function(_) => panic!("nobody has asked on a connection"),
        }
    }

    /// Whether the connection has closed, so that no answer reaches the client.
    pub fn has_left(&self) -> bool {
        match &self.way {
            Way::Response(waiting, _) => !waiting.client().outlet.is_open(),
            Way::Function(_) => false,
        }
    }

    /// Sends the answer to the client at once, on the calling thread.
    pub fn send(self, answer: Answer) {
        match self.way {
            Way::Response(waiting, id) => {
                let client = waiting.client();
                client.outlet.send([&client.response(id, answer)]);
            }
            Way::Function(take) => take(answer, &mut Replies::new()),
        }
    }

    /// Adds the answer to the connection's buffer without sending it. It is sent when `replies` is
    /// flushed, or earlier if the buffer has become long.
    pub fn queue(self, answer: Answer, replies: &mut Replies) {
        match self.way {
            Way::Response(waiting, id) => {
                let client = waiting.client();
                client.outlet.queue(&client.response(id, answer));
                replies.touch(client);
            }
            Way::Function(take) => take(answer, replies),
        }
    }
}

/// The clients with answers that are queued and not sent yet. All queued answers to one client
/// share one write to its socket. Dropping this value sends them.
#[derive(Default)]
pub struct Replies {
    touched: Vec<Arc<Client>>,
}

impl Replies {
    /// Makes an empty collection of clients with queued answers.
    pub fn new() -> Self {
        Self::default()
    }

    /// Notes that the client has queued answers.
    pub(crate) fn touch(&mut self, client: &Arc<Client>) {
        // Answers to one client often follow each other, so comparing with the last client finds
        // most duplicates. Flushing a client twice costs little.
        let last = self.touched.last();
        if last.is_none_or(|last| !Arc::ptr_eq(last, client)) {
            self.touched.push(client.clone());
        }
    }

    /// Whether no client has queued answers.
    pub fn is_empty(&self) -> bool {
        self.touched.is_empty()
    }

    /// Sends all queued answers, with one write to the socket of each client.
    pub fn flush(&mut self) {
        for client in self.touched.drain(..) {
            client.outlet.flush();
            client.relieve();
        }
    }
}

impl Drop for Replies {
    fn drop(&mut self) {
        self.flush();
    }
}
