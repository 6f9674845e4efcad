//! The compact encoding of Redis requests and replies between nodes, in the log and in sessions.
//!
//! A number is LEB128. A string is its length and its bytes. A [`Value`] is a tag and its content,
//! whichever RESP version its client speaks.

use std::ops::Add;

use bytes::Bytes;
use smallvec::SmallVec;

use super::Value;
use super::value::VALID;

/// The deepest nesting of a reply. It bounds recursion.
pub const MAX_DEPTH: usize = 128;

/// The size of the longest encoded number.
pub(crate) const MAX_NUMBER_BYTES: usize = 10;

#[inline]
pub fn put_number(out: &mut Vec<u8>, number: u64) {
    write_number(number, |byte| out.push(byte));
}

#[inline]
pub(crate) fn write_number(mut number: u64, mut push: impl FnMut(u8)) {
    while number >= 0x80 {
        push(number as u8 | 0x80);
        number >>= 7;
    }
    push(number as u8);
}

#[inline]
pub fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// The name and the arguments of a command. Few commands have so many that they need an allocation.
pub type Words<'a> = SmallVec<&'a [u8], 8>;

/// Encodes a command: the number of its words, and each as a string.
#[inline]
pub fn put_words<'a>(out: &mut Vec<u8>, words: impl ExactSizeIterator<Item = &'a [u8]>) {
    put_number(out, words.len() as u64);
    words.for_each(|word| put_string(out, word));
}

/// The kinds of collections, with their tags. [`Value`] explains them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Shape {
    Array = b'*',
    Set = b'~',
    Push = b'>',
    Map = b'%',
    Pairs = b'p',
    Groups = b'g',
}

impl Shape {
    const ALL: [Self; 6] =
        [Self::Array, Self::Set, Self::Push, Self::Map, Self::Pairs, Self::Groups];

    #[inline]
    fn of_tag(tag: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|shape| *shape as u8 == tag)
    }

    /// The number of values in each item.
    pub fn width(self) -> usize {
        match self {
            Self::Array | Self::Set | Self::Push => 1,
            Self::Map | Self::Pairs | Self::Groups => 2,
        }
    }
}

/// The size of a value with all values in it.
#[derive(Clone, Copy, Default)]
pub struct Size {
    pub values: usize,
    /// The bytes of the strings, and [`Self::NUMBER`] for each number.
    pub content: usize,
}

impl Size {
    pub(super) const NUMBER: usize = 6;

    /// The size of a value without the values in it.
    pub fn of_one(content: usize) -> Self {
        Self { values: 1, content }
    }

    /// An upper bound on the bytes of the encoding.
    pub fn encoded(self) -> usize {
        5 * self.values + self.content
    }

    /// The approximate memory of the unpacked value, in bytes.
    pub fn weight(self) -> usize {
        64 * self.values + self.content
    }
}

impl Add for Size {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { values: self.values + other.values, content: self.content + other.content }
    }
}

