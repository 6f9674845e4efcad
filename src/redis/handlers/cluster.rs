//! Leader discovery (`CLUSTER`, `ROLE`, `SENTINEL`), `WAIT` and `RAFT`.

use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::raft::{NodeId, RoleName};
use crate::redis::client::state::ClientState;
use crate::redis::failover::host_and_port;
use crate::redis::plan::Plan;
use crate::redis::waits::Wait;
use crate::resp::Value;
use crate::resp::hash_slot::{SLOTS, slot};
use crate::resp::number::{integer, integer_arg, timeout_arg};
use crate::wire::client::{Answer, Ask, Status};

/// The Redis Cluster node id: 40 hex digits.
fn node_name(id: NodeId) -> String {
    format!("{id:040x}")
}

/// A member is reported as down once the leader has not heard it for this long.
const DOWN_AFTER_MS: u64 = 2000;

/// Builds a reply from this node's status and the members that are down. Only a leader knows any.
fn with_health(
    client: &ClientState,
    to_reply: impl FnOnce(&Status, &[NodeId]) -> Value + Send + 'static,
) -> Plan {
    let overview = client.server.context.api.overview();
    let members = overview.members.members.iter();
    let down = members.filter(|member| member.silent_ms >= DOWN_AFTER_MS);
    let mut down: Vec<NodeId> = down.map(|member| member.id).collect();
    let to_reply = move |status: &Status| {
        down.retain(|id| status.role == RoleName::Leader && !status.active.contains(id));
        to_reply(status, &down)
    };

    // Only `--open-sentinel` admits such a client, and the node would deny it the status.
    if client.needs_auth() {
        return to_reply(&overview.status).into();
    }
    Plan::status(to_reply)
}

/// The leader. A sole founder counts before its first election, because it holds commands until
/// then, and clients that discover no primary fail to connect.
fn primary(status: &Status) -> Option<NodeId> {
    let is_alone = matches!(status.members[..], [(id, _)] if id == status.id);
    status.leader.or((status.term == 0 && is_alone).then_some(status.id))
}

/// The members, the leader first; `None` without a leader.
fn leader_first(status: &Status) -> Option<Vec<(NodeId, String)>> {
    let leader = primary(status)?;
    let mut members = status.routes().to_vec();
    members.retain(|(_, address)| !address.is_empty());
    members.sort_by_key(|(id, _)| (*id != leader, *id));
    let is_known = members.first().is_some_and(|(id, _)| *id == leader);
    is_known.then_some(members)
}

/// The leader's host and port.
fn leader_address(status: &Status) -> Option<(String, i64)> {
    leader_first(status).map(|members| host_and_port(&members[0].1))
}

/// Begins with the error of Redis, which clients search for. JuiceFS takes an error with the words
/// "cluster mode" for Redis Cluster.
const NO_CLUSTER: &str = "ERR This instance has cluster support disabled: start the nodes with \
                          --redis-role actual to enable it";

/// `CLUSTER subcommand ...`
pub fn cluster(client: &mut ClientState, args: &[Bytes]) -> Plan {
    if !client.server.has_actual_role {
        return Value::error(NO_CLUSTER).into();
    }

    let subcommand = args[1].to_ascii_uppercase();
    // Not `NODES`, which plain clients send too. A Cluster client that uses it is served as well.
    client.is_cluster_aware |= matches!(&subcommand[..], b"SLOTS" | b"SHARDS");
    match (&subcommand[..], &args[2..]) {
        (b"SLOTS", []) => with_health(client, slots),
        (b"SHARDS", []) => with_health(client, shards),
        (b"NODES", []) => with_health(client, |status, down| Value::Text(nodes(status, down))),
        // A plain client such as JuiceFS takes an answer for Redis Cluster. That has only database
        // 0, so the client would look for its keys there.
        (b"INFO", []) if client.info.database() != 0 => {
            Value::error("ERR This instance has cluster support disabled outside database 0").into()
        }
        (b"INFO", []) => Plan::status(|status| Value::Text(info(status))),
        (b"MYID", []) => Plan::status(|status| Value::text(node_name(status.id))),
        (b"KEYSLOT", [key]) => Value::Int(slot(key).into()).into(),
        _ => Plan::UnknownSubcommand,
    }
}

fn slots(status: &Status, down: &[NodeId]) -> Value {
    let Some(members) = leader_first(status) else {
        return Value::Array(Vec::new());
    };

    let up = members.into_iter().filter(|(id, _)| !down.contains(id));
    let nodes = up.map(|(id, address)| {
        let (host, port) = host_and_port(&address);
        Value::Array(vec![
            Value::text(host),
            Value::Int(port),
            Value::text(node_name(id)),
            Value::Array(Vec::new()),
        ])
    });

    let range = [Value::Int(0), Value::Int(i64::from(SLOTS) - 1)];
    Value::Array(vec![Value::Array(range.into_iter().chain(nodes).collect())])
}

