//! `kvcli import etcd://`, from a mock of etcd's JSON gateway and from a real etcd.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::Command;
use std::thread;

use base64::prelude::{BASE64_STANDARD, Engine};
use raftkv::kv::Expiry;
use raftkv::testkit::{Process, free_addresses};
use serde_json::{Value, json};

use super::migration::check;
use crate::common::processes::{Cluster, text};

struct Request {
    method: String,
    token: Option<String>,
    body: Value,
}

impl Request {
    fn read(input: &mut impl BufRead) -> Self {
        let lines = input.by_ref().lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
        let length: u64 = header("Content-Length: ").unwrap().parse().unwrap();
        let method = header("POST /v3/").unwrap().split(' ').next().unwrap();
        Self {
            method: method.to_string(),
            token: header("Authorization: ").map(str::to_string),
            body: serde_json::from_reader(Read::take(input, length)).unwrap(),
        }
    }

    fn number(&self, field: &str) -> usize {
        self.body[field].as_str().unwrap().parse().unwrap()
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
            let request = Request::read(&mut BufReader::new(&socket));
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
    let (start, end) = (request.key("key"), request.key("range_end"));
    let mut entries = (0..300).filter_map(|number| {
        let name = format!("k{number:03}").into_bytes();
        let lease = if number < 3 { number } else { 0 };
        let encoded = BASE64_STANDARD.encode(&name);
        let entry = json!({"key": encoded, "value": encoded, "lease": lease.to_string()});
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
        "lease/timetolive" if request.number("ID") == 1 => respond(200, &json!({"TTL": "3599"})),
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
    let cluster = Cluster::start(1);
    let (clerk, url) = (cluster.clerk(), format!("etcd://{}", mock(serve)));
    let import = |options: &[&str]| cluster.run(&[&["import", url.as_str()][..], options].concat());
    let changed = ["from revision 7 to 9"];
    check(&import(&["--dry-run"]), 0, "valid=299 skipped=0", &changed);
    let some = import(&["--prefix", "k01"]);
    check(&some, 0, "imported=10 skipped=0", &[]);
    assert_eq!(clerk.get("k299").unwrap(), None);

    check(&import(&[]), 0, "imported=299 skipped=0", &changed);
    assert_eq!(clerk.get("k299").unwrap().unwrap(), "k299");
    assert_eq!(clerk.get("k002").unwrap(), None);
    check_hours_left(&cluster, "k001", 1);

    let longer = import(&["--leased-ttl", "2h"]);
    check(&longer, 0, "imported=300 skipped=0", &changed);
    check_hours_left(&cluster, "k002", 2);
}

#[test]
fn a_large_page_is_halved_until_one_key_is_left_and_skipped() {
    let cluster = Cluster::start(1);
    let address = mock(|request| {
        let page = page(request);
        let large = BASE64_STANDARD.encode("k150");
        let mut entries = page["kvs"].as_array().unwrap().iter();
        if request.body["keys_only"] == false && entries.any(|it| it["key"] == large) {
            return "HTTP/1.1 200 OK\r\nContent-Length: 99000000\r\n\r\n".to_string();
        }
        respond(200, &page)
    });
    let output = cluster.run(&["import", &format!("etcd://{address}"), "--prefix", "k1"]);
    let errors = ["key k150: its value is too large", "from revision 7 to 9"];
    check(&output, 1, "imported=99 skipped=1", &errors);
}

#[test]
fn a_compaction_during_the_import_ends_it_with_advice() {
    let cluster = Cluster::start(1);
    let address = mock(|request| {
        if request.body["revision"] == "7" {
            return refuse("etcdserver: mvcc: required revision has been compacted");
        }
        serve(request)
    });
    let output = cluster.run(&["import", &format!("etcd://{address}")]);
    check(&output, 2, "", &["pause its compaction"]);
}

#[test]
fn an_expired_token_is_replaced_and_no_message_has_the_password() {
    let cluster = Cluster::start(1);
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
    for login in ["ann:s%2Fcret@", "ann@"] {
        check(&import(login), 0, "imported=299 skipped=0", &["warning"]);
    }
}

#[test]
#[ignore = "needs etcd etcdctl"]
fn a_running_etcd_is_imported() {
    let cluster = Cluster::start(1);
    let addresses = free_addresses(2).unwrap();
    let [clients, peers] = [0, 1].map(|place| format!("http://{}", addresses[place]));
    let mut server = Command::new("etcd");
    server.args(["--listen-client-urls", &clients]);
    server.args(["--advertise-client-urls", &clients]);
    server.args(["--listen-peer-urls", &peers]);
    let _server = Process::spawn(server.current_dir(cluster.folder())).unwrap();
    let etcd = |words: &[&str]| {
        let mut client = Command::new("etcdctl");
        client.args(["--endpoints", &clients]).args(words);
        client.output().unwrap()
    };
    cluster.await_that("etcd", || etcd(&["put", "empty", ""]).status.success());
    let long = "x".repeat(10_000);
    for number in 0..70 {
        etcd(&["put", &format!("k{number}"), &long]);
    }
    let granted = etcd(&["lease", "grant", "3600"]).stdout;
    let lease = text(&granted).split(' ').nth(1).unwrap();
    etcd(&["put", "leased", "v", "--lease", lease]);
    etcd(&["user", "add", "root:pw"]);
    assert!(etcd(&["auth", "enable"]).status.success());

    let output = cluster.run(&["import", &format!("etcd://root:pw@{}", addresses[0])]);
    check(&output, 0, "imported=72 skipped=0", &[]);
    assert_eq!(cluster.clerk().get("empty").unwrap().unwrap(), "");
    assert_eq!(cluster.clerk().get("k69").unwrap().unwrap(), long);
    check_hours_left(&cluster, "leased", 1);
}

#[test]
fn a_raftkv_source_is_refused_because_the_import_would_lose_data() {
    let cluster = Cluster::start(1);
    cluster.clerk().put("k", "v").unwrap();
    let output = cluster.run(&["import", &format!("etcd://{}", cluster.address(1))]);
    check(&output, 2, "", &["kvcli export"]);
}

#[test]
#[ignore = "needs curl"]
fn kvcli_lists_and_revokes_a_lease_with_the_highest_id() {
    let cluster = Cluster::start_settled(1);
    let url = format!("http://{}/v3/lease/grant", cluster.address(1));
    cluster.await_that("the lease is granted", || {
        let mut curl = Command::new("curl");
        curl.args([
            "-sf",
            "--noproxy",
            "*",
            "-d",
            r#"{"ID":"-1","TTL":900}"#,
            &url,
        ]);
        curl.output().unwrap().status.success()
    });
    let ids = || Vec::from_iter(cluster.clerk().leases().unwrap().iter().map(|it| it.id));
    assert_eq!(ids(), [u64::MAX]);
    let output = cluster.run(&["lease", "revoke", "0xffffffffffffffff"]);
    assert!(ids().is_empty(), "{output:?}");
}
