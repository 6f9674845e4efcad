//! The metrics of etcd that have a true equivalent, so that its alerts and dashboards keep working.

use super::{NS, Page};
use crate::audit::NATIVE;
use crate::net::requests::Outcome;
use crate::net::{LocalNode, Overview, Times};
use crate::raft::RoleName;
use crate::wire::replica::gauge;

/// The names of gRPC's status codes, by their numbers.
#[rustfmt::skip]
const CODES: [&str; 17] = [
    "OK", "Canceled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound", "AlreadyExists",
    "PermissionDenied", "ResourceExhausted", "FailedPrecondition", "Aborted", "OutOfRange",
    "Unimplemented", "Internal", "Unavailable", "DataLoss", "Unauthenticated",
];

/// The calls of one gRPC method.
#[derive(Clone, Copy, Default)]
pub(crate) struct MethodCounts {
    /// `/package.Service/Method`.
    pub path: &'static str,
    /// `unary`, `server_stream` or `bidi_stream`.
    pub kind: &'static str,
    pub started: u64,
    /// By status code.
    pub handled: [u64; CODES.len()],
    pub times: Times,
}

impl MethodCounts {
    fn labels(&self) -> String {
        let (service, method) = self.path[1..].split_once('/').unwrap_or_default();
        let kind = self.kind;
        format!("grpc_method=\"{method}\",grpc_service=\"{service}\",grpc_type=\"{kind}\"")
    }
}

/// The writes that have failed for want of a leader, or of its answer. A native client asks any
/// node for the leader, so its redirects do not count.
fn failed_proposals(node: &LocalNode) -> u64 {
    let writes = node.requests.all().filter(|(_, kind, _)| *kind == "write");
    let failed = writes.map(|(protocol, _, counts)| {
        let count = |outcome: Outcome| counts.outcomes[outcome as usize];
        count(Outcome::Unknown) + count(Outcome::NotLeader) * u64::from(protocol != NATIVE)
    });
    failed.sum()
}

impl Page {
    pub(super) fn etcd(&mut self, overview: &Overview, node: Option<&LocalNode>) {
        let status = &overview.status;
        let totals = &overview.totals;
        let store = status.for_database(0);
        let used = store.gauge(gauge::USED_BYTES);
        let flag = |is: bool| Some(u64::from(is));
        let offset = status.gauge(gauge::INDEX_OFFSET).unwrap_or(0);
        let index = |revision: u64| Some(revision.saturating_sub(offset));

        #[rustfmt::skip]
        let values = [
            ("etcd_server_has_leader", "As raftkv_has_leader.", flag(status.leader.is_some())),
            ("etcd_server_is_leader", "As raftkv_is_leader.",
                flag(status.role == RoleName::Leader)),
            ("etcd_server_is_learner", "1 if this node is a learner.",
                flag(status.learners.contains(&status.id))),
            ("etcd_server_leader_changes_seen_total", "As raftkv_leader_changes_total.",
                Some(totals.leader_changes)),
            ("etcd_server_proposals_committed_total", "Committed log entries.",
                index(status.commit)),
            ("etcd_server_proposals_applied_total", "Applied log entries.", index(status.applied)),
            ("etcd_server_proposals_pending", "Writes in flight.", Some(overview.waiting.0 as u64)),
            ("etcd_server_proposals_failed_total", "Writes that found no leader, or timed out.",
                node.map(failed_proposals)),
            ("etcd_server_quota_backend_bytes", "The quota of database 0; absent without one.",
                store.gauge(gauge::QUOTA_BYTES).filter(|bytes| *bytes > 0)),
            ("etcd_mvcc_db_total_size_in_bytes", "What counts against that quota.", used),
            ("etcd_mvcc_db_total_size_in_use_in_bytes", "The same: no file fragments.", used),
            ("etcd_debugging_mvcc_current_revision", "The revision that this node has applied.",
                Some(status.applied)),
        ];
        for (name, help, value) in values {
            self.optional(name, help, value);
        }

        // This is a gauge, but Prometheus reserves its suffix for counters.
        let name = "etcd_debugging_mvcc_keys_total";
        self.head(name, "untyped", "Keys in database 0.");
        // The databases are listed only if one other than database 0 is in use.
        let keys = if status.databases().is_empty() {
            status.gauge(gauge::KEYS)
        } else {
            status.database(0).map(|database| database.keys)
        };
        self.line(&format_args!("{name} {}", keys.unwrap_or(0)));

        let syncs = totals.stages.iter().filter(|(stage, _)| *stage == "sync");
        let name = "etcd_disk_wal_fsync_duration_seconds";
        let help = "The sync stage of raftkv_stage_duration_seconds.";
        self.histogram(name, help, NS, syncs.map(|(_, times)| (String::new(), *times)));

        let name = "etcd_network_peer_round_trip_time_seconds";
        let help = "Round trips of heartbeats, measured while this node leads.";
        let peers = node.into_iter().flat_map(|node| node.api.round_trips());
        let peers = peers.map(|(id, times)| (format!("To=\"{id:x}\""), times));
        self.histogram(name, help, NS, peers);
    }

    pub(super) fn calls(&mut self, calls: &[MethodCounts]) {
        let name = "grpc_server_started_total";
        self.head(name, "counter", "Calls of the etcd API that have begun.");
        for method in calls {
            self.line(&format_args!("{name}{{{}}} {}", method.labels(), method.started));
        }

        let name = "grpc_server_handled_total";
        self.head(name, "counter", "Calls of the etcd API that have ended, by status code.");
        for method in calls {
            let labels = method.labels();
            // A rate misses the first failures unless their series exists before them.
            for (code, count) in CODES.iter().zip(method.handled) {
                self.line(&format_args!("{name}{{grpc_code=\"{code}\",{labels}}} {count}"));
            }
        }

        let unary = calls.iter().filter(|method| method.kind == "unary");
        let help = "Latency of the unary calls of the etcd API.";
        let times = unary.map(|method| (method.labels(), method.times));
        self.histogram("grpc_server_handling_seconds", help, NS, times);
    }
}
