//! Nodes start on copies of data directories, or on an empty one, beside their original cluster.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::process::Command;

use raftkv::raft::NodeId;
use raftkv::testkit::{Cable, Process, scaled};

use super::{Site, new_address};
use crate::common::processes::{Cluster, kvnode, text};
use crate::common::{http, resp, wait_for, wait_until};

const ALL: [NodeId; 3] = [1, 2, 3];

/// A stopped cluster, whose snapshots have its addresses.
fn original(founders: NodeId) -> Site {
    let mut site = Site::new(founders);
    site.restart(&ALL);
    site.clerk(1).put("owner", "original").unwrap();
    site.cli(1, &["snapshot"]);
    site.kill(&ALL);
    site
}

impl Site {
    /// Copies of these nodes, for a `--cluster` of new addresses.
    fn copy(&self, ids: &[NodeId]) -> Self {
        let copy = Self::new(3);
        for id in ids {
            let mut command = Command::new("cp");
            command.arg("-Rp").args([self.data(*id), copy.data(*id)]);
            assert!(command.status().unwrap().success());
        }
        copy
    }

    fn cli(&self, id: NodeId, words: &[&str]) -> String {
        let output = self.kvcli(&[id]).args(words).output().unwrap();
        [text(&output.stdout), text(&output.stderr)].concat()
    }

    /// Where a node sends the clients of each protocol.
    fn revealed_by(&self, id: NodeId) -> String {
        let address = self.addresses[&id];
        let clerk = self.clerk(id);
        wait_for(|| clerk.status_of(&address.to_string()));
        clerk.members().unwrap();
        let answering = clerk.status().into_iter().filter(|server| server.result.is_ok());
        let asked = Vec::from_iter(answering.map(|server| server.address));
        let mut redis = resp::Client::connect(address);
        [
            format!("{asked:?} {:?}", clerk.servers()),
            http::ask(address, "POST /v3/cluster/member/list", &[], "{}").text(),
            redis.ask("CLUSTER NODES"),
            redis.ask("SENTINEL SENTINELS raftkv"),
            redis.ask("INFO replication"),
        ]
        .concat()
    }
}

/// Listeners at the addresses of a stopped cluster.
struct Traps(Vec<(SocketAddr, TcpListener)>);

impl Traps {
    fn at(site: &Site) -> Self {
        Self(Vec::from_iter(site.addresses.values().map(|address| {
            let listener = TcpListener::bind(address).unwrap();
            listener.set_nonblocking(true).unwrap();
            (*address, listener)
        })))
    }

    #[track_caller]
    fn assert_unused_by(&self, copies: &Site) {
        let revealed = String::from_iter(copies.running.keys().map(|id| copies.revealed_by(*id)));
        for (address, listener) in &self.0 {
            let is_used = revealed.contains(&address.to_string()) || listener.accept().is_ok();
            assert!(!is_used, "a copy uses {address} of the original: {revealed}");
        }
    }
}

#[test]
fn copies_neither_dial_nor_reveal_the_addresses_of_their_originals() {
    for seed in 0..scaled(2, 6) {
        let original = original(3 - seed % 3);
        let traps = Traps::at(&original);
        let ids = &ALL[..3 - seed as usize % 2];
        let mut copies = original.copy(ids);
        copies.launch(&[1]);
        traps.assert_unused_by(&copies);
        copies.launch(&ids[1..]);
        copies.clerk(2).put("owner", "copy").unwrap();
        for id in ids {
            wait_until("a move is not recorded", || {
                let saved = fs::read_to_string(copies.data(*id).join("address")).unwrap();
                saved.trim() == copies.addresses[id].to_string()
            });
        }
        if ids == ALL {
            copies.restart(&[]);
        }
        traps.assert_unused_by(&copies);
        // Without a quorum, a restarted node takes the members of its snapshot as committed.
        copies.kill(ids);
        for id in ids {
            copies.launch(&[*id]);
            traps.assert_unused_by(&copies);
        }
        assert_eq!(copies.clerk(1).get("owner").unwrap().unwrap(), "copy");
    }
}

