//! `kvcli backup` downloads a node's snapshot to a file, and `kvcli restore` writes that file's
//! keys to a running cluster. `contents` serves `kvcli --backup FILE`. `undo`, and a backup of an
//! `earlier` moment, replay the `past` that the nodes send.

pub mod args;
pub mod contents;
pub(crate) mod earlier;
mod memory_guard;
mod past;
pub(crate) mod restore;
mod saved_keys;
mod skipped;
pub(crate) mod undo;

use std::collections::{BTreeMap, VecDeque};
use std::os::fd::AsFd;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::{Value, json};

use super::{snapshot, status};
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::output::Forms;
use crate::cli::output::format::{progress_bar, size};
use crate::client::{Clerk, Piece};
use crate::kv::{Revision, Transaction};
use crate::raft::{NodeId, RoleName};
use crate::storage::{check_target, gather, names_stream};
use crate::wire::client::Status;

/// The retry interval for a node that is unreachable or lagging.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Whether FILE is this standard stream. Fails if it is, unless the command is the only one: in the
/// shell and in a script, commands and answers use the stream.
pub(crate) fn uses_stream(
    file: &Path,
    stream: impl AsFd,
    is_single: bool,
) -> Result<bool, Failure> {
    let is_used = names_stream(file, stream);
    if is_used && !is_single {
        return Err(Failure::Input(
            "a backup cannot share standard input or output with other commands: name a file, or \
             give one command on the command line"
                .into(),
        ));
    }
    Ok(is_used)
}

/// The answer to `backup`: a file that is complete and verified.
#[derive(Debug)]
pub struct BackupFile {
    file: String,
    /// The last revision that is in the file.
    revision: Revision,
    bytes: u64,
    node: NodeId,
}

impl Forms for BackupFile {
    fn raw(&self) -> Vec<String> {
        vec![format!("revision={} bytes={} node={}", self.revision, self.bytes, self.node)]
    }

    fn json(&self) -> Value {
        json!({
            "file": self.file, "revision": self.revision, "bytes": self.bytes, "node": self.node,
        })
    }

    fn table(&self) -> String {
        let Self { file, revision, node, .. } = self;
        let bytes = size(self.bytes);
        format!(
            "{file}: all changes up to revision {revision}, {bytes}, verified, from node {node}"
        )
    }
}

/// Downloads a snapshot to a new file or a pipe, from `node` or preferably from a follower. It
/// includes every write acknowledged before this call, or ends `before` a point. A failure leaves
/// no file.
pub(in crate::cli) fn download(
    clerk: &Clerk,
    file: &Path,
    node: Option<NodeId>,
    before: Option<earlier::Before>,
    interrupt: &Interrupt,
) -> Result<BackupFile, Failure> {
    check_target(file)?;
    if let Some(before) = before {
        return earlier::save(&past::Past::open(clerk, node, interrupt)?, file, before);
    }

    let (info, node, revision) = download_to(clerk, node, interrupt, |next| gather(file, next))?;
    Ok(BackupFile { file: file.display().to_string(), revision, bytes: info.bytes, node })
}

/// Returns the chunk of a snapshot at an offset, or `None` at its end.
type Chunks<'a> = &'a dyn Fn(u64) -> Result<Option<Bytes>, Failure>;

/// Has a node take a snapshot, and passes it to `save`. Also returns the node and the revision.
pub(in crate::cli) fn download_to<T>(
    clerk: &Clerk,
    node: Option<NodeId>,
    interrupt: &Interrupt,
    save: impl FnOnce(Chunks) -> Result<T, Failure>,
) -> Result<(T, NodeId, Revision), Failure> {
    // An empty transaction returns the current revision, linearizably.
    let revision = clerk.transact(Transaction::default())?.revision;
    let sources = await_sources(clerk, node, revision, interrupt)?;
    let deadline = Instant::now() + clerk.options().deadline;
    let take = |node| take_snapshot(clerk, node, interrupt);
    let (node, address, snapshot) = first_snapshot(sources, revision, deadline, take)?;

    let bar = progress_bar("copying [{bar:24}] {bytes} of {total_bytes}, {eta} left");
    let saved = save(&|offset| {
        let piece = fetch(clerk, &address, snapshot, offset, interrupt)?;
        if let Some(piece) = &piece {
            bar.set_length(piece.length);
            bar.set_position(offset);
        }
        Ok(piece.map(|piece| piece.bytes))
    })?;
    Ok((saved, node, snapshot))
}

/// The result of asking one node for a snapshot.
enum Attempt {
    Taken(Revision),
    Unanswered(String),
    Failed(String),
}

