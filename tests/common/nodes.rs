//! A cluster in this process, on real sockets and files.

use std::net::SocketAddr;

use raftkv::kv::{Kv, Limits};
use raftkv::machine::StateMachine;
use raftkv::node::{Config, Handle, Node, StartError};
use raftkv::raft::{Raft, RoleName};
use raftkv::testkit::{free_addresses, server};
use tempfile::TempDir;

use super::{STEADY, http, raise_file_limit, resp, steady, wait_for, wait_until};

/// Nodes are named by their place, which is their id minus one.
pub struct Nodes<S: StateMachine = Kv> {
    pub nodes: Vec<Handle<S>>,
    configs: Vec<Config>,
    _directory: TempDir,
}

fn start_node(config: Config) -> Result<Handle<Kv>, StartError> {
    serve(config, Kv::new(Limits::default()))
}

/// Starts all front ends, unless the test has chosen some.
fn serve(config: Config, store: Kv) -> Result<Handle<Kv>, StartError> {
    if config.hosts.is_empty() { server::start(config, store) } else { Node::start(config, store) }
}

/// Ticks a node of a new cluster until it campaigns, so that no test waits for a long timeout.
pub fn hasten_first_election<S: StateMachine>(node: &Handle<S>) {
    let has_begun = || node.with_raft(Raft::term) > 0;
    wait_until("no election begins", || {
        let ticks = 0..node.with_raft(Raft::election_ticks) / 2;
        ticks.take_while(|_| !has_begun()).for_each(|_| node.tick());
        has_begun()
    });
}

impl Nodes {
    /// Starts a new cluster, and waits until its nodes are ready and the leader has committed the
    /// newest cluster version and its Unix time. Reads wait for those two entries, so a test that
    /// blocked the disk earlier would hang.
    pub fn start(size: usize) -> Self {
        Self::start_with(size, |_| {})
    }

    /// As [`start`](Self::start), with the [`STEADY`] election timeout.
    pub fn steady(size: usize) -> Self {
        Self::start_with(size, steady)
    }

    /// Starts nodes that serve only Redis clients, as with `--redis-role actual`: followers are
    /// replicas and redirect. The [`STEADY`] election timeout keeps the roles from changing.
    pub fn with_actual_roles(size: usize) -> Self {
        let nodes = Self::start_with(size, |config| {
            steady(config);
            config.hosts = vec![|node| {
                let mut options = raftkv::redis::Options::default();
                options.has_actual_role = true;
                raftkv::redis::host_with(node, options)
            }];
        });
        (0..size).for_each(|place| nodes.client(place).wait_for("LPUSHX none x", ":0"));
        nodes
    }

    /// As [`start`](Self::start), with other settings.
    pub fn start_with(size: usize, adjust: impl Fn(&mut Config)) -> Self {
        Self::start_as(size, adjust, start_node)
    }

    /// One node with this store.
    pub fn of_store(store: impl Fn() -> Kv) -> Self {
        Self::start_as(1, |_| {}, |config| serve(config, store()))
    }

    /// As [`steady`](Self::steady), with this store.
    pub fn steady_of_store(size: usize, store: impl Fn() -> Kv) -> Self {
        Self::start_as(size, steady, |config| serve(config, store()))
    }

    /// As [`start_with`](Self::start_with), for nodes with another store or disk.
    pub fn start_as(
        size: usize,
        adjust: impl Fn(&mut Config),
        start: impl Fn(Config) -> Result<Handle<Kv>, StartError>,
    ) -> Self {
        let nodes = Self::of_machines(size, adjust, start);
        // A test that chooses the front ends may have left out HTTP.
        for place in (0..size).filter(|place| nodes.configs[*place].hosts.is_empty()) {
            let is_ready = || http::get(nodes.admin(place), "/readyz").status == 200;
            wait_until("a node is not ready", is_ready);
            // The leader logs its clock on a later tick, and reads then wait for that commit.
            let has_clock = |kv: &Kv| kv.resources().unwrap().unix_offset_ms.is_some();
            wait_until("a node has no clock", || nodes.nodes[place].with_machine(has_clock));
        }
        nodes
    }

    /// Starts a node again that was shut down, with the default store.
    pub fn restart(&mut self, place: usize) {
        // The handle holds the lock on the data directory.
        drop(self.nodes.remove(place));
        let node = start_node(self.configs[place].clone());
        self.nodes.insert(place, node.unwrap());
    }
}

impl<S: StateMachine> Nodes<S> {
    /// Founds a cluster of any state machine, and waits for the newest cluster version.
    pub fn of_machines(
        size: usize,
        adjust: impl Fn(&mut Config),
        start: impl Fn(Config) -> Result<Handle<S>, StartError>,
    ) -> Self {
        raise_file_limit();
        let directory = tempfile::tempdir().unwrap();
        let addresses = free_addresses(size).unwrap();
        let config = |id: u64| {
            let members = (1..).zip(addresses.iter().map(SocketAddr::to_string));
            let mut config = Config::new(id, members, directory.path().join(id.to_string()));
            config.io_threads = raftkv::testkit::io_threads(id);
            adjust(&mut config);
            config
        };
        let configs: Vec<_> = (1..=size as u64).map(config).collect();
        let nodes = Self {
            nodes: configs.iter().map(|it| start(it.clone()).unwrap()).collect(),
            configs,
            _directory: directory,
        };
        if nodes.configs[0].timing.election >= STEADY {
            hasten_first_election(&nodes.nodes[size - 1]);
        }
        for node in &nodes.nodes {
            wait_until("the newest cluster version is not in force", || {
                node.with_machine(|it| it.level() == it.newest_level())
            });
        }
        nodes
    }

    pub fn address(&self, place: usize) -> SocketAddr {
        self.nodes[place].address().unwrap()
    }

    /// Where a node serves HTTP.
    pub fn admin(&self, place: usize) -> SocketAddr {
        let admin = self.nodes[place].admin_address();
        admin.unwrap_or(self.address(place))
    }

    /// A Redis client.
    pub fn client(&self, place: usize) -> resp::Client {
        resp::Client::connect(self.address(place))
    }

    /// The place of the leader, once all running nodes follow it.
    pub fn leader(&self) -> usize {
        let running = || self.nodes.iter().filter(|node| !node.is_stopping());
        let leads = |node: &Handle<S>| {
            let (role, leader) = node.with_raft(|raft| (raft.role(), raft.leader()));
            let is_followed = running().all(|it| it.with_raft(Raft::leader) == leader);
            role == RoleName::Leader && !node.is_stopping() && is_followed
        };
        wait_for(|| self.nodes.iter().position(leads).ok_or("no node leads"))
    }

    /// Transfers the leadership to this node.
    pub fn make_leader(&self, place: usize) {
        // A transfer is abandoned after an election timeout, which one slow sync can exceed.
        wait_for(|| match self.leader() {
            leader if leader == place => Ok(()),
            leader => Err(self.client(leader).ask(&format!("RAFT TRANSFER {}", place + 1))),
        });
    }

    /// Transfers the leadership to the next node.
    pub fn change_leader(&self) {
        let former = self.leader();
        self.make_leader((former + 1) % self.nodes.len());
        // The new leader answers reads once it has committed an entry.
        self.client(former).wait_for("DBSIZE", ":");
    }
}
