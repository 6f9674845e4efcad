//! Processes that listen at addresses, and the connections between them.
//!
//! The other scenarios route messages by node. Here a message reaches whatever listens at the
//! address that its sender dials, over a connection whose hello production code has made and
//! judged. Founders are admitted without a handshake, and no message is lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raftkv::kv::{Command, Kv, Limits, Reply};
use raftkv::machine::StateMachine;
use raftkv::net::{Advertised, CallerIs};
use raftkv::node::steps::{self, AddressSetting, HelloVerdict, Intake, Parts, Shared, Task};
use raftkv::node::{ApplyBudgets, Config, Outcome, Standing};
use raftkv::raft::{Contact, EntryId, NodeId, Raft, RoleName};
use raftkv::storage::{Identity, SimDisk, Storage};
use raftkv::wire::client::Answer;
use raftkv::wire::handshake::{Caller, Hello, PeerHello, VERSION};
use raftkv::wire::members::ChangeRequest;

use crate::sim::network::handshake::{Handshakes, Stored};
use crate::sim::node::clock::{self, NodeClock};
use crate::sim::node::disk::CLUSTER;
use crate::sim::node::environment::Outbox;
use crate::sim::scenarios::forks::server::STORAGE;
use crate::sim::world::TICK;
use crate::sim::world::random::Random;

/// Several election timeouts, in ticks.
pub(super) const PATIENCE: u64 = 400;

/// How a process is started.
#[derive(Clone)]
pub(super) struct Launch {
    pub config: Config,
    pub listens: String,
    pub disk: SimDisk,
    pub is_copy: bool,
}

pub(super) struct Process {
    pub launch: Launch,
    parts: Parts<Kv>,
    outbox: Arc<Outbox>,
    announced: Arc<Advertised>,
    handshakes: Handshakes,
    setting: AddressSetting,
    /// The hello of each open connection, by the address that it goes to.
    pub connections: BTreeMap<String, PeerHello>,
    /// The address in those hellos, and whether it was unrecorded.
    claim: (Option<String>, bool),
    /// Where the messages for each peer go.
    routes: BTreeMap<NodeId, String>,
}

impl Process {
    pub fn shared(&self) -> &Arc<Shared<Kv>> {
        &self.parts.shared
    }

    pub fn with_raft<T>(&self, read: impl FnOnce(&Raft) -> T) -> T {
        self.shared().with_raft(read)
    }

    pub fn leads(&self) -> bool {
        self.runs() && self.with_raft(Raft::role) == RoleName::Leader
    }

    /// False once the node has stopped itself. It then takes no step, and gets no message.
    pub fn runs(&self) -> bool {
        !self.shared().is_stopping()
    }

    fn contacts(&self) -> Vec<Contact> {
        let mut all = Vec::new();
        self.outbox.with_contacts(|contacts| all.extend_from_slice(contacts));
        all
    }

    fn caller(&self, hello: &PeerHello) -> CallerIs {
        let contacts = self.contacts();
        let contact = contacts.iter().find(|contact| contact.id == hello.from);
        let contact = contact.map(|contact| (contact.dir, contact.address.as_str()));
        CallerIs::of(hello, contact, self.launch.config.reach.contains_key(&hello.from))
    }

    fn hello(&self, to: NodeId) -> PeerHello {
        let (me, config) = (self.with_raft(Raft::member), &self.launch.config);
        let (lineage, configuration) = self.announced.claim();
        PeerHello {
            from: me.id,
            to,
            machine: Kv::new(Limits::default()).identity(),
            dir: me.dir,
            to_dir: None,
            address: self.announced.address().unwrap_or_else(|| config.members[&me.id].clone()),
            lineage,
            configuration,
            founding: 0,
            admitted: true,
        }
    }

    fn accepts(&self, hello: &PeerHello) -> bool {
        let caller = Caller::Peer(hello.clone());
        let hello = Hello { version: VERSION, cluster: CLUSTER.into(), caller };
        let verdict = self.shared().judge_hello(&self.handshakes.judge, &hello);
        matches!(verdict, HelloVerdict::Peer { .. })
    }

