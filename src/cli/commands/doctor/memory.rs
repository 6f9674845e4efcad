//! Findings about the memory quotas and about eviction.

use std::collections::BTreeSet;

use super::{Finding, Severity, finding};
use crate::cli::commands::quota::Usage;
use crate::cli::commands::status::Report;
use crate::cli::output::format::{percent, size};
use crate::client::Clerk;
use crate::health;
use crate::kv::keyspace::eviction::Policy;
use crate::users::{Grant, Right};
use crate::wire::client::Status;
use crate::wire::replica::gauge;
use crate::wire::usage::{CONFIGURED_QUOTA_BYTES, DatabaseUsage, SHARED_USED_BYTES};

pub(super) fn findings(report: &Report) -> impl Iterator<Item = Finding> {
    let all = near_quota(report).into_iter().chain(full_databases(report));
    let all = all.chain(unsafe_quota(report)).chain(shared_policy(report));
    let all = all.chain(shrunk_caches(report));
    all.chain(report.statuses().filter_map(near_memory_limit).collect::<Vec<_>>())
}

fn severity(used: u64, quota: u64) -> Severity {
    match percent(used, quota) {
        95.. => Severity::Danger,
        _ => Severity::Warning,
    }
}

const AT_THE_QUOTA: &str =
    "writes that would exceed the quota are refused; reads and deletes keep working";

fn near_quota(report: &Report) -> Option<Finding> {
    let (used, quota) = report.near_quota()?;
    // A shared quota of 0 is reported as 1.
    let left = if quota > 1 { quota } else { 0 };
    let severity = severity(used, quota);
    let used = size(used);
    let quota = size(left);

    let what = match report.most_applied()?.gauge(SHARED_USED_BYTES) {
        None => format!("the store takes {used} of its memory quota of {quota}"),
        Some(_) => format!("the databases without a quota take {used} of the {quota} left to them"),
    };
    let advice = "delete keys, or give every node more memory: see kvcli du, and kvcli help quota";
    Some(finding(severity, what, AT_THE_QUOTA, advice))
}

fn near_memory_limit(status: &Status) -> Option<Finding> {
    let bytes = |name| size(status.gauge(name).unwrap_or(0));
    (status.gauge(gauge::MEMORY_LOW) == Some(1)).then(|| {
        let what = format!(
            "node {} takes {} of its {} of memory after a defragmentation; the store counts {}",
            status.id,
            bytes(gauge::RESIDENT_BYTES),
            bytes(gauge::MEMORY_LIMIT_BYTES),
            bytes(gauge::USED_BYTES),
        );
        let meaning = "writes that add data are refused if it leads, or if a quorum needs it";
        let advice = "delete keys and lower the quota, or give the node more memory";
        finding(Severity::Danger, what, meaning, advice)
    })
}

fn shrunk_caches(report: &Report) -> Option<Finding> {
    let threshold = size(Usage::of(report)?.eviction_threshold?);
    Some(finding(
        Severity::Warning,
        format!("caches evict below their quotas, while the store takes over {threshold}"),
        "a node was short of memory; the threshold rises again while all nodes have room",
        "lower the quotas of the caches, or give every node more memory",
    ))
}

fn full_databases(report: &Report) -> Vec<Finding> {
    let Some(status) = report.most_applied() else {
        return Vec::new();
    };
    let check = |DatabaseUsage { number, quota, .. }| {
        if let Some(lowered) = lowered_quota(status, number) {
            return Some(lowered);
        }

        let (used, quota) = quota.and(health::near_its_quota(&status.for_database(number)))?;
        let severity = severity(used, quota);
        let used = size(used);
        let quota = size(quota);
        Some(finding(
            severity,
            format!("database {number} takes {used} of its memory quota of {quota}"),
            AT_THE_QUOTA,
            format!("delete keys (see kvcli du), or raise it: kvcli --db {number} quota SIZE"),
        ))
    };
    status.databases().into_iter().filter_map(check).collect()
}

