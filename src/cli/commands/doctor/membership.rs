//! Findings about membership changes and member lists.

use std::collections::BTreeMap;

use super::{Finding, Severity, finding};
use crate::cli::commands::status::{Node, Report};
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

/// Members that run, but not at their recorded addresses. This client may reach a node through a
/// mapped port, so another address counts only if the node's peers miss it too.
pub(super) fn outdated_addresses(report: &Report, members: Option<&MembersReport>) -> Vec<Finding> {
    let check = |node: &Node| {
        let id = node.answer.as_ref().ok()?.id;
        let recorded = &members?.configuration.configuration.contact(id)?.address;
        let is_elsewhere = node.address != *recorded;
        let is_missed = report.health.state == State::Partitioned
            || report.health.condition(id) == Some(Condition::Unheard);
        let has_fallback =
            report.statuses().any(|status| status.gauge(&gauges::fallback(id)).is_some());

        let address = if is_elsewhere { node.address.as_str() } else { "HOST:PORT" };
        let mut advice = format!("if it has moved: kvcli member move {id}={address}");
        if report.leader.is_none() {
            advice += ". That needs a leader: first give every node the new addresses in --cluster \
                       or --join, and with TLS a certificate for its new host";
        }

        (has_fallback || is_elsewhere && is_missed).then(|| {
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

/// Moves that need the operator, because no leader can log them.
pub(super) fn unconfirmed_moves(report: &Report) -> Vec<Finding> {
    let leaderless = report.statuses().filter(|_| report.leader.is_none());
    let requests = leaderless.flat_map(|status| {
        let ids = status.members.iter().map(|(id, _)| *id);
        ids.filter(|id| status.gauge(&gauges::requested(*id)).is_some()).map(|id| (status.id, id))
    });

    let findings = requests.map(|(asked, id)| {
        finding(
            Severity::Warning,
            format!(
                "node {id} has a new address, which node {asked} does not use without a leader"
            ),
            "it may run on a stale copy of its data directory, and lack acknowledged writes",
            format!(
                "start the members that are down. Or, if node {id} has its original directory, put \
                 its new address in the --cluster or --join of node {asked}, and restart that node"
            ),
        )
    });
    findings.collect()
}

/// Nodes that still use only the addresses that they have confirmed. No move ends without a leader.
pub(super) fn unfinished_moves(report: &Report) -> Vec<Finding> {
    if report.leader.is_none() {
        return Vec::new();
    }

    let moving = report.statuses().filter(|status| status.gauge(gauges::MOVING).is_some());
    let findings = moving.map(|Status { id, members, .. }| {
        let remedy = match members.iter().find(|(_, address)| address.is_empty()) {
            Some((peer, _)) => format!("add node {peer} to its --cluster or --join and restart it"),
            None => format!("record the address in its settings: kvcli member move {id}=HOST:PORT"),
        };
        finding(
            Severity::Warning,
            format!("node {id} has a new address in its settings, and its move is not complete"),
            "after a restart it may not find the other members, and as leader it may add none",
            format!("unless it runs on a copy of a data directory, {remedy}"),
        )
    });
    findings.collect()
}

/// Nodes whose member list differs from the leader's.
pub(super) fn stale_lists(report: &Report) -> Vec<Finding> {
    let leader = |status: &&Status| Some(status.id) == report.leader;
    let Some(leader) = report.statuses().find(leader) else {
        return Vec::new();
    };

    let addresses =
        |status: &Status| -> BTreeMap<NodeId, String> { status.members.iter().cloned().collect() };
    let expected = addresses(leader);
    let others = report
        .statuses()
        .filter(|status| addresses(status) != expected && !report.is_lost(status.id));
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
