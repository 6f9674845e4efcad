//! The state that all etcd calls of a node share.

use std::cell::Cell;
use std::io;
use std::ops::Deref;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::auth::Tokens;
use super::headers::Headers;
use super::load::Loads;
use super::watch::Hub;
use crate::net::{NodeContext, Service};
use crate::redis::forwarder::Forwarder;
use crate::redis::workers::Workers;

/// The servers of this process. A protocol's factory is a plain function, and cannot capture one.
static SERVERS: Mutex<Vec<Weak<Shared>>> = Mutex::new(Vec::new());

thread_local! {
    /// Whether the event loop is reading a connection, after which it flushes without a wake-up.
    static IS_READING: Cell<bool> = const { Cell::new(false) };
}

/// Work that needs the event loop's access to the node.
type Task = Box<dyn FnOnce(&mut dyn Service) + Send>;

/// Serves the calls of any transport.
#[derive(Clone)]
pub(crate) struct Server(Arc<Shared>);

pub(crate) struct Shared {
    pub(super) context: NodeContext,
    pub(super) forwarder: Arc<Forwarder>,
    pub(super) headers: Arc<Headers>,
    pub(super) hub: Arc<Hub>,
    pub(super) workers: Workers,
    pub(super) loads: Loads,
    pub(super) tokens: Tokens,
    tasks: Mutex<Vec<Task>>,
}

impl Deref for Server {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

impl Server {
    pub(super) fn start(context: NodeContext, forwarder: Arc<Forwarder>) -> io::Result<Self> {
        let headers = Arc::new(Headers::new(&context.cluster));
        let (led, named) = (headers.clone(), headers.clone());
        let hub = Hub::start(
            Arc::new(move || led.has_leader()),
            Arc::new(move |revision| named.at(revision)),
        )?;
        let shared = Arc::new(Shared {
            context,
            forwarder,
            headers,
            hub,
            workers: Workers::default(),
            loads: Loads::of_node(),
            tokens: Tokens::default(),
            tasks: Mutex::default(),
        });
        let mut servers = SERVERS.lock();
        servers.retain(|it| it.strong_count() > 0);
        servers.push(Arc::downgrade(&shared));
        Ok(Self(shared))
    }

    /// The server of this node, if [`host`](super::host) has started one.
    pub fn of(node: &NodeContext) -> Option<Self> {
        let servers = SERVERS.lock().clone();
        let mut servers = servers.iter().filter_map(Weak::upgrade);
        let found = servers.find(|it| Arc::ptr_eq(&it.context.wake, &node.wake));
        found.map(Self)
    }

    /// Whether the node leads, or hears a leader.
    pub fn has_leader(&self) -> bool {
        self.headers.has_leader()
    }

    pub(super) fn on_event_loop(&self, task: impl FnOnce(&mut dyn Service) + Send + 'static) {
        if !self.workers.is_stopping() {
            self.tasks.lock().push(Box::new(task));
            self.wake();
        }
    }

    /// Makes the event loop call [`flush`](Self::flush).
    pub(super) fn wake(&self) {
        if !IS_READING.get() {
            (self.context.wake)();
        }
    }

    /// Submits queued work, on the event loop. Returns whether the node received any.
    pub(super) fn flush(&self, node: &mut dyn Service) -> bool {
        if self.headers.node.get().is_none()
            && let Some(local) = node.local_node()
        {
            self.hub.attach(self.headers.node.get_or_init(|| local));
        }
        let tasks = std::mem::take(&mut *self.tasks.lock());
        let has_tasks = !tasks.is_empty();
        for task in tasks {
            task(node);
        }
        self.forwarder.flush(node) || has_tasks
    }

    /// Drops all unfinished work, which refers to this server.
    pub(super) fn stop(&self) {
        self.forwarder.stop();
        self.workers.stop();
        self.hub.stop();
        let tasks = std::mem::take(&mut *self.tasks.lock());
        drop(tasks);
    }
}

/// Runs the event loop's handling of input, whose requests need no wake-up.
pub(super) fn while_reading<T>(read: impl FnOnce() -> T) -> T {
    IS_READING.set(true);
    let result = read();
    IS_READING.set(false);
    result
}
