//! An element that a command accepts must survive a snapshot. Otherwise no node could restart.

use super::client::Client;
use crate::kv::Limits;

/// A write and a read for each place where a data type stores a client's bytes. `@` stands for the
/// element, and small neighbours surround it.
const PLACES: [(&str, &str); 10] = [
    ("SET k @", "GET k"),
    ("RPUSH k a @ z", "LRANGE k 0 -1"),
    ("SADD k a @ z", "SMEMBERS k"),
    ("HSET k a 1 f @ z 1", "HGETALL k"),
    ("HSET k a 1 @ v z 1", "HGETALL k"),
    ("HSET k a 1 @ v z 1; HPEXPIRE k 100000 FIELDS 2 a z", "HGETALL k"),
    ("HSETEX k PX 100000 FIELDS 1 @ v", "HGETALL k"),
    ("ZADD k 1 a 2 @ 3 z", "ZRANGE k 0 -1 WITHSCORES"),
    ("XADD k 1-1 a 1; XADD k 2-1 f @; XADD k 3-1 z 1", "XRANGE k - +"),
    ("XADD k 1-1 a 1; XADD k 2-1 @ v; XADD k 3-1 z 1", "XRANGE k - +"),
];

fn assert_elements_survive(bytes: usize) {
    let text = "0123456789abcdef".repeat(bytes / 16);
    for (write, read) in PLACES {
        // The limit of a stream applies to a whole entry, which has one more byte here.
        let element = &text[usize::from(write.starts_with("XADD"))..];
        let mut client = Client::newest();
        let written = client.redis(&write.replace('@', element));
        let before = client.redis(read);
        assert!(before.contains(element), "{write}: {written:.200}");
        client.restart();
        assert!(client.redis(read) == before, "{write}: the snapshot has changed the value");
    }
}

#[test]
fn an_element_of_2_mib_survives_a_snapshot_in_each_data_type() {
    assert_elements_survive(2 << 20);
}

#[test]
fn an_element_at_the_default_limit_survives_a_snapshot_in_each_data_type() {
    assert_elements_survive(Limits::default().max_value_bytes);
}
