//! The Cluster and Maintenance services, and gRPC's health check. The node answers by itself.

use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::caller::{Caller, Header, Started, decode};
use super::{VERSION, pb, status};
use crate::frontend::forwarder::REQUEST_TIMEOUT;
use crate::frontend::grpc::{Code, Status};
use crate::frontend::workers::{Kind, Owner};
use crate::net::ReplyTo;
use crate::users::{ConnectionIdentity, Principal};
use crate::wire::client::{self, Answer, Ask};
use crate::wire::replica::gauge;

/// How often `MoveLeader` checks who leads.
const POLL: Duration = Duration::from_millis(5);

/// The node's status, and the header at its revision.
pub(super) fn overview(caller: &Caller) -> (client::Status, Header) {
    let node = caller.server.context.api.status();
    let header = caller.server.headers.at(node.applied);
    (node, Some(header))
}

/// As [`overview`], but hides the revision, and so the write volume, from clients without a login.
pub(super) fn public_overview(caller: &Caller) -> (client::Status, Header) {
    let (node, header) = overview(caller);
    let context = &caller.server.context;
    if caller.principal == Principal::Anonymous && context.refuses_anonymous() {
        (node, Some(caller.server.headers.at(0)))
    } else {
        (node, header)
    }
}

/// Serves anonymous clients too, as etcd did before 3.6.9. Patroni 3 and `etcdctl --cluster` ask
/// without a login, and then use only the listed nodes.
pub(super) fn member_list(caller: Caller, message: Bytes) -> Started {
    let pb::MemberListRequest { .. } = decode(message)?;
    let (node, header) = public_overview(&caller);
    // A client replaces its endpoints by the list, so an empty one would cut it off.
    if node.routes().is_empty() {
        return Err(caller.server.no_leader());
    }
    let context = &caller.server.context;
    // A cluster secret encrypts only the nodes' traffic. A client that dialled TLS would be refused.
    let certificates = context.tls.as_ref().and_then(|tls| tls.settings());
    let scheme = certificates.map_or("http", |_| "https");
    let urls = |address: &str| {
        Vec::from_iter((!address.is_empty()).then(|| format!("{scheme}://{address}")))
    };

    let members = node.members.iter().map(|(id, address)| pb::Member {
        id: *id,
        name: format!("node{id}"),
        peer_urls: urls(address),
        client_urls: urls(address),
        is_learner: node.learners.contains(id),
    });
    caller.respond(&pb::MemberListResponse { header, members: members.collect() });
    Ok(None)
}

/// Whether database 0 is full or nearly so. A large write can be refused earlier.
pub(super) fn is_full(node: &client::Status) -> bool {
    let node = node.for_database(0);
    let value = |name| node.gauge(name).unwrap_or(0);
    let quota = value(gauge::QUOTA_BYTES);
    // A write that would exceed the quota is refused, so a full store stays just below it.
    let is_at_quota = quota > 0 && value(gauge::USED_BYTES) >= quota - quota / 100;
    let can_evict = value(gauge::EVICTABLE_PERCENT) > 0;
    is_at_quota && !can_evict
        || value(gauge::DISK_LOW) > 0
        || value(gauge::MEMORY_LOW) > 0
        || node.disk.no_space.is_some()
}

pub(super) fn status(caller: Caller, message: Bytes) -> Started {
    let pb::StatusRequest {} = decode(message)?;
    let (node, header) = overview(&caller);
    let usage = node.for_database(0);
    let bytes = |name| usage.gauge(name).unwrap_or(0) as i64;
    let leader = node.leader.filter(|_| caller.server.has_leader());

    let mut errors = Vec::new();
    if leader.is_none() {
        errors.push(status::NO_LEADER.message.to_string());
    }
    if is_full(&node) {
        errors.push(format!("memberID:{} alarm:NOSPACE ", node.id));
    }

    caller.respond(&pb::StatusResponse {
        header,
        version: VERSION.into(),
        db_size: bytes(gauge::USED_BYTES),
        leader: leader.unwrap_or(0),
        raft_index: node.commit,
        raft_term: node.term,
        raft_applied_index: node.applied,
        errors,
        db_size_in_use: bytes(gauge::USED_BYTES),
        is_learner: node.learners.contains(&node.id),
        storage_version: VERSION.into(),
        db_size_quota: bytes(gauge::QUOTA_BYTES),
        downgrade_info: Some(pb::DowngradeInfo::default()),
    });
    Ok(None)
}

