//! The `feed` thread, which delivers keyspace notifications and cache invalidations.
//!
//! The thread owns all subscriptions. While there are any, it watches the local store, so clients
//! see changes in apply order, unaffected by leader changes. Subscription commands run on it as
//! jobs between changes: they need no lock, and no message overtakes their reply.
//!
//! A connected client has missed nothing. It is disconnected if it does not read, if the history it
//! needs is compacted, or if the node stops following the log.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use mio::Waker;
use parking_lot::Mutex;

use super::subscriptions::{Name, Registry};
use crate::client::{Completion, Multiplexer};
use crate::kv::{Changes, Position, Reply, Values, Watch};
use crate::net::{NodeContext, Replies};
use crate::redis::client::info::ClientInfo;
use crate::redis::failover::{self, KnownLeader};
use crate::redis::resp::value::{Value, Version};
use crate::users::{Principal, Range, Right, Users};
use crate::wire::client::{Answer, Ask};
use crate::wire::codec;

/// The output buffer limit for subscribers, as in Redis.
const MAX_UNREAD: usize = 32 << 20;

/// Bytes of changes delivered between checks for jobs.
const PAGE: u32 = 64 << 10;

/// The long-poll timeout. A node notices that it lags only when it gets a new poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// How long polls may fail before subscribers are disconnected. Longer than an election.
const MAX_SILENCE: Duration = Duration::from_secs(2);

/// The delay after a failed poll, for example without a leader.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// How often the leader is checked for Sentinel clients.
const LEADER_CHECK: Duration = Duration::from_millis(100);

/// The subscriptions of a node.
pub type Subscriptions = Registry<Arc<ClientInfo>>;

type Job = Box<dyn FnOnce(&mut Subscriptions, &mut Replies) + Send>;

/// A handle to the `feed` thread.
pub struct Notifier {
    /// Bounded: each client has one job in flight, plus one when it disconnects.
    jobs: Mutex<Vec<Job>>,
    waker: Waker,
    is_stopping: AtomicBool,
}

/// The state of the thread's watch.
#[derive(Default)]
struct Progress {
    /// The next change to deliver; `None` without subscribers.
    next: Option<Position>,
    is_polling: bool,
    /// The id of the latest poll. Replies to earlier polls are ignored.
    poll_id: usize,
    pause_until: Duration,
    failing_since: Option<Duration>,
}

impl Notifier {
    /// Starts no thread: the owner calls [`Self::run_jobs`].
    pub fn new(waker: Waker) -> Self {
        Self {
            jobs: Mutex::default(),
            waker,
            is_stopping: AtomicBool::new(false),
        }
    }

    /// Starts the thread.
    pub fn start(context: &NodeContext) -> io::Result<(Arc<Self>, JoinHandle<()>)> {
        let multiplexer = Multiplexer::of_node(
            context.cluster.clone(),
            &context.address,
            context.tls.clone(),
        )?;
        let notifier = Arc::new(Self::new(multiplexer.waker()?));
        let (shared, context) = (notifier.clone(), context.clone());
        let thread = thread::Builder::new().name("feed".into());
        let thread = thread.spawn(move || {
            if let Err(error) = shared.run(multiplexer, &context) {
                log::error!("Redis keyspace notifications stopped: {error}");
            }
        })?;
        Ok((notifier, thread))
    }

    /// Queues a job for the thread.
    pub fn submit(&self, job: impl FnOnce(&mut Subscriptions, &mut Replies) + Send + 'static) {
        let mut jobs = self.jobs.lock();
        // After shutdown the job is dropped, which closes its client's connection.
        if !self.is_stopping.load(Ordering::SeqCst) {
            jobs.push(Box::new(job));
            drop(jobs);
            self.wake();
        }
    }

    /// Runs all queued jobs. Returns whether there were any.
    pub fn run_jobs(&self, subscriptions: &mut Subscriptions, replies: &mut Replies) -> bool {
        let jobs = std::mem::take(&mut *self.jobs.lock());
        let has_jobs = !jobs.is_empty();
        for job in jobs {
            job(subscriptions, replies);
        }
        has_jobs
    }

    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.wake();
    }

    fn wake(&self) {
        if let Err(error) = self.waker.wake() {
            log::error!("cannot wake the Redis notification thread: {error}");
        }
    }

    fn run(&self, mut multiplexer: Multiplexer, context: &NodeContext) -> io::Result<()> {
        let address = context.listens.to_string();
        let (mut completions, mut replies) = (Vec::new(), Replies::new());
        let (mut subscriptions, mut progress) = (Subscriptions::default(), Progress::default());
        let mut failovers = Failovers::default();
        while !self.is_stopping.load(Ordering::SeqCst) {
            self.run_jobs(&mut subscriptions, &mut replies);
            failovers.announce(context, multiplexer.now(), &subscriptions, &mut replies);
            replies.flush();
            progress.sync_with(&subscriptions);
            if let Some(watch) = progress.next_poll(multiplexer.now()) {
                // `u64::MAX` suppresses member lists in replies, as only this node is polled.
                let principal = if (context.users)().is_empty() {
                    Principal::Nobody
                } else {
                    Principal::Node
                };
                let ask = (
                    Ask::Watch(principal.with_header(&watch.to_bytes())),
                    u64::MAX,
                );
                multiplexer.ask(0, (0, &address), progress.poll_id, ask, POLL_TIMEOUT);
            }
            multiplexer.wait(progress.due(), &mut completions)?;
            for completion in completions.drain(..) {
                progress.on_reply(
                    completion,
                    &(context.users)(),
                    &mut subscriptions,
                    &mut replies,
                );
            }
            replies.flush();
        }
        self.jobs.lock().clear();
        Ok(())
    }
}

