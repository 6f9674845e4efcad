//! The health of a cluster, computed from the statuses of its nodes. No I/O.
//!
//! `kvcli doctor`, `status` and `top` call [`assess`] with the statuses that they collect. A node
//! without a leader does the same, and publishes the result in its own status, from which the web
//! page and the metrics take it.
//!
//! | file | job |
//! | --- | --- |
//! | [`verdict`] | decides the state of the cluster and the condition of each node |
//! | [`text`] | the summary and the advice |
//! | [`settings`] | adapts advice to an embedded node |
//! | [`gauges`] | what a node adds to its status |

pub(crate) mod gauges;
pub(crate) mod settings;
pub(crate) mod text;
mod verdict;

use std::collections::BTreeMap;

pub(crate) use verdict::{Observer, assess, last_entry, lineage, may_be};
#[cfg(feature = "cli")]
pub(crate) use verdict::{is_namesake, reference, without_offset};

use crate::raft::{NodeId, RoleName};
use crate::wire::client::Status;
use crate::wire::replica::gauge;

/// The state of a cluster. The numbers are sent between nodes, and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// A leader has a quorum.
    Available = 0,
    /// A quorum could elect a leader.
    NoLeader = 1,
    /// Too few voters answer. The others may still have their data.
    NoQuorum = 2,
    /// So many voters have lost their data that the rest is no quorum.
    LostMajority = 3,
    /// A majority lost its data and founded a new cluster, beside a node with the old data.
    Refounded = 4,
    /// The cluster is new or restored, and a founder is missing.
    Bootstrapping = 5,
    /// The founders were not all restored from the same backup.
    UnequalFounders = 6,
    /// A quorum runs, but its nodes do not reach each other.
    Partitioned = 7,
    /// Every quorum includes a node whose disk is full or hangs.
    DisksBlocked = 8,
    /// No node that knows the members answers.
    Unknown = 9,
}

/// The condition of a node. The numbers are sent between nodes, and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Working = 0,
    Unreachable = 1,
    /// It has no data, although the cluster has.
    Empty = 2,
    /// It has data, in a directory that the cluster has not accepted as this voter's.
    Rejoining = 3,
    /// Its data belongs to another history.
    Foreign = 4,
    /// It answers, but the leader does not hear it.
    Unheard = 5,
    /// Its disk is full or hangs.
    DiskBlocked = 6,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub is_voter: bool,
    pub condition: Condition,
}

/// What [`assess`] concludes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Health {
    pub state: State,
    pub leader: Option<NodeId>,
    /// Whether a voter leads or hears a leader, which need not have answered.
    pub is_led: bool,
    /// Of the nodes that answer, the one with the newest log. `None` while the cluster is
    /// available, if no node with data answers, or if the logs cannot be compared.
    pub survivor: Option<NodeId>,
    /// How many more voters may fail; negative without a quorum.
    pub spare: i64,
    /// The members, and other nodes that answer.
    pub nodes: BTreeMap<NodeId, Member>,
}

impl State {
    pub const ALL: [Self; 10] = [
        Self::Available,
        Self::NoLeader,
        Self::NoQuorum,
        Self::LostMajority,
        Self::Refounded,
        Self::Bootstrapping,
        Self::UnequalFounders,
        Self::Partitioned,
        Self::DisksBlocked,
        Self::Unknown,
    ];

    /// The name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Available => "available",
            Self::NoLeader => "no_leader",
            Self::NoQuorum => "no_quorum",
            Self::LostMajority => "lost_majority",
            Self::Refounded => "refounded",
            Self::Bootstrapping => "bootstrapping",
            Self::UnequalFounders => "unequal_founders",
            Self::Partitioned => "partitioned",
            Self::DisksBlocked => "disks_blocked",
            Self::Unknown => "unknown",
        }
    }

    /// Whether a majority of the voters has lost its data.
    pub fn is_data_loss(self) -> bool {
        matches!(self, Self::LostMajority | Self::Refounded)
    }
}

impl Condition {
    const ALL: [Self; 7] = [
        Self::Working,
        Self::Unreachable,
        Self::Empty,
        Self::Rejoining,
        Self::Foreign,
        Self::Unheard,
        Self::DiskBlocked,
    ];

    /// The name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Working => "working",
            Self::Unreachable => "unreachable",
            Self::Empty => "empty",
            Self::Rejoining => "rejoining",
            Self::Foreign => "foreign",
            Self::Unheard => "unheard",
            Self::DiskBlocked => "disk_blocked",
        }
    }

    /// Whether the node runs without the data directory that the cluster knows.
    pub fn is_lost(self) -> bool {
        matches!(self, Self::Empty | Self::Rejoining | Self::Foreign)
    }
}

