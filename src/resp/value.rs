//! Reply values and their RESP2 and RESP3 encodings.

use std::borrow::Cow;

use bytes::Bytes;

use super::binary::{Reader, Shape, Size};
use super::number::format_shortest;

/// A version of the protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Version {
    /// RESP2, with which every connection begins.
    #[default]
    Two,
    /// RESP3, which a client chooses with `HELLO 3`.
    Three,
}

/// Why a request got no result from the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Not executed: no leader answered.
    NoLeader,
    /// Not executed: the leader cannot take the request now.
    Refused,
    /// Not executed, and not to be repeated: the request may have killed a leader.
    Withdrawn,
    /// The request may have been executed.
    Unknown,
}

pub(super) const VALID: &str = "the encoding has been checked";

/// A RESP value.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A simple string, such as `OK`.
    Simple(Cow<'static, str>),
    /// The first word is the error code.
    Error(Cow<'static, str>),
    /// An error of a front end whose request got no result. A script cannot produce one.
    Failed(Failure, Cow<'static, str>),
    Int(i64),
    /// A bulk string in RESP2.
    Double(f64),
    /// An integer in RESP2.
    Bool(bool),
    /// A bulk string in RESP2.
    BigNumber(String),
    Bulk(Bytes),
    /// A verbatim string in RESP3, a bulk string in RESP2.
    Text(String),
    Null,
    NullArray,
    Array(Vec<Value>),
    /// A reply that is already in RESP, and alike in both versions.
    Encoded(Bytes),
    /// Another value in the [binary](super::binary) encoding. A command builds a collection
    /// in this form, without an allocation for each element.
    Packed(Bytes),
    Set(Vec<Value>),
    Map(Vec<(Value, Value)>),
    /// An array of two-element arrays in RESP3, a flat array in RESP2.
    Pairs(Vec<(Value, Value)>),
    /// A map in RESP3, an array of two-element arrays in RESP2.
    Groups(Vec<(Value, Value)>),
    /// An out-of-band message.
    Push(Vec<Value>),
}

impl Value {
    pub const OK: Self = Self::Simple(Cow::Borrowed("OK"));

    /// A bulk string.
    pub fn text(text: impl Into<String>) -> Self {
        Self::Bulk(Bytes::from(text.into()))
    }

    /// A bulk string with a copy of these bytes.
    pub fn copied(bytes: &[u8]) -> Self {
        Self::Bulk(Bytes::copy_from_slice(bytes))
    }

    /// A length or a number of things.
    pub fn count(count: usize) -> Self {
        Self::Int(count as i64)
    }

    /// `text` starts with the error code.
    pub fn error(text: impl Into<Cow<'static, str>>) -> Self {
        Self::Error(text.into())
    }

    /// The text of an error of either kind.
    pub fn error_text(&self) -> Option<&str> {
        match self {
            Self::Error(text) | Self::Failed(_, text) => Some(text),
            _ => None,
        }
    }

    pub fn failure(&self) -> Option<Failure> {
        match self {
            Self::Failed(failure, _) => Some(*failure),
            _ => None,
        }
    }

    /// 1 for true, 0 for false.
    pub fn flag(flag: bool) -> Self {
        Self::Int(flag.into())
    }

    /// A map with names as keys.
    pub fn map<'a>(pairs: impl IntoIterator<Item = (&'a str, Value)>) -> Self {
        let pairs = pairs.into_iter();
        Self::Map(pairs.map(|(name, value)| (Self::text(name), value)).collect())
    }

    /// A collection without items.
    pub fn empty(shape: Shape) -> Self {
        match shape {
            Shape::Array => Self::Array(Vec::new()),
            Shape::Set => Self::Set(Vec::new()),
            Shape::Push => Self::Push(Vec::new()),
            Shape::Map => Self::Map(Vec::new()),
            Shape::Pairs => Self::Pairs(Vec::new()),
            Shape::Groups => Self::Groups(Vec::new()),
        }
    }

    /// The shape and the number of items of a collection.
    pub fn head(&self) -> Option<(Shape, usize)> {
        Some(match self {
            Self::Array(items) => (Shape::Array, items.len()),
            Self::Set(items) => (Shape::Set, items.len()),
            Self::Push(items) => (Shape::Push, items.len()),
            Self::Map(pairs) => (Shape::Map, pairs.len()),
            Self::Pairs(pairs) => (Shape::Pairs, pairs.len()),
            Self::Groups(pairs) => (Shape::Groups, pairs.len()),
            Self::Packed(bytes) => Reader(bytes).head()?,
            _ => return None,
        })
    }

    /// Decodes a [packed](Self::Packed) value.
    pub fn unpacked(self) -> Self {
        match self {
            Self::Packed(bytes) => Reader(&bytes).value(&bytes).expect(VALID),
            other => other,
        }
    }

    /// See [`Size::weight`].
    pub fn weight(&self) -> usize {
        self.measure().weight()
    }

    /// See [`Size::encoded`].
    pub fn size(&self) -> usize {
        self.measure().encoded()
    }

    /// Packing does not change the result, on which the charges of logged commands depend.
    pub fn measure(&self) -> Size {
        let leaf = Size::of_one;
        let add = |sum: Size, value: &Self| sum + value.measure();
        match self {
            Self::Simple(text) | Self::Error(text) | Self::Failed(_, text) => leaf(text.len()),
            Self::Bulk(bytes) | Self::Encoded(bytes) => leaf(bytes.len()),
            Self::Text(text) | Self::BigNumber(text) => leaf(text.len()),
            Self::Int(_) | Self::Double(_) => leaf(Size::NUMBER),
            Self::Bool(_) | Self::Null | Self::NullArray => leaf(0),
            Self::Packed(bytes) => Reader(bytes).size().expect(VALID),
            Self::Array(items) | Self::Set(items) | Self::Push(items) => {
                items.iter().fold(leaf(0), add)
            }
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Groups(pairs) => {
                pairs.iter().fold(leaf(0), |sum, (first, second)| add(add(sum, first), second))
            }
        }
    }

    /// Appends the value to `out`.
    pub fn write(&self, version: Version, out: &mut Vec<u8>) {
        let is_resp3 = version == Version::Three;
        match self {
            Self::Simple(text) => line(out, b'+', text.as_bytes()),
            Self::Error(text) | Self::Failed(_, text) => line(out, b'-', text.as_bytes()),
            Self::Int(number) => head(out, b':', *number),
            Self::Double(number) if is_resp3 => line(out, b',', format_shortest(*number)),
            Self::Double(number) => bulk(out, format_shortest(*number).as_ref()),
            Self::Bool(flag) if is_resp3 => line(out, b'#', if *flag { "t" } else { "f" }),
            Self::Bool(flag) => head(out, b':', i64::from(*flag)),
            Self::BigNumber(digits) if is_resp3 => line(out, b'(', digits),
            Self::Bulk(bytes) => bulk(out, bytes),
            Self::Text(text) if is_resp3 => {
                head(out, b'=', text.len() as i64 + 4);
                out.extend_from_slice(b"txt:");
                out.extend_from_slice(text.as_bytes());
                out.extend_from_slice(b"\r\n");
            }
            Self::Text(text) | Self::BigNumber(text) => bulk(out, text.as_bytes()),
            Self::Null | Self::NullArray if is_resp3 => out.extend_from_slice(b"_\r\n"),
            Self::Null => out.extend_from_slice(b"$-1\r\n"),
            Self::NullArray => out.extend_from_slice(b"*-1\r\n"),
            Self::Encoded(bytes) => out.extend_from_slice(bytes),
            Self::Packed(bytes) => {
                out.reserve(bytes.len() + bytes.len() / 2);
                Reader(bytes).translate(version, out);
            }
            Self::Array(items) | Self::Set(items) | Self::Push(items) => {
                self.head().inspect(|head| _ = begin(out, *head, version));
                items.iter().for_each(|item| item.write(version, out));
            }
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Groups(pairs) => {
                let nests = self.head().is_some_and(|head| begin(out, head, version));
                for (first, second) in pairs {
                    if nests {
                        out.extend_from_slice(PAIR);
                    }
                    first.write(version, out);
                    second.write(version, out);
                }
            }
        }
    }
}

