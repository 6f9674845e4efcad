//! Records the founders that this node has met, and whether its own data directory is admitted.
//!
//! The event loop updates the [`PeerRegistry`], and the `peers` thread makes each update durable
//! before it takes effect. The rules and their proof are with [`Peers`] in `storage`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::machine::StateMachine;
use crate::node::NodeError;
use crate::node::replica::Replica;
use crate::node::runtime::sync::{Mutex, Nudged};
use crate::node::shared::Shared;
use crate::raft::{Index, MemberId, NodeId};
use crate::storage::{Peers, StorageError, WitnessFacts, may_witness, welcomes_needed};

/// The founders' data directories: those on disk, and those still to write.
pub struct PeerRegistry {
    state: Mutex<State>,
    /// Wakes the thread `peers`.
    nudge: Box<dyn Fn() + Send + Sync>,
    /// The other founders; `needed` of them must witness this node's directory.
    others: BTreeSet<NodeId>,
    needed: usize,
}

struct State {
    /// The directory ids on disk.
    known: BTreeMap<NodeId, u128>,
    /// The directory ids to write.
    wanted: BTreeMap<NodeId, u128>,
    /// The nodes that have welcomed this node since it started.
    welcomed_by: BTreeSet<NodeId>,
    /// The founders that have refused this node because they have data. They defer its admission.
    objectors: BTreeSet<NodeId>,
    admitted: bool,
    /// Whether the disk lets this node help to found its cluster.
    founding: bool,
    /// This node, which is not admitted, was told that the cluster exists without its directory.
    is_excluded: bool,
    /// A configuration of the log is committed here.
    is_settled: bool,
}

/// What the registry needs to know about a hello, besides the caller's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HelloFacts {
    /// The receiving node has a configuration in its log, committed or not.
    pub logged_here: bool,
    /// The caller sent the same founding digest.
    pub same_founders: bool,
}

/// Whether this node witnesses a caller's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WitnessStatus {
    /// Yes: the directory's id is on disk.
    Known,
    /// No: another directory of that node is on disk.
    OtherDirectory,
    /// The id is being written. The event loop is woken afterwards.
    NotYet,
    /// No: the two nodes are not founding the same cluster. Nothing was recorded.
    NoWitness,
}

/// The next item for the peers file.
enum Entry {
    DataDir(NodeId, u128),
    Admission,
    FoundsNoMore,
}

impl PeerRegistry {
    /// Loads the registry. `founders` includes this node, or is empty for a joining node. `nudge`
    /// wakes the [`RegistryWriter`].
    pub fn new(
        peers: &Peers,
        founders: impl IntoIterator<Item = NodeId>,
        nudge: Box<dyn Fn() + Send + Sync>,
    ) -> Arc<Self> {
        let mut others: BTreeSet<NodeId> = founders.into_iter().collect();
        // Only founders witness, or are admitted.
        let founding = others.remove(&peers.own_id()) && peers.is_founding();
        let needed = welcomes_needed(others.len() + 1);

        let state = State {
            known: peers.known().clone(),
            wanted: BTreeMap::new(),
            welcomed_by: BTreeSet::new(),
            objectors: BTreeSet::new(),
            // A sole founder that loses its directory misleads no other node.
            admitted: peers.admitted() || founding && needed == 0,
            founding,
            is_excluded: false,
            is_settled: false,
        };
        Arc::new(Self { state: Mutex::new(state), nudge, needed, others })
    }

    /// Whether this node's directory is durably admitted. Only then the core may be told so
    /// ([`Config::admitted`](crate::raft::Config::admitted)).
    pub fn is_admitted(&self) -> bool {
        self.state.lock().admitted
    }

    /// The number of witnesses that admission needs.
    pub(crate) fn needed(&self) -> usize {
        self.needed
    }

    /// Whether this node may still found its cluster. If not, and it is not
    /// [admitted](Self::is_admitted), it needs a membership change.
    pub fn is_founding(&self) -> bool {
        self.state.lock().founding
    }

    /// Keeps this run from founding a cluster. Nothing is stored, so the next start decides again.
    pub(crate) fn refuse_founding(&self) {
        let mut state = self.state.lock();
        state.founding = false;
        state.admitted = false;
    }

    /// The directory id on disk for a node.
    pub fn dir_of(&self, peer: NodeId) -> Option<u128> {
        self.state.lock().known.get(&peer).copied()
    }

    /// Looks up a caller, and queues its directory id if this node can witness it. The first
    /// directory that a node calls with wins.
    pub fn meet(&self, peer: NodeId, dir: u128, greeted: HelloFacts) -> WitnessStatus {
        let mut state = self.state.lock();
        let is_witness = may_witness(WitnessFacts {
            logged_here: greeted.logged_here,
            is_founding: state.founding && !state.is_excluded,
            same_founders: greeted.same_founders && self.others.contains(&peer),
        });
        if !is_witness {
            return WitnessStatus::NoWitness;
        }

        match state.known.get(&peer) {
            Some(known) if *known == dir => WitnessStatus::Known,
            Some(_) => WitnessStatus::OtherDirectory,
            None => {
                state.wanted.entry(peer).or_insert(dir);
                (self.nudge)();
                WitnessStatus::NotYet
            }
        }
    }

