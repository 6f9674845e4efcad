//! During a mass expiry, a Redis write deletes overdue data in proportion to what it adds.

use super::client::*;
use super::*;
use crate::kv::redis::request::Job;
use crate::raft::tests::dice::Dice;

/// Ways to create an item `#` that expires: a key, a field of a large hash, and a small hash.
const KINDS: [&str; 3] = [
    "SET # value PX 5",
    "HSET h kept v # value; HPEXPIRE h 5 FIELDS 1 #",
    "HSET # f value; HPEXPIRE # 5 FIELDS 1 f",
];

fn create(kind: &str, numbers: std::ops::Range<u64>) -> String {
    Vec::from_iter(numbers.map(|it| kind.replace('#', &format!("item{it:05}")))).join(";")
}

fn with_backlog(version: u32, database: u8, kind: &str) -> Client {
    let mut client = Client::at_version(version);
    client.redis("SET neighbour 1");
    client.execute(job(database, &create(kind, 0..600)));
    client.replica.at.time_ms += 10;
    client
}

/// Runs the commands in a script, or else directly.
fn run(client: &mut Client, database: u8, line: &str, is_script: bool) {
    let reply = if is_script && cfg!(feature = "lua") {
        let call = |it: &str| format!("redis.call('{}') ", it.trim().replace(' ', "','"));
        let script = String::from_iter(line.split(';').map(call));
        let job = Job::single(database, vec!["EVAL".into(), script.into(), "0".into()]);
        let request = client.principal.with_header(&client.numbers().command(&body(job)));
        let at = At { index: client.replica.at.index + 1, ..client.replica.at };
        let effects = client.replica.kv.evaluate(at, &request);
        shown(&client.replica.apply_encoded(&effects))
    } else {
        client.execute(job(database, line))
    };
    assert!(reply.starts_with(['+', ':', '$']), "{reply}");
}

#[test]
fn from_version_8_a_write_that_adds_nothing_leaves_the_backlog_to_the_leader() {
    for (database, kind) in (0..).zip(KINDS) {
        for version in [7, 8] {
            let mut client = with_backlog(version, database, kind);
            for is_script in [false, true] {
                let before = client.usage();
                run(&mut client, 0, "INCR neighbour", is_script);
                assert_eq!(client.usage() == before, version == 8, "{kind}");
            }
        }
    }
}

#[test]
fn redis_writes_cannot_outrun_expiry() {
    for (seed, kind) in (0..).zip(KINDS) {
        let mut dice = Dice::new(seed);
        let mut client = with_backlog(cluster_version::NEWEST, 0, kind);
        let before = client.usage();
        for round in 10..50 {
            let first = 100 * round;
            let line = create(kind, first..first + dice.pick(&[1, 10, 70]));
            run(&mut client, dice.pick(&[0, 1]), &line, dice.chance(500));
            client.replica.at.time_ms += 10;
            assert!(client.usage() < before, "expiry falls behind: {kind}");
        }
        assert!(client.usage() < before / 2, "expiry falls behind: {kind}");
    }
}

#[test]
fn overdue_keys_make_room_for_a_write_to_a_full_store() {
    let mut client = with_backlog(cluster_version::NEWEST, 0, KINDS[0]);
    client.set_quota(client.usage());
    assert_eq!(client.redis("SET new value"), "+OK");
}

#[test]
fn the_databases_share_one_step_of_expiry() {
    let mut client = Client::newest();
    for database in 0..4 {
        client.execute(job(database, &create(KINDS[0], 0..200)));
    }
    client.replica.at.time_ms += 10;
    client.restart();
    client.replica.apply(&Command::Expire);
    let left = client.replica.kv.keyspace.all().map(|store| store.len());
    assert_eq!(Vec::from_iter(left), [200 - 128; 4]);
}
