//! The KV service.

use bytes::Bytes;

use super::define::{enumerations, message, messages, oneof};

enumerations! {
    SortOrder { None = 0 as "NONE", Ascend = 1 as "ASCEND", Descend = 2 as "DESCEND" }
    SortTarget {
        Key = 0 as "KEY",
        Version = 1 as "VERSION",
        Create = 2 as "CREATE",
        Mod = 3 as "MOD",
        Value = 4 as "VALUE",
    }
    CompareResult {
        Equal = 0 as "EQUAL",
        Greater = 1 as "GREATER",
        Less = 2 as "LESS",
        NotEqual = 3 as "NOT_EQUAL",
    }
    CompareTarget {
        Version = 0 as "VERSION",
        Create = 1 as "CREATE",
        Mod = 2 as "MOD",
        Value = 3 as "VALUE",
        Lease = 4 as "LEASE",
    }
}

messages! {
    ResponseHeader {
        1 cluster_id: uint64,
        2 member_id: uint64,
        3 revision: int64,
        4 raft_term: uint64,
    }
    KeyValue {
        1 key: bytes,
        2 create_revision: int64,
        3 mod_revision: int64,
        4 version: int64,
        5 value: bytes,
        6 lease: int64,
    }

    RangeRequest {
        1 key: bytes,
        2 range_end: bytes,
        3 limit: int64,
        4 revision: int64,
        5 sort_order: (enum SortOrder),
        6 sort_target: (enum SortTarget),
        7 serializable: bool,
        8 keys_only: bool,
        9 count_only: bool,
        10 min_mod_revision: int64,
        11 max_mod_revision: int64,
        12 min_create_revision: int64,
        13 max_create_revision: int64,
    }
    RangeResponse { 1 header: ResponseHeader, 2 kvs: [KeyValue], 3 more: bool, 4 count: int64 }

    PutRequest {
        1 key: bytes,
        2 value: bytes,
        3 lease: int64,
        4 prev_kv: bool,
        5 ignore_value: bool,
        6 ignore_lease: bool,
    }
    PutResponse { 1 header: ResponseHeader, 2 prev_kv: KeyValue }

    DeleteRangeRequest { 1 key: bytes, 2 range_end: bytes, 3 prev_kv: bool }
    DeleteRangeResponse { 1 header: ResponseHeader, 2 deleted: int64, 3 prev_kvs: [KeyValue] }

    Compare {
        1 result: (enum CompareResult),
        2 target: (enum CompareTarget),
        3 key: bytes,
        (4, 5, 6, 7, 8) target_union: (oneof TargetUnion),
        64 range_end: bytes,
    }
    RequestOp { (1, 2, 3, 4) request: (oneof Request) }
    ResponseOp { (1, 2, 3, 4) response: (oneof Response) }
    TxnRequest { 1 compare: [Compare], 2 success: [RequestOp], 3 failure: [RequestOp] }
    TxnResponse { 1 header: ResponseHeader, 2 succeeded: bool, 3 responses: [ResponseOp] }

    CompactionRequest { 1 revision: int64, 2 physical: bool }
    CompactionResponse { 1 header: ResponseHeader }
}

oneof! {
    /// The operand of a comparison.
    TargetUnion {
        4 Version(i64): int64 as "version",
        5 CreateRevision(i64): int64 as "create_revision",
        6 ModRevision(i64): int64 as "mod_revision",
        7 Value(Bytes): bytes = "bytes" as "value",
        8 Lease(i64): int64 as "lease",
    }
}

oneof! {
    /// A step of a transaction.
    Request {
        1 Range(RangeRequest): message as "request_range",
        2 Put(PutRequest): message as "request_put",
        3 DeleteRange(DeleteRangeRequest): message as "request_delete_range",
        4 Txn(TxnRequest): message as "request_txn",
    }
}

oneof! {
    /// The result of a step.
    Response {
        1 Range(RangeResponse): message as "response_range",
        2 Put(PutResponse): message as "response_put",
        3 DeleteRange(DeleteRangeResponse): message as "response_delete_range",
        4 Txn(TxnResponse): message as "response_txn",
    }
}
