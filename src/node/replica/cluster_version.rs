//! Which commands may enter the log: the levels of the state machine.
//!
//! While a cluster is upgraded, its nodes run two versions, and the older one cannot execute the
//! commands that the newer one brings. What a command does must not depend on the version that
//! executes it, or one log would give two states. So the log itself says which commands may follow:
//! a level is part of the machine's state, and the command that
//! [raises](crate::machine::StateMachine::raise) it is an entry like any other.
//!
//! - A leader takes no command above the level in force from a client ([`Replica::may_enter`]).
//! - The leader raises the level when each member has told it, within an election timeout, that it
//!   can execute the commands of the higher one. Learners count too: they execute what voters do.
//!   A founder that has never turned up does not.
//! - A node that cannot execute the commands of the level in force, or of one that is being raised,
//!   does not become a member ([`Replica::may_come_in`]).
//!
//! A leader knows the level in force once it has executed its own first entry, and with that all
//! that its predecessors may have committed: from then on nobody raises the level but itself. A
//! follower takes any command that a leader sends, for the one that raises the level stands before
//! it in the log.
//!
//! What a node has said may be wrong a moment later, if it is stopped and an older version is
//! started in its place. That one refuses the first command that it cannot execute, and stops
//! before anything is written: the newer version goes on from its folder.

use bytes::Bytes;

use super::Replica;
use super::output::End;
use crate::machine::StateMachine;
use crate::raft::{EntryId, MemberProgress, NodeId, RoleName};

/// The levels of the state machine, as a replica needs them.
#[derive(Clone, Copy, Debug)]
pub struct ClusterVersion {
    /// The newest level whose commands this node can execute.
    newest: u32,
    level_of: fn(&[u8]) -> u32,
    raise: fn(u32) -> Option<Bytes>,
    /// The level that the machine had after the last entry that the replica knows to be executed.
    in_force: u32,
    /// The last command of this node that was to raise the level, and that level.
    raising: Option<(EntryId, u32)>,
    /// Whether founders may run 0.1.0.
    has_older_founders: bool,
}

/// The levels of a machine that never changes.
impl Default for ClusterVersion {
    fn default() -> Self {
        Self {
            newest: 1,
            level_of: |_| 1,
            raise: |_| None,
            in_force: 1,
            raising: None,
            has_older_founders: true,
        }
    }
}

impl ClusterVersion {
    /// The levels of a machine that has executed all that the replica knows to be executed.
    pub fn of<S: StateMachine>(machine: &S) -> Self {
        Self {
            newest: machine.newest_level(),
            level_of: S::level_of,
            raise: S::raise,
            in_force: machine.level(),
            raising: None,
            has_older_founders: true,
        }
    }

    pub(crate) fn with_older_founders(mut self, has_older_founders: bool) -> Self {
        self.has_older_founders = has_older_founders;
        self
    }
}

/// The members that keep a command out of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VersionBlockers {
    /// Those that run a version that cannot execute it.
    pub older: Vec<NodeId>,
    /// Those that have not answered for an election timeout: they may run such a version.
    pub silent: Vec<NodeId>,
    /// Whether one has yet to say which version it runs.
    is_awaited: bool,
}

impl VersionBlockers {
    fn is_known(&self) -> bool {
        !(self.older.is_empty() && self.silent.is_empty())
    }

    fn is_empty(&self) -> bool {
        !self.is_known() && !self.is_awaited
    }

    /// Why the command is refused; `None` if that passes by itself.
    pub fn sentence(&self) -> Option<String> {
        let some = |ids: &[NodeId], one: &str, many: &str| match ids {
            [] => None,
            [id] => Some(format!("node {id} {one}")),
            _ => {
                let ids: Vec<String> = ids.iter().map(NodeId::to_string).collect();
                Some(format!("nodes {} {many}", ids.join(", ")))
            }
        };
        let older = some(&self.older, "runs an older one", "run an older one");
        let silent = some(&self.silent, "does not answer", "do not answer");
        let why: Vec<String> = older.into_iter().chain(silent).collect();
        self.is_known().then(|| {
            format!(
                "not before all nodes run a version that can execute this command: {}",
                why.join(", and ")
            )
        })
    }
}

impl<W> Replica<W> {
    /// The level in force, as far as this node has executed the log.
    pub fn level(&self) -> u32 {
        self.levels.in_force
    }

    /// The machine has this level, after all that the replica is told to be executed.
    pub fn has_level(&mut self, level: u32) {
        self.levels.in_force = level;
    }

