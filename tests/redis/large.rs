//! Requests and replies that exceed one message, and scripts and pages of that size.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use raftkv::client::Clerk;
use raftkv::kv::{Kv, Limits, Op, Quota};
use raftkv::machine::{At, StateMachine};
use raftkv::testkit::{RedisNode, RedisRequest};
use raftkv::users::{Change, hash};

use super::store::Store;
use crate::common::resp::{Client, bulk, encoded, words};
use crate::common::{Nodes, add_users, connect};

const MIB: usize = 1 << 20;

/// The words of `start`, followed by `rest`.
fn command(start: &str, rest: impl IntoIterator<Item = String>) -> Vec<u8> {
    let mut all = words(start);
    all.extend(rest.into_iter().map(String::into_bytes));
    encoded(&all)
}

fn ask(client: &mut Client, start: &str, rest: impl IntoIterator<Item = String>) -> String {
    client.write(&command(start, rest));
    client.answer()
}

/// A distinct text of `len` bytes.
fn text(number: usize, len: usize) -> String {
    format!("{number:06}{}", "x".repeat(len - 6))
}

#[track_caller]
fn assert_same(reply: &str, expected: &str) {
    let start: String = reply.chars().take(200).collect();
    assert!(reply == expected, "{} bytes: {start}", reply.len());
}

/// Three nodes, and the place of a follower.
fn cluster() -> (Nodes, usize) {
    let nodes = Nodes::steady(3);
    let follower = (nodes.leader() + 1) % 3;
    (nodes, follower)
}

/// Sends a transaction, and returns the reply to `EXEC`.
fn transact(client: &mut Client, commands: &[String]) -> String {
    client.write(format!("MULTI\r\n{}\r\n", commands.join("\r\n")).as_bytes());
    for _ in 0..=commands.len() {
        assert!(client.answer().starts_with('+'));
    }
    client.ask("EXEC")
}

struct Alone(RedisNode);

impl Alone {
    fn new() -> Self {
        let mut node = RedisNode::new(Limits::default()).unwrap();
        node.connect().unwrap();
        Self(node)
    }

    fn ask(&mut self, start: &str, rest: impl IntoIterator<Item = String>) -> String {
        self.0.send(0, &command(start, rest));
        self.0.run();
        String::from_utf8(self.0.receive(0).unwrap()).unwrap()
    }

    fn eval(&mut self, script: &str, arguments: impl IntoIterator<Item = String>) -> String {
        let start = [script.to_string(), "0".into()];
        self.ask("EVAL", start.into_iter().chain(arguments))
    }
}

#[test]
fn commands_take_more_keys_than_a_native_transaction_and_more_bytes_than_a_message() {
    let (nodes, follower) = cluster();
    let mut client = nodes.client(follower);
    let keys = || (0..10_001).map(|number| format!("k{number}"));
    let values = || (0..18).map(|number| text(number, MIB));
    let pairs = keys().zip(values()).flat_map(<[String; 2]>::from);
    assert_eq!(ask(&mut client, "MSET", pairs), "+OK\r\n");
    let found: String = values().map(|it| bulk(&it)).collect();
    let expected = format!("*10001\r\n{found}{}", "$-1\r\n".repeat(10_001 - 18));
    assert_same(&ask(&mut client, "MGET", keys()), &expected);
    assert_eq!(ask(&mut client, "DEL", keys()), ":18\r\n");
}