/// Reads from the front of a slice. Each method returns `None` if the input is malformed.
#[derive(Clone, Copy, Default)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    #[inline]
    pub fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    #[inline]
    pub fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }

    #[inline]
    pub fn number(&mut self) -> Option<u64> {
        // Most numbers are short lengths.
        if let [byte @ ..0x80, rest @ ..] = self.0 {
            self.0 = rest;
            return Some(u64::from(*byte));
        }
        let (number, len) = long_number(self.0)?;
        self.take(len).map(|_| number)
    }

    /// A number of items, each of which takes at least a byte.
    #[inline]
    pub fn count(&mut self) -> Option<usize> {
        let count = usize::try_from(self.number()?).ok()?;
        (count <= self.0.len()).then_some(count)
    }

    #[inline]
    pub fn string(&mut self) -> Option<&'a [u8]> {
        let len = self.count()?;
        self.take(len)
    }

    /// Reads what [`put_words`] has written.
    ///
    /// # Panics
    /// If that is malformed, so the input must have been checked or be this process's own.
    #[inline]
    pub fn words(&mut self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        (0..self.count().expect(VALID)).map(|_| self.string().expect(VALID))
    }

    /// As [`words`](Self::words). `collect` would take twice as long.
    #[inline(always)]
    pub fn collect_words(&mut self) -> Words<'a> {
        let words = self.words();
        let mut all = Words::with_capacity(words.len());
        for word in words {
            all.push(word);
        }
        all
    }

    /// Reads a value whose strings share `source`, of which the input is a part.
    pub fn value(&mut self, source: &Bytes) -> Option<Value> {
        self.nested(source, MAX_DEPTH + 1)
    }

    /// Skips a value.
    #[inline]
    pub fn skip(&mut self) -> Option<()> {
        self.walk(MAX_DEPTH + 1, &mut |_| {})
    }

    /// Skips a value that is known to be well-formed, and returns a reader of that value alone. It
    /// may be deeper than [`MAX_DEPTH`], as a script's reply within that of `EXEC` is.
    #[inline]
    pub fn split_valid(&mut self) -> Self {
        let start = self.0;
        self.walk(usize::MAX, &mut |_| {}).expect(VALID);
        Self(&start[..start.len() - self.0.len()])
    }

    /// Reads the shape and the number of items of a collection. Reads nothing of another value.
    #[inline]
    pub fn head(&mut self) -> Option<(Shape, usize)> {
        let shape = Shape::of_tag(*self.0.first()?)?;
        self.byte();
        Some((shape, self.count()?))
    }

    /// Reads a bulk string. Reads nothing of another value.
    #[inline]
    pub fn bulk(&mut self) -> Option<&'a [u8]> {
        self.0 = self.0.strip_prefix(b"$")?;
        self.string()
    }

    /// Skips a value, and returns its size.
    #[inline]
    pub fn size(&mut self) -> Option<Size> {
        let mut size = Size::default();
        self.walk(MAX_DEPTH + 1, &mut |content| size = size + Size::of_one(content))?;
        Some(size)
    }

    /// Skips a value. Calls `visit` with its [content](Size::content), and with that of each value
    /// in it.
    #[inline(always)]
    fn walk(&mut self, depth: usize, visit: &mut impl FnMut(usize)) -> Option<()> {
        let content = match self.byte()? {
            b'$' | b'+' | b'-' | b'(' | b'=' | b'r' => self.string()?.len(),
            b':' | b',' => self.number().map(|_| Size::NUMBER)?,
            b'k' => "OK".len(),
            b'#' => self.byte().map(|_| 0)?,
            b'_' | b'n' => 0,
            tag => self.walk_items(Shape::of_tag(tag)?, depth, visit).map(|()| 0)?,
        };
        visit(content);
        Some(())
    }

    fn walk_items(
        &mut self,
        shape: Shape,
        depth: usize,
        visit: &mut impl FnMut(usize),
    ) -> Option<()> {
        // A local copy stays in registers.
        let mut input = *self;
        for _ in 0..input.count()? * shape.width() {
            input.walk(depth.checked_sub(1)?, visit)?;
        }
        *self = input;
        Some(())
    }

    /// Reads a value that is neither a collection nor a string of bytes.
    #[inline]
    pub(super) fn scalar(&mut self) -> Option<Value> {
        let text = |input: &mut Self| Some(String::from_utf8_lossy(input.string()?).into_owned());
        Some(match self.byte()? {
            b'k' => Value::OK,
            b'+' => Value::Simple(text(self)?.into()),
            b'-' => Value::error(text(self)?),
            b':' => Value::Int(self.number()? as i64),
            b',' => Value::Double(f64::from_bits(self.number()?)),
            b'#' => Value::Bool(self.byte()? != 0),
            b'(' => Value::BigNumber(text(self)?),
            b'=' => Value::Text(text(self)?),
            b'_' => Value::Null,
            b'n' => Value::NullArray,
            _ => return None,
        })
    }

    fn nested(&mut self, source: &Bytes, depth: usize) -> Option<Value> {
        let next = |input: &mut Self| input.nested(source, depth.checked_sub(1)?);
        let items =
            |input: &mut Self| (0..input.count()?).map(|_| next(input)).collect::<Option<_>>();
        let pairs = |input: &mut Self| {
            let pairs = (0..input.count()?).map(|_| Some((next(input)?, next(input)?)));
            pairs.collect::<Option<_>>()
        };

        let start = *self;
        Some(match self.byte()? {
            b'$' => Value::Bulk(source.slice_ref(self.string()?)),
            b'r' => Value::Encoded(source.slice_ref(self.string()?)),
            b'*' => Value::Array(items(self)?),
            b'~' => Value::Set(items(self)?),
            b'>' => Value::Push(items(self)?),
            b'%' => Value::Map(pairs(self)?),
            b'p' => Value::Pairs(pairs(self)?),
            b'g' => Value::Groups(pairs(self)?),
            _ => {
                *self = start;
                self.scalar()?
            }
        })
    }
}

/// A number and its length. This takes no [`Reader`], which could then not stay in registers.
fn long_number(bytes: &[u8]) -> Option<(u64, usize)> {
    let mut number = 0;
    for (place, byte) in bytes.iter().take(MAX_NUMBER_BYTES).enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * place);
        if *byte < 0x80 {
            return Some((number, place + 1));
        }
    }
    None
}

