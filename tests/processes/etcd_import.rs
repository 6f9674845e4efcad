//! `kvcli import etcd://`, from a mock of etcd's JSON gateway and from a real etcd.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Output};
use std::thread;

use base64::prelude::{BASE64_STANDARD, Engine};
use raftkv::kv::Expiry;
use raftkv::testkit::{Process, free_addresses};
use serde_json::{Value, json};

use super::migration::check;
use super::redis_import::Follower;
use crate::common::gateway::Client;
use crate::common::processes::{Cluster, text};

struct Request {
    method: String,
    token: Option<String>,
    body: Value,
}

impl Request {
    /// `None` for the preface of HTTP/2.
    fn read(input: &mut impl BufRead) -> Option<Self> {
        let lines = input.by_ref().lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
        let length: u64 = header("Content-Length: ")?.parse().unwrap();
        let method = header("POST /v3/").unwrap().split(' ').next().unwrap();
        Some(Self {
            method: method.to_string(),
            token: header("Authorization: ").map(str::to_string),
            body: serde_json::from_reader(Read::take(input, length)).unwrap(),
        })
    }

    fn number(&self, field: &str) -> usize {
        self.body[field].as_str().unwrap_or("0").parse().unwrap()
    }

    fn key(&self, field: &str) -> Vec<u8> {
        let encoded = self.body[field].as_str().unwrap();
        BASE64_STANDARD.decode(encoded).unwrap()
    }
}

/// Serves one request per connection, so that the client must reconnect. Returns the address.
fn mock(mut answer: impl FnMut(&Request) -> String + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for mut socket in listener.incoming().map(Result::unwrap) {
            let Some(request) = Request::read(&mut BufReader::new(&socket)) else {
                continue;
            };
            let response = match request.method.as_str() {
                "maintenance/status" => refuse("etcdserver: permission denied"),
                _ => answer(&request),
            };
            let _ = socket.write_all(response.as_bytes());
        }
    });
    address
}

fn respond(status: u16, body: &Value) -> String {
    let body = body.to_string();
    let length = body.len();
    format!("HTTP/1.1 {status} Mock\r\nContent-Length: {length}\r\n\r\n{body}")
}

fn refuse(message: &str) -> String {
    respond(400, &json!({"message": message}))
}

/// A page of the keys `k000` to `k299`, whose values are their names. Revision 7 is the latest
/// only for the first request, and `k001` and `k002` have the leases 1 and 2.
fn page(request: &Request) -> Value {
    if request.body["count_only"] == true {
        return json!({"header": {"revision": "9"}});
    }
    let (start, end) = (request.key("key"), request.key("range_end"));
    let mut entries = (0..300).filter_map(|number| {
        let name = format!("k{number:03}").into_bytes();
        let lease = if number < 3 { number } else { 0 };
        let encoded = BASE64_STANDARD.encode(&name);
        let entry = json!({
            "key": encoded, "value": encoded, "lease": lease.to_string(),
            "create_revision": "6", "mod_revision": "7", "version": "2",
        });
        (name >= start && (end == b"\0" || name < end)).then_some(entry)
    });
    let kvs: Vec<Value> = entries.by_ref().take(request.number("limit")).collect();
    let current = match request.number("revision") {
        0 => "7",
        7 => "9",
        other => panic!("revision {other} is read"),
    };
    let more = entries.next().is_some();
    json!({"header": {"revision": current}, "kvs": kvs, "more": more})
}

/// Lease 1 has an hour left, and lease 2 has ended.
fn serve(request: &Request) -> String {
    match request.method.as_str() {
        "kv/range" => respond(200, &page(request)),
        "lease/timetolive" if request.number("ID") == 1 => {
            respond(200, &json!({"TTL": "3599", "grantedTTL": "7200"}))
        }
        "lease/timetolive" => respond(200, &json!({"TTL": "-1"})),
        _ => refuse("etcdserver: authentication is not enabled"),
    }
}

