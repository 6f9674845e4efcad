use super::*;
use crate::client::Multiplexer;
use crate::client::tests::rerouting::wait_for;
use crate::frontend::forwarder::OUTAGE;
use crate::frontend::forwarder::tests::lose_leader;
use crate::frontend::local_state::tests::node_at;
use crate::frontend::workers::{self, Owner};
use crate::kv::Limits;
use crate::kv::redis::response::End;
use crate::net::TestConnection;
use crate::redis::acceptor::{Acceptor, new_server};
use crate::redis::pubsub::notifier::Notifier;
use crate::testkit::{FakeNode, RedisNode};

/// Sends inline commands, separated by semicolons. Returns the replies on one line.
pub(in crate::redis) fn ask(node: &mut RedisNode, client: usize, commands: &str) -> String {
    node.send(client, (commands.replace(';', "\r\n") + "\r\n").as_bytes());
    node.run();
    let replies = String::from_utf8(node.receive(client).unwrap()).unwrap();
    replies.trim_end().replace("\r\n", " ")
}

#[test]
fn a_transaction_aborts_if_a_watched_key_has_changed() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let [watcher, other] = [(); 2].map(|()| node.connect().unwrap());
    for (change, expected) in [
        ("SET b 1", "*1 +OK :1"),
        ("SET a 1", "*-1 :0"),
        ("EXPIRE a 100", "*-1 :0"),
        ("DEL a", "*-1 :0"),
        ("SET missing 1;DEL missing", "*-1 :0"),
    ] {
        ask(&mut node, watcher, "DEL done;SET a 1;WATCH a missing");
        ask(&mut node, other, change);
        let replies = ask(&mut node, watcher, "MULTI;SET done 1;EXEC;EXISTS done");
        let expected = format!("+OK +QUEUED {expected}");
        assert_eq!(replies, expected, "only a watched key aborts it: {change}");
    }
}

#[test]
fn a_transaction_that_exceeds_a_limit_is_undone() {
    let limits = Limits { max_key_bytes: 8, ..Limits::default() };
    let mut node = RedisNode::new(limits).unwrap();
    let client = node.connect().unwrap();
    let replies = ask(&mut node, client, "MULTI;SET a 1;SET too-long-a-key 1;EXEC");
    assert!(replies.starts_with("+OK +QUEUED +QUEUED -ERR"), "{replies}");
    let exists = ask(&mut node, client, "EXISTS a");
    assert_eq!(exists, ":0", "all of a transaction is done, or nothing");
}

fn encoded(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    bytes
}

#[test]
fn a_sort_without_store_is_not_logged() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    ask(&mut node, client, "RPUSH store 2 1");
    let logged = node.log().len();
    assert_eq!(ask(&mut node, client, "SORT store"), "*2 $1 1 $1 2");
    assert_eq!(ask(&mut node, client, "SORT store GET store"), "*2 $-1 $-1");
    assert_eq!(node.log().len(), logged);
    assert_eq!(ask(&mut node, client, "SORT store STORE a;LLEN a"), ":2 :2");

    let script = "EVAL \"return redis.call('SORT','store')\" 0";
    ask(&mut node, client, script);
    assert_eq!(ask(&mut node, client, script), "*2 $1 1 $1 2");
    let (_, entry) = node.log().last().unwrap();
    assert!(!entry.windows(5).any(|part| part == b"store"), "{entry:?}");
}

#[test]
fn a_repeated_write_that_changes_nothing_is_not_logged() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    ask(&mut node, client, "SET lock a;SADD seen a;PFADD visitors a");
    for command in [
        "RPOP empty",
        "ZPOPMIN empty",
        "DEL absent;DEL other",
        "SET lock b NX PX 9000",
        "SADD seen a",
        "PFADD visitors a",
        "BITFIELD lock GET u8 0",
    ] {
        let reply = ask(&mut node, client, command);
        let logged = node.log().len();
        (0..3).for_each(|_| assert_eq!(ask(&mut node, client, command), reply));
        assert_eq!(node.log().len(), logged, "{command}");
    }
}

