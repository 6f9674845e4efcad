//! Redis commands through a Clerk, for the types and databases that native requests cannot reach.

use bytes::Bytes;

use crate::client::clerk::Clerk;
use crate::client::error::Error;
use crate::kv::redis::request::{self, Call, Job, Mode, Request};
use crate::kv::redis::response::{self, End, JobResult};
use crate::kv::redis::table::WRITE;
use crate::kv::{OVER_QUOTA, Revision};
use crate::resp::Value;

/// The replies of a transaction, or its first error.
pub(crate) type Replies = Result<Vec<Value>, Error>;

/// A transaction of commands in one database.
pub(crate) fn transaction(database: u8, commands: impl IntoIterator<Item = Vec<Bytes>>) -> Job {
    let calls = commands.into_iter().map(|words| Call { database, words });
    Job::of(Mode::Transaction(Vec::new()), calls)
}

/// The commands must not depend on the wall clock or on random numbers.
pub(super) fn request_of(jobs: Vec<Job>) -> Request {
    Request { unix_us: 0, seed: 0, jobs }
}

/// Turns the first error reply into the error that a native request would get.
pub(super) fn replies(server: &str, result: JobResult) -> Replies {
    let error = result.replies.iter().find_map(|reply| match reply {
        Value::Error(text) => Some(&**text),
        _ => None,
    });
    let error = match error {
        Some(error) => error,
        None if result.end == End::Aborted => "ERR another client has deleted it, or it expired",
        None => return Ok(result.replies),
    };

    let (code, reason) = error.split_once(' ').unwrap_or(("", error));
    let server = server.to_string();
    let reason = reason.to_string();
    Err(match code {
        "NOPERM" => Error::Denied { server, reason },
        // With `maxmemory` set, the text is that of Redis.
        "OOM" if !reason.starts_with(OVER_QUOTA) => {
            Error::No { server, reason: format!("{OVER_QUOTA}: {reason}") }
        }
        _ => Error::No { server, reason },
    })
}

impl Clerk {
    /// Lets scripts and expensive reads fail over after one leader has died with them.
    pub(crate) fn trusting(self) -> Self {
        self.shared.state.lock().routes.known_good.is_trusting = true;
        self
    }

    /// Runs each [`transaction`] exactly once; those that write, in order.
    pub(crate) fn redis(&self, jobs: Vec<Job>) -> Result<Vec<Replies>, Error> {
        Ok(self.redis_with_revisions(jobs)?.into_iter().map(|(replies, _)| replies).collect())
    }

    /// As [`redis`](Self::redis), with the revision at which each transaction has run.
    pub(crate) fn redis_with_revisions(
        &self,
        jobs: Vec<Job>,
    ) -> Result<Vec<(Replies, Revision)>, Error> {
        let mut done = vec![(Ok(Vec::new()), 0); jobs.len()];
        let mut places: Vec<usize> = (0..jobs.len()).collect();
        let mut request = request_of(jobs);
        let writes = request.traits().is_some_and(|traits| traits.are(WRITE));
        let mut is_logged = writes;

        while !places.is_empty() {
            let results = match self.send_redis(&request, is_logged) {
                Err(error) if writes && places.len() < done.len() => {
                    return Err(error.after("a part of a batch has run"));
                }
                results => results?,
            };
            let server = self.leader().unwrap_or_default();

            let jobs = std::mem::take(&mut request.jobs);
            let sent = std::mem::take(&mut places).into_iter().zip(jobs);
            for ((place, job), result) in sent.zip(results) {
                if matches!(result.end, End::Committed | End::Aborted) {
                    let revision = result.revision;
                    done[place] = (replies(&server, result), revision);
                } else {
                    // The store has left it for another request. Only a write removes overdue keys.
                    is_logged |= result.end == End::NeedsLog;
                    places.push(place);
                    request.jobs.push(job);
                }
            }
        }

        Ok(done)
    }

    fn send_redis(&self, request: &Request, is_logged: bool) -> Result<Vec<JobResult>, Error> {
        let body = request.encode();
        let reply = if is_logged {
            self.shared.execute_encoded(&|ticket| ticket.numbers().command(&body))?
        } else {
            self.shared.query(request::query(&body))?
        };

        // The first job always runs, which bounds the number of requests.
        let is_complete = |results: &Vec<JobResult>| {
            results.len() == request.jobs.len() && results[0].end != End::Stopped
        };
        let results = response::decode(&reply).filter(is_complete);
        results.ok_or_else(|| Error::bad_answer(&reply, "a Redis request"))
    }
}
