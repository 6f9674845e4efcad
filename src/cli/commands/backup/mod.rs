//! `kvcli backup` downloads a node's snapshot to a file, and `kvcli restore` writes that file's
//! keys to a running cluster. `contents` serves `kvcli --backup FILE`.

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

/// The retry interval for a node that is unreachable or lagging.
const PAUSE: Duration = Duration::from_millis(50);

/// The arguments of `backup` or `restore`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Copy the state of the cluster to a file.
    Make {
        /// The file to create.
        file: PathBuf,
        /// The source node; `None`: any up-to-date node.
        node: Option<NodeId>,
    },
    /// Put keys of a backup into the cluster.
    Restore {
        /// The backup.
        file: PathBuf,
        /// The first key to restore, inclusive.
        start: Bytes,
        /// The end of the range, exclusive; `None`: unbounded.
        end: Option<Bytes>,
    },
}

/// Runs `backup` or `restore`.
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

/// Downloads a snapshot to a new file, from `node` or preferably from a follower. It includes every
/// write acknowledged before this call. A failure leaves no file.
fn make(
    clerk: &Clerk,
    file: &Path,
    node: Option<NodeId>,
    interrupt: &Interrupt,
) -> Result<Made, Failure> {
    check_absent(file)?;
    // An empty transaction returns the current revision, linearizably.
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

/// Waits for a node that has applied `revision`.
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

/// Fetches a snapshot chunk, retrying until the timeout.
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
                    "cannot download the snapshot from {address}: {error}"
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

/// Describes a local file error without the usual advice, which is meant for a node's operator.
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
