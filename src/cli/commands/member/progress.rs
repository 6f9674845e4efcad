//! Derives the state of a membership change from a membership report. No I/O.
//!
//! A change is complete when the current configuration is committed, is not joint, and gives the
//! member its target role. Committing the change's first entry is not enough: a new voter starts as
//! a learner, and voter changes go through joint consensus.

use crate::cli::output::format::{duration, size};
use crate::raft::{Index, Member, MemberRole, NodeId};
use crate::util::plural::counted;
use crate::wire::members::{ChangeRequest, MemberReport, MembersReport};

/// A member is unresponsive after this long: several default election timeouts.
pub const SILENT_MS: u64 = 3000;

/// The target state of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Goal {
    Votes(NodeId),
    /// The node is a member and does not vote.
    Learns(NodeId),
    IsGone(NodeId),
    /// The node has its new data directory, and its former role.
    HasPlace(NodeId),
    /// The node is reached at this address.
    IsAt(NodeId, String),
}

/// The state of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeState {
    Done {
        message: String,
        /// The log index of the current configuration.
        index: Index,
    },
    Step {
        /// What the change is waiting for.
        text: String,
        /// Numbers that change if and only if there is progress.
        measure: Measure,
    },
    /// The leader paused the catch-up of a slow new voter. Holds advice for the operator.
    TooSlow(String),
    /// The uncommitted change was lost with its leader, and must be submitted again.
    Lost,
    /// A later change superseded this one. Holds a description of the current state.
    Undone(String),
}

/// Configuration index, whether it is committed, match index, snapshot bytes and catch-up round.
pub type Measure = (Index, bool, Index, u64, Option<u32>);

impl Goal {
    /// The target state of `change`.
    pub fn of(change: &ChangeRequest) -> Self {
        match change {
            ChangeRequest::Add { id, role: MemberRole::Learner, .. } => Goal::Learns(*id),
            ChangeRequest::Add { id, .. } | ChangeRequest::Promote(id) => Goal::Votes(*id),
            ChangeRequest::Demote(id) => Goal::Learns(*id),
            ChangeRequest::Remove(id) => Goal::IsGone(*id),
            ChangeRequest::Replace { id, .. } => Goal::HasPlace(*id),
            ChangeRequest::Move { id, address } => Goal::IsAt(*id, address.clone()),
        }
    }

    fn id(&self) -> NodeId {
        match self {
            Goal::Votes(id)
            | Goal::Learns(id)
            | Goal::IsGone(id)
            | Goal::HasPlace(id)
            | Goal::IsAt(id, _) => *id,
        }
    }

    /// Whether `member` satisfies the goal; `None` while it is catching up.
    fn is_reached(&self, member: Option<&Member>) -> Option<bool> {
        match (self, member.map(|member| member.role)) {
            (Goal::Votes(_) | Goal::HasPlace(_), Some(MemberRole::Joining)) => None,
            (Goal::Votes(_), role) => Some(role == Some(MemberRole::Voter)),
            (Goal::Learns(_), role) => Some(role == Some(MemberRole::Learner)),
            (Goal::IsGone(_), role) => Some(role.is_none()),
            (Goal::HasPlace(_), role) => Some(role.is_some()),
            (Goal::IsAt(_, to), _) => Some(member.is_some_and(|member| member.address == *to)),
        }
    }
}

