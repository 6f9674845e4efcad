//! Sends responses to clients and applies per-client backpressure.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crossbeam::atomic::AtomicCell;

use crate::net::conn::admission::Permit;
use crate::net::conn::protocol::Turn;
use crate::net::conn::shared_output::SharedBytes;
use crate::net::conn::signals::ConnectionSignals;
use crate::net::conn::writer::Writer;
use crate::net::event_loop::signals::FIRST_LOOP;
use crate::net::event_loop::user_slots::{Sharing, UserRefusal};
use crate::net::peer::advertised::Advertised;
use crate::raft::Index;
use crate::users::ConnectionIdentity;
use crate::util::fair_queue::User;
use crate::wire::client::{Answer, Response};
use crate::wire::members::MemberList;
use crate::wire::split_response;

/// A plug-in's client with this many bytes of unread output may be blocked in sending a pipeline.
const MANY_UNREAD: usize = 4 << 20;

/// A client's state, shared with the threads that respond to it.
///
/// At either limit the client is *throttled*: the loop stops reading from it. It resumes at half of
/// both limits, so that a busy client does not cost a wake-up per response.
pub(crate) struct Client {
    pub(crate) writer: Arc<Writer>,
    address: SocketAddr,
    /// Who the client is.
    pub(super) who: ConnectionIdentity,
    /// Replaces a provisional `who`.
    confirmed: OnceLock<ConnectionIdentity>,
    pub(crate) in_flight: AtomicUsize,
    /// How many of those requests are watches, for which a planned stop does not wait.
    watches: AtomicUsize,
    /// Whether the connection starts no further request, and closes after its replies.
    pub(super) is_ending: AtomicBool,
    throttled: AtomicBool,
    /// Whether the connection needs a turn once it has [`MANY_UNREAD`] bytes of output.
    watches_output: AtomicBool,
    max_in_flight: usize,
    max_queued: usize,
    pub(crate) signals: Arc<ConnectionSignals>,
    /// The index of the newest list of members that the client has, or was sent on this connection.
    known_list_index: AtomicU64,
    announced: Arc<Advertised>,
    /// Set by any thread, so that the next turn drops the permit of the request in flight.
    pub(super) is_permit_released: AtomicBool,
    /// Set by a plug-in whose connections may be idle before their login.
    pub(super) is_idle: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    /// The connection's key in the table of users' connections, or 0. The table's lock guards it.
    pub(crate) slot_number: AtomicU64,
    /// The user of its latest login or authenticated request, or 0.
    latest_user: AtomicU64,
    /// How long a refusal at a user's limit waits for other loops to notice closed connections. The
    /// first refusal takes the value, because each refused gRPC call would otherwise block a loop.
    departures: AtomicCell<Option<Duration>>,
}

impl Client {
    pub(crate) fn new(turn: &Turn<'_>, who: ConnectionIdentity, max_in_flight: usize) -> Self {
        Self {
            writer: turn.writer.clone(),
            address: turn.address,
            who,
            confirmed: OnceLock::new(),
            in_flight: AtomicUsize::new(0),
            watches: AtomicUsize::new(0),
            is_ending: AtomicBool::new(false),
            throttled: AtomicBool::new(false),
            watches_output: AtomicBool::new(false),
            max_in_flight,
            max_queued: turn.local.limits.client_queue_bytes,
            signals: turn.signals.clone(),
            known_list_index: AtomicU64::new(0),
            announced: turn.local.announced.clone(),
            is_permit_released: AtomicBool::new(false),
            is_idle: OnceLock::new(),
            slot_number: AtomicU64::new(0),
            latest_user: AtomicU64::new(0),
            departures: AtomicCell::new(Some(turn.local.limits.departures)),
        }
    }

