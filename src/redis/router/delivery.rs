//! Passes the results of a request on to its tasks, and resends what the store has not executed.
//!
//! A client's commands stay in order because results count only up to the first unfinished job.
//! After such a job, a logged request executes nothing. A query goes on, but its later reads are
//! repeated: they must not see an older state than the unfinished one will.

use std::borrow::Cow;
use std::mem;
use std::sync::atomic::Ordering;

use super::local::LocalRead;
use super::window::units;
use super::{Router, Sent, Sink, TENTATIVE, Task};
use crate::client::{Cause, Error};
use crate::kv::Reply;
use crate::kv::redis::response::{self, End, JobResult};
use crate::kv::redis::table::{SLOW, WRITE};
use crate::kv::refusals::RESPONSE_LOST;
use crate::net::Replies;
use crate::net::requests::Outcome;
use crate::redis::client::responder::Responder;
use crate::redis::errors::{cluster_error, failed, unexpected_reply};
use crate::redis::outage::UNKNOWN_OUTCOME;
use crate::redis::pipeline::is_transaction;
use crate::resp::{Failure, Value, Values};

impl Task {
    /// Ends the task with an error for each remaining command or transaction.
    pub fn fail(self, error: Value, replies: &mut Replies) {
        let count = self.all_jobs().map(units).sum();
        match self.sink {
            Sink::Client(responder) => {
                // A transaction that changes the database is the only job of its batch.
                self.exec.abort(responder.client());
                responder.send(&vec![error; count], replies);
            }
            Sink::Callback(then, _) => then(Err(error), replies),
        }
    }

    /// Makes the next attempt of a tentative task a write.
    pub(super) fn end_tentative_attempt(&mut self, is_answered: bool) {
        self.is_tentative = false;
        if let Some(responder) = self.responder() {
            responder.client().unchanged.was_tried(&self.job, is_answered);
        }
    }

    /// Lets the client's predictions learn from the result of the first job of a write.
    fn learn_from(&mut self, result: &JobResult<Values>) {
        if self.is_tentative {
            self.end_tentative_attempt(result.end != End::NeedsLog);
        } else if let Some(responder) = self.responder() {
            responder.client().unchanged.was_logged(&self.job, &result.replies);
        }
    }

    /// Removes the steps that the result answers. Returns whether that finishes the job.
    fn advance(&mut self, result: &JobResult<Values>) -> bool {
        if !matches!(result.end, End::Stopped | End::NeedsLog) {
            return true;
        }
        let done = result.replies.len().min(self.job.steps.len());
        self.job.steps.drain(..done);
        // Even an empty transaction is resent: its watched keys were not checked.
        self.job.steps.is_empty() && !is_transaction(&self.job)
    }
}

impl Router {
    pub(super) fn distribute(
        &self,
        tasks: Vec<Box<Task>>,
        sent: Sent,
        reply: Reply,
        replies: &mut Replies,
    ) {
        let jobs: usize = tasks.iter().map(|task| 1 + task.joined).sum();
        let Some(results) = response::split(&reply).filter(|results| results.len() == jobs) else {
            for task in tasks {
                task.fail(unexpected_reply("wrong reply type"), replies);
            }
            return;
        };

        let is_unexecuted =
            |result: &JobResult<Values>| result.end == End::Stopped && result.replies.is_empty();
        let is_left_out =
            |result: &JobResult<Values>| sent.needs & SLOW != 0 && is_unexecuted(result);
        // A later job may only have found the response full.
        let has_made_no_progress = is_unexecuted(&results[0]);
        let revision = results[0].revision;
        // Only the first job has had the whole budget of a capped query.
        let mut local = is_left_out(&results[0]).then_some(LocalRead::At(revision));

        let count = self.counter(sent);
        let mut results = results.into_iter();
        for mut task in tasks {
            task.local = local.take();
            // A read has the revision of some other write.
            if let Some(tracking) = task.tracking.as_ref().filter(|_| sent.needs & WRITE != 0) {
                tracking.has_written(revision);
            }
            task.must_keep_reply = has_made_no_progress;
            if sent.needs & WRITE != 0 {
                task.learn_from(&results.as_slice()[0]);
            }

            let mut own = results.by_ref().take(1 + task.joined);
            let counted = own.by_ref().inspect(|result| {
                let is_resent = sent.needs == TENTATIVE && result.end == End::NeedsLog;
                if !is_left_out(result) && !is_resent {
                    count(outcome_of_job(result));
                }
            });
            self.deliver_all(task, counted, replies);
            own.for_each(drop);
        }
    }

    /// Handles a request that failed as a whole.
    pub(super) fn refused(&self, mut task: Box<Task>, error: &Error, replies: &mut Replies) {
        if error.refusal() == Some(Cause::ResponseLost) {
            let why = format!("{RESPONSE_LOST}; the command may have been executed");
            return task.fail(failed(Failure::Unknown, why), replies);
        }

        let is_withdrawn = error.refusal() == Some(Cause::LeaderDied);
        // Such a task was not executed, and has only shared a batch with the suspect.
        if is_withdrawn && task.is_harmless() {
            return self.run_and_wake(task);
        }

        if !is_definite(error) || task.responder().is_none() || is_withdrawn {
            return task.fail(cluster_error(error), replies);
        }

        // One unit may be at fault. For example, a full disk still accepts deletes.
        let count: usize = task.jobs().map(units).sum();
        task.max_units = count.div_ceil(2);
        if count > 1 {
            return self.run_and_wake(task);
        }
        self.fail_job(task, cluster_error(error), replies);
    }

