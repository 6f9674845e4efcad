//! The threads of a node. No thread decides anything: each carries inputs to the replica and acts
//! on their consequences.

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

/// The threads of a node, for whose end [`join`](Self::join) waits.
#[derive(Default)]
pub(crate) struct Threads {
    ids: Vec<ThreadId>,
    running: Mutex<Vec<JoinHandle<()>>>,
}

impl Threads {
    /// Starts one more thread; see [`spawn`].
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

    /// Waits until all threads have ended, also if several callers wait at the same time. A thread
    /// of the node itself does not wait: it would wait for its own end.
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
