//! The content of `/status`, `/readyz` and `/user`, and the CORS origin check.

use serde_json::{Value, json};

use super::hosts::host;
use super::request::Request;
use crate::client::CallError;
use crate::health::{self, Health};
use crate::kv::keyspace::eviction::Policy;
use crate::net::{NodeContext, Overview, Times};
use crate::raft::NodeId;
use crate::users::{ConnectionIdentity, Grant, Principal, Users};
use crate::wire::client::{Answer, Status, UnknownCause};
use crate::wire::json::fields;
use crate::wire::members::{MemberReport, MembersReport};
use crate::wire::replica::gauge;
use crate::wire::usage::DatabaseUsage;

/// The node's `kvcli -o json status` fields, plus health, member progress and latencies.
pub fn json(context: &NodeContext, overview: &Overview) -> Value {
    let mut object = of_reports(&overview.status, &overview.members);
    object["version"] = json!(env!("CARGO_PKG_VERSION"));
    object["http_port"] = json!(context.admin.map(|admin| admin.port()));
    object["durable"] = json!(overview.durable);
    object["clients"] = json!(overview.clients);
    let executed = overview.totals.executed.iter();
    let requests = executed.map(|(kind, times)| (kind.to_string(), durations(times)));
    object["requests"] = Value::Object(requests.collect());
    object
}

/// The fields that follow from a node's native reports.
pub fn of_reports(status: &Status, report: &MembersReport) -> Value {
    let offset = status.gauge(gauge::INDEX_OFFSET).unwrap_or(0);
    let member = |(id, address): &(NodeId, String)| {
        let entry = report.members.iter().find(|member| member.id == *id);
        let of = |part: fn(&MemberReport) -> u64| entry.map(part);
        json!({
            "id": id,
            "address": address,
            "votes": !status.learners.contains(id),
            "matched": of(|progress| progress.matched).map(|index| index + offset),
            "silent_ms": of(|progress| progress.silent_ms),
        })
    };

    let mut object = fields(status);
    object.insert("id".into(), json!(status.id));
    let members: Vec<Value> = status.members.iter().map(member).collect();
    object.insert("members".into(), json!(members));
    object.insert("health".into(), Health::seen_by(status).json());
    object.insert("keys".into(), json!(status.keys()));
    let is_near_quota = health::near_quota(status).is_some();
    object.insert("near_quota".into(), json!(is_near_quota));

    let database = |usage: &DatabaseUsage| {
        let policy = Policy::from_gauge(usage.policy.or(status.gauge(Policy::GAUGE)));
        let is_near_quota = health::near_its_quota(&status.for_database(usage.number)).is_some();
        json!({
            "db": usage.number,
            "keys": usage.keys,
            "used": usage.used,
            "quota": usage.quota,
            "policy": policy.name(),
            "near_quota": is_near_quota,
        })
    };
    let databases = status.databases().iter().map(database).collect();
    object.insert("databases".into(), databases);

    object.insert("change".into(), json!(report.blocker));
    object.into()
}

/// A cumulative latency histogram since startup, with bounds in nanoseconds.
fn durations(times: &Times) -> Value {
    let buckets: Vec<_> = times.cumulative().collect();
    json!({"count": times.count(), "sum_ns": times.sum(), "buckets": buckets})
}

/// One readiness check.
pub struct Check {
    pub name: &'static str,
    pub result: Result<String, String>,
}

/// The readiness checks, given the result of the read on the leader.
pub fn checks(overview: &Overview, answer: Result<Answer, CallError>) -> [Check; 2] {
    let status = &overview.status;
    let health = Health::seen_by(status);
    let leader = match status.leader {
        _ if health.state.is_data_loss() => {
            let advice = health.advice().unwrap_or_default();
            Err(format!("{}: {advice}", health.summary()))
        }
        Some(id) => Ok(format!("node {id} leads term {}", status.term)),
        None => Err("no known leader: is a majority of the voters up?".to_string()),
    };

    let read = match answer {
        Ok(Answer::Reply(_)) => Ok("confirmed by a quorum".to_string()),
        Ok(Answer::NotLeader(refusal)) => Err(format!("node {} is not the leader", refusal.id)),
        Ok(Answer::Busy) => Err("the leader is overloaded".to_string()),
        Ok(Answer::Unknown(UnknownCause::Timeout)) | Err(CallError::Lost(_)) => {
            Err("timed out waiting for a quorum".to_string())
        }
        Ok(Answer::Unknown(_)) => Err("leadership was lost".to_string()),
        Ok(Answer::Invalid(why) | Answer::NoSpace(why)) => Err(why),
        Ok(_) => Err("unexpected reply from the leader".to_string()),
        Err(CallError::NotSent(why)) => Err(format!("cannot reach the leader: {why}")),
    };

    let check = |name, result| Check { name, result };
    [check("leader", leader), check("read", read)]
}

/// The client's user and permissions. Both are null while authentication is off.
pub fn user(users: &Users, principal: Principal, request: &Request) -> Value {
    if principal.user().is_some_and(|id| ConnectionIdentity::User(id).is_provisional()) {
        let name = request.login.as_ref().map(|login| &login.user);
        return json!({"user": name, "grants": []});
    }

    let user = principal.user().and_then(|id| users.get(id));
    let grant = |grant: &Grant| {
        let prefix =
            String::from_utf8_lossy(grant.key_prefix().map_or(&[][..], |prefix| &prefix[..]));
        json!({"right": grant.right_name(), "prefix": prefix})
    };
    let grants = user.map(|user| {
        let limited = users.database_grants(user.id).iter().map(|scoped| {
            let mut object = grant(&scoped.grant);
            object["db"] = scoped.database.into();
            object
        });
        Vec::from_iter(user.grants.iter().map(grant).chain(limited))
    });
    json!({"user": user.map(|user| &user.name), "grants": grants})
}

/// The request's origin, if it may read responses and change keys. Only pages served by a member
/// qualify, under the member's name or the requested host name. Otherwise any site could use a
/// cluster that the visitor's browser reaches.
pub fn allowed_origin(
    context: &NodeContext,
    overview: &Overview,
    request: &Request,
    is_encrypted: bool,
) -> Option<String> {
    let origin = request.origin.as_ref()?;
    let (scheme, authority) = origin.split_once("://")?;
    // A page served without TLS may have been tampered with.
    if is_encrypted && scheme != "https" {
        return None;
    }

    // All members are assumed to use the same admin port.
    let admin_port = context.admin.map(|admin| admin.port().to_string());
    let is_of = |address: &str| {
        let port = admin_port.as_deref().or(port(address));
        let hosts = [machine(&request.host), machine(address)];
        port == self::port(authority) && hosts.contains(&machine(authority))
    };

    let is_member = overview.status.members.iter().any(|(_, address)| is_of(address));
    (is_member || authority == request.host).then(|| origin.clone())
}

fn port(address: &str) -> Option<&str> {
    address.rsplit_once(':').map(|(_, port)| port)
}

/// The host of an address, with loopback addresses normalised to `localhost`.
fn machine(address: &str) -> &str {
    match host(address) {
        "[::1]" => "localhost",
        name if name.starts_with("127.") => "localhost",
        name => name,
    }
}
