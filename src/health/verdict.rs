//! Decides the state of a cluster and the condition of each node.

use std::collections::{BTreeMap, BTreeSet};

use super::{Condition, Health, Member, State, gauges};
use crate::raft::{self, EntryId, NodeId, RoleName};
use crate::wire::client::Status;
use crate::wire::replica::gauge;

/// How long a log write must be pending for its disk to count as hung.
const HUNG_WRITE_MS: u64 = 5000;

/// Who has collected the statuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Observer {
    /// A client. It may use the verdicts that nodes have published.
    Client,
    /// A node. It must not, or an outdated verdict could circulate forever.
    Node,
}

/// Voters of which a majority must agree, each with its data directory, or 0 if that is unknown.
type VoterSet = BTreeMap<NodeId, u64>;

/// The statuses, with what all rules need to know about them.
struct Reports<'a> {
    by_id: BTreeMap<NodeId, &'a Status>,
    reference: &'a Status,
    /// One set, or two during a membership change; none if the members are unknown.
    sets: Vec<VoterSet>,
    observer: Observer,
}

/// The health of the cluster whose reachable nodes have sent `statuses`.
pub(crate) fn assess(statuses: &[&Status], observer: Observer) -> Health {
    let Some(reference) = reference(statuses) else {
        return Health::bare(State::Unknown, None);
    };

    let all = statuses.iter().copied().chain([reference]);
    let reports = Reports {
        by_id: all.map(|status| (status.id, status)).collect(),
        reference,
        sets: voter_sets(reference),
        observer,
    };
    let health = reports.health();
    if observer == Observer::Node || health.leader.is_some() {
        return health;
    }

    // A node without data has no users either, so it may answer its peers but refuse a client.
    let unreachable =
        |health: &Health| health.voters(|condition| condition == Condition::Unreachable).len();
    let published = statuses.iter().filter_map(|status| gauges::published(status));
    let has_loss =
        |verdict: &Health| !verdict.has_quorum() && !verdict.voters(Condition::is_lost).is_empty();
    published
        .filter(|verdict| verdict.state == State::Refounded || has_loss(verdict))
        .filter(|verdict| unreachable(verdict) < unreachable(&health))
        .min_by_key(unreachable)
        .unwrap_or(health)
}

/// The status whose member list counts: the leader's, or else that with the newest log.
pub(crate) fn reference<'a>(statuses: &[&'a Status]) -> Option<&'a Status> {
    statuses.iter().copied().max_by_key(|status| {
        // Terms of different histories are not comparable, so the history of most nodes counts.
        let same_history = statuses
            .iter()
            .filter(|other| lineage(status) != 0 && lineage(other) == lineage(status));
        (
            status.role == RoleName::Leader,
            same_history.count(),
            last_entry(status).term,
            log_index(status),
            !status.members.is_empty(),
            status.id,
        )
    })
}

fn voter_sets(reference: &Status) -> Vec<VoterSet> {
    let mut voters = gauges::by_id(reference, gauges::VOTER);
    if voters.is_empty() {
        let ids = reference.members.iter().map(|(id, _)| *id);
        let ids = ids.filter(|id| !reference.learners.contains(id));
        voters = ids.map(|id| (id, 0)).collect();
    }

    let mut sets = vec![voters, gauges::by_id(reference, gauges::OUTGOING)];
    sets.retain(|set| !set.is_empty());
    sets
}

/// Identifies the node's cluster among those of the same name; 0 if it has not been part of one.
pub(crate) fn lineage(status: &Status) -> u64 {
    status.gauge(gauge::LINEAGE).unwrap_or(0)
}

/// Whether a node belongs to another cluster than `reference`, and has the id of a member that is
/// at another address.
#[cfg(feature = "cli")]
pub(crate) fn is_namesake(status: &Status, reference: &Status) -> bool {
    let (theirs, ours) = (lineage(status), lineage(reference));
    let own = status.members.iter().find(|(id, _)| *id == status.id);
    let member = reference.members.iter().find(|(id, _)| *id == status.id);
    let is_elsewhere = own.zip(member).is_some_and(|(own, member)| own != member);
    theirs != 0 && ours != 0 && theirs != ours && is_elsewhere
}

