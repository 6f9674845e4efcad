//! Checks a node's core after each step, and handles a node that stopped with an error.

use raftkv::node::NodeError;
use raftkv::raft::{Raft, RoleName};

use super::{Directories, NodeView};
use crate::sim::Failure;
use crate::sim::world::World;
use crate::sim::world::trace::trace;

impl World {
    /// Checks a node's Raft core after a step.
    pub(crate) fn check_node(&mut self, n: usize) -> Result<(), Failure> {
        let running = self.nodes[n].running.as_ref().expect("the node is running");
        let checked = running.checked;
        let directories = Directories { nodes: &self.nodes, lost: &self.lost };
        let shared = running.shared.clone();
        shared.with_raft(|raft| {
            self.checks.node(&NodeView {
                n,
                now: self.now,
                raft,
                checked,
                before: &running.configuration,
                directories,
            })
        })?;
        let commit = shared.with_raft(Raft::commit);
        let (role, term, leader) =
            shared.with_raft(|raft| (raft.role(), raft.term(), raft.leader()));
        let running = self.running(n);
        running.checked = commit.max(checked);
        shared.with_raft(|raft| {
            if *raft.configuration() != running.configuration {
                running.configuration = raft.configuration().clone();
            }
        });
        let (old_role, old_term, old_leader) =
            std::mem::replace(&mut running.seen, (role, term, leader));
        let has_new_role = role != old_role || term != old_term;
        if has_new_role || leader != old_leader {
            trace!(self, "node {}: {role} in term {term}, leader {leader:?}", n + 1);
        }
        if role == RoleName::Leader {
            if has_new_role {
                self.elected(n);
            }
            if commit > checked {
                self.has_committed(n);
            }
        }
        Ok(())
    }

    /// If a node has stopped itself, checks that the reason is legitimate and ends its process.
    pub(crate) fn stopped(&mut self, n: usize) -> Result<(), Failure> {
        if !self.running(n).shared.is_stopping() {
            return Ok(());
        }
        match self.running(n).shared.failure() {
            // The test shut the node down, and handles its exit.
            None => Ok(()),
            Some(NodeError::Storage(error)) => self.stops_for(n, &error),
            Some(NodeError::Restore { index, reason }) if self.may_fail_to_install(n, index) => {
                trace!(self, "node {} cannot install snapshot {index}: {reason}", n + 1);
                self.stats.disk_failures += 1;
                self.go_down(n);
                Ok(())
            }
            Some(error @ NodeError::Replaced { .. }) => {
                // A replaced data directory never returns in these runs.
                let detail = format!("node {}: {error}", n + 1);
                Err(Failure::new("no current directory is reported as replaced", detail))
            }
            Some(NodeError::Fault(fault)) => {
                let detail = format!("node {}: {fault}", n + 1);
                Err(Failure::new("no node reports a Raft fault", detail))
            }
            Some(error) => {
                let detail = format!("node {}: {error}", n + 1);
                Err(Failure::new("a snapshot can be installed", detail))
            }
        }
    }
}
