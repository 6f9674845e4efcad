//! What Redis 7.2 and 7.4 have added to older commands. Cluster version 5 keeps the replies of 7.0.

use super::socketless::{OldStore, Socketless};
use crate::common::wait_until;

const SETUP: &[&str] = &[
    "ZADD z 19.99 a 20 b",
    "RPUSH l a",
    "XADD s 1-0 f 1",
    "XADD s 2-0 f 2",
    "XADD s 3-0 f 3",
    "XADD s 4-0 f 4",
    "XDEL s 4-0",
    "XGROUP CREATE s g $",
];

/// Each command with a part of its reply at cluster version 5, and the beginning of that at 6.
#[rustfmt::skip]
const CHANGES: &[(&str, &str, &str)] = &[
    ("ZRANK z a WITHSCORE", "cluster version", ":0 19.99"),
    ("ZREVRANK z a withscore", "cluster version", ":1 19.99"),
    ("ZRANK z c WITHSCORE", "cluster version", "*-1"),
    ("ZRANK z a WITHSCORES", "cluster version", "-ERR syntax error"),
    ("ZSCAN z 0", "19.989999999999998", "0 a 19.99 b 20"),
    ("LPOS l a RANK -9223372036854775808", "$-1", "-ERR value is out of range"),
    ("BITCOUNT missing 0", ":0", "-ERR syntax error"),
    ("BITCOUNT l a b", "WRONGTYPE", "-ERR value is not an integer"),
    ("BITPOS missing 0 a b", ":0", "-ERR value is not an integer"),
    ("BITPOS missing 0 1 2 WORD", ":0", "-ERR syntax error"),
    ("XREAD COUNT 9 STREAMS s missing + +", "Invalid stream ID", "s 3-0 f 3"),
    ("XREAD STREAMS s s 0", "Unbalanced XREAD", "-ERR Unbalanced 'xread'"),
    ("XREADGROUP GROUP g c STREAMS s +", "Invalid stream ID", "-ERR The + ID is meaningless"),
    ("XSETID s 3-0", "+OK", "-ERR The ID specified in XSETID is smaller than current"),
    ("GEOADD places 1 1 a", "cluster version", ":1"),
    ("PFADD visitors a", "cluster version", ":1"),
];

fn filled(version: u32) -> OldStore {
    let mut node = OldStore::at_cluster_version(version);
    node.run(SETUP);
    node
}

#[test]
fn replies_change_with_cluster_version_6() {
    let (mut old, mut new) = (filled(5), filled(6));
    for (line, before, after) in CHANGES {
        let (old, new) = (old.ask(line), new.ask(line));
        assert!(old.contains(before) && !old.starts_with(after), "{line}: {old}");
        assert!(new.starts_with(after), "{line}: {new}");
    }
}

#[test]
fn scores_have_the_fewest_digits() {
    let mut node = Socketless::new();
    let scores = "19.99 -0.1 0 inf -inf 1000000000000000000 1e+19 12345678901234567000 1.5e+300 \
        0.000001 1e-7 1.25e-5 0.0012345678 1234.5678901 1.23456789012e+4 5e-324";
    for score in scores.split(' ') {
        node.run(&[&format!("ZADD z {score} a")]);
        assert_eq!(node.ask("ZSCORE z a"), score);
    }
}

#[test]
fn a_consumer_exists_once_it_has_tried_to_read_or_claim() {
    for (version, expected) in [(5, ":1"), (6, ":0")] {
        let mut node = filled(version);
        node.run(&[
            "XREADGROUP GROUP g reader STREAMS s >",
            "XCLAIM s g claimer 0 1-0",
            "XAUTOCLAIM s g scanner 0 0",
        ]);
        for name in ["reader", "claimer", "scanner"] {
            let line = format!("XGROUP CREATECONSUMER s g {name}");
            assert_eq!(node.ask(&line), expected, "{name} at version {version}");
        }
        let has_field = node.ask("XINFO CONSUMERS s g").contains("inactive");
        assert_eq!(has_field, version == 6);
    }
}

/// The number after a field's name in a reply.
fn field(reply: &str, name: &str) -> i64 {
    let mut words = reply.split(' ').skip_while(|word| *word != name);
    words.nth(1).unwrap()[1..].parse().unwrap()
}

#[test]
fn only_a_delivery_makes_a_consumer_active() {
    let mut node = Socketless::new();
    node.run(SETUP);
    let mut read = |before: &[&str]| {
        node.run(before);
        node.run(&["XREADGROUP GROUP g c STREAMS s >"]);
        let (full, list) = (node.ask("XINFO STREAM s FULL"), node.ask("XINFO CONSUMERS s g"));
        let (seen, active) = (field(&full, "seen-time"), field(&full, "active-time"));
        let expected = if active < 0 { -1 } else { field(&list, "idle") + seen - active };
        assert_eq!(field(&list, "inactive"), expected);
        (seen, active)
    };
    assert_eq!(read(&[]).1, -1);
    let (delivered, active) = read(&["XADD s 5-0 f 5"]);
    assert_eq!(active, delivered);
    wait_until("the consumer was not seen again", || read(&[]).0 != delivered);
    assert_eq!(read(&[]).1, delivered);
}

#[test]
fn the_lag_of_a_group_excludes_trimmed_entries() {
    for (version, lag) in [(5, 4), (6, 1)] {
        let mut node = OldStore::at_cluster_version(version);
        node.run(&["XADD s 0-* f v"; 5]);
        node.run(&[
            "XGROUP CREATE s g 0",
            "XREADGROUP GROUP g c COUNT 1 STREAMS s >",
            "XTRIM s MAXLEN 1",
        ]);
        assert_eq!(field(&node.ask("XINFO GROUPS s"), "lag"), lag);
        node.run(&["XREADGROUP GROUP g c STREAMS s >"]);
        assert_eq!(field(&node.ask("XINFO GROUPS s"), "lag"), lag - 1);
    }
}

#[test]
fn approximate_trimming_ends_at_the_same_entries_after_exact_trimming() {
    for (version, expected) in [(5, ":0"), (6, ":55")] {
        let mut node = OldStore::at_cluster_version(version);
        node.run(&["XADD s 0-* f v"; 150]);
        node.run(&["XTRIM s MAXLEN 105"]);
        assert_eq!(node.ask("XTRIM s MAXLEN ~ 20"), expected);
    }
}

#[test]
fn waitaof_counts_the_disks_of_a_majority() {
    let mut node = Socketless::new();
    assert_eq!(node.ask("WAITAOF 1 0 0"), ":1 :0");
    for line in ["WAITAOF 2 0 0", "WAITAOF 0 -1 0"] {
        assert!(node.ask(line).starts_with("-ERR value is"), "{line}");
    }
    assert!(node.ask("WAITAOF 0 0 x").starts_with("-ERR timeout is not an integer"));
}
