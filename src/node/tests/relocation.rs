//! What a node at a new address does, depending on who answers at the other addresses.
//!
//! The node has no threads: each test takes the steps of its relocation.

use std::net::{Shutdown, SocketAddr, TcpListener};

use socket2::SockRef;

use super::handshakes::Raw;
use super::*;
use crate::health::gauges;
use crate::net::{self, Net};
use crate::node::membership::locator::{Locate, locate_peers};
use crate::node::membership::own_address::AddressSetting;
use crate::node::membership::relocation::Relocation;
use crate::node::peers::registry::PeerRegistry;
use crate::node::peers::tcp::Tcp;
use crate::node::runtime::sync;
use crate::node::steps::{Clock, Environment, Shared, assemble};
use crate::raft::{
    Configuration, DirectoryId, Entry, EntryId, HardState, Member, MemberRole, Message, NodeId,
    Payload,
};
use crate::storage::address_setting;
use crate::wire::client::{Request, Response, Status};
use crate::wire::handshake::{Caller, PeerWelcome, Standing, Welcome};

/// Who answers at an address at which a member is expected.
#[derive(Clone, Copy, Debug)]
enum Occupant {
    Nobody,
    /// A node with the member's id and another data directory.
    OtherDirectory,
    /// The member's data directory, in a process with this number.
    Process(u64),
    /// The member's data directory, in a release that reports no process number.
    OlderRelease,
}

/// The process number of the node under test.
const OWN: u64 = 100;

/// What a step of the relocation has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Waits,
    /// It has looked for its peers.
    Searches,
    /// It has also asked to record its new address.
    Moves,
}

use Action::{Moves, Searches, Waits};
use Occupant::{Nobody, OlderRelease, OtherDirectory, Process};

#[derive(Default)]
struct HostState {
    /// The answers to a probe and to a status request. Without them, connections are closed.
    answers: Option<(PeerWelcome, Status)>,
    is_dialled: bool,
    is_asked_to_move: bool,
}

/// An address at which the test plays a node.
struct Host {
    listener: TcpListener,
    state: Arc<Mutex<HostState>>,
}

impl Host {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let host = Self { listener: listener.try_clone().unwrap(), state: Arc::default() };
        let state = host.state.clone();
        std::thread::spawn(move || {
            while let Ok((socket, _)) = listener.accept() {
                state.lock().serve(Raw::on(socket));
            }
        });
        host
    }

    fn address(&self) -> String {
        self.listener.local_addr().unwrap().to_string()
    }

    /// Makes the peer at this host report that node 1 is at `first`.
    fn report(&self, first: &Host) {
        let mut state = self.state.lock();
        let (welcome, status) = state.answers.as_mut().unwrap();
        status.members = vec![(1, first.address()), (welcome.id, self.address())];
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // This ends the thread.
        let _ = SockRef::from(&self.listener).shutdown(Shutdown::Both);
    }
}

impl HostState {
    fn serve(&mut self, mut raw: Raw) {
        self.is_dialled = true;
        let Some((welcome, status)) = self.answers.clone() else {
            return;
        };
        match raw.caller() {
            Caller::Probe { to } if to == welcome.id => raw.send(&Welcome::Peer(welcome)),
            Caller::Probe { .. } => raw.send(&Welcome::Refused("another node".into())),
            _ => {
                let Request { id, ask, .. } = raw.receive();
                self.is_asked_to_move |= matches!(ask, Ask::Change { .. });
                raw.send(&Welcome::Accepted { cluster: welcome.cluster, id: welcome.id });
                raw.send(&Response { id, answer: Answer::Status(status.into()), members: None });
            }
        }
    }
}

/// The two addresses of a member.
struct Hosts {
    recorded: Host,
    new: Host,
}

