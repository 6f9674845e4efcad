//! Server commands: `CONFIG`, `INFO`, `COMMAND` and `TIME`.

use std::fmt::{Display, Write};

use bytes::Bytes;

use super::connection::REDIS_VERSION;
use super::limits::{check_names, shown};
use super::spec::{Spec, keys_of};
use super::table::{COMMANDS, by_name, find};
use super::{keys as of_keys, scan};
use crate::raft::RoleName;
use crate::redis::client::state::ClientState;
use crate::redis::errors::wrong_arity;
use crate::redis::exec::plan::Plan;
use crate::redis::glob::{MAX_PATTERN, Pattern};
use crate::redis::resp::value::Value;
use crate::redis::slow_log::SlowLog;
use crate::redis::time::now_us;
use crate::wire::client::Status;

const MAXMEMORY: &str = "maxmemory";
const NOTIFY_EVENTS: &str = "notify-keyspace-events";

/// Fixed settings that clients and tools read. Only those of the [`SlowLog`] can change.
const SETTINGS: &[(&str, &str)] = &[
    // Every write is durable on a majority before it is acknowledged.
    ("appendfsync", "always"),
    ("appendonly", "yes"),
    ("cluster-enabled", "no"),
    ("databases", "1"),
    ("maxclients", "4096"),
    (MAXMEMORY, "0"),
    ("maxmemory-policy", "noeviction"),
    // All events, on both the keyspace and keyevent channels.
    (NOTIFY_EVENTS, "AKE"),
    ("proto-max-bulk-len", "8388608"),
    ("requirepass", ""),
    ("save", ""),
    ("tcp-keepalive", "0"),
    ("timeout", "0"),
];

/// `CONFIG GET pattern...`, `CONFIG SET name value...`
pub fn config(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let value = match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
        (b"GET", patterns) if !patterns.is_empty() => {
            get(client, patterns).unwrap_or_else(|error| error)
        }
        (b"SET", _) if let Err(error) = client.check_admin() => error,
        (b"SET", pairs) if !pairs.is_empty() => set(&client.server.slow_log, pairs),
        (b"RESETSTAT", []) => Value::OK,
        (b"REWRITE", []) => Value::error("ERR The server is running without a config file"),
        _ => return Plan::UnknownSubcommand,
    };
    value.into()
}

/// `CONFIG GET`
fn get(client: &ClientState, patterns: &[Bytes]) -> Result<Value, Value> {
    check_names(patterns.len(), "patterns")?;
    if patterns.iter().map(Bytes::len).sum::<usize>() > MAX_PATTERN {
        let error = format!("ERR the patterns are limited to {MAX_PATTERN} bytes together");
        return Err(Value::error(error));
    }
    let compile = |text: &Bytes| Pattern::new(&text.to_ascii_lowercase());
    let patterns: Vec<Pattern> = patterns.iter().map(compile).collect::<Result<_, _>>()?;
    let is_wanted = |name: &str| patterns.iter().any(|it| it.matches(name.as_bytes()));
    let quota = || (client.server.context.look)().status.gauge("quota_bytes");
    let fixed = SETTINGS.iter().map(|(name, value)| match *name {
        MAXMEMORY if is_wanted(name) => (*name, quota().unwrap_or(0).to_string()),
        _ => (*name, value.to_string()),
    });
    let all = fixed.chain(client.server.slow_log.settings());
    let found = all.filter(|(name, _)| is_wanted(name));
    Ok(Value::map(
        found.map(|(name, value)| (name, Value::text(value))),
    ))
}

/// `CONFIG SET`. Most settings accept only their current value.
fn set(slow_log: &SlowLog, args: &[Bytes]) -> Value {
    let (pairs, rest) = args.as_chunks::<2>();
    if !rest.is_empty() {
        return wrong_arity("config|set");
    }
    for [name, value] in pairs {
        let name = String::from_utf8_lossy(shown(name)).to_ascii_lowercase();
        if let Some(done) = slow_log.set(&name, value) {
            match done {
                Ok(()) => continue,
                Err(why) => return not_set(&name, &why),
            }
        }
        let known = SETTINGS.iter().find(|(known, _)| *known == name);
        match known {
            None => {
                return Value::error(format!(
                    "ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
                ));
            }
            // Subscribers commonly set this first. It is ignored: all events are always on.
            Some((NOTIFY_EVENTS, _)) => {
                const KINDS: &str = "Ag$lshzxeKEtmdn";
                if !value.iter().all(|kind| KINDS.as_bytes().contains(kind)) {
                    let why = format!("Invalid event class character. Use '{KINDS}'.");
                    return not_set(&name, &why);
                }
            }
            Some((MAXMEMORY, _)) if &value[..] != b"0" => {
                return not_set(&name, "the quota is set with kvcli quota");
            }
            Some((_, present)) if present.as_bytes() != &value[..] => {
                return not_set(&name, "can't set immutable config");
            }
            Some(_) => {}
        }
    }
    Value::OK
}

