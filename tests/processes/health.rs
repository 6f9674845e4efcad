//! What `kvcli doctor`, `kvcli status`, `/status` and the metrics say after failures. Nodes are
//! restarted with unchanged options, as a supervisor does.

use std::fs;
use std::process::Output;

use base64::prelude::{BASE64_STANDARD, Engine};
use raftkv::raft::NodeId;
use serde_json::Value;

use crate::common::http;
use crate::common::processes::{Cluster, kvcli, kvnode, text};

const PASSWORD: &str = "a password";

/// Runs `kvcli`, as the administrator if the cluster's directory has a password file.
fn run(cluster: &Cluster, words: &str) -> Output {
    let mut command = cluster.cli();
    if cluster.dir().join("password").exists() {
        command.env("RAFTKV_USER", "admin");
        command.env("RAFTKV_PASSWORD", PASSWORD);
    }
    command.args(words.split(' ')).output().unwrap()
}

/// The body of a response.
fn get(cluster: &Cluster, id: NodeId, path: &str) -> String {
    let address = cluster.address(id);
    let login = BASE64_STANDARD.encode(format!("admin:{PASSWORD}"));
    let login = format!("authorization: Basic {login}");
    http::ask(address, &format!("GET {path}"), &[&login], "").text()
}

/// Waits until the `health` of a node's `/status`, which the page shows, has this summary.
fn await_summary(cluster: &Cluster, id: NodeId, part: &str) -> Value {
    let mut health = Value::Null;
    cluster.await_that(&format!("node {id} says: {part}"), || {
        let status: Value = serde_json::from_str(&get(cluster, id, "/status")).unwrap_or_default();
        health = status["health"].clone();
        health["summary"].as_str().is_some_and(|it| it.contains(part))
    });
    health
}

/// Waits until one run of `kvcli doctor` says all of `parts` and none of `wrong`. A single run
/// proves nothing, because a busy node may miss it.
fn await_doctor(cluster: &Cluster, parts: &[&str], wrong: &[&str]) {
    cluster.await_that(&format!("doctor says {parts:?}, and not {wrong:?}"), || {
        let output = run(cluster, "-o table doctor");
        let says = |part: &&str| text(&output.stdout).contains(*part);
        parts.iter().all(says) && !wrong.iter().any(says)
    });
}

/// Waits until a node has stored its membership, which it does in the background. Only then does it
/// know after a restart which cluster it belongs to.
fn await_stored_members(cluster: &Cluster, id: NodeId) {
    let address = cluster.address(id).to_string();
    cluster.await_that("the node has stored its membership", || {
        let file = fs::read(cluster.data(id).join("members")).unwrap_or_default();
        String::from_utf8_lossy(&file).contains(&address)
    });
}

/// Waits until every node has applied the last write.
fn await_copies(cluster: &Cluster, keys: u64) {
    for id in cluster.ids() {
        cluster.await_that("every node has the keys", || {
            get(cluster, id, "/metrics").contains(&format!("\nraftkv_keys {keys}\n"))
        });
    }
}

fn wipe(cluster: &mut Cluster, ids: &[NodeId]) {
    cluster.kill(ids.iter().copied()).unwrap();
    ids.iter().for_each(|id| cluster.lose_data(*id).unwrap());
    cluster.restart(ids.iter().copied()).unwrap();
}

/// Checks that every tool names the only copy and `kvnode recover`.
fn assert_only_copy(cluster: &Cluster, id: NodeId) {
    let copy = format!("node {id} holds the only copy");
    let remedy = format!("stop node {id}, run kvnode recover");
    let health = await_summary(cluster, id, &copy);
    assert!(health["advice"].as_str().unwrap().contains(&remedy));
    for words in ["doctor", "-o table doctor", "status", "-o table status", "-o json status"] {
        let mut said = String::new();
        cluster.await_that(&format!("{words} names the only copy"), || {
            let output = run(cluster, words);
            said = text(&output.stdout).to_string();
            output.status.code() == Some(3) && said.contains(&copy)
        });
        assert!(said.contains(&remedy), "{words}: {said}");
        assert!(!said.contains("wait a") && !said.contains("member replace"), "{words}: {said}");
    }
    let sample = format!("raftkv_recover_from_node{{copy=\"only\"}} {id}\n");
    cluster.await_that("the metrics name the only copy", || {
        get(cluster, id, "/metrics").contains(&sample)
    });
    cluster.node(id).line(&copy);
}