#[test]
fn below_cluster_version_10_every_write_is_logged() {
    let mut node = RedisNode::at_cluster_version(9).unwrap();
    let client = node.connect().unwrap();
    ask(&mut node, client, "RPOP empty");
    let logged = node.log().len();
    (0..10).for_each(|_| assert_eq!(ask(&mut node, client, "RPOP empty"), "$-1"));
    assert_eq!(node.log().len(), logged + 10);
}

#[test]
fn pollers_of_one_request_take_each_element_once_and_in_order() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let [producer, first, second] = [(); 3].map(|()| node.connect().unwrap());
    for poller in [first, second] {
        assert_eq!(ask(&mut node, poller, "LPOP jobs"), "$-1");
    }
    ask(&mut node, producer, "RPUSH jobs a b c");
    node.send(first, b"LPOP empty\r\nLPOP jobs\r\nLPOP jobs\r\n");
    assert_eq!(ask(&mut node, second, "LPOP jobs;LPOP jobs"), "$1 c $-1");
    assert_eq!(node.receive(first).unwrap(), b"$-1\r\n$1\r\na\r\n$1\r\nb\r\n");
    assert_eq!(ask(&mut node, producer, "LLEN jobs"), ":0");
}

#[test]
fn a_poll_is_not_answered_from_the_unlogged_pop_of_another_client() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let [first, second] = [(); 2].map(|()| node.connect().unwrap());
    for poller in [first, second] {
        ask(&mut node, poller, "LPOP jobs");
    }
    ask(&mut node, first, "RPUSH jobs a");
    let start = node.log().len();
    node.send(first, b"LPOP jobs\r\n");
    assert_eq!(ask(&mut node, second, "LPOP jobs"), "$-1");
    let logged = node.log()[start..].iter().flat_map(|(_, entry)| entry.windows(4));
    assert_eq!(logged.filter(|word| word == b"LPOP").count(), 2);
}

#[test]
fn a_lock_that_expires_while_it_is_polled_is_taken_in_the_log() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    ask(&mut node, client, "SET lock a PX 100");
    (0..3).for_each(|_| assert_eq!(ask(&mut node, client, "SET lock b NX"), "$-1"));
    node.advance(200);
    assert_eq!(ask(&mut node, client, "SET lock b NX"), "+OK");
    assert_eq!(ask(&mut node, client, "GET lock"), "$1 b");
}

#[cfg(feature = "lua")]
#[test]
fn read_only_scripts_share_no_request_with_the_writes_of_other_clients() {
    crate::util::time_slice::make_unlimited();
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let [first, second] = [(); 2].map(|()| node.connect().unwrap());
    ask(&mut node, first, "SET a 1");
    for (commands, requests) in
        [("EVAL return 0", 2), ("EVAL_RO return 0;SET a 2", 2), ("EVAL_RO return 0;GET a", 1)]
    {
        // This node logs every request with scripts.
        let logged = node.log().len();
        node.send(first, b"EVAL_RO return 0\r\n");
        ask(&mut node, second, commands);
        assert_eq!(node.log().len() - logged, requests, "{commands}");
    }
}

/// The response to a blocking command repeats its keys.
#[test]
fn a_long_blocking_command_does_not_lose_what_another_client_has_popped() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let [waiter, popper] = [(); 2].map(|()| node.connect().unwrap());
    for _ in 0..2 {
        node.send(popper, &encoded(&[b"RPUSH", b"jobs", &vec![b'x'; 8_300_000]]));
        node.run();
    }
    node.receive(popper).unwrap();
    let key = [b'k'; 50_000];
    let long = encoded(&[&[&b"BLPOP"[..]], &[&key[..]; 40][..], &[b"1"]].concat());
    let (start, end) = long.split_at(long.len() - 1);
    node.send(waiter, start);
    node.run();
    node.send(waiter, end);
    node.send(popper, b"LPOP jobs 2\r\n");
    node.run();
    let reply = node.receive(popper).unwrap();
    let start = reply[..reply.len().min(80)].escape_ascii().to_string();
    assert!(reply.starts_with(b"*2\r\n$8300000"), "{start}");
}

