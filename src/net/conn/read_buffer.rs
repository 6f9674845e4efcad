//! Bytes that have arrived on a connection and are not decoded yet.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::admission::{Admission, LARGE, Permit};
use super::signals::ConnectionSignals;
use crate::net::error::Close;
use crate::util::fair_queue::User;
use crate::wire::codec;
use crate::wire::frame;

/// How much memory a connection's input buffer keeps when it becomes empty, in bytes.
const KEEP: usize = 4 << 10;

/// Received bytes that are not decoded yet. The event loop decodes complete frames before it reads
/// again, so the buffer holds at most one frame plus one read. The exception is a Redis or HTTP
/// client whose requests must wait: the buffer then collects the rest of the client's pipeline.
#[derive(Default)]
pub struct ReadBuffer {
    buffer: Vec<u8>,
    /// How many bytes at the start of `buffer` have been consumed.
    used: usize,
    /// The expected length of the incomplete message at the front; 0 if unknown.
    expected: usize,
    /// That message's permit, if it is large.
    permit: Option<Permit>,
}

impl ReadBuffer {
    /// The bytes that were not consumed yet.
    pub fn bytes(&self) -> &[u8] {
        &self.buffer[self.used..]
    }

    /// Says that the incomplete message at the front will have about `len` bytes. Large messages
    /// wait for their turn before the rest is read.
    pub fn expect_len(&mut self, len: usize) {
        self.expected = len;
    }

    /// Whether more of the incomplete message at the front may be read now.
    pub(crate) fn is_admitted(
        &mut self,
        admission: &Arc<Admission>,
        connection: &Arc<ConnectionSignals>,
        user: User,
    ) -> bool {
        let received = self.bytes().len();
        let bytes = std::mem::take(&mut self.expected).max(received);
        if bytes <= LARGE && self.permit.is_none() {
            return true;
        }
        let permit = self.permit.get_or_insert_with(|| admission.enqueue(connection, user));
        permit.allows(bytes, received, Instant::now())
    }

    /// Whether that message is the first of those that wait for admission.
    pub(crate) fn is_next_in_queue(&self) -> bool {
        self.permit.as_ref().is_some_and(Permit::is_next)
    }

    /// Gives up a place in the queue, because this connection is not being read. All later large
    /// messages would wait behind it.
    pub(crate) fn leave_queue(&mut self) {
        self.permit.take_if(|permit| permit.is_waiting());
    }

    /// Takes the permit of the message that was just consumed, to be held until it is answered.
    pub(crate) fn take_permit(&mut self) -> Option<Permit> {
        self.permit.take().map(Permit::arrived)
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) {
        self.end().extend_from_slice(bytes);
    }

    /// The buffer, to append to it.
    pub(crate) fn end(&mut self) -> &mut Vec<u8> {
        // Compacting at every read would copy a long pipeline many times on the event loop.
        let rest = self.bytes().len();
        if self.used > 0 && (rest <= LARGE || self.used >= rest / 8) {
            self.buffer.drain(..self.used);
            self.used = 0;
        }
        &mut self.buffer
    }

    pub(crate) fn consume(&mut self, len: usize) {
        self.used += len;
        debug_assert!(self.used <= self.buffer.len(), "consumed what is not there");
        if self.used == self.buffer.len() {
            self.clear();
        }
    }

    /// After a read-ahead the buffer can be far larger than the bytes that it is charged for.
    fn shrink(&mut self) {
        if self.buffer.capacity() > 4 * (self.bytes().len() + LARGE) {
            self.buffer = self.bytes().to_vec();
            self.used = 0;
        }
    }

    /// Consumes `len` bytes of a client's pipeline, and frees the memory that the rest does not need.
    pub(crate) fn discard(&mut self, len: usize) {
        self.consume(len);
        self.shrink();
    }

    /// Removes `len` bytes, which must be available. Avoids a copy if they are most of the input.
    pub fn take(&mut self, len: usize) -> Bytes {
        self.shrink();
        let rest = &self.bytes()[len..];
        if rest.len() > len {
            let taken = Bytes::copy_from_slice(&self.bytes()[..len]);
            self.consume(len);
            return taken;
        }

        let rest = rest.to_vec();
        let start = std::mem::take(&mut self.used);
        let taken = Bytes::from(std::mem::replace(&mut self.buffer, rest));
        taken.slice(start..start + len)
    }

    pub(crate) fn clear(&mut self) {
        self.used = 0;
        self.buffer.clear();
        if self.buffer.capacity() > KEEP {
            self.buffer = Vec::new();
        }
    }

    /// Decodes the next frame, if complete. `what` names the message in errors.
    pub(crate) fn next<T: DeserializeOwned>(
        &mut self,
        what: &'static str,
    ) -> Result<Option<T>, Close> {
        let Some((payload, len)) = frame::split(self.bytes(), frame::MAX_PAYLOAD)? else {
            self.expected = frame::claimed_len(self.bytes());
            return Ok(None);
        };
        let value = codec::decode(payload).map_err(|error| Close::Decode { what, error })?;
        self.consume(len);
        Ok(Some(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_buffer_of_a_long_pipeline_shrinks_as_it_is_consumed() {
        let mut input = ReadBuffer::default();
        (0..128).for_each(|byte| input.append(&vec![byte; LARGE]));
        for byte in 0..128 {
            let left = input.bytes().len();
            assert!(input.take(LARGE) == vec![byte; LARGE]);
            assert!(input.buffer.capacity() <= 4 * (left + LARGE), "{left}");
        }
    }
}
