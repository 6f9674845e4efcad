//! Writes many keys in batched transactions, for `restore` and `import`.
//!
//! Strings of database 0 are native puts. All other keys are written with Redis commands.

mod collections;
pub mod forecast;

use std::collections::BTreeSet;
use std::{fmt, mem};

use bytes::Bytes;

use super::error::Failure;
use super::interrupt::Interrupt;
use super::parse::lexer;
use crate::client::{Clerk, Error, Kind, Replies, transaction};
use crate::kv::redis::request::Job;
use crate::kv::{Life, Limits, MAX_STEPS, Step, Transaction};
use crate::plural::counted;
use crate::resp::Value;
pub use collections::{STRING_PART, is_staging_key};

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
    jobs: Vec<(Key, Job)>,
    /// The keys of `jobs`. A put of one of them must not overtake its job.
    job_keys: BTreeSet<Key>,
    bytes: usize,
    open: Option<collections::Open>,
    pub written: u64,
    /// If set, keys that exist are left as they are, and listed here.
    pub existing: Option<BTreeSet<Key>>,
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
            existing: None,
        }
    }

    pub fn put(&mut self, key: Key, value: Bytes, life: Life) -> Result<(), Failure> {
        if value.len() > Limits::default().max_value_bytes {
            return self.put_long(key, &value, life);
        }

        if key.database != 0 || self.existing.is_some() {
            let mut words = vec!["set".into(), key.name.clone(), value];
            words.extend(self.existing.as_ref().map(|_| "nx".into()));
            words.extend(ttl_ms(life).into_iter().flat_map(|ms| ["px".into(), ms]));
            return self.queue(key, vec![words]);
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

    /// Adds the transaction that writes a key to the batch.
    fn queue(&mut self, key: Key, commands: Vec<Vec<Bytes>>) -> Result<(), Failure> {
        let job = transaction(key.database, commands);
        let bytes = job.size();
        if self.jobs.len() == BATCH_JOBS || self.bytes + bytes > BATCH_BYTES {
            self.flush()?;
        }
        self.job_keys.insert(key.clone());
        self.jobs.push((key, job));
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
        let jobs = mem::take(&mut self.jobs);
        let is_skipped = self.skip_existing(jobs.iter().map(|(key, _)| key))?;
        let jobs = jobs.into_iter().zip(is_skipped).filter(|(_, is_skipped)| !*is_skipped);
        let (keys, jobs): (Vec<_>, Vec<_>) = jobs.map(|(key_and_job, _)| key_and_job).unzip();

        let results = self.send(jobs);
        let results = results.unwrap_or_else(|error| vec![Err(error); keys.len()]);

        // Count all written keys first, because a refusal or an error reports that number.
        for (key, result) in keys.iter().zip(&results) {
            result.iter().for_each(|replies| self.count(key, replies));
        }

        for (key, result) in keys.into_iter().zip(results) {
            match result {
                Ok(_) => {}
                Err(error) if is_about_keys(&error) => (self.on_refusal)(key, error, self.written)?,
                Err(error) => return Err(self.failure(error)),
            }
        }
        Ok(())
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

        let found = Vec::from_iter(
            results.iter().map(|result| matches!(result.as_deref(), Ok([Value::Int(1)]))),
        );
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

    fn failure(&mut self, error: Error) -> Failure {
        if error.kind() != Kind::No && !self.interrupt.is_set() {
            // Deleting a staging key would only wait for another timeout.
            self.open = None;
        }
        let keys = counted(self.written, "key was", "keys were");
        let done = format!("{keys} {} before the error", self.verb);
        Failure::after_keys(self.written, done, error)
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

/// A TTL as an argument of a Redis command, which takes no more than an `i64`.
fn ttl_ms(life: Life) -> Option<Bytes> {
    match life {
        Life::For(ms) => Some(ms.min(i64::MAX as u64).to_string().into()),
        _ => None,
    }
}

#[cfg(test)]
pub(super) mod tests;
