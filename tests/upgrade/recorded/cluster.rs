//! Runs the recorded nodes on free ports. Their logs name the addresses of the recording, so nodes
//! and clients translate those.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use raftkv::client::{Answered, CallError, Clerk, Login, Options, Stop, Tcp, Transport};
use raftkv::kv::{Kv, Limits};
use raftkv::node::{Config, Handle};
use raftkv::raft::{Configuration, Index, NodeId};
use raftkv::storage::{Disk, SimDisk, Survivor, restore};
use raftkv::testkit::{HookedDisk, free_addresses, server};
use raftkv::wire::client::Ask;

use crate::common::PATIENCE;
use crate::upgrade::{CLUSTER, inspected, unpack_directory, wait_for_status};

pub const MEMBERS: [NodeId; 4] = [1, 2, 4, 5];

/// The cluster version that needs only a quorum.
const MIN_VERSION: u32 = 9;

/// A wall clock before all recordings, at which none of their TTLs has run on.
const BEFORE_RECORDINGS_MS: u64 = 1_700_000_000_000;

/// The wall clock for the data directories of a fixture; `None` for the real one. From 0.10.0, the
/// time since the recording would count as an outage, and expire its keys.
fn clock_of(fixture: &str) -> Option<u64> {
    let minor: u32 = fixture.split('.').nth(1).unwrap().parse().unwrap();
    (minor >= 10).then_some(BEFORE_RECORDINGS_MS)
}

/// A copy of a data directory, because only a simulated disk can have a clock of its own.
struct Copied {
    directory: PathBuf,
    disk: SimDisk,
}

impl Copied {
    fn of(directory: &Path) -> Self {
        let disk = SimDisk::new(1);
        for file in fs::read_dir(directory).unwrap().map(Result::unwrap) {
            disk.set_contents(file.file_name().to_str().unwrap(), &fs::read(file.path()).unwrap());
        }
        Self { directory: directory.into(), disk }
    }

    /// Replaces the directory by the copy, for the next start.
    fn write_back(&self) {
        fs::remove_dir_all(&self.directory).unwrap();
        fs::create_dir(&self.directory).unwrap();
        for name in self.disk.list().unwrap() {
            fs::write(self.directory.join(&name), self.disk.contents(&name).unwrap()).unwrap();
        }
    }
}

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
    copies: Vec<Copied>,
}

impl Cluster {
    pub fn of_fixture(fixture: &str, directory: &Path, running: &[NodeId]) -> Self {
        let addresses = free_addresses(5).unwrap();
        let addresses = addresses.iter().map(ToString::to_string);
        Self::start(directory, running, (1..).zip(addresses).collect(), clock_of(fixture))
    }

    pub fn of_backup(file: &Path, directory: &Path) -> Self {
        Self::of_backup_at(file, directory, BEFORE_RECORDINGS_MS)
    }

    /// Restores a backup on a node whose wall clock starts at this time.
    pub fn of_backup_at(file: &Path, directory: &Path, unix_ms: u64) -> Self {
        let members = [(1, free_addresses(1).unwrap()[0].to_string())];
        let founding = Configuration::founding(members.clone());
        restore(file, &directory.join("1"), CLUSTER, 1, founding).unwrap();
        Self::start(directory, &[1], members.into(), Some(unix_ms))
    }

    pub fn of_one_node(fixture: &str, directory: &Path) -> Self {
        let members = [(1, free_addresses(1).unwrap()[0].to_string())];
        Self::start(directory, &[1], members.into(), clock_of(fixture))
    }

    pub fn first_address(&self) -> SocketAddr {
        self.listening[&1].parse().unwrap()
    }

    /// Returns once every node has the newest cluster version that these members can reach. The
    /// nodes' wall clock starts at `unix_ms`, if that is given.
    fn start(
        directory: &Path,
        ids: &[NodeId],
        listening: BTreeMap<NodeId, String>,
        unix_ms: Option<u64>,
    ) -> Self {
        let store = || Kv::new(Limits::default());
        let began = Instant::now();
        let mut copies = Vec::new();
        let start = |id: &NodeId| {
            let mut config = Config::new(*id, Vec::new(), directory.join(id.to_string()));
            config.cluster = CLUSTER.into();
            if ids.len() == 1 {
                // The log of a restored node does not name the members yet.
                config.members = listening.clone();
            } else {
                let logged = Survivor::find(&config.data).unwrap().members().unwrap();
                config.address = logged.configuration.contact(*id).map(|own| own.address.clone());
            }
            config.reach = listening.clone();
            config.listen = config.reach.remove(id);
            let started = match unix_ms {
                Some(unix_ms) => {
                    let copied = Copied::of(&directory.join(id.to_string()));
                    let clock = move || unix_ms + began.elapsed().as_millis() as u64;
                    let disk = HookedDisk::with_clock(copied.disk.clone(), clock);
                    copies.push(copied);
                    server::start_with(config, store(), |_| Ok(Arc::new(disk)))
                }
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
        Self { nodes, listening, copies }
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
        self.copies.iter().for_each(Copied::write_back);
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
