//! Chooses the part of a client's batch that goes into its next request: the *window*.
//!
//! The window always begins with the first command that has no reply, and only one is in flight,
//! because separate requests could overtake each other. It is measured in *units*, which are the
//! commands and transactions that each get one reply.

use std::iter;

use super::{Sink, Task};
use crate::kv::redis::request::{Job, Mode, Step};
use crate::kv::redis::table::{Flags, WRITE};
use crate::redis::pipeline::{Part, is_transaction};

/// More reads than this before a batch's first write, or after its last, are sent as a query. That
/// costs a round trip but no commit, and spares the replicas their execution.
const FEW_READS: usize = 64;

/// The sums over the jobs of a window.
#[derive(Clone, Copy, Default)]
pub(super) struct Load {
    pub flags: Flags,
    /// Includes the watched keys, which count against a request's limit as steps do.
    pub steps: usize,
    pub words: usize,
    pub bytes: usize,
}

pub(super) fn units(job: &Job) -> usize {
    if is_transaction(job) { 1 } else { job.steps.len() }
}

/// For each unit of the job, whether it writes.
fn writes(job: &Job) -> impl DoubleEndedIterator<Item = bool> {
    let is_write = |step: &Step| step.call().is_none_or(|call| call.is(WRITE));
    (0..units(job)).map(move |place| {
        if is_transaction(job) {
            job.steps.iter().any(is_write)
        } else {
            is_write(&job.steps[place])
        }
    })
}

impl Task {
    /// The jobs that have no result yet.
    pub(super) fn all_jobs(&self) -> impl DoubleEndedIterator<Item = &Job> + Clone {
        iter::once(&self.job).chain(self.later.iter().map(|part| &part.job))
    }

    /// The jobs of the window.
    pub(super) fn jobs(&self) -> impl Iterator<Item = &Job> + Clone {
        self.all_jobs().take(1 + self.joined)
    }

    pub(super) fn load(&self) -> Load {
        let mut load = Load::default();
        for job in self.jobs() {
            load.bytes += job.size();
            load.steps += job.steps.len().max(1);
            if let Mode::Transaction(watched) = &job.mode {
                load.steps += watched.len();
            }
            for call in job.calls() {
                load.flags |= call.flags;
                load.words += call.word_count();
            }
        }
        load
    }

    /// Goes on to the next job. Returns false if there is none.
    pub(super) fn next_job(&mut self) -> bool {
        let Some(next) = self.later.pop_front() else {
            return false;
        };
        self.job = next.job;
        self.exec = next.exec;
        self.joined = self.joined.saturating_sub(1);
        true
    }

    /// The number of units up to the first cut that [`FEW_READS`] asks for.
    fn units_before_cut(&self) -> usize {
        let count: usize = self.all_jobs().map(units).sum();
        if count.min(self.max_units) <= FEW_READS || self.is_logged {
            return count;
        }

        let all = || self.all_jobs().flat_map(writes);
        let leading = all().take_while(|is_write| !is_write).count();
        if leading > FEW_READS {
            return leading;
        }

        let trailing = all().rev().take_while(|is_write| !is_write).count();
        count - if trailing > FEW_READS { trailing } else { 0 }
    }

    /// Makes the first `count` units the window. Splits the job in which they end.
    fn set_window(&mut self, mut count: usize) {
        let mut last = &mut self.job;
        self.joined = 0;
        for next in &mut self.later {
            if count <= units(last) {
                break;
            }
            count -= units(last);
            last = &mut next.job;
            self.joined += 1;
        }

        if count < units(last) {
            let rest = Part::pipeline(last.steps.drain(count..).collect());
            // Repeated splits would otherwise keep the capacity of each longer job.
            last.steps.shrink_to_fit();
            self.later.insert(self.joined, rest);
        }
    }

    /// Shortens a window with this `load` to about `limit` bytes, and returns its new load.
    pub(super) fn fit_window(&mut self, load: Load, limit: usize) -> Load {
        if load.bytes <= limit || self.is_tentative || matches!(self.sink, Sink::Callback(..)) {
            return load;
        }
        let count: usize = self.jobs().map(units).sum();
        self.set_window((count * limit / load.bytes).max(1));
        self.load()
    }

    pub(super) fn choose_window(&mut self) {
        if matches!(self.sink, Sink::Callback(..)) {
            return;
        }
        let mut count = self.units_before_cut().min(self.max_units);
        // A local read runs one job.
        if self.local.is_some() && !self.later.is_empty() {
            count = count.min(units(&self.job));
        }
        self.set_window(count);
    }
}