/// Node 1 of four, at a new address. Its settings move node 2 as well, and name node 3 at its
/// recorded address. Node 4 has moved too, which node 1 learns only by looking for it.
struct Moved {
    shared: Arc<Shared<Machine>>,
    tcp: Tcp,
    relocation: Relocation,
    /// The members in the log.
    members: Vec<Member>,
    /// The hosts of nodes 1 to 4.
    hosts: [Hosts; 4],
}

impl Moved {
    fn new() -> Self {
        Self::with_settings(|_, _| {})
    }

    fn with_settings(change: impl FnOnce(&mut Config, &[Hosts; 4])) -> Self {
        Self::start(true, change)
    }

    fn start(has_log: bool, change: impl FnOnce(&mut Config, &[Hosts; 4])) -> Self {
        let hosts = [(); 4].map(|()| Hosts { recorded: Host::new(), new: Host::new() });
        let listed = [&hosts[0].new, &hosts[1].new, &hosts[2].recorded].map(Host::address);
        let mut config = Config::new(1, (1..).zip(listed), "in memory");
        change(&mut config, &hosts);

        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let machine = Machine(Box::new(|| {}), |_| Ok(()));
        let mut opened = open(&config, &disk, &machine).unwrap();
        let members = Vec::from_iter((1..).zip(&hosts).map(|(id, hosts)| Member {
            id,
            dir: Some(if id == 1 { opened.storage.own_dir() } else { DirectoryId::from(id) }),
            address: hosts.recorded.address(),
            role: MemberRole::Voter,
        }));
        opened.recovered.hard_state = HardState { term: 1, vote: None };
        opened.recovered.entries.extend(has_log.then(|| configuration_entry(1, &members)));

        let recorded = &members[0].address;
        let saved: Arc<dyn Disk> = Arc::new(SimDisk::new(2));
        address_setting::write(saved.clone(), address_setting::NAME, recorded).unwrap();
        let setting = AddressSetting::read(&config, Some(recorded), saved).unwrap();

        let tcp = transport(&config, &opened, setting.address());
        let shared = without_threads(config, machine, opened);
        shared.membership.set_allowlist(setting.allowlist(&shared.config));
        shared.update(|replica| replica.restore_commit(has_log.into()));
        let relocation = shared.with_raft(|raft| Relocation::new(setting, raft));

        let node = Self { shared, tcp, relocation, members, hosts };
        node.seat(1, &node.hosts[0].new, Process(OWN));
        node.seat(3, &node.hosts[2].recorded, Process(3));
        node.seat(4, &node.hosts[3].new, Process(4));
        node
    }

    /// Sets who answers as node `id` at a host.
    fn seat(&self, id: NodeId, host: &Host, occupant: Occupant) {
        let mut welcome = PeerWelcome {
            cluster: self.shared.config.cluster.clone(),
            id,
            machine: self.shared.identity.clone(),
            max_version: 1,
            dir: self.members[id as usize - 1].dir.unwrap(),
            lineage: LINEAGE,
            is_blank: false,
            standing: Standing::Member,
        };
        let mut status =
            Status { id, members: Vec::new(), gauges: Vec::new(), ..self.shared.status() };
        match occupant {
            OtherDirectory => welcome.dir ^= 1 << 64,
            Process(number) => status.gauges.push((gauges::PROCESS.into(), number)),
            Nobody | OlderRelease => {}
        }
        host.state.lock().answers = (!matches!(occupant, Nobody)).then_some((welcome, status));
    }

    /// Receives `members` from the leader.
    fn log_members(&self) {
        let prev = self.shared.with_raft(Raft::last);
        let entries = vec![configuration_entry(prev.index + 1, &self.members)];
        let message = Message::Append { prev, commit: prev.index, entries };
        let to_dir = self.members[0].dir;
        let envelope = Envelope { from: 3, from_dir: 3, to: 1, to_dir, term: 1, message };
        self.shared.update(|replica| replica.step(envelope));
        assert_eq!(self.shared.with_raft(Raft::last).index, prev.index + 1);
    }

    /// Takes two steps, which must do the same, although only the first one logs its findings.
    fn action(&mut self) -> Action {
        let first = self.step();
        assert_eq!(self.step(), first, "the second step differs");
        first
    }