#[test]
fn a_transaction_cannot_hold_the_event_loop_with_commands_about_the_node() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    for (count, end) in [(65, "FILTERBY :0"), (64, "+OK :1")] {
        let commands = format!("MULTI;{}SET a 1;EXEC;EXISTS a", "INFO cpu;".repeat(count));
        let replies = ask(&mut node, client, &commands);
        assert!(replies.ends_with(end), "{replies}");
    }
}

#[test]
fn a_pipeline_counts_against_the_word_budget_except_while_its_client_does_not_read() {
    let mut node = FakeNode::new();
    let waker = || Multiplexer::new(1, "").unwrap().waker().unwrap();
    let frontend = Frontend::without_thread(node.context(), Box::new(Default::default)).unwrap();
    let server = Arc::new(new_server(frontend, Arc::new(Notifier::new(waker()))));
    let acceptor = Acceptor { server: server.clone(), threads: Vec::new() };
    let (router, budget) = (&server.router, &server.word_budget);
    let mut others = Vec::new();
    while !budget.is_used_up() {
        others.push(budget.take(400).unwrap());
    }
    others.pop();

    let mut client = TestConnection::new(&acceptor, &mut node).unwrap();
    client.send(&b"MGET a b c d e f g h i\r\n".repeat(40));
    client.hear(&mut node);
    assert!(budget.is_used_up());
    let task = router.groups.lock().remove(0).tasks.remove(0);
    let first = JobResult::of(1, &[Value::Bulk(vec![0; 40 << 20].into())], End::Stopped);
    router.deliver(task, first, &mut Replies::new());
    assert!(!router.flush() && !budget.is_used_up());
    client.receive().unwrap();
    assert!(router.flush());
    assert!(budget.is_used_up(), "a resumed pipeline is not counted");
}

#[test]
fn an_upload_whose_client_left_while_it_waited_through_an_outage_is_not_logged() {
    for (has_left, is_outage) in [(true, true), (true, false), (false, true)] {
        let mut node = FakeNode::new();
        let now = Arc::new(Mutex::new(Duration::ZERO));
        let timed = now.clone();
        let clock = Box::new(move || *timed.lock());
        let frontend = Frontend::without_thread(node.context(), clock).unwrap();
        scopeguard::defer!(frontend.stop());
        let waker = Multiplexer::new(1, "").unwrap().waker().unwrap();
        let acceptor = Acceptor {
            server: Arc::new(new_server(frontend.clone(), Arc::new(Notifier::new(waker)))),
            threads: Vec::new(),
        };
        let mut client = TestConnection::new(&acceptor, &mut node).unwrap();
        client.send(b"INCR n\r\n");
        client.hear(&mut node);
        let router = &acceptor.server.router;
        let task = router.groups.lock().remove(0).tasks.remove(0);
        let connection = task.responder().unwrap().connection().clone();
        frontend.forwarder.attach(node_at(1));

        let owner = Owner { user: None, client: None, kind: workers::Kind::Wait };
        // Each thread is busy until its sender is dropped.
        let occupy = || {
            let (sender, released) = std::sync::mpsc::sync_channel::<()>(0);
            let is_queued = frontend.workers.submit(owner, move || _ = released.recv());
            (!is_queued).then_some(sender)
        };
        let mut busy = Vec::from_iter(std::iter::from_fn(occupy));
        router.run_large(task);
        router.start_large();
        frontend.workers.submit(owner, || {});
        *now.lock() = OUTAGE;
        if is_outage {
            lose_leader(&frontend.forwarder, OUTAGE);
        }
        if has_left {
            connection.cut("it has left");
        }
        let before = node.last_index();
        busy.pop();
        wait_for("the work after the upload", || {
            frontend.flush(&mut node);
            (!frontend.workers.has_waiting(owner.kind)).then_some(())
        });
        assert_eq!(node.last_index() == before, has_left && is_outage);
    }
}

