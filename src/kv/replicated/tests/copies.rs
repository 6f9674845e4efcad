//! A read on a copy of the state follows the rules of a read on the leader.

use super::client::*;
use crate::users::{Principal, Right};

fn read(client: &Client, line: &str, now_ms: Option<u64>) -> String {
    let query = body(job(0, line)).into();
    let reply = client.replica.kv.read_redis(client.principal, &query, now_ms, 1);
    shown(&reply.unwrap())
}

#[test]
fn a_redis_read_on_a_copy_needs_its_rights_and_cannot_write() {
    let mut client = Client::newest();
    client.redis("MSET own v foreign v");
    client.add_user(&[(Right::Admin, "")]);
    let user = client.add_user(&[(Right::Write, "own")]);
    for (principal, line, expected) in [
        (user, "GET own", "$1 v"),
        (user, "GET foreign", "-NOPERM"),
        (user, "DEL own", "Refused"),
        (Principal::Anonymous, "DBSIZE", "Denied"),
        (Principal::NodeFor(9), "DBSIZE", "Denied"),
    ] {
        for now_ms in [None, Some(0)] {
            let reply = read(&client.copy_as(principal), line, now_ms);
            assert!(reply.starts_with(expected), "{line}: {reply}");
        }
    }
}

/// The next leader's time may be earlier than this node's, so a key could otherwise reappear.
#[test]
fn a_read_on_a_copy_counts_a_key_as_expired_only_at_a_logged_time() {
    for (logged_ms, now_ms, expected) in [
        (0, Some(100), ":1"),
        (0, Some(101), "overdue"),
        (101, Some(0), "overdue"),
        (100, None, ":1"),
        (101, None, ":0"),
    ] {
        let mut client = Client::newest();
        client.redis("SET k v PX 100");
        client.replica.at.time_ms = logged_ms;
        // Advances the logged time, and deletes no key.
        client.set_quota(1 << 20);
        assert_eq!(
            read(&client, "EXISTS k", now_ms),
            expected,
            "logged at {logged_ms}, read at {now_ms:?}"
        );
    }
}
