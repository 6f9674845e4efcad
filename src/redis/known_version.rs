//! Which cluster version the node has reached.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::net::NodeContext;

/// Remembers the version, because reading it from the node takes a lock.
#[derive(Default)]
pub struct KnownVersion(AtomicU32);

impl KnownVersion {
    /// Asks the node, unless the version is known to be reached.
    pub fn has_reached(&self, version: u32, context: &NodeContext) -> bool {
        if self.last() < version {
            let level = (context.look)().status.level;
            self.0.fetch_max(level, Ordering::Relaxed);
        }
        self.last() >= version
    }

    /// The highest version that the node has reported.
    pub fn last(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }
}
