//! Findings about the [health](crate::health) of the cluster, and about members that do not work.

use super::membership::{is_unrecorded, unrecorded_addresses};
use super::{Finding, Severity, finding};
use crate::cli::commands::status::{Node, Report};
use crate::client::cause::no_status::NoStatus;
use crate::health::{Condition, Health, State, gauges};
use crate::raft::NodeId;

pub(super) fn findings(report: &Report) -> Vec<Finding> {
    let mut findings = Vec::from_iter(verdict(report));
    let nodes = report.nodes.iter();
    findings.extend(nodes.filter_map(|node| unreachable_node(report, node)));

    for (id, member) in &report.health.nodes {
        match member.condition {
            Condition::Unheard if !is_unrecorded(report, *id) => {
                findings.push(unheard_voter(report, *id))
            }
            // Without a quorum the node cannot rejoin, and the verdict names it.
            Condition::Empty | Condition::Rejoining if report.has_quorum() => {
                findings.push(lost_data(report, *id, member.is_voter));
            }
            _ => {}
        }
    }

    findings.extend(few_voters(report));
    findings
}

/// Whether the report may only show nodes that have just started, or a leader's last moments.
pub(super) fn may_be_transient(report: &Report) -> bool {
    let is_unheard = |condition: Condition| condition == Condition::Unheard || condition.is_lost();
    let reports_loss = |status| Health::seen_by(status).state.is_data_loss();
    report.health.state == State::Partitioned
        || report.health.state == State::Available && report.statuses().any(reports_loss)
        || report.health.is_led && !report.has_quorum()
        || report.leader.is_some() && !report.health.voters(is_unheard).is_empty()
}

fn verdict(report: &Report) -> Option<Finding> {
    let meaning = match report.health.state {
        // Reported with each node's origin.
        State::UnequalFounders => return None,
        State::Partitioned if unrecorded_addresses(report).is_some() => return None,
        _ if report.is_inconclusive() => "this client cannot tell whether the cluster works",
        State::NoLeader if report.health.is_led => "clients on this machine may get no service",
        State::LostMajority => "the cluster stays down until it is recovered",
        State::Refounded => "clients read and write a store that lacks the earlier data",
        State::DisksBlocked => "writes are unavailable",
        _ => "writes and linearizable reads are unavailable",
    };
    let advice = report.remedy()?;
    Some(finding(Severity::Bad, report.summary(), meaning, advice))
}

fn unheard_voter(report: &Report, id: NodeId) -> Finding {
    let (severity, meaning) = loss(report, true);
    let what = format!("node {id} runs, but the leader does not hear it");
    let leader = report.leader_status();
    let mut members = leader.iter().flat_map(|leader| &leader.members);
    let recorded = members.find(|(member, _)| *member == id).map_or("its address", |(_, at)| at);
    let advice = format!(
        "its log and the leader's say why: check the network, certificates and secrets. If it is \
         not at {recorded}: kvcli member move {id}=HOST:PORT"
    );
    finding(severity, what, meaning, advice)
}

fn lost_data(report: &Report, id: NodeId, is_voter: bool) -> Finding {
    let (severity, meaning) = loss(report, is_voter);
    let leader = report.leader_status();
    let is_outside =
        leader.is_some_and(|leader| leader.members.iter().all(|(member, _)| *member != id));
    if is_outside && let Some(node) = report.nodes.iter().find(|node| node.id == Some(id)) {
        return waiting_node(id, node);
    }

    let what = if is_voter {
        format!("node {id} has lost its data, and does not vote")
    } else {
        format!("node {id} has no data yet")
    };
    let advice = if leader.is_some_and(|leader| leader.gauge(gauges::OPEN_TO_NODES).is_some()) {
        format!(
            "nodes need no secret here, so an administrator admits it: kvcli member replace {id}"
        )
    } else {
        format!(
            "it rejoins by itself: kvcli member list shows the progress. With --no-rejoin: kvcli \
             member replace {id}"
        )
    };
    finding(severity, what, meaning, advice)
}

/// A node without data that is not a member, such as a new machine after a recovery.
fn waiting_node(id: NodeId, node: &Node) -> Finding {
    // The members may not reach it at the address that this client uses.
    let mut listed = node.answer.iter().flat_map(|status| &status.members);
    let advertised = listed.find(|(member, address)| *member == id && !address.is_empty());
    let advertised = advertised.map_or(&node.address, |(_, address)| address);
    finding(
        Severity::Warning,
        format!("node {id} at {} has no data, and is not a member", node.address),
        "it serves no clients until it is added",
        format!("stop it, or add it: kvcli member add {id}={advertised}"),
    )
}

