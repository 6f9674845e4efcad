//! Builds sets in bulk. The results equal those of adding the members one by one.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::iter;

use super::fields::{Hashed, hashed, index_of};
use super::packed::{Packed, is_same};
use super::{Collection, Kind, MAX_UNINDEXED};
use crate::kv::policy::budget::{self, Exceeded};

impl Collection {
    /// A set of some members of this one, which come in this one's order.
    pub fn subset<'a>(&self, members: impl Iterator<Item = &'a [u8]>) -> Self {
        if self.integers().is_none() {
            return Self::of_members(members);
        }
        let items = members.map(|member| (member, &b""[..]));
        let mut set = Self::of(Kind::Set, items.collect(), Packed::default());
        set.pack_integers();
        set
    }

    /// More than [`MAX_UNINDEXED`] members must come in the order of an index.
    fn of_members<'a>(mut members: impl Iterator<Item = &'a [u8]>) -> Self {
        let first: Vec<_> = members.by_ref().take(MAX_UNINDEXED + 1).collect();
        if first.len() <= MAX_UNINDEXED {
            let items = first.into_iter().map(|member| (member, &b""[..]));
            return Self::of(Kind::Set, items.collect(), Packed::default());
        }
        let all = first.into_iter().chain(members);
        let index = index_of(all.map(|member| (hashed(member), b"")));
        Self::of(Kind::Set, Packed::default(), index)
    }

    pub(in crate::kv) fn union(sets: &[Self]) -> Result<Self, Exceeded> {
        // A small result has the order of insertion.
        let mut first: Vec<&[u8]> = Vec::new();
        for (member, _) in sets.iter().flat_map(Self::fields) {
            budget::work(first.len() * (4 + member.len() / 16));
            if !first.iter().any(|other| is_same(other, member)) {
                first.push(member);
            }
            if first.len() > MAX_UNINDEXED {
                let index = index_of(merge(sets)?.map(|member| (member, b"")));
                return Ok(Self::of(Kind::Set, Packed::default(), index));
            }
        }
        Ok(Self::of_members(first.into_iter()))
    }
}

/// The distinct members of all sets, in the order of an index.
fn merge(sets: &[Collection]) -> Result<impl Iterator<Item = Hashed<'_>>, Exceeded> {
    let unindexed = sets.iter().flat_map(|set| set.unindexed().iter());
    let mut small = budget::collect::<_, 24>(unindexed.map(|(member, _)| hashed(member)))?;
    budget::sort(small.len(), small.iter().map(|(_, member)| member.len()).sum())?;
    small.sort_unstable();

    let mut sources: Vec<Box<dyn Iterator<Item = Hashed>>> = vec![Box::new(small.into_iter())];
    for set in sets.iter().filter(|set| !set.index.is_empty()) {
        budget::allocate(256);
        sources.push(Box::new(set.fields().map(|(member, _)| hashed(member))));
    }

    let firsts = sources.iter_mut().enumerate();
    let firsts = firsts.filter_map(|(place, source)| Some(Reverse((source.next()?, place))));
    let mut heap = BinaryHeap::from_iter(firsts);
    let mut last = None;
    let all = iter::from_fn(move || {
        let Reverse((member, place)) = heap.pop()?;
        budget::search(heap.len(), member.1.len());
        heap.extend(sources[place].next().map(|next| Reverse((next, place))));
        budget::check().ok().map(|()| member)
    });

    // The merge is sorted, so the copies of a member are adjacent.
    Ok(all.filter(move |member| last.replace(*member) != Some(*member)))
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_set;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_test_for_membership_answers_and_charges_like_single_lookups(
            models in prop::array::uniform2(btree_set("[0-9]{1,3}|x[0-9]", 0..400)),
        ) {
            let [probes, set] = models.each_ref().map(|model| {
                let mut set = Collection::new(Kind::Set);
                model.iter().for_each(|member| _ = set.add_member(member.as_bytes()));
                set
            });
            let mut contains = set.membership();
            for (member, _) in probes.fields() {
                let mark = budget::Mark::now();
                let expected = (set.field(member).is_some(), mark.work());
                let mark = budget::Mark::now();
                prop_assert_eq!((contains(member), mark.work()), expected);
                prop_assert_eq!(expected.0, models[1].contains(str::from_utf8(member).unwrap()));
            }
        }
    }
}
