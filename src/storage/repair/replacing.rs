//! Replaces a data directory crash-safely, and keeps the old one under another name.
//!
//! Let the directory be `1`, and the name that it gets `1.damaged-1`. The steps, each durable
//! before the next:
//!
//! 1. What an interrupted attempt has left is removed: `1.healing`, and `1.healed`, which is first
//!    renamed to `1.healing`.
//! 2. The new directory is made under the name `1.healing`, with all that it is to hold.
//! 3. It is complete: `1.healing` is renamed to `1.healed`.
//! 4. `1` is renamed to `1.damaged-1`.
//! 5. `1.healed` is renamed to `1`.
//!
//! A directory that cannot be renamed is left to [`in_place`].
//!
//! # What a crash may leave on disk
//!
//! - *Before step 4* the directory is as it was, and the next start decides again.
//! - *Between steps 4 and 5* there is no directory `1`. A node that started there would make a new
//!   one, and forget why. So every start looks for a complete directory first, and takes step 5:
//!   see [`finish_interrupted`]. Only a directory that has got through step 2 has such a name.
//! - *After step 5* all is done.
//!
//! If an operator removes `1` after a crash before step 4, the next start finds a complete
//! directory of an earlier attempt. That is safe when a damaged directory was to be replaced,
//! because the new one counts no more than an empty one. It is not safe for a recovery, which
//! starts a new cluster, so only [`finish_recovery`] installs that directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::storage::disk::{DataDir, Disk, Parent, RealParent};
use crate::storage::error::{StorageError, at};
use crate::storage::layout::{BEFORE_RECOVER, DAMAGED};

use super::in_place;

/// Why a directory is replaced: the names of the new one follow from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The directory is damaged.
    Healing,
    /// A majority of the cluster is lost.
    Recovering,
}

impl Purpose {
    fn stem(self) -> &'static str {
        match self {
            Self::Healing => DAMAGED,
            Self::Recovering => BEFORE_RECOVER,
        }
    }
}

/// The first name for the old files that is not taken.
pub(super) fn free_name(
    stem: &str,
    is_taken: impl Fn(&str) -> Result<bool, StorageError>,
) -> Result<String, StorageError> {
    let mut number = 1;
    loop {
        let is_numbered = number > 1 || stem == DAMAGED;
        let name = if is_numbered { format!("{stem}-{number}") } else { stem.into() };
        if !is_taken(&name)? {
            return Ok(name);
        }
        number += 1;
    }
}

/// A data directory that is to be replaced, by its name in the parent directory.
#[derive(Clone)]
pub(super) struct Place {
    pub(super) parent: Arc<dyn Parent>,
    pub(super) name: String,
}

impl Place {
    /// The data directory at this path, which must be there. Links on the way to it are followed,
    /// so that the directory is replaced where it lies.
    pub(super) fn of(path: &Path) -> Result<Self, StorageError> {
        let real = std::fs::canonicalize(path).map_err(at(path, "open the data directory"))?;
        Self::named(&real)
    }

