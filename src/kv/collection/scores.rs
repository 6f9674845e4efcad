//! Sorted sets. An item's key is the score followed by the member. The score is encoded so that
//! byte order equals numeric order.

use std::collections::BTreeSet;
use std::ops::Range;

use super::fields::{build_index, index_key};
use super::packed::Entry;
use super::{Collection, MAX_UNINDEXED};

const SIGN: u64 = 1 << 63;
const SCORE: usize = 8;
/// A sorted set also gets its index at this size. The index copies every member, so building it for
/// a larger set would let one small `ZADD` exceed the quota by the size of the set.
const MAX_UNINDEXED_BYTES: usize = 16 << 10;

fn sortable(score: f64) -> u64 {
    // Adding 0 turns -0 into 0, which must not sort apart.
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

fn score_of(bytes: &[u8]) -> f64 {
    let bits = u64::from_be_bytes(bytes.first_chunk().copied().unwrap_or_default());
    f64::from_bits(if bits & SIGN == 0 {
        !bits
    } else {
        bits & !SIGN
    })
}

fn item_key(member: &[u8], score: f64) -> Vec<u8> {
    [&sortable(score).to_be_bytes()[..], member].concat()
}

fn scored((key, _): Entry<'_>) -> (&[u8], f64) {
    (&key[SCORE..], score_of(key))
}

impl Collection {
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        if self.index.is_empty() {
            let mut members = self.items.iter().map(scored);
            return members.find_map(|(other, score)| (other == member).then_some(score));
        }
        self.index.find(&index_key(member)).1.map(score_of)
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
        } else if self.items.len() > MAX_UNINDEXED || self.items.bytes() > MAX_UNINDEXED_BYTES {
            let scores = self
                .items
                .iter()
                .map(|(key, _)| (&key[SCORE..], &key[..SCORE]));
            self.index = build_index(scores);
        }
    }

    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        Some(self.items.find(&item_key(member, self.score(member)?)).0)
    }

    /// The number of members with a lower score, or also with an equal one.
    pub fn count_below(&self, score: f64, or_equal: bool) -> usize {
        let bound = sortable(score) + u64::from(or_equal);
        self.items.find(&bound.to_be_bytes()).0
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

    pub fn remove_ranks(&mut self, ranks: Range<usize>) {
        if ranks.len() == self.index.len() {
            self.index = Default::default();
        }
        if !self.index.is_empty() {
            for (member, _) in self.items.range(ranks.clone()).map(scored) {
                self.index.remove(&index_key(member));
            }
        }
        self.splice(ranks, None);
    }

    pub(super) fn has_valid_scores(&self) -> bool {
        let is_score = |key: &[u8]| key.len() >= SCORE && !score_of(key).is_nan();
        let is_canonical = |key: &[u8]| key[..SCORE] == sortable(score_of(key)).to_be_bytes();
        if !self
            .items
            .iter()
            .all(|(key, _)| is_score(key) && is_canonical(key))
        {
            return false;
        }
        let mut members = self.items.iter().map(scored);
        if self.index.is_empty() {
            let mut seen = BTreeSet::new();
            return self.len() <= MAX_UNINDEXED && members.all(|(member, _)| seen.insert(member));
        }
        self.index.len() == self.len() && members.all(|(it, score)| self.score(it) == Some(score))
    }
}
