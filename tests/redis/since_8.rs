//! What cluster version 7 adds: commands of Redis 8, `DUMP` and `RESTORE`, and long strings.

use super::oracle::Redis;
use super::socketless::{OldStore, Socketless};
use crate::common::processes::Cluster;
use crate::common::resp::{Client, elements, words};

/// Commands in order, each with the beginning of the reply of Redis 8.8.
#[rustfmt::skip]
const DIALOGUE: &[(&str, &str)] = &[
    ("SET k 1 IFEQ 1", "$-1"),
    ("SET k hello IFNE 1", "+OK"),
    ("DIGEST k", "9555e8555c62dcfd"),
    ("SET k 2 IFDEQ 9555e8555c62dcfd GET", "hello"),
    ("SET k 3 NX IFEQ 2", "-ERR syntax error"),
    ("SET k 3 IFEQ 2 EX 100", "+OK"),
    ("DELEX k IFEQ 2", ":0"),
    ("DELEX k IFNE 2", ":1"),
    ("HSETEX h FXX FIELDS 1 a 1", ":0"),
    ("HSETEX h FNX EX 100 FIELDS 2 a 1 b 2", ":1"),
    ("HSETEX h KEEPTTL FIELDS 1 a 3", ":1"),
    ("HGETEX h PERSIST FIELDS 2 b c", "2 $-1"),
    ("HPERSIST h FIELDS 2 a b", ":1 :-1"),
    ("DELEX h IFEQ 1", "-ERR Key should be of string type"),
    ("HGETEX h PXAT 1 FIELDS 1 a", "3"),
    ("HGETDEL h FIELDS 2 a b", "$-1 2"),
    ("EXISTS h", ":0"),
    ("DUMP h", "$-1"),
    ("RESTORE h 0 nonsense", "-ERR DUMP payload version or checksum are wrong"),
];

#[test]
fn the_commands_of_redis_8_need_cluster_version_7() {
    let (mut old, mut new) = (OldStore::at_cluster_version(6), Socketless::new());
    for (line, expected) in DIALOGUE {
        let (old, new) = (old.ask(line), new.ask(line));
        assert!(new.starts_with(expected), "{line}: {new}");
        let is_old = ["HPERSIST", "EXISTS"].iter().any(|it| line.starts_with(it));
        assert_eq!(old.starts_with("-ERR"), !is_old, "{line}: {old}");
    }
}

/// The commands that have filled the files in `rdb/`, for database 0.
pub fn fill(client: &mut Client) {
    let lines = include_str!("rdb/keys.txt").lines();
    let lines = lines.take_while(|line| !line.starts_with("SELECT"));
    lines.for_each(|line| _ = client.ask(line));
}

/// The words of a reply in sorted groups of this size.
fn groups(client: &mut Client, line: &str, size: usize) -> Vec<String> {
    let reply = client.ask(line);
    let words = elements(reply.as_bytes()).map(|it| match it.string {
        // Redis 7.0 prints other digits of the same scores.
        Some(_) if line.starts_with("ZRANGE") => {
            it.text().parse::<f64>().map_or(it.text(), |score| score.to_string())
        }
        Some(_) => it.text(),
        None => it.line,
    });
    let words = Vec::from_iter(words);
    let mut groups = Vec::from_iter(words.chunks(size).map(|it| it.join(" ")));
    groups.sort();
    groups
}

/// The keys of a database with their contents, except for what depends on the time.
pub fn contents(client: &mut Client) -> Vec<String> {
    const ORDERED: usize = usize::MAX;
    let keys = groups(client, "KEYS *", 1);
    let describe = |key: String| {
        let reads: &[(&str, usize)] = match client.ask(&format!("TYPE {key}")).trim_end() {
            "+string" if key == "visitors" => &[("PFCOUNT #", 1)],
            "+string" => &[("GET #", 1)],
            "+list" => &[("LRANGE # 0 -1", ORDERED)],
            "+set" => &[("SMEMBERS #", 1)],
            "+hash" => &[("HGETALL #", 2)],
            "+zset" => &[("ZRANGE # 0 -1 WITHSCORES", ORDERED)],
            _ => &[("XRANGE # - +", ORDERED), ("XPENDING # workers", ORDERED)],
        };
        let expires = client.ask(&format!("TTL {key}")) != ":-1\r\n";
        let read = |(line, size): &(&str, usize)| groups(client, &line.replace('#', &key), *size);
        format!("{key} {expires} {:?}", Vec::from_iter(reads.iter().map(read)))
    };
    keys.into_iter().map(describe).collect()
}

/// Copies the keys as copying tools do. Redis before 7.4 cannot take the TTLs of fields.
fn copy(from: &mut Client, to: &mut Client) {
    from.ask("DEL fields:short fields:long");
    for key in groups(from, "KEYS *", 1) {
        let ttl = from.ask(&format!("PTTL {key}")).replace(":-1", ":0");
        from.send(&format!("DUMP {key}"));
        let reply = from.read().unwrap();
        let payload = elements(&reply).next().unwrap().string.unwrap();
        let mut restore = words(&format!("RESTORE {key} {}", ttl[1..].trim_end()));
        restore.push(payload.to_vec());
        assert_eq!(to.call(&restore), "+OK\r\n", "{key}");
        assert!(to.call(&restore).starts_with("-BUSYKEY"));
    }
}

#[test]
#[ignore = "needs redis-server"]
fn keys_are_copied_from_redis_and_back_with_dump_and_restore() {
    let (cluster, server) = (Cluster::start_newest(1, &[]), Redis::start());
    let (mut own, mut redis) = (cluster.redis(1), Client::connect(server.address));
    fill(&mut redis);
    copy(&mut redis, &mut own);
    let expected = contents(&mut redis);
    assert!(expected.len() > 20);
    assert_eq!(contents(&mut own), expected);
    redis.ask("FLUSHALL");
    // Redis then checks every payload in depth.
    redis.ask("CONFIG SET sanitize-dump-payload yes");
    copy(&mut own, &mut redis);
    assert_eq!(contents(&mut redis), expected);
}

#[test]
fn a_long_string_survives_a_restart_and_is_no_value_for_other_protocols() {
    let mut cluster = Cluster::start_newest(1, &[]);
    let (mut redis, len) = (cluster.redis(1), 20 << 20);
    assert_eq!(redis.ask(&format!("SETBIT bits {} 1", 8 * len - 1)), ":0\r\n");
    redis.ask("RPUSH names bits");
    assert!(redis.ask("SORT names BY nosort GET * STORE list").starts_with("-ERR"));
    redis.ask("DEL names");
    assert!(cluster.run(&["snapshot"]).status.success());
    let exported = cluster.run(&["export"]).stdout;
    cluster.kill([1]).unwrap();
    cluster.restart([1]).unwrap();
    let mut redis = cluster.redis(1);
    redis.wait_for("BITCOUNT bits", ":1");
    let error = cluster.clerk().get("bits").unwrap_err().to_string();
    assert!(error.contains("wrong type"), "{error}");

    redis.ask("DEL bits");
    let file = cluster.dir().join("keys.jsonl");
    std::fs::write(&file, exported).unwrap();
    let output = cluster.run(&["import", file.to_str().unwrap()]);
    assert!(output.status.success(), "{output:?}");
    let reply = redis.ask("GET bits");
    assert!(reply.starts_with(&format!("${len}\r\n")) && reply.ends_with("\0\x01\r\n"));
}
