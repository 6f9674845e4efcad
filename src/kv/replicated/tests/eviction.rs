//! Which keys a write may evict, and when, on each protocol.

use super::client::*;
use crate::kv::etcd::response::Refusal;
use crate::kv::keyspace::read_sample;
use crate::kv::{Command, Life, MIN_QUOTA, Reply, Step};
use crate::machine::StateMachine;
use crate::users::Principal;

const ALL_KEYS: [&str; 3] = ["allkeys-lru", "allkeys-lfu", "allkeys-random"];
const VOLATILE: [&str; 4] = ["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"];

/// Each sets the key `new` to a value of this length, and returns whether the quota allowed it.
const WRITES: [fn(&mut Client, usize) -> bool; 4] = [
    |client, len| client.redis(&format!("SET new {}", "v".repeat(len))) == "+OK",
    |client, len| client.redis(&format!("SET new {}; EXISTS new", "v".repeat(len))) == "+OK :1",
    |client, len| client.run(put("new", vec![0; len])) != Err(Refusal::NoSpace),
    |client, len| {
        let step =
            Step::Put { key: "new".into(), value: vec![0; len].into(), life: Life::UntilDeleted };
        matches!(client.replica.take_steps(vec![step]), Reply::Transacted(_))
    },
];

fn cache(policy: &str) -> Client {
    let mut client = Client::new();
    assert_eq!(client.redis(&format!("setmemory maxmemory-policy {policy}")), "+OK");
    client
}

fn evicted(client: &Client) -> u64 {
    client.replica.gauge("evicted_keys")
}

#[test]
fn a_write_may_fill_the_quota_and_one_more_byte_is_refused_or_evicts_one_key() {
    for (policy, beyond) in [("noeviction", (false, 0)), ("allkeys-lru", (true, 1))] {
        let mut client = cache(policy);
        client.execute(job(3, "MSET a 1 b 1 c 1; SETRANGE d 5000 1"));
        for write in WRITES {
            let mut unlimited = client.clone();
            assert!(write(&mut unlimited, 100));
            for (missing, expected) in [(0, (true, 0)), (1, beyond)] {
                let (mut client, quota) = (client.clone(), unlimited.usage() - missing);
                client.set_quota(quota);
                assert_eq!((write(&mut client, 100), evicted(&client)), expected, "at the quota");
                assert!(client.usage() <= quota);
            }
        }
    }
}

#[test]
fn eviction_stops_when_the_usage_equals_the_quota() {
    for write in WRITES {
        let mut client = cache("allkeys-random");
        client.redis("MSET one v two v six v");
        client.set_quota(client.usage());
        assert_eq!((write(&mut client, 1), evicted(&client)), (true, 1));
    }
}

#[test]
fn no_policy_evicts_a_leased_key_and_volatile_ones_only_keys_with_a_ttl() {
    for policy in ALL_KEYS.into_iter().chain(VOLATILE) {
        let mut client = cache(policy);
        client.grant(7).unwrap();
        client.run(leased("leased", "v", 7)).unwrap();
        client.redis("SET plain v; SET ttl v EX 99; HSET hash f v; HEXPIRE hash 99 FIELDS 1 f");
        client.set_quota(1);
        let is_due =
            |client: &Client| client.replica.kv.due() == Some((0, Command::Expire.to_bytes()));
        assert!(is_due(&client));
        client.replica.apply(&Command::Expire);
        assert!(!is_due(&client), "the leader would log steps without end");
        let expected = if VOLATILE.contains(&policy) { ":1 :2 :0" } else { ":1 :0 :0" };
        assert_eq!(
            client.redis("EXISTS leased; EXISTS plain hash; EXISTS ttl"),
            expected,
            "{policy}"
        );
    }
}

