//! Answers the requests of streams, in their order, and reports progress.

use super::engine::{Engine, Stream, Watch};
use super::request::{Create, Request, key_bytes};
use super::{Id, next_id};
use crate::frontend::etcd::pb;
use crate::kv::Events;
use crate::kv::etcd::request::Keys;
use crate::users::{Principal, Right, Users};

/// The most watches of one stream.
const MAX_STREAM_WATCHES: usize = 1 << 16;
/// The most bytes of the keys that one stream watches.
const MAX_STREAM_KEY_BYTES: usize = 16 << 20;
/// The most watches of all streams of a node.
const MAX_NODE_WATCHES: usize = 1 << 18;
/// The most bytes of the keys that all streams of a node watch.
const MAX_NODE_KEY_BYTES: usize = 64 << 20;
/// The most requests of a stream that are answered in one turn.
const REQUESTS_PER_TURN: usize = 256;

/// The watch id of a refusal, and of progress that holds for a whole stream.
const NO_WATCH: i64 = -1;

// Clients match these texts.
const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
const NO_LOGIN: &str = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
const NO_USER: &str = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const DUPLICATE: &str = "mvcc: duplicate watch ID provided on the WatchStream";

const STREAM_FULL: &str = "too many watches on this stream: cancel some, or open another stream";
const NODE_FULL: &str = "too many watches on this node: cancel some, or use another node";

impl Engine {
    /// Returns whether more can be done at once.
    pub(super) fn serve(&mut self) -> bool {
        let events = self.events.clone();
        let Some(events) = events.filter(|events| self.next > events.revision()) else {
            return false;
        };
        // A new cluster has no history until it has raised its version, so requests wait.
        if events.first_watchable().is_none() {
            return false;
        }

        let mut is_busy = false;
        for id in Vec::from_iter(self.asking.iter().copied()) {
            is_busy |= (0..REQUESTS_PER_TURN).all(|_| self.serve_one(id, &events));
            let stream = &self.streams[&id];
            if stream.requests.is_empty() && !stream.owes_progress {
                self.asking.remove(&id);
            }
        }
        is_busy
    }

    /// Returns whether a request was ready.
    fn serve_one(&mut self, id: Id, events: &Events) -> bool {
        let Some(stream) = self.streams.get_mut(&id) else {
            return false;
        };

        // The requests of a client that does not read pile up, until their bound ends the stream.
        if stream.is_full() {
            self.is_blocked = true;
            return false;
        }

        // Progress holds for the whole stream, so it waits while any watch is behind or has yet to
        // start.
        let has_started = |(start, _): &(_, _)| *start <= self.next;
        if stream.owes_progress
            && stream.behind.is_empty()
            && stream.early.last().is_none_or(has_started)
        {
            stream.owes_progress = false;
            stream.send((self.header)((self.next - 1).max(1)), about(NO_WATCH));
        }

        let is_ready = stream.requests.front().is_some_and(|queued| queued.0 <= self.confirmed);
        match is_ready.then(|| stream.requests.pop_front()).flatten() {
            None => {
                stream.requests.shrink_to(2 * stream.requests.len() + 4);
                return false;
            }
            Some((_, Request::Create(create), _)) => self.create(id, create, events),
            Some((_, Request::Progress, _)) => stream.owes_progress = true,
            // Like etcd, this does not answer for an unknown watch.
            Some((_, Request::Cancel(watch_id), _)) => {
                if let Some(watch) = stream.watches.get(&watch_id).copied() {
                    self.cancel(watch, 0, "");
                }
            }
        }
        true
    }

    fn create(&mut self, stream_id: Id, create: Create, events: &Events) {
        let stream = &self.streams[&stream_id];
        if let Err(reason) = self.admit(stream, &create, events) {
            let refusal = pb::WatchResponse {
                created: true,
                canceled: true,
                cancel_reason: reason.into(),
                ..about(NO_WATCH)
            };
            return stream.send((self.header)(events.revision()), refusal);
        }

        let watch_id = match (create.watch_id, self.streams.get_mut(&stream_id)) {
            (0, Some(stream)) => stream.choose_watch_id(),
            (chosen, _) => chosen,
        };
        let start = match create.start {
            // The client has named no start revision.
            0 => self.next,
            start => start as u64,
        };
        let watch = Watch {
            stream: stream_id,
            watch_id,
            keys: create.keys,
            format: create.format,
            wants_progress: create.wants_progress,
            start,
            next: start,
            is_current: false,
            then: None,
        };

        let created = pb::WatchResponse { created: true, ..about(watch_id) };
        self.streams[&stream_id].send(self.header_for(&watch), created);
        let id = next_id(&self.last_id);
        self.add(id, watch);

        if let Some(first) = events.compacted_for(self.streams[&stream_id].principal(), start) {
            self.cancel(id, first, "");
        }
    }

    fn admit(&self, stream: &Stream, create: &Create, events: &Events) -> Result<(), &'static str> {
        let Create { keys, watch_id, .. } = create;
        allow(events.users(), stream, keys)?;

        if create.start < 0 {
            Err(COMPACTED)
        } else if !keys.contains(&keys.key) {
            Err(EMPTY_RANGE)
        } else if *watch_id == NO_WATCH || (*watch_id != 0 && stream.watches.contains_key(watch_id))
        {
            Err(DUPLICATE)
        } else if stream.watches.len() >= MAX_STREAM_WATCHES
            || stream.key_bytes + key_bytes(keys) > MAX_STREAM_KEY_BYTES
        {
            Err(STREAM_FULL)
        } else if self.watches.len() >= MAX_NODE_WATCHES
            || self.key_bytes + key_bytes(keys) > MAX_NODE_KEY_BYTES
        {
            Err(NODE_FULL)
        } else {
            Ok(())
        }
    }

    /// Cancels the watches that these users do not allow.
    pub(super) fn authorize_all(&mut self, users: &Users) {
        let denied = self.watches.iter().filter_map(|(id, watch)| {
            let reason = allow(users, &self.streams[&watch.stream], &watch.keys).err()?;
            Some((*id, reason))
        });
        for (id, reason) in Vec::from_iter(denied) {
            self.cancel(id, 0, reason);
        }
    }

    /// Tells the current watches with `progress_notify` how far they are.
    pub(super) fn notify_progress(&self) {
        for watch in self.watches.values() {
            if watch.wants_progress && watch.is_current && watch.start <= self.next {
                let stream = &self.streams[&watch.stream];
                if !stream.is_full() {
                    stream.send(self.header_for(watch), about(watch.watch_id));
                }
            }
        }
    }
}

impl Stream {
    fn principal(&self) -> Principal {
        self.client.as_ref().map_or(Principal::Node, |client| client.principal)
    }

    fn choose_watch_id(&mut self) -> i64 {
        while self.watches.contains_key(&self.next_watch_id) {
            self.next_watch_id += 1;
        }
        self.next_watch_id += 1;
        self.next_watch_id - 1
    }
}

fn about(watch_id: i64) -> pb::WatchResponse {
    pb::WatchResponse { watch_id, ..Default::default() }
}

fn allow(users: &Users, stream: &Stream, keys: &Keys) -> Result<(), &'static str> {
    let principal = stream.principal();
    let allowed = users.allow(principal, Right::Read, keys.for_users());
    allowed.map_err(|_| match principal.user() {
        None => NO_LOGIN,
        Some(id) if users.get(id).is_none() => NO_USER,
        Some(_) => DENIED,
    })
}