    fn step(&mut self) -> Action {
        let membership = &self.shared.membership;
        let contacts = self.shared.with_raft(Raft::contacts);
        let fourth = contacts.iter().find(|peer| peer.id == 4).unwrap();
        membership.set_fallback(fourth, None, &Nowhere);
        membership.note_requested_address(4, &self.hosts[3].new.address());

        self.relocation.step(&self.shared, &self.tcp);

        // A node asks itself first, because it may lead.
        let has_asked = std::mem::take(&mut self.hosts[0].new.state.lock().is_asked_to_move);
        match (membership.fallback_of(4).is_some(), has_asked) {
            (false, false) => Waits,
            (true, false) => Searches,
            (true, true) => Moves,
            (false, true) => panic!("it moves without looking for its peers"),
        }
    }
}

const LINEAGE: u64 = 7;

fn configuration_entry(index: u64, members: &[Member]) -> Entry {
    let configuration = Configuration::of(LINEAGE, members.to_vec(), Vec::new());
    let payload = Payload::Configuration(Box::new(configuration));
    Entry { id: EntryId { term: 1, index }, time_ms: 0, payload }
}

fn without_threads(config: Config, machine: Machine, opened: Opened) -> Arc<Shared<Machine>> {
    let env = Environment {
        transport: Arc::new(Nowhere),
        wake: Box::new(|_| {}),
        on_stop: Box::new(|| {}),
        clock: Clock::default(),
        shares: ApplyBudgets::default(),
    };
    let core = config.raft(0).unwrap();
    let stored = (opened.storage, opened.recovered);
    assemble(config, core, machine, stored, env, sync::now()).unwrap().shared
}

/// A transport without a running event loop, which can only probe and ask.
fn transport(config: &Config, opened: &Opened, address: &str) -> Tcp {
    let net = Net::bind(net::Config {
        listen: SocketAddr::from(([127, 0, 0, 1], 0)),
        admin: None,
        id: config.id,
        cluster: config.cluster.clone(),
        machine: String::new(),
        dir: opened.storage.own_dir(),
        address: address.to_string(),
        founding: 0,
        peers: Vec::new(),
        reach: config.reach.clone(),
        tls: None,
        limits: net::Limits::default(),
    });
    let net = net.unwrap();
    Tcp {
        peers: net.peers(),
        announced: net.announced(),
        lists: sync::AtomicU64::new(0),
        registry: PeerRegistry::new(&opened.storage.peers().unwrap(), [], Box::new(|| {})),
        cluster: config.cluster.clone(),
        tls: None,
        address: address.to_string(),
        reach: config.reach.clone(),
        process: OWN,
    }
}

#[test]
fn a_node_moves_only_if_its_directory_has_left_its_recorded_address() {
    for (occupant, expected) in [
        (Nobody, Moves),
        (OtherDirectory, Moves),
        (Process(OWN), Searches),
        (Process(1), Waits),
        (OlderRelease, Waits),
    ] {
        let mut node = Moved::new();
        node.seat(1, &node.hosts[0].recorded, occupant);
        assert_eq!(node.action(), expected, "{occupant:?}");
    }
}

#[test]
fn a_node_moves_only_if_the_peers_that_its_settings_move_have_left_their_recorded_addresses() {
    for (recorded, new, expected) in [
        (Nobody, Process(2), Moves),
        (OtherDirectory, OlderRelease, Moves),
        (Process(2), Process(2), Searches),
        (Process(2), Nobody, Waits),
        (Process(2), Process(20), Waits),
        (Process(2), OlderRelease, Waits),
        (OlderRelease, Process(2), Waits),
        (OlderRelease, OlderRelease, Waits),
    ] {
        let mut node = Moved::new();
        node.seat(2, &node.hosts[1].recorded, recorded);
        node.seat(2, &node.hosts[1].new, new);
        assert_eq!(node.action(), expected, "{recorded:?} and {new:?}");
    }
}

