//! Renders a node's metrics in the Prometheus text format.
//!
//! A test checks that `docs/reference/metrics.md` lists them all.

pub(crate) mod etcd;

use std::fmt::{Display, Write};

use super::process;
use crate::health::{Health, State};
use crate::memory::pool::PoolUsage;
use crate::net::requests::{OUTCOMES, Requests};
use crate::net::{Buckets, LocalNode, Overview};
use crate::raft::RoleName;
use crate::wire::client::Status;
use crate::wire::replica::gauge;
use crate::wire::usage::DatabaseUsage;

/// The media type of the text.
pub(super) const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Divisors that convert to a metric's base unit.
const NS: f64 = 1e9;
const MS: f64 = 1e3;
const ONE: f64 = 1.0;

/// Renders all metrics. A `node` adds its pools, and a label for the protocol to the request
/// metrics. `calls` adds etcd's metrics.
pub(super) fn text(
    overview: &Overview,
    node: Option<&LocalNode>,
    calls: Option<&[etcd::MethodCounts]>,
) -> String {
    let mut page = Page(String::with_capacity(32 << 10));
    page.node(overview);
    page.raft(overview);
    page.health(overview);
    page.members(overview);
    page.requests(overview, node.map(|node| &*node.requests));
    page.users(node);
    page.disk(overview);
    page.access(overview);
    page.audit();
    page.snapshots(overview);
    page.backups(overview);
    page.store(overview);
    page.databases(&overview.status);
    page.pools(&node.map_or_else(Vec::new, |node| node.memory.usage()));
    page.process();

    if let Some(calls) = calls {
        page.etcd(overview, node);
        page.calls(calls);
    }
    page.0
}

struct Page(String);

/// Quotes and escapes a label value.
fn quoted(value: &dyn Display) -> String {
    let text = value.to_string();
    let text = text.replace('\\', r"\\").replace('"', "\\\"");
    format!("\"{}\"", text.replace('\n', "\\n"))
}

impl Page {
    fn line(&mut self, text: &dyn Display) {
        // Writing into memory does not fail.
        let _ = writeln!(self.0, "{text}");
    }

    fn head(&mut self, name: &str, kind: &str, help: &str) {
        self.line(&format_args!("# HELP {name} {help}\n# TYPE {name} {kind}"));
    }

    /// A metric without labels.
    fn one(&mut self, name: &str, help: &str, value: impl Display) {
        self.head(name, kind_of(name), help);
        self.line(&format_args!("{name} {value}"));
    }

    /// A metric without labels, which may have no sample.
    fn optional(&mut self, name: &str, help: &str, value: Option<impl Display>) {
        match value {
            Some(value) => self.one(name, help, value),
            None => self.head(name, kind_of(name), help),
        }
    }

    /// A metric with one label.
    fn each<L: Display, V: Display>(
        &mut self,
        name: &str,
        label: &str,
        help: &str,
        values: impl IntoIterator<Item = (L, V)>,
    ) {
        self.head(name, kind_of(name), help);
        for (label_value, value) in values {
            self.line(&format_args!("{name}{{{label}={}}} {value}", quoted(&label_value)));
        }
    }

    /// Each series comes with the text of its labels, which may be empty. Samples are divided by
    /// `unit`.
    fn histogram<const FIRST: u64>(
        &mut self,
        name: &str,
        help: &str,
        unit: f64,
        series: impl IntoIterator<Item = (String, Buckets<FIRST>)>,
    ) {
        self.head(name, "histogram", help);
        for (labels, buckets) in series {
            let (before_le, braced) = match &*labels {
                "" => (String::new(), String::new()),
                labels => (format!("{labels},"), format!("{{{labels}}}")),
            };
            for (bound, below) in buckets.cumulative() {
                let bound = bound as f64 / unit;
                self.line(&format_args!("{name}_bucket{{{before_le}le=\"{bound}\"}} {below}"));
            }

            let sum = buckets.sum() as f64 / unit;
            let count = buckets.count();
            self.line(&format_args!(
                "{name}_bucket{{{before_le}le=\"+Inf\"}} {count}\n{name}_sum{braced} {sum}\n\
                 {name}_count{braced} {count}"
            ));
        }
    }

