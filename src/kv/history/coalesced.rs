//! The changes of a heavy command, reduced to one per key while the command runs.
//!
//! Keeping every change until the command ends would keep every intermediate value in memory.

use std::mem;

use imbl::Vector;

use super::{Event, Now};
use crate::kv::api::numbers::Revision;
use crate::kv::data::key::Key;
use crate::kv::data::rope::CHUNK;
use crate::kv::data::tree::Tree;
use crate::kv::data::value::Value;
use crate::kv::policy::budget;
use crate::kv::policy::cluster_version::V9_CORRECTIONS;

/// The bytes charged for a [`Change`], besides its key and its copied value. Its record in the
/// history is no larger, and replaces it.
const CHANGE_OVERHEAD: usize = 80;
/// Each entry of `Coalesced::index` costs the command this much of its memory budget, so that many
/// small keys cannot exhaust the memory. The key's bytes are charged with its [`Change`].
const INDEX_OVERHEAD: usize = 96;
/// Below cluster version 9, each key is charged this and twice its length instead.
const V8_OVERHEAD: usize = 256;

// A long key has a reference count.
const _: () = assert!(size_of::<Change>() + size_of::<usize>() <= CHANGE_OVERHEAD);

/// The net change of each key that the command has written. A clone takes O(1).
#[derive(Clone, Debug)]
pub(super) struct Coalesced {
    version: u32,
    /// In the order of each key's first change.
    changes: Vector<Change>,
    /// The place of each key in `changes`. From cluster version 9, a key that is only deleted has
    /// no entry. If it is then created again, it has two changes until the command ends.
    index: Tree<Key, usize>,
}

#[derive(Clone, Debug)]
struct Change {
    key: Key,
    /// The value before the first change.
    previous: Option<Value>,
    now: State,
}

/// A key's state after its last change.
#[derive(Clone, Debug)]
enum State {
    Value(Value),
    Deleted,
    Expired,
}

impl State {
    fn value(&self) -> Option<&Value> {
        match self {
            Self::Value(value) => Some(value),
            Self::Deleted | Self::Expired => None,
        }
    }
}

/// The bytes that the history copies to record `value`. The history shares large values instead.
fn copied_len(value: Option<&Value>) -> usize {
    value.map(Value::len).filter(|len| *len < CHUNK).unwrap_or(0)
}

impl Coalesced {
    pub fn new(version: u32) -> Self {
        Self { version, changes: Vector::new(), index: Tree::default() }
    }

    /// Records a change. `value` is `None` for a removal.
    pub fn add(
        &mut self,
        key: Key,
        previous: Option<Value>,
        value: Option<Value>,
        has_expired: bool,
    ) {
        budget::search(self.index.len(), key.len());
        let value_len = copied_len(value.as_ref());
        let now = match value {
            Some(value) => State::Value(value),
            None if has_expired => State::Expired,
            None => State::Deleted,
        };

        if let Some(place) = self.index.get(&key) {
            let replaced = mem::replace(&mut self.changes[*place].now, now);
            return budget::retain(value_len.saturating_sub(copied_len(replaced.value())));
        }

        let (is_indexed, overhead) = match (self.version, &now) {
            (..V9_CORRECTIONS, _) => (true, V8_OVERHEAD + key.len()),
            (_, State::Value(_)) => (true, CHANGE_OVERHEAD + INDEX_OVERHEAD),
            _ => (false, CHANGE_OVERHEAD),
        };
        // The block's copy of the previous value takes the place of the original.
        budget::work(copied_len(previous.as_ref()));
        budget::retain(overhead + key.len() + value_len);

        if is_indexed {
            self.index.insert(key.clone(), self.changes.len());
        }
        self.changes.push_back(Change { key, previous, now });
    }

    /// Calls `push` with one event for each key, in the order of their first changes. Each change
    /// is released right after its event.
    pub fn drain(self, revision: Revision, mut push: impl FnMut(Event)) {
        for Change { key, previous, now } in self.merged() {
            let now = match &now {
                State::Value(value) => Now::Value(value.by_ref()),
                // A key that was missing, and is missing again, has not changed.
                _ if previous.is_none() => continue,
                State::Deleted => Now::Deleted,
                State::Expired => Now::Expired,
            };
            push(Event::new(revision, &key, now, previous.as_ref().map(Value::by_ref)));
        }
    }

    /// Merges the two changes of a key that the command deleted and created again. Watchers would
    /// otherwise get two events for the key. The first change takes the final state, and `drain`
    /// skips the second.
    fn merged(mut self) -> Vector<Change> {
        for first in 0..self.changes.len() {
            let Change { key, now, .. } = &self.changes[first];
            if now.value().is_none()
                && let Some(&second) = self.index.get(key)
            {
                let now = mem::replace(&mut self.changes[second].now, State::Deleted);
                self.changes[first].now = now;
            }
        }
        self.changes
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::kv::data::digest::mix;
    use crate::kv::policy::budget::Budget;

    /// The events of random changes to `keys` keys, of which half exist, and the memory charged.
    fn run(version: u32, seed: u64, keys: u64) -> (Vec<String>, usize) {
        const MEMORY: usize = 1 << 17;
        let value = |number: u64| Value::copied(&number.to_le_bytes(), None);
        let mut store = BTreeMap::from_iter((0..keys / 2).map(|key| (key, value(key))));
        let _unit = budget::start(Budget { memory: MEMORY as u64, ..Budget::UNLIMITED });
        let mut changes = Coalesced::new(version);
        for random in (0..200).map(|step| mix(seed << 8 | step)) {
            let (key, now) = (random % keys, (random >> 63 == 0).then(|| value(random)));
            let previous = store.remove(&key);
            store.extend(now.clone().map(|it| (key, it)));
            if previous.is_some() || now.is_some() {
                changes.add(Key::new(&key.to_le_bytes()), previous, now, random >> 62 == 3);
            }
        }
        let mut events = Vec::new();
        changes.drain(1, |event| events.push(format!("{event:?}")));
        (events, (0..MEMORY).find(|used| budget::has_memory(MEMORY - used)).unwrap())
    }

    #[test]
    fn a_mass_deletion_fits_into_half_the_memory_of_version_8() {
        let fitting = |version| {
            let _unit = budget::start(Budget { memory: 1 << 20, ..Budget::UNLIMITED });
            let mut changes = Coalesced::new(version);
            let delete = |number: &u32| {
                let key = Key::new(format!("{number:060}").as_bytes());
                changes.add(key, Some(Value::copied(b"", None)), None, false);
                budget::check().is_ok()
            };
            (0..).take_while(delete).count()
        };
        assert_eq!([8, V9_CORRECTIONS].map(fitting), [2788, 7489]);
    }

    #[test]
    fn unindexed_deletions_give_the_same_events_and_never_cost_more() {
        for seed in 0..100 {
            let [old, new] = [8, V9_CORRECTIONS].map(|version| run(version, seed, 2 + 3 * seed));
            assert_eq!(old.0, new.0, "the events differ, seed {seed}");
            assert!(new.1 <= old.1, "seed {seed}");
        }
    }
}
