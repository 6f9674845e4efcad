//! Logs requests and disk writes that exceed [`slow_request`](crate::node::Config::slow_request).
//!
//! A request that is slow to execute gets its own line. Of those that have waited, only the slowest
//! of a batch does. `kvnode` rate-limits these lines further.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::charge::{id_of, principal_of, user_text, wait};
use super::stages::Written;
use crate::load::stalls::{MIN_STALL, RequestId, Stalls, Wait};
use crate::machine::StateMachine;
use crate::net::{Kind, RequestInfo};
use crate::node::outcome::Waiter;
use crate::node::replica::output::End;
use crate::node::runtime::sync::Mutex;
use crate::node::shared::Shared;
use crate::util::plural::counted;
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

    /// Logs a request whose execution alone was slow. `user` is the result of [`user_text`].
    pub fn ran(&self, what: &str, user: &str, took: Duration) {
        if self.limit.is_some_and(|limit| took >= limit) {
            log::warn!("slow request: {what} took {took:.1?}{user}, all of it to execute");
        }
    }

    /// Reports the slowest request of a batch, by the times at which the batch began, had been
    /// executed, and had been answered.
    pub fn executed<S: StateMachine>(
        &self,
        shared: &Shared<S>,
        [began, executed, replied]: [Instant; 3],
        asked: &[(RequestInfo, Bytes)],
    ) {
        let Some(limit) = self.limit else { return };
        let oldest = asked.iter().map(|(asked, _)| asked.at).min();
        if oldest.is_none_or(|oldest| replied.saturating_duration_since(oldest) < limit) {
            return;
        }

        let took = |(asked, _): &&(RequestInfo, Bytes)| replied.saturating_duration_since(asked.at);
        let has_own_line = |(asked, bytes): &&(RequestInfo, Bytes)| {
            let stalls = shared.stalls.lock();
            let mut own = stalls.since(asked.at).filter(|stall| stall.request == id_of::<S>(bytes));
            own.any(|stall| stall.ended - stall.began >= limit)
        };
        let slow = asked.iter().filter(|request| took(request) >= limit && !has_own_line(request));
        let Some(slowest) = slow.clone().max_by_key(took) else {
            return;
        };

        let (asked, bytes) = slowest;
        let (what, awaited) = match asked.kind {
            Kind::Write => (S::describe(bytes), "until a majority had written it"),
            Kind::Read => (S::describe_query(bytes), "until a majority had confirmed it"),
        };
        let others = match slow.count().saturating_sub(1) {
            0 => String::new(),
            1 => ", and 1 other with it".into(),
            more => format!(", and {more} others with it"),
        };

        let id = Some(id_of::<S>(bytes));
        let stalls = shared.stalls.lock();
        let before = Stalled::of(&stalls, wait(asked, began), id);
        let in_all = Stalled::of(&stalls, wait(asked, executed), id);
        drop(stalls);
        let behind = in_all.longest.map_or_else(String::new, |longest| {
            format!("{:.1?} behind {longest}, ", in_all.by_others)
        });
        // A script runs before its batch, and the batch may hold another request's stall.
        let executing = executed.saturating_duration_since(began) + before.own + before.by_others;

        log::warn!(
            "slow request: {what} took {:.1?}{}{others}: {behind}{:.1?} {awaited} and its turn \
             came, {:.1?} to execute, {:.1?} to answer{}",
            took(&slowest),
            user_text(shared, principal_of(bytes)),
            began.saturating_duration_since(asked.at).saturating_sub(before.own + before.by_others),
            executing.saturating_sub(in_all.by_others),
            replied.saturating_duration_since(executed),
            self.slow_disk_remark(asked.at)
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
    pub fn ended<S: StateMachine>(
        &self,
        shared: &Shared<S>,
        waiter: &Waiter<S::Reply>,
        end: &End,
        now: Instant,
    ) {
        let Some(asked) = waiter.asked().filter(|_| self.limit.is_some()) else { return };
        let took = now.saturating_duration_since(asked.at);
        // A write that is held until its deadline is refused as busy, and its retry looks quick.
        if (asked.kind, *end) == (Kind::Write, End::Busy)
            && took >= MIN_STALL
            && shared.replica().round_time() >= took / 2
        {
            return log::warn!("slow request: a write has waited {took:.1?} for a running script");
        }
        if *end != End::Unknown(UnknownCause::Timeout) {
            return;
        }

        let (what, lacks) = match asked.kind {
            Kind::Write => ("write", "written"),
            Kind::Read => ("read", "confirmed"),
        };
        let stalled = Stalled::of(&shared.stalls.lock(), wait(&asked, now), None);
        let cause = match stalled.longest {
            Some(longest) if stalled.by_others >= took / 2 => {
                format!("a {what} has timed out while this node executed {longest}")
            }
            _ if shared.execution.tracker.is_slow() => {
                format!("a {what} has timed out while this node executes a slow command")
            }
            _ if asked.kind == Kind::Write && shared.replica().is_anybody_paused() => {
                "a write has timed out while a user pauses for its share or for other users".into()
            }
            _ => format!("no majority has {lacks} a {what} within its time"),
        };
        log::warn!("slow request: {cause}, {took:.1?}{}", self.slow_disk_remark(asked.at));
    }
}

/// The parts of a wait in which the node executed something slow.
#[derive(Default)]
struct Stalled {
    /// The request's own execution.
    own: Duration,
    by_others: Duration,
    /// The other request that took most of that time.
    longest: Option<String>,
}

impl Stalled {
    fn of(stalls: &Stalls, wait: Wait, request: Option<RequestId>) -> Self {
        let mut stalled = Self::default();
        let mut longest = Duration::ZERO;
        for stall in stalls.since(wait.from) {
            let overlap = stall.overlap(wait);
            if Some(stall.request) == request {
                stalled.own += overlap;
                continue;
            }
            stalled.by_others += overlap;
            if overlap > longest {
                longest = overlap;
                stalled.longest = Some(stall.text.clone());
            }
        }
        stalled
    }
}
