//! The table of methods.

use bytes::Bytes;

use super::caller::{Caller, Started};
use super::{auth, cluster, election, kv, leases, locks, status};
use crate::grpc::{Code, Status};

/// Starts a call with its only request.
pub(super) type Handler = fn(Caller, Bytes) -> Started;

#[derive(Clone, Copy)]
pub(super) enum Method {
    /// Needs a login if there are users, as the streams do.
    Private(Handler),
    /// Needs a login, but reveals no keys. The node accepts a cached token without asking the
    /// leader, so that operators can still see the status when the cluster has no quorum.
    Diagnostic(Handler),
    /// Serves anonymous clients too.
    Public(Handler),
    Authenticate,
    Watch,
    KeepAlive,
}

pub(super) fn find(path: &str) -> Result<Method, Status> {
    use Method::{Diagnostic, Private, Public};
    Ok(match path {
        "/etcdserverpb.KV/Range" => Private(kv::range),
        "/etcdserverpb.KV/Put" => Private(kv::put),
        "/etcdserverpb.KV/Txn" => Private(kv::txn),
        "/etcdserverpb.KV/DeleteRange" => Private(kv::delete_range),
        "/etcdserverpb.KV/Compact" => Private(kv::compact),
        "/etcdserverpb.Watch/Watch" => Method::Watch,
        "/etcdserverpb.Lease/LeaseGrant" => Private(leases::grant),
        "/etcdserverpb.Lease/LeaseRevoke" => Private(leases::revoke),
        "/etcdserverpb.Lease/LeaseKeepAlive" => Method::KeepAlive,
        "/etcdserverpb.Lease/LeaseTimeToLive" => Private(leases::time_to_live),
        "/etcdserverpb.Lease/LeaseLeases" => Private(leases::list),
        "/etcdserverpb.Cluster/MemberList" => Public(cluster::member_list),
        "/etcdserverpb.Maintenance/Status" => Diagnostic(cluster::status),
        "/etcdserverpb.Maintenance/Alarm" => Diagnostic(cluster::alarm),
        "/etcdserverpb.Maintenance/Defragment" => Diagnostic(cluster::defragment),
        "/etcdserverpb.Maintenance/MoveLeader" => Private(cluster::move_leader),
        "/etcdserverpb.Auth/Authenticate" => Method::Authenticate,
        "/etcdserverpb.Auth/AuthStatus" => Diagnostic(auth::auth_status),
        "/v3lockpb.Lock/Lock" => Private(locks::lock),
        "/v3lockpb.Lock/Unlock" => Private(locks::unlock),
        "/v3electionpb.Election/Campaign" => Private(election::campaign),
        "/v3electionpb.Election/Proclaim" => Private(election::proclaim),
        "/v3electionpb.Election/Leader" => Private(election::leader),
        "/v3electionpb.Election/Observe" => Private(election::observe),
        "/v3electionpb.Election/Resign" => Private(election::resign),
        "/grpc.health.v1.Health/Check" => Public(cluster::health),
        _ => return Err(unimplemented(path)),
    })
}

/// What to use instead of the methods whose paths begin like this.
const ALTERNATIVES: &[(&str, &str)] = &[
    ("/etcdserverpb.Auth/", "kvcli user"),
    ("/etcdserverpb.Cluster/", "kvcli member"),
    ("/etcdserverpb.Maintenance/Snapshot", "kvcli backup"),
    ("/etcdserverpb.Maintenance/Hash", "kvcli verify"),
];

fn unimplemented(path: &str) -> Status {
    let path: String = path.chars().take(128).collect();
    let message = match ALTERNATIVES.iter().find(|it| path.starts_with(it.0)) {
        Some((_, command)) => format!("raftkv does not serve {path}: use `{command}`"),
        None => format!("raftkv does not serve {path}"),
    };
    status::other(Code::Unimplemented, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_method_that_is_left_out_names_its_alternative() {
        let refusal = find("/etcdserverpb.Cluster/MemberAdd").err().unwrap();
        assert_eq!(refusal.code, Code::Unimplemented);
        assert!(refusal.message.ends_with("use `kvcli member`"));
    }
}
