//! A Redis string can take half of a request's memory, so a command must check the budget before
//! it copies one. This test is here because it needs the counting allocator.

use raftkv::kv::{Command, Kv, Limits};
use raftkv::machine::{At, StateMachine};
use raftkv::testkit::RedisRequest;
use raftkv::testkit::budget::with_max_work;

const PART: usize = 8 << 20;
const SESSION: u64 = 2;

fn at(index: u64) -> At {
    At { index, time_ms: 0 }
}

fn execute(kv: &mut Kv, index: u64, line: &str) -> Vec<u8> {
    let words = Vec::from_iter(line.split(' ').map(String::from));
    let request = RedisRequest::transaction(0, &[words]).expect(line);
    let reply = kv.apply(at(index), &request.command(SESSION, index));
    RedisRequest::reply(&reply).expect(line)
}

#[test]
fn no_command_copies_a_long_string_beyond_its_budget() {
    let mut kv = Kv::new(Limits::default());
    let cluster_version = kv.newest_level();
    kv.apply(at(1), &Command::Raise { cluster_version }.to_bytes());
    kv.apply(at(SESSION), &Command::OpenSession.to_bytes());
    for index in 3..7 {
        execute(&mut kv, index, &format!("append s {}", "x".repeat(PART)));
    }
    let length = String::from_utf8(execute(&mut kv, 7, "strlen s")).unwrap();
    assert!(length.contains(&(4 * PART).to_string()), "{length}");
    let kv = with_max_work(kv, 1_000_000);
    let commands = [
        "append s x",
        "bitcount s",
        "bitfield s set u8 0 1",
        "bitop not d s",
        "bitop or d missing s",
        "bitpos s 0",
        "copy s d",
        "delex s ifdeq 0000000000000000",
        "digest s",
        "dump s",
        "getdel s",
        "getex s ex 9",
        "getrange s 0 -1",
        "getset s x",
        "incr s",
        "incrbyfloat s 1",
        "lcs s s",
        "mget s",
        "pfadd s x",
        "rename s d",
        "set s x ifeq y",
        "setbit s 0 1",
        "setrange s 0 x",
    ];
    let copies = |line: &&str| {
        let mut kv = kv.clone();
        let memory = allocation_counter::measure(|| drop(execute(&mut kv, 8, line)));
        memory.bytes_max > 2 * PART as u64
    };
    let copying = Vec::from_iter(commands.into_iter().filter(copies));
    assert_eq!(copying, [""; 0]);
}
