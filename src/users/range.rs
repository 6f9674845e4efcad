//! Key ranges and prefixes, shared by authorization and by scans.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;

/// The keys in `start..end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range<'a> {
    /// The first key, inclusive.
    pub start: &'a [u8],
    /// The exclusive end; `None` for no upper bound.
    pub end: Option<&'a [u8]>,
}

impl<'a> Range<'a> {
    /// All keys.
    pub const ALL: Range<'static> = Range { start: b"", end: None };

    /// Creates the range `start..end`.
    pub fn new(start: &'a [u8], end: Option<&'a [u8]>) -> Self {
        Self { start, end }
    }

    /// A single key.
    pub fn one(name: &'a [u8]) -> Self {
        // `start == end` denotes the key itself: an empty range needs no permission.
        Self::new(name, Some(name))
    }

    pub(super) fn is_one(&self) -> bool {
        self.end == Some(self.start)
    }

    /// Whether all keys of the range start with the prefix.
    pub(super) fn is_within(&self, prefix: &[u8]) -> bool {
        self.start.starts_with(prefix)
            && match self.end {
                None => prefix.is_empty(),
                // A key between two keys with the prefix has it, too. The exclusive end may also be
                // the prefix's upper bound.
                Some(end) => end.starts_with(prefix) || prefix_end(prefix).as_deref() == Some(end),
            }
    }
}

/// The lowest key above all keys that start with `prefix`. There is none if the prefix is empty
/// or consists of 0xff bytes only.
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|&byte| byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end.into())
}

/// The entries of `map` whose keys are prefixes of `key`, longest first. Each lookup finds
/// one or shortens the candidate, so the work does not grow with unrelated entries.
pub(crate) fn at_prefixes<'a, V>(
    map: &'a BTreeMap<Bytes, V>,
    key: &[u8],
) -> impl Iterator<Item = (&'a Bytes, &'a V)> {
    let mut longest = Some(key.len());
    std::iter::from_fn(move || {
        loop {
            let mut below = map.range::<[u8], _>((Unbounded, Included(&key[..longest?])));
            let (entry, value) = below.next_back()?;
            if key.starts_with(entry) {
                longest = entry.len().checked_sub(1);
                return Some((entry, value));
            }
            longest = Some(entry.iter().zip(key).take_while(|(a, b)| a == b).count());
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_prefixes_of_a_key_are_found() {
        let keys = ["", "a", "aa", "aab", "ab", "aba", "abb", "b", "ba"];
        for subset in 0..1 << keys.len() {
            let chosen = (0..keys.len()).filter(|bit| subset >> bit & 1 == 1);
            let map: BTreeMap<Bytes, &str> = chosen.map(|at| (keys[at].into(), keys[at])).collect();
            for key in keys.iter().chain(&["abab", "c"]) {
                let expected = map.iter().rev().filter(|(_, prefix)| key.starts_with(**prefix));
                assert!(at_prefixes(&map, key.as_bytes()).eq(expected), "{key}");
            }
        }
    }

    #[test]
    fn the_range_of_a_prefix_holds_exactly_the_keys_that_start_with_it() {
        // Every key of up to three of these bytes.
        let mut keys = vec![Vec::new()];
        for parent in 0..1 + 5 + 25 {
            let children = [0, 1, 2, 0xfe, 0xff].map(|byte| [&keys[parent][..], &[byte]].concat());
            keys.extend(children);
        }
        for prefix in &keys {
            let end = prefix_end(prefix);
            let end = end.as_deref();
            for key in keys.iter().filter(|key| *key >= prefix).map(Vec::as_slice) {
                assert_eq!(end.is_none_or(|end| key < end), key.starts_with(prefix));
                let is_granted = Range::new(prefix, Some(key)).is_within(prefix);
                assert_eq!(is_granted, end.is_none_or(|end| key <= end));
            }
        }
    }
}
