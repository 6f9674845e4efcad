//! The `feed` thread, which delivers messages, keyspace notifications and cache invalidations, and
//! wakes blocked clients.
//!
//! The thread owns all [`Listeners`]. While there are any, it follows the local store's feed, so
//! clients see what happens in apply order, unaffected by leader changes. Subscription commands run
//! on it as jobs between changes: they need no lock, and no message overtakes their reply.
//!
//! A connected subscriber has missed nothing. It is disconnected if it does not read, if notices
//! were lost, if it loses its permission, or if the node
//! [stops following the log](super::liveness).

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use mio::Waker;
use parking_lot::Mutex;

use super::counts::Counts;
use super::keyspace_events::KeyspaceEvents;
use super::liveness::{Action, Liveness, MAX_STALE};
use super::reader::{FeedReader, Gap};
use super::subscriptions::{Name, Subscriptions};
use super::trackers::{FeedThread, RouterJob, TrackersJob};
use crate::client::Multiplexer;
use crate::kv::history::feed::{Effect, Notice};
use crate::kv::redis::state::subscribers::Topic;
use crate::kv::{Events, Revision};
use crate::memory::{Pool, Purpose};
use crate::net::{LocalNode, NodeContext, Replies, Service};
use crate::redis::blocking::clients::{BlockedClients, record};
use crate::redis::blocking::keys::BlockingKeys;
use crate::redis::client::info::ClientInfo;
use crate::redis::client::push::Message;
use crate::redis::failover::{self, KnownLeader};
use crate::redis::router::Router;
use crate::resp::Value;
use crate::users::channels::Subscriber;
use crate::users::{Range, Right, Users};

/// How often the node's liveness is checked, and the leader for Sentinel clients.
const CHECK: Duration = Duration::from_millis(100);
/// How long the thread keeps reading the feed after the last subscriber or blocked client has gone.
/// A queue worker blocks again right after each job, and would otherwise make the thread stop and
/// restart every time.
const LINGER: Duration = Duration::from_millis(200);

/// The subscribers and blocked clients of a node.
pub struct Listeners {
    pub subscriptions: Subscriptions,
    pub counts: Counts,
    pub blocked: BlockedClients,
    /// The thread's clock.
    pub now: Duration,
    pub(super) notifier: Arc<Notifier>,
    pub(super) router: Arc<Router>,
    reader: FeedReader,
    liveness: Liveness,
    /// When there last was a listener.
    needed_at: Duration,
    deferred: Vec<Deferred>,
}

/// A job that waits until the notices up to a revision are delivered.
struct Deferred {
    revision: Revision,
    /// When the job runs anyway, after all caches are invalidated.
    deadline: Duration,
    job: Job,
}

/// Changes a client's subscriptions on the notifier thread, and returns the replies.
pub type Change = Box<dyn FnOnce(&mut Listeners) -> Vec<Value> + Send>;

pub(super) type Job = Box<dyn FnOnce(&mut Listeners, &mut Replies) + Send>;

/// A handle to the `feed` thread.
pub struct Notifier {
    pub keyspace_events: KeyspaceEvents,
    pub blocking_keys: BlockingKeys,
    /// Bounded: each client has one job in flight, plus one when it disconnects.
    jobs: Mutex<Vec<Job>>,
    waker: Waker,
    is_stopping: AtomicBool,
    /// Cleared by a planned stop.
    is_popping: AtomicBool,
    node: OnceLock<LocalNode>,
    /// The memory of all subscribers and tracking clients.
    pub memory: Pool,
    pub blocked_memory: Pool,
    last_wait_id: AtomicU64,
}

impl Notifier {
    /// `waker` belongs to the multiplexer that [`run`](Self::run) will get.
    pub fn new(waker: Waker) -> Self {
        Self {
            keyspace_events: KeyspaceEvents::default(),
            blocking_keys: BlockingKeys::default(),
            jobs: Mutex::default(),
            waker,
            is_stopping: AtomicBool::new(false),
            is_popping: AtomicBool::new(true),
            node: OnceLock::new(),
            memory: Pool::of(Purpose::RedisSubscriptions),
            blocked_memory: Pool::of(Purpose::RedisBlockedCommands),
            last_wait_id: AtomicU64::new(0),
        }
    }

