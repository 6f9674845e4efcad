//! Blocking commands at any node, while leaders change and clients leave.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use raftkv::kv::Op;
use raftkv::users::{Change, Grant, Right};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::common::resp::Client;
use crate::common::{Nodes, add_users, scaled, wait_until};

/// Sends a blocking command, and waits until the node has this many blocked clients.
fn block(nodes: &Nodes, place: usize, line: &str, blocked: usize) -> Client {
    let mut client = nodes.client(place);
    client.send(line);
    nodes.client(place).wait_for("INFO clients", &format!("blocked_clients:{blocked}\r"));
    client
}

#[test]
fn a_write_at_another_node_wakes_each_blocking_command_after_a_leader_change() {
    let nodes = Nodes::start(3);
    let mut writer = nodes.client(0);
    writer.ask("XGROUP CREATE grouped g $ MKSTREAM");
    let cases = [
        ("BLPOP other list 0", "RPUSH list element"),
        ("BLMOVE from to LEFT LEFT 0", "RPUSH from element"),
        ("BLPOP to2 0", "LMOVE to to2 LEFT LEFT"),
        ("BZPOPMIN scores 0", "ZADD scores 1 element"),
        ("XREAD BLOCK 0 STREAMS stream $", "XADD stream * f element"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS grouped >", "XADD grouped * f element"),
    ];
    let waiters: Vec<Client> =
        (0..).zip(cases).map(|(n, (wait, _))| block(&nodes, n % 3, wait, n / 3 + 1)).collect();
    nodes.change_leader();
    for (mut waiter, (wait, write)) in waiters.into_iter().zip(cases) {
        writer.ask(write);
        let answer = waiter.answer();
        assert!(answer.contains("element"), "{wait}: {answer}");
    }
}

#[test]
fn each_element_is_delivered_once_while_leaders_change() {
    const ELEMENTS: usize = 300;
    let nodes = Nodes::start(3);
    let delivered: Vec<String> = std::thread::scope(|scope| {
        let consume = |place: usize| {
            let mut client = nodes.client(place % 3);
            scope.spawn(move || {
                let answers = std::iter::repeat_with(|| client.ask("BLPOP jobs 0"));
                answers.take_while(|answer| !answer.contains("stop")).collect::<Vec<_>>()
            })
        };
        let consumers: Vec<_> = (0..6).map(consume).collect();
        let mut producer = nodes.client(1);
        for number in 0..ELEMENTS {
            assert!(producer.ask(&format!("RPUSH jobs job{number}")).starts_with(':'));
            if number % 100 == 50 {
                nodes.change_leader();
            }
        }
        producer.ask(&format!("RPUSH jobs{}", " stop".repeat(6)));
        consumers.into_iter().flat_map(|it| it.join().unwrap()).collect()
    });
    assert!(delivered.iter().all(|it| it.contains("\njob")), "{delivered:?}");
    assert_eq!((delivered.len(), BTreeSet::from_iter(&delivered).len()), (ELEMENTS, ELEMENTS));
}

/// Commands with the keys that they wait for. A and B stand for two different lists.
const WAITS: [(&str, &str); 4] = [
    ("BLPOP A 0", "A"),
    ("BRPOP A B 0", "A B"),
    ("BLMOVE A B LEFT RIGHT 0", "A"),
    ("BLMPOP 0 2 A B LEFT COUNT 2", "A B"),
];
const WRITES: [&str; 7] = [
    "RPUSH A x",
    "LPUSH A x y z",
    "LPOP A",
    "DEL A",
    "RENAME A B",
    "COPY A B REPLACE",
    "LMOVE A B LEFT LEFT",
];

/// Starts waits and writes at the same time, at random nodes.
fn race_waits_and_writes(nodes: &Nodes, seed: u64) {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut below = |limit: usize| random.next_u32() as usize % limit;
    let list = |number: usize| format!("{seed}:{}", number % 3);
    let fill = |line: &str, first: usize| {
        let words = line.split(' ').map(|word| match word {
            "A" => list(first),
            "B" => list(first + 1),
            word => word.to_string(),
        });
        words.collect::<Vec<_>>().join(" ")
    };
    let (mut writer, mut waiters) = (nodes.client(below(3)), Vec::new());
    for _ in 0..8 {
        let ((wait, keys), first) = (WAITS[below(WAITS.len())], below(3));
        let mut client = nodes.client(below(3));
        client.send(&fill(wait, first));
        let thread = std::thread::spawn(move || client.answer());
        waiters.push((fill(keys, first), thread));
        writer.ask(&fill(WRITES[below(WRITES.len())], below(3)));
    }
    // One more element at a time, because a later write would make up for a missed one.
    while let Some((keys, _)) = waiters.first() {
        let key = keys.split(' ').next().unwrap().to_string();
        wait_until(&format!("seed {seed}: a wake-up is lost"), || {
            waiters.iter().all(|(keys, thread)| {
                thread.is_finished() || writer.ask(&format!("EXISTS {keys}")) == ":0\r\n"
            })
        });
        for (keys, thread) in waiters.extract_if(.., |(_, thread)| thread.is_finished()) {
            let answer = thread.join().unwrap();
            assert!(answer.starts_with(['*', '$']) && !answer.contains("-1"), "{keys}: {answer}");
        }
        writer.ask(&format!("RPUSH {key} x"));
    }
}

#[test]
fn no_client_stays_blocked_while_one_of_its_lists_has_an_element() {
    let nodes = Nodes::start(3);
    let cases =
        std::env::var("RAFTKV_REDIS_CASES").map_or(scaled(5, 40), |cases| cases.parse().unwrap());
    (0..cases).for_each(|seed| race_waits_and_writes(&nodes, seed));
}

#[test]
fn waiters_of_a_node_are_served_in_order_and_one_that_left_takes_nothing() {
    let nodes = Nodes::start(1);
    let [gone, mut first, mut second] =
        [1, 2, 3].map(|count| block(&nodes, 0, "BLPOP list 0", count));
    drop(gone);
    let mut client = nodes.client(0);
    client.wait_for("INFO clients", "blocked_clients:2\r");
    client.ask("RPUSH list one two three");
    assert!(first.answer().contains("one"));
    assert!(second.answer().contains("two"));
    assert_eq!(client.ask("LLEN list"), ":1\r\n");
}

#[test]
fn an_element_that_the_first_waiter_leaves_goes_to_the_next() {
    let nodes = Nodes::start(1);
    let mut first = block(&nodes, 0, "BLPOP a b 0", 1);
    let mut second = block(&nodes, 0, "BLPOP b 0", 2);
    let mut client = nodes.client(0);
    for line in ["MULTI", "RPUSH a one", "RPUSH b two", "EXEC"] {
        client.ask(line);
    }
    assert!(first.answer().contains("one"));
    assert!(second.answer().contains("two"));
}

#[test]
fn a_wait_ends_at_its_timeout_or_by_client_unblock() {
    let nodes = Nodes::start(1);
    let (mut waiter, mut other) = (nodes.client(0), nodes.client(0));
    assert_eq!(waiter.ask("BLPOP list 0.02"), "*-1\r\n");
    let id = waiter.ask("CLIENT ID")[1..].trim_end().to_string();
    for (how, expected) in [("TIMEOUT", "*-1\r\n"), ("ERROR", "-UNBLOCKED")] {
        waiter.send("BLPOP list 0");
        waiter.send("PING");
        other.wait_for(&format!("CLIENT UNBLOCK {id} {how}"), ":1");
        assert!(waiter.answer().starts_with(expected));
        assert_eq!(waiter.answer(), "+PONG\r\n");
    }
}

#[test]
fn a_wait_at_a_node_that_was_idle_lasts_its_whole_timeout() {
    let nodes = Nodes::start(3);
    for (place, line) in ["BLPOP list 0.4", "XREAD BLOCK 400 STREAMS stream $", "BZPOPMIN set 0.4"]
        .into_iter()
        .enumerate()
    {
        let (mut client, began) = (nodes.client(place), Instant::now());
        assert_eq!(client.ask(line), "*-1\r\n");
        assert!(began.elapsed() >= Duration::from_millis(400), "{line} ends early");
    }
}

#[test]
fn a_client_stays_blocked_when_one_of_its_keys_changes_type() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    for (wait, write) in [
        ("BLPOP a b 0", "RPUSH b element"),
        ("BLMPOP 0 2 a b LEFT", "RPUSH b element"),
        ("BZPOPMIN a b 0", "ZADD b 1 element"),
        ("BZMPOP 0 2 a b MIN", "ZADD b 1 element"),
        ("XREAD BLOCK 0 STREAMS a b $ $", "XADD b * f element"),
    ] {
        client.ask("FLUSHALL");
        let mut waiter = block(&nodes, 0, wait, 1);
        client.ask("SET a string");
        client.ask(write);
        let answer = waiter.answer();
        assert!(answer.contains("element"), "{wait}: {answer}");
        assert!(waiter.ask(wait).starts_with("-WRONGTYPE"), "{wait}");
    }
}

