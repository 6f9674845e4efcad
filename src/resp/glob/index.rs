//! Finds the patterns that match a text without trying all of them.
//!
//! Each pattern is filed under an *anchor*: literal bytes that every match has, either at its start
//! or anywhere. A text is matched only against the patterns whose anchor it has. Anchors are
//! hashed, so a collision adds a candidate and changes no result.

use std::collections::BTreeMap;
use std::sync::Arc;

use crc32c::{crc32c, crc32c_append};
use imbl::{HashMap, OrdMap};

use super::{Element, Pattern, Segment};

/// Anchors are taken from this many elements at the start of a pattern.
const REACH: usize = 256;
/// The lengths of anchors that may be anywhere. Each one in use costs a lookup per byte of a text.
const WINDOWS: [usize; 8] = [1, 2, 3, 4, 6, 8, 16, 32];
/// A prefix is the cheapest anchor, so it is used until it has this many patterns.
const PER_PREFIX: usize = 4;
/// About as many patterns can be tried in the time of one pass over a text for an anchor length.
const PER_PASS: usize = 16;

/// Where a pattern is filed.
#[derive(Clone, Copy)]
pub struct Anchor {
    hash: u32,
    len: u16,
    is_prefix: bool,
}

/// Patterns, each with a value. A clone takes O(1).
#[derive(Clone)]
pub struct PatternIndex<T> {
    /// By anchor hash, and in the order of their addresses.
    buckets: HashMap<u32, Vec<(Arc<Pattern>, T)>>,
    /// How many anchors there are of each length: first those that may be anywhere, then prefixes.
    lengths: OrdMap<(bool, u16), usize>,
    len: usize,
}

impl<T> Default for PatternIndex<T> {
    fn default() -> Self {
        Self { buckets: HashMap::new(), lengths: OrdMap::new(), len: 0 }
    }
}

/// Differs from the hash of a prefix with the same bytes.
fn window_hash(window: &[u8]) -> u32 {
    !crc32c(window)
}

impl<T: Clone> PatternIndex<T> {
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// How many patterns are filed under this anchor.
    pub fn sharing(&self, anchor: Anchor) -> usize {
        self.buckets.get(&anchor.hash).map_or(0, Vec::len)
    }

    /// Files a pattern under the anchor that the fewest others have.
    pub fn insert(&mut self, pattern: Arc<Pattern>, value: T) -> Anchor {
        let anchor = self.choose(&pattern);
        let bucket = self.buckets.entry(anchor.hash).or_default();
        let place = bucket.partition_point(|(other, _)| Arc::as_ptr(other) < Arc::as_ptr(&pattern));
        bucket.insert(place, (pattern, value));

        *self.lengths.entry((anchor.is_prefix, anchor.len)).or_default() += 1;
        self.len += 1;
        anchor
    }

    /// Removes a pattern that [`insert`](Self::insert) has filed under `anchor`.
    pub fn remove(&mut self, pattern: &Arc<Pattern>, anchor: Anchor) {
        let bucket = self.buckets.get_mut(&anchor.hash);
        let bucket = bucket.expect("a pattern is removed once, with its own anchor");
        let place = bucket.partition_point(|(other, _)| Arc::as_ptr(other) < Arc::as_ptr(pattern));
        bucket.remove(place);
        if bucket.is_empty() {
            self.buckets.remove(&anchor.hash);
        }

        let length = (anchor.is_prefix, anchor.len);
        if let Some(count @ 2..) = self.lengths.remove(&length) {
            self.lengths.insert(length, count - 1);
        }
        self.len -= 1;
    }

    fn choose(&self, pattern: &Pattern) -> Anchor {
        let head = pattern.elements[..pattern.head].iter().take(REACH);
        let prefix: Vec<u8> = head.map_while(Element::byte).collect();
        let mut best = Anchor { hash: crc32c(&prefix), len: prefix.len() as u16, is_prefix: true };
        let mut fewest = self.sharing(best);
        if fewest < PER_PREFIX {
            return best;
        }

        // Names tend to differ at their end.
        for literal in pattern.literals().iter().rev() {
            let len = WINDOWS[WINDOWS.partition_point(|len| *len <= literal.len()) - 1];
            for window in literal.windows(len).rev() {
                let anchor =
                    Anchor { hash: window_hash(window), len: len as u16, is_prefix: false };
                match self.sharing(anchor) {
                    0 => return anchor,
                    count if count < fewest => {
                        best = anchor;
                        fewest = count;
                    }
                    _ => {}
                }
            }
        }
        best
    }

    /// The values of the patterns that match `text`, in no particular order.
    pub fn matching<'a>(&'a self, text: &[u8]) -> impl Iterator<Item = &'a T> {
        let candidates = self.candidates(text).into_values().flatten();
        candidates.filter_map(|(pattern, value)| pattern.matches(text).then_some(value))
    }

    fn candidates(&self, text: &[u8]) -> BTreeMap<u32, &Vec<(Arc<Pattern>, T)>> {
        // With few patterns, trying them all is cheaper than looking up anchors.
        let passes = self.lengths.keys().take_while(|(is_prefix, _)| !is_prefix);
        if self.len <= PER_PASS * passes.count() {
            return self.buckets.iter().map(|(hash, bucket)| (*hash, bucket)).collect();
        }

        let mut found = BTreeMap::new();
        let mut look_up = |hash| found.extend(self.buckets.get(&hash).map(|bucket| (hash, bucket)));
        let mut hash = 0;
        let mut hashed = 0;

        for &(is_prefix, len) in self.lengths.keys() {
            let len = usize::from(len);
            if !is_prefix {
                text.windows(len).map(window_hash).for_each(&mut look_up);
            } else if let Some(more) = text.get(hashed..len) {
                hash = crc32c_append(hash, more);
                hashed = len;
                look_up(hash);
            }
        }
        found
    }
}

impl Pattern {
    /// The runs of literal bytes within [`REACH`]. None is empty.
    fn literals(&self) -> Vec<Vec<u8>> {
        let inner = self.inner.iter().map(|segment| match segment {
            Segment::Literal(place, _) | Segment::Wild(place) => place.len(),
        });

        let mut rest = &self.elements[..self.elements.len().min(REACH)];
        let mut literals = Vec::new();
        for len in [self.head].into_iter().chain(inner).chain([REACH]) {
            let segment;
            (segment, rest) = rest.split_at(len.min(rest.len()));
            let runs = segment.split(|element| element.byte().is_none());
            let runs = runs.filter(|run| !run.is_empty());
            literals.extend(runs.map(|run| run.iter().filter_map(Element::byte).collect()));
        }
        literals
    }
}