/// Begins an array of two values.
const PAIR: &[u8] = b"*2\r\n";

/// Writes the head of a collection. Returns whether each of its items needs a [`PAIR`].
#[inline]
fn begin(out: &mut Vec<u8>, (shape, len): (Shape, usize), version: Version) -> bool {
    let (kind, count, nests) = match (shape, version) {
        (Shape::Set, Version::Three) => (b'~', len, false),
        (Shape::Push, Version::Three) => (b'>', len, false),
        (Shape::Map | Shape::Groups, Version::Three) => (b'%', len, false),
        (Shape::Pairs, Version::Three) | (Shape::Groups, Version::Two) => (b'*', len, true),
        _ => (b'*', len * shape.width(), false),
    };
    head(out, kind, count as i64);
    nests
}

impl Reader<'_> {
    /// Appends the next value to `out`, in RESP. It must be well-formed.
    #[inline(always)]
    pub fn translate(&mut self, version: Version, out: &mut Vec<u8>) {
        match self.bulk() {
            Some(string) => bulk(out, string),
            None => *self = translate_other(*self, version, out).expect(VALID),
        }
    }
}

/// Returns the rest of the input.
fn translate_other<'a>(
    mut input: Reader<'a>,
    version: Version,
    out: &mut Vec<u8>,
) -> Option<Reader<'a>> {
    if let Some((shape, len)) = input.head() {
        let nests = begin(out, (shape, len), version);
        for place in 0..len * shape.width() {
            if nests && place % 2 == 0 {
                out.extend_from_slice(PAIR);
            }
            input.translate(version, out);
        }
    } else if let [b'r', rest @ ..] = input.0 {
        input.0 = rest;
        out.extend_from_slice(input.string()?);
    } else {
        input.scalar()?.write(version, out);
    }
    Some(input)
}

