//! Subscribers, blocked clients and watchers neither suffer from other clients nor harm them.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use raftkv::client::{Clerk, Ended, Options};
use raftkv::kv::{Changed, Kv, Limits, Watch};

use crate::common;
use crate::common::resp::{Client, encoded};
use crate::common::{Nodes, PATIENCE, wait_until};

fn node_with_history(history_bytes: usize) -> Nodes {
    let limits = Limits { history_bytes, ..Limits::default() };
    Nodes::of_store(|| Kv::new(limits.clone()))
}

/// Its listeners may take 32 MiB, and its client buffers 64 MiB.
fn small_node() -> Nodes {
    let store = || Kv::new(Limits::default()).with_memory_limit(Some(256 << 20));
    Nodes::of_store(store)
}

fn clerk(nodes: &Nodes) -> Clerk {
    Clerk::connect([nodes.address(0).to_string()]).unwrap()
}

fn subscribed(nodes: &Nodes, channel: &str) -> Client {
    let mut client = nodes.client(0);
    assert!(client.ask(&format!("SUBSCRIBE {channel}")).ends_with(":1\r\n"));
    client
}

fn blocked(nodes: &Nodes) -> Client {
    let mut client = nodes.client(0);
    client.send("BLPOP jobs 0");
    nodes.client(0).wait_for("INFO clients", "blocked_clients:1\r");
    client
}

fn logged_in(nodes: &Nodes, user: &str) -> Client {
    let mut client = nodes.client(0);
    assert_eq!(client.ask(&format!("AUTH {user} {user}'s")), "+OK\r\n");
    client
}

/// Subscribes to all patterns in one command, or returns the error.
fn psubscribe(client: &mut Client, patterns: impl Iterator<Item = String>) -> Result<(), String> {
    let words = ["PSUBSCRIBE".to_string()].into_iter().chain(patterns);
    let words: Vec<_> = words.map(String::into_bytes).collect();
    client.write(&encoded(&words));
    for _ in 1..words.len() {
        let answer = client.answer();
        if answer.starts_with('-') {
            return Err(answer);
        }
    }
    Ok(())
}

#[test]
fn a_burst_on_another_channel_drops_no_subscriber() {
    let nodes = node_with_history(4096);
    let mut quiet = subscribed(&nodes, "quiet");
    let publish = format!("PUBLISH busy {}", "x".repeat(20_000));
    thread::scope(|scope| {
        for _ in 0..8 {
            let (mut client, publish) = (nodes.client(0), &publish);
            scope.spawn(move || (0..30).for_each(|_| assert_eq!(client.ask(publish), ":0\r\n")));
        }
    });
    assert_eq!(nodes.client(0).ask("PUBLISH quiet hello"), ":1\r\n");
    assert!(quiet.answer().contains("hello"));
}

#[test]
fn listeners_outlast_a_busy_state_machine_and_caches_are_invalidated() {
    let nodes = Nodes::start(1);
    let (mut subscriber, mut waiter) = (subscribed(&nodes, "news"), blocked(&nodes));
    let mut cache = nodes.client(0);
    cache.ask("HELLO 3");
    assert_eq!(cache.ask("CLIENT TRACKING ON"), "+OK\r\n");
    let options = Options { deadline: Duration::from_millis(500), ..Options::default() };
    let impatient = Clerk::with_options([nodes.address(0).to_string()], options).unwrap();
    let from = clerk(&nodes).revision().unwrap() + 1;
    let mut watcher = impatient.watch(Watch::key("key", from));
    // Holding the machine's lock is what a long entry does.
    nodes.nodes[0].with_machine(|_| {
        let ended = watcher.next_within(Duration::from_secs(1));
        assert!(matches!(ended, Err(Ended::Quiet)), "{ended:?}");
        assert_eq!(cache.answer(), ">2\r\n$10\r\ninvalidate\r\n_\r\n");
    });
    for line in ["PUBLISH news hello", "LPUSH jobs job", "SET key value"] {
        nodes.client(0).ask(line);
    }
    assert!(subscriber.answer().contains("hello"));
    assert!(waiter.answer().ends_with("job\r\n"));
    watcher.next_within(PATIENCE).unwrap();
}

#[test]
fn one_user_cannot_take_all_memory_for_patterns() {
    let nodes = small_node();
    common::add_users(nodes.address(0));
    let wild = "?".repeat(250);
    let patterns = |set: usize| (0..200).map(move |it| format!("*{set:03}:{it:03}"));
    let patterns = |set| patterns(set).map(|start| format!("{start}{}*", &wild[2..]));
    let mut clients = Vec::new();
    let refusal = (0..20).find_map(|set| {
        clients.push(logged_in(&nodes, "eve"));
        psubscribe(&mut clients[set], patterns(set)).err()
    });
    assert!(refusal.expect("50 MB were accepted").contains("too much memory"));
    let mut refused = clients.pop().unwrap();
    assert_eq!(refused.ask("PING"), "+PONG\r\n", "some are subscribed");

    let mut other = logged_in(&nodes, "ann");
    psubscribe(&mut other, patterns(100).chain(["a/*".into()])).unwrap();
    assert_eq!(logged_in(&nodes, "ann").ask("PUBLISH a/1 hello"), ":1\r\n");
    assert!(other.answer().contains("hello"));
    for mut client in clients {
        assert_eq!(client.ask("RESET"), "+RESET\r\n");
    }
    psubscribe(&mut refused, patterns(0)).expect("the memory was given back");
}

