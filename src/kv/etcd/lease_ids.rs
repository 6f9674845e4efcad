//! Maps etcd's lease ids to the store's.
//!
//! The store's ids are revisions, but an etcd client may choose any nonzero 64-bit number. A chosen
//! id that could be a revision is therefore stored in a reserved block of the negative numbers. The
//! mapping back needs no table, so it also works for old changes whose lease has ended.

use crate::kv::api::numbers::LeaseId;
use crate::kv::data::stamp::{FIRST_CHOSEN_LEASE, Until};
use crate::kv::store::expiry::Deadlines;

/// The reserved block has the [`FIRST_CHOSEN_LEASE`] lowest negative numbers.
const RESERVED: LeaseId = 1 << 63;

fn is_reserved(id: LeaseId) -> bool {
    (RESERVED..RESERVED + FIRST_CHOSEN_LEASE).contains(&id)
}

/// The id that etcd clients see.
pub(super) fn external(id: LeaseId) -> i64 {
    if is_reserved(id) { id - RESERVED } else { id }.cast_signed()
}

/// The lease of a key; 0 if it has none.
pub(super) fn of_key(until: Until) -> i64 {
    match until {
        Until::Lease(id) => external(id),
        Until::Deleted | Until::Time(_) => 0,
    }
}

/// The store's id for one that a client has chosen; `None` for one in the reserved block.
pub(super) fn chosen(id: i64) -> Option<LeaseId> {
    match id.cast_unsigned() {
        id if id < FIRST_CHOSEN_LEASE => Some(id + RESERVED),
        id => Some(id).filter(|id| !is_reserved(*id)),
    }
}

/// The existing lease that a client means.
pub(in crate::kv) fn find(deadlines: &Deadlines, id: i64) -> Option<LeaseId> {
    let mut candidates = [chosen(id)?, id.cast_unsigned()].into_iter();
    candidates.find(|id| deadlines.lease(*id).is_some())
}
