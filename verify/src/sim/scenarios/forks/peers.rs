//! A node's requests to other nodes: handshakes, joins, digests, and permission to rebuild. Each is
//! answered at once if the other node can be reached. Only Raft messages are delayed.

use std::sync::Arc;
use std::time::Duration;

use raftkv::node::NodeError;
use raftkv::node::steps::{RejoinCheck, Shared, Verdict};
use raftkv::raft::{Configuration, MemberRole, Raft};
use raftkv::storage::DamagedDir;
use raftkv::wire::handshake::{Standing, Welcome};
use raftkv::wire::members::JoinRequest;

use super::ledger::Cut;
use super::machine::Tracked;
use super::server::{STORAGE, identity};
use super::{Event, MS, Site};
use crate::sim::membership::place_of;
use crate::sim::network::handshake::{DIALS, REDIALS};
use crate::sim::node::address;
use crate::sim::world::trace::trace;
use crate::sim::{Failure, Time};

/// The pause between two attempts to rebuild a node.
const ROUND: Time = 200 * MS;

/// The role of a node's data directory in the committed configuration, if it has one.
pub(super) fn committed_role(raft: &Raft) -> Option<MemberRole> {
    let member = raft.committed_configuration().configuration.contact(raft.id())?;
    (member.dir == Some(raft.member().dir)).then_some(member.role)
}

impl Site {
    pub(super) fn reach(&mut self, from: usize, to: usize) -> Option<Arc<Shared<Tracked>>> {
        let is_cut = self.network.is_cut(from, to, self.now);
        self.servers[to].shared().filter(|_| !is_cut)
    }

    pub(super) fn is_connected(&mut self, n: usize, to: usize) -> bool {
        if self.reach(n, to).is_none() {
            self.process(n).handshakes.connections.remove(&to);
        }
        let incarnation = self.servers[to].incarnation;
        self.process(n).handshakes.connections.get(&to) == Some(&incarnation)
    }

    pub(super) fn dial(&mut self, n: usize) -> Result<(), Failure> {
        if !self.random.chance(DIALS) {
            return Ok(());
        }
        let process = self.servers[n].process.as_ref().expect("the node runs");
        let is_current = |other: usize, incarnation| self.servers[other].is_current(incarnation);
        let targets = process.handshakes.targets(n, &process.outbox, is_current);
        let redials = self.random.chance(REDIALS / DIALS);
        self.process(n).handshakes.hang_up(&targets, redials);
        for (to, dir) in targets {
            let Some(other) = self.reach(n, to).filter(|_| !self.is_connected(n, to)) else {
                continue;
            };
            let hello = self.process(n).handshakes.hello(n, to, dir);
            let (caller, callee) =
                ((n, self.servers[n].incarnation), (to, self.servers[to].incarnation));
            match self.process(to).handshakes.answer(&other, caller, &hello) {
                Some(Welcome::Peer(welcome)) => {
                    trace!(self, "{hello:?} gets {:?}", welcome.standing);
                    let process = self.process(n);
                    process.handshakes.welcomed(
                        &process.parts.shared,
                        &process.outbox,
                        callee,
                        &welcome,
                    );
                }
                Some(refusal) => {
                    trace!(self, "node {} tells node {}: {refusal:?}", to + 1, n + 1);
                    self.count("peer refused");
                }
                None => {}
            }
            self.process_output(to)?;
        }
        Ok(())
    }

    /// Asks to join the cluster, as the `join` thread does.
    pub(super) fn ask_to_join(&mut self, n: usize) -> Result<(), Failure> {
        let joins = self.servers[n].joins;
        let process = self.process(n);
        let shared = process.parts.shared.clone();
        let asks = joins || process.handshakes.is_rejoining || process.handshakes.can_only_join();
        if !asks || shared.with_raft(committed_role).is_some() || !self.random.chance(0.3) {
            return Ok(());
        }
        let to = self.any_node();
        let Some(other) = self.reach(n, to).filter(|_| to != n) else {
            return Ok(());
        };
        let me = shared.with_raft(Raft::member);
        let request = JoinRequest {
            id: me.id,
            dir: me.dir,
            address: address(n),
            role: MemberRole::Joining,
            only_back: !joins,
        };
        other.join(request, Box::new(drop));
        for probed in self.process(to).outbox.take_probes() {
            probed(Ok(shared.introduction(Standing::Member)));
        }
        self.process_output(to)
    }

    pub(super) fn verify(&mut self, n: usize) -> Result<(), NodeError> {
        let process = self.process(n);
        let shared = process.parts.shared.clone();
        let mut verifier = std::mem::take(&mut process.verifier);
        verifier.step(&shared, |_, at| Some(self.reach(n, place_of(at)?)?.status()))?;
        self.process(n).verifier = verifier;
        Ok(())
    }

    /// Sets a quarantined data directory aside if the others agree, as `kvnode` does at its start.
    pub(super) fn rebuild(&mut self, n: usize) -> Result<(), Failure> {
        let failed = |why: String| {
            Failure::new("a quarantined node is rebuilt", format!("node {}: {why}", n + 1))
        };
        let disk = Arc::new(self.servers[n].disk.clone());
        let damaged = DamagedDir::find_on(disk, &identity(n), STORAGE)
            .map_err(|error| failed(error.to_string()))?
            .ok_or_else(|| failed("its data directory is reported as intact".into()))?;
        let config = self.config(n);
        let mut asking = RejoinCheck::of(&config, &damaged);
        let others = asking.addresses().iter().filter_map(|at| self.reach(n, place_of(at)?));
        let reports: Vec<_> = others.map(|shared| Box::new(shared.members_report())).collect();
        // A voter counts if the leader has heard from it since the last round.
        let verdict = asking.decide(&reports, &[], Duration::from_micros(ROUND));
        trace!(self, "node {}: rejoin check: {verdict:?}", n + 1);
        if matches!(verdict, Verdict::Willing) {
            let damaged = damaged.with_founders(Configuration::founding(config.members));
            damaged.set_aside().map_err(|error| failed(error.to_string()))?;
            let server = &mut self.servers[n];
            server.defect = None;
            server.is_quarantined = false;
            server.cut = Cut::default();
            self.count("rebuild");
        }
        self.after(ROUND, Event::Start(n));
        Ok(())
    }
}
