//! Spawns and joins a node's threads.

use std::sync::Arc;

use super::sync::Mutex;
use super::sync::thread::{self, JoinHandle, ThreadId};
use crate::machine::StateMachine;
use crate::node::shared::Shared;
use crate::node::{NodeError, StartError};

struct StopOnPanic<'a, S: StateMachine>(&'a Arc<Shared<S>>, &'static str);

impl<S: StateMachine> Drop for StopOnPanic<'_, S> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.stop(Some(NodeError::Panicked(self.1)));
        }
    }
}

pub(crate) struct Threads<S: StateMachine> {
    shared: Arc<Shared<S>>,
    ids: Vec<ThreadId>,
    running: Mutex<Vec<JoinHandle<()>>>,
}

impl<S: StateMachine> Threads<S> {
    pub fn new(shared: Arc<Shared<S>>) -> Self {
        Self { shared, ids: Vec::new(), running: Mutex::default() }
    }

    /// Starts a named thread, which stops the node if it fails or panics.
    pub fn start(
        &mut self,
        name: &'static str,
        run: impl FnOnce(&Arc<Shared<S>>) -> Result<(), NodeError> + Send + 'static,
    ) -> Result<(), StartError> {
        let shared = self.shared.clone();
        let body = move || {
            let _guard = StopOnPanic(&shared, name);
            if let Err(error) = run(&shared) {
                shared.stop(Some(error));
            }
        };

        let builder = thread::Builder::new().name(name.to_string());
        let thread = builder.spawn(body).map_err(StartError::Thread)?;
        self.ids.push(thread.thread().id());
        self.running.lock().push(thread);
        Ok(())
    }

    /// Joins all threads, and records the stop; safe to call concurrently. Returns at once on one of
    /// those threads.
    pub fn join(&self) {
        if self.ids.contains(&thread::current().id()) {
            return;
        }
        for thread in self.running.lock().drain(..) {
            // A thread that panicked has reported the panic itself.
            let _ = thread.join();
        }
        self.shared.record_clean_stop();
    }
}
