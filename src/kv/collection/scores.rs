//! Sorted sets. An item's key is the score followed by the member. The score is encoded so that
//! byte order equals numeric order.

use std::collections::BTreeSet;
use std::ops::Range;

use super::fields::{HASH, PrefixedName, build_index, hashed, index_key, index_of, prefixed};
use super::packed::{Builder, Entry, Packed};
use super::{Collection, Kind, MAX_UNINDEXED};
use crate::kv::policy::budget::{self, Exceeded};

const SIGN: u64 = 1 << 63;
const SCORE: usize = 8;
/// A sorted set also gets its index at this size. The index copies every member, so building it for
/// a larger set would let one small `ZADD` exceed the quota by the size of the set.
const MAX_UNINDEXED_BYTES: usize = 16 << 10;

/// Removing more than this fraction of the members rebuilds the index, which is faster.
const REBUILD_SHARE: usize = 16;

fn needs_index(items: &Packed) -> bool {
    items.len() > MAX_UNINDEXED || items.bytes() > MAX_UNINDEXED_BYTES
}

fn sortable(score: f64) -> u64 {
    // Adding 0 turns -0 into 0, which must not sort apart.
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

fn score_of(bytes: &[u8]) -> f64 {
    let bits = u64::from_be_bytes(bytes.first_chunk().copied().unwrap_or_default());
    f64::from_bits(if bits & SIGN == 0 { !bits } else { bits & !SIGN })
}

fn item_key(member: &[u8], score: f64) -> PrefixedName {
    prefixed(sortable(score).to_be_bytes(), member)
}

fn scored((key, _): Entry<'_>) -> (&[u8], f64) {
    (&key[SCORE..], score_of(key))
}

impl Collection {
    /// Sorts members as a sorted set does.
    pub(in crate::kv) fn sort_scored(members: &mut [(&[u8], f64)]) -> Result<(), Exceeded> {
        let bytes = members.iter().map(|(member, _)| member.len()).sum();
        budget::sort(members.len(), bytes)?;
        members.sort_unstable_by_key(|(member, score)| (sortable(*score), *member));
        Ok(())
    }

    /// A sorted set of distinct members. This is much faster than adding them one by one.
    pub(in crate::kv) fn of_scored(mut members: Vec<(&[u8], f64)>) -> Result<Self, Exceeded> {
        Self::sort_scored(&mut members)?;

        let mut items = Builder::default();
        for (member, score) in &members {
            items.push((&item_key(member, *score), b""));
            budget::check()?;
        }

        let items = items.finish();
        let mut index = Packed::default();
        if needs_index(&items) {
            let hashes = members.iter().map(|(member, _)| hashed(member).0);
            let mut order = budget::collect::<_, 8>(hashes.zip(0..u32::MAX))?;
            budget::sort(order.len(), 0)?;
            let member = |place: u32| members[place as usize];
            order.sort_unstable_by(|a, b| {
                a.0.cmp(&b.0).then_with(|| member(a.1).0.cmp(member(b.1).0))
            });

            let order = order.into_iter().take_while(|_| budget::check().is_ok());
            index = index_of(order.map(|(hash, place)| {
                let (member, score) = member(place);
                ((hash, member), sortable(score).to_be_bytes())
            }));
        }

        budget::check().map(|()| Self::of(Kind::SortedSet, items, index))
    }

    pub fn score(&self, member: &[u8]) -> Option<f64> {
        if self.index.is_empty() {
            return self.items.position(SCORE, member).map(|(_, (key, _))| score_of(key));
        }
        self.index.value_of(&index_key(member)).map(score_of)
    }

    /// Sets the score of a member whose [`score`](Self::score) is `old`.
    pub fn set_score(&mut self, member: &[u8], old: Option<f64>, score: f64) {
        if old == Some(score) {
            return;
        }

        self.is_changed = true;
        if let Some(old) = old {
            self.items.remove(&item_key(member, old));
        }
        let key = item_key(member, score);
        self.items.put(&key, b"");

        if !self.index.is_empty() {
            self.index.put(&index_key(member), &key[..SCORE]);
        } else if needs_index(&self.items) {
            let keys = self.items.whole().map(|(key, _)| key);
            self.index = build_index(keys.map(|key| (&key[SCORE..], &key[..SCORE])));
        }
    }

    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        Some(self.items.count_below(&item_key(member, self.score(member)?)))
    }

    /// The number of members with a lower score, or also with an equal one.
    pub fn count_below(&self, score: f64, or_equal: bool) -> usize {
        let bound = sortable(score) + u64::from(or_equal);
        self.items.count_below(&bound.to_be_bytes())
    }

    /// Members with their scores, in ascending order.
    pub fn scored(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = (&[u8], f64)> {
        self.items.range(ranks).map(scored)
    }

    /// As [`scan_index`](Self::scan_index).
    pub fn scan_scores(
        &self,
        cursor: u64,
        count: usize,
    ) -> Option<(impl Iterator<Item = (&[u8], f64)>, u64)> {
        let (page, next) = self.scan_index(cursor, count)?;
        Some((page.map(|(member, score)| (member, score_of(score))), next))
    }

    /// Changes nothing if that would exceed the budget.
    pub fn remove_ranks(&mut self, ranks: Range<usize>) {
        let index = if ranks.len() == self.index.len() || self.index.is_empty() {
            Packed::default()
        } else if ranks.len() == 1 {
            // A copy of the index would make each removal copy its path.
            if let Some((member, _)) = self.items.get(ranks.start).map(scored) {
                self.index.remove(&index_key(member));
            }
            return self.splice(ranks, None);
        } else {
            self.index_without(ranks.clone())
        };

        if budget::check().is_ok() {
            self.index = index;
            self.splice(ranks, None);
        }
    }

    /// A copy of the index without some members. It is incomplete if the budget is exceeded.
    fn index_without(&self, ranks: Range<usize>) -> Packed {
        if ranks.len() > self.len() / REBUILD_SHARE
            && budget::has_memory(2 * self.index.bytes())
            && let Some((first, _)) = self.items.get(ranks.start)
            && let Some((last, _)) = self.items.get(ranks.end - 1)
        {
            let removed = first.split_at(SCORE)..=last.split_at(SCORE);
            let entries = self.index.iter();
            return entries
                .filter(|(key, score)| !removed.contains(&(*score, &key[HASH..])))
                .collect();
        }

        let mut index = self.index.clone();
        for (member, _) in self.scored(ranks) {
            index.remove(&index_key(member));
        }
        index
    }

    pub(super) fn has_valid_scores(&self) -> bool {
        let is_score = |key: &[u8]| key.len() >= SCORE && !score_of(key).is_nan();
        let is_canonical = |key: &[u8]| key[..SCORE] == sortable(score_of(key)).to_be_bytes();
        if !self.items.iter().all(|(key, _)| is_score(key) && is_canonical(key)) {
            return false;
        }

        let mut members = self.items.iter().map(scored);
        if self.index.is_empty() {
            let mut seen = BTreeSet::new();
            return self.len() <= MAX_UNINDEXED && members.all(|(member, _)| seen.insert(member));
        }
        self.index.len() == self.len()
            && members.all(|(member, score)| self.score(member) == Some(score))
    }
}
