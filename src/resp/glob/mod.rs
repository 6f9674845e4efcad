//! Redis glob patterns: `*`, `?`, `[a-c]`, `[^ab]` and backslash escapes.
//!
//! Matching runs on the event loop, so it takes time linear in the text, whatever the pattern. The
//! stars cut a pattern into segments. The first and the last are compared in place. Each of the
//! others is taken at its first occurrence, because a later one cannot help the rest.

pub mod index;

use std::ops::Range;

use bytes::Bytes;

use super::Value;
use crate::users::prefix_end;

/// Byte limit on a pattern. The longest key fits with every byte escaped.
pub const MAX_PATTERN: usize = 256 << 10;

/// How many bytes the inner segments that contain `?` or a class may match together. Searching for
/// them costs one operation per 64 of these, for each byte of the text.
const MAX_WILD: usize = 256;

/// A compiled pattern.
pub struct Pattern {
    /// Everything but the stars. Each element matches one byte.
    elements: Vec<Element>,
    /// How many elements precede the first star.
    head: usize,
    /// Where the elements after the last star begin; `None` without a star.
    tail: Option<usize>,
    /// The segments between stars.
    inner: Vec<Segment>,
    /// For each byte of a literal segment, how much of the segment is still matched if the next
    /// byte differs (Knuth-Morris-Pratt).
    borders: Vec<u32>,
    /// For each byte value, a bit for each element of a wild segment that accepts it (Shift-And).
    /// One table per 64 elements.
    masks: Vec<[u64; 256]>,
    /// The bits that `masks` holds inverted, so that `?` or `[^a]` need not set one in every entry.
    inverted: [u64; MAX_WILD / 64],
}

enum Element {
    Byte(u8),
    Any,
    /// A bit for each byte value.
    Class(Box<[u64; 4]>),
}

enum Segment {
    /// Its place in `elements`, and where its `borders` begin.
    Literal(Range<usize>, usize),
    /// Its bits in `masks`.
    Wild(Range<usize>),
}

/// The [prefix](Pattern::prefix) of a pattern and the rest of its text, without compiling it.
pub(crate) fn literal_prefix(mut text: &[u8]) -> (Vec<u8>, &[u8]) {
    let mut prefix = Vec::new();
    loop {
        match text {
            [] | [b'*' | b'?' | b'[', ..] => return (prefix, text),
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
                prefix.push(*byte);
                text = rest;
            }
        }
    }
}