/// The alarm ends by itself when there is space, so disarming it does nothing.
pub(super) fn alarm(caller: Caller, message: Bytes) -> Started {
    let request: pb::AlarmRequest = decode(message)?;
    let (node, header) = overview(&caller);
    let is_listed = match pb::AlarmAction::try_from(request.action) {
        Ok(pb::AlarmAction::Get) => request.alarm != pb::AlarmType::Corrupt as i32,
        Ok(pb::AlarmAction::Deactivate) => false,
        _ => {
            let why = "raftkv: alarms cannot be raised by hand: use kvcli quota";
            return Err(Status::new(Code::Unimplemented, why));
        }
    };

    let alarm = (is_listed && is_full(&node))
        .then_some(pb::AlarmMember { member_id: node.id, alarm: pb::AlarmType::NoSpace as i32 });
    caller.respond(&pb::AlarmResponse { header, alarms: alarm.into_iter().collect() });
    Ok(None)
}

/// The store has no file that fragments.
pub(super) fn defragment(caller: Caller, message: Bytes) -> Started {
    let pb::DefragmentRequest {} = decode(message)?;
    let (_, header) = overview(&caller);
    caller.respond(&pb::DefragmentResponse { header });
    Ok(None)
}

pub(super) fn move_leader(caller: Caller, message: Bytes) -> Started {
    let pb::MoveLeaderRequest { target_id } = decode(message)?;
    let permits = caller.admit(|loads| &loads.requests, 0)?;
    let server = caller.server.clone();

    // The node checks that this is an administrator.
    let user = caller.principal.user();
    let who = user.map_or(ConnectionIdentity::Anonymous, ConnectionIdentity::User);
    let reply = ReplyTo::function(move |answer, _| {
        caller.sink.finish(match answer {
            Answer::Transferring => {
                let caller = caller.clone();
                let deadline = Instant::now() + REQUEST_TIMEOUT;
                let owner = Owner { user, client: None, kind: Kind::Wait };
                caller.server.clone().frontend.workers.submit(owner, move || {
                    match await_leader(&caller, target_id, deadline) {
                        Ok(response) => caller.respond(&response),
                        Err(status) => caller.sink.finish(status),
                    }
                    drop(permits);
                });
                return;
            }
            Answer::Denied(_) => status::PERMISSION_DENIED,
            Answer::Invalid(_) => status::BAD_TRANSFEREE,
            Answer::NotLeader(_) => status::NOT_LEADER,
            _ => status::TIMED_OUT,
        });
    });

    let forwarder = server.frontend.forwarder.clone();
    let ask = Ask::Transfer(Some(target_id));
    server.frontend.on_event_loop(move |node| forwarder.ask_node(ask, node, reply.made_for(who)));
    Ok(None)
}

fn await_leader(
    caller: &Caller,
    id: u64,
    deadline: Instant,
) -> Result<pb::MoveLeaderResponse, Status> {
    while Instant::now() < deadline && !caller.server.frontend.workers.is_stopping() {
        let (node, header) = overview(caller);
        if node.leader == Some(id) {
            return Ok(pb::MoveLeaderResponse { header });
        }
        thread::sleep(POLL);
    }
    Err(status::TIMED_OUT)
}

pub(super) fn health(caller: Caller, message: Bytes) -> Started {
    let pb::HealthCheckRequest { service } = decode(message)?;
    if !service.is_empty() {
        return Err(Status::new(Code::NotFound, "unknown service"));
    }
    let status = if caller.server.has_leader() {
        pb::ServingStatus::Serving as i32
    } else {
        pb::ServingStatus::NotServing as i32
    };
    caller.respond(&pb::HealthCheckResponse { status });
    Ok(None)
}