    /// The data directory at this path, which need not be there.
    fn named(path: &Path) -> Result<Self, StorageError> {
        let name = path.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| StorageError::Unusable {
            path: path.to_path_buf(),
            problem: "it cannot be renamed".into(),
            advice: "Give it a name of its own, which is UTF-8",
        })?;
        let above = path.parent().unwrap_or(Path::new(""));
        Ok(Self { parent: Arc::new(RealParent::new(above)), name: name.into() })
    }

    pub(super) fn path(&self) -> PathBuf {
        self.parent.path().join(&self.name)
    }

    fn with(&self, ending: &str) -> String {
        format!("{}.{ending}", self.name)
    }

    /// The names of the new directory: while it is made, and when it is complete.
    fn names(&self, purpose: Purpose) -> (String, String) {
        match purpose {
            Purpose::Healing => (self.with("healing"), self.with("healed")),
            Purpose::Recovering => (self.with("recovering"), self.with("recovered")),
        }
    }

    fn has(&self, name: &str) -> Result<bool, StorageError> {
        let path = self.parent.path().join(name);
        self.parent.has(name).map_err(at(&path, "look for"))
    }

    /// Takes all the steps: `make` fills the new directory, and all that it wrote must be durable
    /// when it returns. Until then the directory that is replaced is as it was. Also returns where
    /// the old files are.
    ///
    /// The caller has locked the directory that is replaced, and keeps the lock meanwhile.
    pub(super) fn replace<T>(
        &self,
        purpose: Purpose,
        make: impl FnOnce(Arc<dyn Disk>) -> Result<T, StorageError>,
    ) -> Result<(PathBuf, T), StorageError> {
        if self.parent.is_pinned(&self.name) {
            return self.replace_in_place(purpose, make);
        }

        let aside = self.with(&free_name(purpose.stem(), |name| self.has(&self.with(name)))?);
        // Clean up after both purposes: the next start must find only this replacement.
        for purpose in [Purpose::Healing, Purpose::Recovering] {
            self.remove_left(purpose)?;
        }

        let (making, complete) = self.names(purpose);
        let made = make(self.parent.open_successor(&making, &self.name)?)?;
        self.rename(&making, &complete)?;

        if let Err(error) = self.parent.rename(&self.name, &aside) {
            use io::ErrorKind::{CrossesDevices, PermissionDenied, ResourceBusy};
            if !matches!(error.kind(), CrossesDevices | PermissionDenied | ResourceBusy) {
                return Err(at(&self.path(), "rename")(error));
            }

            // Only a failed rename reveals a bind mount, or a directory in a lower overlay layer.
            // The new files are then copied into the old directory. Their source is first marked
            // as incomplete, so that no start installs a second directory with the same id.
            self.rename(&complete, &making)?;
            let copy =
                |new| copy_files(&DataDir::new(self.parent.look(&making)?), &DataDir::new(new));
            let (aside, ()) = self.replace_in_place(purpose, copy)?;
            self.remove(&making)?;
            return Ok((aside, made));
        }

        self.sync()?;
        self.rename(&complete, &self.name)?;
        Ok((self.parent.path().join(aside), made))
    }

    fn replace_in_place<T>(
        &self,
        purpose: Purpose,
        make: impl FnOnce(Arc<dyn Disk>) -> Result<T, StorageError>,
    ) -> Result<(PathBuf, T), StorageError> {
        let disk = self.parent.reopen(&self.name)?;
        let names = DataDir::new(disk.clone()).list()?;
        let aside = free_name(purpose.stem(), |name| Ok(names.iter().any(|taken| taken == name)))?;
        let made = in_place::replace(disk, Some(&aside), make)?;
        Ok((self.path().join(aside), made))
    }

    /// Finishes an interrupted recovery. Returns whether there was one to finish.
    fn finish_recovery(&self) -> Result<bool, StorageError> {
        if !self.has(&self.name)? {
            return self.finish(Purpose::Recovering);
        }

        let locked = match self.parent.look(&self.name) {
            // A node runs on it, so nothing is left to finish.
            Err(StorageError::Locked { .. }) => return Ok(false),
            disk => DataDir::new(disk?),
        };

        let is_recovering = in_place::is_recovering(&locked)?;
        if is_recovering {
            in_place::finish(&DataDir::new(self.parent.reopen(&self.name)?))?;
        }
        Ok(is_recovering)
    }

    /// Removes what an interrupted attempt has left. A complete directory first loses its name: a
    /// crash may interrupt its removal, too.
    fn remove_left(&self, purpose: Purpose) -> Result<(), StorageError> {
        let (making, complete) = self.names(purpose);
        self.remove(&making)?;
        if self.has(&complete)? {
            self.rename(&complete, &making)?;
            self.remove(&making)?;
        }
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), StorageError> {
        if !self.has(name)? {
            return Ok(());
        }
        let path = self.parent.path().join(name);
        self.parent.remove(name).map_err(at(&path, "remove"))?;
        self.sync()
    }

    /// Renames a directory, durably.
    fn rename(&self, from: &str, to: &str) -> Result<(), StorageError> {
        let path = self.parent.path().join(to);
        let renamed = self.parent.rename(from, to);
        renamed.map_err(at(&path, "rename a directory to"))?;
        self.sync()
    }

    fn sync(&self) -> Result<(), StorageError> {
        let synced = self.parent.sync();
        synced.map_err(at(self.parent.path(), "sync the directory"))
    }

    /// Takes the last step, if a crash came before it. Returns whether it did.
    pub(super) fn finish(&self, purpose: Purpose) -> Result<bool, StorageError> {
        let (_, complete) = self.names(purpose);
        if self.has(&self.name)? || !self.has(&complete)? {
            return Ok(false);
        }
        match self.rename(&complete, &self.name) {
            // Another process was faster.
            Err(error) if error.is_not_found() => Ok(false),
            renamed => renamed.map(|()| true),
        }
    }
}

