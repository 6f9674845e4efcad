//! Findings about the links between voters. The leader hears these voters, but a quorum that needs
//! them would not work.

use std::thread;
use std::time::{Duration, Instant};

use super::membership::is_unrecorded;
use super::{Finding, Severity, finding};
use crate::cli::commands::status::Report;
use crate::client::Clerk;
use crate::health::{Condition, gauges};
use crate::raft::NodeId;
use crate::wire::members::MembersReport;

/// How long a voter may take to store what the leader has logged.
const MAX_LAG: Duration = Duration::from_secs(3);
const LAG_POLL: Duration = Duration::from_millis(50);

/// The voters that work, or none without a leader. Other findings cover the other cases.
fn working_voters(report: &Report) -> Vec<NodeId> {
    report.health.voters(|condition| condition == Condition::Working && report.leader.is_some())
}

pub(super) fn unconnected_voters(report: &Report) -> Vec<Finding> {
    let mut voters = working_voters(report);
    voters.retain(|id| !is_unrecorded(report, *id));
    let mut findings = Vec::new();
    for status in report.statuses().filter(|status| voters.contains(&status.id)) {
        for peer in
            voters.iter().filter(|peer| status.gauge(&gauges::unconnected(**peer)).is_some())
        {
            findings.push(finding(
                Severity::Warning,
                format!("node {} cannot reach node {peer}", status.id),
                "if the leader fails, they may not elect another",
                format!(
                    "the log of node {} says why: check the network, and remove an outdated \
                     --reach",
                    status.id
                ),
            ));
        }
    }
    findings
}

/// Polls the leader until each voter has stored its log, at most for [`MAX_LAG`].
pub(super) fn lagging_voters(report: &Report, clerk: &Clerk) -> Vec<Finding> {
    let poll = || {
        let leader = report.leader?;
        let node = report.nodes.iter().find(|node| node.id == Some(leader))?;
        clerk.members_of(&node.address).ok()
    };
    let Some(first) = poll() else {
        return Vec::new();
    };

    let mut voters = working_voters(report);
    voters.retain(|id| lags(*id, &first, &first));
    let deadline = Instant::now() + MAX_LAG;
    while !voters.is_empty() && Instant::now() < deadline {
        thread::sleep(LAG_POLL);
        let latest = poll();
        voters.retain(|id| latest.as_ref().is_some_and(|latest| lags(*id, &first, latest)));
    }

    let leader = first.id;
    let findings = voters.iter().map(|id| {
        finding(
            Severity::Warning,
            format!("node {id} still lacks entries that leader {leader} logged {MAX_LAG:?} ago"),
            "writes are that slow whenever a quorum needs it",
            "unless it is catching up after a restart, check its disk, and the bandwidth, packet \
             loss and MTU at both nodes. If all followers lag: kvcli transfer",
        )
    });
    findings.collect()
}

/// Whether a member lacks entries that the leader had at its `first` report. Stored entries count,
/// not applied ones, so a replay or a slow command is no lag. Nor is a snapshot in transfer.
pub(super) fn lags(id: NodeId, first: &MembersReport, latest: &MembersReport) -> bool {
    let progress = latest.members.iter().find(|member| member.id == id);
    latest.term == first.term
        && progress
            .is_some_and(|member| member.matched < first.last_index && member.snapshot.is_none())
}