/// Whether the voters that answer form no cluster, however many they are.
fn is_stuck(report: &Report) -> bool {
    matches!(
        report.health.state,
        State::Bootstrapping | State::Partitioned | State::UnequalFounders
    )
}

/// The severity and the impact of a member that does not work.
fn loss(report: &Report, is_voter: bool) -> (Severity, String) {
    let spare = report.health.spare;
    let meaning = match spare {
        _ if report.voters.is_empty() => "the membership is unknown".into(),
        _ if !is_voter => "it is not a voter, so the quorum is unaffected".into(),
        _ if report.is_inconclusive() => "the quorum may be lost".into(),
        ..0 => "the quorum is lost".into(),
        _ if is_stuck(report) => "the cluster may need it to elect a leader".into(),
        0 => "no other voter may fail now".into(),
        1 => "one more voter may fail".into(),
        spare => format!("{spare} more voters may fail"),
    };
    let severity = if is_voter && spare <= 0 { Severity::Danger } else { Severity::Warning };
    (severity, meaning)
}

fn unreachable_node(report: &Report, node: &Node) -> Option<Finding> {
    let reason = node.answer.as_ref().err()?;
    let address = &node.address;
    // A node without data has no users, so it may refuse the login. Its peers have reported it.
    if node.id.is_some_and(|id| report.is_lost(id)) {
        return None;
    }
    // The verdict, or the finding about the other cluster, says what to do.
    let is_refounded = report.health.state == State::Refounded && node.id.is_some();
    if is_refounded || report.namesakes.contains_key(address) {
        return None;
    }

    let name = node.id.map_or("a node".into(), |id| format!("node {id}"));
    let is_voter = node.id.is_some_and(|id| report.voters.contains(&id));
    let (severity, meaning) = loss(report, is_voter);
    let cause = node.cause()?;
    let advice = cause.advice().map_or_else(|| advice_if_down(report, node), String::from);

    if cause.has_responded() {
        let what = format!("{name} at {address} gives no status: {reason}");
        // The members accept this login, and a node that waits to be added has no users yet.
        if cause == NoStatus::LoginDenied && node.id.is_none() && report.leader.is_some() {
            let advice = format!(
                "if it is a new node, add it: kvcli member add ID={address}. Otherwise it may have \
                 other data: run kvcli doctor with only its address"
            );
            return Some(finding(severity, what, "it is not listed as a member", advice));
        }
        let meaning = "a server runs there, but this client cannot check it";
        return Some(finding(severity, what, meaning, advice));
    }
    let what = format!("{name} at {address} does not answer: {reason}");
    Some(finding(severity, what, meaning, advice))
}

fn advice_if_down(report: &Report, node: &Node) -> String {
    let is_followed =
        |id| report.statuses().any(|status| Health::seen_by(status).leader == Some(id));
    match node.id {
        Some(id) if report.health.state == State::NoLeader && is_followed(id) => {
            "it still leads. If no client reaches it, restart it, so that another node leads".into()
        }
        Some(_) if report.health.state == State::LostMajority => {
            "keep its data directory: it may hold the newest copy".into()
        }
        Some(_) if report.health.spare < 0 => {
            "start it again: members cannot be replaced without a quorum. If it runs at a new \
             address, add that to --cluster"
                .into()
        }
        Some(_) if is_stuck(report) => {
            "start it again: members cannot be replaced until the cluster works".into()
        }
        Some(id) => format!(
            "start it again. If it has moved: kvcli member move {id}=HOST:PORT. If its machine is \
             gone, start a new node {id} with --join, then: kvcli member replace {id}=HOST:PORT"
        ),
        None if report.leader.is_some() => {
            "it is not a member. If it runs, it may hold the data of an earlier cluster: run kvcli \
             doctor with only its address. Otherwise remove its address from --cluster"
                .into()
        }
        None => "start it again, or remove its address from --cluster".into(),
    }
}

pub(super) fn few_voters(report: &Report) -> Option<Finding> {
    let voters = report.voters.len();
    let what = match voters {
        // No node responded, so the voters are unknown.
        0 => return None,
        1 => "there is one voter".to_string(),
        even if even % 2 == 0 => format!("there are {voters} voters"),
        _ => return None,
    };

    let may_fail = (voters - 1) / 2;
    let meaning = match may_fail {
        0 => "if one node fails, the cluster stops".to_string(),
        _ => format!("fault tolerance is no better than with {}", voters - 1),
    };
    let more = voters + 1 + usize::from(voters == 1);
    let advice =
        format!("use {more} voters to tolerate one more failure: kvcli member add ID=HOST:PORT");
    Some(finding(Severity::Warning, what, meaning, advice))
}
