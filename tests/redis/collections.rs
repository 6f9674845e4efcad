//! Compares the commands in `collections.txt` with a real `redis-server`.

use std::cell::RefCell;
use std::collections::HashMap;

use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, TestRunner};

use super::differences::{comparable, retain_comparable};
use super::oracle::{Redis, answers};
use crate::common::Nodes;
use crate::common::installed::{self, Server};
use crate::common::resp::Client;
use crate::common::scaled;

const TEMPLATES: &str = include_str!("collections.txt");

#[derive(Default)]
struct Templates {
    words: HashMap<String, Vec<&'static str>>,
    groups: Vec<Group>,
}

#[derive(Default)]
struct Group {
    setup: Vec<&'static str>,
    commands: Vec<&'static str>,
}

impl Templates {
    fn read(is_before_7_4: bool) -> Self {
        let mut all = Self::default();
        for line in TEMPLATES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            if line.starts_with('[') {
                all.groups.push(Group::default());
            } else if let Some(group) = all.groups.last_mut() {
                match line.strip_prefix('+') {
                    Some(line) => group.setup.push(line),
                    None if is_before_7_4 && line.starts_with('!') => {}
                    None => group.commands.push(line.trim_start_matches('!')),
                }
            } else {
                let (name, words) = line.split_once(": ").unwrap();
                all.words.insert(format!("<{name}>"), words.split(' ').collect());
            }
        }
        all
    }

    fn fill(&self, template: &str, choices: &[Index]) -> String {
        let words = template.split(' ').zip(choices);
        let words = words.map(|(word, choice)| {
            self.words.get(word).map_or(word, |it| it[choice.index(it.len())])
        });
        words.collect::<Vec<_>>().join(" ")
    }
}

/// Redis 7.0 prints floats with 17 digits. This gives them the fewest, as later versions do.
fn with_short_floats(answer: &str) -> String {
    let mut lines: Vec<String> = answer.lines().map(String::from).collect();
    for place in 0..lines.len() {
        let digits = lines[place].trim_start_matches(',');
        let Some(number) = digits.parse::<f64>().ok().filter(|_| digits.len() > 17) else {
            continue;
        };
        if lines[place].starts_with(',') {
            lines[place] = format!(",{number}");
        } else if digits.contains('.') {
            lines[place] = number.to_string();
            lines[place - 1] = format!("${}", lines[place].len());
        }
    }
    lines.join("\r\n") + "\r\n"
}

/// The same for all orders of the elements.
fn sorted(answer: &str) -> String {
    let mut lines: Vec<&str> = answer.lines().collect();
    lines.sort_unstable();
    lines.join("\n")
}

#[test]
#[ignore = "needs redis-server"]
fn collection_replies_match_redis() {
    let (redis, nodes) = (Redis::start(), Nodes::start(1));
    let templates = Templates::read(matches!(installed::server(), Server::Redis(7, ..4)));
    let clients = RefCell::new((Client::connect(redis.address), nodes.client(0)));
    let cases =
        std::env::var("RAFTKV_REDIS_CASES").map_or(scaled(10, 60), |cases| cases.parse().unwrap());
    let mut failures = Vec::new();
    for group in &templates.groups {
        // Redis ends waits ten times a second.
        let waits = group.commands[0].starts_with("BL");
        let command = (any::<Index>(), prop::collection::vec(any::<Index>(), 12));
        let commands = prop::collection::vec(command, 1..if waits { 4 } else { 25 });
        let input = (commands, any::<bool>(), 2_u8..=3);
        let mut runner =
            TestRunner::new(Config { cases, failure_persistence: None, ..Config::default() });
        let last = RefCell::new(String::new());
        let compared = runner.run(&input, |(picks, in_transaction, version)| {
            let fill = |(pick, choices): &(Index, Vec<Index>)| {
                templates.fill(group.commands[pick.index(group.commands.len())], choices)
            };
            let mut lines: Vec<String> = picks.iter().map(fill).collect();
            if in_transaction {
                lines.retain(|line| !line.starts_with('~'));
                lines.insert(lines.len() / 2, "MULTI".into());
                lines.push("EXEC".into());
            }
            retain_comparable(&mut lines);
            let setup = group.setup.iter().chain(&["SET string 5"]);
            lines.splice(..0, setup.map(|line| line.to_string()));
            let (theirs, ours) = &mut *clients.borrow_mut();
            compare(theirs, ours, &lines, version).map_err(|difference| {
                last.replace(difference);
                TestCaseError::fail("")
            })
        });
        failures.extend(compared.err().map(|_| last.take()));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn compare(
    theirs: &mut Client,
    ours: &mut Client,
    lines: &[String],
    version: u8,
) -> Result<(), String> {
    let commands: Vec<String> =
        lines.iter().map(|line| line.trim_start_matches('~').into()).collect();
    let expected = answers(theirs, &commands, true, version);
    let found = answers(ours, &commands, true, version);
    for (line, (expected, found)) in lines.iter().zip(expected.iter().zip(&found)) {
        let [expected, found] = &[expected, found].map(|it| with_short_floats(&comparable(it)));
        if found != expected && !(line.starts_with('~') && sorted(found) == sorted(expected)) {
            return Err(format!(
                "RESP{version} {commands:?}\n  {line}: {found:?}, not {expected:?}"
            ));
        }
    }
    Ok(())
}

#[test]
fn every_data_command_is_compared_with_redis() {
    let nodes = Nodes::start(1);
    let compared = [
        TEMPLATES,
        include_str!("field_expiry.rs"),
        include_str!("oracle.rs"),
        include_str!("scripts.rs"),
        include_str!("functions.rs"),
        // The installed Redis may lack these commands, so their replies are recorded.
        include_str!("since_8.rs"),
    ]
    .concat();
    let words: Vec<&str> =
        compared.split(|it: char| !it.is_ascii_uppercase() && it != '_').collect();
    let mut client = nodes.client(0);
    let list = client.ask("COMMAND LIST").to_ascii_uppercase();
    let mut names: Vec<&str> =
        list.lines().filter(|line| !line.starts_with(['*', '$']) && !line.contains('|')).collect();
    names.retain(|name| {
        let info = client.ask(&format!("COMMAND INFO {name}"));
        info.contains("+write\r\n") || info.contains("+readonly\r\n")
    });
    assert!(names.len() > 150, "{names:?}");
    // These two give estimates.
    names.retain(|name| !words.contains(name) && !["MEMORY", "OBJECT"].contains(name));
    assert_eq!(names, [""; 0]);
}
