//! The 16 databases, and the state that concerns all of them: usage, expiry and eviction.
//!
//! Native and etcd requests reach database 0. The others exist from cluster version 5.

pub(in crate::kv) mod clock;
pub(in crate::kv) mod division;
pub(in crate::kv) mod evict;
pub(crate) mod eviction;
pub(in crate::kv) mod guard;
pub(in crate::kv) mod outages;
pub(crate) mod read_sample;
pub(in crate::kv) mod removals;
pub(in crate::kv) mod savepoint;
pub(in crate::kv) mod shares;
pub(in crate::kv) mod unstamped;
mod watch_records;

use std::collections::BTreeMap;
use std::iter::once;
use std::sync::Arc;

use super::Revision;
use super::history::feed::{Effect, Notices};
use super::policy::cluster_version::V8_ISOLATION;
use super::policy::limits::Limits;
use super::redis::state::libraries::Libraries;
use super::store::defragment::Cursor;
use super::store::{Details, EXPIRED_AT_ONCE, Store};
use crate::machine::At;
use crate::resp::binary::Reader;
use clock::Clock;
use division::Division;
use eviction::Eviction;
use outages::Outages;
use unstamped::{Kind, Unstamped};
use watch_records::WatchRecords;

/// Everything that counts against the quota. A clone takes O(1).
#[derive(Clone, Default)]
pub(in crate::kv) struct Keyspace {
    /// Database 0.
    pub db0: Store,
    others: BTreeMap<u8, Store>,
    pub libraries: Libraries,
    pub watch_records: WatchRecords,
    pub clock: Clock,
    /// Each database has a copy of their total.
    outages: Outages,
    /// Applies to the databases without [`settings`](Self::settings).
    pub eviction: Eviction,
    /// The databases that have their own quota or policy.
    pub settings: BTreeMap<u8, Eviction>,
    /// `None` below cluster version 8.
    pub division: Option<Division>,
    /// The cluster time by which overdue keys have certainly expired. It lags behind that of the
    /// last command if a script may yet take effect at an earlier time. Stored from version 7.
    pub settled_ms: u64,
    pub activity: Activity,
    /// What the current command has done to whole databases, for a rollback.
    replacements: Vec<Replacement>,
    /// Its reference count tells a defragmentation whether a clone shares the keys.
    clones: Arc<()>,
}

/// What this replica has seen happen to the keys. Not replicated.
#[derive(Clone, Copy, Default)]
pub(in crate::kv) struct Activity {
    /// How many keys this replica has deleted because they expired.
    pub expired_keys: u64,
    /// No client has changed a key or a library after this revision. An import compares it, because
    /// the log also grows while nobody writes.
    pub last_write: Revision,
}

/// A change that replaces all keys of a database without visiting them.
#[derive(Clone)]
enum Replacement {
    Swap([u8; 2]),
    /// Holds the database as it was.
    Flush(Box<Store>),
}

impl Keyspace {
    /// The store of a database; `None` if the database was never written to.
    pub fn database(&self, number: u8) -> Option<&Store> {
        if number == 0 { Some(&self.db0) } else { self.others.get(&number) }
    }

    pub fn database_mut(&mut self, number: u8) -> &mut Store {
        if number == 0 {
            return &mut self.db0;
        }
        self.others.entry(number).or_insert_with(|| {
            let since = self.db0.details().map_or(1, |details| details.since);
            let mut store = Store::default();
            store.version = self.db0.version;
            store.recorded = self.db0.recorded.as_ref().map(|_| Vec::new());
            let mut details = Details::new(since);
            details.deadlines.outages_ms = self.outages.total_ms;
            store.with_details(details).numbered(number)
        })
    }

    /// The databases 1 to 15 that have been written to.
    pub fn others(&self) -> &BTreeMap<u8, Store> {
        &self.others
    }

    /// Returns by how many milliseconds the change has shortened TTLs.
    pub fn change_outages(&mut self, change: impl FnOnce(&mut Outages)) -> u64 {
        let before_ms = self.outages.total_ms;
        change(&mut self.outages);
        let total_ms = self.outages.total_ms;
        for store in self.all_mut() {
            store.details_mut().deadlines.outages_ms = total_ms;
        }
        total_ms - before_ms
    }