#[track_caller]
fn check_hours_left(cluster: &Cluster, key: &str, hours: u64) {
    let expiry = cluster.clerk().expiry(key).unwrap();
    let expected = hours * 3_600_000 - 600_000..=hours * 3_600_000 + 1000;
    let is_kept = matches!(expiry, Some(Expiry::In(ms)) if expected.contains(&ms));
    assert!(is_kept, "{expiry:?}");
}

#[test]
fn keys_are_read_in_pages_at_one_revision_and_keep_the_time_of_their_leases() {
    let cluster = Cluster::start_newest(1, &[]);
    let (clerk, url) = (cluster.clerk(), format!("etcd://{}", mock(serve)));
    let import = |options: &[&str]| cluster.run(&[&["import", url.as_str()][..], options].concat());
    let changed = ["from revision 7 to 9"];
    check(&import(&["--dry-run"]), 0, "valid=299 skipped=0", &changed);
    let some = import(&["--prefix", "k01"]);
    check(&some, 0, "imported=10 skipped=0", &changed);
    assert_eq!(clerk.get("k299").unwrap(), None);

    check(&import(&[]), 0, "imported=300 skipped=0", &changed);
    assert_eq!(clerk.get("k299").unwrap().unwrap(), "k299");
    cluster.await_that("the ended lease expires", || clerk.get("k002").unwrap().is_none());
    let (_, lease) =
        Client::connect(cluster.address(1), "").call("lease/timetolive", json!({"ID": 1}));
    let left: u64 = lease["TTL"].as_str().unwrap().parse().unwrap();
    assert!(lease["grantedTTL"] == "7200" && (3000..=3600).contains(&left), "{lease}");

    // Other databases have no leases.
    check(&import(&["--db", "1"]), 0, "imported=299 skipped=0", &changed);

    let longer = import(&["--leased-ttl", "2h"]);
    check(&longer, 0, "imported=300 skipped=0", &changed);
    check_hours_left(&cluster, "k002", 2);
}

#[test]
fn following_etcd_is_refused_before_the_copy_if_the_target_has_another_key() {
    let cluster = Cluster::start_newest(1, &[]);
    let url = format!("etcd://{}", mock(serve));
    let follow = |more: &[&str]| cluster.run(&[&["import", &url, "--follow"], more].concat());
    cluster.clerk().put("own", "v").unwrap();
    for more in [&["--dry-run"][..], &[]] {
        check(&follow(more), 2, "", &["key own exists only in raftkv"]);
    }
    assert_eq!(cluster.clerk().get("k000").unwrap(), None);
    assert!(follow(&["--dry-run", "--prefix", "k"]).status.success());
}

#[test]
fn a_value_that_is_too_large_to_read_is_skipped() {
    let cluster = Cluster::start_newest(1, &[]);
    let address = mock(|request| {
        let page = page(request);
        let large = BASE64_STANDARD.encode("k150");
        let mut entries = page["kvs"].as_array().into_iter().flatten();
        if request.body["keys_only"] != true && entries.any(|it| it["key"] == large) {
            return "HTTP/1.1 200 OK\r\nContent-Length: 99000000\r\n\r\n".to_string();
        }
        respond(200, &page)
    });
    let output = cluster.run(&["import", &format!("etcd://{address}"), "--prefix", "k1"]);
    let errors = ["key k150: its value is too large", "from revision 7 to 9"];
    check(&output, 1, "imported=99 skipped=1", &errors);
}

#[test]
fn compactions_during_five_copies_end_the_import_with_advice() {
    let cluster = Cluster::start_newest(1, &[]);
    let address = mock(|request| {
        if request.body["revision"] == "7" {
            return refuse("etcdserver: mvcc: required revision has been compacted");
        }
        serve(request)
    });
    let output = cluster.run(&["import", &format!("etcd://{address}")]);
    let errors = [&["copying again"; 4][..], &["pause its compaction"]].concat();
    check(&output, 2, "", &errors);
}