fn origin(status: &Status) -> u64 {
    status.gauge(gauge::ORIGIN).unwrap_or(0)
}

/// Whether the node has not been part of a running cluster.
fn is_founder(status: &Status) -> bool {
    lineage(status) == 0 && (status.term == 0 || status.gauge(gauges::ADMITTED) == Some(0))
}

/// An index of a status as it is in the log. A node that lags or has restarted may not have applied
/// the offset yet.
pub(crate) fn without_offset(status: &Status, index: u64) -> u64 {
    index.saturating_sub(status.gauge(gauge::INDEX_OFFSET).unwrap_or(0))
}

fn log_index(status: &Status) -> u64 {
    without_offset(status, status.last_index)
}

/// The end of the node's log. One that follows a leader reports only an upper bound of the term.
pub(crate) fn last_entry(status: &Status) -> EntryId {
    let term = status.gauge(gauges::LAST_TERM).unwrap_or(status.term);
    EntryId { term, index: log_index(status) }
}

/// Whether nothing shows that the node has another id or data directory than `member`.
pub(crate) fn may_be(status: &Status, member: &raft::Member) -> bool {
    let dir = member.dir.map_or(0, gauges::short_directory);
    status.id == member.id && has_directory(status, dir) != Some(false)
}

/// Whether the node has the data directory `dir`; `None` if either is unknown.
fn has_directory(status: &Status, dir: u64) -> Option<bool> {
    let directory = status.gauge(gauges::DIRECTORY)?;
    (dir != 0).then_some(directory == dir)
}

/// The node whose last entry has the highest term, then the highest index.
fn newest(copies: &[&Status]) -> Option<NodeId> {
    if let [only] = copies {
        return Some(only.id);
    }
    // The longest log may be a deposed leader's, so without the terms there is no answer.
    let rank =
        |status: &&Status| Some((status.gauge(gauges::LAST_TERM)?, log_index(status), status.id));
    let ranks: Vec<_> = copies.iter().map(rank).collect::<Option<_>>()?;
    ranks.into_iter().max().map(|(_, _, id)| id)
}

