//! Reports this node's subscriber counts to the cluster, for `PUBLISH` and `PUBSUB`.
//!
//! One report is in flight at a time. It has the current counts of the names that have changed.
//! After a failure, or if the cluster has let this node's lease expire, all names are reported.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::notifier::{Job as Callback, Listeners};
use super::subscriptions::Counter;
use crate::kv::Revision;
use crate::kv::redis::request::Job;
use crate::kv::redis::response::JobResult;
use crate::kv::redis::state::subscribers::LEASE_MS;
use crate::net::Replies;
use crate::redis::router::Task;
use crate::redis::time::random_number;
use crate::resp::Value;

const RENEWAL: Duration = Duration::from_millis(LEASE_MS / 3);
/// The limit on the [weight](super::subscriptions::Name::weight) of the names in one report.
const MAX_REPORT: usize = 512 << 10;

pub struct Counts {
    node: u64,
    reports: u64,
    changed: BTreeSet<Counter>,
    callbacks: Vec<Callback>,
    is_reporting: bool,
    /// Whether the cluster has this node's earlier reports.
    is_known: bool,
    renew_at: Duration,
    /// The last report during an unsubscription. A `PUBLISH` before it has counted the subscriber.
    counted_until: Revision,
}

impl Default for Counts {
    fn default() -> Self {
        Self {
            node: random_number() >> 1,
            reports: 0,
            changed: BTreeSet::new(),
            callbacks: Vec::new(),
            is_reporting: false,
            is_known: false,
            renew_at: Duration::ZERO,
            counted_until: 0,
        }
    }
}

impl Counts {
    /// Calls `then` once all changes so far are reported, or that has failed, and the messages
    /// that were counted for ended subscriptions are delivered. Calls keep their order.
    pub fn report(&mut self, then: impl FnOnce(&mut Listeners, &mut Replies) + Send + 'static) {
        self.callbacks.push(Box::new(then));
    }
}

impl Listeners {
    /// When the lease has to be renewed.
    pub(super) fn renewal(&self) -> Option<Duration> {
        let is_needed = self.subscriptions.names().next().is_some() && !self.counts.is_reporting;
        is_needed.then_some(self.counts.renew_at)
    }

    /// Sends a report, if one is due.
    pub(super) fn report_counts(&mut self) {
        let is_due = self.renewal().is_some_and(|at| at <= self.now);
        let counts = &mut self.counts;
        let subscriptions = &mut self.subscriptions;
        counts.changed.extend(subscriptions.take_changed());
        if counts.is_reporting
            || counts.changed.is_empty() && counts.callbacks.is_empty() && !is_due
        {
            return;
        }

        let is_first = !counts.is_known;
        if is_first {
            counts.changed = subscriptions.counters().collect();
        }
        counts.reports += 1;
        counts.is_reporting = true;
        counts.renew_at = self.now + RENEWAL;

        let mut words = vec![Bytes::from("subscribers")];
        let numbers = [counts.node, counts.reports, is_first.into()];
        words.extend(numbers.map(|number| Bytes::from(number.to_string())));
        let mut weight = 0;
        while weight < MAX_REPORT
            && let Some(counter) = counts.changed.pop_first()
        {
            if let Some(key) = counter.key() {
                let count = subscriptions.counted(&counter);
                words.extend([Bytes::from(key), count.to_string().into()]);
            }
            weight += counter.name.weight();
        }

        // The callbacks wait for the report that has the last of the changed names.
        let covered = if counts.changed.is_empty() { counts.callbacks.len() } else { 0 };
        let notifier = self.notifier.clone();
        self.router.run_and_wake(Task::new(
            self.router.context.own_principal(),
            Job::single(0, words),
            move |result, _| {
                notifier.submit(move |listeners, replies| {
                    listeners.reported(result, is_first, covered, replies)
                });
            },
        ));
    }

    /// Handles the reply to a report. The first `covered` callbacks need no further one.
    fn reported(
        &mut self,
        result: Result<JobResult, Value>,
        is_first: bool,
        mut covered: usize,
        replies: &mut Replies,
    ) {
        if let Ok(result) = &result
            && self.subscriptions.has_departing()
        {
            self.counts.counted_until = result.revision;
        }

        let result = result.and_then(|mut result| match result.replies.pop() {
            Some(error @ (Value::Error(_) | Value::Failed(..))) => Err(error),
            reply => Ok(reply == Some(Value::Int(1))),
        });

        let counts = &mut self.counts;
        counts.is_reporting = false;
        counts.is_known = matches!(result, Ok(true));
        match result {
            Ok(true) => {}
            // The lease has expired: report all names at once.
            Ok(false) if !is_first => {
                covered = 0;
                counts.renew_at = Duration::ZERO;
            }
            // There is no leader, or the cluster keeps no counts yet. Try at the next renewal.
            _ => {
                counts.changed.clear();
                covered =
                    if result.is_err() || covered == 0 { counts.callbacks.len() } else { covered };
            }
        }

        for then in Vec::from_iter(counts.callbacks.drain(..covered)) {
            self.defer(self.counts.counted_until, Duration::MAX, then, replies);
        }
    }
}
