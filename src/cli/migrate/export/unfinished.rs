//! Keeps an unfinished export from ending where a line ends.
//!
//! JSON Lines have no trailer, so an import can tell a cut file only by its incomplete last line.
//! Each write therefore ends inside a line, and only [`Unfinished::finish`] writes the last `}`.

use std::io::{self, Write};

/// `PIPE_BUF`: a pipe takes a write of this size whole or not at all, even if the writer is killed.
const MAX_WRITE: usize = 4096;

/// Takes UTF-8 text. Dropping it discards what it has held back.
pub struct Unfinished<'a> {
    /// Must not buffer by lines, as [`io::Stdout`] does.
    out: &'a mut dyn Write,
    held: Vec<u8>,
}

impl<'a> Unfinished<'a> {
    pub fn new(out: &'a mut dyn Write) -> Self {
        Self { out, held: Vec::new() }
    }

    pub fn finish(self) -> io::Result<()> {
        self.out.write_all(&self.held)
    }

    /// Whether a write may end before this byte. A missing final newline is valid, and a terminal
    /// would show half a character escaped.
    fn may_end_before(&self, place: usize) -> bool {
        let is_inside_character = self.held[place] & 0xc0 == 0x80;
        !is_inside_character && !self.held[place - 1..=place].contains(&b'\n')
    }
}

impl Write for Unfinished<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(MAX_WRITE);
        self.held.extend_from_slice(&bytes[..taken]);
        while self.held.len() > MAX_WRITE {
            let end = (1..=MAX_WRITE).rfind(|place| self.may_end_before(*place));
            let end = end.expect("a line has several characters");
            self.out.write_all(&self.held[..end])?;
            // A buffer would join two writes into one that a pipe may cut.
            self.out.flush()?;
            self.held.drain(..end);
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_chacha::rand_core::{Rng, SeedableRng};

    use super::*;

    /// Keeps each write apart.
    struct Writes(Vec<Vec<u8>>);

    impl Write for Writes {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.push(bytes.into());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn only_a_finished_export_ends_with_a_whole_line() {
        for seed in 0..60 {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let longest = [3, 50, 6000][seed as usize % 3];
            let is_finished = seed % 2 == 0;
            let mut writes = Writes(Vec::new());
            let mut out = Unfinished::new(&mut writes);
            let mut text = String::new();
            while text.len() < 30_000 {
                let line =
                    format!("{{\"{}\"}}\n", "é".repeat(random.next_u32() as usize % longest));
                out.write_all(line.as_bytes()).unwrap();
                text += &line;
            }
            if is_finished {
                out.finish().unwrap();
                assert_eq!(writes.0.concat(), text.as_bytes());
                writes.0.pop();
            }

            for write in writes.0 {
                let write = String::from_utf8(write).unwrap();
                assert!(write.len() <= MAX_WRITE, "seed {seed}: a pipe may cut a write");
                assert!(!write.ends_with(['}', '\n']), "seed {seed}: a cut export looks whole");
            }
        }
    }
}
