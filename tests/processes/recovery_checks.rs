//! `kvnode recover` and `kvnode restore` check for themselves that they lose no write.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use raftkv::kv::Kv;
use raftkv::node::offline::{self, Options};
use raftkv::raft::NodeId;

use super::data_dirs::contents;
use super::point_in_time::offline;
use super::tls;
use crate::common::processes::{Cluster, kvnode, text};

fn all_of(output: &Output) -> String {
    format!("{}{}", text(&output.stdout), text(&output.stderr))
}

/// Runs a command that must end with `code`, say all `parts`, and leave the directory as it is.
fn unchanged(data: &Path, code: i32, parts: &[&str], run: impl FnOnce() -> Output) {
    let before = contents(data);
    let output = run();
    let said = all_of(&output);
    assert_eq!(output.status.code(), Some(code), "{said}");
    assert!(parts.iter().all(|part| said.contains(part)), "{parts:?}: {said}");
    assert!(contents(data) == before, "the directory has changed: {said}");
}

fn refused(cluster: &Cluster, id: NodeId, words: &[&str], parts: &[&str]) {
    let data = cluster.data(id);
    unchanged(&data, 1, parts, || offline("recover", &data, &[&["--yes"], words].concat()));
}

fn recovered(cluster: &Cluster, id: NodeId, words: &[&str]) -> String {
    let output = offline("recover", &cluster.data(id), &[&["--yes"], words].concat());
    assert!(output.status.success(), "{output:?}");
    all_of(&output)
}

/// Writes a key, and waits until the running nodes have it.
fn replicate(cluster: &Cluster, key: &str) {
    cluster.clerk().put(key, "value").unwrap();
    let last = cluster.status(cluster.leader()).last_index;
    for id in cluster.ids().into_iter().filter(|id| cluster.is_up(*id)) {
        cluster.await_that("the write is applied", || cluster.status(id).applied >= last);
    }
}

/// Writes a node's settings file, with these further lines.
fn settings(cluster: &Cluster, id: NodeId, more: &str) -> PathBuf {
    let file = cluster.dir().join(format!("{id}.toml"));
    let data = cluster.data(id);
    fs::write(&file, format!("id = {id}\ndata = {data:?}\nelection-ms = 900\n{more}\n")).unwrap();
    file
}

fn founders(cluster: &Cluster) -> String {
    let list = cluster.ids().into_iter().map(|id| format!("{id}={}", cluster.address(id)));
    format!("cluster = {:?}", Vec::from_iter(list).join(","))
}

#[test]
fn a_recovery_is_refused_beside_a_leader_or_a_majority_unless_it_is_forced() {
    let mut cluster = Cluster::start_settled(3);
    replicate(&cluster, "key");
    cluster.stop(3).unwrap();
    cluster.leader();
    refused(&cluster, 3, &[], &["serving    node 1", "serving    node 2", "second cluster"]);
    let library = |options| offline::recover(cluster.data(3), Kv::new(Default::default()), options);
    let options = Options::default();
    assert!(matches!(library(&options), Err(offline::Error::Refused(_))));

    // Node 2 has no leader now, but gets one as soon as node 3 is back.
    cluster.kill([1]).unwrap();
    cluster.await_that("no leader", || cluster.status(2).leader.is_none());
    refused(&cluster, 3, &[], &["silent     node 1", "nodes 2 and 3 have their data"]);
    assert!(!recovered(&cluster, 3, &["--force"]).contains("silent"));
}

#[test]
fn a_recovery_is_refused_beside_a_newer_log_unless_it_stops_before_the_difference() {
    let mut cluster = Cluster::start_settled(5);
    replicate(&cluster, "early");
    let point = cluster.status(5).applied.to_string();
    cluster.stop(5).unwrap();
    replicate(&cluster, "late");
    cluster.kill([1, 2, 3]).unwrap();
    cluster.lose_data(1).unwrap();
    cluster.restart([1]).unwrap();

    let parts = ["empty      node 1", "silent     node 2", "newer      node 4", "recover node 4"];
    refused(&cluster, 5, &[], &parts);
    let said = recovered(&cluster, 5, &["--before-index", &point]);
    assert!(said.contains("older      node 4"), "{said}");
}

