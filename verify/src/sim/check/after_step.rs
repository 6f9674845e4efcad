//! Checks a node's core after each step, and handles a node that stopped with an error.

use raftkv::node::NodeError;
use raftkv::raft::{Fault, RoleName};

use super::{Folders, Look};
use crate::sim::Failure;
use crate::sim::world::World;
use crate::sim::world::trace::trace;

impl World {
    /// Looks at a node's core after something has happened to it.
    pub(crate) fn look(&mut self, n: usize) -> Result<(), Failure> {
        let running = self.nodes[n].running.as_ref().expect("it runs");
        let (checks, checked) = (&mut self.checks, running.checked);
        let folders = Folders {
            nodes: &self.nodes,
            lost: &self.lost,
        };
        let (role, term, leader, commit, newest) = running.shared.with_raft(|raft| {
            let before = &running.configuration;
            checks.node(&Look {
                n,
                now: self.now,
                raft,
                checked,
                before,
                folders,
            })?;
            let newest = raft.configuration();
            let newest = (newest != before).then(|| newest.clone());
            let (role, term) = (raft.role(), raft.term());
            Ok((role, term, raft.leader(), raft.commit(), newest))
        })?;
        let running = self.running(n);
        running.checked = commit.max(checked);
        if let Some(newest) = newest {
            running.configuration = newest;
        }
        let before = std::mem::replace(&mut running.seen, (role, term, leader));
        if before != (role, term, leader) {
            trace!(
                self,
                "node {}: {role} in term {term}, leader {leader:?}",
                n + 1
            );
        }
        if role == RoleName::Leader {
            if (before.0, before.1) != (role, term) {
                self.elected(n);
            }
            if commit > checked {
                self.has_committed(n);
            }
        }
        Ok(())
    }

    /// If a node has stopped by itself, its process ends.
    pub(crate) fn stopped(&mut self, n: usize) -> Result<(), Failure> {
        if !self.running(n).shared.is_stopping() {
            return Ok(());
        }
        match self.running(n).shared.failure() {
            // Somebody has stopped it, and goes on with it.
            None => Ok(()),
            Some(NodeError::Storage(error)) => self.stops_for(n, &error),
            Some(NodeError::Restore { index, reason }) if self.may_fail_to_install(n, index) => {
                trace!(self, "node {} cannot install {index}: {reason}", n + 1);
                self.stats.disk_failures += 1;
                self.go_down(n);
                Ok(())
            }
            Some(NodeError::Fault(fault @ Fault::AcknowledgedEntriesLost { .. }))
                if self.lacks_a_past(n) =>
            {
                trace!(self, "node {} stops: {fault}", n + 1);
                self.stats.denied += 1;
                self.go_down(n);
                Ok(())
            }
            Some(error @ NodeError::Replaced { .. }) => {
                // No former directory ever comes back here.
                let sentence = format!("node {}: {error}", n + 1);
                Err(Failure::new("only a former folder is replaced", sentence))
            }
            Some(NodeError::Fault(fault)) => {
                let sentence = format!("node {}: {fault}", n + 1);
                Err(Failure::new("no node finds a fault", sentence))
            }
            Some(error) => {
                let sentence = format!("node {}: {error}", n + 1);
                Err(Failure::new("a snapshot can be installed", sentence))
            }
        }
    }
}
