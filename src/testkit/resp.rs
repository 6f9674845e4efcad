//! A strict RESP codec for test clients. It shares no code with the server's.

use std::io::{self, BufRead, ErrorKind, Read};

/// The protocol version that a reply must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// RESP2.
    Two,
    /// RESP3.
    Three,
    /// Either.
    Any,
}

/// Encodes a command.
pub fn encoded(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words.iter().map(AsRef::as_ref) {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// Reads one reply, and returns its bytes. Fails as [`Element::read`] does.
pub fn read_reply(input: &mut impl BufRead, version: Version) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut missing = 1;
    while missing > 0 {
        let element = Element::read(input, version)?;
        missing = missing - 1 + element.children.unwrap_or(0);
        bytes.extend_from_slice(element.line.as_bytes());
        bytes.extend_from_slice(b"\r\n");
        if let Some(string) = &element.string {
            bytes.extend_from_slice(string);
            bytes.extend_from_slice(b"\r\n");
        }
    }
    Ok(bytes)
}

/// A scalar, or the header of an aggregate.
#[derive(Debug)]
pub struct Element {
    /// The first line, with its type byte and without its end.
    pub line: String,
    /// The content of a bulk or verbatim string.
    pub string: Option<Vec<u8>>,
    /// How many values follow, if this is an aggregate.
    pub children: Option<u64>,
}

impl Element {
    /// Reads one element. A malformed one is [`ErrorKind::InvalidData`], and an incomplete one
    /// [`ErrorKind::UnexpectedEof`].
    pub fn read(input: &mut impl BufRead, version: Version) -> io::Result<Self> {
        let mut line = String::new();
        input.read_line(&mut line)?;
        if line.pop() != Some('\n') {
            return Err(ErrorKind::UnexpectedEof.into());
        }

        let is_one_line = line.pop() == Some('\r') && !line.contains('\r');
        let invalid = || {
            let why = format!("not RESP (version {version:?}): {line:?}");
            io::Error::new(ErrorKind::InvalidData, why)
        };
        let parts = line.split_at_checked(1).filter(|_| is_one_line);
        let (kind, text) = parts.ok_or_else(invalid)?;
        let count = || text.parse::<u32>().map(u64::from).map_err(|_| invalid());

        let mut string = None;
        let mut children = None;
        match kind {
            "+" | "-" => {}
            ":" if text.parse::<i64>().is_ok() => {}
            "$" | "*" if text == "-1" && version != Version::Three => {}
            "$" => string = Some(read_string(input, count()?)?.ok_or_else(invalid)?),
            "*" => children = Some(count()?),
            _ if version == Version::Two => return Err(invalid()),
            "_" if text.is_empty() => {}
            "#" if text == "t" || text == "f" => {}
            "," | "(" if text.parse::<f64>().is_ok() => {}
            "=" => {
                let verbatim =
                    read_string(input, count()?)?.filter(|bytes| bytes.get(3) == Some(&b':'));
                string = Some(verbatim.ok_or_else(invalid)?);
            }
            "~" | ">" => children = Some(count()?),
            "%" => children = Some(2 * count()?),
            _ => return Err(invalid()),
        }

        Ok(Self { line, string, children })
    }

    /// The content of a string, or else the line without its type byte.
    pub fn content(&self) -> &[u8] {
        self.string.as_deref().unwrap_or(&self.line.as_bytes()[1..])
    }

    /// The [content](Self::content) as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(self.content()).into_owned()
    }

    /// Whether this is one of RESP2's two nulls.
    pub fn is_null(&self) -> bool {
        self.line == "$-1" || self.line == "*-1"
    }
}

/// Reads a string of `len` bytes and its line end; `None` if no line end follows the string.
fn read_string(input: &mut impl BufRead, len: u64) -> io::Result<Option<Vec<u8>>> {
    let mut string = Vec::new();
    input.take(len).read_to_end(&mut string)?;
    let mut line_end = [0; 2];
    input.read_exact(&mut line_end)?;
    Ok((&line_end == b"\r\n").then_some(string))
}

/// A RESP2 reply whose strings are text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resp {
    /// A simple or a bulk string.
    Text(String),
    /// An error, without its type byte.
    Error(String),
    /// An integer.
    Int(i64),
    /// A null string or array.
    Null,
    /// An array.
    Array(Vec<Resp>),
}

impl Resp {
    /// Reads one reply. Fails as [`Element::read`] does.
    pub fn read(input: &mut impl BufRead) -> io::Result<Self> {
        let element = Element::read(input, Version::Two)?;
        if let Some(count) = element.children {
            let items = (0..count).map(|_| Self::read(input));
            return items.collect::<Result<_, _>>().map(Self::Array);
        }

        let text = io::read_to_string(element.content())?;
        Ok(match (&element.line[..1], text.parse()) {
            _ if element.is_null() => Self::Null,
            (":", Ok(number)) => Self::Int(number),
            ("-", _) => Self::Error(text),
            _ => Self::Text(text),
        })
    }

    /// The string, if this is one.
    pub fn text(&self) -> Option<String> {
        match self {
            Self::Text(text) => Some(text.clone()),
            _ => None,
        }
    }
}
