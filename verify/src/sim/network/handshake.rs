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
    self, Exclusion, HandshakeConfig, HelloVerdict, PeerRegistry, RegistryWriter, Shared, Written,
    founding_digest,
};
use raftkv::raft::{DirectoryId, NodeId};
use raftkv::storage::{AddressBook, Origin, Peers};
use raftkv::wire::handshake::{
    Caller, Founding, Hello, PeerHello, PeerWelcome, Standing, VERSION, Welcome,
};

use super::Kind;
use crate::sim::check::member;
use crate::sim::membership::place_of;
use crate::sim::node::disk::CLUSTER;
use crate::sim::node::environment::Outbox;
use crate::sim::node::{Packet, Step, address};
use crate::sim::world::trace::trace;
use crate::sim::world::{Event, World};

/// The probability per tick that a node dials a peer to which it has no connection.
pub(crate) const DIALS: f64 = 0.3;

/// The probability per tick that a node redials all peers, if one of them knew no committed
/// configuration and so could not tell whether the node is a member. The peers that have excluded
/// the node recheck its member status at the same ticks.
pub(crate) const REDIALS: f64 = 0.01;

/// The first message of a handshake.
#[derive(Clone, Debug)]
pub(crate) struct HelloPacket {
    from: usize,
    /// The sender's incarnation.
    incarnation: u64,
    hello: Arc<Hello>,
}

/// The reply to an accepted hello.
#[derive(Clone, Debug)]
pub(crate) struct WelcomePacket {
    from: usize,
    /// The sender's incarnation.
    incarnation: u64,
    /// The incarnation of the process that sent the hello.
    of: u64,
    welcome: Box<PeerWelcome>,
}

/// The part of a data directory that handshakes depend on.
pub(crate) struct Stored {
    pub peers: Peers,
    pub book: AddressBook,
    pub origin: Option<Origin>,
}

/// The handshake state and the connections of one process.
pub(crate) struct Handshakes {
    pub judge: steps::HandshakeHandler,
    registry: Arc<PeerRegistry>,
    pub registry_writer: RegistryWriter,
    announced: Arc<Advertised>,
    dir: DirectoryId,
    machine: String,
    /// Hellos that are answered once the caller's directory id is on disk.
    waiting: Vec<HelloPacket>,
    /// Outgoing connections: the incarnation of each peer that has accepted this process.
    pub connections: BTreeMap<usize, u64>,
    /// Incoming connections: the incarnation and directory id of each accepted peer.
    callers: BTreeMap<usize, (u64, DirectoryId)>,
    /// Whether the registry writer has a step scheduled.
    pub writes: bool,
    /// Whether the node started after a self-repair, and so must ask to rejoin.
    pub is_rejoining: bool,
    /// Whether its directory was known at startup to have been in a committed configuration.
    pub was_member: bool,
    /// Whether a peer has reported that the cluster exists without this directory.
    pub is_unknown: bool,
    /// Whether a peer could not tell if this node is a member.
    is_unsure: bool,
    /// The member status from each peer whose last welcome excluded this node.
    exclusions: BTreeMap<usize, Standing>,
}

impl Handshakes {
    /// The handshake state of node `n`. `founders` are the initial members in its configuration.
    pub fn new(
        n: usize,
        stored: Stored,
        founders: &[NodeId],
        machine: &str,
        outbox: &Arc<Outbox>,
    ) -> Self {
        let Stored { peers, book, origin } = stored;
        let woken = outbox.clone();
        let wake = Box::new(move || woken.wake_registry_writer());
        let registry = PeerRegistry::new(&peers, founders.iter().copied(), wake);
        let founds = founders.iter().copied();
        let founding = founding_digest(founds.filter(|_| registry.is_founding()));
        let given = HandshakeConfig {
            cluster: CLUSTER.into(),
            machine: machine.into(),
            founding,
            address: address(n),
            member_index: book.member_index(),
            is_join_pending: book.is_join_pending(),
        };
        let origin = origin.map_or(0, |origin| origin.checksum);
        let announced = outbox.announce(Founding::pack(origin, founding));
        let told = outbox.clone();
        let on_exclusion = Box::new(move |exclusion: &_| told.set_exclusion(exclusion));
        let judge =
            steps::HandshakeHandler::new(given, registry.clone(), announced.clone(), on_exclusion);
        Self {
            judge,
            dir: peers.own_dir(),
            machine: machine.into(),
            registry_writer: RegistryWriter::new(registry.clone(), peers),
            registry,
            announced,
            waiting: Vec::new(),
            connections: BTreeMap::new(),
            callers: BTreeMap::new(),
            writes: false,
            is_rejoining: book.is_join_pending(),
            was_member: book.member_index() > 0,
            is_unknown: false,
            is_unsure: false,
            exclusions: BTreeMap::new(),
        }
    }

