//! What etcd's users may do, and the names that they can have.

use serde_json::{Value, json};

use crate::common::processes::{Cluster, text};
use crate::common::{gateway, http, resp};

/// Each may do more than those before it. The reader and the writer have the prefix `a`.
const CALLERS: [&str; 5] = ["anonymous", "user", "reader", "writer", "root"];

/// The first caller who may make a call, its path, and its request. The keys `YQ==`, `Yg==` and
/// `Yw==` are `a`, `b` and `c`. Lease 1 has the key `a`, and lease 2 the key `b`. A `*` marks the
/// calls for which etcd demands more, which the manual lists.
const CALLS: &str = r#"
    reader kv/range {"key":"YQ==","range_end":"Yg=="}
    root kv/range {"key":"YQ==","range_end":"Yw==","count_only":true}
    root kv/range {"key":"YQ==","range_end":"AA==","serializable":true}
    writer kv/put {"key":"YQ==","lease":1,"prev_kv":true}
    root kv/put {"key":"YWE=","lease":2}
    writer kv/deleterange {"key":"YWE=","prev_kv":true}
    reader kv/txn {"compare":[{"key":"YQ=="}]}
    root kv/txn {"success":[{"request_txn":{"compare":[{"key":"Yg=="}]}}]}
    writer kv/txn {"failure":[{"request_txn":{"failure":[{"request_put":{"key":"YQ=="}}]}}]}
    root kv/txn {"success":[{"request_put":{"key":"YWE=","lease":2}}]}
    writer* kv/compaction {"revision":1}
    reader watch {"create_request":{"key":"YQ==","prev_kv":true}}
    root watch {"create_request":{"key":"YQ==","range_end":"AA=="}}
    reader lease/grant {"TTL":600}
    reader* lease/keepalive {"ID":2}
    reader lease/timetolive {"ID":2}
    reader lease/timetolive {"ID":1,"keys":true}
    reader* lease/leases {}
    writer lock/lock {"name":"YQ==","lease":1}
    root lock/lock {"name":"YWE=","lease":2}
    writer election/campaign {"name":"YQ==","lease":1}
    reader election/leader {"name":"YQ=="}
    reader election/observe {"name":"YQ=="}
    writer election/proclaim {"leader":{"name":"YQ==","key":"YS8x","rev":1,"lease":1}}
    writer election/resign {"leader":{"name":"YQ==","key":"YS8x","rev":1,"lease":1}}
    writer lock/unlock {"key":"YS8x"}
    writer lease/revoke {"ID":1}
    root lease/revoke {"ID":2}
    anonymous* cluster/member/list {}
    user maintenance/status {}
    user maintenance/alarm {}
    user* maintenance/alarm {"action":"DEACTIVATE","alarm":"NOSPACE"}
    user* maintenance/defragment {}
    root maintenance/transfer-leadership {"targetID":9}
    root maintenance/snapshot {}
    anonymous auth/status {}
    root auth/enable {}
    root auth/user/list {}
    writer auth/user/get {"name":"writer"}
    root auth/role/list {}
    writer auth/role/get {"role":"writer"}
    root auth/user/add {"name":"new","options":{"no_password":true}}
    root auth/role/add {"name":"new"}
    root auth/role/grant {"name":"new","perm":{"key":"YQ==","range_end":"Yg=="}}
    root auth/role/revoke {"role":"new","key":"YQ==","range_end":"Yg=="}
    root auth/user/grant {"user":"new","role":"new"}
    root auth/user/revoke {"name":"new","role":"new"}
    root auth/role/delete {"role":"new"}
    root auth/user/delete {"name":"new"}
    root auth/disable {}
    writer* auth/user/changepw {"name":"writer","password":"another"}"#;

#[track_caller]
fn call(cluster: &Cluster, path: &str, request: Value) -> Value {
    let (status, reply) = gateway::Client::connect(cluster.address(1), "").call(path, request);
    assert_eq!(status, 200, "{path}: {reply}");
    reply
}

/// Adds a user, and a role of the same name.
fn add_user(cluster: &Cluster, name: &str) {
    call(cluster, "auth/user/add", json!({"name": name, "password": format!("{name}'s")}));
    call(cluster, "auth/role/add", json!({"name": name}));
    call(cluster, "auth/user/grant", json!({"user": name, "role": name}));
}

