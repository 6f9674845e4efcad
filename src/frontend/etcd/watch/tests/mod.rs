//! Drives the engine with a real store, and plays the node and the clients.

mod events;
mod flow;
mod hub;
mod progress;
mod requests;
mod resuming;
mod waits;

use std::mem;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::source::Purpose;
use super::*;
use crate::frontend::grpc::Status;
use crate::kv::etcd::{request as store, response};
use crate::kv::{Command, Kv, Life, Limits, Op, Reply, SessionSeq, Step, Transaction};
use crate::machine::{At, StateMachine};

/// A client, which reads at once unless it is stalled.
#[derive(Default)]
struct Peer {
    id: Id,
    unread: Mutex<Vec<Bytes>>,
    /// The second piece of the last message that came in two.
    tail: Mutex<Bytes>,
    status: Mutex<Option<Status>>,
    is_stalled: AtomicBool,
    /// Whether only [`Peer::read`] makes room.
    is_slow: AtomicBool,
    /// The unread bytes of the other calls on its connection.
    elsewhere: AtomicUsize,
}

impl Sink for Peer {
    fn send(&self, message: Bytes) {
        self.unread.lock().push(message);
    }

    fn send_joined(&self, message: [Bytes; 2], _: &mut crate::net::Replies) {
        self.send(message.concat().into());
        let [_, tail] = message;
        *self.tail.lock() = tail;
    }

    fn finish(&self, status: Status) {
        self.status.lock().get_or_insert(status);
    }

    fn respond(&self, _: Result<Bytes, Status>) {
        panic!("a watch is a stream");
    }

    fn is_closed(&self) -> bool {
        self.status.lock().is_some()
    }

    fn queued_bytes(&self) -> usize {
        if self.is_stalled.load(Ordering::SeqCst) {
            usize::MAX
        } else if self.is_slow.load(Ordering::SeqCst) {
            self.unread.lock().iter().map(Bytes::len).sum()
        } else {
            0
        }
    }

    fn connection_queued_bytes(&self) -> usize {
        self.elsewhere.load(Ordering::SeqCst)
    }
}

impl Peer {
    fn read(&self) -> Vec<pb::WatchResponse> {
        let unread = mem::take(&mut *self.unread.lock()).into_iter();
        Vec::from_iter(unread.map(|it| pb::WatchResponse::decode(it).unwrap()))
    }

    fn only(&self) -> pb::WatchResponse {
        let mut responses = self.read();
        assert_eq!(responses.len(), 1, "{responses:?}");
        responses.remove(0)
    }

    /// The revisions of the unread events.
    fn revisions(&self) -> Vec<Revision> {
        let events = self.read().into_iter().flat_map(|it| it.events);
        Vec::from_iter(events.map(|it| it.kv.unwrap().mod_revision as u64))
    }

    fn stall(&self, is_stalled: bool) {
        self.is_stalled.store(is_stalled, Ordering::SeqCst);
    }
}

struct Node {
    kv: Kv,
    index: u64,
    session: u64,
    engine: Engine,
    now: Duration,
    has_leader: Arc<AtomicBool>,
    /// Whether confirmations get no answer.
    is_lagging: bool,
    asked: Vec<Ask>,
    confirmations: usize,
}

impl Node {
    fn new() -> Self {
        Self::with(Limits::default().history_bytes, 6)
    }

    fn with(history_bytes: usize, cluster_version: u32) -> Self {
        let has_leader = Arc::new(AtomicBool::new(true));
        let is_led = has_leader.clone();
        let is_led = Arc::new(move || is_led.load(Ordering::SeqCst));
        let limits = Limits { history_bytes, ..Limits::default() };
        let mut node = Self {
            kv: Kv::new(limits),
            index: 0,
            session: 0,
            engine: Engine::new(is_led, Arc::new(header), Arc::default()),
            now: Duration::ZERO,
            has_leader,
            is_lagging: false,
            asked: Vec::new(),
            confirmations: 0,
        };
        node.apply(&Command::Raise { cluster_version }.to_bytes());
        node.open_session();
        node
    }

    fn open_session(&mut self) {
        let Reply::Opened(session) = self.apply(&Command::OpenSession.to_bytes()) else {
            panic!("a session must open");
        };
        self.session = session;
    }

    /// Applies a command as the node itself, whatever users there are.
    fn apply(&mut self, command: &Bytes) -> Reply {
        self.index += 1;
        let (index, time_ms) = (self.index, 0);
        let command = Principal::Node.with_header(command);
        self.kv.apply(At { index, time_ms }, &command)
    }

    fn revision(&self) -> Revision {
        self.kv.events().revision()
    }

