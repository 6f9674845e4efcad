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

use mio::Waker;
use parking_lot::Mutex;

use super::subscriptions::Channels;
use crate::client::{Carrier, Told};
use crate::kv::{Changes, Position, Reply, Values, Watch};
use crate::net::{Home, Replies};
use crate::redis::client::info::Profile;
use crate::redis::resp::value::Version;
use crate::users::{By, Range, Right, Users};
use crate::wire::client::{Answer, Ask};
use crate::wire::codec;

/// The output buffer limit for subscribers, as in Redis.
const MAX_UNREAD: usize = 32 << 20;

/// Bytes of changes delivered between checks for jobs.
const PAGE: u32 = 64 << 10;

/// The long-poll timeout. A node notices that it lags only when it gets a new poll.
const PATIENCE: Duration = Duration::from_secs(1);

/// How long polls may fail before subscribers are disconnected. Longer than an election.
const MAX_SILENCE: Duration = Duration::from_secs(2);

/// The delay after a failed poll, for example without a leader.
const PAUSE: Duration = Duration::from_millis(50);

/// The subscriptions of a node.
pub type Subscriptions = Channels<Arc<Profile>>;

type Order = Box<dyn FnOnce(&mut Subscriptions, &mut Replies) + Send>;

/// A handle to the `feed` thread.
pub struct Feed {
    /// Bounded: each client has one job in flight, plus one when it disconnects.
    orders: Mutex<Vec<Order>>,
    waker: Waker,
    stops: AtomicBool,
}

/// The state of the thread's watch.
#[derive(Default)]
struct Progress {
    /// The next change to deliver; `None` without subscribers.
    next: Option<Position>,
    is_asking: bool,
    /// The id of the latest poll. Replies to earlier polls are ignored.
    question: usize,
    pause_until: Duration,
    failing_since: Option<Duration>,
}

impl Feed {
    /// Starts no thread: the owner calls [`Self::carry_out`].
    pub fn new(waker: Waker) -> Self {
        Self {
            orders: Mutex::default(),
            waker,
            stops: AtomicBool::new(false),
        }
    }

    /// Starts the thread.
    pub fn start(home: &Home) -> io::Result<(Arc<Self>, JoinHandle<()>)> {
        let carrier = Carrier::of_node(home.cluster.clone(), &home.address, home.tls.clone())?;
        let feed = Arc::new(Self::new(carrier.waker()?));
        let (shared, home) = (feed.clone(), home.clone());
        let thread = thread::Builder::new().name("feed".into());
        let thread = thread.spawn(move || {
            if let Err(error) = shared.run(carrier, &home) {
                log::error!("Redis keyspace notifications stopped: {error}");
            }
        })?;
        Ok((feed, thread))
    }

    /// Queues a job for the thread.
    pub fn order(&self, order: impl FnOnce(&mut Subscriptions, &mut Replies) + Send + 'static) {
        let mut orders = self.orders.lock();
        // After shutdown the job is dropped, which closes its client's connection.
        if !self.stops.load(Ordering::SeqCst) {
            orders.push(Box::new(order));
            drop(orders);
            self.wake();
        }
    }

    /// Runs all queued jobs. Returns whether there were any.
    pub fn carry_out(&self, subscriptions: &mut Subscriptions, replies: &mut Replies) -> bool {
        let orders = std::mem::take(&mut *self.orders.lock());
        let has_orders = !orders.is_empty();
        for order in orders {
            order(subscriptions, replies);
        }
        has_orders
    }

    pub fn stop(&self) {
        self.stops.store(true, Ordering::SeqCst);
        self.wake();
    }

    fn wake(&self) {
        if let Err(error) = self.waker.wake() {
            log::error!("cannot wake the Redis notification thread: {error}");
        }
    }