#[inline(always)]
fn head(out: &mut Vec<u8>, kind: u8, number: i64) {
    // Most numbers are short lengths, for which a copy of fixed size is far faster.
    let digit = |unit: i64| b'0' + (number / unit % 10) as u8;
    match number {
        0..10 => out.extend_from_slice(&[kind, digit(1), b'\r', b'\n']),
        10..100 => out.extend_from_slice(&[kind, digit(10), digit(1), b'\r', b'\n']),
        100..1000 => out.extend_from_slice(&[kind, digit(100), digit(10), digit(1), b'\r', b'\n']),
        _ => {
            out.push(kind);
            out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
            out.extend_from_slice(b"\r\n");
        }
    }
}

/// Line breaks would end the reply early, so they become spaces.
fn line(out: &mut Vec<u8>, kind: u8, text: impl AsRef<[u8]>) {
    out.push(kind);
    let bytes = text.as_ref().iter().copied();
    out.extend(bytes.map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.extend_from_slice(b"\r\n");
}

#[inline]
fn bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    head(out, b'$', bytes.len() as i64);
    out.reserve(bytes.len() + 2);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(value: &Value, version: Version) -> String {
        let mut out = Vec::new();
        value.write(version, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn resp2_and_resp3_have_their_own_encodings() {
        let pair = Value::map([("n", Value::Int(-1))]);
        for (value, two, three) in [
            (Value::OK, "+OK\r\n", "+OK\r\n"),
            (Value::Null, "$-1\r\n", "_\r\n"),
            (Value::NullArray, "*-1\r\n", "_\r\n"),
            (Value::text("ab"), "$2\r\nab\r\n", "$2\r\nab\r\n"),
            (Value::Text("ab".into()), "$2\r\nab\r\n", "=6\r\ntxt:ab\r\n"),
            (pair, "*2\r\n$1\r\nn\r\n:-1\r\n", "%1\r\n$1\r\nn\r\n:-1\r\n"),
            (Value::Set(vec![Value::OK]), "*1\r\n+OK\r\n", "~1\r\n+OK\r\n"),
        ] {
            assert_eq!(written(&value, Version::Two), two);
            assert_eq!(written(&value, Version::Three), three);
        }
    }

    #[test]
    fn an_error_reply_is_one_line_regardless_of_client_input() {
        let error = Value::error("ERR unknown command 'a\r\n+OK'");
        assert_eq!(written(&error, Version::Two), "-ERR unknown command 'a  +OK'\r\n");
    }

    #[test]
    fn an_integer_is_written_whole_on_both_sides_of_each_further_digit() {
        for number in [i64::MIN, -1, 0, 9, 10, 99, 100, 999, 1000, i64::MAX] {
            assert_eq!(written(&Value::Int(number), Version::Two), format!(":{number}\r\n"));
        }
    }

    #[test]
    fn each_shape_has_its_own_head_and_nesting_whether_or_not_it_is_packed() {
        let items = || vec![Value::Int(1), Value::Int(2)];
        let pairs = || vec![(Value::Int(1), Value::Int(2)), (Value::Int(3), Value::Int(4))];
        let (flat, nested, map) = ("*4 :1 :2 :3 :4 ", "*2 *2 :1 :2 *2 :3 :4 ", "%2 :1 :2 :3 :4 ");
        for (value, two, three) in [
            (Value::Array(items()), "*2 :1 :2 ", "*2 :1 :2 "),
            (Value::Set(items()), "*2 :1 :2 ", "~2 :1 :2 "),
            (Value::Push(items()), "*2 :1 :2 ", ">2 :1 :2 "),
            (Value::Map(pairs()), flat, map),
            (Value::Pairs(pairs()), flat, nested),
            (Value::Groups(pairs()), nested, map),
        ] {
            let mut packed = Vec::new();
            crate::resp::binary::put_value(&mut packed, &value);
            for form in [&value, &Value::Packed(packed.into())] {
                let found = [Version::Two, Version::Three].map(|version| written(form, version));
                assert_eq!(found.map(|text| text.replace("\r\n", " ")), [two, three], "{form:?}");
            }

            let (shape, _) = value.head().unwrap();
            assert_eq!(Value::empty(shape).head(), Some((shape, 0)));
        }
    }
}
