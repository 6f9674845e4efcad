//! The file `identity`: the owner of a data directory.
//!
//! The file is one [block] with the magic `rkvwho\0\n`. Its body is, in this order:
//!
//! 1. the owner: the cluster's name, the node's id, and a random number of 128 bits for the
//!    directory;
//! 2. the identity of the state machine.
//!
//! Its format is that of the directory, whose other files keep an older format until they are
//! replaced. Every release reads this file first, so a start [upgrades](upgrade) it before it
//! writes any other.
//!
//! # What a crash may leave on disk
//!
//! A new directory is made in three steps, each durable before the next:
//!
//! 1. the identity is written under the name `identity.new`;
//! 2. the file `vote` and the first segment of the log are created;
//! 3. `identity.new` is renamed to `identity`.
//!
//! So a directory with an `identity` was complete once, and a file that is missing in it was lost.
//! A directory that has only an `identity.new` was never used, because no node runs before step 3.
//! Its files are made again. If a directory has other files of a node but neither of these two, the
//! `identity` was lost, or the files come from elsewhere. The directory is damaged if another file
//! names this node as its owner; otherwise it is refused as another node's.

use serde::{Deserialize, Serialize};

use crate::storage::block::{self, BLOCK, BlockError};
use crate::storage::disk::{DataDir, unfinished};
use crate::storage::error::{LOG_ADVICE, StorageError};
use crate::storage::log::segment;
use crate::storage::snapshot;

use super::owner::{DirOwner, Identity};
use super::{peers, vote};

pub(in crate::storage) const NAME: &str = "identity";

const MAGIC: &[u8; 8] = b"rkvwho\0\n";

/// How many bytes the cluster's name and the state machine's identity may have together, so that
/// they fit into the file.
const MAX_NAMES: usize = 2048;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Body {
    owner: DirOwner,
    /// The identity of the state machine that the directory's node runs.
    machine: String,
}

impl block::Body for Body {}

/// Reads the directory's owner, and checks that it is the one that is `wanted`.
/// `None` if the directory is new, or a crash interrupted the creation of the directory.
///
/// # Errors
/// If the directory belongs to something else, or holds files of a node but no `identity`.
pub(in crate::storage) fn read(
    dir: &DataDir,
    names: &[String],
    wanted: &Identity,
) -> Result<Option<DirOwner>, StorageError> {
    let wrong = |problem, advice| StorageError::WrongDirectory {
        dir: dir.path().to_path_buf(),
        problem,
        advice,
    };

    if wanted.cluster.len() + wanted.machine.len() > MAX_NAMES {
        let problem = format!("the names of cluster and machine are over {MAX_NAMES} bytes");
        return Err(wrong(problem, "Choose a shorter name for the cluster"));
    }

    if !names.iter().any(|name| name == NAME) {
        let Some(stray) = names.iter().find(|name| !may_precede(name, names)) else {
            return Ok(None);
        };
        // Another file may say who owns the directory. If it is this node's, the identity was lost.
        return Err(match named_elsewhere(dir, names) {
            Some(owner) if owner.is_of(wanted) => StorageError::Damaged {
                path: dir.path().join(NAME),
                offset: 0,
                problem: format!("the file is missing, and {stray:?} is there"),
                advice: LOG_ADVICE,
            },
            _ => wrong(
                format!("it holds {stray:?} but no {NAME:?} file"),
                "Restore the missing file, or give the node an empty directory",
            ),
        });
    }

    let (body, _) = load(dir)?;
    match body.difference(wanted) {
        Some((problem, advice)) => Err(wrong(problem, advice)),
        None => Ok(Some(body.owner)),
    }
}

/// Reads the directory's owner, which may be any node.
///
/// # Errors
/// If the file `identity` is missing, damaged, or of another format.
pub(in crate::storage) fn read_any(dir: &DataDir) -> Result<(DirOwner, Identity), StorageError> {
    let (Body { owner, machine }, _) = load(dir)?;
    let identity = Identity { cluster: owner.cluster.clone(), node: owner.node, machine };
    Ok((owner, identity))
}

/// Durably raises the directory's format to the one that this release writes.
pub(in crate::storage) fn upgrade(dir: &DataDir) -> Result<(), StorageError> {
    let (body, format) = load(dir)?;
    if format < block::FORMAT {
        dir.create(NAME, |file| file.write(&block::seal(MAGIC, &body), 0))?;
        log::info!("the data directory was upgraded from format {format} to {}", block::FORMAT);
    }
    Ok(())
}

