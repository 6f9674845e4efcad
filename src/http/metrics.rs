//! The numbers of a node for Prometheus, in its text format.
//!
//! `docs/metrics.md` lists them all; a test compares it with what is written here.

use std::fmt::{Display, Write};

use super::process;
use crate::net::{Buckets, Overview};
use crate::raft::RoleName;

/// The media type of the text.
pub const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// What a number counts in, and by what it has to be divided to be in the unit of its metric.
const NS: f64 = 1e9;
const MS: f64 = 1e3;
const ONE: f64 = 1.0;

/// All numbers of a node.
pub fn text(overview: &Overview) -> String {
    let mut page = Page(String::with_capacity(32 << 10));
    page.node(overview);
    page.raft(overview);
    page.members(overview);
    page.requests(overview);
    page.disk(overview);
    page.access(overview);
    page.snapshots(overview);
    page.store(overview);
    page.process();
    page.0
}

struct Page(String);

/// Writes a value of a label.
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

    fn head(&mut self, (name, kind, help): (&str, &str, &str)) {
        self.line(&format_args!("# HELP {name} {help}\n# TYPE {name} {kind}"));
    }

    /// A metric that has one number.
    fn one(&mut self, name: &str, help: &str, value: impl Display) {
        self.head((name, kind_of(name), help));
        self.line(&format_args!("{name} {value}"));
    }

    /// A metric that has a number for each value of a label.
    fn each<L: Display, V: Display>(
        &mut self,
        (name, label, help): (&str, &str, &str),
        values: impl IntoIterator<Item = (L, V)>,
    ) {
        self.head((name, kind_of(name), help));
        for (of, value) in values {
            self.line(&format_args!("{name}{{{label}={}}} {value}", quoted(&of)));
        }
    }

    /// A histogram for each value of a label, or one without a label. What was noted is divided by
    /// `unit`.
    fn histogram<'a, const FIRST: u64>(
        &mut self,
        (name, label, help): (&str, &str, &str),
        unit: f64,
        all: impl IntoIterator<Item = (&'a str, &'a Buckets<FIRST>)>,
    ) {
        self.head((name, "histogram", help));
        for (of, buckets) in all {
            let (own, all) = match label {
                "" => (String::new(), String::new()),
                label => (
                    format!("{label}=\"{of}\","),
                    format!("{{{label}=\"{of}\"}}"),
                ),
            };
            for (bound, below) in buckets.cumulative() {
                let bound = bound as f64 / unit;
                self.line(&format_args!(
                    "{name}_bucket{{{own}le=\"{bound}\"}} {below}"
                ));
            }
            let (sum, count) = (buckets.sum() as f64 / unit, buckets.count());
            self.line(&format_args!(
                "{name}_bucket{{{own}le=\"+Inf\"}} {count}\n{name}_sum{all} {sum}\n\
                 {name}_count{all} {count}"
            ));
        }
    }

    fn node(&mut self, overview: &Overview) {
        let status = &overview.status;
        self.head((
            "raftkv_build_info",
            "gauge",
            "Always 1; the labels name the version, the cluster and the node's id.",
        ));
        let version = quoted(&env!("CARGO_PKG_VERSION"));
        let (cluster, id) = (quoted(&status.cluster), quoted(&status.id));
        self.line(&format_args!(
            "raftkv_build_info{{version={version},cluster={cluster},id={id}}} 1"
        ));
        let uptime = status.uptime_ms as f64 / MS;
        self.one(
            "raftkv_uptime_seconds",
            "How long the node has been running.",
            uptime,
        );
    }

    fn raft(&mut self, overview: &Overview) {
        let (status, totals) = (&overview.status, &overview.totals);
        let is_leader = u8::from(status.role == RoleName::Leader);
        let has_leader = u8::from(status.leader.is_some());
        self.one("raftkv_is_leader", "1 if this node leads.", is_leader);
        self.one(
            "raftkv_has_leader",
            "1 if this node knows a leader.",
            has_leader,
        );
        self.one(
            "raftkv_leader_changes_total",
            "How often this node has heard of another leader than the one before.",
            totals.leader_changes,
        );
        self.one(
            "raftkv_elections_total",
            "How often this node has asked for votes.",
            totals.elections,
        );
        self.one("raftkv_term", "The term of this node.", status.term);
        self.one(
            "raftkv_last_index",
            "The last entry of the log.",
            status.last_index,
        );
        let help = "The last entry that is on the disk of this node.";
        self.one("raftkv_durable_index", help, overview.durable);
        let help = "The last entry that this node knows to be committed.";
        self.one("raftkv_commit_index", help, status.commit);
        let help = "The last entry that this node has executed.";
        self.one("raftkv_applied_index", help, status.applied);
    }

    fn members(&mut self, overview: &Overview) {
        let (status, report) = (&overview.status, &overview.members);
        let voters = status.members.len().saturating_sub(status.learners.len());
        self.each(
            (
                "raftkv_members",
                "role",
                "How many members the cluster has.",
            ),
            [("voter", voters), ("learner", status.learners.len())],
        );
        let help = "How many entries of the leader's log another member has not acknowledged. \
                    Only at the leader.";
        let lag = |matched: u64| report.last_index.saturating_sub(matched);
        let members = report.members.iter();
        let members = members.filter(|it| it.id != status.id && !it.is_departing);
        self.each(
            ("raftkv_follower_lag_entries", "follower", help),
            members.clone().map(|it| (it.id, lag(it.matched))),
        );
        let help = "How long another member has not answered. Only at the leader.";
        self.each(
            ("raftkv_follower_silent_seconds", "follower", help),
            members.map(|it| (it.id, it.silent_ms as f64 / MS)),
        );
    }

    fn requests(&mut self, overview: &Overview) {
        let totals = &overview.totals;
        self.head((
            "raftkv_requests_total",
            "counter",
            "Requests by their end. Those that another node must answer end as not_leader.",
        ));
        let executed = totals.executed.iter();
        let executed = executed.map(|(kind, times)| (*kind, "ok", times.count()));
        for (kind, outcome, count) in executed.chain(totals.ended.iter().copied()) {
            let labels = format!("kind=\"{kind}\",outcome=\"{outcome}\"");
            self.line(&format_args!("raftkv_requests_total{{{labels}}} {count}"));
        }
        self.histogram(
            (
                "raftkv_request_duration_seconds",
                "kind",
                "How long executed requests took, from their arrival to the answer.",
            ),
            NS,
            totals.executed.iter().map(|(kind, times)| (*kind, times)),
        );
        let (writes, reads) = overview.waiting;
        self.each(
            (
                "raftkv_requests_waiting",
                "kind",
                "Requests that wait for their end.",
            ),
            [("write", writes), ("read", reads)],
        );
        let help = "Clients that are connected, whatever protocol they speak.";
        self.one("raftkv_clients", help, overview.clients);
        let help = "How long batches took in each stage; see docs/performance.md. The stage sync \
                    is what the disk takes.";
        self.histogram(
            ("raftkv_stage_duration_seconds", "stage", help),
            NS,
            totals.stages.iter().map(|(stage, times)| (*stage, times)),
        );
    }

    fn access(&mut self, overview: &Overview) {
        let access = &overview.status.access;
        let help = "1 if whoever reaches the node may do everything (--insecure).";
        self.one("raftkv_insecure", help, u8::from(access.is_open));
        let help = "For how long the node's certificate is good. Infinite without one that ends.";
        let left = access.certificate_left_s.map(|left| left.to_string());
        let left = left.unwrap_or_else(|| "+Inf".into());
        self.one("raftkv_certificate_left_seconds", help, left);
    }

    fn disk(&mut self, overview: &Overview) {
        let (status, disk) = (&overview.status, &overview.status.disk);
        self.histogram(
            (
                "raftkv_write_entries",
                "",
                "How many entries each write of the log had.",
            ),
            ONE,
            [("", &overview.totals.batches)],
        );
        self.one(
            "raftkv_write_pending_seconds",
            "How long the present write of the log has been under way.",
            disk.write_ms as f64 / MS,
        );
        self.one(
            "raftkv_log_bytes",
            "What the log takes on disk.",
            status.log_bytes,
        );
        if let Some(free) = disk.free_bytes {
            self.one("raftkv_disk_free_bytes", "What is free on the disk.", free);
        }
        let help = "1 if the log cannot grow for lack of space.";
        self.one("raftkv_disk_full", help, u8::from(disk.no_space.is_some()));
        let help = "1 if damage was found in the log or in a snapshot and is not repaired.";
        self.one("raftkv_disk_damaged", help, u8::from(disk.damage.is_some()));
        self.one(
            "raftkv_verified_bytes_total",
            "How much of the log and of snapshots was read again and verified.",
            disk.verified_bytes,
        );
    }

    fn snapshots(&mut self, overview: &Overview) {
        let status = &overview.status;
        self.each(
            (
                "raftkv_snapshots_total",
                "from",
                "Snapshots of the node's own state, and those that a leader has sent.",
            ),
            overview.totals.snapshots,
        );
        let name = "raftkv_snapshot_duration_seconds";
        let help = "How long the node took for a snapshot of its own state: to write it, with the \
                    rests that it takes for the sake of requests, and to make it durable.";
        let times = &overview.totals.snapshot_times;
        self.histogram((name, "", help), MS, [("", times)]);
        let help = "The last entry that the newest snapshot covers.";
        self.one("raftkv_snapshot_index", help, status.snapshot_index);
        let help = "The size of the newest snapshot.";
        self.one("raftkv_snapshot_bytes", help, status.snapshot_bytes);
        let help = "How long ago the newest snapshot was taken.";
        let age = status.snapshot_age_ms as f64 / MS;
        self.one("raftkv_snapshot_age_seconds", help, age);
        let help = "1 if a snapshot is being written.";
        self.one(
            "raftkv_snapshot_pending",
            help,
            u8::from(status.snapshot_pending),
        );
    }

    /// What the store says of itself.
    fn store(&mut self, overview: &Overview) {
        for (gauge, name, help) in GAUGES {
            let mut gauges = overview.status.gauges.iter();
            if let Some((_, value)) = gauges.find(|(known, _)| known == gauge) {
                self.one(name, help, value);
            }
        }
    }

    fn process(&mut self) {
        for (name, help, value) in process::numbers() {
            self.one(name, help, value);
        }
    }
}

/// What only grows has a name that ends so.
fn kind_of(name: &str) -> &'static str {
    match name.ends_with("_total") {
        true => "counter",
        false => "gauge",
    }
}

/// The gauges of the store, by their names in a status: the metric and what it says.
const GAUGES: &[(&str, &str, &str)] = &[
    ("keys", "raftkv_keys", "Keys in the store."),
    (
        "expiring_keys",
        "raftkv_expiring_keys",
        "Keys with a time to live.",
    ),
    (
        "bytes",
        "raftkv_store_bytes",
        "The size of all keys and values.",
    ),
    (
        "sessions",
        "raftkv_sessions",
        "Sessions in which clients number their writes.",
    ),
    (
        "reply_bytes",
        "raftkv_session_reply_bytes",
        "The size of the replies that are kept.",
    ),
    (
        "duplicates",
        "raftkv_session_duplicates_total",
        "Repeated writes that were answered and not executed again.",
    ),
    ("leases", "raftkv_leases", "Leases."),
    (
        "change_bytes",
        "raftkv_history_bytes",
        "The size of the changes that are kept.",
    ),
    (
        "watches",
        "raftkv_watches",
        "Questions of clients that wait for a change.",
    ),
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
