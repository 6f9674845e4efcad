//! Redis itself says what the answers are: a real `redis-server` and a node get the same commands.
//!
//! What differs on purpose is not among the commands here; `docs/reference/redis-commands.md` lists
//! it with the reason.

use std::net::SocketAddr;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use raftkv::testkit::free_addresses;
use tempfile::TempDir;

use super::differences::retain_comparable;
use crate::common::installed;
use crate::common::resp::{Client, encoded, words};
use crate::common::{Nodes, PATIENCE, scaled, wait_for};

/// A `redis-server`, which ends with this value.
pub struct Redis {
    process: Child,
    pub address: SocketAddr,
    _dir: TempDir,
}

impl Redis {
    pub fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let address = free_addresses(1).unwrap()[0];
        let process = installed::redis("server")
            .args(["--save", "", "--bind"])
            .arg(address.ip().to_string())
            .arg("--port")
            .arg(address.port().to_string())
            .arg("--dir")
            .arg(dir.path())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let redis = Self { process, address, _dir: dir };
        wait_for(|| std::net::TcpStream::connect(address));
        redis
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// What is written in capitals stands for any of these words.
const PARTS: &[(&str, &[&str])] = &[
    ("KEY", &["a", "b", "c", "{x}d"]),
    ("VALUE", &["1", "-7", "hello", "''", "3.5", "9223372036854775807", "010", "x\r\ny"]),
    ("NUMBER", &["0", "1", "-1", "5", "3", "-9223372036854775808", "x", "''", "1.5"]),
    ("FLOAT", &["0.1", "-2.5", "1e3", "x", "3", "10.50"]),
    ("TIME", &["100", "1000", "0", "-1", "x", "9223372036854775807"]),
    ("MOMENT", &["99999999999", "1", "0", "-5"]),
    ("WHEN", &["NX", "XX", "GT", "LT", "nx", "??"]),
];

const COMMANDS: &[&str] = &[
    "GET KEY",
    "SET KEY VALUE",
    "SET KEY VALUE NX",
    "SET KEY VALUE XX",
    "SET KEY VALUE GET",
    "SET KEY VALUE NX GET",
    "SET KEY VALUE XX GET",
    "SET KEY VALUE EX TIME",
    "SET KEY VALUE KEEPTTL",
    "SET KEY VALUE PX 100000 NX",
    "SET KEY VALUE NX XX",
    "SET KEY VALUE EXAT MOMENT",
    "SET KEY VALUE EX 10 PX 10",
    "SET KEY VALUE EX",
    "SET KEY",
    "SETNX KEY VALUE",
    "SETEX KEY TIME VALUE",
    "PSETEX KEY 100000 VALUE",
    "GETSET KEY VALUE",
    "GETDEL KEY",
    "GETEX KEY",
    "GETEX KEY EX TIME",
    "GETEX KEY PERSIST",
    "GETEX KEY FOO",
    "APPEND KEY VALUE",
    "STRLEN KEY",
    "GETRANGE KEY NUMBER NUMBER",
    "SUBSTR KEY 0 NUMBER",
    "SETRANGE KEY 3 VALUE",
    "SETRANGE KEY NUMBER VALUE",
    "INCR KEY",
    "DECR KEY",
    "INCRBY KEY NUMBER",
    "DECRBY KEY NUMBER",
    "INCRBYFLOAT KEY FLOAT",
    "MGET KEY KEY KEY",
    "MSET KEY VALUE KEY VALUE",
    "MSET KEY VALUE KEY",
    "MSETNX KEY VALUE KEY VALUE",
    "DEL KEY KEY",
    "UNLINK KEY",
    "EXISTS KEY KEY KEY",
    "TOUCH KEY KEY",
    "TYPE KEY",
    "RENAME KEY KEY",
    "RENAMENX KEY KEY",
    "COPY KEY KEY",
    "COPY KEY KEY REPLACE",
    "EXPIRE KEY TIME",
    "EXPIRE KEY SPAN WHEN",
    "EXPIRE KEY SPAN WHEN WHEN",
    "PEXPIRE KEY 100000",
    "EXPIREAT KEY MOMENT",
    "PERSIST KEY",
    "TTL KEY",
    "EXPIRETIME KEY",
    "FLUSHALL",
    "KEYS KEY",
    "PING",
    "PING hello",
    "ECHO VALUE",
    "SELECT 0",
    "LPOPP KEY 1",
    "GET",
    "MULTI",
    "EXEC",
    "EXEC",
    "DISCARD",
    "WATCH KEY",
    "UNWATCH",
    "COMMAND GETKEYS MSET a 1 b 2",
    "CLIENT GETNAME",
    "CLIENT SETNAME KEY",
    "AUTH x",
];

fn command() -> impl Strategy<Value = String> {
    (prop::sample::select(COMMANDS), prop::collection::vec(any::<prop::sample::Index>(), 8))
        .prop_map(|(template, choices)| {
            let mut choices = choices.iter();
            let words = template.split(' ').map(|word| {
                // Two equal times would be told apart by the millisecond in which each came.
                if word == "SPAN" {
                    return (2000 + choices.next().unwrap().index(1_000_000)).to_string();
                }
                match PARTS.iter().find(|(name, _)| *name == word) {
                    Some((_, parts)) => choices.next().unwrap().get(parts).to_string(),
                    None => word.to_string(),
                }
            });
            words.collect::<Vec<_>>().join(" ")
        })
}

/// The answers of one server to these commands, which begin with an empty store.
pub fn answers(
    client: &mut Client,
    commands: &[String],
    pipelined: bool,
    version: u8,
) -> Vec<String> {
    // After half a second, TTL is rounded to another number. So a slow run is repeated.
    let deadline = Instant::now() + PATIENCE;
    loop {
        let began = Instant::now();
        let answers = run_once(client, commands, pipelined, version);
        if began.elapsed() < Duration::from_millis(500) || began > deadline {
            return answers;
        }
    }
}

fn run_once(client: &mut Client, commands: &[String], pipelined: bool, version: u8) -> Vec<String> {
    client.ask("RESET");
    client.ask("FLUSHALL");
    client.ask(&format!("HELLO {version}"));
    if !pipelined {
        return commands.iter().map(|command| client.ask(command)).collect();
    }
    let sent: Vec<u8> = commands.iter().flat_map(|line| encoded(&words(line))).collect();
    client.write(&sent);
    commands.iter().map(|_| client.answer()).collect()
}

/// Whether these two answers differ, but only by the rounding of numbers in them.
pub fn is_near(found: &str, expected: &str) -> bool {
    // A number that is rounded has another length, too.
    let lines = |answer: &str| -> Vec<String> {
        let lines = answer.lines().filter(|line| !line.starts_with('$'));
        lines.map(str::to_string).collect()
    };
    let (found_lines, expected_lines) = (lines(found), lines(expected));
    let is_near = |(found, expected): (&String, &String)| {
        let numbers = found.parse::<f64>().ok().zip(expected.parse::<f64>().ok());
        found == expected || numbers.is_some_and(|(a, b)| (a - b).abs() <= a.abs() * 1e-15)
    };
    found != expected
        && found_lines.len() == expected_lines.len()
        && found_lines.iter().zip(&expected_lines).all(is_near)
}

/// Whether these two answers differ only in seconds that depend on when each server got its
/// commands, which was at most `apart`: the EXPIRETIME of a relative TTL, or the TTL of an absolute
/// one.
fn has_same_moments(found: &str, expected: &str, apart: Duration) -> bool {
    let moment = |line: &str| {
        let number = line.strip_prefix(':')?.parse::<u64>().ok()?;
        (1_700_000_000..99_999_999_999).contains(&number).then_some(number)
    };
    let is_same = |(found, expected): (&str, &str)| {
        let moments = moment(found).zip(moment(expected));
        found == expected || moments.is_some_and(|(a, b)| a.abs_diff(b) <= apart.as_secs() + 1)
    };
    found.lines().count() == expected.lines().count()
        && found.lines().zip(expected.lines()).all(is_same)
}

/// Sequences that random ones seldom contain.
pub const CHOSEN: &[&[&str]] = &[
    &[
        "SET a 1 EX 3",
        "WATCH a",
        "EXPIRE a 3600",
        "MULTI",
        "DEL a",
        "EXEC",
        "GETEX a PERSIST",
        "WATCH a",
        "EXPIRE a 3600",
        "MULTI",
        "DEL a",
        "EXEC",
        "WATCH a b",
        "MULTI",
        "DEL a",
        "EXEC",
    ],
    &["SET a 1", "WATCH a", "SET a 2", "MULTI", "INCR a", "EXEC", "GET a"],
    &["SET a 1", "WATCH a b", "MULTI", "INCR a", "SETNX b 1", "EXEC", "MGET a b"],
    &["WATCH a", "SET a 1", "MULTI", "SET a 2", "EXEC", "GET a", "MULTI", "PING", "EXEC"],
    &["WATCH a", "SET a 1", "UNWATCH", "MULTI", "SET a 2 XX", "GET a", "EXEC"],
    &["MULTI", "SET a", "SET a 1", "EXEC", "GET a"],
    &["MULTI", "SET a x", "INCR a", "APPEND a y", "SET a 1 NX", "GETDEL a", "SET a 1 NX", "EXEC"],
    &["MULTI", "MULTI", "WATCH a", "DISCARD", "DISCARD"],
    &["RANDOMKEY", "SET a 1", "RANDOMKEY"],
    &[
        "MULTI",
        "SET a 1",
        "EXPIRE a 100 GT",
        "EXPIRE a 100 NX",
        "COPY a b",
        "EXPIRE b 200 GT",
        "EXPIRE b 300 NX",
        "RENAMENX b a",
        "RENAMENX b b",
        "RENAME b c",
        "EXPIRE c 300 XX LT",
        "INCRBYFLOAT d x",
        "SETNX d 1",
        "SETRANGE e 5 ''",
        "SETNX e 1",
        "EXEC",
        "TTL c",
    ],
    &[
        "CLIENT CACHING YES",
        "CLIENT GETREDIR",
        "CLIENT TRACKING foo",
        "CLIENT TRACKING ON PREFIX a",
        "CLIENT TRACKING ON BCAST OPTIN",
        "CLIENT TRACKING ON OPTIN OPTOUT",
        "CLIENT TRACKING OFF",
    ],
    &["MSET a 1 b 2 c 3", "DBSIZE", "MULTI", "RENAME a d", "COPY b a", "DEL c c", "EXEC", "DBSIZE"],
    &["SET a 1 EX 100", "SET a 2 KEEPTTL", "TTL a", "APPEND a 1", "TTL a", "SET a 1", "TTL a"],
    &["SET a 1 EX 100", "RENAME a b", "TTL b", "COPY b c", "TTL c", "GETEX c PERSIST", "TTL c"],
];

#[test]
#[ignore = "needs redis-server"]
fn selected_command_sequences_match_redis() {
    let (redis, nodes) = (Redis::start(), Nodes::start(3));
    let mut theirs = Client::connect(redis.address);
    for place in 0..3 {
        let mut ours = nodes.client(place);
        for sequence in CHOSEN {
            let mut commands: Vec<String> = sequence.iter().map(|line| line.to_string()).collect();
            retain_comparable(&mut commands);
            for (pipelined, version) in [(false, 2), (true, 3)] {
                let expected = answers(&mut theirs, &commands, pipelined, version);
                let found = answers(&mut ours, &commands, pipelined, version);
                assert_eq!(found, expected, "{sequence:?}");
            }
        }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn replies_match_redis_byte_for_byte() {
    let (redis, nodes) = (Redis::start(), Nodes::start(1));
    let (theirs, ours) = (Client::connect(redis.address), nodes.client(0));
    let clients = std::cell::RefCell::new((theirs, ours));
    let cases = std::env::var("RAFTKV_REDIS_CASES").ok().and_then(|cases| cases.parse().ok());
    let mut runner = TestRunner::new(Config {
        cases: cases.unwrap_or(scaled(30, 150)),
        failure_persistence: None,
        ..Config::default()
    });
    let sequences = prop::collection::vec(command(), 1..25);
    let input = (sequences, any::<bool>(), 2_u8..=3);
    let compared = runner.run(&input, |(mut commands, pipelined, version)| {
        retain_comparable(&mut commands);
        let (theirs, ours) = &mut *clients.borrow_mut();
        let began = Instant::now();
        let expected = answers(theirs, &commands, pipelined, version);
        let found = answers(ours, &commands, pipelined, version);
        for (command, (expected, found)) in commands.iter().zip(expected.iter().zip(&found)) {
            // Here decimal fractions are exact, and Redis rounds them: what follows differs, too.
            let has_added = command.starts_with("INCRBYFLOAT") || command == "EXEC";
            if has_added && is_near(found, expected) {
                return Ok(());
            }
            if has_same_moments(found, expected, began.elapsed()) {
                continue;
            }
            prop_assert_eq!(found, expected, "the answer to {}", command);
        }
        Ok(())
    });
    compared.unwrap_or_else(|error| panic!("{error}"));
}