fn take_snapshot(clerk: &Clerk, node: NodeId, interrupt: &Interrupt) -> Result<Attempt, Failure> {
    interrupt.check()?;
    // A named node always has one result.
    let taken = snapshot::take(clerk, Some(node), interrupt)?.remove(0);
    Ok(match taken.index() {
        Some(index) => Attempt::Taken(index),
        None if taken.is_unanswered() => Attempt::Unanswered(taken.message()),
        None => Attempt::Failed(taken.message()),
    })
}

/// Tries the nodes in order, because one may have a full or failing disk. Those that do not answer,
/// or have restarted and lag behind `revision`, are tried again until the deadline. Returns the
/// node's id and address, and the index of its snapshot.
fn first_snapshot(
    sources: Vec<(NodeId, String)>,
    revision: Revision,
    deadline: Instant,
    mut take: impl FnMut(NodeId) -> Result<Attempt, Failure>,
) -> Result<(NodeId, String, Revision), Failure> {
    let mut sources = VecDeque::from(sources);
    let mut failures = BTreeMap::new();
    while let Some((node, address)) = sources.pop_front() {
        let attempt = take(node)?;
        let may_repeat = !matches!(attempt, Attempt::Failed(_)) && Instant::now() < deadline;
        let failure = match attempt {
            Attempt::Taken(index) if index >= revision => return Ok((node, address, index)),
            Attempt::Taken(_) => format!("node {node}: it is behind revision {revision}"),
            Attempt::Unanswered(why) | Attempt::Failed(why) => why,
        };

        failures.insert(node, failure);
        if may_repeat {
            sources.push_back((node, address));
            thread::sleep(RETRY_INTERVAL);
        }
    }

    Err(Failure::unavailable(Vec::from_iter(failures.into_values()).join("; ")))
}

/// Waits for a node that has applied `revision`. Returns all that have, with the leader last.
fn await_sources(
    clerk: &Clerk,
    wanted: Option<NodeId>,
    revision: Revision,
    interrupt: &Interrupt,
) -> Result<Vec<(NodeId, String)>, Failure> {
    let deadline = Instant::now() + clerk.options().deadline;
    loop {
        let all = status::of_all(clerk)?.into_iter();
        let statuses = all.filter_map(|server| Some((server.result.ok()?, server.address)));
        let fits = |status: &Status| {
            status.applied >= revision && wanted.is_none_or(|wanted| wanted == status.id)
        };
        let mut found: Vec<_> = statuses.filter(|(status, _)| fits(status)).collect();
        found.sort_by_key(|(status, _)| (status.role == RoleName::Leader, status.id));
        found.dedup_by_key(|(status, _)| status.id);

        if !found.is_empty() {
            let found = found.into_iter();
            return Ok(found.map(|(status, address)| (status.id, address)).collect());
        }

        interrupt.check()?;
        if Instant::now() >= deadline {
            let node = wanted.map_or("any node".to_string(), |id| format!("node {id}"));
            return Err(Failure::unavailable(format!(
                "no answer from {node} with all changes up to revision {revision}: see kvcli status"
            )));
        }
        thread::sleep(RETRY_INTERVAL);
    }
}

/// Fetches a snapshot chunk, retrying until the timeout.
fn fetch(
    clerk: &Clerk,
    address: &str,
    snapshot: Revision,
    offset: u64,
    interrupt: &Interrupt,
) -> Result<Option<Piece>, Failure> {
    let deadline = Instant::now() + clerk.options().deadline;
    loop {
        interrupt.check()?;
        match clerk.fetch_snapshot(address, snapshot, offset) {
            Ok(piece) => return Ok(piece),
            Err(_) if Instant::now() < deadline => thread::sleep(RETRY_INTERVAL),
            Err(error) => {
                return Err(Failure::unavailable(format!(
                    "cannot download the snapshot from {address}: {error}"
                )));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::error::exit;

    #[test]
    fn a_backup_asks_a_silent_or_lagging_node_again_and_a_failing_one_only_once() {
        let mut script = VecDeque::from([
            (1, Attempt::Unanswered("late".into())),
            (2, Attempt::Failed("full".into())),
            (1, Attempt::Taken(6)),
            (1, Attempt::Taken(7)),
        ]);
        let sources = vec![(1, "a".to_string()), (2, "b".to_string())];
        let deadline = Instant::now() + Duration::from_secs(3600);
        let found = first_snapshot(sources.clone(), 7, deadline, |node| {
            let (expected, attempt) = script.pop_front().unwrap();
            assert_eq!(node, expected);
            Ok(attempt)
        });
        assert_eq!(found.unwrap(), (1, "a".to_string(), 7));
        let late = first_snapshot(sources, 7, Instant::now(), |_| Ok(Attempt::Taken(6)));
        assert_eq!(late.unwrap_err().code(), exit::UNAVAILABLE);
    }
}