    fn run(&self, mut carrier: Carrier, home: &Home) -> io::Result<()> {
        let address = home.listens.to_string();
        let (mut told, mut replies) = (Vec::new(), Replies::new());
        let (mut subscriptions, mut progress) = (Subscriptions::default(), Progress::default());
        while !self.stops.load(Ordering::SeqCst) {
            self.carry_out(&mut subscriptions, &mut replies);
            replies.flush();
            progress.look_at(&subscriptions);
            if let Some(watch) = progress.ask(carrier.now()) {
                // `u64::MAX` suppresses member lists in replies, as only this node is polled.
                let by = if (home.users)().is_empty() {
                    By::Nobody
                } else {
                    By::Node
                };
                let ask = (Ask::Watch(by.sign(&watch.to_bytes())), u64::MAX);
                carrier.ask(0, (0, &address), progress.question, ask, PATIENCE);
            }
            carrier.wait(progress.due(), &mut told)?;
            for told in told.drain(..) {
                progress.heard(told, &(home.users)(), &mut subscriptions, &mut replies);
            }
            replies.flush();
        }
        self.orders.lock().clear();
        Ok(())
    }
}

impl Progress {
    /// Starts the watch with the first subscriber and stops it after the last.
    fn look_at(&mut self, subscriptions: &Subscriptions) {
        let after = match self.next {
            Some(_) if !subscriptions.is_empty() => return,
            _ => subscriptions.after(),
        };
        self.next = after.map(|after| Position::before(after + 1));
        self.failing_since = None;
        self.is_asking = false;
    }

    /// The next poll, if one is due.
    fn ask(&mut self, now: Duration) -> Option<Watch> {
        let from = self.next?;
        if self.is_asking || now < self.pause_until {
            return None;
        }
        self.is_asking = true;
        self.question += 1;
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
            Some(_) if !self.is_asking => self.pause_until,
            _ => Duration::MAX,
        }
    }

    /// Delivers the changes in a poll's reply.
    fn heard(
        &mut self,
        told: Told,
        users: &Users,
        subscriptions: &mut Subscriptions,
        replies: &mut Replies,
    ) {
        if !self.is_asking || told.tag != self.question {
            return;
        }
        self.is_asking = false;
        let reply = match told.result.map(|answered| answered.answer) {
            Ok(Answer::Reply(bytes)) => codec::decode(&bytes).ok(),
            _ => None,
        };
        match reply {
            Some(Reply::Changes(Changes { changes, next })) => {
                self.next = Some(next);
                self.failing_since = None;
                for change in &changes {
                    // Read permission is checked at delivery time.
                    let may_know = |client: &Profile| {
                        if client.who().is_provisional() {
                            client
                                .line
                                .cut("it subscribed, and its later login is unconfirmed");
                        }
                        let key = Range::one(&change.key);
                        users.allow(client.by(), Right::Read, key).is_ok()
                    };
                    subscriptions.tell(change, |client, message| {
                        if may_know(client) {
                            client.push(|version, out| message.write(version, out), replies);
                        }
                    });
                    let keepers = subscriptions.keepers(change.revision);
                    for (client, copies) in keepers.filter(|(client, _)| may_know(client)) {
                        client.push(|_, out| copies.changed(&change.key, out), replies);
                    }
                }
            }
            Some(Reply::Forgotten(_)) => {
                let why = "undelivered changes were compacted from the history (--history-bytes)";
                self.disconnect(subscriptions, why);
            }
            _ => {
                self.pause_until = told.at + PAUSE;
                let since = *self.failing_since.get_or_insert(told.at);
                if told.at.saturating_sub(since) >= MAX_SILENCE {
                    let why = "this node does not follow the log, so the client would miss changes";
                    self.disconnect(subscriptions, why);
                }
            }
        }
    }

    fn disconnect(&mut self, subscriptions: &mut Subscriptions, why: &str) {
        self.next = None;
        for client in subscriptions.clear() {
            client.line.cut(why);
        }
    }
}

impl Profile {
    /// Sends a push message, or disconnects a client whose output buffer is full.
    fn push(&self, message: impl FnOnce(Version, &mut Vec<u8>), replies: &mut Replies) {
        let unread = self.line.queued();
        if unread > MAX_UNREAD {
            let why = format!("subscriber output buffer limit exceeded: {unread} bytes unread");
            return self.line.cut(&why);
        }
        let version = self.said.lock().version;
        self.line.queue(|out| message(version, out), replies);
    }
}