    /// Answers the first job with an error, and goes on with the later ones.
    pub(super) fn fail_job(&self, task: Box<Task>, error: Value, replies: &mut Replies) {
        let Some(responder) = task.responder() else {
            return task.fail(error, replies);
        };
        task.exec.abort(responder.client());
        if let Some(errors) = responder.encode(&vec![error; units(&task.job)]) {
            self.finish_job(task, errors, replies);
        } else if let Sink::Client(responder) = task.sink {
            responder.close(UNKNOWN_OUTCOME);
        }
    }

    /// Sends a client the last replies of its first job, and goes on with the later ones.
    pub(super) fn finish_job(&self, mut task: Box<Task>, values: Values, replies: &mut Replies) {
        task.is_logged = false;
        if task.next_job() {
            self.resume(task, values);
        } else if let Sink::Client(responder) = task.sink {
            responder.send_encoded(values, replies);
        }
    }

    /// Passes on the result of the task's first job, and sends what remains of the task.
    pub(super) fn deliver(
        &self,
        task: Box<Task>,
        result: JobResult<Values>,
        replies: &mut Replies,
    ) {
        self.deliver_all(task, [result], replies);
    }

    fn deliver_all(
        &self,
        mut task: Box<Task>,
        results: impl IntoIterator<Item = JobResult<Values>>,
        replies: &mut Replies,
    ) {
        task.is_logged = false;
        task.max_units = task.max_units.saturating_mul(2);
        let mut values = Values::default();

        for mut result in results {
            self.records.stats.count_lookups(result.lookups);
            // The jobs of a request share their revision, and a load is far cheaper than a store.
            if self.last_revision() < result.revision {
                self.last_revision.fetch_max(result.revision, Ordering::SeqCst);
            }

            if self.must_stream(&mut task, &result, values.len()) {
                result.replies.truncate(result.replies.len() - 1);
                task.job.steps.drain(..result.replies.len());
                values.append(result.replies);
                return self.retry_as_stream(task, &values);
            }

            if !task.advance(&result) {
                // The next attempt of a write has a log entry anyway.
                if result.end == End::NeedsLog && task.needs(task.load()) & WRITE == 0 {
                    self.prepare_expiry(&mut task);
                }
                values.append(result.replies);
                break;
            }

            match task.sink {
                Sink::Callback(then, mut all) => {
                    all.append(result.replies);
                    return then(Ok(JobResult { replies: all, ..result }.decode()), replies);
                }
                Sink::Client(ref responder) if result.end == End::Committed => {
                    let exec = mem::take(&mut task.exec);
                    values.append(exec.commit(result.replies, responder.version()));
                }
                Sink::Client(ref responder) if result.end == End::Aborted => {
                    task.exec.abort(responder.client());
                    values.append(result.replies);
                }
                Sink::Client(_) => values.append(result.replies),
            }

            if !task.next_job() {
                return self.finish_job(task, values, replies);
            }
        }

        self.resume(task, values);
    }

    /// Makes the next attempt of a read follow a log entry, at whose time overdue keys are missing.
    fn prepare_expiry(&self, task: &mut Task) {
        // Every replica would run a logged read.
        if task.needs(task.load()) & SLOW != 0 && self.forwarder.node().is_some() {
            task.local = Some(LocalRead::AfterWrite);
        } else {
            task.is_logged = true;
        }
    }

    fn resume(&self, task: Box<Task>, values: Values) {
        let tracking = task.responder().and_then(Responder::tracked_write);
        match tracking.filter(|_| !values.is_empty()) {
            Some(tracking) => {
                tracking.after_changes(Box::new(|router, _| router.resume_now(task, values)));
            }
            None => self.resume_now(task, values),
        }
    }

    fn resume_now(&self, mut task: Box<Task>, values: Values) {
        match &mut task.sink {
            Sink::Callback(_, earlier) => earlier.append(values),
            Sink::Client(responder) => {
                responder.send_partial(&values);
                // The rest of a pipeline must not run after a command that got no reply.
                if responder.connection().is_cut() {
                    return;
                }
                if !responder.has_room() {
                    responder.release_words();
                    self.paused.lock().push(task);
                    // The client may have caught up just after the event loop looked.
                    return self.context.api.wake();
                }
            }
        }
        self.run_and_wake(task);
    }
}

/// Whether the cluster has answered the request with a refusal.
pub(super) fn is_definite(error: &Error) -> bool {
    matches!(error, Error::No { .. } | Error::Denied { .. })
}

/// A job counts as refused if any of its commands was. Only the error codes show a refusal.
fn outcome_of_job(result: &JobResult<Values>) -> Outcome {
    let refusal = |(_, error): (_, Cow<str>)| match error.split_once(' ') {
        Some(("NOPERM", _)) => Some(Outcome::Denied),
        Some(("OOM", _)) => Some(Outcome::Refused),
        _ => None,
    };
    result.replies.errors().find_map(refusal).unwrap_or(Outcome::Ok)
}

#[cfg(test)]
mod tests;
