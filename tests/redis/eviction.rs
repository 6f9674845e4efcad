//! Eviction at the quota.

use raftkv::client::Clerk;
use raftkv::kv::{Command, Life, Query, Quota};
use raftkv::machine::StateMachine;

use super::alone::Alone;
use super::socketless::OldStore;
use crate::common;
use crate::common::Nodes;
use crate::common::resp::encoded;

const QUOTA: u64 = 256 << 10;

/// About 200 of the values of [`write`] fit.
fn cache(policy: &str) -> Alone {
    let mut node = Alone::new();
    let settings = format!("CONFIG SET maxmemory 256kb maxmemory-policy {policy}");
    assert_eq!(node.ask(&settings), "OK");
    node
}

/// Sets the keys `prefix0` and so on in one pipeline, and returns how many were accepted.
fn write(node: &mut Alone, prefix: &str, count: usize, options: &str) -> usize {
    let value = "x".repeat(1000);
    let commands = (0..count).map(|number| format!("SET {prefix}{number} {value} {options}"));
    let replies = node.ask(&commands.collect::<Vec<_>>().join(";"));
    replies.matches("OK").count()
}

fn count(node: &mut Alone, prefix: &str) -> usize {
    let keys = node.ask(&format!("KEYS {prefix}*"));
    keys.split_whitespace().count()
}

#[test]
fn every_policy_makes_room_in_all_databases_and_all_replicas_evict_the_same_keys() {
    for policy in [
        "allkeys-lru",
        "allkeys-lfu",
        "allkeys-random",
        "volatile-lru",
        "volatile-lfu",
        "volatile-random",
        "volatile-ttl",
    ] {
        let mut node = cache(policy);
        node.ask("SELECT 9");
        assert_eq!(write(&mut node, "permanent", 40, ""), 40);
        assert_eq!(write(&mut node, "old", 100, "EX 100"), 100);
        node.ask("MGET old1 old2 old3 old3; SELECT 0");
        node.0.pass(100);
        let saved = node.save();
        assert_eq!(write(&mut node, "new", 400, "EX 200"), 400, "{policy}");
        let script = "EVAL return\tredis.call('setrange',KEYS[1],50000,'x') 1 large";
        assert_eq!(node.ask(script), "50001", "{policy}");
        let replies = node.ask("MULTI; SETRANGE larger 70000 x; EXEC");
        assert_eq!(replies, "OK QUEUED 70001", "{policy}");
        node.0.pass(100);
        assert!((QUOTA / 2..=QUOTA).contains(&node.gauge("used_bytes")));
        node.check_replica(&saved);
        let mut left = node.ask("DBSIZE; SELECT 9; DBSIZE").replace(" OK", "");
        left += &format!(" {}", node.gauge("evicted_keys"));
        let all = left.split(' ').map(|it| it.parse::<u64>().unwrap());
        assert_eq!(all.sum::<u64>(), 542, "{policy}");
        assert!(count(&mut node, "old") < 50, "{policy}");
        let is_kept = count(&mut node, "permanent") == 40;
        assert_eq!(is_kept, policy.starts_with("volatile"), "{policy}");
        node.ask("FLUSHALL");
        assert_eq!(node.gauge("used_bytes"), 0);
    }
}

#[test]
fn keys_that_are_only_read_survive() {
    for (policy, read) in [
        ("allkeys-lru", "MGET hot0 hot1 hot2"),
        ("volatile-lfu", "MGET hot0 hot1 hot2"),
        ("volatile-lru", "EVAL return\tredis.call('mget',unpack(KEYS)) 3 hot0 hot1 hot2"),
    ] {
        let mut node = cache(policy);
        write(&mut node, "hot", 6, "EX 100");
        let saved = node.save();
        for round in 0..30 {
            node.ask(read);
            node.0.pass(50);
            write(&mut node, &format!("cold{round}:"), 20, "EX 100");
        }
        assert_eq!(node.ask("KEYS hot*"), "hot0 hot1 hot2", "{policy}");
        node.check_replica(&saved);
    }
}

#[test]
fn a_native_read_is_logged_only_if_its_key_exists() {
    let mut node = cache("allkeys-lfu");
    node.ask("SET present v");
    for key in ["present".to_owned(), "k".repeat(1 << 20)] {
        node.0.query(&Query::Get { key: key.into() });
    }
    node.0.pass(100);
    assert_eq!(node.ask("OBJECT FREQ present"), "2");
    let longest = node.0.log().iter().map(|(_, command)| command.len()).max();
    assert!(longest < Some(1000), "{longest:?} bytes were logged");
}

#[test]
fn lfu_keeps_a_popular_key_until_its_count_has_decayed() {
    let mut node = cache("allkeys-lfu");
    write(&mut node, "popular", 1, "");
    node.ask("MGET popular0 popular0 popular0");
    node.0.pass(50);
    assert_eq!(node.ask("OBJECT FREQ popular0"), "4");
    write(&mut node, "first", 500, "");
    assert_eq!(count(&mut node, "popular"), 1);
    node.0.pass(3_600_000);
    write(&mut node, "second", 500, "");
    assert_eq!(count(&mut node, "popular"), 0);
}

