//! A client transport over a backup file, so that every read command works on a backup.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::cli::error::describe_file_error;
use crate::client::{Answered, CallError, Clerk, Options, Stop, Transport};
use crate::kv::{Kv, Record, Revision, without_newer_extension};
use crate::machine::{At, StateMachine};
use crate::raft::Index;
use crate::storage::{StorageError, open_backup, read_preface};
use crate::users::Principal;
use crate::wire::client::{Answer, Ask};
use crate::wire::codec;

/// The state that a backup holds, in memory. It answers queries as the leader of a cluster does.
pub struct Contents {
    pub(super) store: Kv,
    /// The principal for reads: an administrator, since the file's owner has all its data anyway.
    by: Principal,
}

impl Contents {
    /// Reads a whole backup into memory.
    ///
    /// # Errors
    /// If the file is not a valid backup of the key/value store.
    pub fn open(file: &Path) -> Result<Arc<Self>, String> {
        let (store, _) = load(file)?;
        let users = store.users();
        let admin = users.iter().find(|user| user.is_admin());
        let by = admin.map_or(Principal::Anonymous, |admin| Principal::User(admin.id));
        Ok(Arc::new(Self { store, by }))
    }

    pub(crate) fn revision(&self) -> Revision {
        self.store.revision()
    }

    /// The latest Unix time that the backup's last command may have, if its cluster had a clock.
    pub(crate) fn unix_ms(&self) -> Option<u64> {
        self.store.latest_unix_ms()
    }

    /// Visits the keys of all databases, in order. Each record has the TTL that its key had left at
    /// the backup's last command, so adding [`unix_ms`](Self::unix_ms) gives the key's deadline.
    pub(crate) fn try_for_each<E>(
        &self,
        visit: impl FnMut(Record) -> Result<(), E>,
    ) -> Result<(), E> {
        self.store.snapshot().records(self.store.last().time_ms).try_for_each(visit)
    }

    /// A Clerk that reads from the backup. Its writes are refused.
    pub fn clerk(self: &Arc<Self>, options: Options) -> Clerk {
        let transport = Arc::clone(self);
        let clerk = Clerk::over(transport, ["backup:1"], options);
        clerk.expect("the address of a server, which is never dialled")
    }
}

/// The store in a backup, and the preface of an undo's file.
pub(super) fn load(file: &Path) -> Result<(Kv, Vec<u8>), String> {
    read(file).map_err(|error| match error.downcast::<StorageError>() {
        Ok(error) => describe_file_error(&error),
        Err(error) => format!("{} is not a valid backup: {error}", file.display()),
    })
}

fn read(file: &Path) -> io::Result<(Kv, Vec<u8>)> {
    let (machine, mut state) = open_backup(file).map_err(io::Error::other)?;
    let (machine, preface) = read_preface(&machine, &mut state)?;
    let store = Kv::of_identity(machine).ok_or_else(|| {
        io::Error::other(format!(
            "it belongs to another state machine, {machine:?}, and has no keys. Use kvnode restore"
        ))
    })?;
    let mut store = store.restore(&mut without_newer_extension(state)?)?;

    // Upgrade an older backup as a cluster would, so that its keys have versions and revisions.
    let At { index, time_ms } = store.last();
    if store.level() < store.newest_level()
        && let Some(raise) = Kv::raise(store.newest_level())
    {
        let index = index + 1;
        store.apply(At { index, time_ms }, &raise);
    }
    Ok((store, preface))
}

impl Transport for Contents {
    fn call(
        &self,
        _: &str,
        ask: &Ask,
        _: Index,
        _: Duration,
        _: &Stop,
    ) -> Result<Answered, CallError> {
        let answer = match ask {
            Ask::Query(query) => {
                let reply =
                    self.store.query(self.store.last().time_ms, &self.by.with_header(query));
                Answer::Reply(codec::to_bytes(&reply))
            }
            _ => Answer::Invalid("a backup is read-only".into()),
        };
        Ok(answer.into())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cli::commands::backup::args::RestoreArgs;
    use crate::cli::commands::backup::restore::Restore;
    use crate::cli::interrupt::Interrupt;
    use crate::cli::output::Forms;
    use crate::kv::Life;
    use crate::testkit::Cluster;

    #[test]
    fn restore_skips_a_key_that_was_due_to_expire() {
        const HOUR_MS: u64 = 3_600_000;
        let cluster = Cluster::of_stores(1);
        let clerk = cluster.clerk();
        clerk.put_with("due", "old", Life::For(HOUR_MS)).unwrap();
        clerk.put_with("later", "old", Life::For(2 * HOUR_MS)).unwrap();
        let store = cluster.node(1).with_machine(|store| {
            let mut bytes = Vec::new();
            Kv::write_snapshot(&store.snapshot(), &mut bytes).unwrap();
            store.restore(&mut &bytes[..]).unwrap()
        });
        let now_ms = store.last().time_ms + HOUR_MS;
        clerk.txn().put("due", "new").delete("later").commit().unwrap();

        let (args, interrupt) = (RestoreArgs::default(), Interrupt::that_ends());
        let mut restore = Restore::new(&clerk, &store, 0, &args, &interrupt).unwrap();
        restore.now_ms = now_ms;
        let restored = restore.copy(None).expect("a sound backup is restored");
        assert_eq!(
            restored.json(),
            json!({
                "restored": 1, "leased": 0, "expired": 1, "libraries": 0, "databases": [0],
                "dry_run": false,
            })
        );
        assert_eq!(clerk.get("due").unwrap().unwrap(), "new");
        assert_eq!(clerk.get("later").unwrap().unwrap(), "old");
    }
}
