//! The encoding of the entries in a leaf, and the search in one.

use std::cmp::Ordering;

use super::{Entry, LEAF_BYTES, Place};
use crate::resp::binary::{Reader, write_number};

/// Writes twice the key's length, plus one if there is a value; the value's length; key; value.
pub fn encode((key, value): Entry, out: &mut Vec<u8>) {
    write_lengths((key, value), |byte| out.push(byte));
    out.extend_from_slice(key);
    out.extend_from_slice(value);
}

#[inline]
fn write_lengths((key, value): Entry, mut push: impl FnMut(u8)) {
    write_number(2 * key.len() as u64 + u64::from(!value.is_empty()), &mut push);
    if !value.is_empty() {
        write_number(value.len() as u64, push);
    }
}

/// The parts of what [`encode`] writes. The lengths go to `buffer`.
pub(super) fn encoded<'a>(entry: Entry<'a>, buffer: &'a mut [u8]) -> [&'a [u8]; 3] {
    let mut len = 0;
    write_lengths(entry, |byte| {
        buffer[len] = byte;
        len += 1;
    });
    [&buffer[..len], entry.0, entry.1]
}

/// The entries of a leaf.
#[derive(Clone, Copy, Default)]
pub struct Entries<'a>(pub Reader<'a>);

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        let (key_len, value_len, rest) = lengths(self.0.0)?;
        self.0.0 = rest;
        Some((self.0.take(key_len)?, self.0.take(value_len)?))
    }

    fn nth(&mut self, count: usize) -> Option<Entry<'a>> {
        self.0.0 = after(self.0.0, count);
        self.next()
    }
}

/// The lengths of the first entry's key and value, and the bytes from its key on. Most lengths take
/// one byte.
#[inline(always)]
fn lengths(leaf: &[u8]) -> Option<(usize, usize, &[u8])> {
    match leaf {
        [first, rest @ ..] if first & 0x81 == 0 => Some((usize::from(first / 2), 0, rest)),
        [first, second, rest @ ..] if (first | second) < 0x80 => {
            Some((usize::from(first / 2), usize::from(*second), rest))
        }
        _ => {
            let mut input = Reader(leaf);
            let first = input.number()? as usize;
            let value_len = if first & 1 == 1 { input.number()? } else { 0 };
            Some((first / 2, value_len as usize, input.0))
        }
    }
}

/// The bytes of a leaf after its first `count` entries.
pub(super) fn after(leaf: &[u8], count: usize) -> &[u8] {
    let rest = (0..count).try_fold(leaf, |leaf, _| {
        let (key_len, value_len, rest) = lengths(leaf)?;
        rest.get(key_len.checked_add(value_len)?..)
    });
    rest.unwrap_or_default()
}

/// Where a key is or belongs in a sorted leaf, and its value.
pub(super) fn locate_in_leaf<'a>(leaf: &'a [u8], key: &[u8]) -> (Place, Option<&'a [u8]>) {
    load_into_cache(leaf);
    let wanted = head(key);
    let mut entries = Entries(Reader(leaf));
    let mut rank = 0;
    loop {
        let place = Place { rank, offset: Some(leaf.len() - entries.0.0.len()) };
        let Some((other, value)) = entries.next() else {
            return (place, None);
        };
        if head(other) >= wanted {
            match other.cmp(key) {
                Ordering::Less => {}
                order => return (place, order.is_eq().then_some(value)),
            }
        }
        rank += 1;
    }
}

/// Whether two names are equal. Most differ in length or at their end, which saves the call of
/// `memcmp`.
#[inline]
pub fn is_same(name: &[u8], other: &[u8]) -> bool {
    name.len() == other.len() && name.last() == other.last() && name == other
}

/// Reads a byte from each cache line of a leaf. The CPU loads these in parallel, whereas a search
/// learns the place of each entry only from the one before.
#[inline]
fn load_into_cache(leaf: &[u8]) {
    let lines = leaf[..leaf.len().min(LEAF_BYTES)].iter().step_by(64);
    std::hint::black_box(lines.fold(0, |all, byte| all ^ byte));
}

/// The first 8 bytes of a key, padded with zeros. If two heads differ, they compare as their keys
/// do.
#[inline]
pub(super) fn head(key: &[u8]) -> u64 {
    match key.first_chunk() {
        Some(head) => u64::from_be_bytes(*head),
        None => key.iter().rfold(0, |head, byte| head >> 8 | u64::from(*byte) << 56),
    }
}
