//! Backups over the network: [`Order::Make`] copies the snapshot of a node to a file, and
//! [`Order::Restore`] puts the keys of such a file into a running cluster. All
//! commands that read work on the file itself, too: see [`contents`].

pub mod args;
pub mod contents;
mod restore;

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};

use restore::restore;

use super::snapshot;
use super::status::{self, size};
use crate::cli::dispatch::{Failure, exit};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::{Answer, Forms};
use crate::client::{Clerk, Piece};
use crate::kv::{Revision, Transaction};
use crate::raft::{NodeId, RoleName};
use crate::storage::{StorageError, check_absent, gather};
use crate::wire::client::Status;

/// How long kvcli waits before it asks a node again that has not answered, or is behind.
const PAUSE: Duration = Duration::from_millis(50);

/// What a user wants of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Copy the state of the cluster to a file.
    Make {
        /// The file to make.
        file: PathBuf,
        /// The node whose state it is to be; `None`: any that has all of it.
        node: Option<NodeId>,
    },
    /// Put keys of a backup into the cluster.
    Restore {
        /// The backup.
        file: PathBuf,
        /// The first key to restore, inclusive.
        start: Bytes,
        /// The end of the keys to restore, exclusive. `None`: to the last key of all.
        end: Option<Bytes>,
    },
}

/// Does what the user wants.
///
/// # Errors
/// [`Failure`].
pub fn execute(clerk: &Clerk, order: &Order, interrupt: &Interrupt) -> Result<Answer, Failure> {
    Ok(Answer::Of(match order {
        Order::Make { file, node } => Rc::new(make(clerk, file, *node, interrupt)?),
        Order::Restore { file, start, end } => {
            let range = (start, end.as_ref());
            Rc::new(restore(clerk, file, range, interrupt)?)
        }
    }))
}

/// The answer to `backup`: a file that is complete and verified.
#[derive(Debug)]
pub struct Made {
    file: String,
    /// The last revision that is in the file.
    revision: Revision,
    bytes: u64,
    node: NodeId,
}

impl Forms for Made {
    fn raw(&self) -> Vec<String> {
        let (revision, bytes, node) = (self.revision, self.bytes, self.node);
        vec![format!("revision={revision} bytes={bytes} node={node}")]
    }

    fn json(&self) -> Value {
        json!({
            "file": self.file, "revision": self.revision, "bytes": self.bytes, "node": self.node,
        })
    }

    fn table(&self) -> String {
        let (file, revision, bytes) = (&self.file, self.revision, size(self.bytes));
        let node = self.node;
        format!(
            "{file}: all changes up to revision {revision}, {bytes}, verified, from node {node}"
        )
    }
}

/// Copies the state of the cluster to a file that must not be there yet: of this node, or without
/// one of a node that does not lead, so that the leader is spared. The file has every write that
/// was acknowledged before this call.
///
/// # Errors
/// [`Failure`]. Then there is no file.
fn make(
    clerk: &Clerk,
    file: &Path,
    node: Option<NodeId>,
    interrupt: &Interrupt,
) -> Result<Made, Failure> {
    check_absent(file)?;
    // An empty transaction reads nothing, but its answer says up to where everything counts.
    let revision = clerk.transact(Transaction::default())?.revision;
    let (node, address) = choose(clerk, node, revision, interrupt)?;
    let taken = snapshot::take(clerk, Some(node), interrupt)?;
    let snapshot = taken.iter().find_map(snapshot::Taken::index);
    let snapshot = snapshot.ok_or_else(|| {
        let sentences: Vec<_> = taken.iter().map(snapshot::Taken::sentence).collect();
        unavailable(sentences.join("\n"))
    })?;
    let bar = progress("copying [{bar:24}] {bytes} of {total_bytes}, {eta} left");
    let info = gather(file, |offset| {
        let piece = fetch(clerk, &address, (snapshot, offset), interrupt)?;
        if let Some(piece) = &piece {
            bar.set_length(piece.length);
            bar.set_position(offset);
        }
        Ok::<_, Failure>(piece.map(|piece| piece.bytes))
    });
    bar.finish_and_clear();
    let info = info?;
    Ok(Made {
        file: file.display().to_string(),
        revision: snapshot,
        bytes: info.bytes,
        node,
    })
}

/// Finds a node that has executed everything up to the revision, and waits for one if need be.
fn choose(
    clerk: &Clerk,
    wanted: Option<NodeId>,
    revision: Revision,
    interrupt: &Interrupt,
) -> Result<(NodeId, String), Failure> {
    let deadline = Instant::now() + clerk.options().deadline;
    loop {
        let all = status::of_all(clerk)?.into_iter();
        let heard = all.filter_map(|server| Some((server.result.ok()?, server.address)));
        let fits = |status: &Status| {
            status.applied >= revision && wanted.is_none_or(|wanted| wanted == status.id)
        };
        let found = heard
            .filter(|(status, _)| fits(status))
            .min_by_key(|(status, _)| (status.role == RoleName::Leader, status.id));
        if let Some((status, address)) = found {
            return Ok((status.id, address));
        }
        if interrupt.is_set() {
            return Err(Failure::Interrupted);
        }
        if Instant::now() >= deadline {
            let node = wanted.map_or("any node".to_string(), |id| format!("node {id}"));
            return Err(unavailable(format!(
                "no answer from {node} with all changes up to revision {revision}: see kvcli status"
            )));
        }
        thread::sleep(PAUSE);
    }
}

/// Gets a piece of a snapshot from a node, which may be away for a while.
fn fetch(
    clerk: &Clerk,
    address: &str,
    (snapshot, offset): (Revision, u64),
    interrupt: &Interrupt,
) -> Result<Option<Piece>, Failure> {
    let deadline = Instant::now() + clerk.options().deadline;
    loop {
        if interrupt.is_set() {
            return Err(Failure::Interrupted);
        }
        match clerk.fetch_snapshot(address, snapshot, offset) {
            Ok(piece) => return Ok(piece),
            Err(_) if Instant::now() < deadline => thread::sleep(PAUSE),
            Err(error) => {
                return Err(unavailable(format!(
                    "the node at {address} gives no more of its snapshot: {error}"
                )));
            }
        }
    }
}

fn unavailable(sentence: String) -> Failure {
    let code = exit::UNAVAILABLE;
    Failure::Unfinished { sentence, code }
}

impl From<StorageError> for Failure {
    fn from(error: StorageError) -> Self {
        Failure::Input(said(&error))
    }
}

/// What is wrong with a file of this machine. The usual advice is about a node.
fn said(error: &StorageError) -> String {
    match error {
        StorageError::Io {
            path,
            operation,
            source,
        } => format!("cannot {operation} {}: {source}", path.display()),
        _ => error.to_string(),
    }
}

/// A bar on a terminal, and nothing elsewhere.
fn progress(template: &str) -> ProgressBar {
    let bar = ProgressBar::new(0);
    match ProgressStyle::with_template(template) {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}
