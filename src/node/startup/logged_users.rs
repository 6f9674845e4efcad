//! Finds the users that the unapplied log leads to, who may log in while there is no quorum.

use bytes::Bytes;

use crate::kv;
use crate::machine::StateMachine;
use crate::node::store;
use crate::raft::{Entry, Index, Payload};
use crate::storage::{OldEntries, StorageError};
use crate::users::Users;

/// The bytes of entries that are read from disk at a time.
const PIECE: usize = 1 << 20;

/// The users after `log`, which follows the state of `machine`. The store's log may be abridged.
pub(super) fn after<S: StateMachine>(
    machine: &S,
    log: &[Entry],
    mut reader: OldEntries,
) -> Result<Users, StorageError> {
    let Some(store) = store::of(machine) else {
        return Ok(machine.users_after(&mut log.iter().filter_map(command)));
    };

    // Users rarely change, so most starts read nothing a second time. The commands before a change
    // matter, because an import shifts the ids of later users.
    let concerns_users =
        |entry: &&Entry| command(entry).is_some_and(|logged| kv::concerns_users(logged.1));
    let Some(last) = log.iter().rfind(concerns_users).map(|entry| entry.id) else {
        return Ok(store.users());
    };

    let mut next = log[0].id.index;
    let mut users = kv::LoggedUsers::of(store);
    let loaded = log.iter().zip(next..=last.index);
    for (entry, index) in loaded.take_while(|(entry, index)| entry.id.index == *index) {
        users.note(command(entry));
        next = index + 1;
    }

    while next <= last.index {
        let piece = reader.read_committed(next, last, PIECE);
        let piece = piece.map_err(|why| reader.replay_error(why))?;
        if piece.first().is_none_or(|entry| entry.id.index != next) {
            return Err(reader.replay_error(format!("entry {next} is missing")));
        }
        users.note(piece.iter().filter_map(command));
        next += piece.len() as Index;
    }

    Ok(users.finish())
}

fn command(entry: &Entry) -> Option<(Index, &Bytes)> {
    match &entry.payload {
        Payload::Command(command) => Some((entry.id.index, command)),
        _ => None,
    }
}

#[cfg(test)]
#[cfg(feature = "cli")]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::kv::Kv;
    use crate::kv::etcd::import::{self, Step};
    use crate::node::config::Config;
    use crate::node::startup::data_dir::open;
    use crate::raft::{EntryId, HardState, Write};
    use crate::storage::{Disk, SimDisk};

    #[test]
    fn imports_that_a_start_leaves_on_disk_still_decide_the_ids_of_users() {
        let numbers = kv::SessionSeq { session: 1, seq: 1, lowest_unanswered: 1 };
        let entry = |index: Index| {
            let command = if index == 15 {
                let name = "admin".into();
                let password = "hash".into();
                kv::Command::Begin { name, password }.to_bytes()
            } else {
                let steps = import::encode(&[Step::Compact(1000 * index)]);
                kv::Administration::Import(numbers, steps).to_bytes()
            };
            Entry { id: EntryId { term: 1, index }, time_ms: 0, payload: Payload::Command(command) }
        };
        let write = Write {
            id: 1,
            hard_state: Some(HardState { term: 1, vote: None }),
            entries: (1..=20).map(entry).collect(),
            restart: None,
        };
        let config = Config::new(1, [(1, "a:1".to_string())], "in memory");
        for memory in [Some(10), Some(2000), None] {
            let store = Kv::new(kv::Limits::default()).with_memory_limit(memory);
            let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
            let start = || open(&config, &disk, &store).unwrap();
            start().storage.write(&write).unwrap();
            let opened = start();
            let log = &opened.recovered.entries;
            assert_eq!(log.len() < 10, memory.is_some());
            let users = after(&store, log, opened.storage.old_entries()).unwrap();
            assert!(users.get(14_001).is_some(), "with {memory:?}: {users:?}");
        }
    }
}
