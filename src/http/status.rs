//! What a node says of itself: as JSON, and whether it serves. And which pages may read that.

use serde_json::{Value, json};

use super::names::host;
use super::request::Request;
use crate::client::CallError;
use crate::net::{Home, Overview, Times};
use crate::raft::NodeId;
use crate::users::{By, Grant, Users, Who};
use crate::wire::client::{Answer, Doubt};
use crate::wire::json::fields;
use crate::wire::members::MemberReport;
use crate::wire::replica::gauge;

/// What a node knows: of itself what `kvcli -o json status` has, of the members how far they are,
/// and how many requests it has executed.
pub fn json(home: &Home, overview: &Overview) -> Value {
    let (status, report) = (&overview.status, &overview.members);
    let offset = status.gauge(gauge::INDEX_OFFSET).unwrap_or(0);
    let member = |(id, address): &(NodeId, String)| {
        let its = report.members.iter().find(|member| member.id == *id);
        let of = |part: fn(&MemberReport) -> u64| its.map(part);
        json!({
            "id": id,
            "address": address,
            "votes": !status.learners.contains(id),
            "matched": of(|it| it.matched).map(|index| index + offset),
            "silent_ms": of(|it| it.silent_ms),
        })
    };
    let mut all = fields(status);
    all.insert("id".into(), json!(status.id));
    all.insert("version".into(), json!(env!("CARGO_PKG_VERSION")));
    let members: Vec<Value> = status.members.iter().map(member).collect();
    all.insert("members".into(), json!(members));
    all.insert("http_port".into(), json!(home.admin.map(|it| it.port())));
    all.insert("durable".into(), json!(overview.durable));
    all.insert("change".into(), json!(report.blocker));
    all.insert("clients".into(), json!(overview.clients));
    let executed = overview.totals.executed.iter();
    let requests = executed.map(|(kind, times)| (kind.to_string(), durations(times)));
    all.insert("requests".into(), Value::Object(requests.collect()));
    all.into()
}

/// How many requests took how long since the start: for each bound in nanoseconds how many did not
/// take longer. Two answers tell what was in between.
fn durations(times: &Times) -> Value {
    let buckets: Vec<_> = times.cumulative().collect();
    json!({"count": times.count(), "sum_ns": times.sum(), "buckets": buckets})
}

/// One thing that must be so for a node to serve.
pub struct Check {
    /// What is checked.
    pub name: &'static str,
    /// What was found, and whether it is right.
    pub result: Result<String, String>,
}

/// Whether a node serves, by what the leader has answered to a read.
pub fn checks(overview: &Overview, answer: Result<Answer, CallError>) -> [Check; 2] {
    let status = &overview.status;
    let leader = match status.leader {
        Some(id) => Ok(format!("node {id} leads term {}", status.term)),
        None => Err("this node knows none: is a majority of the voters up?".to_string()),
    };
    let read = match answer {
        Ok(Answer::Reply(_)) => Ok("a majority has confirmed one".to_string()),
        Ok(Answer::NotLeader(refusal)) => {
            Err(format!("node {} was asked and does not lead", refusal.id))
        }
        Ok(Answer::Busy) => Err("the leader has too much to do".to_string()),
        Ok(Answer::Unknown(Doubt::Timeout)) | Err(CallError::Lost(_)) => {
            Err("no majority has confirmed one in time".to_string())
        }
        Ok(Answer::Unknown(_)) => Err("the leader has lost its office".to_string()),
        Ok(Answer::Invalid(why) | Answer::NoSpace(why)) => Err(why),
        Ok(_) => Err("the leader has answered something else".to_string()),
        Err(CallError::NotSent(why)) => Err(format!("the leader cannot be asked: {why}")),
    };
    let check = |name, result| Check { name, result };
    [check("leader", leader), check("read", read)]
}

/// Who the client is, and what the user may do. Without users everybody may do everything.
pub fn user(users: &Users, by: By, request: &Request) -> Value {
    if by.user().is_some_and(|id| Who::User(id).is_provisional()) {
        let name = request.login.as_ref().map(|login| &login.user);
        return json!({"user": name, "grants": []});
    }
    let user = by.user().and_then(|id| users.get(id));
    let grant = |grant: &Grant| {
        let prefix = String::from_utf8_lossy(&grant.prefix);
        json!({"right": grant.right.to_string(), "prefix": prefix})
    };
    let grants = user.map(|user| user.grants.iter().map(grant).collect::<Vec<_>>());
    json!({"user": user.map(|user| &user.name), "grants": grants})
}

/// The page that may read an answer, and change keys: one that a member serves, by the member's
/// name or by the one that the client has for this machine. Programs of all others are refused by
/// the browser that runs them. Otherwise any page in the world could look at a cluster that the
/// reader's browser reaches.
pub fn reader(
    home: &Home,
    overview: &Overview,
    (request, is_encrypted): (&Request, bool),
) -> Option<String> {
    let origin = request.origin.as_ref()?;
    let (scheme, place) = origin.split_once("://")?;
    // What came without encryption may have been changed on its way.
    if is_encrypted && scheme != "https" {
        return None;
    }
    // Members that serve HTTP apart have the same port for it.
    let apart = home.admin.map(|admin| admin.port().to_string());
    let is_of = |address: &str| {
        let port = apart.as_deref().or(port(address));
        let hosts = [machine(&request.host), machine(address)];
        port == self::port(place) && hosts.contains(&machine(place))
    };
    let mut members = overview.status.members.iter();
    let is_member = members.any(|(_, address)| is_of(address));
    (is_member || place == request.host).then(|| origin.clone())
}

fn port(address: &str) -> Option<&str> {
    address.rsplit_once(':').map(|(_, port)| port)
}

/// The machine of an address. This machine has many names.
fn machine(place: &str) -> &str {
    match host(place) {
        "[::1]" => "localhost",
        name if name.starts_with("127.") => "localhost",
        name => name,
    }
}
