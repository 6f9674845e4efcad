//! An incremental parser for RESP commands. No I/O.
//!
//! A command is an array of bulk strings, `*2\r\n$3\r\nGET\r\n$1\r\nk\r\n`, or an inline line.
//! Array arguments are returned as ranges without copying, and are not parsed again when more bytes
//! arrive. Every length is checked before allocating. Error texts match those of Redis, because
//! clients compare them.

use std::ops::Range;

use crate::resp::number::integer;

/// The maximum argument count. It exceeds every command's own limit, which gives a clearer error.
const MAX_WORDS: i64 = 3 << 20;
/// Byte limit on an inline command or a length header.
const MAX_LINE: usize = 64 << 10;
/// Byte limits on an argument and on a whole command.
pub const MAX_ARGUMENT: usize = 32 << 20;
const MAX_COMMAND: usize = 256 << 20;

/// Malformed input, after which the connection closes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The array length is invalid or too large.
    #[error("invalid multibulk length")]
    Words,
    /// The array header is too long.
    #[error("too big mbulk count string")]
    WordsLine,
    /// An argument does not start with `$`.
    #[error("expected '$', got '{}'", char::from(*.0))]
    NoLength(u8),
    /// A bulk string length is invalid.
    #[error("invalid bulk length")]
    Length,
    /// The command exceeds the size limit.
    #[error(
        "invalid bulk length: a command has at most {MAX_COMMAND} bytes, and an argument \
         {MAX_ARGUMENT}"
    )]
    TooLong,
    /// A bulk string header is too long.
    #[error("too big bulk count string")]
    LengthLine,
    /// An inline command is too long.
    #[error("too big inline request")]
    Line,
    /// An unauthenticated client has exceeded its smaller size limit.
    #[error("unauthenticated bulk length")]
    Stranger,
    /// A quote in an inline command is unclosed, or not followed by a space.
    #[error("unbalanced quotes in request")]
    Quotes,
    /// The input begins with the byte-order mark of UTF-16.
    #[error("the input is in UTF-16: save the file as UTF-8")]
    Utf16,
}

/// A complete command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// Its encoded length in bytes.
    pub len: usize,
    /// Its name and arguments. An empty command gets no reply.
    pub words: Words,
}

/// A command's name and arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Words {
    /// Byte ranges, relative to the start of the command.
    Places(Vec<Range<usize>>),
    /// The unescaped arguments of an inline command.
    Line(Vec<Vec<u8>>),
}

impl Words {
    /// How many there are.
    pub fn len(&self) -> usize {
        match self {
            Self::Places(places) => places.len(),
            Self::Line(words) => words.len(),
        }
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Places(places) => places.is_empty(),
            Self::Line(words) => words.is_empty(),
        }
    }
}

/// Parses a stream of commands.
#[derive(Debug, Default)]
pub struct Parser {
    /// The incomplete array, once its header has arrived.
    array: Option<Array>,
}

#[derive(Debug)]
struct Array {
    /// How many arguments are still expected.
    missing: usize,
    words: Vec<Range<usize>>,
    /// The offset of the next argument's header.
    at: usize,
    /// Where the next argument ends, once its header has arrived.
    next_end: usize,
}

impl Parser {
    /// The length of the incomplete command if its other arguments are like those so far. The guess
    /// is limited, because one long argument may precede many short ones.
    pub fn expected_len(&self) -> usize {
        self.array.as_ref().map_or(0, |array| {
            let seen_words = array.words.len() + 1;
            let all_words = array.words.len() + array.missing;
            (array.next_end / seen_words)
                .saturating_mul(all_words)
                .min(MAX_ARGUMENT.max(array.next_end))
        })
    }

    /// Parses the command at the start of `bytes`. After `None`, call again with the same bytes
    /// plus newly received ones.
    ///
    /// # Errors
    /// [`ProtocolError`] if the input is malformed.
    pub fn next(&mut self, bytes: &[u8]) -> Result<Option<Found>, ProtocolError> {
        if self.array.is_none() {
            match bytes {
                [] => return Ok(None),
                [b'*', ..] => {}
                // `redis-cli --pipe` sends a file as it is.
                [0xef, 0xbb, 0xbf, ..] => {
                    return Ok(Some(Found { len: 3, words: Words::Line(Vec::new()) }));
                }
                [0xff, 0xfe, ..] => return Err(ProtocolError::Utf16),
                _ => return line(bytes),
            }
            let Some((count, at)) = number(bytes, 1).map_err(|error| match error {
                HeaderError::TooLong => ProtocolError::WordsLine,
                HeaderError::Invalid => ProtocolError::Words,
            })?
            else {
                return Ok(None);
            };
            if count > MAX_WORDS {
                return Err(ProtocolError::Words);
            }

            let missing = usize::try_from(count).unwrap_or(0);
            // The count is untrusted, so allocate as arguments arrive.
            let words = Vec::with_capacity(missing.min(16));
            self.array = Some(Array { missing, words, at, next_end: 0 });
        }

        let array = self.array.as_mut().expect("the header was parsed above");
        if !array.advance(bytes)? {
            return Ok(None);
        }
        Ok(self
            .array
            .take()
            .map(|array| Found { len: array.at, words: Words::Places(array.words) }))
    }
}