#[test]
fn a_lost_majority_is_reported_by_every_tool_and_the_advice_works() {
    let mut cluster = Cluster::start_settled(3);
    assert!(run(&cluster, "put k v").status.success());
    assert!(run(&cluster, "--db 15 put k v").status.success());
    await_copies(&cluster, 2);
    wipe(&mut cluster, &[1, 3]);
    assert_only_copy(&cluster, 2);
    await_summary(&cluster, 1, "node 2 holds the only copy");

    cluster.kill([2]).unwrap();
    await_doctor(&cluster, &["only node 2 can hold a copy"], &[]);
    // After a restart it has applied nothing, and looks as empty as the others.
    cluster.restart([2]).unwrap();
    assert_only_copy(&cluster, 2);

    cluster.stop(2).unwrap();
    let mut recover = kvnode();
    recover.arg("recover").arg(cluster.data(2)).arg("--yes");
    assert!(recover.output().unwrap().status.success());
    cluster.restart([2]).unwrap();
    await_doctor(&cluster, &["there is one voter"], &[]);
    for id in [1, 3] {
        cluster.change(&["add", &format!("{id}={}", cluster.address(id))]);
    }
    await_three_voters(&cluster);
    assert_eq!(cluster.clerk().get("k").unwrap().unwrap(), "v");
}

/// Waits for three working voters. A slow disk may be reported at any time.
fn await_three_voters(cluster: &Cluster) {
    cluster.await_that("the cluster is whole", || {
        let status: Value = serde_json::from_slice(&run(cluster, "-o json status").stdout).unwrap();
        status["health"]["state"] == "available" && status["health"]["spare_voters"] == 1
    });
}

#[test]
fn a_lost_majority_is_reported_although_the_empty_nodes_have_no_users() {
    let mut cluster = Cluster::start_settled(3);
    let mut add = cluster.cli();
    add.args(["user", "add", "admin", "--admin"]);
    add.env("RAFTKV_NEW_PASSWORD", PASSWORD);
    assert!(add.output().unwrap().status.success());
    fs::write(cluster.dir().join("password"), PASSWORD).unwrap();
    (2..=3).for_each(|id| cluster.give(id, &["--require-login"]));
    assert!(run(&cluster, "put k v").status.success());
    await_copies(&cluster, 1);
    wipe(&mut cluster, &[2, 3]);
    assert_only_copy(&cluster, 1);
    assert!(!get(&cluster, 2, "/metrics").contains("raftkv_health"));
}

#[test]
fn doctor_advises_no_recovery_for_an_empty_minority() {
    let mut cluster = Cluster::start_settled(3);
    cluster.kill([2, 3]).unwrap();
    cluster.lose_data(3).unwrap();
    cluster.restart([3]).unwrap();
    let parts = ["node 3 has lost its data: no quorum", "do: start node 2;"];
    await_doctor(&cluster, &parts, &[]);
    let health = await_summary(&cluster, 1, "node 3 has lost its data");
    assert_eq!(health["recover_from"], Value::Null);
    cluster.restart([2]).unwrap();
    await_three_voters(&cluster);
}

#[test]
fn doctor_names_the_survivor_of_two_damaged_nodes_that_exit_at_each_start() {
    let mut cluster = Cluster::start_settled(3);
    cluster.kill([1, 2]).unwrap();
    for id in [1, 2] {
        fs::remove_file(cluster.data(id).join("vote")).unwrap();
    }
    cluster.launch([1, 2]).unwrap();
    let parts = [
        "bad: 1 of 3 voters answers, no leader",
        "a node that exits logs the reason",
        "stop node 3, run kvnode recover",
    ];
    await_doctor(&cluster, &parts, &[]);
}

#[test]
fn the_only_copy_is_reported_when_four_empty_founders_bootstrap_again() {
    let mut cluster = Cluster::start_settled(5);
    await_stored_members(&cluster, 5);
    // While it runs, it tells the empty nodes that the cluster exists.
    cluster.kill([5]).unwrap();
    wipe(&mut cluster, &[1, 2, 3, 4]);
    // A change of members ends the leader's wait for the fifth founder.
    cluster.change(&["demote", "4"]);
    cluster.restart([5]).unwrap();
    let parts = ["node 5 holds the only copy", "stop node 5, run kvnode recover"];
    await_doctor(&cluster, &parts, &[]);
    await_summary(&cluster, 5, "node 5 holds the only copy");
}

#[test]
fn the_only_copy_survives_a_second_bootstrap_that_has_no_lineage_yet() {
    let mut cluster = Cluster::start_settled(5);
    await_stored_members(&cluster, 5);
    cluster.kill([5]).unwrap();
    wipe(&mut cluster, &[1, 2, 3, 4]);
    // The new leader waits 25 s for the fifth founder before it logs the members.
    cluster.leader();
    cluster.restart([5]).unwrap();
    cluster.await_that("node 5 ignores the new leader", || {
        let lines = cluster.node(5).lines();
        lines.iter().any(|it| it.contains("founded another cluster"))
    });
    let leader = cluster.members(5).leader;
    assert_eq!(leader, None, "node 5 follows a second cluster");
    cluster.await_that("doctor names node 5", || {
        cluster.doctor().contains("node 5 holds the only copy")
    });
    let second = cluster.members(1).configuration.configuration;
    assert!(second.is_founding(), "doctor has waited for the lineage");
}

