//! The invalidations for a client's own writes. A [`RedisNode`] has no feed, so it sends no others.

use super::MAX_REQUEST_READS;
use super::invalidations::MAX_KEYS;
use crate::kv::Limits;
use crate::testkit::RedisNode;

/// Stands for the invalidation of the whole cache.
const EVERYTHING: &str = "*";

/// A node with a tracking client, and with another client for redirects and monitoring.
struct Clients {
    node: RedisNode,
    cache: usize,
    other: usize,
}

impl Clients {
    /// The tracking client first sends `setup`, in which `OTHER` is the id of the other client.
    fn new(setup: &str, is_monitored: bool) -> Self {
        let mut node = RedisNode::new(Limits::default()).unwrap();
        node.allow_long_scripts();
        let [cache, other] = [(); 2].map(|()| node.connect().unwrap());
        let mut clients = Self { node, cache, other };

        clients.ask(other, "HELLO 3\nINCR counter");
        let id = clients.ask(other, "CLIENT ID");
        if is_monitored {
            clients.ask(other, "MONITOR");
        }
        let replies = clients.ask(cache, &setup.replace("OTHER", id[1..].trim_end()));
        assert!(!replies.contains("\n-"), "{replies}");
        clients
    }

    fn ask(&mut self, client: usize, lines: &str) -> String {
        self.node.send(client, format!("{lines}\n").as_bytes());
        self.node.run();
        self.received_by(client)
    }

    fn received_by(&mut self, client: usize) -> String {
        String::from_utf8(self.node.receive(client).unwrap()).unwrap()
    }

    /// The keys whose invalidations arrive with the replies to these commands.
    fn invalidated_by(&mut self, lines: &str) -> Vec<String> {
        let received = self.ask(self.cache, lines);
        assert!(!received.is_empty(), "no reply");

        let key = |message: &str| {
            let is_null = message.starts_with('_');
            if is_null { EVERYTHING } else { message.lines().nth(2).unwrap() }.to_string()
        };
        received.split("invalidate\r\n").skip(1).map(key).collect()
    }
}

