//! Maps a changed key to the [tracking](super::tracking) clients that may have cached it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::invalidations;
use super::tracked_keys::Table;
use super::tracking::Tracking;
use crate::kv::Revision;
use crate::kv::history::feed::Notice;
use crate::net::Replies;
use crate::redis::client::info::ClientInfo;
use crate::redis::router::Router;
use crate::resp::{Value, Version};
use crate::users::at_prefixes;

/// A client with more unread bytes gets one invalidation of all keys for a whole revision.
const MAX_UNREAD: usize = 4 << 20;

pub type TrackersJob = Box<dyn FnOnce(&Trackers, &mut Replies) + Send>;
pub type RouterJob = Box<dyn FnOnce(&Router, &mut Replies) + Send>;

/// The thread that owns the [`Trackers`].
pub trait FeedThread: Send + Sync {
    /// Queues a job for it.
    fn with_trackers(&self, job: TrackersJob);

    /// Queues a job for when it has delivered the changes of all results so far.
    fn after_changes(&self, job: RouterJob);
}

/// The tracking clients of a node.
#[derive(Default)]
pub struct Trackers {
    /// By client id.
    clients: BTreeMap<u64, Tracker>,
    /// The clients that track each prefix.
    prefixes: BTreeMap<Bytes, BTreeSet<u64>>,
    /// The tables in use, each with its clients by column.
    tables: Vec<(Arc<Table>, BTreeMap<u32, u64>)>,
    /// The clients that may have got invalidations since the last [`flush`](Self::flush).
    touched: RefCell<BTreeSet<u64>>,
}

pub struct Tracker {
    pub info: Arc<ClientInfo>,
    tracking: Arc<Tracking>,
    /// The client needs no invalidations up to this revision.
    after: Cell<Revision>,
    /// Those that are in [`Trackers::prefixes`].
    prefixes: Vec<Bytes>,
}

impl Trackers {
    pub fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    pub fn all(&self) -> impl Iterator<Item = &Tracker> {
        self.clients.values()
    }

    pub fn get(&self, id: u64) -> Option<&Tracker> {
        self.clients.get(&id)
    }

    /// The oldest revision after which a client needs changes.
    pub fn after(&self) -> Option<Revision> {
        self.all().map(|tracker| tracker.after.get()).min()
    }

    /// Sends the client invalidations for changes after revision `after`.
    pub fn add(&mut self, info: Arc<ClientInfo>, tracking: Arc<Tracking>, after: Revision) {
        // A client that is already tracking still needs its undelivered changes.
        let id = info.id;
        let after = self.unlist(id).map_or(Cell::new(after), |tracker| tracker.after);

        let prefixes = tracking.prefixes();
        for prefix in &prefixes {
            self.prefixes.entry(prefix.clone()).or_default().insert(id);
        }
        if let Some((table, column)) = tracking.column() {
            match self.tables.iter_mut().find(|known| Arc::ptr_eq(&known.0, &table)) {
                Some((_, clients)) => _ = clients.insert(column, id),
                None => self.tables.push((table, [(column, id)].into())),
            }
        }

        let tracker = Tracker { info, tracking, after, prefixes };
        self.clients.insert(id, tracker);
    }

    pub fn remove(&mut self, id: u64) {
        // Frees the keys on this thread, because the event loop may drop the last reference.
        if let Some(tracker) = self.unlist(id) {
            tracker.tracking.all_changed();
        }
    }

    fn unlist(&mut self, id: u64) -> Option<Tracker> {
        let tracker = self.clients.remove(&id)?;

        for prefix in &tracker.prefixes {
            let others = self.prefixes.get_mut(prefix);
            if others.is_some_and(|others| others.remove(&id) && others.is_empty()) {
                self.prefixes.remove(prefix);
            }
        }

        if let Some((table, column)) = tracker.tracking.column() {
            self.tables.retain_mut(|(known, clients)| {
                if Arc::ptr_eq(known, &table) {
                    clients.remove(&column);
                }
                !clients.is_empty()
            });
        }

        Some(tracker)
    }

