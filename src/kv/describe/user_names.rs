//! Finds the names of the users in a log, whose entries carry only ids, without building the store.

use std::collections::BTreeMap;
use std::io;

use crate::kv::api::administration::Administration;
use crate::kv::api::command::{CommandOf, OpOf};
use crate::kv::api::maintenance::Maintenance;
use crate::kv::{Limits, Snapshot};
use crate::users::{Change, Principal, UserId};

/// The users of a snapshot and of the log after it, including those that were removed since.
#[derive(Default)]
pub(crate) struct UserNames {
    names: BTreeMap<UserId, String>,
    /// The log index of the snapshot's last command.
    covered: u64,
    /// Revision minus log index.
    offset: u64,
}

impl UserNames {
    pub fn of(snapshot: &mut dyn io::Read, limits: &Limits) -> io::Result<Self> {
        let (users, revision, offset) = Snapshot::head(snapshot, limits)?;
        Ok(Self {
            names: users.iter().map(|it| (it.id, it.name.clone())).collect(),
            covered: revision.saturating_sub(offset),
            offset,
        })
    }

    /// Takes the next command of the log. A user's id is the revision of the command that adds it.
    /// If that command was refused, no later one carries the id.
    pub fn follow(&mut self, index: u64, command: &[u8]) {
        if index <= self.covered {
            return;
        }
        let revision = index + self.offset;
        if let Some((Principal::Node, command)) = Maintenance::decode(command) {
            self.offset = command.revision(revision) - index;
        }
        if let Some((_, command)) = Administration::decode(command)
            && let Some((_, Change::Add { name, .. })) = command.user_change()
        {
            self.names.insert(revision, name.clone());
        }
        if let Ok(
            CommandOf::Begin { name, .. }
            | CommandOf::Execute {
                op: OpOf::ChangeUsers(Change::Add { name, .. }),
                ..
            },
        ) = CommandOf::decode(super::without_header(command))
        {
            self.names.insert(revision, name);
        }
    }

    pub fn get(&self, id: UserId) -> Option<&str> {
        self.names.get(&id).map(String::as_str)
    }
}