impl Pattern {
    /// Compiles a pattern, or returns the error reply if it exceeds a limit.
    pub fn new(mut text: &[u8]) -> Result<Self, Value> {
        if text.len() > MAX_PATTERN {
            let error = format!("ERR a pattern is limited to {MAX_PATTERN} bytes");
            return Err(Value::error(error));
        }

        let mut elements = Vec::new();
        let mut stars = Vec::new();
        loop {
            let element;
            (element, text) = match text {
                [] => break,
                [b'*', rest @ ..] => {
                    stars.push(elements.len());
                    text = rest;
                    continue;
                }
                [b'?', rest @ ..] => (Element::Any, rest),
                [b'[', rest @ ..] => class(rest),
                [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (Element::Byte(*byte), rest),
            };
            elements.push(element);
        }

        stars.dedup();
        elements.shrink_to_fit();
        let mut pattern = Self {
            head: stars.first().copied().unwrap_or(elements.len()),
            tail: stars.last().copied(),
            elements,
            inner: Vec::new(),
            borders: Vec::new(),
            masks: Vec::new(),
            inverted: [0; MAX_WILD / 64],
        };

        let mut wild_bytes = 0;
        for place in stars.windows(2).map(|pair| pair[0]..pair[1]) {
            let mut elements = pattern.elements[place.clone()].iter();
            if elements.all(|element| element.byte().is_some()) {
                pattern.add_literal(place);
            } else if wild_bytes + place.len() <= MAX_WILD {
                pattern.add_wild(place.clone(), wild_bytes);
                wild_bytes += place.len();
            } else {
                return Err(Value::error(format!(
                    "ERR the pattern is too complex: the parts between two * that contain ? or \
                     [...] may match at most {MAX_WILD} bytes together"
                )));
            }
        }
        Ok(pattern)
    }

    fn add_literal(&mut self, place: Range<usize>) {
        let elements = &self.elements[place.clone()];
        let start = self.borders.len();
        self.borders.push(0);

        let mut matched = 0;
        for byte in elements[1..].iter().filter_map(Element::byte) {
            matched = advance(elements, &self.borders[start..], matched, byte);
            self.borders.push(matched as u32);
        }
        self.inner.push(Segment::Literal(place, start));
    }

    fn add_wild(&mut self, place: Range<usize>, first_bit: usize) {
        let bits = first_bit..first_bit + place.len();
        let words = bits.end.div_ceil(64);
        self.masks.reserve_exact(words - self.masks.len());
        self.masks.resize(words, [0; 256]);

        for (bit, element) in bits.clone().zip(&self.elements[place]) {
            let word = bit / 64;
            let flag = 1 << (bit % 64);
            let mut set = element.set();
            // Store a large set as its complement, which has fewer bits to set.
            if set.iter().map(|bits| bits.count_ones()).sum::<u32>() > 128 {
                self.inverted[word] |= flag;
                set = set.map(|bits| !bits);
            }

            for (mut bits, masks) in set.into_iter().zip(self.masks[word].chunks_mut(64)) {
                while bits != 0 {
                    masks[bits.trailing_zeros() as usize] |= flag;
                    bits &= bits - 1;
                }
            }
        }
        self.inner.push(Segment::Wild(bits));
    }

    /// Whether the pattern matches all of `text`.
    pub fn matches(&self, text: &[u8]) -> bool {
        let fits = |elements: &[Element], text: &[u8]| {
            let mut pairs = elements.iter().zip(text);
            pairs.all(|(element, byte)| element.accepts(*byte))
        };

        let Some(tail) = self.tail else {
            return text.len() == self.elements.len() && fits(&self.elements, text);
        };
        if text.len() < self.elements.len() {
            return false;
        }

        let (head, tail) = (&self.elements[..self.head], &self.elements[tail..]);
        let (text, end) = text.split_at(text.len() - tail.len());
        let mut inner = self.inner.iter();
        let skip = |rest, segment| self.after(segment, rest);
        fits(head, text) && fits(tail, end) && inner.try_fold(&text[head.len()..], skip).is_some()
    }

    /// The text after the first occurrence of a segment.
    fn after<'a>(&self, segment: &Segment, text: &'a [u8]) -> Option<&'a [u8]> {
        let last = match segment {
            Segment::Literal(place, borders) => {
                let elements = &self.elements[place.clone()];
                let mut matched = 0;
                text.iter().position(|byte| {
                    matched = advance(elements, &self.borders[*borders..], matched, *byte);
                    matched == elements.len()
                })
            }
            Segment::Wild(bits) => {
                // A bit is set if the segment up to that element matches the latest bytes.
                let mut state = [0_u64; MAX_WILD / 64];
                let (first, last) = (bits.start, bits.end - 1);
                text.iter().position(|byte| {
                    let mut carry = 1 << (first % 64);
                    for (word, state) in (first / 64..).zip(&mut state[first / 64..=last / 64]) {
                        let mask = self.masks[word][usize::from(*byte)] ^ self.inverted[word];
                        (*state, carry) = ((*state << 1 | carry) & mask, *state >> 63);
                    }
                    state[last / 64] >> (last % 64) & 1 == 1
                })
            }
        };
        last.map(|last| &text[last + 1..])
    }

    /// The bytes of memory that it takes.
    pub fn memory(&self) -> usize {
        let is_class = |element: &&Element| matches!(element, Element::Class(_));
        size_of::<Self>()
            + self.elements.capacity() * size_of::<Element>()
            + self.elements.iter().filter(is_class).count() * size_of::<[u64; 4]>()
            + self.inner.capacity() * size_of::<Segment>()
            + self.borders.capacity() * size_of::<u32>()
            + self.masks.capacity() * size_of::<[u64; 256]>()
    }

    /// The bytes with which every match begins.
    pub fn prefix(&self) -> Bytes {
        let head = self.elements[..self.head].iter();
        head.map_while(Element::byte).collect()
    }

    /// The key range `[start, end)` that holds all matches.
    pub fn range(&self) -> (Bytes, Option<Bytes>) {
        let prefix = self.prefix();
        let end = if self.tail.is_none() && prefix.len() == self.elements.len() {
            Some([&prefix[..], b"\0"].concat().into())
        } else {
            prefix_end(&prefix)
        };
        (prefix, end)
    }
}

impl Element {
    fn byte(&self) -> Option<u8> {
        match self {
            Self::Byte(byte) => Some(*byte),
            Self::Any | Self::Class(_) => None,
        }
    }

    /// A bit for each byte value that it accepts.
    fn set(&self) -> [u64; 4] {
        match self {
            Self::Byte(byte) => {
                [0, 1, 2, 3].map(|word| u64::from(byte / 64 == word) << (byte % 64))
            }
            Self::Any => [u64::MAX; 4],
            Self::Class(bits) => **bits,
        }
    }

    fn accepts(&self, byte: u8) -> bool {
        #[cfg(test)]
        tests::COMPARISONS.set(tests::COMPARISONS.get() + 1);
        match self {
            Self::Byte(own) => *own == byte,
            Self::Any => true,
            Self::Class(bits) => bits[usize::from(byte / 64)] >> (byte % 64) & 1 == 1,
        }
    }
}

/// How many elements of a literal segment are matched after one more byte.
fn advance(elements: &[Element], borders: &[u32], mut matched: usize, byte: u8) -> usize {
    while !elements[matched].accepts(byte) {
        if matched == 0 {
            return 0;
        }
        matched = borders[matched - 1] as usize;
    }
    matched + 1
}

/// Reads a class after its `[`, and returns the rest. An unclosed class ends with the pattern.
fn class(text: &[u8]) -> (Element, &[u8]) {
    let negated = text.strip_prefix(b"^");
    let mut text = negated.unwrap_or(text);
    let mut bits = [0_u64; 4];

    let rest = loop {
        let (low, high);
        (low, high, text) = match text {
            [] => break text,
            [b']', rest @ ..] => break rest,
            [b'\\', byte, rest @ ..] => (*byte, *byte, rest),
            [first, b'-', last, rest @ ..] => (*first.min(last), *first.max(last), rest),
            [byte, rest @ ..] => (*byte, *byte, rest),
        };
        for word in low / 64..=high / 64 {
            let (from, to) = (low.max(word * 64) % 64, high.min(word * 64 + 63) % 64);
            bits[usize::from(word)] |= (u64::MAX << from) & (u64::MAX >> (63 - to));
        }
    };
    if negated.is_some() {
        bits = bits.map(|word| !word);
    }
    (Element::Class(Box::new(bits)), rest)
}

#[cfg(test)]
mod tests;