    /// Counts the connection for the user `who`, instead of its previous one.
    pub(crate) fn admit(
        self: &Arc<Self>,
        who: ConnectionIdentity,
        sharing: Sharing,
    ) -> Result<(), UserRefusal> {
        let user = match who {
            ConnectionIdentity::User(id) if !who.is_provisional() => Some(id),
            _ => None,
        };
        let slots = self.signals.loops.user_slots.get();
        let admit = || slots.map_or(Ok(()), |slots| slots.admit(self, user, sharing));
        match admit() {
            Err(UserRefusal::TooMany { .. }) if let Some(wait) = self.departures.take() => {
                self.signals.loops.await_departures(self.signals.owner(), wait);
                admit()?;
            }
            admitted => admitted?,
        }
        self.latest_user.store(user.unwrap_or(0), Ordering::Relaxed);
        Ok(())
    }

    /// The likely sender of the next request.
    pub(super) fn latest_user(&self) -> User {
        Some(self.latest_user.load(Ordering::Relaxed)).filter(|id| *id != 0)
    }

    /// Frees the slots of its users.
    pub(super) fn leave(&self) {
        self.signals.loops.user_slots.get().inspect(|slots| slots.release(self));
    }

    /// Notes the list of members that the client says it has.
    pub(crate) fn knows(&self, index: Index) {
        if self.known_list_index.load(Ordering::Relaxed) < index {
            self.known_list_index.fetch_max(index, Ordering::Relaxed);
        }
    }

    /// The member list, if the client's is outdated. Exactly one concurrent caller gets it.
    fn newer_members(&self) -> Option<Box<MemberList>> {
        let newest = self.announced.newest();
        if newest <= self.known_list_index.load(Ordering::Relaxed) {
            return None;
        }

        let list = self.announced.list();
        if list.members.is_empty() {
            return None;
        }

        let is_first = self.known_list_index.fetch_max(list.index, Ordering::Relaxed) < list.index;
        is_first.then(|| Box::new((*list).clone()))
    }

    /// The response to the request with this id.
    fn response(&self, id: u64, answer: Answer) -> Response {
        Response { id, answer, members: self.newer_members() }
    }

    /// Decides whether to throttle the client. If so, returns true, and the thread whose answer
    /// brings the client down to half of its bounds requests a turn.
    pub(crate) fn throttle(&self) -> bool {
        let over = self.in_flight.load(Ordering::SeqCst) >= self.max_in_flight
            || self.writer.queued() >= self.max_queued;
        self.throttled.store(over, Ordering::SeqCst);
        // A response may have raced with setting `throttled`, so check again. With `SeqCst`, either
        // the responder sees the flag or this thread sees the response.
        over && !(self.is_relieved() && self.throttled.swap(false, Ordering::SeqCst))
    }

    /// Whether a request other than a watch is in flight.
    pub(super) fn is_busy(&self) -> bool {
        // An ending watch decrements `watches` before `in_flight`. Loading `in_flight` first can
        // therefore report a request too many, but never miss one.
        self.in_flight.load(Ordering::SeqCst) > self.watches.load(Ordering::SeqCst)
    }

    pub(super) fn is_throttled(&self) -> bool {
        self.throttled.load(Ordering::SeqCst)
    }

    /// Whether the client has [`MANY_UNREAD`] bytes of output. If not, it gets a turn when it has.
    pub(super) fn has_many_unread(&self) -> bool {
        // Set first, so that either this thread sees the output or its writer sees the flag.
        self.watches_output.store(true, Ordering::SeqCst);
        let has_many = self.writer.queued() >= MANY_UNREAD;
        if has_many {
            self.watches_output.store(false, Ordering::SeqCst);
        }
        has_many
    }

    /// Requests a turn for the connection if its output is watched and has reached
    /// [`MANY_UNREAD`]. Call after adding to a plug-in's output.
    pub(super) fn output_grew(&self) {
        if self.writer.queued() >= MANY_UNREAD && self.watches_output.swap(false, Ordering::SeqCst)
        {
            self.signals.request_turn();
        }
    }

    /// Sends the queued output, as far as the socket takes it.
    pub(crate) fn flush(&self) {
        self.writer.flush();
        self.relieve();
    }

    fn is_relieved(&self) -> bool {
        self.in_flight.load(Ordering::SeqCst) <= self.max_in_flight / 2
            && self.writer.queued() <= self.max_queued / 2
    }

    /// Requests a turn if a throttled client is down to half of its limits.
    fn relieve(&self) {
        if self.throttled.load(Ordering::SeqCst)
            && self.is_relieved()
            && self.throttled.swap(false, Ordering::SeqCst)
        {
            self.signals.request_turn();
        }
    }
}

