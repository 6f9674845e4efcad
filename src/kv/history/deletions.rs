//! When keys were last deleted, for the changes that the history has dropped.
//!
//! A key that exists has the revision of its last change in its stamp. Together with this record,
//! the stamps prove that a watch has missed nothing, however old its position is.
//!
//! The record is bounded. When it is full, neighbouring keys merge into a span with their latest
//! revision, so an answer can be too late but never too early. The keys that merge are those below
//! the most crowded prefixes, so the deletions of one application do not blur those of another.

use crate::kv::api::numbers::Revision;
use crate::kv::data::key::{Key, MapKey};
use crate::kv::data::tree::{Builder, Tree};

/// Beyond this many spans, they are merged into half as many.
pub(in crate::kv) const MAX_SPANS: usize = if cfg!(test) { 64 } else { 8192 };
/// Keys count as equal if they agree in this many bytes.
pub(in crate::kv) const MAX_KEY: usize = 96;

/// The first and the last key of a range, and the latest deletion in it.
pub(in crate::kv) type Span = (Key, (Key, Revision));

/// A clone takes O(1).
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Deletions {
    /// Any key may have been deleted up to this revision.
    pub unknown: Revision,
    spans: Tree<MapKey, (Key, Revision)>,
}

fn shortened(key: &[u8]) -> &[u8] {
    &key[..key.len().min(MAX_KEY)]
}

impl Deletions {
    /// `spans` must ascend without overlap.
    pub fn new(unknown: Revision, spans: impl IntoIterator<Item = Span>) -> Self {
        let mut builder = Builder::new();
        spans.into_iter().for_each(|(first, rest)| builder.push(first.convert(), rest));
        let spans = builder.finish();
        Self { unknown, spans }
    }

    pub fn len(&self) -> usize {
        self.spans.len()
    }

    pub fn spans(&self) -> impl Iterator<Item = (MapKey, &(Key, Revision))> {
        self.spans.iter()
    }

    /// The spans that end at `key` or after it.
    fn from<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = (MapKey, &'a (Key, Revision))> {
        let near = self.spans.iter_from(self.spans.rank(key).saturating_sub(1));
        near.skip_while(move |(_, (last, _))| **last < *key)
    }

    /// `revision` must not be below that of an earlier call.
    pub fn add(&mut self, key: &[u8], revision: Revision) {
        let key = shortened(key);
        let span = self.from(key).next().filter(|(first, _)| **first <= *key);
        match span.map(|(first, (_, latest))| (first, *latest)) {
            Some((_, latest)) if latest == revision => {}
            Some((first, _)) => self.spans.get_mut(&first).expect("it was just found").1 = revision,
            None => {
                let key = Key::new(key);
                self.spans.insert(key.convert(), (key, revision));
            }
        }

        if self.len() > MAX_SPANS {
            let spans = self.spans().map(|(key, rest)| (key.convert(), rest.clone()));
            let mut merged = Vec::new();
            merge(&Vec::from_iter(spans), MAX_SPANS / 2, &mut merged);
            merged.sort_unstable();
            *self = Self::new(self.unknown, merged);
        }
    }

    /// No key in `start..end` was deleted after this revision.
    pub fn latest(&self, start: &[u8], end: Option<&[u8]>) -> Revision {
        let spans = self.from(shortened(start));
        let within = spans.take_while(|(first, _)| end.is_none_or(|end| **first < *end));
        within.fold(self.unknown, |latest, (_, span)| latest.max(span.1))
    }
}

/// Adds at most `room` spans to `out` that cover `spans`. Divides the room evenly among the groups
/// that differ in the byte after the common prefix, and passes on what a small group leaves.
fn merge(spans: &[Span], mut room: usize, out: &mut Vec<Span>) {
    if spans.len() <= room {
        return out.extend_from_slice(spans);
    }

    let (first, _) = &spans[0];
    let (last_first, (last, _)) = &spans[spans.len() - 1];
    let pairs = first.iter().zip(last_first.iter());
    let common = pairs.take_while(|(a, b)| a == b).count();
    let mut groups = Vec::from_iter(spans.chunk_by(|a, b| a.0.get(common) == b.0.get(common)));
    if groups.len() > room {
        let latest = spans.iter().fold(0, |latest, (_, span)| span.1.max(latest));
        return out.push((first.clone(), (last.clone(), latest)));
    }

    groups.sort_by_key(|group| group.len());
    for (groups_left, group) in (1..=groups.len()).rev().zip(groups) {
        let before = out.len();
        merge(group, room / groups_left, out);
        room -= out.len() - before;
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn of_key(all: &Deletions, key: &[u8]) -> Revision {
        all.latest(key, Some(&[key, b"\0"].concat()))
    }

    proptest! {
        #[test]
        fn no_deletion_is_forgotten(keys in vec((vec(0..4_u8, 1..6), any::<bool>()), 0..400)) {
            let long = |(key, is_long): &(Vec<u8>, bool)| key.repeat(1 + 40 * *is_long as usize);
            let mut all = Deletions::default();
            for (revision, key) in (1..).zip(&keys) {
                all.add(&long(key), revision);
                prop_assert!(all.len() <= MAX_SPANS);
            }
            for (revision, key) in (1..).zip(&keys) {
                prop_assert!(of_key(&all, &long(key)) >= revision, "a deletion is forgotten");
            }
        }
    }

    #[test]
    fn a_crowded_prefix_does_not_blur_the_others() {
        let mut all = Deletions::default();
        for revision in 1..20_000_u64 {
            let key = match revision % 100 {
                0 => "/app/locks/a/1".into(),
                1 => "/app/locks/c/1".into(),
                2..50 => format!("/app/sessions/{}", revision.reverse_bits()),
                _ => format!("k{revision}"),
            };
            all.add(key.as_bytes(), revision);
        }
        assert_eq!(all.latest(b"/app/locks/b/", Some(b"/app/locks/b0")), 0);
        assert_eq!(of_key(&all, b"/app/locks/a/1"), 19_900);
        assert_eq!(of_key(&all, b"m"), 0);
    }
}