/// Reports a database that may take less than its configured quota. Raising the quota would not
/// help, so this finding replaces the finding that the database is full.
fn lowered_quota(status: &Status, number: u8) -> Option<Finding> {
    let configured = size(status.gauge(&format!("db{number}_{CONFIGURED_QUOTA_BYTES}"))?);
    let left = size(status.database(number)?.quota?);
    let full = health::near_its_quota(&status.for_database(number));
    Some(finding(
        full.map_or(Severity::Warning, |(used, quota)| severity(used, quota)),
        format!("database {number} may take only {left} of its memory quota of {configured}"),
        "the cluster's quota is too small for all databases, so this one evicts or refuses early",
        "give every node more memory, or delete keys and set quotas that fit: kvcli --db N quota",
    ))
}

const SEPARATE: &str = "give the cache a database with its own policy: kvcli --db N quota SIZE \
    --policy P; then turn the cluster's off: kvcli quota --policy noeviction";

/// Warns if several databases share the cluster's quota and its eviction policy applies to one of
/// them. One application's writes can then evict another application's keys.
fn shared_policy(report: &Report) -> Option<Finding> {
    let usage = Usage::of(report)?;
    let is_exposed =
        |database: &&DatabaseUsage| database.policy.is_none() && database.evictable_percent > 0;
    let exposed = usage.databases.iter().filter(is_exposed);
    let numbers: Vec<_> = exposed.map(|database| database.number.to_string()).collect();

    let policy = usage.policy.name();
    let list = numbers.join(", ");
    let sharing = usage.databases.iter().filter(|database| database.quota.is_none());
    let databases = if numbers.len() > 1 { "the databases" } else { "database" };
    (!numbers.is_empty() && sharing.count() > 1).then(|| {
        finding(
            Severity::Warning,
            format!("the cluster's policy {policy} can evict keys of {databases} {list}"),
            "a write to one database can evict another application's keys",
            SEPARATE,
        )
    })
}

/// Users who write different keys share a database whose keys can be evicted. Only an administrator
/// sees the other users.
pub(super) fn shared_database(report: &Report, clerk: &Clerk) -> Option<Finding> {
    let usage = Usage::of(report)?;
    let status = report.most_applied()?;
    let mut exposed = Vec::new();
    if usage.databases.is_empty() && status.gauge(gauge::EVICTABLE_PERCENT) > Some(0) {
        exposed.push((0, usage.policy));
    }
    let evicting = usage.databases.iter().filter(|database| database.evictable_percent > 0);
    exposed.extend(evicting.map(|database| (database.number, usage.policy_of(database))));

    // Without a leader, the queries would only wait for their timeout.
    if exposed.is_empty() || status.leader.is_none() {
        return None;
    }

    let users = clerk.users().ok()?;
    let limited = clerk.database_grants().ok()?;
    exposed.into_iter().find_map(|(number, policy): (u8, Policy)| {
        let mut distinct_grants = BTreeSet::new();
        let mut names = Vec::new();
        for user in users.iter().filter(|user| !user.is_admin()) {
            let own = limited.get(&user.id).into_iter().flatten();
            let own = own.filter(|scoped| scoped.database == number).map(|scoped| &scoped.grant);
            let writes = |grant: &&Grant| grant.right == Right::Write;
            let grants: BTreeSet<_> = user.grants.iter().chain(own).filter(writes).collect();
            if !grants.is_empty() && distinct_grants.insert(grants) {
                names.push(&*user.name);
            }
        }

        let [one, other, ..] = &names[..] else {
            return None;
        };
        let policy = policy.name();
        Some(finding(
            Severity::Warning,
            format!("{policy} evicts in database {number}, where {one} and {other} may both write"),
            "one user's writes can evict the other's keys",
            "give each application its own database: see kvcli help quota, and kvcli help user",
        ))
    })
}

/// The operator has raised or removed the quota, and the store has grown past the automatic one.
fn unsafe_quota(report: &Report) -> Option<Finding> {
    let usage = Usage::of(report)?;
    let safe = usage.automatic?;
    (usage.used > safe && usage.quota != usage.automatic).then(|| {
        let (used, safe) = (size(usage.used), size(safe));
        finding(
            Severity::Danger,
            format!("the store takes {used}, and the smallest node's memory is enough for {safe}"),
            "a node may run out of memory during a snapshot, or while another one is down",
            "give every node more memory, or delete keys; then: kvcli quota auto",
        )
    })
}
