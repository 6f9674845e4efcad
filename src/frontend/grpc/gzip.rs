//! Decompresses a message in short steps, so that the event loop can serve others between them.

use std::io::{self, BufRead, ErrorKind, Read};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use flate2::bufread::MultiGzDecoder;

use super::limits::Limits;
use super::status::{Code, Status};

/// A step is bounded by its input too: an empty block takes ten bits and ten microseconds.
const STEP_INPUT: usize = 256;
const STEP_OUTPUT: usize = 16 << 10;
/// Forty times what the largest ordinary message takes. Empty blocks could take over a minute, and
/// the node notices a disconnect only afterwards.
const MAX_TIME: Duration = Duration::from_secs(10);

/// A compressed message, of which the decoder may read only `allowed` more bytes in this step.
struct Input {
    rest: Bytes,
    allowed: usize,
}

impl BufRead for Input {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.allowed == 0 && !self.rest.is_empty() {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(&self.rest[..self.allowed.min(self.rest.len())])
    }

    fn consume(&mut self, count: usize) {
        self.rest.advance(count);
        self.allowed -= count;
    }
}

impl Read for Input {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(out)?;
        self.consume(count);
        Ok(count)
    }
}

/// A message that is being decompressed.
pub struct Decompression {
    decoder: MultiGzDecoder<Input>,
    compressed_len: usize,
    plain: Vec<u8>,
    /// The most bytes that the message may have.
    limit: usize,
    spent: Duration,
}

impl Decompression {
    pub fn new(message: Bytes, limit: usize) -> Self {
        Self {
            compressed_len: message.len(),
            decoder: MultiGzDecoder::new(Input { rest: message, allowed: 0 }),
            plain: Vec::new(),
            limit,
            spent: Duration::ZERO,
        }
    }

    /// Takes at least one step. Returns `None` if the message is still incomplete at `until`.
    pub fn advance(&mut self, until: Instant, limits: &Limits) -> Option<Result<Bytes, Status>> {
        if self.spent >= MAX_TIME {
            let why = "the gzip data takes too long to decompress: send it uncompressed";
            return Some(Err(Status::new(Code::ResourceExhausted, why)));
        }

        let began = Instant::now();
        let mut buffer = [0; STEP_OUTPUT];
        loop {
            self.decoder.get_mut().allowed = STEP_INPUT;
            match self.decoder.read(&mut buffer) {
                Ok(0) => {
                    let plain = std::mem::take(&mut self.plain);
                    return Some(Ok(plain.into_boxed_slice().into()));
                }
                Ok(len) if self.plain.len() + len > self.limit => {
                    return Some(Err(limits.too_large.clone()));
                }
                Ok(len) => self.plain.extend_from_slice(&buffer[..len]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => {
                    let why = format!("invalid gzip data: {error}");
                    return Some(Err(Status::new(Code::Internal, why)));
                }
            }

            if Instant::now() >= until {
                self.spent += began.elapsed();
                return None;
            }
        }
    }

    pub fn memory(&self) -> usize {
        self.compressed_len + self.plain.len()
    }
}

#[cfg(test)]
mod tests {
    use flate2::read::GzEncoder;

    use super::*;

    fn compressed(plain: &[u8]) -> Vec<u8> {
        let mut message = Vec::new();
        let mut encoder = GzEncoder::new(plain, Default::default());
        encoder.read_to_end(&mut message).unwrap();
        message
    }

    /// Also returns the number of steps.
    fn in_single_steps(message: Vec<u8>) -> (Result<Bytes, Status>, usize) {
        let mut decompression = Decompression::new(message.into(), 1 << 20);
        let step =
            |steps| Some((decompression.advance(Instant::now(), &Limits::default())?, steps));
        (1..).find_map(step).unwrap()
    }

    #[test]
    fn a_step_reads_little_even_if_it_produces_nothing() {
        const FOUR_EMPTY_BLOCKS: [u8; 5] = [0x02, 0x08, 0x20, 0x80, 0x00];
        let mut message = compressed(b"key");
        message.splice(10..10, FOUR_EMPTY_BLOCKS.repeat(512));
        let (plain, steps) = in_single_steps(message);
        assert_eq!(plain.unwrap(), "key");
        assert!(steps > 10, "{steps}");
    }

    #[test]
    fn a_step_produces_little_even_if_it_reads_little() {
        let (plain, steps) = in_single_steps(compressed(&vec![7; 1 << 20]));
        assert_eq!(plain.unwrap(), vec![7; 1 << 20]);
        assert!(steps > 60, "{steps}");
    }

    #[test]
    fn a_message_is_refused_once_its_steps_have_taken_too_long() {
        let mut decompression = Decompression::new(compressed(&[7; 100_000]).into(), 1 << 20);
        decompression.spent = MAX_TIME - Duration::from_nanos(1);
        let mut step = || decompression.advance(Instant::now(), &Limits::default());
        assert!(step().is_none());
        assert!(step().unwrap().is_err());
    }

    #[test]
    fn steps_may_end_anywhere_in_the_members_of_a_message() {
        let text = Vec::from_iter((0..600_u32).map(|it| (it.pow(3) % 251) as u8));
        for len in 200..300 {
            let message = [compressed(&text[..len]), compressed(&text[len..])].concat();
            assert_eq!(in_single_steps(message.clone()).0.unwrap(), text);
            assert!(in_single_steps(message[..message.len() - 1].into()).0.is_err());
        }
    }
}
