//! Reads the archives of one cluster's nodes as one log. Nothing is changed, and nodes may run.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Span, file_name, frames, last_after_damage, merged, parse_name};
use crate::raft::{Entry, Index};
use crate::storage::disk::{DataDir, Disk, NamedFile};
use crate::storage::error::StorageError;
use crate::storage::{Identity, SnapshotInfo, SnapshotReader, backup};

/// A backup from which entries can be replayed.
pub(crate) struct Base {
    pub path: PathBuf,
    pub info: SnapshotInfo,
    /// Its node is 0: a backup belongs to none.
    pub identity: Identity,
}

impl Base {
    /// Checks the header and the footer.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        let (owner, reader) = backup::open(path)?;
        Ok(Self {
            path: path.into(),
            info: reader.info().clone(),
            identity: Identity { cluster: owner.cluster, node: 0, machine: owner.machine },
        })
    }

    /// The last entry in the backup.
    pub fn index(&self) -> Index {
        self.info.meta.last.index
    }

    pub fn read(&self) -> Result<SnapshotReader, StorageError> {
        let (_, reader) = backup::open(&self.path)?;
        Ok(reader)
    }

    /// Up to `max` bytes of the file.
    pub fn read_chunk(&self, offset: u64, max: usize) -> Result<Vec<u8>, StorageError> {
        let mut bytes = vec![0; self.info.bytes.saturating_sub(offset).min(max as u64) as usize];
        backup::open_file(&self.path)?.read(&mut bytes, offset)?;
        Ok(bytes)
    }

    pub fn verify(&self) -> Result<(), StorageError> {
        self.read()?.verify().map(drop).map_err(backup::for_backup)
    }
}

struct LogFile {
    dir: DataDir,
    span: Span,
    /// An incomplete file is kept open, because its node may rename it.
    open: Option<NamedFile>,
}

/// The backups and the archived entries of one lineage.
#[derive(Default)]
pub(crate) struct Archive {
    /// Oldest first.
    bases: Vec<Base>,
    files: Vec<LogFile>,
    /// Whether a directory could not be read, so that [`last`](Self::last) may be too low.
    pub may_end_later: bool,
    damage: RefCell<BTreeSet<String>>,
}

impl Archive {
    /// What cannot be read is left out, and reported as [`damage`](Self::damage).
    pub fn open(backups: &[PathBuf], logs: impl IntoIterator<Item = Arc<dyn Disk>>) -> Self {
        let mut archive = Self::default();
        for path in backups {
            match Base::open(path) {
                Ok(base) => archive.bases.push(base),
                Err(error) => archive.note_damage(error.to_string()),
            }
        }
        archive.bases.sort_by_key(Base::index);

        for dir in logs.into_iter().map(DataDir::new) {
            // A running node renames and deletes files.
            let found = archive.list(&dir).or_else(|_| archive.list(&dir));
            match found {
                Ok(files) => archive.files.extend(files),
                Err(error) => {
                    archive.note_damage(error.to_string());
                    archive.may_end_later = true;
                }
            }
        }

        archive
    }

    fn list(&self, dir: &DataDir) -> Result<Vec<LogFile>, StorageError> {
        let mut files = Vec::new();
        for name in dir.list()? {
            let Some((first, mut last)) = parse_name(&name) else {
                continue;
            };

            // The name of an incomplete file lacks its last index, so its frames have to be read.
            let open = last.is_none().then(|| dir.open(&name)).transpose()?;
            if let Some(file) = &open {
                let mut bytes = Vec::new();
                file.read_all(&mut bytes)?;
                let (frames, rest) = frames(&bytes, first);
                last = frames.last().map(|frame| *frame.span.end());

                // Valid frames after an invalid one show damage, not a torn write. The span
                // includes them, so that a restore reports the gap and does not take it for the
                // end.
                let next = last.map_or(first, |last| last + 1);
                let later = last_after_damage(&bytes[bytes.len() - rest..], next);
                last = later.or(last);
                if rest > 0 && later.is_none() {
                    let path = file.path().display();
                    self.note_damage(format!(
                        "{path}: its last {rest} bytes, from entry {next} on, are incomplete or \
                         damaged"
                    ));
                }
            }

            files.extend(last.map(|last| LogFile { dir: dir.clone(), span: first..=last, open }));
        }
        Ok(files)
    }

    fn note_damage(&self, damage: String) {
        self.damage.borrow_mut().insert(damage);
    }

    /// What could not be read so far.
    pub fn damage(&self) -> Vec<String> {
        self.damage.borrow().iter().cloned().collect()
    }

    /// Oldest first.
    pub fn bases(&self) -> &[Base] {
        &self.bases
    }

    /// The backup up to this entry. Of several, one that is intact.
    pub fn base_at(&self, index: Index) -> Option<&Base> {
        let mut all = self.bases.iter().filter(|base| base.index() == index);
        let last = all.next_back();
        all.rfind(|base| base.verify().is_ok()).or(last)
    }

    /// The entries that the files' names promise, ascending.
    pub fn spans(&self) -> Vec<Span> {
        merged(self.files.iter().map(|file| file.span.clone()))
    }

    /// The last entry in a backup or in the log.
    pub fn last(&self) -> Index {
        let logged = self.files.iter().map(|file| *file.span.end());
        let all = logged.chain(self.bases.iter().map(Base::index));
        all.max().unwrap_or(0)
    }

    /// Visits the entries from `from` on, in order. Skips those that no file has intact, so the
    /// caller must look for gaps.
    pub fn for_each(&self, from: Index, mut visit: impl FnMut(&Entry) -> ControlFlow<()>) {
        let mut next = from;
        let mut unread = Vec::from_iter(&self.files);
        loop {
            unread.retain(|file| *file.span.end() >= next);
            let start = |place: &usize| (*unread[*place].span.start()).max(next);
            let Some(place) = (0..unread.len()).min_by_key(start) else {
                return;
            };

            let file = unread.swap_remove(place);
            match Self::read(file, &mut next, &mut visit) {
                Ok(ControlFlow::Break(())) => return,
                Ok(ControlFlow::Continue(())) => {}
                Err(damage) => self.note_damage(damage),
            }
        }
    }

    /// Visits a file's entries from the index `next` on, and moves `next` past each frame. After
    /// damage, another node's file then continues there, and no entry is visited twice.
    fn read(
        file: &LogFile,
        next: &mut Index,
        visit: &mut impl FnMut(&Entry) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, String> {
        let (first, last) = (*file.span.start(), *file.span.end());
        let mut bytes = Vec::new();
        let name = file_name(first, file.open.is_none().then_some(last));
        let read = match &file.open {
            Some(open) => open.read_all(&mut bytes),
            None => file.dir.open(&name).and_then(|opened| opened.read_all(&mut bytes)),
        };
        read.map_err(|error| error.to_string())?;

        let mut valid = first - 1;
        let (valid_frames, _) = frames(&bytes, first);
        for frame in valid_frames {
            // A running node may have appended frames since the file was listed. They lie beyond
            // `last`, and are skipped.
            if frame.span.end() >= next && valid < last {
                let Some(entries) = frame.entries() else {
                    break;
                };
                let skipped = next.saturating_sub(*frame.span.start()) as usize;
                *next = frame.span.end() + 1;
                if entries[skipped..].iter().try_for_each(&mut *visit).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            valid = *frame.span.end();
        }

        if valid < last {
            let path = file.dir.path().join(name);
            let from = valid + 1;
            let path = path.display();
            return Err(format!("{path}: entries {from} to {last} cannot be read"));
        }
        Ok(ControlFlow::Continue(()))
    }
}
