//! The commands that the leader logs for [eviction](crate::kv::keyspace::evict): samples of reads,
//! and further steps while the store is above its quota.

use bytes::Bytes;

use super::{Kv, LOG_TIME_MS};
use crate::kv::api::command::{Command, Query, Reply};
use crate::kv::api::transaction::Step;
use crate::kv::keyspace::evict::{self, Write};
use crate::kv::keyspace::read_sample::Read;
use crate::kv::policy::cluster_version;
use crate::machine::At;

impl Kv {
    pub(super) fn eviction_due(&self) -> Option<(u64, Bytes)> {
        let keyspace = Some(&self.keyspace).filter(|it| it.eviction.is_on())?;
        let quota = self.quota()?.bytes(&self.limits)?;
        let sample = keyspace.eviction.sample.as_ref();
        let reads = sample.and_then(|sample| sample.due(keyspace.eviction.evicted));
        let step_ms = if evict::is_due(keyspace, quota) {
            Some(self.last.time_ms)
        } else {
            // The node asks what is due only after a command. Without this one, the reads of a
            // period without writes would not be logged.
            sample.map(|_| self.last.time_ms.saturating_add(LOG_TIME_MS))
        };
        let step = step_ms.map(|due_ms| (due_ms, Command::Expire.to_bytes()));
        reads.into_iter().chain(step).min_by_key(|it| it.0)
    }

    /// Evicts some keys if the store is above its quota, for example because that was lowered.
    pub(super) fn evict_excess(&mut self, at: At) {
        let quota = self.quota().and_then(|quota| quota.bytes(&self.limits));
        if let Some(quota) = quota.filter(|_| self.version >= cluster_version::REDIS) {
            let step = Write::step(self.keyspace.usage(), at);
            evict::make_room(&mut self.keyspace, at, quota, &step);
            self.keyspace.first.trim(&self.limits);
        }
    }

    pub(super) fn apply_reads(&mut self, at: At, command: &Bytes, reads: &[Read]) -> Reply {
        if self.version < cluster_version::REDIS {
            return Reply::NotYet;
        }
        let keyspace = &mut self.keyspace;
        // The policy may have changed since the leader took the sample.
        let Some(sample) = &keyspace.eviction.sample else {
            return Reply::Done;
        };
        sample.applied(command, at.time_ms, keyspace.eviction.evicted);
        keyspace.eviction.set_time(at.time_ms);
        for read in reads {
            let keys = keyspace.database(read.database);
            if keys.is_some_and(|keys| keys.value(read.key).is_some()) {
                let name = (read.database, read.key);
                keyspace.eviction.add_uses(name, at.index, read.count);
            }
        }
        Reply::Done
    }

    /// Offers a key of database 0 to the sample, if it exists.
    pub(super) fn note_read(&self, key: &[u8]) {
        let keyspace = &self.keyspace;
        // A missing key may have any length, so its name could make the sample too large to log.
        if keyspace.eviction.is_on() && keyspace.first.value(key).is_some() {
            keyspace.eviction.note_read(0, key);
        }
    }

    /// Offers the existing keys that a native query gets to the sample. Scans do not count as uses.
    pub(super) fn note_reads(&self, query: &Query) {
        match query {
            Query::Get { key } => self.note_read(key),
            Query::Transact(transaction) => {
                for step in transaction.then.iter().chain(&transaction.otherwise) {
                    if let Step::Get { key } = step {
                        self.note_read(key);
                    }
                }
            }
            _ => {}
        }
    }
}
