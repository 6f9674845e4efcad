//! Keys in the databases 1 to 15.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use raftkv::client::Clerk;
use raftkv::kv::Quota;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use serde_json::{Value, json};

use super::keys::change_while_the_leader_is_killed;
use super::users::add_users;
use crate::common::http::{ask, get, login};
use crate::common::{Nodes, resp, wait_until};

/// Sends inline commands, and returns their replies.
fn redis(at: SocketAddr, commands: &str) -> String {
    let mut client = resp::Client::connect(at);
    client.write(commands.as_bytes());
    commands.lines().map(|_| client.answer()).collect()
}

fn json_at(at: SocketAddr, path: &str) -> Value {
    serde_json::from_str(&get(at, path).text()).unwrap()
}

#[test]
fn each_database_has_its_own_keys_versions_and_preconditions() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    let put = |db: u8, headers: &[&str], value: &str| {
        ask(at, &format!("PUT /keys/k?db={db}"), headers, value)
    };
    for db in 0..16 {
        assert_eq!(put(db, &["if-none-match: *"], &db.to_string()).status, 204);
    }
    assert_eq!(redis(at, "SELECT 15\r\nGET k\r\n"), "+OK\r\n$2\r\n15\r\n");
    let seen = get(at, "/keys/k?db=3");
    let unchanged = format!("if-match: {}", seen.header("etag").unwrap());
    assert_eq!(put(4, &[&unchanged], "x").status, 412);
    assert_eq!(put(3, &[&unchanged], "x").header("kv-version"), Some("2"));
    assert_eq!(put(3, &[&unchanged], "y").status, 412);
    assert_eq!(ask(at, "DELETE /keys/k?db=5", &[], "").status, 204);
    assert_eq!(get(at, "/keys/k?db=5").status, 404);
    let largest = "v".repeat(1 << 20);
    assert_eq!(put(6, &[], &largest).status, 204);
    for (db, value) in [(0, "0"), (3, "x"), (4, "4"), (6, &*largest)] {
        assert!(get(at, &format!("/keys/k?db={db}")).text() == value, "{db}");
    }
}

#[test]
fn a_key_in_another_database_expires() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    assert_eq!(ask(at, "PUT /keys/k?db=2&ttl=20ms", &[], "v").status, 204);
    wait_until("the key does not expire", || get(at, "/keys/k?db=2").status == 404);
}

#[test]
fn a_list_has_types_and_ttls_and_its_links_stay_in_the_database() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    for db in [0, 7] {
        let commands = format!(
            "SELECT {db}\r\nSET .. v{db} EX 3600\r\nHSET h{db} f v\r\nRPUSH q{db} a b c\r\n"
        );
        assert_eq!(redis(at, &commands), "+OK\r\n+OK\r\n:1\r\n:3\r\n");
    }
    for db in [0, 7] {
        let first = json_at(at, &format!("/keys?limit=2&db={db}"));
        let second = json_at(at, first["next"].as_str().unwrap());
        assert_eq!(second["next"], Value::Null);
        let keys = [&first["keys"][0], &first["keys"][1], &second["keys"][0]];
        let expected = [
            json!(["..", "string", 2, true]),
            json!([format!("h{db}"), "hash", 1, false]),
            json!([format!("q{db}"), "list", 3, false]),
        ];
        let summary =
            |it: &Value| json!([it["key"], it["type"], it["length"], it["ttl_ms"].is_u64()]);
        assert_eq!(keys.map(summary), expected);
        let [string, hash, _] = keys.map(|it| get(at, it["path"].as_str().unwrap()).text());
        assert_eq!(string, format!("v{db}"));
        assert!(hash.starts_with("wrong type"), "{hash}");
    }
    assert_eq!(json_at(at, "/keys?db=8"), json!({"keys": [], "next": null}));
}

#[test]
fn leases_watches_and_invalid_numbers_are_refused_and_never_reach_database_0() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    for (request, why) in [
        ("PUT /keys/k?db=3&lease=7", "only in database 0"),
        ("GET /watch?db=3", "only in database 0"),
        ("GET /watch/k?db=3", "only in database 0"),
        ("PUT /keys/k?db=16", "from 0 to 15"),
        ("PUT /keys/k?db=-1", "from 0 to 15"),
        ("PUT /keys/k?db=", "from 0 to 15"),
        ("GET /keys?db=x", "from 0 to 15"),
    ] {
        let answer = ask(at, request, &[], "");
        assert_eq!(answer.status, 400, "{request}");
        assert!(answer.text().contains(why), "{request}: {}", answer.text());
    }
    assert_eq!(json_at(at, "/keys")["keys"], json!([]));
}

#[test]
fn permissions_apply_in_every_database() {
    let nodes = Nodes::start(1);
    add_users(&nodes);
    for (user, request, status) in [
        ("ann", "PUT /keys/a/1?db=3", 204),
        ("ann", "PUT /keys/b?db=3", 403),
        ("eve", "PUT /keys/a/1?db=3", 403),
        ("eve", "DELETE /keys/a/1?db=3", 403),
        ("eve", "GET /keys/a/1?db=3", 200),
        ("eve", "GET /keys/b?db=3", 403),
        ("eve", "GET /keys?prefix=a/&db=3", 200),
        ("eve", "GET /keys?db=3", 403),
    ] {
        let answer = ask(nodes.address(0), request, &[&login(user)], "");
        assert_eq!(answer.status, status, "{user}: {request}");
    }
    assert_eq!(get(nodes.address(0), "/keys/a/1?db=3").status, 401);
}