#[test]
fn a_node_does_not_move_while_its_original_runs_at_an_address_that_only_a_peer_knows() {
    for (occupant, expected) in [
        (Nobody, Moves),
        (OtherDirectory, Moves),
        (Process(OWN), Moves),
        (Process(1), Searches),
        (OlderRelease, Searches),
    ] {
        for knows in [2, 3] {
            let mut node = Moved::new();
            let elsewhere = Host::new();
            node.seat(1, &elsewhere, occupant);
            node.seat(2, &node.hosts[1].new, Process(2));
            for (id, peer) in [(2, &node.hosts[1].new), (3, &node.hosts[2].recorded)] {
                peer.report(if id == knows { &elsewhere } else { &node.hosts[0].recorded });
            }

            assert_eq!(node.action(), expected, "wrong action beside {occupant:?}");
        }
    }
}

#[test]
fn a_node_does_not_take_what_answers_at_its_new_address_for_its_original() {
    let mut node = Moved::new();
    node.seat(1, &node.hosts[0].new, OlderRelease);
    node.hosts[2].recorded.report(&node.hosts[0].new);
    assert_eq!(node.action(), Moves);
}

#[test]
fn silence_proves_a_move_only_of_a_member_that_has_never_answered_at_both_addresses() {
    for (new, before, after) in
        [(Nobody, Waits, Moves), (Process(2), Searches, Searches), (Process(20), Waits, Waits)]
    {
        let mut node = Moved::new();
        node.seat(2, &node.hosts[1].recorded, Process(2));
        node.seat(2, &node.hosts[1].new, new);
        assert_eq!(node.action(), before, "{new:?}");

        node.seat(2, &node.hosts[1].recorded, Nobody);
        assert_eq!(node.action(), after, "{new:?}");
    }
}

#[test]
fn each_member_counts_with_its_latest_answers_and_the_strongest_sign_of_a_copy_decides() {
    let mut node = Moved::new();
    for (own, second, expected) in [
        (Process(OWN), Nobody, Searches),
        (Process(OWN), Process(2), Waits),
        (Nobody, Process(2), Waits),
        (Nobody, Nobody, Searches),
        (OlderRelease, Nobody, Waits),
        (Process(OWN), Nobody, Searches),
    ] {
        node.seat(1, &node.hosts[0].recorded, own);
        node.seat(2, &node.hosts[1].recorded, second);
        assert_eq!(node.action(), expected, "{own:?} and {second:?}");
    }

    // An alias of one member does not clear another that has run twice.
    node.seat(2, &node.hosts[1].new, Process(20));
    for second in [Process(2), Nobody] {
        node.seat(2, &node.hosts[1].recorded, second);
        assert_eq!(node.action(), Waits);
    }
}

#[test]
fn a_node_stops_waiting_once_an_operator_has_moved_it() {
    let mut node = Moved::new();
    node.seat(1, &node.hosts[0].recorded, Process(1));
    assert_eq!(node.action(), Waits);

    node.members[0].address = node.hosts[0].new.address();
    node.log_members();
    assert_eq!(node.action(), Searches);

    // What it has seen before that move counts no more.
    node.seat(1, &node.hosts[0].recorded, Nobody);
    node.members[0].address = node.hosts[0].recorded.address();
    node.log_members();
    assert_eq!(node.action(), Moves);
}

#[test]
fn a_founder_that_has_never_appeared_does_not_delay_a_move() {
    let mut node = Moved::new();
    node.members[1].dir = None;
    node.log_members();
    assert_eq!(node.action(), Moves);
}

#[test]
fn copies_that_name_no_unmoved_member_move_without_dialling_their_originals() {
    // A copy that is rebuilt receives the originals' addresses before those that replace them.
    for has_log in [true, false] {
        let mut node = Moved::start(has_log, |config, hosts| {
            config.members.insert(3, hosts[2].new.address());
        });
        node.log_members();
        node.seat(1, &node.hosts[0].recorded, Process(1));

        let action = node.action();
        let is_dialled = node.hosts.iter().any(|hosts| hosts.recorded.state.lock().is_dialled);
        assert!(!is_dialled, "an original is dialled; with a log: {has_log}");
        assert_eq!(action, Moves);
    }
}

