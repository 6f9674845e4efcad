//! Merges the replies that the node gives itself, such as `QUEUED`, with the store's replies to the
//! same batch. No I/O.

use std::collections::VecDeque;

use crate::resp::{Values, Version};

/// A reply of the store that follows local replies, or that `CLIENT REPLY` suppresses.
struct Mark {
    /// The number of the store's replies before this one.
    place: usize,
    /// The bytes of the local replies before this one.
    offset: usize,
    is_muted: bool,
}

#[derive(Default)]
pub struct ReplyOrder {
    /// The node's own replies, encoded.
    pub local: Vec<u8>,
    marks: VecDeque<Mark>,
    /// How many replies of the store are expected in all, and how many are written.
    expected: usize,
    answered: usize,
    /// How many bytes of `local` are written.
    written: usize,
}

impl ReplyOrder {
    /// Reserves the place after the replies so far for a reply of the store.
    pub fn reserve(&mut self, is_muted: bool) {
        let offset = self.local.len();
        if is_muted || offset > self.marks.back().map_or(0, |mark| mark.offset) {
            self.marks.push_back(Mark { place: self.expected, offset, is_muted });
        }
        self.expected += 1;
    }

    /// Whether the store's replies are sent as they are, and nothing else.
    pub fn is_plain(&self) -> bool {
        self.local.is_empty() && self.marks.is_empty()
    }

    /// Whether the store's reply after the next `skipped` ones is suppressed.
    pub fn is_muted(&self, skipped: usize) -> bool {
        self.marks.iter().any(|mark| mark.is_muted && mark.place == self.answered + skipped)
    }

    /// The unwritten local replies that wait for no reply of the store.
    pub fn due(&self) -> &[u8] {
        match self.marks.front() {
            Some(mark) if mark.place == self.answered => &self.local[self.written..mark.offset],
            _ if self.answered == self.expected => &self.local[self.written..],
            _ => &[],
        }
    }

    /// Writes the store's next replies, and the local replies around them.
    pub fn write(&mut self, values: &Values, version: Version, out: &mut Vec<u8>) {
        values.reserve_in(out);
        self.write_due(out);
        let mut input = values.reader();
        for _ in 0..values.len() {
            let mark = self.marks.pop_front_if(|mark| mark.place == self.answered);
            if mark.is_some_and(|mark| mark.is_muted) {
                input.split_valid();
            } else {
                input.translate(version, out);
            }
            self.answered += 1;
            self.write_due(out);
        }
    }

    fn write_due(&mut self, out: &mut Vec<u8>) {
        let due = self.due();
        if !due.is_empty() {
            out.extend_from_slice(due);
            self.written += due.len();
        }
    }
}
