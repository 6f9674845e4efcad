//! Which cluster version the node has reached.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use crate::net::NodeContext;

/// How long [`KnownVersion::had_reached`] may overlook a raise.
const PERIOD_MS: u64 = 10;

/// Remembers the version, because reading it from the node takes a lock.
#[derive(Default)]
pub struct KnownVersion {
    version: AtomicU32,
    next_check_ms: AtomicU64,
}

impl KnownVersion {
    /// Asks the node, unless the version is known to be reached.
    pub fn has_reached(&self, version: u32, context: &NodeContext) -> bool {
        if self.last() < version {
            let level = (context.look)().status.level;
            self.version.fetch_max(level, Ordering::Relaxed);
        }
        self.last() >= version
    }

    /// As [`has_reached`](Self::has_reached), but asks the node only once in a period. It suits a
    /// frequent check that only enables an optimization.
    pub fn had_reached(&self, version: u32, context: &NodeContext, now: Duration) -> bool {
        let now_ms = now.as_millis() as u64;
        if now_ms < self.next_check_ms.load(Ordering::Relaxed) {
            return self.last() >= version;
        }
        self.next_check_ms.store(now_ms + PERIOD_MS, Ordering::Relaxed);
        self.has_reached(version, context)
    }

    /// The highest version that the node has reported.
    pub fn last(&self) -> u32 {
        self.version.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::testkit::FakeNode;

    #[test]
    fn a_frequent_check_asks_the_node_once_in_a_period() {
        let mut context = FakeNode::new().context();
        let look = context.look.clone();
        // The node reports a higher version each time.
        let level = AtomicU32::new(7);
        context.look = Arc::new(move || {
            let mut overview = look();
            overview.status.level = level.fetch_add(1, Ordering::Relaxed);
            overview
        });
        let known = KnownVersion::default();
        let answers = [0, 1, PERIOD_MS, PERIOD_MS + 1]
            .map(|ms| known.had_reached(8, &context, Duration::from_millis(ms)));
        assert_eq!(answers, [false, false, true, true]);
    }
}
