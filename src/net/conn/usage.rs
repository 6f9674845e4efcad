//! Counts the memory in the buffers of all client connections.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use super::signals::ConnectionSignals;
use super::writer::Writer;
use crate::memory::{Claim, Pool, Purpose};
use crate::net::event_loop::signals::LoopSignals;

/// Smaller buffers are not counted: the limit on clients bounds them.
pub(super) const UNCOUNTED: usize = 16 << 10;

/// The sum of all [`Charge`]s. Above the pool's limit, the event loops close connections.
pub(crate) struct BufferUsage {
    pub pool: Pool,
    signals: Arc<LoopSignals>,
}

/// The size of one buffer.
pub(crate) struct Charge {
    usage: Arc<BufferUsage>,
    claim: Claim,
}

/// What any event loop can see of an accepted connection, to choose which one to evict.
pub(crate) struct Buffers {
    pub signals: Arc<ConnectionSignals>,
    pub writer: Arc<Writer>,
    pub input: Charge,
    /// When the connection last had a turn. `None` while the node does not read it.
    pub served: Mutex<Option<Instant>>,
}

impl Buffers {
    pub fn bytes(&self) -> usize {
        self.input.bytes() + self.writer.charged()
    }
}

impl BufferUsage {
    /// Without a limit, until a node adopts the pool.
    pub fn new(signals: &Arc<LoopSignals>) -> Arc<Self> {
        Arc::new(Self { pool: Pool::of(Purpose::ConnectionBuffers), signals: signals.clone() })
    }

    pub fn charge(self: &Arc<Self>) -> Charge {
        Charge { usage: self.clone(), claim: self.pool.charge(0) }
    }

    pub fn buffers(
        self: &Arc<Self>,
        signals: &Arc<ConnectionSignals>,
        writer: &Arc<Writer>,
    ) -> Arc<Buffers> {
        let (signals, writer) = (signals.clone(), writer.clone());
        Arc::new(Buffers { signals, writer, input: self.charge(), served: Mutex::default() })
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
