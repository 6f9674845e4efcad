//! The Auth, Cluster and Maintenance services, and gRPC's health check.

use super::ResponseHeader;
use super::define::{enumerations, message, messages};

enumerations! {
    AlarmAction { Get = 0 as "GET", Activate = 1 as "ACTIVATE", Deactivate = 2 as "DEACTIVATE" }
    AlarmType { None = 0 as "NONE", NoSpace = 1 as "NOSPACE", Corrupt = 2 as "CORRUPT" }
    ServingStatus {
        Unknown = 0 as "UNKNOWN",
        Serving = 1 as "SERVING",
        NotServing = 2 as "NOT_SERVING",
        ServiceUnknown = 3 as "SERVICE_UNKNOWN",
    }
}

messages! {
    AuthenticateRequest { 1 name: string, 2 password: string }
    AuthenticateResponse { 1 header: ResponseHeader, 2 token: string }

    AuthStatusRequest {}
    AuthStatusResponse {
        1 header: ResponseHeader,
        2 enabled: bool,
        3 auth_revision: uint64 as "authRevision",
    }

    MemberListRequest { 1 linearizable: bool }
    MemberListResponse { 1 header: ResponseHeader, 2 members: [Member] }
    Member {
        1 id: uint64 as "ID",
        2 name: string,
        3 peer_urls: [string] as "peerURLs",
        4 client_urls: [string] as "clientURLs",
        5 is_learner: bool as "isLearner",
    }

    StatusRequest {}
    StatusResponse {
        1 header: ResponseHeader,
        2 version: string,
        3 db_size: int64 as "dbSize",
        4 leader: uint64,
        5 raft_index: uint64 as "raftIndex",
        6 raft_term: uint64 as "raftTerm",
        7 raft_applied_index: uint64 as "raftAppliedIndex",
        8 errors: [string],
        9 db_size_in_use: int64 as "dbSizeInUse",
        10 is_learner: bool as "isLearner",
        11 storage_version: string as "storageVersion",
        12 db_size_quota: int64 as "dbSizeQuota",
        13 downgrade_info: DowngradeInfo as "downgradeInfo",
    }
    DowngradeInfo { 1 enabled: bool, 2 target_version: string as "targetVersion" }

    AlarmRequest {
        1 action: (enum AlarmAction),
        2 member_id: uint64 as "memberID",
        3 alarm: (enum AlarmType),
    }
    AlarmResponse { 1 header: ResponseHeader, 2 alarms: [AlarmMember] }
    AlarmMember { 1 member_id: uint64 as "memberID", 2 alarm: (enum AlarmType) }

    DefragmentRequest {}
    DefragmentResponse { 1 header: ResponseHeader }

    SnapshotRequest {}
    SnapshotResponse {
        1 header: ResponseHeader,
        2 remaining_bytes: uint64,
        3 blob: bytes,
        4 version: string,
    }

    MoveLeaderRequest { 1 target_id: uint64 as "targetID" }
    MoveLeaderResponse { 1 header: ResponseHeader }

    HealthCheckRequest { 1 service: string }
    HealthCheckResponse { 1 status: (enum ServingStatus) }
}
