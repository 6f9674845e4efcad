//! Members return at other addresses, on their own data directories or on stale copies of them.
//!
//! The other scenarios route messages by node. Here a message reaches whatever listens at the
//! address that its sender dials, so the production search for moved members decides who can form a
//! quorum. Founders are admitted without a handshake, and no message is lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raftkv::kv::{Command, Kv, Limits, Reply};
use raftkv::machine::StateMachine;
use raftkv::node::steps::{self, Intake, Locate, Parts, Task};
use raftkv::node::{ApplyBudgets, Config, Outcome, Transport};
use raftkv::raft::{Contact, DirectoryId, EntryId, Envelope, Index, NodeId, Raft, RoleName, Term};
use raftkv::storage::{Identity, SimDisk, Storage};
use raftkv::testkit::address;
use raftkv::wire::members::{ChangeRequest, MemberList};

use super::forks::server::STORAGE;
use crate::sim::node::clock::{self, NodeClock};
use crate::sim::node::disk::CLUSTER;
use crate::sim::node::environment::Outbox;
use crate::sim::world::TICK;
use crate::sim::world::random::Random;

/// Many election timeouts, in ticks.
const PATIENCE: u64 = 1000;
/// A node searches for its peers, and a moved one repeats its request, once in this many ticks.
const SURVEY: u64 = 100;
/// Where the member returns.
const NEW_ADDRESS: &str = "elsewhere:1";

struct Process {
    parts: Parts<Kv>,
    outbox: Arc<Outbox>,
}

impl Process {
    fn with_raft<T>(&self, read: impl FnOnce(&Raft) -> T) -> T {
        self.parts.shared.with_raft(read)
    }

    fn dials(&self, id: NodeId) -> Option<String> {
        let mut found = None;
        self.outbox.with_contacts(|contacts| {
            found = contacts.iter().find(|peer| peer.id == id).map(|peer| peer.address.clone());
        });
        found
    }

    /// Runs the tasks that are woken.
    fn work(&mut self) {
        let Parts { shared, replicator, io_worker, .. } = &mut self.parts;
        for task in self.outbox.take_woken() {
            match task {
                Task::Replicate => while replicator.step(shared).expect("the disk works") {},
                Task::Io => while io_worker.step(shared).expect("the disk works") {},
                Task::Apply => {
                    while shared.begin_apply() {
                        shared.finish_apply().expect("the store works");
                    }
                }
                _ => {}
            }
        }
    }
}

/// The network as one node sees it.
struct View {
    outbox: Arc<Outbox>,
    own: String,
    listeners: BTreeMap<String, (NodeId, DirectoryId)>,
    leaders: BTreeMap<String, Term>,
    /// The last entries of the processes that hear no leader.
    logs: BTreeMap<String, EntryId>,
    connected: Vec<NodeId>,
}

impl Transport for View {
    fn send(&self, messages: Vec<Envelope>) {
        self.outbox.send(messages);
    }

    fn members(&self, contacts: Vec<Contact>, list: MemberList) {
        self.outbox.members(contacts, list);
    }
}

impl Locate for View {
    fn address(&self) -> &str {
        &self.own
    }

    fn is_connected(&self, peer: NodeId) -> bool {
        self.connected.contains(&peer)
    }

    fn directory_at(&self, id: NodeId, address: &str) -> Option<DirectoryId> {
        self.listeners.get(address).filter(|(there, _)| *there == id).map(|(_, dir)| *dir)
    }

    fn term_led_at(&self, address: &str) -> Option<Term> {
        self.leaders.get(address).copied()
    }

    fn last_entry_at(&self, address: &str) -> Option<EntryId> {
        self.logs.get(address).copied()
    }
}

struct Site {
    size: NodeId,
    disks: BTreeMap<NodeId, SimDisk>,
    /// By the address at which they listen.
    processes: BTreeMap<String, Process>,
    /// The members that have moved, with their new addresses.
    moved: BTreeMap<NodeId, String>,
    random: Random,
    ticks: u64,
}

impl Site {
    /// A new cluster that serves, and its members in a random order.
    fn found(seed: u64) -> Result<(Self, Vec<NodeId>), String> {
        Self::found_among(seed, &[3, 4, 5])
    }

    fn found_among(seed: u64, sizes: &[NodeId]) -> Result<(Self, Vec<NodeId>), String> {
        let mut random = Random::new(seed);
        let size = *random.pick(sizes);
        let mut ids = Vec::from_iter(1..=size);
        random.shuffle(&mut ids);
        let disks = ids.iter().map(|id| (*id, SimDisk::new(random.number()))).collect();
        let mut site = Self {
            size,
            disks,
            processes: BTreeMap::new(),
            moved: BTreeMap::new(),
            random,
            ticks: 0,
        };
        clock::begin_step(0, seed);
        ids.iter().for_each(|id| site.start(*id, false));
        site.write().ok_or("a new cluster serves")?;
        (0..SURVEY).for_each(|_| site.tick());
        Ok((site, ids))
    }

