//! etcd's Watch service, and the waits of Lock and Election.
//!
//! The `etcd-watch` thread follows copies of the local node's [`Events`], so any node serves
//! watches. All decisions are made by the [`Engine`], which is fed with copies, requests and the
//! time. This file connects it to the node and to the callers.

mod delivery;
mod engine;
mod inbox;
mod page;
mod request;
mod serve;
mod source;
#[cfg(any(test, feature = "unstable"))]
pub(crate) mod stepped;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use parking_lot::Mutex;

use super::call::Sink;
use super::{pb, status};
use crate::kv::etcd::request::Keys;
use crate::kv::{Events, Kv, Revision};
use crate::memory::{Pool, Purpose};
use crate::net::LocalNode;
use crate::users::Principal;
pub(super) use engine::LEADERLESS;
use engine::{Engine, Input};
use inbox::{Charge, Inbox};
use request::Request;
use source::Ask;

/// Identifies a stream or a watch on this node. Clients see other ids.
type Id = u64;
type Callback = Box<dyn FnOnce() + Send>;
type HasLeader = Arc<dyn Fn() -> bool + Send + Sync>;
type Header = Arc<dyn Fn(Revision) -> pb::ResponseHeader + Send + Sync>;

/// A handle to the `etcd-watch` thread.
pub(crate) struct Hub {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

struct Shared {
    inbox: Inbox,
    node: OnceLock<LocalNode>,
    last_id: Arc<AtomicU64>,
    /// The bytes of the unanswered requests of all streams.
    queued: Pool,
}

/// One call of `Watch`. Dropping it cancels its watches.
pub(crate) struct Stream {
    id: Id,
    shared: Arc<Shared>,
    sink: Arc<dyn Sink>,
    /// The bytes of its unanswered requests.
    queued: Pool,
}

/// A wait for a change. Dropping it cancels the wait, unless the callback is about to run.
pub(crate) struct Waiting {
    id: Id,
    shared: Arc<Shared>,
}

impl Hub {
    pub fn start(has_leader: HasLeader, header: Header) -> io::Result<Arc<Self>> {
        let shared = Arc::new(Shared {
            inbox: Inbox::default(),
            node: OnceLock::new(),
            last_id: Arc::default(),
            queued: Pool::of(Purpose::EtcdWatchRequests),
        });

        let engine = Engine::new(has_leader, header, shared.last_id.clone());
        let for_thread = shared.clone();
        let builder = thread::Builder::new().name("etcd-watch".into());
        let thread = Mutex::new(Some(builder.spawn(move || run(&for_thread, engine))?));
        Ok(Arc::new(Self { shared, thread }))
    }

    /// Gives the thread access to its node. Requests wait until then.
    pub fn attach(&self, node: &LocalNode) {
        if self.shared.node.get().is_none() && self.shared.node.set(node.clone()).is_ok() {
            node.memory.adopt(&self.shared.queued);
            self.shared.inbox.put(Input::Wake);
        }
    }

    /// Ends all streams and waits, and joins the thread.
    pub fn stop(&self) {
        self.shared.inbox.close();
        let thread = self.thread.lock().take();
        if let Some(thread) = thread
            && thread.thread().id() != thread::current().id()
            && thread.join().is_err()
        {
            log::error!("the thread for etcd watches has panicked");
        }
    }

    pub fn open(&self, principal: Principal, requires_leader: bool, sink: Arc<dyn Sink>) -> Stream {
        self.add(engine::Client::new(principal, requires_leader, sink))
    }

    /// Ends a keep-alive stream when a running watch that requires a leader would end.
    pub fn end_without_leader(&self, sink: Arc<dyn Sink>) -> Stream {
        self.add(engine::Client::of_keep_alive(sink))
    }

    fn add(&self, client: engine::Client) -> Stream {
        let id = next_id(&self.shared.last_id);
        let sink = client.sink.clone();
        if !self.shared.inbox.put(Input::Open(id, client)) {
            sink.finish(status::STOPPED);
        }
        Stream { id, shared: self.shared.clone(), sink, queued: Pool::fixed(inbox::STREAM_BYTES) }
    }