    /// Gives the thread access to its node, the first time that it is called.
    pub fn attach(&self, service: &dyn Service) {
        if self.node.get().is_none()
            && let Some(node) = service.local_node()
        {
            node.memory.adopt(&self.memory);
            node.memory.adopt(&self.blocked_memory);
            self.node.get_or_init(|| node);
            self.wake();
        }
    }

    /// Whether the node leads, or hears a leader.
    pub fn has_leader(&self) -> bool {
        self.node.get().is_none_or(|node| node.api.has_leader())
    }

    /// Whether blocking commands are sent to the store. Otherwise they wait.
    pub fn may_pop(&self) -> bool {
        self.is_popping.load(Ordering::SeqCst) && self.has_leader()
    }

    /// Lets all blocking commands wait from now on. Returns whether the node has ever had one.
    pub fn stop_popping(&self) -> bool {
        self.is_popping.store(false, Ordering::SeqCst);
        self.last_wait_id.load(Ordering::SeqCst) > 0
    }

    /// Numbers blocking commands in the order of their arrival.
    pub fn next_wait_id(&self) -> u64 {
        self.last_wait_id.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// The local node. `None` until [`attach`](Self::attach) has found a node.
    pub fn node(&self) -> Option<&LocalNode> {
        self.node.get()
    }

    /// Queues a job for the thread.
    pub fn submit(&self, job: impl FnOnce(&mut Listeners, &mut Replies) + Send + 'static) {
        let mut jobs = self.jobs.lock();
        // After shutdown the job is dropped, which closes its client's connection.
        if !self.is_stopping.load(Ordering::SeqCst) {
            jobs.push(Box::new(job));
            let is_first = jobs.len() == 1;
            drop(jobs);
            if is_first {
                self.wake();
            }
        }
    }

    /// Runs all queued jobs, and reports what they have changed. Returns whether there were any.
    pub fn run_jobs(
        &self,
        listeners: &mut Listeners,
        replies: &mut Replies,
        clock: impl FnOnce() -> Duration,
    ) -> bool {
        let jobs = std::mem::take(&mut *self.jobs.lock());
        // A blocking command's timeout counts from `now`. A time from before the thread's wait
        // would end that timeout early.
        listeners.now = clock();
        let has_jobs = !jobs.is_empty();
        jobs.into_iter().for_each(|job| job(listeners, replies));

        // Before any confirmation is sent, so that the feed keeps what follows it.
        listeners.start_or_stop_reading();
        listeners.report_counts();
        has_jobs
    }

    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        let jobs = std::mem::take(&mut *self.jobs.lock());
        drop(jobs);
        self.wake();
    }

    fn wake(&self) {
        if let Err(error) = self.waker.wake() {
            log::error!("cannot wake the Redis notification thread: {error}");
        }
    }

    /// The body of the `feed` thread.
    pub fn run(
        self: &Arc<Self>,
        mut multiplexer: Multiplexer,
        router: &Arc<Router>,
    ) -> io::Result<()> {
        let mut listeners = Listeners::new(self, router);
        let mut replies = Replies::new();
        let mut leader = KnownLeader::default();
        let mut check_at = Duration::ZERO;

        while !self.is_stopping.load(Ordering::SeqCst) {
            self.run_jobs(&mut listeners, &mut replies, || multiplexer.now());
            let now = listeners.now;
            listeners.deliver(&router.context, &mut replies);
            listeners.run_deferred(&mut replies);

            if now >= check_at {
                check_at = now + CHECK;
                announce(&mut leader, &router.context, &listeners.subscriptions, &mut replies);
                listeners.check_liveness(&mut replies);
            }

            listeners.blocked.advance(now, &mut replies);
            let is_active = listeners.reader.delivered().is_some() || !listeners.is_empty();
            replies.flush();
            listeners.request_feed();

            let due = [
                listeners.reader.has_undelivered().then_some(now),
                is_active.then_some(check_at),
                listeners.blocked.waiters.first_deadline(),
                listeners.renewal(),
            ];
            let due = due.into_iter().flatten().min();
            multiplexer.wait(due.unwrap_or(Duration::MAX), &mut Vec::new())?;
        }
        Ok(())
    }
}

