//! Keeps a client's pipelined transactions in order.
//!
//! The router puts the transactions into one request, which the store executes in order. When the
//! response is full, the store skips all remaining transactions. The router resends those
//! transactions together, because separate requests could overtake each other.

use std::sync::atomic::Ordering;
use std::{iter, mem};

use super::{Router, Task};
use crate::kv::policy::cluster_version;
use crate::kv::redis::request::Job;

impl Task {
    /// The first task, followed by the others. They must be transactions that write.
    pub fn chain(tasks: Vec<Self>) -> Option<Self> {
        let mut tasks = tasks.into_iter();
        let mut first = tasks.next()?;
        first.chained = tasks.collect();
        Some(first)
    }

    /// This task and those that follow it.
    pub(super) fn unchain(mut self) -> impl Iterator<Item = Self> {
        let chained = mem::take(&mut self.chained);
        iter::once(self).chain(chained)
    }

    pub(super) fn jobs(&self) -> impl Iterator<Item = &Job> + Clone {
        iter::once(&self.job).chain(self.chained.iter().map(|it| &it.job))
    }

    pub(super) fn jobs_mut(&mut self) -> impl Iterator<Item = &mut Job> {
        iter::once(&mut self.job).chain(self.chained.iter_mut().map(|it| &mut it.job))
    }
}

impl Router {
    /// Earlier cluster versions limit a request differently, or have no Redis requests.
    pub fn can_chain(&self) -> bool {
        self.is_upgraded.load(Ordering::Relaxed)
            && (self.version).has_reached(cluster_version::BUDGET, &self.context)
    }
}
