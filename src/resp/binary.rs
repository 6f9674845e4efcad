//! The compact encoding of Redis requests and replies between nodes, in the log and in sessions.
//!
//! A number is LEB128. A string is its length and its bytes. A [`Value`] is a tag and its content,
//! whichever RESP version its client speaks.

use bytes::Bytes;

use super::Value;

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

/// Builds the [packed](Value::Packed) form of a collection of bulk strings.
pub struct Packer {
    out: Vec<u8>,
    strings: u64,
}

impl Packer {
    /// The room for the tag and the length, which is known last.
    const HEAD: usize = 11;

    pub fn with_capacity(bytes: usize) -> Self {
        let mut out = Vec::with_capacity(Self::HEAD + bytes);
        out.resize(Self::HEAD, 0);
        Self { out, strings: 0 }
    }

    #[inline]
    pub fn push(&mut self, string: &[u8]) {
        self.strings += 1;
        self.out.push(b'$');
        put_string(&mut self.out, string);
    }

    pub fn finish(mut self, shape: Shape) -> Value {
        let mut head = vec![shape as u8];
        put_number(&mut head, if shape == Shape::Map { self.strings / 2 } else { self.strings });
        let start = Self::HEAD - head.len();
        self.out[start..Self::HEAD].copy_from_slice(&head);
        Value::Packed(Bytes::from(self.out).slice(start..))
    }
}

/// The kinds of collections that can be packed, with their tags.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Shape {
    Array = b'*',
    Set = b'~',
    Map = b'%',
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
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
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

    /// Reads a value whose strings share `source`, of which the input is a part.
    pub fn value(&mut self, source: &Bytes) -> Option<Value> {
        self.nested(source, MAX_DEPTH + 1)
    }

    /// As [`value`](Self::value), but leaves a collection of bulk strings [packed](Value::Packed).
    pub fn packed_value(&mut self, source: &Bytes) -> Option<Value> {
        let mut ahead = *self;
        match ahead.packed_head() {
            Some((.., strings)) if (0..strings).all(|_| ahead.bulk().is_some()) => {
                let bytes = self.take(self.0.len() - ahead.0.len())?;
                Some(Value::Packed(source.slice_ref(bytes)))
            }
            _ => self.value(source),
        }
    }

    /// Reads the tag and the length of an array, a set or a map. Also returns its number of values.
    pub(super) fn packed_head(&mut self) -> Option<(u8, usize, usize)> {
        let tag = self.byte().filter(|tag| matches!(tag, b'*' | b'~' | b'%'))?;
        let len = self.count()?;
        Some((tag, len, if tag == b'%' { 2 * len } else { len }))
    }

    #[inline]
    pub(super) fn bulk(&mut self) -> Option<&'a [u8]> {
        self.byte().filter(|tag| *tag == b'$')?;
        self.string()
    }

    fn nested(&mut self, source: &Bytes, depth: usize) -> Option<Value> {
        let text = |input: &mut Self| Some(String::from_utf8_lossy(input.string()?).into_owned());
        let next = |input: &mut Self| input.nested(source, depth.checked_sub(1)?);
        let items =
            |input: &mut Self| (0..input.count()?).map(|_| next(input)).collect::<Option<_>>();
        let pairs = |input: &mut Self| {
            let pairs = (0..input.count()?).map(|_| Some((next(input)?, next(input)?)));
            pairs.collect::<Option<_>>()
        };

        Some(match self.byte()? {
            b'k' => Value::OK,
            b'+' => Value::Simple(text(self)?.into()),
            b'-' => Value::error(text(self)?),
            b':' => Value::Int(self.number()? as i64),
            b',' => Value::Double(f64::from_bits(self.number()?)),
            b'#' => Value::Bool(self.byte()? != 0),
            b'$' => Value::Bulk(source.slice_ref(self.string()?)),
            b'(' => Value::BigNumber(text(self)?),
            b'=' => Value::Text(text(self)?),
            b'_' => Value::Null,
            b'n' => Value::NullArray,
            b'r' => Value::Encoded(source.slice_ref(self.string()?)),
            b'*' => Value::Array(items(self)?),
            b'~' => Value::Set(items(self)?),
            b'>' => Value::Push(items(self)?),
            b'%' => Value::Map(pairs(self)?),
            b'p' => Value::Pairs(pairs(self)?),
            b'g' => Value::Groups(pairs(self)?),
            _ => return None,
        })
    }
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
        assert!((0..bytes.len()).all(|len| Reader(&bytes[..len]).value(&bytes).is_none()));
        Reader(&bytes).value(&bytes)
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
    fn a_packed_collection_has_the_encodings_of_an_ordinary_one() {
        let strings = [0, 9, 10, 99, 100, 999, 1000, 70_000].map(|len| vec![b'x'; len]);
        let items = || strings.iter().map(|it| Value::copied(it));
        let pairs = items().step_by(2).zip(items().skip(1).step_by(2));
        let encodings = |value: &Value| {
            let mut all = [Vec::new(), Vec::new(), Vec::new()];
            put_value(&mut all[0], value);
            value.write(crate::resp::Version::Two, &mut all[1]);
            value.write(crate::resp::Version::Three, &mut all[2]);
            all.map(Bytes::from)
        };
        for (shape, ordinary) in [
            (Shape::Array, Value::Array(items().collect())),
            (Shape::Set, Value::Set(items().collect())),
            (Shape::Map, Value::Map(pairs.collect())),
        ] {
            let mut packer = Packer::with_capacity(0);
            strings.iter().for_each(|it| packer.push(it));
            let packed = packer.finish(shape);
            assert_eq!(encodings(&packed), encodings(&ordinary));
            let [bytes, ..] = encodings(&ordinary);
            assert_eq!(Reader(&bytes).packed_value(&bytes), Some(packed));
        }
        let mixed = Value::Array(vec![Value::text("a"), Value::Null]);
        let [bytes, ..] = encodings(&mixed);
        assert_eq!(Reader(&bytes).packed_value(&bytes), Some(mixed));
    }

    #[test]
    fn deep_nesting_is_refused() {
        let nested = |depth| (0..depth).fold(Value::Null, |inner, _| Value::Array(vec![inner]));
        assert!(decoded(&nested(MAX_DEPTH + 1)).is_some());
        assert!(decoded(&nested(MAX_DEPTH + 2)).is_none());
    }
}