    /// The [TTL time](outages) at a cluster time.
    pub fn ttl_time(&self, cluster_ms: u64) -> u64 {
        cluster_ms.saturating_add(self.outages.total_ms)
    }

    /// The [latest](Outages::latest_offset) Unix time that a cluster time may be; `None` without a
    /// Unix clock.
    pub fn latest_unix_ms(&self, at: At) -> Option<u64> {
        let mut clock = self.clock;
        clock.set(self.outages.latest_offset(clock.offset_ms?), false);
        clock.unix_ms(at)
    }

    /// Enables cluster version 7 or a later one. Idempotent.
    pub fn raise(&mut self, version: u32) {
        self.watch_records.unstamped.get_or_insert_default();
        self.all_mut().for_each(|store| store.version = version);
    }

    /// Exchanges two databases other than 0, without visiting their keys.
    pub fn swap(&mut self, at: At, pair: [u8; 2]) {
        self.renumber(pair);
        self.replacements.push(Replacement::Swap(pair));
        for number in pair {
            self.database_mut(number).record_arrival();
            self.note_replaced(at, number);
        }
    }

    /// Empties a database without visiting its keys.
    pub fn flush(&mut self, at: At, number: u8) {
        let old = self.database_mut(number).deleting_range((b"", None), |keys| keys.take_keys(at));
        self.replacements.push(Replacement::Flush(Box::new(old)));
        self.note_replaced(at, number);
    }

    /// Forgets the last command's swaps and flushes, which can then no longer be rolled back.
    pub fn clear_replacements(&mut self) {
        self.replacements.clear();
    }

    /// The databases that the last command has flushed, to be dropped on another thread.
    pub fn take_flushed(&mut self) -> Option<Box<dyn Send>> {
        let has_flush =
            self.replacements.iter().any(|change| matches!(change, Replacement::Flush(_)));
        has_flush.then(|| Box::new(std::mem::take(&mut self.replacements)) as _)
    }

    fn note_replaced(&mut self, at: At, number: u8) {
        // Uses are recorded by a hash that includes the database, so those of its former keys could
        // never be found and removed again.
        self.eviction.forget_all();
        self.eviction_of_mut(number).forget_all();
        self.database_mut(number).notify(at, b"", Effect::Swapped);
    }

    fn renumber(&mut self, pair: [u8; 2]) {
        let [mut one, mut other] = pair.map(|number| std::mem::take(self.database_mut(number)));
        // A replay needs the records of each number in order, so they do not move with the keys.
        std::mem::swap(&mut one.recorded, &mut other.recorded);
        for (number, store) in pair.into_iter().zip([other, one]) {
            self.others.insert(number, store.numbered(number));
        }
    }

    pub fn all(&self) -> impl Iterator<Item = &Store> {
        [&self.db0].into_iter().chain(self.others.values())
    }

    pub fn all_mut(&mut self) -> impl Iterator<Item = &mut Store> {
        [&mut self.db0].into_iter().chain(self.others.values_mut())
    }

    /// The bytes that count against the quota.
    pub fn usage(&self) -> u64 {
        let keys: u64 = self.all().map(Store::usage).sum();
        keys + self.libraries.size() as u64 + self.evictions().map(Eviction::usage).sum::<u64>()
    }

    /// The part of the usage whose increase counts as growth; see [`Store::contents`].
    pub fn contents(&self) -> u64 {
        let keys: u64 = self.all().map(Store::contents).sum();
        keys + self.libraries.size() as u64
    }

    /// The earliest expiry time in any database.
    pub fn first_deadline(&self) -> Option<u64> {
        self.all().filter_map(|store| store.details()?.deadlines.first()).min()
    }

    /// Deletes up to `count` expired keys and leases of each database.
    pub fn expire(&mut self, at: At, count: usize, limits: &Limits) {
        self.age_uses(at);
        for store in self.all_mut() {
            store.expire_earliest(at, count, limits);
        }
    }

    /// As [`expire`](Self::expire), but leaves the leases. `databases` has one bit for each.
    pub fn expire_keys(&mut self, at: At, databases: u16, count: usize, limits: &Limits) {
        self.age_uses(at);
        for store in self.all_mut() {
            if databases >> store.database() & 1 == 1 {
                store.expire_keys(at, count, limits);
            }
        }
    }

