//! Decides which commands can share one transaction. No I/O.

use super::plan::{Plan, TxnFragment};

/// Step and byte limits of a batch with several commands.
const MAX: (usize, usize) = (1024, 4 << 20);

/// How many reads may join a batch of writes. Reads need no log entry, but without mixing, a
/// pipeline that alternates reads and writes would take a round trip per command.
const MAX_READS: usize = 64;

/// Commands from one or more clients, in reply order.
#[derive(Default)]
pub struct BatchBuilder {
    pub plans: Vec<Plan>,
    load: Load,
}

/// The size of a batch.
#[derive(Clone, Copy, Default)]
struct Load {
    reads: usize,
    writes: usize,
    is_conditional: bool,
    steps: usize,
    bytes: usize,
}

impl Load {
    fn of(fragment: &TxnFragment) -> Self {
        let (bytes, steps) = fragment.weight();
        let only_reads = fragment.only_reads();
        Self {
            reads: usize::from(only_reads),
            writes: usize::from(!only_reads),
            is_conditional: !fragment.conditions.is_empty(),
            steps,
            bytes,
        }
    }

    fn with(self, other: Self) -> Self {
        Self {
            reads: self.reads + other.reads,
            writes: self.writes + other.writes,
            is_conditional: self.is_conditional || other.is_conditional,
            steps: self.steps + other.steps,
            bytes: self.bytes + other.bytes,
        }
    }

    fn fits(self) -> bool {
        self.steps <= MAX.0 && self.bytes <= MAX.1 && (self.writes == 0 || self.reads <= MAX_READS)
    }
}

impl BatchBuilder {
    /// Whether another command of the same client fits.
    pub fn has_room_for(&self, fragment: &TxnFragment) -> bool {
        self.load.with(Load::of(fragment)).fits()
    }

    /// Whether another client's commands fit. Reads do not wait for other clients' writes, and
    /// conditional commands are never shared, because a conflict restarts the whole batch.
    pub fn has_room_for_all(&self, others: &Self) -> bool {
        let load = self.load.with(others.load);
        let is_alike = (self.load.writes == 0) == (others.load.writes == 0);
        is_alike && !load.is_conditional && load.fits()
    }

    pub fn add(&mut self, fragment: TxnFragment) {
        self.load = self.load.with(Load::of(&fragment));
        self.plans.push(Plan::Txn(fragment));
    }

    /// Adds the commands of another client.
    pub fn join(&mut self, others: Self) {
        self.load = self.load.with(others.load);
        self.plans.extend(others.plans);
    }
}