/// The state of the change that was appended at `index`.
pub fn now(report: &MembersReport, goal: &Goal, index: Index) -> ChangeState {
    let newest = &report.configuration;
    let configuration = &newest.configuration;
    if newest.index < index {
        return if report.commit >= index {
            // The entry at this index is committed, and is not the configuration.
            ChangeState::Lost
        } else {
            step(report, None, not_there_yet(report))
        };
    }

    let mut members = configuration.members().iter();
    let member = members.find(|member| member.id == goal.id());
    let progress = member.and_then(|member| progress_of(report, member));
    if configuration.is_joint() {
        let text = "joint consensus needs both the old and the new quorum";
        return step(report, progress, blocked(report, text));
    }
    if report.committed < newest.index {
        let text = format!("entry {} has to be committed", newest.index);
        return step(report, progress, blocked(report, &text));
    }

    match (goal.is_reached(member), member) {
        (Some(true), _) => {
            ChangeState::Done { message: describe(goal.id(), member), index: newest.index }
        }
        (Some(false), _) | (None, None) => ChangeState::Undone(format!(
            "superseded by another change: {}; `kvcli member list` shows the members",
            describe(goal.id(), member)
        )),
        (None, Some(member)) => catching_up(report, member, progress),
    }
}

fn describe(id: NodeId, member: Option<&Member>) -> String {
    let Some(member) = member else {
        return format!("node {id} is not a member");
    };
    let does = match member.role {
        MemberRole::Voter => "is a voter",
        MemberRole::Learner => "is a learner",
        MemberRole::Joining => "is catching up",
    };
    match &*member.address {
        "" => format!("node {id} {does}"),
        address => format!("node {id} {does}, at {address}"),
    }
}

fn catching_up(
    report: &MembersReport,
    member: &Member,
    progress: Option<&MemberReport>,
) -> ChangeState {
    let id = member.id;
    let address = &member.address;
    let Some(progress) = progress else {
        let why = match report.leader {
            Some(leader) => format!("leader {leader} reports no progress for it"),
            None => format!("there is no leader, and node {} answers", report.id),
        };
        return step(report, None, format!("node {id} catches up: {why}"));
    };

    let text = match (progress.snapshot, progress.round) {
        _ if progress.silent_ms >= SILENT_MS => format!(
            "node {id} has not answered for {}: is it running with --join at {address}?",
            duration(progress.silent_ms)
        ),
        (Some((received, bytes)), _) => {
            let (received, bytes) = (size(received), size(bytes));
            format!("node {id}: snapshot, {received} of {bytes}")
        }
        (None, Some(round)) => {
            let behind = grouped(report.last_index.saturating_sub(progress.matched));
            format!("node {id}: {} behind, round {round}", counted(behind, "entry", "entries"))
        }
        (None, None) => {
            return ChangeState::TooSlow(format!(
                "node {id} is too slow: the log grows faster than it can follow. The leader will \
                 retry; reduce the load, or cancel the change with `kvcli member demote {id}` or \
                 `kvcli member remove {id}`"
            ));
        }
    };
    step(report, Some(progress), text)
}

fn not_there_yet(report: &MembersReport) -> String {
    let node = report.id;
    match report.leader {
        Some(leader) if leader == node => format!("leader {node} does not have the change yet"),
        Some(leader) => format!("node {node} answers, and leader {leader} does not"),
        None => format!("there is no leader, and node {node} answers"),
    }
}

/// The blocker that the leader reports, or `otherwise`.
fn blocked(report: &MembersReport, otherwise: &str) -> String {
    report.blocker.clone().unwrap_or_else(|| otherwise.into())
}

fn step(report: &MembersReport, progress: Option<&MemberReport>, text: String) -> ChangeState {
    let index = report.configuration.index;
    let matched = progress.map_or(0, |progress| progress.matched);
    let snapshot = progress.and_then(|progress| progress.snapshot);
    let received = snapshot.map_or(0, |(received, _)| received);
    let round = progress.and_then(|progress| progress.round);
    ChangeState::Step {
        text,
        measure: (index, report.committed >= index, matched, received, round),
    }
}

/// A member's replication progress. Ignores other data directories with the same node ID.
pub fn progress_of<'a>(report: &'a MembersReport, member: &Member) -> Option<&'a MemberReport> {
    let is_this_member = |progress: &&MemberReport| {
        let same_dir = member.dir.is_none() || progress.dir == member.dir;
        progress.id == member.id && same_dir && !progress.is_departing
    };
    report.members.iter().find(is_this_member)
}

/// Formats a number with thousands separators.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests;
