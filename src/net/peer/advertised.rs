//! What a node advertises to peers and clients: its address, bootstrap state and member list.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;

use super::caller::CallerIs;
use crate::raft::{Index, NodeId};
use crate::wire::handshake::{Founding, PeerHello};
use crate::wire::members::MemberList;

/// Advertised state, set from any thread and read by connections. Updates are monotonic: an older
/// member list never replaces a newer one, and bootstrap never resumes.
pub struct Advertised {
    /// The list's index, which every response checks without taking the lock.
    newest: AtomicU64,
    state: RwLock<State>,
}

struct State {
    list: Arc<MemberList>,
    founding: u64,
    admitted: bool,
    address: Option<String>,
    /// The index of the newest configuration in the log.
    logged: Index,
    /// The cluster's lineage, until this node's new address is committed.
    unrecorded_in: Option<u64>,
    /// The configuration that each peer has last claimed, if it gave another address then.
    moved: BTreeMap<NodeId, Index>,
}

impl State {
    /// The origin stays: a founder that starts late has to compare it with its own.
    fn found_no_more(&mut self) {
        self.founding = Founding::pack(Founding::unpack(self.founding).origin, 0);
    }
}

impl Advertised {
    /// Starts without members. `founding` is the founders' digest, or 0 if not bootstrapping.
    pub fn new(founding: u64) -> Self {
        let list = MemberList { index: 0, lineage: 0, members: Vec::new() };
        Self {
            newest: AtomicU64::new(0),
            state: RwLock::new(State {
                list: Arc::new(list),
                founding,
                admitted: false,
                address: None,
                logged: 0,
                unrecorded_in: None,
                moved: BTreeMap::new(),
            }),
        }
    }

    /// Overrides the address configured at startup.
    pub fn reached_at(&self, address: &str) {
        self.state.write().address = Some(address.to_string());
    }

    /// The overriding address, if any.
    pub fn address(&self) -> Option<String> {
        self.state.read().address.clone()
    }

    /// Sets the index of the newest configuration. `unrecorded_in` is the cluster's lineage,
    /// unless this node's address is committed.
    pub(crate) fn set_configuration(&self, logged: Index, unrecorded_in: Option<u64>) {
        let mut state = self.state.write();
        (state.logged, state.unrecorded_in) = (logged, unrecorded_in);
    }

    /// The index of the newest configuration in the log, committed or not.
    pub fn logged(&self) -> Index {
        let state = self.state.read();
        state.logged.max(state.list.index)
    }

    /// The lineage and the configuration for a hello; see [`PeerHello::is_unrecorded`].
    pub fn claim(&self) -> (u64, Index) {
        let state = self.state.read();
        match state.unrecorded_in {
            Some(lineage) => (lineage, 0),
            None => (state.list.lineage, state.logged.max(state.list.index)),
        }
    }

    /// Whether this node has a new address that is not committed.
    pub fn is_unrecorded(&self) -> bool {
        self.state.read().unrecorded_in.is_some()
    }

    /// Notes where a connected peer says that it is.
    pub fn note_caller(&self, hello: &PeerHello, caller: CallerIs) {
        let moved = &mut self.state.write().moved;
        match caller {
            CallerIs::Elsewhere if !hello.is_unrecorded() => {
                moved.insert(hello.from, hello.configuration)
            }
            CallerIs::There => moved.remove(&hello.from),
            _ => None,
        };
    }

    /// Whether a peer has moved by an entry that this node lacks. That outlasts its connection.
    pub fn has_moved(&self, id: NodeId) -> bool {
        let state = self.state.read();
        state.moved.get(&id).is_some_and(|configuration| *configuration > state.logged)
    }

    /// Advertises the committed members, unless the list is outdated. Clients get it with their
    /// next response; peers get its lineage in the next handshake.
    pub fn announce(&self, list: MemberList) {
        let mut state = self.state.write();
        if list.index < state.list.index {
            return;
        }
        if list.index > 0 {
            state.found_no_more();
        }
        // Relaxed suffices: a reader that sees the new index takes the lock to get the list.
        self.newest.store(list.index, Ordering::Relaxed);
        state.list = Arc::new(list);
    }

    /// Advertises that the data directory is admitted as a founder's.
    pub fn admit(&self) {
        self.state.write().admitted = true;
    }

    /// Whether the node's data directory is admitted as that of a founder.
    pub fn admitted(&self) -> bool {
        self.state.read().admitted
    }

    /// Advertises that bootstrap is over.
    pub fn found_no_more(&self) {
        self.state.write().found_no_more();
    }

    /// The index of the advertised list; 0 for the initial configuration.
    pub(crate) fn newest(&self) -> Index {
        self.newest.load(Ordering::Relaxed)
    }

    /// The announced list.
    pub fn list(&self) -> Arc<MemberList> {
        self.state.read().list.clone()
    }

    /// The node's origin and the digest of its founders; see [`Founding`].
    pub fn founding(&self) -> u64 {
        self.state.read().founding
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(index: Index) -> MemberList {
        MemberList { index, lineage: 7, members: Vec::new() }
    }

    #[test]
    fn an_older_member_list_does_not_replace_a_newer_one() {
        let announced = Advertised::new(5);
        announced.announce(list(0));
        assert_eq!((announced.newest(), announced.founding()), (0, 5));
        announced.announce(list(9));
        announced.announce(list(4));
        assert_eq!((announced.newest(), announced.list().index), (9, 9));
        assert_eq!(announced.founding(), 0, "the cluster is founded");
    }
}
