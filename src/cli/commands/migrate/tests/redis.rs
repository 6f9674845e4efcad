//! Copies, follows and compares a Redis that writes at chosen moments.

use std::io::{BufRead, Write};
use std::net::{Shutdown, TcpStream};

use parking_lot::Mutex;

use super::{AT_ONCE, LONG, load, serve};
use crate::cli::commands::migrate::follow::{self, Followed};
use crate::cli::commands::migrate::redis::{Url, read};
use crate::cli::commands::migrate::redis_server::Server;
use crate::cli::commands::migrate::sink::Report;
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::tests::{reply, run, store};
use crate::cli::resp::encode;
use crate::client::Clerk;
use crate::kv::Limits;
use crate::machine::StateMachine;
use crate::testkit::RedisNode;

/// The replication offset of the RDB file.
const START: usize = 100;

type Event = Box<dyn FnOnce(&mut Redis) + Send>;

struct Redis {
    keys: Clerk,
    /// The replication stream after the RDB file.
    stream: Vec<u8>,
    replica: Option<TcpStream>,
    /// The first connection of the replica is lost after this many bytes of the stream.
    cut: Option<usize>,
    has_backlog: bool,
    /// Further lines of `INFO`.
    info: String,
    /// Runs before the first `SCAN`.
    on_scan: Option<Event>,
}

impl Redis {
    fn with(commands: &str) -> Self {
        Self {
            keys: store(commands),
            stream: Vec::new(),
            replica: None,
            cut: None,
            has_backlog: true,
            info: String::new(),
            on_scan: None,
        }
    }

    /// Adds commands to the stream without running them.
    fn send(&mut self, commands: &str) {
        let sent = self.stream.len();
        for command in commands.split("; ") {
            encode(
                &Vec::from_iter(command.split(' ').map(str::as_bytes)),
                &mut self.stream,
            );
        }
        if let Some(replica) = &mut self.replica {
            replica.write_all(&self.stream[sent..]).unwrap();
        }
    }

    fn write(&mut self, commands: &str) {
        run(&self.keys, commands);
        self.send(commands);
    }

    fn answer(&mut self, command: &str, mut socket: &TcpStream) -> Option<()> {
        let bytes = match Vec::from_iter(command.split(' '))[..] {
            ["REPLCONF", "ACK", _] => Vec::new(),
            ["REPLCONF", ..] => b"+OK\r\n".to_vec(),
            ["FUNCTION", ..] => b"*0\r\n".to_vec(),
            ["INFO", ..] => {
                let offset = START + self.stream.len();
                let text = format!("master_repl_offset:{offset}\n{}", self.info);
                format!("${}\r\n{text}\r\n", text.len()).into()
            }
            ["PSYNC", "history", next] if self.has_backlog => {
                // Redis counts the bytes of its stream from 1.
                let received = next.parse::<usize>().unwrap() - 1 - START;
                [b"+CONTINUE\r\n", &self.stream[received..]].concat()
            }
            ["PSYNC", ..] => {
                let head = format!("+FULLRESYNC history {START}\r\n\n$3\r\nRDB");
                [
                    head.as_bytes(),
                    &self.stream[..self.cut.unwrap_or(self.stream.len())],
                ]
                .concat()
            }
            ["SCAN", cursor, ..] => {
                if let Some(event) = self.on_scan.take() {
                    event(self);
                }
                reply(&self.keys, &format!("SCAN {cursor} COUNT 1"))
            }
            _ => reply(&self.keys, command),
        };
        socket.write_all(&bytes).ok()?;
        if command.starts_with("PSYNC") {
            match self.cut.take() {
                Some(_) => socket.shutdown(Shutdown::Write).unwrap(),
                None => self.replica = socket.try_clone().ok(),
            }
        }
        Some(())
    }

    fn start(self) -> Url {
        let redis = Mutex::new(self);
        let address = serve(move |socket| {
            let mut lines = (&mut *socket).lines().map_while(Result::ok);
            let count = lines.next()?[1..].parse().unwrap();
            let words: Vec<_> = lines.skip(1).step_by(2).take(count).collect();
            redis.lock().answer(&words.join(" "), socket.get_ref())
        });
        Url::parse(&format!("redis://:@{address}"), None).unwrap()
    }

