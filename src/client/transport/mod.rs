//! Client transports: the [`Transport`] trait, its blocking implementation (`tcp`, over shared
//! `connection`s that read `frames`), and the non-blocking `multiplexer`. None of them retries.

pub(crate) mod connection;
pub(crate) mod frames;
#[cfg(feature = "server")]
pub(crate) mod multiplexer;
pub(crate) mod tcp;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::leader_probe::{CHECK_INTERVAL, Overdue};
use crate::raft::Index;
use crate::util::latency::finite;
use crate::wire::client::{Answer, Ask};
use crate::wire::members::MemberList;

/// A request of more bytes may wait for admission at a server, and gets more time.
pub(crate) const LARGE_REQUEST: usize = 64 << 10;

/// The server's limit on requests in flight per connection.
const MAX_WAITING: usize = 4096;

/// A connection is closed if a request times out after at least this long without a byte from the
/// server, which always answers in time. TCP retransmits ever more rarely, whereas a new connection
/// works as soon as the server is back.
const SILENCE: Duration = Duration::from_millis(300);

/// Whether a server may be silent for long because it is busy with this request.
fn is_large(ask: &Ask) -> bool {
    matches!(ask, Ask::Submit(command) if command.len() > LARGE_REQUEST)
}

/// Whether the request could do harm if it arrived after its call has ended.
fn is_write(ask: &Ask) -> bool {
    matches!(ask, Ask::Submit(_) | Ask::Change { .. } | Ask::Transfer(_))
}

/// Carries a request to a server, and the answer back. Many threads use it at once.
pub trait Transport: Send + Sync {
    /// Asks the server at `server` (host:port), and waits for the answer until `timeout` has passed
    /// or `stop` is set. `known` is the index of the newest member list that the client has, 0
    /// without one: if the server has a newer list, its answer brings it.
    ///
    /// # Errors
    /// [`CallError`]. A call counts a request that was [not sent](CallError::NotSent) as not
    /// executed. So return `NotSent` only if it is certain that no server can execute the request,
    /// now or later.
    fn call(
        &self,
        server: &str,
        ask: &Ask,
        known: Index,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Answered, CallError>;

    /// Whether there is a connection to this server, so that a request could be sent at once.
    fn is_connected(&self, server: &str) -> bool {
        let _ = server;
        true
    }

    /// Whether a Clerk may ask other servers for a new leader, from a thread of its own, while a
    /// call is overdue. It then sets that call's `stop`.
    fn allows_leader_probe(&self) -> bool {
        false
    }

    /// Stops sending the writes that were reported as [lost](CallError::Lost). A Clerk calls this
    /// when it gives up on a write, which could otherwise arrive much later and replace a newer
    /// one.
    fn discard_lost_writes(&self) {}
}

/// The answer of a server, with the member list if the server has a newer one than the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answered {
    /// How the request ended.
    pub answer: Answer,
    /// The committed member list; `None` if the client has the newest that the server knows.
    pub members: Option<Box<MemberList>>,
}

/// An answer without a member list.
impl From<Answer> for Answered {
    fn from(answer: Answer) -> Self {
        Answered { answer, members: None }
    }
}

/// Why the transport has no answer to a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The server did not get the whole request, so the request is certainly not executed.
    #[error("not reached: {0}")]
    NotSent(String),
    /// The request was sent, and no answer came. It may have been executed, or may still be.
    #[error("no answer: {0}")]
    Lost(String),
}

/// A call's cancellation signal. A transport checks it every few dozen milliseconds.
///
/// It is set when a shared counter changes, so one increment cancels all calls in flight and no
/// later ones.
#[derive(Clone, Debug)]
pub struct Stop {
    epoch: Arc<AtomicU64>,
    since: u64,
    /// Another signal that ends the same call.
    other: Option<Box<Stop>>,
    /// Ends an attempt once another server leads.
    overdue: Option<Overdue>,
    /// By how much the transport may exceed the timeout for a distant server.
    slack: Duration,
}

impl Stop {
    /// Creates a stop that is never set, for a call that nobody cancels.
    pub fn never() -> Self {
        Stop::after(&Arc::new(AtomicU64::new(0)))
    }

    /// Creates a signal that is set when `epoch` next changes.
    pub(super) fn after(epoch: &Arc<AtomicU64>) -> Self {
        Stop {
            epoch: Arc::clone(epoch),
            since: epoch.load(Ordering::SeqCst),
            other: None,
            overdue: None,
            slack: Duration::ZERO,
        }
    }

    /// Creates a stop that is set as soon as this one or the other one is.
    pub(super) fn or(&self, other: &Stop) -> Self {
        Stop { other: Some(Box::new(other.clone())), ..self.clone() }
    }

    pub(super) fn or_new_leader(&self, overdue: Option<Overdue>) -> Self {
        Stop { overdue, ..self.clone() }
    }

    /// Raises the slack to at least this.
    pub(super) fn with_slack(self, slack: Duration) -> Self {
        Stop { slack: slack.max(self.slack), ..self }
    }

    /// How long to wait at most before the next check.
    fn interval(&self) -> Duration {
        match &self.overdue {
            Some(overdue) if overdue.has_begun() => CHECK_INTERVAL,
            _ => connection::SLICE,
        }
    }

    /// Whether the call is cancelled, or its attempt is no longer needed.
    pub fn is_set(&self) -> bool {
        self.epoch.load(Ordering::SeqCst) != self.since
            || self.overdue.as_ref().is_some_and(|overdue| overdue.new_leader().is_some())
            || self.other.as_ref().is_some_and(|other| other.is_set())
    }
}

/// When a blocking attempt times out.
#[derive(Clone, Copy)]
pub(crate) struct Deadline {
    at: Instant,
    /// How much later it may still become.
    slack: Duration,
}

impl Deadline {
    pub(crate) fn after(timeout: Duration, stop: &Stop) -> Self {
        Self { at: Instant::now() + finite(timeout), slack: stop.slack }
    }

    fn extended(self, by: Duration) -> Self {
        let by = by.min(self.slack);
        Self { at: self.at + by, slack: self.slack - by }
    }

    fn left(self) -> Duration {
        self.at.saturating_duration_since(Instant::now())
    }
}

/// The end of one request: its answer, or why there is none.
#[derive(Debug)]
pub struct Completion {
    /// The tag that was passed to `Multiplexer::ask`.
    pub tag: usize,
    /// The index of the server that was asked.
    pub server: usize,
    /// When the answer arrived or the request failed, on the clock of `Multiplexer::now`.
    pub at: Duration,
    /// The answer, or the reason why there is none.
    pub result: Result<Answered, CallError>,
}
