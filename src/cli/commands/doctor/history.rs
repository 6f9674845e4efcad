//! Findings about reachable nodes whose history or state differs from the rest.

use super::{Finding, Severity, finding};
use crate::cli::commands::status::Report;
use crate::wire::client::Status;
use crate::wire::replica::{describe_origin, gauge};

pub(super) fn findings(report: &Report) -> Vec<Finding> {
    let mut findings = Vec::from_iter(mismatch(report));
    findings.extend(report.statuses().find_map(old_cluster));
    match report.statuses().find(|it| Some(it.id) == report.leader) {
        Some(leader) => findings.extend(report.statuses().filter_map(|it| foreign(it, leader))),
        None => findings.extend(unequal_founders(report)),
    }
    findings
}

fn origin(status: &Status) -> u32 {
    status.gauge(gauge::ORIGIN).unwrap_or(0) as u32
}

fn lineage(status: &Status) -> u64 {
    status.gauge(gauge::LINEAGE).unwrap_or(0)
}

fn describe(status: &Status) -> String {
    format!("node {} {}", status.id, describe_origin(origin(status)))
}

fn unequal_founders(report: &Report) -> Option<Finding> {
    let restored = report
        .statuses()
        .find(|it| lineage(it) == 0 && origin(it) != 0)?;
    report
        .statuses()
        .find(|it| origin(it) != origin(restored))?;
    let states: Vec<String> = report.statuses().map(describe).collect();
    Some(finding(
        Severity::Bad,
        format!(
            "the nodes have different initial data: {}",
            states.join(", ")
        ),
        "they refuse each other, and form no cluster",
        "stop all nodes, move their data directories away, and restore the same backup on each",
    ))
}

/// A node that the leader refuses.
fn foreign(status: &Status, leader: &Status) -> Option<Finding> {
    let is_foreign = match (lineage(status), lineage(leader)) {
        (0, _) => origin(status) != 0 && origin(status) != origin(leader),
        (its, ours) => ours != 0 && its != ours,
    };
    is_foreign.then(|| {
        let (id, its, ours) = (status.id, describe(status), describe(leader));
        finding(
            Severity::Danger,
            format!("node {id} has a different history than the leader: {its}, {ours}"),
            "it neither replicates nor votes in this cluster",
            "if the leader has the data that you want, start the node on an empty data directory",
        )
    })
}

fn old_cluster(status: &Status) -> Option<Finding> {
    let leader = status.gauge(gauge::OLD_LEADER).filter(|id| *id != 0)?;
    Some(finding(
        Severity::Bad,
        format!(
            "node {} was restored or recovered, but the old cluster still runs, led by \
             node {leader}",
            status.id
        ),
        "two clusters accept writes and grant the same locks",
        "stop the nodes of one cluster, and let them --join the other on empty data directories",
    ))
}

fn mismatch(report: &Report) -> Option<Finding> {
    let differs = |status: &&Status| status.gauge(gauge::VERIFY_DIFFERING).unwrap_or(0) > 0;
    let witness = report.statuses().find(differs)?;
    let (id, revision) = (witness.id, witness.gauge(gauge::VERIFY_INDEX)?);
    Some(finding(
        Severity::Danger,
        format!(
            "replicas had different data at revision {revision}; the log of node {id} names them"
        ),
        "clients may have read wrong data. A replica that differs from a majority is rebuilt",
        "run kvcli verify to compare them again, and check that machine's memory and disk",
    ))
}
