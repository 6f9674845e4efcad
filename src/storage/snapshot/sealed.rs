//! The last step for a snapshot that this node took or received: its file gets the final name,
//! durably.

use std::sync::atomic::Ordering;

use crate::storage::disk::NamedFile;
use crate::storage::error::StorageError;

use super::{KEPT, SnapshotInfo, SnapshotReader, Snapshots, name};

/// A snapshot whose file is complete and durable, but has a name that ends in `.new`. If this value
/// is dropped, or the node crashes, the snapshot does not take effect.
pub struct Sealed {
    pub(super) snapshots: Snapshots,
    pub(super) temp: UnfinishedFile,
    pub(super) info: SnapshotInfo,
}

impl Sealed {
    /// Reads the snapshot before it takes effect.
    pub(crate) fn open(&self) -> Result<SnapshotReader, StorageError> {
        let shared = &self.snapshots.shared;
        SnapshotReader::new(shared.dir.open(self.temp.name())?, &shared.owner)
    }

    /// Renames the file to its final name and syncs the directory. Then removes all snapshots but
    /// the newest two. Only one thread at a time does this.
    ///
    /// The log is cut, or is reset after the snapshot's last entry, only after this has returned. A
    /// crash before the sync of the directory may undo the rename; then the log is still complete
    /// without this snapshot.
    ///
    /// # Errors
    /// [`StorageError::Superseded`] if there is a newer snapshot by now; [`StorageError::Io`].
    /// After an error this snapshot does not exist. Only if the sync of the directory failed, it
    /// may exist after a restart.
    pub fn place(self) -> Result<SnapshotInfo, StorageError> {
        let Self { snapshots, temp, info } = self;
        let shared = snapshots.shared.clone();
        let _placing = shared.placing.lock();
        snapshots.check_new(info.meta.last)?;

        temp.keep(&name(info.meta.last))?;
        shared.dir.sync()?;

        // The directory is synced, so no crash can undo the rename, and the log may be cut up to
        // this snapshot.
        let oldest_kept = {
            let mut kept = shared.kept.lock();
            kept.push(info.clone());
            let excess = kept.len().saturating_sub(KEPT);
            kept.drain(..excess);
            // As long as there are fewer, a snapshot that was skipped because it could not be read
            // may be the only one to start from if the new one is damaged.
            (kept.len() == KEPT).then(|| kept[0].meta.last)
        };

        if let Some(oldest_kept) = oldest_kept
            && let Err(error) = snapshots.remove_before(oldest_kept)
        {
            // An old snapshot that stays takes only space, and the next snapshot tries again to
            // remove it.
            log::warn!(
                "an old snapshot is left and takes up space until the next one is taken: {error}"
            );
        }
        Ok(info)
    }
}

/// An incomplete snapshot's file, whose name ends in `.new`. The file is removed when this value is
/// dropped, unless [`keep`](Self::keep) has renamed it.
pub(super) struct UnfinishedFile {
    snapshots: Snapshots,
    name: String,
    pub(super) file: NamedFile,
    /// How many bytes of the file are synced, and how many more may be written before the next
    /// sync.
    synced: u64,
    sync: u64,
    /// The length of the file, as far as it is counted in [`Snapshots::unfinished_bytes`].
    len: u64,
    kept: bool,
}

impl UnfinishedFile {
    pub(super) fn create(snapshots: &Snapshots, name: String) -> Result<Self, StorageError> {
        let dir = &snapshots.shared.dir;
        Ok(Self {
            file: dir.create_unfinished(&name)?,
            snapshots: snapshots.clone(),
            len: 0,
            name,
            synced: 0,
            sync: snapshots.shared.writing.sync,
            kept: false,
        })
    }

    /// Writes bytes at offset `at`, and syncs the file if enough has been written since the last
    /// sync.
    pub(super) fn write(&mut self, bytes: &[u8], at: u64) -> Result<(), StorageError> {
        self.file.write(bytes, at)?;

        let end = at + bytes.len() as u64;
        let added = end.saturating_sub(self.len);
        self.len += added;
        self.snapshots.shared.unfinished.fetch_add(added, Ordering::Relaxed);

        if end - self.synced >= self.sync {
            self.file.sync()?;
            self.synced = end;
        }
        Ok(())
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Renames the file to its final name. The directory has to be synced afterwards, because a
    /// crash before that may undo the rename.
    pub(super) fn keep(mut self, name: &str) -> Result<(), StorageError> {
        self.snapshots.shared.dir.rename(&self.name, name)?;
        self.kept = true;
        Ok(())
    }
}

impl Drop for UnfinishedFile {
    fn drop(&mut self) {
        self.snapshots.shared.unfinished.fetch_sub(self.len, Ordering::Relaxed);
        if !self.kept {
            // If the file cannot be removed now, the next start removes it.
            let _ = self.snapshots.shared.dir.remove(&self.name);
        }
    }
}