    fn node(&mut self, overview: &Overview) {
        let status = &overview.status;
        self.head(
            "raftkv_build_info",
            "gauge",
            "Always 1; the labels name the version, the cluster and the node's id.",
        );
        let version = quoted(&env!("CARGO_PKG_VERSION"));
        let cluster = quoted(&status.cluster);
        let id = quoted(&status.id);
        self.line(&format_args!(
            "raftkv_build_info{{version={version},cluster={cluster},id={id}}} 1"
        ));

        let uptime = status.uptime_ms as f64 / MS;
        self.one("raftkv_uptime_seconds", "How long the node has been running.", uptime);
    }

    fn raft(&mut self, overview: &Overview) {
        let status = &overview.status;
        let totals = &overview.totals;
        let is_leader = u8::from(status.role == RoleName::Leader);
        let has_leader = u8::from(status.leader.is_some());
        self.one("raftkv_is_leader", "1 if this node is the leader.", is_leader);
        self.one("raftkv_has_leader", "1 if this node knows a leader.", has_leader);

        self.one(
            "raftkv_leader_changes_total",
            "Leader changes seen by this node.",
            totals.leader_changes,
        );
        self.one("raftkv_elections_total", "Elections started by this node.", totals.elections);
        self.one("raftkv_term", "The term of this node.", status.term);

        self.one("raftkv_last_index", "Last log index.", status.last_index);
        let help = "Last log index synced to this node's disk.";
        self.one("raftkv_durable_index", help, overview.durable);
        let help = "Commit index known to this node.";
        self.one("raftkv_commit_index", help, status.commit);
        let help = "Last log index applied by this node.";
        self.one("raftkv_applied_index", help, status.applied);
    }

    fn health(&mut self, overview: &Overview) {
        let health = Health::seen_by(&overview.status);
        let help = "1 for the state of the cluster as this node sees it.";
        let states = State::ALL.map(|state| (state.name(), u8::from(state == health.state)));
        self.each("raftkv_health", "state", help, states);

        let help = "After a majority lost its data, the id of the node with the only or the newest \
                    copy; else 0.";
        let id = health.recover_from().unwrap_or(0);
        let (only, newest) = if health.is_only_copy() { (id, 0) } else { (0, id) };
        let copies = [("only", only), ("newest", newest)];
        self.each("raftkv_recover_from_node", "copy", help, copies);
    }

    fn members(&mut self, overview: &Overview) {
        let status = &overview.status;
        let report = &overview.members;
        let voters = status.members.len().saturating_sub(status.learners.len());
        self.each(
            "raftkv_members",
            "role",
            "Cluster members by role.",
            [("voter", voters), ("learner", status.learners.len())],
        );

        let help = "Voters that answer the leader, itself included. 0 at other nodes.";
        let active = status.active.iter().filter(|id| !status.learners.contains(id));
        self.one("raftkv_active_voters", help, active.count());

        let help = "Largest distance of a member's clock from the majority's. 0 at followers.";
        let skew = status.gauge(gauge::CLOCK_SKEW_MS).unwrap_or(0) as f64 / MS;
        self.one("raftkv_clock_skew_seconds", help, skew);

        let help = "Log entries that a follower has not acknowledged. Leader only.";
        let lag = |matched: u64| report.last_index.saturating_sub(matched);
        let followers = report.members.iter();
        let followers = followers.filter(|member| member.id != status.id && !member.is_departing);
        self.each(
            "raftkv_follower_lag_entries",
            "follower",
            help,
            followers.clone().map(|member| (member.id, lag(member.matched))),
        );
        let help = "Time since a follower last responded. Leader only.";
        self.each(
            "raftkv_follower_silent_seconds",
            "follower",
            help,
            followers.map(|member| (member.id, member.silent_ms as f64 / MS)),
        );
    }

    fn pools(&mut self, pools: &[PoolUsage]) {
        let help = "Memory that clients hold, by pool.";
        let used = pools.iter().map(|pool| (pool.name, pool.used));
        self.each("raftkv_memory_pool_bytes", "pool", help, used);
        let help = "The most that each pool can hold beside the store and the other pools.";
        let limits = pools.iter().map(|pool| (pool.name, pool.limit));
        self.each("raftkv_memory_pool_limit_bytes", "pool", help, limits);
    }

