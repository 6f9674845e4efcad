//! Every destructive command is undone by the steps of docs/operate/recovery.md. A seed draws the
//! keys and the order of the mistakes. What a Redis client reads must be the same afterwards,
//! and the work of other applications must stay as it is.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use raftkv::kv::{Life, MAX_DELETED};
use raftkv::testkit::scaled;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::pipes::shell;
use super::{refused, said};
use crate::common::processes::Cluster;
use crate::common::{http, resp};
use crate::processes::undo::last_id;

const PAGE: &str = include_str!("../../../docs/operate/recovery.md");

/// What `kvcli undo` is for.
const DELETED: &str = "a range was deleted";
/// The rows of the page's table.
const NAMED: &str = "keys were deleted by name, as with `SCAN` and `UNLINK`";
const CHANGED: &str = "keys were swapped or overwritten";
const REVOKED: &str = "a lease was revoked";
const LIBRARIES: &str = "libraries were deleted or replaced";

#[derive(Clone, Copy, Debug)]
enum Mistake {
    Shell(&'static str),
    /// Commands, separated by `;`.
    Redis(&'static str),
    /// A request and its body.
    Http(&'static str, &'static str),
    Library,
}

use Mistake::{Http, Library, Redis, Shell};

/// In etcd's JSON, `YS8=` is `a/`, `YTA=` is `a0`, and `AA==` is a zero byte.
#[rustfmt::skip]
const MISTAKES: &[(Mistake, &str)] = &[
    (Redis("FUNCTION FLUSH"), LIBRARIES),
    (Redis("SWAPDB 0 1"), CHANGED),
    (Http("POST /v3/kv/deleterange", r#"{"key":"YS8=","range_end":"YTA="}"#), DELETED),
    (Http("DELETE /keys/a/0", ""), NAMED),
    (Shell("kvcli delete --all"), DELETED),
    (Shell("kvcli --db 1 delete --prefix a/"), DELETED),
    (Shell("kvcli txn clear b/ and clear a/"), DELETED),
    (Shell("kvcli delete a/0 a/1 a/2"), NAMED),
    (Shell("kvcli restore first.backup"), CHANGED),
    (Library, DELETED),
    (Redis("SELECT 1;FLUSHDB ASYNC"), DELETED),
    (Redis("UNLINK a/0 a/1"), NAMED),
    (Redis("MULTI;SET new v;FLUSHALL;SET a/1 v;EXEC"), CHANGED),
    (Redis("EVAL redis.call('FLUSHDB') 0"), DELETED),
    (Redis("FCALL wipe 0"), DELETED),
    (Redis("FUNCTION DELETE tools"), LIBRARIES),
    (Redis("FUNCTION LOAD REPLACE #!lua\tname=tools\nredis.register_function('f',function()end)"),
        LIBRARIES),
    (Http("POST /v3/kv/deleterange", r#"{"key":"AA==","range_end":"AA=="}"#), DELETED),
    (Http("POST /v3/kv/txn",
        r#"{"success":[{"request_delete_range":{"key":"YS8=","range_end":"AA=="}}]}"#), DELETED),
];

/// Mistakes that take several log entries, and the database that has enough keys for that.
const LARGE_MISTAKES: [(Mistake, u8); 3] = [
    (Shell("kvcli delete --prefix a/"), 0),
    (Shell("kvcli --db 1 delete --all"), 1),
    (Redis("FLUSHALL"), 1),
];

const BULK: &str = "a/bulk/";

fn write_bulk(cluster: &Cluster, database: u8, count: usize) {
    for keys in Vec::from_iter(0..count).chunks(500) {
        let pairs = String::from_iter(keys.iter().map(|key| format!(" {BULK}{key} v")));
        redis(cluster, &format!("SELECT {database};MSET{pairs}"));
    }
}

fn redis(cluster: &Cluster, commands: &str) {
    let mut client = cluster.redis(1);
    for command in commands.split(';') {
        let words = Vec::from_iter(command.split(' ').map(|it| it.replace('\t', " ")));
        let reply = client.call(&words);
        assert!(!reply.starts_with('-'), "{command:.80}: {reply}");
    }
}

/// Writes keys of several types, some with a TTL.
fn write(cluster: &Cluster, random: &mut ChaCha8Rng) {
    let mut commands = String::from("MULTI");
    for database in 0..2 {
        commands += &format!(";SELECT {database}");
        for key in 0..7 {
            commands += &format!(";SET a/{key} {}", random.next_u64());
        }
        let kinds = ["HSET", "RPUSH", "SADD", "ZADD"];
        let kind = kinds[random.next_u32() as usize % kinds.len()];
        let key = format!("{}/{kind}", ["a", "b"][random.next_u32() as usize % 2]);
        commands += &format!(";{kind} {key} 1 m{}", random.next_u32());
        commands += &format!(";EXPIRE a/{} 9000", random.next_u32() % 7);
    }
    redis(cluster, &(commands + ";EXEC"));
}

fn contents(cluster: &Cluster) -> BTreeMap<String, Vec<u8>> {
    let mut client = cluster.redis(1);
    let mut all = BTreeMap::new();
    all.insert("libraries".into(), client.ask("FUNCTION LIST WITHCODE").into_bytes());
    for database in 0..2 {
        client.ask(&format!("SELECT {database}"));
        let keys = resp::strings(&client.ask("KEYS *"));
        all.insert(format!("{database} has {} keys", keys.len()), Vec::new());
        for key in keys.iter().filter(|key| !key.starts_with(BULK)) {
            let expires = client.ask(&format!("TTL {key}")) != ":-1\r\n";
            client.send(&format!("DUMP {key}"));
            all.insert(format!("{database} {key} expires={expires}"), client.read().unwrap());
        }
    }
    all
}

/// The `index` of each audit record of a destructive command in this part of a node's log.
fn indexes(log: &str) -> Vec<u64> {
    let events = ["event=flush", "event=delete", "event=function", "event=restore"];
    let records = log.lines().filter(|line| events.iter().any(|it| line.contains(it)));
    let fields = records.flat_map(|line| line.split(' '));
    fields.filter_map(|it| it.strip_prefix("index=")?.parse().ok()).collect()
}

/// The log of node 1. It is written in order, so a record of our own shows that it is complete.
fn log(cluster: &Cluster) -> String {
    let read = || fs::read_to_string(cluster.log(1)).unwrap();
    let bytes = (64 << 20) + read().len();
    redis(cluster, &format!("CONFIG SET maxmemory {bytes}"));
    cluster.await_that("the record", || read().contains(&format!("maxmemory={bytes}")));
    read()
}

/// Makes the mistake, and finds its entry as the page says.
fn commit(cluster: &Cluster, mistake: Mistake) -> u64 {
    let known = indexes(&log(cluster)).len();
    match mistake {
        Shell(line) => drop(said(&mut shell(cluster, line))),
        Redis(commands) => redis(cluster, commands),
        Http(request, body) => {
            let answer = http::ask(cluster.address(1), request, &[], body);
            assert!(answer.status < 300, "{}", answer.text());
        }
        Library => assert!(cluster.clerk().delete_prefix("a/").unwrap() > 0),
    }
    if format!("{mistake:?}").contains("a/0") {
        let listed = said(&mut shell(cluster, "kvnode inspect \"$DATA\" --key a/0 | tail -n 1"));
        return listed.split(' ').next().unwrap().parse().unwrap();
    }
    let mut named = indexes(&log(cluster)).split_off(known);
    named.dedup();
    assert_eq!(named.len(), 1, "the records of {mistake:?} name {named:?}");
    named[0]
}

/// The databases and the prefix in the audit record of an entry.
fn scope(cluster: &Cluster, index: u64, mistake: Mistake, row: &str) -> (String, String) {
    let log = log(cluster);
    let record = log.lines().find(|it| indexes(it) == [index]).unwrap_or("db=0");
    let field = |name| record.split(' ').find_map(|it| it.strip_prefix(name));
    let database = field("db=").filter(|_| row != CHANGED && !record.contains("flushall"));
    // The range of etcd's transaction has a start, but no end.
    let prefix = field("start=").filter(|_| !format!("{mistake:?}").contains("kv/txn"));
    (database.unwrap_or("0 1").into(), prefix.unwrap_or("").into())
}

/// The commands of this row of the page.
fn undo(cluster: &Cluster, index: u64, row: &str, databases: &str) -> Command {
    if row == DELETED {
        let listed = format!("mkdir -p \"$TMPDIR\"; kvcli undo | grep '^id={index} '");
        let undo = format!("kvcli undo {index} --db $db --leased --yes || exit");
        return shell(cluster, &format!("{listed} && for db in {databases}; do {undo}; done"));
    }
    let row = PAGE.lines().find_map(|it| it.strip_prefix(&format!("| {row} |"))).unwrap();
    let mut script = format!(
        "mkdir -p \"$TMPDIR\"; file=earlier.backup; rm -f $file; kvcli backup $file --before-index {index}"
    );
    for step in row.replace("\\|", "|").split('`').skip(1).step_by(2) {
        if step.contains("$prefix") {
            script += &format!(" && db=0 && prefix=a/ && {step}");
        } else if step.contains("$db") {
            script += &format!(" && for db in {databases}; do {step} || exit; done");
        } else {
            script += &format!(" && {step}");
        }
    }
    shell(cluster, &script)
}

#[test]
fn every_destructive_command_is_undone_by_the_steps_of_the_manual() {
    let seed = std::env::var("RAFTKV_SEED").map_or(1, |it| it.parse().unwrap());
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let cluster = Cluster::start_newest(1, &[]);
    let clerk = cluster.clerk();
    let lease = clerk.grant(std::time::Duration::from_secs(9000)).unwrap();
    write(&cluster, &mut random);
    redis(&cluster, "SET obsolete v;SELECT 2;SET later 0");
    cluster.back_up("first.backup");
    let wipe = "redis.register_function('wipe',function()redis.call('FLUSHALL')end)";
    redis(&cluster, &format!("DEL obsolete;FUNCTION LOAD #!lua\tname=tools\n{wipe}"));
    let mut mistakes = MISTAKES[..scaled(4, MISTAKES.len())].to_vec();
    mistakes.sort_by_cached_key(|_| random.next_u64());
    let mut check = |mistake: Mistake, row: &str| {
        write(&cluster, &mut random);
        // SWAPDB refuses to move a key with a lease.
        let life = match mistake {
            Redis("SWAPDB 0 1") => Life::UntilDeleted,
            _ => Life::Lease(lease),
        };
        clerk.put_with("a/leased", "v", life).unwrap();
        let leased = clerk.lease_keys(lease).unwrap();
        let before = contents(&cluster);
        redis(&cluster, "SET lock held;SELECT 2;RPUSH jobs finished");
        let index = commit(&cluster, mistake);
        let (databases, prefix) = scope(&cluster, index, mistake, row);
        redis(&cluster, "DEL lock;SELECT 2;LPOP jobs");
        assert!(contents(&cluster) != before, "{mistake:?} has no effect");
        redis(&cluster, &format!("SELECT 2;SET later {index}"));
        let mut worker = cluster.redis(1);
        worker.ask("SELECT 2");
        std::thread::scope(|scope| {
            let mut command = undo(&cluster, index, row, &databases);
            let undoing = scope.spawn(move || said(&mut command));
            while !undoing.is_finished() {
                assert_eq!(worker.ask("RPUSH jobs new"), ":1\r\n", "{mistake:?}");
                assert_eq!(worker.ask("LPOP jobs"), resp::bulk("new"));
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
        });
        assert_eq!(worker.ask("LLEN jobs"), ":0\r\n", "{mistake:?}");
        let is_in_scope =
            [DELETED, CHANGED].contains(&row) && databases.contains('0') && prefix.is_empty();
        assert_eq!(clerk.delete("lock").unwrap(), is_in_scope, "{mistake:?}");
        let later = said(&mut shell(&cluster, "kvcli --db 2 get later"));
        assert_eq!(later.trim(), index.to_string(), "{row}: another database went back");
        let after = contents(&cluster);
        assert!(
            after == before,
            "seed {seed}: {mistake:?} leaves {:?} of {:?}",
            after.keys(),
            before.keys()
        );
        assert_eq!(clerk.lease_keys(lease).unwrap(), leased);
    };
    for (mistake, row) in mistakes {
        check(mistake, row);
    }
    for (mistake, database) in &LARGE_MISTAKES[..scaled(1, LARGE_MISTAKES.len())] {
        write_bulk(&cluster, *database, MAX_DELETED);
        // Restoring so many keys is slow, so a short run only compares the records of the steps.
        if scaled(false, true) {
            check(*mistake, DELETED);
        } else {
            commit(&cluster, *mistake);
        }
    }
}

#[test]
fn the_keys_of_a_revoked_lease_come_back_with_a_ttl() {
    let cluster = Cluster::start_newest(1, &[]);
    let clerk = cluster.clerk();
    let lease = clerk.grant(std::time::Duration::from_secs(9000)).unwrap();
    clerk.put_with("leased", "v", Life::Lease(lease)).unwrap();
    clerk.revoke(lease).unwrap();
    let find = "kvnode inspect \"$DATA\" --command revoke | tail -n 1";
    let listed = said(&mut shell(&cluster, find));
    let index: u64 = listed.split(' ').next().unwrap().parse().unwrap();
    said(undo(&cluster, index, REVOKED, "0").env("lease", lease.to_string()));
    let output = shell(&cluster, "kvcli restore earlier.backup --missing --leased").output();
    refused(&output.unwrap(), 0, "1 key is skipped");
    assert_eq!(clerk.get("leased").unwrap().unwrap(), "v");
}

#[test]
fn a_new_leader_names_the_first_entry_of_a_deletion_and_not_that_of_an_abandoned_one() {
    let mut cluster = Cluster::start_newest(3, &[]);
    write_bulk(&cluster, 0, 2 * MAX_DELETED + 1);
    let clerks = [cluster.clerk(), cluster.clerk()];
    for clerk in &clerks {
        let (_, has_more) = clerk.delete_some("a/".into(), Some("a0".into())).unwrap();
        assert!(has_more);
    }
    let logs = |cluster: &Cluster| {
        String::from_iter((1..=3).map(|id| fs::read_to_string(cluster.log(id)).unwrap()))
    };
    cluster.await_that("both records", || indexes(&logs(&cluster)).len() >= 2);
    let first = indexes(&logs(&cluster)).into_iter().max().unwrap();
    let leader = cluster.leader();
    cluster.kill([leader]).unwrap();
    clerks[1].delete_prefix("a/").unwrap();
    let done = "event=delete outcome=ok";
    cluster.await_that("the last record", || logs(&cluster).contains(done));
    let all = logs(&cluster);
    let record = all.lines().find(|it| it.contains(done)).unwrap();
    assert_eq!(indexes(record), [first]);
}

#[test]
fn a_restore_of_missing_keys_names_exactly_the_skipped_keys_that_differ() {
    let cluster = Cluster::start_newest(1, &[]);
    let kinds = ["SET @", "RPUSH @", "SADD @", "HSET @ f", "ZADD @ 1", "XADD @ 1-1 f"];
    let write = |name: &str, value: &str| {
        for (number, kind) in kinds.iter().enumerate() {
            let command = kind.replace('@', &format!("{name}-{number}"));
            redis(&cluster, &format!("SELECT {};{command} {value}", number % 2));
        }
    };
    for name in ["same", "other", "missing"] {
        write(name, "old");
    }
    cluster.back_up("earlier.backup");
    redis(&cluster, "FLUSHALL");
    write("same", "old");
    write("other", "new");
    for option in ["--dry-run", ""] {
        let line = format!("kvcli restore earlier.backup --missing {option} 2>&1");
        let text = said(&mut shell(&cluster, &line));
        let counts = ["is skipped", "key other-", "differs"].map(|it| text.matches(it).count());
        assert_eq!(counts, [kinds.len(); 3], "{text}");
    }
}

#[test]
fn a_restore_of_missing_keys_names_differing_collections_first_and_counts_the_unnamed() {
    const STRINGS: usize = 300;
    let cluster = Cluster::start_newest(1, &[]);
    let set_strings = |count: usize, value: &str| {
        let pairs = (0..count).map(|number| format!(" a{number} {value}"));
        redis(&cluster, &format!("MSET{}", String::from_iter(pairs)));
    };
    // The collection sorts after all strings.
    set_strings(STRINGS, "old");
    redis(&cluster, "SADD z old");
    cluster.back_up("earlier.backup");
    redis(&cluster, "SADD z new");

    // Returns how many keys are named.
    let restore_with_differing = |differing: usize| {
        set_strings(STRINGS, "old");
        set_strings(differing - 1, "new");
        let text = said(&mut shell(&cluster, "kvcli restore earlier.backup --missing 2>&1"));
        assert!(text.contains("key z is skipped"), "{text}");

        let named = text.matches("is skipped").count();
        match differing - named {
            0 => assert!(!text.contains("more skipped keys"), "{text}"),
            rest => assert!(text.contains(&format!(" {rest} more skipped keys")), "{text}"),
        }
        named
    };
    let limit = restore_with_differing(STRINGS);
    assert!(limit < STRINGS, "the warnings have no bound");
    for differing in [limit, limit + 1] {
        assert_eq!(restore_with_differing(differing), limit);
    }
}

#[test]
#[ignore = "needs redis-cli"]
fn the_old_jobs_of_a_skipped_queue_come_back_by_the_steps_of_the_manual() {
    const JOBS: usize = 1500;
    let cluster = Cluster::start_newest(1, &[]);
    // So many bytes take several lines of an export.
    let old = Vec::from_iter((0..JOBS).map(|job| format!("{job:01000}")));
    let jobs = old.join(" ");
    redis(
        &cluster,
        &format!("LPUSH jobs {jobs};SELECT 3;RPUSH jobs {jobs};SET jobs-done 7;FLUSHALL"),
    );
    redis(&cluster, "LPUSH jobs new;SELECT 3;RPUSH jobs new");
    let undone = cluster.run(&["undo", &last_id(&cluster), "--yes"]);
    refused(&undone, 1, "key jobs in database 3 is skipped");

    let as_written = PAGE.split_once("```sh\n").unwrap().1.split_once("```").unwrap().0;
    let varied = as_written.replace(r#""db":3,"#, r#""type":"#).replace("RIGHT LEFT", "LEFT RIGHT");
    for (database, steps) in [(3, as_written), (0, &varied)] {
        let start = r#"set -e; mkdir -p "$TMPDIR"; file=$(echo undo-*.backup)"#;
        let script = format!("{start}\n{steps}{steps}rm \"$file.jobs\"");
        let url = format!("redis://{}/{database}", cluster.address(1));
        said(shell(&cluster, &script).env("url", url));
    }

    let mut expected = [old, vec!["new".into()]].concat();
    let mut client = cluster.redis(1);
    for (database, keys) in [(3, 2), (0, 1)] {
        client.ask(&format!("SELECT {database}"));
        assert!(resp::strings(&client.ask("LRANGE jobs 0 -1")) == expected, "database {database}");
        assert_eq!(client.ask("DBSIZE"), format!(":{keys}\r\n"));
        expected.reverse();
    }
}
