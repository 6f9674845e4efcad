//! Membership checks: the quorum behind each decision, and the configuration each node uses.
//!
//! The checks learn the members from messages and disks, and recount majorities independently of
//! the production code. They distinguish successive data directories of one node.

use std::collections::{BTreeMap, BTreeSet};

use crate::sim::Failure;
use raftkv::raft::{
    Configuration, DirectoryId, Entry, EntryId, Envelope, Index, LoggedConfiguration, Member,
    MemberId, MemberRole, Message, NodeId, Payload, Term,
};

pub const IN_FORCE: &str = "the active configuration matches the log";
pub const QUORUM: &str = "a decision has a quorum of the members";
pub const DISJOINT: &str = "no two disjoint majorities decide";
pub const FOLLOWED: &str = "a leader uses the committed configuration";
pub const FIRST_COMMITTED: &str = "a voter was a member before";
pub const ONE: &str = "one membership change at a time";
pub const SNAPSHOT: &str = "a snapshot has the members of its entry";

/// A committed configuration.
struct CommittedConfiguration {
    index: Index,
    /// The term of the first node to see it committed.
    term: Term,
    configuration: Configuration,
}

/// What the checks have observed of the membership so far.
#[derive(Default)]
pub struct Members {
    /// Whom each directory voted for in each term.
    votes: BTreeMap<(Term, MemberId), MemberId>,
    /// The committed configurations of the log, in order.
    committed: Vec<CommittedConfiguration>,
    /// Every directory that is or was in one of them.
    standing: BTreeSet<MemberId>,
    /// Every directory that was admitted during bootstrap.
    admitted: BTreeSet<MemberId>,
    /// The directory of each founder that counted towards a quorum before a configuration was
    /// logged.
    founders: BTreeMap<NodeId, DirectoryId>,
    /// The configurations that leaders have appended and that may still be committed.
    made: BTreeMap<EntryId, Configuration>,
    /// The entries of all configurations that were ever in `made`.
    seen: BTreeSet<EntryId>,
    /// How many configurations leaders have appended.
    pub changes: u64,
}

/// A node that has won an election.
pub struct Elected<'a> {
    pub who: MemberId,
    pub term: Term,
    /// Its active configuration.
    pub newest: &'a LoggedConfiguration,
    /// The last entry that was known to be committed in an earlier term.
    pub last: Option<EntryId>,
}

/// What a leader has committed in one step.
pub struct Commit<'a> {
    pub who: MemberId,
    pub entry: EntryId,
    /// Its active configurations before and after the step, in which it may have appended the next
    /// one.
    pub before: &'a Configuration,
    pub after: &'a Configuration,
}

/// A configuration that a leader has appended.
pub struct AppendedConfiguration<'a> {
    pub id: EntryId,
    pub configuration: &'a Configuration,
    /// The entry at the leader's commit index.
    pub commit: EntryId,
    /// The index of another configuration between `commit` and `id`, if there is one.
    pub between: Option<Index>,
}

/// Whether `these` are a majority of the voters, in both halves of a joint configuration. It does
/// not use the product's quorum code.
pub fn is_quorum(configuration: &Configuration, these: &BTreeSet<MemberId>) -> bool {
    let founding = configuration.lineage() == 0;
    let is_one = |voter: &&&Member| {
        these
            .iter()
            .any(|who| who.id == voter.id && voter.dir.map_or(founding, |dir| dir == who.dir))
    };
    let majority = |half: &[Member]| {
        let voters = half.iter().filter(|m| m.role == MemberRole::Voter);
        let voters: Vec<&Member> = voters.collect();
        2 * voters.iter().filter(is_one).count() > voters.len()
    };
    let outgoing = configuration.outgoing();
    majority(configuration.members()) && (outgoing.is_empty() || majority(outgoing))
}

/// The voters in one half of a configuration, with their directory ids.
fn voters(half: &[Member]) -> BTreeMap<NodeId, Option<DirectoryId>> {
    let voters = half.iter().filter(|m| m.role == MemberRole::Voter);
    voters.map(|voter| (voter.id, voter.dir)).collect()
}

fn fail<T>(check: &'static str, detail: String) -> Result<T, Failure> {
    Err(Failure::new(check, detail))
}

impl Members {
    /// Records the vote in an outgoing message, if it grants one.
    pub fn record_message(&mut self, envelope: &Envelope) {
        let from = MemberId { id: envelope.from, dir: envelope.from_dir };
        if let Message::VoteReply { granted: true } = &envelope.message
            && let Some(dir) = envelope.to_dir
        {
            let id = envelope.to;
            self.voted(from, envelope.term, MemberId { id, dir });
        }
    }

