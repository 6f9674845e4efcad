//! Passes an encoded state to the thread that writes it to a file.
//!
//! A write can hang forever, as on a lost NFS mount. If the same thread held the copy of the
//! state, the copy would keep everything that clients overwrite, until the node is killed.

use std::io::{self, Write};
use std::mem;
use std::time::Duration;

use crossbeam::channel::{Receiver, SendTimeoutError, Sender, bounded};

const CHUNK: usize = 256 << 10;

/// How often an encoder that waits for the file asks whether to give up.
const POLL: Duration = Duration::from_millis(10);

/// The input asks `must_give_up` while the output does not keep up. An empty chunk marks the end,
/// so that a truncated state is never taken as complete.
pub(crate) fn pipe<F: Fn() -> bool>(must_give_up: F) -> (Input<F>, Output) {
    let (sender, receiver) = bounded(4);
    let input = Input { sender, chunk: Vec::new(), must_give_up };
    (input, Output(receiver))
}

pub(crate) struct Input<F> {
    sender: Sender<Vec<u8>>,
    chunk: Vec<u8>,
    must_give_up: F,
}

impl<F: Fn() -> bool> Input<F> {
    fn send(&mut self) -> io::Result<()> {
        let mut chunk = mem::take(&mut self.chunk);
        loop {
            match self.sender.send_timeout(chunk, POLL) {
                Ok(()) => return Ok(()),
                Err(SendTimeoutError::Timeout(unsent)) if !(self.must_give_up)() => chunk = unsent,
                Err(_) => return Err(io::Error::other("the write was cancelled")),
            }
        }
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        self.send()
    }
}

impl<F: Fn() -> bool> Write for Input<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == CHUNK {
            self.send()?;
        }
        let len = bytes.len().min(CHUNK - self.chunk.len());
        self.chunk.reserve_exact(CHUNK - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() { Ok(()) } else { self.send() }
    }
}

pub(crate) struct Output(Receiver<Vec<u8>>);

impl Output {
    /// Passes all chunks to `write`. Returns false if the input was dropped before its end.
    pub fn copy_to(self, mut write: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<bool> {
        for chunk in self.0 {
            if chunk.is_empty() {
                return Ok(true);
            }
            write(&chunk)?;
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encoder_gives_up_while_the_file_hangs_and_the_file_is_then_incomplete() {
        let (mut input, output) = pipe(|| true);
        assert!(input.write_all(&vec![1; 10 * CHUNK]).is_err());
        drop(input);
        let is_whole = output.copy_to(|_| Ok(())).unwrap();
        assert!(!is_whole, "a truncated state counts as whole");
    }

    #[test]
    fn a_finished_input_arrives_whole() {
        let (mut input, output) = pipe(|| true);
        let (state, mut file) = (vec![1; 2 * CHUNK + 1], Vec::new());
        input.write_all(&state).unwrap();
        input.finish().unwrap();
        assert!(output.copy_to(|piece| file.write_all(piece)).unwrap() && file == state);
    }
}