impl Health {
    /// A state without details about the nodes.
    fn bare(state: State, leader: Option<NodeId>) -> Self {
        Self {
            state,
            leader,
            is_led: leader.is_some(),
            survivor: None,
            spare: 0,
            nodes: BTreeMap::new(),
        }
    }

    /// The health as one node sees it. A follower knows only that it has a leader.
    pub fn seen_by(status: &Status) -> Self {
        if status.role == RoleName::Leader {
            return assess(&[status], Observer::Node);
        }
        let leader = status.leader.filter(|_| !gauges::is_leaderless(status));
        gauges::published(status).unwrap_or_else(|| match leader {
            Some(_) => Self::bare(State::Available, leader),
            None => Self::bare(State::NoLeader, None),
        })
    }

    /// Whether a majority of the voters answers and can vote.
    pub fn has_quorum(&self) -> bool {
        !matches!(
            self.state,
            State::NoQuorum | State::LostMajority | State::UnequalFounders | State::Unknown
        )
    }

    pub fn condition(&self, id: NodeId) -> Option<Condition> {
        self.nodes.get(&id).map(|member| member.condition)
    }

    /// The voters whose condition satisfies `holds`.
    pub fn voters(&self, holds: impl Fn(Condition) -> bool) -> Vec<NodeId> {
        let mut ids = self.nodes_that(holds);
        ids.retain(|id| self.nodes[id].is_voter);
        ids
    }

    fn nodes_that(&self, holds: impl Fn(Condition) -> bool) -> Vec<NodeId> {
        let nodes = self.nodes.iter().filter(|(_, member)| holds(member.condition));
        nodes.map(|(id, _)| *id).collect()
    }

    /// The nodes that have, or may have, the data.
    fn candidates(&self) -> Vec<NodeId> {
        match self.state {
            State::Refounded => {
                let mut ids = self.nodes_that(|condition| condition == Condition::Unreachable);
                ids.retain(|id| !self.nodes[id].is_voter);
                ids.extend(self.nodes_that(|condition| condition == Condition::Foreign));
                ids.sort_unstable();
                ids
            }
            _ => self.nodes_that(|condition| {
                !matches!(condition, Condition::Empty | Condition::Foreign)
            }),
        }
    }

    /// Whether every node that may have the data answers.
    fn are_all_copies_known(&self) -> bool {
        let is_down = |id| self.condition(id) == Some(Condition::Unreachable);
        !self.candidates().into_iter().any(is_down)
    }

    /// Whether no node but the [survivor](Self::survivor) can have the lost majority's data.
    pub fn is_only_copy(&self) -> bool {
        self.survivor.is_some_and(|id| self.candidates() == [id])
    }

    /// The `health` object of `/status` and `kvcli -o json status`.
    #[cfg(feature = "cli")]
    pub fn json(&self) -> serde_json::Value {
        let nodes = self.nodes.iter().map(|(id, member)| {
            let condition = member.condition.name();
            serde_json::json!({"id": id, "votes": member.is_voter, "condition": condition})
        });
        serde_json::json!({
            "state": self.state.name(),
            "summary": self.summary(),
            "advice": self.advice(),
            "leader": self.leader,
            "recover_from": self.recover_from(),
            "spare_voters": (!self.nodes.is_empty()).then_some(self.spare),
            "nodes": nodes.collect::<Vec<_>>(),
        })
    }

    /// The survivor, if a majority is known to have lost its data, and no node that is down can
    /// have a newer log.
    pub fn recover_from(&self) -> Option<NodeId> {
        let is_certain = self.state.is_data_loss() && self.are_all_copies_known();
        self.survivor.filter(|_| is_certain)
    }
}

/// The usage and the quota in bytes of the databases without their own quota, if they have reached
/// 80% of it and are no cache.
pub(crate) fn near_quota(status: &Status) -> Option<(u64, u64)> {
    near_its_quota(&status.for_shared_quota())
}

/// As [`near_quota`], for the gauges of the quota as they are.
pub(crate) fn near_its_quota(status: &Status) -> Option<(u64, u64)> {
    let quota = status.gauge(gauge::QUOTA_BYTES).filter(|quota| *quota > 0)?;
    let used = status.gauge(gauge::USED_BYTES)?;
    let is_cache = status.gauge(gauge::EVICTABLE_PERCENT) >= Some(20);
    (u128::from(used) * 5 >= u128::from(quota) * 4 && !is_cache).then_some((used, quota))
}

#[cfg(test)]
mod tests;