#[test]
fn a_large_value_shares_no_batch_with_a_write_of_many_words() {
    let needs = |words: Vec<bytes::Bytes>| {
        let task = Task::new(Principal::Anonymous, Job::single(0, words), |_, _| {});
        task.needs(task.load())
    };
    let set = |len| needs(vec!["SET".into(), "k".into(), vec![0; len].into()]);
    let push = needs(["RPUSH"].iter().chain(&["k"; 5000]).map(|it| (*it).into()).collect());
    assert_eq!(set(20_000), set(1));
    assert_ne!(set(20_000), push);
}

#[test]
fn pipelined_transactions_share_a_log_entry_and_reply_in_order() {
    crate::util::time_slice::make_unlimited();
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    ask(&mut node, client, "SET text a");
    let logged = node.log().len();
    let commands = "MULTI;INCR n;EXEC;MULTI;INCR text;INCR n;EXEC;multi;INCR n;GET n;exec;GET n";
    assert_eq!(
        ask(&mut node, client, commands),
        "+OK +QUEUED *1 :1 +OK +QUEUED +QUEUED *2 -ERR value is not an integer or out of range :2 \
         +OK +QUEUED +QUEUED *2 :3 $1 3 $1 3"
    );
    assert_eq!(node.log().len(), logged + 1);
}

#[test]
fn pipelined_transactions_that_exceed_one_response_run_once_and_in_order() {
    crate::util::time_slice::make_unlimited();
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let [client, other] = [(); 2].map(|()| node.connect().unwrap());
    ask(&mut node, client, "SETRANGE large 199999 v");
    let logged = node.log().len();
    node.send(other, b"MULTI\r\nINCR m\r\nEXEC\r\n");
    let transaction = |step| format!("MULTI;INCRBY n {step};GET large;EXEC;");
    let commands: String = (1..=10).map(transaction).collect();
    let replies = ask(&mut node, client, &commands);
    let counts: Vec<_> = replies.split(' ').filter(|it| it.starts_with(':')).collect();
    let expected: Vec<_> = (1..=10).map(|n| format!(":{}", n * (n + 1) / 2)).collect();
    assert_eq!(counts, expected, "the transactions are out of order");
    assert_eq!(node.log().len(), logged + 4);
    assert_eq!(node.receive(other).unwrap(), b"+OK\r\n+QUEUED\r\n*1\r\n:1\r\n");
}

#[test]
fn queuing_a_command_adds_nothing_to_the_slow_log() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    ask(&mut node, client, "CONFIG SET slowlog-log-slower-than 0");
    ask(&mut node, client, "MULTI;INCR n;DISCARD");
    let log = ask(&mut node, client, "SLOWLOG GET");
    assert!(log.contains("DISCARD") && !log.contains("INCR"), "{log}");
}

#[test]
fn scripts_share_a_request_with_transactions_and_commands() {
    let mut node = FakeNode::new();
    let frontend = Frontend::without_thread(node.context(), Box::new(Default::default)).unwrap();
    let waker = Multiplexer::new(1, "").unwrap().waker().unwrap();
    let acceptor = Acceptor {
        server: Arc::new(new_server(frontend, Arc::new(Notifier::new(waker)))),
        threads: Vec::new(),
    };
    let mut client = TestConnection::new(&acceptor, &mut node).unwrap();
    let commands = "MULTI;EVAL return 0;EXEC;SCRIPT LOAD return;PING;FCALL f 0;DEL a;";
    client.send(commands.replace(';', "\r\n").repeat(100).as_bytes());
    client.hear(&mut node);
    let task = acceptor.server.router.groups.lock().remove(0).tasks.remove(0);
    assert_eq!(task.jobs().flat_map(Job::calls).count(), 400);
}

