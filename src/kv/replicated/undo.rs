//! What `kvcli undo` needs of a store that it replays.

use super::Kv;
use crate::kv::sessions::Sessions;
use crate::kv::{DeletedKeys, Recorded, key_hash};

impl Kv {
    /// The range deletions and creations since the last call. The first call starts the recording.
    pub(crate) fn take_recorded(&mut self) -> Vec<Recorded> {
        let stores = self.keyspace.all_mut();
        stores.flat_map(|store| store.recorded.replace(Vec::new())).flatten().collect()
    }

    /// A copy that has only these keys, and nothing else that is large. It can execute no command.
    pub(crate) fn with_only(&self, mut keys: DeletedKeys) -> Self {
        let mut copy =
            Self { sessions: Sessions::default(), local: Default::default(), ..self.clone() };
        let keyspace = &mut copy.keyspace;
        keyspace.all_mut().for_each(|store| keys.move_to(store, self.last));
        keyspace.clear_replacements();
        if let Some(unstamped) = &mut keyspace.watch_records.unstamped {
            *unstamped = Default::default();
        }
        keyspace.evictions_mut().for_each(|eviction| eviction.forget_all());
        // `kvcli restore` of the undo's file would replace newer function libraries by these.
        keyspace.libraries = Default::default();
        copy
    }

    /// Drops the keys of all other databases. Returns whether there were any.
    pub(crate) fn keep_database(&mut self, number: u8) -> bool {
        let others = self.keyspace.all_mut().filter(|store| store.database() != number);
        others.map(|store| store.take_keys(self.last).len()).sum::<usize>() > 0
    }

    /// The database and the [`key_hash`] of each key.
    pub(crate) fn key_hashes(&self) -> impl Iterator<Item = (u8, u64)> {
        self.keyspace.all().flat_map(|store| {
            store.iter().map(|(key, _)| (store.database(), key_hash(store.database(), &key)))
        })
    }
}