    /// Runs the tasks that are woken.
    fn work(&mut self) {
        let Parts { shared, replicator, io_worker, snapshotter, .. } = &mut self.parts;
        for task in self.outbox.take_woken() {
            match task {
                Task::Replicate => while replicator.step(shared).expect("the disk works") {},
                Task::Io => while io_worker.step(shared).expect("the disk works") {},
                Task::TakeSnapshot => while snapshotter.step(shared) {},
                Task::Apply => {
                    while shared.begin_apply() {
                        shared.finish_apply().expect("the store works");
                    }
                }
                _ => {}
            }
        }
    }

    /// The addresses to which this process sends its clients.
    pub fn hints(&self) -> Vec<String> {
        let shared = self.shared();
        let listed = shared.members_after(0).into_iter().flat_map(|list| list.members);
        let leader = match steps::transfer(shared, Some(self.launch.config.id)) {
            Answer::NotLeader(refusal) => refusal.leader,
            _ => None,
        };
        listed.chain(leader).map(|(_, address)| address).collect()
    }
}

pub(super) struct Site {
    /// By the address at which they listen.
    pub processes: BTreeMap<String, Process>,
    pub random: Random,
    /// Whether a copy has sent a response to an original, or the other way round.
    pub has_crossed: bool,
    ticks: u64,
}

impl Site {
    pub fn new(seed: u64) -> Self {
        clock::begin_step(0, seed);
        Self { processes: BTreeMap::new(), random: Random::new(seed), has_crossed: false, ticks: 0 }
    }

    pub fn start(&mut self, launch: Launch) {
        let config = Config { cluster: CLUSTER.into(), ..launch.config.clone() };
        let (id, store) = (config.id, Kv::new(Limits::default()));
        let identity = Identity { cluster: CLUSTER.into(), node: id, machine: store.identity() };
        let disk = Arc::new(launch.disk.clone());
        let (storage, recovered) =
            Storage::open(disk.clone(), &identity, STORAGE).expect("the directory is intact");

        let outbox = Arc::new(Outbox::default());
        let stored = Stored {
            peers: storage.peers().expect("the disk works"),
            book: storage.address_book().expect("the disk works"),
            origin: None,
        };
        let handshakes = Handshakes::new(id as usize - 1, stored, &[], &identity.machine, &outbox);

        let core = config.raft(self.random.number()).expect("the settings are valid");
        let environment = outbox.environment(ApplyBudgets::default());
        let now = NodeClock::new(0, TICK).at(self.ticks * TICK);
        let stored = (storage, recovered);
        let parts = steps::assemble(config.clone(), core, store, stored, environment, now);
        let parts = parts.expect("it starts");

        let has_members = parts.shared.with_raft(|raft| raft.configuration().index > 0);
        let mut setting = AddressSetting::read(&config, disk, has_members);
        let announced = outbox.announce(0);
        setting.apply(&parts.shared, announced.clone(), false);

        let (connections, routes, claim) = Default::default();
        let listens = launch.listens.clone();
        let process = Process {
            launch,
            parts,
            outbox,
            announced,
            handshakes,
            setting,
            connections,
            claim,
            routes,
        };
        assert!(self.processes.insert(listens, process).is_none(), "the address is taken");
    }

    /// Cuts the power of the process at an address, and returns how to start it again.
    pub fn crash(&mut self, address: &str) -> Launch {
        let launch = self.processes.remove(address).expect("it runs").launch;
        for process in self.processes.values_mut() {
            process.connections.remove(address);
        }
        Launch { disk: launch.disk.crash(), ..launch }
    }

    pub fn tick(&mut self) {
        self.ticks += 1;
        clock::begin_step(self.ticks * TICK, self.random.number());
        let now = NodeClock::new(0, TICK).at(self.ticks * TICK);
        let mut addresses = Vec::from_iter(self.processes.keys().cloned());
        self.random.shuffle(&mut addresses);

        for at in &addresses {
            if !self.processes[at].runs() {
                continue;
            }
            self.connect(at);
            let process = self.processes.get_mut(at).expect("it is listed");
            process.parts.ticker.step(&process.parts.shared, now);
            // A disk may be slower than the network.
            if self.random.chance(0.7) {
                process.work();
            }
            if self.random.chance(0.2) {
                process.setting.save(&process.parts.shared);
            }
            self.connect(at);
            // A process handles a hello before the messages that follow it.
            for called in Vec::from_iter(self.processes[at].connections.keys().cloned()) {
                self.connect(&called);
            }
            self.deliver(at);
        }
    }

