//! Runs the recorded nodes on free ports. Their logs name the addresses of the recording, so nodes
//! and clients translate those.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raftkv::client::{Answered, CallError, Clerk, Login, Options, Stop, Tcp, Transport};
use raftkv::kv::{Kv, Limits};
use raftkv::node::{Config, Handle};
use raftkv::raft::{Configuration, Index, NodeId};
use raftkv::storage::{Disk, SimDisk, restore};
use raftkv::testkit::{HookedDisk, free_addresses, server};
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
        Self::start(directory, running, (1..).zip(addresses).collect(), None)
    }

    /// The node's clock is before the recording, so that no TTL has run on in the backup.
    pub fn of_backup(file: &Path, directory: &Path) -> Self {
        Self::of_backup_at(file, directory, 1_700_000_000_000)
    }

    /// Restores a backup on a node whose wall clock starts at this time.
    pub fn of_backup_at(file: &Path, directory: &Path, unix_ms: u64) -> Self {
        let members = [(1, free_addresses(1).unwrap()[0].to_string())];
        let founding = Configuration::founding(members.clone());
        restore(file, &directory.join("1"), CLUSTER, 1, founding).unwrap();

        let disk = SimDisk::new(1);
        for file in fs::read_dir(directory.join("1")).unwrap().map(Result::unwrap) {
            disk.set_contents(file.file_name().to_str().unwrap(), &fs::read(file.path()).unwrap());
        }
        let started = Instant::now();
        let clock = move || unix_ms + started.elapsed().as_millis() as u64;
        let disk = Arc::new(HookedDisk::with_clock(disk, clock));
        Self::start(directory, &[1], members.into(), Some(disk))
    }

    pub fn of_one_node(directory: &Path) -> Self {
        let members = [(1, free_addresses(1).unwrap()[0].to_string())];
        Self::start(directory, &[1], members.into(), None)
    }

    pub fn first_address(&self) -> SocketAddr {
        self.listening[&1].parse().unwrap()
    }

    /// Returns once every node has the newest cluster version that these members can reach. A
    /// `disk` replaces the data directory of a sole node.
    fn start(
        directory: &Path,
        ids: &[NodeId],
        listening: BTreeMap<NodeId, String>,
        disk: Option<Arc<dyn Disk>>,
    ) -> Self {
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
            let started = match disk.clone() {
                Some(disk) => server::start_with(config, store(), |_| Ok(disk)),
                None => server::start(config, store()),
            };
            started.unwrap_or_else(|error| panic!("node {id}: {error}"))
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