fn load(dir: &DataDir) -> Result<(Body, u32), StorageError> {
    let file = dir.open(NAME)?;
    let mut bytes = Vec::new();
    file.read_all(&mut bytes)?;

    let body = block::unseal(MAGIC, &bytes).map_err(|error| match error {
        BlockError::Format(_) => StorageError::WrongDirectory {
            dir: dir.path().to_path_buf(),
            problem: error.to_string(),
            advice: "Run the version of kvnode that wrote it",
        },
        other => StorageError::Damaged {
            path: file.path().to_path_buf(),
            offset: 0,
            problem: other.to_string(),
            advice: LOG_ADVICE,
        },
    })?;
    Ok((body, block::format_of(&bytes)))
}

/// The owner of a directory whose identity is damaged or missing, as the other files name it;
/// `None` if none of them can be read.
///
/// # Errors
/// [`StorageError::WrongDirectory`] if that is another node than `wanted`.
pub(in crate::storage) fn owner_elsewhere(
    dir: &DataDir,
    names: &[String],
    wanted: &Identity,
) -> Result<Option<DirOwner>, StorageError> {
    match named_elsewhere(dir, names) {
        Some(owner) if !owner.is_of(wanted) => Err(StorageError::WrongDirectory {
            dir: dir.path().to_path_buf(),
            problem: format!("its files are of {owner}, and this is node {}", wanted.node),
            advice: "Name the right node id and cluster, or another directory",
        }),
        owner => Ok(owner),
    }
}

fn named_elsewhere(dir: &DataDir, names: &[String]) -> Option<DirOwner> {
    let segments = names.iter().filter(|name| segment::number(name).is_some());
    vote::owner(dir)
        .or_else(|| peers::owner(dir))
        .or_else(|| segments.into_iter().find_map(|name| segment::owner(dir, name)))
}

/// Whether a file may be in a directory that has no `identity`. The vote file and the first segment
/// may be there if there is an `identity.new`, because a crash may have interrupted the creation of
/// the directory. A snapshot or a later segment may not, because only a running node writes these.
/// Files with other names are not judged here.
fn may_precede(name: &str, names: &[String]) -> bool {
    let interrupted = names.contains(&unfinished(NAME));
    match segment::number(name) {
        Some(number) => interrupted && number == 1,
        None if snapshot::last_of(name).is_some() => false,
        None => interrupted || name != vote::NAME,
    }
}

/// The first step of making a directory: writes `identity.new`, which is durable when this returns.
pub(in crate::storage) fn begin(
    dir: &DataDir,
    identity: &Identity,
) -> Result<DirOwner, StorageError> {
    let id = u128::from(dir.unique_id()) << 64 | u128::from(dir.unique_id());
    let body = Body {
        owner: DirOwner { cluster: identity.cluster.clone(), node: identity.node, dir: id },
        machine: identity.machine.clone(),
    };

    let block = block::seal(MAGIC, &body);
    debug_assert_eq!(block.len(), BLOCK);
    dir.begin(NAME, |file| file.write(&block, 0))?;
    dir.sync()?;
    Ok(body.owner)
}

/// The last step of making a directory: `identity.new` becomes `identity`, durably when this
/// returns.
pub(in crate::storage) fn finish(dir: &DataDir) -> Result<(), StorageError> {
    dir.finish(NAME)
}

/// The words of `text` that `other` lacks, or all of `text` if `other` lacks none. They show the
/// operator where two long identities differ.
fn words_not_in(other: &str, text: &str) -> String {
    let other_words: Vec<&str> = other.split(' ').collect();
    let words = text.split(' ').filter(|word| !other_words.contains(word));
    let words: Vec<&str> = words.collect();
    if words.is_empty() { text.to_string() } else { words.join(" ") }
}

impl Body {
    /// How the identity in the directory differs from that of the node which is to use the
    /// directory, and what the operator can do about it; `None` if the two are equal.
    fn difference(&self, wanted: &Identity) -> Option<(String, &'static str)> {
        let DirOwner { cluster, node, .. } = &self.owner;
        if *cluster != wanted.cluster {
            let problem = format!(
                "it belongs to cluster {cluster:?}, and this node is of cluster {:?}",
                wanted.cluster
            );
            return Some((problem, "Name the right cluster or another directory"));
        }
        if *node != wanted.node {
            let problem = format!("it belongs to node {node}, and this is node {}", wanted.node);
            return Some((problem, "Name the right node id or another directory"));
        }
        if self.machine != wanted.machine {
            let problem = format!(
                "it was made for a state machine with {:?}, and this node runs one with {:?}",
                words_not_in(&wanted.machine, &self.machine),
                words_not_in(&self.machine, &wanted.machine)
            );
            let advice = "Run the node with the settings that the directory was made with";
            return Some((problem, advice));
        }
        None
    }
}
