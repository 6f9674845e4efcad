//! Keys, which take less memory than `Bytes`: a short one needs no allocation, and a long one a
//! single one.

use std::cmp::Ordering;
use std::ops::Deref;
use std::{fmt, iter};

use triomphe::Arc;

use crate::kv::data::tree::{Items, Lookup, Packable, Packed, TreeKey};

/// A key that takes 24 bytes, as an `Arc<[u8]>` with a tag does anyway.
pub(in crate::kv) type Key = KeyOf<22>;

/// A key of the store's map. The map and the index of TTLs [pack](Packed) a key that is inline
/// here into their nodes, and share a longer one.
pub(in crate::kv) type MapKey = KeyOf<MAX_PACKED>;

/// At about this length, a typical key takes as much memory packed twice as shared once.
pub(in crate::kv) const MAX_PACKED: usize = 70;

/// The bytes of a key. A clone copies an inline key and shares a longer one. Without a weak count,
/// this `Arc` takes 8 bytes less than the standard one.
#[derive(Clone)]
pub(in crate::kv) enum KeyOf<const INLINE: usize> {
    Inline { len: u8, bytes: [u8; INLINE] },
    Shared(Arc<[u8]>),
}

impl<const INLINE: usize> KeyOf<INLINE> {
    pub fn new(slice: &[u8]) -> Self {
        if slice.len() > INLINE {
            return Self::Shared(slice.into());
        }
        let mut bytes = [0; INLINE];
        bytes[..slice.len()].copy_from_slice(slice);
        let len = slice.len() as u8;
        Self::Inline { len, bytes }
    }

    /// The same bytes with another limit for inline keys. A key above both limits is shared.
    pub fn convert<const OTHER: usize>(&self) -> KeyOf<OTHER> {
        match self {
            Self::Shared(bytes) if bytes.len() > OTHER => KeyOf::Shared(bytes.clone()),
            _ => KeyOf::new(self),
        }
    }

    /// The bytes of all parts, with at most one allocation.
    #[inline]
    pub fn concat(parts: &[&[u8]]) -> Self {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        if len > INLINE {
            let mut bytes: Arc<[u8]> = iter::repeat_n(0, len).collect();
            copy_parts(parts, Arc::get_mut(&mut bytes).expect("it was just made"));
            return Self::Shared(bytes);
        }

        let len = len as u8;
        let mut bytes = [0; INLINE];
        copy_parts(parts, &mut bytes);
        Self::Inline { len, bytes }
    }

    /// Reads a byte, which loads a long key into the CPU's cache. The result has no meaning: the
    /// caller only keeps the compiler from removing the read.
    #[inline]
    pub fn load_into_cache(&self) -> usize {
        self.last().map_or(0, |byte| (*byte).into())
    }

    /// Moves a long key to new memory.
    pub fn reallocate(&mut self) {
        *self = Self::new(self);
    }
}

/// Copies the parts to the start of `out`, one after another.
#[inline]
pub(in crate::kv) fn copy_parts(parts: &[&[u8]], mut out: &mut [u8]) {
    for part in parts.iter().filter(|part| !part.is_empty()) {
        let (place, behind) = out.split_at_mut(part.len());
        place.copy_from_slice(part);
        out = behind;
    }
}

impl TreeKey for Key {
    type Keys = Items<Self>;
}

impl TreeKey for MapKey {
    type Keys = Packed<Self>;
}

impl Packable for MapKey {
    type Long = Arc<[u8]>;

    #[inline]
    fn bytes(&self) -> &[u8] {
        self
    }

    fn long(&self) -> Option<Self::Long> {
        match self {
            Self::Inline { .. } => None,
            Self::Shared(bytes) => Some(bytes.clone()),
        }
    }

    #[inline]
    fn from_parts(parts: &[&[u8]]) -> Self {
        Self::concat(parts)
    }

    fn from_long(long: &Self::Long) -> Self {
        Self::Shared(long.clone())
    }

    fn compare_long(&self, long: &Self::Long) -> Ordering {
        long[..].cmp(self)
    }
}

impl<const INLINE: usize> Deref for KeyOf<INLINE> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Self::Shared(bytes) => bytes,
        }
    }
}

impl Lookup<Key> for [u8] {
    #[inline]
    fn place_in(&self, keys: &Items<Key>) -> Result<usize, usize> {
        let head = head(self);
        keys.search_by(|key| match key {
            Key::Inline { bytes, .. } if self::head(bytes) != head => self::head(bytes).cmp(&head),
            _ => (**key).cmp(self),
        })
    }
}

impl Lookup<MapKey> for [u8] {
    #[inline]
    fn place_in(&self, keys: &Packed<MapKey>) -> Result<usize, usize> {
        keys.search_by(self, |long| long[..].cmp(self))
    }
}

/// The first 16 bytes, padded with zeros. If the heads of two keys differ, they have the keys'
/// order, and are compared without a call.
#[inline]
fn head(bytes: &[u8]) -> u128 {
    let head = bytes.first_chunk().copied().unwrap_or_else(|| {
        let mut head = [0; 16];
        head[..bytes.len()].copy_from_slice(bytes);
        head
    });
    u128::from_be_bytes(head)
}

impl<const INLINE: usize> PartialEq for KeyOf<INLINE> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl<const INLINE: usize> Eq for KeyOf<INLINE> {}

impl<const INLINE: usize> Ord for KeyOf<INLINE> {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match other {
            Self::Inline { bytes: theirs, .. }
                if let Self::Inline { bytes, .. } = self
                    && head(bytes) != head(theirs) =>
            {
                head(bytes).cmp(&head(theirs))
            }
            _ => (**self).cmp(&**other),
        }
    }
}

impl<const INLINE: usize> PartialOrd for KeyOf<INLINE> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<const INLINE: usize> fmt::Debug for KeyOf<INLINE> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "b\"{}\"", self.escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_takes_three_words() {
        assert_eq!(size_of::<Key>(), 3 * size_of::<usize>());
    }

    #[test]
    fn keys_of_every_length_round_trip_and_keep_their_order() {
        let text: Vec<u8> = (0..100).collect();
        let keys: Vec<Key> = (0..=100).map(|len| Key::new(&text[..len])).collect();
        for (len, key) in keys.iter().enumerate() {
            assert_eq!(**key, text[..len]);
        }
        assert!(keys.is_sorted_by(|a, b| a < b));
        assert!(Key::new(b"b") > keys[100]);
    }

    proptest::proptest! {
        #[test]
        fn keys_compare_as_their_bytes_do(
            shared in 0..25usize,
            a in proptest::collection::vec(0..2u8, 0..4),
            b in proptest::collection::vec(0..2u8, 0..4),
        ) {
            let [a, b] = [a, b].map(|end| [vec![1; shared], end].concat());
            assert_eq!(Key::new(&a).cmp(&Key::new(&b)), a.cmp(&b));
            let (found, keys) = ((a == b).then_some(0), vec![Key::new(&a)].into());
            let place = found.ok_or(usize::from(a < b));
            assert_eq!(Lookup::<Key>::place_in(&b[..], &keys), place);
        }
    }

    #[test]
    fn a_clone_shares_the_allocation_of_a_long_key() {
        let key = Key::new(&[7; MAX_PACKED + 1]);
        assert_eq!(key.as_ptr(), key.convert::<MAX_PACKED>().as_ptr());
        assert_eq!(key.as_ptr(), key.clone().as_ptr());
    }
}