#[test]
fn an_expired_token_is_replaced_and_no_message_has_the_password() {
    let cluster = Cluster::start_newest(1, &[]);
    // Each token is good for one request.
    let (mut logins, mut valid) = (0, None);
    let address = mock(move |request| {
        if request.method == "auth/authenticate" {
            if request.body != json!({"name": "ann", "password": "s/cret"}) {
                return refuse("etcdserver: authentication failed");
            }
            logins += 1;
            valid = Some(format!("token.{logins}"));
            respond(200, &json!({"token": valid}))
        } else if request.token.is_none() {
            refuse("etcdserver: user name is empty")
        } else if request.token == valid.take() {
            serve(request)
        } else {
            refuse("etcdserver: invalid auth token")
        }
    });
    let import = |login: &str| {
        let mut command = cluster.cli();
        command.args(["import", &format!("etcd://{login}{address}")]);
        command.env("ETCDCTL_PASSWORD", "s/cret").output().unwrap()
    };
    check(&import(""), 2, "", &["Log in with USER:PASSWORD"]);
    let wrong = import("ann:wrong@");
    check(&wrong, 2, "", &["authentication failed"]);
    assert!(!text(&wrong.stderr).contains("wrong"), "{wrong:?}");
    assert!(!text(&wrong.stderr).contains("%25"), "{wrong:?}");
    check(&import("ann:a%41@"), 2, "", &["%25"]);
    for login in ["ann:s%2Fcret@", "ann@"] {
        check(&import(login), 0, "imported=300 skipped=0", &["warning"]);
    }
}

struct Etcd {
    _process: Process,
    address: SocketAddr,
}

impl Etcd {
    /// Its revision is above the cluster's.
    fn start(cluster: &Cluster) -> Self {
        let addresses = free_addresses(2).unwrap();
        let [clients, peers] = [0, 1].map(|place| format!("http://{}", addresses[place]));
        let mut server = Command::new("etcd");
        server.args(["--listen-client-urls", &clients]);
        server.args(["--advertise-client-urls", &clients]);
        server.args(["--listen-peer-urls", &peers]);
        let etcd = Self {
            _process: Process::spawn(server.current_dir(cluster.dir())).unwrap(),
            address: addresses[0],
        };
        cluster.await_that("etcd", || etcd.run(&["put", "empty", ""]).status.success());
        let mut client = Client::connect(etcd.address, "");
        (0..200).for_each(|_| put(&mut client, "counter", 0));
        etcd
    }

    fn run(&self, words: &[&str]) -> Output {
        let mut client = Command::new("etcdctl");
        client.args(["--endpoints", &self.address.to_string()]);
        client.args(words).output().unwrap()
    }
}

fn put(client: &mut Client, key: &str, lease: u64) {
    let body =
        json!({"key": BASE64_STANDARD.encode(key), "value": "dg==", "lease": lease.to_string()});
    assert_eq!(client.call("kv/put", body).0, 200);
}

fn number(field: &Value) -> u64 {
    field.as_str().unwrap().parse().unwrap()
}

/// The revision, and the keys in the order of their last changes with all that an import keeps.
fn listing(address: SocketAddr) -> (u64, Vec<Value>) {
    let all =
        json!({"key": "AA==", "range_end": "AA==", "sort_target": "MOD", "sort_order": "ASCEND"});
    let (_, reply) = Client::connect(address, "").call("kv/range", all);
    let kept = |it: &Value| json!([it["key"], it["value"], it["version"], it["lease"]]);
    let keys = reply["kvs"].as_array().unwrap().iter().map(kept);
    (number(&reply["header"]["revision"]), keys.collect())
}