#[test]
fn a_long_transaction_keeps_its_order_and_is_atomic() {
    let (nodes, follower) = cluster();
    let (mut client, mut other) = (nodes.client(follower), nodes.client(0));
    let mut commands = vec!["INCR n".to_string(); 10_001];
    let script = "EVAL \"return redis.call('INCR','n')\" 0";
    commands.extend(["ECHO a", "SELECT 2", "INCR n", script, "PING"].map(String::from));
    let counts: String = (1..=10_001).map(|it| format!(":{it}\r\n")).collect();
    let expected = format!("*10006\r\n{counts}$1\r\na\r\n+OK\r\n:1\r\n:2\r\n+PONG\r\n");
    assert_same(&transact(&mut client, &commands), &expected);
    assert_eq!(client.ask("GET n"), "$1\r\n2\r\n");

    client.ask("SELECT 0");
    client.ask("WATCH guard");
    other.ask("SET guard 1");
    commands.truncate(10_004);
    assert_eq!(transact(&mut client, &commands), "*-1\r\n");
    assert_eq!(client.ask("GET n"), "$5\r\n10001\r\n");

    let mut reads = vec!["EXISTS n".to_string(); 10_001];
    reads.extend(["PING", "LLEN n", "MGET n", "PING"].map(String::from));
    let reply = transact(&mut client, &reads);
    let end = "wrong kind of value\r\n*1\r\n$5\r\n10001\r\n+PONG\r\n";
    let start = format!("*10005\r\n{}+PONG\r\n-WRONGTYPE", ":1\r\n".repeat(10_001));
    assert!(reply.starts_with(&start) && reply.ends_with(end));
}

#[test]
fn the_end_of_a_long_transaction_takes_any_command() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    let name = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let (run, exists) = (format!("EVALSHA {name} 0"), format!("SCRIPT EXISTS {name}"));
    let mut commands = vec!["EXISTS a".to_string(); 10_001];
    let load = "SCRIPT LOAD \"return 1\"";
    commands.extend([&exists, load, "ECHO a", &run, &exists, "INCR n"].map(String::from));
    let reply = transact(&mut client, &commands);
    let end = format!("*1\r\n:0\r\n{}$1\r\na\r\n:1\r\n*1\r\n:1\r\n:1\r\n", bulk(name));
    assert_same(&reply, &format!("*10007\r\n{}{end}", ":0\r\n".repeat(10_001)));

    commands.truncate(10_001);
    commands.extend(["TIME", "MEMORY STATS", "FUNCTION LIST", "GET n"].map(String::from));
    let reply = transact(&mut client, &commands);
    assert!(reply.ends_with("*0\r\n$1\r\n1\r\n") && !reply.contains("-ERR"));
}

#[test]
fn an_aborted_transaction_whose_only_write_comes_late_gets_its_error() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    ask(&mut client, "SET big", [text(0, 6 * MIB)]);
    let mut commands = vec!["EXISTS a".to_string(); 10_000];
    commands.extend(["SET a 1", "GET big", "GET big", "GET big"].map(String::from));
    let reply = transact(&mut client, &commands);
    assert!(reply.starts_with("-ERR the reply exceeds"), "{reply:.80}");
    assert_eq!(client.ask("EXISTS a"), ":0\r\n");
}

#[test]
fn a_user_can_number_a_large_write() {
    let nodes = Nodes::start(1);
    add_users(nodes.address(0));
    let mut client = nodes.client(0);
    assert_eq!(client.ask("AUTH admin admin's"), "+OK\r\n");
    let session = client.ask("ONCE OPEN");
    let start = format!("ONCE {} 1 RPUSH list", session[1..].trim_end());
    for _ in 0..2 {
        let elements = (0..3).map(|number| text(number, 6 * MIB));
        assert_eq!(ask(&mut client, &start, elements), ":3\r\n");
    }
}

#[test]
fn a_large_write_succeeds_after_the_session_of_its_node_has_ended() {
    let limits = Limits { max_sessions: 1, ..Limits::default() };
    let nodes = Nodes::of_store(|| Kv::new(limits.clone()));
    let mut client = nodes.client(0);
    assert_eq!(client.ask("SET n 0"), "+OK\r\n");
    // The new session evicts that of the node.
    assert!(client.ask("ONCE OPEN").starts_with(':'));
    let commands = vec!["INCR n".to_string(); 10_001];
    let reply = transact(&mut client, &commands);
    assert!(reply.ends_with(":10001\r\n"), "{reply:.80}");
}

