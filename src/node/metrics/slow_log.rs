//! Names slow requests, and slow writes to this node's disk, in the log for operators.
//!
//! A request is slow if it took [`Config::slow_request`](crate::node::Config::slow_request) or longer
//! from its arrival to its answer; a write of the log, if the disk took as long. Of the requests
//! that are executed together only the slowest is named, so that a slow disk under load costs a
//! line for each batch and not for each client. The program `kvnode` throttles these lines further,
//! as all others.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::stages::Written;
use crate::machine::StateMachine;
use crate::net::{Asked, Kind};
use crate::node::outcome::Waiter;
use crate::node::replica::output::End;
use crate::node::runtime::sync::Mutex;
use crate::wire::client::Doubt;

/// What a node remembers to tell why requests are slow.
pub(crate) struct SlowLog {
    /// From how long on something is slow; `None` if nothing is named.
    limit: Option<Duration>,
    /// The last slow write of the log: when it was durable, and how long the disk took.
    last_write: Mutex<Option<(Instant, Duration)>>,
}

/// The moments of a batch: a thread began to execute it, had executed it, and the operating system
/// had the replies.
pub(crate) type Moments = (Instant, Instant, Instant);

impl SlowLog {
    pub fn new(limit: Option<Duration>) -> Self {
        Self {
            limit,
            last_write: Mutex::new(None),
        }
    }

    /// A write of the log is durable.
    pub fn wrote(&self, write: &Written) {
        let took = write.durable.saturating_duration_since(write.began);
        if self.limit.is_none_or(|limit| took < limit) {
            return;
        }
        *self.last_write.lock() = Some((write.durable, took));
        let writing = write.written.saturating_duration_since(write.began);
        log::warn!(
            "the disk is slow: {} entries took {took:.1?}, of which {writing:.1?} to write and \
             {:.1?} to sync",
            write.entries,
            took.saturating_sub(writing)
        );
    }

    /// These requests were executed and answered together.
    pub fn executed<S: StateMachine>(&self, moments: Moments, asked: &[(Asked, Bytes)]) {
        let Some(limit) = self.limit else { return };
        let (began, executed, replied) = moments;
        let took = |(asked, _): &&(Asked, Bytes)| replied.saturating_duration_since(asked.at);
        let slow = asked.iter().filter(|one| took(one) >= limit);
        let Some(slowest) = slow.clone().max_by_key(took) else {
            return;
        };
        let (Asked { kind, at }, bytes) = slowest;
        let (what, awaited) = match kind {
            Kind::Write => (S::describe(bytes), "until a majority had written it"),
            Kind::Read => (
                S::describe_query(bytes),
                "until a majority had confirmed it",
            ),
        };
        let others = match slow.count() - 1 {
            0 => String::new(),
            1 => ", and 1 other with it".into(),
            more => format!(", and {more} others with it"),
        };
        log::warn!(
            "slow request: {what} took {:.1?}{others}: {:.1?} {awaited} and its turn came, {:.1?} \
             to execute, {:.1?} to answer{}",
            took(&slowest),
            began.saturating_duration_since(*at),
            executed.saturating_duration_since(began),
            replied.saturating_duration_since(executed),
            self.of_disk(*at)
        );
    }

    /// What the node's own disk has to do with a request that came at this moment.
    fn of_disk(&self, since: Instant) -> String {
        match *self.last_write.lock() {
            Some((ended, took)) if ended > since => {
                format!(". Meanwhile this node's disk took {took:.1?} for one write")
            }
            _ => String::new(),
        }
    }

    /// A request has ended without having been executed here.
    pub fn ended<R>(&self, waiter: &Waiter<R>, end: &End, now: Instant) {
        if let (Some(asked), End::Unknown(Doubt::Timeout)) = (waiter.asked(), end)
            && self.limit.is_some()
        {
            let (what, lacks) = match asked.kind {
                Kind::Write => ("write", "written"),
                Kind::Read => ("read", "confirmed"),
            };
            log::warn!(
                "slow request: no majority has {lacks} a {what} within its time, {:.1?}{}",
                now.saturating_duration_since(asked.at),
                self.of_disk(asked.at)
            );
        }
    }
}
