//! `kvcli doctor`: diagnoses a cluster from node statuses. Each finding has an impact and a fix.
//!
//! | file | findings about |
//! | --- | --- |
//! | `quorum` | the cluster's health, and members that do not work |
//! | `archive` | the scheduled backups and the log archives |
//! | `certificates` | the expiry of the nodes' certificates and of this client's |
//! | `history` | nodes whose history or state differs |
//! | `links` | voters that do not reach each other, or do not keep up with the leader |
//! | `load` | users who delay the others, and nodes with too many clients |
//! | `membership` | blocked changes, unrecorded and outdated addresses, and stale member lists |
//! | `memory` | the quotas, and eviction |
//! | `node` | each node's disk, lag, version, clock and security |
//! | `service` | reads and large packets at each node |
//! | `snapshots` | snapshots of an embedded state that are unreadable or unchecked |

mod archive;
mod certificates;
mod history;
mod links;
mod load;
mod membership;
mod memory;
mod node;
mod output;
mod quorum;
mod service;
mod snapshots;

use super::status::{Node, Report};
use crate::cli::defaults;
use crate::cli::parse::request::Command;
use crate::cli::parse::spec::Spec;
use crate::client::cause::ConnectionFailure;
use crate::client::{Clerk, Error};
use crate::raft::NodeId;
use crate::wire::members::MembersReport;
use crate::wire::replica::gauge;

pub const SPEC: Spec = Spec {
    name: "doctor",
    usage: "doctor",
    summary: "diagnose problems and suggest fixes",
    details: "Checks every node, even without a leader. Findings are sorted by severity: bad \
              (writes are unavailable), danger (one more failure may stop the cluster or lose a \
              node's data), warning (degraded). Exits with 1 if there are findings, and with 3 if \
              writes are unavailable.",
    examples: &["doctor"],
    build: |_| Ok(Command::Doctor),
    ..Spec::BASE
};

/// How often, and after what delay, a problem that may be transient is checked again.
const RECHECKS: u32 = 4;
const RECHECK_DELAY: std::time::Duration = std::time::Duration::from_millis(500);

/// Ordered from most to least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    /// The cluster cannot write.
    Bad,
    /// One more failure may stop the cluster, or lose what a node has.
    Danger,
    /// The cluster is degraded.
    Warning,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Finding {
    severity: Severity,
    /// The symptom, with its figures.
    what: String,
    /// The impact on the cluster.
    meaning: String,
    advice: String,
}

/// All findings, most severe first.
#[derive(Debug)]
pub struct Findings(
    Vec<Finding>,
    /// The node whose log archive reaches back furthest, and how many milliseconds.
    Option<(NodeId, u64)>,
);

/// Queries all nodes and runs the checks. If the nodes are reached over TCP, it also reads through
/// each of them. Fails only with [`Error::Denied`].
pub(crate) fn run(clerk: &Clerk, is_tcp: bool) -> Result<Findings, Error> {
    let members = match clerk.members() {
        Err(error @ Error::Denied { .. }) => return Err(error),
        members => members.ok(),
    };
    let mut report = Report::survey(clerk)?;

    // A node may only be busy with its first login, and the advice for a lost one is drastic.
    let timed_out = |node: &Node| {
        let failure = node.answer.as_ref().err();
        matches!(
            failure.and_then(|why| ConnectionFailure::of(why)),
            Some(ConnectionFailure::TimedOut | ConnectionFailure::HandshakeTimedOut)
        )
    };
    if report.nodes.iter().any(timed_out) {
        report = Report::survey(clerk)?;
    }

    // A node that has just started may not have reconnected or recorded its address yet.
    for _ in 0..RECHECKS {
        if !quorum::may_be_transient(&report)
            && links::unconnected_voters(&report).is_empty()
            && membership::unrecorded_addresses(&report).is_none()
        {
            break;
        }
        std::thread::sleep(RECHECK_DELAY);
        report = Report::survey(clerk)?;
    }

    let Findings(mut findings, window) = Findings::of(&report, members.as_ref());
    history::compare_embedded(&mut findings, &report, clerk);
    findings.extend(links::lagging_voters(&report, clerk));
    findings.extend(memory::shared_database(&report, clerk));
    let load = super::top::load::collect(clerk, &report);
    findings.extend(load.iter().flat_map(load::findings));
    findings
        .extend(report.statuses().filter_map(|status| load::many_clients(status, load.as_ref())));
    findings.extend(clerk.options().tls.as_deref().and_then(certificates::of_client));
    if is_tcp {
        findings.extend(service::findings(&report, clerk.options()));
    }
    findings.sort_by_key(|finding| finding.severity);

    match report.statuses().next() {
        // A development node is a single voter on purpose.
        Some(status) if defaults::is_dev_node(clerk, status) => {
            findings.retain(|finding| Some(finding) != quorum::few_voters(&report).as_ref());
        }
        // Without any status, the first finding is the lost quorum.
        None if defaults::are_used(clerk) && !report.is_inconclusive() => {
            findings[0].advice = defaults::HINT.into()
        }
        _ => {}
    }

    // An embedded node of any version counts sessions, but no keys.
    if report.statuses().any(|status| {
        status.gauge(gauge::SESSIONS).is_some() && status.gauge(gauge::KEYS).is_none()
    }) {
        for finding in &mut findings {
            crate::health::settings::explain(&mut finding.advice);
        }
    }
    Ok(Findings(findings, window))
}

impl Findings {
    /// Runs all checks. `members` is the membership report, if one was available.
    fn of(report: &Report, members: Option<&MembersReport>) -> Self {
        let mut findings = history::findings(report);
        findings.extend(membership::unrecorded_addresses(report));
        findings.extend(quorum::findings(report));
        findings.extend(memory::findings(report));
        findings.extend(members.and_then(membership::blocked_change));
        findings.extend(membership::outdated_addresses(report, members));
        findings.extend(membership::unfinished_moves(report));
        findings.extend(links::unconnected_voters(report));
        findings.extend(node::findings(report));
        findings.extend(report.statuses().filter_map(certificates::of_node));
        findings.extend(report.statuses().filter_map(snapshots::of_node));
        findings.extend(archive::findings(report));
        findings.extend(membership::stale_lists(report));
        findings.sort_by_key(|finding| finding.severity);
        Self(findings, archive::longest_window(report))
    }
}

fn finding(
    severity: Severity,
    what: impl Into<String>,
    meaning: impl Into<String>,
    advice: impl Into<String>,
) -> Finding {
    Finding { severity, what: what.into(), meaning: meaning.into(), advice: advice.into() }
}

#[cfg(test)]
mod tests;