#[test]
fn a_full_disk_refuses_only_the_growing_units_of_a_batch() {
    let mut node = FakeNode::new();
    let host = crate::redis::host_alone(node.context()).unwrap();
    let mut client = TestConnection::new(&*host, &mut node).unwrap();
    for (commands, expected) in [
        ("RPUSH a 1 2 3 4;", ":4 "),
        (
            "LPOP a;SET b 1;PING;MULTI;LPOP a;EXEC;MULTI;LPOP a;SET b 1;EXEC;LLEN a;SET b 1;DEL a;",
            "$1 1 -OOM disk full +PONG +OK +QUEUED *1 $1 2 +OK +QUEUED +QUEUED -OOM disk full \
             :2 -OOM disk full :1 ",
        ),
    ] {
        client.send(commands.replace(';', "\r\n").as_bytes());
        while client.hear(&mut node) | host.flush(&mut node) {}
        let replies = String::from_utf8(client.receive().unwrap()).unwrap();
        assert_eq!(replies.replace("\r\n", " "), expected);
        node.is_disk_full = true;
    }
}

#[cfg(feature = "lua")]
#[test]
fn a_reading_script_is_logged_once_its_reply_was_lost() {
    crate::util::time_slice::make_unlimited();
    let mut node = FakeNode::new();
    let host = crate::redis::host_alone(node.context()).unwrap();
    let mut client = TestConnection::new(&*host, &mut node).unwrap();
    for (commands, expected) in [
        ("EVAL return(7) 0;", ":7 "),
        ("EVAL_RO return(7) 0;", ":7 "),
        ("MULTI;EVAL return(7) 0;EXEC;", "+OK +QUEUED *1 :7 "),
    ] {
        node.lost_replies = 10;
        client.send(commands.replace(';', "\r\n").as_bytes());
        while client.hear(&mut node) | host.flush(&mut node) {}
        let replies = String::from_utf8(client.receive().unwrap()).unwrap();
        assert_eq!(replies.replace("\r\n", " "), expected);
        assert_eq!(node.lost_replies, 9, "only one reply is lost: {commands}");
    }
}

#[test]
fn the_reads_after_an_overdue_key_are_repeated_in_order() {
    crate::util::time_slice::make_unlimited();
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    ask(&mut node, client, "MSET a 1 b 2;SET due 3 PX 10");
    node.advance(20);
    let logged = node.log().len();
    let commands = "GET a;PING;GET due;MULTI;GET b;EXEC;MULTI;GET due;EXEC;GET a";
    assert_eq!(
        ask(&mut node, client, commands),
        "$1 1 +PONG $-1 +OK +QUEUED *1 $1 2 +OK +QUEUED *1 $-1 $1 1"
    );
    assert_eq!(node.log().len(), logged + 1);
}

#[test]
fn many_reads_are_logged_only_between_writes() {
    crate::util::time_slice::make_unlimited();
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    ask(&mut node, client, "DEL n");
    let logged = node.log().len();
    let outer = "EXISTS n outer;".repeat(100);
    let inner = "EXISTS n;".repeat(1500);
    let commands = format!("{outer}INCR n;{inner}DEL n;{outer}");
    let expected = [":0 ".repeat(100), ":1 ".repeat(1502), ":0 ".repeat(100)].concat();
    assert_eq!(ask(&mut node, client, &commands), expected.trim_end());
    assert_eq!(node.log().len(), logged + 1);
    assert!(!node.log()[logged].1.windows(5).any(|it| it == b"outer"));
}

