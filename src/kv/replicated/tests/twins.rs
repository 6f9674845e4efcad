//! A defragmentation and a rollback leave no trace. The oracle is a replica that has had neither.
//!
//! The indexes of deadlines are in no digest, so each test also lets everything expire.

use super::client::{Client, job, leased};
use super::*;
use crate::kv::data::key::MAX_PACKED;
use crate::raft::tests::dice::Dice;

/// Each key's first letter stands for its type. `#` is the rest of its name, and `@` a TTL.
const WRITES: [&str; 18] = [
    "SET s# v",
    "SET s# v PX @",
    "SETRANGE s# 300 v",
    "APPEND s# v",
    "PEXPIRE s# @",
    "PERSIST s#",
    "DEL s# h#",
    "HSET h# f v g v; HPEXPIRE h# @ FIELDS 1 f",
    "HSET h# f v g v; HPEXPIRE h# @ FIELDS 1 g",
    "HPERSIST h# FIELDS 1 f",
    "PEXPIRE h# @",
    "COPY h# c# DB 2 REPLACE",
    "RPUSH l# @; PEXPIRE l# @",
    "SADD m# @",
    "ZADD z# @ @",
    "XADD x# * f v",
    "DEL e#",
    "SWAPDB 1 2",
];

/// Keys are stored inline, packed or shared, depending on their length.
const KEY_LENGTHS: [usize; 5] = [1, 40, MAX_PACKED, MAX_PACKED + 1, 200];

fn random_write(dice: &mut Dice) -> String {
    let name = "n".repeat(dice.pick(&KEY_LENGTHS) - 1);
    let ttl_ms = 1000 * (1 + dice.below(4));
    dice.pick(&WRITES).replace('#', &name).replace('@', &ttl_ms.to_string())
}

/// Not a clone of another, because a defragmentation skips shared values.
fn filled(seed: u64) -> Client {
    let mut dice = Dice::new(seed);
    let mut client = Client::newest();
    let lease = client.grant(0).unwrap();
    for len in KEY_LENGTHS {
        let key = format!("e{}", "n".repeat(len - 1));
        client.run(leased(&key, "v", lease)).unwrap();
    }
    for _ in 0..60 {
        let line = random_write(&mut dice);
        let reply = client.execute(job(dice.pick(&[0, 1]), &line));
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
    client
}

/// The state that is derived from the keys of each database.
fn indexes(client: &Client) -> Vec<String> {
    let stores = client.replica.kv.keyspace.all();
    Vec::from_iter(stores.map(|store| {
        let deadlines = &store.details().unwrap().deadlines;
        let leases = deadlines.leases_from(0).map(|(_, it)| it.keys.len());
        let counts = [deadlines.keys(), deadlines.leased_keys(), leases.sum::<usize>()];
        let times = [deadlines.first(), deadlines.mean_end()];
        let hash = deadlines.due_hash(u64::MAX);
        format!("{} {counts:?} {times:?} {hash:?}", store.usage())
    }))
}

fn assert_expire_alike(client: &mut Client, twin: &mut Client, fault: &str) {
    for time_ms in [1001, 2001, 3001, 4001, 10_001] {
        for replica in [&mut client.replica, &mut twin.replica] {
            replica.at.time_ms = time_ms;
            replica.apply(&Command::Expire);
        }
        assert_eq!(indexes(client), indexes(twin), "{fault} at {time_ms} ms");
    }
    assert_eq!(client.replica.kv.keyspace.first_deadline(), None);
    assert_eq!(client.replica.kv.digest(), twin.replica.kv.digest());
    client.restart();
}

#[test]
fn a_defragmentation_between_writes_changes_no_key_and_no_deadline() {
    const FAULT: &str = "a defragmentation has changed a deadline";
    for seed in 0..4 {
        let mut dice = Dice::new(100 + seed);
        let mut client = filled(seed);
        let mut twin = filled(seed);
        // These values are moved in steps of their own.
        let items = String::from_iter((0..100).map(|it| format!(" {it:0100}")));
        let mut line = format!("SETRANGE rope 20000 v; APPEND rope w; RPUSH list{items}");
        let mut passes = 0;
        while passes < 2 {
            let database = dice.pick(&[0, 1]);
            assert_eq!(client.execute(job(database, &line)), twin.execute(job(database, &line)));
            for _ in 0..dice.below(24) {
                passes += u32::from(!client.replica.kv.defragment());
            }
            assert_eq!(indexes(&client), indexes(&twin), "{FAULT}");
            line = random_write(&mut dice);
        }
        assert_eq!(client.contents(), twin.contents());
        assert_expire_alike(&mut client, &mut twin, FAULT);
    }
}

#[test]
fn a_refused_transaction_changes_no_key_and_no_deadline() {
    const FAULT: &str = "a rollback has left a trace";
    const TOO_LARGE: &str = "SETRANGE one 40000 v; COPY one two; COPY one three";
    for seed in 0..4 {
        let mut dice = Dice::new(100 + seed);
        let mut client = filled(seed);
        client.set_quota(100_000);
        let mut twin = client.clone();
        // A journal changes its form twice as it grows.
        for len in [1, 2, 4, 8, 16, 32] {
            let mut lines = Vec::from_iter((0..len).map(|_| random_write(&mut dice)));
            lines.extend(dice.chance(200).then(|| "FLUSHDB".to_string()));
            lines.push(TOO_LARGE.into());
            let reply = client.execute(job(dice.pick(&[0, 1]), &lines.join(";")));
            assert!(reply.starts_with("-OOM"), "{reply}");
            twin.redis("DEL missing");
            assert_eq!(indexes(&client), indexes(&twin), "{FAULT}");
            // This also replaces the reply that the session keeps.
            let line = random_write(&mut dice);
            assert_eq!(client.redis(&line), twin.redis(&line));
        }
        assert_eq!(client.contents(), twin.contents());
        assert_expire_alike(&mut client, &mut twin, FAULT);
    }
}
