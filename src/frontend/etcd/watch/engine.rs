//! The streams and watches of a node. Inputs and the time come from outside.
//!
//! A watch is either *current* or *behind*. Current watches are in the index and share one
//! position. A watch that starts in the past, or whose client does not read, is behind: it keeps
//! only its own position, and catches up from the history. No event is buffered here.
//!
//! A watch whose position the history has dropped is *unverified* until a complete copy shows
//! whether its own keys have changed since.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prost::Message;

use super::inbox::Charge;
use super::request::{Format, Request, key_bytes};
use super::source::{Ask, Purpose, Source, Ticket};
use super::{Callback, HasLeader, Header, Id};
use crate::frontend::etcd::call::Sink;
use crate::frontend::etcd::{pb, status};
use crate::frontend::grpc::Status;
use crate::kv::etcd::request::Keys;
use crate::kv::{Events, Revision};
use crate::users::Principal;
use crate::util::watch_index::WatchIndex;

/// Nothing is sent on a stream while its client has more than this many bytes to read.
const MAX_QUEUED: usize = 1 << 20;
/// Likewise for all calls of its connection, which would fail if many streams filled up at once.
const MAX_CONNECTION_QUEUED: usize = 256 << 20;
/// How often such a stream is checked.
const POLL: Duration = Duration::from_millis(4);
/// How often to look for closed streams, a lost leader and a stalled node.
pub(super) const SWEEP: Duration = Duration::from_millis(250);
/// How long a stream that requires a leader outlasts it.
pub(in crate::frontend::etcd) const LEADERLESS: Duration = Duration::from_secs(3);
/// The interval of `progress_notify`.
const PROGRESS: Duration = Duration::from_secs(5);

/// The stream that the waits of [`Input::Wait`] belong to. It has no client.
const WAITS: Id = 0;

pub(super) enum Input {
    Wake,
    Open(Id, Client),
    Request(Id, Request, Charge),
    Close(Id),
    Wait(Id, Keys, Revision, Callback),
    StopWaiting(Id),
    Confirmed(bool),
    /// With its log index.
    Copy(Purpose, u64, Box<Events>),
}

pub(super) struct Client {
    pub principal: Principal,
    requires_leader: bool,
    /// A keep-alive stream has no watches. The engine only ends the stream if the leader is lost.
    is_keep_alive: bool,
    pub sink: Arc<dyn Sink>,
}

#[derive(Default)]
pub(super) struct Stream {
    /// `None` for [`WAITS`].
    pub client: Option<Client>,
    pub requests: VecDeque<(Ticket, Request, Charge)>,
    /// By the ids that the client sees.
    pub watches: BTreeMap<i64, Id>,
    pub next_watch_id: i64,
    pub key_bytes: usize,
    pub behind: BTreeSet<Id>,
    /// The watch that went first in this stream's last turn to catch up.
    pub last_served: Id,
    /// The watches that were created with a future start revision, ordered by that revision. The
    /// stream withholds a requested progress response until the last of them has started.
    pub early: BTreeSet<(Revision, Id)>,
    pub owes_progress: bool,
}

pub(super) struct Watch {
    pub stream: Id,
    pub watch_id: i64,
    pub keys: Keys,
    pub format: Format,
    pub wants_progress: bool,
    pub start: Revision,
    /// No event before this revision is due. A current watch may be further: see [`Engine::next`].
    pub next: Revision,
    pub is_current: bool,
    /// Makes this a wait, which ends with its first event.
    pub then: Option<Callback>,
}

pub(super) struct Engine {
    has_leader: HasLeader,
    pub header: Header,
    pub last_id: Arc<AtomicU64>,
    pub source: Source,
    /// The copy that is being delivered. `None` while nobody needs one.
    pub events: Option<Arc<Events>>,
    /// The highest ticket that `events` serves.
    pub confirmed: Ticket,
    /// The first revision that the current watches have not been given.
    pub next: Revision,
    pub streams: BTreeMap<Id, Stream>,
    pub watches: BTreeMap<Id, Watch>,
    pub current: WatchIndex<Id>,
    pub key_bytes: usize,
    /// The streams with unanswered requests.
    pub asking: BTreeSet<Id>,
    /// The streams with watches that are behind.
    pub lagging: BTreeSet<Id>,
    /// The watches that are behind and wait for a complete copy.
    pub unverified: BTreeSet<Id>,
    /// The stream that went first in the last turn to catch up.
    pub last_served: Id,
    /// Whether this turn has left work for a stream that must drain first.
    pub is_blocked: bool,
    fired: Vec<Callback>,
    leaderless_since: Option<Duration>,
    sweep_at: Duration,
    progress_at: Duration,
}

impl Client {
    pub fn new(principal: Principal, requires_leader: bool, sink: Arc<dyn Sink>) -> Self {
        Self { principal, requires_leader, is_keep_alive: false, sink }
    }

