//! Saves input in `TMPDIR`, so that it can be checked or sorted before it is imported.

use std::fs::File;
use std::io::{self, Read, Seek, Write};

use crate::cli::interrupt::Interrupt;
pub(super) use crate::storage::check_space;
use crate::storage::unlinked_file;

/// An input of less than this needs no file.
const CHUNK_BYTES: u64 = 4 << 20;

/// The start of an input, or all of it: the bytes in `file`, followed by `tail`.
#[derive(Default)]
pub struct Spool {
    file: Option<File>,
    /// The valid bytes of the file. A failed write may have left more.
    file_bytes: u64,
    tail: Vec<u8>,
    /// Why the rest of the input is unread, if it is.
    pub incomplete: Option<String>,
}

impl Spool {
    /// Reads to the end, or until about `limit` bytes or half of the space in `TMPDIR` are taken.
    pub fn fill(input: &mut dyn Read, limit: u64, interrupt: &Interrupt) -> io::Result<Self> {
        let mut spool = Self::default();
        while spool.incomplete.is_none() {
            let read = (&mut *input).take(CHUNK_BYTES).read_to_end(&mut spool.tail)?;
            if (read as u64) < CHUNK_BYTES {
                break;
            }

            spool.incomplete = if interrupt.is_set() {
                Some("cancelled".into())
            } else if spool.len() > limit {
                Some("it is much larger than the quota".into())
            } else {
                let saved = spool.save_tail();
                saved.err().map(|error| format!("cannot save it in TMPDIR: {error}"))
            };
        }
        Ok(spool)
    }

    pub fn len(&self) -> u64 {
        self.file_bytes + self.tail.len() as u64
    }

    /// Reads the saved bytes from their start.
    pub fn reader(&self) -> io::Result<Box<dyn Read + '_>> {
        let Some(mut file) = self.file.as_ref() else {
            return Ok(Box::new(&self.tail[..]));
        };
        file.rewind()?;
        Ok(Box::new(file.take(self.file_bytes).chain(&self.tail[..])))
    }

    fn save_tail(&mut self) -> io::Result<()> {
        let bytes = self.len();
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(unlinked_file()?),
        };

        check_space(file, bytes)?;
        file.write_all(&self.tail)?;
        self.file_bytes = bytes;
        self.tail.clear();
        Ok(())
    }
}

/// Appends to an [unlinked file](unlinked_file), within [its space](check_space).
pub struct Appender {
    pub file: File,
    pub len: u64,
}

impl Appender {
    pub fn new() -> io::Result<Self> {
        let file = unlinked_file().map_err(unsaved)?;
        Ok(Self { file, len: 0 })
    }
}

impl Write for Appender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let checked = check_space(&self.file, self.len + bytes.len() as u64);
        let written = checked.and_then(|()| self.file.write(bytes)).map_err(unsaved)?;
        self.len += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn unsaved(error: io::Error) -> io::Error {
    io::Error::other(format!("its data cannot be saved in TMPDIR: {error}"))
}
