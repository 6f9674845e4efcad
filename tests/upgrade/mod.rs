//! What an earlier version has written, this one reads: data directories, their snapshots, a
//! backup.
//!
//! `tests/upgrade/0.1.0` has the directories of a cluster of three that was stopped, and a backup
//! of node 1, as `scripts/release/make_fixtures.sh` made them with that version. `contents.rs` says
//! what was written. Those files stay as they are: a version with another format adds a directory
//! beside them. The module `recorded` tests the fixtures of later releases, and `logs` the
//! generated logs.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raftkv::client::Clerk;
use raftkv::kv::{Kv, Limits};
use raftkv::node::{Config, Handle, Node, Transport};
use raftkv::raft::{Configuration, Envelope, Member, MemberRole, NodeId};
use raftkv::storage::{Inspection, ReadOnlyDisk, RealDisk, inspect, restore};
use raftkv::testkit::free_addresses;
use raftkv::wire::client::Status;
use tempfile::TempDir;

mod contents;
mod embedded;
mod logs;
mod recorded;

use crate::common::{PATIENCE, wait_for};
use contents::{BACKUP, CLUSTER};

fn kept() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/upgrade/0.1.0")
}

fn unpack(from: &Path, to: &Path) {
    let packed = fs::read(from).expect("the kept file can be read");
    let bytes = lz4_flex::block::decompress_size_prepended(&packed);
    fs::write(to, bytes.expect("the kept file can be unpacked")).expect("there is room for it");
}

/// Unpacks the data directory of one node.
fn unpack_dir(id: NodeId, to: &Path) {
    unpack_directory(&kept().join(format!("node-{id}")), to);
}

fn unpack_directory(from: &Path, to: &Path) {
    fs::create_dir(to).expect("there is room for a directory");
    let entries = fs::read_dir(from).expect("the directory is kept");
    for entry in entries {
        let path = entry.expect("the directory can be listed").path();
        if path.is_dir() {
            unpack_directory(&path, &to.join(path.file_name().expect("it has a name")));
            continue;
        }
        // Without `.lz4`.
        unpack(&path, &to.join(path.file_stem().expect("a file has a name")));
    }
}

fn inspected(dir: &Path) -> Inspection {
    inspect(Arc::new(ReadOnlyDisk::new(dir))).expect("the directory can be read")
}

/// A function that starts a node on the directory `1`, `2`, ..., and a client of all of them.
fn cluster(dir: &Path, size: u64) -> (impl Fn(NodeId) -> Handle<Kv>, Clerk) {
    let addresses = free_addresses(size as usize).expect("ports are free");
    let addresses: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
    let members: Vec<(NodeId, String)> = (1..).zip(addresses.clone()).collect();
    let start = move |id: NodeId| {
        let mut config = Config::new(id, members.clone(), dir.join(id.to_string()));
        config.cluster = CLUSTER.into();
        let node = Node::start(config, Kv::new(Limits::default()));
        node.unwrap_or_else(|error| panic!("node {id} does not start: {error}"))
    };
    (start, Clerk::connect(addresses).expect("a client"))
}

#[test]
fn the_directories_of_0_1_0_serve_with_all_members_and_with_one_down() {
    for running in [3, 2] {
        let dir = TempDir::new().expect("a directory");
        (1..=3).for_each(|id| unpack_dir(id, &dir.path().join(id.to_string())));
        let (start, clerk) = cluster(dir.path(), 3);
        let mut nodes: Vec<_> = (1..=running).map(&start).collect();
        let found = contents::read_all(&clerk).expect("the cluster answers");
        assert_eq!(found, contents::in_the_end());
        assert_eq!(clerk.add("since", 1), Ok(1));

        nodes.extend((running + 1..=3).map(&start));
        nodes.iter().for_each(wait_for_newest_version);
    }
}

#[track_caller]
fn wait_for_status(node: &Handle<Kv>, holds: impl Fn(&Status) -> bool) {
    wait_for(|| match node.status() {
        status if holds(&status) => Ok(()),
        status => Err(format!("{status:?}")),
    });
}

fn wait_for_newest_version(node: &Handle<Kv>) {
    wait_for_status(node, |status| status.cluster_version == status.max_version);
}

/// Waits until each node knows that the log has members for which this holds.
fn wait_for_members(nodes: &BTreeMap<NodeId, Handle<Kv>>, holds: impl Fn(&[Member]) -> bool) {
    for (id, node) in nodes {
        let is_there = node.wait_until(PATIENCE, |raft| {
            let committed = raft.committed_configuration();
            let configuration = &committed.configuration;
            !configuration.is_founding() && holds(configuration.members())
        });
        assert!(is_there, "node {id}: {:?}", node.members());
    }
}