    /// Records that a founder has witnessed this node's directory.
    pub fn welcomed_by(&self, peer: NodeId) {
        let mut state = self.state.lock();
        if !state.admitted && self.others.contains(&peer) {
            state.welcomed_by.insert(peer);
            (self.nudge)();
        }
    }

    pub(super) fn set_objection(&self, peer: NodeId, objects: bool) {
        let mut state = self.state.lock();
        if objects {
            state.objectors.insert(peer);
        } else if state.objectors.remove(&peer) {
            (self.nudge)();
        }
    }

    /// Records that a peer's configuration at this index lacks this directory. Above 0 the cluster
    /// exists, so a node that is not admitted stops founding permanently.
    pub fn note_excluded_at(&self, configuration: Index) {
        let mut state = self.state.lock();
        if configuration > 0 && state.founding && !state.admitted {
            state.is_excluded = true;
            (self.nudge)();
        }
    }

    /// Records that a logged configuration is committed, which ends witnessing. The `peers` thread
    /// exits unless admission is still open.
    pub fn settled(&self) {
        self.state.lock().is_settled = true;
        (self.nudge)();
    }

    /// Wakes the thread `peers`, which then sees that the node stops.
    pub fn stop(&self) {
        (self.nudge)();
    }

    fn next(&self) -> Option<Entry> {
        let state = self.state.lock();
        if !state.founding {
            return None;
        }

        if state.is_excluded && !state.admitted {
            return Some(Entry::FoundsNoMore);
        }
        if let Some((peer, dir)) = state.wanted.first_key_value() {
            return Some(Entry::DataDir(*peer, *dir));
        }
        let is_due = !state.admitted && state.welcomed_by.len() >= self.needed;
        (is_due && state.objectors.is_empty()).then_some(Entry::Admission)
    }

    /// Whether nothing more will be written.
    fn is_complete(&self) -> bool {
        let state = self.state.lock();
        let knows_all = self.others.iter().all(|id| state.known.contains_key(id));
        !state.founding || state.admitted && (state.is_settled || knows_all)
    }

    fn written(&self, entry: &Entry) {
        let mut state = self.state.lock();
        match entry {
            Entry::DataDir(peer, dir) => {
                state.wanted.remove(peer);
                state.known.insert(*peer, *dir);
            }
            Entry::Admission => {
                state.admitted = true;
                state.is_excluded = false;
            }
            Entry::FoundsNoMore => state.founding = false,
        }
    }
}

/// Makes the registry's updates durable in the peers file.
pub struct RegistryWriter {
    registry: Arc<PeerRegistry>,
    peers: Peers,
}

/// What a [`RegistryWriter`] has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// There was nothing to write.
    Nothing,
    /// A peer's directory id. Callers that got [`WitnessStatus::NotYet`] can now be answered.
    DataDir,
    /// That this node's directory is admitted. The core has been told.
    Admission,
    /// That this node has stopped founding and must join. Nothing more will be written.
    FoundsNoMore,
}

impl RegistryWriter {
    /// `peers` is the file that the registry was loaded from.
    pub fn new(registry: Arc<PeerRegistry>, peers: Peers) -> Self {
        Self { registry, peers }
    }

    /// Whether there is something to write.
    #[cfg(any(test, feature = "unstable"))]
    pub fn is_busy(&self) -> bool {
        self.registry.next().is_some()
    }

    /// Writes the next item, and only then lets it take effect.
    ///
    /// # Errors
    /// [`NodeError::Storage`] if the file cannot be written. The item has no effect then.
    pub fn step<S: StateMachine>(&mut self, shared: &Shared<S>) -> Result<Written, NodeError> {
        let written = self.write().map_err(NodeError::Storage)?;
        match written {
            Written::Nothing => {}
            Written::DataDir => {
                for (&id, &dir) in self.peers.known() {
                    shared.update(|replica| replica.founder_met(MemberId { id, dir }));
                }
            }
            Written::Admission => {
                log::info!(
                    "{} others know this node with this data directory: it may vote and \
                     acknowledge",
                    self.registry.needed
                );
                shared.update(Replica::admit);
            }
            Written::FoundsNoMore => {
                log::info!(
                    "the cluster exists without this data directory: the node may vote and \
                     acknowledge once a membership change has added it"
                );
                shared.stop_founding();
            }
        }
        Ok(written)
    }

    fn write(&mut self) -> Result<Written, StorageError> {
        let Some(entry) = self.registry.next() else {
            return Ok(Written::Nothing);
        };
        let written = match entry {
            Entry::DataDir(peer, dir) => self.peers.meet(peer, dir).map(|_| Written::DataDir),
            Entry::Admission => self.peers.admit().map(|()| Written::Admission),
            Entry::FoundsNoMore => self.peers.found_no_more().map(|()| Written::FoundsNoMore),
        }?;
        self.registry.written(&entry);
        Ok(written)
    }
}

/// Runs until the registry is complete or the node stops. `wake` wakes the event loop.
pub(crate) fn write<S: StateMachine>(
    shared: &Shared<S>,
    mut writer: RegistryWriter,
    nudged: &Nudged,
    wake: impl Fn(),
) -> Result<(), NodeError> {
    while !writer.registry.is_complete() && !shared.is_stopping() {
        match writer.step(shared)? {
            Written::Nothing => nudged.wait(),
            Written::DataDir | Written::FoundsNoMore => wake(),
            Written::Admission => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
