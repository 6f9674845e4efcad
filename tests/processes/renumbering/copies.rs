//! Nodes start on copies of data directories, or on an empty one, beside their original cluster.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::process::Command;

use raftkv::raft::NodeId;
use raftkv::testkit::{Cable, Process, Proxy, scaled};

use super::{Site, new_address};
use crate::common::native::clerk_at;
use crate::common::processes::{Cluster, kvcli, kvnode, text};
use crate::common::{PATIENCE, http, resp, wait_for, wait_until};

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
    /// Copies of these nodes, for new addresses.
    fn copy(&self, ids: &[NodeId]) -> Self {
        let copy = Self::new(self.founders);
        for id in ids {
            let mut command = Command::new("cp");
            command.arg("-Rp").args([self.data(*id), copy.data(*id)]);
            assert!(command.status().unwrap().success());
        }
        copy
    }

    fn cli(&self, id: NodeId, words: &[&str]) -> String {
        let mut command = kvcli();
        command.arg(format!("--cluster={}", self.addresses[&id]));
        let output = command.args(words).output().unwrap();
        [text(&output.stdout), text(&output.stderr)].concat()
    }

    /// All that a node tells the clients of each protocol about the members.
    fn revealed_by(&self, id: NodeId) -> String {
        let address = self.addresses[&id];
        let clerk = self.clerk(id);
        let status = wait_for(|| clerk.status_of(&address.to_string()));
        let mut redis = resp::Client::connect(address);
        [
            format!("{status:?} {:?} {:?}", clerk.members(), clerk.servers()),
            self.cli(id, &["status"]),
            http::get(address, "/status").text(),
            http::ask(address, "POST /v3/cluster/member/list", &[], "{}").text(),
            redis.ask("CLUSTER NODES"),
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
fn copies_stay_apart_with_only_a_listen_address() {
    let original = original(3);
    let traps = Traps::at(&original);
    let mut copies = original.copy(&ALL);
    copies.launch(&[1, 2]);
    copies.clerk(1).put("owner", "copy").unwrap();
    copies.kill(&[1, 2]);
    for id in [1, 3, 3] {
        let mut command = kvnode();
        command.args([format!("--id={id}"), format!("--listen={}", copies.addresses[&id])]);
        let node = Process::spawn(command.arg("--data").arg(copies.data(id))).unwrap();
        copies.running.insert(id, node);
        traps.assert_unused_by(&copies);
        copies.kill(&[id]);
    }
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

#[test]
fn a_node_joins_copies_only_when_no_original_is_a_member() {
    let original = original(2);
    let traps = Traps::at(&original);
    let mut copies = original.copy(&[1, 2]);
    copies.addresses.insert(4, new_address(false));
    copies.launch(&[1, 2, 4]);
    copies.running[&4].line("is still recorded at");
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
fn a_moved_node_that_names_no_member_waits_without_holding_clients() {
    let mut site = original(1);
    site.launch(&[2, 3]);
    for uses_reach in [false, true] {
        site.kill(&[1]);
        site.addresses.insert(1, new_address(false));
        site.launch(&[1]);
        let route = format!("2={}", site.addresses[&2]);
        site.running[&1].line(&format!("{route} in its --cluster"));
        assert!(site.cli(1, &["doctor"]).contains("--cluster or --join"));
        let clerk = clerk_at(site.addresses.values().map(ToString::to_string).collect(), PATIENCE);
        assert_eq!(clerk.get("owner").unwrap().unwrap(), "original");
        site.kill(&[1]);
        site.founders = if uses_reach { 1 } else { 2 };
        let reach = uses_reach.then(|| format!("--reach={route}"));
        let node = Process::spawn(site.command(1).args(reach)).unwrap();
        site.founders = 1;
        site.running.insert(1, node);
        site.restart(&[]);
    }
}

/// The proxy stands for a cloned machine that resolves its original's name to itself.
#[test]
fn a_clone_that_answers_at_its_originals_address_does_not_take_its_place() {
    let mut original = original(3);
    let mut clone = original.copy(&[3]);
    clone.addresses.extend(original.addresses.range(..3));
    original.launch(&[1, 2]);
    let listener = TcpListener::bind(original.addresses[&3]).unwrap();
    let alias = Proxy::start(listener, clone.addresses[&3], &Cable::default(), 0).unwrap();
    clone.launch(&[3]);
    clone.running[&3].line("node 3 answers at its recorded address");

    // Not `member list`: that asks the leader, and a clone that leads hides its recorded address.
    let recorded_by_node_1 = || {
        let report = wait_for(|| original.clerk(1).members_of(&original.addresses[&1].to_string()));
        report.configuration.configuration.contact(3).unwrap().address.clone()
    };
    let await_finding = |finding| {
        wait_for(|| {
            let said = original.cli(1, &["doctor"]);
            let unmoved = original.addresses[&3].to_string();
            assert_eq!(recorded_by_node_1(), unmoved, "the clone has moved");
            said.contains(finding).then_some(()).ok_or(said)
        })
    };
    await_finding("kvcli member move 3=");
    drop(alias);
    await_finding("does not answer");
}

#[test]
fn copies_that_name_an_original_do_not_take_over_a_cluster_that_partly_runs() {
    let mut original = original(3);
    let mut copies = original.copy(&[2, 3]);
    copies.addresses.insert(1, original.addresses[&1]);
    original.launch(&[1, 2]);
    original.clerk(1).put("owner", "still the original").unwrap();
    copies.launch(&[2, 3]);
    for copy in copies.running.values() {
        copy.line("node 2 answers at its recorded address");
    }
    original.restart(&[3]);
    for line in copies.running.values().flat_map(Process::lines) {
        assert!(!line.contains("dialling it at"), "{line}");
    }
}

#[test]
fn a_copy_from_before_a_move_does_not_displace_its_running_original() {
    for moved in [&ALL[2..], &ALL[..2], &ALL] {
        let mut original = original(3);
        let mut copy = original.copy(&[3]);
        original.addresses.extend(moved.iter().map(|id| (*id, new_address(false))));
        original.restart(&ALL);
        copy.addresses.extend(original.addresses.range(..3));
        copy.launch(&[3]);
        copy.running[&3].line("node 3 also runs at");
        original.clerk(3).put("owner", "still the original").unwrap();
        original.restart(&[]);
    }
}

/// The clone names no member, so only the leader can notice the original.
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

#[test]
fn without_a_leader_a_moved_node_counts_only_once_the_operator_confirms_it() {
    let mut site = original(3);
    site.launch(&[2]);
    site.addresses.insert(3, new_address(false));
    site.launch(&[3]);
    wait_for(|| {
        let said = site.cli(2, &["doctor"]);
        let dialled = site.running[&2].lines().iter().any(|it| it.contains("dialling it at"));
        assert!(!dialled, "a node that may be a stale copy is dialled");
        said.contains("--cluster or --join of node 2, and restart").then_some(()).ok_or(said)
    });

    site.kill(&[2]);
    site.launch(&[2]);
    assert_eq!(site.clerk(2).get("owner").unwrap().unwrap(), "original");
}

#[test]
fn an_original_names_the_clone_that_has_taken_its_place() {
    let mut original = original(3);
    let mut moved = original.copy(&[3]);
    moved.addresses.extend(original.addresses.range(..3));
    original.launch(&[1, 2]);
    moved.launch(&[3]);
    wait_until("the clone does not move", || {
        original.cli(1, &["member", "list"]).contains(&moved.addresses[&3].to_string())
    });
    moved.restart(&[]);
    let end = Process::spawn(&mut original.command(3)).unwrap().end().unwrap();
    assert_eq!(end.status.code(), Some(4));
    let expected = format!("a copy of it at {} has taken its place", moved.addresses[&3]);
    assert!(end.lines.last().unwrap().contains(&expected), "{:?}", end.lines);
}

/// The leader knows what a member has acknowledged only within its term.
#[test]
fn a_node_that_lacks_acknowledged_entries_gives_the_cause_and_the_cure() {
    for has_moved in [false, true] {
        let mut cluster = Cluster::steady(3, &[]);
        cluster.settle();
        let id = cluster.leader() % 3 + 1;
        cluster.kill([id]).unwrap();
        let mut clone = Site::new(3);
        let unmoved = ALL.into_iter().filter(|it| *it != id || !has_moved);
        clone.addresses.extend(unmoved.map(|it| (it, cluster.address(it))));
        let mut copy = Command::new("cp");
        assert!(
            copy.arg("-Rp").args([cluster.data(id), clone.data(id)]).status().unwrap().success()
        );
        let node = Process::spawn(clone.command(id).arg("--election-ms=30000")).unwrap();
        clone.running.insert(id, node);
        let address = clone.addresses[&id].to_string();
        cluster.await_members(cluster.leader(), |it| it.contact(id).unwrap().address == address);
        cluster.clerk().put("k", "v").unwrap();
        cluster.await_report(cluster.leader(), |report| {
            report.members.iter().all(|it| it.matched == report.last_index)
        });
        clone.kill(&[id]);

        cluster.launch([id]).unwrap();
        let end = cluster.end(id).unwrap();
        let expected = if has_moved { &address } else { "Start the node again" };
        assert!(end.lines.last().unwrap().contains(expected), "{:?}", end.lines);
    }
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