#[test]
fn the_only_copy_survives_a_second_bootstrap_although_no_members_were_logged() {
    let mut cluster = Cluster::not_started(5);
    cluster.restart(1..=4).unwrap();
    cluster.clerk().put("owner", "first").unwrap();
    let survivor = cluster.leader();
    assert!(cluster.members(survivor).configuration.configuration.is_founding());
    cluster.kill(1..=4).unwrap();
    let others: Vec<NodeId> = (1..=4).filter(|id| *id != survivor).collect();
    others.iter().for_each(|id| cluster.lose_data(*id).unwrap());
    cluster.restart(others.into_iter().chain([5])).unwrap();
    cluster.clerk().put("owner", "second").unwrap();

    cluster.restart([survivor]).unwrap();
    await_doctor(&cluster, &[&format!("node {survivor} holds the only copy")], &[]);
    let status = cluster.status(survivor);
    assert_eq!(status.leader, None, "it follows the second cluster");
}

#[test]
fn doctor_reports_that_the_empty_founders_of_a_grown_cluster_bootstrap_again() {
    let mut cluster = Cluster::start_settled(2);
    cluster.lay_out_joiner(3, &[1]).unwrap();
    cluster.restart([3]).unwrap();
    cluster.await_members(3, |now| !now.is_joint() && now.voters().count() == 3);
    await_stored_members(&cluster, 3);
    cluster.kill([3]).unwrap();
    wipe(&mut cluster, &[1, 2]);
    // Only the leader counts the voters, and either node may lead.
    await_summary(&cluster, 1, "leader ");
    cluster.await_members(1, |now| now.voters().all(|it| it.dir.is_some()));
    cluster.restart([3]).unwrap();
    // The client takes the first cluster that answers for its own.
    for listed in [&[1, 2, 3][..], &[3, 2, 1], &[3]] {
        for command in ["doctor", "status"] {
            cluster.await_that(&format!("{command} at {listed:?} names node 3"), || {
                let mut cli = cluster.cli_by(listed);
                let output = cli.args(["-o", "table", command]).output().unwrap();
                let said = text(&output.stdout);
                said.contains("founded a new cluster, and node 3 holds the only copy")
                    && said.contains("stop node 3, run kvnode recover")
            });
        }
    }
}

#[test]
fn doctor_reports_two_clusters_of_the_same_name_and_advises_no_recovery() {
    let (one, other) = (Cluster::start_settled(1), Cluster::start_settled(1));
    let servers = format!("{},{}", one.address(1), other.address(1));
    one.await_that("doctor reports both clusters", || {
        let words = ["--cluster", &servers, "-o", "table", "doctor"];
        let output = kvcli().args(words).output().unwrap();
        let said = text(&output.stdout);
        said.contains("bad: two clusters of the same name run") && !said.contains("kvnode recover")
    });
}

#[test]
fn doctor_reports_old_nodes_that_elect_a_leader_beside_a_recovered_one() {
    let mut cluster = Cluster::start_settled(3);
    cluster.kill(1..=3).unwrap();
    let mut recover = kvnode();
    recover.arg("recover").arg(cluster.data(3)).arg("--yes");
    assert!(recover.output().unwrap().status.success());
    cluster.restart(1..=3).unwrap();
    let parts = ["bad: two clusters of the same name run"];
    await_doctor(&cluster, &parts, &["entries behind", "kvnode recover"]);
}

#[test]
fn a_lost_majority_ends_when_the_old_directories_are_put_back() {
    let mut cluster = Cluster::start_settled(3);
    assert!(run(&cluster, "put k v").status.success());
    cluster.kill([1, 2]).unwrap();
    let volumes = [1, 2].map(|id| (id, cluster.dir().join(format!("volume-{id}"))));
    for (id, volume) in &volumes {
        fs::rename(cluster.data(*id), volume).unwrap();
    }
    cluster.restart([1, 2]).unwrap();
    let parts = ["node 3 holds the only copy", "put them back"];
    await_doctor(&cluster, &parts, &[]);
    cluster.kill([1, 2]).unwrap();
    for (id, volume) in &volumes {
        cluster.lose_data(*id).unwrap();
        fs::rename(volume, cluster.data(*id)).unwrap();
    }
    cluster.restart([1, 2]).unwrap();
    await_three_voters(&cluster);
    assert_eq!(cluster.clerk().get("k").unwrap().unwrap(), "v");
}

#[test]
fn doctor_advises_a_replacement_for_an_empty_node_that_may_not_rejoin() {
    let mut cluster = Cluster::start_newest(3, &["--no-rejoin"]);
    wipe(&mut cluster, &[3]);
    let parts = ["node 3 has lost its data, and does not vote", "kvcli member replace 3"];
    await_doctor(&cluster, &parts, &["a read through it", "kvnode recover"]);
    // The leader refuses to replace a member that it has heard recently.
    cluster.await_silence(3);
    cluster.change(&["replace", "3"]);
    await_three_voters(&cluster);
}
