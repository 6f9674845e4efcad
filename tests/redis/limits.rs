//! Commands at and beyond their limits.

use std::iter::repeat_n;
use std::time::Duration;

use raftkv::raft::Raft;

use crate::common::Nodes;
use crate::common::resp::{Client, bulk, encoded, words};

/// Sends the words of `start`, followed by `rest`.
fn ask(client: &mut Client, start: &str, rest: impl Iterator<Item = String>) -> String {
    let mut all = words(start);
    all.extend(rest.map(String::into_bytes));
    client.write(&encoded(&all));
    client.answer()
}

fn keys(numbers: std::ops::Range<usize>) -> impl Iterator<Item = String> {
    numbers.map(|number| format!("k{number}"))
}

#[track_caller]
fn assert_refused(reply: &str, why: &str) {
    let start: String = reply.chars().take(300).collect();
    assert!(reply.starts_with('-') && start.contains(why), "{start}");
}

/// Forms whose last arguments can repeat. Every command is also sent with its name alone in front.
const FORMS: &[&str] = &[
    "CLIENT CAPA",
    "CLIENT KILL | TYPE master",
    "CLIENT LIST ID | 1",
    "CLIENT TRACKING ON BCAST | PREFIX",
    "COMMAND DOCS | set",
    "COMMAND GETKEYS MGET",
    "COMMAND INFO | set",
    "CONFIG GET | *?a*",
    "CONFIG SET | timeout 0",
    "COPY a b | REPLACE",
    "EXPIRE a 100 | XX",
    "HELLO 2 | SETNAME a",
    "LATENCY RESET",
    "PUBSUB NUMSUB",
    "SCAN 0 | MATCH *?a*",
    "SCRIPT EXISTS",
    "SET a b | GET",
];

/// Sends every command in the table with each of these numbers of arguments, each of `len` bytes
/// or more, and checks that the leader replies and stays in office.
fn send_every_command(election_secs: u64, shapes: &[(usize, usize)]) {
    // Linear work takes tenths of a second in a debug build, and longer on a busy machine.
    let election = Duration::from_secs(election_secs);
    let nodes = Nodes::start_with(3, |config| config.timing.election = election);
    let leader = nodes.leader();
    let term = || nodes.nodes[leader].with_raft(Raft::term);
    let (before, table) = (term(), nodes.client(leader).ask("COMMAND LIST"));
    let mut names: Vec<&str> = table.lines().skip(2).step_by(2).collect();
    names.retain(|name| !name.contains('|'));
    assert!(names.len() > 70, "{table}");
    for (count, len) in shapes {
        let distinct: Vec<Vec<u8>> =
            keys(0..*count).map(|key| (key + &"x".repeat(*len)).into_bytes()).collect();
        let plain = encoded(&distinct);
        let mut executed = Vec::new();
        // The number of arguments is checked in one place, so a few commands cover that.
        let is_accepted = |name: &&&str| {
            let info = nodes.client(leader).ask(&format!("COMMAND INFO {name}"));
            let arity: i64 = info.lines().nth(4).unwrap()[1..].parse().unwrap();
            *count <= 100_000 && (arity < 0 || arity == *count as i64 + 1)
        };
        for form in names.iter().filter(is_accepted).chain(FORMS) {
            let (start, rest) = match form.split_once(" | ") {
                None => (words(form), plain.clone()),
                Some((start, "PREFIX")) => {
                    let pairs = distinct.iter().map(|it| [b"PREFIX".to_vec(), it.clone()]);
                    let rest: Vec<_> = pairs.flatten().take(*count).collect();
                    (words(start), encoded(&rest))
                }
                Some((start, unit)) => {
                    let rest: Vec<_> = words(unit).into_iter().cycle().take(*count).collect();
                    (words(start), encoded(&rest))
                }
            };
            let mut client = nodes.client(leader);
            client.write(format!("*{}\r\n", start.len() + count).as_bytes());
            for part in [encoded(&start), rest] {
                let header = part.iter().position(|byte| *byte == b'\n').unwrap();
                client.write(&part[header + 1..]);
            }
            let reply = client.try_answer();
            let reply = reply.unwrap_or_else(|error| panic!("{form} with {count}: {error}"));
            let is_error = reply.starts_with('-');
            assert!(!is_error || reply.len() < 500, "{form} with {count}");
            assert_eq!(term(), before, "{form} with {count}");
            executed.extend((!is_error).then_some(*form));
        }
        let is_legal = *count <= 100_000 && *len < 16 << 20;
        for name in ["del", "exists", "mget"] {
            assert!(
                !is_legal || executed.contains(&name),
                "{name} is refused with {count} arguments of {len} bytes"
            );
        }
    }
}

