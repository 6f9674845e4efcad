//! Calls of the etcd API on plain sockets: the JSON gateway's relay, and logins over gRPC.

use serde_json::json;

use crate::common::gateway::Client;
use crate::common::grpc::{self, field};
use crate::common::processes::Cluster;

fn start() -> Cluster {
    let cluster = Cluster::start(1);
    let is_served =
        || Client::connect(cluster.address(1), "").call("kv/put", json!({"key": "eg=="})).0 == 200;
    cluster.await_that("the etcd API is served", is_served);
    cluster
}

fn add_root(cluster: &Cluster) {
    let mut command = cluster.cli();
    command.env("RAFTKV_NEW_PASSWORD", "root's");
    let output = command.args(["user", "add", "root", "--admin"]).output();
    assert!(output.unwrap().status.success());
}

/// A token that the node has not verified yet.
fn new_token(cluster: &Cluster) -> String {
    let login = json!({"name": "root", "password": "root's"});
    let (_, reply) = Client::connect(cluster.address(1), "").call("auth/authenticate", login);
    reply["token"].as_str().unwrap().into()
}

#[test]
fn a_connection_serves_on_after_errors_and_finished_streams() {
    let cluster = start();
    let mut client = Client::connect(cluster.address(1), "");
    assert_eq!(client.call("kv/put", json!({"key": 1})).0, 400);
    let (status, error) = client.call("lease/revoke", json!({"ID": 7}));
    assert_eq!((status, &error["code"]), (404, &json!(5)));

    assert_eq!(client.call("lease/grant", json!({"ID": 7, "TTL": 600})).0, 200);
    assert_eq!(client.stream("lease/keepalive", r#"{"ID":7}{"ID":7}"#), 200);
    for _ in 0..2 {
        assert_eq!(client.chunk().unwrap()["result"]["TTL"], "600");
    }
    assert_eq!(client.chunk(), None);

    assert_eq!(client.stream("watch", "{"), 400);
    assert_eq!(client.chunk().unwrap()["error"]["grpc_code"], 3);
    assert_eq!(client.chunk(), None);
    assert_eq!(client.call("kv/range", json!({"key": "eg=="})).1["count"], "1");
}

#[test]
fn a_watch_keeps_its_order_across_lanes_and_ends_when_its_client_leaves() {
    let cluster = start();
    let (mut watcher, mut writer) =
        (Client::connect(cluster.address(1), ""), Client::connect(cluster.address(1), ""));
    watcher.stream("watch", r#"{"create_request":{"key":"YQ=="}}"#);
    assert_eq!(watcher.chunk().unwrap()["result"]["created"], true);
    let sizes = [200_000, 4, 100_000, 8, 12];
    for size in sizes {
        let put = json!({"key": "YQ==", "value": "A".repeat(size)});
        assert_eq!(writer.call("kv/put", put).0, 200);
    }
    let mut seen = Vec::new();
    while seen.len() < sizes.len() {
        let line = watcher.chunk().unwrap();
        let events = line["result"]["events"].as_array().unwrap().iter();
        seen.extend(events.map(|it| it["kv"]["value"].as_str().unwrap().len()));
    }
    assert_eq!(seen, sizes);
    watcher.http.finish();
    assert!(watcher.http.has_ended());
}

#[test]
fn only_a_client_with_a_token_may_send_a_large_body() {
    let cluster = start();
    add_root(&cluster);
    let large = json!({"key": "YQ==", "value": "A".repeat(400_000)});
    let call =
        |token: &str, path| Client::connect(cluster.address(1), token).call(path, large.clone());
    assert_eq!(call("wrong", "kv/put").0, 401);
    let (_, error) = call("wrong", "auth/authenticate");
    assert_eq!(error["message"], "etcdserver: request is too large");
    assert_eq!(call(&new_token(&cluster), "kv/put").0, 200);
}

#[test]
fn the_first_grpc_call_with_a_new_token_may_be_large() {
    let cluster = start();
    add_root(&cluster);
    let mut client = grpc::Client::connect(cluster.address(1), &new_token(&cluster));
    let put = [field(1, b"a"), field(2, &vec![0; 512 << 10])].concat();
    client.call("KV/Put", &put).unwrap();
}
