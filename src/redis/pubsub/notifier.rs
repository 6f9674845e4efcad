//! The `feed` thread, which delivers messages, keyspace notifications and cache invalidations, and
//! wakes blocked clients.
//!
//! The thread owns all [`Listeners`]. While there are any, it follows the local store's feed, so
//! clients see what happens in apply order, unaffected by leader changes. Subscription commands run
//! on it as jobs between changes: they need no lock, and no message overtakes their reply.
//!
//! A connected subscriber has missed nothing. It is disconnected if it does not read, if its
//! undelivered changes were compacted, or if the node stops following the log.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use mio::Waker;
use parking_lot::Mutex;

use super::blocking::Waiters;
use super::counts::Counts;
use super::subscriptions::{Name, Subscriptions};
use crate::client::{Completion, Multiplexer};
use crate::kv::feed::{Effect, Feed, Notice};
use crate::kv::redis::state::subscribers::Topic;
use crate::kv::{Position, Reply, Revision, Watch};
use crate::net::{NodeContext, Replies};
use crate::redis::client::info::ClientInfo;
use crate::redis::failover::{self, KnownLeader};
use crate::redis::server::Server;
use crate::resp::{Value, Version};
use crate::users::{Range, Right, Users};
use crate::wire::client::{Answer, Ask};
use crate::wire::codec;

/// Bytes of notices delivered between checks for jobs.
const PAGE: u32 = 256 << 10;
/// The long-poll timeout. A node notices that it lags only when it gets a new poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long polls may fail before clients are disconnected. Longer than an election.
const MAX_SILENCE: Duration = Duration::from_secs(2);
/// The delay after a failed poll, for example without a leader.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How often the leader is checked for Sentinel clients, and blocked clients for a hang-up.
const CHECK: Duration = Duration::from_millis(100);
/// How long the thread keeps polling the store for changes after the last subscriber or blocked
/// client has gone. A queue worker blocks again right after each job, and would otherwise make the
/// thread stop and restart its watch every time.
const LINGER: Duration = Duration::from_millis(200);

/// The subscribers and blocked clients of a node.
#[derive(Default)]
pub struct Listeners {
    pub subscriptions: Subscriptions,
    pub counts: Counts,
    pub waiters: Waiters,
    /// The thread's clock.
    pub now: Duration,
}

type Job = Box<dyn FnOnce(&mut Listeners, &mut Replies) + Send>;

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
    /// The next notice to deliver; `None` without listeners.
    next: Option<Position>,
    /// The revision since which no notice was missed.
    first: Revision,
    needed_at: Duration,
    is_polling: bool,
    /// The id of the latest poll. Replies to earlier polls are ignored.
    poll_id: usize,
    pause_until: Duration,
    failing_since: Option<Duration>,
}

