//! The file in which an undo saves the deleted keys before it writes the first one. Its own writes
//! make the nodes compact their logs, so a repetition may find no other source.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::cli::error::{Failure, describe_file_error};
use crate::kv::Kv;
use crate::machine::StateMachine;
use crate::raft::{Index, SnapshotMeta};
use crate::storage::{Identity, write_partial};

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

#[cfg(test)]
mod tests {
    use super::*;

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
