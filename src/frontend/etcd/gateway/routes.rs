//! The gateway's paths, with the gRPC method and the message types of each.

use bytes::Bytes;
use prost::Message;
use serde_json::{Deserializer, Value};

use crate::frontend::etcd::pb::{self, Json};
use crate::frontend::etcd::status::TOO_MANY_OPS;
use crate::frontend::http::call_name;
use crate::kv::etcd::request::MAX_PARTS;

/// The limit on requests in one body. The service gets them all at once, without flow control.
const MAX_REQUESTS: usize = 1024;
/// The limit on objects in the body of a transaction, where an operation has two.
const MAX_TXN_OBJECTS: usize = 2 * MAX_PARTS;
/// The same for other calls.
const MAX_OBJECTS: usize = 8 * MAX_REQUESTS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Unary,
    /// Unary, and answered only when another client gives way.
    Blocking,
    /// A stream with a response for each request.
    Renewals,
    /// A stream of responses to one request.
    Observe,
    Watch,
}

pub struct Route {
    /// The path after the API version.
    name: &'static str,
    /// The gRPC path.
    pub method: &'static str,
    kind: Kind,
    to_protobuf: fn(&Value) -> Result<Bytes, String>,
    to_json: fn(Bytes, &mut String) -> Result<(), String>,
}

/// Each row is a path, a gRPC method, and unless it is unimplemented, its kind and messages.
macro_rules! routes {
    ($($name:literal $method:literal $($kind:ident($request:ident, $response:ident))?;)*) => {
        &[$(routes!(@ $name $method $($kind $request $response)?)),*]
    };
    // The service refuses these without reading the request, so any message type will do.
    (@ $name:literal $method:literal) => {
        routes!(@ $name $method Unary StatusRequest DefragmentResponse)
    };
    (@ $name:literal $method:literal $kind:ident $request:ident $response:ident) => {
        Route {
            name: $name,
            method: $method,
            kind: Kind::$kind,
            to_protobuf: to_protobuf::<pb::$request>,
            to_json: to_json::<pb::$response>,
        }
    };
}

