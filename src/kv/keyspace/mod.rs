//! The 16 databases, and the state that concerns all of them: usage, expiry and eviction.
//!
//! Native and etcd requests reach database 0. The others exist from cluster version 5.

pub(in crate::kv) mod clock;
pub(in crate::kv) mod evict;
pub(crate) mod eviction;
pub(in crate::kv) mod guard;
pub(crate) mod read_sample;
pub(in crate::kv) mod removals;

use std::collections::BTreeMap;

use super::history::feed::{Effect, Notices};
use super::policy::limits::Limits;
use super::redis::state::libraries::Libraries;
use super::store::{Details, Store};
use crate::machine::At;
use crate::resp::binary::Reader;
use clock::Clock;
use eviction::Eviction;
use removals::Removals;

/// Everything that counts against the quota. A clone takes O(1).
#[derive(Clone, Default)]
pub(in crate::kv) struct Keyspace {
    /// Database 0.
    pub first: Store,
    /// The databases 1 to 15 that have been written to.
    pub others: BTreeMap<u8, Store>,
    pub libraries: Libraries,
    pub removals: Removals,
    pub clock: Clock,
    pub eviction: Eviction,
    /// How many keys this replica has deleted because they expired. Not replicated.
    pub expired_keys: u64,
}

impl Keyspace {
    /// `None` if the database was never written to.
    pub fn database(&self, number: u8) -> Option<&Store> {
        if number == 0 {
            Some(&self.first)
        } else {
            self.others.get(&number)
        }
    }

    pub fn database_mut(&mut self, number: u8) -> &mut Store {
        if number == 0 {
            return &mut self.first;
        }
        self.others.entry(number).or_insert_with(|| {
            let since = self.first.details().map_or(1, |details| details.since);
            Store::default()
                .with_details(Details::new(since))
                .numbered(number)
        })
    }

    pub fn all(&self) -> impl Iterator<Item = &Store> {
        [&self.first].into_iter().chain(self.others.values())
    }

    fn all_mut(&mut self) -> impl Iterator<Item = &mut Store> {
        [&mut self.first]
            .into_iter()
            .chain(self.others.values_mut())
    }

    /// The bytes that count against the quota.
    pub fn usage(&self) -> u64 {
        let keys: u64 = self.all().map(Store::usage).sum();
        keys + self.libraries.size() as u64 + self.eviction.usage()
    }

    /// The part of the usage whose increase counts as growth; see [`Store::contents`].
    pub fn contents(&self) -> u64 {
        let keys: u64 = self.all().map(Store::contents).sum();
        keys + self.libraries.size() as u64
    }

    /// The earliest expiry time in any database.
    pub fn first_deadline(&self) -> Option<u64> {
        self.all()
            .filter_map(|store| store.details()?.deadlines.first())
            .min()
    }

    /// Deletes up to `count` expired keys of each database.
    pub fn expire(&mut self, at: At, count: usize, limits: &Limits) {
        if self.eviction.is_on() {
            self.eviction.set_time(at.time_ms);
        }
        for store in self.all_mut() {
            store.expire_earliest(at, count, limits);
        }
    }

    /// Starts a new history.
    pub fn fork(&mut self, at: At) {
        for store in self.all_mut() {
            store.fork(at);
        }
    }

    /// Moves the databases' notices to `out`, and remembers the removals among them.
    pub fn take_notices(&mut self, out: &mut Vec<u8>) {
        for store in [&mut self.first]
            .into_iter()
            .chain(self.others.values_mut())
        {
            for notice in Notices(Reader(&store.notices)) {
                self.expired_keys += u64::from(matches!(notice.effect, Effect::Expired));
                if matches!(
                    notice.effect,
                    Effect::Deleted | Effect::Expired | Effect::Evicted | Effect::Ttl
                ) {
                    self.removals
                        .add(notice.database, notice.name, notice.revision);
                }
                self.eviction.follow(&notice);
            }
            store.move_notices(out);
        }
    }
}