    /// Records a durable vote.
    pub fn voted(&mut self, voter: MemberId, term: Term, candidate: MemberId) {
        self.votes.insert((term, voter), candidate);
    }

    /// Records that a directory's witnesses have admitted it.
    pub fn admitted(&mut self, who: MemberId) {
        self.admitted.insert(who);
    }

    /// Records a committed entry. `term` is that of the first node to see it committed.
    pub fn committed(&mut self, entry: &Entry, term: Term) {
        let index = entry.id.index;
        self.made.retain(|made, _| made.index > index);
        if let Payload::Configuration(configuration) = &entry.payload {
            self.standing.extend(directories(configuration));
            self.committed.push(CommittedConfiguration {
                index,
                term,
                configuration: (**configuration).clone(),
            });
        }
    }

    /// Records a configuration in a node's log as pending, unless it was recorded before. A leader
    /// can append one and step down within one step, and is then never seen to lead with it.
    pub fn found(&mut self, id: EntryId, configuration: &Configuration) {
        if self.seen.insert(id) {
            self.made.insert(id, configuration.clone());
        }
    }

    /// The newest committed configuration, if one was logged.
    pub fn newest(&self) -> Option<(Index, &Configuration)> {
        let newest = self.committed.last()?;
        Some((newest.index, &newest.configuration))
    }

    /// All committed and pending configurations.
    pub fn all(&self) -> impl Iterator<Item = &Configuration> {
        let committed = self.committed.iter().map(|known| &known.configuration);
        committed.chain(self.pending())
    }

    /// Whether a configuration was committed at or before this index.
    pub fn are_logged_at(&self, index: Index) -> bool {
        self.at(index).is_some()
    }

    /// The configurations that are appended but not committed.
    pub fn pending(&self) -> impl Iterator<Item = &Configuration> {
        self.made.values()
    }

    /// Whether the directory is or was in a committed configuration.
    pub fn was_ever_member(&self, who: MemberId) -> bool {
        self.standing.contains(&who)
    }

    /// The committed configuration that is active at this index; `None` before the first one.
    fn at(&self, index: Index) -> Option<&CommittedConfiguration> {
        let behind = self.committed.partition_point(|known| known.index <= index);
        self.committed.get(behind.checked_sub(1)?)
    }

    /// Checks an election. `holds` tells whether a directory has an entry on disk, in its log or in
    /// a snapshot.
    pub fn elected(
        &mut self,
        elected: &Elected<'_>,
        holds: impl Fn(MemberId, EntryId) -> bool,
    ) -> Result<(), Failure> {
        let (who, term) = (elected.who, elected.term);
        let none = MemberId { id: 0, dir: 0 };
        let votes = self.votes.range((term, none)..(term + 1, none));
        let votes = votes.filter(|(_, candidate)| **candidate == who);
        let these: BTreeSet<MemberId> = votes.map(|((_, voter), _)| *voter).collect();
        let configuration = &elected.newest.configuration;
        if !is_quorum(configuration, &these) {
            let detail = format!("{who} leads term {term} of {configuration} with votes {these:?}");
            return fail(QUORUM, detail);
        }
        self.founders_count(configuration, &these)?;
        if let Some(last) = elected.last
            && !these.iter().any(|voter| holds(*voter, last))
        {
            let detail =
                format!("{who} leads term {term} with votes {these:?}, none of which has {last}");
            return fail(DISJOINT, detail);
        }
        let earlier = self.committed.iter().rev().find(|known| known.term < term);
        match earlier.filter(|known| known.index > elected.newest.index) {
            None => Ok(()),
            Some(known) => fail(
                FOLLOWED,
                format!(
                    "{who} leads term {term} with the configuration of entry {}, but that of \
                     entry {} was committed in term {}",
                    elected.newest.index, known.index, known.term
                ),
            ),
        }
    }

    /// Until the log names the members' directories, only one directory per node id may ever count
    /// towards an election or a commit. Otherwise a node could vote twice in a term.
    fn founders_count(
        &mut self,
        configuration: &Configuration,
        these: &BTreeSet<MemberId>,
    ) -> Result<(), Failure> {
        if configuration.lineage() > 0 {
            return Ok(());
        }
        for who in these {
            let first = *self.founders.entry(who.id).or_insert(who.dir);
            if first != who.dir {
                let detail =
                    format!("{who} counted in a quorum after another directory of that node");
                return fail(FIRST_COMMITTED, detail);
            }
        }
        Ok(())
    }

    /// Checks the quorum behind a newly committed entry: the last of a batch, or a configuration
    /// entry, which needs its own quorum. `holders` have the entry on disk.
    pub fn commits(
        &mut self,
        commit: &Commit<'_>,
        holders: &BTreeSet<MemberId>,
    ) -> Result<(), Failure> {
        let (before, after) = (commit.before, commit.after);
        if !is_quorum(after, holders) && !is_quorum(before, holders) {
            let (who, entry) = (commit.who, commit.entry);
            let detail = format!("{who} commits {entry} of {after}, which only {holders:?} have");
            return fail(QUORUM, detail);
        }
        self.founders_count(after, holders)
    }