#[test]
fn a_copy_without_a_list_of_new_addresses_dials_nobody() {
    let original = original(3);
    let traps = Traps::at(&original);
    for kind in ["listens", "joins", "lists", "is damaged", "was moving"] {
        let mut copy = original.copy(&[3]);
        copy.addresses.extend(original.addresses.range(..3));
        let mut command = match kind {
            "listens" => {
                let mut command = kvnode();
                command.args(["--id=3", &format!("--listen={}", copy.addresses[&3])]);
                command.arg("--data").arg(copy.data(3));
                command
            }
            "joins" => {
                copy.founders = 1;
                copy.command(3)
            }
            _ => copy.command(3),
        };
        if kind == "is damaged" {
            fs::write(copy.data(3).join("quarantine"), "rolled-back\nwhy\n").unwrap();
            let said = Process::spawn(&mut command).unwrap().end().unwrap().lines.concat();
            assert!(said.contains("it may be a copy"), "a damaged copy asks its originals: {said}");
        } else {
            if kind == "was moving" {
                fs::write(copy.data(3).join("moving"), "").unwrap();
                fs::write(copy.data(3).join("address"), format!("{}\n", copy.addresses[&3]))
                    .unwrap();
            }
            copy.running.insert(3, Process::spawn(&mut command).unwrap());
            copy.running[&3].line("kvcli member move 3=");
        }
        traps.assert_unused_by(&copy);
    }
}

#[test]
fn a_copy_with_an_unchanged_setting_sends_no_client_to_its_original() {
    let mut original = original(3);
    let mut copy = original.copy(&[3]);
    original.restart(&ALL);
    let mut command = kvnode();
    command.args(["--id=3", &format!("--address={}", original.addresses[&3])]);
    command.arg(format!("--listen={}", copy.addresses[&3])).arg("--data").arg(copy.data(3));
    copy.running.insert(3, Process::spawn(&mut command).unwrap());
    copy.running[&3].line("connected to node");

    let mut redis = resp::Client::connect(original.addresses[&1]);
    let revealed = copy.revealed_by(3);
    let is_revealed = |at: &SocketAddr| revealed.contains(&at.to_string());
    assert!(!original.addresses.values().any(is_revealed), "a copy reveals: {revealed}");
    resp::Client::connect(copy.addresses[&3]).ask("CLIENT KILL TYPE normal");
    for words in [&["delete", "owner"][..], &["quota", "1MiB"]] {
        copy.kvcli(&[3]).arg("--timeout=1s").args(words).output().unwrap();
    }
    let snapshot = copy.kvcli(&[3]).arg("snapshot").output().unwrap();
    assert_eq!(snapshot.status.code(), Some(3), "the other members are missed: {snapshot:?}");
    assert!(redis.ask("GET owner").contains("original"), "a copy's client reaches the original");
}

#[test]
fn redis_clients_discover_a_sole_founder_from_its_start() {
    let mut site = Site::new(1);
    site.launch(&[1]);
    let address = site.addresses[&1];
    wait_for(|| site.clerk(1).status_of(&address.to_string()));
    let mut redis = resp::Client::connect(address);
    for command in ["CLUSTER SLOTS", "SENTINEL GET-MASTER-ADDR-BY-NAME raftkv"] {
        let reply = redis.ask(command);
        assert!(reply.contains(&address.port().to_string()), "{reply}");
    }
    assert!(redis.ask("ROLE").contains("master"));
    assert!(redis.ask("SET k v").contains("OK"));
}

#[test]
fn a_damaged_copy_is_rebuilt_from_the_other_copies() {
    let original = original(3);
    let traps = Traps::at(&original);
    let mut copies = original.copy(&ALL);
    fs::write(copies.data(3).join("quarantine"), "rolled-back\nwhy\n").unwrap();
    copies.launch(&[1, 2]);
    copies.clerk(1).put("owner", "copy").unwrap();
    copies.restart(&[3]);
    traps.assert_unused_by(&copies);
}