fn shards(status: &Status, down: &[NodeId]) -> Value {
    let Some(members) = leader_first(status) else {
        return Value::Array(Vec::new());
    };

    let nodes = members.into_iter().enumerate().map(|(index, (id, address))| {
        let (host, port) = host_and_port(&address);
        Value::map([
            ("id", Value::text(node_name(id))),
            ("port", Value::Int(port)),
            ("ip", Value::text(host.clone())),
            ("endpoint", Value::text(host)),
            ("role", Value::text(if index == 0 { "master" } else { "replica" })),
            ("replication-offset", Value::Int(status.commit as i64)),
            ("health", Value::text(if down.contains(&id) { "failed" } else { "online" })),
        ])
    });

    let range = [Value::Int(0), Value::Int(i64::from(SLOTS) - 1)];
    Value::Array(vec![Value::map([
        ("slots", Value::Array(range.into())),
        ("nodes", Value::Array(nodes.collect())),
    ])])
}

fn nodes(status: &Status, down: &[NodeId]) -> String {
    let members = leader_first(status).unwrap_or_default();
    let leader = members.first().map(|(id, _)| node_name(*id)).unwrap_or_default();

    let lines = members.into_iter().enumerate().map(|(index, (id, address))| {
        let own = if id == status.id { "myself," } else { "" };
        let name = node_name(id);
        let (host, port) = host_and_port(&address);
        let (role, master, slots) = match index {
            0 => ("master", "-", " 0-16383"),
            _ => ("slave", &*leader, ""),
        };
        let (fail, link) =
            if down.contains(&id) { (",fail", "disconnected") } else { ("", "connected") };

        let flags = format!("{own}{role}{fail}");
        let term = status.term;
        format!("{name} {host}:{port}@{port} {flags} {master} 0 0 {term} {link}{slots}\n")
    });
    lines.collect()
}

fn info(status: &Status) -> String {
    let has_leader = leader_first(status).is_some();
    let (state, slots) = if has_leader { ("ok", SLOTS) } else { ("fail", 0) };
    format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{slots}\r\ncluster_slots_ok:{slots}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{}\r\n\
         cluster_size:1\r\ncluster_current_epoch:{}\r\ncluster_my_epoch:{}\r\n",
        status.members.len(),
        status.term,
        status.term
    )
}

/// `ROLE`
pub fn role(client: &mut ClientState, _: &[Bytes]) -> Plan {
    let has_actual_role = client.server.has_actual_role;
    Plan::status(move |status| {
        let commit = status.commit as i64;
        if !has_actual_role || primary(status) == Some(status.id) {
            let others = status.routes().iter();
            let others = others.filter(|(id, _)| has_actual_role && *id != status.id);
            let others = others.map(|(_, address)| {
                let (host, port) = host_and_port(address);
                let parts = [host, port.to_string(), commit.to_string()];
                Value::Array(parts.map(Value::text).into())
            });
            let others = Value::Array(others.collect());
            return Value::Array(vec![Value::text("master"), Value::Int(commit), others]);
        }

        let leader = leader_address(status);
        let state = if leader.is_some() { "connected" } else { "connect" };
        let (host, port) = leader.unwrap_or_default();
        Value::Array(vec![
            Value::text("slave"),
            Value::text(host),
            Value::Int(port),
            Value::text(state),
            Value::Int(status.applied as i64),
        ])
    })
}

/// `SENTINEL subcommand ...`: acts as a sentinel for this cluster, under any master name.
pub fn sentinel(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let master_name = args.get(2).cloned().unwrap_or_default();
    match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
        (b"GET-MASTER-ADDR-BY-NAME", [_]) => with_health(client, |status, _| {
            leader_address(status).map_or(Value::NullArray, |(host, port)| {
                Value::Array([host, port.to_string()].map(Value::text).into())
            })
        }),
        (b"MASTERS", []) => with_health(client, |status, _| masters(status)),
        (b"MASTER", [_]) => with_health(client, move |status, _| {
            let master = listed(status, &master_name, Listing::Master, &[]).pop();
            master.unwrap_or(Value::error("ERR No such master with that name"))
        }),
        (b"REPLICAS" | b"SLAVES", [_]) => with_health(client, move |status, down| {
            Value::Array(listed(status, &master_name, Listing::Replicas, down))
        }),
        (b"SENTINELS", [_]) => with_health(client, move |status, down| {
            Value::Array(listed(status, &master_name, Listing::Sentinels, down))
        }),
        _ => Plan::UnknownSubcommand,
    }
}

