//! Released cluster versions are frozen: their logs give the replies and the state that the release
//! computed. Otherwise old and new replicas would diverge during a rolling upgrade.

use std::fmt::Write;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use raftkv::kv::{Kv, Limits};
use raftkv::machine::{At, StateMachine};
use raftkv::raft::{Index, Payload};
use raftkv::storage::{Options, RealDisk, Storage, open_backup};
use tempfile::TempDir;

use super::fixture;
use crate::upgrade::{inspected, unpack, unpack_directory};

/// All commands in the log of a recorded node.
fn commands(node: &str) -> Vec<(At, Bytes)> {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("node");
    unpack_directory(&fixture(node), &path);
    let found = inspected(&path);
    for snapshot in &found.snapshots {
        fs::remove_file(path.join(&snapshot.name)).unwrap();
    }
    let disk = Arc::new(RealDisk::open(&path).unwrap());
    let (_, recovered) = Storage::open(disk, &found.identity, Options::default()).unwrap();
    assert_eq!(recovered.base.index, 0);
    let commands = recovered.entries.into_iter().filter_map(|entry| {
        let Payload::Command(command) = entry.payload else {
            return None;
        };
        let (index, time_ms) = (entry.id.index, entry.time_ms);
        Some((At { index, time_ms }, command))
    });
    commands.collect()
}

/// The last index in a recorded backup, and its state.
pub fn backup(name: &str) -> (Index, Vec<u8>) {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("backup");
    unpack(&fixture(name), &file);
    read_backup(&file)
}

pub fn read_backup(file: &Path) -> (Index, Vec<u8>) {
    let (mut reader, mut state) = (open_backup(file).unwrap().1, Vec::new());
    reader.read_to_end(&mut state).unwrap();
    (reader.info().meta.last.index, state)
}

fn state_of(store: &Kv) -> Vec<u8> {
    let mut state = Vec::new();
    Kv::write_snapshot(&store.snapshot(), &mut state).unwrap();
    state
}

fn apply_next(store: &mut Kv, command: &Bytes) {
    let mut at = store.last();
    at.index += 1;
    store.apply(at, command);
}

/// An empty store at this cluster version.
pub fn store_at(cluster_version: u32) -> Kv {
    let mut store = Kv::new(Limits::default());
    apply_next(&mut store, &Kv::raise(cluster_version).unwrap());
    store
}

/// Compares with a file that this test wrote when it ran on the source of the release.
fn assert_recorded(name: &str, lines: &str) {
    let file = fixture(name);
    if std::env::var_os("RAFTKV_RECORD").is_some() && !file.exists() {
        fs::write(&file, lines).unwrap();
    }
    let recorded = fs::read_to_string(file).unwrap();
    for (line, recorded) in lines.lines().zip(recorded.lines()) {
        assert_eq!(line, recorded, "{name}");
    }
    assert_eq!(lines.lines().count(), recorded.lines().count(), "{name}");
}

fn fingerprint(bytes: &[u8]) -> String {
    format!("{} bytes, CRC {:08x}", bytes.len(), crc32c::crc32c(bytes))
}

#[test]
fn the_log_of_0_3_0_replays_to_the_same_replies() {
    let (mut store, mut lines) = (Kv::new(Limits::default()), String::new());
    for (at, command) in commands("0.3.0/redis/node-1") {
        assert_eq!(store.gate()(&command), Ok(()), "{at:?}");
        let mut reply = Vec::new();
        Kv::encode_reply(&store.apply(at, &command), &mut reply);
        writeln!(lines, "entry {}: {}", at.index, fingerprint(&reply)).unwrap();
    }
    writeln!(lines, "digest {:016x}", store.digest()).unwrap();
    assert_recorded("0.3.0/redis/replies.txt", &lines);
}

/// Replays a log from its start, and from each backup, to the bytes of every later backup.
fn assert_replays(node: &str, backups: &[String]) {
    let log = commands(node);
    let backups: Vec<_> = backups.iter().map(|name| backup(name)).collect();
    let empty = Kv::new(Limits::default());
    let restored = |(_, state): &(Index, Vec<u8>)| empty.restore(&mut &state[..]).unwrap();
    let starts = [empty.clone()].into_iter();
    for mut store in starts.chain(backups.iter().map(restored)) {
        let start = store.last().index;
        for (last, state) in backups.iter().filter(|(last, _)| *last >= start) {
            let indexes = store.last().index + 1..=*last;
            for (at, command) in log.iter().filter(|(at, _)| indexes.contains(&at.index)) {
                store.apply(*at, command);
            }
            assert!(state_of(&store) == *state, "{node}: {start} to {last}");
        }
    }
}

#[test]
fn the_logs_of_releases_replay_to_the_same_snapshot_bytes() {
    for release in ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.10.0", "0.12.0"] {
        for name in [format!("{release}/open"), format!("{release}/users")] {
            assert_replays(&format!("{name}/node-2"), &[format!("{name}/backup.lz4")]);
        }
    }
    for (name, count) in [
        ("0.3.0/redis", 3),
        ("0.4.0/redis", 3),
        ("0.4.0/etcd", 2),
        ("0.5.0/redis", 3),
        ("0.5.0/etcd", 2),
        ("0.6.0/redis", 3),
        ("0.6.0/etcd", 2),
        ("0.7.0/redis", 3),
        ("0.7.0/etcd", 2),
        ("0.10.0/redis", 3),
        ("0.10.0/etcd", 2),
        ("0.10.0/outages", 2),
        ("0.12.0/redis", 3),
        ("0.12.0/etcd", 2),
        ("0.12.0/outages", 2),
        ("0.12.0/limits", 2),
    ] {
        let backups = (1..=count).map(|number| format!("{name}/backup-{number}.lz4"));
        assert_replays(&format!("{name}/node-1"), &backups.collect::<Vec<_>>());
    }
}

/// The binaries of 0.3.0 go from cluster version 2 straight to 5, so its library wrote these.
#[test]
fn states_of_cluster_versions_3_to_5_have_the_bytes_that_0_3_0_wrote() {
    let (_, state) = backup("0.2.0/users/backup.lz4");
    let mut lines = String::new();
    for cluster_version in 3..=5 {
        let mut store = Kv::new(Limits::default()).restore(&mut &state[..]).unwrap();
        apply_next(&mut store, &Kv::raise(cluster_version).unwrap());
        let fork = store.fork(store.last().index, 1_800_000_000_000).unwrap();
        apply_next(&mut store, &fork);
        if cluster_version > 3 {
            apply_next(&mut store, &Kv::limit_memory(Some(1 << 30)).unwrap());
        }
        let (state, digest) = (state_of(&store), store.digest());
        assert_eq!(state[8..12], u32::to_le_bytes(cluster_version + 1));
        let restored = store.restore(&mut &state[..]).unwrap();
        assert_eq!((restored.level(), restored.digest()), (cluster_version, digest));
        let state = fingerprint(&state);
        writeln!(lines, "version {cluster_version}: {state}, digest {digest:016x}").unwrap();
    }
    assert_recorded("0.3.0/states.txt", &lines);
}