    /// Starts a node. Only if it `knows` of the moves do its settings have the new addresses.
    fn start(&mut self, id: NodeId, knows: bool) {
        let at = |of| self.moved.get(&of).cloned().unwrap_or_else(|| address(of));
        let members = (1..=self.size).map(|of| (of, if knows { at(of) } else { address(of) }));
        let config = Config { cluster: CLUSTER.into(), ..Config::new(id, members, "simulated") };

        let store = Kv::new(Limits::default());
        let identity = Identity { cluster: CLUSTER.into(), node: id, machine: store.identity() };
        let disk = Arc::new(self.disks[&id].clone());
        let stored = Storage::open(disk, &identity, STORAGE).expect("the directory is intact");
        let core = config.raft(self.random.number()).expect("the settings are valid");

        let outbox = Arc::new(Outbox::default());
        let environment = outbox.environment(ApplyBudgets::default());
        let now = NodeClock::new(0, TICK).at(self.ticks * TICK);
        let parts = steps::assemble(config, core, store, stored, environment, now);
        self.processes.insert(at(id), Process { parts: parts.expect("it starts"), outbox });
    }

    fn crash(&mut self, id: NodeId) {
        self.processes.retain(|_, process| process.with_raft(Raft::id) != id);
        self.disks.insert(id, self.disks[&id].crash());
    }

    fn tick(&mut self) {
        self.ticks += 1;
        clock::begin_step(self.ticks * TICK, self.random.number());
        let now = NodeClock::new(0, TICK).at(self.ticks * TICK);
        let mut addresses = Vec::from_iter(self.processes.keys().cloned());
        self.random.shuffle(&mut addresses);

        for at in &addresses {
            let process = self.processes.get_mut(at).expect("it is listed");
            process.parts.ticker.step(&process.parts.shared, now);
            process.work();
            self.deliver(&self.processes[at]);
            if self.random.below(SURVEY) == 0 {
                self.survey(at);
            }
        }
    }

    fn reached(&self, from: &Process, id: NodeId) -> Option<&Process> {
        self.processes.get(&from.dials(id)?).filter(|there| there.with_raft(Raft::id) == id)
    }

    fn deliver(&self, from: &Process) {
        for envelope in from.outbox.take_messages() {
            if let Some(to) = self.reached(from, envelope.to) {
                let mut intake = Intake::new(to.parts.shared.clone());
                intake.message(envelope);
                intake.flush();
            }
        }
    }

    fn survey(&self, at: &str) {
        let process = &self.processes[at];
        let member = |process: &Process| process.with_raft(Raft::member);
        let listeners = self.processes.iter().map(|(at, there)| (at.clone(), member(there)));
        let term_led = |raft: &Raft| (raft.role() == RoleName::Leader).then(|| raft.term());
        let leaders = self.processes.iter();
        let leaders =
            leaders.filter_map(|(at, there)| Some((at.clone(), there.with_raft(term_led)?)));
        let last = |raft: &Raft| (!raft.hears_leader()).then(|| raft.last());
        let logs = self.processes.iter();
        let logs = logs.filter_map(|(at, there)| Some((at.clone(), there.with_raft(last)?)));
        let view = View {
            logs: logs.collect(),
            outbox: process.outbox.clone(),
            own: at.into(),
            listeners: listeners.map(|(at, member)| (at, (member.id, member.dir))).collect(),
            leaders: leaders.collect(),
            connected: (1..=self.size).filter(|id| self.reached(process, *id).is_some()).collect(),
        };
        steps::locate_peers(&process.parts.shared, &view);

        if self.moved.contains_key(&member(process).id) {
            let request = ChangeRequest::Move { id: member(process).id, address: at.into() };
            for asked in self.processes.values() {
                asked.parts.shared.change(request.clone(), true, Box::new(drop));
                for answer in asked.outbox.take_probes() {
                    answer(Ok(process.parts.shared.introduction(raftkv::node::Standing::Member)));
                }
            }
        }
    }

    fn leader(&self) -> Option<&Process> {
        self.processes.values().find(|process| process.with_raft(Raft::role) == RoleName::Leader)
    }

    /// The index of an acknowledged write; `None` if none succeeds.
    fn write(&mut self) -> Option<Index> {
        let (sender, replies) = crossbeam::channel::bounded(PATIENCE as usize);
        let command: Bytes = Command::OpenSession.to_bytes();
        for _ in 0..PATIENCE {
            if let Some(leader) = self.leader() {
                let sender = sender.clone();
                let waiter =
                    steps::Waiter::Local(Box::new(move |outcome| drop(sender.send(outcome))));
                let mut intake = Intake::new(leader.parts.shared.clone());
                intake.submit(command.clone(), Duration::from_secs(1), waiter);
                intake.flush();
            }
            self.tick();
            for outcome in replies.try_iter() {
                if let Outcome::Reply(Reply::Opened(index)) = outcome {
                    return Some(index);
                }
            }
        }
        None
    }

