//! Writes many keys in batched transactions, for `restore` and `import`.
//!
//! Strings of database 0 without a [deadline] are native puts. All other keys are written with
//! Redis commands.

mod collections;
pub mod deadline;
pub mod forecast;
mod guard;
mod staging;
mod write;

use std::collections::BTreeSet;
use std::{fmt, mem};

use bytes::Bytes;

use super::error::Failure;
use super::interrupt::Interrupt;
use super::parse::lexer;
use crate::client::{Clerk, Error, Kind, Replies, transaction};
use crate::kv::redis::request::{Job, Mode};
use crate::kv::{Life, Limits, MAX_STEPS, Step, Transaction, key_hash};
use crate::resp::Value;
pub use collections::STRING_PART;
use deadline::cluster_time;
pub use guard::Guard;
pub use staging::{is_staging_key, staging_key};
use write::{Piece, Write};

/// The maximum size of a batch of puts. A larger value is sent alone.
const BATCH_BYTES: usize = 256 << 10;

/// The maximum number of Redis transactions in a batch.
const BATCH_JOBS: usize = 1000;

const CANCELLED: Error = Error::Cancelled { maybe_executed: false };

/// A key with its database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub database: u8,
    pub name: Bytes,
}

impl Key {
    pub fn hash(&self) -> u64 {
        key_hash(self.database, &self.name)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.database {
            0 => write!(f, "{}", lexer::word(&self.name)),
            number => write!(f, "{} in database {number}", lexer::word(&self.name)),
        }
    }
}

/// Is told of a key that the cluster refuses, and how many were written so far. May end the load.
pub type OnRefusal<'a> = &'a mut dyn FnMut(Key, Error, u64) -> Result<(), Failure>;

/// Writes keys in the order given. An error says how many were written before it.
pub struct Loader<'a> {
    clerk: &'a Clerk,
    interrupt: &'a Interrupt,
    on_refusal: OnRefusal<'a>,
    /// `restored` or `imported`, for messages.
    verb: &'static str,
    steps: Vec<Step>,
    /// Sent after `steps`.
    jobs: Vec<Write>,
    /// The keys of `jobs`. A put of one of them must not overtake its job.
    job_keys: BTreeSet<Key>,
    bytes: usize,
    open: Option<collections::Open>,
    pub written: u64,
    /// Keys that were left out because their deadline had passed.
    pub expired: u64,
    /// If set, keys that exist are left as they are, and listed here.
    pub existing: Option<BTreeSet<Key>>,
    /// If set with `existing`, so are the keys that it finds written.
    pub guard: Option<&'a mut dyn Guard>,
}

impl<'a> Loader<'a> {
    pub fn new(
        clerk: &'a Clerk,
        interrupt: &'a Interrupt,
        verb: &'static str,
        on_refusal: OnRefusal<'a>,
    ) -> Self {
        Self {
            clerk,
            interrupt,
            on_refusal,
            verb,
            steps: Vec::new(),
            jobs: Vec::new(),
            job_keys: BTreeSet::new(),
            bytes: 0,
            open: None,
            written: 0,
            expired: 0,
            existing: None,
            guard: None,
        }
    }

    /// `end_ms` is the Unix time at which the TTL ends. Without it, the TTL counts from the write.
    pub fn put(
        &mut self,
        key: Key,
        value: Bytes,
        life: Life,
        end_ms: Option<u64>,
    ) -> Result<(), Failure> {
        if value.len() > Limits::default().max_value_bytes {
            self.begin(key, life, end_ms);
            self.add_parts(&value)?;
            return self.finish();
        }

        if key.database != 0 || self.existing.is_some() || end_ms.is_some() {
            let mut write = Write::new(key, life, end_ms);
            write.push(Piece::String(value));
            return self.queue(write);
        }

        let bytes = key.name.len() + value.len();
        let is_full = self.steps.len() == MAX_STEPS || self.bytes + bytes > BATCH_BYTES;
        if is_full || self.job_keys.contains(&key) {
            self.flush()?;
        }

        let key = key.name;
        self.steps.push(Step::Put { key, value, life });
        self.bytes += bytes;
        Ok(())
    }

    /// Reports a key that the cluster would refuse, without sending it.
    pub fn refuse(&mut self, key: Key, reason: &str) -> Result<(), Failure> {
        let server = self.clerk.leader().unwrap_or_default();
        let reason = reason.into();
        (self.on_refusal)(key, Error::No { server, reason }, self.written)
    }

    /// The cluster's Unix time.
    pub fn time(&mut self) -> Result<u64, Failure> {
        cluster_time(self.clerk).map_err(|error| self.failure(error))
    }

    /// Adds a key that one transaction writes to the batch.
    fn queue(&mut self, write: Write) -> Result<(), Failure> {
        let bytes = write.size();
        if self.jobs.len() == BATCH_JOBS || self.bytes + bytes > BATCH_BYTES {
            self.flush()?;
        }
        self.job_keys.insert(write.key.clone());
        self.jobs.push(write);
        self.bytes += bytes;
        Ok(())
    }

    pub fn flush(&mut self) -> Result<(), Failure> {
        let steps = mem::take(&mut self.steps);
        self.bytes = 0;
        self.write(&steps)?;
        self.write_jobs()
    }

    fn write_jobs(&mut self) -> Result<(), Failure> {
        self.job_keys.clear();
        let writes = mem::take(&mut self.jobs);
        let mut left = self.try_jobs(writes)?;
        while !left.is_empty() {
            left = self.try_jobs(left)?;
        }
        Ok(())
    }