#[test]
fn large_replies_are_streamed_in_both_protocol_versions() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    let elements = || (0..18).map(|number| text(number, MIB));
    for (number, element) in (1..).zip(elements()) {
        ask(&mut client, "RPUSH list", [element.clone()]);
        ask(&mut client, "HSET hash", [element.clone(), "v".into()]);
        ask(&mut client, "SADD set", [element.clone()]);
        ask(&mut client, "ZADD zset 1", [element.clone()]);
        ask(&mut client, &format!("XADD stream {number}-0 f"), [element]);
    }
    let all: String = elements().map(|it| bulk(&it)).collect();
    client.write(b"SET a 1\r\nLRANGE list 0 -1\r\nINCR a\r\n");
    assert_eq!(client.answer(), "+OK\r\n");
    assert_same(&client.answer(), &format!("*18\r\n{all}"));
    assert_eq!(client.answer(), ":2\r\n");
    let reply = transact(&mut client, &["GET a".into(), "ZRANGE zset 0 -1".into()]);
    assert_same(&reply, &format!("*2\r\n$1\r\n2\r\n*18\r\n{all}"));
    assert!(client.ask("HGETALL hash").starts_with("*36\r\n"));
    let xread = "XREAD STREAMS stream missing stream 0 0 17";
    let entry = |(id, it): (u8, String)| {
        format!("*2\r\n{}*2\r\n$1\r\nf\r\n{}", bulk(&format!("{id}-0")), bulk(&it))
    };
    let entries = Vec::from_iter((1..).zip(elements()).map(entry));
    let first = format!("{}*18\r\n{}", bulk("stream"), entries.concat());
    let second = format!("{}*1\r\n{}", bulk("stream"), entries[17]);
    let reply = transact(&mut client, &[xread.into()]);
    assert_same(&reply, &format!("*1\r\n*2\r\n*2\r\n{first}*2\r\n{second}"));

    client.ask("HELLO 3");
    assert_same(&client.ask(xread), &format!("%2\r\n{first}{second}"));
    for (read, start) in [
        ("HGETALL hash", "%18\r\n$1048576"),
        ("SMEMBERS set", "~18\r\n$1048576"),
        ("SUNION set missing", "~18\r\n$1048576"),
        ("ZRANGE zset 0 -1 WITHSCORES", "*18\r\n*2\r\n$1048576"),
        ("ZUNION 1 zset", "*18\r\n$1048576"),
        ("XREVRANGE stream + -", "*18\r\n*2\r\n$4\r\n18-0"),
    ] {
        let reply = client.ask(read);
        assert!(reply.starts_with(start) && reply.len() > 18 * MIB, "{read}");
        assert_eq!(client.ask("PING"), "+PONG\r\n", "{read}");
    }
    for scan in ["HSCAN hash", "SSCAN set"] {
        let page = client.ask(&format!("{scan} 0 COUNT 100"));
        assert!(page.starts_with("*2\r\n") && page.len() > 8 * MIB, "{scan}");
        assert!(!page.starts_with("*2\r\n$1\r\n0\r\n"), "{scan}");
    }
}

#[test]
fn a_client_that_does_not_read_a_streamed_reply_holds_up_no_large_request() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.wait_for("PFCOUNT ready", ":0");
    let key = text(0, 4000);
    ask(&mut client, "SET", [key.clone(), text(1, 10_000)]);
    let mut reader = BufReader::new(TcpStream::connect(nodes.address(0)).unwrap());
    let request = command("MGET", vec![key; 4500]);
    reader.get_mut().write_all(&request).unwrap();
    let mut lines = reader.lines().map_while(Result::ok);
    assert_eq!(lines.next().unwrap(), "*4500");
    assert_eq!(ask(&mut client, "SET a", [text(0, 100_000)]), "+OK\r\n");
    assert_eq!(lines.take(9000).count(), 9000, "the reader is still connected");
}

#[test]
fn a_blocked_client_with_many_keys_holds_up_no_large_request() {
    let nodes = Nodes::start(1);
    let (mut client, mut worker) = (nodes.client(0), nodes.client(0));
    client.wait_for("PFCOUNT ready", ":0");
    // With its framing, the command is large enough to need a permit.
    let keys = (0..3000).map(|number| text(number, 16));
    worker.write(&command("BLPOP", keys.chain(["0".into()])));
    client.wait_for("INFO clients", "blocked_clients:1\r");
    // This is read only while no other request has a permit.
    let mut socket = connect(nodes.address(0));
    let request = command("EXISTS", vec![text(0, 4000); 6000]);
    socket.write_all(&request).expect("the request is read");
}

