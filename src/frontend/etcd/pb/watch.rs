//! The Watch service.

use super::define::{enumerations, message, messages, oneof};
use super::{KeyValue, ResponseHeader};

enumerations! {
    EventType { Put = 0 as "PUT", Delete = 1 as "DELETE" }
    FilterType { NoPut = 0 as "NOPUT", NoDelete = 1 as "NODELETE" }
}

messages! {
    WatchRequest { (1, 2, 3) request_union: (oneof WatchUnion) }
    WatchCreateRequest {
        1 key: bytes,
        2 range_end: bytes,
        3 start_revision: int64,
        4 progress_notify: bool,
        5 filters: [(enum FilterType)],
        6 prev_kv: bool,
        7 watch_id: int64,
        8 fragment: bool,
    }
    WatchCancelRequest { 1 watch_id: int64 }
    WatchProgressRequest {}

    WatchResponse {
        1 header: ResponseHeader,
        2 watch_id: int64,
        3 created: bool,
        4 canceled: bool,
        5 compact_revision: int64,
        6 cancel_reason: string,
        7 fragment: bool,
        11 events: [Event],
    }
    Event { 1 r#type: (enum EventType) as "type", 2 kv: KeyValue, 3 prev_kv: KeyValue }
}

oneof! {
    WatchUnion {
        1 Create(WatchCreateRequest): message as "create_request",
        2 Cancel(WatchCancelRequest): message as "cancel_request",
        3 Progress(WatchProgressRequest): message as "progress_request",
    }
}
