//! Findings about single nodes that answer.

use super::history::is_embedded;
use super::{Finding, Severity, finding};
use crate::cli::commands::status::Report;
use crate::cli::defaults::DEV_CLUSTER;
use crate::cli::output::format::{duration, size};
use crate::health::{gauges, without_offset};
use crate::raft::RoleName;
use crate::wire::client::Status;
use crate::wire::replica::gauge;

/// The apply lag, in entries, from which a node is reported.
const LAG_WARNING_ENTRIES: u64 = 10_000;

/// The p99 fsync latency from which a disk is slow. A good disk needs a hundredth of it.
const SLOW_SYNC_NS: u64 = 50_000_000;

/// How long a write may be in flight before the disk counts as stalled.
const STALLED_WRITE_MS: u64 = 250;

/// The free bytes a node needs beyond its log and snapshots: two log segments.
const MIN_FREE_BYTES: u64 = 128 << 20;

/// The distance from the majority's clock from which a node's clock is reported.
const MAX_CLOCK_SKEW_MS: u64 = 1000;

pub(super) fn findings(report: &Report) -> Vec<Finding> {
    let of_this_history = report.statuses().filter(|status| !report.is_lost(status.id));
    let applied = of_this_history.map(|status| without_offset(status, status.applied)).max();
    let max_version = report.statuses().map(|status| status.max_version).max();

    let mut findings = Vec::new();
    for status in report.statuses() {
        findings.extend(disk(status));
        findings.extend(space(status));
        findings.extend(slow(status));
        // No node catches up without a leader.
        if report.leader.is_some() && !report.is_lost(status.id) {
            findings.extend(behind(status, applied.unwrap_or(0)));
        }
        findings.extend(old_version(status, max_version.unwrap_or(0)));
        findings.extend(clock_skew(status));
        findings.extend(insecure(status));
    }
    findings.extend(open_to_nodes(report));
    findings
}

fn disk(status: &Status) -> Option<Finding> {
    let id = status.id;
    let disk = &status.disk;
    if let Some(damage) = &disk.damage {
        let meaning = "there is one durable copy fewer until the node repairs it from memory";
        let advice = "corruption tends to recur: plan to replace the disk";
        let what = format!("node {id} detected corruption: {damage}");
        return Some(finding(Severity::Danger, what, meaning, advice));
    }

    if let Some(reason) = &disk.no_space {
        let meaning = "it cannot accept writes or lead until space is freed";
        let advice = "free disk space";
        let what = format!("node {id} has a full disk: {reason}");
        return Some(finding(Severity::Danger, what, meaning, advice));
    }

    if status.gauge(gauge::DISK_LOW) == Some(1) {
        return Some(finding(
            Severity::Danger,
            format!("node {id} has only its reserve left on the disk"),
            "writes that add data are refused if it leads, or if a quorum needs it",
            "delete keys, free disk space, or use a larger disk",
        ));
    }

    let is_stalled = disk.write_ms >= STALLED_WRITE_MS;
    is_stalled.then(|| {
        let seconds = disk.write_ms as f64 / 1000.0;
        finding(
            Severity::Danger,
            format!("node {id} has a stalled disk: a write is pending for {seconds:.1} s"),
            "the node acknowledges nothing, and transfers leadership",
            "check that machine's kernel log (dmesg)",
        )
    })
}

fn space(status: &Status) -> Option<Finding> {
    let free = status.disk.free_bytes?;
    // A snapshot is written beside the two existing ones, while the log keeps growing.
    let needed = 2 * status.snapshot_bytes + status.log_bytes + MIN_FREE_BYTES;
    let reserve = status.gauge(gauge::DISK_RESERVE_BYTES).unwrap_or(0);
    let needed = needed.max(reserve.saturating_add(reserve / 2));

    (free < needed && status.disk.no_space.is_none()).then(|| {
        let id = status.id;
        let free = size(free);
        let needed = size(needed);
        finding(
            Severity::Warning,
            format!("node {id} is low on disk space: {free}"),
            format!("its next snapshots and its log may need {needed}"),
            "free disk space, or use a larger disk",
        )
    })
}

fn slow(status: &Status) -> Option<Finding> {
    let sync = status.stages.iter().find(|stage| stage.name == "sync")?;
    (sync.count > 0 && sync.p99_ns >= SLOW_SYNC_NS).then(|| {
        let id = status.id;
        let ms = sync.p99_ns / 1_000_000;
        let meaning = match status.role {
            RoleName::Leader => "it is the leader, so writes may be slow",
            _ => "writes wait for it whenever a faster node fails",
        };
        finding(
            Severity::Warning,
            format!("node {id} has a slow disk: p99 fsync latency is {ms} ms"),
            meaning,
            "use a dedicated disk with power-loss protection",
        )
    })
}

fn behind(status: &Status, applied: u64) -> Option<Finding> {
    let missing = applied.saturating_sub(without_offset(status, status.applied));
    (missing >= LAG_WARNING_ENTRIES).then(|| {
        let id = status.id;
        let uptime = duration(status.uptime_ms);
        finding(
            Severity::Warning,
            format!("node {id} is {missing} entries behind, {uptime} after its start"),
            "failover to it is slow until it catches up",
            "if the lag does not shrink, its disk or its network is too slow for the load",
        )
    })
}

fn old_version(status: &Status, newest: u32) -> Option<Finding> {
    (status.max_version < newest).then(|| {
        finding(
            Severity::Warning,
            format!("node {} runs an older version than others", status.id),
            "the cluster refuses commands that this node does not support",
            "upgrade it: see docs/operate/upgrading.md",
        )
    })
}

/// Only the leader's status has a skew.
fn clock_skew(status: &Status) -> Option<Finding> {
    let skew_ms = status.gauge(gauge::CLOCK_SKEW_MS)?;
    let id = status.gauge(gauge::CLOCK_SKEW_NODE)?;
    (skew_ms >= MAX_CLOCK_SKEW_MS).then(|| {
        let seconds = skew_ms as f64 / 1000.0;
        finding(
            Severity::Warning,
            format!("the clock of node {id} differs from the majority's by {seconds:.1} s"),
            "if another node fails or its clock is wrong too, Redis clients may see a wrong time",
            "synchronize the clocks of all nodes with NTP",
        )
    })
}

fn insecure(status: &Status) -> Option<Finding> {
    let advice = if is_embedded(status) {
        "require a certificate from each client: see \"TLS\" in docs/clients/rust.md"
    } else {
        "enable TLS and add an administrator: see kvcli help tls and kvcli help user"
    };
    status.access.is_open.then(|| {
        finding(
            Severity::Warning,
            format!("node {} allows unauthenticated access (--insecure)", status.id),
            "anyone who can connect can read and write all data, or impersonate a node",
            advice,
        )
    })
}

/// [`insecure`] reports the nodes beyond loopback. A development node holds no real data.
fn open_to_nodes(report: &Report) -> Option<Finding> {
    let is_affected = |status: &&Status| {
        status.gauge(gauges::OPEN_TO_NODES).is_some()
            && !status.access.is_open
            && status.cluster != DEV_CLUSTER
    };
    let status = report.statuses().find(is_affected)?;
    Some(finding(
        Severity::Warning,
        format!("node {} requires a login from clients, but no proof from other nodes", status.id),
        "every account on its machine can pose as a node, and read and write all data",
        "give all nodes a --cluster-secret-file or certificates, without --tls-optional: see \
         docs/operate/tls.md",
    ))
}