fn not_set(name: &str, why: &str) -> Value {
    Value::error(format!(
        "ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"
    ))
}

/// `TIME`
pub fn time(_: &mut ClientState, _: &[Bytes]) -> Plan {
    let now = now_us();
    let parts = [now / 1_000_000, now % 1_000_000];
    Value::Array(parts.map(|part| Value::text(part.to_string())).into()).into()
}

/// `SCAN cursor ...`
pub fn scan(client: &mut ClientState, args: &[Bytes]) -> Plan {
    scan::scan(&client.server.cursors, client.info.principal(), args)
}

/// `OBJECT subcommand key`
pub fn object(_: &mut ClientState, args: &[Bytes]) -> Plan {
    of_keys::object(args)
}

/// `MEMORY USAGE key`
pub fn memory(_: &mut ClientState, args: &[Bytes]) -> Plan {
    of_keys::memory(args)
}

/// `INFO [section...]`
pub fn info(client: &mut ClientState, args: &[Bytes]) -> Plan {
    if let Err(error) = check_names(args.len() - 1, "sections") {
        return error.into();
    }
    let wanted: Vec<Vec<u8>> = args[1..]
        .iter()
        .map(|arg| arg.to_ascii_lowercase())
        .collect();
    let clients = client.server.clients().len();
    let stats = info_lines(&[
        (
            "total_connections_received",
            &client.server.total_connections(),
        ),
        ("total_commands_processed", &client.server.commands()),
    ]);
    Plan::status(move |status| {
        let is_all = |arg: &Vec<u8>| [&b"all"[..], b"default", b"everything"].contains(&&arg[..]);
        let mut text = String::new();
        for (name, lines) in sections(status, clients, &stats) {
            let is_named = wanted
                .iter()
                .any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
            if wanted.is_empty() || is_named || wanted.iter().any(is_all) {
                let gap = if text.is_empty() { "" } else { "\r\n" };
                // Writing into memory does not fail.
                let _ = write!(text, "{gap}# {name}\r\n{lines}");
            }
        }
        Value::Text(text)
    })
}

/// The sections of `INFO`, each with its lines.
fn sections(status: &Status, clients: usize, stats: &str) -> [(&'static str, String); 8] {
    let gauge = |name| status.gauge(name).unwrap_or(0);
    let keyspace = match gauge("keys") {
        0 => String::new(),
        keys => {
            let expires = gauge("expiring_keys");
            format!("db0:keys={keys},expires={expires},avg_ttl=0\r\n")
        }
    };
    let dataset = gauge("bytes");
    [
        ("Server", about_server(status)),
        (
            "Clients",
            info_lines(&[("connected_clients", &clients), ("blocked_clients", &0)]),
        ),
        (
            "Memory",
            info_lines(&[
                ("used_memory", &gauge("used_bytes")),
                ("used_memory_dataset", &dataset),
                ("maxmemory", &gauge("quota_bytes")),
                ("maxmemory_policy", &"noeviction"),
            ]),
        ),
        ("Persistence", about_disk(status)),
        ("Stats", stats.to_owned()),
        ("Replication", replication(status)),
        ("Raft", about_raft(status)),
        ("Keyspace", keyspace),
    ]
}

fn info_lines(pairs: &[(&str, &dyn Display)]) -> String {
    let lines = pairs
        .iter()
        .map(|(name, value)| format!("{name}:{value}\r\n"));
    lines.collect()
}

fn about_server(status: &Status) -> String {
    let uptime = status.uptime_ms / 1000;
    info_lines(&[
        ("redis_version", &REDIS_VERSION),
        ("redis_mode", &"standalone"),
        ("raftkv_version", &env!("CARGO_PKG_VERSION")),
        ("os", &std::env::consts::OS),
        ("arch_bits", &usize::BITS),
        ("process_id", &std::process::id()),
        ("uptime_in_seconds", &uptime),
        ("uptime_in_days", &(uptime / 86400)),
    ])
}

fn about_disk(status: &Status) -> String {
    let is_full = status.disk.no_space.is_some();
    info_lines(&[
        ("loading", &0),
        ("rdb_bgsave_in_progress", &u8::from(status.snapshot_pending)),
        ("aof_enabled", &1),
        ("aof_last_write_status", &if is_full { "err" } else { "ok" }),
    ])
}

fn about_raft(status: &Status) -> String {
    let leader = status
        .leader
        .map_or("none".to_string(), |leader| leader.to_string());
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
    ])
}