    pub fn of_keep_alive(sink: Arc<dyn Sink>) -> Self {
        Self { is_keep_alive: true, ..Self::new(Principal::Anonymous, true, sink) }
    }
}

impl Stream {
    pub fn is_full(&self) -> bool {
        self.client.as_ref().is_some_and(|Client { sink, .. }| {
            sink.queued_bytes() > MAX_QUEUED
                || sink.connection_queued_bytes() > MAX_CONNECTION_QUEUED
        })
    }

    /// Sends a response without events.
    pub fn send(&self, header: pb::ResponseHeader, mut response: pb::WatchResponse) {
        if let Some(client) = &self.client {
            response.header = Some(header);
            client.sink.send(response.encode_to_vec().into());
        }
    }
}

impl Engine {
    pub fn new(has_leader: HasLeader, header: Header, last_id: Arc<AtomicU64>) -> Self {
        Self {
            has_leader,
            header,
            last_id,
            source: Source::default(),
            events: None,
            confirmed: 0,
            next: 1,
            streams: BTreeMap::from([(WAITS, Stream::default())]),
            watches: BTreeMap::new(),
            current: WatchIndex::default(),
            key_bytes: 0,
            asking: BTreeSet::new(),
            lagging: BTreeSet::new(),
            unverified: BTreeSet::new(),
            last_served: 0,
            is_blocked: false,
            fired: Vec::new(),
            leaderless_since: None,
            sweep_at: Duration::ZERO,
            progress_at: Duration::ZERO,
        }
    }

    pub fn take(&mut self, input: Input, now: Duration) {
        match input {
            Input::Wake => {}
            Input::Open(id, client) => {
                if !self.has_clients() {
                    self.leaderless_since = None;
                    self.progress_at = now + PROGRESS;
                }
                self.streams.entry(id).or_default().client = Some(client);
            }
            Input::Request(id, request, charge) => {
                if let Some(stream) = self.streams.get_mut(&id) {
                    let ticket = match request {
                        Request::Create(_) | Request::Progress => self.source.ticket(),
                        Request::Cancel(_) => 0,
                    };
                    stream.requests.push_back((ticket, request, charge));
                    self.asking.insert(id);
                }
            }
            Input::Close(id) => self.close(id, None),
            Input::Wait(id, keys, after, then) => {
                let start = after.saturating_add(1);
                let wait = Watch {
                    stream: WAITS,
                    watch_id: id as i64,
                    keys,
                    format: Format::default(),
                    wants_progress: false,
                    start,
                    next: start,
                    is_current: false,
                    then: Some(then),
                };
                self.add(id, wait);
            }
            Input::StopWaiting(id) => drop(self.remove(id)),
            Input::Confirmed(is_current) => self.source.confirmed(is_current, now),
            Input::Copy(purpose, applied, events) => {
                if matches!(purpose, Purpose::Complete) {
                    self.verify(&events);
                }
                self.source.receive(purpose, applied, events);
            }
        }
    }

    /// Does a bounded amount of work. Returns when the next turn is due without further input.
    pub fn turn(&mut self, now: Duration) -> Option<Duration> {
        self.is_blocked = false;
        if now >= self.sweep_at {
            self.sweep(now);
        }

        // In this order, a busy watch cannot use up a stream's room before the others get any.
        let is_busy = self.serve() | self.catch_up() | self.deliver();

        if self.asking.is_empty() {
            self.source.forget_tickets();
        }
        if self.is_idle() {
            self.events = None;
        }

        let due = [
            (is_busy || self.source.has_newer()).then_some(now),
            self.is_blocked.then_some(now + POLL),
            self.has_clients().then_some(self.sweep_at),
            self.source.due(now),
        ];
        due.into_iter().flatten().min()
    }

    /// The next question to the node.
    pub fn ask(&mut self, now: Duration) -> Option<Ask> {
        let need = match &self.events {
            None if self.is_idle() => None,
            None => Some(Purpose::First),
            Some(events) => (self.next > events.revision()).then_some(Purpose::Next),
        };
        let complete = (!self.unverified.is_empty()).then_some(Purpose::Complete);
        self.source.ask(need, now).or_else(|| self.source.ask(complete, now))
    }

    /// The callbacks of the waits that have ended.
    pub fn take_fired(&mut self) -> Vec<Callback> {
        mem::take(&mut self.fired)
    }

    /// Ends all streams and waits.
    pub fn stop(&mut self) {
        for id in Vec::from_iter(self.streams.keys().copied()) {
            self.close(id, Some(status::STOPPED));
        }
    }

    /// Ends the streams, so that their clients resume at another node. Also ends the waits of locks
    /// and elections, whose calls then ask the leader.
    pub fn give_up_on_node(&mut self, why: &Status) {
        // Renewals are forwarded, so they do not need this node's state.
        let is_watch =
            |stream: &Stream| stream.client.as_ref().is_some_and(|client| !client.is_keep_alive);
        let ended = self.streams.iter().filter(|(_, stream)| is_watch(stream));
        for id in Vec::from_iter(ended.map(|(id, _)| *id)) {
            self.close(id, Some(why.clone()));
        }

        for id in Vec::from_iter(self.watches.keys().copied()) {
            self.fire(id);
        }
    }

