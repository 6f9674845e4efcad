//! Keys and a node's status as JSON, shared by `kvcli -o json` and the HTTP API.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Map, Value, json};

use super::client::{Stage, Status};
use super::replica::release::Release;

/// Returns bytes as a JSON string, or as base64 if they are not UTF-8.
pub fn text(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => json!({"base64": BASE64_STANDARD.encode(bytes)}),
    }
}

/// All status fields except the id.
pub fn fields(status: &Status) -> Map<String, Value> {
    let mut fields = Map::new();
    fields.insert("cluster".into(), json!(status.cluster));
    fields.insert("role".into(), json!(status.role.to_string()));
    fields.insert("leader".into(), json!(status.leader));
    fields.insert("release".into(), json!(Release::of(status).map(|release| release.to_string())));
    for (name, number) in numbers(status) {
        fields.insert(name.into(), json!(number));
    }

    let gauges = status.gauges.iter();
    let gauges: Map<_, _> = gauges.map(|(name, number)| (name.clone(), json!(number))).collect();
    fields.insert("active".into(), json!(status.active));
    fields.insert("free_bytes".into(), json!(status.disk.free_bytes));
    fields.insert("insecure".into(), json!(status.access.is_open));
    let certificate_left_s = status.access.certificate_left_s;
    fields.insert("certificate_left_s".into(), json!(certificate_left_s));
    fields.insert("snapshot_pending".into(), json!(status.snapshot_pending));

    let sending = status
        .sending
        .iter()
        .map(|(to, received, bytes)| json!({"to": to, "received": received, "bytes": bytes}));
    fields.insert("sending".into(), sending.collect());
    fields.insert("gauges".into(), gauges.into());
    fields.insert("stages".into(), stages(&status.stages));

    for (name, message) in trouble(status) {
        fields.insert(name.into(), json!(message));
    }
    fields
}

/// The numbers of a status, by their names.
pub fn numbers(status: &Status) -> impl Iterator<Item = (&'static str, u64)> + use<> {
    [
        ("term", status.term),
        ("commit", status.commit),
        ("applied", status.applied),
        ("last_index", status.last_index),
        ("log_bytes", status.log_bytes),
        ("first_index", status.first_index),
        ("snapshot_index", status.snapshot_index),
        ("snapshot_bytes", status.snapshot_bytes),
        ("snapshot_age_ms", status.snapshot_age_ms),
        ("snapshot_written", status.snapshot_written),
        ("level", status.cluster_version.into()),
        ("newest_level", status.max_version.into()),
        ("uptime_ms", status.uptime_ms),
        ("write_ms", status.disk.write_ms),
        ("verified_bytes", status.disk.verified_bytes),
        ("verified_times", status.disk.verified_times),
    ]
    .into_iter()
}

/// The node's disk problems, by JSON key.
pub fn trouble(status: &Status) -> Vec<(&'static str, &str)> {
    let no_space = status.disk.no_space.iter().map(|why| ("no_space", why));
    let damage = status.disk.damage.iter().map(|what| ("damage", what));
    let trouble = no_space.chain(damage);
    trouble.map(|(name, text)| (name, text.as_str())).collect()
}

/// All stages of a node as JSON, with times in nanoseconds. Stages through which no batch passed
/// are included.
fn stages(stages: &[Stage]) -> Value {
    let stages = stages.iter().map(|stage| {
        json!({
            "name": stage.name,
            "count": stage.count,
            "p50_ns": stage.p50_ns,
            "p99_ns": stage.p99_ns,
            "max_ns": stage.max_ns,
        })
    });
    stages.collect()
}
