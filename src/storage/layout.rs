//! Which names in a data directory belong to the node, and where a new data directory may be.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use std::sync::OnceLock;

use super::disk::{DataDir, is_unfinished};
use super::error::StorageError;
use super::log::segment;
use super::voter::{identity, members, origin, peers, quarantine, vote};
use super::{address_setting, apply_marker, clean_stop, snapshot, wall_clock};

/// The lock file. It holds the process id, for the error that a second node reports.
pub(super) const LOCK: &str = "lock";

/// The file with the path of the node's log archive.
pub(super) const ARCHIVE: &str = "archive";

/// The directory at the root of an ext4 volume, which only root may read.
pub(super) const LOST_AND_FOUND: &str = "lost+found";

/// The names under which self-repair, recovery and restore keep the old files, before any number.
pub(super) const DAMAGED: &str = "damaged";
pub(super) const BEFORE_RECOVER: &str = "before-recover";
pub(super) const BEFORE_RESTORE: &str = "before-restore";

/// Whether a node writes a file of this name. The lock file does not count.
pub(super) fn is_node_file(name: &str) -> bool {
    let small = [
        address_setting::NAME,
        address_setting::LIST,
        address_setting::LISTEN,
        address_setting::MOVING,
        ARCHIVE,
        apply_marker::NAME,
        clean_stop::NAME,
        identity::NAME,
        members::NAME,
        origin::NAME,
        peers::NAME,
        quarantine::NAME,
        vote::NAME,
        wall_clock::NAME,
    ];
    small.contains(&name)
        || is_unfinished(name)
        || segment::number(name).is_some()
        || snapshot::last_of(name.trim_end_matches(snapshot::SET_ASIDE)).is_some()
}

/// Whether this names a subdirectory with the files from before they were replaced.
pub(super) fn is_set_aside(name: &str) -> bool {
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '-');
    [DAMAGED, BEFORE_RECOVER, BEFORE_RESTORE].contains(&stem)
}

/// The identity file of a running node. A copy of the directory has the same names, so
/// only this open file shows that a copy has taken the directory's place.
#[derive(Default)]
pub(crate) struct HeldIdentity(OnceLock<Option<fs::File>>);

impl HeldIdentity {
    /// Whether another file has replaced the identity file; false on a simulated disk. The file
    /// stays open, so that no other file can get its inode.
    fn is_replaced(&self, dir: &DataDir) -> bool {
        let path = dir.path().join(identity::NAME);
        let held = self.0.get_or_init(|| fs::File::open(&path).ok());
        let held = held.as_ref().and_then(|file| file.metadata().ok());
        let both = held.zip(fs::metadata(&path).ok());
        both.is_some_and(|(held, found)| (held.dev(), held.ino()) != (found.dev(), found.ino()))
    }
}

/// Fails if the identity, the vote or the log has left the directory of a running node. The node
/// would go on writing to its open files, and lose its votes and entries at its next start.
pub(super) fn check_present(dir: &DataDir, held: &HeldIdentity) -> Result<(), StorageError> {
    let missing = || {
        let names = match dir.list() {
            Err(error) if error.is_not_found() => Vec::new(),
            names => names.ok()?,
        };
        let lacks = |name: &&str| !names.iter().any(|listed| listed == name);
        let has_log = names.iter().any(|name| segment::number(name).is_some());
        let small = [identity::NAME, vote::NAME].into_iter().find(lacks);
        small.or((!has_log).then_some("log"))
    };

    // One listing can miss a file that is being renamed.
    let missing = missing().and_then(|_| missing());
    let Some(what) = missing.or(held.is_replaced(dir).then_some(identity::NAME)) else {
        return Ok(());
    };
    Err(StorageError::Unusable {
        path: dir.path().into(),
        problem: format!("its {what} was moved or deleted while the node was running"),
        advice: "Put the files back to keep the node's data, or start it on an empty directory",
    })
}

/// Refuses to create a data directory inside another one, or directly above a restored one that
/// has never served. Both mean that a path is off by a level, and the node would start empty beside
/// the data that it was meant to serve.
pub(super) fn check_not_nested(dir: &Path) -> Result<(), StorageError> {
    let names = names_in(dir).unwrap_or_default();
    // Only a new directory can start empty by mistake, so a directory in use may be nested.
    if names.iter().any(|name| is_node_file(name)) {
        return Ok(());
    }

    let has = |path: &Path, name| path.join(name).is_file();
    let resolved = dir.ancestors().find_map(|path| path.canonicalize().ok());
    let resolved = resolved.unwrap_or_else(|| PathBuf::from("."));
    let mut above = resolved.ancestors();
    let above = above.find(|path| has(path, identity::NAME) && has(path, vote::NAME));

    // A restore writes `origin` but not `members`, which the node writes once it has a committed
    // configuration.
    let below = names.iter().filter(|name| !is_set_aside(name));
    let mut below = below.map(|name| dir.join(name));
    let below = below.find(|path| has(path, origin::NAME) && !has(path, members::NAME));

    let problem = match (above, below) {
        (Some(other), _) => format!("it is inside the data directory {}", other.display()),
        (_, Some(other)) => format!("it contains the restored data directory {}", other.display()),
        (None, None) => return Ok(()),
    };
    Err(StorageError::Unusable {
        path: dir.to_path_buf(),
        problem,
        advice: "If that directory holds this node's data, name it with --data, or move its files \
                 here. Otherwise move its files away",
    })
}

/// The names of the files in a data directory, without the lock file and `lost+found`.
pub(super) fn names_in(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        // Leave out names that are not UTF-8, because the node gives no file such a name.
        if let Ok(name) = entry?.file_name().into_string()
            && name != LOCK
            && name != LOST_AND_FOUND
        {
            names.push(name);
        }
    }
    Ok(names)
}

/// Refuses an empty directory beside the `.new` directory of an earlier version's interrupted
/// restore. The node would start without the backup's data.
pub(super) fn check_not_half_restored(dir: &Path) -> Result<(), StorageError> {
    let Some(mut name) = dir.file_name().map(ToOwned::to_owned) else {
        return Ok(());
    };
    name.push(".new");
    let path = dir.with_file_name(name);

    if names_in(dir).is_ok_and(|names| !names.is_empty()) || !path.is_dir() {
        return Ok(());
    }
    Err(StorageError::Unusable {
        path,
        problem: format!("a restore into {} was interrupted", dir.display()),
        advice: "Remove it and restore again, or remove it to start without the backup",
    })
}
