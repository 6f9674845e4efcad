//! The context that log entries lack: the names of their users, and their Unix time. It follows the
//! log without building the store.

use std::collections::BTreeMap;
use std::io;

use crate::kv::api::administration::Administration;
use crate::kv::api::command::{CommandOf, OpOf};
use crate::kv::api::maintenance::Maintenance;
use crate::kv::keyspace::clock::Clock;
use crate::kv::{Limits, Snapshot};
use crate::machine::At;
use crate::users::roles::RoleChange;
use crate::users::{Change, Principal, UserId};

/// The context of a snapshot and of the log after it.
#[derive(Default)]
pub(crate) struct LogContext {
    /// Includes the users that were removed since.
    names: BTreeMap<UserId, String>,
    clock: Clock,
    /// The log index of the snapshot's last command.
    covered: u64,
    /// Revision minus log index.
    pub offset: u64,
}

impl LogContext {
    pub fn of(snapshot: &mut dyn io::Read, limits: &Limits) -> io::Result<Self> {
        let (users, revision, offset, unix_offset_ms) = Snapshot::head(snapshot, limits)?;
        let mut clock = Clock::default();
        clock.offset_ms = unix_offset_ms;
        Ok(Self {
            clock,
            names: users.iter().map(|user| (user.id, user.name.clone())).collect(),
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
            match command {
                Maintenance::Clock { offset_ms, may_go_back }
                | Maintenance::ClockBounds { offset_ms, may_go_back, .. } => {
                    self.clock.set(offset_ms, may_go_back)
                }
                Maintenance::EndOutage { offset_ms } => self.clock.set(offset_ms, false),
                _ => {}
            }
        }

        if let Some((_, command)) = Administration::decode(command) {
            self.offset = command.last_revision(revision) - index;
            if let (Some((_, Change::Add { name, .. })), _)
            | (_, Administration::ChangeRoles(_, RoleChange::AddUser { name, .. })) =
                (command.user_change(), &command)
            {
                self.names.insert(revision, name.clone());
            }
        }

        if let Ok(
            CommandOf::Begin { name, .. }
            | CommandOf::Execute { op: OpOf::ChangeUsers(Change::Add { name, .. }), .. },
        ) = CommandOf::decode(super::without_header(command))
        {
            self.names.insert(revision, name);
        }
    }

    /// The cluster's Unix time at the entry that was followed last. It is the same on all nodes.
    pub fn unix_ms(&self, at: At) -> Option<u64> {
        let offset_ms = self.clock.offset_ms.filter(|_| at.index >= self.covered)?;
        Some(at.time_ms.saturating_add_signed(offset_ms))
    }

    pub fn user_name(&self, id: UserId) -> Option<&str> {
        self.names.get(&id).map(String::as_str)
    }
}
