//! Peer handshakes, which detect a node that returns with an empty data directory.
//!
//! A message travels over a connection that its sender dialled. A node dials its core's peers, and
//! dials back its callers to respond. The hello names the sender's directory and the one it expects
//! at the receiver. Production code decides and records the result ([`steps::HandshakeHandler`],
//! [`PeerRegistry`], [`RegistryWriter`]). A connection closes when either process ends or its link
//! is cut.

use std::collections::BTreeMap;
use std::sync::Arc;

use raftkv::machine::StateMachine;
use raftkv::net::Advertised;
use raftkv::node::NodeError;
use raftkv::node::steps::{
    self, Exclusion, HandshakeConfig, PeerRegistry, RegistryWriter, Shared, Written,
    founding_digest,
};
use raftkv::raft::{FolderId, NodeId};
use raftkv::storage::{AddressBook, Origin, Peers};
use raftkv::wire::handshake::{Caller, Hello, PeerHello, PeerWelcome, Standing, VERSION, Welcome};
use raftkv::wire::replica::Founding;

use super::Kind;
use crate::sim::check::member;
use crate::sim::membership::place_of;
use crate::sim::node::disk::CLUSTER;
use crate::sim::node::environment::Outside;
use crate::sim::node::{Packet, Step, address};
use crate::sim::world::trace::trace;
use crate::sim::world::{Event, World};

/// How likely a node dials, within a tick, another one that it has no connection to.
pub(crate) const DIALS: f64 = 0.3;

/// How likely a node redials all others, within a tick, if one of them could not tell where the
/// node stands: that one knew of no committed members yet.
pub(crate) const REDIALS: f64 = 0.01;

/// What a node says first to another one.
#[derive(Clone, Debug)]
pub(crate) struct Called {
    from: usize,
    /// The life of the process that says so.
    life: u64,
    hello: Arc<Hello>,
}

/// The answer to a [`Called`] that is let in.
#[derive(Clone, Debug)]
pub(crate) struct Welcomed {
    from: usize,
    /// The life of the process that welcomes.
    life: u64,
    /// The life of the process that is welcomed.
    of: u64,
    welcome: Box<PeerWelcome>,
}

/// Whom a process knows and who knows it.
pub(crate) struct Handshakes {
    pub judge: steps::HandshakeHandler,
    registry: Arc<PeerRegistry>,
    pub registry_writer: RegistryWriter,
    announced: Arc<Advertised>,
    folder: FolderId,
    machine: String,
    /// Those whose directory is not on disk yet: they are answered when it is.
    waiting: Vec<Called>,
    /// The processes that have welcomed this one, each node with its life.
    pub connections: BTreeMap<usize, u64>,
    /// The processes that this one has welcomed, each node with its life and its directory.
    callers: BTreeMap<usize, (u64, FolderId)>,
    /// Whether the registry writer has a step ahead of it.
    pub writes: bool,
    /// The node has to ask for its place since its start.
    pub is_rejoining: bool,
    /// Whether a committed configuration is known to have had its directory before its start.
    pub was_seated: bool,
    /// Another node has said that the cluster exists without this directory.
    pub is_unknown: bool,
    /// Another node could not tell where this one stands.
    is_unsure: bool,
}

impl Handshakes {
    /// The handshake state of node `n`, loaded from disk. `founders` are those that the node was
    /// told of.
    pub fn new(
        (peers, book, origin): (Peers, &AddressBook, Option<Origin>),
        (n, founders): (usize, &[NodeId]),
        machine: &str,
        outside: &Arc<Outside>,
    ) -> Self {
        let woken = outside.clone();
        let wake = Box::new(move || woken.wake_registry_writer());
        let registry = PeerRegistry::new(&peers, founders.iter().copied(), wake);
        let founds = founders.iter().copied();
        let founding = founding_digest(founds.filter(|_| registry.is_founding()));
        let given = HandshakeConfig {
            cluster: CLUSTER.into(),
            machine: machine.into(),
            founding,
            address: address(n),
            seated: book.seated(),
            begins_anew: book.begins_anew(),
            has_older_peers: false,
        };
        let origin = origin.map_or(0, |origin| origin.checksum);
        let announced = outside.announce(Founding::pack(origin, founding));
        let told = outside.clone();
        let on_exclusion = Box::new(move |exclusion: &_| told.set_exclusion(exclusion));
        let judge =
            steps::HandshakeHandler::new(given, registry.clone(), announced.clone(), on_exclusion);
        Self {
            judge,
            folder: peers.own_folder(),
            machine: machine.into(),
            registry_writer: RegistryWriter::new(registry.clone(), peers),
            registry,
            announced,
            waiting: Vec::new(),
            connections: BTreeMap::new(),
            callers: BTreeMap::new(),
            writes: false,
            is_rejoining: book.begins_anew(),
            was_seated: book.seated() > 0,
            is_unknown: false,
            is_unsure: false,
        }
    }

