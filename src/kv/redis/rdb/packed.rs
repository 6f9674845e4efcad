//! The sequences that Redis packs into one string: listpacks, ziplists and sets of integers.

use std::borrow::Cow;

use super::input::charge;
use super::{Dialect, Error};
use crate::resp::number::integer;

const END: u8 = 0xff;
const INVALID: Error = Error::Malformed("a packed sequence is invalid");

/// The work of decoding an element, which may have only two bytes.
const ELEMENT_WORK: usize = 50;

#[derive(Clone, Copy)]
pub(super) enum Format {
    Listpack,
    /// A listpack as cluster version 7 reads it: [disputed](is_disputed) lengths are always padded.
    PaddedListpack,
    /// The predecessor of the listpack, up to Redis 6.
    Ziplist,
    /// Integers of one width.
    Intset,
}

/// Reads the elements of a sequence. Integers become decimal text.
pub(super) struct Elements<'a> {
    format: Format,
    /// The width of an intset's integers.
    width: usize,
    rest: &'a [u8],
}

/// A little-endian integer of one to eight bytes.
fn signed(bytes: &[u8]) -> i64 {
    let mut padded = [0; 8];
    padded[8 - bytes.len()..].copy_from_slice(bytes);
    i64::from_le_bytes(padded) >> (64 - 8 * bytes.len())
}

fn decimal<'a>(number: i64) -> Cow<'a, [u8]> {
    number.to_string().into_bytes().into()
}

/// The longest elements whose length fits into one to four bytes of seven bits.
const LONGEST: [usize; 4] = [127, 16_383, 2_097_151, 268_435_455];

/// How many bytes repeat the length of a listpack's element behind it. Servers before Redis 8.8 and
/// Valkey 9.1 pad the last three lengths of [`LONGEST`] with a leading zero.
fn back_length_size(len: usize, is_padded: bool) -> usize {
    let padding = usize::from(is_padded && LONGEST[1..].contains(&len));
    1 + LONGEST.partition_point(|longest| *longest < len) + padding
}

/// Whether old and new servers encode this string differently in a listpack. Each crashes on the
/// other's form. No form suits both: the string has one possible header, of five bytes, and both
/// verify the length behind it, which begins with 0 for one and with 127 for the other.
pub(super) fn is_disputed(word: &[u8]) -> bool {
    LONGEST[1..].contains(&(5 + word.len()))
}

impl<'a> Elements<'a> {
    pub fn of(format: Format, bytes: &'a [u8]) -> Result<Self, Error> {
        Self::after_header(format, bytes).ok_or(INVALID)
    }

