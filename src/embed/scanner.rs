//! Finds the named values in a stream of MessagePack, without knowing its types.

use std::io::{self, Write};

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Longer strings are data, so the scanner does not buffer them.
const MAX_NAME: usize = 255;

/// A map's entry with a string key. MessagePack does not tell a struct from a map.
pub struct Field<'a> {
    pub name: &'a [u8],
    /// A hash of the names that lead to this field, and of the tags of the enums among them.
    pub path: u64,
    /// The same hash for the map that has this field.
    pub parent: u64,
    pub is_nil: bool,
    /// Whether the value is nil, `false`, zero, or has no bytes or elements.
    pub is_empty: bool,
    pub map: MapHeader,
}

/// The offsets `start..end` of the header of a map with `len` entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MapHeader {
    pub start: u64,
    pub end: u64,
    pub len: u64,
}

/// Calls `visit` for each field in the bytes that are written to it.
pub struct Scanner<F> {
    visit: F,
    offset: u64,
    /// The start of a value, until it is a whole [`Token`].
    pending: Vec<u8>,
    /// The bytes left of a long string or of binary data.
    to_skip: u64,
    open: Vec<Container>,
}

struct Container {
    /// `None` for an array.
    map: Option<MapHeader>,
    /// The elements, or the keys and values, that have not begun yet.
    left: u64,
    path: u64,
    /// The last key, if it is a string.
    name: Option<Vec<u8>>,
}

enum Token<'a> {
    Nil,
    Number { is_zero: bool },
    Text(&'a [u8]),
    Opaque { len: u64 },
    Array { len: u64 },
    Map { len: u64 },
}

impl<'a> Token<'a> {
    /// `None` if more bytes are needed.
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (&marker, rest) = bytes.split_first()?;
        let integer = |width: usize| {
            let digits = rest.get(..width)?.iter();
            Some(digits.fold(0, |number, digit| number << 8 | u64::from(*digit)))
        };
        let number = |width| Some(Self::Number { is_zero: integer(width)? == 0 });
        let text = |width: usize, len: u64| match usize::try_from(len) {
            Ok(len @ ..=MAX_NAME) => rest.get(width..width + len).map(Self::Text),
            _ => Some(Self::Opaque { len }),
        };
        // Consecutive markers double the width.
        let width = |first: u8| 1_usize << (marker - first);

        match marker {
            0xc0 => Some(Self::Nil),
            0x00 | 0xc2 => Some(Self::Number { is_zero: true }),
            0x01..=0x7f | 0xc1 | 0xc3 | 0xe0..=0xff => Some(Self::Number { is_zero: false }),
            0x80..=0x8f => Some(Self::Map { len: (marker & 0x0f).into() }),
            0x90..=0x9f => Some(Self::Array { len: (marker & 0x0f).into() }),
            0xa0..=0xbf => text(0, (marker & 0x1f).into()),
            0xc4..=0xc6 => Some(Self::Opaque { len: integer(width(0xc4))? }),
            0xc7..=0xc9 => Some(Self::Opaque { len: 1 + integer(width(0xc7))? }),
            0xca..=0xcb => number(4 * width(0xca)),
            0xcc..=0xcf => number(width(0xcc)),
            0xd0..=0xd3 => number(width(0xd0)),
            0xd4..=0xd8 => Some(Self::Opaque { len: 1 + width(0xd4) as u64 }),
            0xd9..=0xdb => text(width(0xd9), integer(width(0xd9))?),
            0xdc..=0xdd => Some(Self::Array { len: integer(2 * width(0xdc))? }),
            0xde..=0xdf => Some(Self::Map { len: integer(2 * width(0xde))? }),
        }
    }

    fn text(&self) -> Option<&'a [u8]> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    fn is_empty(&self) -> bool {
        match *self {
            Self::Nil => true,
            Self::Number { is_zero } => is_zero,
            Self::Text(text) => text.is_empty(),
            Self::Opaque { len } | Self::Array { len } | Self::Map { len } => len == 0,
        }
    }
}

impl<F: FnMut(Field<'_>)> Scanner<F> {
    pub fn new(visit: F) -> Self {
        Self { visit, offset: 0, pending: Vec::new(), to_skip: 0, open: Vec::new() }
    }

    /// The number of bytes so far.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    fn push(&mut self, byte: u8) {
        self.pending.push(byte);
        self.offset += 1;
        let Some(token) = Token::parse(&self.pending) else {
            return;
        };

        let parent = self.open.last_mut();
        let path = parent.map_or(0, |parent| parent.add(&token, &mut self.visit));
        match token {
            Token::Opaque { len } => self.to_skip = len,
            Token::Array { len } => {
                self.open.push(Container { map: None, left: len, path, name: None });
            }
            Token::Map { len } => {
                let start = self.offset - self.pending.len() as u64;
                let map = Some(MapHeader { start, end: self.offset, len });
                self.open.push(Container { map, left: 2 * len, path, name: None });
            }
            Token::Nil | Token::Number { .. } | Token::Text(_) => {}
        }

        self.pending.clear();
        while self.open.pop_if(|container| container.left == 0).is_some() {}
    }
}

impl Container {
    /// Adds the next key or value, and returns its path.
    fn add(&mut self, token: &Token<'_>, visit: &mut impl FnMut(Field<'_>)) -> u64 {
        self.left -= 1;
        let Some(map) = self.map else {
            return self.path;
        };
        let is_key = self.left % 2 == 1;
        if is_key {
            self.name = token.text().map(Vec::from);
            return self.path;
        }
        let Some(name) = &self.name else {
            return self.path;
        };

        let path = xxh3_64_with_seed(name, self.path);
        let is_nil = matches!(token, Token::Nil);
        visit(Field { name, path, parent: self.path, is_nil, is_empty: token.is_empty(), map });

        // serde writes the tag of an enum as its first field.
        let is_first = self.left == 2 * (map.len - 1);
        if is_first && let Some(tag) = token.text() {
            self.path = xxh3_64_with_seed(tag, self.path);
        }
        path
    }
}

impl<F: FnMut(Field<'_>)> Write for Scanner<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut rest = bytes;
        while let Some((&byte, after)) = rest.split_first() {
            if self.to_skip == 0 {
                self.push(byte);
                rest = after;
            } else {
                let skipped = self.to_skip.min(rest.len() as u64);
                self.to_skip -= skipped;
                self.offset += skipped;
                rest = &rest[skipped as usize..];
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
