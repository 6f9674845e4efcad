//! Runs the recorded nodes on free ports. Their logs name the addresses of the recording, so nodes
//! and clients translate those.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use raftkv::client::{Answered, CallError, Clerk, Login, Options, Stop, Tcp, Transport};
use raftkv::kv::{Kv, Limits};
use raftkv::node::{Config, Handle};
use raftkv::raft::{Configuration, Index, NodeId};
use raftkv::storage::restore;
use raftkv::testkit::free_addresses;
use raftkv::testkit::server;
use raftkv::wire::client::Ask;

use crate::common::PATIENCE;
use crate::upgrade::{CLUSTER, inspected, unpack_directory, wait_for_status};

pub const MEMBERS: [NodeId; 4] = [1, 2, 4, 5];

/// The cluster version that needs only a quorum.
const MIN_VERSION: u32 = 9;

pub fn unpack_nodes(from: &Path, to: &Path) {
    for id in MEMBERS {
        let to = to.join(id.to_string());
        unpack_directory(&from.join(format!("node-{id}")), &to);
        let found = inspected(&to);
        assert!(found.damage.is_empty(), "{:?}", found.damage);
    }
}

pub struct Cluster {
    nodes: Vec<Handle<Kv>>,
    listening: BTreeMap<NodeId, String>,
}

impl Cluster {
    pub fn of_fixture(directory: &Path, running: &[NodeId]) -> Self {
        let addresses = free_addresses(5).unwrap();
        let addresses = addresses.iter().map(ToString::to_string);
        Self::start(directory, running, (1..).zip(addresses).collect())
    }

    pub fn of_backup(file: &Path, directory: &Path) -> Self {
        let members = [(1, free_addresses(1).unwrap()[0].to_string())];
        let founding = Configuration::founding(members.clone());
        restore(file, &directory.join("1"), CLUSTER, 1, founding).unwrap();
        Self::start(directory, &[1], members.into())
    }

    pub fn of_one_node(directory: &Path) -> Self {
        let members = [(1, free_addresses(1).unwrap()[0].to_string())];
        Self::start(directory, &[1], members.into())
    }

    pub fn first_address(&self) -> SocketAddr {
        self.listening[&1].parse().unwrap()
    }

    /// Returns once every node has the newest cluster version that these members can reach.
    fn start(directory: &Path, ids: &[NodeId], listening: BTreeMap<NodeId, String>) -> Self {
        let store = || Kv::new(Limits::default());
        let start = |id: &NodeId| {
            let mut config = Config::new(*id, Vec::new(), directory.join(id.to_string()));
            config.cluster = CLUSTER.into();
            if ids.len() == 1 {
                // The log of a restored node does not name the members yet.
                config.members = listening.clone();
            }
            config.reach = listening.clone();
            config.listen = config.reach.remove(id);
            server::start(config, store()).unwrap_or_else(|error| panic!("node {id}: {error}"))
        };
        let nodes: Vec<_> = ids.iter().map(start).collect();
        for node in &nodes {
            let replayed = node.wait_until(PATIENCE, |raft| {
                raft.leader().is_some() && raft.applied_index() == raft.last().index
            });
            assert!(replayed, "{:?}", node.status());
            wait_for_status(node, |status| {
                let is_complete = ids.len() == 1 || ids == MEMBERS;
                status.cluster_version >= if is_complete { status.max_version } else { MIN_VERSION }
            });
        }
        Self { nodes, listening }
    }

    pub fn clerk(&self, user: Option<&str>) -> Clerk {
        let login =
            user.map(|user| Login { user: user.into(), password: format!("password of {user}") });
        let members = self.nodes[0].status().members.into_iter();
        let actual: BTreeMap<_, _> =
            members.map(|(id, address)| (address, self.listening[&id].clone())).collect();
        let servers: Vec<_> = actual.keys().cloned().collect();
        let tcp = Tcp::new(CLUSTER).as_user(login.clone());
        let options = Options { login, deadline: PATIENCE, ..Options::default() };
        Clerk::over(Arc::new(Translated { tcp, actual }), servers, options).unwrap()
    }

    pub fn take_snapshots(&self) {
        for node in &self.nodes {
            let applied = node.status().applied;
            node.take_snapshot();
            wait_for_status(node, |status| status.snapshot_index >= applied);
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.iter().for_each(Handle::shutdown);
    }
}

struct Translated {
    tcp: Tcp,
    /// Where each recorded address listens in this test.
    actual: BTreeMap<String, String>,
}

impl Transport for Translated {
    fn call(
        &self,
        server: &str,
        ask: &Ask,
        known: Index,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Answered, CallError> {
        self.tcp.call(&self.actual[server], ask, known, timeout, stop)
    }
}
