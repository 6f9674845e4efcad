//! `INFO` and `TIME`.

use std::cell::OnceCell;
use std::fmt::{Display, Write};
use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use super::caching::trackings;
use super::connection::REDIS_VERSION;
use super::limits::check_names;
use super::memory::{Usage, human, ratio};
use super::process;
use crate::kv::keyspace::eviction::Policy;
use crate::kv::redis::request::DATABASES;
use crate::net::Overview;
use crate::raft::RoleName;
use crate::redis::client::state::ClientState;
use crate::redis::plan::Plan;
use crate::redis::server::Server;
use crate::redis::time::{now_us, random_number};
use crate::resp::Value;
use crate::wire::client::Status;
use crate::wire::replica::gauge::{self, EXPIRING_KEYS, KEYS, MAX_CLIENTS, MEAN_TTL_MS};

/// `TIME`, by the cluster's clock.
pub fn time(client: &mut ClientState, _: &[Bytes]) -> Plan {
    Plan::Call(client.call(vec!["clock".into()]))
}

/// `INFO [section...]`
pub fn info(client: &mut ClientState, args: &[Bytes]) -> Plan {
    if let Err(error) = check_names(args.len() - 1, "sections") {
        return error.into();
    }

    let server = &client.server;
    let mut text = String::new();
    // Job queues check `maxmemory_policy`, which must be the one that applies to their keys.
    let status = server.context.api.status().for_database(client.info.database());
    let node = Node { status, overview: OnceCell::new() };

    let is_named =
        |name: &str| args[1..].iter().any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = is_named("all") || is_named("everything");
    let wants_default = args.len() == 1 || is_named("default");
    for (name, lines) in SECTIONS {
        if wants_all || is_named(name) || wants_default && !ON_REQUEST.contains(name) {
            let gap = if text.is_empty() { "" } else { "\r\n" };
            // Writing into memory does not fail.
            let _ = write!(text, "{gap}# {name}\r\n{}", lines(server, &node));
        }
    }

    Value::Text(text).into()
}

/// The counters of the store that `INFO stats` shows, by the names of their gauges.
const STORE_COUNTERS: [&str; 2] = ["expired_keys", "evicted_keys"];

/// `CONFIG RESETSTAT`
pub fn reset(server: &Server) {
    let status = server.context.api.status();
    let baselines = STORE_COUNTERS.map(|name| (name, status.gauge(name).unwrap_or(0)));
    server.records.stats.reset(baselines.into());
    server.upkeep.reset_peak_memory();
}

/// The figures that the sections of one reply share.
struct Node {
    status: Status,
    overview: OnceCell<Overview>,
}

impl Node {
    /// An overview sums up all latencies, so only the first section that needs one builds it.
    fn overview(&self, server: &Server) -> &Overview {
        self.overview.get_or_init(|| server.context.api.overview())
    }
}

type Section = fn(&Server, &Node) -> String;

#[rustfmt::skip]
const SECTIONS: &[(&str, Section)] = &[
    ("Server", |server, node| about_server(server, &node.status)),
    ("Clients", |server, node| clients(server, &node.status)),
    ("Memory", |server, node| memory(server, &node.status)),
    ("Persistence", persistence),
    ("Stats", |server, node| stats(server, &node.status)),
    ("Replication", replication),
    ("CPU", |server, _| cpu(server)),
    ("Modules", |_, _| String::new()),
    ("Commandstats", |server, _| command_stats(server)),
    ("Errorstats", |server, _| error_stats(server)),
    ("Latencystats", |server, _| latency_stats(server)),
    ("Cluster", |_, _| info_lines(&[("cluster_enabled", &0)])),
    ("Raft", |_, node| about_raft(&node.status)),
    ("Keyspace", |_, node| keyspace(&node.status)),
];

/// The sections that `INFO` without arguments leaves out.
const ON_REQUEST: [&str; 2] = ["Commandstats", "Latencystats"];

/// Identifies this run of the process, as 40 hex digits.
static RUN_ID: LazyLock<String> = LazyLock::new(|| {
    let [a, b, c] = [(); 3].map(|()| random_number());
    format!("{a:016x}{b:016x}{:08x}", c >> 32)
});

fn clients(server: &Server, status: &Status) -> String {
    let all = server.clients();
    let watched = all.iter().map(|client| client.watched.lock().keys.len());
    let watched: Vec<usize> = watched.filter(|keys| *keys > 0).collect();
    info_lines(&[
        ("connected_clients", &all.len()),
        ("maxclients", &status.gauge(MAX_CLIENTS).unwrap_or(0)),
        ("blocked_clients", &all.iter().filter(|client| client.is_blocked()).count()),
        ("total_blocking_keys", &server.notifier.blocking_keys.count()),
        ("total_blocking_keys_on_nokey", &server.notifier.blocking_keys.count_of_groups()),
        ("watching_clients", &watched.len()),
        ("total_watched_keys", &watched.iter().sum::<usize>()),
        ("tracking_clients", &trackings(server).count()),
        ("pubsub_clients", &all.iter().filter(|client| client.has_subscribed()).count()),
    ])
}