#[test]
fn a_write_never_evicts_its_own_keys() {
    for policy in ALL_KEYS.into_iter().chain(VOLATILE) {
        for line in ["SET own v EX 1", "RPUSH own v", "EXPIRE own 1"] {
            let mut client = cache(policy);
            client.execute(job(3, "RPUSH own v; EXPIRE own 2"));
            for number in 0..20 {
                client.redis(&format!("SET {number} v EX 99"));
            }
            client.set_quota(client.usage());
            client.execute(job(3, &format!("{line}; SETRANGE large 2400 v")));
            assert!(evicted(&client) > 10);
            let found = client.execute(job(3, "EXISTS own large"));
            assert_eq!(found, ":2", "a write has evicted its own key: {policy}, {line}");
        }
    }
}

#[test]
fn a_refused_write_restores_the_keys_that_it_evicted_in_every_database() {
    for write in WRITES {
        let mut client = cache("volatile-lru");
        client.redis("SETRANGE permanent 5000 v; SET a v EX 99");
        client.execute(job(3, "SET b v EX 99"));
        client.set_quota(client.usage());
        let before = client.contents();
        assert!(!write(&mut client, 2000));
        assert_eq!(
            (client.contents(), evicted(&client)),
            (before, 0),
            "a refused write has evicted keys"
        );
        assert!(write(&mut client, 150));
        assert_eq!(evicted(&client), 2);
    }
}

#[test]
fn an_evicted_key_aborts_a_transaction_that_watches_it() {
    use crate::kv::redis::request::{Mode, Watched};
    let (mut client, mut guarded) = (cache("allkeys-lru"), job(0, "DEL other"));
    let watched =
        Watched { database: 0, key: "k".into(), revision: client.revision(), left_ms: None };
    guarded.mode = Mode::Transaction(vec![watched]);
    assert_eq!(client.execute(guarded.clone()), ":0");
    client.redis("SET k v");
    client.set_quota(1);
    client.replica.apply(&Command::Expire);
    assert_eq!((evicted(&client), &client.execute(guarded)[..]), (1, "*-1"));
}

#[test]
fn a_policy_needs_a_maxmemory_of_at_least_the_minimum_in_either_order() {
    for (bytes, is_accepted) in [(0, true), (MIN_QUOTA - 1, false), (MIN_QUOTA, true)] {
        let size = format!("setmemory maxmemory {bytes}");
        assert_eq!(cache("allkeys-lru").redis(&size) == "+OK", is_accepted);
        let mut client = Client::new();
        assert_eq!(client.redis(&size), "+OK");
        assert_eq!(client.redis("setmemory maxmemory-policy allkeys-lru") == "+OK", is_accepted);
    }
}

#[test]
fn reads_change_the_state_only_through_a_sample_that_a_node_logs() {
    let mut client = cache("allkeys-lru");
    client.set_quota(MIN_QUOTA);
    client.redis("MSET kept v deleted v");
    let before = client.replica.kv.digest();
    client.query(job(0, "MGET kept deleted"));
    assert_eq!(client.replica.kv.digest(), before);
    let (_, sample) = client.replica.kv.due().unwrap();
    let bare = sample.slice_ref(Principal::read(&sample).unwrap().1);
    for principal in [Principal::Anonymous, Principal::User(1), Principal::NodeFor(1)] {
        assert!(read_sample::decode(&principal.with_header(&bare)).is_none());
    }
    client.redis("DEL deleted");
    let usage = client.usage();
    client.replica.apply_encoded(&sample);
    client.restart();
    assert_eq!(client.usage(), usage + 32, "one key has a record of its uses");
    client.redis("DEL kept");
    assert_eq!(client.usage(), 0);
}

#[test]
fn followers_read_unless_the_policy_ranks_keys_by_reads() {
    for policy in ALL_KEYS.into_iter().chain(VOLATILE).chain(["noeviction"]) {
        let resources = cache(policy).replica.kv.resources().unwrap();
        let needs_reads = policy.ends_with("lru") || policy.ends_with("lfu");
        assert_eq!(resources.allows_follower_reads, !needs_reads, "{policy}");
    }
}
