//! Runs an expensive read on a `large` thread, on a [copy](super::local_state) of the local state.
//!
//! A read first gets a part of the budget, so that several run in parallel. One that needs more
//! runs again, alone, with the whole budget.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use super::forwarder::Forwarder;
use super::local_state::{self, NoState, Position};
use super::workers::{Kind, Owner, Workers};
use crate::client::LONGEST_CALL;
use crate::kv::Kv;
use crate::kv::policy::budget;

/// The first attempt gets one of this many parts of the budget.
const BUDGET_PARTS: u64 = 8;
/// How long the read of a [half-closed](Client::HalfClosed) client may wait, or delay other reads.
const HALF_CLOSED_WAIT: Duration = Duration::from_secs(2);
/// How long a read waits for a slow client before it yields its thread to other clients.
const TURN: Duration = Duration::from_millis(5);

/// The part of a read that depends on the protocol.
pub trait Read: Send + 'static {
    type Output;

    /// Reads with one of `parts` parts of the budget. `None` asks for the whole budget.
    fn attempt(&mut self, state: &Kv, parts: u64) -> Option<Self::Output>;

    fn finish(self, result: Result<Self::Output, NoState>);
}

/// The state of the connection that waits for a read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Client {
    Waiting,
    /// The client has too much to read, so a further reply must wait.
    Behind,
    /// TCP does not tell a client that has left from one that only closed its sending half.
    HalfClosed,
    Closed,
}

/// Decides when a read runs, and when it is given up.
#[derive(Clone)]
pub struct Driver {
    pub forwarder: Arc<Forwarder>,
    pub workers: Arc<Workers>,
    pub client: Arc<dyn Fn() -> Client + Send + Sync>,
    pub position: Position,
    /// When the read began to wait, on the forwarder's clock.
    pub began: Duration,
}

impl Driver {
    pub fn start(self, owner: Owner, read: impl Read) {
        let workers = self.workers.clone();
        workers.submit(owner, move || self.run(owner, read));
    }

    /// Waits for the copy.
    pub fn state(&self) -> Result<Box<Kv>, NoState> {
        local_state::copy_at(self.forwarder.node(), self.position, || self.check())
    }

    fn run(self, owner: Owner, mut read: impl Read) {
        if self.must_wait_for_client() {
            thread::sleep(TURN);
            return self.start(owner, read);
        }

        if let Some(result) = self.attempt(&mut read, BUDGET_PARTS).transpose() {
            return read.finish(result);
        }

        // The wait starts again, or a long first attempt would end a half-closed client's read.
        let second = Self { began: self.forwarder.now(), ..self.clone() };
        // Held until the reply is encoded, which takes as much memory as the read.
        let _whole = second.workers.whole_budget();
        // The previous holder of the budget may have just filled this client's buffer.
        if second.must_wait_for_client() {
            return self.start(owner, read);
        }

        let result = second.attempt(&mut read, 1).transpose();
        read.finish(result.expect("a read with the whole budget is answered"));
    }

    fn attempt<R: Read>(&self, read: &mut R, parts: u64) -> Result<Option<R::Output>, NoState> {
        let state = self.state()?;
        let driver = self.clone();
        let must_end = move || driver.is_abandoned(|| driver.workers.has_waiting(Kind::Read));
        budget::unless_abandoned(must_end, || read.attempt(&state, parts)).ok_or(NoState::Stopped)
    }

    fn must_wait_for_client(&self) -> bool {
        (self.client)() == Client::Behind && self.check().is_ok()
    }

    /// Whether the read may go on waiting.
    fn check(&self) -> Result<(), NoState> {
        if self.is_abandoned(|| true) {
            Err(NoState::Stopped)
        } else if self.waited() > LONGEST_CALL {
            Err(NoState::TimedOut)
        } else {
            Ok(())
        }
    }

    /// A half-closed client still gets its reply, unless the node `is_busy`.
    fn is_abandoned(&self, is_busy: impl Fn() -> bool) -> bool {
        self.workers.is_stopping()
            || match (self.client)() {
                Client::Closed => true,
                Client::HalfClosed => self.waited() > HALF_CLOSED_WAIT && is_busy(),
                Client::Waiting | Client::Behind => false,
            }
    }

    fn waited(&self) -> Duration {
        self.forwarder.now().saturating_sub(self.began)
    }
}

#[cfg(test)]
mod tests;
