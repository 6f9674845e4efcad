//! Counts the memory in the buffers of all client connections.

use std::sync::Arc;

use crate::memory::{Claim, Pool, Purpose};
use crate::net::event_loop::signals::LoopSignals;

/// Smaller buffers are not counted: the limit on clients bounds them.
pub(super) const UNCOUNTED: usize = 16 << 10;

/// The sum of all [`Charge`]s. Above the pool's limit, the event loop closes connections.
pub(crate) struct BufferUsage {
    pub pool: Pool,
    signals: Arc<LoopSignals>,
}

/// The size of one buffer.
pub(crate) struct Charge {
    usage: Arc<BufferUsage>,
    claim: Claim,
}

impl BufferUsage {
    /// Without a limit, until a node adopts the pool.
    pub fn new(signals: &Arc<LoopSignals>) -> Arc<Self> {
        Arc::new(Self { pool: Pool::of(Purpose::ConnectionBuffers), signals: signals.clone() })
    }

    pub fn charge(self: &Arc<Self>) -> Charge {
        Charge { usage: self.clone(), claim: self.pool.charge(0) }
    }
}

impl Charge {
    pub fn bytes(&self) -> usize {
        self.claim.amount()
    }

    /// Whether a buffer of this size may grow without bringing the total near its limit.
    pub fn has_spare_room(&self, bytes: usize) -> bool {
        let pool = &self.usage.pool;
        bytes < pool.maximum() / 8 && pool.used() < pool.limit() / 2
    }

    /// Another charge against the same total.
    pub fn sibling(&self, bytes: usize) -> Self {
        let charge = self.usage.charge();
        charge.set(bytes);
        charge
    }

    /// Only one thread at a time may call this.
    pub fn set(&self, bytes: usize) {
        let bytes = if bytes > UNCOUNTED { bytes } else { 0 };
        let before = self.bytes();
        if bytes == before {
            return;
        }
        self.claim.resize(bytes);
        if bytes > before && self.usage.pool.is_exceeded() {
            self.usage.signals.wake();
        }
    }
}
