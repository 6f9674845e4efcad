//! Collects, in one replay, the keys of several deletions and the writes since each.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::super::past::Past;
use super::super::saved_keys::Deleted;
use super::walk::{Event, Row, Walked, walk};
use crate::cli::error::Failure;
use crate::kv::{DeletedKeys, Deletion, Kv};
use crate::raft::Index;

/// How many other deletions are collected. An application may delete ranges all the time.
pub(super) const MAX_OTHERS: usize = 100;

/// What to collect.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    /// The deletion that is being undone.
    pub id: Index,
    /// The last entry that its file knows. Only the writes after that are collected then.
    pub saved: Option<Index>,
    /// The deletions after this entry are collected too.
    pub others_after: Option<Index>,
}

/// Numbers the creations of keys from 1.
#[derive(Default)]
struct Creations {
    count: u64,
    /// The number of each key's last one, by its hash.
    last: HashMap<u64, u64>,
}

impl Creations {
    fn after(&self, number: u64, key: u64) -> Option<u64> {
        self.last.get(&key).copied().filter(|last| *last > number)
    }
}

/// One deletion, as far as it is replayed.
#[derive(Default)]
pub(super) struct Found {
    keys: DeletedKeys,
    /// The store after the last step, without keys.
    store: Option<Kv>,
    /// The number of creations before the first step in each database.
    began: BTreeMap<u8, u64>,
    /// The creations since then that a later step has removed, and whose values `keys` has.
    removed: HashMap<u64, u64>,
    /// Each range, and whether it has keys left.
    pub rows: BTreeMap<Row, bool>,
}

impl Found {
    fn add(&mut self, row: Row, step: Deletion, store: &Kv, creations: &Creations) {
        self.rows.insert(row, step.has_more);
        self.store = Some(store.with_only(DeletedKeys::default()));
        let began = *self.began.entry(step.database).or_insert(creations.count);
        self.keys.add(step, |key| {
            self.removed.extend(creations.after(began, key).map(|number| (key, number)));
        });
    }
}

#[derive(Default)]
pub(super) struct Survey {
    pub found: BTreeMap<Index, Found>,
    /// How many deletions were left out for larger ones.
    pub left_out: usize,
    /// Whether the wanted deletion has gone on after its file was saved.
    pub outdates_file: bool,
    pub walked: Walked,
    creations: Creations,
    /// The number of creations up to [`Wanted::saved`].
    before_saved: u64,
}

impl Survey {
    /// Replays from the base `first`.
    pub fn of(past: &Past, first: Option<Index>, wanted: Wanted) -> Result<Self, Failure> {
        let mut survey = Self::default();
        survey.walked = walk(past, first, |index, store, event| {
            let is_after_saved = wanted.saved.map(|saved| index > saved);
            match event {
                // A key matters only once it may have been deleted.
                Event::Creation(_) if survey.found.is_empty() && is_after_saved != Some(true) => {}
                Event::Creation(key) => {
                    survey.creations.count += 1;
                    survey.creations.last.insert(key, survey.creations.count);
                    survey.before_saved += u64::from(is_after_saved == Some(false));
                }
                Event::Step(row, _) if row.id == wanted.id && wanted.saved.is_some() => {
                    survey.outdates_file |= is_after_saved == Some(true);
                }
                Event::Step(row, step) => {
                    let is_other = wanted.others_after.is_some_and(|after| row.id > after);
                    let is_wanted = row.id == wanted.id
                        || survey.found.contains_key(&row.id)
                        || (is_other && row.id == index && survey.make_room(wanted.id, step.count));
                    if is_wanted {
                        let found = survey.found.entry(row.id).or_default();
                        found.add(row, *step, store, &survey.creations);
                    }
                }
            }
        })?;
        Ok(survey)
    }

    /// Returns whether a further deletion of so many keys is collected. The largest ones are.
    fn make_room(&mut self, own: Index, keys: usize) -> bool {
        let others = self.found.iter().filter(|(id, _)| **id != own);
        let sizes = BTreeSet::from_iter(others.map(|(id, found)| (found.keys.count(), *id)));
        let Some((fewest, id)) = sizes.first().filter(|_| sizes.len() == MAX_OTHERS) else {
            return true;
        };
        self.left_out += 1;
        keys > *fewest && self.found.remove(id).is_some()
    }

    /// Removes a deletion from [`found`](Self::found), and tells which of its keys were written.
    pub fn take(&mut self, id: Index) -> Option<Deleted> {
        let Found { keys, store, began, removed, .. } = self.found.remove(&id)?;
        let keys = store?.with_only(keys);
        let is_written = |(database, key): &(u8, u64)| {
            let last = self.creations.after(began[database], *key);
            last.is_some_and(|last| removed.get(key) != Some(&last))
        };
        let written = keys.key_hashes().filter(is_written).map(|(_, key)| key).collect();
        Some(Deleted { keys, written, known: self.walked.end_after(id)?.clone() })
    }

    /// The hashes of all keys that were created after [`Wanted::saved`].
    pub fn written(&self) -> impl Iterator<Item = u64> {
        let later = self.creations.last.iter().filter(|(_, number)| **number > self.before_saved);
        later.map(|(key, _)| *key)
    }

    /// Adds the writes after [`Wanted::saved`] to what was read from the file.
    pub fn update(&self, saved: &mut Deleted) {
        let keys = saved.keys.key_hashes().map(|(_, key)| key);
        saved
            .written
            .extend(keys.filter(|key| self.creations.after(self.before_saved, *key).is_some()));
        if let Some(end) = self.walked.end_after(saved.known.meta.last.index) {
            saved.known = end.clone();
        }
    }
}
