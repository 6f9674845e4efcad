//! Ends a replay before it takes the memory of others, such as the node in whose pod it runs.

use std::io::{self, Read, Seek, SeekFrom};

use crate::cli::error::Failure;
use crate::cli::output::format::size;
use crate::memory::process::{free_bytes, resident_bytes};

#[derive(Clone, Copy)]
pub(super) struct MemoryGuard {
    /// The most resident bytes of this process.
    limit: u64,
}

impl MemoryGuard {
    pub fn new() -> Self {
        let free = free_bytes().zip(resident_bytes());
        Self { limit: free.map_or(u64::MAX, |(free, resident)| resident + free / 4 * 3) }
    }

    pub fn check(self) -> Result<(), Failure> {
        match resident_bytes() {
            Some(resident) if resident > self.limit => Err(self.exceeded()),
            _ => Ok(()),
        }
    }

    pub fn exceeded(self) -> Failure {
        Failure::no(format!(
            "nothing was changed: the replay needs as much memory as the store had, and only {} are \
             to spare here. Run kvcli on a machine with more",
            size(self.limit)
        ))
    }
}

/// A reader that fails with `OutOfMemory` once the limit is exceeded.
pub(super) struct Guarded<R>(pub R, pub MemoryGuard);

impl<R: Read> Read for Guarded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.check().map_err(|_| io::ErrorKind::OutOfMemory)?;
        self.0.read(buffer)
    }
}

impl<R: Seek> Seek for Guarded<R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.0.seek(to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guarded_reader_fails_only_beyond_its_limit() {
        let read = |limit| Guarded(&b"a"[..], MemoryGuard { limit }).read(&mut [0; 2]);
        assert_eq!(read(u64::MAX).unwrap(), 1);
        assert_eq!(read(0).unwrap_err().kind(), io::ErrorKind::OutOfMemory);
    }
}
