//! Recent deletions and TTL changes, which `WATCH` must notice although no stamp shows them. From
//! cluster version 7 this table takes the place of [`Removals`](super::removals::Removals).
//!
//! Keys are recorded by a 64-bit hash, so another key practically never counts as the watched one.
//! The table is bounded. A `WATCH` that is older than the records it needs counts as changed. Each
//! database and kind of change has its own records, and only the most numerous lose their oldest.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;

use crate::kv::Revision;
use crate::kv::data::digest::Digest;
use crate::kv::data::tree::{MAX_JOURNAL, Tree};
use crate::users::DATABASES;

/// The most keys in the table. Each takes about 24 bytes.
const MAX_KEYS: usize = 1 << 18;
/// Keys are dropped this many at a time, so that no index by age is needed.
const GENERATION: usize = MAX_KEYS / 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::kv) enum Kind {
    /// Matters for a key that is missing now. A key that was written again has a new stamp.
    Deletion,
    /// Matters for a key that exists.
    Ttl,
    /// Matters for every key of the database. Its only record is that of the empty key.
    Swap,
}

const KINDS: [Kind; 3] = [Kind::Deletion, Kind::Ttl, Kind::Swap];

#[derive(Clone, Default)]
struct Generation {
    /// The revision of each key's last change, by the key's hash. Never empty.
    keys: Tree<u64, Revision>,
    /// The highest of these revisions.
    last: Revision,
}

#[derive(Clone, Default)]
struct Records {
    /// The highest revision of a dropped record.
    forgotten: Revision,
    /// Oldest first. All but the last are full.
    generations: VecDeque<Generation>,
}

impl Records {
    fn len(&self) -> usize {
        self.generations.iter().map(|generation| generation.keys.len()).sum()
    }

    /// Returns whether the number of records has grown.
    fn add(&mut self, hash: u64, revision: Revision) -> bool {
        let is_full = |generation: &Generation| generation.keys.len() == GENERATION;
        if self.generations.back().is_none_or(is_full) {
            self.generations.push_back(Generation::default());
        }

        let newest = self.generations.back_mut().expect("one was just added");
        newest.last = newest.last.max(revision);
        newest.keys.insert(hash, revision).is_none()
    }
}

/// A clone takes O(1).
#[derive(Clone, Default)]
pub(in crate::kv) struct Unstamped {
    records: Arc<BTreeMap<(u8, Kind), Records>>,
    len: usize,
    undo: Undo,
}

/// A database and a kind of change, the hash of a key, and a revision.
type Record = ((u8, Kind), u64, Revision);

#[derive(Clone, Default)]
enum Undo {
    #[default]
    Off,
    /// The records that wait for the commit. A `WATCH` is checked only between transactions.
    Pending(Vec<Record>),
    Copy(Box<Unstamped>),
}

impl Unstamped {
    pub(super) fn save(&mut self) {
        self.undo = Undo::Pending(Vec::new());
    }

    pub(super) fn commit(&mut self) {
        if let Undo::Pending(pending) = mem::take(&mut self.undo) {
            pending.into_iter().for_each(|record| self.insert(record));
        }
    }

    pub(super) fn roll_back(&mut self) {
        if let Undo::Copy(copy) = mem::take(&mut self.undo) {
            *self = *copy;
        }
    }

    pub fn add(&mut self, of: (u8, Kind), key: &[u8], revision: Revision) {
        let record = (of, Digest::of(&[key]), revision);
        let Undo::Pending(pending) = &mut self.undo else {
            return self.insert(record);
        };

        pending.push(record);
        if pending.len() == MAX_JOURNAL {
            let mut copy = self.clone();
            copy.roll_back();
            self.commit();
            self.undo = Undo::Copy(Box::new(copy));
        }
    }

