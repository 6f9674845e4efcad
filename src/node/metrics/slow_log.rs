//! Logs requests and disk writes that exceed [`slow_request`](crate::node::Config::slow_request).
//!
//! Only the slowest request of a batch is logged. `kvnode` rate-limits these lines further.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::stages::Written;
use crate::machine::StateMachine;
use crate::net::{Kind, RequestInfo};
use crate::node::outcome::Waiter;
use crate::node::replica::output::End;
use crate::node::runtime::sync::Mutex;
use crate::plural::counted;
use crate::wire::client::UnknownCause;

pub(crate) struct SlowLog {
    /// `None` disables the log.
    limit: Option<Duration>,
    /// The last slow write of the log: when it was durable, and how long the disk took.
    last_write: Mutex<Option<(Instant, Duration)>>,
}

impl SlowLog {
    pub fn new(limit: Option<Duration>) -> Self {
        Self { limit, last_write: Mutex::new(None) }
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
            "the disk is slow: {} took {took:.1?}, of which {writing:.1?} to write and \
             {:.1?} to sync",
            counted(write.entries, "entry", "entries"),
            took.saturating_sub(writing)
        );
    }

    /// Reports the slowest request of a batch, by the times at which the batch began, had been
    /// executed, and had been answered.
    pub fn executed<S: StateMachine>(
        &self,
        began: Instant,
        executed: Instant,
        replied: Instant,
        asked: &[(RequestInfo, Bytes)],
    ) {
        let Some(limit) = self.limit else { return };
        let took = |(asked, _): &&(RequestInfo, Bytes)| replied.saturating_duration_since(asked.at);
        let slow = asked.iter().filter(|request| took(request) >= limit);
        let Some(slowest) = slow.clone().max_by_key(took) else {
            return;
        };

        let (RequestInfo { kind, at }, bytes) = slowest;
        let (what, awaited) = match kind {
            Kind::Write => (S::describe(bytes), "until a majority had written it"),
            Kind::Read => (S::describe_query(bytes), "until a majority had confirmed it"),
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
            self.slow_disk_remark(*at)
        );
    }

    /// Mentions a slow local write that ended after the request arrived.
    fn slow_disk_remark(&self, since: Instant) -> String {
        match *self.last_write.lock() {
            Some((ended, took)) if ended > since => {
                format!(". Meanwhile this node's disk took {took:.1?} for one write")
            }
            _ => String::new(),
        }
    }

    /// A request has ended without having been executed here.
    pub fn ended<R>(&self, waiter: &Waiter<R>, end: &End, now: Instant) {
        if let (Some(asked), End::Unknown(UnknownCause::Timeout)) = (waiter.asked(), end)
            && self.limit.is_some()
        {
            let (what, lacks) = match asked.kind {
                Kind::Write => ("write", "written"),
                Kind::Read => ("read", "confirmed"),
            };
            log::warn!(
                "slow request: no majority has {lacks} a {what} within its time, {:.1?}{}",
                now.saturating_duration_since(asked.at),
                self.slow_disk_remark(asked.at)
            );
        }
    }
}
