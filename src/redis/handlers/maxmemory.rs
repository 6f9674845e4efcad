//! `maxmemory` and `maxmemory-policy`, the settings of `CONFIG` that the whole cluster shares.

use bytes::Bytes;

use crate::audit::{Event, REDIS, Record};
use crate::kv::keyspace::eviction::Policy;
use crate::redis::client::state::ClientState;
use crate::redis::plan::Plan;
use crate::redis::server::Server;
use crate::resp::Value;

const MAXMEMORY: &str = "maxmemory";
const POLICY: &str = "maxmemory-policy";

/// A setting's name and its validated value.
pub type Pair = [Bytes; 2];

const UNITS: [(&str, u64); 8] = [
    ("", 1),
    ("b", 1),
    ("k", 1000),
    ("kb", 1 << 10),
    ("m", 1_000_000),
    ("mb", 1 << 20),
    ("g", 1_000_000_000),
    ("gb", 1 << 30),
];

/// Parses a size with the units of Redis.
fn size(text: &[u8]) -> Option<u64> {
    let (digits, unit) =
        text.split_at(text.iter().take_while(|byte| byte.is_ascii_digit()).count());
    let mut units = UNITS.iter();
    let (_, factor) = units.find(|(name, _)| unit.eq_ignore_ascii_case(name.as_bytes()))?;
    let number: u64 = str::from_utf8(digits).ok()?.parse().ok()?;
    let bytes = number.checked_mul(*factor)?;
    i64::try_from(bytes).is_ok().then_some(bytes)
}

pub fn check_size(value: &[u8]) -> Result<Pair, String> {
    let bytes = size(value).ok_or("argument must be a memory value")?;
    Ok([MAXMEMORY.into(), bytes.to_string().into()])
}

pub fn check_policy(value: &[u8]) -> Result<Pair, String> {
    let policy = Policy::named(value).map_err(|why| format!("argument(s) {why}"))?;
    Ok([POLICY.into(), policy.name().into()])
}

/// The policy as this node last applied it.
pub fn policy(server: &Server) -> String {
    let gauge = server.context.api.status().gauge(Policy::GAUGE);
    Policy::from_gauge(gauge).name().into()
}

/// Records a denied `CONFIG SET` that names one of these settings. The leader never sees it.
pub fn record_denial(client: &ClientState, args: &[Bytes], error: &Value) {
    let names = |setting: &str| {
        let mut names = args.iter().step_by(2);
        names.any(|name| name.eq_ignore_ascii_case(setting.as_bytes()))
    };
    if let Value::Error(error) = error
        && (names(MAXMEMORY) || names(POLICY))
    {
        let info = &client.info;
        let users = client.server.context.api.users();
        let record = Record::new(Event::Quota, info.principal(), &users).with("action", "set");
        let record = record.client(info.conn.address(), REDIS);
        record.refused_by_redis(error).write();
    }
}

/// Completes a `CONFIG SET` with its changes to shared settings.
pub fn set(client: &ClientState, mut changes: Vec<Pair>) -> Plan {
    if changes.is_empty() {
        return Value::OK.into();
    }

    // The leader writes the audit record.
    let address = client.info.conn.address().to_string();
    changes.push(["client".into(), address.into()]);
    call(client, "setmemory", changes)
}

/// Completes a `CONFIG GET` that has found `reply` at this node. If the client asks for shared
/// settings only, the leader answers, because this node may not have applied the client's
/// `CONFIG SET` yet. Other requests, and those at a node without a leader, must work without a
/// quorum.
pub fn get(client: &ClientState, reply: Value) -> Plan {
    let shared = |pair: &(Value, Value)| match pair {
        (Value::Bulk(name), Value::Bulk(value)) if name == MAXMEMORY || name == POLICY => {
            Some([name.clone(), value.clone()])
        }
        _ => None,
    };

    if let Value::Map(found) = &reply
        && let Some(pairs) = found.iter().map(shared).collect::<Option<Vec<_>>>()
        && !pairs.is_empty()
        && client.server.context.api.has_leader()
    {
        return call(client, "getmemory", pairs);
    }
    reply.into()
}

fn call(client: &ClientState, command: &'static str, pairs: Vec<Pair>) -> Plan {
    let arguments = pairs.into_iter().flatten();
    Plan::Call(client.call([command.into()].into_iter().chain(arguments).collect()))
}