#[test]
fn a_consumer_is_told_when_its_stream_is_deleted() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.ask("XGROUP CREATE stream g $ MKSTREAM");
    let mut waiter = block(&nodes, 0, "XREADGROUP GROUP g c BLOCK 0 STREAMS stream >", 1);
    client.ask("DEL stream");
    assert!(waiter.answer().starts_with("-NOGROUP"));
}

#[test]
fn a_wait_sees_only_its_own_database() {
    let nodes = Nodes::start(1);
    let mut waiter = block(&nodes, 0, "BLPOP list 0", 1);
    let mut client = nodes.client(0);
    client.ask("SELECT 1");
    client.ask("RPUSH list one two");
    assert_eq!(client.ask("LLEN list"), ":2\r\n");
    client.ask("SWAPDB 0 1");
    assert!(waiter.answer().contains("one"));
}

#[test]
fn a_swap_of_large_databases_reaches_waiters_watches_and_caches() {
    let nodes = Nodes::start(1);
    let [mut client, mut waiter, mut watcher, mut cache] = [0; 4].map(|place| nodes.client(place));
    let pairs: String = (0..2000).map(|it| format!(" k{it} new")).collect();
    client.ask("SELECT 2");
    client.ask(&format!("MSET{pairs}"));
    client.ask("RPUSH list one");
    for other in [&mut waiter, &mut watcher, &mut cache] {
        other.ask("SELECT 1");
    }
    watcher.ask("WATCH k1");
    for line in ["HELLO 3", "CLIENT TRACKING ON", "GET k1"] {
        cache.ask(line);
    }
    waiter.send("BLPOP list 0");
    client.wait_for("INFO clients", "blocked_clients:1\r");
    assert_eq!(client.ask("SWAPDB 1 2"), "+OK\r\n");
    assert!(waiter.answer().contains("one"));
    assert!(cache.answer().contains("invalidate"));
    watcher.ask("MULTI");
    assert_eq!(watcher.ask("EXEC"), "*-1\r\n", "WATCH misses the swap");
    assert_eq!(watcher.ask("GET k1"), "$3\r\nnew\r\n");
    assert_eq!(client.ask("DBSIZE"), ":0\r\n");
}

