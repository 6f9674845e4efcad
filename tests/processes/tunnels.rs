//! A client can connect to only one node, as behind a mapped port. That node must relay the
//! client's connections to the other members, or the client never reaches the leader.

use std::io::{Read, Write};
use std::net::TcpListener;

use raftkv::kv::Watch;
use raftkv::testkit::{Cable, Proxy, free_addresses};
use raftkv::wire::frame;
use raftkv::wire::handshake::MAGIC;

use super::tls;
use crate::common::native::clerk_at;
use crate::common::processes::{Cluster, text};
use crate::common::{PATIENCE, connect, wait_for};

/// Nothing listens at the members' addresses. The nodes reach each other with `--reach`.
fn hide(cluster: &mut Cluster) {
    for (id, address) in (1..).zip(free_addresses(3).unwrap()) {
        cluster.announce(id, address);
    }
    cluster.link_all().unwrap();
}

#[test]
fn any_one_node_is_enough_for_a_client() {
    let mut cluster = Cluster::start_as(3, hide);
    for id in 1..=3 {
        let clerk = clerk_at(vec![cluster.address(id).to_string()], PATIENCE);
        let mut watcher = clerk.watch(Watch::key("large", 0));
        let value = vec![id as u8; 4 << 20];
        clerk.put("large", &value).unwrap();
        assert!(clerk.get("large").unwrap().unwrap() == value);
        assert_eq!(watcher.next().unwrap().unwrap().changes.len(), 1);
        let run = |words: &[&str]| cluster.cli_by(&[id]).args(words).output().unwrap();
        let backup = cluster.dir().join(format!("backup{id}"));
        let saved = run(&["backup", backup.to_str().unwrap()]);
        assert!(saved.status.success(), "{saved:?}");
        let status = run(&["-o", "json", "status"]).stdout;
        let status: serde_json::Value = serde_json::from_slice(&status).unwrap();
        let nodes = status["nodes"].as_array().unwrap();
        let is_whole = nodes.len() == 3 && nodes.iter().all(|it| it["error"].is_null());
        assert!(is_whole, "{status}");
    }
    let leader = cluster.clerk().status().into_iter();
    let leader = leader.filter_map(|it| it.result.ok()?.leader).next().unwrap();
    let clerk = clerk_at(vec![cluster.address(leader % 3 + 1).to_string()], PATIENCE);
    assert_eq!(clerk.add("n", 1).unwrap(), 1);
    cluster.kill([leader]).unwrap();
    assert_eq!(clerk.add("n", 1).unwrap(), 2);

    // The last node answers under two addresses.
    let last = leader % 3 + 1;
    cluster.kill([last % 3 + 1]).unwrap();
    cluster.await_that("an error that counts the node once", || {
        let output = cluster.cli_by(&[last]).args(["-t", "1s", "get", "n"]).output();
        let error = String::from_utf8(output.unwrap().stderr).unwrap();
        error.contains("servers answer") && error.contains(" 1 of ")
    });
}

#[test]
fn a_member_that_was_down_is_reached_directly_when_it_is_back() {
    let mut cluster = Cluster::start_settled(3);
    cluster.kill([3]).unwrap();
    let (clerk, third) = (cluster.clerk(), cluster.address(3).to_string());
    clerk.put("k", "v").unwrap();
    assert!(clerk.status_of(&third).is_err());
    cluster.restart([3]).unwrap();
    cluster.settle();
    clerk.status_of(&third).unwrap();
    // A tunnel would now be silent.
    for id in [1, 2] {
        cluster.node(id).signal("STOP").unwrap();
    }
    clerk.status_of(&third).unwrap();
}

#[test]
fn an_open_client_uses_a_tunnel_only_while_it_cannot_dial_the_leader() {
    let cluster = Cluster::start_as(3, |cluster| {
        hide(cluster);
        // Only node 1 campaigns.
        (2..=3).for_each(|id| cluster.give(id, &["--election-ms", "60000"]));
    });
    cluster.settle();
    let members = cluster.status(1).members;
    let expose = |id: u64| {
        let listener = TcpListener::bind(&members[id as usize - 1].1).unwrap();
        Proxy::start(listener, cluster.address(id), &Cable::default(), 0).unwrap()
    };
    let [to_leader, _second, _third] = [1, 2, 3].map(expose);
    let clerk = clerk_at(members.iter().map(|it| it.1.clone()).collect(), PATIENCE);
    let clients_of_followers = || -> u64 {
        let statuses = members[1..].iter().map(|it| wait_for(|| clerk.status_of(&it.1)));
        statuses.map(|it| it.gauge("clients").unwrap()).sum()
    };
    assert_eq!(clerk.add("n", 1).unwrap(), 1);
    drop(to_leader);
    assert_eq!(clerk.add("n", 1).unwrap(), 2);
    assert!(clients_of_followers() >= 4, "a tunnel takes two slots");
    let _to_leader = expose(1);
    cluster.await_that("the tunnel ends", || {
        clerk.add("n", 1).unwrap();
        clients_of_followers() == 2
    });
}

#[test]
fn tls_passes_through_a_tunnel() {
    let (cluster, dir) = tls::start_as(3, &[], hide);
    for id in 1..=3 {
        let mut kvcli = cluster.cli_by(&[id]);
        kvcli.arg("--tls-ca").arg(dir.join("ca.pem"));
        let output = kvcli.args(["incr", "n"]).output().unwrap();
        assert_eq!(text(&output.stdout), format!("{id}\n"), "{output:?}");
    }
}

#[test]
fn a_tunnel_leads_only_to_members_and_carries_only_the_native_protocol() {
    let cluster = Cluster::start_settled(3);
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    other.set_nonblocking(true).unwrap();
    let (member, other_address) = (cluster.address(2), other.local_addr().unwrap());
    let refused: [(_, &[u8]); 3] =
        [(other_address, &MAGIC), (member, b"SET k v\r\n"), (member, b"raftkv\0T")];
    for (target, first) in refused {
        let mut bytes = b"raftkv\0T".to_vec();
        frame::put_with(&mut bytes, |out| out.extend(target.to_string().bytes()));
        let mut socket = connect(cluster.address(1));
        socket.write_all(&[&bytes, first].concat()).unwrap();
        assert_eq!(socket.read(&mut [0]).unwrap(), 0, "{target}: {first:?}");
    }
    assert!(other.accept().is_err());
}