    fn insert(&mut self, (of, hash, revision): Record) {
        let all = Arc::make_mut(&mut self.records);
        self.len += usize::from(all.entry(of).or_default().add(hash, revision));

        if self.len > MAX_KEYS
            && let Some(largest) = all.values_mut().max_by_key(|records| records.len())
            && let Some(oldest) = largest.generations.pop_front()
        {
            largest.forgotten = oldest.last;
            self.len -= oldest.keys.len();
        }
    }

    /// Whether the key may have had a change of this kind after `revision`.
    pub fn has_since(&self, of: (u8, Kind), key: &[u8], revision: Revision) -> bool {
        let hash = Digest::of(&[key]);
        self.records.get(&of).is_some_and(|records| {
            let later = records.generations.iter().filter(|generation| generation.last > revision);
            let mut changes = later.filter_map(|generation| generation.keys.get(&hash));
            records.forgotten > revision || changes.any(|changed| *changed > revision)
        })
    }

    /// An upper bound on the bytes of [`numbers`](Self::numbers).
    pub fn size(&self) -> usize {
        8 + 32 * self.records.len() + 16 * self.len
    }

    /// The state, for snapshots and digests.
    pub fn numbers(&self) -> impl Iterator<Item = u64> {
        let all = self.records.iter().flat_map(|((database, kind), records)| {
            let name = u64::from(*database) * KINDS.len() as u64 + *kind as u64;
            let keys = records.generations.iter().flat_map(|generation| generation.keys.iter());
            let head = [name, records.forgotten, records.len() as u64];
            head.into_iter().chain(keys.flat_map(|(hash, revision)| [*hash, *revision]))
        });
        [self.records.len() as u64].into_iter().chain(all)
    }

    /// Decodes a state; `None` unless `next` yields the [`numbers`](Self::numbers) of some state.
    pub fn from_numbers<E>(mut next: impl FnMut() -> Result<u64, E>) -> Result<Option<Self>, E> {
        let mut all = BTreeMap::new();
        let mut len = 0;
        let mut previous_name = None;
        for _ in 0..next()? {
            let name = next()?;
            let database = name / KINDS.len() as u64;
            let kind = name as usize % KINDS.len();
            if database >= DATABASES.into() || previous_name.replace(name) >= Some(name) {
                return Ok(None);
            }

            let mut records = Records { forgotten: next()?, ..Records::default() };
            let mut previous_hash = 0;
            for position in 0..next()? {
                let hash = next()?;
                let revision = next()?;
                let is_ordered = position.is_multiple_of(GENERATION as u64) || hash > previous_hash;
                previous_hash = hash;
                len += 1;
                if !is_ordered || len > MAX_KEYS {
                    return Ok(None);
                }
                records.add(hash, revision);
            }
            all.insert((database as u8, KINDS[kind]), records);
        }

        let records = Arc::new(all);
        let undo = Undo::Off;
        Ok(Some(Self { records, len, undo }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: (u8, Kind) = (1, Kind::Deletion);
    const QUIET: (u8, Kind) = (2, Kind::Deletion);

    #[test]
    fn a_full_table_misses_no_change_and_forgets_only_the_most_numerous() {
        let (mut table, last) = (Unstamped::default(), MAX_KEYS as u64 + 10);
        table.add(QUIET, b"early", 1);
        for revision in 2..=last {
            table.add(BUSY, &revision.to_le_bytes(), revision);
        }
        assert!(table.len <= MAX_KEYS);
        let mut numbers = table.numbers();
        let restored = Unstamped::from_numbers(|| numbers.next().ok_or(()));
        let table = restored.unwrap().unwrap();
        let is_noticed = |at: u64| table.has_since(BUSY, &at.to_le_bytes(), at - 1);
        assert!((2..=last).all(is_noticed), "a change is missed");
        let forgotten = GENERATION as u64 + 1;
        assert!(table.has_since(BUSY, b"other", forgotten - 1));
        assert!(!table.has_since(BUSY, b"other", forgotten));
        assert!(table.has_since(QUIET, b"early", 0) && !table.has_since(QUIET, b"early", 1));
        assert!(!table.has_since(QUIET, b"other", 0));
    }
}