#[test]
fn with_tls_the_members_are_asked_with_the_settings_or_else_by_their_readiness() {
    let (mut cluster, dir) = tls::start(3, &[]);
    let clerk = tls::clerk(&cluster, &dir);
    clerk.put("key", "value").unwrap();
    cluster.await_that("node 3 has applied it", || {
        clerk.status_of(&cluster.address(3).to_string()).is_ok_and(|status| status.applied > 2)
    });
    cluster.stop(3).unwrap();
    clerk.put("key", "later").unwrap();
    refused(&cluster, 3, &[], &["serving    node 1"]);

    cluster.kill([1]).unwrap();
    let files = [("ca", "ca"), ("cert", "node"), ("key", "node-key")]
        .map(|(key, name)| format!("tls-{key} = {:?}", dir.join(format!("{name}.pem"))));
    let file = settings(&cluster, 3, &files.join("\n"));
    unchanged(&cluster.data(3), 1, &["node 2", "would make a second cluster"], || {
        kvnode().args(["recover", "--yes", "--config"]).arg(file).output().unwrap()
    });
    assert!(recovered(&cluster, 3, &[]).contains("silent     node 2"));
}

#[test]
fn a_member_that_runs_but_cannot_be_asked_prevents_a_recovery() {
    let (mut cluster, _) = tls::start(3, &["--tls-client-auth"]);
    cluster.await_that("node 3 has the members", || {
        text(&offline("inspect", &cluster.data(3), &["--entries"]).stdout).lines().count() > 3
    });
    cluster.stop(3).unwrap();
    refused(&cluster, 3, &[], &["running    node 1", "--config"]);
}

#[test]
fn a_repeated_recovery_changes_nothing_but_a_new_point_or_address_does() {
    let mut cluster = Cluster::start_settled(3);
    replicate(&cluster, "kept");
    replicate(&cluster, "dropped");
    let point = cluster.status(3).applied.to_string();
    cluster.kill([1, 2, 3]).unwrap();
    let said = recovered(&cluster, 3, &["--before-index", &point]);
    for id in [1, 2] {
        let (own, other) = (cluster.address(3), cluster.address(id));
        assert!(
            said.contains(&format!("kvcli --cluster {own} member add {id}={other}\n")),
            "{said}"
        );
    }

    cluster.restart([3]).unwrap();
    replicate(&cluster, "later");
    let status = cluster.status(3);
    let later = (status.applied - status.gauge("index_offset").unwrap()).to_string();
    cluster.stop(3).unwrap();
    let data = cluster.data(3);
    for words in [&["--yes"][..], &["--yes", "--before-index", &point]] {
        unchanged(&data, 0, &["already recovered"], || offline("recover", &data, words));
    }
    let before = contents(&data);
    offline::recover(&data, Kv::new(Default::default()), &Options::default()).unwrap();
    assert!(contents(&data) == before);

    assert!(recovered(&cluster, 3, &["--before-index", &later]).contains("the old files"));
    assert!(recovered(&cluster, 3, &["--address", "127.0.0.1:1"]).contains("at 127.0.0.1:1"));
}

#[test]
fn an_old_node_sets_its_files_aside_only_for_a_recovered_cluster_that_serves_alone() {
    let mut cluster = Cluster::start_settled(3);
    replicate(&cluster, "key");
    let survivor = cluster.address(3).to_string();
    let rejoin = ["--rejoin", &survivor];
    let data = cluster.data(1);
    cluster.stop(1).unwrap();
    unchanged(&data, 0, &["belongs to the cluster"], || offline("recover", &data, &rejoin));

    cluster.kill([2, 3]).unwrap();
    recovered(&cluster, 3, &[]);
    refused(&cluster, 1, &rejoin, &["must answer"]);
    cluster.restart([2, 3]).unwrap();
    cluster.await_that("node 3 leads", || cluster.status(3).leader == Some(3));
    refused(&cluster, 1, &rejoin, &["nodes 1 and 2 have their data"]);

    cluster.kill([2]).unwrap();
    fs::write(cluster.data(2).join("identity"), "damage").unwrap();
    for id in [1, 2] {
        let vote = fs::read(cluster.data(id).join("vote")).unwrap();
        recovered(&cluster, id, &rejoin);
        assert_eq!(fs::read(cluster.data(id).join("before-recover/vote")).unwrap(), vote);
        assert!(recovered(&cluster, id, &rejoin).contains("has no data"));
        // The command waits for a node that is about to start.
        let words = ["member", "add", &format!("{id}={}", cluster.address(id))];
        let adding = cluster.cli_by(&[3]).args(words).spawn().unwrap();
        cluster.restart([id]).unwrap();
        let added = adding.wait_with_output().unwrap();
        assert!(added.status.success(), "{added:?}");
    }
    assert_eq!(cluster.clerk().get("key"), Ok(Some("value".into())));
}