    pub fn is_admitted(&self) -> bool {
        self.registry.is_admitted()
    }

    /// Whether the cluster already exists, so that the node can enter only by a membership change.
    pub fn can_only_join(&self) -> bool {
        self.is_unknown && !self.registry.is_founding()
    }

    /// Queues a hello, replacing any earlier one from the same node.
    pub fn receive_hello(&mut self, called: HelloPacket) {
        self.waiting.retain(|other| other.from != called.from);
        self.waiting.push(called);
    }

    /// The nodes that node `n` dials, each with the data directory that it expects there.
    pub fn targets(
        &self,
        n: usize,
        outbox: &Outbox,
        is_current: impl Fn(usize, u64) -> bool,
    ) -> BTreeMap<usize, Option<DirectoryId>> {
        let mut targets = BTreeMap::new();
        outbox.with_contacts(|contacts| {
            for contact in contacts {
                let to = place_of(&contact.address).filter(|to| *to != n);
                targets.extend(to.map(|to| (to, contact.dir)));
            }
        });
        // A caller is dialled back even if its directory differs from the configured one.
        let callers = self.callers.iter();
        let live = callers.filter(|(from, (incarnation, _))| is_current(**from, *incarnation));
        targets.extend(live.map(|(from, (_, dir))| (*from, Some(*dir))));
        targets
    }

    /// Closes the connections to all but `targets`; see [`REDIALS`] for `redials`.
    pub fn hang_up(&mut self, targets: &BTreeMap<usize, Option<DirectoryId>>, redials: bool) {
        self.connections.retain(|to, _| targets.contains_key(to));
        if redials && std::mem::take(&mut self.is_unsure) {
            self.connections.clear();
        }
    }

