//! Reply values and their RESP2 and RESP3 encodings.

use std::borrow::Cow;
use std::io::Write;

use bytes::Bytes;

use super::binary::Reader;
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
    /// An array, a set or a map of bulk strings, in the [binary](super::binary) encoding. It passes
    /// from the store to a client without an allocation for each string.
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

    /// The approximate memory that the value takes, in bytes.
    pub fn weight(&self) -> usize {
        self.size_with(64)
    }

    /// An upper bound on the size of the value's [binary](super::binary) encoding.
    pub fn size(&self) -> usize {
        self.size_with(5)
    }

    fn size_with(&self, overhead: usize) -> usize {
        let size = |value: &Self| value.size_with(overhead);
        let content = match self {
            Self::Simple(text) | Self::Error(text) | Self::Failed(_, text) => text.len(),
            Self::Bulk(bytes) | Self::Encoded(bytes) | Self::Packed(bytes) => bytes.len(),
            Self::Text(text) | Self::BigNumber(text) => text.len(),
            Self::Int(_) | Self::Double(_) => 6,
            Self::Bool(_) | Self::Null | Self::NullArray => 0,
            Self::Array(items) | Self::Set(items) | Self::Push(items) => {
                items.iter().map(size).sum()
            }
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Groups(pairs) => {
                pairs.iter().map(|(first, second)| size(first) + size(second)).sum()
            }
        };
        overhead + content
    }

    /// Appends the value to `out`.
    pub fn write(&self, version: Version, out: &mut Vec<u8>) {
        let is_resp3 = version == Version::Three;
        match self {
            Self::Simple(text) => line(out, b'+', text),
            Self::Error(text) | Self::Failed(_, text) => line(out, b'-', text),
            Self::Int(number) => head(out, b':', *number),
            Self::Double(number) if is_resp3 => line(out, b',', &format_shortest(*number)),
            Self::Double(number) => bulk(out, format_shortest(*number).as_bytes()),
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
            Self::Array(items) => list(out, b'*', items, version),
            Self::Encoded(bytes) => out.extend_from_slice(bytes),
            Self::Packed(bytes) => unpack(out, bytes, is_resp3).expect("a packed value is valid"),
            Self::Push(items) => list(out, if is_resp3 { b'>' } else { b'*' }, items, version),
            Self::Set(items) => list(out, if is_resp3 { b'~' } else { b'*' }, items, version),
            Self::Map(all) | Self::Groups(all) if is_resp3 => {
                pairs(out, b'%', 1, all, version, b"")
            }
            Self::Pairs(all) if is_resp3 => pairs(out, b'*', 1, all, version, b"*2\r\n"),
            Self::Groups(all) => pairs(out, b'*', 1, all, version, b"*2\r\n"),
            Self::Map(all) | Self::Pairs(all) => pairs(out, b'*', 2, all, version, b""),
        }
    }
}

fn unpack(out: &mut Vec<u8>, bytes: &[u8], is_resp3: bool) -> Option<()> {
    let mut input = Reader(bytes);
    let (tag, len, strings) = input.packed_head()?;
    out.reserve(bytes.len() + 6 * strings);
    if is_resp3 {
        head(out, tag, len as i64);
    } else {
        head(out, b'*', strings as i64);
    }
    (0..strings).try_for_each(|_| input.bulk().map(|string| bulk(out, string)))
}

/// Each pair counts as `each` items, and follows `prefix`.
fn pairs(
    out: &mut Vec<u8>,
    kind: u8,
    each: i64,
    pairs: &[(Value, Value)],
    version: Version,
    prefix: &[u8],
) {
    head(out, kind, each * pairs.len() as i64);
    for (first, second) in pairs {
        out.extend_from_slice(prefix);
        first.write(version, out);
        second.write(version, out);
    }
}

fn list(out: &mut Vec<u8>, kind: u8, items: &[Value], version: Version) {
    head(out, kind, items.len() as i64);
    items.iter().for_each(|item| item.write(version, out));
}

#[inline]
fn head(out: &mut Vec<u8>, kind: u8, number: i64) {
    // Most numbers are short lengths, for which a copy of fixed size is far faster.
    let digit = |unit: i64| b'0' + (number / unit % 10) as u8;
    match number {
        0..10 => out.extend_from_slice(&[kind, digit(1), b'\r', b'\n']),
        10..100 => out.extend_from_slice(&[kind, digit(10), digit(1), b'\r', b'\n']),
        100..1000 => out.extend_from_slice(&[kind, digit(100), digit(10), digit(1), b'\r', b'\n']),
        // Writing into memory does not fail.
        _ => drop(write!(out, "{}{number}\r\n", char::from(kind))),
    }
}

/// Line breaks would end the reply early, so they become spaces.
fn line(out: &mut Vec<u8>, kind: u8, text: &str) {
    out.push(kind);
    let bytes = text.bytes();
    out.extend(bytes.map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.extend_from_slice(b"\r\n");
}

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
}
