//! Copies, follows and compares a Redis that writes at chosen moments.

mod doubts;

use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io::{BufRead, Seek, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::{AT_ONCE, LONG, load, serve};
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::tests::{reply, run, store};
use crate::cli::migrate::files::rdb::{self, Selection};
use crate::cli::migrate::follow::{self, Followed, Until};
use crate::cli::migrate::redis::checks::obstacle_to_following;
use crate::cli::migrate::redis::server::Server;
use crate::cli::migrate::redis::{Url, connect, connect_to_peer, read};
use crate::cli::migrate::sink::Report;
use crate::cli::migrate::unix_ms;
use crate::cli::resp::encode;
use crate::client::{Clerk, Stop, transaction};
use crate::kv::{Kv, Limits};
use crate::machine::StateMachine;
use crate::testkit::{RedisNode, scaled};
use crate::wire::client::Ask;

/// The replication offset at which the stream begins.
const START: usize = 100;

type Event = Box<dyn FnOnce(&mut Redis) + Send>;

struct Redis {
    keys: Clerk,
    /// The RDB file, and the bytes of the stream that precede it.
    file: Vec<u8>,
    file_at: usize,
    stream: Vec<u8>,
    replica: Option<TcpStream>,
    /// The first connection of the replica is lost after this many bytes of the stream.
    cut: Option<usize>,
    /// Whether the next request to continue the stream is granted.
    has_backlog: bool,
    /// Further lines of `INFO`.
    info: String,
    /// One of these runs before each `SCAN`, which returns one key.
    on_scan: VecDeque<Event>,
    /// Runs before the next RDB file is sent.
    on_copy: Option<Event>,
}

fn serve_commands(
    answer: impl Fn(&str, &TcpStream) -> Option<()> + Send + Sync + 'static,
) -> SocketAddr {
    serve(move |socket| {
        let mut lines = (&mut *socket).lines().map_while(Result::ok);
        let count = lines.next()?[1..].parse().unwrap();
        let words: Vec<_> = lines.skip(1).step_by(2).take(count).collect();
        answer(&words.join(" "), socket.get_ref())
    })
}

/// Has no TTLs and no checksum.
fn rdb_file(keys: &Clerk) -> Vec<u8> {
    let mut file = b"REDIS0012".to_vec();
    for key in run(keys, "KEYS *").split_whitespace() {
        let dump = reply(keys, &format!("DUMP {key}"));
        let payload = dump.splitn(2, |byte| *byte == b'\n').nth(1).unwrap();
        file.extend([payload[0], key.len() as u8]);
        file.extend(key.bytes());
        file.extend(&payload[1..payload.len() - 12]);
    }
    [&file[..], b"\xff", &[0; 8]].concat()
}

impl Redis {
    fn with(commands: &str) -> Self {
        let keys = store(commands);
        Self {
            file: rdb_file(&keys),
            file_at: 0,
            keys,
            stream: Vec::new(),
            replica: None,
            cut: None,
            has_backlog: true,
            info: String::new(),
            on_scan: VecDeque::new(),
            on_copy: None,
        }
    }

    /// Adds commands to the stream without running them.
    fn send(&mut self, commands: &str) {
        let sent = self.stream.len();
        for command in commands.split_terminator("; ") {
            encode(&Vec::from_iter(command.split(' ').map(str::as_bytes)), &mut self.stream);
        }
        if let Some(replica) = &mut self.replica {
            // The replica may have left for a new copy.
            let _ = replica.write_all(&self.stream[sent..]);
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
            ["TIME"] | ["CLUSTER" | "READONLY" | "MULTI", ..] => b"-NOPERM\r\n".to_vec(),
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
                if let Some(event) = self.on_copy.take() {
                    event(self);
                }
                if command.contains("history") {
                    self.file = rdb_file(&self.keys);
                    self.file_at = self.stream.len();
                    self.has_backlog = true;
                }
                let offset = START + self.file_at;
                let head = format!("+FULLRESYNC history {offset}\r\n\n${}\r\n", self.file.len());
                let stream = &self.stream[self.file_at..self.cut.unwrap_or(self.stream.len())];
                [head.as_bytes(), &self.file, stream].concat()
            }
            ["SCAN", cursor, ..] => {
                if let Some(event) = self.on_scan.pop_front() {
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
        let address = serve_commands(move |command, socket| redis.lock().answer(command, socket));
        Url::parse(&format!("redis://:@{address}"), None).unwrap()
    }

    /// Once `INFO` has shown a lost link `polls` times, the link returns with `SET a new`.
    fn start_as_replica(self, polls: u32) -> Url {
        let state = Mutex::new((self, polls));
        let address = serve_commands(move |command, socket| {
            let mut state = state.lock();
            let (redis, polls) = &mut *state;
            if command == "INFO" && redis.info.ends_with(":down") {
                if *polls == 0 {
                    redis.info = redis.info.replace(":down", ":up");
                    redis.write("SET a new");
                } else {
                    *polls -= 1;
                }
            }
            redis.answer(command, socket)
        });
        Url::parse(&format!("redis://:@{address}"), None).unwrap()
    }

    fn copy(self) -> Report {
        let url = self.start();
        let mut server = Server::open(&url, LONG).unwrap();
        load(&store(""), |sink| read(&mut server, sink).unwrap())
    }

    /// Runs `after_copy` in the target. Also returns how many commands were skipped.
    fn follow_into(self, target: &Clerk, after_copy: &str) -> (Followed, u64) {
        self.follow_until(target, after_copy, AT_ONCE, &Interrupt::that_ends())
    }

    fn follow_until(
        self,
        clerk: &Clerk,
        after_copy: &str,
        until: Until,
        interrupt: &Interrupt,
    ) -> (Followed, u64) {
        self.try_follow(clerk, after_copy, until, interrupt).unwrap()
    }

    fn try_follow(
        self,
        clerk: &Clerk,
        after_copy: &str,
        until: Until,
        interrupt: &Interrupt,
    ) -> Result<(Followed, u64), Failure> {
        let url = self.start();
        let report = Report::quiet();
        let copy = |mut file: &File, selection: Selection, _: &Interrupt| {
            file.rewind().unwrap();
            load(clerk, |sink| rdb::read("", file, selection, sink).unwrap());
            run(clerk, after_copy);
            Ok::<_, Failure>(0)
        };
        let target = follow::redis::Target { clerk, database: 0 };
        let server = Server::open(&url, LONG).unwrap();
        let followed = follow::redis::follow(server, target, &copy, until, interrupt, &report);
        Ok((followed?, report.skipped.get()))
    }
}

/// Both sides are written while the keys are compared, before and behind the scan.
#[test]
fn exactly_the_keys_that_others_have_changed_in_the_target_differ() {
    for seed in 0..scaled(6, 30) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let keys = (0..10).map(|it| format!("SADD a{it} x; SADD b{it} x; SADD c{it} x; "));
        let mut redis = Redis::with(&String::from_iter(keys));
        let source = redis.keys.sibling();
        let target = Arc::new(store(""));
        let mut foreign = BTreeSet::new();
        for step in 0..16 {
            let [kind, one, other] = [(); 3].map(|()| random.next_u32() % 10);
            let (in_target, in_source) = match kind {
                0 => (format!("SADD a{one} y"), String::new()),
                1 => (format!("DEL a{one}"), String::new()),
                2 => (format!("EXPIRE a{one} 900"), String::new()),
                3 => (format!("SADD a{one}{other} y"), String::new()),
                // The copy has expired before the command that builds on it.
                4 | 5 => (format!("DEL b{one}"), format!("SADD b{one} {step}")),
                6 => (format!("DEL b{one}"), format!("SADD b{one} z; RENAME b{one} b{other}")),
                7 => (String::new(), format!("SUNIONSTORE b{one} b{other} a{one}{other}")),
                8 => (String::new(), format!("DEL b{one} a{one}{other}")),
                _ => (String::new(), format!("SMOVE b{one} b{other} x")),
            };
            if in_source.is_empty() {
                foreign.extend(in_target.split(' ').nth(1).map(String::from));
            }
            let target = target.clone();
            redis.on_scan.push_back(Box::new(move |redis| {
                run(&target, &in_target);
                redis.write(&in_source);
            }));
        }
        let interrupt = Arc::new(Interrupt::that_ends());
        let _busy = interrupt.begin();
        let pressed = interrupt.clone();
        redis.on_scan.push_back(Box::new(move |_| pressed.press()));
        let (followed, skipped) = redis.follow_until(&target, "", Until { idle: None }, &interrupt);
        let names = format!("{} {}", run(&source, "KEYS *"), run(&target, "KEYS *"));
        let differing = names.split(' ').map(String::from).filter(|key| {
            let read = format!("SORT {key} ALPHA; PTTL {key}");
            run(&source, &read) != run(&target, &read)
        });
        assert_eq!(BTreeSet::from_iter(differing), foreign, "seed {seed}: the copy is wrong");
        assert_eq!(
            followed.differing,
            foreign.len() as u64,
            "seed {seed}: differences are miscounted"
        );
        assert_eq!((skipped, followed.is_source_busy), (0, false), "seed {seed}");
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
        ("SET a 1 EX 900", "SET a 1", 0),
        ("RPUSH a 1 2", "RPUSH a 2 1", 1),
        ("RPUSH a 1", "SADD a 1", 1),
        ("ZADD a 1 m", "ZADD a 2 m", 1),
        ("HSET a f 1", "HSET a f 2", 1),
        ("PFADD a x y", "PFADD a x", 1),
        // The cached count is outdated on both sides.
        ("PFADD a x", "PFADD a x; SETRANGE a 8 7", 0),
    ] {
        let after_copy = format!("FLUSHDB; {copy}");
        let (followed, _) = Redis::with(source).follow_into(&store(""), &after_copy);
        assert_eq!(followed.differing, differing, "{source} against {copy}");
    }
}

#[test]
fn ttls_are_true_before_the_comparison_whatever_the_clocks_say() {
    // The source's clock is a day ahead, and the target's is at 0.
    let now_ms = unix_ms() + 86_400_000;
    let mut redis = Redis::with("");
    redis.info = format!("server_time_usec:{now_ms}000");
    run(&redis.keys, "SET a 1 EX 900; SET b 2 EX 900");
    redis.send(&format!("SET a 1 EX 900; SET b 2 PXAT {}", now_ms + 900_000));
    let target = store("");
    let reader = target.sibling();
    let (sender, ttls) = crossbeam::channel::bounded(1);
    redis.on_scan.push_back(Box::new(move |_| sender.send(run(&reader, "TTL a; TTL b")).unwrap()));
    let (followed, _) = redis.follow_into(&target, "");
    assert!(followed.is_equal());
    assert_eq!((followed.changes, followed.compared), (2, 2));
    for ttl in ttls.recv().unwrap().split(' ') {
        assert!(ttl[1..].parse::<u64>().unwrap().abs_diff(900) < LONG.as_secs(), "{ttl}");
    }
}

#[test]
fn a_ttl_is_true_although_the_clock_of_the_target_is_set_after_the_copy() {
    let mut redis = Redis::with("SET a 1 EX 900");
    let target = store("");
    let transport = target.transport();
    redis.on_scan.push_back(Box::new(move |_| {
        let ask = Ask::Submit(Kv::set_unix_clock(600_000, false).unwrap());
        assert!(transport.call("", &ask, 0, LONG, &Stop::never()).is_ok());
    }));
    assert!(redis.follow_into(&target, "").0.is_equal());
    assert!(run(&target, "CLOCK").starts_with("600 "));
    let ttl: u64 = run(&target, "TTL a")[1..].parse().unwrap();
    assert!(ttl.abs_diff(900) < LONG.as_secs(), "{ttl}");
}

#[test]
fn during_the_switch_an_expiry_is_harmless_and_a_single_write_is_not() {
    for (ttl, command, is_busy) in [
        ("PEXPIRE a 1", "DEL a", false),
        ("DEL a", "UNLINK a", false),
        ("HPEXPIRE h 1 FIELDS 1 f", "HDEL h f", false),
        ("EXPIRE a 900", "DEL a", true),
        ("", "DEL a", true),
        ("", "HDEL h f", true),
        ("", "SET a 1", true),
    ] {
        let mut redis = Redis::with("SET a 1; HSET h f 1 g 2");
        redis.on_scan.push_back(Box::new(move |redis| redis.write(command)));
        let (followed, _) = redis.follow_into(&store(""), ttl);
        assert_eq!((followed.differing, followed.is_source_busy), (0, is_busy), "{ttl}; {command}");
    }
}

#[test]
fn a_stream_that_is_cut_anywhere_is_applied_exactly_once() {
    // Before and within a command, between two commands, and within a transaction.
    for cut in [0, 1, 20, 21, 57] {
        let mut redis = Redis::with("");
        run(&redis.keys, "SET n 3");
        redis.send("INCR n; MULTI; INCR n; INCR n; EXEC");
        redis.cut = Some(cut);
        let (followed, skipped) = redis.follow_into(&store(""), "");
        assert!(followed.is_equal(), "{cut}");
        assert_eq!((followed.changes, followed.copies, skipped), (3, 1, 0));
    }
}

#[test]
fn a_new_copy_deletes_what_the_source_has_lost_and_nothing_else() {
    let mut redis = Redis::with("MSET copied 1 kept 1");
    redis.write("SET followed 1");
    redis.on_scan.push_back(Box::new(|redis| {
        redis.send("MULTI; INCR half");
        redis.replica.take().unwrap().shutdown(Shutdown::Both).unwrap();
        redis.has_backlog = false;
        redis.write("DEL copied followed; SET later 1");
    }));
    let target = store("SET own 1");
    let (followed, _) = redis.follow_into(&target, "");
    assert_eq!(run(&target, "KEYS *"), "kept later own", "wrong keys remain");
    assert_eq!((followed.copies, followed.differing), (2, 1));
}

#[test]
fn an_unknown_command_is_skipped_and_the_keys_of_a_refused_one_are_copied() {
    let mut redis = Redis::with("SET a x");
    run(&redis.keys, "SET a y");
    redis.send("NOSUCH b; SET a y NEWOPTION");
    let target = store("");
    let (followed, skipped) = redis.follow_into(&target, "");
    assert_eq!((followed.differing, skipped), (0, 1));
    assert_eq!(run(&target, "GET a"), "y");
}

#[test]
fn a_flush_of_the_source_deletes_only_its_own_keys() {
    let mut redis = Redis::with("SET a 1");
    redis.write("SET b 1; FLUSHDB; SET c 1");
    let target = store("SET before 1");
    redis.follow_into(&target, "SET after 1");
    assert_eq!(run(&target, "KEYS *"), "after before c");
}

#[test]
fn a_key_that_has_left_the_source_without_a_deletion_is_compared() {
    let mut redis = Redis::with("HSET h f 1");
    redis.write("HDEL h f");
    let (followed, _) = redis.follow_into(&store(""), "HSET h g 2");
    assert_eq!(followed.differing, 1);
}

#[test]
fn writes_to_another_database_do_not_restart_the_comparison_at_the_switch() {
    let mut redis = Redis::with(&String::from_iter((0..30).map(|it| format!("SET {it} 1; "))));
    let target = Arc::new(store(""));
    for _ in 0..30 {
        let target = target.clone();
        redis.on_scan.push_back(Box::new(move |_| {
            let sets =
                (0..200).map(|it| vec!["set".into(), format!("{it:0900}").into(), "1".into()]);
            target.redis(vec![transaction(1, sets)]).unwrap().remove(0).unwrap();
        }));
    }
    let (sender, further_scans) = crossbeam::channel::bounded(2);
    for sender in [sender.clone(), sender] {
        redis.on_scan.push_back(Box::new(move |_| sender.send(()).unwrap()));
    }
    assert!(redis.follow_into(&target, "").0.is_equal());
    // The last page of a scan may be empty.
    assert!(further_scans.len() <= 1, "the keys were scanned again");
}

#[test]
fn a_command_that_cannot_be_repeated_is_replaced_by_a_copy_of_its_key() {
    for commands in [
        "SELECT 1; MOVE a 0",
        "SELECT 1; COPY b a DB 0",
        "XACKDEL a g IDS 1 1-0",
        "XDELEX a DELREF IDS 1 1-0",
        "XNACK a g FAIL IDS 1 1-0",
    ] {
        let mut redis = Redis::with("");
        run(&redis.keys, "SET a 1");
        redis.send(commands);
        let target = store("");
        let (followed, skipped) = redis.follow_into(&target, "");
        assert_eq!((followed.is_equal(), skipped), (true, 0), "{commands}");
        assert_eq!(run(&target, "GET a"), "1", "{commands}");
    }
}

#[test]
fn changed_keys_come_in_pages_until_they_are_forgotten() {
    let clerk = store("");
    let names = Vec::from_iter((0..200).map(|it| format!("{it:0900}")));
    let write = format!("MSET {} 1", names.join(" 1 "));
    let start = clerk.changed_keys(0, None).unwrap().next;
    run(&clerk, &write);
    let mut listed = Vec::new();
    let mut from = start;
    for has_more in [true, true, false] {
        let page = clerk.changed_keys(0, Some(from)).unwrap();
        assert_eq!(page.has_more, has_more);
        listed.extend(page.keys.unwrap());
        from = page.next;
    }
    assert_eq!(listed, names);
    assert_eq!(clerk.changed_keys(1, Some(start)).unwrap().keys, Some(Vec::new()));
    (0..30).for_each(|_| drop(run(&clerk, &write)));
    assert_eq!(clerk.changed_keys(0, Some(start)).unwrap().keys, None);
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
        source.on_scan.push_back(Box::new(|source| source.info = after));
        let report = load(&store(""), |sink| {
            sink.prefix = prefix.as_bytes();
            read(&mut Server::open(&source.start(), LONG).unwrap(), sink).unwrap();
        });
        assert_eq!(report.is_inconsistent.get(), is_inconsistent, "the source is misjudged {case}");
    }
}

#[test]
fn a_shard_needs_no_right_to_its_slots_or_its_clock() {
    let mut source = Redis::with("");
    run(&source.keys, "XADD s 1-0 f v; XGROUP CREATE s g 0");
    source.info = "cluster_enabled:1".into();
    let url = source.start();
    let mut server = Server::open(&url, LONG).unwrap();
    let target = store("");
    let report = load(&target, |sink| read(&mut server, sink).unwrap());
    assert_eq!(run(&target, "KEYS *"), "s");
    assert_eq!(obstacle_to_following(&mut server, &report).unwrap(), None);
}

#[test]
fn only_a_peer_that_asks_for_a_login_gets_the_password() {
    for (answer, gets_password) in
        [("-NOAUTH", true), ("-NOPERM", true), ("+role:master", false), ("HTTP/1.1 400", false)]
    {
        let (sender, commands) = crossbeam::channel::bounded::<String>(8);
        let peer = serve_commands(move |command, mut socket| {
            sender.send(command.into()).ok()?;
            write!(socket, "{answer}\r\n").ok()
        });
        let url = Url::parse(&format!("redis://:secret@{peer}"), None).unwrap();
        drop(connect_to_peer(&url, &peer.to_string(), true, LONG));
        assert_eq!(commands.try_iter().any(|it| it == "AUTH secret"), gets_password, "{answer}");
    }
}

#[test]
fn percent_decoding_is_explained_only_if_it_may_be_why_a_login_is_refused() {
    for (login, refusal, is_explained) in [
        (":a%41", "WRONGPASS no", true),
        ("a%41:b", "WRONGPASS no", true),
        ("a:b", "WRONGPASS no", false),
        (":a%41", "LOADING data", false),
    ] {
        let source = serve_commands(move |_, mut socket| write!(socket, "-{refusal}\r\n").ok());
        let url = Url::parse(&format!("redis://{login}@{source}"), None).unwrap();

        let error = connect(&url, LONG).map(drop).unwrap_err().to_string();
        assert!(error.starts_with(refusal), "{login}: {error}");
        assert_eq!(error.contains("%25"), is_explained, "{login}: {error}");
    }
}

#[test]
fn a_loopback_peer_is_on_the_host_of_the_source() {
    for (source, peer, expected) in [
        ("a.invalid", "127.0.0.1:2", "a.invalid:2"),
        ("a.invalid", "[::1]:2", "a.invalid:2"),
        ("a.invalid", "b.invalid:2", "b.invalid:2"),
        ("localhost", "127.0.0.2:2", "127.0.0.2:2"),
    ] {
        let url = Url::parse(&format!("redis://{source}"), None).unwrap();
        assert_eq!(url.locate(peer), expected);
    }
}

#[test]
fn the_writes_at_a_replica_are_counted_by_its_primary() {
    const INFO: &str = "master_replid:a\nrdb_last_save_time:1\nrdb_changes_since_last_save:";
    // Only the replica counts an expiry, and only the primary a write that arrives in an RDB file.
    for (at_replica, at_primary) in [(1, 0), (0, 1)] {
        let count = Arc::new(Mutex::new(0));
        let told = count.clone();
        let primary = serve_commands(move |_, mut socket| {
            let text = format!("{INFO}{}", *told.lock());
            write!(socket, "${}\r\n{text}\r\n", text.len()).ok()
        });
        let port = primary.port();
        let role =
            format!("role:slave\nslave_read_only:1\nmaster_host:127.0.0.1\nmaster_port:{port}");
        let mut source = Redis::with("SET a 1");
        source.info = format!("{role}\n{INFO}0");
        source.on_scan.push_back(Box::new(move |source| {
            source.info = format!("{role}\n{INFO}{at_replica}");
            *count.lock() = at_primary;
        }));
        assert_eq!(source.copy().is_inconsistent.get(), at_primary == 1);
    }
}

#[test]
fn a_restarted_replica_is_copied_only_once_it_has_a_link() {
    let mut source = Redis::with("SET a new");
    source.on_scan.push_back(Box::new(|source| {
        source.info = "run_id:restarted\nmaster_link_status:down".into();
        run(&source.keys, "SET a old");
    }));
    let url = source.start_as_replica(10);
    let mut server = Server::open(&url, LONG).unwrap();
    let target = store("");
    let report = load(&target, |sink| read(&mut server, sink).unwrap());
    assert_eq!(run(&target, "GET a"), "new");
    assert!(!report.is_inconsistent.get());
}

#[test]
fn a_followed_replica_is_copied_again_after_its_restart() {
    let mut source = Redis::with("SET a 1");
    source.write("SET a 2");
    source.on_scan.push_back(Box::new(|source| {
        source.info = "run_id:restarted\nrole:slave".into();
        run(&source.keys, "SET a 1");
        source.on_copy = Some(Box::new(|source: &mut Redis| {
            // With the role, the switch would wait for a primary.
            source.info = "run_id:restarted".into();
            run(&source.keys, "SET a 2");
        }));
    }));
    let target = store("");
    let (followed, _) = source.follow_into(&target, "");
    assert_eq!(followed.copies, 2, "a restart needs one new copy");
    assert_eq!(run(&target, "GET a"), "2");
    assert!(followed.is_equal(), "{followed:?}");
}

#[test]
fn a_key_that_expires_during_a_restart_is_not_lost() {
    for (ttl, is_lost) in [("PX 900", false), ("EX 9000", true), ("KEEPTTL", true)] {
        let mut source = Redis::with(&format!("SET a 1 {ttl}; SET b 1 {ttl}; SET c 1 {ttl}"));
        source.on_scan.push_back(Box::new(|_| {}));
        source.on_scan.push_back(Box::new(|source| {
            source.info = "run_id:restarted".into();
            source.write("DEL a b c");
        }));
        assert_eq!(source.copy().is_inconsistent.get(), is_lost, "{ttl}");
    }
}

#[test]
fn a_source_whose_transfers_fail_is_not_made_to_fork_again_and_again() {
    let (sender, forks) = crossbeam::channel::bounded(1000);
    let address = serve_commands(move |command, mut socket| {
        if !command.starts_with("PSYNC") {
            return socket.write_all(b"+OK\r\n").ok();
        }
        sender.send(()).ok()?;
        socket.write_all(b"+FULLRESYNC history 0\r\n").ok()?;
        None
    });
    let url = Url::parse(&format!("redis://:@{address}"), None).unwrap();
    let clerk = &store("");
    let report = Report::quiet();
    let interrupt = Interrupt::that_ends();
    let copy = |_: &File, _: Selection, _: &Interrupt| Ok::<_, Failure>(0);
    let target = follow::redis::Target { clerk, database: 0 };
    let server = Server::open(&url, LONG).unwrap();
    assert!(follow::redis::follow(server, target, &copy, AT_ONCE, &interrupt, &report).is_err());
    assert_eq!(forks.len(), 5);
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
        (r##"FUNCTION LOAD "#!lua name=l\nredis.register_function('f', function() end)""##, true),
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
        assert_eq!(last_write(&node), after, "an expiry counts as a write after {command}");
    }
}
