//! Recent deletions and TTL changes for `WATCH`, as cluster versions 5 and 6 record them.
//!
//! The table has a fixed number of slots. It never misses a change. A false positive needs two
//! other keys of the same slot to have changed since the `WATCH`.

use crate::kv::Revision;
use crate::kv::data::tree::Tree;
use crate::resp::binary::{Reader, put_number};

const SLOTS: u32 = 1 << 14;

#[derive(Clone, Copy, Default)]
struct Slot {
    /// The hash of the key that changed last in this slot, and the revision of that change.
    hash: u32,
    revision: Revision,
    /// The latest revision at which any other key of this slot changed.
    earlier: Revision,
}

#[derive(Clone, Default)]
pub(in crate::kv) struct Removals(Tree<u32, Slot>);

fn hash_of(database: u8, key: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&[database]), key)
}

impl Removals {
    pub fn add(&mut self, database: u8, key: &[u8], revision: Revision) {
        let hash = hash_of(database, key);
        let Some(slot) = self.0.get_mut(&(hash % SLOTS)) else {
            self.0.insert(hash % SLOTS, Slot { hash, revision, earlier: 0 });
            return;
        };
        let earlier = if slot.hash == hash { slot.earlier } else { slot.revision };
        *slot = Slot { hash, revision, earlier };
    }

    pub fn has_since(&self, database: u8, key: &[u8], revision: Revision) -> bool {
        let hash = hash_of(database, key);
        let slot = self.0.get(&(hash % SLOTS)).copied().unwrap_or_default();
        revision < if slot.hash == hash { slot.revision } else { slot.earlier }
    }

    pub fn size(&self) -> usize {
        10 + 25 * self.0.len()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, self.0.len() as u64);
        for (_, slot) in self.0.iter() {
            for number in [slot.hash.into(), slot.revision, slot.earlier] {
                put_number(out, number);
            }
        }
    }

    pub fn decode(input: &mut Reader) -> Option<Self> {
        let mut slots = Tree::default();
        for _ in 0..input.count()? {
            let hash = u32::try_from(input.number()?).ok()?;
            let revision = input.number()?;
            let earlier = input.number()?;
            slots.insert(hash % SLOTS, Slot { hash, revision, earlier });
        }
        Some(Self(slots))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_removal_is_missed_when_slots_are_reused() {
        let mut removals = Removals::default();
        let key = |number: u64| number.to_string().into_bytes();
        (1..100_000).for_each(|number| removals.add(3, &key(number), number));
        assert!((1..100_000).all(|number| removals.has_since(3, &key(number), number - 1)));
        assert!(!removals.has_since(3, &key(99_999), 99_999));
        let in_error = (1..50_000).filter(|number| removals.has_since(3, &key(*number), 99_900));
        assert!(in_error.count() < 50);
    }
}
