//! The Redis data of 0.3.0 and later, which `scripts/release/redis_data.py` wrote.
//!
//! `contents-N` has commands that read everything in `backup-N`, and the replies of the release.
//! The data directory has a snapshot like `backup-1`, and a log that leads to `backup-3`.

use tempfile::TempDir;

use super::cluster::Cluster;
use super::{fixture, json_fixture};
use crate::upgrade::{unpack, unpack_directory};

use crate::common::resp;

/// Removes the field `active-time` of consumers, which 0.3.0 does not report. It must be their
/// `seen-time`.
fn without_active_times(reply: &str) -> String {
    let mut lines: Vec<&str> = reply.split("\r\n").collect();
    while let Some(at) = lines.iter().position(|line| *line == "active-time") {
        assert_eq!(lines[at - 3..at - 1], ["seen-time", lines[at + 1]]);
        lines.drain(at - 1..=at + 1);
        let consumer = lines[..at - 1].iter().rposition(|line| *line == "*10");
        lines[consumer.unwrap()] = "*8";
    }
    lines.join("\r\n")
}

fn assert_contents(cluster: &Cluster, release: &str, number: u32) {
    let recorded: Vec<(Vec<String>, String)> =
        json_fixture(&format!("{release}/redis/contents-{number}.lz4"));
    assert!(recorded.len() > 200, "{}", recorded.len());
    // The recording has one character for each byte.
    let bytes = |text: &String| text.chars().map(|it| it as u8).collect::<Vec<u8>>();
    let mut client = resp::Client::connect(cluster.first_address());
    for (words, expected) in &recorded {
        let mut reply = client.call(&words.iter().map(bytes).collect::<Vec<_>>());
        if release == "0.3.0" {
            reply = without_active_times(&reply);
        }
        let seconds =
            |reply: &str| -> i64 { reply.split_once(':').unwrap().1.trim().parse().unwrap() };
        if words[0].ends_with("TTL") && seconds(expected) > 0 {
            let passed = seconds(expected) - seconds(&reply);
            assert!((-60..600).contains(&passed), "{words:?}: {reply}");
        } else {
            let expected = bytes(expected);
            assert_eq!(reply, String::from_utf8_lossy(&expected), "{words:?}");
        }
    }
}

fn assert_upgrades(release: &str) {
    let directory = TempDir::new().unwrap();
    unpack_directory(&fixture(&format!("{release}/redis/node-1")), &directory.path().join("1"));
    // The second start is from a snapshot that this version wrote.
    for _ in 0..2 {
        let cluster = Cluster::of_one_node(release, directory.path());
        assert_contents(&cluster, release, 3);
        cluster.take_snapshots();
    }
}

fn assert_restores(release: &str) {
    for number in [1, 3] {
        let directory = TempDir::new().unwrap();
        let file = directory.path().join("backup");
        unpack(&fixture(&format!("{release}/redis/backup-{number}.lz4")), &file);
        let cluster = Cluster::of_backup(&file, directory.path());
        assert_contents(&cluster, release, number);
    }
}

#[test]
fn a_data_directory_of_0_3_0_keeps_all_redis_data() {
    assert_upgrades("0.3.0");
}

#[test]
fn backups_of_0_3_0_keep_all_redis_data() {
    assert_restores("0.3.0");
}

#[test]
fn a_data_directory_of_0_4_0_keeps_all_redis_data() {
    assert_upgrades("0.4.0");
}

#[test]
fn backups_of_0_4_0_keep_all_redis_data() {
    assert_restores("0.4.0");
}

#[test]
fn a_data_directory_of_0_5_0_keeps_all_redis_data() {
    assert_upgrades("0.5.0");
}

#[test]
fn a_data_directory_of_0_6_0_keeps_all_redis_data() {
    assert_upgrades("0.6.0");
}

#[test]
fn a_data_directory_of_0_7_0_keeps_all_redis_data() {
    assert_upgrades("0.7.0");
}

#[test]
fn a_data_directory_of_0_10_0_keeps_all_redis_data() {
    assert_upgrades("0.10.0");
}

#[test]
fn a_data_directory_of_0_12_0_keeps_all_redis_data() {
    assert_upgrades("0.12.0");
}

#[test]
fn backups_of_0_5_0_keep_all_redis_data() {
    assert_restores("0.5.0");
}

#[test]
fn backups_of_0_6_0_keep_all_redis_data() {
    assert_restores("0.6.0");
}

#[test]
fn backups_of_0_7_0_keep_all_redis_data() {
    assert_restores("0.7.0");
}

#[test]
fn backups_of_0_10_0_keep_all_redis_data() {
    assert_restores("0.10.0");
}

#[test]
fn backups_of_0_12_0_keep_all_redis_data() {
    assert_restores("0.12.0");
}