#[test]
fn volatile_ttl_evicts_the_keys_that_expire_first() {
    let mut node = cache("volatile-ttl");
    write(&mut node, "long", 100, "EX 1000");
    write(&mut node, "short", 300, "EX 10");
    assert_eq!(count(&mut node, "long"), 100);
}

#[test]
fn a_write_that_cannot_fit_is_refused_and_evicts_nothing() {
    let mut node = cache("volatile-lru");
    write(&mut node, "volatile", 10, "EX 100");
    write(&mut node, "permanent", 200, "");
    let value = "x".repeat(50_000);
    for command in [format!("SET lock {value} NX EX 100"), "SETRANGE huge 1000000 x".into()] {
        assert!(node.ask(&command).starts_with("-OOM"));
    }
    assert_eq!(count(&mut node, "volatile"), 10);
    assert_eq!(node.gauge("evicted_keys"), 0);
    assert!(write(&mut node, "more", 100, "") < 100);
    assert_eq!(count(&mut node, "volatile"), 0);
    assert!(write(&mut cache("noeviction"), "key", 300, "EX 100") < 300);
}

#[test]
fn a_write_that_needs_several_steps_is_accepted_only_if_they_can_make_room() {
    let mut node = cache("volatile-random");
    node.ask("CONFIG SET maxmemory 4mb; SETRANGE permanent 2500000 x");
    // These take 1.4 MB, and are more than one write evicts.
    let commands: Vec<_> = (0..9000).map(|it| format!("SET {it} a-value EX 100")).collect();
    node.ask(&commands.join(";"));
    let reply = node.ask("SETRANGE large 3000000 x");
    assert!(reply.starts_with("-OOM"), "{reply}");
    assert_eq!(node.gauge("evicted_keys"), 0);
    assert_eq!(node.ask("SETRANGE large 1600000 x"), "1600001");
    node.0.pass(0);
    assert!(node.gauge("evicted_keys") > 8192);
    assert!(node.gauge("used_bytes") <= 4 << 20);
}

#[test]
fn a_string_of_up_to_six_bytes_is_charged_less_however_it_came_about() {
    let mut node = Alone::new();
    let saved = node.save();
    for (commands, bytes) in [
        ("SET k 999999", 48 + 7),
        ("INCR k", 96 + 8),
        ("DECR k; RENAME k l; MOVE l 3", 48 + 7),
        ("SELECT 3; APPEND l x", 96 + 8),
        ("SET l 1", 48 + 2),
    ] {
        node.ask(commands);
        assert_eq!(node.gauge("used_bytes"), bytes, "{commands}");
    }
    node.check_replica(&saved);
}

#[test]
fn a_lower_quota_is_reached_in_bounded_steps() {
    let mut node = Alone::new();
    let pairs: String = (0..3000).map(|number| format!(" {number} a-value")).collect();
    node.ask(&format!("MSET{pairs}"));
    node.ask("CONFIG SET maxmemory 64kb maxmemory-policy allkeys-random");
    let before = node.0.log().len();
    node.0.pass(0);
    assert_eq!(node.0.log().len() - before, 3, "1,024 keys a step");
    assert!(node.gauge("used_bytes") <= 64 << 10);
}

/// Otherwise the leader would forever repeat a step that draws only leased keys.
#[test]
fn steps_on_the_same_state_draw_different_keys() {
    let mut node = Alone::new();
    let pairs: String = (0..1000).map(|number| format!(" {number} a-value")).collect();
    node.ask(&format!("MSET{pairs}"));
    node.ask("CONFIG SET maxmemory 64kb maxmemory-policy allkeys-random");
    let [first, second] = [1, 2].map(|later| {
        let mut replica = node.0.store().clone();
        let mut at = replica.last();
        at.index += later;
        replica.apply(at, &Command::Expire.to_bytes());
        let key = |number: u32| number.to_string().into();
        let get = |number| replica.query(0, &Query::Get { key: key(number) }.to_bytes());
        (0..1000).map(get).collect::<Vec<_>>()
    });
    assert!(first != second);
}

#[test]
fn a_maxmemory_without_its_unit_evicts_nothing() {
    let mut node = Alone::new();
    node.ask("SET a 1");
    for (allowed, refused) in [
        ("maxmemory 2", "maxmemory-policy allkeys-lru"),
        ("maxmemory 0 maxmemory-policy allkeys-lru", "maxmemory 2"),
    ] {
        assert_eq!(node.ask(&format!("CONFIG SET {allowed}")), "OK");
        let reply = node.ask(&format!("CONFIG SET {refused}"));
        assert!(reply.contains("at least 64kb"), "{reply}");
    }
    assert_eq!(node.ask("SET b 1;MGET a b"), "OK 1 1");
}

#[test]
fn a_refused_maxmemory_changes_no_other_setting() {
    let mut node = Alone::new();
    let start = "CONFIG SET slowlog-max-len 77 maxmemory-policy allkeys-lru maxmemory";
    assert!(node.ask(&format!("{start} 2")).contains("at least 64kb"));
    assert!(!node.ask("CONFIG GET slowlog-max-len").contains("77"));
    assert_eq!(node.ask(&format!("{start} 2mb")), "OK");
    assert!(node.ask("CONFIG GET slowlog-max-len").contains("77"));
}