fn memory(server: &Server, status: &Status) -> String {
    let gauge = |name| status.gauge(name).unwrap_or(0);
    let usage = Usage::of(server, status);
    let percent = |part, whole| format!("{:.2}%", 100.0 * ratio(part, whole));
    let sizes = [
        ("used_memory", usage.used),
        ("used_memory_rss", usage.resident),
        ("used_memory_peak", usage.peak),
        ("total_system_memory", gauge(gauge::MEMORY_LIMIT_BYTES)),
        ("maxmemory", usage.quota),
    ];
    let sizes =
        sizes.map(|(name, bytes)| format!("{name}:{bytes}\r\n{name}_human:{}\r\n", human(bytes)));

    let policy = Policy::from_gauge(status.gauge(Policy::GAUGE));
    let fragmentation = format!("{:.2}", ratio(usage.resident, usage.used));
    let details = info_lines(&[
        ("maxmemory_policy", &policy.name()),
        ("used_memory_peak_perc", &percent(usage.used, usage.peak)),
        ("used_memory_overhead", &usage.overhead()),
        ("used_memory_dataset", &usage.dataset),
        ("used_memory_dataset_perc", &percent(usage.dataset, usage.used)),
        ("number_of_cached_scripts", &gauge(gauge::SCRIPTS)),
        ("mem_fragmentation_ratio", &fragmentation),
        ("mem_fragmentation_bytes", &usage.unaccounted()),
        ("mem_clients_normal", &usage.clients),
        // A deleted value leaves `used_memory` at once.
        ("lazyfree_pending_objects", &0),
    ]);
    sizes.concat() + &details
}

fn stats(server: &Server, status: &Status) -> String {
    let stats = &server.records.stats;
    let rates = *server.upkeep.rates.lock();
    let kbps = |bytes: f64| format!("{:.2}", bytes / 1024.0);
    let store_lines = STORE_COUNTERS.map(|name| {
        let count = stats.since_reset(name, status.gauge(name).unwrap_or(0));
        format!("{name}:{count}\r\n")
    });

    let prefixes: usize = trackings(server).map(|tracking| tracking.prefix_count()).sum();
    let node_lines = info_lines(&[
        ("total_connections_received", &stats.connections.get()),
        ("total_commands_processed", &stats.executed()),
        ("instantaneous_ops_per_sec", &rates.commands.round()),
        ("total_net_input_bytes", &stats.input_bytes.get()),
        ("total_net_output_bytes", &stats.output_bytes.load(Relaxed)),
        ("instantaneous_input_kbps", &kbps(rates.input_bytes)),
        ("instantaneous_output_kbps", &kbps(rates.output_bytes)),
        ("rejected_connections", &stats.rejected_connections.get()),
        ("keyspace_hits", &stats.hits.get()),
        ("keyspace_misses", &stats.misses.get()),
        ("tracking_total_keys", &server.tracked_keys.len()),
        ("tracking_total_items", &server.tracked_keys.len()),
        ("tracking_total_prefixes", &prefixes),
        ("total_error_replies", &stats.error_replies.get()),
        ("acl_access_denied_auth", &stats.denied_logins.get()),
        ("acl_access_denied_cmd", &stats.denied_commands.get()),
        ("acl_access_denied_key", &stats.denied_keys.get()),
        ("acl_access_denied_channel", &stats.denied_channels.get()),
    ]);
    node_lines + &store_lines.concat()
}

fn cpu(server: &Server) -> String {
    let lines = process::cpu_times(server.main_thread.get().expect("a client asks"))
        .map(|(name, seconds)| format!("{name}:{seconds:.6}\r\n"));
    lines.collect()
}

fn command_stats(server: &Server) -> String {
    let lines = server.records.stats.commands(|name, calls| {
        Some(format!(
            "cmdstat_{name}:calls={},usec={},usec_per_call={:.2},rejected_calls={},\
             failed_calls={}\r\n",
            calls.executed,
            calls.micros,
            ratio(calls.micros, calls.executed),
            calls.rejected,
            calls.failed
        ))
    });
    lines.into_values().collect()
}

fn error_stats(server: &Server) -> String {
    let errors = server.records.stats.errors().into_iter();
    errors.map(|(code, count)| format!("errorstat_{code}:count={count}\r\n")).collect()
}

fn latency_stats(server: &Server) -> String {
    let percentiles = server.records.stats.percentiles.lock().clone();
    let lines = server.records.stats.commands(|name, calls| {
        let latencies = calls.latencies.as_ref().filter(|_| !percentiles.is_empty())?;
        let shown = |percentile: &f64| {
            format!("p{percentile}={}.000", latencies.value_at_percentile(*percentile))
        };
        let shown: Vec<_> = percentiles.iter().map(shown).collect();
        Some(format!("latency_percentiles_usec_{name}:{}\r\n", shown.join(",")))
    });
    lines.into_values().collect()
}