#[test]
fn only_patterns_that_every_channel_must_be_matched_against_are_limited_in_number() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    let unselective = (0..2000).map(|it| format!("*[{it}]*"));
    let refusal = psubscribe(&mut client, unselective).unwrap_err();
    assert!(refusal.contains("more specific"), "{refusal}");
    psubscribe(&mut client, (0..3000).map(|it| format!("*:{it}:*"))).unwrap();
    assert_eq!(nodes.client(0).ask("PUBLISH a:17:2999:b hello"), ":2\r\n");
    assert!(client.answer().contains("*:17:*"));
    assert!(client.answer().contains("*:2999:*"));
}

#[test]
fn blocked_keys_and_tracked_prefixes_count_as_memory() {
    let nodes = small_node();
    common::add_users(nodes.address(0));
    let mut clients = Vec::new();
    let prefix = "p".repeat(1_000_000);
    let refusal = (0..20).find_map(|_| {
        let mut client = logged_in(&nodes, "ann");
        client.ask("HELLO 3");
        let answer = client.ask(&format!("CLIENT TRACKING ON BCAST PREFIX {prefix}"));
        clients.push(client);
        answer.starts_with('-').then_some(answer)
    });
    assert!(refusal.expect("20 MB were accepted").contains("too much memory"));
    let keys: String = (0..2000).map(|it| format!("a/{it} ")).collect();
    let wait = format!("BLPOP {keys}0.01");
    let mut probe = logged_in(&nodes, "ann");
    assert_eq!(probe.ask(&wait), "*-1\r\n", "prefixes keep out a worker");
    let is_refused = (0..200).any(|_| {
        let mut client = logged_in(&nodes, "ann");
        client.write(format!("BLPOP {keys}0\r\n").as_bytes());
        clients.push(client);
        probe.ask(&wait).contains("too much memory")
    });
    assert!(is_refused, "400,000 blocked keys were accepted");
    assert_eq!(logged_in(&nodes, "admin").ask(&wait), "*-1\r\n");
}

#[test]
fn a_large_message_is_in_memory_once_for_all_subscribers() {
    let nodes = small_node();
    let mut subscribers: Vec<_> = (0..12).map(|_| subscribed(&nodes, "big")).collect();
    let large = "x".repeat(7_000_000);
    for text in ["first", &large, "last"] {
        assert_eq!(nodes.client(0).ask(&format!("PUBLISH big {text}")), ":12\r\n");
    }
    for subscriber in &mut subscribers {
        for text in ["first", &large, "last"] {
            assert!(subscriber.answer().trim_end().ends_with(text));
        }
    }
}

#[test]
fn kvcli_keeps_its_place_while_its_program_runs() {
    let nodes = node_with_history(16 << 10);
    let clerk = clerk(&nodes);
    clerk.put("flag", "old").unwrap();
    // The program waits for a line on the descriptor that is kvcli's standard input.
    let script = r#"exec 3<&0; exec "$0" -c "$1" watch flag --present --limit 2 -- sh -c "$2""#;
    let program = r#"echo "$RAFTKV_VALUE"; read line <&3"#;
    let (kvcli, address) = (env!("CARGO_BIN_EXE_kvcli"), nodes.address(0).to_string());
    let mut command = Command::new("sh");
    command.args(["-c", script, kvcli, &address, program]);
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut child = scopeguard::guard(child.unwrap(), |mut child| _ = child.kill());
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "old");
    let is_polling = || {
        let gauges = nodes.nodes[0].status().gauges;
        gauges.iter().any(|(name, count)| name == "watches" && *count > 0)
    };
    let await_poll = || wait_until("kvcli does not poll", is_polling);
    await_poll();
    clerk.put("flag", "new").unwrap();
    let mut cache = clerk.watch(Watch::key("cache", 0));
    for _ in 0..10 {
        await_poll();
        clerk.put("cache", vec![0; 2000]).unwrap();
        // The gauge also counts a poll that the `watch` thread has not read yet. Wait for that
        // thread, or the puts could compact the change before the thread delivers it.
        cache.next_within(PATIENCE).unwrap();
    }
    child.stdin.take().unwrap().write_all(b"\n\n").unwrap();
    assert_eq!(lines.next().unwrap().unwrap(), "new");
    assert!(child.wait().unwrap().success());
}

#[test]
fn a_watcher_gets_its_changes_although_a_flush_has_replaced_the_history() {
    let nodes = node_with_history(1 << 20);
    let (clerk, mut client) = (clerk(&nodes), nodes.client(0));
    let pairs: String = (0..9_999).map(|it| format!(" cache:{it} 1")).collect();
    assert_eq!(client.ask(&format!("MSET{pairs}")), "+OK\r\n");
    let [mut flag, mut quiet] = ["flag", "quiet"].map(|key| clerk.watch(Watch::key(key, 0)));
    for line in ["SET flag on", "FLUSHALL", "SET other 1", "SET quiet 1"] {
        assert_eq!(client.ask(line), "+OK\r\n");
    }
    let put = |value: &'static str| Changed::Put { value: value.into(), version: 1 };
    for expected in [put("on"), Changed::Deleted] {
        assert_eq!(flag.next_within(PATIENCE).unwrap().changes[0].now, expected);
    }
    assert_eq!(quiet.next_within(PATIENCE).unwrap().changes[0].now, put("1"));
}
