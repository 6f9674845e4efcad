//! Findings about reachable nodes whose history or state differs from the rest.

use super::{Finding, Severity, finding};
use crate::cli::commands::status::Report;
use crate::cli::commands::verify;
use crate::cli::error::exit;
use crate::cli::interrupt::Interrupt;
use crate::cli::output::Forms;
use crate::client::Clerk;
use crate::health::text::RESTORE;
use crate::health::{Condition, Health, State, lineage};
use crate::raft::RoleName;
use crate::wire::client::Status;
use crate::wire::embedded;
use crate::wire::replica::{describe_origin, gauge};

pub(super) fn findings(report: &Report) -> Vec<Finding> {
    let mut findings = Vec::from_iter(mismatch(report));
    findings.extend(answers(report).find_map(|(_, status)| old_cluster(status)));
    findings.extend(unequal_founders(report));
    findings.extend(reported_loss(report));
    findings.extend(earlier_backups(report));
    match other_cluster(report) {
        // With two clusters, only the operator can say which nodes are foreign.
        Some(other) => findings.push(other),
        None => findings.extend(report.statuses().filter_map(|status| foreign(report, status))),
    }
    findings
}

/// Every status with its address, of whichever cluster.
fn answers(report: &Report) -> impl Iterator<Item = (&String, &Status)> {
    let nodes = report.nodes.iter();
    let nodes = nodes.filter_map(|node| Some((&node.address, node.answer.as_ref().ok()?)));
    nodes.chain(&report.namesakes)
}

/// A loss of data that a node reports, although the cluster that was examined has a leader.
fn reported_loss(report: &Report) -> Option<Finding> {
    if report.leader.is_none() || report.health.state.is_data_loss() {
        return None;
    }

    let (address, health) = answers(report)
        .map(|(address, status)| (address, Health::seen_by(status)))
        .find(|(_, health)| health.state.is_data_loss())?;
    Some(finding(
        Severity::Danger,
        format!("the node at {address} reports: {}", health.summary()),
        "the cluster that has a leader may lack the earlier data",
        format!(
            "unless that node's cluster was replaced on purpose, keep its data directory. The \
             node advises: {}",
            health.advice()?
        ),
    ))
}

fn earlier_backups(report: &Report) -> Option<Finding> {
    let status = report.statuses().find(|status| status.gauge(gauge::EARLIER_BACKUPS).is_some())?;
    let has_cluster = |status: &Status| status.gauge(gauge::LINEAGE) > Some(0);
    // A node that still has the data is newer than any backup, so a restore would lose writes.
    // Other findings say how to continue from that node.
    let can_rejoin = !has_cluster(status) && report.statuses().any(has_cluster);
    // A node that has just joined does not know yet that its cluster began with data.
    let is_restored = report.statuses().any(|other| {
        other.gauge(gauge::LINEAGE) == status.gauge(gauge::LINEAGE)
            && (other.gauge(gauge::ORIGIN) > Some(0) || other.fork_offset() > 0)
    });
    if can_rejoin || is_restored || report.health.survivor.is_some() {
        return None;
    }

    let id = status.id;
    let (what, effect) = if has_cluster(status) {
        (
            format!(
                "the cluster started empty, but node {id} has backups of an earlier one with its \
                 name"
            ),
            "clients read and write a store that lacks the earlier data",
        )
    } else {
        (
            format!("node {id} has an empty data directory, and backups of its cluster"),
            "it waits to rejoin that cluster, and founds no new one",
        )
    };
    Some(finding(
        Severity::Danger,
        what,
        effect,
        format!(
            "stop the nodes. Put their data directories back if they still exist, as on volumes \
             that are not mounted. Otherwise {RESTORE}. If an empty cluster is intended, move the \
             earlier backups out of --backup-dir"
        ),
    ))
}

/// A second cluster of the same name that has a leader, or whose nodes have the ids of members.
fn other_cluster(report: &Report) -> Option<Finding> {
    const ADVICE: &str = "run kvcli doctor with each address alone, and find out which cluster has \
                          the data that you want. Stop the nodes of the other, keep their data \
                          directories, and let them --join on empty ones. If both are intended, \
                          name only one in --cluster";

    let mut leaders = answers(report)
        .filter(|(_, status)| status.role == RoleName::Leader && lineage(status) != 0);
    if let Some((first, one)) = leaders.next()
        && let Some((second, _)) = leaders.find(|(_, status)| lineage(status) != lineage(one))
    {
        return Some(finding(
            Severity::Bad,
            format!("two clusters of the same name run, with leaders at {first} and {second}"),
            "both accept writes and grant the same locks, and a client may reach either",
            ADVICE,
        ));
    }

    let address = report.namesakes.keys().next()?;
    Some(finding(
        Severity::Danger,
        format!("the node at {address} belongs to another cluster of the same name"),
        "a client may reach either cluster",
        ADVICE,
    ))
}

fn describe(status: &Status) -> String {
    match status.gauge(gauge::ORIGIN).unwrap_or(0) as u32 {
        // "Started empty" would suggest that its directory is worthless.
        0 if lineage(status) != 0 => format!("node {} has data and was not restored", status.id),
        checksum => format!("node {} {}", status.id, describe_origin(checksum)),
    }
}