#[test]
fn the_quota_refuses_puts_in_another_database_but_not_deletes() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    let clerk = Clerk::connect([at.to_string()]).unwrap();
    clerk.set_quota(Quota::Bytes(1 << 20)).unwrap();
    let value = "v".repeat(600 << 10);
    let put = |key: &str| ask(at, &format!("PUT /keys/{key}?db=9"), &[], &value).status;
    assert_eq!([put("a"), put("b")], [204, 507]);
    assert_eq!(ask(at, "DELETE /keys/a?db=9", &[], "").status, 204);
    assert_eq!(put("b"), 204);
}

#[test]
fn a_write_to_another_database_is_applied_once_while_the_leader_is_killed() {
    change_while_the_leader_is_killed(&Nodes::start(3), "PUT /keys/k?db=3");
}

/// The keys below a folded list, from all its pages and those of its prefixes.
fn unfold(at: SocketAddr, prefix: &str, path: &str, limit: usize) -> Vec<String> {
    let mut all = Vec::new();
    let mut next = Some(path.to_string());
    while let Some(path) = next {
        let page = json_at(at, &path);
        let keys = page["keys"].as_array().unwrap();
        let prefixes = page["prefixes"].as_array().unwrap();
        next = page["next"].as_str().map(str::to_string);
        let least = if next.is_some() { limit } else { 1 };
        let entries = keys.len() + prefixes.len();
        assert!((least..=limit).contains(&entries), "{path}: {page}");
        for key in keys.iter().map(|it| it["key"].as_str().unwrap()) {
            assert!(!key[prefix.len()..].contains(['/', ':']), "{path}: {key}");
            all.push(key.to_string());
        }
        for entry in prefixes {
            let inner = entry["prefix"].as_str().unwrap();
            let part = inner.strip_prefix(prefix).unwrap();
            assert_eq!(part.find(['/', ':']), Some(part.len() - 1), "{path}");
            all.extend(unfold(at, inner, entry["path"].as_str().unwrap(), limit));
        }
    }
    all
}

#[test]
fn a_folded_list_leads_to_each_key_once() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    for db in 0..4 {
        let mut random = ChaCha8Rng::seed_from_u64(db);
        // The delimiters, and their neighbours in the order of keys.
        let mut letter = || ['.', '/', '0', ':', ';', 'é'][random.next_u32() as usize % 6];
        let keys = (0..60).map(|it| (0..=it % 4).map(|_| letter()).collect::<String>());
        let keys: BTreeSet<String> = keys.collect();
        let keys = Vec::from_iter(keys);
        redis(at, &format!("SELECT {db}\r\nMSET {} v\r\n", keys.join(" v ")));
        let limit = 1 << db;
        let path = format!("/keys?db={db}&delimiters=/:&limit={limit}");
        let mut found = unfold(at, "", &path, limit);
        found.sort();
        assert_eq!(found, keys, "seed {db}");
    }
}

#[test]
fn a_folded_page_takes_one_read_for_each_large_prefix_and_ends_after_32() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    let keys = Vec::from_iter((0..3400).map(|it| format!("{}/{it}", it % 34)));
    redis(at, &format!("MSET {} v\r\n", keys.join(" v ")));
    let first = json_at(at, "/keys?delimiters=/&limit=40");
    let second = json_at(at, first["next"].as_str().unwrap());
    let sizes = [&first, &second].map(|it| it["prefixes"].as_array().unwrap().len());
    assert_eq!(sizes, [32, 2]);
    assert!(second["next"].is_null());
    assert_eq!(get(at, "/keys?delimiters=%FF").status, 400);
}

#[test]
fn the_ttl_of_any_type_is_set_and_removed_without_a_lost_update() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    let writes = ["APPEND k", "RPUSH k", "SADD k", "HSET k f", "ZADD k 1", "XADD k * f"];
    for (db, write) in [0, 5].into_iter().flat_map(|db| writes.map(|it| (db, it))) {
        let run = |command: &str| redis(at, &format!("SELECT {db}\r\n{command}\r\n"));
        let preview = || json_at(at, &format!("/keys/k?preview&db={db}"));
        let patch = |query: &str, seen: &Value| {
            let unchanged = format!("if-match: \"{}\"", seen["revision"]);
            ask(at, &format!("PATCH /keys/k?db={db}&{query}"), &[&unchanged], "").status
        };
        run(&format!("{write} a"));
        let outdated = preview();
        run(&format!("{write} b"));
        let seen = preview();
        assert_eq!(patch("ttl=1h", &outdated), 412, "{write}");
        assert_eq!(patch("ttl=1h&if_ttl_ms=none", &seen), 204, "{write}");
        for (expected, status) in [
            ("none", 412),
            ("0-1000", 412),
            ("3600001-9000000", 412),
            ("soon", 400),
            ("3600000-1000", 400),
            ("1000-3600000", 204),
        ] {
            let query = format!("ttl=none&if_ttl_ms={expected}");
            assert_eq!(patch(&query, &seen), status, "{write}: {query}");
        }
        assert_eq!(preview(), seen, "{write}");
        run("DEL k");
    }
    assert_eq!(ask(at, "PUT /keys/k?if_ttl_ms=0-9", &[], "v").status, 412);
    assert_eq!(ask(at, "PATCH /keys/k?ttl=1h", &[], "").status, 404);
}