#[test]
fn up_to_64_reads_before_or_after_a_write_are_logged_with_it_but_no_keys_command() {
    crate::util::time_slice::make_unlimited();
    let reads = |count| "EXISTS n outer;".repeat(count);
    for (case, before, after, is_logged) in [
        ("64 before", reads(64), reads(0), true),
        ("65 before", reads(65), reads(0), false),
        ("64 after", reads(0), reads(64), true),
        ("65 after", reads(0), reads(65), false),
        ("KEYS before", "KEYS outer;".into(), reads(0), false),
        ("KEYS after", reads(0), "KEYS outer;".into(), false),
    ] {
        let mut node = RedisNode::new(Limits::default()).unwrap();
        let client = node.connect().unwrap();
        ask(&mut node, client, "SET n 1");
        ask(&mut node, client, &format!("{before}INCR n;{after}"));
        let has_read = |entry: &[u8]| entry.windows(5).any(|part| part == b"outer");
        assert_eq!(node.log().iter().any(|(_, entry)| has_read(entry)), is_logged, "{case}");
    }
}

#[test]
fn a_command_after_an_aborted_select_runs_in_the_earlier_database() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    let commands = "WATCH n;INCR n;MULTI;SELECT 1;EXEC;INCR n";
    assert_eq!(ask(&mut node, client, commands), "+OK :1 +OK +QUEUED *-1 :2");
}

#[test]
fn a_watch_guards_only_the_first_of_several_pipelined_transactions() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let [client, other] = [(); 2].map(|()| node.connect().unwrap());
    ask(&mut node, client, "WATCH n");
    ask(&mut node, other, "SET n 10");
    let replies = ask(&mut node, client, "MULTI;INCR n;EXEC;MULTI;INCR n;EXEC");
    assert_eq!(replies, "+OK +QUEUED *-1 +OK +QUEUED *1 :11");
}

#[test]
fn a_cached_count_ends_with_any_change_of_its_sketch() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    ask(&mut node, client, "PFADD h a;PFDEBUG TODENSE h");
    let mut earlier = Vec::new();
    for change in ["PFCOUNT h", "PFADD h b", "SETRANGE h 16 \"\\x01\"", "APPEND h x"] {
        ask(&mut node, client, change);
        // A union is never cached.
        let [cached, counted] =
            ["PFCOUNT h", "PFCOUNT h none"].map(|it| ask(&mut node, client, it));
        assert_eq!(cached, counted, "after {change}");
        assert!(!earlier.contains(&cached), "{change} has changed nothing");
        earlier.push(cached);
    }
}

#[test]
#[cfg(feature = "lua")]
fn a_script_earns_time_only_for_the_data_that_it_processes() {
    const READ: &str = "redis.call('LRANGE', 'ids', 0, -1)";
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    ask(&mut node, client, &format!("RPUSH ids{}", " x".repeat(23)));
    // `EVAL` has three words. Starting the script and caching it count as one call each, and the
    // 20 further elements of the reply as two.
    for (start, writes, calls) in [("", 30, 3), (READ, 1, 5), (READ, 30, 23)] {
        let script = format!("{start} for i = 1, {writes} do redis.call('DEL', 'a') end");
        ask(&mut node, client, &format!("EVAL \"{script}\" 0"));
        let earned = crate::kv::redis::long_scripts::EARNED.take();
        assert_eq!(earned.as_micros(), 100 * calls, "{script}");
    }
}

/// The keys of three clients, each of which sends [`three_jobs`].
const KEYS: [[&str; 4]; 3] =
    [["a0", "a1", "a2", "a3"], ["b0", "b1", "b2", "b3"], ["c0", "c1", "c2", "c3"]];

/// A pipeline, a transaction and another pipeline.
fn three_jobs([a, b, c, d]: [String; 4]) -> Vec<u8> {
    format!("{a}\r\n{b}\r\nMULTI\r\n{c}\r\nEXEC\r\n{d}\r\n").into_bytes()
}

