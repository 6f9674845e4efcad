//! Splits text into commands, whether it was typed, pasted or piped.

use std::io::{self, BufRead, Read};

use bytes::Bytes;

use super::invocation::Invocation;
use super::{lexer, parser};
use crate::cli::commands::catalog;
use crate::cli::error::UsageError;
use crate::util::input::BOM;
use crate::wire::frame::MAX_PAYLOAD;

/// The maximum length of a command in bytes: the largest request, with each byte as `\xNN`.
const MAX_LINE: usize = 4 * MAX_PAYLOAD;

/// A command with its continuation lines, a comment or a blank line.
#[derive(Default)]
pub struct Statement {
    /// Includes the line ends. Of a statement that is too long, only the start is kept.
    pub text: Vec<u8>,
    /// Whether it is a `txn` of several lines.
    pub is_multiline: bool,
    /// The quote that is open at the end of the text.
    quote: Option<u8>,
    /// Whether a line has ended within quotes.
    pub has_quoted_lines: bool,
}

impl Statement {
    /// Pairs quotes as bash does, also after a syntax error, so that data never becomes a command.
    fn push(&mut self, line: &[u8]) {
        if self.quote.is_none() && line.trim_ascii_start().starts_with(b"#") {
            if self.text.is_empty() {
                self.text.extend(line);
            }
            return;
        }

        let mut bytes = line.iter().copied();
        while let Some(byte) = bytes.next() {
            match (self.quote, byte) {
                (None, b'\'' | b'"') => self.quote = Some(byte),
                (Some(b'"'), b'\\') => _ = bytes.next(),
                (quote, _) => self.quote = quote.filter(|quote| *quote != byte),
            }
        }

        self.has_quoted_lines |= self.quote.is_some();
        self.text.extend(line);
    }

    /// Parses the line as a command. `None` for a comment or a blank line.
    pub fn parse(&self) -> Result<Option<Invocation>, UsageError> {
        if self.is_too_long() {
            return Err(UsageError(format!(
                "the line is longer than {MAX_LINE} bytes, the request size limit"
            )));
        }
        Invocation::parse_line(&self.text)
    }

    pub fn is_too_long(&self) -> bool {
        self.text.len() > MAX_LINE
    }

    /// Whether the next line belongs to this statement.
    pub fn is_incomplete(&self) -> bool {
        match self.quote {
            _ if self.is_too_long() => false,
            // No further line can correct the quote in `it's`.
            Some(_) => self
                .text
                .split(|byte| b"'\"".contains(byte))
                .next()
                .is_some_and(|before| before.last().is_none_or(u8::is_ascii_whitespace)),
            None => parser::goes_on(&self.text),
        }
    }
}

/// Splits the text that the line editor holds.
pub fn statements(text: &str) -> Vec<Statement> {
    let mut input = text.as_bytes();
    let mut reader = Reader::new(&mut input);
    std::iter::from_fn(|| reader.read().expect("reading from memory does not fail")).collect()
}

/// Never reads ahead, because a program at the other end of a pipe may wait for each answer.
pub struct Reader<'a> {
    input: &'a mut dyn BufRead,
    /// Lines that were read as one, because they end with carriage returns.
    rest: Bytes,
    lines_read: u64,
}

impl<'a> Reader<'a> {
    pub fn new(input: &'a mut dyn BufRead) -> Self {
        Self { input, rest: Bytes::new(), lines_read: 0 }
    }

    /// The number of the line on which the next statement starts.
    pub fn line_number(&self) -> u64 {
        self.lines_read + 1
    }

    /// Reads the next statement; `None` at the end of the input.
    pub fn read(&mut self) -> io::Result<Option<Statement>> {
        let Some(first) = self.next_line(false)? else {
            return Ok(None);
        };

        let mut statement = Statement::default();
        statement.push(&first);
        while statement.is_incomplete()
            && let Some(line) = self.next_line(statement.quote.is_some())?
        {
            statement.is_multiline |= statement.quote.is_none();
            statement.push(&line);
        }
        Ok(Some(statement))
    }

    /// Splits the input at line feeds, or at carriage returns if it has those alone as line ends.
    /// Within quotes, only a line feed ends a line.
    fn next_line(&mut self, is_quoted: bool) -> io::Result<Option<Vec<u8>>> {
        self.lines_read += 1;
        if is_quoted && !self.rest.is_empty() {
            return Ok(Some(std::mem::take(&mut self.rest).into()));
        }

        if self.rest.trim_ascii_start().is_empty() {
            self.rest.clear();
            let mut line = Vec::new();
            let limit = MAX_LINE as u64 + 1;
            if self.input.take(limit).read_until(b'\n', &mut line)? == 0 {
                return Ok(None);
            }

            if line.len() > MAX_LINE || is_quoted {
                if !line.ends_with(b"\n") {
                    self.input.skip_until(b'\n')?;
                }
                return Ok(Some(line));
            }

            // Windows editors begin a file with a byte-order mark, and no command begins with one.
            if line.starts_with(BOM.to_string().as_bytes()) {
                line.drain(..BOM.len_utf8());
            }
            if !has_several_lines(&line) {
                return Ok(Some(line));
            }
            self.rest = line.into();
        }

        let len = lexer::until_carriage_return(&self.rest);
        Ok(Some(self.rest.split_to(len).to_vec()))
    }
}

/// Whether the carriage returns in what was read as one line are line ends. One between the
/// arguments of an incomplete command is a blank, if that command ends with a line feed and no
/// later part looks like a command or a comment.
fn has_several_lines(text: &[u8]) -> bool {
    if !text.trim_ascii().contains(&b'\r') {
        return false;
    }

    let (first, mut rest) = text.split_at(lexer::until_carriage_return(text));
    if !text.ends_with(b"\n") || Invocation::parse_line(first).is_ok() {
        return true;
    }

    while !rest.is_empty() {
        let line = rest.split_off(..lexer::until_carriage_return(rest));
        let mut words = line.unwrap_or_default().trim_ascii().split(u8::is_ascii_whitespace);
        if words.next().is_some_and(|word| word.starts_with(b"#") || catalog::find(word).is_some())
        {
            return true;
        }
    }
    false
}
