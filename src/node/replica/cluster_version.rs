//! The cluster version (`level` in the API), which gates new commands during a rolling upgrade.
//!
//! A command's effect must not depend on the binary that applies it. So the cluster version is
//! replicated state, [raised](crate::machine::StateMachine::raise) by a log entry.
//!
//! - The leader refuses client commands above it ([`Replica::check_version`]).
//! - The leader raises it once every member has reported support within an election timeout.
//!   Learners count; a founder that never appeared does not.
//! - A node that does not support the current or a proposed version cannot join
//!   ([`Replica::check_new_member`]).
//!
//! A leader knows the version once it has applied its own first entry. Followers need no check,
//! because the raise precedes the new commands in the log. A node that is downgraded after its
//! report stops at the first unknown command without writing it, and can be upgraded again.

use bytes::Bytes;

use super::Replica;
use super::output::End;
use crate::machine::StateMachine;
use crate::raft::{EntryId, MemberProgress, NodeId, RoleName};

/// A replica's view of the cluster version.
#[derive(Clone, Copy, Debug)]
pub struct ClusterVersion {
    /// The highest version that this node supports.
    newest: u32,
    level_of: fn(&[u8]) -> u32,
    raise: fn(u32) -> Option<Bytes>,
    /// The version at the applied index.
    in_force: u32,
    /// This node's last proposal to raise the version, and its target.
    raising: Option<(EntryId, u32)>,
    /// Whether founders may run 0.1.0.
    has_older_founders: bool,
}

/// For a state machine with a single version.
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
    /// For a machine that is at the replica's applied index.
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

/// The members that hold the cluster version back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VersionBlockers {
    /// Members that run an older release.
    pub older: Vec<NodeId>,
    /// Members that have been silent for an election timeout.
    pub silent: Vec<NodeId>,
    /// Whether a member has yet to report its version.
    is_awaited: bool,
}

impl VersionBlockers {
    fn is_known(&self) -> bool {
        !(self.older.is_empty() && self.silent.is_empty())
    }

    fn is_empty(&self) -> bool {
        !self.is_known() && !self.is_awaited
    }

    /// Why a command is refused; `None` if the cause is transient.
    pub fn sentence(&self) -> Option<String> {
        let clause = |ids: &[NodeId], one: &str, many: &str| match ids {
            [] => None,
            [id] => Some(format!("node {id} {one}")),
            _ => {
                let ids: Vec<String> = ids.iter().map(NodeId::to_string).collect();
                Some(format!("nodes {} {many}", ids.join(", ")))
            }
        };

        let older = clause(&self.older, "runs an older one", "run an older one");
        let silent = clause(&self.silent, "does not answer", "do not answer");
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
    /// The cluster version at the applied index.
    pub fn level(&self) -> u32 {
        self.cluster_version.in_force
    }

    /// Sets the cluster version at the applied index.
    pub fn has_level(&mut self, level: u32) {
        self.cluster_version.in_force = level;
    }

    /// Whether this node leads and knows the current cluster version.
    pub(super) fn knows_level(&self) -> bool {
        let first = self.raft().leads_since();
        first.is_some_and(|first| self.raft().applied_index() >= first)
    }

    /// Whether a client's command may enter the log of this leader.
    pub(crate) fn check_version(&self, command: &[u8]) -> Result<(), End> {
        let newest = self.cluster_version.newest;
        let in_force = self.cluster_version.in_force;
        // The gate refuses commands above `newest`, so a fully upgraded cluster skips this check.
        if in_force >= newest || self.raft().role() != RoleName::Leader {
            return Ok(());
        }

        let level = (self.cluster_version.level_of)(command);
        if level <= in_force {
            return Ok(());
        }
        if self.knows_level() && self.lacking(level).is_known() {
            Err(End::NotYet { level })
        } else {
            // The version is not known yet, or is being raised.
            Err(End::Busy)
        }
    }

    /// Whether this node is the only member, and is about to raise the cluster version. Reads wait
    /// for that, or they would ask for an upgrade. With other members or a full disk, the wait
    /// might not end.
    pub(super) fn awaits_own_version(&self) -> bool {
        let version = &self.cluster_version;
        let raft = self.raft();
        version.in_force < version.newest
            && raft.role() == RoleName::Leader
            && raft.configuration().configuration.contacts().count() == 1
            && !self.disk_health.is_full()
            && match version.raising {
                Some((entry, _)) => entry.index > raft.applied_index(),
                None => (version.raise)(version.newest).is_some(),
            }
    }

    /// The members that are not known to support this cluster version.
    pub fn lacking(&self, level: u32) -> VersionBlockers {
        let mut lacking = VersionBlockers::default();
        for member in self.others() {
            match member.level {
                Some(supported) if supported < level => lacking.older.push(member.id),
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

    /// The cluster works without a founder that never appeared, so that must not hold the version
    /// back. Nor must one that fails before a restored cluster has forked: no client is served
    /// until then, and the handshake has refused releases that cannot fork.
    fn is_absent_founder(&self, member: &MemberProgress) -> bool {
        let is_unknown = member.folder.is_none() && member.level.is_none();
        (is_unknown || self.is_forking())
            && self.raft().is_silent(member)
            && !self.cluster_version.has_older_founders
    }

    /// Whether a node that supports versions up to `newest` may join. Call under the same lock as
    /// the change.
    pub(crate) fn check_new_member(&self, newest: u32) -> Result<(), TooOld> {
        let term = self.raft().term();
        let raising = self.cluster_version.raising.filter(|(id, _)| id.term == term);
        let needed = raising.map_or(0, |(_, level)| level).max(self.level());
        if newest < needed {
            return Err(TooOld::Older { needed });
        }

        // A new member has no origin, so as leader it would not propose a pending fork. And an
        // earlier leader may have raised the version further.
        if self.is_forking() || !self.knows_level() && newest < self.cluster_version.newest {
            return Err(TooOld::NotKnownYet);
        }
        Ok(())
    }

    /// Proposes a higher cluster version, if this node leads and all members support it.
    pub(crate) fn maybe_raise_version(&mut self) {
        let newest = self.cluster_version.newest;
        let in_force = self.cluster_version.in_force;
        let raft = self.raft();
        let term = raft.term();
        let raising = self.cluster_version.raising;
        let is_pending = raising.is_some_and(|(id, level)| id.term == term && level > in_force);
        if in_force >= newest || is_pending || !self.knows_level() {
            return;
        }

        // An uncommitted change may be rolled back and restore an older member. The configuration
        // is also logged first: 0.1.0 then refuses the directory, and never sees a new command.
        let newest_members = raft.configuration();
        let configuration = &newest_members.configuration;
        let may_be_older = configuration.is_founding() && self.cluster_version.has_older_founders;
        let is_changing = configuration.is_joint() || may_be_older || self.awaits_lineage();
        if newest_members.index > raft.commit() || is_changing {
            return;
        }

        let mut higher = (in_force + 1..=newest).rev();
        let Some(level) = higher.find(|level| self.lacking(*level).is_empty()) else {
            return;
        };
        let command = (self.cluster_version.raise)(level);
        let id = command.and_then(|command| self.propose_internal(command));
        self.cluster_version.raising = id.map(|id| (id, level));
    }
}

/// Why a node's version keeps it from joining.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TooOld {
    /// It does not support this cluster version.
    Older { needed: u32 },
    /// The leader does not know the cluster version yet.
    NotKnownYet,
}

#[cfg(test)]
mod tests;
