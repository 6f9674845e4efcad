//! A node's resident memory beside its limit.

use std::collections::BTreeMap;

use crate::common::http;
use crate::common::processes::{Cluster, text};
use crate::common::resp::bulk;

/// A node just large enough to follow its resident memory, without a quota.
fn node() -> Cluster {
    let cluster = Cluster::start_with(1, &["--memory-limit", "260MiB"]);
    assert!(cluster.run(&["quota", "off"]).status.success());
    cluster
}

#[test]
fn a_node_defragments_after_deletions_and_keeps_the_other_keys() {
    let cluster = node();
    let (mut client, value) = (cluster.redis(1), "v".repeat(3000));
    let passes = || cluster.status(1).gauge("defragmentations").unwrap();
    let keys =
        |batch: u32| (0..200).map(move |key| format!(" a-key-that-is-not-short:{batch}:{key}"));
    for batch in 0..100 {
        let pairs: String = keys(batch).map(|key| format!("{key} {value}")).collect();
        assert_eq!(client.ask(&format!("MSET{pairs}")), "+OK\r\n");
    }
    let before = passes();
    for batch in 0..100 {
        // Nearly every page of the allocator keeps a value.
        let most = keys(batch).enumerate().filter(|(place, _)| place % 8 > 0);
        let most: String = most.map(|(_, key)| key).collect();
        assert_eq!(client.ask(&format!("DEL{most}")), ":175\r\n");
    }
    cluster.await_that("a defragmentation", || passes() > before);
    assert_eq!(client.ask("DBSIZE"), ":2500\r\n");
    assert_eq!(client.ask("GET a-key-that-is-not-short:7:8"), bulk(&value));
}

#[test]
fn a_node_at_its_memory_limit_refuses_growth_until_keys_are_deleted() {
    let cluster = node();
    let (mut client, mut keys) = (cluster.redis(1), 0..);
    let mut write = || {
        let key = keys.next().unwrap();
        assert!(key < 1000, "the node grows without a bound");
        client.ask(&format!("SETRANGE {key} 1000000 v"))
    };
    // Freed buffers can end a refusal, so the node is kept full until both agree.
    cluster.await_that("a refusal", || {
        let refusal = std::iter::repeat_with(&mut write).find(|it| it.starts_with('-'));
        refusal.is_some_and(|it| it.starts_with("-OOM") && it.contains("resident memory of node 1"))
            && cluster.doctor().contains("of memory after a defragmentation")
    });
    assert_eq!(client.ask("FLUSHALL"), "+OK\r\n");
    client.wait_for("SET k v", "+OK");
}

#[test]
fn a_cache_whose_quota_exceeds_the_memory_evicts_and_no_write_is_refused() {
    let cluster = Cluster::start_newest(1, &["--memory-limit", "260MiB"]);
    let mut client = cluster.redis(1);
    for line in ["CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru", "SELECT 1"] {
        assert_eq!(client.ask(line), "+OK\r\n");
    }
    for key in 0..400 {
        cluster.await_that("room for a write", || {
            let reply = client.ask(&format!("SETRANGE {key} 1000000 v"));
            assert!(!reply.starts_with("-OOM"), "{reply}");
            reply.starts_with(':')
        });
    }
    assert!(cluster.status(1).gauge("used_bytes") > Some(120 << 20));
    assert!(cluster.doctor().contains("caches evict below their quotas"));
    let quota = cluster.run(&["quota", "-o", "raw"]);
    assert!(text(&quota.stdout).contains(" eviction_threshold="));
    let log = std::fs::read_to_string(cluster.log(1)).unwrap();
    assert!(log.contains("short of memory, so caches evict"), "{log}");
}

#[test]
fn the_pools_of_all_protocols_share_the_memory_that_the_store_leaves() {
    let cluster = node();
    let mut client = cluster.redis(1);
    let samples = |metric: &str| {
        let page = http::ask(cluster.address(1), "GET /metrics", &[], "").text();
        let lines = page.lines().filter_map(|it| it.strip_prefix(metric));
        let pairs = lines.filter_map(|it| it.strip_prefix("{pool=\"")?.split_once("\"} "));
        let pairs = pairs.map(|(pool, bytes)| (pool.to_string(), bytes.parse().unwrap()));
        pairs.collect::<BTreeMap<String, u64>>()
    };
    let limits = || samples("raftkv_memory_pool_limit_bytes");
    assert_eq!(client.ask("SET k v"), "+OK\r\n");
    let before = limits();
    assert_eq!(before.len(), 18, "{before:?}");
    assert!(before.values().all(|it| *it < 130 << 20), "{before:?}");

    let name = "c".repeat(600_000);
    let mut subscribers: Vec<_> = (0..5).map(|_| cluster.redis(1)).collect();
    for (number, subscriber) in subscribers.iter_mut().enumerate() {
        let confirmation = subscriber.ask(&format!("SUBSCRIBE {name}{number}"));
        assert!(confirmation.starts_with("*3"));
    }
    assert!(samples("raftkv_memory_pool_bytes")["redis_subscriptions"] > 3_000_000);
    assert!(limits()["etcd_requests"] < before["etcd_requests"] - 900_000);
}
