//! Which writes let the history grow, under generated mixes of protocols in virtual time.

use super::client::{Client, all, body, job, leased, put, shown};
use super::*;
use crate::kv::etcd::request::{Keys, Request};
use crate::kv::policy::cluster_version::{V7_DATABASES, V8_ISOLATION};
use crate::kv::redis::request::Job;
use crate::kv::{Life, Step, Transaction, Watch};
use crate::memory::replicated::HISTORY;
use crate::raft::tests::dice::Dice;
use crate::testkit::scaled;

/// The size of the value that Redis clients copy.
const PAGE: usize = 500_000;
/// The longest that room lasts: ten minutes and one period.
const LASTS_MS: u64 = 660_000;

#[derive(Clone, Copy, Debug)]
enum Write {
    Redis,
    Script,
    Expiring,
    Evicted,
    Native(usize),
    Etcd(usize),
    Renewal,
    RolledBack,
}

fn cluster(cluster_version: u32) -> Client {
    let mut client = Client::new();
    client.replica.apply(&Command::Raise { cluster_version });
    client.replica.apply_encoded(&Kv::limit_memory(Some(4 << 30)).unwrap());
    client.redis(&format!("SETRANGE page {PAGE} v"));
    client.redis("setmemory maxmemory-policy volatile-ttl");
    client
}

/// Returns an upper bound on the credit that the write adds.
fn apply(client: &mut Client, write: Write) -> usize {
    match write {
        Write::Redis => assert_eq!(client.redis("COPY page copy REPLACE"), ":1"),
        Write::Script => {
            let script = "return redis.call('COPY', 'page', 'copy', 'REPLACE')";
            let words = ["EVAL", script, "0"].map(Into::into).into();
            let request = client.numbers().command(&body(Job::single(0, words)));
            let at = At { index: client.replica.at.index + 1, ..client.replica.at };
            let effects = client.replica.kv.evaluate(at, &request);
            assert_eq!(shown(&client.replica.apply_encoded(&effects)), ":1");
        }
        Write::Expiring => {
            client.redis("COPY page brief; PEXPIRE brief 1");
            client.replica.at.time_ms += 5;
            client.replica.apply(&Command::Expire);
            assert_eq!(client.replica.read("brief"), None);
        }
        Write::Evicted => {
            client.redis("COPY page cached; EXPIRE cached 1000");
            client.set_quota(client.usage());
            let key = format!("new/{}", client.revision());
            client.run(put(&key, "v")).unwrap();
            assert_eq!(client.replica.read("cached"), None);
            client.set_quota(1 << 30);
            return 1000;
        }
        Write::Native(len) => {
            let key = format!("native/{len}").into();
            let value = vec![0; len].into();
            let session = client.replica.open();
            client.replica.apply(&numbered(session, 1, 1, Op::Put { key, value }));
            return len + 1000;
        }
        Write::Etcd(len) => {
            client.run(put(&format!("etcd/{len}"), vec![0; len])).unwrap();
            return len + 1000;
        }
        Write::Renewal => {
            let lease = client.grant(0).unwrap();
            client.send(Request::Renew(vec![lease])).unwrap();
        }
        Write::RolledBack => {
            let steps = vec![put("page", "v"), leased("k", "v", 1 << 40)];
            client.run(all(steps)).unwrap_err();
        }
    }
    0
}

