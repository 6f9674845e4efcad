//! The memory, disk space and bandwidth of a run's machines. By default all are unlimited.

use crate::sim::Time;
use crate::sim::network::Place;

/// What the machines of a run have.
#[derive(Clone, Debug, Default)]
pub(crate) struct Capacity {
    /// The memory limit of each node, in bytes.
    pub memory: Vec<Option<u64>>,
    /// The size of each node's disk, in bytes.
    pub disk_bytes: Option<u64>,
    /// The bytes a second that a task can write to its disk.
    pub disk_rate: Option<u64>,
    /// The bytes a second between two nodes: that of the slower one counts.
    pub peer_rates: Vec<u64>,
    /// The bytes a second between a client and a node.
    pub client_rate: Option<u64>,
}

impl Capacity {
    pub fn memory_of(&self, n: usize) -> Option<u64> {
        self.memory.get(n).copied().flatten()
    }

    /// The bytes a second of a connection between two places.
    pub fn link_rate(&self, from: Place, to: Place) -> Option<u64> {
        match (self.peer_rates.get(from), self.peer_rates.get(to)) {
            (Some(from), Some(to)) => Some(*from.min(to)),
            _ => self.client_rate,
        }
    }
}

/// A connection or a disk, which takes its work in order.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pipe {
    busy_until: Time,
}

impl Pipe {
    /// When `bytes` that are put in at this time have passed, at `rate` bytes a second.
    pub fn pass(&mut self, at: Time, bytes: u64, rate: u64) -> Time {
        self.busy_until = self.busy_until.max(at) + bytes * 1_000_000 / rate;
        self.busy_until
    }
}
