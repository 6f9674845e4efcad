//! The checkpoint to hash next, and the result of the last digest comparison.

use crate::machine::StateMachine;
use crate::node::runtime::sync::{Mutex, Nudger};
use crate::raft::Index;
use crate::wire::embedded::Layout;
use crate::wire::replica::gauge;

/// What the verifier shares with the other threads.
pub(in crate::node) struct Verification<S: StateMachine> {
    /// The checkpoint to hash next. A later one replaces it.
    pub(super) pending: Mutex<Option<(Index, S::Snapshot)>>,
    pub(super) results: Mutex<Results>,
    pub(super) nudger: Mutex<Option<Nudger>>,
}

#[derive(Clone, Default)]
pub(super) struct Results {
    /// The last checkpoint that was hashed, as clients see its index; 0 if none was.
    pub(super) index: Index,
    pub(super) digest: u64,
    /// `None` unless the state is embedded.
    pub(super) layout: Option<Layout>,
    pub(super) hash_ms: u64,
    /// How many members have another digest at that checkpoint.
    pub(super) differing: u64,
    /// At how many checkpoints since the start a member had another digest.
    pub(super) mismatches: u64,
    /// The log index of the last installed snapshot, until an equal comparison confirms it.
    pub(super) copied: Option<Index>,
}

impl<S: StateMachine> Verification<S> {
    pub fn new() -> Self {
        Self {
            pending: Mutex::new(None),
            results: Mutex::new(Results::default()),
            nudger: Mutex::new(None),
        }
    }

    pub fn put(&self, checkpoint: (Index, S::Snapshot)) {
        let _superseded = self.pending.lock().replace(checkpoint);
        self.wake();
    }

    pub fn note_installed(&self, snapshot: Index) {
        self.results.lock().copied = Some(snapshot);
    }

    pub fn wake(&self) {
        if let Some(nudger) = &*self.nudger.lock() {
            nudger.nudge();
        }
    }

    pub fn gauges(&self) -> Vec<(String, u64)> {
        let results = self.results.lock();
        let fixed = [
            (gauge::VERIFY_INDEX, results.index),
            (gauge::VERIFY_DIGEST, results.digest),
            (gauge::VERIFY_MS, results.hash_ms),
            (gauge::VERIFY_DIFFERING, results.differing),
            (gauge::VERIFY_MISMATCHES, results.mismatches),
            (gauge::VERIFY_COPIED, results.copied.is_some().into()),
        ];
        let fixed = fixed.map(|(name, value)| (name.to_string(), value));
        let layout = results.layout.iter().flat_map(Layout::gauges);
        fixed.into_iter().chain(layout).collect()
    }
}