    fn native(&mut self, op: Op) -> Revision {
        let command = Command::Execute {
            session: self.session,
            seq: self.index,
            lowest_unanswered: self.index,
            op,
        };
        let reply = self.apply(&command.to_bytes());
        let is_done = matches!(reply, Reply::Done | Reply::Transacted(_));
        assert!(is_done, "{reply:?}");
        self.revision()
    }

    fn transact(&mut self, then: Vec<Step>) -> Revision {
        self.native(Op::Transact(Transaction { then, ..Transaction::default() }))
    }

    fn put(&mut self, key: &str, value: impl Into<Bytes>) -> Revision {
        self.transact(vec![put(key, value)])
    }

    fn compact(&mut self, revision: Revision) {
        self.etcd(&store::Request::Compact(revision));
    }

    fn etcd(&mut self, request: &store::Request) -> Revision {
        let numbers =
            SessionSeq { session: self.session, seq: self.index, lowest_unanswered: self.index };
        let reply = self.apply(&store::command(numbers, &request.encode()));
        response::decode(&reply).unwrap().unwrap().revision
    }

    fn open_as(&mut self, principal: Principal, requires_leader: bool) -> Arc<Peer> {
        let id = next_id(&self.engine.last_id);
        let peer = Arc::new(Peer { id, ..Peer::default() });
        let client = engine::Client::new(principal, requires_leader, peer.clone());
        self.engine.take(Input::Open(id, client), self.now);
        peer
    }

    fn open(&mut self) -> Arc<Peer> {
        self.open_as(Principal::Anonymous, false)
    }

    fn queue(&mut self, peer: &Peer, request: pb::WatchUnion) {
        let request = Request::new(wrapped(request)).unwrap();
        let charge = Charge::none();
        self.engine.take(Input::Request(peer.id, request, charge), self.now);
    }

    fn create(&mut self, peer: &Peer, request: pb::WatchCreateRequest) {
        self.queue(peer, pb::WatchUnion::Create(request));
        self.settle();
    }

    fn ask_progress(&mut self, peer: &Peer) {
        self.queue(peer, pb::WatchUnion::Progress(pb::WatchProgressRequest {}));
        self.settle();
    }

    /// A new stream with one watch, whose creation is read.
    fn watch(&mut self, request: pb::WatchCreateRequest) -> Arc<Peer> {
        let peer = self.open();
        self.create(&peer, request);
        let created = pb::WatchResponse::decode(peer.unread.lock().remove(0)).unwrap();
        assert!(created.created && !created.canceled, "{created:?}");
        peer
    }

    /// Runs the engine until it waits for time, a command or a client.
    fn settle(&mut self) {
        for _ in 0..100_000 {
            let mut is_busy = self.engine.turn(self.now) == Some(self.now);
            self.engine.take_fired().into_iter().for_each(|then| then());
            while let Some(ask) = self.engine.ask(self.now) {
                self.asked.push(ask);
            }
            for ask in mem::take(&mut self.asked) {
                let input = match ask {
                    Ask::Confirm if !self.is_lagging => {
                        self.confirmations += 1;
                        Input::Confirmed(self.has_leader.load(Ordering::SeqCst))
                    }
                    Ask::Copy(index, purpose) if index <= self.index => self.copy(purpose),
                    waiting => {
                        self.asked.push(waiting);
                        continue;
                    }
                };
                self.engine.take(input, self.now);
                is_busy = true;
            }
            if !is_busy {
                return;
            }
        }
        panic!("the engine does not come to rest");
    }

    fn copy(&self, purpose: Purpose) -> Input {
        let events = match purpose {
            Purpose::Complete => self.kv.complete_events(),
            _ => self.kv.events(),
        };
        Input::Copy(purpose, self.index, Box::new(events))
    }

    fn pass_seconds(&mut self, seconds: u64) {
        self.pass(Duration::from_secs(seconds));
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        self.settle();
    }
}

fn header(revision: Revision) -> pb::ResponseHeader {
    pb::ResponseHeader { revision: revision as i64, ..Default::default() }
}

fn revision_of(response: &pb::WatchResponse) -> Revision {
    response.header.as_ref().unwrap().revision as u64
}

fn wrapped(request: pb::WatchUnion) -> pb::WatchRequest {
    let request_union = Some(request);
    pb::WatchRequest { request_union }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: impl Into<Bytes>) -> Step {
    Step::Put { key: bytes(key), value: value.into(), life: Life::UntilDeleted }
}

fn delete(key: &str) -> Step {
    Step::Delete { key: bytes(key) }
}

fn range(key: &str, end: &str, start: Revision) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: bytes(key),
        range_end: bytes(end),
        start_revision: start as i64,
        ..Default::default()
    }
}

fn key(key: &str, start: Revision) -> pb::WatchCreateRequest {
    range(key, "", start)
}
