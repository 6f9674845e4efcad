//! Nodes in this process that serve Redis clients.

use std::net::SocketAddr;

use raftkv::kv::{Kv, Limits};
use raftkv::node::{Config, Handle, Node, Timing};
use raftkv::testkit::free_addresses;
use tempfile::TempDir;

use super::resp::{Client, PATIENCE};

pub struct Nodes {
    pub nodes: Vec<Handle<Kv>>,
    _folder: TempDir,
}

impl Nodes {
    /// Founds a cluster, and waits until every command may be used.
    pub fn start(size: usize) -> Self {
        Self::with_timing(size, Timing::default())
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
        let deadline = std::time::Instant::now() + PATIENCE;
        while client.ask("LPUSHX ready x") != ":0\r\n" {
            assert!(
                std::time::Instant::now() < deadline,
                "the newest cluster version is not in force"
            );
        }
        client.ask("FLUSHALL");
        nodes
    }

    pub fn address(&self, place: usize) -> SocketAddr {
        self.nodes[place].address().unwrap()
    }

    /// The place of the node that leads.
    pub fn leader(&self) -> usize {
        let leads = |place: &usize| self.client(*place).ask("ROLE").contains("master");
        (0..self.nodes.len())
            .find(leads)
            .expect("one of the nodes leads")
    }

    /// Has the leader hand over to another node.
    pub fn change_leader(&self) {
        let leader = self.leader();
        let answer = self.client(leader).ask("RAFT TRANSFER");
        assert!(!answer.starts_with('-'), "{answer}");
        self.client(leader).wait_for("ROLE", "slave");
        // A read is answered only by the next leader.
        self.client(leader).wait_for("DBSIZE", ":");
    }

    pub fn client(&self, place: usize) -> Client {
        Client::connect(self.address(place))
    }
}