    /// Checks a configuration that a leader has appended.
    pub fn made(&mut self, made: &AppendedConfiguration<'_>) -> Result<(), Failure> {
        if self.made.contains_key(&made.id) {
            return Ok(());
        }
        let (id, next) = (made.id, made.configuration);
        if let Some(between) = made.between {
            let detail = format!(
                "the configuration {id} follows that of entry {between}, which is not committed"
            );
            return fail(ONE, detail);
        }
        if made.commit.term != id.term {
            let detail = format!("{id} was appended before an entry of its term was committed");
            return fail(ONE, detail);
        }
        let former = self.at(made.commit.index).map(|known| &known.configuration);
        if !follows(former, next) {
            let former = former.map_or("the founders".into(), ToString::to_string);
            let detail = format!("{id} goes from {former} to {next}");
            return fail(ONE, detail);
        }
        for (id, dir) in voters(next.members()) {
            let Some(dir) = dir else {
                continue;
            };
            let who = MemberId { id, dir };
            let was_empty = former.is_none_or(|former| {
                let before = former.members().iter().find(|member| member.id == id);
                before.is_some_and(|member| member.dir.is_none())
            });
            let may_enter = was_empty && self.admitted.contains(&who);
            if !self.standing.contains(&who) && !may_enter {
                let detail =
                    format!("{who} becomes a voter at {} without having been a learner", made.id);
                return fail(FIRST_COMMITTED, detail);
            }
        }
        self.seen.insert(id);
        self.made.insert(id, next.clone());
        self.changes += 1;
        Ok(())
    }

    /// Checks a node's active configuration, `newest`. `behind` is the last configuration in its
    /// log after the commit index.
    pub fn in_force(
        &self,
        n: usize,
        newest: &LoggedConfiguration,
        commit: Index,
        behind: Option<&Entry>,
    ) -> Result<(), Failure> {
        let behind = behind.and_then(|entry| match &entry.payload {
            Payload::Configuration(configuration) => Some((entry.id.index, &**configuration)),
            _ => None,
        });
        let committed = self.at(commit);
        let right = behind.or(committed.map(|known| (known.index, &known.configuration)));
        let is_right = match right {
            None => newest.index == 0,
            Some((index, right)) => newest.index == index && newest.configuration == *right,
        };
        if is_right {
            return Ok(());
        }
        let right = right.map_or(0, |(index, _)| index);
        let detail = format!(
            "node {} uses {} of entry {}, but the last in its log is entry {right}",
            n + 1,
            newest.configuration,
            newest.index
        );
        fail(IN_FORCE, detail)
    }

    /// Checks the configuration in a snapshot whose last entry is `last`.
    pub fn snapshot(
        &self,
        n: usize,
        last: EntryId,
        logged: &LoggedConfiguration,
    ) -> Result<(), Failure> {
        let is_right = match self.at(last.index) {
            None => logged.index == 0,
            Some(known) => {
                known.index == logged.index && known.configuration == logged.configuration
            }
        };
        if is_right {
            return Ok(());
        }
        let detail = format!(
            "node {} has a snapshot of {last} with {} of entry {}",
            n + 1,
            logged.configuration,
            logged.index
        );
        fail(SNAPSHOT, detail)
    }
}

/// The members of a configuration whose directories are known.
fn directories(configuration: &Configuration) -> impl Iterator<Item = MemberId> {
    configuration.members().iter().filter_map(|member| {
        let (id, dir) = (member.id, member.dir?);
        Some(MemberId { id, dir })
    })
}

/// Whether a single valid change leads from `former` to `next`. `None` stands for the bootstrap
/// configuration.
fn follows(former: Option<&Configuration>, next: &Configuration) -> bool {
    let after = voters(next.members());
    let Some(former) = former else {
        // The first entry only records the founders' directories.
        return !next.is_joint();
    };
    let before = voters(former.members());
    if former.is_joint() {
        // The only valid step is to leave the joint configuration.
        return !next.is_joint() && next.members() == former.members();
    }
    if next.is_joint() {
        return voters(next.outgoing()) == before;
    }
    // The voters are unchanged, except that unknown directory ids may be filled in.
    let stays = |(id, dir): (&NodeId, &Option<DirectoryId>)| {
        let known = before.get(id);
        known.is_some_and(|known| known.is_none() || known == dir)
    };
    after.len() == before.len() && after.iter().all(stays)
}

#[cfg(test)]
mod tests;
