//! Whole clusters within this process: real nodes and threads, a network that can be cut.

use std::thread;

use bytes::Bytes;
use raftkv::client::Clerk;
use raftkv::kv::{MAX_DELETED, Scan};
use raftkv::raft::NodeId;
use raftkv::testkit::Cluster;

#[test]
fn a_write_is_read_by_every_client_and_applied_by_every_replica() {
    let cluster = Cluster::of_stores(3);
    let clerk = cluster.clerk();
    clerk.put("a", "1").unwrap();
    assert_eq!(clerk.append("a", "23").unwrap(), 3);
    assert_eq!(cluster.clerk().get("a").unwrap().as_deref(), Some(&b"123"[..]));
    cluster.wait_for_agreement();
}

#[test]
fn many_clients_appending_to_one_key_lose_and_repeat_nothing() {
    let cluster = Cluster::of_stores(3);
    thread::scope(|scope| {
        for client in 0..5 {
            let clerk = cluster.clerk();
            scope.spawn(move || {
                for n in 0..20 {
                    clerk.append("log", format!("<{client}:{n}>")).unwrap();
                }
            });
        }
    });
    let value = cluster.clerk().get("log").unwrap().unwrap();
    let value = String::from_utf8(value.to_vec()).unwrap();
    for client in 0..5 {
        let places: Vec<_> = (0..20)
            .map(|n| value.match_indices(&format!("<{client}:{n}>")).collect::<Vec<_>>())
            .collect();
        assert!(places.iter().all(|found| found.len() == 1), "client {client}");
        assert!(places.is_sorted_by_key(|found| found[0].0), "client {client}");
    }
}

#[test]
fn a_crashed_leader_loses_nothing_and_comes_back() {
    let cluster = Cluster::of_stores(3);
    let clerk = cluster.clerk();
    for round in 0..5 {
        clerk.append("key", format!("{round},")).unwrap();
        let leader = cluster.wait_for_leader();
        cluster.crash(leader);
        clerk.append("key", format!("{round};")).unwrap();
        cluster.restart(leader);
    }
    let value = clerk.get("key").unwrap().unwrap();
    assert_eq!(&value[..], b"0,0;1,1;2,2;3,3;4,4;");
    cluster.wait_for_agreement();
}

#[test]
fn every_node_reports_its_stage_latencies() {
    let cluster = Cluster::of_stores(3);
    let clerk = cluster.clerk();
    let passed = |id: NodeId, names: &[&str]| {
        let stages = cluster.node(id).status().stages;
        let stages = stages.into_iter().filter(|stage| stage.count > 0);
        let passed: Vec<_> = stages.map(|stage| stage.name).collect();
        names.iter().all(|name| passed.iter().any(|p| p == name))
    };
    // Some is noted only after the answer has left.
    cluster.wait_for("all stages", |cluster| {
        clerk.put("key", "value").unwrap();
        clerk.get("key").unwrap();
        let leader = cluster.wait_for_leader();
        let all = cluster.ids().all(|id| match id == leader {
            true => passed(id, &["queue", "write", "sync", "round", "heartbeat", "apply"]),
            false => passed(id, &["queue", "write", "sync", "apply"]),
        });
        all.then_some(())
    });
    for stage in cluster.ids().flat_map(|id| cluster.node(id).status().stages) {
        let in_order = stage.p50_ns <= stage.p99_ns && stage.p99_ns <= stage.max_ns;
        assert!(in_order && stage.max_ns < 60_000_000_000, "{stage:?}");
    }
}

fn fill(clerk: &Clerk, keys: &[impl AsRef<[u8]>]) {
    for batch in keys.chunks(1000) {
        let txn = batch.iter().fold(clerk.txn(), |txn, key| txn.put(key, "v"));
        txn.commit().unwrap();
    }
}

fn keys(clerk: &Clerk) -> Vec<Bytes> {
    let items = clerk.pages(Scan::all()).flat_map(|page| page.unwrap().items);
    items.map(|item| item.key).collect()
}

#[test]
fn delete_prefix_removes_more_keys_than_one_batch_and_spares_the_neighbours() {
    let cluster = Cluster::of_stores(1);
    let clerk = cluster.clerk();
    fill(&clerk, &["a", "a.", "a0"]);
    for count in [MAX_DELETED, 2 * MAX_DELETED + 1] {
        let many: Vec<_> = (0..count).map(|n| format!("a/{n}")).collect();
        fill(&clerk, &many);
        assert_eq!(clerk.delete_prefix("a/"), Ok(count as u64));
        assert_eq!(keys(&clerk), ["a", "a.", "a0"]);
    }
}

/// In ascending order.
const EDGES: [&[u8]; 10] = [
    b"\0",
    b"a",
    b"a\0",
    b"a\xff",
    b"a\xff\xff",
    b"b",
    b"\xfe\xff",
    b"\xff",
    b"\xff\0",
    b"\xff\xff",
];

/// Checks that `delete` removes and counts exactly the keys of [`EDGES`] that `is_meant` selects.
fn assert_deletes(clerk: &Clerk, is_meant: impl Fn(&[u8]) -> bool, delete: impl Fn() -> u64) {
    fill(clerk, &EDGES);
    let (meant, kept): (Vec<_>, Vec<_>) = EDGES.into_iter().partition(|key| is_meant(key));
    assert_eq!(delete(), meant.len() as u64, "{meant:?}");
    assert_eq!(keys(clerk), kept);
}

#[test]
fn delete_prefix_handles_empty_missing_and_0xff_prefixes() {
    let cluster = Cluster::of_stores(3);
    let clerk = cluster.clerk();
    for prefix in EDGES.into_iter().chain([&b""[..], b"missing"]) {
        let delete = || clerk.delete_prefix(prefix).unwrap();
        assert_deletes(&clerk, |key| key.starts_with(prefix), delete);
    }
    cluster.wait_for_agreement();
}

#[test]
fn delete_range_handles_half_open_endless_empty_and_inverted_ranges() {
    let cluster = Cluster::of_stores(3);
    let clerk = cluster.clerk();
    let bounds: [&[u8]; 5] = [b"", b"a", b"a\0", b"c", b"\xff"];
    for start in bounds {
        for end in bounds.map(Some).into_iter().chain([None]) {
            let is_meant = |key: &[u8]| start <= key && end.is_none_or(|end| key < end);
            let delete = || clerk.delete_range(start.into(), end.map(Bytes::from)).unwrap();
            assert_deletes(&clerk, is_meant, delete);
        }
    }
    cluster.wait_for_agreement();
}
