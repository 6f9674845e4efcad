//! Rolls back a write, on every protocol.
//!
//! Restoring a clone has the same result. But while a clone exists, each change copies a path in
//! up to three trees, which takes longer than the change itself. So the large structures keep
//! [journals](crate::kv::data::tree::Journaled), and only the rest is cloned.

use std::collections::BTreeMap;

use super::clock::Clock;
use super::division::Division;
use super::removals::Removals;
use super::watch_records::WatchRecords;
use super::{Activity, Keyspace, Replacement, eviction};
use crate::kv::redis::state::libraries::Libraries;
use crate::kv::store::savepoint as store;

/// Pass it to [`Keyspace::commit`] or [`Keyspace::roll_back`].
#[must_use]
pub(in crate::kv) struct Savepoint {
    db0: store::Savepoint,
    others: BTreeMap<u8, store::Savepoint>,
    libraries: Libraries,
    removals: Removals,
    clock: Clock,
    eviction: eviction::Savepoint,
    settings: Vec<eviction::Savepoint>,
    division: Option<Division>,
    settled_ms: u64,
    activity: Activity,
    replacements: usize,
}

impl Keyspace {
    /// Savepoints do not nest: within one, use a clone. Until it ends, no database may gain or
    /// lose its [`settings`](Self::settings), and no outage may be counted.
    pub fn save(&mut self) -> Savepoint {
        // Without `..`, so that a new field cannot be forgotten.
        let Self {
            db0,
            others,
            libraries,
            watch_records: WatchRecords { removals, unstamped },
            clock,
            outages: _,
            eviction,
            settings,
            division,
            settled_ms,
            activity,
            replacements,
            clones: _,
        } = self;

        if let Some(unstamped) = unstamped {
            unstamped.save();
        }

        let others = others.iter_mut().map(|(number, store)| (*number, store.save()));
        Savepoint {
            db0: db0.save(),
            others: others.collect(),
            libraries: libraries.clone(),
            removals: removals.clone(),
            clock: *clock,
            eviction: eviction.save(),
            settings: settings.values_mut().map(|eviction| eviction.save()).collect(),
            division: *division,
            settled_ms: *settled_ms,
            activity: *activity,
            replacements: replacements.len(),
        }
    }

    pub fn commit(&mut self, _: Savepoint) {
        self.all_mut().for_each(|store| store.commit());
        self.evictions_mut().for_each(|eviction| eviction.commit());
        if let Some(unstamped) = &mut self.watch_records.unstamped {
            unstamped.commit();
        }
    }

    pub fn roll_back(&mut self, mut saved: Savepoint) {
        // Each database's journal has moved with its keys.
        for replacement in self.replacements.split_off(saved.replacements).into_iter().rev() {
            match replacement {
                Replacement::Swap(pair) => self.renumber(pair),
                Replacement::Flush(old) => {
                    let number = old.database();
                    *self.database_mut(number) = *old;
                }
            }
        }
        self.db0.roll_back(saved.db0);
        // A database without a savepoint was created since.
        self.others.retain(|number, store| {
            let saved = saved.others.remove(number);
            saved.map(|saved| store.roll_back(saved)).is_some()
        });

        self.eviction.roll_back(saved.eviction);
        for (eviction, saved) in self.settings.values_mut().zip(saved.settings) {
            eviction.roll_back(saved);
        }
        if let Some(unstamped) = &mut self.watch_records.unstamped {
            unstamped.roll_back();
        }

        self.libraries = saved.libraries;
        self.watch_records.removals = saved.removals;
        self.clock = saved.clock;
        self.settled_ms = saved.settled_ms;
        self.division = saved.division;
        self.activity = saved.activity;
    }
}

#[cfg(test)]
mod tests;