    fn users(&mut self, node: Option<&LocalNode>) {
        let users = node.map(|node| node.api.users()).unwrap_or_default();
        let account = node.and_then(|node| node.api.account());
        let totals = account.map(|account| account.totals(&users)).unwrap_or_default();
        // Only administrators may learn the users' names, and metrics need no login.
        let help = "Estimated time of requests, by the ids of up to 100 users; 0 is all others.";
        let seconds = totals.into_iter().map(|(user, seconds)| (user.unwrap_or(0), seconds));
        self.each("raftkv_user_seconds_total", "user_id", help, seconds);
    }

    fn requests(&mut self, overview: &Overview, requests: Option<&Requests>) {
        let mut counts = Vec::new();
        let mut times = Vec::new();
        let labels = |kind, outcome| format!("kind=\"{kind}\",outcome=\"{outcome}\"");
        let totals = &overview.totals;

        if let Some(requests) = requests {
            for (protocol, kind, series) in requests.all() {
                let protocol = format!("protocol=\"{protocol}\"");
                for (outcome, count) in OUTCOMES.into_iter().zip(series.outcomes) {
                    counts.push((format!("{},{protocol}", labels(kind, outcome)), count));
                }
                times.push((format!("kind=\"{kind}\",{protocol}"), series.times));
            }
        } else {
            for (kind, executed) in &totals.executed {
                counts.push((labels(kind, "ok"), executed.count()));
                times.push((format!("kind=\"{kind}\""), *executed));
            }
            counts.extend(
                totals.ended.iter().map(|(kind, outcome, count)| (labels(kind, outcome), *count)),
            );
        }

        self.head(
            "raftkv_requests_total",
            "counter",
            "Requests of this node's clients. Redirects count as not_leader.",
        );
        for (labels, count) in counts {
            self.line(&format_args!("raftkv_requests_total{{{labels}}} {count}"));
        }

        let help = "Latency of successful requests, from arrival to reply.";
        self.histogram("raftkv_request_duration_seconds", help, NS, times);

        let (writes, reads) = overview.waiting;
        self.each(
            "raftkv_requests_waiting",
            "kind",
            "Requests in flight.",
            [("write", writes), ("read", reads)],
        );

        let help = "Client connections, across all protocols.";
        self.one("raftkv_clients", help, overview.clients);
        let limit = overview.status.gauge(gauge::MAX_CLIENTS).unwrap_or(0);
        self.one("raftkv_max_clients", "The limit on client connections.", limit);

        let threads = overview.status.gauge(gauge::IO_THREADS).unwrap_or(0);
        self.one("raftkv_io_threads", "Event loops (--io-threads).", threads);
        let help = "Estimated CPU time that event loops cannot overlap.";
        let serial = overview.status.gauge(gauge::SERIAL_US).unwrap_or(0);
        self.one("raftkv_io_serial_seconds_total", help, serial as f64 / MS / MS);

        let help = "Batch latency by pipeline stage. The sync stage is disk sync latency.";
        let stages =
            totals.stages.iter().map(|(stage, times)| (format!("stage=\"{stage}\""), *times));
        self.histogram("raftkv_stage_duration_seconds", help, NS, stages);
    }

    fn access(&mut self, overview: &Overview) {
        let access = &overview.status.access;
        let help = "1 if anonymous clients have full access (--insecure).";
        self.one("raftkv_insecure", help, u8::from(access.is_open));
        let help = "Time until the node's certificate expires; +Inf if none expires.";
        let left = access.certificate_left_s.map(|left| left.to_string());
        let left = left.unwrap_or_else(|| "+Inf".into());
        self.one("raftkv_certificate_left_seconds", help, left);
    }

    fn audit(&mut self) {
        let totals = crate::audit::totals();
        let help = "Failed logins by protocol; tls counts certificates refused in the handshake.";
        let logins = totals.failed_logins;
        self.each("raftkv_failed_logins_total", "protocol", help, logins);
        let help = "Audit records of this node by event, including suppressed ones.";
        self.each("raftkv_audit_records_total", "event", help, totals.events);
        let help = "Refusals that were counted, but not written to the audit log.";
        self.one("raftkv_audit_suppressed_total", help, totals.suppressed);
    }