/// Counts one request as in flight until dropped.
pub(crate) struct Waiting {
    client: Arc<Client>,
    is_watch: bool,
}

impl Waiting {
    pub(crate) fn new(client: &Arc<Client>, is_watch: bool) -> Self {
        client.in_flight.fetch_add(1, Ordering::SeqCst);
        if is_watch {
            client.watches.fetch_add(1, Ordering::SeqCst);
        }
        Self { client: client.clone(), is_watch }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if self.is_watch {
            self.client.watches.fetch_sub(1, Ordering::SeqCst);
        }
        self.client.in_flight.fetch_sub(1, Ordering::SeqCst);
        self.client.relieve();
    }
}

/// Delivers the response to one request, from any thread, without blocking.
///
/// If the connection has closed, the response is dropped and the client treats the outcome as
/// unknown. If a `ReplyTo` is dropped unused, the client times out.
pub struct ReplyTo {
    destination: Destination,
    who: ConnectionIdentity,
    asked: Option<RequestInfo>,
    /// The permit of a large request, held until the response is sent or queued.
    permit: Option<Permit>,
}

/// A request's kind and arrival time, for metrics.
#[derive(Clone, Copy, Debug)]
pub struct RequestInfo {
    /// Read or write.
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

/// Receives an in-process response. Must not block.
type Take = Box<dyn FnOnce(Answer, &mut Replies) + Send>;

enum Destination {
    /// A connection, and the request's id on it.
    Response(Waiting, u64),
    /// A caller in this process.
    Function(Take),
}

impl ReplyTo {
    pub(crate) fn new(client: &Arc<Client>, id: u64, is_watch: bool) -> Self {
        let who = *client.confirmed.get().unwrap_or(&client.who);
        Self::by(Destination::Response(Waiting::new(client, is_watch), id), who)
    }

    /// For a request that this node makes itself: the response goes to `take`, which is called on
    /// any thread and must not block.
    pub fn function(take: impl FnOnce(Answer, &mut Replies) + Send + 'static) -> Self {
        Self::by(Destination::Function(Box::new(take)), ConnectionIdentity::Node)
    }

    fn by(destination: Destination, who: ConnectionIdentity) -> Self {
        Self { destination, who, asked: None, permit: None }
    }

    /// The client that has asked; `None` for a request of this node.
    fn requester(&self) -> Option<&Arc<Client>> {
        match &self.destination {
            Destination::Response(waiting, _) => Some(&waiting.client),
            Destination::Function(_) => None,
        }
    }

    pub(crate) fn holding(self, permit: Option<Permit>) -> Self {
        Self { permit, ..self }
    }

    /// Takes the permit of a request that a member has forwarded.
    pub(crate) fn take_members_permit(&mut self) -> Option<Permit> {
        let is_members =
            self.requester().is_some_and(|client| client.who == ConnectionIdentity::Node);
        self.permit.take_if(|_| is_members)
    }

    /// Attributes the request to `who`.
    pub fn made_for(self, who: ConnectionIdentity) -> Self {
        Self { who, ..self }
    }

    /// The requester's identity.
    pub fn who(&self) -> ConnectionIdentity {
        self.who
    }

    /// The requester's address; `None` for a request of this node.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.requester().map(|client| client.address)
    }

    /// The connection's provisional login is confirmed: later requests come from this user.
    pub(crate) fn confirm_as(&self, who: ConnectionIdentity) -> Result<(), UserRefusal> {
        if let Some(client) = self.requester() {
            client.admit(who, Sharing::Exclusive)?;
            client.confirmed.get_or_init(|| who);
        }
        Ok(())
    }

    /// Sends the response and closes the connection, so that the client logs in again.
    pub(crate) fn send_last(self, answer: Answer) {
        let writer = self.requester().map(|client| client.writer.clone());
        self.send(answer);
        if let Some(writer) = writer {
            writer.cut("its login is no longer valid");
        }
    }

    /// Tags the request for metrics.
    pub fn counted(self, kind: Kind, at: Instant) -> Self {
        Self { asked: Some(RequestInfo { kind, at }), ..self }
    }