fn token(cluster: &Cluster, name: &str) -> String {
    let login = json!({"name": name, "password": format!("{name}'s")});
    call(cluster, "auth/authenticate", login)["token"].as_str().unwrap().into()
}

#[test]
fn each_call_needs_the_permission_that_etcd_demands() {
    let cluster = Cluster::start_newest(1, &[]);
    CALLERS[1..].iter().for_each(|name| add_user(&cluster, name));
    for (role, right) in [("reader", "READ"), ("writer", "READWRITE")] {
        let perm = json!({"permType": right, "key": "YQ==", "range_end": "Yg=="});
        call(&cluster, "auth/role/grant", json!({"name": role, "perm": perm}));
    }
    for (lease, key) in [(1, "YQ=="), (2, "Yg==")] {
        call(&cluster, "lease/grant", json!({"ID": lease, "TTL": 6000}));
        call(&cluster, "kv/put", json!({"key": key, "lease": lease}));
    }
    call(&cluster, "auth/enable", json!({}));
    let mut tokens = vec![String::new()];
    tokens.extend(CALLERS[1..].iter().map(|name| token(&cluster, name)));
    for line in CALLS.lines().skip(1) {
        let words = Vec::from_iter(line.split_whitespace());
        let first = tokens.iter().position(|token| {
            let mut client = gateway::Client::connect(cluster.address(1), token);
            client.post(words[1], words[2]);
            let is_stream = ["watch", "keepalive", "observe", "snapshot"]
                .iter()
                .any(|it| words[1].ends_with(it));
            let answer = client.http.answer(!is_stream);
            let reply = match answer.status {
                200 if is_stream => client.chunk().unwrap().to_string(),
                400 | 403 if is_stream => return false,
                _ => answer.text(),
            };
            !reply.contains("permission denied") && !reply.contains("user name is empty")
        });
        assert_eq!(first.map(|it| CALLERS[it]), Some(words[0].trim_end_matches('*')), "{line}");
    }
}

#[test]
fn a_name_from_etcd_logs_in_on_every_protocol_and_stays_one_field() {
    let names = [
        ("system", "system"),
        ("system:master", "system:master"),
        ("zoë+ops@example.org", "zoë+ops@example.org"),
        (r#"<b>"x" db=9\"#, r#"<b>"x"\x20db\x3d9\x5c"#),
    ];
    let mut cluster = Cluster::start_newest(1, &[]);
    add_user(&cluster, "root");
    names.iter().for_each(|(name, _)| add_user(&cluster, name));
    call(&cluster, "auth/enable", json!({}));
    let run = |cluster: &Cluster, name: &str, words: &[&str]| {
        let mut command = cluster.cli();
        command.env("RAFTKV_PASSWORD", format!("{name}'s"));
        let output = command.args(["--user", name]).args(words).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        text(&output.stdout).to_string()
    };
    run(&cluster, "root", &["snapshot"]);
    cluster.kill([1]).unwrap();
    cluster.restart([1]).unwrap();
    assert!(run(&cluster, "root", &["user", "list"]).contains(r#"name="<b>\"x\" db=9\\" login="#));
    let at = cluster.address(1);
    let mut root = resp::Client::connect(at);
    root.ask("AUTH root root's");
    for (name, field) in names {
        let mut etcd = gateway::Client::connect(at, &token(&cluster, name));
        assert_eq!(etcd.call("auth/user/get", json!({"name": name})).1["roles"], json!([name]));
        let quoted = json!(name).to_string();
        assert!(run(&cluster, name, &["-o", "json", "user", "list"]).contains(&quoted));
        assert!(http::ask(at, "GET /user", &[&http::login(name)], "").text().contains(&quoted));
        let mut redis = resp::Client::connect(at);
        assert_eq!(redis.call(&["AUTH", name, &format!("{name}'s")]), "+OK\r\n");
        assert_eq!(redis.ask("ACL WHOAMI"), resp::bulk(name));
        assert!(root.ask("CLIENT LIST").contains(&format!(" user={field} ")));
        assert!(root.ask("ACL LIST").contains(&format!("user {field} on")));
    }
    // `system:master:`, without a password.
    let header = "authorization: Basic c3lzdGVtOm1hc3Rlcjo=";
    assert_eq!(http::ask(at, "GET /user", &[header], "").status, 401);
    let log = std::fs::read_to_string(cluster.log(1)).unwrap();
    assert!(!log.contains(" db=9"), "a name imitates a field: {log}");
}
