//! Small sets of integers, from cluster version 7.
//!
//! Such a set has one item. Its key is the width of a member in bytes, and its value holds the
//! members in ascending order, in two's complement with the low byte first. The items of every
//! other set have no value. A set gets this form only when it is created, so that changes near the
//! size limit cannot convert it back and forth.

use super::packed::{Builder, Packed};
use super::{Collection, Kind, MAX_UNINDEXED};
use crate::kv::policy::budget;
use crate::resp::number::integer;

/// The default of Redis's `set-max-intset-entries`.
const MAX_INTEGERS: usize = 512;

#[derive(Clone, Copy)]
pub(super) struct Integers<'a> {
    width: usize,
    bytes: &'a [u8],
}

fn width_of(number: i64) -> usize {
    let bits = 65 - (number ^ number >> 63).leading_zeros();
    bits.div_ceil(8) as usize
}

fn encode(numbers: impl Iterator<Item = i64>, width: usize) -> Vec<u8> {
    let bytes = numbers.flat_map(|number| number.to_le_bytes().into_iter().take(width));
    bytes.collect()
}

impl<'a> Integers<'a> {
    pub fn len(self) -> usize {
        self.bytes.len() / self.width
    }

    fn get(self, rank: usize) -> i64 {
        let mut all = [0; 8];
        all[8 - self.width..].copy_from_slice(&self.bytes[rank * self.width..][..self.width]);
        i64::from_le_bytes(all) >> (64 - 8 * self.width)
    }

    fn iter(self) -> impl Iterator<Item = i64> + 'a {
        (0..self.len()).map(move |rank| self.get(rank))
    }

    /// The rank of a member, or else the rank that it would get.
    fn find(self, number: i64) -> Result<usize, usize> {
        budget::search(self.len(), 0);
        let (mut start, mut end) = (0, self.len());
        while start < end {
            let middle = start.midpoint(end);
            match self.get(middle) {
                member if member < number => start = middle + 1,
                member if member > number => end = middle,
                _ => return Ok(middle),
            }
        }
        Err(start)
    }

    pub fn contains(self, member: &[u8]) -> bool {
        integer(member).is_some_and(|number| self.find(number).is_ok())
    }

    /// The members as the items of an ordinary set.
    fn to_items(self) -> Packed {
        let mut items = Builder::default();
        let mut text = itoa::Buffer::new();
        for number in self.iter() {
            items.push((text.format(number).as_bytes(), b""));
        }
        items.finish()
    }

    pub fn is_valid(self) -> bool {
        self.bytes.len().is_multiple_of(self.width)
            && self.len() <= MAX_INTEGERS
            && self.iter().is_sorted_by(|a, b| a < b)
    }
}