/// The directories of that version name members by id only. The first leader logs the directory
/// ids, and from then on members can change.
#[test]
fn a_cluster_with_the_directories_of_0_1_0_grows_and_gets_a_lost_directory_back() {
    let dir = TempDir::new().expect("a directory");
    (1..=3).for_each(|id| unpack_dir(id, &dir.path().join(id.to_string())));
    let addresses = free_addresses(4).expect("ports are free");
    let addresses: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
    let founders: Vec<(NodeId, String)> = (1..).zip(addresses[..3].to_vec()).collect();
    let start = |id: NodeId| {
        let listed = if id <= 3 { founders.clone() } else { Vec::new() };
        let mut config = Config::new(id, listed, dir.path().join(id.to_string()));
        config.cluster = CLUSTER.into();
        if id > 3 {
            config.join = addresses[..3].to_vec();
            config.listen = Some(addresses[id as usize - 1].clone());
        }
        let node = Node::start(config, Kv::new(Limits::default()));
        (id, node.unwrap_or_else(|error| panic!("node {id} does not start: {error}")))
    };
    let votes = |member: &Member| member.role == MemberRole::Voter && member.dir.is_some();
    let mut nodes: BTreeMap<_, _> = (1..=3).map(start).collect();
    wait_for_members(&nodes, |members| members.iter().all(votes));

    nodes.extend([start(4)]);
    wait_for_members(&nodes, |members| members.len() == 4 && members.iter().all(votes));

    nodes.remove(&2).expect("node 2 runs").shutdown();
    let lost = inspected(&dir.path().join("2")).dir;
    fs::remove_dir_all(dir.path().join("2")).expect("the directory can be removed");
    nodes.extend([start(2)]);
    let is_back = |members: &[Member]| {
        let others = members.iter().all(|member| member.dir != Some(lost));
        others && members.len() == 4 && members.iter().all(votes)
    };
    wait_for_members(&nodes, is_back);

    nodes.values().for_each(Handle::shutdown);
    drop(nodes);
    let nodes: BTreeMap<_, _> = (1..=4).map(start).collect();
    wait_for_members(&nodes, is_back);
    // Without one of the founders that are left.
    nodes[&1].shutdown();
    let clerk = Clerk::connect([addresses[1].clone()]).expect("a client");
    assert_eq!(contents::read_all(&clerk).expect("the cluster answers"), contents::in_the_end());
    clerk.put("since", "then").expect("a write");
    nodes.values().for_each(Handle::shutdown);
}

/// The version of the format that wrote the first block of a file.
fn format(file: &Path) -> u32 {
    let bytes = fs::read(file).expect("the file can be read");
    u32::from_le_bytes([8, 9, 10, 11].map(|at: usize| bytes[at]))
}

#[test]
fn a_start_upgrades_the_format_of_0_1_0_and_an_inspection_does_not() {
    let dir = TempDir::new().expect("a directory");
    let path = dir.path().join("1");
    unpack_dir(1, &path);
    let before = inspected(&path).hard_state.expect("the vote can be read");
    assert_eq!(before.vote.map(|vote| vote.dir), Some(0));
    assert_eq!(format(&path.join("identity")), 2);

    let founders = (1..=3).map(|id| (id, "127.0.0.1:0".to_string()));
    let config = Config { cluster: CLUSTER.into(), ..Config::new(1, founders, &path) };
    let disk = Arc::new(RealDisk::open(&path).expect("the directory is there"));
    let node = Node::start_on(config, Kv::new(Limits::default()), disk, Arc::new(Nowhere));
    node.expect("the node starts").shutdown();

    assert_eq!(format(&path.join("identity")), 3);
    let after = inspected(&path);
    assert_eq!((after.hard_state, after.damage), (Some(before), Vec::new()));
}

/// The way to no other node.
struct Nowhere;

impl Transport for Nowhere {
    fn send(&self, _: Vec<Envelope>) {}
}

#[test]
fn log_vote_peers_and_snapshot_of_0_1_0_are_read_in_full() {
    let dir = TempDir::new().expect("a directory");
    for id in 1..=3 {
        let path = dir.path().join(id.to_string());
        unpack_dir(id, &path);
        let found = inspected(&path);
        assert_eq!((found.identity.node, &*found.identity.cluster), (id, CLUSTER));
        let vote = found.hard_state.expect("the vote can be read");
        assert!(vote.term > 0, "{vote:?}");
        // 200 puts, 29 deletes and 2 appends precede the snapshot; 24 commands follow it.
        let (snapshot, last) = found.start.expect("a node would start");
        assert!(snapshot.index > 231 && last.index > snapshot.index + 23, "{:?}", found.start);
        assert_eq!(found.snapshots.len(), 1, "{:?}", found.snapshots);
        assert!(found.snapshots[0].info.is_some(), "{:?}", found.snapshots);
        assert!(path.join("peers").is_file(), "the kept directory knows its peers");
        let none: [String; 0] = [];
        assert_eq!(found.damage, none);
        assert_eq!(found.notes, none);
        assert_eq!(found.unused, none);
    }
}

#[test]
fn a_backup_of_0_1_0_becomes_a_cluster() {
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("backup");
    unpack(&kept().join(BACKUP), &file);
    let members = Configuration::founding([(1, "127.0.0.1:1".into())]);
    let restored = restore(&file, &dir.path().join("1"), CLUSTER, 1, members);
    restored.expect("the backup can be restored");
    let (start, clerk) = cluster(dir.path(), 1);
    let node = start(1);
    assert_eq!(
        contents::read_all(&clerk).expect("the cluster answers"),
        contents::before_the_snapshot()
    );
    wait_for_newest_version(&node);
}
