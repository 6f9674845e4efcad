//! Tells clients that have subscribed to it what happens to keys.
//!
//! One thread has all subscriptions of a node. As long as there are any, it watches the store as
//! any client may, at its own node. So clients are told what this node executes, in that order, and
//! a change of leader does not concern them. What a client asks of its subscriptions is an *order*,
//! which the thread carries out between two changes. So nobody needs a lock, and no message of a
//! channel overtakes the answer to the client's command.
//!
//! A client that is still connected has missed nothing. If it cannot be told everything, because it
//! does not read, the history does not reach back far enough, or the node does not follow the log,
//! its connection ends.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use mio::Waker;
use parking_lot::Mutex;

use super::channels::Channels;
use super::talk::Profile;
use super::value::Version;
use crate::client::{Carrier, Told};
use crate::kv::{Changes, Position, Reply, Values, Watch};
use crate::net::{Home, Replies};
use crate::users::{By, Range, Right, Users};
use crate::wire::client::{Answer, Ask};
use crate::wire::codec;

/// How many bytes may wait for a client that does not read, as in Redis.
const MAX_UNREAD: usize = 32 << 20;

/// How many bytes of changes the thread takes at a time, between two looks at its orders.
const PAGE: u32 = 64 << 10;

/// How long a question about changes waits for its answer. A node notices that it lags only when it
/// gets a new question.
const PATIENCE: Duration = Duration::from_secs(1);

/// How long the node may refuse questions before its subscribers are disconnected. An election
/// takes less.
const MAX_SILENCE: Duration = Duration::from_secs(2);

/// How long the thread waits if the node does not answer, for instance because it knows no leader.
const PAUSE: Duration = Duration::from_millis(50);

/// The subscriptions of a node.
pub type Subscriptions = Channels<Arc<Profile>>;

/// What the thread carries out between two changes.
type Order = Box<dyn FnOnce(&mut Subscriptions, &mut Replies) + Send>;

/// The way to the thread that tells clients of changes.
pub struct Feed {
    /// A client has one order under way at a time, and one when it leaves. So there are no more
    /// than clients.
    orders: Mutex<Vec<Order>>,
    waker: Waker,
    stops: AtomicBool,
}

/// How far the thread has told the clients.
#[derive(Default)]
struct Progress {
    /// Where to go on; `None` while nobody has subscribed.
    next: Option<Position>,
    /// Whether a question is under way.
    is_asking: bool,
    /// The number of the last question. The answer to an earlier one comes too late.
    question: usize,
    /// No question is asked before this moment.
    pause_until: Duration,
    /// Since when every question has failed.
    failing_since: Option<Duration>,
}

impl Feed {
    /// Without a thread: whoever has it [carries the orders out](Self::carry_out).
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
                log::error!("cannot tell clients of changes any more: {error}");
            }
        })?;
        Ok((feed, thread))
    }

    /// Has the thread carry something out.
    pub fn order(&self, order: impl FnOnce(&mut Subscriptions, &mut Replies) + Send + 'static) {
        let mut orders = self.orders.lock();
        // When the thread has ended, the order is dropped, and the client's connection ends.
        if !self.stops.load(Ordering::SeqCst) {
            orders.push(Box::new(order));
            drop(orders);
            self.wake();
        }
    }

    /// Carries out all orders that have come. Returns whether there were any.
    pub fn carry_out(&self, subscriptions: &mut Subscriptions, replies: &mut Replies) -> bool {
        let orders = std::mem::take(&mut *self.orders.lock());
        let has_orders = !orders.is_empty();
        for order in orders {
            order(subscriptions, replies);
        }
        has_orders
    }

    /// Ends the thread.
    pub fn stop(&self) {
        self.stops.store(true, Ordering::SeqCst);
        self.wake();
    }

    fn wake(&self) {
        if let Err(error) = self.waker.wake() {
            log::error!("cannot wake the thread that tells clients of changes: {error}");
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
                // No list of members is newer: the answers need not bring any, because only this
                // node is asked.
                let by = match (home.users)().is_empty() {
                    true => By::Nobody,
                    false => By::Node,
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
    /// Begins when the first client has subscribed, and stops when the last one has left.
    fn look_at(&mut self, subscriptions: &Subscriptions) {
        let after = match self.next {
            Some(_) if !subscriptions.is_empty() => return,
            _ => subscriptions.after(),
        };
        self.next = after.map(|after| Position::before(after + 1));
        self.failing_since = None;
        self.is_asking = false;
    }

    /// The next question, if it is time for one.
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

    /// When the thread has to ask, if nothing happens before.
    fn due(&self) -> Duration {
        match self.next {
            Some(_) if !self.is_asking => self.pause_until,
            _ => Duration::MAX,
        }
    }

    /// Tells the clients what the node has answered.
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
                    // Each client is told only of keys that it may read at this moment.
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
                let why = "more has changed than the history keeps (--history-bytes) before the \
                           client could be told";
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
    /// Sends the client a message that it has not asked for.
    fn push(&self, message: impl FnOnce(Version, &mut Vec<u8>), replies: &mut Replies) {
        let unread = self.line.queued();
        if unread > MAX_UNREAD {
            let why = format!("it does not read what it has subscribed to: {unread} bytes wait");
            return self.line.cut(&why);
        }
        let version = self.said.lock().version;
        self.line.queue(|out| message(version, out), replies);
    }
}
