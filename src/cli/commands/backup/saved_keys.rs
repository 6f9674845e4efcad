//! The file in which an undo saves the deleted keys before it writes the first one. Its own writes
//! make the nodes compact their logs, so a repetition may find no other source.
//!
//! A copy of a cluster can give another deletion the same file name, and an undo would then restore
//! the wrong cluster's values. So the header records the members' addresses and the deletion's last
//! entry, and [`read`] compares both with the running cluster.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::contents;
use super::past::Past;
use crate::cli::error::{Failure, describe_file_error};
use crate::kv::Kv;
use crate::machine::StateMachine;
use crate::raft::{Configuration, Index, Member, SnapshotMeta};
use crate::storage::{Identity, open_backup, write_partial};

/// The paths at which the file of one undo may be, in the order of preference.
pub(super) struct SavedKeys([PathBuf; 2]);

fn is_own_file(path: &Path) -> bool {
    let user = rustix::process::geteuid().as_raw();
    fs::symlink_metadata(path).is_ok_and(|found| found.is_file() && found.uid() == user)
}

impl SavedKeys {
    pub fn of(lineage: u64, id: Index, database: Option<u8>) -> Self {
        let database = database.map_or(String::new(), |number| format!("-db{number}"));
        let name = format!("undo-{lineage:013x}-{id}{database}.backup");
        // In a container, only the temporary directory may be writable.
        let directories = [std::env::current_dir().unwrap_or_default(), std::env::temp_dir()];
        Self(directories.map(|directory| directory.join(&name)))
    }

    /// The file of an earlier attempt. Another user's file could hold any keys, so it is ignored.
    pub fn find(&self) -> Option<&Path> {
        self.0.iter().map(PathBuf::as_path).find(|path| is_own_file(path))
    }

    /// Saves a store that has only the deleted keys, durably.
    pub fn write(&self, of: &Identity, meta: &SnapshotMeta, keys: &Kv) -> Result<&Path, Failure> {
        let mut problems = Vec::new();
        for path in &self.0 {
            // A killed undo may have left an unfinished file, which would block the write.
            let unfinished = path.with_added_extension("new");
            if is_own_file(&unfinished) {
                let _ = fs::remove_file(unfinished);
            }
            let write = |out: &mut dyn std::io::Write| Kv::write_snapshot(&keys.snapshot(), out);
            match write_partial(path, of, meta.clone(), write) {
                Ok(_) => return Ok(path),
                Err(error) => problems.push(describe_file_error(&error)),
            }
        }
        Err(Failure::Input(format!(
            "nothing was restored, because the deleted keys cannot be saved first: {}. Repeat this \
             in a directory with room for them, or set TMPDIR to one",
            problems.join("; ")
        )))
    }
}

/// Reads the file of an earlier attempt, unless that has run on another copy of the cluster.
pub(super) fn read(file: &Path, members: &Configuration, past: &Past) -> Result<Kv, Failure> {
    let refusal = |why: String| {
        Failure::Input(format!("{why}. To read the cluster's log instead, move that file away"))
    };
    let (_, reader) = open_backup(file).map_err(|error| refusal(describe_file_error(&error)))?;
    let saved = &reader.info().meta;

    // A copy at the same addresses differs only in its log, which may no longer reach the deletion.
    let is_own = share_an_address(&saved.configuration.configuration, members)
        && past.entry(saved.last.index)?.is_none_or(|entry| entry.time_ms == saved.time_ms);
    if !is_own {
        return Err(refusal(format!(
            "nothing was restored, because {} is from another copy of this cluster. If all nodes \
             have moved instead, use it with kvcli restore --missing",
            file.display()
        )));
    }
    contents::load(file).map_err(refusal)
}

/// One common address suffices, because members may be replaced or moved between two attempts.
fn share_an_address(one: &Configuration, other: &Configuration) -> bool {
    let is_shared = |member: &Member| other.contacts().any(|peer| peer.address == member.address);
    one.contacts().filter(|member| !member.address.is_empty()).any(is_shared)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_known_address_in_common_is_the_same_cluster() {
        let at =
            |addresses: [&str; 3]| Configuration::founding((1..).zip(addresses.map(String::from)));
        for (now, expected) in [
            (["a:1", "b:1", ""], true),
            (["x:1", "b:1", "z:1"], true),
            (["x:1", "y:1", "a:1"], true),
            (["a:2", "b:2", "z:1"], false),
            (["x:1", "y:1", ""], false),
        ] {
            assert_eq!(share_an_address(&at(["a:1", "b:1", ""]), &at(now)), expected, "{now:?}");
        }
    }

    #[test]
    fn undos_of_another_cluster_deletion_or_database_share_no_file() {
        let undos = [(1, 1, None), (2, 1, None), (1, 2, None), (1, 1, Some(0)), (1, 1, Some(1))];
        let paths = undos.map(|(lineage, id, database)| SavedKeys::of(lineage, id, database).0);
        assert_eq!(std::collections::BTreeSet::from(paths).len(), undos.len());
    }

    #[test]
    fn only_a_regular_file_is_found_and_the_current_directory_comes_first() {
        let directory = tempfile::tempdir().unwrap();
        let [first, second] = ["current", "temporary"].map(|name| directory.path().join(name));
        let saved = SavedKeys([first.clone(), second.clone()]);
        assert_eq!(saved.find(), None);
        fs::create_dir(&first).unwrap();
        assert_eq!(saved.find(), None);
        fs::remove_dir(&first).unwrap();

        fs::write(&second, "keys").unwrap();
        assert_eq!(saved.find(), Some(&*second));
        std::os::unix::fs::symlink(&second, &first).unwrap();
        assert_eq!(saved.find(), Some(&*second), "a link may be another user's");
        fs::remove_file(&first).unwrap();
        fs::write(&first, "keys").unwrap();
        assert_eq!(saved.find(), Some(&*first));
    }
}