    fn disk(&mut self, overview: &Overview) {
        let status = &overview.status;
        let disk = &overview.status.disk;
        let batches = [(String::new(), overview.totals.batches)];
        self.histogram("raftkv_write_entries", "Entries per log write.", ONE, batches);
        self.one(
            "raftkv_write_pending_seconds",
            "Age of the log write in flight.",
            disk.write_ms as f64 / MS,
        );

        self.one("raftkv_log_bytes", "Log size on disk.", status.log_bytes);
        if let Some(free) = disk.free_bytes {
            self.one("raftkv_disk_free_bytes", "Free disk space.", free);
        }
        let help = "1 if the log cannot grow for lack of space.";
        self.one("raftkv_disk_full", help, u8::from(disk.no_space.is_some()));
        let help = "1 if the log or a snapshot has unrepaired corruption.";
        self.one("raftkv_disk_damaged", help, u8::from(disk.damage.is_some()));

        self.one(
            "raftkv_verified_bytes_total",
            "Log and snapshot bytes verified by the scrubber.",
            disk.verified_bytes,
        );
    }

    fn snapshots(&mut self, overview: &Overview) {
        let status = &overview.status;
        self.each(
            "raftkv_snapshots_total",
            "from",
            "Snapshots taken locally or received from a leader.",
            overview.totals.snapshots,
        );

        let name = "raftkv_snapshot_duration_seconds";
        let help = "Time to write and sync a local snapshot, including throttling.";
        self.histogram(name, help, MS, [(String::new(), overview.totals.snapshot_times)]);

        let help = "Last log index in the newest snapshot.";
        self.one("raftkv_snapshot_index", help, status.snapshot_index);
        let help = "The size of the newest snapshot.";
        self.one("raftkv_snapshot_bytes", help, status.snapshot_bytes);
        let help = "How long ago the newest snapshot was taken.";
        let age = status.snapshot_age_ms as f64 / MS;
        self.one("raftkv_snapshot_age_seconds", help, age);
        let help = "1 if a snapshot is being written.";
        self.one("raftkv_snapshot_pending", help, u8::from(status.snapshot_pending));
    }

    fn backups(&mut self, overview: &Overview) {
        let status = &overview.status;
        let seconds = |name| status.gauge(name).map(|ms| (ms as f64 / MS).to_string());
        let interval = seconds(gauge::BACKUP_INTERVAL_MS);
        let age = seconds(gauge::BACKUP_AGE_MS).unwrap_or_else(|| "+Inf".into());
        let help = "The interval of scheduled backups; absent without --backup-dir.";
        self.optional("raftkv_backup_interval_seconds", help, interval.as_ref());
        let help = "The age of this node's newest scheduled backup; +Inf if it has none.";
        self.optional("raftkv_backup_age_seconds", help, interval.and(Some(age)));
        let help = "Failed attempts at a scheduled backup.";
        let failures = status.gauge(gauge::BACKUP_FAILURES);
        self.optional("raftkv_backup_failures_total", help, failures);

        let help = "The time that the log archive covers without a gap; absent without an archive.";
        self.optional("raftkv_archive_window_seconds", help, seconds(gauge::ARCHIVE_WINDOW_MS));
        let help = "The time since the log archive last held all that this node has committed.";
        self.optional("raftkv_archive_lag_seconds", help, seconds(gauge::ARCHIVE_LAG_MS));
        let help = "Parts of the log that are missing from the archive.";
        self.optional("raftkv_archive_gaps", help, status.gauge(gauge::ARCHIVE_GAPS));
        let help = "The size of the archived log.";
        self.optional("raftkv_archive_bytes", help, status.gauge(gauge::ARCHIVE_BYTES));
    }

    fn store(&mut self, overview: &Overview) {
        if let Some(keys) = overview.status.keys() {
            self.one("raftkv_keys", "Keys in all databases.", keys);
        }
        if let Some(keys) = overview.status.of_all_databases(gauge::EXPIRING_KEYS) {
            self.one("raftkv_expiring_keys", "Keys with a TTL.", keys);
        }
        for (gauge, name, help) in GAUGES {
            if let Some(value) = overview.status.gauge(gauge) {
                self.one(name, help, value);
            }
        }
    }