    /// Whether every running node has the new addresses in a committed configuration.
    fn records_moves(&mut self) -> bool {
        let moved = self.moved.clone();
        let is_recorded = |raft: &Raft| {
            let committed = &raft.committed_configuration().configuration;
            moved
                .iter()
                .all(|(id, at)| committed.contact(*id).is_some_and(|member| member.address == *at))
        };
        (0..2 * PATIENCE).any(|_| {
            self.tick();
            self.processes.values().all(|process| process.with_raft(is_recorded))
        })
    }
}

/// Runs one seed.
///
/// # Errors
/// The rule that was broken.
pub fn run(seed: u64) -> Result<(), String> {
    let (mut site, ids) = Site::found(seed)?;

    // The last write is on a bare majority, which includes the member that returns.
    let (id, quorum) = (ids[0], ids.len() / 2 + 1);
    let (others, lagging) = ids[1..].split_at(quorum - 1);
    let copy = site.disks[&id].crash();
    lagging.iter().for_each(|id| site.crash(*id));
    let acknowledged = (0..10).filter_map(|_| site.write()).last().ok_or("a majority serves")?;
    ids[..quorum].iter().for_each(|id| site.crash(*id));

    let is_stale = site.random.chance(0.6);
    if is_stale {
        site.disks.insert(id, copy);
    }
    site.moved.insert(id, NEW_ADDRESS.into());
    site.start(id, true);
    lagging.iter().for_each(|id| site.start(*id, false));
    if let Some(index) = site.write().filter(|index| *index <= acknowledged) {
        return Err(format!(
            "a stale copy has formed a quorum: entry {index} was acknowledged twice"
        ));
    }

    if is_stale || site.random.chance(0.5) || lagging.len() + 1 < quorum {
        // The members with the write return, and their leader logs the move.
        others.iter().for_each(|id| site.start(*id, false));
    } else {
        // The operator confirms the move.
        lagging.iter().for_each(|id| site.crash(*id));
        lagging.iter().for_each(|id| site.start(*id, true));
    }
    if !site.records_moves() {
        return Err("a move beside a leader, or a confirmed one, is not recorded".into());
    }
    match site.write() {
        Some(index) if index > acknowledged => Ok(()),
        written => Err(format!("after the move, a write gives {written:?}")),
    }
}

/// Runs one seed, in which two of three members move, and no node's settings name another's new
/// address. The seed also chooses who lags, who is a stale copy, and where the two return.
///
/// # Errors
/// The rule that was broken.
pub fn move_majority(seed: u64) -> Result<(), String> {
    let (mut site, ids) = Site::found_among(seed, &[3])?;
    let (unmoved, one, other) = (ids[0], ids[1], ids[2]);
    let (lagging, stale) = match seed % 5 {
        0 => (unmoved, vec![]),
        1 => (other, vec![]),
        2 => (unmoved, vec![one]),
        3 => (other, vec![one]),
        _ => (unmoved, vec![one, other]),
    };
    let (addresses, is_swap) = match seed / 5 % 3 {
        // Like a rollback in place, two stale copies that swap cannot be noticed.
        0 if stale.len() < 2 => ([address(other), address(one)], true),
        1 => ([address(other), NEW_ADDRESS.into()], false),
        _ => ([NEW_ADDRESS.into(), "elsewhere:2".into()], false),
    };

    let copies = Vec::from_iter(stale.iter().map(|id| (*id, site.disks[id].crash())));
    site.crash(lagging);
    let acknowledged = (0..10).filter_map(|_| site.write()).last().ok_or("a majority serves")?;
    ids.iter().for_each(|id| site.crash(*id));
    site.disks.extend(copies);
    site.moved.extend([one, other].into_iter().zip(addresses));
    ids.iter().for_each(|id| site.start(*id, false));

    match site.write() {
        Some(index) if index <= acknowledged => {
            Err(format!("a moved majority has lost writes: entry {index} was acknowledged twice"))
        }
        Some(_) if !is_swap => Err("an unconfirmed new address is dialled".into()),
        None if is_swap => Err("no leader is elected after a swap".into()),
        Some(_) if !site.records_moves() => Err("a swap is not recorded".into()),
        _ => Ok(()),
    }
}

/// Runs one seed, in which a stale copy replaces the leader before its followers time out.
///
/// # Errors
/// The rule that was broken.
pub fn replace_leader(seed: u64) -> Result<(), String> {
    let (mut site, ids) = Site::found(seed)?;
    let id = site.leader().ok_or("a node leads")?.with_raft(Raft::id);
    let copy = site.disks[&id].crash();
    site.write().ok_or("the cluster serves")?;
    site.crash(id);
    site.disks.insert(id, copy);
    site.moved.insert(id, NEW_ADDRESS.into());
    site.start(id, true);
    site.survey(NEW_ADDRESS);

    for follower in ids.into_iter().filter(|other| *other != id) {
        site.survey(&address(follower));
        if site.processes[&address(follower)].dials(id).is_some_and(|at| at == NEW_ADDRESS) {
            return Err(format!("node {follower} dials a stale copy of its leader"));
        }
    }
    Ok(())
}