#[test]
#[ignore = "needs etcd etcdctl"]
fn a_running_etcd_is_imported_with_its_order_and_leases_and_above_its_revision() {
    let cluster = Cluster::start_newest(1, &[]);
    let (etcd, long) = (Etcd::start(&cluster), "x".repeat(10_000));
    for number in (0..70).rev() {
        etcd.run(&["put", &format!("k{number}"), &long]);
    }
    let granted = etcd.run(&["lease", "grant", "3600"]).stdout;
    let lease = text(&granted).split(' ').nth(1).unwrap();
    etcd.run(&["put", "leased", "v", "--lease", lease]);
    let (revision, keys) = listing(etcd.address);
    etcd.run(&["user", "add", "root:pw"]);
    assert!(etcd.run(&["auth", "enable"]).status.success());

    let output = cluster.run(&["import", &format!("etcd://root:pw@{}", etcd.address)]);
    check(&output, 0, "imported=73 skipped=0", &[]);
    let (own_revision, own_keys) = listing(cluster.address(1));
    assert!(own_keys == keys && own_revision > revision);
    let mut client = Client::connect(cluster.address(1), "");
    let (_, leased) = client.call("kv/range", json!({"key": BASE64_STANDARD.encode("leased")}));
    assert_eq!(number(&leased["kvs"][0]["create_revision"]), revision);
    let later = json!({"key": "AA==", "range_end": "AA==", "start_revision": revision + 1});
    let watch = json!({"create_request": later});
    client.stream("watch", &watch.to_string());
    let mut responses = std::iter::from_fn(|| client.chunk());
    assert!(responses.any(|it| it["result"]["canceled"] == true));
}

#[test]
#[ignore = "needs etcd etcdctl"]
fn following_etcd_applies_each_change_once_across_a_leader_change() {
    let mut cluster = Cluster::start_newest(3, &[]);
    let etcd = Etcd::start(&cluster);
    let follower = Follower::start(&cluster, &format!("etcd://{}", etcd.address));
    let (mut source, leader) = (Client::connect(etcd.address, ""), cluster.leader());
    for round in 1..=200 {
        put(&mut source, "counter", 0);
        source.call("lease/grant", json!({"ID": round, "TTL": 900}));
        put(&mut source, &format!("lock/{}", 1000 - round), round);
        match round {
            100 => cluster.kill([leader]).unwrap(),
            _ if round % 3 == 0 => _ = source.call("lease/revoke", json!({"ID": round - 1})),
            _ => {}
        }
    }
    let (code, output) = follower.finish();
    assert!(code == 0 && output.ends_with("differing=0 equal=true\n"), "{output}");
    let (own, expected) = (listing(cluster.address(cluster.leader())), listing(etcd.address));
    assert!(own.1 == expected.1 && own.0 > expected.0);

    // The node applies the checkpoint and the later import in one batch.
    let checkpoint = |cluster: &Cluster, id| cluster.status(id).gauge("verify_index");
    cluster.run(&["--timeout", "3s", "verify"]);
    cluster.await_that("a checkpoint", || checkpoint(&cluster, cluster.leader()) > Some(0));
    put(&mut source, "later", 0);
    assert!(cluster.run(&["import", &format!("etcd://{}", etcd.address)]).status.success());
    cluster.restart([leader]).unwrap();
    cluster.await_that("both name the checkpoint alike", || {
        checkpoint(&cluster, leader) == checkpoint(&cluster, cluster.leader())
    });
}

#[test]
fn a_raftkv_source_is_refused_because_the_import_would_lose_data() {
    let cluster = Cluster::start_newest(1, &[]);
    cluster.clerk().put("k", "v").unwrap();
    let output = cluster.run(&["import", &format!("etcd://{}", cluster.address(1))]);
    check(&output, 2, "", &["kvcli export"]);
}

#[test]
#[ignore = "needs curl"]
fn kvcli_lists_and_revokes_a_lease_with_the_highest_id() {
    let cluster = Cluster::start_newest(1, &[]);
    let url = format!("http://{}/v3/lease/grant", cluster.address(1));
    cluster.await_that("the lease is granted", || {
        let mut curl = Command::new("curl");
        curl.args(["-sf", "--noproxy", "*", "-d", r#"{"ID":"-1","TTL":900}"#, &url]);
        curl.output().unwrap().status.success()
    });
    let ids = || Vec::from_iter(cluster.clerk().leases().unwrap().iter().map(|it| it.id));
    assert_eq!(ids(), [u64::MAX]);
    let output = cluster.run(&["lease", "revoke", "0xffffffffffffffff"]);
    assert!(ids().is_empty(), "{output:?}");
}