    /// Answers the hello of a process; `None` until its directory is recorded on disk.
    pub fn answer<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
        (from, incarnation): (usize, u64),
        hello: &Hello,
    ) -> Option<Welcome> {
        let welcome = self.judge.answer(shared.judge_hello(&self.judge, hello))?;
        if let (Welcome::Peer(_), Caller::Peer(peer)) = (&welcome, &hello.caller) {
            self.callers.insert(from, (incarnation, peer.dir));
        }
        Some(welcome)
    }

    /// Handles a peer's welcome. Returns the peer's report that this node is not a member, if any.
    pub fn welcomed<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
        outbox: &Outbox,
        (from, incarnation): (usize, u64),
        welcome: &PeerWelcome,
    ) -> Option<Exclusion> {
        self.connections.insert(from, incarnation);
        self.is_unsure |= matches!(welcome.standing, Standing::Stranger { configuration: 0, .. });
        let learned = shared.with_raft(|raft| self.judge.learn(welcome, raft));
        self.judge.conclude(learned, welcome, &address(from));
        self.exclusions.remove(&from);
        let exclusion = outbox.take_exclusion()?;
        self.exclusions.insert(from, welcome.standing.clone());
        self.is_unknown |= !exclusion.was_member && exclusion.known.is_some();
        shared.estranged(&exclusion);
        Some(exclusion)
    }

    pub fn hello(&self, from: usize, to: usize, to_dir: Option<DirectoryId>) -> Hello {
        let (list, founding) = (self.announced.list(), self.announced.founding());
        Hello {
            version: VERSION,
            cluster: CLUSTER.into(),
            caller: Caller::Peer(PeerHello {
                from: from as NodeId + 1,
                to: to as NodeId + 1,
                machine: self.machine.clone(),
                dir: self.dir,
                to_dir,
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
        let incarnation = self.nodes[to].incarnation;
        let is_cut = self.network.is_cut(n, to, self.now) || self.nodes[to].running.is_none();
        let Some(handshakes) = self.handshakes(n) else {
            return true;
        };
        if is_cut {
            handshakes.connections.remove(&to);
        }
        handshakes.connections.get(&to) == Some(&incarnation)
    }

    /// Dials the peers to which a node has no connection, and closes connections to former peers.
    pub(crate) fn dial(&mut self, n: usize) {
        let incarnation = self.nodes[n].incarnation;
        let nodes = &self.nodes;
        let Some(running) = &nodes[n].running else {
            return;
        };
        let Some(handshakes) = &running.handshakes else {
            return;
        };
        let targets = handshakes.targets(n, &running.outbox, |from, incarnation| {
            nodes[from].incarnation == incarnation
        });
        let redials = self.random.chance(REDIALS);
        if let Some(handshakes) = self.handshakes(n) {
            handshakes.hang_up(&targets, redials);
        }
        for (to, to_dir) in targets {
            if redials
                && self.has_outdated_exclusion(n, to)
                && let Some(handshakes) = self.handshakes(n)
            {
                handshakes.connections.remove(&to);
            }
            if self.is_connected(n, to) || !self.random.chance(DIALS) {
                continue;
            }
            if let Some(handshakes) = self.handshakes(n) {
                let hello = Arc::new(handshakes.hello(n, to, to_dir));
                let from = n;
                self.send_handshake(n, to, Packet::Hello(HelloPacket { from, incarnation, hello }));
            }
        }
    }

    /// Whether node `by` has excluded node `n`, and would now disconnect it to report a change.
    fn has_outdated_exclusion(&self, n: usize, by: usize) -> bool {
        let recheck = || {
            let caller = self.nodes[n].running.as_ref()?.handshakes.as_ref()?;
            let told = caller.exclusions.get(&by)?;
            let peer = self.nodes[by].running.as_ref()?;
            let judge = &peer.handshakes.as_ref()?.judge;
            Some((told, peer.shared.judge_hello(judge, &caller.hello(n, by, None))))
        };
        match recheck() {
            Some((told, HelloVerdict::Peer { welcome, .. })) => {
                steps::must_reconnect(told, &welcome.standing)
            }
            _ => false,
        }
    }

    fn send_handshake(&mut self, n: usize, to: usize, packet: Packet) {
        let way = (n, to, Kind::Request);
        for at in self.network.arrivals(way, self.now, &mut self.random) {
            self.queue.add(at, Event::Packet(to, packet.clone()));
        }
    }

    /// Answers the pending hellos that a node can now decide.
    pub(crate) fn answer_hellos(&mut self, n: usize) {
        let incarnation = self.nodes[n].incarnation;
        let Some(handshakes) = self.handshakes(n) else {
            return;
        };
        for called in std::mem::take(&mut handshakes.waiting) {
            let running = self.running(n);
            let shared = running.shared.clone();
            let Some(handshakes) = &mut running.handshakes else {
                return;
            };
            match handshakes.answer(&shared, (called.from, called.incarnation), &called.hello) {
                Some(Welcome::Peer(welcome)) => {
                    let welcomed = WelcomePacket {
                        from: n,
                        incarnation,
                        of: called.incarnation,
                        welcome: Box::new(welcome),
                    };
                    self.send_handshake(n, called.from, Packet::Welcome(welcomed));
                }
                Some(_) => {
                    self.stats.refused += 1;
                    trace!(self, "node {} refuses node {}", n + 1, called.from + 1);
                }
                None => handshakes.waiting.push(called),
            }
        }
    }

    /// Delivers a welcome, unless the node has restarted since its hello.
    pub(crate) fn welcomed(&mut self, n: usize, welcomed: &WelcomePacket) {
        let incarnation = self.nodes[n].incarnation;
        let running = self.running(n);
        let shared = running.shared.clone();
        let Some(handshakes) = &mut running.handshakes else {
            return;
        };
        if welcomed.of != incarnation {
            return;
        }
        let by = (welcomed.from, welcomed.incarnation);
        let exclusion = handshakes.welcomed(&shared, &running.outbox, by, &welcomed.welcome);
        let standing = &welcomed.welcome.standing;
        trace!(self, "node {} is accepted by node {} as {standing:?}", n + 1, welcomed.from + 1);
        if let Some(exclusion) = exclusion {
            trace!(self, "node {}: {exclusion:?}", n + 1);
        }
    }

    /// Steps a node's registry writer, which persists its next pending record.
    pub(crate) fn write_registry(&mut self, n: usize) -> Result<(), NodeError> {
        if self.handshakes(n).is_some_and(|g| g.registry_writer.is_busy()) {
            self.arm_disk_failure(n);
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
            Written::DataDir | Written::FoundsNoMore => self.wake_rpc(n),
            Written::Admission => {
                trace!(self, "node {} is admitted", n + 1);
                self.stats.admitted += 1;
                self.nodes[n].admitted = true;
                if let Some(who) = member(n, &self.nodes[n]) {
                    self.checks.members.admitted(who);
                }
            }
        }
        let took = self.disk_time(n);
        self.later(n, took, Step::Register);
        Ok(())
    }

    /// Performs the first disk operations of a registry write, as a crash would leave it.
    pub(crate) fn interrupt_registry_writer(&mut self, n: usize, operation: u64) {
        let disk = self.nodes[n].disk.clone();
        let running = self.running(n);
        let shared = running.shared.clone();
        if let Some(handshakes) = &mut running.handshakes
            && handshakes.registry_writer.is_busy()
        {
            disk.stop_at(disk.operations() + operation);
            // The result is never reported.
            let _ = handshakes.registry_writer.step(&shared);
        }
    }
}