    /// Calls `then` once one of the keys changes after the revision `after`, or that can no longer
    /// be known. It runs on the hub's thread with no lock held, and must not block.
    pub fn on_change(&self, keys: Keys, after: Revision, then: Callback) -> Waiting {
        let id = next_id(&self.shared.last_id);
        let shared = self.shared.clone();
        shared.inbox.put(Input::Wait(id, keys, after, then));
        Waiting { id, shared }
    }
}

impl Drop for Hub {
    fn drop(&mut self) {
        self.shared.inbox.close();
    }
}

impl Stream {
    /// Queues a request. Never blocks.
    pub fn request(&self, request: pb::WatchRequest) {
        let Some(request) = Request::new(request) else {
            return;
        };
        match Charge::new(request.bytes(), &self.queued, &self.shared.queued) {
            Some(charge) => {
                let input = Input::Request(self.id, request, charge);
                self.shared.inbox.put(input);
            }
            // The thread drops the stream when it finds the sink closed.
            None => self.sink.finish(inbox::too_many_requests()),
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.shared.inbox.put(Input::Close(self.id));
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.shared.inbox.put(Input::StopWaiting(self.id));
    }
}

fn next_id(last: &AtomicU64) -> Id {
    last.fetch_add(1, Ordering::Relaxed) + 1
}

/// The body of the thread.
fn run(shared: &Arc<Shared>, mut engine: Engine) {
    let began = Instant::now();
    let mut due = None;
    let mut is_open = true;
    let mut check_at = began;

    while is_open {
        let inputs;
        (inputs, is_open) = shared.inbox.take(due);

        let now = began.elapsed();
        inputs.into_iter().for_each(|input| engine.take(input, now));
        if is_open {
            due = engine.turn(now).map(|due| began + due);
        } else {
            engine.stop();
        }

        if let Some(node) = shared.node.get().filter(|_| is_open) {
            if !engine.is_idle() {
                if began + now >= check_at {
                    check_at = began + now + engine::SWEEP;
                    if node.api.is_removed() {
                        engine.give_up_on_node(&status::REMOVED);
                    } else if node.api.is_stalled() {
                        engine.give_up_on_node(&status::STALLED);
                    }
                }
                due = Some(due.map_or(check_at, |due| due.min(check_at)));
            }
            while let Some(ask) = engine.ask(now) {
                // The engine takes this copy of the events directly. In the inbox a newer copy
                // could arrive first, and the engine would then drop the one that new watches wait
                // for.
                if let Ask::Copy(_, purpose @ source::Purpose::Confirmed) = ask
                    && let Some((applied, events)) = node.api.try_events()
                    && let Ok(events) = events.downcast::<Events>()
                {
                    engine.take(Input::Copy(purpose, applied, events), now);
                    due = Some(began + now);
                } else {
                    forward(ask, node, shared);
                }
            }
        }

        engine.take_fired().into_iter().for_each(|then| then());
    }
}

/// Passes a question to the node, whose answer goes into the inbox.
fn forward(ask: Ask, node: &LocalNode, shared: &Arc<Shared>) {
    // The node keeps the callback, and `shared` keeps the node.
    let shared = Arc::downgrade(shared);
    let answer = move |input| {
        if let Some(shared) = shared.upgrade() {
            shared.inbox.put(input);
        }
    };
    if let Ask::Copy(_, purpose @ source::Purpose::Complete) = ask
        && let Some(kv) = node.api.copy().and_then(|state| state.downcast::<Kv>().ok())
    {
        return answer(Input::Copy(purpose, 0, Box::new(kv.events_with_keys())));
    }

    match ask {
        Ask::Confirm => {
            node.api.confirm_events(Box::new(move |is_ok| answer(Input::Confirmed(is_ok))))
        }
        Ask::Copy(index, purpose) => node.api.events(
            index,
            Box::new(move |applied, events| {
                if let Ok(events) = events.downcast::<Events>() {
                    answer(Input::Copy(purpose, applied, events));
                }
            }),
        ),
    }
}