/// Clients that look for a master find the leader.
fn replication(status: &Status) -> String {
    let mut lines = String::new();
    let others = status.members.iter().filter(|(id, _)| *id != status.id);
    let split = crate::redis::failover::host_and_port;
    // Writing into memory does not fail, here and below.
    if status.role == RoleName::Leader {
        let _ = write!(
            lines,
            "role:master\r\nconnected_slaves:{}\r\n",
            others.clone().count()
        );
        for (number, (id, address)) in others.enumerate() {
            let (host, port) = split(address);
            let state = if status.active.contains(id) {
                "online"
            } else {
                "wait_bgsave"
            };
            let _ = write!(
                lines,
                "slave{number}:ip={host},port={port},state={state},offset={},lag=0\r\n",
                status.commit
            );
        }
    } else {
        let leader = status
            .members
            .iter()
            .find(|(id, _)| Some(*id) == status.leader);
        let (host, port) = leader.map_or(("?".into(), 0), |(_, address)| split(address));
        let link = if leader.is_some() { "up" } else { "down" };
        let follows: [(&str, &dyn Display); 7] = [
            ("role", &"slave"),
            ("master_host", &host),
            ("master_port", &port),
            ("master_link_status", &link),
            ("slave_repl_offset", &status.applied),
            ("slave_read_only", &0),
            ("connected_slaves", &0),
        ];
        lines += &info_lines(&follows);
    }
    let _ = write!(lines, "master_repl_offset:{}\r\n", status.commit);
    lines
}

/// `COMMAND [COUNT | LIST | INFO name... | DOCS name... | GETKEYS command...]`
pub fn command(_: &mut ClientState, args: &[Bytes]) -> Plan {
    let Some(part) = args.get(1) else {
        return Value::Array(COMMANDS.iter().map(described).collect()).into();
    };
    let names = &args[2..];
    let value = match (&part.to_ascii_uppercase()[..], names) {
        (b"COUNT", []) => Value::Int(COMMANDS.len() as i64),
        (b"LIST", []) => Value::Array(COMMANDS.iter().map(|spec| Value::text(spec.name)).collect()),
        (b"INFO" | b"DOCS", _) if let Err(error) = check_names(names.len(), "names") => error,
        (b"INFO", []) => Value::Array(COMMANDS.iter().map(described).collect()),
        (b"INFO", names) => {
            let found = names.iter().map(|name| by_name(name));
            Value::Array(
                found
                    .map(|it| it.map_or(Value::NullArray, described))
                    .collect(),
            )
        }
        (b"DOCS", names) => {
            let is_wanted = |spec: &&Spec| {
                let name = spec.name.as_bytes();
                names.is_empty() || names.iter().any(|it| it.eq_ignore_ascii_case(name))
            };
            Value::map(
                COMMANDS
                    .iter()
                    .filter(is_wanted)
                    .map(|spec| (spec.name, documented(spec))),
            )
        }
        (b"GETKEYS", args) if !args.is_empty() => match find(args) {
            Ok(spec) => {
                let keys = keys_of(spec, args).cloned().map(Value::Bulk);
                match keys.collect::<Vec<_>>() {
                    keys if keys.is_empty() => Value::error("ERR The command has no key arguments"),
                    keys => Value::Array(keys),
                }
            }
            Err(_) => Value::error("ERR Invalid command specified"),
        },
        _ => return Plan::UnknownSubcommand,
    };
    value.into()
}

fn described(spec: &Spec) -> Value {
    let simple = |text: &str| Value::Simple(text.to_string().into());
    let (first, last, step) = spec.keys;
    let category = |name: &str| simple(&format!("@{name}"));
    let kind = if spec.flags.contains(&"write") {
        "write"
    } else {
        "read"
    };
    Value::Array(vec![
        Value::text(spec.name),
        Value::Int(spec.arity),
        Value::Set(spec.flags.iter().map(|flag| simple(flag)).collect()),
        Value::Int(first),
        Value::Int(last),
        Value::Int(step),
        Value::Set(vec![category(kind), category(spec.group)]),
        Value::Array(Vec::new()),
        Value::Array(Vec::new()),
        Value::Array(Vec::new()),
    ])
}

fn documented(spec: &Spec) -> Value {
    Value::map([
        ("summary", Value::text(spec.summary)),
        ("since", Value::text("1.0.0")),
        ("group", Value::text(spec.group)),
        ("complexity", Value::text("")),
        ("arguments", arguments(spec.syntax)),
    ])
}

/// The argument descriptions from which `redis-cli` builds its hints.
fn arguments(args: &str) -> Value {
    let mut depth = 0;
    let ends = |letter| {
        match letter {
            '[' => depth += 1,
            ']' => depth -= 1,
            _ => {}
        }
        letter == ' ' && depth == 0
    };
    let args = args.split(ends).filter(|arg| !arg.is_empty());
    let described = args.map(|arg| {
        let inner = arg.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        let flags = inner.map(|_| Value::Simple("optional".into()));
        Value::map([
            ("name", Value::text(inner.unwrap_or(arg))),
            ("type", Value::text("string")),
            ("flags", Value::Set(flags.into_iter().collect())),
        ])
    });
    Value::Array(described.collect())
}