    /// Notes a change for the clients that may have cached its key and that may read it.
    pub fn changed(
        &self,
        notice: &Notice,
        mut may_read: impl FnMut(&ClientInfo) -> bool,
        replies: &mut Replies,
    ) {
        let by_prefix = at_prefixes(&self.prefixes, notice.name).flat_map(|(_, ids)| ids);
        let mut ids: BTreeSet<u64> = by_prefix.copied().collect();
        let slot = Table::slot(notice.name);
        for (table, clients) in &self.tables {
            let readers = table.change(slot, notice.revision);
            ids.extend(readers.filter_map(|column| clients.get(&column)));
        }

        for id in ids {
            let tracker = &self.clients[&id];
            if tracker.after.get() < notice.revision && may_read(&tracker.info) {
                tracker.invalidate(notice, replies);
                self.touched.borrow_mut().insert(id);
            }
        }
    }

    /// Sends the invalidations for the [changes](Self::changed) so far.
    pub fn flush(&self, replies: &mut Replies) {
        for tracker in self.touched.take().iter().filter_map(|id| self.get(*id)) {
            tracker.flush(replies);
        }
    }

    /// Stops tracking `count` keys, of the clients that have the most.
    pub fn evict(&self, mut count: usize, replies: &mut Replies) {
        while count > 0
            && let Some(tracker) = self.all().max_by_key(|tracker| tracker.tracking.key_count())
        {
            let evicted = tracker.tracking.evict(count);
            if evicted == 0 {
                return;
            }
            count -= evicted;
            tracker.flush(replies);
        }
    }
}

impl Tracker {
    fn invalidate(&self, notice: &Notice, replies: &mut Replies) {
        // A `FLUSHALL` changes keys faster than any client reads their names.
        if self.receiver().is_some_and(|receiver| receiver.conn.queued() > MAX_UNREAD) {
            self.after.set(notice.revision);
            self.invalidate_all(replies);
        } else if self.tracking.changed(notice) {
            self.flush(replies);
        }
    }

    pub fn invalidate_all(&self, replies: &mut Replies) {
        self.tracking.all_changed();
        self.flush(replies);
    }

    /// Disconnects the client. The connection that gets its invalidations is closed too, because a
    /// library empties its cache only when it loses the invalidation connection.
    pub fn close(&self, why: &str) {
        if let Some(receiver) = self.receiver() {
            receiver.conn.cut(why);
        }
        self.info.conn.cut(why);
    }

    /// The connection that gets the client's invalidations. `None` if the target of a redirect has
    /// left, or has logged in as another user.
    fn receiver(&self) -> Option<Arc<ClientInfo>> {
        let Some(redirect) = self.tracking.options().redirect else {
            return Some(self.info.clone());
        };
        let target = redirect.client.upgrade()?;
        (target.principal() == self.info.principal() && !target.conn.is_closed()).then_some(target)
    }

    fn flush(&self, replies: &mut Replies) {
        if !self.tracking.has_messages() {
            return;
        }
        if self.tracking.options().redirect.is_some() {
            return self.send(self.tracking.take_messages(), replies);
        }

        // Taken under the buffer's lock, so that they cannot get between the pieces of a reply.
        let write = |version, out: &mut Vec<u8>| {
            let messages = self.tracking.take_messages();
            if version == Version::Three {
                invalidations::write(messages, version, out);
            }
        };
        self.info.push(write, replies);
    }

    pub fn send(&self, messages: Vec<Value>, replies: &mut Replies) {
        let redirect = self.tracking.options().redirect;
        if let Some(receiver) = self.receiver() {
            let is_subscriber = redirect.is_some() && receiver.has_subscribed();
            let write = |version, out: &mut Vec<u8>| {
                if version == Version::Three || is_subscriber {
                    invalidations::write(messages, version, out);
                }
            };
            receiver.push(write, replies);
        } else if let Some(redirect) = redirect {
            self.tracking.break_redirect();
            let id = Value::Int(redirect.id as i64);
            let write = |version, out: &mut Vec<u8>| {
                if version == Version::Three {
                    Value::Push(vec![Value::text("tracking-redir-broken"), id]).write(version, out);
                }
            };
            self.info.push(write, replies);
        }
    }
}
