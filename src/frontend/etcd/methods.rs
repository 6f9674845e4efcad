//! The table of methods.

use bytes::Bytes;

use self::Method::{Diagnostic, Private, Public};
use super::caller::{Caller, Started};
use super::{auth, cluster, election, kv, leases, locks, roles, snapshot};
use crate::frontend::grpc::{Code, Status};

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

pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub(super) const RANGE: &str = "/etcdserverpb.KV/Range";

/// The most frequent come first.
#[rustfmt::skip]
pub(super) const METHODS: &[(&str, Method)] = &[
    (RANGE, Private(kv::range)),
    ("/etcdserverpb.KV/Put", Private(kv::put)),
    ("/etcdserverpb.KV/Txn", Private(kv::txn)),
    ("/etcdserverpb.KV/DeleteRange", Private(kv::delete_range)),
    ("/etcdserverpb.KV/Compact", Private(kv::compact)),
    (WATCH, Method::Watch),
    ("/etcdserverpb.Lease/LeaseGrant", Private(leases::grant)),
    ("/etcdserverpb.Lease/LeaseRevoke", Private(leases::revoke)),
    ("/etcdserverpb.Lease/LeaseKeepAlive", Method::KeepAlive),
    ("/etcdserverpb.Lease/LeaseTimeToLive", Private(leases::time_to_live)),
    ("/etcdserverpb.Lease/LeaseLeases", Private(leases::list)),
    ("/etcdserverpb.Cluster/MemberList", Public(cluster::member_list)),
    ("/etcdserverpb.Maintenance/Status", Diagnostic(cluster::status)),
    ("/etcdserverpb.Maintenance/Alarm", Diagnostic(cluster::alarm)),
    ("/etcdserverpb.Maintenance/Defragment", Diagnostic(cluster::defragment)),
    ("/etcdserverpb.Maintenance/MoveLeader", Private(cluster::move_leader)),
    ("/etcdserverpb.Auth/Authenticate", Method::Authenticate),
    ("/etcdserverpb.Auth/AuthStatus", Public(auth::auth_status)),
    ("/v3lockpb.Lock/Lock", Private(locks::lock)),
    ("/v3lockpb.Lock/Unlock", Private(locks::unlock)),
    ("/v3electionpb.Election/Campaign", Private(election::campaign)),
    ("/v3electionpb.Election/Proclaim", Private(election::proclaim)),
    ("/v3electionpb.Election/Leader", Private(election::leader)),
    ("/v3electionpb.Election/Observe", Private(election::observe)),
    ("/v3electionpb.Election/Resign", Private(election::resign)),
    ("/grpc.health.v1.Health/Check", Public(cluster::health)),
    ("/etcdserverpb.Maintenance/Snapshot", Private(snapshot::snapshot)),
    ("/etcdserverpb.Auth/AuthEnable", Private(roles::enable)),
    ("/etcdserverpb.Auth/AuthDisable", Private(roles::disable)),
    ("/etcdserverpb.Auth/UserAdd", Private(roles::user_add)),
    ("/etcdserverpb.Auth/UserGet", Private(roles::user_get)),
    ("/etcdserverpb.Auth/UserList", Private(roles::user_list)),
    ("/etcdserverpb.Auth/UserDelete", Private(roles::user_delete)),
    ("/etcdserverpb.Auth/UserChangePassword", Private(roles::user_change_password)),
    ("/etcdserverpb.Auth/UserGrantRole", Private(roles::user_grant_role)),
    ("/etcdserverpb.Auth/UserRevokeRole", Private(roles::user_revoke_role)),
    ("/etcdserverpb.Auth/RoleAdd", Private(roles::role_add)),
    ("/etcdserverpb.Auth/RoleGet", Private(roles::role_get)),
    ("/etcdserverpb.Auth/RoleList", Private(roles::role_list)),
    ("/etcdserverpb.Auth/RoleDelete", Private(roles::role_delete)),
    ("/etcdserverpb.Auth/RoleGrantPermission", Private(roles::role_grant_permission)),
    ("/etcdserverpb.Auth/RoleRevokePermission", Private(roles::role_revoke_permission)),
];

/// The method's index in [`METHODS`].
pub(super) fn find(path: &str) -> Result<usize, Status> {
    let index = METHODS.iter().position(|(known, _)| *known == path);
    index.ok_or_else(|| unimplemented(path))
}

/// The label `grpc_type` of the method's metrics.
pub(super) fn kind(path: &str, method: Method) -> &'static str {
    match method {
        Method::Watch | Method::KeepAlive => "bidi_stream",
        _ if path.ends_with("/Observe") || path.ends_with("/Snapshot") => "server_stream",
        _ => "unary",
    }
}

/// What to use instead of the methods whose paths begin like this.
const ALTERNATIVES: &[(&str, &str)] = &[
    ("/etcdserverpb.Cluster/", "kvcli member"),
    ("/etcdserverpb.Maintenance/Hash", "kvcli verify"),
];

fn unimplemented(path: &str) -> Status {
    let path: String = path.chars().take(128).collect();
    let message = match ALTERNATIVES.iter().find(|alternative| path.starts_with(alternative.0)) {
        Some((_, command)) => format!("raftkv does not serve {path}: use `{command}`"),
        None => format!("raftkv does not serve {path}"),
    };
    Status::new(Code::Unimplemented, message)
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