    /// The elements behind the header; `None` if the header or the end marker is wrong.
    fn after_header(format: Format, bytes: &'a [u8]) -> Option<Self> {
        let word = |at: usize| Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize);
        let (width, rest) = match format {
            Format::Intset => {
                let width = word(0)?;
                let rest = bytes.get(8..)?;
                if !matches!(width, 2 | 4 | 8) || rest.len() != width * word(4)? {
                    return None;
                }
                (width, rest)
            }
            _ if word(0)? != bytes.len() => return None,
            Format::Listpack | Format::PaddedListpack => (0, bytes.get(6..)?.strip_suffix(&[END])?),
            Format::Ziplist => (0, bytes.get(10..)?.strip_suffix(&[END])?),
        };
        Some(Self { format, width, rest })
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// The next element, which must exist.
    pub fn word(&mut self) -> Result<Cow<'a, [u8]>, Error> {
        charge(ELEMENT_WORK, 0)?;
        let word = match self.format {
            Format::Listpack | Format::PaddedListpack => self.of_listpack(),
            Format::Ziplist => self.of_ziplist(),
            Format::Intset => self.signed(self.width),
        };
        word.ok_or(INVALID)
    }

    pub fn integer(&mut self) -> Result<i64, Error> {
        integer(&self.word()?).ok_or(INVALID)
    }

    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        self.rest.split_off(..len)
    }

    fn byte(&mut self) -> Option<usize> {
        self.rest.split_off_first().map(|byte| usize::from(*byte))
    }

    fn signed(&mut self, len: usize) -> Option<Cow<'a, [u8]>> {
        self.take(len).map(signed).map(decimal)
    }

    fn of_listpack(&mut self) -> Option<Cow<'a, [u8]>> {
        let before = self.rest.len();
        // The first byte selects the encoding. `decimal` and `signed` give an integer, `take` a
        // string.
        let word = match self.byte()? {
            first @ ..0x80 => decimal(first as i64),
            first @ 0x80..0xc0 => self.take(first & 0x3f)?.into(),
            first @ 0xc0..0xe0 => decimal(((first << 8 | self.byte()?) as i64) << 51 >> 51),
            first @ 0xe0..0xf0 => {
                let len = (first & 0x0f) << 8 | self.byte()?;
                self.take(len)?.into()
            }
            0xf0 => {
                let len = u32::from_le_bytes(*self.take(4)?.first_chunk()?);
                self.take(len as usize)?.into()
            }
            first @ 0xf1..=0xf3 => self.signed(first - 0xef)?,
            0xf4 => self.signed(8)?,
            _ => return None,
        };

        let is_padded =
            matches!(self.format, Format::PaddedListpack) || self.rest.first() != Some(&0x7f);
        self.take(back_length_size(before - self.rest.len(), is_padded))?;
        Some(word)
    }

    fn of_ziplist(&mut self) -> Option<Cow<'a, [u8]>> {
        // The length of the previous element.
        if self.byte()? == 0xfe {
            self.take(4)?;
        }

        // The first byte starts the length of a string, or selects the encoding of an integer.
        let len = match self.byte()? {
            first @ ..0x40 => first,
            first @ 0x40..0x80 => (first & 0x3f) << 8 | self.byte()?,
            0x80 => u32::from_be_bytes(*self.take(4)?.first_chunk()?) as usize,
            0xc0 => return self.signed(2),
            0xd0 => return self.signed(4),
            0xe0 => return self.signed(8),
            0xf0 => return self.signed(3),
            first @ 0xf1..=0xfd => return Some(decimal(first as i64 - 0xf1)),
            0xfe => return self.signed(1),
            _ => return None,
        };
        self.take(len).map(Cow::from)
    }
}

/// Builds a listpack.
pub(super) struct Listpack {
    elements: Vec<u8>,
    count: usize,
    dialect: Dialect,
}

impl Listpack {
    pub fn new(dialect: Dialect) -> Self {
        Self { elements: Vec::new(), count: 0, dialect }
    }

    /// The size of the elements so far.
    pub fn len(&self) -> usize {
        self.elements.len()
    }

    pub fn integer(&mut self, number: i64) {
        match number {
            0..128 => self.push(&[number as u8], b""),
            -32_768..32_768 => self.push(&[0xf1], &(number as i16).to_le_bytes()),
            _ => self.push(&[0xf4], &number.to_le_bytes()),
        }
    }

    pub fn string(&mut self, bytes: &[u8]) {
        let [a, b, c, d] = (bytes.len() as u32).to_le_bytes();
        match bytes.len() {
            ..64 => self.push(&[0x80 | a], bytes),
            64..4096 => self.push(&[0xe0 | b, a], bytes),
            _ => self.push(&[0xf0, a, b, c, d], bytes),
        }
    }

    fn push(&mut self, head: &[u8], content: &[u8]) {
        self.elements.extend_from_slice(head);
        self.elements.extend_from_slice(content);

        let len = head.len() + content.len();
        let size = back_length_size(len, self.dialect.pads_lengths());
        // Seven bits in each byte, the highest first. All bytes but the first have their top bit.
        self.elements.extend((0..size).map(|place| {
            (len >> (7 * (size - 1 - place))) as u8 & 0x7f | u8::from(place > 0) << 7
        }));
        self.count += 1;
    }

    /// The listpack of these elements, followed by those of `rest`.
    pub fn finish(self, rest: &Self) -> Vec<u8> {
        let len = (7 + self.len() + rest.len()) as u32;
        // The highest count means that it is unknown.
        let count = u16::try_from(self.count + rest.count).unwrap_or(u16::MAX);
        let len = len.to_le_bytes();
        let count = count.to_le_bytes();
        [&len[..], &count, &self.elements, &rest.elements, &[END]].concat()
    }
}