    /// Dials the contacts of a process, and the callers that it calls back.
    fn connect(&mut self, at: &str) {
        let process = &self.processes[at];
        let contacts = process.contacts().into_iter();
        let contacts = contacts.filter(|peer| !process.announced.has_moved(peer.id));
        let mut routes = BTreeMap::from_iter(contacts.map(|peer| (peer.id, peer.address)));
        for hello in self.processes.values().filter_map(|other| other.connections.get(at)) {
            let caller = process.caller(hello);
            process.announced.note_caller(hello, caller);
            if caller.is_called_back(hello, process.announced.logged()) {
                let address = process.launch.config.reach.get(&hello.from);
                routes.insert(hello.from, address.unwrap_or(&hello.address).clone());
            }
        }

        let claim = (process.announced.address(), process.announced.is_unrecorded());
        let connections = routes.iter().filter_map(|(id, address)| {
            let open = process.connections.get(address).filter(|_| claim == process.claim);
            let hello = open.filter(|hello| hello.to == *id).cloned().or_else(|| {
                let there = self.processes.get(address)?;
                Some(process.hello(*id)).filter(|hello| there.accepts(hello))
            })?;
            Some((address.clone(), hello))
        });
        let connections = connections.collect();

        let process = self.processes.get_mut(at).expect("it is listed");
        (process.connections, process.routes, process.claim) = (connections, routes, claim);
    }

    fn deliver(&mut self, at: &str) {
        let from = &self.processes[at];
        for envelope in from.outbox.take_messages() {
            let Some(address) = from.routes.get(&envelope.to) else { continue };
            let hello = from.connections.get(address).filter(|hello| hello.to == envelope.to);
            let (Some(hello), Some(to)) = (hello, self.processes.get(address)) else { continue };
            if to.runs() && to.caller(hello).accepts(hello, &envelope) {
                self.has_crossed |= from.launch.is_copy != to.launch.is_copy
                    && steps::is_response(&envelope.message);
                let mut intake = Intake::new(to.shared().clone());
                intake.message(envelope);
                intake.flush();
            }
        }
    }

    /// Ticks until the condition holds, at most for [`PATIENCE`].
    pub fn reaches(&mut self, mut holds: impl FnMut(&Self) -> bool) -> bool {
        (0..PATIENCE).any(|_| {
            self.tick();
            holds(self)
        })
    }

    /// The entry of a write that an original, or else a copy, has acknowledged.
    pub fn write(&mut self, at_copy: bool) -> Option<EntryId> {
        let (sender, replies) = crossbeam::channel::bounded(PATIENCE as usize * 8);
        let mut acknowledged = None;
        self.reaches(|site| {
            let leaders = site.processes.values().filter(|process| process.leads());
            for leader in leaders.filter(|leader| leader.launch.is_copy == at_copy) {
                let (sender, term) = (sender.clone(), leader.with_raft(Raft::term));
                let respond = move |outcome| drop(sender.send((term, outcome)));
                let mut intake = Intake::new(leader.shared().clone());
                let waiter = steps::Waiter::Local(Box::new(respond));
                intake.submit(Command::OpenSession.to_bytes(), Duration::from_secs(1), waiter);
                intake.flush();
            }
            acknowledged = replies.try_iter().find_map(|(term, outcome)| match outcome {
                Outcome::Reply(Reply::Opened(index)) => Some(EntryId { term, index }),
                _ => None,
            });
            acknowledged.is_some()
        });
        acknowledged
    }

    /// `kvcli member move --force` for the process at an address. Returns whether it is recorded.
    pub fn confirm_move(&mut self, address: &str) -> bool {
        self.reaches(|site| {
            let moved = &site.processes[address];
            let id = moved.launch.config.id;
            let mut leaders = site.processes.values().filter(|process| process.leads());
            let Some(leader) = leaders.next() else { return false };

            let request = ChangeRequest::Move { id, address: address.into() };
            leader.shared().change(request, true, Box::new(drop));
            for answer in leader.outbox.take_probes() {
                answer(Ok(moved.shared().introduction(Standing::Member)));
            }
            [leader, moved].iter().all(|process| process.with_raft(|raft| has(raft, id, address)))
        })
    }
}

/// Whether a member is at this address in the committed configuration.
pub(super) fn has(raft: &Raft, id: NodeId, address: &str) -> bool {
    let committed = raft.committed_configuration();
    let member = committed.configuration.contact(id);
    committed.index > 0 && member.is_some_and(|member| member.address == address)
}
