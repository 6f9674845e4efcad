//! Generated values move between raftkv and the installed Redis or Valkey, as RDB files and as
//! payloads. Both sides are then read with ordinary commands, which do not involve the RDB codec.

mod values;

use std::collections::BTreeMap;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output};
use std::time::SystemTime;
use std::{env, fs};

use flate2::Compression;
use flate2::write::GzEncoder;
use raftkv::testkit::{Process, free_addresses};
use tempfile::tempdir;

use super::migration::{check, import};
use crate::common::installed::{self, Server};
use crate::common::processes::{Cluster, kvcli, text};
use crate::common::resp::{Client, elements, encoded};
use crate::common::{scaled, wait_for};
use values::{DATABASES, DISPUTED, TIME_STEP_MS, fill};

const LIBRARY: &str = "#!lua name=shop\nredis.register_function('seven', function() return 7 end)";

type Words = Vec<Vec<u8>>;

/// What is read of each key, by its database and name.
type Contents = BTreeMap<(u8, Vec<u8>), Words>;

struct Redis {
    client: Client,
    _process: Process,
}

impl Redis {
    /// Returns once the server has loaded the files in this directory, with its strictest checks.
    fn on(directory: &Path, options: &[&str]) -> Self {
        let address = free_addresses(1).unwrap()[0];
        let mut command = installed::redis("server");
        command.args(["--save", "", "--sanitize-dump-payload", "yes"]);
        command.args(["--bind", &address.ip().to_string()]);
        command.args(["--port", &address.port().to_string()]);
        let process = Process::spawn(command.arg("--dir").arg(directory).args(options)).unwrap();
        wait_for(|| TcpStream::connect(address));
        let mut client = Client::connect(address);
        client.wait_for("PING", "PONG");
        Self { client, _process: process }
    }
}

fn seeds() -> impl Iterator<Item = u64> {
    let number = |name, default: u64| env::var(name).map_or(default, |it| it.parse().unwrap());
    let first = number("RAFTKV_SEED", 1);
    let count = number("RAFTKV_RDB_SEEDS", scaled(1, 4));
    (first..first + count).inspect(|seed| println!("RAFTKV_SEED={seed}"))
}

fn is_redis_from(version: (u32, u32)) -> bool {
    matches!(installed::server(), Server::Redis(major, minor) if (major, minor) >= version)
}

fn has_field_ttls() -> bool {
    is_redis_from((7, 4)) || matches!(installed::server(), Server::Valkey(9.., _))
}

/// The reply to a command in which `#` is the key.
fn read(client: &mut Client, line: &str, key: &[u8]) -> Words {
    let words = line.split(' ').map(|it| if it == "#" { key } else { it.as_bytes() });
    client.write(&encoded(&Vec::from_iter(words)));
    let reply = client.read().expect("the server has ended");
    assert!(reply[0] != b'-', "{line}: {}", text(&reply));
    elements(&reply).map(|it| it.string.unwrap_or(it.line.into())).collect()
}

fn sorted(words: &[Vec<u8>], width: usize) -> Words {
    let mut rows = Vec::from_iter(words.chunks(width));
    rows.sort();
    rows.concat()
}

fn describe(client: &mut Client, key: &[u8]) -> Words {
    let mut ask = |line: &str| read(client, line, key);
    let mut words = ask("TYPE #");
    let mut times = ask("PEXPIRETIME #");
    if key.starts_with(b"expiring") {
        times.extend(ask("HPEXPIRETIME # FIELDS 3 a b c"));
    }
    match text(&words[0].clone()) {
        "+string" => words.extend(ask("GET #")),
        "+list" => words.extend(ask("LRANGE # 0 -1")),
        "+set" => words.extend(sorted(&ask("SMEMBERS #"), 1)),
        "+hash" => words.extend(sorted(&ask("HGETALL #"), 2)),
        "+zset" => {
            for pair in ask("ZRANGE # 0 -1 WITHSCORES").chunks(2) {
                let score: f64 = text(&pair[1]).parse().unwrap();
                words.extend([pair[0].clone(), score.to_le_bytes().to_vec()]);
            }
        }
        _ => {
            words.extend(ask("XRANGE # - +"));
            words.extend(ask("XREVRANGE # + -"));
            // The last id and the counters; each group but its lag; pending entries but their age.
            words.extend_from_slice(&ask("XINFO STREAM #")[6..12]);
            for group in ask("XINFO GROUPS #").chunks(12) {
                words.extend_from_slice(&group[..10]);
                for entry in ask(&format!("XPENDING # {} - + 999", text(&group[1]))).chunks(4) {
                    words.extend([0_usize, 1, 3].map(|place| entry[place].clone()));
                }
            }
        }
    }
    for time in times {
        let ms: f64 = text(&time[1..]).parse().unwrap();
        words.push((ms / TIME_STEP_MS as f64).round().to_string().into());
    }
    words
}