impl Notifier {
    /// `waker` belongs to the multiplexer that [`run`](Self::run) will get.
    pub fn new(waker: Waker) -> Self {
        Self {
            jobs: Mutex::default(),
            waker,
            is_stopping: AtomicBool::new(false),
        }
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
        server: &Arc<Server>,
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
        listeners.report_counts(server);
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
    pub fn run(&self, mut multiplexer: Multiplexer, server: &Arc<Server>) -> io::Result<()> {
        let address = server.context.listens.to_string();
        let (mut completions, mut replies) = (Vec::new(), Replies::new());
        let (mut listeners, mut progress) = (Listeners::default(), Progress::default());
        let (mut leader, mut check_at) = (KnownLeader::default(), Duration::ZERO);
        while !self.is_stopping.load(Ordering::SeqCst) {
            self.run_jobs(server, &mut listeners, &mut replies, || multiplexer.now());
            let now = listeners.now;
            if now >= check_at {
                check_at = now + CHECK;
                announce(
                    &mut leader,
                    &server.context,
                    &listeners.subscriptions,
                    &mut replies,
                );
                listeners.waiters.sweep(&mut replies);
            }
            listeners.waiters.time_out(now, &mut replies);
            progress.sync_with(&listeners);
            let delivered = progress.first..progress.next.map_or(0, |next| next.revision);
            listeners.waiters.wake(server, delivered, &mut replies);
            replies.flush();
            if let Some(watch) = progress.next_poll(now) {
                // `u64::MAX` suppresses member lists in replies, as only this node is polled.
                let ask = (
                    Ask::Watch(server.own_principal().with_header(&watch.to_bytes())),
                    u64::MAX,
                );
                multiplexer.ask(0, (0, &address), progress.poll_id, ask, POLL_TIMEOUT);
            }
            let check = progress.next.map(|_| check_at);
            let due = [
                progress.due(),
                check,
                listeners.waiters.first_deadline(),
                listeners.renewal(),
            ];
            multiplexer.wait(
                due.into_iter().flatten().min().unwrap_or(Duration::MAX),
                &mut completions,
            )?;
            // A subscription that came meanwhile may be older than what the poll has brought.
            self.run_jobs(server, &mut listeners, &mut replies, || multiplexer.now());
            for completion in completions.drain(..) {
                progress.on_reply(completion, server, &mut listeners, &mut replies);
            }
        }
        Ok(())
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
    if subscriptions.subscribers(&name) == 0 {
        *leader = KnownLeader::default();
        return;
    }
    for text in leader.update(&(context.look)().status) {
        let message = Value::Push(vec![
            Value::text("message"),
            Value::Bulk(name.1.clone()),
            Value::text(text),
        ]);
        for client in subscriptions.listeners(&name, Revision::MAX) {
            client.push(|version, out| message.write(version, out), replies);
        }
    }
}

impl Progress {
    /// Starts the watch with the first listener and stops it after the last.
    fn sync_with(&mut self, listeners: &Listeners) {
        if !listeners.subscriptions.is_empty() || !listeners.waiters.is_empty() {
            self.needed_at = listeners.now;
        }
        if self.next.is_some() && listeners.now <= self.needed_at + LINGER {
            return;
        }
        let subscribed = listeners.subscriptions.after().map(|after| after + 1);
        self.restart(subscribed.into_iter().chain(listeners.waiters.from()).min());
    }

    fn restart(&mut self, from: Option<Revision>) {
        (self.next, self.first) = (from.map(Position::before), from.unwrap_or(0));
        (self.failing_since, self.is_polling) = (None, false);
    }

    /// The next poll, if one is due.
    fn next_poll(&mut self, now: Duration) -> Option<Watch> {
        let from = self
            .next
            .filter(|_| !self.is_polling && now >= self.pause_until)?;
        self.is_polling = true;
        self.poll_id += 1;
        Some(Feed::watch(from, PAGE))
    }

    /// When the next poll is due.
    fn due(&self) -> Option<Duration> {
        self.next
            .filter(|_| !self.is_polling)
            .map(|_| self.pause_until)
    }

    /// Delivers the notices in a poll's reply.
    fn on_reply(
        &mut self,
        completion: Completion,
        server: &Arc<Server>,
        listeners: &mut Listeners,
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
            Some(Reply::Value(Some(ref page)))
                if let Some((next, notices)) = Feed::read_page(page) =>
            {
                (self.next, self.failing_since) = (Some(next), None);
                let users = (server.context.users)();
                for notice in notices {
                    listeners.waiters.notice(&notice);
                    deliver(&notice, &users, &listeners.subscriptions, replies);
                }
            }
            Some(Reply::Changes(nothing)) => {
                (self.next, self.failing_since) = (Some(nothing.next), None)
            }
            Some(Reply::Forgotten(oldest)) => {
                let why = "undelivered changes were compacted from the history (--history-bytes)";
                listeners
                    .subscriptions
                    .clear()
                    .iter()
                    .for_each(|client| client.conn.cut(why));
                self.restart(Some(oldest));
                listeners.waiters.wake_all(server, replies);
            }
            _ => {
                self.pause_until = completion.at + RETRY_DELAY;
                let since = *self.failing_since.get_or_insert(completion.at);
                if completion.at.saturating_sub(since) >= MAX_SILENCE {
                    let why = "this node does not follow the log, so the client would miss changes";
                    listeners
                        .subscriptions
                        .clear()
                        .iter()
                        .for_each(|client| client.conn.cut(why));
                    listeners.waiters.unblock(
                        |_| true,
                        &Value::error(format!("CLUSTERDOWN {why}")),
                        replies,
                    );
                    self.restart(None);
                }
            }
        }
    }
}

fn deliver(notice: &Notice, users: &Users, subscriptions: &Subscriptions, replies: &mut Replies) {
    // Read permission is checked at delivery time.
    let may_read = |client: &ClientInfo| {
        if client.who().is_provisional() {
            client
                .conn
                .cut("it subscribed, and its later login is unconfirmed");
        }
        users
            .allow(client.principal(), Right::Read, Range::one(notice.name))
            .is_ok()
    };
    subscriptions.publish(notice, |client, message| {
        if may_read(client) {
            client.push(|version, out| message.write(version, out), replies);
        }
    });
    if matches!(notice.effect, Effect::Message(_) | Effect::ShardMessage(_)) {
        return;
    }
    // Checked first, so that a change does not lock every tracker's connection.
    let trackers = subscriptions
        .trackers(notice.revision)
        .filter(|(_, it)| it.may_have(notice.name));
    for (client, tracking) in trackers.filter(|(client, _)| may_read(client)) {
        client.push(
            |version, out| {
                // The client may have gone back to RESP2, which has no push messages.
                if version == Version::Three {
                    tracking.changed(&Bytes::copy_from_slice(notice.name), out);
                }
            },
            replies,
        );
    }
}
