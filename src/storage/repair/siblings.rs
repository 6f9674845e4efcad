//! What an interrupted self-repair or recovery of 0.10.0 or earlier has left beside a data
//! directory.
//!
//! Those releases made the new directory of `1` as `1.healing` or `1.recovering`, renamed it to
//! `1.healed` or `1.recovered` when it was complete, renamed `1` away, and then gave the new one
//! its name. After a crash before the last step there is no `1`, and a node must not start empty.
//!
//! A complete directory may also be stale: the crash came earlier, and the operator has removed `1`
//! since. That is safe for a self-repair, whose directory counts no more than an empty one. A
//! recovery starts a new cluster, so only the operator installs its directory.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::storage::error::{StorageError, at};

const HEALED: &str = "healed";
const RECOVERED: &str = "recovered";

/// Resolves a symbolic link, even a dangling one. `None` if the path has no name, such as `/`.
fn linked(path: &Path) -> Option<PathBuf> {
    let real = match fs::read_link(path) {
        Ok(target) => path.parent()?.join(target),
        Err(_) => path.into(),
    };
    Some(real.parent()?.join(real.file_name()?))
}

/// Unlike `Path::exists`, it follows no link, and does not take an error for a missing file.
fn exists(path: &Path) -> Result<bool, StorageError> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match fs::symlink_metadata(path) {
        Ok(_) => Ok(true),
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(false),
        Err(error) => Err(at(path, "look for")(error)),
    }
}

fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    File::open(to.join(".."))?.sync_all()
}

/// The complete sibling of a data directory that is missing.
fn successor(dir: &Path, extension: &str) -> Result<Option<PathBuf>, StorageError> {
    let Some(dir) = linked(dir) else {
        return Ok(None);
    };
    let complete = dir.with_added_extension(extension);
    Ok((!exists(&dir)? && exists(&complete)?).then_some(complete))
}

/// Gives a [`successor`] the name of its data directory. Returns whether there was one.
fn install(dir: &Path, extension: &str) -> Result<bool, StorageError> {
    let Some(complete) = successor(dir, extension)? else {
        return Ok(false);
    };
    match rename_durably(&complete, &complete.with_extension("")) {
        // Another process was faster.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        renamed => renamed.map(|()| true).map_err(at(dir, "rename a directory to")),
    }
}

/// To be called before a data directory is opened or created.
///
/// # Errors
/// [`StorageError::Unusable`] if a recovery of the directory was interrupted; [`StorageError::Io`].
pub fn finish_interrupted(dir: &Path) -> Result<(), StorageError> {
    if install(dir, HEALED)? {
        log::info!("{} was set aside, and replaced by a new directory", dir.display());
    }
    let Some(path) = interrupted_recovery(dir)? else {
        return Ok(());
    };
    Err(StorageError::Unusable {
        path,
        problem: format!(
            "the recovery that was replacing {} with it was interrupted",
            dir.display()
        ),
        advice: "Repeat `kvnode recover`, which finishes it",
    })
}

/// The new directory of a recovery that was interrupted before its last step, if any.
///
/// # Errors
/// [`StorageError::Io`].
pub fn interrupted_recovery(dir: &Path) -> Result<Option<PathBuf>, StorageError> {
    successor(dir, RECOVERED)
}

/// Takes that last step. Returns whether it was left to do.
pub(super) fn finish_recovery(dir: &Path) -> Result<bool, StorageError> {
    install(dir, RECOVERED)
}

/// Removes the unused new directories of a data directory that is about to be replaced.
pub(super) fn remove_stale(dir: &Path) -> Result<(), StorageError> {
    let Some(dir) = linked(dir) else {
        return Ok(());
    };
    for extensions in [["healing", HEALED], ["recovering", RECOVERED]] {
        let [incomplete, complete] = extensions.map(|name| dir.with_added_extension(name));
        let remove = || fs::remove_dir_all(&incomplete).map_err(at(&incomplete, "remove"));
        if exists(&incomplete)? {
            remove()?;
        }
        if exists(&complete)? {
            // A crash may interrupt the removal, and a part must not count as complete.
            rename_durably(&complete, &incomplete).map_err(at(&complete, "rename"))?;
            remove()?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sibling_counts_only_if_it_is_complete_and_the_data_directory_is_missing() {
        for extension in ["healing", "healed", "recovering", "recovered"] {
            for is_missing in [true, false] {
                let above = tempfile::tempdir().unwrap();
                let dir = above.path().join("node.1");
                fs::create_dir_all(dir.with_added_extension(extension).join("new")).unwrap();
                if !is_missing {
                    fs::create_dir(&dir).unwrap();
                }
                let case = format!("{extension}, missing: {is_missing}");
                let is_healed = is_missing && extension == "healed";
                let is_recovered = is_missing && extension == "recovered";

                assert_eq!(finish_interrupted(&dir).is_err(), is_recovered, "{case}");
                assert_eq!(dir.join("new").exists(), is_healed, "{case}");
                assert_eq!(finish_recovery(&dir).unwrap(), is_recovered, "{case}");
                assert_eq!(dir.join("new").exists(), is_healed || is_recovered, "{case}");
            }
        }
    }
}
