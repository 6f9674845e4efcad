//! What etcd clients get of a large store and of its history, and what the end of that history
//! means for other clients.

use std::thread;
use std::time::Duration;

use prost::encoding::{WireType, decode_key, decode_varint, encode_varint};
use raftkv::client::{Ended, Error};
use raftkv::kv::Watch;
use serde_json::json;

use crate::common::grpc::{Client, field};
use crate::common::processes::{Cluster, text};
use crate::common::{PATIENCE, gateway};

fn number(field: u8, value: u64) -> Vec<u8> {
    let mut bytes = vec![field << 3];
    encode_varint(value, &mut bytes);
    bytes
}

/// The fields of a message: their numbers, and their bytes or their values.
fn fields(mut message: &[u8]) -> Vec<(u32, &[u8], u64)> {
    let mut all = Vec::new();
    while !message.is_empty() {
        let (tag, kind) = decode_key(&mut message).unwrap();
        let value = decode_varint(&mut message).unwrap();
        let len = if kind == WireType::LengthDelimited { value as usize } else { 0 };
        all.push((tag, message.split_off(..len).unwrap(), value));
    }
    all
}

/// Returns the revision of the write.
fn put(client: &mut Client, key: &str, value: &[u8]) -> u64 {
    let reply = client.call("KV/Put", &[field(1, key.as_bytes()), field(2, value)].concat());
    fields(fields(&reply.unwrap())[0].1).iter().find(|it| it.0 == 3).unwrap().2
}

fn keys_in(range_response: &[u8]) -> Vec<String> {
    let found = fields(range_response).into_iter().filter(|it| it.0 == 2);
    found.map(|it| text(fields(it.1)[0].1).into()).collect()
}

fn names(numbers: impl Iterator<Item = usize>) -> Vec<String> {
    numbers.map(|it| format!("k{it:02}")).collect()
}

#[test]
fn a_range_above_the_budget_is_served_whole() {
    const KEYS: usize = 80;
    const ASCEND: u64 = 1;
    const DESCEND: u64 = 2;
    const BY_VALUE: u64 = 4;
    let cluster = Cluster::start_newest(1, &["--memory-limit", "256MiB"]);
    let mut client = Client::connect(cluster.address(1), "");
    let value = vec![7; 500_000];
    let revision =
        (0..KEYS).map(|it| put(&mut client, &format!("k{it:02}"), &value)).max().unwrap();
    put(&mut client, "k99", b"later");

    let all = [field(1, b"k"), field(2, b"l")].concat();
    for (options, keys, more, count) in [
        (Vec::new(), KEYS + 1, 0, KEYS + 1),
        // A page has three keys, so the first of these limits ends one.
        (number(3, KEYS as u64 - 2), KEYS - 2, 1, KEYS + 1),
        (number(3, KEYS as u64 - 1), KEYS - 1, 1, KEYS + 1),
        ([number(3, KEYS as u64 + 2), number(5, ASCEND)].concat(), KEYS + 1, 0, KEYS + 1),
        ([number(3, KEYS as u64), number(4, revision)].concat(), KEYS, 0, KEYS),
    ] {
        let response = client.call("KV/Range", &[&all[..], &options].concat()).unwrap();
        assert_eq!(keys_in(&response), names((0..KEYS).chain([99]).take(keys)));
        let response = fields(&response);
        let value_of = |tag| response.iter().find(|it| it.0 == tag).map_or(0, |it| it.2 as usize);
        assert_eq!((value_of(3), value_of(4)), (more, count));
    }

    // Pages follow the order of the keys, so these are read at once. Only a sort is too large.
    let descending = client.call("KV/Range", &[all.clone(), number(5, DESCEND)].concat());
    assert_eq!(keys_in(&descending.unwrap()), names((0..KEYS).chain([99]).rev()));
    let sorted = client.call("KV/Range", &[all, number(5, ASCEND), number(6, BY_VALUE)].concat());
    assert!(sorted.is_err_and(|why| why.contains("exceeds the budget")));
}