/// Publishes leader changes. The thread's polls wake it often enough while there are subscribers.
#[derive(Default)]
struct Failovers {
    leader: KnownLeader,
    next_check: Duration,
}

impl Failovers {
    fn announce(
        &mut self,
        context: &NodeContext,
        now: Duration,
        subscriptions: &Subscriptions,
        replies: &mut Replies,
    ) {
        let channel = Bytes::from_static(failover::CHANNEL);
        let name = Name::Channel(channel.clone());
        if subscriptions.subscribers(&name) == 0 {
            *self = Self::default();
        } else if now >= self.next_check {
            self.next_check = now + LEADER_CHECK;
            for text in self.leader.update(&(context.look)().status) {
                let parts = [
                    Value::text("message"),
                    Value::Bulk(channel.clone()),
                    Value::text(text),
                ];
                let message = Value::Push(parts.into());
                for client in subscriptions.listeners(&name) {
                    client.push(|version, out| message.write(version, out), replies);
                }
            }
        }
    }
}

impl Progress {
    /// Starts the watch with the first subscriber and stops it after the last.
    fn sync_with(&mut self, subscriptions: &Subscriptions) {
        let after = match self.next {
            Some(_) if !subscriptions.is_empty() => return,
            _ => subscriptions.after(),
        };
        self.next = after.map(|after| Position::before(after + 1));
        self.failing_since = None;
        self.is_polling = false;
    }

    /// The next poll, if one is due.
    fn next_poll(&mut self, now: Duration) -> Option<Watch> {
        let from = self.next?;
        if self.is_polling || now < self.pause_until {
            return None;
        }
        self.is_polling = true;
        self.poll_id += 1;
        Some(Watch {
            from,
            values: Values::None,
            limit_bytes: PAGE,
            ..Watch::prefix("", 0)
        })
    }

    /// When the next poll is due.
    fn due(&self) -> Duration {
        match self.next {
            Some(_) if !self.is_polling => self.pause_until,
            _ => Duration::MAX,
        }
    }

    /// Delivers the changes in a poll's reply.
    fn on_reply(
        &mut self,
        completion: Completion,
        users: &Users,
        subscriptions: &mut Subscriptions,
        replies: &mut Replies,
    ) {
        if !self.is_polling || completion.tag != self.poll_id {
            return;
        }
        self.is_polling = false;
        let reply = match completion.result.map(|answered| answered.answer) {
            Ok(Answer::Reply(bytes)) => codec::decode(&bytes).ok(),
            _ => None,
        };
        match reply {
            Some(Reply::Changes(Changes { changes, next })) => {
                self.next = Some(next);
                self.failing_since = None;
                for change in &changes {
                    // Read permission is checked at delivery time.
                    let may_read = |client: &ClientInfo| {
                        if client.who().is_provisional() {
                            client
                                .conn
                                .cut("it subscribed, and its later login is unconfirmed");
                        }
                        let key = Range::one(&change.key);
                        users.allow(client.principal(), Right::Read, key).is_ok()
                    };
                    subscriptions.publish(change, |client, message| {
                        if may_read(client) {
                            client.push(|version, out| message.write(version, out), replies);
                        }
                    });
                    let trackers = subscriptions.trackers(change.revision);
                    // Checked first, so that a change does not lock every tracker's connection.
                    let trackers = trackers.filter(|(_, tracking)| tracking.may_have(&change.key));
                    for (client, tracking) in trackers.filter(|(client, _)| may_read(client)) {
                        client.push(|_, out| tracking.changed(&change.key, out), replies);
                    }
                }
            }
            Some(Reply::Forgotten(_)) => {
                let why = "undelivered changes were compacted from the history (--history-bytes)";
                self.disconnect(subscriptions, why);
            }
            _ => {
                self.pause_until = completion.at + RETRY_DELAY;
                let since = *self.failing_since.get_or_insert(completion.at);
                if completion.at.saturating_sub(since) >= MAX_SILENCE {
                    let why = "this node does not follow the log, so the client would miss changes";
                    self.disconnect(subscriptions, why);
                }
            }
        }
    }

    fn disconnect(&mut self, subscriptions: &mut Subscriptions, why: &str) {
        self.next = None;
        for client in subscriptions.clear() {
            client.conn.cut(why);
        }
    }
}

impl ClientInfo {
    /// Sends a push message, or disconnects a client whose output buffer is full.
    fn push(&self, message: impl FnOnce(Version, &mut Vec<u8>), replies: &mut Replies) {
        let unread = self.conn.queued();
        if unread > MAX_UNREAD {
            let why = format!("subscriber output buffer limit exceeded: {unread} bytes unread");
            return self.conn.cut(&why);
        }
        let version = self.attrs.lock().version;
        self.conn.queue(|out| message(version, out), replies);
    }
}
