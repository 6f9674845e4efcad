//! The Redis commands that a node answers itself. They have fixed limits instead of a budget, and
//! must stay within the same memory.

use std::collections::BTreeSet;

use raftkv::kv::Limits;
use raftkv::testkit::{RedisNode, RedisRequest};

use crate::cases::{Expander, FRONT_END};
use crate::data::{Words, words};
use crate::measure::{Report, Sizes, is_selected, measure};

fn encoded(commands: &[Words]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for words in commands {
        bytes.extend(format!("*{}\r\n", words.len()).bytes());
        for word in words {
            bytes.extend(format!("${}\r\n", word.len()).bytes());
            bytes.extend_from_slice(word);
            bytes.extend(b"\r\n");
        }
    }
    bytes
}

fn connected() -> (RedisNode, usize) {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    (node, client)
}

#[test]
fn every_command_of_the_front_end_has_a_case() {
    let (mut node, client) = connected();
    node.send(client, b"COMMAND LIST\r\n");
    node.run();
    let list = String::from_utf8(node.receive(client).unwrap()).unwrap();
    let names: Vec<_> =
        list.lines().filter(|it| !it.starts_with(['*', '$']) && !it.contains('|')).collect();
    assert!(names.contains(&"hello"), "{list}");
    let covered = FRONT_END.iter().map(|case| case.split(' ').next().unwrap());
    let covered: BTreeSet<_> = covered.chain(RedisRequest::names()).collect();
    let missing: Vec<_> = names.iter().filter(|it| !covered.contains(*it)).collect();
    assert!(missing.is_empty(), "add {missing:?} to cases.rs");
}

#[test]
fn front_end_commands_stay_within_the_memory_budget() {
    let (mut report, expander) = (Report::default(), Expander::new(&"m".into()));
    for case in FRONT_END.iter().filter(|case| is_selected(case)) {
        let queued = expander.repetitions(case);
        let transaction = [vec![words("multi")], queued, vec![words("exec")]].concat();
        let alone = vec![expander.expand(case, 0)];
        for (form, commands) in [("alone", alone), ("in a transaction", transaction)] {
            let ((mut node, client), bytes) = (connected(), encoded(&commands));
            node.send(client, &bytes);
            let ((), cost) = measure(|| node.run());
            let sizes = Sizes { request: bytes.len() as u64, data: 0 };
            report.judge_memory(format!("{case:?}, {form}"), sizes, cost);
        }
    }
    report.finish();
}
