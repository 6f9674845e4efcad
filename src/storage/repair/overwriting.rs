//! Sets the files of a data directory aside, for a backup or for an empty start.
//!
//! They stay in a subdirectory, so this works on a mount point too. See [`in_place`] for the steps.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::in_place;
use super::replacing::free_name;
use crate::storage::backup::{Source, check_restorable, restore_state};
use crate::storage::disk::{DataDir, Disk, Owner, ReadOnlyDisk, RealDisk};
use crate::storage::error::StorageError;
use crate::storage::layout::{BEFORE_RECOVER, BEFORE_RESTORE, is_node_file};
use crate::storage::voter::origin::Origin;
use crate::storage::{Options, SnapshotInfo, StoredState, origin_of};

/// What a restore over existing files has done.
pub(crate) enum Replaced {
    /// The directory is restored. Its earlier files are at this path, if it had any.
    Done(SnapshotInfo, Option<PathBuf>),
    /// An earlier attempt has restored the directory, and no node has used it since.
    Already,
}

/// Whether a node has written files there.
pub(crate) fn has_node_files(path: &Path) -> Result<bool, StorageError> {
    let names = || DataDir::new(Arc::new(ReadOnlyDisk::new(path))).list();
    Ok(path.exists() && names()?.iter().any(|name| is_node_file(name)))
}

/// Locks the directory. Also returns a free name for its files.
fn open(path: &Path, stem: &str) -> Result<(Arc<dyn Disk>, String), StorageError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open_for(path.into(), Owner::of_new(path))?);
    let names = in_place::finish(&DataDir::new(disk.clone()))?;
    let aside = free_name(stem, |name| Ok(names.iter().any(|taken| taken == name)))?;
    Ok((disk, aside))
}

/// Empties a stopped node's directory, and returns where its files are.
pub(crate) fn set_aside(path: &Path) -> Result<PathBuf, StorageError> {
    let (disk, aside) = open(path, BEFORE_RECOVER)?;
    in_place::replace(disk, Some(&aside), |_| Ok(()))?;
    Ok(path.join(aside))
}

/// What an earlier restore has left in a directory.
struct Earlier {
    origin: Option<Origin>,
    condition: Condition,
}

/// How a restored directory compares with the one that the same backup would give now.
enum Condition {
    /// No node has written to it, and it has the wanted identity and members.
    Equal,
    /// No node has written to it, but it was restored with another identity or other members.
    OtherSettings,
    /// It has later entries, or damage or a read error may hide some.
    MayHaveWrites,
}

impl Earlier {
    fn of(path: &Path, source: &Source, is_forced: bool) -> Self {
        let disk = Arc::new(ReadOnlyDisk::new(path));
        // Without an origin no restore counts as a repetition, which is what `--force` asks for.
        let origin = origin_of(disk.clone()).ok().flatten().filter(|_| !is_forced);
        let stored = origin.and_then(|_| StoredState::read_abridged(disk, 0).ok());
        let unused =
            stored.filter(|stored| stored.last() == source.meta.last && stored.damage().is_empty());

        let has_settings = |stored: &StoredState| {
            *stored.identity() == source.identity
                && stored.members().as_ref() == Some(&source.meta.configuration)
        };
        let condition = match unused {
            Some(stored) if has_settings(&stored) => Condition::Equal,
            Some(_) => Condition::OtherSettings,
            None => Condition::MayHaveWrites,
        };
        Self { origin, condition }
    }

    /// Whether restoring a state of this origin would change nothing.
    fn is_equal(&self, origin: Origin, path: &Path) -> Result<bool, StorageError> {
        if self.origin != Some(origin) {
            return Ok(false);
        }
        match self.condition {
            Condition::Equal => Ok(true),
            Condition::OtherSettings => Ok(false),
            Condition::MayHaveWrites => Err(repeated(path)),
        }
    }
}

fn repeated(path: &Path) -> StorageError {
    StorageError::Unusable {
        path: path.into(),
        problem: "it was restored from this backup, and its node has run since".into(),
        advice: "Nothing was changed. To discard the writes since then, add --force",
    }
}

/// Verifies the backup and refuses a repeated restore, as [`replace`] does. This function writes
/// nothing and takes no lock, so an operator can find a bad backup before stopping the node.
pub(crate) fn check_replace(
    path: &Path,
    source: Source,
    is_forced: bool,
) -> Result<(), StorageError> {
    if !has_node_files(path)? {
        check_restorable(path)?;
    }
    let earlier = Earlier::of(path, &source, is_forced);
    earlier.is_equal(source.write_to(io::sink(), path)?.origin(), path).map(drop)
}

/// Restores into a directory that may have files. They are set aside once the backup is verified.
///
/// A repetition would discard the writes since the restore, so it is refused unless `is_forced`.
pub(crate) fn replace(
    path: &Path,
    source: Source,
    is_forced: bool,
) -> Result<Replaced, StorageError> {
    if !has_node_files(path)? {
        return restore_state(path, source).map(|info| Replaced::Done(info, None));
    }

    let (disk, aside) = open(path, BEFORE_RESTORE)?;
    let earlier = Earlier::of(path, &source, is_forced);
    // The origin is a checksum of the whole state, so a repetition shows only after the backup has
    // been written to the staged files.
    let mut is_equal = false;
    let replaced = in_place::replace(disk, Some(&aside), |new| {
        let info = source.fill(new.clone(), Options::default())?;
        let origin = origin_of(new)?.expect("a restore records its origin");
        is_equal = earlier.is_equal(origin, path)?;
        // An error removes the new files.
        if is_equal { Err(repeated(path)) } else { Ok(info) }
    });
    if is_equal {
        return Ok(Replaced::Already);
    }
    replaced.map(|info| Replaced::Done(info, Some(path.join(aside))))
}
