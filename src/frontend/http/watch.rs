//! Streams changes to HTTP clients as JSON Lines. The streams long-poll this node's `watch`
//! thread. Those of one user and key range share a poll, so a large value is read and
//! encoded once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};

use super::exchange::Exchange;
use super::request::Method;
use super::response::{Response, Status};
use super::worker::{Job, Worker};
use crate::frontend::Frontend;
use crate::kv::{Change, Changed, Changes, Position, Reply, Revision, Watch};
use crate::net::{Deduplicator, LongCall, Replies, ReplyTo, UserRefusal};
use crate::users::Principal;
use crate::wire::client::{Answer, Ask, Request};
use crate::wire::codec;
use crate::wire::json::text;

/// Each poll ends with a progress line. Only a failed write shows that a client has disconnected.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the node may be without a leader before streams end. Longer than an election.
const MAX_LEADERLESS: Duration = Duration::from_secs(4);

/// How long polls may fail although the node has a leader, as during one long entry.
const MAX_SILENCE: Duration = Duration::from_secs(60);

/// The delay after a failed poll, and while a client has [`PAGE`] bytes unread.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The bytes of changes in one poll.
const PAGE: u32 = 64 << 10;

/// The streams on an admin port: half of its connections, so that probes find room.
const MAX_ON_ADMIN_PORT: usize = 32;

pub struct Streams {
    frontend: Arc<Frontend>,
    is_on_admin_port: bool,
    open: BTreeMap<usize, Stream>,
    /// Each waiting call of the etcd gateway holds a clone.
    pub etcd_places: Arc<()>,
    /// The streams without a poll in flight, and when they get one.
    idle: Vec<(Duration, usize)>,
    /// The polls in flight by their tags, each with the streams that wait for it.
    polls: BTreeMap<usize, (PollKey, Vec<usize>)>,
    tags: BTreeMap<PollKey, usize>,
    /// Of streams and polls.
    last_id: usize,
    sent: Deduplicator,
    /// When a failed poll last made the thread look for a leader, and since when there is none.
    leader_checked_at: Option<Duration>,
    leaderless_since: Option<Duration>,
}

/// A poll's principal and request without the position, and that position.
type PollKey = (Bytes, Position);

struct Stream {
    exchange: Exchange,
    principal: Principal,
    watch: Watch,
    failing_since: Option<Duration>,
    /// Whether the last poll ended before this stream's position. It then shares no poll from an
    /// earlier one, so that a stream that is catching up cannot hold it back.
    is_ahead: bool,
    _call: Option<LongCall>,
}

impl Streams {
    pub fn new(frontend: &Arc<Frontend>) -> Self {
        Self {
            frontend: frontend.clone(),
            is_on_admin_port: frontend.context.admin.is_some(),
            open: BTreeMap::new(),
            etcd_places: Arc::default(),
            idle: Vec::new(),
            polls: BTreeMap::new(),
            tags: BTreeMap::new(),
            last_id: 0,
            sent: Deduplicator::default(),
            leader_checked_at: None,
            leaderless_since: None,
        }
    }

    /// Why no further stream may open, if that is so.
    pub fn refusal(&self) -> Option<String> {
        let open = self.open.len() + Arc::strong_count(&self.etcd_places) - 1;
        (self.is_on_admin_port && open >= MAX_ON_ADMIN_PORT)
            .then(|| format!("the admin port serves at most {MAX_ON_ADMIN_PORT} watches"))
    }

    /// Sends the response's head. The body lasts until the connection closes. `revision` is the
    /// current one.
    pub fn open(
        &mut self,
        worker: &Arc<Worker>,
        exchange: Exchange,
        principal: Principal,
        mut watch: Watch,
        revision: Revision,
    ) {
        if watch.from.revision == 0 {
            watch.from.revision = revision + 1;
        } else if watch.from.revision > revision + 1 {
            let why = format!("from lies in the future: the current revision is {revision}");
            return exchange.refuse(Status::BadRequest, &why);
        }
        if let Some(why) = self.refusal() {
            return exchange.refuse(Status::Unavailable, &why);
        }

        let head = Response::new(Status::Ok, "application/x-ndjson", "").endless();
        if exchange.request.method == Method::Head {
            return exchange.respond(head);
        }
        exchange.send(head);

        self.last_id += 1;
        let (id, worker) = (self.last_id, Arc::downgrade(worker));
        let _call = exchange.output.conn.begin_long_call(principal, move |refusal| {
            worker.upgrade().inspect(|worker| worker.queue(Job::EndWatch(id, refusal)));
        });
        let stream = Stream {
            _call,
            exchange,
            principal,
            watch: Watch { limit_bytes: PAGE, ..watch },
            failing_since: None,
            is_ahead: false,
        };
        stream.send_line(&json!({"next": stream.watch.from.revision}));
        self.open.insert(id, stream);
        self.idle.push((Duration::ZERO, id));
    }

