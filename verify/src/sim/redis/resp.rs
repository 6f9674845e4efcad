//! A minimal RESP2 codec for clients. It shares no code with the server's.

use std::io::{self, BufRead};

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resp {
    /// A simple or a bulk string.
    Text(String),
    Error(String),
    Int(i64),
    Null,
    Array(Vec<Resp>),
}

impl Resp {
    /// Encodes a command.
    pub fn command(words: &[impl AsRef<str>]) -> String {
        let bulk = |word: &str| format!("${}\r\n{word}\r\n", word.len());
        let body: String = words.iter().map(|word| bulk(word.as_ref())).collect();
        format!("*{}\r\n{body}", words.len())
    }

    /// Reads one reply, whose strings have no line breaks. A malformed one is
    /// [`InvalidData`](io::ErrorKind::InvalidData).
    pub fn read(input: &mut impl BufRead) -> io::Result<Self> {
        let head = line(input)?;
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, format!("not RESP2: {head}"));
        let (kind, rest) = head.split_at_checked(1).ok_or_else(invalid)?;
        Ok(match (kind, rest.parse::<i64>()) {
            ("+", _) => Self::Text(rest.into()),
            ("-", _) => Self::Error(rest.into()),
            (":", Ok(number)) => Self::Int(number),
            ("$" | "*", Ok(-1)) => Self::Null,
            ("$", Ok(length)) => match line(input)? {
                text if text.len() as i64 == length => Self::Text(text),
                _ => return Err(invalid()),
            },
            ("*", Ok(count @ 0..)) => {
                let items = (0..count).map(|_| Self::read(input));
                Self::Array(items.collect::<Result<_, _>>()?)
            }
            _ => return Err(invalid()),
        })
    }

    pub fn text(&self) -> Option<String> {
        match self {
            Self::Text(text) => Some(text.clone()),
            _ => None,
        }
    }
}

fn line(input: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    input.read_line(&mut line)?;
    let whole = line.strip_suffix("\r\n").map(String::from);
    whole.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}