/// Some clients search this list for their master name, so the leader appears under both the
/// cluster name and the conventional `mymaster`.
fn masters(status: &Status) -> Value {
    let mut names = vec![status.cluster.as_bytes(), b"mymaster"];
    names.dedup();
    let masters = names.into_iter().flat_map(|name| listed(status, name, Listing::Master, &[]));
    Value::Array(masters.collect())
}

#[derive(Clone, Copy, PartialEq)]
enum Listing {
    Master,
    Replicas,
    /// Each node is a sentinel, and does not name itself.
    Sentinels,
}

fn listed(status: &Status, name: &[u8], listing: Listing, down: &[NodeId]) -> Vec<Value> {
    let members = leader_first(status).unwrap_or_default();
    let master = members.first().map(|(_, address)| host_and_port(address));
    let master = master.filter(|_| listing == Listing::Replicas);

    let members = members.into_iter().enumerate();
    let wanted = members.filter(|(index, (id, _))| match listing {
        Listing::Master => *index == 0,
        Listing::Replicas => *index > 0,
        Listing::Sentinels => *id != status.id,
    });

    let name = String::from_utf8_lossy(name).into_owned();
    let nodes = wanted.map(|(_, (id, address))| {
        let (host, port) = host_and_port(&address);
        let (role, shown_name) = match listing {
            Listing::Master => ("master", name.clone()),
            Listing::Replicas => ("slave", address),
            Listing::Sentinels => ("sentinel", node_name(id)),
        };
        let (flags, link) = if down.contains(&id) {
            (format!("s_down,{role},disconnected"), "err")
        } else {
            (role.to_string(), "ok")
        };
        let master = master.iter().flat_map(|(host, port)| {
            [("master-host", Value::text(host)), ("master-port", Value::text(port.to_string()))]
        });

        let fields = [
            ("name", Value::text(shown_name)),
            ("ip", Value::text(host)),
            ("port", Value::text(port.to_string())),
            ("runid", Value::text(node_name(id))),
            ("flags", Value::text(flags)),
            ("num-slaves", Value::text((status.members.len() - 1).to_string())),
            ("num-other-sentinels", Value::text((status.members.len() - 1).to_string())),
            ("quorum", Value::text((status.members.len() / 2 + 1).to_string())),
            ("master-link-status", Value::text(link)),
        ];
        Value::map(fields.into_iter().chain(master))
    });
    nodes.collect()
}

/// The arguments of `WAIT` or `WAITAOF`.
struct Wanted {
    copies: i64,
    timeout_ms: u64,
    to_reply: fn(usize) -> Value,
}

impl Wanted {
    fn parse(args: &[Bytes]) -> Result<Self, Value> {
        if args[0].eq_ignore_ascii_case(b"WAIT") {
            let copies = integer_arg(&args[1])?;
            return Ok(Self { copies, timeout_ms: timeout_arg(&args[2])?, to_reply: Value::count });
        }
        if !matches!(integer_arg(&args[1])?, 0 | 1) {
            return Err(Value::error("ERR value is out of range, value must between 0 and 1"));
        }
        let copies = integer(&args[2]).filter(|copies| *copies >= 0);
        Ok(Self {
            copies: copies.ok_or(Value::error("ERR value is out of range, must be positive"))?,
            timeout_ms: timeout_arg(&args[3])?,
            to_reply: |copies| Value::Array(vec![Value::Int(1), Value::count(copies)]),
        })
    }
}

/// The other copies that every committed entry has.
pub fn committed_copies(status: &Status) -> usize {
    status.members.len().saturating_sub(status.learners.len()) / 2
}

/// The reply to `WAIT` or `WAITAOF` in a transaction, where neither waits. The client gets the
/// reply only after the commit, so the [`committed_copies`] have the transaction's writes too.
pub fn wait_in_transaction(args: &[Bytes], copies: usize) -> Value {
    Wanted::parse(args).map_or_else(|error| error, |wanted| (wanted.to_reply)(copies))
}

/// `WAIT replicas timeout` and `WAITAOF local replicas timeout`. They are alike, because a copy
/// counts only once it is on disk.
pub fn wait(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let Wanted { copies, timeout_ms, to_reply } = match Wanted::parse(args) {
        Ok(wanted) => wanted,
        Err(error) => return error.into(),
    };

    let server = client.server.clone();
    let timeout = (timeout_ms > 0).then(|| Duration::from_millis(timeout_ms));
    Plan::handoff(move |responder| {
        let status = server.context.api.status();
        server.waits.add(Wait {
            responder,
            index: status.commit,
            wanted: usize::try_from(copies).unwrap_or(0),
            at_least: committed_copies(&status),
            deadline: timeout.and_then(|timeout| Instant::now().checked_add(timeout)),
            to_reply,
        });

        server.waits.poll(|| server.context.api.follower_indexes());
        if !server.waits.is_empty() {
            server.upkeep.wake();
        }
    })
}