/// Checks the replies to [`three_jobs`]. An error stands for the whole transaction.
fn assert_own_replies(found: &[u8], [a, b, c, d]: [String; 4], case: &str) {
    let array = if c.starts_with('-') { "" } else { "*1\r\n" };
    let expected = format!("{a}\r\n{b}\r\n+OK\r\n+QUEUED\r\n{array}{c}\r\n{d}\r\n");
    assert!(
        found == expected.as_bytes(),
        "a client must get exactly its own replies; {case}: {}",
        found[..found.len().min(100)].escape_ascii()
    );
}

#[test]
fn each_client_gets_its_own_replies_in_order_wherever_a_batch_stops_or_is_overdue() {
    crate::util::time_slice::make_unlimited();
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let clients = KEYS.map(|keys| (node.connect().unwrap(), keys));
    let writer = node.connect().unwrap();
    let pairs = Vec::from_iter(KEYS.as_flattened().iter().map(|it| format!("{it} {it}")));
    let reset = format!("MSET {}", pairs.join(" "));
    // This reply fills a response.
    let large = format!("$530000\r\n{}v", "\0".repeat(529_999));
    for (change, odd_reply) in
        [("PEXPIRE # 10", "$-1"), ("DEL #;SETRANGE # 529999 v", large.as_str())]
    {
        // A query goes on after an unfinished job, whereas a logged request does not.
        for command in ["GET", "GETDEL"] {
            for &odd in KEYS.as_flattened() {
                let change = change.replace('#', odd);
                ask(&mut node, writer, &format!("{reset};{change}"));
                node.advance(20);
                for (client, keys) in clients {
                    node.send(client, &three_jobs(keys.map(|key| format!("{command} {key}"))));
                }
                node.run();
                for (client, keys) in clients {
                    let expected = keys.map(|key| {
                        if key == odd { odd_reply.to_string() } else { format!("$2\r\n{key}") }
                    });
                    let case = format!("{command} {keys:?} after {change}");
                    assert_own_replies(&node.receive(client).unwrap(), expected, &case);
                }
            }
        }
    }
}

#[test]
fn each_client_gets_its_own_replies_in_order_whichever_unit_of_a_batch_is_refused() {
    crate::util::time_slice::make_unlimited();
    // Clients share a refused request only if each of them has a command that adds data.
    let pairs = KEYS[0].iter().flat_map(|a| KEYS[2].map(|c| [*a, c]));
    for odd in pairs {
        let mut node = FakeNode::new();
        let host = crate::redis::host_alone(node.context()).unwrap();
        let mut clients = KEYS.map(|keys| (TestConnection::new(&*host, &mut node).unwrap(), keys));
        for (client, keys) in &mut clients {
            client.send(&three_jobs(keys.map(|key| format!("RPUSH {key} {key}"))));
            while client.hear(&mut node) | host.flush(&mut node) {}
            client.receive().unwrap();
        }
        node.is_disk_full = true;
        for (client, keys) in &mut clients {
            let commands = keys.map(|key| {
                if odd.contains(&key) { format!("SET {key} 1") } else { format!("LPOP {key}") }
            });
            client.send(&three_jobs(commands));
            client.hear(&mut node);
        }
        for (client, keys) in &mut clients {
            while client.hear(&mut node) | host.flush(&mut node) {}
            let expected = keys.map(|key| {
                if odd.contains(&key) {
                    "-OOM disk full".to_string()
                } else {
                    format!("$2\r\n{key}")
                }
            });
            let case = format!("{keys:?} with {odd:?} refused");
            assert_own_replies(&client.receive().unwrap(), expected, &case);
        }
    }
}

/// A front end whose tasks the test answers itself.
pub(in crate::redis) fn unflushed_acceptor(node: &FakeNode) -> Acceptor {
    let frontend = Frontend::without_thread(node.context(), Box::new(Default::default)).unwrap();
    let waker = Multiplexer::new(1, "").unwrap().waker().unwrap();
    Acceptor {
        server: Arc::new(new_server(frontend, Arc::new(Notifier::new(waker)))),
        threads: Vec::new(),
    }
}

