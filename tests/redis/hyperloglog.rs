//! HyperLogLog values: shared with Redis, and corrupt.

use std::ops::Range;

use proptest::prelude::*;

use super::oracle::Redis;
use super::socketless::Socketless;
use crate::common::resp::{Client, encoded, words};

/// Elements of all lengths up to three words of the hash.
fn add(key: &str, numbers: Range<usize>) -> String {
    let elements = numbers.map(|number| format!(" {number}{}", "é".repeat(number % 12)));
    format!("PFADD {key}{}", elements.collect::<String>())
}

fn get(node: &mut Socketless, key: &str) -> Vec<u8> {
    let reply = node.call(&words(&format!("GET {key}")));
    let start = reply.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    reply[start..reply.len() - 2].to_vec()
}

fn set(key: &str, value: Vec<u8>) -> [Vec<u8>; 3] {
    ["SET".into(), key.into(), value]
}

#[test]
#[ignore = "needs redis-server"]
fn hyperloglog_values_and_counts_match_redis() {
    let (redis, mut ours) = (Redis::start(), Socketless::new());
    let (mut theirs, mut start) = (Client::connect(redis.address), 0);
    for end in [0, 1, 100, 1500, 1600, 1700, 1800, 5000, 60_000] {
        for line in [&add("k", start..end), "PFDEBUG ENCODING k", "PFCOUNT k"] {
            assert_eq!(ours.ask(line), theirs.ask(line).trim_end(), "{end} elements");
        }
        // The cached counts in the headers differ.
        theirs.write(&encoded(&set("copy", get(&mut ours, "k"))));
        theirs.answer();
        let script = "return redis.call('getrange', 'k', 16, -1) == \
            redis.call('getrange', 'copy', 16, -1)";
        assert_eq!(theirs.eval(script, "0"), ":1\r\n", "{end} elements");
        assert_eq!(theirs.ask("PFCOUNT copy"), theirs.ask("PFCOUNT k"));
        start = end;
    }
}

#[test]
fn a_union_is_the_sketch_of_all_elements_and_counting_it_needs_no_log_entry() {
    for (first, second) in [(10, 20), (1200, 2400), (10, 5000), (5000, 5010)] {
        let mut node = Socketless::new();
        node.run(&[&add("a", 0..first), &add("b", first - 5..second), &add("all", 0..second)]);
        let before = node.log_len();
        assert_eq!(node.ask("PFCOUNT a missing b"), node.ask("PFCOUNT all"));
        assert_eq!(node.log_len(), before);
        node.run(&["EXPIRE a 100", "PFMERGE a b"]);
        assert_eq!(get(&mut node, "a"), get(&mut node, "all"));
        assert_eq!(node.ask("TTL a"), ":100");
    }
}

#[test]
fn corrupt_values_are_refused_and_kept() {
    let mut node = Socketless::new();
    let header = |encoding: u8| [&b"HYLL"[..], &[encoding], &[0; 10], &[0x80]].concat();
    for (value, error) in [
        (b"HYLL".to_vec(), "-WRONGTYPE"),
        (header(2), "-WRONGTYPE"),
        ([header(0), vec![0; 12_289]].concat(), "-WRONGTYPE"),
        (header(1), "-INVALIDOBJ"),
        ([header(1), vec![0x7f]].concat(), "-INVALIDOBJ"),
        ([header(1), vec![0x7f, 0xff, 0x80]].concat(), "-INVALIDOBJ"),
        ([header(1), [0x40, 0].repeat(16_385)].concat(), "-INVALIDOBJ"),
    ] {
        node.call(&set("k", value.clone()));
        for line in ["PFADD k a", "PFCOUNT k", "PFMERGE n k", "PFDEBUG TODENSE k"] {
            assert!(node.ask(line).starts_with(error), "{line}");
        }
        assert_eq!(get(&mut node, "k"), value);
    }
    // All registers have the same rank, which may be above that of any hash.
    for pattern in [[0xff; 3], [0xf3, 0x3c, 0xcf]] {
        node.call(&set("k", [header(0), pattern.repeat(4096)].concat()));
        node.run(&["PFCOUNT k", "PFADD k a", "PFMERGE n k"]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 50,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_changed_byte_gives_a_count_or_an_error(place in 0..200_usize, byte: u8) {
        let mut node = Socketless::new();
        node.run(&[&add("k", 0..100)]);
        let mut value = get(&mut node, "k");
        value[place] = byte;
        node.call(&set("k", value));
        let (added, counted) = (node.ask("PFADD k a"), node.ask("PFCOUNT k"));
        prop_assert!(added.starts_with(':') && counted.starts_with(':') || added == counted);
    }
}
