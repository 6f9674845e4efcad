//! The cluster's clock, while the wall clocks of the nodes differ.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::SystemTime;

use raftkv::kv::{Kv, Limits, Maintenance, Reply};
use raftkv::machine::{At, StateMachine};
use raftkv::node::Config;
use raftkv::storage::SimDisk;
use raftkv::testkit::{HookedDisk, RedisNode, RedisRequest};

use crate::common::{Nodes, wait_until};

const HOUR: i64 = 3_600_000;
/// How far a time may be off on a busy machine. Every skew here is much larger.
const SLACK: i64 = 60_000;

/// The time of a correct node. It is a day ahead, so that it differs from the time in requests.
fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 + 24 * HOUR
}

/// Three nodes whose wall clocks are off by so many milliseconds, which the test can change.
fn skewed(skews: [i64; 3]) -> (Nodes, [Arc<AtomicI64>; 3]) {
    let skews = skews.map(|it| Arc::new(AtomicI64::new(it)));
    let start = |config: Config| {
        let skew = skews[config.id as usize - 1].clone();
        let clock = move || (now_ms() + skew.load(Ordering::SeqCst)) as u64;
        let disk = Arc::new(HookedDisk::with_clock(SimDisk::new(config.id), clock));
        raftkv::testkit::server::start_with(config, Kv::new(Limits::default()), |_| Ok(disk))
    };
    (Nodes::start_as(3, |_| {}, start), skews)
}

/// The numbers in a reply, with the two parts of a stream id as two.
fn numbers(reply: &str) -> Vec<i64> {
    assert!(!reply.starts_with('-'), "{reply}");
    let words = reply.split(['\r', '\n', ':', '-']);
    words.filter_map(|word| word.parse().ok()).collect()
}

fn time_us(reply: &str) -> i64 {
    let parts = numbers(reply);
    parts[0] * 1_000_000 + parts[1]
}

#[test]
fn one_wrong_clock_changes_no_time_even_at_the_leader() {
    let (cluster, _) = skewed([HOUR, 0, -HOUR]);
    let mut last = 0;
    for leader in [0, 2, 1] {
        cluster.make_leader(leader);
        for mut client in (0..3).map(|place| cluster.client(place)) {
            let scripted =
                cfg!(feature = "lua").then(|| client.eval("return redis.call('TIME')", "0"));
            for time in scripted.iter().chain([&client.ask("TIME")]).map(|it| time_us(it)) {
                assert!((time / 1000 - now_ms()).abs() < SLACK, "TIME is not the majority's");
                assert!(time >= last, "the time goes back");
                last = time;
            }
            let id = numbers(&client.ask("XADD stream * f v"))[0];
            assert!((id - now_ms()).abs() < SLACK, "stream id {id}");
            client.ask(&format!("SET lock x PXAT {}", now_ms() + HOUR / 2));
            let left = numbers(&client.ask("PTTL lock"))[0];
            assert!((left - HOUR / 2).abs() < SLACK, "TTL {left}");
        }
    }
    let skew = || cluster.nodes[1].status().gauge("clock_skew_ms").unwrap() as i64;
    wait_until("no skew is reported", || (skew() - HOUR).abs() < SLACK);
}

#[test]
fn the_clock_follows_a_majority_forward_and_back() {
    let (cluster, skews) = skewed([0; 3]);
    let mut client = cluster.client(2);
    client.ask("SET key x EX 600");
    for skew in [HOUR, 0] {
        for clock in &skews[..2] {
            clock.store(skew, Ordering::SeqCst);
        }
        wait_until("the clock does not follow the majority", || {
            (time_us(&client.ask("TIME")) / 1000 - now_ms() - skew).abs() < SLACK
        });
        assert_eq!(client.ask("EXISTS key"), ":1\r\n");
    }
}

#[test]
fn absolute_times_are_exact_and_the_clock_is_replicated() {
    let mut kv = RedisNode::new(Limits::default()).unwrap().store().clone();
    let apply = |kv: &mut Kv, time_ms, command: &bytes::Bytes| {
        let index = kv.last().index + 1;
        kv.apply(At { index, time_ms }, command)
    };
    let ask = |kv: &Kv, now_ms, words: &[&str]| {
        let query = RedisRequest::new(0, words).unwrap().query().unwrap();
        let reply = RedisRequest::reply(&kv.query(now_ms, &query)).unwrap();
        String::from_utf8(reply).unwrap()
    };
    apply(&mut kv, 0, &Kv::set_unix_clock(5_000_000, false).unwrap());
    apply(&mut kv, 0, &Kv::set_unix_clock(4_000_000, false).unwrap());
    let forged = Maintenance::Clock { offset_ms: 0, may_go_back: true };
    assert!(matches!(apply(&mut kv, 0, &forged.to_bytes()), Reply::Denied(_)));
    apply(&mut kv, 0, &raftkv::kv::Command::OpenSession.to_bytes());
    let session = kv.revision();
    let set = RedisRequest::new(0, &["SET", "key", "x", "PXAT", "5012345"]).unwrap();
    for seq in 1..=2 {
        apply(&mut kv, 7, &set.command(session, seq));
    }
    let mut bytes = Vec::new();
    Kv::write_snapshot(&kv.snapshot(), &mut bytes).unwrap();
    let restored = kv.restore(&mut &bytes[..]).unwrap();
    assert_eq!(restored.digest(), kv.digest());
    assert_eq!(time_us(&ask(&restored, 7, &["clock"])), 5_000_007_002);
    assert_eq!(ask(&restored, 345, &["PTTL", "key"]), ":12000\r\n");
    assert_eq!(ask(&restored, 999, &["PEXPIRETIME", "key"]), ":5012345\r\n");
}
