//! The cluster version, which gates new commands during a rolling upgrade.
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
//! The store also has a minimum version, so that no front end has to serve older ones. Every log
//! begins below it, and old data directories and backups may end there.
//!
//! - Below the minimum, requests for data [wait](Replica::awaits_min_version). Logins, backups and
//!   membership changes work.
//! - The leader raises to the minimum without silent members, or one dead member would stop the
//!   service.
//! - A node ignores peers that do not support the minimum ([`Replica::check_peer`]). It could
//!   otherwise be elected among them, and stop their service.
//!
//! A leader knows the version once it has applied its own first entry. Followers need no check,
//! because the raise precedes the new commands in the log. A node that is downgraded after its
//! report stops at the first unknown command without writing it, and can be upgraded again.

use bytes::Bytes;

use super::Replica;
use super::output::End;
use crate::machine::StateMachine;
use crate::raft::{EntryId, MemberProgress, NodeId, RoleName};
use crate::users::Principal;
use crate::wire::handshake::UPGRADE_TOGETHER;

/// A replica's view of the cluster version.
#[derive(Clone, Copy, Debug)]
pub struct ClusterVersion {
    /// The highest version that this node supports.
    newest: u32,
    /// The lowest version at which clients are served.
    min: u32,
    revision_query: fn() -> Option<Bytes>,
    required_version: fn(&[u8]) -> u32,
    raise: fn(u32) -> Option<Bytes>,
    /// The version at the applied index.
    in_force: u32,
    /// This node's last proposal to raise the version, and its target.
    raising: Option<(EntryId, u32)>,
}

/// For a state machine with a single version.
impl Default for ClusterVersion {
    fn default() -> Self {
        Self {
            newest: 1,
            min: 0,
            revision_query: || None,
            required_version: |_| 1,
            raise: |_| None,
            in_force: 1,
            raising: None,
        }
    }
}

impl ClusterVersion {
    /// For a machine that is at the replica's applied index.
    pub fn of<S: StateMachine>(machine: &S) -> Self {
        let newest = machine.newest_level();
        Self {
            newest,
            // A wrapper of the store may support fewer versions than the store.
            min: machine.resources().map_or(0, |own| own.min_cluster_version.min(newest)),
            revision_query: S::revision_query,
            required_version: S::level_of,
            raise: S::raise,
            in_force: machine.level(),
            raising: None,
        }
    }
}

/// The members that hold the cluster version back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VersionBlockers {
    /// Members that run an older release.
    pub older: Vec<NodeId>,
    /// Members that have been silent for an election timeout.
    pub silent: Vec<NodeId>,
}

impl VersionBlockers {
    fn is_known(&self) -> bool {
        !(self.older.is_empty() && self.silent.is_empty())
    }