    /// Whether this node leads, and knows the level in force.
    fn knows_level(&self) -> bool {
        let first = self.raft().leads_since();
        first.is_some_and(|first| self.raft().applied_index() >= first)
    }

    /// Whether a client's command may enter the log of this leader.
    pub(crate) fn check_version(&self, command: &[u8]) -> Result<(), End> {
        let ClusterVersion {
            newest, in_force, ..
        } = self.levels;
        // The gate admits no command above the newest level. So in a cluster whose nodes all run
        // the same version no command is looked at here.
        if in_force >= newest || self.raft().role() != RoleName::Leader {
            return Ok(());
        }
        let level = (self.levels.level_of)(command);
        if level <= in_force {
            return Ok(());
        }
        if self.knows_level() && self.lacking(level).is_known() {
            Err(End::NotYet { level })
        } else {
            // It is to be found out which level is in force, or the command that raises it is on
            // its way.
            Err(End::Busy)
        }
    }

    /// The members that are not known to execute the commands of this level.
    pub fn lacking(&self, level: u32) -> VersionBlockers {
        let mut lacking = VersionBlockers::default();
        for member in self.others() {
            match member.level {
                Some(its) if its < level => lacking.older.push(member.id),
                _ if self.raft().is_silent(&member) => lacking.silent.push(member.id),
                None => lacking.is_awaited = true,
                Some(_) => {}
            }
        }
        lacking
    }

    fn others(&self) -> impl Iterator<Item = MemberProgress> {
        let all = self.raft().member_progress().into_iter();
        all.filter(|member| !member.is_departing && !self.is_absent_founder(member))
    }

    /// Whether this is a founder that has not turned up. The cluster works without it, so it must
    /// not hold the level down. Nor must a founder that fails before a restored cluster has
    /// forked: nobody is served until then, and the handshake has refused versions that cannot.
    fn is_absent_founder(&self, member: &MemberProgress) -> bool {
        let is_unknown = member.folder.is_none() && member.level.is_none();
        (is_unknown || self.is_forking())
            && self.raft().is_silent(member)
            && !self.levels.has_older_founders
    }

    /// Whether a node that can execute the commands up to this level may become a member. To be
    /// asked under the same lock under which the change is made.
    pub(crate) fn check_new_member(&self, newest: u32) -> Result<(), TooOld> {
        let term = self.raft().term();
        let raising = self.levels.raising.filter(|(id, _)| id.term == term);
        let needed = raising.map_or(0, |(_, level)| level).max(self.level());
        if newest < needed {
            return Err(TooOld::Older { needed });
        }
        // A new member has no origin, so as leader it would not propose a pending fork. And an
        // earlier leader may have raised the version further.
        if self.is_forking() || !self.knows_level() && newest < self.levels.newest {
            return Err(TooOld::NotKnownYet);
        }
        Ok(())
    }

    /// Raises the level, if this node leads and all members can execute the commands of a higher
    /// one.
    pub(crate) fn maybe_raise_version(&mut self) {
        let ClusterVersion {
            newest, in_force, ..
        } = self.levels;
        let raft = self.raft();
        let term = raft.term();
        let raising = self.levels.raising;
        let is_pending = raising.is_some_and(|(id, level)| id.term == term && level > in_force);
        if in_force >= newest || is_pending || !self.knows_level() {
            return;
        }
        // A change that is not committed may be taken back, and an older node be a member again.
        // And members come into the log first: then version 0.1.0 does not open the data folder any
        // more, so it never finds a command there that it does not know.
        let newest_members = raft.configuration();
        let configuration = &newest_members.configuration;
        let may_be_older = configuration.is_founding() && self.levels.has_older_founders;
        let is_changing = configuration.is_joint() || may_be_older || self.awaits_lineage();
        if newest_members.index > raft.commit() || is_changing {
            return;
        }
        let mut higher = (in_force + 1..=newest).rev();
        let Some(level) = higher.find(|level| self.lacking(*level).is_empty()) else {
            return;
        };
        let command = (self.levels.raise)(level);
        let id = command.and_then(|command| self.enter(command));
        self.levels.raising = id.map(|id| (id, level));
    }
}

/// Why a node does not become a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TooOld {
    /// It could not execute the commands of this level.
    Older { needed: u32 },
    /// This leader has yet to find out which level is in force.
    NotKnownYet,
}

#[cfg(test)]
mod tests;