/// Runs a Redis load beside other writes. Fails if the history outgrows their credit.
fn run_mix(cluster_version: u32, seed: u64) -> Result<(), String> {
    use Write::*;
    let mut dice = Dice::new(seed);
    let mut client = cluster(cluster_version);
    client.run(put("quiet", "v")).unwrap();
    let quiet_from = client.revision() + 1;
    let mut restored = client.clone();
    let restore_at = dice.below(60);
    let mut credits = Vec::new();
    let mut loads = vec![Redis, Expiring, Evicted];
    loads.extend(cfg!(feature = "lua").then_some(Script));
    let len = dice.pick(&[100, 10_000, 200_000]);
    let others = [Native(len), Etcd(len), Etcd(1), Renewal, RolledBack];
    let redis_share = dice.pick(&[600, 900]);
    let pause_ms = dice.pick(&[10, 10_000, 30_000]);
    for step in 0..120 {
        let is_redis = dice.chance(redis_share);
        let write = dice.pick(if is_redis { &loads[..] } else { &others[..] });
        let now_ms = client.replica.at.time_ms + dice.below(pause_ms);
        let before = client.replica.gauge("change_bytes");
        if step == restore_at {
            restored.restart();
        }
        client.replica.at.time_ms = now_ms;
        restored.replica.at.time_ms = now_ms;
        apply(&mut restored, write);
        credits.push((now_ms, apply(&mut client, write) as u64));
        credits.retain(|(time_ms, _)| time_ms + LASTS_MS >= now_ms);
        let allowed = HISTORY + 1000 + credits.iter().map(|(_, bytes)| bytes).sum::<u64>();
        let bytes = client.replica.gauge("change_bytes");
        assert_eq!(restored.replica.gauge("change_bytes"), bytes, "seed {seed}");
        // The history gives expired credit back in steps.
        if bytes > allowed && bytes >= before {
            return Err(format!("seed {seed}: {bytes} of {allowed} bytes after {write:?}"));
        }
    }
    let snapshot = client.replica.encoded();
    assert!(snapshot == restored.replica.encoded(), "seed {seed}");
    let most = client.replica.gauge("change_bytes") + client.usage() + (64 << 10);
    assert!(snapshot.len() as u64 <= most, "seed {seed}");
    restored.replica.kv = client.replica.kv.restore(&mut &snapshot[..]).unwrap();
    for node in [client, restored] {
        assert_eq!(node.watch(Watch::key("quiet", quiet_from)), None);
        assert!(!node.is_canceled(&Keys::one("quiet"), quiet_from));
    }
    Ok(())
}

#[test]
fn the_history_stays_within_its_size_and_its_credit() {
    for seed in 0..scaled(2, 16) {
        assert_eq!(run_mix(V8_ISOLATION, seed), Ok(()), "room without credit");
    }
}

#[test]
fn at_cluster_version_7_redis_writes_grow_the_history() {
    assert!(run_mix(V7_DATABASES, 0).is_err());
}

#[test]
fn kubernetes_keeps_five_minutes_across_the_raise_and_beside_redis_clients() {
    let mut client = cluster(V7_DATABASES);
    client.execute(job(1, &format!("SETRANGE page {PAGE} v")));
    for second in (0..1500).step_by(10) {
        client.replica.at.time_ms = second * 1000;
        if second == 310 {
            client.replica.apply(&Command::Raise { cluster_version: V8_ISOLATION });
            client.restart();
        }
        apply(&mut client, Write::Etcd(800_000));
        for _ in 0..5 {
            assert_eq!(client.execute(job(1, "COPY page copy REPLACE")), ":1");
        }
        if second > 700 {
            apply(&mut client, Write::Redis);
        }
        let age = client.replica.gauge("history_age_seconds");
        assert!(age >= second.min(300), "{age} s of history at {second} s");
    }

    // Only a trickle of puts remains, so the room expires.
    for _ in 0..LASTS_MS / 10_000 + 10 {
        client.replica.at.time_ms += 10_000;
        apply(&mut client, Write::Etcd(1));
        apply(&mut client, Write::Redis);
    }
    assert!(client.replica.gauge("change_bytes") < HISTORY + 100_000);
}

#[test]
fn the_expiry_of_a_lease_adds_credit_and_that_of_a_hash_field_does_not() {
    let mut client = cluster(V8_ISOLATION);
    let lease = client.grant(0).unwrap();
    client.run(leased("event", vec![0; PAGE], lease)).unwrap();
    client.redis("HSET hash a 1; HEXPIRE hash 1 FIELDS 1 a");
    let mut expire_at = |time_ms| {
        client.replica.at.time_ms = time_ms;
        client.replica.apply(&Command::Expire);
        let history = &client.replica.kv.keyspace.db0.details().unwrap().history;
        (client.replica.gauge("keys"), history.limit(0))
    };
    let (keys, room) = expire_at(0);
    assert_eq!(expire_at(2000), (keys - 1, room));
    assert!(expire_at(11_000).1 > room + PAGE);
}

#[test]
fn native_puts_add_credit_for_the_end_of_their_ttls_once() {
    let mut client = cluster(V8_ISOLATION);
    let session = client.replica.open();
    for seq in 1..=50 {
        let put = Step::Put { key: "k".into(), value: vec![0; PAGE].into(), life: Life::For(500) };
        let append = Step::Append { key: "k".into(), value: "v".into() };
        let transaction = Transaction { then: vec![put, append], ..Transaction::default() };
        client.replica.apply(&numbered(session, seq, seq, Op::Transact(transaction)));
        client.replica.at.time_ms += 1000;
        client.replica.apply(&Command::Expire);
    }
    let history = &client.replica.kv.keyspace.db0.details().unwrap().history;
    assert!(history.bytes() > 50 * PAGE, "changes were dropped");
    assert!(history.limit(0) <= history.bytes(), "room without credit");
}
