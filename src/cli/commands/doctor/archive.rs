//! Findings about the log archives, from which a point in time is restored.

use super::{Finding, Severity, finding};
use crate::cli::commands::status::Report;
use crate::cli::output::format::duration;
use crate::raft::NodeId;
use crate::wire::client::Status;
use crate::wire::replica::gauge;

/// An archive is normally about a second behind.
const MAX_LAG_MS: u64 = 60_000;

pub(super) fn findings(report: &Report) -> Vec<Finding> {
    let mut findings = Vec::from_iter(report.statuses().filter_map(stalled));
    // A node that was down often has a gap, which harms nothing while another has none.
    let gaps = |status: &Status| status.gauge(gauge::ARCHIVE_GAPS);
    if report.statuses().filter_map(gaps).min() > Some(0) {
        findings.push(finding(
            Severity::Warning,
            "every node's log archive has a gap",
            "a point in a gap cannot be restored",
            "kvnode inspect on a backup directory lists the gaps. If they repeat, raise \
             --backup-archive-size, or give that directory more space or a faster disk",
        ));
    }
    findings
}

/// Without a backup, the finding about that says all.
fn stalled(status: &Status) -> Option<Finding> {
    status.gauge(gauge::BACKUP_AGE_MS)?;
    let lag_ms = (status.gauge(gauge::ARCHIVE_LAG_MS)).filter(|it| *it >= MAX_LAG_MS)?;
    let (id, lag) = (status.id, duration(lag_ms));
    Some(finding(
        Severity::Warning,
        format!("the log archive of node {id} is {lag} behind"),
        "if all nodes lose their data, this archive lacks the writes since then",
        "its log says why: check the space and the permissions of its backup directory",
    ))
}

/// Of the archives that are up to date.
pub(super) fn longest_window(report: &Report) -> Option<(NodeId, u64)> {
    let window = |status: &Status| Some((status.id, status.gauge(gauge::ARCHIVE_WINDOW_MS)?));
    let current = report.statuses().filter(|it| stalled(it).is_none());
    current
        .filter_map(window)
        .filter(|it| it.1 > 0)
        .max_by_key(|it| it.1)
}