impl FeedThread for Notifier {
    fn with_trackers(&self, job: TrackersJob) {
        self.submit(|listeners, replies| job(&listeners.subscriptions.trackers, replies));
    }

    fn after_changes(&self, job: RouterJob) {
        self.submit(|listeners, replies| {
            let revision = listeners.router.last_revision();
            let job: Job = Box::new(|listeners, replies| job(&listeners.router, replies));
            listeners.defer(revision, listeners.now + MAX_STALE, job, replies);
        });
    }
}

/// Publishes a leader change to Sentinel clients.
fn announce(
    leader: &mut KnownLeader,
    context: &NodeContext,
    subscriptions: &Subscriptions,
    replies: &mut Replies,
) {
    let name = Name(Topic::Channel, Bytes::from_static(failover::CHANNEL));
    if !subscriptions.has(&name) {
        *leader = KnownLeader::default();
        return;
    }

    for text in leader.update(&context.api.status()) {
        let mut message = Message::new(vec![
            Value::text("message"),
            Value::Bulk(name.1.clone()),
            Value::text(text),
        ]);
        for listener in subscriptions.listeners(&name, Revision::MAX) {
            listener.client.push_message(&mut message, listener.leaves_at, replies);
        }
    }
}

impl Listeners {
    pub fn new(notifier: &Arc<Notifier>, router: &Arc<Router>) -> Self {
        Self {
            subscriptions: Subscriptions::new(
                notifier.memory.clone(),
                notifier.keyspace_events.clone(),
            ),
            counts: Counts::default(),
            blocked: BlockedClients::new(notifier.clone(), router.clone()),
            notifier: notifier.clone(),
            router: router.clone(),
            now: Duration::ZERO,
            reader: FeedReader::default(),
            liveness: Liveness::default(),
            needed_at: Duration::ZERO,
            deferred: Vec::new(),
        }
    }

    fn is_empty(&self) -> bool {
        self.subscriptions.is_empty() && self.blocked.waiters.is_empty()
    }

    /// Starts reading the feed with the first listener and stops after the last.
    fn start_or_stop_reading(&mut self) {
        if !self.is_empty() {
            self.needed_at = self.now;
        }
        if self.reader.delivered().is_some() && self.now <= self.needed_at + LINGER {
            return;
        }

        let subscribed = self.subscriptions.after().map(|after| after + 1);
        let blocked = self.blocked.waiters.first_unseen();
        self.reader.restart(subscribed.into_iter().chain(blocked).min());
        self.report_skipped();
        if self.is_empty() {
            self.liveness.reset();
        }
    }

    /// Tells the blocked clients where the feed starts or continues.
    fn report_skipped(&mut self) {
        if let Some(delivered) = self.reader.delivered() {
            self.blocked.waiters.skip_to(delivered.start);
        }
    }

    /// Asks the node for the next copy of the feed, if one is needed.
    fn request_feed(&mut self) {
        let Some(node) = self.notifier.node.get() else {
            return;
        };
        let Some(index) = self.reader.request() else {
            return;
        };

        // The node keeps the callback, and the notifier keeps the node.
        let notifier = Arc::downgrade(&self.notifier);
        node.api.events(
            index,
            Box::new(move |applied, events| {
                let (Some(notifier), Ok(events)) = (notifier.upgrade(), events.downcast()) else {
                    return;
                };
                let (feed, last) = Events::into_feed(*events);
                notifier.submit(move |listeners, replies| {
                    if let Some(gap) = listeners.reader.receive(applied, &feed, last) {
                        listeners.recover(&gap, replies);
                    }
                });
            }),
        );
    }

    /// Handles a gap in the feed. Only subscribers cannot recover from it, so they are closed.
    fn recover(&mut self, gap: &Gap, replies: &mut Replies) {
        let why = "this node fell too far behind, so the client may have missed messages";
        self.subscriptions.close_subscribers(gap.lost, why);
        invalidate_caches(&self.subscriptions, replies);
        self.report_skipped();
    }

