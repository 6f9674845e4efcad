//! The file in which an undo saves the deleted keys before it writes the first one. Its own writes
//! make the nodes compact their logs, so a repetition may find no other source.
//!
//! A copy of a cluster can give another deletion the same file name, and an undo would then restore
//! the wrong cluster's values. So the header records the members' addresses and the last replayed
//! entry, and [`last_entry`] compares both with the running cluster.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::contents;
use super::past::Past;
use crate::cli::error::{Failure, describe_file_error};
use crate::kv::{Kv, Revision};
use crate::machine::StateMachine;
use crate::raft::{Configuration, Index, Member, SnapshotMeta};
use crate::storage::{Identity, open_backup, write_partial};

/// All that the undo of one deletion needs.
#[derive(Clone)]
pub(super) struct Deleted {
    /// The store after the deletion's last step, with only the deleted keys.
    pub keys: Kv,
    /// The hashes of those keys that were written since.
    pub written: HashSet<u64>,
    /// `written` is complete up to here.
    pub known: Point,
}

/// A log entry, and the revision after it.
#[derive(Clone)]
pub(super) struct Point {
    pub meta: SnapshotMeta,
    pub revision: Revision,
}

/// Where files are saved, in the order of preference.
pub(super) fn directories() -> [PathBuf; 2] {
    // In a container, only the temporary directory may be writable.
    [std::env::current_dir().unwrap_or_default(), std::env::temp_dir()]
}

/// The paths at which the file of one undo may be, in the order of preference.
pub(super) struct SavedKeys([PathBuf; 2]);

fn is_own_file(path: &Path) -> bool {
    let user = rustix::process::geteuid().as_raw();
    fs::symlink_metadata(path).is_ok_and(|found| found.is_file() && found.uid() == user)
}

impl SavedKeys {
    pub fn of(directories: &[PathBuf; 2], lineage: u64, id: Index, database: Option<u8>) -> Self {
        let database = database.map_or(String::new(), |number| format!("-db{number}"));
        let name = format!("undo-{lineage:013x}-{id}{database}.backup");
        Self(directories.each_ref().map(|directory| directory.join(&name)))
    }

    /// The file of an earlier attempt. Another user's file could hold any keys, so it is ignored.
    pub fn find(&self) -> Option<&Path> {
        self.0.iter().map(PathBuf::as_path).find(|path| is_own_file(path))
    }

    /// Writes the file durably, or replaces it. The error says what each directory has refused.
    pub fn write(
        &self,
        of: &Identity,
        members: &Configuration,
        deleted: &Deleted,
    ) -> Result<&Path, String> {
        let Deleted { keys, written, known } = deleted;
        let numbers = [&known.revision].into_iter().chain(written);
        let preface = Vec::from_iter(numbers.flat_map(|number| number.to_le_bytes()));

        let mut meta = known.meta.clone();
        meta.configuration.configuration = members.clone();

        let earlier = self.find();
        let mut problems = Vec::new();
        for path in self.0.iter().filter(|path| earlier.is_none_or(|earlier| earlier == *path)) {
            // A killed undo may have left an unfinished file, which would block the write.
            let unfinished = path.with_added_extension("new");
            if is_own_file(&unfinished) {
                let _ = fs::remove_file(unfinished);
            }
            let write = |out: &mut dyn std::io::Write| Kv::write_snapshot(&keys.snapshot(), out);
            match write_partial(path, earlier.is_some(), of, meta.clone(), &preface, write) {
                Ok(_) => return Ok(path),
                Err(error) => problems.push(describe_file_error(&error)),
            }
        }
        Err(problems.join("; "))
    }
}

fn refusal(why: String) -> Failure {
    Failure::Input(format!("{why}. To read the cluster's log instead, move that file away"))
}

/// The last entry that a file knows, unless it was saved from another copy of the cluster.
pub(super) fn last_entry(
    file: &Path,
    members: &Configuration,
    past: &Past,
) -> Result<SnapshotMeta, Failure> {
    let (_, reader) = open_backup(file).map_err(|error| refusal(describe_file_error(&error)))?;
    let saved = &reader.info().meta;

    // A copy at the same addresses differs only in its log, which may no longer reach that entry.
    let is_own = share_an_address(&saved.configuration.configuration, members)
        && saved.last.index <= past.last
        && past.entry(saved.last.index)?.is_none_or(|entry| entry.time_ms == saved.time_ms);
    if !is_own {
        return Err(refusal(format!(
            "nothing was restored, because {} is from another copy of this cluster. If all nodes \
             have moved instead, use it with kvcli restore --missing",
            file.display()
        )));
    }
    Ok(saved.clone())
}

/// Reads a file with this [`last_entry`]. One of 0.11.0 ends with the deletion, and has no preface.
pub(super) fn read(file: &Path, meta: SnapshotMeta) -> Result<Deleted, Failure> {
    let (keys, preface) = contents::load(file).map_err(refusal)?;
    let mut numbers = preface.as_chunks().0.iter().copied().map(u64::from_le_bytes);
    let revision = numbers.next().unwrap_or(meta.last.index + keys.index_offset());
    Ok(Deleted { keys, written: numbers.collect(), known: Point { meta, revision } })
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
        let paths = undos
            .map(|(lineage, id, database)| SavedKeys::of(&directories(), lineage, id, database).0);
        assert_eq!(std::collections::BTreeSet::from(paths).len(), undos.len());
    }

    #[test]
    fn a_file_of_0_11_0_knows_no_write_after_its_deletion() {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/upgrade/undo-0.11.0.backup");
        let meta = open_backup(&file).unwrap().1.info().meta.clone();
        let Deleted { keys, written, known } = read(&file, meta).unwrap();
        assert_eq!((keys.key_hashes().count(), written.len(), known.revision), (2, 0, 8));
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