    pub fn is_admitted(&self) -> bool {
        self.registry.is_admitted()
    }

    /// Whether the node may only come in by a change of members, because the cluster exists.
    pub fn can_only_join(&self) -> bool {
        self.is_unknown && !self.registry.is_founding()
    }

    /// Somebody says hello.
    pub fn receive_hello(&mut self, called: Called) {
        self.waiting.retain(|other| other.from != called.from);
        self.waiting.push(called);
    }

    /// The nodes that node `n` dials, each with the data directory that it expects there.
    pub fn targets(
        &self,
        n: usize,
        outside: &Outside,
        lives: impl Fn(usize, u64) -> bool,
    ) -> BTreeMap<usize, Option<FolderId>> {
        let mut targets = BTreeMap::new();
        outside.with_contacts(|contacts| {
            for contact in contacts {
                let to = place_of(&contact.address).filter(|to| *to != n);
                targets.extend(to.map(|to| (to, contact.folder)));
            }
        });
        // A caller may have another directory than the contact of its id: it is answered all the
        // same.
        let callers = self.callers.iter();
        let live = callers.filter(|(from, (life, _))| lives(**from, *life));
        targets.extend(live.map(|(from, (_, folder))| (*from, Some(*folder))));
        targets
    }

    /// Closes the connections to all but `targets`; see [`REDIALS`] for `redials`.
    pub fn hang_up(&mut self, targets: &BTreeMap<usize, Option<FolderId>>, redials: bool) {
        self.connections.retain(|to, _| targets.contains_key(to));
        if redials && std::mem::take(&mut self.is_unsure) {
            self.connections.clear();
        }
    }

    /// Answers the hello of a process; `None` until its directory is recorded on disk.
    pub fn answer<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
        (from, life): (usize, u64),
        hello: &Hello,
    ) -> Option<Welcome> {
        let welcome = self.judge.answer(shared.judge_hello(&self.judge, hello))?;
        if let (Welcome::Peer(_), Caller::Peer(peer)) = (&welcome, &hello.caller) {
            self.callers.insert(from, (life, peer.folder));
        }
        Some(welcome)
    }

    /// Takes the welcome of a process. Returns its word that this node is no member, if it said so.
    pub fn welcomed<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
        outside: &Outside,
        (from, life): (usize, u64),
        welcome: &PeerWelcome,
    ) -> Option<Exclusion> {
        self.connections.insert(from, life);
        self.is_unsure |= matches!(
            welcome.standing,
            Standing::Stranger {
                configuration: 0,
                ..
            }
        );
        let learned = shared.with_raft(|raft| self.judge.learn(welcome, raft));
        self.judge.conclude(learned, welcome, &address(from));
        let exclusion = outside.take_exclusion()?;
        self.is_unknown |= !exclusion.was_member && exclusion.known.is_some();
        shared.estranged(&exclusion);
        Some(exclusion)
    }

    pub fn hello(&self, from: usize, to: usize, to_folder: Option<FolderId>) -> Hello {
        let (list, founding) = (self.announced.list(), self.announced.founding());
        Hello {
            version: VERSION,
            cluster: CLUSTER.into(),
            caller: Caller::Peer(PeerHello {
                from: from as NodeId + 1,
                to: to as NodeId + 1,
                machine: self.machine.clone(),
                folder: self.folder,
                to_folder,
                address: address(from),
                lineage: list.lineage,
                configuration: list.index,
                founding,
                admitted: self.announced.admitted(),
            }),
        }
    }
}

impl World {
    pub(crate) fn handshakes(&mut self, n: usize) -> Option<&mut Handshakes> {
        self.nodes[n].running.as_mut()?.handshakes.as_mut()
    }

    /// Whether a node can send to another one.
    pub(crate) fn is_connected(&mut self, n: usize, to: usize) -> bool {
        let (life, is_cut) = (
            self.nodes[to].life,
            self.network.is_cut(n, to, self.now) || self.nodes[to].running.is_none(),
        );
        let Some(handshakes) = self.handshakes(n) else {
            return true;
        };
        if is_cut {
            handshakes.connections.remove(&to);
        }
        handshakes.connections.get(&to) == Some(&life)
    }

