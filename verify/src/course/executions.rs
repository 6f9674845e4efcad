//! A store that records the commands it applies, so that replicas can be compared continuously.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use raftkv::kv::{CommandOf, Kv, Limits, Reply};
use raftkv::machine::{At, StateMachine};
use raftkv::raft::Index;

use crate::sim::hooks::{Hooked, Hooks};

/// The commands that the replicas of a cluster have applied. Clones share the record.
///
/// The first replica to apply an index records its command. Every other replica, and every replica
/// that restarts, must apply the same command there and skip none.
#[derive(Clone, Default)]
pub struct Executions {
    shared: Arc<Mutex<SharedExecutions>>,
}

#[derive(Default)]
struct SharedExecutions {
    by_index: BTreeMap<Index, Bytes>,
    contradiction: Option<String>,
}

impl Executions {
    /// An empty replica that records its commands here. It raises the cluster version only if
    /// `has_versions`: conditional puts need that, but the extra log entry would break the course's
    /// limits on requests.
    pub fn machine(&self, has_versions: bool) -> Watched {
        // The course limits the size of the state, and no client watches.
        let limits = Limits { history_bytes: 1, ..Limits::default() };
        let hooks = Recorder { has_versions, executions: self.clone(), last: None };
        Hooked { kv: Kv::new(limits), hooks }
    }

    /// The command that was executed at an index.
    pub fn at(&self, index: Index) -> Option<Bytes> {
        self.shared.lock().by_index.get(&index).cloned()
    }

    /// The indexes of the scenario's commands, up to and including `index`.
    pub fn up_to(&self, index: Index) -> Vec<Index> {
        let shared = self.shared.lock();
        let executed = shared.by_index.range(..=index);
        let commands = executed.filter(|(_, command)| is_command(command));
        commands.map(|(index, _)| *index).collect()
    }

    /// Describes the first disagreement between replicas, if there was one.
    pub fn contradiction(&self) -> Option<String> {
        self.shared.lock().contradiction.clone()
    }

    fn note(&self, last: Option<Index>, index: Index, command: &Bytes) {
        let mut shared = self.shared.lock();
        let first = shared.by_index.entry(index);
        let first = first.or_insert_with(|| command.clone());
        let mut contradiction = (first != command).then(|| {
            format!("at index {index} one replica applied {command:?}, another {first:?}")
        });
        // After a start or a snapshot, a replica may begin at any index.
        if let Some(last) = last
            && let Some((left_out, _)) = shared.by_index.range(last + 1..index).next()
        {
            let message = format!("a replica skipped index {left_out} between {last} and {index}");
            contradiction.get_or_insert(message);
        }
        if shared.contradiction.is_none() {
            shared.contradiction = contradiction;
        }
    }
}

/// Whether a command is one of the scenario's operations, as opposed to session management.
pub fn is_command(command: &[u8]) -> bool {
    matches!(CommandOf::decode(command), Ok(CommandOf::Execute { .. }))
}

/// The store of one replica in the course's tests.
pub type Watched = Hooked<Recorder>;

/// Reports each command to the cluster's [`Executions`].
pub struct Recorder {
    has_versions: bool,
    executions: Executions,
    /// The last index applied since the replica started or installed a snapshot.
    last: Option<Index>,
}

impl Hooks for Recorder {
    fn apply(&mut self, kv: &mut Kv, at: At, command: &Bytes) -> Reply {
        let last = self.last.replace(at.index);
        self.executions.note(last, at.index, command);
        kv.apply(at, command)
    }

    fn restored(&self, _header: &[u8], _kv: &Kv) -> Self {
        Self { has_versions: self.has_versions, executions: self.executions.clone(), last: None }
    }

    fn newest_level(&self, kv: &Kv) -> u32 {
        if self.has_versions { kv.newest_level() } else { kv.level() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noted(all: &[(Option<Index>, Index, &'static str)]) -> Option<String> {
        let executions = Executions::default();
        for (last, index, command) in all {
            executions.note(*last, *index, &Bytes::from_static(command.as_bytes()));
        }
        executions.contradiction()
    }

    #[test]
    fn replicas_that_apply_the_same_commands_agree() {
        let first = [(None, 2, "a"), (Some(2), 4, "b")];
        assert_eq!(noted(&[first, first].concat()), None);
        // A replica that starts from a snapshot may begin at any index.
        assert_eq!(noted(&[first[0], first[1], (None, 4, "b")]), None);
    }

    #[test]
    fn a_different_command_or_a_skipped_index_is_detected() {
        let first = [(None, 2, "a"), (Some(2), 4, "b"), (Some(4), 5, "c")];
        for other in [(None, 2, "b"), (Some(2), 5, "c"), (Some(4), 5, "a")] {
            let all = [first.as_slice(), &[other]].concat();
            assert!(noted(&all).is_some(), "{other:?}");
        }
    }
}