#[test]
fn a_client_that_pipelines_a_push_and_a_wait_does_not_overtake_a_waiter() {
    let nodes = Nodes::start(3);
    let place = (nodes.leader() + 1) % 3;
    nodes.client(place).ask("XGROUP CREATE s g $ MKSTREAM");
    for (wait, write) in [
        ("BLPOP l 0", "RPUSH l VALUE"),
        ("BLMPOP 0 2 other l LEFT", "RPUSH l VALUE"),
        ("BZPOPMIN z 0", "ZADD z 1 VALUE"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s * f VALUE"),
    ] {
        let mut first = block(&nodes, place, wait, 1);
        let mut second = nodes.client(place);
        second.write(format!("{}\r\n{wait}\r\n", write.replace("VALUE", "one")).as_bytes());
        assert!(first.answer().contains("one"), "{wait}");
        first.wait_for("INFO clients", "blocked_clients:1\r");
        first.ask(&write.replace("VALUE", "two"));
        second.answer();
        assert!(second.answer().contains("two"), "{wait}");
    }
}

#[test]
fn a_command_behind_a_waiter_gets_the_reply_that_it_would_get_alone() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.ask("SET text a");
    client.ask("XGROUP CREATE s g $ MKSTREAM");
    let _waiters = [
        block(&nodes, 0, "BLPOP list 0", 1),
        block(&nodes, 0, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >", 2),
    ];
    let info = client.ask("INFO clients");
    assert!(info.contains("total_blocking_keys:2\r\ntotal_blocking_keys_on_nokey:1\r"));
    client.ask("RPUSH full element");
    for (line, expected) in [
        ("BLPOP list full 0.001", "element"),
        ("BLPOP list 0.001", "*-1"),
        ("BLPOP list text 0", "-WRONGTYPE"),
        ("BLPOP list -1", "negative"),
        ("BLMOVE list to UP LEFT 0", "syntax"),
        ("BLMPOP 0 1 list LEFT COUNT 0", "-ERR count"),
        ("XREADGROUP GROUP g d BLOCK 1 STREAMS s >", "*-1"),
        ("XREADGROUP GROUP g d BLOCK 0 STREAMS s none > >", "-NOGROUP"),
        ("XREADGROUP GROUP g d BLOCK 0 STREAMS s 0", "*0"),
    ] {
        let answer = client.ask(line);
        assert!(answer.contains(expected), "{line}: {answer}");
    }
}

#[test]
fn a_stream_entry_is_not_offered_to_every_consumer_of_a_group() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.ask("XGROUP CREATE s g $ MKSTREAM");
    let wait = |number| format!("XREADGROUP GROUP g {number} COUNT 1 BLOCK 0 STREAMS s >");
    let mut consumers: Vec<_> = (1..=50).map(|n| block(&nodes, 0, &wait(n), n)).collect();
    let before = nodes.nodes[0].status().log_bytes;
    for consumer in &mut consumers[..10] {
        client.ask("XADD s * f v");
        consumer.answer();
    }
    let per_entry = (nodes.nodes[0].status().log_bytes - before) / 10;
    // An attempt of every consumer would log more than 4000 bytes.
    assert!(per_entry < 2000, "{per_entry} bytes were logged");
    // A backlog reaches all of them, although it is one change.
    client.ask("XGROUP CREATE t g $ MKSTREAM");
    client.eval("for i = 1, 40 do redis.call('XADD', 't', '*', 'f', 'v') end", "0");
    client.ask("RENAME t s");
    for consumer in &mut consumers[10..] {
        assert!(consumer.answer().starts_with("*1"));
    }
}

