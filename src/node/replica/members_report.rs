//! Reports each member's progress, and what a membership change waits for.

use super::Replica;
use crate::raft::{Configuration, Index, MemberProgress, MemberRole, NodeId, Raft, RoleName};
use crate::wire::members::{MemberReport, MembersReport};

/// A member is reported as silent after this long. The core has its own limits.
const SILENT_MS: u64 = 1000;

impl<W> Replica<W> {
    /// The membership as this node sees it. Only a leader reports progress.
    pub fn members_report(&self) -> MembersReport {
        let raft = self.raft();
        let sending = raft.snapshots_sending();
        let report = |member: MemberProgress| {
            let snapshot = sending.iter().find(|(to, ..)| *to == member.id);
            MemberReport {
                id: member.id,
                dir: member.dir,
                matched: member.matched,
                silent_ms: member.silent_ms,
                snapshot: snapshot.map(|(_, received, snapshot)| (*received, snapshot.bytes)),
                round: member.round,
                is_departing: member.is_departing,
            }
        };

        MembersReport {
            id: raft.id(),
            leader: raft.leader(),
            term: raft.term(),
            commit: raft.commit(),
            last_index: raft.last().index,
            configuration: raft.configuration().clone(),
            committed: raft.committed_configuration().index,
            blocker: blocker(raft),
            members: raft.member_progress().into_iter().map(report).collect(),
        }
    }
}

/// What the pending change waits for, if this node leads.
fn blocker(raft: &Raft) -> Option<String> {
    if raft.role() != RoleName::Leader {
        return None;
    }

    let newest = raft.configuration();
    let progress = raft.member_progress();
    if newest.index > raft.commit() {
        let missing = behind(&newest.configuration, newest.index, raft.id(), &progress);
        return Some(format!(
            "the change at entry {} is not committed yet: it waits for {}",
            newest.index,
            names(&missing)
        ));
    }

    let members = newest.configuration.members().iter();
    let joining = members.filter(|member| member.role == MemberRole::Joining);
    let messages = joining.filter_map(|member| {
        let joiner = progress.iter().find(|joiner| joiner.id == member.id)?;
        Some(describe_catch_up(joiner, raft.last().index))
    });
    let messages: Vec<String> = messages.collect();
    (!messages.is_empty()).then(|| messages.join("; "))
}

/// The incoming and outgoing voters that have not acknowledged `index`.
fn behind(
    configuration: &Configuration,
    index: Index,
    me: NodeId,
    progress: &[MemberProgress],
) -> Vec<NodeId> {
    let voters = configuration.voters().chain(configuration.outgoing());
    let has_it = |id: NodeId, dir| {
        let mut with_id = progress.iter().filter(|member| member.id == id);
        with_id.any(|member| member.dir == dir && member.matched >= index)
    };

    let missing = voters.filter(|voter| voter.id != me && !has_it(voter.id, voter.dir));
    let mut ids: Vec<NodeId> = missing.map(|voter| voter.id).collect();
    ids.sort_unstable();
    ids.dedup();
    ids
}

fn names(ids: &[NodeId]) -> String {
    let list: Vec<String> = ids.iter().map(NodeId::to_string).collect();
    match list.as_slice() {
        [] => "this node's own disk".to_string(),
        [one] => format!("node {one}"),
        _ => format!("nodes {}", list.join(", ")),
    }
}

/// Why a joining member is not a voter yet.
fn describe_catch_up(member: &MemberProgress, last: Index) -> String {
    let id = member.id;
    let entries = last.saturating_sub(member.matched);
    match member.round {
        _ if member.silent_ms >= SILENT_MS => {
            format!("node {id} is joining and does not answer: is it running at its address?")
        }
        Some(round) => format!(
            "node {id} has to catch up before it votes: round {round}, {entries} entries to come"
        ),
        None => format!(
            "node {id} is too slow to become a voter at present ({entries} entries to come); it \
             is tried again after a while"
        ),
    }
}
