//! The database of raftkv that an import from Redis writes to.

use std::collections::HashSet;

use bytes::Bytes;

use super::commands::Command;
use super::keys::hash;
use crate::cli::loader::deadline::cluster_time;
use crate::client::{Clerk, Error, Replies, transaction};
use crate::kv::redis::request::Job;
use crate::resp::Value;

/// The limits of one request. A larger transaction is sent alone.
pub const BATCH_JOBS: usize = 2000;
pub const BATCH_BYTES: usize = 512 << 10;

#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub clerk: &'a Clerk,
    pub database: u8,
}

/// Keys in ascending order.
pub struct Page {
    pub keys: Vec<Bytes>,
    /// The first key of the next page, if there is one.
    pub next: Option<Bytes>,
}

pub fn command(name: &'static str, key: &Bytes) -> Command {
    vec![name.into(), key.clone()]
}

/// Appends `FIELDS numfields field ...` to a command.
pub fn with_fields(mut words: Command, fields: impl ExactSizeIterator<Item = Bytes>) -> Command {
    words.push("fields".into());
    words.push(fields.len().to_string().into());
    words.extend(fields);
    words
}

/// The numbers in a reply to `PTTL` or `HPTTL`.
pub fn integers(reply: &Value) -> Vec<i64> {
    match reply {
        Value::Int(number) => vec![*number],
        Value::Array(elements) => elements.iter().flat_map(integers).collect(),
        _ => Vec::new(),
    }
}

fn word(value: &Value) -> Option<Bytes> {
    match value {
        Value::Bulk(bytes) => Some(bytes.clone()),
        _ => None,
    }
}

impl Target<'_> {
    /// Runs each list of commands as a transaction.
    pub(super) fn run(
        &self,
        transactions: impl IntoIterator<Item = Vec<Command>>,
    ) -> Result<Vec<Replies>, Error> {
        let mut replies = Vec::new();
        let mut batch: Vec<Job> = Vec::new();
        let mut bytes = 0;
        for commands in transactions {
            let job = transaction(self.database, commands);
            if batch.len() == BATCH_JOBS || bytes + job.size() > BATCH_BYTES {
                replies.extend(self.clerk.redis(std::mem::take(&mut batch))?);
                bytes = 0;
            }
            bytes += job.size();
            batch.push(job);
        }

        replies.extend(self.clerk.redis(batch)?);
        Ok(replies)
    }

    pub(super) fn run_one(&self, command: Command) -> Result<Value, Error> {
        let replies = self.run([vec![command]])?.pop().unwrap_or(Ok(Vec::new()));
        Ok(replies?.pop().unwrap_or(Value::Null))
    }

    /// The cluster's Unix time in milliseconds.
    pub(super) fn clock(&self) -> Result<i64, Error> {
        Ok(cluster_time(self.clerk)?.cast_signed())
    }

    /// The names of the function libraries. Unlike their code, any user may read them.
    pub(super) fn libraries(&self) -> Result<Vec<Bytes>, Error> {
        let reply = self.run_one(vec!["listlibraries".into()])?;
        let name = |library: &Value| match library {
            Value::Map(fields) => word(&fields.first()?.1),
            _ => None,
        };
        let names = match &reply {
            Value::Array(libraries) => libraries.iter().map(name).collect(),
            _ => None,
        };
        names.ok_or_else(|| Error::bad_answer(&reply, "FUNCTION LIST"))
    }

    pub(super) fn scan(&self, from: &Bytes) -> Result<Page, Error> {
        let mut words = command("scanfrom", from);
        words.extend(["0", "count", "1000"].map(Bytes::from));
        let reply = self.run_one(words)?;
        if let Value::Array(parts) = &reply
            && let [Value::Array(page), next] = &parts[..]
            && let [_, Value::Array(keys)] = &page[..]
            && let Some(keys) = keys.iter().map(word).collect()
        {
            let next = word(next);
            return Ok(Page { keys, next });
        }
        Err(Error::bad_answer(&reply, "SCAN"))
    }

    /// Deletes the keys with these hashes.
    pub(super) fn delete(&self, hashes: &HashSet<u64>) -> Result<(), Error> {
        let mut next = (!hashes.is_empty()).then(Bytes::new);
        while let Some(from) = next {
            let page = self.scan(&from)?;
            let keys = page.keys.iter().filter(|key| hashes.contains(&hash(key)));
            for replies in self.run(keys.map(|key| vec![command("del", key)]))? {
                replies?;
            }
            next = page.next;
        }
        Ok(())
    }
}