    /// Why a command is refused; `None` if the cause is transient.
    pub fn message(&self) -> Option<String> {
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
    pub fn cluster_version(&self) -> u32 {
        self.cluster_version.in_force
    }

    /// Sets the cluster version at the applied index.
    pub fn set_cluster_version(&mut self, cluster_version: u32) {
        self.cluster_version.in_force = cluster_version;
    }

    /// Whether this node leads and knows the current cluster version.
    pub(super) fn knows_cluster_version(&self) -> bool {
        let first = self.raft().leads_since();
        first.is_some_and(|first| self.raft().applied_index() >= first)
    }

    /// Whether this leader's log may hold a raise that it has not applied yet.
    pub(super) fn may_have_unapplied_raise(&self) -> bool {
        self.cluster_version() < self.cluster_version.newest && !self.knows_cluster_version()
    }

    /// Whether this leader is raising the cluster version, or knows of no member that prevents it.
    pub(super) fn expects_raise(&self) -> bool {
        let newest = self.cluster_version.newest;
        self.awaits_raise_to(newest) && (self.is_raising() || !self.lacking(newest).is_known())
    }

    /// Whether this leader has proposed a raise that it has not applied yet.
    fn is_raising(&self) -> bool {
        let ClusterVersion { raising, in_force, .. } = self.cluster_version;
        raising.is_some_and(|(id, target)| id.term == self.raft().term() && target > in_force)
    }

    /// Whether a client's command may enter the log of this leader.
    pub(crate) fn check_version(&self, command: &[u8]) -> Result<(), End> {
        let newest = self.cluster_version.newest;
        let in_force = self.cluster_version.in_force;
        // The gate refuses commands above `newest`, so a fully upgraded cluster skips this check.
        if in_force >= newest || self.raft().role() != RoleName::Leader {
            return Ok(());
        }

        let cluster_version = (self.cluster_version.required_version)(command);
        if cluster_version <= in_force {
            return Ok(());
        }
        if self.knows_cluster_version() && self.lacking(cluster_version).is_known() {
            Err(End::NotYet { cluster_version })
        } else {
            // The version is not known yet, or is being raised.
            Err(End::Busy)
        }
    }

    /// Whether this node is the only member, and is about to raise the cluster version. Reads wait
    /// for that, or they would ask for an upgrade. With other members or a full disk, the wait
    /// might not end.
    pub(super) fn awaits_own_version(&self) -> bool {
        let raft = self.raft();
        self.awaits_raise_to(self.cluster_version.newest)
            && raft.role() == RoleName::Leader
            && raft.configuration().configuration.contacts().count() == 1
    }

    /// Whether requests for data must wait for the minimum version. On a leader with a full disk
    /// they do not, because it cannot log the raise.
    pub(crate) fn awaits_min_version(&self) -> bool {
        self.awaits_raise_to(self.cluster_version.min)
    }

    fn awaits_raise_to(&self, cluster_version: u32) -> bool {
        let version = &self.cluster_version;
        let raft = self.raft();
        if version.in_force >= cluster_version {
            return false;
        }

        let is_full = raft.role() == RoleName::Leader && self.disk_health.is_full();
        // A wrapper that does not forward `cluster_version` or `raise` would wait forever.
        let was_ignored = version.raising.is_some_and(|(id, target)| {
            target >= cluster_version && id.term == raft.term() && id.index <= raft.applied_index()
        });
        !is_full && !was_ignored && (version.raise)(cluster_version).is_some()
    }

    /// Which confirmed queries may be answered. Logins need the revision at any time.
    pub(super) fn query_filter(&self) -> impl Fn(&Bytes) -> bool + use<W> {
        let is_early = self.withholds_data() || self.reads_await_unix_offset(self.readable_index());
        let only = is_early.then(self.cluster_version.revision_query);
        move |query| match &only {
            None => true,
            Some(only) => Principal::read(query).ok().map(|(_, body)| body) == only.as_deref(),
        }
    }

    /// The members that are not known to support this cluster version.
    pub fn lacking(&self, cluster_version: u32) -> VersionBlockers {
        let mut lacking = VersionBlockers::default();
        for member in self.others() {
            match member.max_version {
                Some(supported) if supported < cluster_version => lacking.older.push(member.id),
                _ if self.raft().is_silent(&member) => lacking.silent.push(member.id),
                _ => {}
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
        let is_unknown = member.dir.is_none() && member.max_version.is_none();
        (is_unknown || self.is_forking()) && self.raft().is_silent(member)
    }

    /// Whether this node exchanges messages with a peer that supports versions up to `newest`.
    pub(crate) fn check_peer(&self, newest: u32) -> Result<(), String> {
        let min = self.cluster_version.min;
        if newest >= min {
            return Ok(());
        }
        Err(format!(
            "it supports only cluster version {newest}, and this release needs {min}. \
             {UPGRADE_TOGETHER}"
        ))
    }

    /// Whether a node that supports versions up to `newest` may join. Call under the same lock as
    /// the change.
    pub(crate) fn check_new_member(&self, newest: u32) -> Result<(), TooOld> {
        let term = self.raft().term();
        let raising = self.cluster_version.raising.filter(|(id, _)| id.term == term);
        let needed =
            raising.map_or(0, |(_, cluster_version)| cluster_version).max(self.cluster_version());
        let needed = needed.max(self.cluster_version.min);
        if newest < needed {
            return Err(TooOld::Older { needed });
        }

        // A new member has no origin, so as leader it would not propose a pending fork. And an
        // earlier leader may have raised the version further.
        if self.is_forking()
            || !self.knows_cluster_version() && newest < self.cluster_version.newest
        {
            return Err(TooOld::NotKnownYet);
        }
        Ok(())
    }

    /// Whether a member lets the leader raise the cluster version to `cluster_version`.
    fn allows(&self, member: &MemberProgress, cluster_version: u32) -> bool {
        let ClusterVersion { min, newest, .. } = self.cluster_version;
        match member.max_version.filter(|_| !self.raft().is_silent(member)) {
            Some(supported) => supported >= cluster_version,
            // The member's version is unknown. A dead member must not block the lowest version
            // that serves clients. The leader first waits for one missed heartbeat, so that a
            // healthy new cluster goes straight to the newest version.
            None => {
                cluster_version == min
                    && (min == newest || self.raft().has_missed_heartbeat(member))
            }
        }
    }

    /// Proposes a higher cluster version, if this node leads and all members support it.
    pub(crate) fn maybe_raise_version(&mut self) {
        let newest = self.cluster_version.newest;
        let in_force = self.cluster_version.in_force;
        let raft = self.raft();
        if in_force >= newest || self.is_raising() || !self.knows_cluster_version() {
            return;
        }

        // An uncommitted change may be rolled back and restore an older member.
        let newest_members = raft.configuration();
        let is_changing = newest_members.configuration.is_joint() || self.awaits_lineage();
        if newest_members.index > raft.commit() || is_changing {
            return;
        }

        let mut higher = (self.cluster_version.min.max(in_force + 1)..=newest).rev();
        let Some(cluster_version) = higher.find(|cluster_version| {
            self.others().all(|member| self.allows(&member, *cluster_version))
        }) else {
            return;
        };
        self.note_raise();
        let command = (self.cluster_version.raise)(cluster_version);
        let id = command.and_then(|command| self.propose_internal(command));
        self.cluster_version.raising = id.map(|id| (id, cluster_version));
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