#[test]
fn an_unread_pipeline_after_a_long_argument_holds_up_no_large_request() {
    let nodes = Nodes::start(1);
    let (mut client, mut reader) = (nodes.client(0), nodes.client(0));
    client.wait_for("PFCOUNT ready", ":0");
    ask(&mut client, "SET big", [text(0, MIB)]);
    // From its beginning, the node estimates the command at 25 MB.
    let mut keys = vec![String::from("k"); 1000];
    keys[0] = text(0, 50_000);
    let mut pipeline = command("EXISTS", keys);
    pipeline.extend(b"GET big\r\n".repeat(100));
    reader.write(&pipeline[..1000]);
    assert_eq!(client.ask("SET a 1"), "+OK\r\n");
    reader.write(&pipeline[1000..]);
    assert_eq!(reader.answer(), ":0\r\n");
    assert_eq!(ask(&mut client, "SET a", [text(0, 200_000)]), "+OK\r\n");
}

#[test]
fn a_client_can_send_a_long_pipeline_before_it_reads_large_replies() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.wait_for("PFCOUNT ready", ":0");
    ask(&mut client, "SET a", [text(0, MIB)]);
    let rest = command("EXISTS", vec![text(0, 4000); 250]).repeat(16);
    // The second reply is streamed.
    for reads in ["GET a\r\n".repeat(60), format!("MGET{}\r\n", " a".repeat(60))] {
        let mut socket = connect(nodes.address(0));
        let pipeline = [reads.as_bytes(), &rest[..]].concat();
        socket.write_all(&pipeline).expect("the pipeline is read");
        let lines = BufReader::new(socket).lines().map(Result::unwrap);
        let mut lines = lines.filter(|line| !line.starts_with(['*', '$']));
        assert!(lines.by_ref().take(60).all(|line| line.len() == MIB));
        assert_eq!(lines.take(16).collect::<Vec<_>>(), [":0"; 16]);
    }
}

/// An invalidation would get between the pieces of the reply.
#[test]
fn a_client_that_gets_a_streamed_reply_cannot_become_the_target_of_a_redirect() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.wait_for("PFCOUNT ready", ":0");
    client.ask("SETRANGE a 999999 x");
    let mut target = TcpStream::connect(nodes.address(0)).unwrap();
    let commands = format!("CLIENT ID\r\nMGET{}\r\n", " a".repeat(100));
    target.write_all(commands.as_bytes()).unwrap();
    let mut lines = BufReader::new(&target).lines().map(Result::unwrap);
    let id = lines.next().unwrap();
    assert_eq!(lines.next().unwrap(), "*100");
    let reply = client.ask(&format!("CLIENT TRACKING ON REDIRECT {}", &id[1..]));
    assert!(reply.starts_with("-TRYAGAIN"), "{reply}");

    // After a refusal, the target still gets streamed replies.
    assert_eq!(lines.by_ref().take(200).count(), 200);
    let refused = format!("CLIENT TRACKING ON REDIRECT {} PREFIX a", &id[1..]);
    assert!(client.ask(&refused).starts_with("-ERR PREFIX"));
    (&target).write_all(commands.as_bytes()).unwrap();
    assert_eq!(lines.nth(1).unwrap(), "*100");
}

#[test]
fn a_script_logs_its_writes_in_parts_and_a_snapshot_between_them_loses_none() {
    let mut node = Alone::new();
    node.0.allow_long_scripts();
    let script = "for i = 1, 6 do redis.call('SET', i, ARGV[1 + i % 3]) end return 7";
    let arguments = (0..3).map(|number| text(number, 3 * MIB));
    assert_eq!(node.eval(script, arguments), ":7\r\n");
    assert_eq!(node.ask("STRLEN 6", []), ":3145728\r\n");

    let (before, after) = node.0.log().split_at(node.0.log().len() - 3);
    let mut replica = Kv::new(Limits::default());
    for (at, command) in before {
        replica.apply(*at, command);
    }
    assert!(replica.gauges().contains(&("keys", 0)));
    let mut snapshot = Vec::new();
    Kv::write_snapshot(&replica.snapshot(), &mut snapshot).unwrap();
    let mut restored = replica.restore(&mut &snapshot[..]).unwrap();
    assert_eq!(restored.digest(), replica.digest());
    for (at, command) in after {
        restored.apply(*at, command);
    }
    assert_eq!(restored.digest(), node.0.store().digest());

    // Without one part, or after a long pause, the last entry changes nothing.
    for (skipped, pause_ms) in [(1, 0), (0, 61_000)] {
        let mut replica = replica.clone();
        for (mut at, command) in after.iter().skip(skipped).cloned() {
            at.time_ms += pause_ms;
            replica.apply(at, &command);
        }
        assert!(replica.gauges().contains(&("keys", 0)), "an incomplete upload is not executed");
    }
}