fn unequal_founders(report: &Report) -> Option<Finding> {
    if report.health.state != State::UnequalFounders {
        return None;
    }
    let states: Vec<String> = report.statuses().map(describe).collect();
    Some(finding(
        Severity::Bad,
        format!("the nodes have different initial data: {}", states.join(", ")),
        "they refuse each other, and form no cluster",
        report.health.advice()?,
    ))
}

/// A node that the leader refuses.
fn foreign(report: &Report, status: &Status) -> Option<Finding> {
    let leader = report.leader_status()?;
    // After a loss of data it may hold the only copy, and the verdict says what to do.
    let is_foreign = report.health.condition(status.id) == Some(Condition::Foreign)
        && !report.health.state.is_data_loss()
        && !Health::seen_by(status).state.is_data_loss();
    is_foreign.then(|| {
        let id = status.id;
        let theirs = describe(status);
        let ours = describe(leader);
        finding(
            Severity::Danger,
            format!("node {id} has a different history than the leader: {theirs}, {ours}"),
            "it neither replicates nor votes in this cluster",
            "if the leader has the data that you want, move the node's data directory away, and \
             start it with --join",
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
    let id = witness.id;
    let revision = witness.gauge(gauge::VERIFY_INDEX)?;
    if is_embedded(witness) {
        return Some(embedded_mismatch(revision));
    }
    Some(finding(
        Severity::Danger,
        format!(
            "replicas had different data at revision {revision}; the log of node {id} names them"
        ),
        "clients may have read wrong data. A replica that differs from a majority is rebuilt",
        "run kvcli verify to compare them again, and check that machine's memory and disk",
    ))
}

pub(super) fn is_embedded(status: &Status) -> bool {
    status.gauge(embedded::GAUGE).is_some()
}

fn embedded_mismatch(revision: u64) -> Finding {
    finding(
        Severity::Danger,
        format!("replicas had different data at revision {revision}; kvcli verify names them"),
        "answers depend on the leader. Probably apply is not deterministic, or an upgrade changed \
         what an old command does",
        "correct the program, then restore a backup of the state that you want to keep: see \
         docs/clients/rust.md#comparing-replicas",
    )
}

/// Compares an embedded cluster's replicas now, and replaces any finding of an earlier comparison.
/// A restart clears a node's last result, so `doctor` would otherwise miss a divergence that an
/// upgrade has just caused.
pub(super) fn compare_embedded(findings: &mut Vec<Finding>, report: &Report, clerk: &Clerk) {
    if !report.has_quorum() || report.leader.is_none() || !report.statuses().all(is_embedded) {
        return;
    }

    let not_compared = |why: &str| {
        finding(
            Severity::Warning,
            format!("the replicas were not compared: {why}"),
            "a difference between them would go unnoticed",
            "run kvcli verify with a longer --timeout, and read the nodes' logs",
        )
    };

    let Ok(comparison) = verify::run(clerk, &Interrupt::that_ends()) else {
        findings.push(not_compared("the request failed"));
        return;
    };
    if comparison.code() != exit::UNAVAILABLE {
        let earlier = mismatch(report);
        findings.retain(|finding| Some(finding) != earlier.as_ref());
    }

    if comparison.code() == exit::NO {
        findings.push(embedded_mismatch(comparison.revision));
    } else if comparison.has_unequal_digests() {
        findings.push(finding(
            Severity::Warning,
            "the replicas' states do not have the same fields",
            "this is normal during an upgrade. If all nodes run one program, their data is unequal",
            "finish the upgrade, or see docs/clients/rust.md#comparing-replicas",
        ));
    } else if let Some(late) =
        report.statuses().find(|status| comparison.lacks_digest_of(status.id))
    {
        findings.push(not_compared(&format!("node {} gave no digest", late.id)));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use serde::{Deserialize, Serialize};

    use crate::embed::{Machine, State};
    use crate::machine::At;
    use crate::testkit::Cluster;

    /// To serde, the variants are structs with different fields.
    #[derive(Clone, Default, Serialize, Deserialize)]
    #[serde(tag = "status")]
    enum Order {
        #[default]
        Open,
        Paid {
            index: u64,
        },
    }

    impl State for Order {
        const NAME: &str = "order";
        type Command = ();
        type Reply = ();
        type Query = ();
        type Answer = ();

        fn apply(&mut self, at: At, (): ()) {
            static IS_FIRST_REPLICA: AtomicBool = AtomicBool::new(true);
            if IS_FIRST_REPLICA.swap(false, Ordering::SeqCst) {
                *self = Self::Paid { index: at.index };
            }
        }

        fn query(&self, (): ()) {}
    }

    #[test]
    fn embedded_replicas_in_different_tagged_variants_are_reported() {
        let cluster = Cluster::start(3, Machine::<Order>::default);
        cluster.wait_for_members(&[1, 2, 3], &[]);
        let client = cluster.client();
        client.apply(&()).unwrap();
        cluster.wait_for("a finding about the fields", |_| {
            let findings = super::super::run(client.clerk(), false).unwrap().0;
            findings.into_iter().find(|it| it.what.contains("the same fields"))
        });
    }
}
