//! A key in the map of the store, which may hold millions of keys.
//!
//! This type takes less memory than `Bytes`, which takes 32 bytes, an allocation for its content,
//! and often one more to count its users. A [`Key`] takes 24 bytes. A key of up to 22 bytes is
//! stored within them; a longer key takes one allocation. The map compares short keys without
//! following a pointer.

use std::cmp::Ordering;
use std::ops::Deref;
use std::{fmt, iter};

use triomphe::Arc;

use crate::kv::data::tree::{Lookup, TreeKey};

/// The longest key that is stored within the [`Key`] itself, in bytes. A [`Key`] takes 24 bytes,
/// because it may hold an `Arc<[u8]>` of 16 bytes and needs a tag; tag and length leave 22 bytes
/// for a short key.
const INLINE: usize = 22;

/// The bytes of a key. A clone copies an inline key and shares a longer one. Without a weak count,
/// this `Arc` takes 8 bytes less than the standard one.
#[derive(Clone)]
pub(in crate::kv) enum Key {
    Inline { len: u8, bytes: [u8; INLINE] },
    Shared(Arc<[u8]>),
}

impl Key {
    pub fn new(slice: &[u8]) -> Self {
        if slice.len() > INLINE {
            return Self::Shared(slice.into());
        }
        let mut bytes = [0; INLINE];
        bytes[..slice.len()].copy_from_slice(slice);
        let len = slice.len() as u8;
        Self::Inline { len, bytes }
    }

    /// The bytes of all parts, with at most one allocation.
    pub fn concat(parts: &[&[u8]]) -> Self {
        let fill = |mut rest: &mut [u8]| {
            for part in parts {
                let (place, behind) = rest.split_at_mut(part.len());
                place.copy_from_slice(part);
                rest = behind;
            }
        };
        let len = parts.iter().map(|part| part.len()).sum();
        if len > INLINE {
            let mut bytes: Arc<[u8]> = iter::repeat_n(0, len).collect();
            fill(Arc::get_mut(&mut bytes).expect("it was just made"));
            return Self::Shared(bytes);
        }
        let (len, mut bytes) = (len as u8, [0; INLINE]);
        fill(&mut bytes);
        Self::Inline { len, bytes }
    }

    /// Reads a byte, which loads a long key into the CPU's cache.
    #[inline]
    pub fn sample(&self) -> usize {
        self.last().map_or(0, |byte| (*byte).into())
    }

    /// Moves a long key to new memory. Returns whether the key is long.
    pub fn reallocate(&mut self) -> bool {
        *self = Self::new(self);
        matches!(self, Self::Shared(_))
    }
}

impl TreeKey for Key {
    #[inline]
    fn bytes(&self) -> &[u8] {
        self
    }
}

impl Deref for Key {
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
    fn comparator(&self) -> impl Fn(&Key) -> Ordering {
        let head = head(self);
        move |key| match key {
            Key::Inline { bytes, .. } if self::head(bytes) != head => self::head(bytes).cmp(&head),
            _ => (**key).cmp(self),
        }
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        self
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

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Key {}

impl Ord for Key {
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

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Debug for Key {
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
            assert_eq!(b[..].comparator()(&Key::new(&a)), a.cmp(&b));
        }
    }

    #[test]
    fn a_clone_shares_the_allocation_of_a_long_key() {
        let key = Key::new(&[7; INLINE + 1]);
        assert_eq!(key.as_ptr(), key.clone().as_ptr());
    }
}