#[test]
fn a_write_invalidates_once_and_only_a_key_that_its_own_connection_caches() {
    let modes = [
        ("HELLO 3\nCLIENT TRACKING ON", true),
        ("HELLO 3\nCLIENT TRACKING ON OPTOUT", true),
        ("HELLO 3\nCLIENT TRACKING ON OPTIN\nCLIENT CACHING YES", true),
        ("HELLO 3\nCLIENT TRACKING ON OPTIN", false),
        ("HELLO 3\nCLIENT TRACKING ON OPTOUT\nCLIENT CACHING NO", false),
        ("HELLO 3\nCLIENT TRACKING ON NOLOOP", false),
        // These get their invalidations from the feed.
        ("HELLO 3\nCLIENT TRACKING ON BCAST", false),
        ("HELLO 3\nCLIENT TRACKING ON REDIRECT OTHER", false),
        ("HELLO 2\nCLIENT TRACKING ON REDIRECT OTHER", false),
        // This client would take an invalidation for a reply.
        ("HELLO 2\nCLIENT TRACKING ON", false),
    ];
    let mut writes = vec!["DEL unread a", "SET a 1\nGET b", "MULTI\nSET a 1\nEXEC\nGET b"];
    if cfg!(feature = "lua") {
        writes.push(r#"EVAL "redis.call('SET', 'a', 1)" 1 a"#);
    }

    for (mode, is_told) in modes {
        for is_monitored in [false, true] {
            for write in &writes {
                let case = format!("{mode:?}, {write:?}, monitored: {is_monitored}");
                let mut clients = Clients::new(&format!("{mode}\nGET a"), is_monitored);

                let expected = Vec::from_iter(is_told.then_some("a"));
                assert_eq!(clients.invalidated_by(write), expected, "{case}");
                assert!(clients.invalidated_by(write).is_empty(), "it is repeated: {case}");
                assert!(!clients.received_by(clients.other).contains("invalidate"), "{case}");
            }
        }
    }
}

#[test]
fn a_write_of_too_many_keys_to_look_up_invalidates_everything() {
    for (options, first_key, count, expected) in [
        ("", "a", MAX_REQUEST_READS, Some("a")),
        ("", "b", MAX_REQUEST_READS, None),
        ("", "a", MAX_REQUEST_READS + 1, Some(EVERYTHING)),
        ("", "b", MAX_REQUEST_READS + 1, Some(EVERYTHING)),
        ("NOLOOP", "a", MAX_REQUEST_READS + 1, None),
        ("BCAST", "a", MAX_REQUEST_READS + 1, None),
    ] {
        let setup = format!("HELLO 3\nCLIENT TRACKING ON {options}\nGET a");
        let write = format!("DEL {first_key}{}", " k".repeat(count - 1));
        let invalidated = Clients::new(&setup, false).invalidated_by(&write);
        assert_eq!(invalidated, Vec::from_iter(expected), "{options}, {first_key}, {count}");
    }
}

#[test]
fn a_write_of_more_cached_keys_than_an_outbox_holds_invalidates_everything() {
    for later_command in ["", "\nGET b"] {
        for count in [MAX_KEYS, MAX_KEYS + 1] {
            let keys = Vec::from_iter((0..count).map(|key| key.to_string()));
            let names = keys.join(" ");
            let setup = format!("HELLO 3\nCLIENT TRACKING ON\nEXISTS {names}");

            let write = format!("DEL {names}{later_command}");
            let expected = if count > MAX_KEYS { vec![EVERYTHING.into()] } else { keys };
            assert_eq!(Clients::new(&setup, false).invalidated_by(&write), expected);
        }
    }
}

#[test]
#[cfg(feature = "lua")]
fn a_script_invalidates_the_keys_that_it_writes_or_without_a_whole_trace_those_that_it_declares() {
    let cases: [(&str, &str, &[&str]); 8] = [
        ("return 1", "2 a b", &[]),
        ("redis.call('INCR', 'b')", "2 a b", &["b"]),
        ("redis.call('INCR', 'b') redis.call('INCR', 'a')", "2 a b", &["b", "a"]),
        ("redis.call('INCR', 'b') error('stop')", "2 a b", &["b"]),
        ("redis.call('INCR', 'c')", "2 a b", &["c"]),
        ("redis.call('SET', 'large', string.rep('v', 1e6))", "2 a b", &["a", "b"]),
        ("redis.call('INCR', 'n') redis.call('SET', 'b', string.rep('v', 1e6))", "1 b", &["b"]),
        // This script declares no cached key, so its invalidation does not come with its reply.
        ("redis.call('INCR', 'c')", "1 unread", &[]),
    ];
    for (script, keys, expected) in cases {
        for is_monitored in [false, true] {
            let mut clients = Clients::new("HELLO 3\nCLIENT TRACKING ON\nMGET a b c", is_monitored);
            let invalidated = clients.invalidated_by(&format!("EVAL \"{script}\" {keys}"));
            assert_eq!(invalidated, expected, "{script}, {keys}, monitored: {is_monitored}");

            let shows_calls = clients.received_by(clients.other).contains(" lua] ");
            assert_eq!(shows_calls, is_monitored && script.contains("redis.call"), "{script}");
        }
    }
}

#[test]
#[cfg(feature = "lua")]
fn the_calls_of_a_script_enlarge_its_log_entry_only_if_it_declares_a_cached_key() {
    const FIELD_LEN: usize = 5000;
    let script = format!(
        "redis.call('HGET', 'h', string.rep('f', {FIELD_LEN})) redis.call('INCR', KEYS[1])"
    );

    for (key, is_traced) in [("a", true), ("unread", false)] {
        let mut clients = Clients::new("HELLO 3\nCLIENT TRACKING ON\nGET a", false);
        clients.invalidated_by(&format!("EVAL \"{script}\" 1 {key}"));
        let has_calls = clients.node.log().iter().any(|(_, entry)| entry.len() > FIELD_LEN);
        assert_eq!(has_calls, is_traced, "{key}");
    }
}
