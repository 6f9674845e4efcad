//! Computes the users that unapplied commands lead to, without executing the other commands.

use bytes::Bytes;

use super::Kv;
use crate::kv::command::{CommandOf, OpOf};
use crate::kv::maintenance::{Maintenance, fork_revision};
use crate::machine::StateMachine;
use crate::users::{By, Users};

/// Sessions are ignored, so a change counts even if its session had expired.
pub(super) fn after(kv: &Kv, commands: &mut dyn Iterator<Item = (u64, &Bytes)>) -> Users {
    let (mut users, mut offset) = (kv.users.clone(), kv.index_offset());
    for (index, command) in commands {
        // A user's id is the revision that added the user. Later principal headers carry it.
        let revision = index + offset;
        if let Some((By::Node, Maintenance::Fork { unix_ms })) = Maintenance::decode(command) {
            offset = fork_revision(revision, unix_ms) - index;
        }
        // A refused change leaves the users as they are.
        let _ = match kv.limits.admit(command) {
            Ok((_, CommandOf::Begin { name, password })) => users.begin(revision, &name, &password),
            Ok((
                by,
                CommandOf::Execute {
                    op: OpOf::ChangeUsers(change),
                    ..
                },
            )) => users.change(revision, by, &change),
            _ => Ok(()),
        };
    }
    users
}