impl Array {
    /// Consumes complete arguments. Returns whether the array is complete.
    fn advance(&mut self, bytes: &[u8]) -> Result<bool, ProtocolError> {
        while self.missing > 0 {
            match bytes.get(self.at) {
                None => return Ok(false),
                Some(b'$') => {}
                Some(other) => return Err(ProtocolError::NoLength(*other)),
            }
            let length = number(bytes, self.at + 1).map_err(|error| match error {
                HeaderError::TooLong => ProtocolError::LengthLine,
                HeaderError::Invalid => ProtocolError::Length,
            })?;
            let Some((length, start)) = length else {
                return Ok(false);
            };

            let length = usize::try_from(length).map_err(|_| ProtocolError::Length)?;
            if length > MAX_ARGUMENT.min(MAX_COMMAND.saturating_sub(start)) {
                return Err(ProtocolError::TooLong);
            }

            let end = start + length;
            self.next_end = end;
            if bytes.len() < end + 2 {
                return Ok(false);
            }
            self.words.push(start..end);
            self.at = end + 2;
            self.missing -= 1;
        }
        Ok(true)
    }
}

enum HeaderError {
    /// The line is longer than any line with a number.
    TooLong,
    Invalid,
}

/// The number in the line that begins at `start`, and where the next line begins. `None` if the
/// line has not ended yet. As in Redis, one byte follows the carriage return, whichever it is.
fn number(bytes: &[u8], start: usize) -> Result<Option<(i64, usize)>, HeaderError> {
    let line = &bytes[start..];
    let within = &line[..line.len().min(MAX_LINE)];
    let Some(end) = within.iter().position(|byte| *byte == b'\r') else {
        return if line.len() > MAX_LINE { Err(HeaderError::TooLong) } else { Ok(None) };
    };
    if line.len() < end + 2 {
        return Ok(None);
    }
    let number = integer(&line[..end]).ok_or(HeaderError::Invalid)?;
    Ok(Some((number, start + end + 2)))
}

/// Parses an inline command.
fn line(bytes: &[u8]) -> Result<Option<Found>, ProtocolError> {
    let within = &bytes[..bytes.len().min(MAX_LINE)];
    let Some(end) = within.iter().position(|byte| *byte == b'\n') else {
        return if bytes.len() > MAX_LINE { Err(ProtocolError::Line) } else { Ok(None) };
    };
    let text = &bytes[..end];
    let text = text.strip_suffix(b"\r").unwrap_or(text);
    Ok(Some(Found { len: end + 1, words: Words::Line(split(text).ok_or(ProtocolError::Quotes)?) }))
}

/// Splits a line like a shell. `None` if quotes are unbalanced.
fn split(mut rest: &[u8]) -> Option<Vec<Vec<u8>>> {
    let is_space = |byte: &u8| byte.is_ascii_whitespace() || *byte == 0x0b;
    let mut words = Vec::new();
    loop {
        let start = rest.iter().position(|byte| !is_space(byte));
        let Some(start) = start else {
            return Some(words);
        };
        rest = &rest[start..];

        let mut word = Vec::new();
        while let Some((&first, after)) = rest.split_first() {
            if is_space(&first) {
                break;
            }
            rest = match first {
                b'"' | b'\'' => quotation(after, first, &mut word)?,
                byte => {
                    word.push(byte);
                    after
                }
            };
            if matches!(first, b'"' | b'\'') && rest.first().is_some_and(|next| !is_space(next)) {
                return None;
            }
        }
        words.push(word);
    }
}

/// Reads a quoted string and returns the rest. Double quotes allow escapes (`\n`, `\x00`).
fn quotation<'a>(mut rest: &'a [u8], quote: u8, word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (&first, after) = rest.split_first()?;
        rest = after;
        if first == quote {
            return Some(rest);
        }
        if first != b'\\' {
            word.push(first);
            continue;
        }

        if quote == b'\'' {
            match rest.strip_prefix(b"'") {
                Some(after) => {
                    word.push(b'\'');
                    rest = after;
                }
                None => word.push(b'\\'),
            }
            continue;
        }

        let hex = |at: usize| rest.get(at).and_then(|byte| char::from(*byte).to_digit(16));
        if rest.first() == Some(&b'x')
            && let (Some(high), Some(low)) = (hex(1), hex(2))
        {
            word.push((16 * high + low) as u8);
            rest = &rest[3..];
            continue;
        }

        let (&escaped, after) = rest.split_first()?;
        word.push(match escaped {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'b' => 8,
            b'a' => 7,
            other => other,
        });
        rest = after;
    }
}

#[cfg(test)]
mod tests;