#[test]
fn a_backup_after_a_physical_compaction_has_no_compacted_value() {
    let cluster = Cluster::start_newest(1, &["--memory-limit", "512MiB"]);
    let mut client = Client::connect(cluster.address(1), "");
    for _ in 0..40 {
        put(&mut client, "filler", &[0; 100_000]);
    }
    put(&mut client, "secret", b"3b8f1c7e90d2a465");
    let revision = put(&mut client, "secret", b"encrypted");
    let has_secret = |name| {
        let file = std::fs::read(cluster.back_up(name)).unwrap();
        String::from_utf8_lossy(&file).contains("3b8f1c7e90d2a465")
    };
    assert!(has_secret("before"));
    client.call("KV/Compact", &[number(1, revision), number(2, 1)].concat()).unwrap();
    assert!(!has_secret("after"));
}

#[test]
fn only_an_administrator_can_ask_for_a_physical_compaction() {
    let cluster = Cluster::start_newest(1, &[]);
    crate::common::add_users(cluster.address(1));
    for (user, is_physical, is_allowed) in
        [("ann", true, false), ("ann", false, true), ("admin", true, true), ("admin", false, true)]
    {
        let login = json!({"name": user, "password": format!("{user}'s")});
        let mut anonymous = gateway::Client::connect(cluster.address(1), "");
        let token = anonymous.call("auth/authenticate", login).1["token"].take();
        let mut client = Client::connect(cluster.address(1), token.as_str().unwrap());

        let revision = put(&mut client, "a/secret", b"encrypted");
        let request = [number(1, revision), number(2, is_physical.into())].concat();
        match client.call("KV/Compact", &request) {
            Ok(_) => assert!(is_allowed, "a physical compaction that erases nothing succeeds"),
            Err(why) => assert!(!is_allowed && why.contains("omit physical"), "{user}: {why}"),
        }
    }
}

#[test]
fn a_new_watch_gets_its_headers_without_a_quorum() {
    for has_login in [false, true] {
        let mut cluster = Cluster::start_newest(2, &[]);
        let mut token = json!("");
        if has_login {
            crate::common::add_users(cluster.address(1));
            let mut anonymous = gateway::Client::connect(cluster.address(1), "");
            let login = json!({"name": "eve", "password": "eve's"});
            token = anonymous.call("auth/authenticate", login).1["token"].take();
        }
        cluster.kill([2]).unwrap();

        let mut client = Client::connect(cluster.address(1), token.as_str().unwrap());
        client.send("Watch/Watch", &field(1, &field(1, b"a/config")));
        client.await_headers();
    }
}

#[test]
fn a_large_flush_ends_both_kinds_of_watch_and_the_wait_for_a_lock() {
    let cluster = Cluster::start_newest(1, &[]);
    let (clerk, mut redis) = (cluster.clerk(), cluster.redis(1));
    let pairs: String = (0..10_001).map(|it| format!(" cache:{it} 1")).collect();
    redis.ask(&format!("MSET{pairs}"));
    let ttl = Duration::from_secs(600);
    let _held = clerk.lock("job", "first", ttl, Duration::ZERO).unwrap().unwrap();
    let mut native = clerk.watch(Watch::key("cache:1", 0));
    let mut etcd = gateway::Client::connect(cluster.address(1), "");
    etcd.stream("watch", &json!({"create_request": {"key": "Y2FjaGU6MQ=="}}).to_string());
    assert_eq!(etcd.chunk().unwrap()["result"]["created"], true);

    thread::scope(|scope| {
        let waiter = scope.spawn(|| clerk.lock("job", "second", ttl, 2 * PATIENCE).map(drop));
        redis.wait_for("DBSIZE", ":10003\r");
        assert_eq!(redis.ask("FLUSHDB"), "+OK\r\n");
        cluster.await_that("the waiter has stopped waiting", || waiter.is_finished());
    });
    let ended = native.next_within(PATIENCE);
    assert!(matches!(ended, Err(Ended::Failed(Error::Forgotten { .. }))), "{ended:?}");
    let ended = etcd.chunk().unwrap();
    assert!(ended["result"]["compact_revision"].is_string(), "{ended}");
    assert!(!clerk.leases().unwrap().is_empty(), "the lease has ended");
}
