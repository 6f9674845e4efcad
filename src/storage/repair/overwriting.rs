//! Sets the files of a data directory aside, for a backup or for an empty start.
//!
//! They stay in a subdirectory, so this works on a mount point too. See [`in_place`] for the steps.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Access, access};

use super::{in_place, siblings};
use crate::storage::backup::{Source, check_restorable, restore_state};
use crate::storage::disk::{DataDir, Disk, Owner, ReadOnlyDisk, RealDisk};
use crate::storage::error::{StorageError, at};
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

fn lock(path: &Path) -> Result<Arc<dyn Disk>, StorageError> {
    let disk = RealDisk::open_for(path.into(), Owner::of_new(path))?;
    siblings::remove_stale(path)?;
    Ok(Arc::new(disk))
}

/// Finishes a replacement that was interrupted after its commit point.
pub(crate) fn finish(path: &Path) -> Result<(), StorageError> {
    let names = ReadOnlyDisk::new(path).list().unwrap_or_default();
    if in_place::is_committed(&names) { lock(path).map(drop) } else { Ok(()) }
}

/// Empties a stopped node's directory, and returns where its files are.
pub(crate) fn set_aside(path: &Path) -> Result<PathBuf, StorageError> {
    Ok(in_place::set_aside(lock(path)?, BEFORE_RECOVER, |_| Ok(()))?.0)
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
        let stored = origin.and_then(|_| StoredState::read(disk, 0).ok());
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

/// Verifies the backup, and refuses what [`replace`] would fail on. This function writes nothing and
/// takes no lock, so an operator can find that out before stopping the node.
pub(crate) fn check_replace(
    path: &Path,
    source: Source,
    is_forced: bool,
) -> Result<(), StorageError> {
    let names = ReadOnlyDisk::new(path).list().unwrap_or_default();
    if !has_node_files(path)? && !in_place::is_committed(&names) {
        check_restorable(path)?;
    }
    let (earlier, bytes) = (Earlier::of(path, &source, is_forced), source.bytes);
    earlier.is_equal(source.write_to(io::sink(), path)?.origin(), path)?;

    let absolute = std::path::absolute(path).map_err(at(path, "find"))?;
    let dir = absolute.ancestors().find(|dir| dir.is_dir()).unwrap_or(path);
    access(dir, Access::WRITE_OK).map_err(|error| at(dir, "write to")(error.into()))?;
    // The old files stay. The next attempt removes those that an interrupted one has staged.
    let staged = names.iter().filter(|name| in_place::is_leftover(name));
    let staged: u64 =
        staged.flat_map(|name| path.join(name).metadata()).map(|file| file.len()).sum();
    let free = RealDisk::unlocked(dir, Owner::default()).ok().and_then(|disk| disk.free_bytes());
    let needed = bytes.saturating_add(Options::default().allocate_bytes);
    match free.map(|free| free + staged).filter(|free| *free < needed) {
        None => Ok(()),
        Some(free) => Err(StorageError::Unusable {
            path: path.into(),
            problem: format!("its disk has {free} bytes free, and the backup needs {needed}"),
            advice: "The node's old files are kept, so make room for both. Nothing was changed",
        }),
    }
}

/// Restores into an empty directory. A repetition succeeds as long as no node has used it.
pub(crate) fn fill(path: &Path, source: Source) -> Result<Replaced, StorageError> {
    let earlier = Earlier::of(path, &source, false);
    if !matches!(earlier.condition, Condition::Equal) {
        return restore_state(path, source).map(|info| Replaced::Done(info, None));
    }
    if !earlier.is_equal(source.write_to(io::sink(), path)?.origin(), path)? {
        check_restorable(path)?;
    }
    Ok(Replaced::Already)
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

    let disk = lock(path)?;
    let earlier = Earlier::of(path, &source, is_forced);
    // The origin is a checksum of the whole state, so a repetition shows only after the backup has
    // been written to the staged files.
    let mut is_equal = false;
    let replaced = in_place::set_aside(disk, BEFORE_RESTORE, |new| {
        let info = source.fill(new.clone(), Options::default())?;
        let origin = origin_of(new)?.expect("a restore records its origin");
        is_equal = earlier.is_equal(origin, path)?;
        // An error removes the new files.
        if is_equal { Err(repeated(path)) } else { Ok(info) }
    });
    if is_equal {
        return Ok(Replaced::Already);
    }
    replaced.map(|(aside, info)| Replaced::Done(info, Some(aside)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{
        Configuration, Entry, EntryId, HardState, LoggedConfiguration, Payload, SnapshotMeta, Write,
    };
    use crate::storage::{Identity, Storage};

    #[test]
    fn a_dry_run_refuses_a_backup_that_does_not_fit_on_the_disk() {
        let directory = tempfile::tempdir().unwrap();
        let check = |bytes| {
            let configuration = LoggedConfiguration::founding(Configuration::of_voters([1]));
            let source = Source {
                identity: Identity { cluster: "c".into(), node: 1, machine: "m".into() },
                meta: SnapshotMeta {
                    last: EntryId { term: 1, index: 1 },
                    time_ms: 0,
                    configuration,
                },
                bytes,
                write_state: Box::new(|_| Ok(())),
            };
            check_replace(&directory.path().join("missing/data"), source, false)
        };
        check(4096).unwrap();
        let refused = check(u64::MAX).expect_err("the nodes would be stopped in vain");
        assert!(refused.to_string().contains("bytes free"), "{refused}");
    }

    fn source(node: u64, address: &str, index: u64, state: &'static [u8]) -> Source {
        let members = Configuration::founding([(1, address.to_string()), (2, "b:1".to_string())]);
        let configuration = LoggedConfiguration::founding(members);
        Source {
            identity: Identity { cluster: "c".into(), node, machine: "m".into() },
            meta: SnapshotMeta { last: EntryId { term: 1, index }, time_ms: 0, configuration },
            bytes: 0,
            write_state: Box::new(move |out| out.write_all(state)),
        }
    }

    #[test]
    fn a_restore_is_a_repetition_only_with_the_same_id_members_entry_and_state() {
        let directory = tempfile::tempdir().unwrap();
        let (path, same) = (directory.path(), || source(1, "a:1", 5, b"state"));
        assert!(matches!(fill(path, same()), Ok(Replaced::Done(_, None))));
        for (what, other) in [
            ("id", source(2, "a:1", 5, b"state")),
            ("members", source(1, "a:2", 5, b"state")),
            ("earlier entry", source(1, "a:1", 4, b"state")),
            ("later entry", source(1, "a:1", 6, b"state")),
            ("state", source(1, "a:1", 5, b"other")),
        ] {
            assert!(fill(path, other).is_err(), "{what}");
        }
        assert!(matches!(fill(path, same()), Ok(Replaced::Already)));
        assert!(matches!(replace(path, same(), false), Ok(Replaced::Already)));
    }

    #[test]
    fn only_a_file_of_a_node_makes_a_directory_used() {
        let above = tempfile::tempdir().unwrap();
        let path = above.path().join("data");
        assert!(!has_node_files(&path).unwrap(), "missing");
        std::fs::create_dir(&path).unwrap();
        assert!(!has_node_files(&path).unwrap(), "empty");
        for name in ["lost+found", BEFORE_RECOVER, BEFORE_RESTORE] {
            std::fs::create_dir(path.join(name)).unwrap();
            assert!(!has_node_files(&path).unwrap(), "{name}");
        }
        std::fs::write(path.join("identity"), "").unwrap();
        assert!(has_node_files(&path).unwrap());
    }

    #[test]
    fn a_restore_is_repeated_unforced_only_while_the_directory_can_have_no_later_write() {
        for (since, is_unused) in [("start", true), ("write", false), ("damage", false)] {
            let directory = tempfile::tempdir().unwrap();
            let (path, same) = (directory.path(), || source(1, "a:1", 5, b"state"));
            assert!(fill(path, same()).is_ok());

            let disk = Arc::new(RealDisk::open(path).unwrap());
            let (mut storage, _) =
                Storage::open(disk, &same().identity, Options::default()).unwrap();
            let entry =
                Entry { id: EntryId { term: 2, index: 6 }, time_ms: 0, payload: Payload::Empty };
            let entries = Vec::from_iter((since == "write").then_some(entry));
            let hard_state = Some(HardState { term: 2, vote: None });
            storage.write(&Write { id: 1, hard_state, entries, restart: None }).unwrap();
            drop(storage);
            if since == "damage" {
                let mut names = ReadOnlyDisk::new(path).list().unwrap();
                names.retain(|name| name.starts_with("log-"));
                std::fs::write(path.join(&names[0]), [7; 8192]).unwrap();
            }

            assert_eq!(check_replace(path, same(), false).is_ok(), is_unused, "{since}");
            for repeated in [fill(path, same()), replace(path, same(), false)] {
                let is_already = repeated.ok().map(|done| matches!(done, Replaced::Already));
                assert_eq!(is_already, is_unused.then_some(true), "{since}");
            }
            check_replace(path, source(1, "a:1", 5, b"other"), false).unwrap();
            let forced = replace(path, same(), true);
            assert!(matches!(forced, Ok(Replaced::Done(_, Some(_)))), "{since}");
        }
    }
}
