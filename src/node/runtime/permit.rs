//! A non-blocking semaphore.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::sync::AtomicU64;

/// One of a limited number of slots. Dropping it frees the slot.
pub(crate) struct Permit(Arc<AtomicU64>);

impl Permit {
    pub fn take(taken: &Arc<AtomicU64>, limit: u64) -> Option<Self> {
        let permit = Self(taken.clone());
        (taken.fetch_add(1, Ordering::SeqCst) < limit).then_some(permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}