    fn check_liveness(&mut self, replies: &mut Replies) {
        let Some(node) = self.notifier.node.get().filter(|_| !self.is_empty()) else {
            return self.liveness.reset();
        };

        if self.liveness.begin_confirmation(self.now) {
            let notifier = Arc::downgrade(&self.notifier);
            let began = self.now;
            node.api.confirm(Box::new(move |is_current| {
                let Some(notifier) = notifier.upgrade() else { return };
                notifier
                    .submit(move |listeners, _| listeners.liveness.confirmed(began, is_current));
            }));
        }

        let why = "this node does not follow the log, so the client would miss changes";
        let has_leader = node.api.has_leader();
        match self.liveness.check(self.now, has_leader, || node.api.is_stalled()) {
            None => {}
            Some(Action::InvalidateCaches) => invalidate_caches(&self.subscriptions, replies),
            Some(Action::CloseTrackers) => self.subscriptions.close_trackers(why),
            Some(Action::CloseAll) => {
                self.subscriptions.close_trackers(why);
                self.subscriptions.close_subscribers(Revision::MAX, why);
                let is_for_all =
                    self.liveness.has_waited_too_long(self.now) || node.api.is_removed();
                self.blocked.disconnect(is_for_all);
            }
        }
    }

    /// Runs `job` once the notices up to `revision` are delivered, or at `deadline`. Jobs without a
    /// deadline keep their order if their revisions ascend.
    pub(super) fn defer(
        &mut self,
        revision: Revision,
        deadline: Duration,
        job: Job,
        replies: &mut Replies,
    ) {
        match self.notifier.node() {
            Some(_) => self.deferred.push(Deferred { revision, deadline, job }),
            None => job(self, replies),
        }
    }

    fn run_deferred(&mut self, replies: &mut Replies) {
        let next = self.reader.delivered().map_or(Revision::MAX, |delivered| delivered.end);
        let now = self.now;
        let is_due = |deferred: &mut Deferred| deferred.revision < next || deferred.deadline <= now;
        let due: Vec<_> = self.deferred.extract_if(.., is_due).collect();
        if due.is_empty() {
            return;
        }

        if due.iter().any(|deferred| deferred.revision >= next) {
            invalidate_caches(&self.subscriptions, replies);
        }
        // The invalidations for other connections go out before the reply to the write.
        replies.flush();
        due.into_iter().for_each(|deferred| (deferred.job)(self, replies));
    }

    /// Delivers the next page of the feed.
    fn deliver(&mut self, context: &NodeContext, replies: &mut Replies) {
        // The node publishes the users before it hands out the changes that follow them.
        let users = &context.api.users();
        self.subscriptions.review(users);
        self.reader.deliver(|notice| {
            record(notice, &mut self.blocked.waiters);
            deliver(notice, users, &self.subscriptions, replies);
        });
        self.subscriptions.trackers.flush(replies);
    }
}

fn invalidate_caches(subscriptions: &Subscriptions, replies: &mut Replies) {
    for tracker in subscriptions.trackers.all() {
        tracker.invalidate_all(replies);
    }
}

fn deliver(notice: &Notice, users: &Users, subscriptions: &Subscriptions, replies: &mut Replies) {
    if notice.effect == Effect::Swapped {
        return invalidate_caches(subscriptions, replies);
    }

    let is_message = matches!(notice.effect, Effect::Message(_));
    // Read permission is checked at delivery time, once for each user.
    let mut allowed = BTreeMap::new();
    let mut may_read = |client: &ClientInfo, subscriber: Subscriber| {
        if client.who().is_provisional() {
            client.conn.cut("it subscribed, and its later login is unconfirmed");
        }
        let allow = || match notice.effect {
            Effect::Message(message) => users.hears(subscriber, notice.name, message.origin),
            _ => {
                let key = Range::one(notice.name);
                users
                    .allow_in(Some(notice.database), subscriber.principal, Right::Read, key)
                    .is_ok()
            }
        };
        *allowed.entry(subscriber).or_insert_with(allow)
    };

    subscriptions.publish(notice, |listener, message| {
        if may_read(listener.client, listener.subscriber) {
            listener.client.push_message(message, listener.leaves_at, replies);
        }
    });

    if is_message || notice.effect == Effect::StreamEvent || subscriptions.trackers.is_empty() {
        return;
    }
    let may_track = |client: &ClientInfo| may_read(client, client.subscriber());
    subscriptions.trackers.changed(notice, may_track, replies);
}

#[cfg(test)]
mod tests;