fn contents(client: &mut Client) -> Contents {
    let mut all = Contents::new();
    for database in DATABASES {
        client.ask(&format!("SELECT {database}"));
        for key in read(client, "KEYS *", b"") {
            all.insert((database, key.clone()), describe(client, &key));
        }
    }
    all
}

#[track_caller]
fn assert_holds(client: &mut Client, expected: &Contents) {
    let found = contents(client);
    for key in expected.keys().chain(found.keys()) {
        let name = key.1.escape_ascii();
        assert!(found.get(key) == expected.get(key), "{name} differs in database {}", key.0);
    }
}

/// Replaces the target's keys with `DUMP` and `RESTORE`. A key may be refused for its version.
fn copy_payloads(from: &mut Client, to: &mut Client, all: &Contents) {
    to.ask("FLUSHALL");
    for (database, key) in all.keys() {
        from.ask(&format!("SELECT {database}"));
        to.ask(&format!("SELECT {database}"));
        let payload = read(from, "DUMP #", key).remove(0);
        let end = text(&read(from, "PEXPIRETIME #", key)[0][1..]).replace("-1", "0");
        let words: [&[u8]; 5] = [b"RESTORE", key, end.as_bytes(), &payload, b"ABSTTL"];
        let reply = to.call(&words);
        assert!(reply == "+OK\r\n" || reply.contains("payload version"), "{reply}");
    }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[test]
#[ignore = "needs redis-server"]
fn generated_values_move_in_as_files_and_payloads() {
    let cluster = Cluster::start_newest(1, &[]);
    let mut node = cluster.redis(1);
    let directory = tempdir().unwrap();
    let mut source = Redis::on(directory.path(), &[]);
    for seed in seeds() {
        // Odd seeds put long strings into listpacks, and compress the nodes of lists.
        let settings = [
            ("hash-max-listpack-value", [64, 99_999]),
            ("zset-max-listpack-value", [64, 99_999]),
            ("list-max-listpack-size", [3, -5]),
            ("list-compress-depth", [0, 1]),
        ];
        for (name, values) in settings {
            let line = format!("CONFIG SET {name} {}", values[seed as usize % 2]);
            read(&mut source.client, &line, b"");
        }
        fill(&mut source.client, seed, has_field_ttls());
        let expected = contents(&mut source.client);
        source.client.ask("SAVE");
        node.ask("FLUSHALL");
        let file = fs::read(directory.path().join("dump.rdb")).unwrap();
        let summary = format!("imported={} skipped=0", expected.len());
        check(&import(&cluster, &[], &file), 0, &summary, &[]);
        assert_holds(&mut node, &expected);
        copy_payloads(&mut source.client, &mut node, &expected);
        assert_holds(&mut node, &expected);
    }
}

#[test]
#[ignore = "needs redis-server"]
fn generated_values_move_out_as_files_and_payloads() {
    let cluster = Cluster::start_newest(1, &[]);
    let mut node = cluster.redis(1);
    node.call(&["FUNCTION", "LOAD", LIBRARY]);
    let server = match installed::server() {
        Server::Redis(major, minor) => format!("redis-{major}.{minor}"),
        Server::Valkey(major, minor) => format!("valkey-{major}.{minor}"),
    };
    for seed in seeds() {
        fill(&mut node, seed, true);
        let all = contents(&mut node);
        let mut expected = all.clone();
        expected.retain(|(_, key), _| has_field_ttls() || !key.starts_with(b"expiring"));
        let mut export = cluster.cli();
        if seed.is_multiple_of(2) {
            export = kvcli();
            export.arg("--backup").arg(cluster.back_up(&format!("{seed}.backup")));
        }
        let output = export.args(["export", "--format", "rdb", "--for", &server]).output().unwrap();
        let messages = text(&output.stderr);
        let skipped = all.len() - expected.len();
        assert_eq!(messages.matches("skipped key").count(), skipped, "{messages}");
        assert_eq!(output.status.code(), Some(i32::from(skipped > 0)), "{messages}");
        let directory = tempdir().unwrap();
        fs::write(directory.path().join("dump.rdb"), &output.stdout).unwrap();
        let mut target = Redis::on(directory.path(), &[]);
        assert_holds(&mut target.client, &expected);
        assert_eq!(target.client.ask("FCALL seven 0"), ":7\r\n");

        copy_payloads(&mut node, &mut target.client, &all);
        expected.retain(|(_, key), words| {
            if key.starts_with(b"stream") && words.iter().any(|it| it.len() == DISPUTED) {
                return is_redis_from((8, 8));
            }
            is_redis_from((7, 4)) || !key.starts_with(b"expiring")
        });
        assert_holds(&mut target.client, &expected);
    }
}

/// A line of an export, with each TTL replaced by its rounded end.
fn with_expiry_times(line: &str) -> serde_json::Value {
    let mut line: serde_json::Value = serde_json::from_str(line).unwrap();
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let round = |ttl: &mut serde_json::Value| {
        let ms = ttl.as_u64().unwrap_or_else(|| ttl.as_str().unwrap().parse().unwrap());
        *ttl = ((now_ms + ms + TIME_STEP_MS / 2) / TIME_STEP_MS).into();
    };
    let round_end = |end: &mut serde_json::Value| {
        let ms = end.as_u64().unwrap_or_else(|| end.as_str().unwrap().parse().unwrap());
        *end = ((ms + TIME_STEP_MS / 2) / TIME_STEP_MS).into();
    };
    line.get_mut("ttl_ms").into_iter().for_each(round);
    line.get_mut("expires_at_ms").into_iter().for_each(round_end);
    if line["type"] == "hash" {
        for row in line["value"].as_array_mut().unwrap() {
            row.get_mut(2).into_iter().for_each(round);
            row.get_mut(3).into_iter().for_each(round_end);
        }
    }
    line
}

#[test]
fn a_small_selection_is_exported_without_a_snapshot_as_from_a_backup() {
    let lines = |output: Output| {
        assert!(output.status.success(), "{output:?}");
        Vec::from_iter(text(&output.stdout).lines().map(with_expiry_times))
    };

    let cluster = Cluster::start_newest(1, &[]);
    let mut node = cluster.redis(1);
    for seed in seeds() {
        fill(&mut node, seed, true);
        node.ask("XADD events 1 a b");
        node.ask("XGROUP CREATE events g 0");
        let export = |mut kvcli: Command, prefix: &str| {
            lines(kvcli.args(["export", "--prefix", prefix]).output().unwrap())
        };
        // The generated streams have consumers.
        let prefixes = "string sketch list set zset hash expiring events stream".split(' ');
        let before = cluster.status(1).snapshot_index;
        let live = Vec::from_iter(prefixes.map(|prefix| {
            assert_eq!(cluster.status(1).snapshot_index, before);
            (prefix, export(cluster.cli(), prefix))
        }));

        let backup = cluster.back_up(&format!("{seed}.backup"));
        for (prefix, live) in live {
            let mut kvcli = kvcli();
            kvcli.arg("--backup").arg(&backup);
            assert!(!live.is_empty() && live == export(kvcli, prefix), "{prefix}");
        }
    }
}

#[test]
fn an_export_has_the_oldest_version_that_holds_its_data() {
    let cluster = Cluster::start_newest(1, &[]);
    let mut node = cluster.redis(1);
    let disputed = format!("XADD s * f {}", "m".repeat(DISPUTED));
    for (line, header, message) in [
        ("SET k v EX 9999", "REDIS0009", "Redis 5"),
        ("XADD s * f v", "REDIS0010", "Redis 7.0"),
        ("HSETEX h EX 9999 FIELDS 1 f v", "REDIS0012", "field TTLs in key h"),
        (disputed.as_str(), "REDIS0014", "a string in key s"),
    ] {
        node.ask(line);
        let output = cluster.run(&["export", "--format", "rdb"]);
        assert!(output.status.success() && text(&output.stderr).contains(message), "{header}");
        assert_eq!(text(&output.stdout[..9]), header);
    }
}

#[test]
fn an_export_names_leased_keys_and_libraries_that_the_file_cannot_hold() {
    let cluster = Cluster::start_newest(1, &[]);
    let mut node = cluster.redis(1);
    node.call(&["FUNCTION", "LOAD", LIBRARY]);
    let lease = cluster.run(&["lease", "grant", "1h"]).stdout;
    assert!(cluster.run(&["put", "k", "v", "--lease", text(&lease).trim()]).status.success());
    let export = ["export", "--format", "rdb", "--for", "redis-6.2"];
    let output = cluster.run(&export);
    assert_eq!(output.status.code(), Some(1));
    for message in ["skipped key k: it has a lease", "skipped library shop"] {
        assert!(text(&output.stderr).contains(message), "{output:?}");
    }
    let output = cluster.run(&[&export[..], &["--leased-ttl", "9h", "--no-libraries"]].concat());
    assert!(output.status.success(), "{output:?}");
    check(&import(&cluster, &[], &output.stdout), 0, "imported=1 skipped=0", &[]);
    let ttl: u64 = node.ask("TTL k")[1..].trim_end().parse().unwrap();
    assert!((8 * 3600..=9 * 3600).contains(&ttl), "{ttl}");
}

#[test]
fn a_gzip_file_or_pipe_is_imported_only_if_it_is_whole() {
    let cluster = Cluster::start_newest(1, &[]);
    // Parallel compressors write several members.
    let packed = [gzip(b"REDIS0009\0\x01k"), gzip(b"\x01v\xff\0\0\0\0\0\0\0\0")].concat();
    check(&import(&cluster, &[], &packed[..packed.len() - 1]), 2, "", &["cannot read"]);
    assert_eq!(cluster.redis(1).ask("DBSIZE"), ":0\r\n");
    check(&import(&cluster, &[], &packed), 0, "imported=1 skipped=0", &[]);
    let file = cluster.dir().join("dump.rdb.gz");
    fs::write(&file, packed).unwrap();
    check(&cluster.run(&["import", file.to_str().unwrap()]), 0, "imported=1 skipped=0", &[]);
}

#[test]
#[ignore = "needs redis-server"]
fn each_part_of_an_append_only_file_names_a_way_that_imports_it() {
    let cluster = Cluster::start_newest(1, &[]);
    let directory = tempdir().unwrap();
    let import_file = |path: &Path| cluster.cli().arg("import").arg(path).output().unwrap();
    let mut source = Redis::on(directory.path(), &["--appendonly", "yes"]);
    source.client.ask("SET k v");
    source.client.send("SHUTDOWN NOSAVE");
    source.client.rest();
    let aof = directory.path().join("appendonlydir");
    let files = fs::read_dir(&aof).unwrap().map(|it| it.unwrap().path());
    for path in files.chain([aof.clone(), directory.path().to_owned()]) {
        let output = import_file(&path);
        // Redis starts empty unless it is given these names.
        let parts = ["--dir DIR --appendonly yes", "DIR/appendonly.aof", "--appendfilename NAME"];
        let has_advice = parts.iter().all(|part| text(&output.stderr).contains(part));
        assert!(has_advice && !output.status.success(), "{output:?}");
    }
    let mut converter = Redis::on(directory.path(), &["--appendonly", "yes"]);
    converter.client.send("SHUTDOWN SAVE");
    converter.client.rest();
    check(&import_file(&directory.path().join("dump.rdb")), 0, "imported=1 skipped=0", &[]);
}
