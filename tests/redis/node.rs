//! Nodes in this process that serve Redis clients.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use raftkv::kv::{Kv, Limits};
use raftkv::node::{Config, Handle, Node, Timing};
use raftkv::raft::RoleName;
use raftkv::testkit::free_addresses;
use tempfile::TempDir;

use crate::common::resp::{Client, PATIENCE};

pub struct Nodes {
    pub nodes: Vec<Handle<Kv>>,
    _folder: TempDir,
}

impl Nodes {
    /// Founds a cluster, and waits until every command may be used.
    pub fn start(size: usize) -> Self {
        Self::with_timing(size, Timing::default())
    }

    /// As [`start`](Self::start), for a test in which a busy machine must not replace the leader.
    pub fn steady(size: usize) -> Self {
        let timing = Timing {
            election: Duration::from_secs(2),
            ..Timing::default()
        };
        Self::with_timing(size, timing)
    }

    pub fn with_timing(size: usize, timing: Timing) -> Self {
        Self::with(size, timing, || Kv::new(Limits::default()))
    }

    pub fn with(size: usize, timing: Timing, store: impl Fn() -> Kv) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let addresses = free_addresses(size).unwrap();
        let members = || (1..).zip(addresses.iter().map(SocketAddr::to_string));
        let start = |id: u64| {
            let data = folder.path().join(id.to_string());
            let mut config = Config::new(id, members(), data);
            config.hosts = vec![raftkv::redis::host];
            config.timing = timing;
            Node::start(config, store()).unwrap()
        };
        let nodes = Self {
            nodes: (1..=size as u64).map(start).collect(),
            _folder: folder,
        };
        let mut client = nodes.client(0);
        let deadline = Instant::now() + PATIENCE;
        while client.ask("LPUSHX ready x") != ":0\r\n" {
            assert!(
                Instant::now() < deadline,
                "the newest cluster version is not in force"
            );
        }
        client.ask("FLUSHALL");
        nodes
    }

    pub fn address(&self, place: usize) -> SocketAddr {
        self.nodes[place].address().unwrap()
    }

    /// The place of the node that leads, once there is one.
    pub fn leader(&self) -> usize {
        let leads = |place: &usize| self.client(*place).ask("ROLE").contains("master");
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(place) = (0..self.nodes.len()).find(leads) {
                return place;
            }
            assert!(Instant::now() < deadline, "no node leads");
            self.nodes[0].wait_until(Duration::from_millis(10), |_| false);
        }
    }

    /// Has the leader hand over to another node.
    pub fn change_leader(&self) {
        let leader = self.leader();
        let (mut client, deadline) = (self.client(leader), Instant::now() + PATIENCE);
        // A transfer is abandoned after an election timeout, which one slow sync can exceed.
        loop {
            let answer = client.ask("RAFT TRANSFER");
            let node = &self.nodes[leader];
            if node.wait_until(Duration::from_secs(1), |raft| {
                raft.role() != RoleName::Leader
            }) {
                break;
            }
            assert!(Instant::now() < deadline, "the leader stays: {answer}");
        }
        // A read is answered only by the next leader.
        client.wait_for("DBSIZE", ":");
    }

    pub fn client(&self, place: usize) -> Client {
        Client::connect(self.address(place))
    }
}