/// Copies all files, durably.
fn copy_files(from: &DataDir, to: &DataDir) -> Result<(), StorageError> {
    const CHUNK: usize = 1 << 20;
    for name in from.list()? {
        let source = from.open(&name)?;
        let len = source.len()?;
        to.create(&name, |file| {
            (0..len).step_by(CHUNK).try_for_each(|offset| {
                let mut bytes = vec![0; (len - offset).min(CHUNK as u64) as usize];
                source.read(&mut bytes, offset)?;
                file.write(&bytes, offset)
            })
        })?;
    }
    Ok(())
}

/// To be called before a node's data directory is opened, or made: takes the last step of replacing
/// it, if a crash came before that.
///
/// # Errors
/// [`StorageError::Unusable`] if a recovery of the directory was interrupted; [`StorageError::Io`].
pub fn finish_interrupted(dir: &Path) -> Result<(), StorageError> {
    // A directory without a name of its own, such as `/`, is never replaced.
    match Place::named(&linked(dir)) {
        Ok(place) => place.finish_interrupted(),
        Err(_) => Ok(()),
    }
}

/// Like [`finish_interrupted`], for the directory of this name in `parent`.
pub(in crate::storage) fn finish_interrupted_in(
    parent: Arc<dyn Parent>,
    name: &str,
) -> Result<(), StorageError> {
    let name = name.to_string();
    Place { parent, name }.finish_interrupted()
}

/// Resolves a symbolic link, even a dangling one.
fn linked(path: &Path) -> PathBuf {
    match std::fs::read_link(path) {
        Ok(target) => path.parent().unwrap_or(Path::new("")).join(target),
        Err(_) => path.to_path_buf(),
    }
}

impl Place {
    fn finish_interrupted(&self) -> Result<(), StorageError> {
        if self.finish(Purpose::Healing)? {
            let dir = self.path();
            log::info!("{} was set aside, and replaced by a new directory", dir.display());
        }

        let (_, recovered) = self.names(Purpose::Recovering);
        if self.has(&self.name)? || !self.has(&recovered)? {
            return Ok(());
        }
        Err(StorageError::Unusable {
            path: self.parent.path().join(recovered),
            problem: format!(
                "the recovery that was replacing {} with it was interrupted",
                self.path().display()
            ),
            advice: "Repeat `kvnode recover`, which finishes it",
        })
    }
}

/// The new directory of a recovery that was interrupted before its last step, if any. It may be
/// stale, because the node may have run on its old directory since.
///
/// # Errors
/// [`StorageError::Io`].
pub fn interrupted_recovery(dir: &Path) -> Result<Option<PathBuf>, StorageError> {
    let Ok(place) = Place::named(&linked(dir)) else {
        return Ok(None);
    };
    let (_, complete) = place.names(Purpose::Recovering);
    let is_left = !place.has(&place.name)? && place.has(&complete)?;
    Ok(is_left.then(|| place.parent.path().join(complete)))
}

/// Finishes a recovery that was interrupted after its new files were complete and the old ones were
/// given up. Returns whether there was such a recovery.
///
/// # Errors
/// [`StorageError::Io`].
pub fn finish_recovery(dir: &Path) -> Result<bool, StorageError> {
    match Place::named(&linked(dir)) {
        Ok(place) => place.finish_recovery(),
        Err(_) => Ok(false),
    }
}

/// Like [`finish_recovery`], for the directory of this name in `parent`.
///
/// # Errors
/// As [`finish_recovery`].
#[cfg(test)]
pub fn finish_recovery_in(parent: Arc<dyn Parent>, name: &str) -> Result<bool, StorageError> {
    let name = name.to_string();
    Place { parent, name }.finish_recovery()
}
