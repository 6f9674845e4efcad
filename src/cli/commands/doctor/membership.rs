//! Findings about membership changes and member lists.

use std::collections::BTreeMap;

use super::{Finding, Severity, finding};
use crate::cli::commands::status::{Node, Report};
use crate::health::text::{move_command, names};
use crate::health::{Condition, State, gauges};
use crate::raft::NodeId;
use crate::wire::client::Status;
use crate::wire::members::MembersReport;

pub(super) fn blocked_change(members: &MembersReport) -> Option<Finding> {
    let blocker = members.blocker.as_ref()?;
    let what = format!("a membership change is blocked: {blocker}");
    let meaning = "no other membership change can start until it completes";
    Some(finding(Severity::Warning, what, meaning, "kvcli member list shows its progress"))
}

/// Whether a node's log lacks its new address. One finding covers all that follows from that.
pub(super) fn is_unrecorded(report: &Report, id: NodeId) -> bool {
    report.statuses().any(|status| status.id == id && gauges::unrecorded_of(status).is_some())
}

/// The nodes whose address settings have changed, with the commands that record them.
pub(super) fn unrecorded_addresses(report: &Report) -> Option<Finding> {
    let moved = Vec::from_iter(report.statuses().filter_map(|status| {
        let (address, is_listed) = gauges::unrecorded_of(status)?;
        Some((status, address, is_listed))
    }));
    let ids = Vec::from_iter(moved.iter().map(|(status, ..)| status.id));
    let what = match ids.len() {
        0 => return None,
        1 => format!("{} has a new address, which is not recorded", names(&ids)),
        _ => format!("{} have new addresses, which are not recorded", names(&ids)),
    };
    let has_leader = report.leader.is_some();
    let severity = if has_leader { Severity::Warning } else { Severity::Bad };

    // If the leader does not hear such a node, it has recorded another address for it.
    let is_heard = |id| !has_leader || report.health.condition(id) != Some(Condition::Unheard);
    if moved.iter().all(|(status, _, is_listed)| *is_listed && is_heard(status.id)) {
        let meaning = "--cluster gives every member a new address, and a majority must agree";
        return Some(finding(severity, what, meaning, "give each member the same --cluster"));
    }

    let leader = report.leader_status();
    let commands = moved.iter().map(|(status, address, _)| {
        move_command(status.id, address, &leader.unwrap_or(status).members)
    });
    let commands = Vec::from_iter(commands).join("; ");
    let reach = moved.iter().map(|(status, address, _)| format!("{}={address}", status.id));
    let advice = if has_leader {
        format!("unless the data directory is a copy: {commands}")
    } else {
        format!(
            "start the members that are down. Or, unless a data directory is a copy, restart each \
             node with --reach {} until this is done: {commands}",
            Vec::from_iter(reach).join(",")
        )
    };
    let meaning = "such a node serves no data, and the others do not dial it there";
    Some(finding(severity, what, meaning, advice))
}

pub(super) fn unfinished_moves(report: &Report) -> impl Iterator<Item = Finding> {
    let moving = report.statuses().filter(|status| status.gauge(gauges::MOVING).is_some());
    moving.map(|Status { id, .. }| {
        finding(
            Severity::Warning,
            format!("node {id} has a new address in its settings, and its move is not complete"),
            "after an upgrade, it may serve no data, or dial the cluster that it was copied from",
            format!(
                "record that address: kvcli member move {id}=HOST:PORT. In a clone, also remove \
                 the members that were not copied"
            ),
        )
    })
}

/// Members with unchanged settings that run, but not at their recorded addresses. This client may
/// reach a node through a mapped port, so another address counts only if its peers miss it too.
pub(super) fn outdated_addresses(report: &Report, members: Option<&MembersReport>) -> Vec<Finding> {
    let check = |node: &Node| {
        let id = node.answer.as_ref().ok()?.id;
        let recorded = &members?.configuration.configuration.contact(id)?.address;
        let is_missed = report.health.state == State::Partitioned
            || report.health.condition(id) == Some(Condition::Unheard);

        let address = &node.address;
        let mut advice = format!("if it has moved: kvcli member move {id}={address}");
        if report.leader.is_none() {
            advice +=
                &format!(". That needs a leader: first give each node --reach {id}={address}");
        }

        (address != recorded && is_missed && !is_unrecorded(report, id)).then(|| {
            finding(
                Severity::Warning,
                format!("node {id} runs, but is not reached at its recorded address, {recorded}"),
                "peers and clients are sent to an address that may be out of date",
                advice,
            )
        })
    };

    report.nodes.iter().filter_map(check).collect()
}

/// Nodes whose member list differs from the leader's.
pub(super) fn stale_lists(report: &Report) -> Vec<Finding> {
    let Some(leader) = report.leader_status() else {
        return Vec::new();
    };

    let addresses =
        |status: &Status| -> BTreeMap<NodeId, String> { status.members.iter().cloned().collect() };
    let expected = addresses(leader);
    let others = report
        .statuses()
        .filter(|status| addresses(status) != expected && !report.is_lost(status.id))
        .filter(|status| !is_unrecorded(report, status.id));
    let findings = others.map(|status| {
        finding(
            Severity::Warning,
            format!("node {} has a different member list than the leader", status.id),
            "it has not received the last membership change, or was removed",
            "check kvcli member list, and stop removed nodes",
        )
    });
    findings.collect()
}
