//! What the full budget admits and refuses, and that logs of cluster version 5 need little memory.

use raftkv::kv::{Kv, Reply, Step};
use raftkv::machine::StateMachine;
use raftkv::testkit::RedisRequest;
use raftkv::testkit::budget::with_max_work;

use crate::data::{MAX_VALUE, Store, Words, name, words};
use crate::measure::{MIB, measure};
use crate::native;

fn transaction(commands: impl Iterator<Item = Words>) -> RedisRequest {
    RedisRequest::transaction(0, &commands.collect::<Vec<_>>()).unwrap()
}

/// Submits a request, which must not allocate more than `most` MiB.
fn submit_within(store: &mut Store, request: &RedisRequest, most: u64) -> String {
    let (reply, cost) = measure(|| store.submit(request));
    assert!(cost.memory < most * MIB, "too much memory: {cost:?}");
    reply
}

fn both_versions() -> [Store; 2] {
    [Store::new(5), Store::newest()]
}

#[test]
fn a_transaction_sets_the_bits_of_a_large_bitmap_in_place() {
    // Cluster version 5 refuses a longer transaction, so it gets fewer commands.
    for (mut store, count) in both_versions().into_iter().zip([600, 10_000]) {
        store.run(&words("setbit seen 8388607 1"));
        let commands = (0..count).map(|bit| words(&format!("setbit seen {} 1", 811 * bit)));
        assert_eq!(submit_within(&mut store, &transaction(commands), 8), ":0");
        assert_eq!(store.run(&words("bitcount seen")), format!(":{}", count + 1));
    }
}

#[test]
fn bitcount_and_bitpos_pay_only_for_the_bytes_that_they_read() {
    let mut store = Store::newest();
    store.run(&words("setrange b 8000000 x"));
    // These bits lie at the boundaries of the blocks in which a bitmap is read.
    for bit in [3, 2047, 2048, 4095, 4096, 70_000] {
        store.run(&words(&format!("setbit b {bit} 1")));
    }
    for (command, reply) in [
        ("bitpos b 1", ":3"),
        ("bitpos b 1 4 -1 bit", ":2047"),
        ("bitpos b 0 2047 -1 bit", ":2049"),
        ("bitpos b 1 4097 69999 bit", ":-1"),
        ("bitpos b 1 513", ":70000"),
        ("bitpos b 1 -9", ":64000001"),
        ("bitcount b 0 511", ":4"),
        ("bitcount b 4 4095 bit", ":3"),
        ("bitcount b 3 70000 bit", ":6"),
    ] {
        let request = transaction((0..2000).map(|_| words(command)));
        assert_eq!(submit_within(&mut store, &request, 4), reply, "{command}");
    }
}

#[test]
fn a_transaction_keeps_no_intermediate_values() {
    for mut store in both_versions() {
        store.run(&words("setbit a 8388607 1"));
        let commands = (0..200).map(|_| words("bitop not a a"));
        let reply = submit_within(&mut store, &transaction(commands), 12);
        assert_eq!(reply, ":1048576");
        let appends =
            (0..10_000).map(|_| Step::Append { key: "a".into(), value: "0123456789".into() });
        let command = native::command(&store, appends.collect());
        let (reply, cost) = measure(|| store.apply(&command));
        assert!(matches!(reply, Reply::Transacted(_)), "{reply:?}");
        assert!(cost.memory < 8 * MIB, "too much memory: {cost:?}");
    }
}

#[test]
fn sort_takes_memory_for_its_result_only() {
    for mut store in both_versions() {
        store.load("rpush digits", (0..4500).map(|it| vec![name(it * 7 % 10, 1)]));
        let multiply = format!("sort digits by nosort {}store all", "get # ".repeat(1000));
        let multiply = RedisRequest::new(0, &words(&multiply)).unwrap();
        assert_eq!(submit_within(&mut store, &multiply, 20), ":4500000");
        let smallest = RedisRequest::new(0, &words("sort all limit 1 1")).unwrap();
        assert_eq!(submit_within(&mut store, &smallest, 1), "*1 $1 0");
    }
}

#[test]
fn searches_of_small_sets_count_at_their_cost() {
    let mut store = Store::newest();
    for key in ["a", "b"] {
        let members = (0..128).map(|it| words(&format!("{key}:member:{it:03}")));
        store.load(&format!("sadd {key}"), members);
    }
    let difference = words(&format!("zdiffstore result 9991 a{}", " b".repeat(9990)));
    let commands = [words("set first 1")].into_iter().chain(vec![difference; 15]);
    let reply = store.submit(&transaction(commands));
    assert!(reply.starts_with("-ERR the work exceeds the budget"), "{reply}");
    assert_eq!(store.run(&words("exists first result")), ":0");
}

