//! Which names in a data directory belong to the node, and where a new data directory may be.

use std::path::{Path, PathBuf};

use super::disk::is_unfinished;
use super::disk::real_disk::names_in;
use super::error::StorageError;
use super::log::segment;
use super::snapshot;
use super::voter::{identity, members, origin, peers, quarantine, vote};

/// The names under which self-repair and recovery keep the old files, before any number.
pub(super) const DAMAGED: &str = "damaged";
pub(super) const BEFORE_RECOVER: &str = "before-recover";

/// Whether a node writes a file of this name. The lock file does not count.
pub(super) fn is_node_file(name: &str) -> bool {
    let small = [
        identity::NAME,
        members::NAME,
        origin::NAME,
        peers::NAME,
        quarantine::NAME,
        vote::NAME,
    ];
    small.contains(&name)
        || is_unfinished(name)
        || segment::number(name).is_some()
        || snapshot::last_of(name.trim_end_matches(snapshot::SET_ASIDE)).is_some()
}

/// Whether this names a subdirectory with the files from before a self-repair or a recovery.
pub(super) fn is_set_aside(name: &str) -> bool {
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '-');
    [DAMAGED, BEFORE_RECOVER].contains(&stem)
}

/// Refuses to create a data directory inside another one, or directly above a restored one that
/// has never served. Both mean that a path is off by a level, and the node would start empty beside
/// the data that it was meant to serve.
pub(super) fn check_not_nested(folder: &Path) -> Result<(), StorageError> {
    let names = names_in(folder).unwrap_or_default();
    if names.iter().any(|name| is_node_file(name)) {
        return Ok(());
    }
    let has = |path: &Path, name| path.join(name).is_file();
    let resolved = folder.ancestors().find_map(|path| path.canonicalize().ok());
    let resolved = resolved.unwrap_or_else(|| PathBuf::from("."));
    let mut above = resolved.ancestors();
    let above = above.find(|path| has(path, identity::NAME) && has(path, vote::NAME));
    let below = names.iter().filter(|name| !is_set_aside(name));
    let mut below = below.map(|name| folder.join(name));
    let below = below.find(|path| has(path, origin::NAME) && !has(path, members::NAME));
    let problem = match (above, below) {
        (Some(other), _) => format!("it is inside the data directory {}", other.display()),
        (_, Some(other)) => format!(
            "it contains the restored data directory {}",
            other.display()
        ),
        (None, None) => return Ok(()),
    };
    Err(StorageError::Unusable {
        path: folder.to_path_buf(),
        problem,
        advice: "If that directory holds this node's data, name it with --data, or move its files \
                 here. Otherwise move its files away",
    })
}
