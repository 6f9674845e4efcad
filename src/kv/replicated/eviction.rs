//! The commands that the leader logs for [eviction](crate::kv::keyspace::evict): samples of reads,
//! and further steps while the store is above its quota, or lowered reservations fit again.

use bytes::Bytes;

use super::{Kv, LOG_TIME_MS};
use crate::kv::api::command::{Command, Reply};
use crate::kv::keyspace::evict::{self, Write};
use crate::kv::keyspace::eviction::Eviction;
use crate::kv::keyspace::read_sample::Read;
use crate::kv::policy::cluster_version;
use crate::machine::At;

impl Kv {
    pub(super) fn eviction_due(&self) -> Option<(u64, Bytes)> {
        if self.keyspace.can_restore_reservations() {
            return Some((self.last.time_ms, Command::Expire.to_bytes()));
        }

        let keyspace =
            Some(&self.keyspace).filter(|keyspace| keyspace.evictions().any(Eviction::is_on))?;
        let quota = self.quota_bytes();
        if quota.is_none() && keyspace.reserved() == 0 {
            return None;
        }

        let samples = || {
            keyspace.evictions().filter_map(|eviction| Some((eviction.sample.as_ref()?, eviction)))
        };
        let reads = samples().filter_map(|(sample, eviction)| sample.due(eviction.evicted));
        let step_ms = if evict::is_due(keyspace, quota) || self.cache_above_threshold().is_some() {
            Some(self.last.time_ms)
        } else {
            // The node asks what is due only after a command. Without this one, the reads of a
            // period without writes would not be logged.
            samples().next().map(|_| self.last.time_ms.saturating_add(LOG_TIME_MS))
        };
        let step = step_ms.map(|due_ms| (due_ms, Command::Expire.to_bytes()));
        reads.chain(step).min_by_key(|command| command.0)
    }

    /// Evicts some keys of each share that is above its quota, for example a lowered one.
    pub(super) fn evict_excess(&mut self, at: At) {
        if self.version < cluster_version::V5_REDIS {
            return;
        }
        for share in Vec::from_iter(self.keyspace.shares()) {
            if let Some(quota) = self.keyspace.quota_of(share, self.quota_bytes()) {
                let step = Write::step(self.keyspace.usage_in(share), at);
                evict::make_room(&mut self.keyspace, at, share, quota, &step);
                self.keyspace.db0.trim(&self.limits);
            }
        }
    }

    pub(super) fn apply_reads(&mut self, at: At, command: &Bytes, reads: &[Read]) -> Reply {
        if self.version < cluster_version::V5_REDIS {
            return Reply::NotYet;
        }

        let keyspace = &mut self.keyspace;
        for eviction in keyspace.evictions_mut() {
            if let Some(sample) = &eviction.sample {
                sample.applied(command, at.time_ms, eviction.evicted);
                eviction.set_time(at.time_ms);
            }
        }

        for read in reads {
            let keys = keyspace.database(read.database);
            let exists = keys.is_some_and(|keys| keys.value(read.key).is_some());
            let mut room = keyspace.room_for_uses(read.database);
            let eviction = keyspace.eviction_of_mut(read.database);
            // The policy may have changed since the leader took the sample.
            if exists && eviction.sample.is_some() {
                eviction.add_uses(read.database, read.key, at.index, read.count, &mut room);
            }
        }
        Reply::Done
    }

    /// Offers a key of database 0 to the sample, if it exists.
    pub(super) fn note_read(&self, key: &[u8]) {
        let store = &self.keyspace.db0;
        let eviction = self.keyspace.eviction_of(0);
        // A missing key may have any length, so its name could make the sample too large to log.
        if eviction.is_on() && store.value(key).is_some() {
            eviction.note_read(0, key);
        }
    }
}
