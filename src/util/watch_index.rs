//! Finds the watches on a key, for native and etcd watches alike. Pure.
//!
//! Watches on the same keys form a group. A range is filed under the prefix that all its keys
//! share, so a change is compared only with the ranges under its own prefixes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;

use crate::machine::Names;
use crate::users::{at_prefixes, prefix_end};

/// A range's start, and its exclusive end if it has one.
type Bounds = (Bytes, Option<Bytes>);

/// `W` identifies a watch. No group is empty, so its first member identifies a group.
#[derive(Default)]
pub(crate) struct WatchIndex<W> {
    keys: BTreeMap<Bytes, BTreeSet<W>>,
    ranges: BTreeMap<Bytes, BTreeMap<Bounds, BTreeSet<W>>>,
}

impl<W: Ord> WatchIndex<W> {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.ranges.is_empty()
    }

    pub fn insert(&mut self, names: Names, watch: W) {
        let group = match names {
            Names::One(key) => self.keys.entry(key).or_default(),
            Names::Range { start, end } => {
                let ranges = self.ranges.entry(shared_prefix(&start, end.as_deref()));
                ranges.or_default().entry((start, end)).or_default()
            }
        };
        group.insert(watch);
    }

    pub fn remove(&mut self, names: Names, watch: &W) {
        match names {
            Names::One(key) => leave(&mut self.keys, &key, watch),
            Names::Range { start, end } => {
                let prefix = shared_prefix(&start, end.as_deref());
                if let Some(ranges) = self.ranges.get_mut(&prefix) {
                    leave(ranges, &(start, end), watch);
                    if ranges.is_empty() {
                        self.ranges.remove(&prefix);
                    }
                }
            }
        }
    }

    /// Calls `found` with each group that watches the key. Returns how many it has compared.
    #[cfg(any(feature = "cli", test))]
    pub fn find<'a>(&'a self, key: &[u8], mut found: impl FnMut(&'a BTreeSet<W>)) -> usize {
        let mut compared = 1;
        self.keys.get(key).into_iter().for_each(&mut found);
        for (_, ranges) in at_prefixes(&self.ranges, key) {
            for ((_, end), group) in ranges.iter().take_while(|((start, _), _)| **start <= *key) {
                compared += 1;
                if end.as_ref().is_none_or(|end| *key < **end) {
                    found(group);
                }
            }
        }
        compared
    }

    /// The watches on any of these keys. Compares each range once, however many keys there are.
    pub fn find_any(&self, keys: &BTreeSet<Vec<u8>>) -> Vec<&W> {
        let of_one = keys.iter().filter_map(|key| self.keys.get(&key[..]));
        let near = BTreeMap::from_iter(keys.iter().flat_map(|key| at_prefixes(&self.ranges, key)));
        let of_ranges = near.into_values().flatten().filter_map(|((start, end), group)| {
            let mut from_start = keys.range::<[u8], _>((Included(&start[..]), Unbounded));
            let first = from_start.next()?;
            end.as_ref().is_none_or(|end| first[..] < end[..]).then_some(group)
        });
        of_one.chain(of_ranges).flatten().collect()
    }
}

fn leave<K: Ord, W: Ord>(groups: &mut BTreeMap<K, BTreeSet<W>>, key: &K, watch: &W) {
    if let Some(group) = groups.get_mut(key) {
        group.remove(watch);
        if group.is_empty() {
            groups.remove(key);
        }
    }
}

fn shared_prefix(start: &Bytes, end: Option<&[u8]>) -> Bytes {
    if prefix_end(start).as_deref() == end {
        return start.clone();
    }
    let pairs = start.iter().zip(end.unwrap_or_default());
    start.slice(..pairs.take_while(|(a, b)| a == b).count())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::dice::Dice;

    fn key(dice: &mut Dice) -> Bytes {
        (0..dice.below(4)).map(|_| dice.pick(&[0_u8, 1, 255])).collect()
    }

    fn prefix(start: Bytes) -> Names {
        let end = prefix_end(&start);
        Names::Range { start, end }
    }

    fn contains(names: &Names, key: &[u8]) -> bool {
        match names {
            Names::One(own) => **own == *key,
            Names::Range { start, end } => {
                **start <= *key && end.as_ref().is_none_or(|end| *key < **end)
            }
        }
    }

    #[test]
    fn the_index_finds_the_same_watches_as_a_scan() {
        let mut dice = Dice::new(0);
        let mut index = WatchIndex::<u64>::default();
        let mut all = BTreeMap::new();
        for _ in 0..2000 {
            let watch = dice.below(30);
            let start = key(&mut dice);
            let end = dice.chance(800).then(|| key(&mut dice));
            let names = match dice.below(3) {
                0 => Names::One(start),
                1 => prefix(start),
                _ => Names::Range { start, end },
            };
            if let Some(former) = all.insert(watch, names.clone()) {
                index.remove(former, &watch);
            }
            index.insert(names, watch);
            let keys = BTreeSet::from_iter((0..dice.below(4)).map(|_| key(&mut dice).to_vec()));
            let is_hit = |watch: &&u64| keys.iter().any(|key| contains(&all[*watch], key));
            let expected = Vec::from_iter(all.keys().filter(is_hit));
            let mut together = index.find_any(&keys);
            together.sort();
            assert_eq!(together, expected);
            let mut singly = BTreeSet::<&u64>::new();
            for key in &keys {
                index.find(key, |group| singly.extend(group.iter()));
            }
            assert_eq!(Vec::from_iter(singly), expected);
        }
        for (watch, names) in all {
            index.remove(names, &watch);
        }
        assert!(index.is_empty());
    }

    #[test]
    fn watches_on_prefixes_are_not_scanned() {
        let mut index = WatchIndex::<u64>::default();
        (0..100).for_each(|watch| index.insert(prefix(format!("{watch}/").into()), watch));
        assert_eq!(index.find(b"77/key", |_| {}), 2);
    }
}
