//! What Redis clients get during a rolling upgrade from 0.2.0, whose cluster version is 2.

use raftkv::kv::Limits;
use raftkv::testkit::RedisNode;

use crate::common::resp::{encoded, words};

fn answers(node: &mut RedisNode, client: usize, lines: &[&str]) -> String {
    lines.iter().for_each(|line| node.send(client, &encoded(&words(line))));
    node.run();
    String::from_utf8(node.receive(client).unwrap()).unwrap()
}

fn old_cluster() -> RedisNode {
    RedisNode::at_cluster_version(Limits::default(), 2).unwrap()
}

#[test]
fn strings_and_transactions_have_the_same_answers_as_after_the_upgrade() {
    let more: &[&str] = &[
        "MSET a 1 b 22",
        "SET c 3 NX GET EX 100",
        "GETRANGE b 1 -1",
        "STRLEN b",
        "INCRBYFLOAT a 0.5",
        "SETRANGE b 3 x",
        "GETEX c PERSIST",
        "MSETNX c 1 d 2",
        "SCAN 0 MATCH [ab]",
        "KEYS *",
        "TYPE a",
        "FLUSHDB",
        "DBSIZE",
    ];
    for sequence in super::oracle::CHOSEN.iter().chain([&more]) {
        let [old, new] =
            [old_cluster(), RedisNode::new(Limits::default()).unwrap()].map(|mut node| {
                let client = node.connect().unwrap();
                answers(&mut node, client, sequence)
            });
        assert_eq!(old, new, "{sequence:?}");
    }
}

#[test]
#[cfg(feature = "lua")]
fn scripts_on_strings_are_atomic() {
    let mut node = old_cluster();
    let take = "EVAL local(old)=redis.call('GET',KEYS[1]);if(old)then\treturn(old)end;\
        return(redis.call('SET',KEYS[1],ARGV[1],'PX',5000)) 1 lock"
        .replace("local(old)", "local\told");
    let clients = [(); 3].map(|()| node.connect().unwrap());
    for client in clients {
        node.send(client, &encoded(&words(&format!("{take} c{client}"))));
    }
    let told = clients.map(|client| answers(&mut node, client, &[]));
    assert_eq!(told, ["+OK\r\n", "$2\r\nc0\r\n", "$2\r\nc0\r\n"]);
    let extend = "EVAL return(redis.call('PEXPIRE','lock',redis.call('PTTL','lock')+1000)) 0";
    assert_eq!(answers(&mut node, 0, &[extend, "TTL lock"]), ":1\r\n:6\r\n");
    let release = "EVAL return(redis.call('DEL','lock')) 0";
    assert_eq!(answers(&mut node, 0, &[release, "EXISTS lock"]), ":1\r\n:0\r\n");
}

#[test]
fn what_needs_the_upgrade_is_refused_and_changes_nothing() {
    let mut node = old_cluster();
    let client = node.connect().unwrap();
    let script = "EVAL redis.call('SET','a',1);redis.call('LPUSH','b',1) 0";
    for line in ["LPUSH a x", "PUBLISH a x", "BLPOP a 0", script] {
        let answer = answers(&mut node, client, &[line]);
        assert!(answer.starts_with('-'), "{line}: {answer}");
    }
    assert!(answers(&mut node, client, &["SELECT 1", "SET a 1"]).contains("\n-"));
    assert_eq!(answers(&mut node, client, &["SELECT 0", "DBSIZE"]), "+OK\r\n:0\r\n");
}
