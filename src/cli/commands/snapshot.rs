//! `kvcli snapshot`: triggers snapshots and waits until they are durable.
//!
//! A node replies before writing, so that it need not track waiters. kvcli then polls its status.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::status;
use crate::cli::error::{Failure, exit};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::format::{progress_bar, size};
use crate::cli::parse::lexer;
use crate::client::{Clerk, Error, NodeRequestError};
use crate::raft::NodeId;
use crate::wire::client::Status;

/// The initial and maximum polling interval; it doubles in between.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(200)];

/// The result of a request for a snapshot at one node.
#[derive(Clone, Debug)]
pub struct SnapshotResult {
    id: Option<NodeId>,
    /// The node's address; `?` if only its id is known.
    address: String,
    state: State,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// A snapshot covers `index`. `new`: it was taken for this request.
    Durable { index: u64, bytes: u64, new: bool },
    /// The outcome is not known yet, for this reason.
    Pending(String),
    /// There will be no snapshot, for this reason.
    Failed(String),
    /// The node has not answered the request, for this reason.
    Unanswered(String),
}

/// A node that is writing a snapshot.
struct Writing {
    /// The index of this node's result.
    place: usize,
    address: String,
    up_to: u64,
    /// Snapshot bytes written as of the last poll.
    written: u64,
}

/// Snapshots one node or all, and waits, with a progress bar at a terminal. A large snapshot can
/// take arbitrarily long, so the timeout restarts whenever one grows.
///
/// # Errors
/// [`Failure::Interrupted`] after Ctrl-C: the nodes go on writing. [`Error::Denied`].
pub fn take(
    clerk: &Clerk,
    id: Option<NodeId>,
    interrupt: &Interrupt,
) -> Result<Vec<SnapshotResult>, Failure> {
    let timeout = clerk.options().deadline;
    let (mut all, mut writing) = begin(clerk, id)?;

    let mut deadline = Instant::now() + timeout;
    let mut last_written = 0;
    let bar = progress_bar(
        "{spinner} writing snapshots [{bar:24}] {pos} of {len} nodes done, {msg}, {elapsed}",
    );
    bar.set_length(all.len() as u64);
    let mut pause = POLL_INTERVALS[0];

    loop {
        writing.retain_mut(|node| {
            let state = poll(clerk, node);
            let is_pending = matches!(state, State::Pending(_));
            all[node.place].state = state;
            is_pending
        });

        bar.set_position((all.len() - writing.len()) as u64);
        let written = writing.iter().map(|node| node.written).sum();
        if written != last_written {
            deadline = Instant::now() + timeout;
            last_written = written;
        }
        bar.set_message(size(written));
        bar.tick();

        if writing.is_empty() || Instant::now() >= deadline {
            return Ok(all);
        }
        interrupt.check()?;

        thread::sleep(pause);
        pause = (2 * pause).min(POLL_INTERVALS[1]);
    }
}

/// Triggers the snapshots, as an administrator. Returns all results and the nodes still writing.
fn begin(clerk: &Clerk, id: Option<NodeId>) -> Result<(Vec<SnapshotResult>, Vec<Writing>), Error> {
    let mut all = Vec::<SnapshotResult>::new();
    let mut writing = Vec::new();
    for server in status::of_all(clerk)? {
        let address = server.address;
        let server_id = server.result.as_ref().ok().map(|status| status.id);
        // Skip a node that was not asked for, and one that has answered at another address.
        let is_wanted = id.is_none() || server_id == id;
        if !is_wanted || server_id.is_some() && all.iter().any(|taken| taken.id == server_id) {
            continue;
        }

        let begun = server.result.and_then(|status| {
            let begun = clerk.take_snapshot(&address)?;
            Ok((begun, status.snapshot_bytes))
        });
        let state = match begun {
            Err(NodeRequestError::Denied(reason)) => {
                let server = address;
                return Err(Error::Denied { server, reason });
            }
            Err(error) => State::Unanswered(error.to_string()),
            Ok((begun, bytes)) if begun.is_there => {
                State::Durable { index: begun.up_to, bytes, new: false }
            }
            Ok((begun, _)) => {
                writing.push(Writing {
                    place: all.len(),
                    address: address.clone(),
                    up_to: begun.up_to,
                    written: 0,
                });
                State::Pending("it is still being written".into())
            }
        };
        all.push(SnapshotResult { id: server_id, address, state });
    }

    if let (Some(id), true) = (id, all.is_empty()) {
        let problem = "it does not answer: kvcli status lists the nodes that do";
        all.push(SnapshotResult {
            id: Some(id),
            address: "?".into(),
            state: State::Unanswered(problem.into()),
        });
    }
    Ok((all, writing))
}