    /// Also returns how many commands were skipped.
    fn follow_into(self, target: &Clerk) -> Result<(Followed, u64), Failure> {
        let url = self.start();
        let interrupt = Interrupt::that_ends();
        let report = Report::quiet();
        let (file, mut replica) = follow::redis::start(&url, (target, 0), &interrupt, &report)?;
        assert_eq!(file.metadata().unwrap().len(), 3);
        replica.clerk = target.sibling();
        Ok((
            replica.follow(AT_ONCE, &interrupt, &report)?,
            report.skipped.get(),
        ))
    }
}

#[test]
fn the_comparison_finds_each_kind_of_difference() {
    for (source, copy, differing) in [
        ("MSET a 1 b 2 c 3", "MSET a 1 b 2 c 3", 0),
        ("MSET a 1 b 2 c 3", "MSET a 0 b 0 c 0", 3),
        ("MSET a 1 b 2", "SET a 1", 1),
        ("SET a 1", "MSET a 1 b 2", 1),
        ("SET a 1", "SET b 1", 2),
        ("SET a 1", "SET a 1 PX 1", 1),
        // The comparison gives the copy its TTL.
        ("SET a 1 PX 1", "SET a 1", 0),
        ("RPUSH a 1 2", "RPUSH a 2 1", 1),
        ("RPUSH a 1", "SADD a 1", 1),
        ("ZADD a 1 m", "ZADD a 2 m", 1),
        ("HSET a f 1", "HSET a f 2", 1),
        ("PFADD a x y", "PFADD a x", 1),
        // The cached count is outdated on both sides.
        ("PFADD a x", "PFADD a x; SETRANGE a 8 7", 0),
    ] {
        let (followed, _) = Redis::with(source).follow_into(&store(copy)).unwrap();
        assert_eq!(followed.differing, differing, "{source} against {copy}");
    }
}

#[test]
fn the_comparison_takes_the_grace_out_of_the_ttls() {
    let mut redis = Redis::with("");
    redis.write("SET a 1 PX 1; SET b 2 EX 5; SET c 3");
    let target = store("");
    let (followed, _) = redis.follow_into(&target).unwrap();
    assert!(followed.is_equal());
    assert_eq!((followed.changes, followed.compared), (3, 3));
    assert_eq!(run(&target, "PTTL a; PTTL b; PTTL c"), ":1 :5000 :-1");
}

#[test]
fn during_the_comparison_an_expiry_is_harmless_and_a_single_write_is_not() {
    const KEYS: &str = "SET a 1; HSET h f 1 g 2";
    for (command, is_busy) in [
        ("DEL a", false),
        ("UNLINK a", false),
        ("HDEL h f", false),
        ("SET a 1", true),
    ] {
        let mut redis = Redis::with(KEYS);
        redis.on_scan = Some(Box::new(move |redis| redis.write(command)));
        let (followed, _) = redis.follow_into(&store(KEYS)).unwrap();
        assert_eq!(
            (followed.differing, followed.is_source_busy),
            (0, is_busy),
            "{command}"
        );
    }
}

#[test]
fn a_stream_that_is_cut_anywhere_is_applied_exactly_once() {
    // Before and within a command, between two commands, and within a transaction.
    for cut in [0, 1, 20, 21, 57] {
        let mut redis = Redis::with("SET n 3");
        redis.send("INCR n; MULTI; INCR n; INCR n; EXEC");
        redis.cut = Some(cut);
        let (followed, skipped) = redis.follow_into(&store("")).unwrap();
        assert!(followed.is_equal(), "{cut}");
        assert_eq!((followed.changes, skipped), (3, 0));
    }
}

#[test]
fn a_lost_position_fails_the_import_and_applies_no_half_of_a_transaction() {
    let mut redis = Redis::with("");
    redis.send("MULTI; INCR n");
    redis.cut = Some(redis.stream.len());
    redis.send("INCR n; EXEC");
    redis.has_backlog = false;
    let target = store("");
    let error = redis.follow_into(&target).unwrap_err().to_string();
    assert!(error.contains("no longer has the changes"), "{error}");
    assert_eq!(run(&target, "DBSIZE"), ":0");
}

