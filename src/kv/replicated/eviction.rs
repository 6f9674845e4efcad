//! [Eviction](crate::kv::redis::evict) for native writes, and the commands that the leader logs for
//! it: samples of reads, and further steps while the store is above its quota.

use bytes::Bytes;

use super::{Kv, LOG_TIME_MS};
use crate::kv::api::command::{Command, Query, Reply};
use crate::kv::api::transaction::Step;
use crate::kv::policy::budget;
use crate::kv::policy::limits::Limits;
use crate::kv::redis::evict::{self, Write};
use crate::kv::redis::state::RedisState;
use crate::kv::redis::state::read_sample::Read;
use crate::kv::store::Store;
use crate::machine::At;

/// Evicts keys for the native write that `store` has just executed. Returns whether the write may
/// stay. If not, `state` is unchanged, and the caller restores `store`.
pub(super) fn make_room(
    (store, state): (&mut Store, &mut RedisState),
    (at, usage_before): (At, u64),
    quota: u64,
    limits: &Limits,
) -> bool {
    if !state.eviction.is_on() {
        return false;
    }
    let (write, saved) = (Write::new(usage_before, &store.notices), state.clone());
    let may_stay = evict::make_room((store, state), at, quota, &write) && budget::check().is_ok();
    if !may_stay {
        *state = saved;
    }
    store.trim(limits);
    may_stay
}

impl Kv {
    pub(super) fn eviction_due(&self) -> Option<(u64, Bytes)> {
        let state = self.redis.as_ref().filter(|it| it.eviction.is_on())?;
        let quota = self.quota()?.bytes(&self.limits)?;
        let sample = state.eviction.sample.as_ref();
        let reads = sample.and_then(|sample| sample.due(state.eviction.evicted));
        let step_ms = if evict::is_due(&self.store, state, quota) {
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
        let (quota, usage) = (self.quota(), self.usage());
        let quota = quota.and_then(|quota| quota.bytes(&self.limits));
        if let Some((state, quota)) = self.redis.as_mut().zip(quota) {
            evict::make_room((&mut self.store, state), at, quota, &Write::step(usage, at));
            self.store.trim(&self.limits);
        }
    }

    pub(super) fn apply_reads(&mut self, at: At, command: &Bytes, reads: &[Read]) -> Reply {
        let Some(state) = &mut self.redis else {
            return Reply::NotYet;
        };
        // The policy may have changed since the leader took the sample.
        let Some(sample) = &state.eviction.sample else {
            return Reply::Done;
        };
        sample.applied(command, at.time_ms, state.eviction.evicted);
        state.eviction.set_time(at.time_ms);
        for read in reads {
            let keys = state.database(&self.store, read.database);
            if keys.is_some_and(|keys| keys.value(read.key).is_some()) {
                let name = (read.database, read.key);
                state.eviction.add_uses(name, at.index, read.count);
            }
        }
        Reply::Done
    }

    /// Offers a key of database 0 to the sample, if it exists.
    pub(super) fn note_read(&self, key: &[u8]) {
        let state = self.redis.as_ref().filter(|it| it.eviction.is_on());
        // A missing key may have any length, so its name could make the sample too large to log.
        if let Some(state) = state.filter(|_| self.store.value(key).is_some()) {
            state.eviction.note_read(0, key);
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
