//! A flush is one step, whatever its size.

use super::client::{Client, job, leased, put};
use super::*;
use crate::kv::etcd::request::{Keys, Request};
use crate::kv::etcd::response::Outcome;
use crate::kv::redis::request::{Mode, Watched};
use crate::kv::{MAX_DELETED, Watch};

/// Fills a database beyond one step: with many keys, or with a few long names.
fn overfill(client: &mut Client, database: u8, has_long_names: bool) {
    let (count, padding) = if has_long_names { (1100, 1000) } else { (MAX_DELETED + 1, 1) };
    let pairs: Vec<_> = (0..count).map(|number| format!("{number:0padding$} v")).collect();
    for pairs in pairs.chunks(500) {
        assert_eq!(client.within(database, &format!("MSET {}", pairs.join(" "))), "+OK");
    }
}

#[test]
fn a_flush_of_any_size_takes_one_entry_and_spares_later_writes() {
    for (line, reply, remaining) in [
        ("flushsome FLUSHDB", ":0", ":0"),
        ("flushsome FLUSHALL", ":0", ":0"),
        ("FLUSHDB; SET later v PX 500; DEL later; SET later v", "+OK +OK :1 +OK", ":1"),
    ] {
        for (database, has_long_names) in [(0, false), (0, true), (3, true)] {
            let mut client = Client::newest();
            overfill(&mut client, database, has_long_names);
            client.within(database, "SET brief v PX 10; HSET h f v; HPEXPIRE h 10 FIELDS 1 f");
            client.within(5, "SET other v");

            assert_eq!(client.within(database, line), reply);
            assert!(client.replica.kv.take_garbage().is_some(), "the apply thread frees the keys");
            assert_eq!(client.replica.kv.keyspace.first_deadline(), None);
            assert!(client.usage_of(database) < 500);
            client.restart();
            assert_eq!(client.within(database, "DBSIZE"), remaining);
            let others = if line.ends_with("ALL") { ":0" } else { ":1" };
            assert_eq!(client.within(5, "DBSIZE"), others);
        }
    }
}

#[test]
fn a_large_flush_ends_watches_and_keeps_leases_without_their_keys() {
    let mut client = Client::newest();
    let lease = client.grant(0).unwrap();
    client.run(leased("lock", "mine", lease)).unwrap();
    overfill(&mut client, 0, true);
    let before = client.revision() + 1;
    client.redis("FLUSHDB; SET lock theirs");

    let after = client.revision() + 1;
    // Only a copy restarts, because that would rebuild the lists of the leases' keys.
    let mut restarted = client.clone();
    restarted.restart();
    for client in [&client, &restarted] {
        assert_eq!(client.watch(Watch::key("lock", before)), Some(Reply::Forgotten(after)));
        assert!(client.is_canceled(&Keys::one("lock"), before));
        assert!(!client.is_canceled(&Keys::one("lock"), after));
    }

    client.run(put("lock", "newer")).unwrap();
    let changes = client.watch(Watch::key("lock", after));
    assert!(matches!(changes, Some(Reply::Changes(page)) if page.changes.len() == 1));
    let left = client.send(Request::TimeToLive { id: lease, with_keys: true }).unwrap().outcome;
    assert_eq!(left, Outcome::TimeToLive { left_s: 10, granted_s: 10, keys: Vec::new() });
    client.send(Request::Revoke(lease)).unwrap();
    assert_eq!(client.replica.read("lock"), Some("newer".into()));
}

#[test]
fn a_small_flush_tells_watchers_of_each_key() {
    let mut client = Client::newest();
    client.redis("MSET a 1 b 2");
    overfill(&mut client, 1, true);
    let from = client.revision() + 1;
    client.redis("flushsome FLUSHALL");
    let changes = client.watch(Watch::prefix("", from));
    assert!(matches!(changes, Some(Reply::Changes(page)) if page.changes.len() == 2));
}

#[test]
fn a_flush_ends_watches_from_the_first_key_beyond_10_000_keys_or_a_mebibyte_of_names() {
    for (count, width) in [(10_000, 4), (2048, 512)] {
        let mut full = Client::newest();
        let pairs = Vec::from_iter((0..count).map(|number| format!("{number:0width$} v")));
        for pairs in pairs.chunks(500) {
            assert_eq!(full.redis(&format!("MSET {}", pairs.join(" "))), "+OK");
        }

        let mut overfull = full.clone();
        overfull.redis("SET z v");
        for (mut client, ends_watches) in [(full, false), (overfull, true)] {
            let watch = Watch::key(format!("{:0width$}", count - 1), client.revision() + 1);
            client.redis("FLUSHDB");
            match client.watch(watch) {
                Some(Reply::Forgotten(_)) if ends_watches => {}
                Some(Reply::Changes(_)) if !ends_watches => {}
                other => panic!("{count} keys, with one more: {ends_watches}, {other:?}"),
            }
        }
    }
}

#[test]
fn a_large_flush_fails_the_transactions_that_watch_its_keys() {
    for database in [0, 3] {
        let mut client = Client::newest();
        overfill(&mut client, database, true);
        client.within(database, "SET k v");
        let watched =
            Watched { database, key: "k".into(), revision: client.revision(), left_ms: None };
        client.within(database, "FLUSHDB");
        client.restart();

        let mut transaction = job(database, "SET k mine; GET k");
        transaction.mode = Mode::Transaction(vec![watched]);
        assert_eq!(client.execute(transaction), "*-1");
    }
}

#[test]
fn a_refused_transaction_undoes_its_flush() {
    let mut client = Client::newest();
    for database in [0, 1, 2] {
        overfill(&mut client, database, true);
    }
    client.within(1, "SET marker 1 PX 9000");
    let before = client.contents();

    let too_long = "k".repeat(Limits::default().max_key_bytes + 1);
    let line = format!("SET a 1; SWAPDB 1 2; FLUSHALL; SET b 2; SWAPDB 2 3; SET {too_long} v");
    assert!(client.redis(&line).starts_with("-ERR"));
    assert!(client.replica.kv.take_garbage().is_none());
    assert_eq!(client.contents(), before);
    client.restart();
}

#[test]
fn a_flushed_database_keeps_its_quota_and_forgets_its_uses() {
    let mut client = Client::newest();
    client.configure(3, Quota::Bytes(8 << 20), Some("allkeys-lfu"));
    overfill(&mut client, 3, true);
    client.within(3, "FLUSHDB");
    assert_eq!(client.usage(), 0);
    assert_eq!(client.replica.kv.keyspace.eviction_of(3).maxmemory, Some(8 << 20));
}
