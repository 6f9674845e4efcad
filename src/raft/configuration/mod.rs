//! Cluster membership and quorum arithmetic.
//!
//! A member is a node id *and* a data directory id. A node that loses its directory forgets its
//! votes and entries, so it returns as a different member.
//!
//! All votes and replicas are counted through [`Configuration`], so callers need no special case
//! for joint consensus (paper 6, thesis 4.3).

// `change` computes the next configuration, `history` tracks those in the log, and `update` reports
// them to the caller.

pub(crate) mod change;
pub(crate) mod history;
pub(crate) mod update;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::types::{DirectoryId, Index, MemberId, NodeId};

/// The limit on voters after a membership change. An initial cluster may have more.
pub const MAX_VOTERS: usize = 9;

/// The limit on [`Configuration::weight`], so that a snapshot header fits in one block.
pub const MAX_CONFIGURATION_WEIGHT: usize = 1900;

/// A bound on a member's encoded size, excluding its address.
const MEMBER_WEIGHT: usize = 40;

/// Whether a member votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MemberRole {
    /// Counts in elections and for commits.
    Voter,
    /// Receives the log but counts toward no quorum.
    Learner,
    /// A learner that the leader promotes once it has caught up. Logged to survive failover.
    Joining,
}

/// One member of a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node.
    pub id: NodeId,
    /// The data directory that counts for this id. In the initial configuration, `None` means any
    /// admitted directory. In a logged one it is an *empty seat*: a voter that never votes.
    pub dir: Option<DirectoryId>,
    /// The address for peers and clients, `host:port`.
    pub address: String,
    /// Whether it votes.
    pub role: MemberRole,
}

impl Member {
    /// Whether it is a voter or will become one after catching up.
    pub fn is_to_vote(&self) -> bool {
        self.role != MemberRole::Learner
    }

    fn weight(&self) -> usize {
        MEMBER_WEIGHT + self.address.len()
    }
}

/// The members of a cluster: stable, or joint during a change of voters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// A random id that distinguishes clusters with the same name. 0 during bootstrap.
    lineage: u64,
    /// The members, sorted by unique id. In a joint configuration, `C_new`.
    members: Vec<Member>,
    /// The voters of `C_old`, sorted by id; empty unless joint. An id may also be in `members`,
    /// with the same or another data directory.
    outgoing: Vec<Member>,
}

/// A configuration and its log index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedConfiguration {
    /// The index of its entry; 0 for the initial configuration, which is not logged.
    pub index: Index,
    /// The configuration.
    pub configuration: Configuration,
}

/// The outcome of a vote so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteResult {
    /// A quorum granted its vote.
    Won,
    /// A quorum can no longer be reached.
    Lost,
    /// The outstanding votes could still decide it.
    Pending,
}

impl LoggedConfiguration {
    /// The initial configuration, at index 0.
    pub fn founding(configuration: Configuration) -> Self {
        let index = 0;
        Self { index, configuration }
    }
}

impl Configuration {
    /// An initial configuration of voters whose data directories are not known yet.
    pub fn founding(members: impl IntoIterator<Item = (NodeId, String)>) -> Self {
        let voter = |(id, address)| Member { id, dir: None, address, role: MemberRole::Voter };
        Self::of(0, members.into_iter().map(voter).collect(), Vec::new())
    }

    /// Voters without addresses whose directory ids equal their node ids. For embedders that route
    /// messages themselves and never lose a data directory.
    pub fn of_voters(ids: impl IntoIterator<Item = NodeId>) -> Self {
        let voter = |id| Member {
            id,
            dir: Some(MemberId::plain(id).dir),
            address: String::new(),
            role: MemberRole::Voter,
        };
        Self::of(1, ids.into_iter().map(voter).collect(), Vec::new())
    }

    /// Builds a configuration without [validating](Self::validate) it. It is joint if there are
    /// `outgoing` voters. The lists may be in any order.
    pub fn of(lineage: u64, mut members: Vec<Member>, mut outgoing: Vec<Member>) -> Self {
        members.sort_by_key(|member| member.id);
        outgoing.sort_by_key(|member| member.id);
        Self { lineage, members, outgoing }
    }