    /// Runs the leader's expiry command. Writes wait for it, so from cluster version 8 the
    /// databases share half a step. The rest is for leases, so that no lock waits for a cache.
    pub fn run_expiry_step(&mut self, at: At, limits: &Limits) {
        if self.db0.version < V8_ISOLATION {
            return self.expire(at, EXPIRED_AT_ONCE, limits);
        }

        let firsts = self.all().filter_map(|store| store.details()?.deadlines.first());
        let databases = firsts.filter(|first| *first <= at.time_ms).count();
        let share = EXPIRED_AT_ONCE / 2 / databases.max(1);

        self.expire(at, share, limits);
        self.db0.expire_leases(at, EXPIRED_AT_ONCE - share, limits);
    }

    fn age_uses(&mut self, at: At) {
        for eviction in self.evictions_mut().filter(|eviction| eviction.is_on()) {
            eviction.set_time(at.time_ms);
        }
    }

    /// What cluster version 7 adds to snapshots and digests.
    pub fn numbers_since_v7(&self) -> impl Iterator<Item = u64> {
        let settings = self.settings.iter();
        let settings =
            settings.flat_map(|(number, own)| once((*number).into()).chain(own.numbers()));
        let unstamped = self.watch_records.unstamped.iter().flat_map(Unstamped::numbers);
        let head = [self.settled_ms, self.settings.len() as u64];
        head.into_iter().chain(settings).chain(unstamped)
    }

    /// What cluster version 10 adds to snapshots and digests.
    pub fn numbers_since_v10(&self, version: u32) -> impl Iterator<Item = u64> {
        let erased = self.db0.details().map_or(0, |details| details.history.erased);
        self.outages.numbers(version).into_iter().chain([erased])
    }

    /// Takes one short step of a [defragmentation](super::store::defragment), in the cursor's
    /// database. Returns false after the last step of the last database, and resets the cursor.
    pub fn defragment(&mut self, (database, cursor): &mut (u8, Cursor)) -> bool {
        let has_copy = Arc::strong_count(&self.clones) > 1;
        let store = self.all_mut().find(|store| store.database() >= *database);
        let Some(store) = store else {
            *database = 0;
            *cursor = Cursor::default();
            return false;
        };

        if !store.defragment(cursor, has_copy) {
            *database = store.database() + 1;
            *cursor = Cursor::default();
        }
        true
    }

    /// Starts a new history.
    pub fn fork(&mut self, at: At) {
        for store in self.all_mut() {
            store.fork(at);
        }
    }

    /// Moves the databases' notices to `out`. On the way, it updates what depends on them: the last
    /// write, the count of expired keys, the records for `WATCH` and the uses for eviction.
    pub fn take_notices(&mut self, out: &mut Vec<u8>) {
        let changed = self.all().filter(|store| !store.notices.is_empty()).map(Store::database);
        let counted = changed.filter(|database| self.eviction_of(*database).policy().is_lfu());
        let mut room = counted.map(|database| self.room_for_uses(database)).min().unwrap_or(0);

        for store in [&mut self.db0].into_iter().chain(self.others.values_mut()) {
            let mut has_lost_last_field = false;
            for notice in Notices(Reader(&store.notices)) {
                match notice.effect {
                    Effect::Expired | Effect::Message(_) => {}
                    Effect::Changed(_, len, b"hexpired") => has_lost_last_field = len == 0,
                    Effect::Deleted if has_lost_last_field => has_lost_last_field = false,
                    _ => self.activity.last_write = notice.revision,
                }
                self.activity.expired_keys += u64::from(matches!(notice.effect, Effect::Expired));

                // `WATCH` must notice these changes, which no stamp shows.
                let kind = match notice.effect {
                    Effect::Deleted | Effect::Expired | Effect::Evicted => Some(Kind::Deletion),
                    Effect::Ttl => Some(Kind::Ttl),
                    Effect::Swapped => Some(Kind::Swap),
                    _ => None,
                };
                if let Some(kind) = kind {
                    self.watch_records.add(kind, &notice);
                }

                match self.settings.get_mut(&notice.database) {
                    Some(own) => {
                        own.follow(&notice, &mut room);
                        // The cluster's policy may have recorded uses before this one was set.
                        if kind == Some(Kind::Deletion) {
                            self.eviction.follow(&notice, &mut room);
                        }
                    }
                    None => self.eviction.follow(&notice, &mut room),
                }
            }

            store.move_notices(out);
        }
    }
}
