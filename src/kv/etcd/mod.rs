//! The requests of the etcd v3 API, executed on database 0. They need cluster version 6.
//!
//! Revisions are the store's own, so they have gaps, and rise without changes. The store keeps no
//! old trees: a read of the past undoes the later changes in the [history](crate::kv::history).
//! Writes therefore pay nothing for it, and there is nothing to defragment.

pub(crate) mod changes;
mod duplicates;
mod execute;
pub(crate) mod import;
pub(super) mod lease_ids;
mod leases;
mod read;
pub(crate) mod request;
pub(crate) mod response;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::kv::api::numbers::Revision;
use crate::kv::data::digest::Digest;
use crate::kv::data::stamp::Stamp;
use crate::kv::data::value::ValueRef;
use crate::kv::history::Event;
use crate::kv::store::Details;
use crate::users::{Principal, UserId};
pub(in crate::kv) use execute::Executor;
use response::KeyValue;

/// The revision of each user's last `Compact` request, from cluster version 7. It holds for that
/// user alone. Only an administrator compacts for all users.
pub(in crate::kv) type Compactions = Arc<BTreeMap<UserId, Revision>>;

/// 0 if the principal has not compacted.
fn compacted_by(compactions: &Compactions, principal: Principal) -> Revision {
    let own = principal.user().and_then(|id| compactions.get(&id));
    own.copied().unwrap_or(0)
}

/// The replicated state that the etcd API adds.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) struct State {
    /// The revision of the raise to cluster version 6. Older snapshots omit the stamps of previous
    /// values, so for etcd clients the history begins here.
    pub since: Revision,
    /// The revision of the last `Compact` request that holds for all users; 0 before the first.
    pub compacted: Revision,
    /// Replaces [`Limits::history_bytes`](crate::kv::Limits::history_bytes).
    pub history_bytes: Option<u64>,
}

impl State {
    pub fn new(since: Revision) -> Self {
        Self { since, compacted: 0, history_bytes: None }
    }

    /// The state with the principal's own compaction.
    pub fn seen_by(self, principal: Principal, compactions: &Compactions) -> Self {
        let compacted = self.compacted.max(compacted_by(compactions, principal));
        Self { compacted, ..self }
    }

    /// The state as snapshots and digests have it.
    pub fn numbers(&self) -> [u64; 3] {
        [self.since, self.compacted, self.history_bytes.unwrap_or(0)]
    }

    /// The stamp of a change's previous value, if that is replicated state.
    pub fn previous_stamp(&self, event: &Event, details: &Details) -> Option<Stamp> {
        let previous = event.previous.filter(|_| event.revision > self.since)?;
        Some(Stamp::visible(previous.stamp(), details.ordered_since))
    }

    pub fn digest(&self, details: &Details, digest: &mut Digest) {
        digest.numbers(self.numbers());
        let events = details.history.iter();
        let stamps = events.filter_map(|event| self.previous_stamp(&event, details));
        stamps.for_each(|stamp| stamp.digest(digest));
    }

    pub fn view(&self, details: &Details) -> View {
        View {
            floor: self.since.max(self.compacted),
            forgotten: details.history.forgotten(),
            fork: details.since,
            ordered_since: details.ordered_since,
            compacted: self.compacted,
        }
    }
}

/// How the keys and the history look to etcd clients at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View {
    /// No read or watch may start below this revision.
    floor: Revision,
    /// See [`History::forgotten`](crate::kv::history::History::forgotten).
    forgotten: Revision,
    /// See [`Details::since`].
    fork: Revision,
    /// See [`Details::ordered_since`].
    ordered_since: Revision,
    /// The part of `floor` that a `Compact` request has set.
    compacted: Revision,
}

impl View {
    /// The lowest revision at which a new watch may start.
    pub fn first_watchable(&self) -> Revision {
        // The command that began the history has changed no key, so nothing of it is lost.
        let is_lost = self.forgotten > self.fork;
        self.floor.max(self.forgotten + u64::from(is_lost))
    }

    /// The lowest revision that can be read.
    fn first_readable(&self) -> Revision {
        self.floor.max(self.forgotten)
    }

    fn stamp(&self, value: ValueRef) -> Stamp {
        Stamp::visible(value.stamp(), self.fork)
    }

    pub(in crate::kv) fn key_value(&self, key: &[u8], value: ValueRef) -> KeyValue {
        KeyValue { value: value.for_other_protocols().to_bytes(), ..self.key_only(key, value) }
    }

    fn key_only(&self, key: &[u8], value: ValueRef) -> KeyValue {
        let stamp = self.stamp(value);
        KeyValue {
            key: bytes::Bytes::copy_from_slice(key),
            value: bytes::Bytes::new(),
            version: stamp.version,
            created: stamp.created,
            modified: stamp.modified,
            lease: lease_ids::of_key(stamp.until),
        }
    }
}