pub fn put_value(out: &mut Vec<u8>, value: &Value) {
    let string = |out: &mut Vec<u8>, tag: u8, bytes: &[u8]| {
        out.push(tag);
        put_string(out, bytes);
    };
    let number = |out: &mut Vec<u8>, tag: u8, number: u64| {
        out.push(tag);
        put_number(out, number);
    };
    let items = |out: &mut Vec<u8>, tag: u8, items: &[Value]| {
        number(out, tag, items.len() as u64);
        items.iter().for_each(|item| put_value(out, item));
    };
    let pairs = |out: &mut Vec<u8>, tag: u8, pairs: &[(Value, Value)]| {
        number(out, tag, pairs.len() as u64);
        for (first, second) in pairs {
            put_value(out, first);
            put_value(out, second);
        }
    };

    match value {
        Value::Simple(text) if text == "OK" => out.push(b'k'),
        Value::Simple(text) => string(out, b'+', text.as_bytes()),
        Value::Error(text) | Value::Failed(_, text) => string(out, b'-', text.as_bytes()),
        Value::Int(integer) => number(out, b':', *integer as u64),
        Value::Double(float) => number(out, b',', float.to_bits()),
        Value::Bool(flag) => number(out, b'#', u64::from(*flag)),
        Value::Bulk(bytes) => string(out, b'$', bytes),
        Value::BigNumber(text) => string(out, b'(', text.as_bytes()),
        Value::Text(text) => string(out, b'=', text.as_bytes()),
        Value::Null => out.push(b'_'),
        Value::NullArray => out.push(b'n'),
        Value::Encoded(bytes) => string(out, b'r', bytes),
        Value::Packed(bytes) => out.extend_from_slice(bytes),
        Value::Array(all) => items(out, b'*', all),
        Value::Set(all) => items(out, b'~', all),
        Value::Push(all) => items(out, b'>', all),
        Value::Map(all) => pairs(out, b'%', all),
        Value::Pairs(all) => pairs(out, b'p', all),
        Value::Groups(all) => pairs(out, b'g', all),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(value: &Value) -> Option<Value> {
        let mut out = Vec::new();
        put_value(&mut out, value);
        let bytes = Bytes::from(out);
        for len in 0..bytes.len() {
            assert_eq!(Reader(&bytes[..len]).value(&bytes), None);
            assert_eq!(Reader(&bytes[..len]).skip(), None);
        }
        let decoded = Reader(&bytes).value(&bytes);
        assert_eq!(Reader(&bytes).skip().is_some(), decoded.is_some());
        decoded
    }

    #[test]
    fn values_survive_encoding() {
        let value = Value::Array(vec![
            Value::OK,
            Value::Int(i64::MIN),
            Value::Pairs(vec![(Value::text(""), Value::Double(-0.5))]),
            Value::map([("a", Value::Set(vec![Value::Null, Value::Bool(true)]))]),
            Value::error("ERR no"),
        ]);
        assert_eq!(decoded(&value), Some(value));
    }

    #[test]
    fn deep_nesting_is_refused() {
        let nested = |depth| (0..depth).fold(Value::Null, |inner, _| Value::Array(vec![inner]));
        assert!(decoded(&nested(MAX_DEPTH + 1)).is_some());
        assert!(decoded(&nested(MAX_DEPTH + 2)).is_none());
    }

    #[test]
    fn a_size_is_measured_only_as_deep_as_a_value_is_decoded() {
        for (depth, values) in [(MAX_DEPTH + 1, Some(MAX_DEPTH + 2)), (MAX_DEPTH + 2, None)] {
            let bytes = [b"*\x01".repeat(depth), b"_".into()].concat();
            assert_eq!(Reader(&bytes).size().map(|size| size.values), values);
        }
    }

    #[test]
    fn a_number_takes_a_byte_for_each_seven_bits_and_at_most_ten() {
        let steps =
            (1..10).flat_map(|len| [((1 << (7 * len)) - 1, len), (1 << (7 * len), len + 1)]);
        for (number, len) in steps.chain([(0, 1), (u64::MAX, 10)]) {
            let mut bytes = Vec::new();
            put_number(&mut bytes, number);
            assert_eq!(bytes.len(), len, "{number}");
            assert_eq!(Reader(&bytes[..len - 1]).number(), None, "{number}");

            bytes.push(0x80);
            let mut input = Reader(&bytes);
            assert_eq!((input.number(), input.0), (Some(number), &[0x80][..]));
        }
        assert_eq!(Reader(&[&[0x80; 10][..], &[0]].concat()).number(), None);
    }

    #[test]
    fn skipping_and_decoding_know_the_same_tags_and_no_others() {
        for tag in 0..=u8::MAX {
            let bytes = Bytes::from(vec![tag, 0, 0]);
            let (mut skipping, mut decoding) = (Reader(&bytes), Reader(&bytes));
            let skipped = skipping.skip().map(|()| skipping.0);
            assert_eq!(skipped, decoding.value(&bytes).map(|_| decoding.0), "{tag}");
            assert_eq!(skipped.is_some(), b"$+-(=r:,k#_n*~>%pg".contains(&tag), "{tag}");
        }
    }
}
