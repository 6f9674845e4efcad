//! Keeps a node from forwarding requests into another history.
//!
//! After a restore, an old node that still runs finds the new cluster at its peers' addresses. Its
//! clients must not take that cluster's replies for a continuation of what they have seen. Their
//! writes are not executed there: the old sessions are gone, and the reply that opens a new one is
//! dropped like any other.

use std::collections::BTreeSet;

use crate::client::transport::{Answered, CallError};
use crate::raft::Index;
use crate::wire::members::MembersReport;
use crate::wire::routing::Routing;

/// Filters the answers that a node gets from other nodes.
#[derive(Default)]
pub(crate) struct Fence {
    /// This node's lineage; 0 until it is known.
    lineage: u64,
    /// The servers whose last member list had another lineage.
    foreign: BTreeSet<usize>,
}

impl Fence {
    /// The member list that requests claim to have. With none, the first answer on each connection
    /// brings the server's list, and so its lineage.
    pub const KNOWN: Index = 0;

    /// [`KNOWN`](Self::KNOWN), with the routing of an attempt's `known` field.
    pub(crate) fn known(field: Index) -> Index {
        let (routing, _) = Routing::decode(field);
        routing.encode(Self::KNOWN)
    }

    pub fn has_lineage(&self) -> bool {
        self.lineage != 0
    }

    /// Takes the lineage from this node's own report, once a configuration is committed.
    pub fn learn(&mut self, own: &MembersReport) {
        if own.committed > 0 {
            self.lineage = own.configuration.configuration.lineage();
        }
    }

    /// Turns the answer of a server with another history into an error.
    pub fn check(
        &mut self,
        server: usize,
        result: Result<Answered, CallError>,
    ) -> Result<Answered, CallError> {
        let answered = result?;
        if let Some(list) = &answered.members {
            if self.has_lineage() && list.lineage != self.lineage {
                self.foreign.insert(server);
            } else {
                self.foreign.remove(&server);
            }
        }

        if self.foreign.contains(&server) {
            let why = "it has another history than the node that forwards this request: after a \
                       restore or a recovery, stop the old nodes and connect to the new ones";
            return Err(CallError::Lost(why.into()));
        }
        Ok(answered)
    }
}
