//! Redis collections and databases in `kvcli export`, `import`, `restore`, `show` and `scan`.

use std::fs;
use std::net::{SocketAddr, TcpStream};

use raftkv::testkit::{Process, free_addresses};
use serde_json::{Value, json};

use super::migration::{check, import};
use crate::common::installed;
use crate::common::processes::{Cluster, kvcli, text};
use crate::common::resp::{Client, elements, encoded};

/// The keys that [`fill`] writes to each of the databases 0 and 3.
const KEYS: usize = 11;

/// A Redis client that returns a reply as its words, with bytes escaped.
struct Redis(Client);

impl Redis {
    fn at(address: SocketAddr) -> Self {
        Self(Client::connect(address))
    }

    fn of(cluster: &Cluster) -> Self {
        Self::at(cluster.address(1))
    }

    fn call(&mut self, words: &[&[u8]]) -> Vec<String> {
        self.0.write(&encoded(words));
        let reply = self.0.read().unwrap();
        let words = elements(&reply).map(|it| {
            assert!(!it.line.starts_with('-'), "Redis replies {}", it.line);
            it.content().escape_ascii().to_string()
        });
        words.collect()
    }

    fn run(&mut self, command: &str) -> Vec<String> {
        self.call(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }
}

fn fill(redis: &mut Redis, database: u8) {
    redis.run(&format!("SELECT {database}"));
    let binary = b"\xff\0\r\n\"";
    redis.call(&[b"RPUSH", b"list", b"a", b"", binary, b"a"]);
    redis.call(&[b"SADD", b"set", b"a", b"", binary]);
    redis.call(&[b"HSET", b"hash", binary, binary, b"f", b""]);
    redis.call(&[b"ZADD", b"zset", b"0.1", binary, b"-inf", b"low", b"1e300", b"high"]);
    redis.call(&[b"XADD", b"stream", b"1-1", binary, binary]);
    redis.call(&[b"SET", b"empty", b""]);
    for command in [
        &*format!("SET string {database} EX 3600"),
        "EXPIRE hash 3600",
        "XADD stream 2-0 a 1 a 2",
        "XADD stream 3-0 b 1",
        "XADD stream 4-0 c 1",
        "XGROUP CREATE stream workers 0",
        "XGROUP CREATE stream late $",
        "XGROUP CREATECONSUMER stream late idle",
        "XREADGROUP GROUP workers ann COUNT 3 STREAMS stream >",
        "XCLAIM stream workers bob 0 3-0 RETRYCOUNT 7",
        "XDEL stream 2-0 4-0",
        "XGROUP CREATE no-entries g $ MKSTREAM",
    ] {
        redis.run(command);
    }
    // 3 MiB, and more elements than a page of an import has.
    for start in (0..1200).step_by(200) {
        let numbers = start..start + 200;
        let long: Vec<_> = numbers.clone().map(|it| format!("{it:02600}")).collect();
        redis.run(&format!("RPUSH long {}", long.join(" ")));
        let pairs: Vec<_> = numbers.map(|it| format!("{it} {it:0300}")).collect();
        redis.run(&format!("HSET wide {}", pairs.join(" ")));
        redis.run(&format!("ZADD ranks {}", pairs.join(" ")));
    }
    redis.run("EXPIRE long 3600");
}

/// What [`fill`] has written, in a form that does not depend on the server or the time.
fn contents(redis: &mut Redis, database: u8) -> Vec<Vec<String>> {
    redis.run(&format!("SELECT {database}"));
    let mut all = Vec::new();
    for (command, width) in
        [("KEYS *", 1), ("SMEMBERS set", 1), ("HGETALL hash", 2), ("HGETALL wide", 2)]
    {
        let mut rows: Vec<_> = redis.run(command).chunks(width).map(|it| it.join("=")).collect();
        rows.sort();
        all.push(rows);
    }
    for key in all[0].clone() {
        let ttl: i64 = redis.run(&format!("TTL {key}"))[0].parse().unwrap();
        all.push(vec![format!("{key} {} {}", ttl == -1, (3000..=3600).contains(&ttl))]);
    }
    let commands = [
        "MGET string empty",
        "LRANGE list 0 -1",
        "LRANGE long 0 -1",
        "ZRANGE zset 0 -1 WITHSCORES",
        "ZRANGE ranks 0 -1 WITHSCORES",
        "XRANGE stream - +",
        "XINFO GROUPS stream",
        "XINFO GROUPS no-entries",
        "XPENDING stream workers",
    ];
    all.extend(commands.map(|command| redis.run(command)));
    all.push(redis.run("XINFO STREAM stream").split_off(6));
    let pending = redis.run("XPENDING stream workers - + 10");
    all.push(pending.into_iter().skip(3).step_by(4).collect());
    all
}

/// Also compares the times of consumers and pending entries.
fn check_equal(from: &mut Redis, to: &mut Redis) {
    for database in [0, 3] {
        assert!(contents(from, database) == contents(to, database));
        let full = "XINFO STREAM stream FULL";
        assert_eq!(from.run(full), to.run(full));
    }
}

fn filled() -> (Cluster, Redis) {
    let cluster = Cluster::start(1);
    let mut redis = Redis::of(&cluster);
    fill(&mut redis, 3);
    fill(&mut redis, 0);
    (cluster, redis)
}

#[test]
fn every_type_and_database_is_exported_and_imported() {
    let ((from, mut source), to) = (filled(), Cluster::start(1));
    let mut target = Redis::of(&to);
    target.run("MSET list old long old");
    target.run("EXPIRE list 100");
    let exported = from.run(&["export"]).stdout;
    let counts = format!("={} skipped=0", 2 * KEYS);
    check(&import(&to, &["--dry-run"], &exported), 0, &format!("valid{counts}"), &[]);
    for _repetition in 0..2 {
        check(&import(&to, &[], &exported), 0, &format!("imported{counts}"), &[]);
        check_equal(&mut source, &mut target);
    }
    let mut of_backup = kvcli();
    of_backup.arg("--backup").arg(from.back_up("backup"));
    let of_backup = of_backup.args(["export", "--prefix", "zset"]).output();
    let line =
        r#""type":"zset","value":[["low","-inf"],[{"base64":"/wANCiI="},"0.1"],["high","1e300"]]}"#;
    let lines = format!("{{\"key\":\"zset\",{line}\n{{\"key\":\"zset\",\"db\":3,{line}\n");
    assert_eq!(text(&of_backup.unwrap().stdout), lines);
}

#[test]
fn a_small_export_misses_no_collection_and_no_database() {
    let cluster = Cluster::start(1);
    let mut redis = Redis::of(&cluster);
    for command in ["RPUSH a x", "SELECT 15", "SET b y"] {
        redis.run(command);
    }
    for (prefix, line) in [
        ("a", r#"{"key":"a","type":"list","value":["x"]}"#),
        ("b", r#"{"key":"b","db":15,"value":"y"}"#),
    ] {
        let exported = cluster.run(&["export", "--prefix", prefix]).stdout;
        assert_eq!(text(&exported).trim_end(), line);
    }
}

#[test]
fn every_type_and_database_is_restored() {
    let ((from, mut source), to) = (filled(), Cluster::start(1));
    let mut target = Redis::of(&to);
    let file = from.back_up("backup");
    let file = file.to_str().unwrap();
    check(&to.run(&["restore", file, "list"]), 0, "restored=2 leased=0", &[]);
    target.run("RPUSH list later");
    let summary = format!("restored={} leased=0", 2 * KEYS);
    check(&to.run(&["restore", file]), 0, &summary, &[]);
    check_equal(&mut source, &mut target);
}

#[test]
fn field_ttls_are_exported_imported_and_restored() {
    let (from, to) = (Cluster::start(1), Cluster::start(1));
    let (mut source, mut target) = (Redis::of(&from), Redis::of(&to));
    source.run("HSET h stays 1 expires 2");
    source.run("HEXPIRE h 3600 FIELDS 1 expires");
    let directory = tempfile::tempdir().unwrap();
    let (file, backup) = (directory.path().join("keys"), from.back_up("backup"));
    let [file, backup] = [&file, &backup].map(|path| path.to_str().unwrap());
    assert!(from.run(&["export", file]).status.success());
    let url = format!("redis://{}/0", from.clerk().servers()[0]);
    for command in [&["import", file][..], &["import", &url], &["restore", backup]] {
        target.run("DEL h");
        let output = to.run(command);
        assert!(output.status.success(), "{output:?}");
        let ttls = target.run("HTTL h FIELDS 2 stays expires");
        assert_eq!(ttls[0], "-1", "{command:?}");
        let left: i64 = ttls[1].parse().unwrap();
        assert!((3000..=3600).contains(&left), "{command:?}: {left}");
    }
}

#[test]
fn a_bad_collection_leaves_the_old_value() {
    let cluster = Cluster::start_with(1, &["--max-value-bytes", "1KiB"]);
    let mut redis = Redis::of(&cluster);
    redis.run("SET k old");
    let line = |rest: &str| format!("{{\"key\":\"k\",{rest}}}\n");
    let staged = json!(vec!["x".repeat(1000); 600]);
    let first = line(&format!(r#""type":"list","value":{staged},"more":true"#));
    let part =
        |number, it: &str| line(&format!(r#""type":"list","part":{number},"value":["{it}"]"#));
    for (input, error) in [
        (first.clone(), "key k: part 2 is missing before the end"),
        (first.clone() + &part(3, "x"), "part 2 is missing before line 2"),
        (first + &part(2, &"x".repeat(70_000)), "key k: an argument"),
        (part(2, "x"), "part 1 is missing before line 1"),
        (line(r#""type":"list","value":[]"#), "non-empty array"),
        (line(r#""type":"map","value":["a"]"#), "is not list, set"),
        (line(r#""value":["a"]"#), "add a type"),
        (line(r#""db":null,"value":"a""#), "line 1: db must be"),
        (line(r#""db":16,"value":"a""#), "line 1: db must be"),
        (line(r#""type":"hash","value":["a"]"#), "expected [field, value]"),
        (line(r#""type":"hash","value":[["a","1","0"]]"#), "is not a TTL"),
        (line(r#""type":"zset","value":[["a","1,5"]]"#), "is not a score"),
        (line(r#""type":"stream","value":[["2-0","a","b"],["1-0","a","b"]]"#), "ids must ascend"),
    ] {
        let output = import(&cluster, &[], input.as_bytes());
        check(&output, 1, "imported=0 skipped=1", &[error]);
        assert_eq!(redis.run("KEYS *"), ["k"]);
        assert_eq!(redis.run("GET k"), ["old"]);
    }
    let twice = line(r#""type":"set","value":["a"]"#) + &line(r#""value":"last""#);
    check(&import(&cluster, &[], twice.as_bytes()), 0, "imported=2 skipped=0", &[]);
    assert_eq!(redis.run("GET k"), ["last"]);
}

#[test]
fn a_full_store_ends_an_import_and_keeps_no_staging_key() {
    let cluster = Cluster::start(1);
    let mut redis = Redis::of(&cluster);
    assert!(cluster.run(&["quota", "1MiB"]).status.success());
    // The list fits once, but not beside its staging key.
    let line = json!({"key": "k", "type": "list", "value": vec!["x".repeat(1000); 600]});
    let line = line.to_string();
    assert!(import(&cluster, &[], line.as_bytes()).status.success());
    let output = import(&cluster, &[], line.as_bytes());
    let errors = ["beside its old value", "0 keys were imported before the error"];
    check(&output, 1, "", &errors);
    assert_eq!(redis.run("KEYS *"), ["k"]);
}

#[test]
fn show_and_scan_report_the_type() {
    let (cluster, mut redis) = filled();
    let out = |words: &[&str]| text(&cluster.run(words).stdout).to_string();
    let zset = "type=zset length=3 shown=1\nlow \"-inf\"\n";
    assert_eq!(out(&["show", "zset", "--limit", "1"]), zset);
    assert!(out(&["show", "string", "--db", "3"]).ends_with("\n3\n"));
    assert!(out(&["show", "stream", "-o", "table"]).starts_with("stream, length 2, no TTL\n"));
    let long: Value = serde_json::from_str(&out(&["show", "long", "-o", "json"])).unwrap();
    assert_eq!((&long["length"], &long["truncated"]), (&json!(1200), &json!(true)));
    assert_eq!(long["items"][19], json!({"start": "0".repeat(1024), "bytes": 2600}));
    assert!(long["items"][20].is_null() && long["ttl_ms"].as_u64() > Some(3_000_000));
    check(&cluster.run(&["show", "list", "--db", "1"]), 1, "(missing)", &[]);
    assert_eq!(cluster.run(&["show", "list", "--db", "16"]).status.code(), Some(2));

    redis.run("SET hash2 (hash)");
    assert_eq!(out(&["scan", "--to", "i"]), "empty \"\"\nhash (hash)\nhash2 \"(hash)\"\n");
    let listed = r#"{"items":[{"key":"list","type":"list","value":null}],"next":null}"#;
    assert_eq!(out(&["scan", "list", "-o", "json"]).trim_end(), listed);
    let mut of_backup = kvcli();
    of_backup.arg("--backup").arg(cluster.back_up("backup"));
    let of_backup = of_backup.args(["show", "zset", "--db", "3", "--limit", "1"]);
    assert_eq!(text(&of_backup.output().unwrap().stdout), zset);
}

#[test]
#[ignore = "needs redis-server"]
fn the_collections_of_a_running_redis_are_imported() {
    let cluster = Cluster::start(1);
    let at = free_addresses(1).unwrap()[0];
    let dir = cluster.dir().join("redis");
    fs::create_dir(&dir).unwrap();
    let mut server = installed::redis("server");
    server.args(["--bind", &at.ip().to_string(), "--port", &at.port().to_string()]);
    let _server = Process::spawn(server.current_dir(dir)).unwrap();
    cluster.await_that("Redis", || TcpStream::connect(at).is_ok());
    let (mut source, mut target) = (Redis::at(at), Redis::of(&cluster));
    fill(&mut source, 3);
    for number in 5..1205 {
        source.run(&format!("XADD stream {number}-0 n {number}"));
    }
    source.run("XREADGROUP GROUP workers ann STREAMS stream >");
    let (url, summary) = (format!("redis://{at}/3"), format!("imported={KEYS} skipped=0"));
    check(&cluster.run(&["import", &url]), 0, &summary, &[]);
    assert_eq!(target.run("DBSIZE"), ["0"]);
    check(&cluster.run(&["import", &url, "--db", "0"]), 0, &summary, &[]);
    // Redis 7.0 prints more digits of these scores than later versions do.
    let shortest = |word: String| match word.as_str() {
        "0.10000000000000001" => "0.1".into(),
        "1.0000000000000001e+300" => "1e+300".into(),
        _ => word,
    };
    let mut expected: Vec<Vec<String>> = contents(&mut source, 3)
        .into_iter()
        .map(|words| words.into_iter().map(shortest).collect())
        .collect();
    // In Redis 8.8, `XINFO STREAM` has six more fields, about idempotent producers.
    for words in &mut expected {
        if let Some(first) = words.iter().position(|it| it == "idmp-duration") {
            words.drain(first..first + 12);
        }
    }
    for database in [0, 3] {
        for (ours, theirs) in contents(&mut target, database).iter().zip(&expected) {
            assert_eq!(ours, theirs);
        }
    }
}
