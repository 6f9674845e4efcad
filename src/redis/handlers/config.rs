//! `CONFIG`. To add a setting, add a row to [`SETTINGS`].

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use super::limits::check_names;
use super::maxmemory;
use crate::kv::redis::request::{Job, Mode};
use crate::redis::client::state::ClientState;
use crate::redis::plan::Plan;
use crate::redis::router::only_reply;
use crate::redis::server::Server;
use crate::redis::{denials, slow_log};
use crate::resp::glob::{MAX_PATTERN, Pattern};
use crate::resp::number::integer;
use crate::resp::{Value, shown, wrong_arity};
use crate::wire::replica::gauge;

/// How a setting is read and changed.
enum Setting {
    /// Accepts only this value.
    Fixed(&'static str),
    /// Accepts only its current value. The text says where the setting is changed.
    Elsewhere(fn(&Server) -> String, &'static str),
    /// An integer of this node, with its bounds.
    Number(RangeInclusive<i64>, fn(&Server) -> i64, fn(&Server, i64)),
    /// The second function validates a value, and returns the change without making it.
    Custom(fn(&Server) -> String, fn(&[u8]) -> Result<Change, String>),
    /// A size at which Redis changes an encoding, with its default. Tuning guides set these. Here
    /// they can be set and read, and have no effect.
    Threshold(i64),
}

use Setting::{Custom, Elsewhere, Fixed, Number, Threshold};

/// A validated change. `CONFIG SET` makes its changes only if all of them are valid.
enum Change {
    None,
    /// Changes this node.
    Local(Box<dyn FnOnce(&Server) + Send>),
    /// Changes the whole cluster.
    Shared(maxmemory::Pair),
}

/// Redis lets a script run on after this time. Here it is stopped, so a client must not lower it.
const SCRIPT_TIME_LIMIT: Setting =
    Elsewhere(|server| gauge(server, gauge::SCRIPT_TIME_LIMIT_MS), "kvnode --script-time-limit");

#[rustfmt::skip]
const SETTINGS: &[(&str, Setting)] = &[
    ("acllog-max-len", Number(0..=denials::MAX_CAPACITY,
        |server| server.records.denials.capacity(), |server, len| server.records.denials.set_capacity(len))),
    // Every write is durable on a majority before it is acknowledged.
    ("appendfsync", Fixed("always")),
    ("appendonly", Fixed("yes")),
    ("bind", Elsewhere(|server| server.context.listens.ip().to_string(), "kvnode --listen")),
    ("busy-reply-threshold", SCRIPT_TIME_LIMIT),
    ("cluster-enabled", Fixed("no")),
    ("daemonize", Fixed("no")),
    ("databases", Fixed("16")),
    ("hash-max-listpack-entries", Threshold(128)),
    ("hash-max-listpack-value", Threshold(64)),
    ("hll-sparse-max-bytes", Fixed("3000")),
    ("io-threads", Elsewhere(|server| gauge(server, gauge::IO_THREADS), "kvnode --io-threads")),
    ("latency-monitor-threshold", Number(0..=i64::MAX,
        |server| server.records.spikes.threshold_ms(), |server, ms| server.records.spikes.set_threshold_ms(ms))),
    ("latency-tracking", Custom(
        |server| if server.records.stats.tracks_latencies() { "yes" } else { "no" }.into(), tracking)),
    ("latency-tracking-info-percentiles", Custom(shown_percentiles, percentiles)),
    ("list-compress-depth", Threshold(0)),
    ("list-max-listpack-size", Threshold(-2)),
    ("lua-time-limit", SCRIPT_TIME_LIMIT),
    ("maxclients", Elsewhere(|server| gauge(server, gauge::MAX_CLIENTS), "kvnode --max-clients")),
    ("maxmemory", Custom(|server| gauge(server, gauge::QUOTA_BYTES),
        |value| maxmemory::check_size(value).map(Change::Shared))),
    ("maxmemory-policy", Custom(maxmemory::policy,
        |value| maxmemory::check_policy(value).map(Change::Shared))),
    ("notify-keyspace-events",
        Custom(|server| server.notifier.keyspace_events.text(), keyspace_events)),
    ("port", Elsewhere(|server| server.context.listens.port().to_string(), "kvnode --listen")),
    ("proto-max-bulk-len", Fixed("8388608")),
    ("replicaof", Elsewhere(|_| String::new(), "kvnode --join")),
    ("requirepass", Elsewhere(|_| String::new(), "kvcli user")),
    ("save", Elsewhere(|_| String::new(), "kvnode --snapshot-log-bytes")),
    ("set-max-intset-entries", Threshold(512)),
    ("set-max-listpack-entries", Threshold(128)),
    ("set-max-listpack-value", Threshold(64)),
    ("slaveof", Elsewhere(|_| String::new(), "kvnode --join")),
    ("slowlog-log-slower-than", Number(-1..=i64::MAX,
        |server| server.records.slow_log.limit_us(), |server, us| server.records.slow_log.set_limit_us(us))),
    ("slowlog-max-len", Number(0..=slow_log::MAX_LENGTH,
        |server| server.records.slow_log.capacity(), |server, len| server.records.slow_log.set_capacity(len))),
    ("stream-node-max-bytes", Threshold(4096)),
    ("stream-node-max-entries", Threshold(100)),
    ("tcp-keepalive", Fixed("30")),
    ("timeout", Number(0..=i32::MAX as i64, |server| server.upkeep.timeout_s.load(Relaxed),
        |server, seconds| server.upkeep.timeout_s.store(seconds, Relaxed))),
    ("tracking-table-max-keys", Number(0..=i64::MAX,
        |server| server.tracked_keys.max_len() as i64, super::caching::limit_keys)),
    ("zset-max-listpack-entries", Threshold(128)),
    ("zset-max-listpack-value", Threshold(64)),
];

impl Change {
    fn local(change: impl FnOnce(&Server) + Send + 'static) -> Self {
        Self::Local(Box::new(change))
    }
}

impl Setting {
    fn value(&self, name: &str, server: &Server) -> String {
        match self {
            Fixed(value) => value.to_string(),
            Elsewhere(get, _) | Custom(get, _) => get(server),
            Number(_, get, _) => get(server).to_string(),
            Threshold(default) => {
                let set = server.thresholds.lock();
                set.get(name).unwrap_or(default).to_string()
            }
        }
    }

    fn check(&self, name: &'static str, server: &Server, value: &[u8]) -> Result<Change, String> {
        let number = || integer(value).ok_or("argument couldn't be parsed into an integer");
        match self {
            Fixed(_) | Elsewhere(..) if self.value(name, server).as_bytes() == value => {
                Ok(Change::None)
            }
            Fixed(_) => Err("can't set immutable config".into()),
            Elsewhere(_, how) => Err(format!("can't set immutable config: use {how}")),
            Number(bounds, _, set) => {
                let number = number()?;
                let set = *set;
                if !bounds.contains(&number) {
                    let (least, most) = (bounds.start(), bounds.end());
                    return Err(format!("argument must be between {least} and {most} inclusive"));
                }
                Ok(Change::local(move |server| set(server, number)))
            }
            Custom(_, check) => check(value),
            Threshold(_) => {
                let number = number()?;
                Ok(Change::local(move |server| {
                    server.thresholds.lock().insert(name, number);
                }))
            }
        }
    }
}

fn gauge(server: &Server, name: &str) -> String {
    let status = server.context.api.status();
    status.gauge(name).unwrap_or(0).to_string()
}

fn keyspace_events(value: &[u8]) -> Result<Change, String> {
    let classes = String::from_utf8_lossy(value).parse()?;
    Ok(Change::local(move |server| server.notifier.keyspace_events.set(classes)))
}

fn tracking(value: &[u8]) -> Result<Change, String> {
    let is_on = value.eq_ignore_ascii_case(b"yes");
    if !is_on && !value.eq_ignore_ascii_case(b"no") {
        return Err("argument must be 'yes' or 'no'".into());
    }
    Ok(Change::local(move |server| server.records.stats.track_latencies(is_on)))
}

fn shown_percentiles(server: &Server) -> String {
    let all = server.records.stats.percentiles.lock();
    all.iter().map(f64::to_string).collect::<Vec<_>>().join(" ")
}

fn percentiles(value: &[u8]) -> Result<Change, String> {
    // `INFO` searches each command's histogram once for each percentile.
    const MOST: usize = 16;
    let parse =
        |word: &str| word.parse().ok().filter(|percentile| (0.0..=100.0).contains(percentile));
    let text = str::from_utf8(value).ok().filter(|text| text.len() <= 32 * MOST);
    let all: Option<Vec<f64>> = text.and_then(|text| text.split_whitespace().map(parse).collect());
    let all = all.filter(|all| all.len() <= MOST);
    let all = all.ok_or(format!("argument must be up to {MOST} numbers between 0 and 100"))?;

    Ok(Change::local(|server| *server.records.stats.percentiles.lock() = all))
}

/// `CONFIG GET pattern...`, `CONFIG SET name value...`
pub fn config(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let value = match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
        (b"GET", patterns) if !patterns.is_empty() => {
            let found = get(&client.server, patterns).unwrap_or_else(|error| error);
            return maxmemory::get(client, found);
        }
        (b"SET" | b"RESETSTAT", pairs) if let Err(error) = client.check_admin() => {
            maxmemory::record_denial(client, pairs, &error);
            error
        }
        (b"SET", pairs) if !pairs.is_empty() => return set(client, pairs),
        (b"RESETSTAT", []) => {
            super::info::reset(&client.server);
            Value::OK
        }
        (b"REWRITE", []) => Value::error("ERR The server is running without a config file"),
        _ => return Plan::UnknownSubcommand,
    };
    value.into()
}

/// `CONFIG GET`
fn get(server: &Server, patterns: &[Bytes]) -> Result<Value, Value> {
    check_names(patterns.len(), "patterns")?;
    if patterns.iter().map(Bytes::len).sum::<usize>() > MAX_PATTERN {
        let error = format!("ERR the patterns are limited to {MAX_PATTERN} bytes together");
        return Err(Value::error(error));
    }

    let compile = |text: &Bytes| Pattern::new(&text.to_ascii_lowercase());
    let patterns: Vec<Pattern> = patterns.iter().map(compile).collect::<Result<_, _>>()?;

    let mut found = Vec::new();
    for (name, setting) in SETTINGS {
        let has_old_name = matches!(setting, Threshold(_)) && name.contains("listpack");
        let old_name = has_old_name.then(|| name.replace("listpack", "ziplist"));
        let is_wanted = |name: &&str| patterns.iter().any(|glob| glob.matches(name.as_bytes()));
        for alias in [Some(*name), old_name.as_deref()].into_iter().flatten().filter(is_wanted) {
            found.push((Value::text(alias), Value::text(setting.value(name, server))));
        }
    }
    Ok(Value::Map(found))
}

/// `CONFIG SET`
fn set(client: &ClientState, args: &[Bytes]) -> Plan {
    let changes = match changes(&client.server, args) {
        Ok(changes) => changes,
        Err(error) => return error.into(),
    };

    let mut local = Vec::new();
    let mut shared = Vec::new();
    for change in changes {
        match change {
            Change::None => {}
            Change::Local(change) => local.push(change),
            Change::Shared(pair) => shared.push(pair),
        }
    }

    let server = client.server.clone();
    match maxmemory::set(client, shared) {
        // The store may refuse its part, so this node's settings wait for the reply.
        Plan::Call(call) if !local.is_empty() && !client.is_in_exec() => {
            Plan::job(client, Job::of(Mode::Pipeline, [call]), move |result| {
                let reply = only_reply(result);
                if reply.error_text().is_none() {
                    local.into_iter().for_each(|change| change(&server));
                }
                reply
            })
        }
        plan => {
            local.into_iter().for_each(|change| change(&server));
            plan
        }
    }
}

/// Validates the names and values of `CONFIG SET`.
fn changes(server: &Server, args: &[Bytes]) -> Result<Vec<Change>, Value> {
    let (pairs, rest) = args.as_chunks::<2>();
    if !rest.is_empty() {
        return Err(wrong_arity("config|set"));
    }

    let mut changes = Vec::new();
    let mut seen = BTreeSet::new();
    for [name, value] in pairs {
        let name = String::from_utf8_lossy(shown(name)).to_ascii_lowercase();
        // Redis still accepts the former names.
        let current = name.replace("ziplist", "listpack");
        let Some((known, setting)) = SETTINGS.iter().find(|(known, _)| *known == current) else {
            return Err(Value::error(format!(
                "ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
            )));
        };

        let change = if seen.insert(known) {
            setting.check(known, server, value)
        } else {
            Err("duplicate parameter".into())
        };
        changes.push(change.map_err(|why| {
            Value::error(format!(
                "ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"
            ))
        })?);
    }
    Ok(changes)
}
