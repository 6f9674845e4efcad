//! `kvnode recover` and `kvnode restore` check for themselves that they lose no write.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use raftkv::kv::Kv;
use raftkv::node::offline::{self, Options};
use raftkv::raft::NodeId;
use raftkv::testkit::{free_addresses, scaled};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::backups::scheduled;
use super::data_dirs::contents;
use super::point_in_time::offline;
use super::tls;
use crate::common::http;
use crate::common::processes::{Cluster, kvcli, kvnode, text};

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
    cluster.await_that("no leader", || {
        clerk.status_of(&cluster.address(2).to_string()).is_ok_and(|it| it.leader.is_none())
    });
    refused(&cluster, 3, &[], &["running    node 2", "may have a newer log", "--config"]);
}

/// Options with which a node refuses some callers. Those in `credentials` are also `recover`'s.
struct Protection {
    credentials: Vec<String>,
    others: Vec<String>,
}

fn protections(cluster: &Cluster) -> Vec<Protection> {
    let file = |name: &str| {
        let path = cluster.dir().join(name);
        fs::write(&path, format!("{name:x<44}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        path.display().to_string()
    };
    let secret = |name| vec!["--cluster-secret-file".into(), file(name)];
    let certificate = |name| tls::options(&tls::certificates(cluster, name), "node");
    let free = free_addresses(1).unwrap()[0].to_string();
    let all = [
        (vec![], vec![]),
        (vec![], vec!["--cluster-name".into(), "other".into()]),
        (secret("Zm9yIHRoaXMgdGVzdCBvbmx5"), vec![]),
        (secret("YW5vdGhlciBvbmUgb2YgdGhl"), vec!["--admin-password-file".into(), file("admin")]),
        (secret("d2l0aCBhbiBhZG1pbiBwb3J0"), vec!["--admin-listen".into(), free]),
        (certificate("tls"), vec![]),
        (certificate("mutual"), vec!["--tls-client-auth".into()]),
    ];
    all.map(|(credentials, others)| Protection { credentials, others }).into()
}

#[test]
fn a_member_counts_as_lost_only_if_no_node_runs_at_its_address_whatever_the_credentials() {
    let seed = std::env::var("RAFTKV_SEED").map_or(1, |it| it.parse().unwrap());
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut cluster = Cluster::start_settled(3);
    replicate(&cluster, "key");

    // Each is one of two founders, so it has no leader.
    let protections = protections(&cluster);
    let running = Vec::from_iter(protections.iter().map(|Protection { credentials, others }| {
        let mut node = Cluster::not_started(2);
        node.give(1, &Vec::from_iter(credentials.iter().chain(others).map(String::as_str)));
        node.restart([1]).unwrap();
        node
    }));

    cluster.kill([1, 2, 3]).unwrap();
    let lost = [1, 2, 3].map(|id| cluster.address(id));
    // The first has no credentials, like the one before it.
    for Protection { credentials, .. } in protections[1..].iter().step_by(scaled(2, 1)) {
        let mut addresses = Vec::from_iter(running.iter().map(|node| node.address(1)));
        addresses.extend(lost);
        addresses.sort_by_cached_key(|_| random.next_u64());
        for pair in addresses.chunks(2) {
            let reach = format!("1={},2={}", pair[0], pair[1]);
            let words = [&["--reach".to_string(), reach], &credentials[..]].concat();
            // Without --yes, it ends at its question.
            let mut command = kvnode();
            command.arg("recover").arg(cluster.data(3)).args(&words).stdin(Stdio::null());
            let said = all_of(&command.output().unwrap());
            let context = format!("RAFTKV_SEED={seed}, {words:?}: {said}");

            for (id, address) in (1..).zip(pair) {
                let is_silent = said.contains(&format!("silent     node {id}"));
                assert_eq!(
                    is_silent,
                    lost.contains(address),
                    "a running member is lost: {context}"
                );
            }
            assert_eq!(said.contains("Type yes"), !said.contains("running    node"), "{context}");
        }
    }
}

#[test]
fn a_recovery_is_refused_and_a_restore_warns_if_the_log_archive_has_later_writes() {
    let (mut cluster, directory) = scheduled::start(3, "backups", &[]);
    cluster.await_that("node 3 has a backup and an archive", || {
        scheduled::reported(&cluster, 3, "archive_window_ms") > Some(0)
    });
    let point = (cluster.status(3).applied + 1).to_string();
    cluster.stop(3).unwrap();
    replicate(&cluster, "late");
    // A clean stop completes the archive.
    [1, 2].into_iter().for_each(|id| drop(cluster.stop(id).unwrap()));
    refused(&cluster, 3, &[], &["the log archive", "that this log lacks", "--force"]);
    // A stop point leaves out later writes on purpose, so only the confirmation is missing.
    let data = cluster.data(3);
    let stopped = || offline("recover", &data, &["--before-index", &point]);
    unchanged(&data, 1, &["left out", "not confirmed"], stopped);

    let backup = scheduled::backups(&directory, 3).remove(0);
    let elsewhere = cluster.dir().join("elsewhere");
    fs::copy(&backup, &elsewhere).unwrap();
    let restore = |from: &Path, more: &str| {
        let file = settings(&cluster, 3, &format!("{}\n{more}", founders(&cluster)));
        let words = ["--config", file.to_str().unwrap(), "--replace", "--dry-run"];
        let output = offline("restore", from, &words);
        assert!(output.status.success() && text(&output.stdout).contains("written at 2"));
        text(&output.stderr).to_string()
    };
    let configured = format!("backup-dir = {directory:?}");
    assert_eq!(restore(&elsewhere, ""), "");
    assert!(restore(&elsewhere, &configured).contains("the log archive"));
    let warning = restore(&backup, "");
    assert_eq!(restore(&backup, &configured), warning);

    // The advised command saves the later write, and leaves nothing to warn of.
    let (_, advised) = warning.split_once("run kvnode backup ").expect(&warning);
    let (archive, _) = advised.split_once(" FILE").unwrap();
    let latest = cluster.dir().join("latest");
    assert!(offline("backup", Path::new(archive), &[latest.to_str().unwrap()]).status.success());
    assert_eq!(restore(&latest, &configured), "");
    assert!(
        kvcli()
            .arg("--backup")
            .arg(&latest)
            .args(["get", "late"])
            .output()
            .unwrap()
            .status
            .success()
    );
    recovered(&cluster, 3, &["--force"]);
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
fn a_new_client_reaches_the_recovered_cluster_past_an_abandoned_node() {
    let mut cluster = Cluster::start_settled(3);
    replicate(&cluster, "key");
    // A node that is killed would forget that its member list is committed.
    cluster.freeze(1);
    cluster.kill([2, 3]).unwrap();
    recovered(&cluster, 3, &["--force"]);
    cluster.restart([3]).unwrap();
    cluster.node(1).signal("CONT").unwrap();
    cluster.await_that("only node 3 leads", || {
        cluster.status(1).leader.is_none() && cluster.status(3).leader == Some(3)
    });

    let backup = cluster.dir().join("backup");
    let backup = ["backup", backup.to_str().unwrap()];
    let commands: [&[&str]; 6] = [
        &["get", "key"],
        &["put", "key", "new"],
        &["member", "list"],
        &["verify"],
        &["undo"],
        &backup,
    ];
    for words in commands {
        let output = cluster.cli_by(&[1, 2, 3]).args(words).output().unwrap();
        assert!(output.status.success(), "{words:?}: {output:?}");
    }
    let said = cluster.doctor();
    assert!(said.contains("node 1 has a different history"), "{said}");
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
    // A node applies what a quorum of others has, so its own write may come later.
    cluster.await_that("the applied entries are durable", || {
        let status = http::get(cluster.address(3), "/status").text();
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        status["durable"].as_u64().unwrap() >= applied
    });
    let end = cluster.stop(3).unwrap();
    assert!(end.status.success(), "{end:?}");
    let file = cluster.dir().join("backup");
    let said = all_of(&offline("backup", &cluster.data(3), &[file.to_str().unwrap()]));
    let (_, known) = said.split_once("known to be committed: up to entry ").expect(&said);
    assert!(known.lines().next().unwrap().parse::<u64>().unwrap() >= applied, "{said}");
}