#[test]
fn unknown_and_refused_commands_count_as_skipped() {
    let mut redis = Redis::with("SET a xy");
    redis.send("SET a x; NOSUCH a; INCR a; APPEND a y");
    let (followed, skipped) = redis.follow_into(&store("")).unwrap();
    assert_eq!((followed.differing, skipped), (0, 2));
}

#[test]
fn a_flush_of_the_source_never_deletes_a_key_that_the_target_had_before() {
    for (own, left) in [("", ":0"), ("SET own 1", ":1")] {
        let mut redis = Redis::with("");
        redis.send("FLUSHDB");
        let target = store(own);
        assert_eq!(redis.follow_into(&target).is_ok(), own.is_empty());
        assert_eq!(run(&target, "DBSIZE"), left);
    }
}

#[test]
fn a_copy_is_inconsistent_only_if_its_keys_were_certainly_written() {
    let redis = |saved_at, since| {
        format!("rdb_last_save_time:{saved_at}\nrdb_changes_since_last_save:{since}\n")
    };
    let released = |index| format!("{}raft_applied:{index}\n", redis(1, index));
    let raftkv = |index, write| format!("{}raft_last_write:{write}\n", released(index));
    for (before, after, prefix, is_inconsistent) in [
        (redis(1, 5), redis(1, 5), "", false),
        (redis(1, 5), redis(1, 6), "", true),
        (redis(1, 5), redis(2, 0), "", false),
        (redis(1, 1), redis(2, 1), "", true),
        (redis(1, 5), redis(1, 6), "a", false),
        (redis(1, 5) + "db0:keys=1", redis(1, 6), "", true),
        (redis(1, 5) + "db1:keys=1", redis(1, 6), "", false),
        (raftkv(5, 4), raftkv(6, 4), "", false),
        (raftkv(5, 5), raftkv(6, 6), "", true),
        (released(5), released(6), "", true),
    ] {
        let case = format!("from {before:?} to {after:?}");
        let mut source = Redis::with("SET a 1");
        source.info = before;
        source.on_scan = Some(Box::new(|source| source.info = after));
        let report = load(&store(""), |sink| {
            sink.prefix = prefix.as_bytes();
            read(&mut Server::open(&source.start(), LONG).unwrap(), sink).unwrap();
        });
        assert_eq!(
            report.is_inconsistent.get(),
            is_inconsistent,
            "the source is misjudged {case}"
        );
    }
}

#[test]
fn the_last_write_of_a_store_moves_with_each_change_but_not_with_time() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    let last_write = |node: &RedisNode| {
        let counters = node.store().counters();
        counters.iter().find(|it| it.0 == "last_write").unwrap().1
    };
    for (command, is_write) in [
        ("MSET a 1 b 2", true),
        ("DEL b", true),
        ("DEL b", false),
        ("PUBLISH news 1", false),
        ("PEXPIRE a 5", true),
        ("HSET h f 1 g 2", true),
        ("HPEXPIRE h 5 FIELDS 1 f", true),
        ("HPEXPIRE h 5 FIELDS 1 g", true),
        ("XADD s 1-0 f v", true),
        ("XGROUP CREATE s g 0", true),
        ("XREADGROUP GROUP g c STREAMS s >", true),
        ("XREADGROUP GROUP g c STREAMS s >", false),
        ("EVAL return(1) 0", false),
        ("SCRIPT LOAD return(2)", false),
        (
            r##"FUNCTION LOAD "#!lua name=l\nredis.register_function('f', function() end)""##,
            true,
        ),
        ("FUNCTION DELETE l", true),
        ("XACK s g 1-0", true),
        ("FLUSHALL", true),
    ] {
        let before = last_write(&node);
        node.send(client, format!("{command}\r\n").as_bytes());
        node.run();
        let after = last_write(&node);
        assert_eq!(after > before, is_write, "{command}");
        node.pass(10);
        assert_eq!(
            last_write(&node),
            after,
            "an expiry counts as a write after {command}"
        );
    }
}