    /// Ends a stream whose user has lost the connection. Its poll could last for seconds.
    pub fn end(&mut self, id: usize, refusal: &UserRefusal) {
        let Some(stream) = self.open.remove(&id) else {
            return;
        };
        let error = match refusal {
            UserRefusal::Withdrawn(_) => "denied",
            UserRefusal::TooMany { .. } => "unavailable",
        };
        stream.send_line(&json!({"error": error, "message": refusal.to_string()}));
        self.idle.retain(|(_, other)| *other != id);
        self.polls.values_mut().for_each(|(_, ids)| ids.retain(|other| *other != id));
    }

    /// Ends all streams, for a planned stop.
    pub fn end_all(&mut self) {
        let message = "this node is stopping: resume at another node";
        for stream in std::mem::take(&mut self.open).into_values() {
            stream.send_line(&json!({"error": "unavailable", "message": message}));
        }
        self.idle.clear();
        self.polls.clear();
        self.tags.clear();
    }

    /// Sends the polls that are due. Their answers come to the worker as [`Job::Polled`].
    pub fn poll(&mut self, now: Duration, worker: &Arc<Worker>) {
        let due: Vec<_> = self.idle.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, id) in due {
            let stream = &self.open[&id];
            if stream.exchange.output.is_closed() {
                self.open.remove(&id);
            } else if stream.exchange.output.queued() > PAGE as usize {
                self.idle.push((now + RETRY_DELAY, id));
            } else {
                self.join_poll(id, worker);
            }
        }
    }

    /// Adds a stream to a poll that covers its position, and sends one if there is none.
    fn join_poll(&mut self, id: usize, worker: &Arc<Worker>) {
        let Stream { principal, watch, is_ahead, .. } = &self.open[&id];
        let request = |from| principal.with_header(&Watch { from, ..watch.clone() }.to_bytes());
        let key = (request(Position::before(0)), watch.from);

        // Changes can be filtered by revision only.
        let may_filter = !is_ahead && watch.from.skip == 0;
        let earliest = if may_filter { Position::before(0) } else { watch.from };
        let covering = self.tags.range((key.0.clone(), earliest)..=key.clone());
        let tag = covering.map(|(_, tag)| *tag).next_back().unwrap_or_else(|| {
            self.last_id += 1;
            send_poll(worker, self.last_id, request(watch.from));
            self.last_id
        });

        let (_, streams) = self.polls.entry(tag).or_insert_with(|| {
            self.tags.insert(key.clone(), tag);
            (key, Vec::new())
        });
        streams.push(id);
    }

    pub fn due(&self) -> Duration {
        let times = self.idle.iter().map(|(at, _)| *at);
        times.min().unwrap_or(Duration::MAX)
    }

    pub fn on_answer(&mut self, at: Duration, tag: usize, answer: Answer) {
        let Some((key, ids)) = self.polls.remove(&tag) else {
            return;
        };
        self.tags.remove(&key);

        let reply = match answer {
            Answer::Reply(bytes) => codec::decode(&bytes).ok(),
            Answer::Denied(why) => Some(Reply::Denied(why)),
            _ => None,
        };

        if let Some(Reply::Changes(changes)) = &reply {
            self.leaderless_since = None;
            self.deliver(&ids, changes);
            return self.idle.extend(ids.into_iter().map(|id| (at, id)));
        }

        let is_cut_off = self.is_cut_off(at) || self.frontend.is_removed();
        let is_stalled = !is_cut_off && self.frontend.is_stalled();
        for id in ids {
            let stream = self.open.get_mut(&id).expect("a polling stream is open");
            let failing_since = *stream.failing_since.get_or_insert(at);
            let last_line = match &reply {
                Some(Reply::Forgotten(_)) if stream.watch.from > key.1 => {
                    stream.is_ahead = true;
                    self.idle.push((at, id));
                    continue;
                }
                Some(Reply::Forgotten(first)) => json!({
                    "error": "compacted", "first": first,
                    "message": "the history no longer has this revision: read the keys again",
                }),
                Some(Reply::Denied(why)) => json!({"error": "denied", "message": why}),
                _ if is_stalled => json!({
                    "error": "unavailable",
                    "message": "this node lags behind the leader: resume at another node",
                }),
                _ if !is_cut_off && at < failing_since + MAX_SILENCE => {
                    self.idle.push((at + RETRY_DELAY, id));
                    continue;
                }
                _ => json!({
                    "error": "unavailable",
                    "message": "this node does not follow a leader: resume at another node",
                }),
            };
            stream.send_line(&last_line);
            self.open.remove(&id);
        }
    }

    /// Whether the node has been without a leader for too long. Called when a poll has failed.
    fn is_cut_off(&mut self, now: Duration) -> bool {
        let checked_at = self.leader_checked_at;
        if checked_at.is_none_or(|at| now >= at + RETRY_DELAY) {
            let has_leader = self.frontend.forwarder.has_leader();
            // There may have been a leader while no poll failed.
            let is_recent = checked_at.is_some_and(|at| now < at + MAX_LEADERLESS);
            let since = self.leaderless_since.filter(|_| is_recent).unwrap_or(now);
            self.leader_checked_at = Some(now);
            self.leaderless_since = (!has_leader).then_some(since);
        }
        self.leaderless_since.is_some_and(|since| now >= since + MAX_LEADERLESS)
    }

    /// Sends each of these streams the changes from its position on.
    fn deliver(&mut self, ids: &[usize], Changes { changes, next }: &Changes) {
        // A client cannot resume within a revision.
        let progress = (next.skip == 0).then(|| json!({"next": next.revision}));
        // The lines are encoded once. Each stream gets them from the offset of its first change.
        let mut text = Vec::new();
        let mut starts = Vec::new();
        for line in changes.iter().map(event).chain(progress) {
            starts.push(text.len());
            text.extend_from_slice(format!("{line}\n").as_bytes());
        }
        starts.push(text.len());

        let text = Bytes::from(text);
        let mut replies = Replies::new();
        let mut shared = BTreeMap::new();
        for id in ids {
            let stream = self.open.get_mut(id).expect("a polling stream is open");
            let from = stream.watch.from;
            stream.is_ahead = *next < from;
            stream.failing_since = None;
            if stream.is_ahead {
                continue;
            }
            stream.watch.from = *next;
            let start = starts[changes.partition_point(|change| change.revision < from.revision)];
            let lines = text.slice(start..);
            let output = &stream.exchange.output;
            let split = || self.sent.split(&lines).map(|(part, _)| part);
            match shared.entry(start).or_insert_with(split) {
                Some(part) => output.queue_shared(&lines, part, &mut replies),
                None => output.queue(&[&lines], &mut replies),
            }
        }
    }
}

fn send_poll(worker: &Arc<Worker>, tag: usize, watch: Bytes) {
    // The node holds the poll, and must not keep the worker alive.
    let receiver = Arc::downgrade(worker);
    let reply = ReplyTo::function(move |answer, _| {
        if let Some(worker) = receiver.upgrade() {
            worker.queue(Job::Polled(tag, answer));
        }
    });
    let request = Request::new(0, Ask::Watch(watch), 0, POLL_TIMEOUT);
    worker.frontend.on_event_loop(move |node| node.request(request, reply));
}

impl Stream {
    fn send_line(&self, line: &Value) {
        let line = format!("{line}\n");
        self.exchange.output.queue(&[line.as_bytes()], &mut Replies::new());
    }
}

/// As `kvcli -o json watch` prints it.
fn event(change: &Change) -> Value {
    let mut event = json!({"revision": change.revision, "key": text(&change.key)});
    event["change"] = json!(match &change.now {
        Changed::Put { value, version } => {
            event["value"] = text(value);
            event["version"] = json!(version);
            "put"
        }
        Changed::Deleted => "delete",
        Changed::Expired => "expire",
    });
    event
}