#[test]
fn a_maxmemory_far_below_the_usage_refuses_scripts_as_redis_does() {
    const OOM: &str = "-OOM command not allowed when used memory > 'maxmemory'.";
    let mut node = Alone::new();
    let saved = node.save();
    let reply = node.ask("MSET a 123 b 1;CONFIG SET maxmemory 1");
    assert_eq!(reply, "OK OK");
    assert!(node.ask("SET c 1").starts_with(OOM));
    for (script, expected) in [
        ("return redis.call('set', 'a', 1)", OOM),
        ("return redis.call('get', 'a')", "$3\r\n123"),
        ("#!lua\nreturn 1", OOM),
        ("#!lua flags=no-writes\nreturn 1", ":1"),
        ("#!lua flags=allow-oom\nreturn redis.call('set', 'a', 12)", "+OK"),
        ("#!lua flags=allow-oom\nreturn redis.call('set', 'c', 1)", OOM),
        ("redis.call('del', 'b') return redis.call('set', 'a', 1)", "+OK"),
    ] {
        let words = ["EVAL", script, "0"].map(Vec::from);
        node.0.send(0, &encoded(&words));
        node.0.run();
        let reply = String::from_utf8(node.0.receive(0).unwrap()).unwrap();
        assert!(reply.starts_with(expected), "{script}: {reply}");
    }
    assert_eq!(node.ask("CONFIG SET maxmemory 0;SET c 1"), "OK OK");
    node.check_replica(&saved);
}

#[test]
fn native_writes_evict_but_never_a_leased_key() {
    let nodes = Nodes::start(1);
    let clerk = Clerk::connect([nodes.address(0).to_string()]).unwrap();
    let (mut client, mut subscriber) = (nodes.client(0), nodes.client(0));
    subscriber.ask("SUBSCRIBE __keyevent@0__:evicted");
    clerk.set_quota(Quota::Bytes(QUOTA)).unwrap();
    client.ask("CONFIG SET maxmemory-policy allkeys-lru");
    let lease = clerk.lease(std::time::Duration::from_secs(600)).unwrap();
    let (leased, value) = (Life::Lease(lease.id()), "x".repeat(30_000));
    clerk.put_with("lock", "holder", leased).unwrap();
    for number in 0..20 {
        clerk.put(format!("page{number}"), value.clone()).unwrap();
    }
    assert_eq!(client.ask("EXISTS lock"), ":1\r\n", "the leased key is gone");
    assert!(subscriber.answer().contains("\npage"));
    let put = |number| clerk.put_with(format!("leased{number}"), value.clone(), leased);
    let error = (0..20).find_map(|number| put(number).err()).unwrap();
    assert!(error.is_store_full(), "{error}");
    assert_eq!(client.ask("DBSIZE"), ":9\r\n", "only leased keys are left");
    client.wait_for("INFO stats", "evicted_keys:20\r\n");
}

#[test]
fn the_settings_are_replicated_and_need_an_administrator() {
    let nodes = Nodes::start(3);
    let admin = common::add_users(nodes.address(0));
    admin.set_quota(Quota::Bytes(5 << 20)).unwrap();
    let logged_in = |place, user: &str| {
        let mut client = nodes.client(place);
        client.ask(&format!("AUTH {user} {user}'s"));
        client
    };
    let set = "CONFIG SET maxmemory 2m maxmemory-policy Volatile-TTL";
    assert!(logged_in(0, "ann").ask(set).starts_with("-NOPERM"));
    let mut client = logged_in(1, "admin");
    for bad in ["maxmemory -1", "maxmemory 1tb", "maxmemory-policy lru"] {
        let reply = client.ask(&format!("CONFIG SET {bad}"));
        assert!(reply.starts_with("-ERR CONFIG SET failed"), "{reply}");
    }
    assert_eq!(client.ask(set), "+OK\r\n");
    for place in 0..3 {
        let mut other = logged_in(place, "ann");
        let settings = other.ask("CONFIG GET maxmemory maxmemory-policy");
        assert!(settings.contains("\n2000000\r") && settings.contains("\nvolatile-ttl\r"));
        other.wait_for("INFO memory", "maxmemory_policy:volatile-ttl\r\n");
    }
    assert_eq!(client.ask("CONFIG SET maxmemory 0"), "+OK\r\n");
    client.wait_for("CONFIG GET maxmemory", "\n5242880\r");
    client.ask("CONFIG SET maxmemory 1mb");
    admin.set_quota(Quota::Bytes(3_000_000)).unwrap();
    client.wait_for("CONFIG GET maxmemory", "\n3000000\r");
}

#[test]
fn older_cluster_versions_have_no_eviction_policy() {
    for version in [4, 5] {
        let mut store = OldStore::at_cluster_version(version);
        let reply = store.ask("setmemory maxmemory-policy allkeys-lru");
        assert!(reply.contains("cluster version"), "{reply}");
    }
}
