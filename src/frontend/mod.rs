//! The `etcd` and `http` front ends, the `grpc` server below them, and what they share with
//! the [Redis front end](crate::redis).
//!
//! A front end parses a request, translates it for the store, and encodes the result. The rules in
//! between are the same on every protocol, and each has one file:
//!
//! | file | rule |
//! | --- | --- |
//! | [`access`] | whether a login is still valid |
//! | [`forwarder`] | how a request reaches the leader, and when it is [given up](forwarder::policy) |
//! | [`local_read`] | when an expensive read runs, and with what budget |
//! | [`local_state`] | on which state an expensive read runs |
//! | [`metrics`] | how a request is counted |
//! | [`workers`] | which long work runs off the event loop |

pub(crate) mod access;
#[cfg(feature = "cli")]
pub(crate) mod etcd;
pub(crate) mod forwarder;
#[cfg(feature = "cli")]
pub(crate) mod grpc;
#[cfg(feature = "cli")]
pub mod http;
pub(crate) mod local_read;
pub(crate) mod local_state;
pub(crate) mod metrics;
pub(crate) mod slow_reader;
pub(crate) mod workers;

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use mio::Waker;
use parking_lot::Mutex;

use crate::net::{NodeContext, Service};
use forwarder::{Clock, Forwarder};
use workers::Workers;

thread_local! {
    /// Whether the event loop is reading a connection, after which it flushes without a wake-up.
    static IS_READING: Cell<bool> = const { Cell::new(false) };
}

/// Work that needs the event loop's access to the node.
type Task = Box<dyn FnOnce(&mut dyn Service) + Send>;

/// The shared layer of one node. Queued work holds references to the layer, so a front end must
/// call [`stop`](Self::stop) to break that cycle.
pub(crate) struct Frontend {
    pub context: NodeContext,
    pub forwarder: Arc<Forwarder>,
    pub workers: Arc<Workers>,
    tasks: Mutex<Vec<Task>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Frontend {
    /// Starts the `forward` thread, and passes the layer to `serve`, which starts front ends.
    pub fn start<T>(
        context: NodeContext,
        serve: impl FnOnce(&Arc<Self>) -> io::Result<T>,
    ) -> io::Result<T> {
        let multiplexer = Forwarder::multiplexer(&context)?;
        let origin = multiplexer.start();
        let clock = Box::new(move || origin.elapsed());
        let frontend = Self::new(context, clock, multiplexer.waker()?)?;

        let forwarder = frontend.forwarder.clone();
        let thread = thread::Builder::new().name("forward".into());
        *frontend.thread.lock() = Some(thread.spawn(move || {
            if let Err(error) = forwarder.forward(multiplexer) {
                log::error!("request forwarding stopped: {error}");
            }
        })?);

        serve(&frontend).inspect_err(|_| frontend.stop())
    }

    /// A layer without the `forward` thread, which reaches only its own node. For tests.
    #[cfg(any(test, feature = "unstable"))]
    pub fn without_thread(context: NodeContext, clock: Clock) -> io::Result<Arc<Self>> {
        // Nothing waits on this waker: the caller polls.
        Self::new(context, clock, Waker::new(mio::Poll::new()?.registry(), mio::Token(0))?)
    }

    fn new(context: NodeContext, clock: Clock, waker: Waker) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            forwarder: Forwarder::new(context.clone(), clock, waker)?,
            context,
            workers: Arc::default(),
            tasks: Mutex::default(),
            thread: Mutex::default(),
        }))
    }

    /// Whether the node's log has stopped advancing, so that waiting clients should use another
    /// node. The node probes the leader only when asked, so a caller must poll.
    pub fn is_stalled(&self) -> bool {
        self.forwarder.node().is_some_and(|node| node.api.is_stalled())
    }

    /// Whether the node knows that it is no longer a member.
    pub fn is_removed(&self) -> bool {
        self.forwarder.node().is_some_and(|node| node.api.is_removed())
    }

    /// Queues a task for the next [`flush`](Self::flush), from any thread.
    pub fn on_event_loop(&self, task: impl FnOnce(&mut dyn Service) + Send + 'static) {
        if !self.workers.is_stopping() {
            self.tasks.lock().push(Box::new(task));
            self.wake();
        }
    }

    /// Makes the event loop call [`flush`](Self::flush).
    pub fn wake(&self) {
        if !IS_READING.get() {
            self.context.api.wake();
        }
    }

    /// Submits queued work, on the event loop. Returns whether the node received any.
    pub fn flush(&self, node: &mut dyn Service) -> bool {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        let has_tasks = !tasks.is_empty();
        for task in tasks {
            task(node);
        }
        self.forwarder.flush(node) || has_tasks
    }

    /// Ends the threads and drops all unfinished work. The front ends of a node stop together, so
    /// each of them may call this.
    pub fn stop(&self) {
        self.forwarder.stop();
        self.workers.stop();
        let tasks = std::mem::take(&mut *self.tasks.lock());
        drop(tasks);

        let thread = self.thread.lock().take();
        if let Some(thread) = thread.filter(|handle| handle.thread().id() != thread::current().id())
        {
            // A thread that panicked has reported the panic itself.
            let _ = thread.join();
        }
    }
}

/// Runs the event loop's handling of input, whose requests need no wake-up.
#[cfg(feature = "cli")]
pub(crate) fn while_reading<T>(read: impl FnOnce() -> T) -> T {
    IS_READING.set(true);
    let result = read();
    IS_READING.set(false);
    result
}