impl Reports<'_> {
    fn health(&self) -> Health {
        let members = self.reference.members.iter().map(|(id, _)| id);
        let voters = self.sets.iter().flat_map(|set| set.keys());
        let ids = members.chain(voters).chain(self.by_id.keys());
        let mut ids: BTreeSet<NodeId> = ids.copied().collect();
        let member = |id| Member { is_voter: self.is_voter(id), condition: self.condition(id) };

        let state = self.state();
        if state == State::Refounded {
            // A member of the earlier cluster that is down may have a newer log.
            for earlier in self.abandoned() {
                ids.extend(earlier.members.iter().map(|(id, _)| *id));
                ids.extend(gauges::by_id(earlier, gauges::VOTER).into_keys());
            }
        }

        let survivor = match state {
            State::Refounded => newest(&self.abandoned()),
            State::NoQuorum if self.statuses().all(is_founder) => None,
            State::LostMajority | State::NoQuorum => newest(&self.copies()),
            State::UnequalFounders => {
                let mut earlier = self.copies();
                earlier.retain(|status| lineage(status) != 0);
                newest(&earlier)
            }
            _ => None,
        };

        Health {
            state,
            leader: self.leader().map(|leader| leader.id),
            is_led: self.statuses().any(|status| self.hears_leader(status)),
            survivor,
            spare: self.spare(|condition| {
                matches!(condition, Condition::Working | Condition::DiskBlocked)
            }),
            nodes: ids.into_iter().map(|id| (id, member(id))).collect(),
        }
    }

    fn state(&self) -> State {
        if self.sets.is_empty() {
            return State::Unknown;
        }

        let is_majority_lost = self.spare(|condition| !condition.is_lost()) < 0;
        // A restored minority is no reason to replace a cluster that can still elect a leader.
        let can_go_on = lineage(self.reference) != 0 && !is_majority_lost;
        if self.leader().is_none() && !can_go_on && self.are_founders_unequal() {
            return State::UnequalFounders;
        }

        if is_majority_lost {
            // The statuses are not taken at one instant: a founder may just have got its log.
            let heard = &self.reference.active;
            let is_heard =
                |set: &VoterSet| set.keys().filter(|id| heard.contains(id)).count() > set.len() / 2;
            return if self.sets.iter().all(is_heard) {
                State::NoQuorum
            } else {
                State::LostMajority
            };
        }

        let can_vote =
            |condition: Condition| !condition.is_lost() && condition != Condition::Unreachable;
        if self.spare(can_vote) < 0 {
            State::NoQuorum
        } else if self.spare(|voter| can_vote(voter) && voter != Condition::DiskBlocked) < 0 {
            State::DisksBlocked
        } else if self.spare(|voter| can_vote(voter) && voter != Condition::Unheard) < 0
            && !self.is_followed()
        {
            State::Partitioned
        } else if self.leader().is_none() {
            self.why_no_leader()
        } else if self.abandoned().is_empty() {
            State::Available
        } else {
            State::Refounded
        }
    }

    /// The state if a quorum could vote, but no node leads.
    fn why_no_leader(&self) -> State {
        let mut voters = self.sets.iter().flat_map(|set| set.keys());
        let is_one_missing = voters.any(|id| !self.by_id.contains_key(id));
        let misses_quorum = |status: &Status| {
            gauges::published(status).is_some_and(|verdict| verdict.state == State::NoQuorum)
        };

        if is_one_missing && self.statuses().all(is_founder) {
            State::Bootstrapping
        } else if self.observer == Observer::Client && self.statuses().all(misses_quorum) {
            State::Partitioned
        } else {
            State::NoLeader
        }
    }

    fn condition(&self, id: NodeId) -> Condition {
        let heard = &self.reference.active;
        let Some(status) = self.by_id.get(&id) else {
            return match self.observer {
                Observer::Node if heard.contains(&id) => Condition::Working,
                _ => Condition::Unreachable,
            };
        };

        // `Some(true)` if it has the directory of either set, `Some(false)` if only others.
        let dirs = self.sets.iter().filter_map(|set| set.get(&id));
        let has_own_dir = dirs.filter_map(|dir| has_directory(status, *dir)).max();

        if self.is_foreign(status) {
            Condition::Foreign
        } else if status.last_index == 0 && !has_own_dir.unwrap_or_else(|| self.is_new(status)) {
            Condition::Empty
        } else if has_own_dir == Some(false) {
            Condition::Rejoining
        } else if self.is_voter(id) && !heard.is_empty() && !heard.contains(&id) {
            Condition::Unheard
        } else if status.disk.no_space.is_some() || status.disk.write_ms >= HUNG_WRITE_MS {
            Condition::DiskBlocked
        } else {
            Condition::Working
        }
    }

    /// By how many the voters in such a condition exceed a quorum, in the worse set.
    fn spare(&self, counts: impl Fn(Condition) -> bool) -> i64 {
        let of_set = |set: &VoterSet| {
            let counted = set.iter().filter(|(id, dir)| {
                let has_own_dir =
                    self.by_id.get(*id).and_then(|status| has_directory(status, **dir));
                has_own_dir != Some(false) && counts(self.condition(**id))
            });
            counted.count() as i64 - (set.len() / 2 + 1) as i64
        };
        self.sets.iter().map(of_set).min().unwrap_or(-1)
    }

    fn statuses(&self) -> impl Iterator<Item = &Status> {
        self.by_id.values().copied()
    }

    fn leader(&self) -> Option<&Status> {
        Some(self.reference).filter(|status| status.role == RoleName::Leader)
    }

    /// Only voters count, because only they elect the next leader.
    fn hears_leader(&self, status: &Status) -> bool {
        let is_member = self.is_voter(status.id) && !self.condition(status.id).is_lost();
        is_member && status.leader.is_some() && !gauges::is_leaderless(status)
    }

    /// Whether another voter follows the leader. The statuses are not taken at one instant, so
    /// that outweighs a leader which reports that it hears nobody.
    fn is_followed(&self) -> bool {
        let leader = self.reference.id;
        let mut others = self.statuses().filter(|status| status.id != leader);
        others.any(|status| status.leader == Some(leader) && self.hears_leader(status))
    }

    fn is_voter(&self, id: NodeId) -> bool {
        self.sets.iter().any(|set| set.contains_key(&id))
    }

    /// Whether a node without a log is a founder of a cluster that is still bootstrapping.
    fn is_new(&self, empty: &Status) -> bool {
        let is_late = empty.gauge(gauges::ADMITTED) == Some(0) && self.reference.last_index > 0;
        let knows_cluster = |status: &Status| {
            lineage(status) != 0
                || self.is_voter(status.id) && status.gauge(gauges::FOUNDING) == Some(0)
        };
        !is_late && !self.statuses().any(knows_cluster)
    }

    fn is_foreign(&self, status: &Status) -> bool {
        match (lineage(status), lineage(self.reference)) {
            (0, _) if origin(status) != 0 && origin(status) != origin(self.reference) => true,
            // A cluster gets its lineage only after it has waited for all founders.
            (0, _) | (_, 0) => self.rejects_leader(status),
            (theirs, ours) => theirs != ours,
        }
    }

    /// Whether the node has proof that the leader belongs to a second bootstrap.
    fn rejects_leader(&self, status: &Status) -> bool {
        self.leader().is_some_and(|leader| status.gauge(gauges::FOREIGN_LEADER) == Some(leader.id))
    }

    fn are_founders_unequal(&self) -> bool {
        let mut restored = self.statuses().filter(|status| lineage(status) == 0);
        let restored = restored.find(|status| origin(status) != 0);
        restored
            .is_some_and(|restored| self.statuses().any(|other| origin(other) != origin(restored)))
    }

    /// The nodes that have data of this history.
    fn copies(&self) -> Vec<&Status> {
        let with_log = self.statuses().filter(|status| status.last_index > 0);
        with_log.filter(|status| !self.is_foreign(status)).collect()
    }

    /// The nodes with the data of an earlier cluster that has no quorum left, unless this one was
    /// restored or recovered to replace it.
    fn abandoned(&self) -> Vec<&Status> {
        if origin(self.reference) != 0 || self.reference.fork_offset() != 0 {
            return Vec::new();
        }

        // The earlier cluster may have grown beyond its founders. A single voter may have been
        // recovered, and not have applied its offset yet.
        let members = &self.reference.members;
        let knows_founders = |status: &Status| {
            members.len() > 1 && members.iter().any(|member| status.members.contains(member))
        };
        let is_abandoned = |status: &&Status| {
            let follows = status.leader.is_some() && !gauges::is_leaderless(status);
            let has_leader = status.role == RoleName::Leader || follows;
            let is_related = self.is_voter(status.id) || knows_founders(status);
            let has_served = lineage(status) != 0 || self.rejects_leader(status);
            is_related && self.is_foreign(status) && has_served && !has_leader
        };
        let nodes: Vec<&Status> = self.statuses().filter(is_abandoned).collect();

        let is_quorum = |set: &VoterSet| {
            nodes.iter().filter(|status| set.contains_key(&status.id)).count() > set.len() / 2
        };
        let can_elect = nodes.iter().any(|status| voter_sets(status).iter().all(is_quorum));
        if can_elect { Vec::new() } else { nodes }
    }
}