/// `RAFT STATUS | MEMBERS | SNAPSHOT | TRANSFER [id]`
pub fn raft(_: &mut ClientState, args: &[Bytes]) -> Plan {
    let refused = |answer: Answer| match answer {
        Answer::Invalid(why) => Value::error(format!("ERR {why}")),
        Answer::NotLeader(_) => Value::error("ERR this node is not the leader"),
        _ => Value::error("TRYAGAIN the node cannot do this now"),
    };

    match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
        (b"STATUS", []) => Plan::status(|status| {
            let leader = status.leader.map_or(Value::Null, |leader| Value::Int(leader as i64));
            Value::map([
                ("id", Value::Int(status.id as i64)),
                ("cluster", Value::text(status.cluster.clone())),
                ("role", Value::text(status.role.to_string())),
                ("term", Value::Int(status.term as i64)),
                ("leader", leader),
                ("commit", Value::Int(status.commit as i64)),
                ("applied", Value::Int(status.applied as i64)),
            ])
        }),
        (b"MEMBERS", []) => Plan::status(|status| {
            let members = status.members.iter().map(|(id, address)| {
                let is_learner = status.learners.contains(id);
                Value::map([
                    ("id", Value::Int(*id as i64)),
                    ("address", Value::text(address.clone())),
                    ("votes", Value::flag(!is_learner)),
                ])
            });
            Value::Array(members.collect())
        }),
        (b"SNAPSHOT", []) => Plan::Node(
            Ask::Snapshot,
            Box::new(move |answer| match answer {
                Answer::Snapshot { up_to, .. } => Value::Int(up_to as i64),
                other => refused(other),
            }),
        ),
        (b"TRANSFER", to) if to.len() < 2 => {
            let to = match to.first().map(|id| integer_arg(id)).transpose() {
                Ok(to) => to.map(|id| id as NodeId),
                Err(error) => return error.into(),
            };
            Plan::Node(
                Ask::Transfer(to),
                Box::new(move |answer| match answer {
                    Answer::Transferring => Value::OK,
                    other => refused(other),
                }),
            )
        }
        _ => Plan::UnknownSubcommand,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_slots_match_redis() {
        assert_eq!(slot(b"123456789"), 12739);
        assert_eq!(slot(b"foo"), 12182);
        assert_eq!(slot(b"{foo}.bar"), slot(b"foo"));
        assert_ne!(slot(b"{}foo"), slot(b"{}bar"), "nothing in the braces: all of it counts");
    }

    #[test]
    fn wait_and_waitaof_accept_each_argument_up_to_its_limits() {
        for (line, expected) in [
            ("WAIT -1 0", None),
            ("wait 0 0", None),
            ("WAIT 0 -1", Some("timeout is negative")),
            ("WAIT 0 x", Some("timeout is not an integer or out of range")),
            ("WAIT x 0", Some("value is not an integer or out of range")),
            ("WAITAOF -1 0 0", Some("value is out of range, value must between 0 and 1")),
            ("WAITAOF 0 0 0", None),
            ("WAITAOF 1 0 0", None),
            ("WAITAOF 2 0 0", Some("value is out of range, value must between 0 and 1")),
            ("WAITAOF 0 -1 0", Some("value is out of range, must be positive")),
            ("WAITAOF 0 x 0", Some("value is out of range, must be positive")),
            ("WAITAOF 0 0 -1", Some("timeout is negative")),
        ] {
            let args = Vec::from_iter(line.split(' ').map(Bytes::from));
            let expected = expected.map(|why| Value::error(format!("ERR {why}")));
            assert_eq!(Wanted::parse(&args).err(), expected, "{line}");
        }
    }

    #[test]
    fn a_committed_entry_has_copies_on_the_rest_of_a_majority_of_the_voters() {
        for (voters, expected) in [(1, 0), (2, 1), (3, 1), (4, 2), (5, 2)] {
            for learners in [0, 2] {
                // Only the members matter, so every other field is zero.
                let mut status: Status = crate::wire::codec::decode_prefix(&[0; 256]).unwrap();
                status.members = (1..=voters + learners).map(|id| (id, String::new())).collect();
                status.learners = (1..=learners).collect();
                assert_eq!(committed_copies(&status), expected, "{voters} and {learners}");
            }
        }
    }
}