#[test]
fn a_write_that_exceeds_the_memory_changes_nothing() {
    let mut store = Store::newest();
    store.load("rpush k", (0..1_500_000).map(|it| vec![name(it % 10, 1)]));
    let pop = RedisRequest::new(0, &words("lpop k 1500000")).unwrap();
    let reply = store.clone().submit(&pop);
    assert!(reply.starts_with("-ERR the memory exceeds the budget"), "{reply}");

    store.apply(&Kv::limit_memory(Some(4 << 30)).unwrap());
    assert!(store.submit(&pop).starts_with("*1500000"), "larger nodes");
}

/// `DEL` is charged key by key, so it has deleted some when it is stopped.
#[test]
fn a_write_that_exceeds_the_budget_halfway_is_rolled_back() {
    let mut store = Store::newest();
    let keys = || (0..5000).map(|key| name(key, 20));
    store.load("mset", keys().map(|key| vec![key, "1".into()]));
    let delete: Words = ["del".into()].into_iter().chain(keys()).collect();
    let delete = RedisRequest::new(0, &delete).unwrap();
    for work in (10..40).map(|bits| 1 << bits) {
        let mut tight = store.clone();
        tight.kv = with_max_work(tight.kv, work);
        let reply = tight.submit(&delete);
        if reply == ":5000" {
            assert!(work > 1 << 12, "too few budgets were tried");
            return;
        }
        assert!(reply.starts_with("-ERR the work exceeds"), "{reply}");
        assert_eq!(tight.used_bytes(), store.used_bytes(), "it is rolled back");
    }
    panic!("no budget was enough");
}

#[test]
fn the_smallest_budget_admits_the_largest_plain_requests() {
    let mut store = Store::newest();
    for value in [1, 2].map(|number| name(number, MAX_VALUE - 100)) {
        let set = |key: &str| vec!["set".into(), key.to_string().into(), value.clone()];
        assert_eq!(store.submit(&transaction(["a", "b"].map(set).into_iter())), "+OK");
        store.run(&words("mget a b"));
    }
    for value in [1, 2].map(|number| name(number, 1600)) {
        let sets = (0..10_000).map(|key| vec!["set".into(), name(key, 20), value.clone()]);
        assert_eq!(store.submit(&transaction(sets)), "+OK");
    }
}

#[test]
fn one_more_field_does_not_copy_a_hash_of_long_values() {
    let mut store = Store::newest();
    store.load("hset k", (0..128).map(|it| vec![name(it, 1), name(1, 256 << 10)]));
    let request = RedisRequest::new(0, &words("hset k another 1")).unwrap();
    assert_eq!(submit_within(&mut store, &request, 1), ":1");
}

#[test]
fn the_smallest_budget_flushes_more_than_its_size_at_once() {
    let mut store = Store::newest();
    store.load("mset", (0..20_000).map(|key| vec![name(key, 1), name(1, 4000)]));
    let flush = transaction([words("flushdb")].into_iter());
    assert_eq!(submit_within(&mut store, &flush, 40), "+OK");
}

#[test]
fn a_flush_of_long_names_makes_progress() {
    let mut store = Store::newest();
    store.load("mset", (0..600).map(|key| vec![name(key, 64 << 10), "1".into()]));
    let step = words("flushsome flushall");
    assert!((0..600).any(|_| store.run(&step) == ":0"));
}

#[test]
fn a_native_transaction_that_exceeds_the_budget_changes_nothing() {
    let (mut store, _) = native::leased(Store::newest(), 300, 50_000, 1);
    let delete = |number| Step::Delete { key: name(number, 50_000) };
    // From cluster version 9, the deletions alone would fit into the budget.
    let create = |number| Step::Add { key: name(number, 50_000), amount: 1 };
    let before = store.used_bytes();
    let steps = (0..10).map(delete).chain((300..600).map(create));
    let reply = store.apply(&native::command(&store, steps.collect()));
    assert!(matches!(&reply, Reply::Refused(why) if why.contains("budget")), "{reply:?}");
    assert_eq!(store.used_bytes(), before, "it is rolled back");
    let reply = store.apply(&native::command(&store, (0..300).map(delete).collect()));
    assert!(matches!(reply, Reply::Transacted(_)), "{reply:?}");
}

/// A script that did not count as slow would be applied on the event loop.
#[test]
fn a_script_of_quick_commands_on_large_data_counts_as_slow() {
    // From cluster version 7, all effects carry the time of their evaluation, and so need it.
    for (version, moves, is_slow, needed) in
        [(6, 0, false, 5), (6, 5, true, 6), (7, 0, false, 7), (7, 5, true, 7)]
    {
        let mut store = Store::new(version);
        store.load("rpush k", [vec![name(1, MAX_VALUE)]]);
        let script = format!("for i = 1, {moves} do redis.call('rpoplpush', 'k', 'k') end");
        let request = RedisRequest::new(0, &["eval", &script, "0"]).unwrap();
        let command = store.kv.evaluate(store.next(), &store.command(&request));
        assert_eq!(Kv::is_slow(&command), is_slow);
        assert_eq!(Kv::level_of(&command), needed);
        assert_eq!((store.kv.gate())(&command), Ok(()));
    }
}
