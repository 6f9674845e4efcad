//! The compact forms of cluster version 7 give the replies of the plain ones.

use super::client::*;

/// Runs the lines at cluster versions 6 and 7, with restarts, and returns the usage at each.
fn compare(writes: &[String], reads: &[&str]) -> [u64; 2] {
    let [old, new] = [Client::new(), Client::newest()].map(|mut client| {
        let mut replies: Vec<_> = writes.iter().map(|line| client.redis(line)).collect();
        let usage = client.usage();
        for line in reads {
            replies.push(client.redis(line));
            client.restart();
        }
        (replies, usage)
    });
    let lines = writes.iter().map(String::as_str).chain(reads.iter().copied());
    for ((old, new), line) in old.0.iter().zip(&new.0).zip(lines) {
        assert!(!old.starts_with('-'), "{line}: {old}");
        assert_eq!(old, new, "{line}");
    }
    [old.1, new.1]
}

#[test]
fn sets_of_integers_take_less_room_and_combine_with_other_sets() {
    let add = |key: &str, step: usize| {
        let members = (10_000_000..).step_by(step).take(400);
        format!("SADD {key}{}", String::from_iter(members.map(|it| format!(" {it}"))))
    };
    let reads = [
        "SMEMBERS a",
        "SINTER a b",
        "SDIFF a b",
        "SINTERSTORE c a b",
        "SISMEMBER c 10000006",
        "SADD c x",
        "SISMEMBER c 10000006",
        "SDIFF c a",
        "SUNIONSTORE d a b c",
        "SINTERCARD 2 d a",
        "SDIFFSTORE e a a",
        "ZUNION 2 a b",
        "SORT a DESC LIMIT 0 3",
        "SMOVE a f 10000002",
        "SPOP f",
        "EXISTS e f",
        "SREM a x 10000000 10000001",
        "OBJECT ENCODING a",
    ];
    let [old, new] = compare(&[add("a", 2), add("b", 3)], &reads);
    assert!(new < old / 2, "{new} of {old}");
}

#[test]
fn stream_entries_share_their_field_names() {
    // More lists of names than a stream keeps, and single entries with other names between.
    let add = |id: usize| match id % 10 {
        0 => format!("XADD s {id} other{id} {}", "v".repeat(128)),
        _ => format!("XADD s {id} {}{} {id} status ok", "name".repeat(20), id / 20),
    };
    let reads = [
        "XRANGE s - +",
        "XREVRANGE s + - COUNT 30",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g c COUNT 5 STREAMS s >",
        "XREADGROUP GROUP g c STREAMS s 0",
        "XTRIM s MAXLEN 0",
        "XADD s 1000 a b",
        "XRANGE s - +",
    ];
    let [old, new] = compare(&Vec::from_iter((1..380).map(add)), &reads);
    assert!(new < old * 2 / 3, "{new} of {old}");
}
