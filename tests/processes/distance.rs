//! Nodes and clients that are a round trip of 400 ms apart.

use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::thread;
use std::time::Duration;

use raftkv::client::{Clerk, Login, Options};
use raftkv::raft::{NodeId, RoleName};
use raftkv::testkit::{Cable, Quality};
use raftkv::tls::{Credentials, Settings};
use serde_json::json;

use crate::common::processes::Cluster;
use crate::common::{PATIENCE, STEADY, add_users, gateway, grpc, http, resp, wait_for};

fn distant() -> Quality {
    Quality::delayed(Duration::from_millis(200), Duration::ZERO)
}

fn as_admin() -> Options {
    let login = Login { user: "admin".into(), password: "admin's".into() };
    Options { login: Some(login), deadline: PATIENCE, ..Options::default() }
}

/// Three distant nodes with users and TLS between them, and their leader. They have just started,
/// so they have measured nothing, and have no connections for forwarding.
fn distant_cluster() -> (Cluster, NodeId) {
    let mut cluster = Cluster::not_started(3);
    let cables = cluster.link_all().unwrap();
    let secret = cluster.dir().join("secret");
    fs::write(&secret, "kM0xJbO4Zr5dQm1cY7s0Wv3u8nTf2hLq").unwrap();
    fs::set_permissions(&secret, Permissions::from_mode(0o600)).unwrap();
    for id in cluster.ids() {
        cluster.give(id, &["--cluster-secret-file", secret.to_str().unwrap()]);
    }
    cluster.restart(1..=3).unwrap();
    cluster.await_that("the etcd API is served", || {
        let mut client = gateway::Client::connect(cluster.address(1), "");
        client.call("kv/put", json!({"key": "eA=="})).0 == 200
    });
    add_users(cluster.address(1));
    cluster.kill(1..=3).unwrap();
    for cable in cables.values() {
        cable.set(distant());
    }
    for id in cluster.ids() {
        cluster.give(id, &["--election-ms", &STEADY.as_millis().to_string()]);
    }
    cluster.restart(1..=3).unwrap();
    let clerk = Clerk::with_options(cluster.addresses(), as_admin()).unwrap();
    let leader = wait_for(|| {
        let mut statuses = clerk.status().into_iter().filter_map(|it| it.result.ok());
        let leader = statuses.find(|it| it.role == RoleName::Leader);
        leader.map(|it| it.id).ok_or("there is no leader")
    });
    let clerk = Clerk::with_options([cluster.address(leader).to_string()], as_admin()).unwrap();
    clerk.put("first", "write").unwrap();
    (cluster, leader)
}

fn use_redis(node: SocketAddr) {
    let mut client = resp::Client::connect(node);
    assert_eq!(client.call(&["AUTH", "admin", "admin's"]), "+OK\r\n");
    assert_eq!(client.ask(&format!("INCR {node}")), ":1\r\n");
    assert_eq!(client.ask(&format!("GET {node}")), resp::bulk("1"));
    let refusal = client.ask("AUTH admin wrong");
    assert!(refusal.starts_with("-WRONGPASS"), "{refusal}");
}

fn use_http(node: SocketAddr) {
    let login = http::login("admin");
    let put = http::ask(node, "PUT /keys/http", &[&login], "far");
    assert_eq!(put.status / 100, 2, "{put:?}");
    assert_eq!(http::ask(node, "GET /keys/http", &[&login], "").text(), "far");
}

fn probe_readiness(node: SocketAddr) {
    assert_eq!(http::get(node, "/readyz").text(), "ready\n");
}

fn use_etcd(node: SocketAddr) {
    let login = json!({"name": "admin", "password": "admin's"});
    let (status, reply) = gateway::Client::connect(node, "").call("auth/authenticate", login);
    assert_eq!(status, 200, "{reply}");
    let token = reply["token"].as_str().unwrap();
    let put = [grpc::field(1, b"a"), grpc::field(2, b"b")].concat();
    grpc::Client::connect(node, token).call("KV/Put", &put).unwrap();
    let (_, reply) = gateway::Client::connect(node, token).call("kv/range", json!({"key": "YQ=="}));
    assert_eq!(reply["kvs"][0]["value"], "Yg==", "{reply}");
}

fn use_clerk(node: SocketAddr) {
    let clerk = Clerk::with_options([node.to_string()], as_admin()).unwrap();
    clerk.put("native", "far").unwrap();
    assert_eq!(clerk.get("native").unwrap().unwrap(), "far");
    assert_eq!(clerk.stats().repeats_in_doubt, 0);
}

fn list_clients(node: SocketAddr, other_node: SocketAddr) {
    let [mut here, mut there] = [node, other_node].map(resp::Client::connect);
    for client in [&mut here, &mut there] {
        assert_eq!(client.call(&["AUTH", "admin", "admin's"]), "+OK\r\n");
    }
    assert_eq!(there.ask("CLIENT SETNAME far"), "+OK\r\n");
    let list = here.ask("CLIENT LIST");
    assert!(list.contains("name=far"), "{list}");
}

#[test]
fn distant_nodes_serve_every_protocol_and_repeat_no_write() {
    let (cluster, leader) = distant_cluster();
    let follower = cluster.address(leader % 3 + 1);
    let leader = cluster.address(leader);
    thread::scope(|scope| {
        for node in [follower, leader] {
            for client in [use_redis, use_http, probe_readiness, use_etcd, use_clerk] {
                scope.spawn(move || client(node));
            }
        }
        list_clients(follower, leader);
    });
    let metrics = http::ask(leader, "GET /metrics", &[&http::login("admin")], "").text();
    assert!(metrics.contains("\nraftkv_session_duplicates_total 0\n"), "{metrics}");
}

#[test]
fn a_distant_client_with_tls_needs_one_connection_and_no_retry() {
    let (cluster, certificates) = super::tls::start(1, &[]);
    super::tls::clerk(&cluster, &certificates).put("k", "near").unwrap();
    let cable = Cable::default();
    cable.set(distant());
    let proxy = cluster.proxy(1, &cable).unwrap();
    let address = proxy.address().to_string();
    let settings = Settings { authority: certificates.join("ca.pem"), ..Settings::default() };
    let options = Options { tls: Some(Credentials::read(settings).unwrap()), ..Options::default() };
    let connect = || Clerk::with_options([&address], options.clone()).unwrap();
    assert_eq!(connect().status_of(&address).map(|it| it.id), Ok(1));

    let clerk = connect();
    assert_eq!(clerk.get("k").unwrap().unwrap(), "near");
    assert_eq!(clerk.stats().retries, 0);
    assert_eq!(cable.counts().connections, 2);
}