impl Collection {
    /// The members of a packed set of integers; `None` for any other collection.
    #[inline]
    pub(super) fn integers(&self) -> Option<Integers<'_>> {
        if self.kind != Kind::Set || self.items.len() != 1 {
            return None;
        }
        match self.items.whole_range(0..1).next()? {
            (&[width @ 1..=8], bytes @ [_, ..]) => Some(Integers { width: width.into(), bytes }),
            _ => None,
        }
    }

    /// The fields that are not in the index.
    #[inline]
    pub(super) fn unindexed(&self) -> &Packed {
        match self.integers() {
            Some(integers) => self.unpacked.get_or_init(|| Box::new(integers.to_items())),
            None => &self.items,
        }
    }

    /// Packs a new set, if it is small and has only integers.
    pub(in crate::kv) fn pack_integers(&mut self) {
        if self.kind != Kind::Set || !(1..=MAX_INTEGERS).contains(&self.len()) {
            return;
        }

        let numbers = self.fields().map(|(member, _)| integer(member));
        let numbers = numbers.collect::<Option<Vec<_>>>();
        // An exceeded budget ends the iteration early.
        if let Some(mut numbers) = numbers.filter(|numbers| numbers.len() == self.len()) {
            numbers.sort_unstable();
            let width = numbers.iter().copied().map(width_of).fold(1, usize::max);
            self.index = Packed::default();
            self.set_integers(width, &encode(numbers.into_iter(), width));
        }
    }

    fn set_integers(&mut self, width: usize, bytes: &[u8]) {
        budget::free(self.items.bytes());
        let item = (&[width as u8][..], bytes);
        let all = 0..self.items.len();
        self.items.splice(all, (!bytes.is_empty()).then_some(item));
        self.unpacked = Default::default();
        self.is_changed = true;
    }

    /// Adds a member to a packed set, and returns whether it is new. `None` if the set is not
    /// packed, or had to be unpacked for this member.
    pub(super) fn add_integer(&mut self, member: &[u8]) -> Option<bool> {
        let integers = self.integers()?;
        match integer(member).map(|number| (number, integers.find(number))) {
            Some((_, Ok(_))) => Some(false),
            Some((number, Err(rank))) if integers.len() < MAX_INTEGERS => {
                let width = integers.width.max(width_of(number));
                let mut bytes = if width == integers.width {
                    integers.bytes.to_vec()
                } else {
                    encode(integers.iter(), width)
                };

                let place = rank * width;
                bytes.splice(place..place, number.to_le_bytes().into_iter().take(width));
                self.set_integers(width, &bytes);
                Some(true)
            }
            _ => {
                // The member is not an integer, or the packed set is full.
                self.items = integers.to_items();
                self.unpacked = Default::default();
                if self.items.len() > MAX_UNINDEXED {
                    self.move_to_index();
                }
                None
            }
        }
    }

    /// Removes a member of a packed set, and returns whether it existed. `None` if the set is not
    /// packed.
    pub(super) fn remove_integer(&mut self, member: &[u8]) -> Option<bool> {
        let integers @ Integers { width, bytes } = self.integers()?;
        let Some(rank) = integer(member).and_then(|number| integers.find(number).ok()) else {
            return Some(false);
        };
        let rest = [&bytes[..rank * width], &bytes[(rank + 1) * width..]].concat();
        self.set_integers(width, &rest);
        Some(true)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn member() -> impl Strategy<Value = String> {
        let edge = |(bits, offset, is_negative): (u32, i64, bool)| {
            let number = (i64::MAX >> bits).wrapping_add(offset);
            if is_negative { !number } else { number }.to_string()
        };
        prop_oneof![
            200 => (-400..400_i64).prop_map(|it| it.to_string()),
            20 => (0..63_u32, 0..2_i64, any::<bool>()).prop_map(edge),
            1 => prop::sample::select(vec!["", "-0", "01", "+1", "x"]).prop_map(String::from),
        ]
    }

    proptest! {
        #[test]
        fn a_packed_set_matches_a_model(
            first in prop_oneof![1..4_i64, 120..135_i64, 500..515_i64],
            edits in vec((prop::bool::weighted(0.7), member()), 0..80),
        ) {
            let mut model: BTreeSet<_> = (0..first).map(|it| it.to_string()).collect();
            let mut set = Collection::new(Kind::Set);
            model.iter().for_each(|it| _ = set.add_member(it.as_bytes()));
            set.pack_integers();
            prop_assert_eq!(set.integers().is_some(), model.len() <= MAX_INTEGERS);
            for (is_added, member) in edits {
                let name = member.as_bytes();
                prop_assert_eq!(set.field(name).is_some(), model.contains(&member));
                match is_added {
                    true => prop_assert_eq!(set.add_member(name), model.insert(member)),
                    false => prop_assert_eq!(set.remove_field(name), model.remove(&member)),
                }
                let mut members: Vec<_> = set.fields().map(|it| it.0).collect();
                members.sort_unstable();
                prop_assert!(members.into_iter().eq(model.iter().map(String::as_bytes)));
                prop_assert_eq!(set.len(), model.len());
                prop_assert_eq!(set.is_valid(), !model.is_empty());
            }
        }
    }
}