const ROUTES: &[Route] = routes! {
    "kv/range" "/etcdserverpb.KV/Range" Unary(RangeRequest, RangeResponse);
    "kv/put" "/etcdserverpb.KV/Put" Unary(PutRequest, PutResponse);
    "kv/deleterange" "/etcdserverpb.KV/DeleteRange" Unary(DeleteRangeRequest, DeleteRangeResponse);
    "kv/txn" "/etcdserverpb.KV/Txn" Unary(TxnRequest, TxnResponse);
    "kv/compaction" "/etcdserverpb.KV/Compact" Unary(CompactionRequest, CompactionResponse);
    "watch" "/etcdserverpb.Watch/Watch" Watch(WatchRequest, WatchResponse);

    "lease/grant" "/etcdserverpb.Lease/LeaseGrant" Unary(LeaseGrantRequest, LeaseGrantResponse);
    "lease/revoke" "/etcdserverpb.Lease/LeaseRevoke" Unary(LeaseRevokeRequest, LeaseRevokeResponse);
    "lease/keepalive" "/etcdserverpb.Lease/LeaseKeepAlive"
        Renewals(LeaseKeepAliveRequest, LeaseKeepAliveResponse);
    "lease/timetolive" "/etcdserverpb.Lease/LeaseTimeToLive"
        Unary(LeaseTimeToLiveRequest, LeaseTimeToLiveResponse);
    "lease/leases" "/etcdserverpb.Lease/LeaseLeases" Unary(LeaseLeasesRequest, LeaseLeasesResponse);

    "lock/lock" "/v3lockpb.Lock/Lock" Blocking(LockRequest, LockResponse);
    "lock/unlock" "/v3lockpb.Lock/Unlock" Unary(UnlockRequest, UnlockResponse);
    "election/campaign" "/v3electionpb.Election/Campaign"
        Blocking(CampaignRequest, CampaignResponse);
    "election/proclaim" "/v3electionpb.Election/Proclaim" Unary(ProclaimRequest, ProclaimResponse);
    "election/leader" "/v3electionpb.Election/Leader" Unary(LeaderRequest, LeaderResponse);
    "election/observe" "/v3electionpb.Election/Observe" Observe(LeaderRequest, LeaderResponse);
    "election/resign" "/v3electionpb.Election/Resign" Unary(ResignRequest, ResignResponse);

    "cluster/member/list" "/etcdserverpb.Cluster/MemberList"
        Unary(MemberListRequest, MemberListResponse);
    "cluster/member/add" "/etcdserverpb.Cluster/MemberAdd";
    "cluster/member/remove" "/etcdserverpb.Cluster/MemberRemove";
    "cluster/member/update" "/etcdserverpb.Cluster/MemberUpdate";
    "cluster/member/promote" "/etcdserverpb.Cluster/MemberPromote";

    "maintenance/status" "/etcdserverpb.Maintenance/Status" Unary(StatusRequest, StatusResponse);
    "maintenance/alarm" "/etcdserverpb.Maintenance/Alarm" Unary(AlarmRequest, AlarmResponse);
    "maintenance/defragment" "/etcdserverpb.Maintenance/Defragment"
        Unary(DefragmentRequest, DefragmentResponse);
    "maintenance/transfer-leadership" "/etcdserverpb.Maintenance/MoveLeader"
        Unary(MoveLeaderRequest, MoveLeaderResponse);
    "maintenance/hash" "/etcdserverpb.Maintenance/Hash";
    "maintenance/hashkv" "/etcdserverpb.Maintenance/HashKV";
    "maintenance/snapshot" "/etcdserverpb.Maintenance/Snapshot"
        Observe(SnapshotRequest, SnapshotResponse);
    "maintenance/downgrade" "/etcdserverpb.Maintenance/Downgrade";

    "auth/authenticate" "/etcdserverpb.Auth/Authenticate"
        Unary(AuthenticateRequest, AuthenticateResponse);
    "auth/status" "/etcdserverpb.Auth/AuthStatus" Unary(AuthStatusRequest, AuthStatusResponse);
    "auth/enable" "/etcdserverpb.Auth/AuthEnable"
        Unary(AuthEmptyRequest, AuthChangeResponse);
    "auth/disable" "/etcdserverpb.Auth/AuthDisable"
        Unary(AuthEmptyRequest, AuthChangeResponse);
    "auth/user/add" "/etcdserverpb.Auth/UserAdd"
        Unary(AuthUserAddRequest, AuthChangeResponse);
    "auth/user/get" "/etcdserverpb.Auth/UserGet"
        Unary(AuthNameRequest, AuthRolesResponse);
    "auth/user/list" "/etcdserverpb.Auth/UserList"
        Unary(AuthEmptyRequest, AuthUserListResponse);
    "auth/user/delete" "/etcdserverpb.Auth/UserDelete"
        Unary(AuthNameRequest, AuthChangeResponse);
    "auth/user/changepw" "/etcdserverpb.Auth/UserChangePassword"
        Unary(AuthUserChangePasswordRequest, AuthChangeResponse);
    "auth/user/grant" "/etcdserverpb.Auth/UserGrantRole"
        Unary(AuthUserGrantRoleRequest, AuthChangeResponse);
    "auth/user/revoke" "/etcdserverpb.Auth/UserRevokeRole"
        Unary(AuthUserRevokeRoleRequest, AuthChangeResponse);
    "auth/role/add" "/etcdserverpb.Auth/RoleAdd"
        Unary(AuthNameRequest, AuthChangeResponse);
    "auth/role/get" "/etcdserverpb.Auth/RoleGet"
        Unary(AuthRoleRequest, AuthRoleGetResponse);
    "auth/role/list" "/etcdserverpb.Auth/RoleList"
        Unary(AuthEmptyRequest, AuthRolesResponse);
    "auth/role/delete" "/etcdserverpb.Auth/RoleDelete"
        Unary(AuthRoleRequest, AuthChangeResponse);
    "auth/role/grant" "/etcdserverpb.Auth/RoleGrantPermission"
        Unary(AuthRoleGrantPermissionRequest, AuthChangeResponse);
    "auth/role/revoke" "/etcdserverpb.Auth/RoleRevokePermission"
        Unary(AuthRoleRevokePermissionRequest, AuthChangeResponse);
};

pub fn find(path: &str) -> Option<&'static Route> {
    let name = match call_name(path)? {
        old @ ("kv/lease/revoke" | "kv/lease/timetolive" | "kv/lease/leases") => &old[3..],
        name => name,
    };
    ROUTES.iter().find(|route| route.name == name)
}

/// An upper bound on the objects in a body. They decide what its conversion costs: each takes up to
/// a kilobyte, and protobuf's encoder measures it again at each level of nesting.
pub fn count_objects(body: &[u8]) -> usize {
    body.iter().filter(|byte| **byte == b'{').count()
}

impl Route {
    /// Whether the response is a stream.
    pub fn streams(&self) -> bool {
        matches!(self.kind, Kind::Renewals | Kind::Observe | Kind::Watch)
    }

    /// Whether a call may last until its client leaves.
    pub fn may_wait(&self) -> bool {
        matches!(self.kind, Kind::Blocking | Kind::Observe | Kind::Watch)
    }