/// Polls the state of a node's snapshot.
fn poll(clerk: &Clerk, node: &mut Writing) -> State {
    let status: Status = match clerk.status_of(&node.address) {
        Ok(status) => status,
        Err(error) => {
            let why = format!("the node began to write it and has given no status since: {error}");
            return State::Pending(why);
        }
    };

    node.written = status.snapshot_written;
    if status.snapshot_index >= node.up_to {
        State::Durable { index: status.snapshot_index, bytes: status.snapshot_bytes, new: true }
    } else if status.snapshot_pending {
        State::Pending("it is still being written: kvcli status shows it when it is there".into())
    } else {
        State::Failed("it could not be written: the node's log says why".into())
    }
}

/// The exit code: "unavailable" if a snapshot failed, "unknown" if one is pending, else "done".
pub fn code(all: &[SnapshotResult]) -> u8 {
    let any = |is: fn(&State) -> bool| all.iter().any(|taken| is(&taken.state));
    if any(|state| matches!(state, State::Failed(_) | State::Unanswered(_))) || all.is_empty() {
        exit::UNAVAILABLE
    } else if any(|state| matches!(state, State::Pending(_))) {
        exit::UNKNOWN
    } else {
        exit::DONE
    }
}

impl SnapshotResult {
    /// The last index that the node's snapshot covers, if there is one.
    pub fn index(&self) -> Option<u64> {
        match &self.state {
            State::Durable { index, .. } => Some(*index),
            State::Pending(_) | State::Failed(_) | State::Unanswered(_) => None,
        }
    }

    /// Whether the node has not answered, so that another request may succeed.
    pub(super) fn is_unanswered(&self) -> bool {
        matches!(self.state, State::Unanswered(_))
    }

    /// One node's result in one line of `name=value` words, for scripts.
    pub fn line(&self) -> String {
        let id = self.id.map_or("?".into(), |id| id.to_string());
        let node = format!("id={id} address={}", self.address);
        match &self.state {
            State::Durable { index, bytes, new } => {
                format!("{node} snapshot_index={index} snapshot_bytes={bytes} new={new}")
            }
            State::Pending(why) | State::Failed(why) | State::Unanswered(why) => {
                format!("{node} error={}", lexer::word(why.as_bytes()))
            }
        }
    }

    /// One node's result in a sentence, for people.
    pub fn message(&self) -> String {
        let node = match self.id {
            Some(id) => format!("node {id}"),
            None => format!("the node at {}", self.address),
        };
        match &self.state {
            State::Durable { index: 0, .. } => format!("{node}: it has applied nothing yet"),
            State::Durable { index, bytes, new } => {
                let nothing = if *new { "" } else { "nothing new since the " };
                format!("{node}: {nothing}snapshot up to {index}, {}", size(*bytes))
            }
            State::Pending(why) | State::Failed(why) | State::Unanswered(why) => {
                format!("{node}: no snapshot: {why}")
            }
        }
    }

    /// One node's result as JSON, for programs.
    pub fn json(&self) -> Value {
        let id = self.id;
        let address = &self.address;
        match &self.state {
            State::Durable { index, bytes, new } => json!({
                "id": id, "address": address,
                "snapshot_index": index, "snapshot_bytes": bytes, "new": new,
            }),
            State::Pending(why) | State::Failed(why) | State::Unanswered(why) => {
                json!({"id": id, "address": address, "error": why})
            }
        }
    }
}
