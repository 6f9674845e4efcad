//! Plain clients, which know nothing of clusters, write at a node that does not lead, while leaders
//! are killed, frozen and cut off: each write is executed once, and no client is told anything but
//! its answer.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use raftkv::client::Clerk;
use raftkv::raft::{NodeId, RoleName};
use raftkv::testkit::{Cable, Quality};

use crate::common::resp::{Client, bulk};
use crate::common::{Nodes, processes, wait_for_count, wait_until};

/// The node that the clients are connected to. It never leads for long, and nothing happens to it.
const DOOR: NodeId = 1;

/// How many clients write at a time.
const CLIENTS: usize = 8;

/// How many writes are to be answered after each fault.
const AFTER: u64 = 100;

struct Cluster {
    nodes: processes::Cluster,
    cables: BTreeMap<(NodeId, NodeId), Cable>,
    clerk: Clerk,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Killed,
    Frozen,
    CutOff,
}

impl Cluster {
    fn start() -> Self {
        let mut cables = BTreeMap::new();
        let nodes = processes::Cluster::start_as(3, |it| cables = it.link_all().unwrap());
        nodes.redis(DOOR);
        let clerk = Clerk::connect(nodes.addresses()).unwrap();
        Self { nodes, cables, clerk }
    }

    /// The node that leads. It is another one than that of the clients.
    fn leader(&self) -> NodeId {
        let mut leader = DOOR;
        wait_until("no other node leads", || {
            let statuses = self.clerk.status().into_iter();
            let mut statuses = statuses.filter_map(|server| server.result.ok());
            let leads = statuses.find(|status| status.role == RoleName::Leader);
            leader = leads.map_or(DOOR, |status| status.id);
            if leader == DOOR {
                // It may fail while there is an election.
                let _ = self.clerk.transfer(None);
            }
            leader != DOOR
        });
        leader
    }

    fn set(&self, fault: Fault, node: NodeId, quality: Quality) {
        assert!(matches!(fault, Fault::CutOff));
        let touches = |(from, to): &(NodeId, NodeId)| *from == node || *to == node;
        let cables = self.cables.iter().filter(|(ends, _)| touches(ends));
        cables.for_each(|(_, cable)| cable.set(quality));
    }

    fn strike(&mut self, fault: Fault, node: NodeId) {
        match fault {
            Fault::Killed => self.nodes.kill([node]).unwrap(),
            Fault::Frozen => self.nodes.node(node).signal("STOP").unwrap(),
            Fault::CutOff => self.set(fault, node, Quality::waiting()),
        }
    }

    fn heal(&mut self, fault: Fault, node: NodeId) {
        match fault {
            Fault::Killed => self.nodes.restart([node]).unwrap(),
            Fault::Frozen => self.nodes.node(node).signal("CONT").unwrap(),
            Fault::CutOff => self.set(fault, node, Quality::default()),
        }
    }
}

/// Counts and appends until it is told to stop. Returns how often it did.
fn write(address: SocketAddr, name: usize, answered: &AtomicU64, ends: &AtomicBool) -> u64 {
    let mut client = Client::connect(address);
    client.ask(&format!("SET at{name}/1 here"));
    let mut count = 0;
    while !ends.load(Ordering::SeqCst) {
        count += 1;
        let own = client.ask(&format!("INCR own{name}"));
        assert_eq!(own, format!(":{count}\r\n"), "write {count} of client {name}");
        let all = client.ask("INCR all");
        assert!(all.starts_with(':'), "{all}");
        let len = client.ask(&format!("APPEND text{name} {count};"));
        assert!(len.starts_with(':'), "{len}");
        let (half, odd) = (count / 2, if count % 2 == 1 { ".5" } else { "" });
        let sum = client.ask(&format!("INCRBYFLOAT sum{name} 0.5"));
        assert_eq!(sum, bulk(&format!("{half}{odd}")));
        // Executed again, it would not find the key.
        let next = count + 1;
        let moved = client.ask(&format!("RENAME at{name}/{count} at{name}/{next}"));
        assert_eq!(moved, "+OK\r\n", "write {count} of client {name}");
        answered.fetch_add(1, Ordering::SeqCst);
    }
    count
}

#[test]
fn each_write_of_a_plain_client_is_executed_once_despite_leader_failures() {
    let mut cluster = Cluster::start();
    let address = cluster.nodes.address(DOOR);
    let (answered, ends) = (AtomicU64::new(0), AtomicBool::new(false));
    let counts: Vec<u64> = thread::scope(|scope| {
        let (answered, ends) = (&answered, &ends);
        let write = |name| scope.spawn(move || write(address, name, answered, ends));
        let clients: Vec<_> = (0..CLIENTS).map(write).collect();
        // Set also if this panics: otherwise the clients would go on for ever.
        scopeguard::defer!(ends.store(true, Ordering::SeqCst));
        for fault in [Fault::Killed, Fault::Frozen, Fault::CutOff, Fault::Killed] {
            let leader = cluster.leader();
            cluster.strike(fault, leader);
            let before = answered.load(Ordering::SeqCst);
            wait_for_count(
                &format!("answered writes while the leader is {fault:?}"),
                before + AFTER,
                || answered.load(Ordering::SeqCst),
            );
            cluster.heal(fault, leader);
        }
        ends.store(true, Ordering::SeqCst);
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });
    let mut client = Client::connect(address);
    let all: u64 = counts.iter().sum();
    assert_eq!(client.ask("GET all"), bulk(&all.to_string()));
    for (name, count) in counts.into_iter().enumerate() {
        let numbers: String = (1..=count).map(|number| format!("{number};")).collect();
        assert_eq!(client.ask(&format!("GET text{name}")), bulk(&numbers));
    }
}

#[test]
fn a_client_that_repeats_a_numbered_write_at_another_node_gets_the_same_answer() {
    let nodes = Nodes::start(3);
    let (mut first, mut second) = (nodes.client(0), nodes.client(1));
    let opened = first.ask("ONCE OPEN");
    let client = opened.trim_start_matches(':').trim_end();
    for (number, (command, answer)) in (1..).zip([
        ("INCRBYFLOAT a 0.5", bulk("0.5")),
        ("SETRANGE a 3 !", ":4\r\n".into()),
        ("COPY a b", ":1\r\n".into()),
        ("EXPIRE a 100 NX", ":1\r\n".into()),
        ("RENAME a c", "+OK\r\n".into()),
        ("RENAMENX b a", ":1\r\n".into()),
    ]) {
        let numbered = format!("ONCE {client} {number} {command}");
        assert_eq!(first.ask(&numbered), answer, "{command}");
        assert_eq!(second.ask(&numbered), answer, "{command} again");
    }
    assert_eq!(second.ask("EXISTS a b c"), ":2\r\n");
}
