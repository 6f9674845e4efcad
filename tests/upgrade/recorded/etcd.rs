//! The etcd data of 0.4.0 and later, which `scripts/release/etcd_data.py` wrote.
//!
//! `contents-N` has requests that read `backup-N` at every revision, and the replies of the
//! release. The data directory has a snapshot like `backup-1`, and a log that leads to `backup-2`.

use serde_json::{Value, json};
use tempfile::TempDir;

use super::cluster::Cluster;
use super::{fixture, json_fixture};
use crate::common::gateway;
use crate::upgrade::{unpack, unpack_directory};

/// Paths, requests and replies.
fn contents(release: &str, number: u32) -> Vec<(String, Value, Value)> {
    let all: Vec<_> = json_fixture(&format!("{release}/etcd/contents-{number}.lz4"));
    assert!(all.len() > 20, "{}", all.len());
    all
}

/// Removes the header and a lease's remaining TTL, which change as the cluster runs.
fn lasting(mut reply: Value) -> Value {
    let fields = reply.as_object_mut().unwrap();
    fields.remove("header");
    if let Some(ttl) = fields.remove("TTL") {
        let seconds: i64 = ttl.as_str().unwrap().parse().unwrap();
        assert!((6000..=7200).contains(&seconds), "{seconds}");
    }
    reply
}

fn assert_upgrades(release: &str) {
    let directory = TempDir::new().unwrap();
    unpack_directory(&fixture(release).join("etcd/node-1"), &directory.path().join("1"));
    // The second start is from a snapshot that this version wrote.
    for _ in 0..2 {
        let cluster = Cluster::of_one_node(release, directory.path());
        let mut client = gateway::Client::connect(cluster.first_address(), "");
        for (path, request, expected) in contents(release, 2) {
            let reply = client.call(&path, request.clone()).1;
            assert_eq!(lasting(reply), lasting(expected), "{path} {request}");
        }
        cluster.take_snapshots();
    }
}

/// A restore starts a new history, so revisions differ.
fn assert_restores(release: &str) {
    let keys = |reply: &Value| -> Vec<_> {
        let all = reply["kvs"].as_array().unwrap().iter();
        all.map(|it| json!([it["key"], it["value"], it["lease"]])).collect()
    };
    for number in [1, 2] {
        let directory = TempDir::new().unwrap();
        let file = directory.path().join("backup");
        unpack(&fixture(&format!("{release}/etcd/backup-{number}.lz4")), &file);
        let cluster = Cluster::of_backup(&file, directory.path());
        let mut client = gateway::Client::connect(cluster.first_address(), "");
        let (path, request, expected) = contents(release, number).remove(0);
        assert_eq!(keys(&client.call(&path, request).1), keys(&expected));
    }
}

#[test]
fn a_data_directory_of_0_4_0_keeps_etcd_keys_leases_history_and_compaction() {
    assert_upgrades("0.4.0");
}

#[test]
fn a_data_directory_of_0_5_0_keeps_etcd_keys_leases_history_and_compaction() {
    assert_upgrades("0.5.0");
}

#[test]
fn a_data_directory_of_0_6_0_keeps_etcd_keys_leases_history_and_compaction() {
    assert_upgrades("0.6.0");
}

#[test]
fn a_data_directory_of_0_7_0_keeps_etcd_keys_leases_history_and_compaction() {
    assert_upgrades("0.7.0");
}

#[test]
fn a_data_directory_of_0_10_0_keeps_etcd_keys_leases_history_and_compaction() {
    assert_upgrades("0.10.0");
}

#[test]
fn a_data_directory_of_0_12_0_keeps_etcd_keys_leases_history_and_compaction() {
    assert_upgrades("0.12.0");
}

#[test]
fn backups_of_0_4_0_keep_etcd_keys_and_their_leases() {
    assert_restores("0.4.0");
}

#[test]
fn backups_of_0_5_0_keep_etcd_keys_and_their_leases() {
    assert_restores("0.5.0");
}

#[test]
fn backups_of_0_6_0_keep_etcd_keys_and_their_leases() {
    assert_restores("0.6.0");
}

#[test]
fn backups_of_0_7_0_keep_etcd_keys_and_their_leases() {
    assert_restores("0.7.0");
}

#[test]
fn backups_of_0_10_0_keep_etcd_keys_and_their_leases() {
    assert_restores("0.10.0");
}

#[test]
fn backups_of_0_12_0_keep_etcd_keys_and_their_leases() {
    assert_restores("0.12.0");
}
