//! Reads a snapshot back. Each piece is verified before any byte of it is returned.

use std::io;

use crate::storage::block::BLOCK;
use crate::storage::disk::NamedFile;
use crate::storage::error::StorageError;
use crate::storage::options::PIECE;

use super::SnapshotInfo;
use super::format::{Footer, PIECE_HEADER, SnapshotHeader, SnapshotOwner, damaged, decompress};
use crate::storage::resize_zeroed;

/// Reads the state from a snapshot, through [`io::Read`].
///
/// All of the state can be read even if the snapshot's file is removed meanwhile. If the file is
/// damaged, reading ends with an error that wraps a [`StorageError`], before the first byte of an
/// invalid piece. If pieces are missing, reading ends with such an error instead of an end of file.
pub struct SnapshotReader {
    file: NamedFile,
    info: SnapshotInfo,
    /// The footer of the file, which is read before the first piece.
    footer: Footer,
    /// The footer computed from the pieces that have been read. After the last piece it must equal
    /// `footer`.
    so_far: Footer,
    /// Where in the file the next piece starts, and where the last piece ends: `at <= end`, in
    /// bytes.
    at: u64,
    end: u64,
    /// The current piece; before the first one, the state's extension.
    piece: Vec<u8>,
    /// How many bytes of the current piece have been returned to the caller of `read`.
    taken: usize,
}

impl SnapshotReader {
    pub(super) fn new(file: NamedFile, owner: &SnapshotOwner) -> Result<Self, StorageError> {
        let len = file.len()?;
        let block = BLOCK as u64;
        if len < 2 * block {
            return Err(damaged(&file, len, "its end is missing"));
        }

        let header = SnapshotHeader::read(&file)?;
        if let Some(problem) = header.owner_mismatch(owner) {
            return Err(damaged(&file, 0, problem));
        }

        let (footer, extension) = Footer::read(&file, len)?;
        Ok(Self {
            info: header.info(len),
            footer,
            so_far: Footer::of(&header),
            at: block,
            end: len - block,
            piece: extension,
            taken: 0,
            file,
        })
    }

    /// The last entry, the length and the time of writing of the snapshot.
    pub fn info(&self) -> &SnapshotInfo {
        &self.info
    }

    /// The length of the state in bytes, before compression.
    pub(crate) fn state_bytes(&self) -> u64 {
        self.footer.state_bytes
    }

    /// Reads and verifies the next piece, from the disk and not from the page cache. Returns how
    /// many bytes the piece takes; `None` at the end of a whole snapshot.
    pub(in crate::storage) fn verify_next(&mut self) -> Result<Option<u64>, StorageError> {
        let at = self.at;
        let max_len = (PIECE_HEADER + PIECE) as u64;
        self.file.forget(at, max_len);
        let has_piece = self.next_piece();
        self.file.forget(at, max_len);
        Ok(has_piece?.then(|| self.at - at))
    }

    /// Reads the rest of the snapshot and verifies every piece of it.
    pub(in crate::storage) fn verify(mut self) -> Result<SnapshotInfo, StorageError> {
        while self.next_piece()? {}
        Ok(self.info)
    }

    /// Reads and verifies the next piece, which replaces the current one. Returns false at the end
    /// of the state; an error if the footer does not match the pieces.
    fn next_piece(&mut self) -> Result<bool, StorageError> {
        let bad = |problem: &str| damaged(&self.file, self.at, problem);
        if self.at == self.end {
            let whole = self.so_far == self.footer;
            return if whole {
                Ok(false)
            } else {
                Err(bad("its footer does not match its contents"))
            };
        }

        let start = self.at + PIECE_HEADER as u64;
        if start > self.end {
            return Err(bad("a piece is cut off"));
        }
        let mut header = [0; PIECE_HEADER];
        self.file.read(&mut header, self.at)?;
        let [len, state_len, checksum] =
            [0, 4, 8].map(|at| u32::from_le_bytes([0, 1, 2, 3].map(|i| header[at + i])));
        let end = start + u64::from(len);
        let state_len = state_len as usize;
        // The checksum cannot be verified before the piece is read, so the lengths are bounded
        // first. A damaged length could otherwise allocate gigabytes.
        if len == 0 || len as usize > state_len || state_len > PIECE || end > self.end {
            return Err(bad("the length of a piece is malformed"));
        }

        // The buffer is taken out of `self` until the piece is verified, and the position advances
        // last. A `read` after an error thus returns no unverified byte, and retries this piece.
        self.piece.clear();
        self.taken = 0;
        let mut piece = std::mem::take(&mut self.piece);
        resize_zeroed(&mut piece, len as usize);
        self.file.read(&mut piece, start)?;

        let mut so_far = self.so_far;
        let fits = so_far.add(&header[..8], state_len, &piece) == checksum;
        if !fits {
            let problem = "the checksum of a piece does not match its contents";
            return Err(damaged(&self.file, self.at, problem));
        }

        if piece.len() < state_len {
            piece = decompress(&piece, state_len)
                .map_err(|problem| damaged(&self.file, self.at, problem))?;
        }

        self.piece = piece;
        self.so_far = so_far;
        self.at = end;
        Ok(true)
    }
}

/// Only rewinds.
impl io::Seek for SnapshotReader {
    fn seek(&mut self, to: io::SeekFrom) -> io::Result<u64> {
        if to != io::SeekFrom::Start(0) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let header = SnapshotHeader::read(&self.file).map_err(io::Error::other)?;
        let (_, extension) = Footer::read(&self.file, self.info.bytes).map_err(io::Error::other)?;
        self.so_far = Footer::of(&header);
        self.at = BLOCK as u64;
        self.piece = extension;
        self.taken = 0;
        Ok(0)
    }
}

impl io::Read for SnapshotReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        if self.taken == self.piece.len() && !self.next_piece().map_err(io::Error::other)? {
            return Ok(0);
        }

        let rest = &self.piece[self.taken..];
        let len = rest.len().min(buffer.len());
        buffer[..len].copy_from_slice(&rest[..len]);
        self.taken += len;
        Ok(len)
    }
}