#[test]
fn the_parts_of_a_script_need_cluster_version_6() {
    let store = Store::at_cluster_version(Limits::default(), 6);
    let mut kv = store.kv.with_script_time_limit(Some(Kv::MAX_SCRIPT_TIME_LIMIT));
    let script = "for i = 1, 6 do redis.call('SET', i, ARGV[1 + i % 3]) end return 7";
    let mut words = ["EVAL", script, "0"].map(String::from).to_vec();
    words.extend((0..3).map(|number| text(number, 3 * MIB)));
    let command = RedisRequest::new(0, &words).unwrap().command(store.session, 1);

    let first = kv.revision() + 1;
    let parts = kv.evaluate_in_parts(At { index: first, time_ms: 0 }, &command);
    assert!(parts.len() >= 3, "{} parts", parts.len());
    for (index, part) in (first..).zip(parts) {
        assert_eq!(Kv::level_of(&part), 6);
        kv.apply(At { index, time_ms: 0 }, &part);
    }
    assert!(kv.gauges().contains(&("keys", 6)));
}

#[test]
fn the_leader_replicates_the_parts_of_a_script() {
    let limit = Some(Kv::MAX_SCRIPT_TIME_LIMIT);
    let store = || Kv::new(Limits::default()).with_script_time_limit(limit);
    let nodes = Nodes::steady_of_store(3, store);
    let follower = (nodes.leader() + 1) % 3;
    let script = "for i = 1, 18 do redis.call('SET', i, ('x'):rep(2^20)) end return 7";
    assert_eq!(nodes.client(follower).eval(script, "0"), ":7\r\n");
    nodes.change_leader();
    assert_eq!(nodes.client(follower).ask("DBSIZE"), ":18\r\n");
}

#[test]
fn a_script_logs_no_deletion_of_a_missing_key() {
    let mut node = Alone::new();
    node.ask("MSET a 1 b 2 c 3", []);
    let script = "redis.call('ZREM', ARGV[1], 1) return redis.call('DEL', 'a', ARGV[1], 'b')";
    assert_eq!(node.eval(script, ["missing".into()]), ":2\r\n");
    let (_, entry) = node.0.log().last().unwrap();
    assert!(!entry.windows(7).any(|it| it == b"missing"), "{entry:?}");
    assert_eq!(node.ask("MGET a b c", []), "*3\r\n$-1\r\n$-1\r\n$1\r\n3\r\n");
}

#[test]
fn an_endless_script_is_stopped_only_after_the_time_that_it_has_earned() {
    let mut node = Alone::new();
    node.ask("RPUSH ids", (0..20_000).map(|it| it.to_string()));
    let began = std::time::Instant::now();
    // The LRANGE reply extends the script's time limit by 200 ms. Each DEL extends it further, and
    // their number depends on the machine, so the test asserts only a lower bound.
    let script = "redis.call('LRANGE', 'ids', 0, -1) while true do redis.call('DEL', 'a') end";
    let reply = node.eval(script, []);
    assert!(reply.contains("time limit"), "{reply}");
    let took = began.elapsed();
    assert!(took > Duration::from_millis(1150), "{took:?}");
}

#[test]
fn reads_errors_and_repeated_samples_earn_a_script_no_time() {
    let mut node = Alone::new();
    // The highest limit counts wall time, as `os.clock` does.
    node.0.allow_long_scripts();
    node.ask("SADD s", ["a".to_string()]);
    // Ends by itself soon after the time limit, unless that limit has stopped it.
    let script = "redis.call('SRANDMEMBER', 's', -45000) \
                  local start = os.clock() \
                  while os.clock() - start < 3.3 do \
                  redis.call('GET', 'a') redis.pcall('INCR', 's') end";
    let reply = node.eval(script, (0..45_000).map(|it| it.to_string()));
    assert!(reply.contains("time limit"), "{reply}");
}

