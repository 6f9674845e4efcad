//! The Lease service, and the Lock and Election services that build on it.

use super::define::{message, messages};
use super::{KeyValue, ResponseHeader};

messages! {
    LeaseGrantRequest { 1 ttl: int64 as "TTL", 2 id: int64 as "ID" }
    LeaseGrantResponse {
        1 header: ResponseHeader,
        2 id: int64 as "ID",
        3 ttl: int64 as "TTL",
        4 error: string,
    }

    LeaseRevokeRequest { 1 id: int64 as "ID" }
    LeaseRevokeResponse { 1 header: ResponseHeader }

    LeaseKeepAliveRequest { 1 id: int64 as "ID" }
    LeaseKeepAliveResponse { 1 header: ResponseHeader, 2 id: int64 as "ID", 3 ttl: int64 as "TTL" }

    LeaseTimeToLiveRequest { 1 id: int64 as "ID", 2 keys: bool }
    LeaseTimeToLiveResponse {
        1 header: ResponseHeader,
        2 id: int64 as "ID",
        3 ttl: int64 as "TTL",
        4 granted_ttl: int64 as "grantedTTL",
        5 keys: [bytes],
    }

    LeaseLeasesRequest {}
    LeaseLeasesResponse { 1 header: ResponseHeader, 2 leases: [LeaseStatus] }
    LeaseStatus { 1 id: int64 as "ID" }

    LockRequest { 1 name: bytes, 2 lease: int64 }
    LockResponse { 1 header: ResponseHeader, 2 key: bytes }

    UnlockRequest { 1 key: bytes }
    UnlockResponse { 1 header: ResponseHeader }

    LeaderKey { 1 name: bytes, 2 key: bytes, 3 rev: int64, 4 lease: int64 }

    CampaignRequest { 1 name: bytes, 2 lease: int64, 3 value: bytes }
    CampaignResponse { 1 header: ResponseHeader, 2 leader: LeaderKey }

    ProclaimRequest { 1 leader: LeaderKey, 2 value: bytes }
    ProclaimResponse { 1 header: ResponseHeader }

    /// The request of both Leader and Observe.
    LeaderRequest { 1 name: bytes }
    LeaderResponse { 1 header: ResponseHeader, 2 kv: KeyValue }

    ResignRequest { 1 leader: LeaderKey }
    ResignResponse { 1 header: ResponseHeader }
}
