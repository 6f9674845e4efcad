//! An incremental parser for RESP commands. No I/O.
//!
//! A command is an array of bulk strings, `*2\r\n$3\r\nGET\r\n$1\r\nk\r\n`, or an inline line.
//! Array arguments are borrowed from the input, and are not parsed again when more bytes
//! arrive. Every length is checked before allocating. Error texts match those of Redis, because
//! clients compare them.

use std::ops::Range;

use crate::resp::binary::write_number;
use crate::resp::number::integer;

/// The maximum argument count. It exceeds every command's own limit, which gives a clearer error.
const MAX_WORDS: i64 = 3 << 20;
/// Byte limit on an inline command or a length header.
pub const MAX_LINE: usize = 64 << 10;
/// Byte limits on an argument and on a whole command.
pub const MAX_ARGUMENT: usize = 32 << 20;
const MAX_COMMAND: usize = 256 << 20;

/// The parser keeps room for this many words between commands.
const IDLE_WORDS: usize = 32;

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
    UnauthenticatedLength,
    /// A quote in an inline command is unclosed, or not followed by a space.
    #[error("unbalanced quotes in request")]
    Quotes,
    /// The input begins with the byte-order mark of UTF-16.
    #[error("the input is in UTF-16: save the file as UTF-8")]
    Utf16,
}

/// A complete command.
#[derive(Clone, Copy, Debug)]
pub struct Found<'a> {
    /// Its length in the input, in bytes.
    pub len: usize,
    text: &'a [u8],
    places: &'a [Range<usize>],
}

impl<'a> Found<'a> {
    /// Its name and arguments. An empty command gets no reply.
    pub fn words(self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        self.places.iter().map(|place| &self.text[place.clone()])
    }
}

/// Parses a stream of commands.
#[derive(Debug, Default)]
pub struct Parser {
    /// The incomplete array, once its header has arrived.
    array: Option<Array>,
    /// Where the words so far are: in the input, or for an inline command in `unescaped`.
    places: Vec<Range<usize>>,
    unescaped: Vec<u8>,
}

#[derive(Debug)]
struct Array {
    /// How many arguments are still expected.
    missing: usize,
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
            let seen_words = self.places.len() + 1;
            let all_words = self.places.len() + array.missing;
            (array.next_end / seen_words)
                .saturating_mul(all_words)
                .min(MAX_ARGUMENT.max(array.next_end))
        })
    }

    /// Frees the memory that earlier commands have needed.
    pub fn shrink(&mut self) {
        if self.array.is_none() {
            self.places.clear();
        }
        // An incomplete command keeps the room that its own words have grown.
        self.places.shrink_to(IDLE_WORDS.max(2 * self.places.len()));
        self.unescaped = Vec::new();
    }

    /// Turns the array that was found last into its [encoding](crate::resp::binary::put_words),
    /// which is always shorter. A copy of a large one would stall the event loop.
    pub fn encode_in_place(&self, mut array: Vec<u8>) -> Vec<u8> {
        let put_number = |array: &mut [u8], len: &mut usize, number: usize| {
            write_number(number as u64, |byte| {
                array[*len] = byte;
                *len += 1;
            });
        };
        let mut len = 0;
        put_number(&mut array, &mut len, self.places.len());
        for place in &self.places {
            put_number(&mut array, &mut len, place.len());
            array.copy_within(place.clone(), len);
            len += place.len();
        }
        array.truncate(len);
        array
    }

    /// Parses the command at the start of `bytes`. After `None`, call again with the same bytes
    /// plus newly received ones.
    ///
    /// # Errors
    /// [`ProtocolError`] if the input is malformed.
    pub fn next<'a>(&'a mut self, bytes: &'a [u8]) -> Result<Option<Found<'a>>, ProtocolError> {
        if self.array.is_none() {
            self.places.clear();
            match bytes {
                [] => return Ok(None),
                [b'*', ..] => {}
                // `redis-cli --pipe` sends a file as it is.
                [0xef, 0xbb, 0xbf, ..] => {
                    return Ok(Some(Found { len: 3, text: &[], places: &[] }));
                }
                [0xff, 0xfe, ..] => return Err(ProtocolError::Utf16),
                _ => return self.line(bytes),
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

            // The count is untrusted, so `places` grows as arguments arrive.
            let missing = usize::try_from(count).unwrap_or(0);
            self.array = Some(Array { missing, at, next_end: 0 });
        }

        let array = self.array.as_mut().expect("the header was parsed above");
        if !array.advance(bytes, &mut self.places)? {
            return Ok(None);
        }
        Ok(self.array.take().map(|array| Found {
            len: array.at,
            text: bytes,
            places: &self.places,
        }))
    }

    /// Parses an inline command.
    fn line(&mut self, bytes: &[u8]) -> Result<Option<Found<'_>>, ProtocolError> {
        let within = &bytes[..bytes.len().min(MAX_LINE)];
        let Some(end) = within.iter().position(|byte| *byte == b'\n') else {
            return if bytes.len() > MAX_LINE { Err(ProtocolError::Line) } else { Ok(None) };
        };
        let text = &bytes[..end];
        self.split(text.strip_suffix(b"\r").unwrap_or(text)).ok_or(ProtocolError::Quotes)?;
        Ok(Some(Found { len: end + 1, text: &self.unescaped, places: &self.places }))
    }

    /// Splits a line like a shell. `None` if quotes are unbalanced.
    fn split(&mut self, mut rest: &[u8]) -> Option<()> {
        let is_space = |byte: &u8| byte.is_ascii_whitespace() || *byte == 0x0b;
        let text = &mut self.unescaped;
        text.clear();
        while let Some(spaces) = rest.iter().position(|byte| !is_space(byte)) {
            rest = &rest[spaces..];
            let start = text.len();
            while let Some((&first, after)) =
                rest.split_first().filter(|(first, _)| !is_space(first))
            {
                rest = after;
                if !matches!(first, b'"' | b'\'') {
                    text.push(first);
                    continue;
                }
                rest = quotation(rest, first, text)?;
                if rest.first().is_some_and(|next| !is_space(next)) {
                    return None;
                }
            }
            self.places.push(start..text.len());
        }
        Some(())
    }
}

impl Array {
    /// Consumes complete arguments. Returns whether the array is complete.
    fn advance(
        &mut self,
        bytes: &[u8],
        places: &mut Vec<Range<usize>>,
    ) -> Result<bool, ProtocolError> {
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
            places.push(start..end);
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
#[inline]
fn number(bytes: &[u8], start: usize) -> Result<Option<(i64, usize)>, HeaderError> {
    // Most lengths have up to three digits.
    let digit = |byte: &u8| i64::from(byte - b'0');
    match &bytes[start..] {
        [ones @ b'0'..=b'9', b'\r', _, ..] => Ok(Some((digit(ones), start + 3))),
        [tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', _, ..] => {
            Ok(Some((10 * digit(tens) + digit(ones), start + 4)))
        }
        [hundreds @ b'1'..=b'9', tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'\r', _, ..] => {
            Ok(Some((100 * digit(hundreds) + 10 * digit(tens) + digit(ones), start + 5)))
        }
        line => long_number(line, start),
    }
}

fn long_number(line: &[u8], start: usize) -> Result<Option<(i64, usize)>, HeaderError> {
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