pub(super) fn take_task(router: &Router) -> Box<Task> {
    router.groups.lock().remove(0).tasks.remove(0)
}

/// A new client, and the task of its commands, which are separated by semicolons.
pub(super) fn start(acceptor: &Acceptor, commands: &str) -> (TestConnection, Box<Task>) {
    crate::util::time_slice::make_unlimited();
    let mut node = FakeNode::new();
    let mut client = TestConnection::new(acceptor, &mut node).unwrap();
    client.send((commands.replace(';', "\r\n") + "\r\n").as_bytes());
    client.hear(&mut node);
    (client, take_task(&acceptor.server.router))
}

/// A new client that waits for one reply.
pub(in crate::redis) fn waiting_client(acceptor: &Acceptor) -> (TestConnection, Responder) {
    let (client, task) = start(acceptor, "GET a");
    let Sink::Client(responder) = task.sink else { unreachable!("a client has sent it") };
    (client, responder)
}

#[test]
fn a_batch_that_fails_at_any_unit_gets_an_error_for_each_remaining_one() {
    crate::util::time_slice::make_unlimited();
    let mut node = FakeNode::new();
    let acceptor = unflushed_acceptor(&node);
    let router = &acceptor.server.router;
    for done in 0..4 {
        for window in 1..=4 {
            let mut client = TestConnection::new(&acceptor, &mut node).unwrap();
            client.send(&three_jobs(KEYS[0].map(|key| format!("INCR {key}"))));
            client.hear(&mut node);
            for (unit, end) in (0..done).zip([End::Stopped, End::Stopped, End::Committed]) {
                let result = JobResult::of(1, &[Value::Int(unit)], end);
                router.deliver(take_task(router), result, &mut Replies::new());
            }
            let mut task = take_task(router);
            task.max_units = window;
            task.choose_window();
            task.fail(Value::error("ERR failed"), &mut Replies::new());
            let expected = [0, 1, 2, 3].map(|unit| {
                if unit < done { format!(":{unit}") } else { "-ERR failed".to_string() }
            });
            let case = format!("a window of {window} fails after {done} units");
            assert_own_replies(&client.receive().unwrap(), expected, &case);
        }
    }
}

#[test]
fn a_callback_gets_all_replies_in_order_wherever_its_job_stops() {
    let acceptor = unflushed_acceptor(&FakeNode::new());
    let router = &acceptor.server.router;
    let all = [0, 1, 2, 3].map(Value::Int);
    for first in 0..4 {
        for second in first..4 {
            let calls = KEYS[0].map(|key| request::Call {
                database: 0,
                words: vec![bytes::Bytes::from("PTTL"), key.into()],
            });
            let found = Arc::new(Mutex::new(Vec::new()));
            let sink = found.clone();
            let job = Job::of(request::Mode::Pipeline, calls);
            router.run(Task::new(Principal::Anonymous, job, move |result, _| {
                *sink.lock() = result.unwrap().replies;
            }));
            for part in [0..first, first..second, second..4] {
                let result = JobResult::of(1, &all[part], End::Stopped);
                router.deliver(take_task(router), result, &mut Replies::new());
            }
            assert_eq!(
                *found.lock(),
                all,
                "a callback must get every reply; stops at {first} and {second}"
            );
        }
    }
}

#[test]
fn a_limit_on_batches_shortens_the_window_to_at_least_one_command() {
    let node = FakeNode::new();
    let acceptor = unflushed_acceptor(&node);
    for (percent, steps) in [(100, 8), (50, 4), (0, 1)] {
        let (_connection, mut task) = start(&acceptor, &["SET k v"; 8].join(";"));
        task.choose_window();
        let load = task.load();
        assert_eq!(task.fit_window(load, load.bytes.div_ceil(2) * percent / 50).steps, steps);
        assert_eq!(task.all_jobs().map(window::units).sum::<usize>(), 8);
    }
}