fn keyspace(status: &Status) -> String {
    let lines = (0..DATABASES).filter_map(|number| {
        let prefix = if number == 0 { String::new() } else { format!("db{number}_") };
        let keys = status.gauge(&format!("{prefix}{KEYS}")).filter(|keys| *keys > 0)?;
        let expires = status.gauge(&format!("{prefix}{EXPIRING_KEYS}")).unwrap_or(0);
        let ttl = status.gauge(&format!("{prefix}{MEAN_TTL_MS}")).unwrap_or(0);
        Some(format!("db{number}:keys={keys},expires={expires},avg_ttl={ttl}\r\n"))
    });
    lines.collect()
}

fn info_lines(pairs: &[(&str, &dyn Display)]) -> String {
    let mut lines = String::with_capacity(40 * pairs.len());
    for (name, value) in pairs {
        lines.extend([name, ":"]);
        // Writing into memory does not fail.
        let _ = write!(lines, "{value}\r\n");
    }
    lines
}

fn about_server(server: &Server, status: &Status) -> String {
    let uptime = status.uptime_ms / 1000;
    info_lines(&[
        ("redis_version", &REDIS_VERSION),
        ("redis_mode", &"standalone"),
        ("raftkv_version", &env!("CARGO_PKG_VERSION")),
        ("os", &std::env::consts::OS),
        ("arch_bits", &usize::BITS),
        ("process_id", &std::process::id()),
        ("run_id", &*RUN_ID),
        ("tcp_port", &server.context.listens.port()),
        ("server_time_usec", &now_us()),
        ("uptime_in_seconds", &uptime),
        ("uptime_in_days", &(uptime / 86400)),
    ])
}

/// A snapshot stands for both Redis's dump and its log rewrite.
fn persistence(server: &Server, node: &Node) -> String {
    let status = &node.status;
    let saves = &server.saves;
    let outcome = |has_failed| if has_failed { "err" } else { "ok" };
    let is_saving = u8::from(status.snapshot_pending);
    let [(_, taken), _] = node.overview(server).totals.snapshots;
    let unsaved = status.applied.saturating_sub(status.snapshot_index);
    info_lines(&[
        ("loading", &0),
        ("async_loading", &0),
        ("rdb_changes_since_last_save", &unsaved),
        ("rdb_bgsave_in_progress", &is_saving),
        ("rdb_last_save_time", &saves.last_save_s(status)),
        ("rdb_last_bgsave_status", &outcome(saves.has_failed())),
        ("rdb_saves", &taken),
        ("aof_enabled", &1),
        ("aof_rewrite_in_progress", &is_saving),
        ("aof_rewrite_scheduled", &0),
        ("aof_last_bgrewrite_status", &outcome(saves.has_failed())),
        ("aof_last_write_status", &outcome(status.disk.no_space.is_some())),
        ("aof_current_size", &status.log_bytes),
        ("aof_base_size", &status.snapshot_bytes),
    ])
}

fn about_raft(status: &Status) -> String {
    let leader = status.leader.map_or("none".to_string(), |leader| leader.to_string());
    let last_write = status.gauge(gauge::LAST_WRITE).unwrap_or(status.applied);
    info_lines(&[
        ("raft_id", &status.id),
        ("raft_cluster", &status.cluster),
        ("raft_role", &status.role),
        ("raft_term", &status.term),
        ("raft_leader", &leader),
        ("raft_members", &status.members.len()),
        ("raft_commit", &status.commit),
        ("raft_applied", &status.applied),
        ("raft_log_bytes", &status.log_bytes),
        ("raft_snapshot_index", &status.snapshot_index),
        ("raft_last_write", &last_write),
    ])
}

fn replication(server: &Server, node: &Node) -> String {
    let status = &node.status;
    let mut lines = String::new();
    let others = status.members.iter();
    let others = others.filter(|(id, _)| *id != status.id && status.active.contains(id));
    let split = crate::redis::failover::host_and_port;
    // Writing into memory does not fail, here and below.
    if !server.has_actual_role {
        lines += "role:master\r\nconnected_slaves:0\r\n";
    } else if status.role == RoleName::Leader {
        let _ = write!(lines, "role:master\r\nconnected_slaves:{}\r\n", others.clone().count());
        let members = &node.overview(server).members.members;
        for (number, (id, address)) in others.enumerate() {
            let (host, port) = split(address);
            let progress = members.iter().find(|member| member.id == *id);
            let (offset, lag) =
                progress.map_or((0, 0), |member| (member.matched, member.silent_ms / 1000));
            let _ = write!(
                lines,
                "slave{number}:ip={host},port={port},state=online,offset={},lag={lag}\r\n",
                offset.min(status.commit)
            );
        }
    } else {
        let leader = status.routes().iter().find(|(id, _)| Some(*id) == status.leader);
        let (host, port) = leader.map_or(("?".into(), 0), |(_, address)| split(address));
        let link = if leader.is_some() { "up" } else { "down" };
        lines += &info_lines(&[
            ("role", &"slave"),
            ("master_host", &host),
            ("master_port", &port),
            ("master_link_status", &link),
            ("slave_repl_offset", &status.applied),
            ("slave_read_only", &0),
            ("connected_slaves", &0),
        ]);
    }

    let _ = write!(lines, "master_repl_offset:{}\r\n", status.commit);
    lines
}
