//! Writes a snapshot of this node's state. The file's name ends in `.new` until the file is
//! complete and durable.

use std::io;
use std::sync::atomic::Ordering;

use crate::raft::SnapshotMeta;
use crate::storage::block::{self, BLOCK};
use crate::storage::error::StorageError;
use crate::wire::codec::extension;

use super::format::{Compression, Footer, HEADER_MAGIC, PIECE_HEADER, SnapshotHeader, compress};
use super::sealed::{Sealed, UnfinishedFile};
use super::{SnapshotInfo, Snapshots};

/// Writes the state of a new snapshot, which it is given through [`io::Write`]. The snapshot takes
/// effect once [`finish`](Self::finish) has returned. If the writer is dropped before, the
/// incomplete file is removed.
pub struct SnapshotWriter {
    snapshots: Snapshots,
    temp: UnfinishedFile,
    header: SnapshotHeader,
    footer: Footer,
    /// The state's extension, for the footer; `None` until the first piece has been gathered.
    extension: Option<Vec<u8>>,
    /// The bytes of the state that the next piece of the file will hold.
    piece: Vec<u8>,
    /// Buffers for the compressed piece, and for the piece with its header.
    compressed: Vec<u8>,
    record: Vec<u8>,
    /// How many bytes of the snapshot's file have been written.
    at: u64,
    /// Whether an earlier write failed. A piece may be missing in the file then, so it cannot be
    /// completed.
    failed: bool,
}

impl SnapshotWriter {
    pub(super) fn new(
        snapshots: &Snapshots,
        meta: SnapshotMeta,
        name: String,
    ) -> Result<Self, StorageError> {
        let shared = &snapshots.shared;
        let header = SnapshotHeader {
            owner: shared.owner.clone(),
            meta,
            created_ms: shared.dir.now_ms(),
            salt: shared.dir.unique_id(),
            compression: Compression::Lz4,
        };

        let temp = UnfinishedFile::create(snapshots, name)?;
        temp.file.write(&block::seal(HEADER_MAGIC, &header), 0)?;
        shared.written.store(BLOCK as u64, Ordering::Relaxed);

        Ok(Self {
            snapshots: snapshots.clone(),
            footer: Footer::of(&header),
            extension: None,
            temp,
            header,
            piece: Vec::with_capacity(shared.writing.piece),
            compressed: Vec::new(),
            record: Vec::new(),
            at: BLOCK as u64,
            failed: false,
        })
    }

    /// Makes the snapshot durable and gives its file the final name. Then snapshots older than the
    /// newest two are removed.
    ///
    /// # Errors
    /// [`StorageError::Io`]; [`StorageError::Superseded`] if there is a newer snapshot by now.
    /// After an error this snapshot does not exist. Only if the sync of the directory failed, it
    /// may exist after a restart.
    pub fn finish(self) -> Result<SnapshotInfo, StorageError> {
        self.seal()?.place()
    }

    /// Completes the file, and makes it durable under a name that still ends in `.new`. After a
    /// crash the next start removes the file.
    pub fn seal(mut self) -> Result<Sealed, StorageError> {
        self.end_piece()?;
        let extension = self.extension.unwrap_or_default();
        let footer = self.footer.seal(&extension);
        self.temp.file.write(&footer, self.at)?;
        self.temp.file.sync()?;
        let info = self.header.info(self.at + BLOCK as u64);
        Ok(Sealed { snapshots: self.snapshots, temp: self.temp, info })
    }

    /// Compresses and writes the piece that has been gathered, if it is not empty.
    fn end_piece(&mut self) -> Result<(), StorageError> {
        if self.failed {
            return Err(StorageError::SnapshotBroken { path: self.temp.file.path().to_path_buf() });
        }

        if self.extension.is_none() {
            let len = extension::at_start(&self.piece).len();
            self.extension = Some(self.piece.drain(..len).collect());
        }
        if self.piece.is_empty() {
            return Ok(());
        }

        // Cleared at the end, so that an error on the way leaves the writer broken.
        self.failed = true;
        let state_len = self.piece.len();
        let bytes = compress(&self.piece, &mut self.compressed).unwrap_or(&self.piece);
        let mut header = [0; PIECE_HEADER];
        header[..4].copy_from_slice(&(bytes.len() as u32).to_le_bytes());
        header[4..8].copy_from_slice(&(state_len as u32).to_le_bytes());
        let checksum = self.footer.add(&header[..8], state_len, bytes);
        header[8..].copy_from_slice(&checksum.to_le_bytes());

        self.record.clear();
        self.record.extend_from_slice(&header);
        self.record.extend_from_slice(bytes);
        self.temp.write(&self.record, self.at)?;

        self.at += self.record.len() as u64;
        let written = &self.snapshots.shared.written;
        written.store(self.at, Ordering::Relaxed);
        self.piece.clear();
        self.failed = false;
        Ok(())
    }
}

impl io::Write for SnapshotWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let full = self.snapshots.shared.writing.piece;
        if self.piece.len() == full {
            self.end_piece().map_err(io::Error::other)?;
        }
        let len = bytes.len().min(full - self.piece.len());
        self.piece.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    /// Flushing does nothing, because only [`finish`](SnapshotWriter::finish) makes the snapshot
    /// durable.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