    /// Dials those that a node speaks to and has no connection to. One that it speaks to no more is
    /// hung up on.
    pub(crate) fn dial(&mut self, n: usize) {
        let life = self.nodes[n].life;
        let nodes = &self.nodes;
        let Some(running) = &nodes[n].running else {
            return;
        };
        let Some(handshakes) = &running.handshakes else {
            return;
        };
        let targets =
            handshakes.targets(n, &running.outside, |from, life| nodes[from].life == life);
        let redials = self.random.chance(REDIALS);
        if let Some(handshakes) = self.handshakes(n) {
            handshakes.hang_up(&targets, redials);
        }
        for (to, to_folder) in targets {
            if self.is_connected(n, to) || !self.random.chance(DIALS) {
                continue;
            }
            if let Some(handshakes) = self.handshakes(n) {
                let hello = Arc::new(handshakes.hello(n, to, to_folder));
                let from = n;
                self.put_on_the_way(n, to, Packet::Hello(Called { from, life, hello }));
            }
        }
    }

    fn put_on_the_way(&mut self, n: usize, to: usize, packet: Packet) {
        let way = (n, to, Kind::Request);
        for at in self.network.arrivals(way, self.now, &mut self.random) {
            self.queue.add(at, Event::Packet(to, packet.clone()));
        }
    }

    /// Answers the pending hellos that a node can now decide.
    pub(crate) fn answer_hellos(&mut self, n: usize) {
        let life = self.nodes[n].life;
        let Some(handshakes) = self.handshakes(n) else {
            return;
        };
        for called in std::mem::take(&mut handshakes.waiting) {
            let running = self.running(n);
            let shared = running.shared.clone();
            let Some(handshakes) = &mut running.handshakes else {
                return;
            };
            match handshakes.answer(&shared, (called.from, called.life), &called.hello) {
                Some(Welcome::Peer(welcome)) => {
                    let welcomed = Welcomed {
                        from: n,
                        life,
                        of: called.life,
                        welcome: Box::new(welcome),
                    };
                    self.put_on_the_way(n, called.from, Packet::Welcome(welcomed));
                }
                Some(_) => {
                    self.stats.refused += 1;
                    trace!(self, "node {} refuses node {}", n + 1, called.from + 1);
                }
                None => handshakes.waiting.push(called),
            }
        }
    }

    /// Somebody has welcomed a node, if it is still the process that was welcomed.
    pub(crate) fn welcomed(&mut self, n: usize, welcomed: &Welcomed) {
        let life = self.nodes[n].life;
        let running = self.running(n);
        let shared = running.shared.clone();
        let Some(handshakes) = &mut running.handshakes else {
            return;
        };
        if welcomed.of != life {
            return;
        }
        let by = (welcomed.from, welcomed.life);
        let exclusion = handshakes.welcomed(&shared, &running.outside, by, &welcomed.welcome);
        let standing = &welcomed.welcome.standing;
        trace!(
            self,
            "node {} is for node {}: {standing:?}",
            n + 1,
            welcomed.from + 1
        );
        if let Some(exclusion) = exclusion {
            trace!(self, "node {}: {exclusion:?}", n + 1);
        }
    }

    /// The registry writer of a node writes the next entry that it is asked for, if there is one.
    pub(crate) fn write_registry(&mut self, n: usize) -> Result<(), NodeError> {
        if self
            .handshakes(n)
            .is_some_and(|g| g.registry_writer.is_busy())
        {
            self.let_disk_fail(n);
        }
        let running = self.running(n);
        let shared = running.shared.clone();
        let Some(handshakes) = &mut running.handshakes else {
            return Ok(());
        };
        let written = handshakes.registry_writer.step(&shared);
        handshakes.writes = written.as_ref().is_ok_and(|w| *w != Written::Nothing);
        self.nodes[n].disk.heal();
        match written? {
            Written::Nothing => return Ok(()),
            Written::Folder | Written::FoundsNoMore => self.wake_rpc(n),
            Written::Admission => {
                trace!(self, "node {} is admitted", n + 1);
                self.stats.admitted += 1;
                self.nodes[n].admitted = true;
                let who = member(n, &self.nodes[n]);
                who.into_iter()
                    .for_each(|who| self.checks.members.admitted(who));
            }
        }
        let took = self.disk_time(n);
        self.later(n, took, Step::Register);
        Ok(())
    }

    /// The process of a node ends while it writes down whom it has met.
    pub(crate) fn interrupt_registry_writer(&mut self, n: usize, operation: u64) {
        let disk = self.nodes[n].disk.clone();
        let running = self.running(n);
        let shared = running.shared.clone();
        if let Some(handshakes) = &mut running.handshakes
            && handshakes.registry_writer.is_busy()
        {
            disk.stop_at(disk.operations() + operation);
            // Nobody hears of it.
            let _ = handshakes.registry_writer.step(&shared);
        }
    }
}