#[test]
fn commands_are_executed_with_the_most_keys_and_refused_with_one_more() {
    const MOST: usize = 1 << 20;
    let nodes = Nodes::steady(1);
    let mut client = nodes.client(0);
    client.ask("SET z last");
    let mut ask = |name: &str, count: usize| {
        let absent = bulk("k").repeat(count - 1);
        client.write(format!("*{}\r\n{}{absent}{}", count + 1, bulk(name), bulk("z")).as_bytes());
        client.answer()
    };
    let values = format!("*{MOST}\r\n{}{}", "$-1\r\n".repeat(MOST - 1), bulk("last"));
    for (name, expected) in [("MGET", &*values), ("EXISTS", ":1\r\n"), ("DEL", ":1\r\n")] {
        assert_refused(&ask(name, MOST + 1), "at most 1048576 keys");
        let reply = ask(name, MOST);
        assert!(reply == expected, "{name}: {reply:.200}");
    }
}

#[test]
fn every_command_is_answered_with_thousands_of_keys() {
    send_every_command(2, &[(1024, 0), (10_000, 0), (20_000, 0)]);
}

#[test]
fn every_command_is_answered_with_the_most_bytes() {
    send_every_command(5, &[(1, 31 << 20), (2, 8 << 20), (250, 65_000)]);
}

#[test]
fn every_command_is_answered_with_the_most_arguments() {
    send_every_command(5, &[(99_990, 0), (100_001, 0)]);
}

#[test]
fn a_client_watches_as_many_keys_as_a_transaction_can_check() {
    let nodes = Nodes::start(1);
    let (mut client, mut other) = (nodes.client(0), nodes.client(0));
    for _ in 0..2 {
        assert_eq!(ask(&mut client, "WATCH", keys(0..5000)), "+OK\r\n");
        other.ask("SET k4999 changed");
    }
    client.ask("MULTI");
    assert_eq!(client.ask("EXEC"), "*-1\r\n");

    assert_eq!(ask(&mut client, "WATCH", keys(0..12_000)), "+OK\r\n");
    let long = keys(0..300).map(|key| key + &"x".repeat(60_000));
    assert_refused(&ask(&mut client, "WATCH", long), "can watch at most");
    client.ask("MULTI");
    client.ask("SET unguarded 1");
    assert_refused(&client.ask("EXEC"), "EXECABORT");
    client.ask("MULTI");
    client.ask("EXISTS unguarded");
    assert_eq!(client.ask("EXEC"), "*1\r\n:0\r\n");
}

#[test]
fn a_transaction_is_limited_in_commands_about_the_node_and_in_their_replies() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.ask("MULTI");
    assert_eq!(ask(&mut client, "DEL", keys(0..10_000)), "+QUEUED\r\n");
    assert_eq!(client.ask("EXEC"), "*1\r\n:0\r\n");
    client.write(format!("MULTI\r\n{}", "PING\r\n".repeat(20_000)).as_bytes());
    for _ in 0..=20_000 {
        client.answer();
    }
    assert_refused(&client.ask("PING"), "limited to 10000 commands about");
    assert_refused(&client.ask("EXEC"), "EXECABORT");

    client.ask("MULTI");
    client.ask("SET a 1");
    for _ in 0..1000 {
        client.ask("COMMAND");
    }
    assert_refused(&client.ask("EXEC"), "too large");
    assert_eq!(client.ask("EXISTS a"), ":0\r\n");
}

#[test]
fn arguments_beyond_a_limit_get_an_error_that_names_it() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    let complex = format!("*{}*", "?".repeat(257));
    let long = "n".repeat(1025);
    for (start, word, count, why) in [
        ("MGET", "k", (1 << 20) + 1, "at most 1048576 keys"),
        ("UNSUBSCRIBE", "c", 100_001, "at most 100000 arguments"),
        ("COMMAND INFO", "set", 1025, "at most 1024 names"),
        ("COMMAND DOCS", "set", 1025, "at most 1024 names"),
        ("CONFIG GET", "*", 1025, "at most 1024 patterns"),
        ("INFO", "all", 1025, "at most 1024 sections"),
        ("CLIENT KILL", "ID", 2050, "at most 1024 filters"),
        ("CLIENT SETNAME", &long, 1, "limited to 1024 bytes"),
        ("CLIENT SETINFO lib-name", &long, 1, "limited to 1024 bytes"),
        ("HELLO 2 SETNAME", &long, 1, "limited to 1024 bytes"),
        ("KEYS", &complex, 1, "too complex"),
        ("SCAN 0 MATCH", &complex, 1, "too complex"),
        ("PSUBSCRIBE", &complex, 1, "too complex"),
        ("PUBSUB CHANNELS", &complex, 1, "too complex"),
        ("CONFIG GET", &complex, 1, "too complex"),
    ] {
        let reply = ask(&mut client, start, repeat_n(word.to_string(), count));
        assert_refused(&reply, why);
    }
    let prefixes = keys(0..1025).flat_map(|key| ["PREFIX".to_string(), key]);
    let reply = ask(&mut client, "CLIENT TRACKING ON BCAST", prefixes);
    assert_refused(&reply, "too many tracked prefixes");
}