#[test]
fn a_restore_replaces_the_files_of_a_stopped_node_once() {
    let mut cluster = Cluster::start_settled(1);
    cluster.clerk().put("key", "saved").unwrap();
    let (backup, data) = (cluster.back_up("saved"), cluster.data(1));
    cluster.clerk().put("key", "replaced").unwrap();
    let file = settings(&cluster, 1, &founders(&cluster));
    let restore = |from: &Path, words: &[&str]| {
        offline("restore", from, &[&["--config", file.to_str().unwrap()], words].concat())
    };
    assert!(restore(&backup, &["--replace", "--dry-run"]).status.success());
    assert_eq!(restore(&backup, &["--replace"]).status.code(), Some(3));
    assert_eq!(cluster.clerk().get("key"), Ok(Some("replaced".into())));

    cluster.stop(1).unwrap();
    let damaged = cluster.dir().join("damaged");
    let mut bytes = fs::read(&backup).unwrap();
    let place = bytes.windows(5).rposition(|window| window == b"saved").unwrap();
    bytes[place] ^= 1;
    fs::write(&damaged, bytes).unwrap();
    let names = || {
        let names = fs::read_dir(&data).unwrap().map(|entry| entry.unwrap().file_name());
        std::collections::BTreeSet::from_iter(names)
    };
    let (old_names, old_identity) = (names(), fs::read(data.join("identity")).unwrap());
    for words in [&["--replace"][..], &["--replace", "--dry-run"]] {
        assert_eq!(restore(&damaged, words).status.code(), Some(4));
    }
    assert!(all_of(&restore(&backup, &[])).contains("--replace"));
    settings(&cluster, 1, "join = \"127.0.0.1:1\"");
    assert!(all_of(&restore(&backup, &["--replace"])).contains("has join"));
    assert_eq!(names(), old_names);

    settings(&cluster, 1, &founders(&cluster));
    assert!(all_of(&restore(&backup, &["--replace"])).contains("before-restore"));
    assert_eq!(fs::read(data.join("before-restore/identity")).unwrap(), old_identity);
    let restored = names();
    let again = restore(&backup, &["--replace"]);
    assert!(again.status.success() && all_of(&again).contains("already"), "{again:?}");
    assert_eq!(names(), restored);

    cluster.restart([1]).unwrap();
    assert_eq!(cluster.clerk().get("key"), Ok(Some("saved".into())));
    cluster.clerk().put("key", "since").unwrap();
    assert_eq!(restore(&backup, &["--replace", "--dry-run"]).status.code(), Some(2));
    cluster.stop(1).unwrap();
    assert!(all_of(&restore(&backup, &["--replace"])).contains("has run since"));
    cluster.restart([1]).unwrap();
    assert_eq!(cluster.clerk().get("key"), Ok(Some("since".into())));

    cluster.stop(1).unwrap();
    assert!(all_of(&restore(&backup, &["--replace", "--force"])).contains("before-restore-2"));
    cluster.restart([1]).unwrap();
    assert_eq!(cluster.clerk().get("key"), Ok(Some("saved".into())));
}

#[test]
fn a_backup_of_a_stopped_node_knows_how_far_its_log_is_committed() {
    let mut cluster = Cluster::start_settled(3);
    (0..20).for_each(|key| replicate(&cluster, &format!("key{key}")));
    let applied = cluster.status(3).applied;
    cluster.stop(3).unwrap();
    let file = cluster.dir().join("backup");
    let said = all_of(&offline("backup", &cluster.data(3), &[file.to_str().unwrap()]));
    let (_, known) = said.split_once("known to be committed: up to entry ").expect(&said);
    assert!(known.lines().next().unwrap().parse::<u64>().unwrap() >= applied, "{said}");
}