#[test]
fn a_client_that_left_with_much_input_behind_its_wait_takes_nothing() {
    let nodes = Nodes::start(1);
    let mut gone = block(&nodes, 0, "BLPOP list 0", 1);
    // More than the socket buffers hold.
    gone.write(&b"BLPOP list 0\r\n".repeat(1 << 20));
    drop(gone);
    let mut client = nodes.client(0);
    client.wait_for("INFO clients", "blocked_clients:0\r");
    client.wait_for("INFO clients", "connected_clients:1\r");
    client.ask("RPUSH list element");
    assert_eq!(client.ask("LLEN list"), ":1\r\n");
}

#[test]
fn a_wait_ends_when_the_input_behind_it_exceeds_the_limit() {
    let nodes = Nodes::start(1);
    let mut client = block(&nodes, 0, "BLPOP list 0", 1);
    let line = format!("SET key {}", "v".repeat(1 << 20));
    for _ in 0..32 {
        client.send(&line);
    }
    assert!(client.answer().starts_with("-ERR the wait was ended"));
    assert_eq!(client.answer(), "+OK\r\n");
}

#[test]
fn a_woken_pop_has_the_rights_of_its_own_user() {
    let nodes = Nodes::steady(1);
    let clerk = add_users(nodes.address(0));
    let [mut admin, mut waiter, mut ann] = ["admin", "admin", "ann"].map(|user| {
        let mut client = nodes.client(0);
        assert_eq!(client.ask(&format!("AUTH {user} {user}'s")), "+OK\r\n");
        client
    });
    waiter.send("BLMOVE a/jobs private LEFT LEFT 0");
    admin.wait_for("INFO clients", "blocked_clients:1\r");
    assert_eq!(ann.ask("RPUSH a/jobs job"), ":1\r\n");
    assert!(waiter.answer().contains("job"));

    ann.send("BLPOP a/jobs 0");
    admin.wait_for("INFO clients", "blocked_clients:1\r");
    let grant = Grant { right: Right::Write, prefix: "a/".into() };
    let name = "ann".into();
    clerk.execute(Op::ChangeUsers(Change::Revoke { name, grant })).unwrap();
    admin.ask("RPUSH a/jobs secret");
    assert!(ann.answer().starts_with("-NOPERM"));
    assert_eq!(admin.ask("LLEN a/jobs"), ":1\r\n");
}

#[test]
fn a_consumer_that_waits_behind_another_is_not_idle_and_keeps_its_place() {
    let nodes = Nodes::start(1);
    let mut admin = nodes.client(0);
    admin.ask("XGROUP CREATE s g $ MKSTREAM");
    admin.ask("XGROUP CREATECONSUMER s g second");
    let idle_ms = |admin: &mut Client| -> Vec<u64> {
        let consumers = admin.ask("XINFO CONSUMERS s g");
        let fields = consumers.split("idle\r\n:").skip(1);
        fields.map(|rest| rest.lines().next().unwrap().parse().unwrap()).collect()
    };
    wait_until("no time passes", || idle_ms(&mut admin)[0] > 20);
    let waiters = [("first", 1), ("second", 2)].map(|(name, count)| {
        block(&nodes, 0, &format!("XREADGROUP GROUP g {name} COUNT 1 BLOCK 0 STREAMS s >"), count)
    });
    wait_until(
        "the later consumer looks idle for longer",
        || matches!(idle_ms(&mut admin)[..], [first, second] if second <= first),
    );
    for (mut waiter, id) in waiters.into_iter().zip(["1-1", "2-2"]) {
        admin.ask(&format!("XADD s {id} f v"));
        assert!(waiter.answer().contains(id));
    }
}