    fn databases(&mut self, status: &Status) {
        let shared = status.for_shared_quota();
        self.optional(
            "raftkv_shared_quota_used_bytes",
            "What the databases without a quota of their own take.",
            shared.gauge(gauge::USED_BYTES),
        );
        self.optional(
            "raftkv_shared_quota_bytes",
            "What the quotas of single databases leave to the others; 0 if there is no limit.",
            shared.gauge(gauge::QUOTA_BYTES),
        );

        let databases = status.databases();
        for (name, help, value) in DATABASE_METRICS {
            let values =
                databases.iter().filter_map(|database| Some((database.number, value(database)?)));
            self.each(name, "db", help, values);
        }
    }

    fn process(&mut self) {
        for (name, help, value) in process::metrics() {
            self.one(name, help, value);
        }
    }
}

fn kind_of(name: &str) -> &'static str {
    if name.ends_with("_total") { "counter" } else { "gauge" }
}

type DatabaseMetric = (&'static str, &'static str, fn(&DatabaseUsage) -> Option<u64>);

/// The name, help text and value of each metric of a database.
const DATABASE_METRICS: &[DatabaseMetric] = &[
    ("raftkv_database_keys", "Keys in a database.", |database| Some(database.keys)),
    (
        "raftkv_database_used_bytes",
        "What a database counts against its quota, or the shared one.",
        |database| Some(database.used),
    ),
    ("raftkv_database_quota_bytes", "A database's own quota.", |database| database.quota),
    (
        "raftkv_database_evictable_percent",
        "The share of a database's keys that its eviction policy can remove.",
        |database| Some(database.evictable_percent),
    ),
    (
        "raftkv_database_evicted_keys_total",
        "Keys that a database's own policy has evicted.",
        |database| database.policy.map(|_| database.evicted),
    ),
];

/// The status gauge, metric name and help text of each store metric.
const GAUGES: &[(&str, &str, &str)] = &[
    ("bytes", "raftkv_store_bytes", "The size of all keys and values."),
    (
        "used_bytes",
        "raftkv_quota_used_bytes",
        "What counts against the memory quota: keys, values and their overhead.",
    ),
    ("quota_bytes", "raftkv_quota_bytes", "The memory quota; 0 if there is none."),
    (
        "eviction_threshold_bytes",
        "raftkv_eviction_threshold_bytes",
        "The usage above which caches evict because memory is short; 0 if there is none.",
    ),
    (
        "evictable_percent",
        "raftkv_quota_evictable_percent",
        "The share of keys that eviction can remove, in the databases without their own quota.",
    ),
    ("evicted_keys", "raftkv_evicted_keys_total", "Keys that the cluster's policy has evicted."),
    (
        "memory_limit_bytes",
        "raftkv_memory_limit_bytes",
        "Memory that this node may use; 0 if unknown.",
    ),
    (
        "memory_low",
        "raftkv_memory_low",
        "1 if the resident memory is near that limit, even after a defragmentation.",
    ),
    (
        "defragmentations",
        "raftkv_defragmentations_total",
        "Passes that have moved the store to new memory.",
    ),
    (
        "disk_reserve_bytes",
        "raftkv_disk_reserve_bytes",
        "Disk space kept free for snapshots and deletes.",
    ),
    ("disk_low", "raftkv_disk_low", "1 if only that reserve is left, even after compaction."),
    ("sessions", "raftkv_sessions", "Open client sessions."),
    ("reply_bytes", "raftkv_session_reply_bytes", "Size of the replies cached for deduplication."),
    ("duplicates", "raftkv_session_duplicates_total", "Retried writes that were deduplicated."),
    ("leases", "raftkv_leases", "Leases."),
    ("change_bytes", "raftkv_history_bytes", "Size of the watch history."),
    (
        "history_limit_bytes",
        "raftkv_history_limit_bytes",
        "The size up to which the watch history grows.",
    ),
    (
        "history_age_seconds",
        "raftkv_history_age_seconds",
        "How far back the watch history reaches.",
    ),
    ("watches", "raftkv_watches", "Pending watch requests."),
    (
        "verify_index",
        "raftkv_verify_revision",
        "The revision at which this replica last hashed its state.",
    ),
    (
        "verify_differing",
        "raftkv_verify_differing_replicas",
        "Members whose state digest differed from this replica's at that revision.",
    ),
    (
        "verify_mismatches",
        "raftkv_verify_mismatches_total",
        "Comparisons in which a member's state digest differed from this replica's.",
    ),
];
