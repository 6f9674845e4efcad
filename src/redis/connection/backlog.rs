//! The commands of a connection that are parsed but not started.

use bytes::Bytes;

use super::word_budget::{FEW_WORDS, WordBudget};
use crate::net::{LARGE_REQUEST, ReadBuffer};
use crate::redis::args::Args;
use crate::redis::parser::{MAX_LINE, Parser, ProtocolError};
use crate::resp::binary::put_words;

/// The parser stops after this many bytes, until the parsed commands have run. A blocked command
/// keeps all that follow it.
const MAX_BYTES: usize = 256 << 10;

#[derive(Default)]
pub struct Backlog {
    parser: Parser,
    /// The commands, one after another. Their calls share this buffer.
    encoded: Bytes,
    len: usize,
    /// The size of that buffer.
    pub memory: usize,
    /// The words that were parsed into it, unless admission bounds them as a large request.
    pub words: usize,
}

/// What [`Backlog::fill`] has done.
pub struct Filled {
    /// The bytes of input.
    pub consumed: usize,
    /// Whether the first command has many words, and waits for room in the word budget.
    pub needs_room: bool,
}

impl Backlog {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn bytes(&self) -> usize {
        self.encoded.len()
    }

    /// The commands, for [`Reader::words`](crate::resp::binary::Reader::words).
    pub fn encoded(&self) -> Bytes {
        self.encoded.clone()
    }

    /// Takes the first command, which has this many bytes.
    pub fn pop(&mut self, bytes: usize) -> Args {
        self.len -= 1;
        Args::encoded(self.encoded.split_to(bytes))
    }

    /// See [`Parser::expected_len`].
    pub fn expected_len(&self) -> usize {
        self.parser.expected_len()
    }

    /// Moves up to `max_commands` complete commands from the input to the empty backlog.
    pub fn fill(
        &mut self,
        input: &mut ReadBuffer,
        max_commands: usize,
        budget: &WordBudget,
    ) -> Result<Filled, ProtocolError> {
        let bytes = input.bytes();
        let mut encoded = Vec::new();
        let mut consumed = 0;
        let mut words = 0;
        let mut is_used_up = None;
        let mut needs_room = false;

        while self.len < max_commands && (self.len == 0 || consumed < MAX_BYTES) {
            let command = match self.parser.next(&bytes[consumed..]) {
                Ok(Some(command)) => command,
                Err(error) if self.len == 0 => return Err(error),
                // The commands before a protocol error run first.
                Ok(None) | Err(_) => break,
            };

            let count = command.words().len();
            if command.len > LARGE_REQUEST {
                // It must be alone: another command may block, and would keep its admission permit.
                if self.len > 0 {
                    break;
                }
                let len = command.len;
                input.consume(consumed);
                self.fill_with_large(input.take(len));
                return Ok(Filled { consumed: consumed + len, needs_room: false });
            }
            if words + count > FEW_WORDS && *is_used_up.get_or_insert_with(|| budget.is_used_up()) {
                needs_room = self.len == 0;
                break;
            }

            // Empty lines get no reply and must not count: a backlog of only empty lines would
            // leave the commands after them unread.
            if count > 0 {
                if self.len == 0 {
                    encoded.reserve_exact(MAX_BYTES.min(bytes.len() - consumed).max(command.len));
                }
                put_words(&mut encoded, command.words());
                words += count;
                self.len += 1;
            }
            consumed += command.len;
        }

        // The first command may have got a permit on too high an estimate of its length. The later
        // ones would keep that for as long as they wait.
        if consumed > 0 {
            drop(input.take_permit());
        }
        input.discard(consumed);
        self.parser.shrink();
        self.words = words;
        self.memory = encoded.capacity();
        self.encoded = encoded.into();
        Ok(Filled { consumed, needs_room })
    }

    fn fill_with_large(&mut self, command: Bytes) {
        const { assert!(MAX_LINE <= LARGE_REQUEST, "a large command is an array") };
        (self.len, self.words, self.memory) = (1, 0, command.len());
        self.encoded = self.parser.encode_in_place(command.into()).into();
        self.parser.shrink();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::memory::Pool;

    /// Parses the input once. Returns the number of commands, and whether the first needs room.
    fn fill(commands: &[String], is_used_up: bool) -> (usize, bool) {
        let budget = Arc::new(WordBudget::new(Pool::fixed(1)));
        let _permit = is_used_up.then(|| budget.take(1000));
        let (mut input, mut backlog) = (ReadBuffer::default(), Backlog::default());
        input.append(commands.concat().as_bytes());
        let filled = backlog.fill(&mut input, usize::MAX, &budget).unwrap();
        assert_eq!(filled.consumed, commands[..backlog.len()].concat().len());
        (backlog.len(), filled.needs_room)
    }

    #[test]
    fn only_a_few_words_are_parsed_while_the_budget_is_used_up() {
        for (counts, is_used_up, expected) in [
            (&[FEW_WORDS][..], true, (1, false)),
            (&[FEW_WORDS + 1], true, (0, true)),
            (&[FEW_WORDS + 1], false, (1, false)),
            (&[FEW_WORDS - 1, 1], true, (2, false)),
            (&[FEW_WORDS - 1, 2], true, (1, false)),
        ] {
            let commands = Vec::from_iter(counts.iter().map(|count| "a ".repeat(*count) + "\n"));
            assert_eq!(fill(&commands, is_used_up), expected, "{counts:?}, {is_used_up}");
        }
    }

    #[test]
    fn a_large_command_is_parsed_alone_and_others_until_the_backlog_is_full() {
        // The headers and line ends of such a command have 14 bytes.
        let command = |len: usize| format!("*1\r\n${}\r\n{}\r\n", len - 14, "v".repeat(len - 14));
        let (small, most) = (20_000, LARGE_REQUEST);
        assert_eq!((command(most).len(), 4 * most), (most, MAX_BYTES));
        for (lengths, expected) in [
            (&[small, most, small][..], 3),
            (&[small, most + 1, small], 1),
            (&[most + 1, small], 1),
            (&[most, most, most, most - 1, small, small], 5),
            (&[most, most, most, most, small], 4),
        ] {
            let commands = Vec::from_iter(lengths.iter().copied().map(command));
            assert_eq!(fill(&commands, false), (expected, false), "{lengths:?}");
        }
    }
}
