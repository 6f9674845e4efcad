//! The requests of a watch stream, in the form in which they are queued.

use bytes::Bytes;

use crate::frontend::etcd::pb;
use crate::kv::etcd::request::Keys;

/// What a queued request takes besides its keys, in bytes.
const OVERHEAD: usize = 160;

pub(super) enum Request {
    Create(Create),
    Cancel(i64),
    Progress,
}

pub(super) struct Create {
    pub keys: Keys,
    /// 0: after the current revision.
    pub start: i64,
    /// 0: the node chooses one.
    pub watch_id: i64,
    pub format: Format,
    pub wants_progress: bool,
}

/// Which events a watch gets, and how they are encoded.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Format {
    pub no_puts: bool,
    pub no_deletes: bool,
    pub with_previous: bool,
    pub may_fragment: bool,
}

impl Request {
    /// Converts a request from its protobuf form. `None` for an unknown kind of request, which etcd
    /// ignores too.
    pub fn new(request: pb::WatchRequest) -> Option<Self> {
        Some(match request.request_union? {
            pb::WatchUnion::Create(create) => Self::Create(Create::new(&create)),
            pb::WatchUnion::Cancel(cancel) => Self::Cancel(cancel.watch_id),
            pb::WatchUnion::Progress(_) => Self::Progress,
        })
    }

    pub fn bytes(&self) -> usize {
        match self {
            Self::Create(create) => OVERHEAD + key_bytes(&create.keys),
            Self::Cancel(_) | Self::Progress => OVERHEAD,
        }
    }
}

impl Create {
    fn new(request: &pb::WatchCreateRequest) -> Self {
        let has = |filter: pb::FilterType| request.filters.contains(&(filter as i32));
        // etcd has no empty key, and takes it for the lowest one.
        let key = Some(&request.key[..]).filter(|key| !key.is_empty());
        Self {
            // A slice would keep the whole receive buffer alive.
            keys: Keys {
                key: Bytes::copy_from_slice(key.unwrap_or(b"\0")),
                end: Bytes::copy_from_slice(&request.range_end),
            },
            start: request.start_revision,
            watch_id: request.watch_id,
            format: Format {
                no_puts: has(pb::FilterType::NoPut),
                no_deletes: has(pb::FilterType::NoDelete),
                with_previous: request.prev_kv,
                may_fragment: request.fragment,
            },
            wants_progress: request.progress_notify,
        }
    }
}

pub(super) fn key_bytes(keys: &Keys) -> usize {
    keys.key.len() + keys.end.len()
}
