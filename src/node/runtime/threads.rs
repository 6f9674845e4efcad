//! Spawns and joins a node's threads.

use std::sync::Arc;

use super::sync::Mutex;
use super::sync::thread::{self, JoinHandle, ThreadId};
use crate::machine::StateMachine;
use crate::node::shared::Shared;
use crate::node::{NodeError, StartError};

/// Starts a named thread, which stops the node if it ends by an error or a panic.
fn spawn<S: StateMachine>(
    name: &'static str,
    shared: &Arc<Shared<S>>,
    run: impl FnOnce(&Arc<Shared<S>>) -> Result<(), NodeError> + Send + 'static,
) -> Result<JoinHandle<()>, StartError> {
    let shared = shared.clone();
    let body = move || {
        let _guard = StopOnPanic(&shared, name);
        if let Err(error) = run(&shared) {
            shared.stop(Some(error));
        }
    };
    let thread = thread::Builder::new().name(name.to_string());
    thread.spawn(body).map_err(StartError::Thread)
}

struct StopOnPanic<'a, S: StateMachine>(&'a Arc<Shared<S>>, &'static str);

impl<S: StateMachine> Drop for StopOnPanic<'_, S> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.stop(Some(NodeError::Panicked(self.1)));
        }
    }
}

#[derive(Default)]
pub(crate) struct Threads {
    ids: Vec<ThreadId>,
    running: Mutex<Vec<JoinHandle<()>>>,
}

impl Threads {
    pub fn start<S: StateMachine>(
        &mut self,
        name: &'static str,
        shared: &Arc<Shared<S>>,
        run: impl FnOnce(&Arc<Shared<S>>) -> Result<(), NodeError> + Send + 'static,
    ) -> Result<(), StartError> {
        let thread = spawn(name, shared, run)?;
        self.ids.push(thread.thread().id());
        self.running.lock().push(thread);
        Ok(())
    }

    /// Joins all threads; safe to call concurrently. Returns at once on one of those threads.
    pub fn join(&self) {
        if self.ids.contains(&thread::current().id()) {
            return;
        }
        for thread in self.running.lock().drain(..) {
            // A thread that panicked has reported the panic itself.
            let _ = thread.join();
        }
    }
}