#[test]
fn a_node_with_only_a_new_listen_address_looks_for_its_peers_and_does_not_move() {
    let mut node = Moved::with_settings(|config, hosts| {
        config.members.clear();
        config.listen = Some(hosts[0].new.address());
        config.reach.insert(3, hosts[2].recorded.address());
    });
    node.seat(1, &node.hosts[0].recorded, Process(1));
    assert_eq!(node.action(), Searches);
}

/// Nodes 2 and 3 at each other's recorded address, with the term and the index at which their logs
/// end. `None` is a process that does not tell.
struct Swap([Option<(u64, u64)>; 2]);

fn recorded_address(id: NodeId) -> String {
    format!("127.0.0.1:{id}")
}

impl Swap {
    fn new_address(id: NodeId) -> String {
        recorded_address(5 - id)
    }
}

impl crate::node::Transport for Swap {
    fn send(&self, _: Vec<Envelope>) {}
}

impl Locate for Swap {
    fn address(&self) -> &str {
        "127.0.0.1:1"
    }

    fn is_connected(&self, _: NodeId) -> bool {
        false
    }

    fn directory_at(&self, id: NodeId, address: &str) -> Option<DirectoryId> {
        (address == Self::new_address(id)).then_some(id.into())
    }

    fn term_led_at(&self, _: &str) -> Option<u64> {
        None
    }

    fn last_entry_at(&self, address: &str) -> Option<EntryId> {
        let (term, index) = self.0[usize::from(address == Self::new_address(3))]?;
        Some(EntryId { term, index })
    }
}

#[test]
fn a_swapped_member_is_dialled_only_if_its_log_or_that_of_this_node_is_the_newest() {
    // This node's log ends with entry 3 of term 2.
    for (logs, expected) in [
        ([Some((2, 5)), Some((2, 5))], [true, true]),
        ([Some((2, 5)), Some((2, 4))], [true, false]),
        ([Some((2, 4)), Some((2, 5))], [false, true]),
        ([Some((3, 4)), Some((2, 9))], [true, false]),
        ([Some((2, 4)), Some((2, 2))], [true, false]),
        ([Some((2, 3)), Some((2, 2))], [true, true]),
        ([Some((1, 9)), Some((1, 8))], [true, true]),
        ([Some((3, 2)), Some((2, 2))], [true, false]),
        ([Some((2, 5)), None], [false, false]),
    ] {
        let config = Config::new(1, (1..=3).map(|id| (id, recorded_address(id))), "in memory");
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let machine = Machine(Box::new(|| {}), |_| Ok(()));
        let mut opened = open(&config, &disk, &machine).unwrap();
        let members = [1, 2, 3].map(|id: NodeId| Member {
            id,
            dir: Some(if id == 1 { opened.storage.own_dir() } else { id.into() }),
            address: recorded_address(id),
            role: MemberRole::Voter,
        });
        let empty =
            |index| Entry { id: EntryId { term: 2, index }, time_ms: 0, payload: Payload::Empty };
        opened.recovered.hard_state = HardState { term: 2, vote: None };
        opened.recovered.entries = vec![configuration_entry(1, &members), empty(2), empty(3)];
        let shared = without_threads(config, machine, opened);
        shared.update(|replica| replica.restore_commit(1));

        for id in [2, 3] {
            shared.membership.note_requested_address(id, &Swap::new_address(id));
        }
        locate_peers(&shared, &Swap(logs));
        let is_dialled = |id| shared.membership.fallback_of(id) == Some(Swap::new_address(id));
        assert_eq!([2, 3].map(is_dialled), expected, "{logs:?}");
    }
}