#[test]
fn a_long_transaction_runs_no_script_of_a_user_without_grants() {
    let nodes = Nodes::start(1);
    let guest = Op::ChangeUsers(Change::Add {
        name: "guest".into(),
        password: hash("guest's").unwrap(),
        grants: Vec::new(),
    });
    add_users(nodes.address(0)).execute(guest).unwrap();
    let mut client = nodes.client(0);
    assert_eq!(client.ask("AUTH guest guest's"), "+OK\r\n");
    let reply = transact(&mut client, &vec!["EVAL return 0".to_string(); 9000]);
    assert_eq!(reply.matches("-NOPERM this user has no grants").count(), 9000, "{reply:.80}");
}

#[test]
fn at_the_quota_a_unit_that_begins_by_freeing_memory_may_use_the_margin() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    let clerk = Clerk::connect([nodes.address(0).to_string()]).unwrap();
    clerk.set_quota(Quota::Bytes(100_000)).unwrap();
    let locks = (0..20).flat_map(|job| [format!("lock{job}"), "1".into()]);
    ask(&mut client, "MSET", locks);
    while ask(&mut client, "RPUSH waiting", [text(0, 500)]).starts_with(':') {}
    let script = "redis.call('DEL', 'lock' .. ARGV[1]) \
                  return redis.call('SET', ARGV[1], ('r'):rep(2000))";
    assert!(client.eval(script, "0 missing").starts_with("-OOM"));
    assert_eq!(client.eval(script, "0 0"), "+OK\r\n");
    let commands = ["DEL lock1".into(), format!("SET 1 {}", text(1, 2000))];
    assert_eq!(transact(&mut client, &commands), "*2\r\n:1\r\n+OK\r\n");
    let replies = (2..20).map(|job| client.eval(script, &format!("0 {job}")));
    let recorded = replies.filter(|it| it == "+OK\r\n").count();
    assert!((3..=5).contains(&recorded), "the margin is a limit: {recorded}");
}

#[test]
fn only_consumers_get_pages_of_a_stream() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.ask("XGROUP CREATE s g 0 MKSTREAM");
    for number in 1..=18 {
        ask(&mut client, &format!("XADD s {number}-0 f"), [text(0, MIB)]);
    }
    let ids: String = (1..=18).map(|number| format!(" {number}-0")).collect();
    for (read, entries) in [
        ("XREAD STREAMS s 0", 18),
        ("XREAD BLOCK 0 STREAMS s 0", 14),
        ("XREADGROUP GROUP g a STREAMS s >", 14),
        ("XREADGROUP GROUP g a STREAMS s >", 4),
        ("XREADGROUP GROUP g a STREAMS s 0", 14),
        (&format!("XCLAIM s g b 0{ids}"), 14),
        ("XAUTOCLAIM s g c 0 0", 14),
    ] {
        let reply = client.ask(read);
        assert_eq!(reply.matches("$1048576\r\n").count(), entries, "{read}");
        assert!(!read.starts_with("XAUTO") || reply.starts_with("*3\r\n$4\r\n15-0"));
    }
}

#[test]
fn approximate_trimming_counts_bytes_from_cluster_version_6() {
    for (cluster_version, len, expected) in [(6, 5000, 10), (6, 10, 30), (5, 5000, 30)] {
        let mut store = Store::at_cluster_version(Limits::default(), cluster_version);
        for _ in 0..30 {
            store.log(&["XADD", "s", "MAXLEN", "~", "10", "*", "f", &text(0, len)]);
        }
        assert_eq!(store.log(&["XLEN", "s"]), format!(":{expected}\r\n"));
    }
}

#[test]
fn approximate_trimming_counts_empty_values() {
    let mut node = Alone::new();
    for _ in 0..3 {
        node.ask("XADD s MAXLEN ~ 1 *", vec![String::new(); 10_000]);
    }
    assert_eq!(node.ask("XLEN s", []), ":1\r\n");
}