    /// The id shared by all configurations of this cluster; 0 during bootstrap.
    pub fn lineage(&self) -> u64 {
        self.lineage
    }

    /// The lineage of a bootstrapped cluster, which is even.
    pub fn lineage_founded(random: u64) -> u64 {
        random.max(2) & !1
    }

    /// The lineage of a cluster recovered from another's survivors. It is odd, so that a founder
    /// without any lineage can be recognized as belonging to the old cluster.
    pub fn lineage_made_anew(random: u64) -> u64 {
        random.max(2) | 1
    }

    /// Whether the cluster was recovered from another's survivors.
    pub fn is_made_anew(&self) -> bool {
        self.lineage % 2 == 1
    }

    /// The members; in a joint configuration, those of `C_new`.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The voters of `C_old`; empty unless the configuration is joint.
    pub fn outgoing(&self) -> &[Member] {
        &self.outgoing
    }

    /// Whether there are no members, as on a node that has yet to join.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether decisions need a majority of both the old and the new voters.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether the cluster is bootstrapping: no configuration has been logged yet.
    pub fn is_founding(&self) -> bool {
        self.lineage == 0
    }

    /// Whether `who` counts as `member` in this configuration.
    pub fn seats(&self, member: &Member, who: MemberId) -> bool {
        let has_dir = match member.dir {
            Some(dir) => dir == who.dir,
            None => self.is_founding(),
        };
        member.id == who.id && has_dir
    }

    /// Whether `member` has no data directory after bootstrap, so that no node counts for it.
    pub fn is_empty_seat(&self, member: &Member) -> bool {
        member.dir.is_none() && !self.is_founding()
    }

    /// The member with this id, preferring `C_new`.
    pub fn contact(&self, id: NodeId) -> Option<&Member> {
        find(&self.members, id).or_else(|| find(&self.outgoing, id))
    }

    /// One member per id: those of `C_new`, then those only in `C_old`.
    pub fn contacts(&self) -> impl Iterator<Item = &Member> {
        let leaving = |member: &&Member| find(&self.members, member.id).is_none();
        self.members.iter().chain(self.outgoing.iter().filter(leaving))
    }

    /// Whether `who` counts in elections and for commits, in either half.
    pub fn is_voter(&self, who: MemberId) -> bool {
        let mut voters = self.sets().flatten();
        voters.any(|voter| self.seats(voter, who))
    }

    /// Whether the member counts in either half.
    pub fn counts(&self, member: &Member) -> bool {
        let is_same = |voter: &Member| voter.id == member.id && voter.dir == member.dir;
        self.sets().flatten().any(is_same)
    }

    /// The voters; in a joint configuration, those of `C_new`.
    pub fn voters(&self) -> impl Iterator<Item = &Member> + Clone {
        let votes = |member: &&Member| member.role == MemberRole::Voter;
        self.members.iter().filter(votes)
    }

    /// Tallies votes, ignoring non-voters and other data directories. Without voters, it is lost.
    pub fn vote_result(&self, votes: &BTreeMap<MemberId, bool>) -> VoteResult {
        if self.voters().next().is_none() {
            return VoteResult::Lost;
        }

        let results = self.sets().map(|set| self.majority_vote(set, votes));
        results.fold(VoteResult::Won, |all, one| match (all, one) {
            (VoteResult::Lost, _) | (_, VoteResult::Lost) => VoteResult::Lost,
            (VoteResult::Pending, _) | (_, VoteResult::Pending) => VoteResult::Pending,
            (VoteResult::Won, VoteResult::Won) => VoteResult::Won,
        })
    }

