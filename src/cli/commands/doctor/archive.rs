//! Findings about the scheduled backups and the log archives.

use super::{Finding, Severity, finding};
use crate::cli::commands::status::Report;
use crate::cli::output::format::duration;
use crate::raft::NodeId;
use crate::wire::client::Status;
use crate::wire::replica::gauge;

/// An archive is normally about a second behind.
const MAX_LAG_MS: u64 = 60_000;

/// An archive that is further behind does not have "any moment" up to now.
const CURRENT_LAG_MS: u64 = 5000;

/// How long a scheduled backup may take before it counts as overdue.
const BACKUP_GRACE_MS: u64 = 600_000;

pub(super) fn findings(report: &Report) -> Vec<Finding> {
    let of_node = |status: &Status| missing_backup(status).into_iter().chain(stalled(status));
    let mut findings = Vec::from_iter(report.statuses().flat_map(of_node));

    findings.extend(shortened(report));

    // The oldest log that was deleted to save space is reported as a shortened window.
    let gaps = |status: &Status| {
        let trimmed = status.gauge(gauge::ARCHIVE_TRIMMED).unwrap_or(0);
        Some(status.gauge(gauge::ARCHIVE_GAPS)?.saturating_sub(trimmed))
    };
    // A node that was down often has a gap, which harms nothing while another has none.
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

/// Reports that lack of space, and not the age of the backups, ends the longest window.
fn shortened(report: &Report) -> Option<Finding> {
    let (id, window_ms) = longest_window(report)?;
    report.status_of(id)?.gauge(gauge::ARCHIVE_SHORTENED)?;
    Some(finding(
        Severity::Warning,
        format!("the log archive is full, and reaches back only {}", duration(window_ms)),
        "before that, only the moments of the scheduled backups can be restored",
        "raise --backup-archive-size, or make room on its disk. If this window is enough, lower \
         --backup-keep or --backup-interval to match it",
    ))
}

fn missing_backup(status: &Status) -> Option<Finding> {
    let id = status.id;
    let interval_ms = status.gauge(gauge::BACKUP_INTERVAL_MS)?;
    let has_failed = status.gauge(gauge::BACKUP_FAILURES) > Some(0);
    let what = match status.gauge(gauge::BACKUP_AGE_MS) {
        _ if status.gauge(gauge::BACKUP_NEEDED).is_some() => {
            format!("node {id} has no backup from which its latest state can be restored")
        }
        Some(age_ms) if age_ms.saturating_sub(interval_ms) >= BACKUP_GRACE_MS => {
            let age = duration(age_ms);
            format!("the scheduled backup of node {id} is overdue: its last one is {age} old")
        }
        None if has_failed || status.uptime_ms >= BACKUP_GRACE_MS => {
            format!("node {id} has not written its first scheduled backup")
        }
        _ => return None,
    };

    Some(finding(
        Severity::Warning,
        what,
        "a restore may lose more writes than planned",
        "its log says why: check the space and the permissions of its backup directory",
    ))
}

/// Reports a lagging archive. If the node has no backup, [`missing_backup`] covers it instead.
fn stalled(status: &Status) -> Option<Finding> {
    status.gauge(gauge::BACKUP_AGE_MS)?;
    let lag_ms = status.gauge(gauge::ARCHIVE_LAG_MS).filter(|lag_ms| *lag_ms >= MAX_LAG_MS)?;
    let id = status.id;
    let lag = duration(lag_ms);
    Some(finding(
        Severity::Warning,
        format!("the log archive of node {id} is {lag} behind"),
        "if all nodes lose their data, this archive lacks the writes since then",
        "its log says why: check the space and the permissions of its backup directory",
    ))
}

/// The longest restore window among the archives that are up to date. A node that is cut off from
/// the leader has archived all that it knows, but not the latest writes.
pub(super) fn longest_window(report: &Report) -> Option<(NodeId, u64)> {
    let window = |status: &Status| Some((status.id, status.gauge(gauge::ARCHIVE_WINDOW_MS)?));
    let current = report.statuses().filter(|status| {
        let is_cut_off = report.leader.is_some() && status.leader != report.leader;
        !is_cut_off && status.gauge(gauge::ARCHIVE_LAG_MS) < Some(CURRENT_LAG_MS)
    });
    current.filter_map(window).filter(|(_, ms)| *ms > 0).max_by_key(|(_, ms)| *ms)
}