    /// Converts a body. As in etcd, a call with one request ignores what follows the first value,
    /// and takes an empty body for a request without fields.
    pub fn requests(&self, body: &[u8]) -> Result<Vec<Bytes>, String> {
        let max_objects = if self.name == "kv/txn" { MAX_TXN_OBJECTS } else { MAX_OBJECTS };
        if count_objects(body) > max_objects {
            return Err(TOO_MANY_OPS.message.into_owned());
        }

        let mut requests = Deserializer::from_slice(body).into_iter().map(|value| {
            match value.map_err(|error| format!("invalid JSON: {error}"))? {
                Value::Null => Ok(Bytes::new()),
                value => (self.to_protobuf)(&value),
            }
        });
        if !matches!(self.kind, Kind::Renewals | Kind::Watch) {
            return Ok(vec![requests.next().transpose()?.unwrap_or_default()]);
        }

        let requests: Vec<_> = requests.take(MAX_REQUESTS + 1).collect::<Result<_, _>>()?;
        if requests.len() > MAX_REQUESTS {
            return Err(format!("a body may hold at most {MAX_REQUESTS} requests"));
        }
        Ok(requests)
    }

    /// Converts a response into a body, or into a line of a stream.
    pub fn response(&self, message: Bytes) -> Result<String, String> {
        let (start, end) = if self.streams() { (r#"{"result":"#, "}") } else { ("", "") };
        let mut json = String::with_capacity(256 + message.len() / 2 * 3);
        json.push_str(start);
        (self.to_json)(message, &mut json)?;
        json.push_str(end);
        Ok(json)
    }
}

fn to_protobuf<M: Message + Json>(value: &Value) -> Result<Bytes, String> {
    Ok(M::from_json(value)?.encode_to_vec().into())
}

fn to_json<M: Message + Json + Default>(message: Bytes, out: &mut String) -> Result<(), String> {
    let message = M::decode(message).map_err(|error| error.to_string())?;
    message.write_json(out);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests(path: &str, body: &str) -> Result<Vec<Bytes>, String> {
        find(path).unwrap().requests(body.as_bytes())
    }

    #[test]
    fn every_api_version_and_the_old_lease_paths_are_routed() {
        let method = |path| find(path).map(|route| route.method);
        for path in ["/v3/kv/range", "/v3beta/kv/range", "/v3alpha/kv/range"] {
            assert_eq!(method(path), Some("/etcdserverpb.KV/Range"));
        }
        let revoke = Some("/etcdserverpb.Lease/LeaseRevoke");
        assert_eq!(method("/v3/kv/lease/revoke"), revoke);
        assert_eq!(method("/v3/lease/revoke"), revoke);
        for path in ["/v3/", "/v2/kv/range", "/v3/kv/range/", "/v3/kv/lease/grant"] {
            assert_eq!(method(path), None, "{path}");
        }
    }

    #[test]
    fn a_unary_call_gets_exactly_one_request() {
        for body in ["", " \n", "null", "{}", r#"{} {"key":"YQ=="}"#] {
            assert_eq!(requests("/v3/kv/range", body).unwrap(), [""], "{body}");
        }
        let unimplemented = requests("/v3/cluster/member/remove", r#"{"ID":"2"}"#);
        assert_eq!(unimplemented.unwrap(), [""]);
        for body in ["{", "[]", "key=a", r#"{"key":1}"#] {
            assert!(requests("/v3/kv/range", body).is_err(), "{body}");
        }
    }

    #[test]
    fn a_stream_gets_a_bounded_number_of_requests() {
        let renew = |body: &str| requests("/v3/lease/keepalive", body);
        let both = renew("{\"ID\":1}\n{\"ID\":\"2\"}").unwrap();
        assert_eq!(both, ["\x08\x01", "\x08\x02"]);
        assert_eq!(renew(""), Ok(Vec::new()));
        assert!(renew(&"{}".repeat(MAX_REQUESTS)).is_ok());
        assert!(renew(&"{}".repeat(MAX_REQUESTS + 1)).is_err());
        assert!(renew("{} {").is_err());
    }

    #[test]
    fn a_body_has_at_most_the_objects_of_the_largest_transaction() {
        let txn = |count| {
            let steps = vec![r#"{"request_put":{}}"#; count].join(",");
            requests("/v3/kv/txn", &format!(r#"{{"success":[{steps}]}}"#))
        };
        assert!(txn(MAX_PARTS - 1).is_ok());
        assert_eq!(txn(MAX_PARTS).unwrap_err(), TOO_MANY_OPS.message);
    }

    #[test]
    fn only_the_responses_of_a_stream_are_wrapped() {
        let response = |path| find(path).unwrap().response("\x10\x07".into()).unwrap();
        assert_eq!(response("/v3/lease/grant"), r#"{"ID":"7"}"#);
        assert_eq!(response("/v3/lease/keepalive"), r#"{"result":{"ID":"7"}}"#);
    }
}
