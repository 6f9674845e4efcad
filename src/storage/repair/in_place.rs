//! Replaces the files of a data directory without renaming it or writing to its parent.
//!
//! That also works on a mount point. The steps, each durable before the next:
//!
//! 1. Staged files of an earlier attempt are removed.
//! 2. The new files are written, each with `staged.` before its name.
//! 3. The file `replacing` is created. It holds the name of a subdirectory, or nothing if there are
//!    no old files. This is the commit point.
//! 4. The old files are moved into that subdirectory.
//! 5. `replacing` is renamed to `installing`: from now on, a file without the prefix is a new one.
//! 6. The staged files lose their prefix.
//! 7. `installing` is removed.
//!
//! The lock file stays, so the directory is locked throughout.
//!
//! # What a crash may leave on disk
//!
//! - *Before step 3* the old files are untouched, and the next start removes the staged ones. If
//!   there are only staged files, a restore was interrupted, and no node starts.
//! - *From step 3 on* the next start takes the remaining steps. Until then the directory holds an
//!   incomplete set of files, and commands that only read refuse it.

use std::path::PathBuf;
use std::sync::Arc;

use crate::storage::disk::{DataDir, Disk, Prefixed};
use crate::storage::error::StorageError;
use crate::storage::layout::{BEFORE_RECOVER, DAMAGED, is_node_file, is_set_aside};

const STAGED: &str = "staged.";
const REPLACING: &str = "replacing";
const INSTALLING: &str = "installing";

/// As [`replace`], with the first free name that begins with `stem`. Also returns where the old
/// files are.
pub(super) fn set_aside<T>(
    disk: Arc<dyn Disk>,
    stem: &str,
    make: impl FnOnce(Arc<dyn Disk>) -> Result<T, StorageError>,
) -> Result<(PathBuf, T), StorageError> {
    let names = DataDir::new(disk.clone()).list()?;
    let mut candidates = (1..).map(|number| match number {
        1 if stem != DAMAGED => stem.into(),
        _ => format!("{stem}-{number}"),
    });
    let aside = candidates.find(|name| !names.contains(name)).expect("there is a free number");
    Ok((disk.dir().join(&aside), replace(disk, Some(&aside), make)?))
}

/// Takes all the steps. `make` writes the new files, which must be durable when it returns. The
/// caller holds the directory's lock.
pub(in crate::storage) fn replace<T>(
    disk: Arc<dyn Disk>,
    aside: Option<&str>,
    make: impl FnOnce(Arc<dyn Disk>) -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let dir = DataDir::new(disk.clone());
    remove_staged(&dir, &dir.list()?)?;
    dir.sync()?;

    let prefix = STAGED;
    let made = make(Arc::new(Prefixed { disk, prefix })).inspect_err(|_| {
        // Frees the space. If this fails too, the next attempt removes the files.
        let _ = dir.list().and_then(|names| remove_staged(&dir, &names));
    })?;

    let aside = aside.unwrap_or_default();
    dir.create(REPLACING, |file| file.write(aside.as_bytes(), 0))?;
    finish(&dir)?;
    Ok(made)
}

/// Takes the remaining steps of a committed replacement, if there is one. Returns the names in the
/// directory afterwards.
pub(in crate::storage) fn finish(dir: &DataDir) -> Result<Vec<String>, StorageError> {
    let names = dir.list()?;
    if !is_committed(&names) {
        return Ok(names);
    }

    // A process that was killed may not have synced its last step.
    dir.sync()?;

    // Steps 4 and 5.
    if let Some(aside) = dir.read_if_present(REPLACING)? {
        let aside = String::from_utf8_lossy(&aside);
        if is_set_aside(&aside) {
            let mut old = names.clone();
            old.retain(|name| is_node_file(name) && staged(name).is_none());
            dir.move_into(&aside, &old)?;
            dir.sync()?;
        } else if !aside.is_empty() {
            return Err(StorageError::Unusable {
                path: dir.path().join(REPLACING),
                problem: "it does not name a subdirectory for the old files".into(),
                advice: "Check the disk, and give the node an empty data directory",
            });
        }
        dir.rename(REPLACING, INSTALLING)?;
        dir.sync()?;
    }

    // Step 6.
    for name in &names {
        if let Some(final_name) = staged(name) {
            dir.rename(name, final_name)?;
        }
    }
    dir.sync()?;

    // Step 7.
    dir.remove(INSTALLING)?;
    dir.sync()?;
    dir.list()
}

/// Takes the remaining steps of a committed replacement, as opening a real directory does.
///
/// # Errors
/// [`StorageError::Io`].
#[cfg(any(test, feature = "unstable"))]
pub fn finish_replacement(disk: Arc<dyn Disk>) -> Result<(), StorageError> {
    finish(&DataDir::new(disk)).map(drop)
}

pub(super) fn is_committed(names: &[String]) -> bool {
    names.iter().any(|name| name == REPLACING || name == INSTALLING)
}

/// Whether a recovery was interrupted after its commit point.
pub(super) fn is_recovering(dir: &DataDir) -> Result<bool, StorageError> {
    let aside = dir.read_if_present(REPLACING)?;
    let aside = aside.or(dir.read_if_present(INSTALLING)?);
    Ok(aside.is_some_and(|aside| aside.starts_with(BEFORE_RECOVER.as_bytes())))
}

/// The final name of a staged file; `None` for any other file.
fn staged(name: &str) -> Option<&str> {
    name.strip_prefix(STAGED).filter(|final_name| is_node_file(final_name))
}

/// Whether an attempt that did not reach its commit point has left this file.
pub(in crate::storage) fn is_leftover(name: &str) -> bool {
    staged(name).is_some() || name.strip_suffix(".new") == Some(REPLACING)
}

/// Removes the leftovers among `names`. The directory has to be synced afterwards.
pub(in crate::storage) fn remove_staged(
    dir: &DataDir,
    names: &[String],
) -> Result<(), StorageError> {
    let mut leftovers = names.iter().filter(|name| is_leftover(name));
    leftovers.try_for_each(|name| dir.remove(name))
}

/// Refuses to read a directory whose files are partly replaced.
pub(in crate::storage) fn check_complete(
    dir: &DataDir,
    names: &[String],
) -> Result<(), StorageError> {
    if !is_committed(names) {
        return Ok(());
    }
    Err(StorageError::Unusable {
        path: dir.path().to_path_buf(),
        problem: "a restore, recovery or self-repair has not finished renaming its files".into(),
        advice: "Start the node, which finishes it",
    })
}

/// Refuses to start empty in a directory that a restore was filling.
pub(in crate::storage) fn check_nothing_staged(
    dir: &DataDir,
    names: &[String],
) -> Result<(), StorageError> {
    if names.iter().all(|name| staged(name).is_none()) {
        return Ok(());
    }
    Err(StorageError::Unusable {
        path: dir.path().to_path_buf(),
        problem: "a restore into it was interrupted".into(),
        advice: "Repeat `kvnode restore`, or remove the files staged.* to start without the backup",
    })
}
