//! Extracts a core's decisions after each step, for the membership checks.

use std::collections::BTreeSet;

use super::Checks;
use super::durable::Durable;
use super::members::{AppendedConfiguration, Commit, Elected};
use crate::sim::node::Node;
use crate::sim::{Failure, Time};
use raftkv::raft::{
    Configuration, Entry, EntryId, Index, LoggedConfiguration, MemberId, NodeId, Payload, Raft,
    RoleName,
};

/// The contents of all data directories, including lost ones.
#[derive(Clone, Copy)]
pub struct Directories<'a> {
    pub nodes: &'a [Node],
    /// The lost directories, with their last contents.
    pub lost: &'a [(MemberId, Durable)],
}

/// A view of a node after a step.
#[derive(Clone, Copy)]
pub struct NodeView<'a> {
    pub n: usize,
    pub now: Time,
    pub raft: &'a Raft,
    /// Its committed entries have been checked up to and including this index.
    pub checked: Index,
    /// Its active configuration before the step.
    pub before: &'a LoggedConfiguration,
    pub directories: Directories<'a>,
}

impl<'a> Directories<'a> {
    fn all(self) -> impl Iterator<Item = (MemberId, &'a Durable)> {
        let present = self.nodes.iter().zip(1..).filter_map(|(node, id)| {
            let dir = node.dir?;
            Some((MemberId { id, dir }, &node.durable))
        });
        let lost = self.lost.iter().map(|(who, durable)| (*who, durable));
        present.chain(lost)
    }

    fn holders(self, id: EntryId) -> BTreeSet<MemberId> {
        let holders = self.all().filter(|(_, durable)| durable.holds(id));
        holders.map(|(who, _)| who).collect()
    }

    fn holds(self, who: MemberId, id: EntryId) -> bool {
        let mut all = self.all();
        all.any(|(other, durable)| other == who && durable.holds(id))
    }
}

impl NodeView<'_> {
    fn is_configuration(entry: &&Entry) -> bool {
        matches!(entry.payload, Payload::Configuration(_))
    }

    /// The last configuration entry strictly between two indexes.
    fn configuration_between(&self, after: Index, before: Index) -> Option<&Entry> {
        let indexes = (after + 1..before).rev();
        // During a replay, entries are only on disk.
        let durable = &self.directories.nodes[self.n].durable;
        let entries = indexes.map_while(|it| self.raft.entry(it).or_else(|| durable.entry(it)));
        entries.into_iter().find(Self::is_configuration)
    }
}

impl Checks {
    /// Checks the election of a new leader.
    pub(super) fn elected(&mut self, view: &NodeView<'_>) -> Result<(), Failure> {
        let (raft, who) = (view.raft, view.raft.member());
        let term = raft.term();
        let own = view.directories.nodes[view.n].durable.hard_state();
        if own.term == term
            && let Some(vote) = own.vote
        {
            self.members.voted(who, term, vote);
        }
        let earlier = self.canonical.partition_point(|known| known.term < term);
        let last = earlier.checked_sub(1).map(|at| self.canonical[at].entry.id);
        let newest = raft.configuration();
        let elected = Elected { who, term, newest, last };
        let directories = view.directories;
        self.members.elected(&elected, |voter, id| directories.holds(voter, id))
    }

    /// Checks the entries after `known`, which this node was the first to see committed.
    pub(super) fn decided(&mut self, view: &NodeView<'_>, known: Index) -> Result<(), Failure> {
        let after = view.raft.configuration();
        let newly = &self.canonical[known as usize..];
        let mut decisions: Vec<(EntryId, Option<Configuration>)> = Vec::new();
        for committed in newly {
            if let Payload::Configuration(configuration) = &committed.entry.payload {
                decisions.push((committed.entry.id, Some((**configuration).clone())));
            }
        }
        decisions.extend(newly.last().map(|last| (last.entry.id, None)));
        for (entry, own) in decisions {
            let (before, after) = match &own {
                Some(own) => (own, own),
                None => (&view.before.configuration, &after.configuration),
            };
            let commit = Commit { who: view.raft.member(), entry, before, after };
            self.members.commits(&commit, &view.directories.holders(entry))?;
        }
        Ok(())
    }

    /// Checks a change of a node's active configuration, if the node appended it as leader.
    pub(super) fn reconfigured(&mut self, view: &NodeView<'_>) -> Result<(), Failure> {
        let (raft, newest) = (view.raft, view.raft.configuration());
        let Some(entry) = raft.entry(newest.index) else {
            return Ok(());
        };
        let is_own = raft.role() == RoleName::Leader && entry.id.term == raft.term();
        if !is_own {
            self.members.found(entry.id, &newest.configuration);
            return Ok(());
        }
        let index = raft.commit();
        let term = raft.term_at(index).unwrap_or_default();
        let between = view.configuration_between(index, newest.index);
        self.members.made(&AppendedConfiguration {
            id: entry.id,
            configuration: &newest.configuration,
            commit: EntryId { term, index },
            between: between.map(|entry| entry.id.index),
        })
    }

    /// Checks that a node's active configuration is the last one in its log.
    pub(super) fn check_active_configuration(&self, view: &NodeView<'_>) -> Result<(), Failure> {
        let (raft, commit) = (view.raft, view.raft.commit());
        let behind = view.configuration_between(commit, raft.last().index + 1);
        self.members.in_force(view.n, raft.configuration(), commit, behind)
    }
}

/// The id of node `n` with its current data directory.
pub fn member(n: usize, node: &Node) -> Option<MemberId> {
    let id = n as NodeId + 1;
    node.dir.map(|dir| MemberId { id, dir })
}