    pub fn is_idle(&self) -> bool {
        self.watches.is_empty() && self.asking.is_empty()
    }

    fn has_clients(&self) -> bool {
        self.streams.len() > 1
    }

    fn sweep(&mut self, now: Duration) {
        self.sweep_at = now + SWEEP;
        if !self.has_clients() {
            return;
        }

        let since = self.leaderless_since.unwrap_or(now);
        self.leaderless_since = (!(self.has_leader)()).then_some(since);
        let is_cut_off = self.leaderless_since.is_some() && now >= since + LEADERLESS;

        let mut ended = Vec::new();
        for (id, stream) in &self.streams {
            let Some(client) = &stream.client else {
                continue;
            };
            if client.sink.is_closed() {
                ended.push((*id, None));
            } else if client.requires_leader && is_cut_off {
                ended.push((*id, Some(status::NO_LEADER)));
            }
        }
        for (id, status) in ended {
            self.close(id, status);
        }

        if now >= self.progress_at {
            self.progress_at = now + PROGRESS;
            self.notify_progress();
        }
    }

    fn close(&mut self, id: Id, status: Option<Status>) {
        let Some(stream) = self.streams.remove(&id) else {
            return;
        };
        self.asking.remove(&id);
        self.lagging.remove(&id);
        for id in stream.watches.into_values() {
            self.fire(id);
        }
        if let Some((client, status)) = stream.client.zip(status) {
            client.sink.finish(status);
        }
    }

    /// Adds a watch that is not marked as current.
    pub fn add(&mut self, id: Id, watch: Watch) {
        let Some(stream) = self.streams.get_mut(&watch.stream) else {
            return;
        };
        stream.watches.insert(watch.watch_id, id);
        stream.key_bytes += key_bytes(&watch.keys);
        self.key_bytes += key_bytes(&watch.keys);
        if watch.start > self.next {
            stream.early.insert((watch.start, id));
        }

        let next = watch.next;
        self.watches.insert(id, watch);
        self.move_to(id, next);
    }

    /// Sets a watch's position, which decides whether it is current.
    pub fn move_to(&mut self, id: Id, next: Revision) {
        let Some(watch) = self.watches.get_mut(&id) else {
            return;
        };
        let Some(stream) = self.streams.get_mut(&watch.stream) else {
            return;
        };

        watch.next = watch.next.max(next);
        let is_current =
            self.events.is_some() && watch.next >= self.next && !self.unverified.contains(&id);
        let was_current = mem::replace(&mut watch.is_current, is_current);

        if is_current {
            self.current.insert(watch.keys.names(), id);
            if stream.behind.remove(&id) && stream.behind.is_empty() {
                self.lagging.remove(&watch.stream);
            }
        } else {
            if was_current {
                self.current.remove(watch.keys.names(), &id);
            }
            stream.behind.insert(id);
            self.lagging.insert(watch.stream);
        }
    }

    fn remove(&mut self, id: Id) -> Option<Watch> {
        let watch = self.watches.remove(&id)?;
        self.unverified.remove(&id);
        self.key_bytes -= key_bytes(&watch.keys);
        if watch.is_current {
            self.current.remove(watch.keys.names(), &id);
        }

        if let Some(stream) = self.streams.get_mut(&watch.stream) {
            stream.watches.remove(&watch.watch_id);
            stream.key_bytes -= key_bytes(&watch.keys);
            stream.early.remove(&(watch.start, id));
            if stream.behind.remove(&id) && stream.behind.is_empty() {
                self.lagging.remove(&watch.stream);
            }
        }
        Some(watch)
    }

    /// Removes a watch without a response. A wait gets its callback.
    pub fn fire(&mut self, id: Id) {
        let then = self.remove(id).and_then(|watch| watch.then);
        self.fired.extend(then);
    }

    /// Ends a watch with a response. `compact_revision` and `reason` may be zero and empty.
    pub fn cancel(&mut self, id: Id, compact_revision: Revision, reason: &str) {
        if let Some(watch) = self.watches.get(&id) {
            let response = pb::WatchResponse {
                watch_id: watch.watch_id,
                canceled: true,
                compact_revision: compact_revision as i64,
                cancel_reason: reason.into(),
                ..Default::default()
            };
            self.streams[&watch.stream].send(self.header_for(watch), response);
            self.fire(id);
        }
    }

    /// A header whose revision passes no undelivered event of the watch, since clients resume
    /// after it. It is never 0, which they would take for "from now on".
    pub fn header_for(&self, watch: &Watch) -> pb::ResponseHeader {
        let next = if watch.is_current { self.next } else { watch.next.min(self.next) };
        (self.header)((next - 1).max(1))
    }
}