    /// The metrics tag, if any.
    pub fn asked(&self) -> Option<RequestInfo> {
        self.asked
    }

    /// The client that has asked on its connection.
    #[cfg(test)]
    pub(crate) fn client(&self) -> &Arc<Client> {
        self.requester().expect("nobody has asked on a connection")
    }

    /// How many requests of the connection are unanswered; 0 without a connection.
    pub(crate) fn in_flight(&self) -> usize {
        self.requester().map_or(0, |client| client.in_flight.load(Ordering::Relaxed))
    }

    /// Whether the connection has closed, so that no answer reaches the client.
    pub fn has_left(&self) -> bool {
        self.requester().is_some_and(|client| !client.writer.is_open())
    }

    /// Sends the response to the client at once, on the calling thread.
    pub fn send(self, answer: Answer) {
        match self.destination {
            Destination::Response(waiting, id) => {
                let client = &waiting.client;
                client.writer.send([&client.response(id, answer)]);
            }
            Destination::Function(take) => take(answer, &mut Replies::new()),
        }
    }

    /// Adds the response to the connection's buffer without sending it. It is sent when `replies`
    /// is flushed, or earlier if the buffer has become long.
    pub fn queue(self, answer: Answer, replies: &mut Replies) {
        match self.destination {
            Destination::Response(waiting, id) => {
                let client = &waiting.client;
                client.writer.queue(&client.response(id, answer));
                replies.touch(client);
            }
            Destination::Function(take) => take(answer, replies),
        }
    }

    /// As [`queue`](Self::queue), for the reply `start` + `rest` to a watch, without copying
    /// `start`.
    pub(crate) fn queue_shared(self, start: &Arc<SharedBytes>, rest: &[u8], replies: &mut Replies) {
        let Destination::Response(waiting, id) = &self.destination else {
            let reply = [&start.bytes[..], rest].concat();
            return self.queue(Answer::Reply(reply.into()), replies);
        };
        let client = &waiting.client;
        let (head, tail) =
            split_response::around(*id, &start.bytes, rest, client.newer_members().as_deref());
        client.writer.queue_shared(&head, start, &tail);
        replies.touch(client);
    }
}

/// The clients with answers that are queued and not sent yet. All queued responses to one client
/// share one write to its socket. Dropping this value sends them.
#[derive(Default)]
pub struct Replies {
    touched: Vec<Arc<Client>>,
    is_parallel: bool,
}

impl Replies {
    /// An empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a batch whose flush hands the socket writes to the clients' event loops. The apply
    /// loop and the forwarder use such a batch, because encrypting and writing all replies on their
    /// thread would limit the node. A later batch can overtake this one on other connections, so
    /// callers that need an order across connections must use [`new`](Self::new).
    pub(crate) fn parallel() -> Self {
        Self { touched: Vec::new(), is_parallel: true }
    }

    /// Notes that the client has queued responses.
    pub(crate) fn touch(&mut self, client: &Arc<Client>) {
        // Answers to one client often follow each other, so comparing with the last client finds
        // most duplicates. Flushing a client twice costs little.
        let last = self.touched.last();
        if last.is_none_or(|last| !Arc::ptr_eq(last, client)) {
            self.touched.push(client.clone());
        }
    }

    /// Whether no client has queued responses.
    pub fn is_empty(&self) -> bool {
        self.touched.is_empty()
    }

    /// Sends all queued responses, with one write to the socket of each client.
    pub fn flush(&mut self) {
        // This thread writes a single client's replies itself, because waking a loop costs about as
        // much as the write. It also writes for the first loop, which is the busiest.
        if self.is_parallel && self.touched.len() > 1 {
            let is_elsewhere = |client: &mut Arc<Client>| client.signals.owner() != FIRST_LOOP;
            for client in self.touched.extract_if(.., is_elsewhere) {
                client.signals.mailbox().post(|mail| mail.writes.push(client.clone()));
            }
        }
        self.touched.drain(..).for_each(|client| client.flush());
    }
}

impl Drop for Replies {
    fn drop(&mut self) {
        self.flush();
    }
}
