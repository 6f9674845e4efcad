//! Reads frames from a stream with timeouts. When a read times out in the middle of a frame, the
//! bytes that have come are kept, and the next read continues the frame.

use std::io::{self, ErrorKind, Read};
use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::client::cause::CLOSED;
use crate::tls::Stream;
use crate::wire::codec;
use crate::wire::frame;

/// The bytes that have been read from a stream and not yet been decoded as frames.
pub(crate) struct Frames {
    buffer: Vec<u8>,
    /// The bytes that have been read and not yet decoded are `buffer[start..end]`.
    start: usize,
    end: usize,
    /// The read timeout that the stream has at present, so that the same timeout is not set again.
    timeout: Duration,
}

impl Frames {
    /// The buffer's usual size, in bytes. A longer frame makes it grow for a while.
    const USUAL: usize = 16 << 10;

    pub(crate) fn new() -> Self {
        Frames { buffer: vec![0; Self::USUAL], start: 0, end: 0, timeout: Duration::ZERO }
    }

    /// Reads from the stream once, and waits for bytes for at most `timeout`. Returns how many
    /// bytes came; 0 if none came in that time, which is not an error.
    pub(crate) fn read(&mut self, stream: &Stream, timeout: Duration) -> Result<usize, String> {
        self.make_room();

        // The operating system does not accept a timeout of zero.
        let timeout = timeout.max(Duration::from_millis(1));
        if timeout != self.timeout {
            let set = stream.socket().set_read_timeout(Some(timeout));
            set.map_err(|error| error.kind().to_string())?;
            self.timeout = timeout;
        }

        let mut stream = stream;
        match stream.read(&mut self.buffer[self.end..]) {
            Ok(0) => Err(CLOSED.into()),
            Ok(count) => {
                self.end += count;
                Ok(count)
            }
            Err(error) if is_timeout(error.kind()) => Ok(0),
            Err(error) => Err(describe_error(&error)),
        }
    }

    /// Whether bytes have been read that are not decoded yet.
    pub(crate) fn has_partial(&self) -> bool {
        self.start < self.end
    }

    /// Decodes the next frame; `None` if it is not complete yet. A payload of more than `limit`
    /// bytes is an error.
    pub(crate) fn next<T: DeserializeOwned>(&mut self, limit: usize) -> Result<Option<T>, String> {
        let Some((value, used)) = decode_first(&self.buffer[self.start..self.end], limit)? else {
            return Ok(None);
        };
        self.start += used;
        Ok(Some(value))
    }

    /// Moves the bytes that are left to the front of the buffer. Doubles the buffer if they fill
    /// it, and makes it small again when nothing is left. As complete frames are taken out before
    /// the next read, the buffer holds the beginning of one frame at most, so it is never larger
    /// than twice the largest frame.
    fn make_room(&mut self) {
        if self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }

        if self.end == self.buffer.len() {
            self.buffer.resize(self.buffer.len() * 2, 0);
        } else if self.end == 0 && self.buffer.len() > Self::USUAL {
            self.buffer = vec![0; Self::USUAL];
        }
    }
}

/// Decodes the first frame. Returns the value and the number of bytes that the frame takes up;
/// `None` if the frame is not complete yet.
pub(super) fn decode_first<T: DeserializeOwned>(
    bytes: &[u8],
    limit: usize,
) -> Result<Option<(T, usize)>, String> {
    let split = frame::split(bytes, limit).map_err(|error| error.to_string())?;
    let Some((payload, used)) = split else {
        return Ok(None);
    };
    let value = codec::decode(payload).map_err(|error| error.to_string())?;
    Ok(Some((value, used)))
}

/// The error's text without its OS error number.
pub(crate) fn describe_error(error: &io::Error) -> String {
    match error.raw_os_error() {
        Some(_) => error.kind().to_string(),
        None => error.to_string(),
    }
}

/// Whether the error is a timeout of a socket, which systems report under different names, or an
/// interruption by a signal. After either, the read or write may be tried again.
pub(crate) fn is_timeout(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
}
