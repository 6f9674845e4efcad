//! gRPC's messages within a stream's data: a flag byte, a four-byte length, and the content. The
//! data of a plain HTTP request or response is one body, without a prefix.

use std::collections::VecDeque;

use bytes::Bytes;

use super::limits::Limits;
use super::status::{Code, Status};

const PREFIX: usize = 5;

/// The values of the flag byte.
const PLAIN: u8 = 0;
const COMPRESSED: u8 = 1;

/// The only compression that is accepted.
pub const GZIP: &str = "gzip";

pub enum Message {
    Plain(Bytes),
    Compressed(Bytes),
}

/// Joins the pieces of received messages.
#[derive(Default)]
pub struct Inbox {
    prefix: [u8; PREFIX],
    prefix_len: usize,
    content: Vec<u8>,
}

impl Inbox {
    /// Consumes `data` up to the end of the next message. The message is a copy, so that a stored
    /// value does not keep a whole read buffer alive.
    pub fn next(
        &mut self,
        data: &mut &[u8],
        accepts_gzip: bool,
        limits: &Limits,
    ) -> Result<Option<Message>, Status> {
        let piece = take(data, PREFIX - self.prefix_len);
        self.prefix[self.prefix_len..][..piece.len()].copy_from_slice(piece);
        self.prefix_len += piece.len();
        if self.prefix_len < PREFIX {
            return Ok(None);
        }

        let [flag, len @ ..] = self.prefix;
        let len = u32::from_be_bytes(len) as usize;
        match flag {
            COMPRESSED if !accepts_gzip => {
                let why = "the only supported compression is gzip";
                return Err(Status::new(Code::Unimplemented, why));
            }
            PLAIN | COMPRESSED if len <= limits.max_message => {}
            PLAIN | COMPRESSED => return Err(limits.too_large.clone()),
            _ => return Err(Status::new(Code::Internal, "a message has an invalid flag")),
        }

        let received = self.content.len();
        let piece = take(data, len - received);
        if self.content.capacity() - received < piece.len() {
            // Memory follows the bytes that have arrived, not the length that is claimed.
            let capacity = len.min(2 * (received + piece.len()));
            self.content.reserve_exact(capacity - received);
        }
        self.content.extend_from_slice(piece);
        if self.content.len() < len {
            return Ok(None);
        }

        Ok(Some(match flag {
            PLAIN => Message::Plain(self.take_body()),
            _ => Message::Compressed(self.take_body()),
        }))
    }

    /// Adds to the body of a plain HTTP request, and returns its length.
    pub fn add_to_body(&mut self, data: &[u8]) -> usize {
        self.content.extend_from_slice(data);
        self.content.len()
    }

    pub fn take_body(&mut self) -> Bytes {
        std::mem::take(self).content.into()
    }

    pub fn is_within_message(&self) -> bool {
        self.prefix_len > 0
    }

    pub fn memory(&self) -> usize {
        self.content.capacity()
    }
}

fn take<'a>(data: &mut &'a [u8], max_len: usize) -> &'a [u8] {
    let piece;
    (piece, *data) = data.split_at(max_len.min(data.len()));
    piece
}

/// The unsent messages of one stream.
#[derive(Default)]
pub struct Outbox {
    /// Each in two pieces, so that streams can share the second.
    messages: VecDeque<[Bytes; 2]>,
    /// How much of the first message is sent, including its prefix.
    sent: usize,
    /// The size of all messages, including their prefixes.
    total: usize,
    /// Whether the messages are the parts of a plain HTTP body, or of an announced message.
    is_plain: bool,
    /// The bytes of the announced message that have not been pushed.
    missing: Option<usize>,
}

impl Outbox {
    pub fn plain() -> Self {
        Self { is_plain: true, ..Self::default() }
    }

    fn prefix_len(&self) -> usize {
        if self.is_plain { 0 } else { PREFIX }
    }

    /// Makes all that is pushed the parts of one message of `len` bytes. Returns the first part.
    pub fn announce(&mut self, len: u32) -> Bytes {
        assert_eq!(self.total, 0, "an announced message is the only one");
        self.is_plain = true;
        self.missing = Some(PREFIX + len as usize);
        [&[PLAIN][..], &len.to_be_bytes()].concat().into()
    }

    /// Whether an announced message lacks parts.
    pub fn is_incomplete(&self) -> bool {
        self.missing > Some(0)
    }

    /// The message must be shorter than 4 GiB.
    pub fn push(&mut self, message: [Bytes; 2]) {
        self.missing = self.missing.map(|missing| missing - message[0].len() - message[1].len());
        self.total += self.prefix_len() + message[0].len() + message[1].len();
        self.messages.push_back(message);
    }

    pub fn unsent(&self) -> usize {
        self.total - self.sent
    }

    pub fn memory(&self) -> usize {
        self.total + self.messages.len() * size_of::<[Bytes; 2]>()
    }

    pub fn is_within_message(&self) -> bool {
        self.sent > 0 || self.missing.is_some()
    }

    /// Moves `count` bytes to `out`.
    pub fn write(&mut self, mut count: usize, out: &mut Vec<u8>) {
        while count > 0
            && let Some([head, tail]) = self.messages.front()
        {
            let [a, b, c, d] = ((head.len() + tail.len()) as u32).to_be_bytes();
            let len = self.prefix_len() + head.len() + tail.len();
            let (from, to) = (self.sent, len.min(self.sent + count));
            let mut start = 0;
            for piece in [&[PLAIN, a, b, c, d][..self.prefix_len()], head, tail] {
                let within = |offset: usize| offset.saturating_sub(start).min(piece.len());
                out.extend_from_slice(&piece[within(from)..within(to)]);
                start += piece.len();
            }

            count -= to - from;
            self.sent = to;
            if to == len {
                self.messages.pop_front();
                self.sent = 0;
                self.total -= len;
            }
        }

        // A long-lived stream does not keep the memory of a burst.
        if self.messages.is_empty() {
            self.messages.shrink_to(16);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pieces_of_a_message_are_sent_as_one_in_steps_of_any_size() {
        for step in 1..20 {
            let (mut outbox, mut out) = (Outbox::default(), Vec::new());
            outbox.push(["ab".into(), "cde".into()]);
            outbox.push(["f".into(), Bytes::new()]);
            while outbox.unsent() > 0 {
                outbox.write(step.min(outbox.unsent()), &mut out);
            }
            assert_eq!(out, b"\0\0\0\0\x05abcde\0\0\0\0\x01f");
        }
    }
}
