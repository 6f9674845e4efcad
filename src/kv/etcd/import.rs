//! Writes the keys and leases of another etcd cluster, from cluster version 7.
//!
//! Clients keep the revisions that they have seen at the source. So an import raises the store's
//! revision: each change gets one that is not below its own at the source. Changes that had
//! different revisions there get different ones here, in the same order, so one command can take
//! many revisions. Keys keep their version and the revision that created them, which orders the
//! waiters of a lock.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::execute::details;
use super::lease_ids;
use crate::kv::api::numbers::{LeaseId, Revision};
use crate::kv::data::stamp::{Stamp, Until};
use crate::kv::data::value::Value;
use crate::kv::history::Now;
use crate::kv::policy::limits::Limits;
use crate::kv::store::Store;
use crate::machine::At;
use crate::wire::codec;

/// The most steps of one command.
pub const MAX_STEPS: usize = 4096;

/// The highest revision that an import can ask for. The revisions after a
/// [restore](crate::kv::api::maintenance) must be higher, and follow a clock that has passed it.
pub const MAX_REVISION: Revision = 1 << 42;

/// A key cannot be older than the store's history, so the client raises such revisions of creation,
/// in their order. The store's revision follows them, by at most this much in one command.
const MAX_CREATED_AHEAD: u64 = 1 << 32;

/// Add a variant only at the end: logs contain its number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Creates a lease, or sets its TTL and the time that it has left.
    Lease(Lease),
    /// Creates a lease, unless one with its id exists.
    NewLease(Lease),
    Put(Put),
    Delete {
        key: Bytes,
        revision: Revision,
    },
    /// Raises the store's revision to at least the given one, and compacts the history there. A
    /// client that resumes a watch from the source must then list its keys again. Otherwise that
    /// client would miss the deletions that preceded the import.
    Compact(Revision),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Lease {
    pub id: i64,
    pub ttl_ms: u64,
    pub left_ms: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Put {
    pub key: Bytes,
    pub value: Bytes,
    /// The source's revision of this change.
    pub revision: Revision,
    /// The revision that created the key. `None` keeps the existing key's.
    pub created: Option<Revision>,
    pub version: u64,
    pub life: Life,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Life {
    UntilDeleted,
    Lease(i64),
    /// A TTL in milliseconds.
    For(u64),
}

impl Step {
    /// The source's revision, for a step that needs one here.
    fn revision(&self) -> Option<Revision> {
        match self {
            Self::Lease(_) | Self::NewLease(_) => None,
            Self::Put(Put { revision, .. })
            | Self::Delete { revision, .. }
            | Self::Compact(revision) => Some(*revision),
        }
    }
}

/// The steps of one command.
pub(in crate::kv) struct Import(Vec<Step>);

/// Encodes at most [`MAX_STEPS`] steps.
#[cfg(any(test, feature = "cli"))]
pub fn encode(steps: &[Step]) -> Bytes {
    codec::to_bytes(&steps)
}

impl Import {
    pub fn decode(body: &[u8]) -> Result<Self, String> {
        // Steps take far more memory than their encoding, so their number is checked first.
        let is_short = codec::decode_prefix::<usize>(body).is_ok_and(|count| count <= MAX_STEPS);
        let steps = is_short.then(|| codec::decode::<Vec<Step>>(body).ok());
        let steps = steps.flatten().ok_or("this is not an import of the store")?;
        if steps.iter().any(|step| step.revision() > Some(MAX_REVISION)) {
            return Err(format!("an import takes revisions up to {MAX_REVISION}"));
        }
        Ok(Self(steps))
    }

    /// Each step with its revision here, if the command's own is `next`.
    fn numbered(&self, next: Revision) -> impl Iterator<Item = (Revision, &Step)> {
        let mut own = next;
        let mut previous = None;
        self.0.iter().map(move |step| {
            if let Some(source) = step.revision() {
                let is_later = previous.replace(source).is_some_and(|previous| previous != source);
                own = source.max(own + u64::from(is_later));
            }
            if let Step::Put(put) = step {
                own = own.max(put.created.unwrap_or(0).min(next + MAX_CREATED_AHEAD));
            }
            (own, step)
        })
    }

    /// The revision after the command. It does not depend on the state or on the command's success,
    /// so readers of the log can follow it without building the store.
    pub fn last_revision(&self, next: Revision) -> Revision {
        self.numbered(next).last().map_or(next, |(own, _)| own)
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Executes the steps, and returns the revision of the last compaction among them. After an
    /// error, the caller must restore the store.
    pub fn execute(
        &self,
        store: &mut Store,
        first: At,
        limits: &Limits,
    ) -> Result<Option<Revision>, String> {
        let mut compacted = None;
        for (index, step) in self.numbered(first.index) {
            let at = At { index, ..first };
            match step {
                Step::NewLease(Lease { id, .. })
                    if lease_ids::find(&details(store).deadlines, *id).is_some() => {}
                Step::Lease(lease) | Step::NewLease(lease) => set_lease(store, at, *lease)?,
                Step::Put(step) => put(store, at, step, limits)?,
                Step::Delete { key, .. } => _ = store.remove(at, key, Now::Deleted),
                Step::Compact(_) => compacted = Some(index),
            }
        }

        store.trim(limits);
        Ok(compacted)
    }
}

/// The store's id of an imported lease, which need not exist yet.
fn lease_id(store: &Store, id: i64) -> Result<LeaseId, String> {
    let chosen = lease_ids::chosen(id).filter(|_| id != 0);
    let deadlines = &details(store).deadlines;
    // An import must not use a lease that a client has created in this cluster. That client could
    // revoke the lease, which would delete the imported keys of other users.
    let is_free = |chosen: &LeaseId| {
        lease_ids::find(deadlines, id)
            .is_none_or(|found| found == *chosen && deadlines.is_imported(found))
    };
    chosen.filter(is_free).ok_or_else(|| {
        format!("the lease id {id:x} is taken or reserved: revoke that lease on one side")
    })
}

fn set_lease(store: &mut Store, at: At, lease: Lease) -> Result<(), String> {
    let id = lease_id(store, lease.id)?;
    let ttl_ms = lease.ttl_ms.max(1);
    let ends_ms = at.time_ms.saturating_add(lease.left_ms.min(ttl_ms));
    store.details_mut().deadlines.import(id, at.index, ttl_ms, ends_ms);
    Ok(())
}

fn put(store: &mut Store, at: At, put: &Put, limits: &Limits) -> Result<(), String> {
    limits.check_put(&put.key, put.value.len())?;
    let until = match put.life {
        Life::UntilDeleted => Until::Deleted,
        Life::For(ms) => Until::Time(store.ttl_time(at.time_ms).saturating_add(ms)),
        Life::Lease(id) => {
            let own = lease_id(store, id)?;
            let details = details(store);
            let why = || {
                let max_keys = details.max_lease_keys();
                format!("its lease {id:x} is missing, or has {max_keys} keys, which is the limit")
            };
            details.check_room(own, &put.key).map_err(|_| why())?;
            Until::Lease(own)
        }
    };

    let since = details(store).since;
    store.set(at, &put.key, Some(until), |_, stamp| {
        let stamp = stamp.map(|stamp| Stamp {
            version: put.version.max(1),
            created: put.created.map_or(stamp.created, |created| created.clamp(since, at.index)),
            ..stamp
        });
        Value::new(&put.value, &put.value, stamp)
    });
    Ok(())
}