    /// Returns the writes whose `WATCH` has failed.
    fn try_jobs(&mut self, writes: Vec<Write>) -> Result<Vec<Write>, Failure> {
        let is_skipped = self.skip_existing(writes.iter().map(|write| &write.key))?;
        let needs_time = writes.iter().any(Write::needs_time);
        let mut now_ms = if needs_time { self.time()? } else { 0 };

        // A watched key needs no staging key. Renaming one counts as a deletion, and a large load
        // would so make the cluster forget the deletions that its own `WATCH` needs.
        let is_conditional = self.existing.is_some() && self.guard.is_none();
        let (mut sent, mut jobs) = (Vec::new(), Vec::new());
        for (write, _) in writes.into_iter().zip(is_skipped).filter(|(_, is_skipped)| !is_skipped) {
            let Some(commands) = write.whole(is_conditional, now_ms) else {
                self.expired += 1;
                continue;
            };
            let since = self.guarded_since(&write.key);
            let mut job = transaction(write.key.database, commands);
            job.mode = Mode::Transaction(Vec::from_iter(since.map(|at| write.key.missing_at(at))));
            jobs.push(job);
            sent.push((write, since));
        }

        let results = self.send(jobs);
        let results = results.unwrap_or_else(|error| vec![Err(error); sent.len()]);

        // Count all written keys first, because a refusal or an error reports that number.
        let mut refused = Vec::new();
        for ((write, _), result) in sent.iter().zip(&results) {
            match result {
                Ok(replies) if is_conditional => self.count(&write.key, replies),
                Ok(_) => self.written += 1,
                Err(error) => refused.extend(is_about_keys(error).then(|| write.key.clone())),
            }
        }

        // After a failed request nothing more is asked: a second error would hide that the first
        // one's outcome is unknown.
        if !refused.is_empty() {
            self.examine(&refused)?;
            // A staging key whose deadline has passed on the way cannot be renamed.
            if needs_time {
                now_ms = self.time()?;
            }
        }
        let mut left = Vec::new();
        for ((write, since), result) in sent.into_iter().zip(results) {
            match result {
                Ok(_) => {}
                Err(error) if !is_about_keys(&error) => return Err(self.failure(error)),
                Err(_) if self.guarded_since(&write.key) != since => left.push(write),
                Err(_) if write.has_expired(now_ms) => self.expired += 1,
                Err(error) => (self.on_refusal)(write.key, error, self.written)?,
            }
        }
        Ok(left)
    }

    /// Returns for each key whether it is to be left as it is, and lists those. Writing one to its
    /// staging key first could evict other keys, or exceed the quota.
    fn skip_existing<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k Key> + Clone,
    ) -> Result<Vec<bool>, Failure> {
        if self.existing.is_none() {
            return Ok(keys.map(|_| false).collect());
        }

        let exists =
            |key: &Key| transaction(key.database, [vec!["exists".into(), key.name.clone()]]);
        let results = self.send(keys.clone().map(exists).collect());
        let results = results.map_err(|error| self.failure(error))?;

        let found = Vec::from_iter(keys.clone().zip(results).map(|(key, result)| {
            matches!(result.as_deref(), Ok([Value::Int(1)])) || self.is_written(key)
        }));
        let existing =
            keys.zip(&found).filter(|(_, is_found)| **is_found).map(|(key, _)| key.clone());
        self.existing.get_or_insert_default().extend(existing);
        Ok(found)
    }

    /// Counts a key by the replies to its transaction.
    fn count(&mut self, key: &Key, replies: &[Value]) {
        match (&mut self.existing, replies) {
            // `SET NX` has refused, or `RENAMENX` has left the staging key to be deleted.
            (Some(existing), [Value::Null] | [.., Value::Int(0), Value::Int(1)]) => {
                _ = existing.insert(key.clone())
            }
            _ => self.written += 1,
        }
    }

    fn send(&self, jobs: Vec<Job>) -> Result<Vec<Replies>, Error> {
        if self.interrupt.is_set() {
            return Err(CANCELLED);
        }
        self.clerk.redis(jobs)
    }

    pub fn failure(&mut self, error: Error) -> Failure {
        if error.kind() != Kind::No && !self.interrupt.is_set() {
            // Deleting a staging key would only wait for another timeout.
            self.open = None;
        }
        Failure::after_writing(self.written, self.verb, error)
    }

    /// Executes the puts as one transaction. A refused one is split, to isolate the keys at fault.
    fn write(&mut self, steps: &[Step]) -> Result<(), Failure> {
        if steps.is_empty() {
            return Ok(());
        }

        let done = if self.interrupt.is_set() {
            Err(CANCELLED)
        } else {
            self.clerk.transact(Transaction { then: steps.to_vec(), ..Transaction::default() })
        };

        match (done, steps) {
            (Ok(_), _) => self.written += steps.len() as u64,
            (Err(error), [Step::Put { key, .. }]) if is_about_keys(&error) => {
                let key = Key { database: 0, name: key.clone() };
                (self.on_refusal)(key, error, self.written)?;
            }
            (Err(error), [_, _, ..]) if is_about_keys(&error) => {
                let (first, second) = steps.split_at(steps.len() / 2);
                self.write(first)?;
                self.write(second)?;
            }
            (Err(error), _) => return Err(self.failure(error)),
        }
        Ok(())
    }
}

impl Drop for Loader<'_> {
    fn drop(&mut self) {
        self.abandon();
    }
}

/// Whether the cluster has refused particular keys, and may take others.
pub fn is_about_keys(error: &Error) -> bool {
    matches!(error, Error::No { .. }) && !error.is_store_full()
}

/// As [`is_about_keys`], but also for a request that the cluster finds invalid or too large.
pub fn is_refusal(error: &Error) -> bool {
    is_about_keys(error) || error.kind() == Kind::Usage
}

#[cfg(test)]
pub(super) mod tests;
