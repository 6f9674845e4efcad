//! `MEMORY STATS`, `MEMORY DOCTOR`, and the memory figures that they share with `INFO`.

use bytes::Bytes;

use crate::redis::client::state::ClientState;
use crate::redis::plan::Plan;
use crate::redis::server::Server;
use crate::resp::Value;
use crate::wire::client::Status;
use crate::wire::replica::gauge;

/// Sizes in bytes.
pub struct Usage {
    /// What counts against the quota.
    pub used: u64,
    pub peak: u64,
    /// The keys and values alone.
    pub dataset: u64,
    /// The process's resident set.
    pub resident: u64,
    /// 0 if there is none.
    pub quota: u64,
    /// The output that Redis clients have yet to read.
    pub clients: u64,
}

impl Usage {
    pub fn of(server: &Server, status: &Status) -> Self {
        let gauge = |name| status.gauge(name).unwrap_or(0);
        let used = gauge(gauge::USED_BYTES);
        let clients = server.clients();
        Self {
            used,
            peak: server.upkeep.peak_memory(used),
            dataset: gauge(gauge::BYTES),
            resident: crate::memory::process::resident_bytes().unwrap_or(0),
            quota: gauge(gauge::QUOTA_BYTES),
            clients: clients.iter().map(|client| client.conn.queued() as u64).sum(),
        }
    }

    pub fn overhead(&self) -> u64 {
        self.used.saturating_sub(self.dataset)
    }

    pub fn unaccounted(&self) -> i64 {
        self.resident as i64 - self.used as i64
    }
}

/// `part` divided by `whole`; 0 if that is 0.
pub fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 }
}

/// A size as Redis shows it to people.
pub fn human(bytes: u64) -> String {
    match bytes.max(1).ilog2() / 10 {
        0 => format!("{bytes}B"),
        power => format!(
            "{:.2}{}",
            bytes as f64 / (1_u64 << (10 * power)) as f64,
            char::from(b"KMGTPE"[power as usize - 1])
        ),
    }
}

/// `MEMORY STATS`
pub fn stats(client: &mut ClientState, _: &[Bytes]) -> Plan {
    let status = client.server.context.api.status();
    let usage = Usage::of(&client.server, &status);

    let is_key_count = |name: &str| {
        let database = name.strip_prefix("db").and_then(|rest| rest.split_once('_'));
        database.map_or(name, |(_, rest)| rest) == "keys"
    };
    let counts = status.gauges.iter().filter(|(name, _)| is_key_count(name));
    let keys: u64 = counts.map(|(_, count)| count).sum();

    let int = |number: u64| Value::Int(number as i64);
    let percentage = |part, whole| Value::Double(100.0 * ratio(part, whole));
    Value::map([
        ("peak.allocated", int(usage.peak)),
        ("total.allocated", int(usage.used)),
        ("clients.normal", int(usage.clients)),
        ("overhead.total", int(usage.overhead())),
        ("keys.count", int(keys)),
        ("keys.bytes-per-key", int(usage.used.checked_div(keys).unwrap_or(0))),
        ("dataset.bytes", int(usage.dataset)),
        ("dataset.percentage", percentage(usage.dataset, usage.used)),
        ("peak.percentage", percentage(usage.used, usage.peak)),
        ("fragmentation", Value::Double(ratio(usage.resident, usage.used))),
        ("fragmentation.bytes", Value::Int(usage.unaccounted())),
    ])
    .into()
}

/// `MEMORY DOCTOR`
pub fn doctor(client: &mut ClientState, _: &[Bytes]) -> Plan {
    let usage = Usage::of(&client.server, &client.server.context.api.status());
    let share = match usage.quota {
        0 => "and has no quota".into(),
        quota => {
            let percent = 100.0 * ratio(usage.used, quota);
            format!("{percent:.0}% of its quota of {}", human(quota))
        }
    };

    let used = human(usage.used);
    let resident = human(usage.resident);
    Value::Text(format!(
        "The store takes {used}, {share}. The process takes {resident}.\n\
         kvcli doctor checks all nodes, and kvcli quota changes the quota.\n"
    ))
    .into()
}