/// The joining node replays the configurations of the original.
#[test]
fn a_node_that_joins_copies_does_not_dial_their_originals() {
    let original = original(2);
    let traps = Traps::at(&original);
    let mut copies = original.copy(&[1, 2]);
    copies.addresses.insert(4, new_address(false));
    copies.launch(&[1, 2, 4]);
    wait_until("node 3 is not removed", || {
        copies.cli(1, &["member", "remove", "3", "--force"]);
        copies.clerk(1).members().unwrap().configuration.configuration.contact(3).is_none()
    });
    copies.addresses.remove(&3);
    copies.restart(&[]);
    traps.assert_unused_by(&copies);
    copies.kill(&[1, 2, 4]);
    copies.launch(&[1]);
    traps.assert_unused_by(&copies);
}

#[test]
fn the_leader_refuses_to_move_a_member_whose_original_still_runs() {
    let mut cluster = Cluster::steady(3, &[]);
    cluster.settle();
    let leader = cluster.leader();
    for id in [leader % 3 + 1, leader] {
        let mut clone = Site::new(3);
        cluster.freeze(id);
        let mut copy = Command::new("cp");
        let copied = copy.arg("-Rp").args([cluster.data(id), clone.data(id)]).status().unwrap();
        cluster.node(id).signal("CONT").unwrap();
        assert!(copied.success());
        clone.launch(&[id]);
        clone.running[&id].line("listens on");

        let request = format!("{id}={}", clone.addresses[&id]);
        let moved = cluster.run(&["member", "move", &request, "--force"]);
        let said = text(&moved.stderr);
        assert!(said.contains(&format!("node {id} still runs at")), "a clone has moved: {said}");
    }

    // Another name for the same process is no copy.
    for id in [leader % 3 + 1, leader] {
        let alias = cluster.proxy(id, &Cable::default()).unwrap();
        for address in [alias.address(), cluster.address(id)] {
            cluster.change(&["move", &format!("{id}={address}")]);
        }
    }
    cluster.kill(ALL).unwrap();
}

/// The leader knows what a member has acknowledged only within its term.
#[test]
fn a_node_that_lacks_acknowledged_entries_gives_the_cause_and_the_cure() {
    let mut cluster = Cluster::steady(3, &[]);
    cluster.settle();
    let id = cluster.leader() % 3 + 1;
    cluster.kill([id]).unwrap();
    let mut clone = Site::new(3);
    clone.addresses.extend(ALL.map(|id| (id, cluster.address(id))));
    let mut copy = Command::new("cp");
    assert!(copy.arg("-Rp").args([cluster.data(id), clone.data(id)]).status().unwrap().success());
    let node = Process::spawn(clone.command(id).arg("--election-ms=30000")).unwrap();
    clone.running.insert(id, node);
    cluster.clerk().put("k", "v").unwrap();
    cluster.await_report(cluster.leader(), |report| {
        report.members.iter().all(|member| member.matched == report.last_index)
    });
    clone.kill(&[id]);

    cluster.launch([id]).unwrap();
    let end = cluster.end(id).unwrap();
    assert!(end.lines.last().unwrap().contains("Start the node again"), "{:?}", end.lines);
}

#[test]
fn a_sole_founder_that_has_lost_its_disk_never_leads_beside_its_cluster() {
    let mut site = original(1);
    site.launch(&[2, 3]);
    site.clerk(2).put("owner", "the others").unwrap();
    for _ in 0..scaled(2, 8) {
        fs::remove_dir_all(site.data(1)).unwrap();
        let said = Process::spawn(&mut site.command(1)).unwrap().end().unwrap().lines.concat();
        assert!(said.contains("member of a larger cluster"), "{said}");
        assert!(!said.contains("leader in term"), "it has led: {said}");
    }
}