    fn majority_vote<'a>(
        &self,
        set: impl Iterator<Item = &'a Member> + Clone,
        votes: &BTreeMap<MemberId, bool>,
    ) -> VoteResult {
        let count = |granted: bool| {
            let says = |voter: &&Member| {
                let mut answers = votes.iter();
                let answer = answers.find(|(who, _)| self.seats(voter, **who));
                answer.is_some_and(|(_, vote)| *vote == granted)
            };
            set.clone().filter(says).count()
        };

        let size = set.clone().count();
        let quorum = size / 2 + 1;
        if count(true) >= quorum {
            VoteResult::Won
        } else if size - count(false) < quorum {
            VoteResult::Lost
        } else {
            VoteResult::Pending
        }
    }

    /// Whether a quorum satisfies the condition.
    pub fn has_quorum(&self, holds: impl Fn(&Member) -> bool) -> bool {
        self.quorum_value(|member| holds(member).into()) == 1
    }

    /// The highest value that a quorum has reached, where `reached` gives each voter's: the index
    /// that may be committed (paper 5.3), or the round that is confirmed.
    pub fn quorum_value(&self, reached: impl Fn(&Member) -> Index) -> Index {
        if self.voters().next().is_none() {
            return 0;
        }

        let values = self.sets().map(|set| {
            let mut values: Vec<Index> = set.map(&reached).collect();
            // Of n values in descending order the one at n / 2 is reached by n / 2 + 1 voters, a
            // majority: the third of 4 or 5, the fourth of 7.
            values.sort_unstable_by(|a, b| b.cmp(a));
            values[values.len() / 2]
        });
        values.min().unwrap_or(0)
    }

    /// The sets of voters of which each must agree: one, or two during a change. None is empty.
    fn sets(&self) -> impl Iterator<Item = impl Iterator<Item = &Member> + Clone> {
        let votes = |member: &&Member| member.role == MemberRole::Voter;
        [&self.members, &self.outgoing]
            .into_iter()
            .map(move |members| members.iter().filter(votes))
            .filter(|set| set.clone().next().is_some())
    }

    /// The configuration after leaving joint consensus: `C_new`.
    pub fn left(&self) -> Self {
        Self { outgoing: Vec::new(), ..self.clone() }
    }

    /// An upper bound on the encoded size, in bytes.
    pub fn weight(&self) -> usize {
        let both = self.members.iter().chain(&self.outgoing);
        both.map(Member::weight).sum()
    }

    /// Validates a configuration from an untrusted source.
    ///
    /// # Errors
    /// A description of the problem.
    pub fn validate(&self) -> Result<(), String> {
        let in_order = |half: &[Member]| half.is_sorted_by(|a, b| a.id < b.id);
        let votes = |member: &Member| member.role == MemberRole::Voter;
        let rules = [
            (
                in_order(&self.members) && in_order(&self.outgoing),
                "its members are not in the order of their ids",
            ),
            (self.contacts().all(|member| member.id != 0), "it has a member with the id 0"),
            (self.members.iter().any(votes), "it has no voter"),
            (self.outgoing.iter().all(votes), "an outgoing member is not a voter"),
            (self.weight() <= MAX_CONFIGURATION_WEIGHT, "its addresses are too long"),
        ];

        match rules.iter().find(|(holds, _)| !holds) {
            None => Ok(()),
            Some((_, problem)) => Err((*problem).to_string()),
        }
    }
}

impl fmt::Display for Configuration {
    /// Lists the members and their roles, then `|` and the outgoing voters.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |f: &mut fmt::Formatter<'_>, half: &[Member]| {
            for (position, member) in half.iter().enumerate() {
                let comma = if position > 0 { ", " } else { "" };
                let role = match member.role {
                    MemberRole::Voter => "",
                    MemberRole::Learner => " (learner)",
                    MemberRole::Joining => " (joining)",
                };
                write!(f, "{comma}{}{role}", member.id)?;
            }
            Ok(())
        };

        list(f, &self.members)?;
        if self.is_joint() {
            f.write_str(" | ")?;
            list(f, &self.outgoing)?;
        }
        Ok(())
    }
}

/// The member with this id, of members in ascending order of ids.
fn find(members: &[Member], id: NodeId) -> Option<&Member> {
    let position = members.binary_search_by_key(&id, |member| member.id).ok()?;
    members.get(position)
}

#[cfg(test)]
mod tests;
