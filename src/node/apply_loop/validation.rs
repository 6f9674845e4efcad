//! Keeps commands that the state machine cannot execute out of the log.
//!
//! Once such an entry is committed, every replica fails on it at every start. So a node passes each
//! command through the machine's [gate](crate::machine::StateMachine::gate): those of clients
//! ([`in_request`]), of the leader ([`in_message`]) and of the log found at startup ([`in_log`]).
//!
//! A leader that sends a bad command is faulty or runs another version; the node stops without
//! changing its disk. A command that fails to decode in `apply` is therefore a bug, and panics. The
//! check takes no copy and no lock, and costs a fraction of a microsecond.

use std::path::{Path, PathBuf};

use crate::kv;
use crate::machine::{Gate, StateMachine};
use crate::raft::{Entry, EntryId, Envelope, Index, Message, NodeId, Payload, Term};
use crate::wire::frame;

/// A leader has sent a command that this node's state machine cannot execute.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "node {leader}, the leader of term {term}, has sent a command that this node cannot execute, \
     at index {index}: {reason}. It was not taken into this node's log. Node {leader} runs another \
     version, or is faulty: stop it, look at its log (kvnode inspect), and run the same version on \
     all nodes before this one is started again"
)]
pub struct InadmissibleFromLeader {
    /// The node that sent the command.
    pub leader: NodeId,
    /// The term in which the command was sent.
    pub term: Term,
    /// The index of the command's entry.
    pub index: Index,
    /// Why the state machine's gate refuses the command.
    pub reason: String,
}

/// The log on disk holds a command that this node's state machine cannot execute.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the log in {} holds a command that this node cannot execute, at index {} of term {}: \
     {reason}. Nothing was changed. `kvnode inspect {}` with --from {} shows the entry. Run the \
     version that wrote it, on all nodes; if there is none, drop it and all later entries with \
     `kvnode recover {} --before-index {}`",
    dir.display(), id.index, id.term, dir.display(), id.index, dir.display(), id.index
)]
pub struct InadmissibleInLog {
    /// The data directory that holds the log.
    pub dir: PathBuf,
    /// The entry that holds the command.
    pub id: EntryId,
    /// Why the state machine's gate refuses the command.
    pub reason: String,
}

/// Returns, as an error, the first entry in a peer's message whose command the gate refuses.
pub(crate) fn in_message(gate: &Gate, envelope: &Envelope) -> Option<InadmissibleFromLeader> {
    let Message::Append { entries, .. } = &envelope.message else {
        return None;
    };
    let (id, reason) = first_refused(&**gate, entries)?;
    Some(InadmissibleFromLeader {
        leader: envelope.from,
        term: envelope.term,
        index: id.index,
        reason,
    })
}

/// Checks every command of the log that was found in a data directory.
pub(crate) fn in_log(
    check: impl Fn(&[u8]) -> Result<(), String>,
    dir: &Path,
    entries: &[Entry],
) -> Result<(), InadmissibleInLog> {
    match first_refused(check, entries) {
        None => Ok(()),
        Some((id, reason)) => Err(InadmissibleInLog { dir: dir.to_path_buf(), id, reason }),
    }
}

/// The cluster version that an entry proves, if its command passes the gate.
pub(crate) fn required_version<S: StateMachine>(gate: &Gate, entry: &Entry) -> u32 {
    match &entry.payload {
        Payload::Command(command) if gate(command).is_ok() => S::level_of(command),
        _ => 1,
    }
}

fn first_refused(
    check: impl Fn(&[u8]) -> Result<(), String>,
    entries: &[Entry],
) -> Option<(EntryId, String)> {
    entries.iter().find_map(|entry| match &entry.payload {
        Payload::Command(command) => Some((entry.id, check(command).err()?)),
        Payload::Empty | Payload::Configuration(_) => None,
    })
}

/// The largest command, in bytes: the largest frame, less 64 KiB for the other fields of the
/// message that carries the command.
const MAX_COMMAND: usize = frame::MAX_PAYLOAD - (64 << 10);

const _: () =
    assert!(kv::MAX_MESSAGE <= MAX_COMMAND, "the store's commands and replies fit a frame");

/// Checks a client's command: it must decode without loss, and fit into a message to the followers.
pub(crate) fn in_request<S: StateMachine>(gate: &Gate, command: &[u8]) -> Result<(), String> {
    if command.len() > MAX_COMMAND {
        return Err(format!("the command has {} bytes; the limit is {MAX_COMMAND}", command.len()));
    }
    gate(command)?;
    S::check_command(command, u32::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// Entries of term 3 from index 4 on, one of which holds a bad command.
    fn entries() -> Vec<Entry> {
        let payloads = [
            Payload::Empty,
            Payload::Command("good".into()),
            Payload::Command("bad".into()),
            Payload::Command("worse".into()),
        ];
        let entry =
            |(index, payload)| Entry { id: EntryId { term: 3, index }, time_ms: 0, payload };
        (4..).zip(payloads).map(entry).collect()
    }

    fn gate() -> Gate {
        Arc::new(|command| match command {
            b"good" => Ok(()),
            _ => Err("it is not good".into()),
        })
    }

    #[test]
    fn the_first_command_that_the_gate_refuses_is_reported_with_its_sender_or_index() {
        let append = |entries| Envelope {
            from: 2,
            from_dir: 2,
            to: 1,
            to_dir: Some(1),
            term: 7,
            message: Message::Append { prev: EntryId { term: 3, index: 3 }, entries, commit: 3 },
        };
        let found = in_message(&gate(), &append(entries())).expect("one is bad");
        assert_eq!((found.leader, found.term, found.index), (2, 7, 6));
        let found = in_log(&*gate(), Path::new("data"), &entries()).expect_err("one is bad");
        assert_eq!(found.id, EntryId { term: 3, index: 6 });
        let reason = found.to_string();
        assert!(reason.contains("at index 6 of term 3: it is not good. Nothing was changed"));
        assert!(reason.contains("`kvnode inspect data`"), "{reason}");

        let good = entries()[..2].to_vec();
        assert_eq!(in_log(&*gate(), Path::new("data"), &good), Ok(()));
        assert_eq!(in_message(&gate(), &append(good)), None);
    }
}
