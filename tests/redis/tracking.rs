//! Client-side caching: which invalidations a client gets, and where.

use raftkv::testkit::RedisNode;
use raftkv::testkit::resp::{Version, read_reply};

use crate::common;
use crate::common::Nodes;
use crate::common::resp::{Client, encoded, words};

const OK: &str = "+OK\r\n";
const EVERYTHING: &str = ">2\r\n$10\r\ninvalidate\r\n_\r\n";

fn keys(names: &[&str]) -> String {
    let bulk = |name: &&str| format!("${}\r\n{name}\r\n", name.len());
    let bulks: String = names.iter().map(bulk).collect();
    format!("*{}\r\n{bulks}", names.len())
}

fn invalidation(names: &[&str]) -> String {
    format!(">2\r\n$10\r\ninvalidate\r\n{}", keys(names))
}

fn tracking(nodes: &Nodes, place: usize, options: &str) -> Client {
    let mut client = nodes.client(place);
    client.ask("HELLO 3");
    let command = format!("CLIENT TRACKING ON {options}");
    assert_eq!(client.ask(command.trim_end()), OK);
    client
}

fn id_of(client: &mut Client) -> String {
    client.ask("CLIENT ID")[1..].trim_end().into()
}

/// Changes these keys one by one, and expects the first invalidation to be for the last of them.
#[track_caller]
fn assert_only_last_is_invalidated(nodes: &Nodes, cache: &mut Client, keys: &[&str]) {
    for key in keys {
        assert_eq!(nodes.client(0).ask(&format!("SET {key} new")), OK);
    }
    assert_eq!(cache.answer(), invalidation(&keys[keys.len() - 1..]));
}

#[test]
fn a_read_causes_one_invalidation() {
    let nodes = Nodes::start(1);
    let mut cache = tracking(&nodes, 0, "");
    cache.ask("MGET a b c");
    assert_only_last_is_invalidated(&nodes, &mut cache, &["unread", "a"]);
    assert_only_last_is_invalidated(&nodes, &mut cache, &["a", "b"]);
    cache.ask("GET a");
    assert_only_last_is_invalidated(&nodes, &mut cache, &["b", "a"]);
}

#[test]
fn a_key_that_changes_between_multi_and_exec_stays_tracked() {
    let nodes = Nodes::start(1);
    let mut cache = tracking(&nodes, 0, "");
    for line in ["GET a", "MULTI", "GET a"] {
        cache.ask(line);
    }
    assert_only_last_is_invalidated(&nodes, &mut cache, &["a"]);
    cache.ask("EXEC");
    assert_only_last_is_invalidated(&nodes, &mut cache, &["a"]);
}

#[test]
fn an_invalidation_follows_the_reply_with_the_old_value() {
    let nodes = Nodes::start(1);
    let mut cache = tracking(&nodes, 0, "");
    // The first reply is sent long before the last.
    let value = "v".repeat(600_000);
    cache.ask(&format!("MSET large {value} a old"));
    let lines = ["GET a", "SET a new", "GET large", "GET large", "GET large"];
    let lines = lines.map(|line| encoded(&words(line)));
    cache.write(&lines.concat());
    assert_eq!(cache.answer(), "$3\r\nold\r\n", "it overtook a reply");
    assert_eq!(cache.answer(), OK);
    assert_eq!(cache.answer(), invalidation(&["a"]));
}

#[test]
fn a_key_stays_tracked_after_the_change_that_ends_a_blocking_read() {
    let nodes = Nodes::start(1);
    let (mut cache, mut writer) = (tracking(&nodes, 0, ""), nodes.client(0));
    cache.send("XREAD BLOCK 0 STREAMS s 0");
    writer.wait_for("INFO clients", "blocked_clients:1\r");
    writer.ask("XADD s 1 f v");
    while cache.answer().starts_with('>') {}
    assert_only_last_is_invalidated(&nodes, &mut cache, &["s"]);
}

#[test]
fn optin_and_optout_follow_client_caching() {
    let nodes = Nodes::start(1);
    let mut cache = tracking(&nodes, 0, "OPTIN");
    assert!(cache.ask("CLIENT CACHING NO").contains("in OPTOUT mode"));
    assert!(cache.ask("CLIENT TRACKING ON OPTOUT").contains("switch"));
    for line in ["GET a", "CLIENT CACHING YES", "GET b", "GET c"] {
        cache.ask(line);
    }
    assert_only_last_is_invalidated(&nodes, &mut cache, &["a", "c", "b"]);
    for line in ["CLIENT CACHING YES", "MULTI", "PTTL a", "GET b", "EXEC"] {
        cache.ask(line);
    }
    cache.ask("GET c");
    assert_only_last_is_invalidated(&nodes, &mut cache, &["c", "b"]);

    let mut cache = tracking(&nodes, 0, "OPTOUT");
    // A refused command uses up the exception too.
    for line in ["CLIENT CACHING NO", "GET a", "CLIENT CACHING NO", "GET"] {
        cache.ask(line);
    }
    cache.ask("GET b");
    assert_only_last_is_invalidated(&nodes, &mut cache, &["a", "b"]);
}

#[test]
fn noloop_hides_only_the_own_changes_at_every_node() {
    let nodes = Nodes::start(3);
    for (place, options) in [(0, "NOLOOP"), (1, "NOLOOP BCAST"), (2, "NOLOOP")] {
        let mut cache = tracking(&nodes, place, options);
        for line in ["MGET a b", "SET a 1", "MULTI", "INCR a", "EXEC"] {
            assert!(!cache.ask(line).starts_with('>'), "{options}: {line}");
        }
        assert_only_last_is_invalidated(&nodes, &mut cache, &["b"]);
        assert_only_last_is_invalidated(&nodes, &mut cache, &["a"]);
        cache.ask("GET a");
        assert_eq!(cache.ask("PEXPIRE a 1"), ":1\r\n");
        assert_eq!(cache.answer(), invalidation(&["a"]), "{options}");
    }
}

/// In a shared entry, the change of another client would look like the client's own.
#[test]
fn the_writes_of_a_noloop_client_share_no_log_entry() {
    let mut node = RedisNode::new(Default::default()).unwrap();
    let [before, cache, after] = [(); 3].map(|()| node.connect().unwrap());
    node.send(cache, b"SET a 0\r\nCLIENT TRACKING ON NOLOOP\r\n");
    node.run();
    let entries = node.log().len();
    for client in [before, cache, after] {
        node.send(client, b"INCR a\r\n");
    }
    node.run();
    assert_eq!(node.log().len(), entries + 2, "it shares an entry");
}

#[test]
fn a_broadcast_has_one_message_for_each_write_and_prefix() {
    let nodes = Nodes::start(1);
    let mut cache = tracking(&nodes, 0, "BCAST PREFIX a PREFIX b");
    nodes.client(0).ask("MSET a1 1 b1 1 c1 1 a2 1");
    assert_eq!(cache.answer(), invalidation(&["a1", "a2"]));
    assert_eq!(cache.answer(), invalidation(&["b1"]));
}

#[test]
fn invalidations_are_redirected_until_the_target_leaves() {
    let nodes = Nodes::start(1);
    let (mut old, mut new) = (nodes.client(0), nodes.client(0));
    let ids = [id_of(&mut old), id_of(&mut new)];
    old.ask("SUBSCRIBE __redis__:invalidate");
    new.ask("HELLO 3");
    let mut cache = nodes.client(0);
    let redirect = |id| format!("CLIENT TRACKING ON REDIRECT {id}");
    assert!(cache.ask(&redirect("77")).ends_with("does not exist\r\n"));
    assert_eq!(cache.ask(&redirect(&ids[0])), OK);
    assert_eq!(cache.ask("CLIENT GETREDIR"), format!(":{}\r\n", ids[0]));
    for line in ["MGET a b c", "SET a 1"] {
        cache.ask(line);
    }
    let message = "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n";
    assert_eq!(old.answer(), format!("{message}{}", keys(&["a"])));

    cache.ask("HELLO 3");
    assert_eq!(cache.ask(&redirect(&ids[1])), OK);
    assert_only_last_is_invalidated(&nodes, &mut new, &["b"]);
    assert_eq!(cache.ask(&format!("CLIENT KILL ID {}", ids[1])), ":1\r\n");
    nodes.client(0).ask("SET c 1");
    let broken = format!(">2\r\n$21\r\ntracking-redir-broken\r\n:{}\r\n", ids[1]);
    assert_eq!(cache.answer(), broken);
    assert!(cache.ask("CLIENT TRACKINGINFO").contains("broken_redirect"));
}

#[test]
fn invalidations_never_go_to_another_user() {
    let nodes = Nodes::start(1);
    common::add_users(nodes.address(0));
    let [mut cache, mut target, mut writer] = ["admin", "eve", "admin"].map(|user| {
        let mut client = nodes.client(0);
        client.ask(&format!("HELLO 3 AUTH {user} {user}'s"));
        client
    });
    let redirect = format!("CLIENT TRACKING ON BCAST REDIRECT {}", id_of(&mut target));
    assert!(cache.ask(&redirect).starts_with("-NOPERM"));
    target.ask("AUTH admin admin's");
    assert_eq!(cache.ask(&redirect), OK);
    target.ask("AUTH eve eve's");
    writer.ask("SET secret 1");
    let told = cache.try_answer().unwrap_or_default();
    assert!(told.contains("redir-broken"), "another user was told");
    assert_eq!(target.ask("PING"), "+PONG\r\n");
}

#[test]
fn a_key_that_cannot_be_tracked_is_invalidated() {
    let nodes = Nodes::start(1);
    let (mut cache, mut admin) = (tracking(&nodes, 0, ""), nodes.client(0));
    cache.ask("MGET a b");
    assert_eq!(admin.ask("CONFIG SET tracking-table-max-keys 1"), OK);
    assert_eq!(cache.answer(), invalidation(&["a"]));
    cache.ask("GET c");
    assert_eq!(cache.answer(), invalidation(&["b"]));
    assert!(admin.ask("INFO").contains("tracking_total_keys:1\r"));
    admin.ask("CONFIG SET tracking-table-max-keys 0");
    let many = format!("EXISTS{}", " k".repeat(20_000));
    assert_eq!(cache.ask(&many), ":0\r\n");
    assert_eq!(cache.answer(), EVERYTHING);
    if cfg!(feature = "lua") {
        let script = "for i = 1, 6 do redis.call('EXISTS', string.rep('k', 50000) .. i) end";
        assert_eq!(cache.eval(script, "0"), "_\r\n");
        assert_eq!(cache.answer(), EVERYTHING);
    }
}

#[test]
#[cfg(feature = "lua")]
fn the_keys_that_a_script_reads_are_tracked_whether_or_not_it_declares_them() {
    let nodes = Nodes::start(3);
    for place in 0..3 {
        let mut cache = tracking(&nodes, place, "");
        let script = "return {redis.call('EXISTS', ARGV[1]), 7}";
        let reply = cache.eval(script, &format!("1 declared{place} read{place}"));
        assert_eq!(reply, "*2\r\n:0\r\n:7\r\n");
        let keys = [format!("declared{place}"), format!("read{place}")];
        assert_only_last_is_invalidated(&nodes, &mut cache, &[&keys[0], &keys[1]]);
        // The change may be delivered before the node learns of the read.
        let script = "local old = redis.call('GET', 'own') redis.call('INCR', 'own') return old";
        cache.eval(script, "0");
        assert_eq!(cache.answer(), invalidation(&["own"]));
    }
}

/// The invalidations that arrive before the reply to a `PING`, which needs no other thread.
fn invalidations_with(cache: &mut Client, lines: &[&str]) -> String {
    cache.write(&Vec::from_iter(lines.iter().flat_map(|line| encoded(&words(line)))));
    let mut pushes = String::new();
    let mut read_reply = |cache: &mut Client| loop {
        match cache.answer() {
            push if push.starts_with('>') => pushes += &push,
            reply => return assert!(!reply.starts_with('-'), "{lines:?}: {reply}"),
        }
    };
    lines.iter().for_each(|_| read_reply(cache));
    cache.send("PING");
    read_reply(cache);
    pushes
}

#[test]
#[cfg(feature = "lua")]
fn the_reply_to_a_write_invalidates_the_tracked_keys_that_it_changes_and_no_others() {
    let nodes = Nodes::steady(3);
    let library = "#!lua name=l\nredis.register_function{function_name='f', flags={'no-writes'}, \
                   callback=function(keys) return redis.call('GET', keys[1]) end}";
    let mut admin = nodes.client(0);
    admin.write(&encoded(&["FUNCTION", "LOAD", library]));
    admin.answer();
    for place in 0..3 {
        let session = admin.ask("ONCE OPEN");
        let once =
            format!("ONCE {} 1 INCR a", session.lines().last().unwrap().trim_start_matches(':'));
        let cases: [(&[&str], bool); 14] = [
            (&["SET a 1"], true),
            (&["DEL unread a"], true),
            (&["GET a", "INCR a", "PING"], true),
            (&["COPY b a REPLACE"], true),
            (&["SORT missing STORE a"], true),
            (&[&once], true),
            (&["MULTI", "GET b", "INCR a", "EXEC"], true),
            (&["EVAL redis.call('INCR',KEYS[1]) 2 a b"], true),
            (&["MULTI", "EVAL redis.call('INCR',KEYS[1]) 1 a", "EXEC"], true),
            (&["MULTI", "INCR a", "DISCARD"], false),
            (&["EVAL redis.call('GET',KEYS[1]) 1 a"], false),
            (&["EVAL_RO redis.call('GET',KEYS[1]) 1 a"], false),
            (&["FCALL f 1 a", "FCALL_RO f 1 a"], false),
            (&["MULTI", "FCALL_RO f 1 a", "EXEC"], false),
        ];
        for (lines, writes) in cases {
            let mut cache = tracking(&nodes, place, "");
            // The counter separates the revisions of the write and of a script's reads.
            for line in ["MSET a 0 b 0", "INCR counter", "MGET a b"] {
                cache.ask(line);
            }
            let pushes = invalidations_with(&mut cache, lines);
            assert_eq!(!pushes.is_empty(), writes, "node {place}, {lines:?}");
            assert_eq!(pushes.replace(&invalidation(&["a"]), ""), "", "{lines:?}");
        }
    }
}

/// A step of a pipeline: its commands, and whether they read and write the key `a`.
#[derive(Clone, Copy, Debug)]
struct Step {
    lines: &'static str,
    reads: bool,
    writes: bool,
}

const STEPS: [Step; 8] = [
    Step { lines: "GET a", reads: true, writes: false },
    Step { lines: "INCR a", reads: false, writes: true },
    Step { lines: "GET b", reads: false, writes: false },
    Step { lines: "INCR b", reads: false, writes: false },
    Step { lines: "PING", reads: false, writes: false },
    Step { lines: "MSET b 0 a 0", reads: false, writes: true },
    Step { lines: "MULTI\nINCR a\nEXEC", reads: false, writes: true },
    Step { lines: "MULTI\nGET a\nINCR a\nEXEC", reads: true, writes: true },
];

/// Sends a pipeline on a connection that has cached `a` and `b`. Returns how many replies precede
/// each invalidation of `a`.
fn replies_before_invalidations(node: &mut RedisNode, client: usize, steps: &[Step]) -> Vec<usize> {
    node.send(client, b"MGET a b\n");
    node.run();
    node.receive(client).unwrap();

    let pipeline: String = steps.iter().map(|step| format!("{}\n", step.lines)).collect();
    node.send(client, pipeline.as_bytes());
    node.run();

    let received = node.receive(client).unwrap();
    let mut unread = &received[..];
    let mut replies = 0;
    let mut positions = Vec::new();
    while !unread.is_empty() {
        let message = read_reply(&mut unread, Version::Three).unwrap();
        if message == invalidation(&["a"]).as_bytes() {
            positions.push(replies);
        }
        replies += usize::from(message[0] != b'>');
    }
    assert_eq!(replies, pipeline.lines().count(), "{steps:?}");
    positions
}

/// Tasks that share a connection read their cache as soon as their own write has its reply.
#[test]
fn the_invalidation_for_an_own_write_directly_follows_its_reply() {
    let mut node = RedisNode::new(Default::default()).unwrap();
    let client = node.connect().unwrap();
    node.send(client, b"HELLO 3\nCLIENT TRACKING ON\n");

    let mut pipelines = vec![Vec::new()];
    for _ in 0..3 {
        let longer =
            pipelines.iter().flat_map(|steps| STEPS.map(|step| [steps, &[step][..]].concat()));
        pipelines = longer.chain([Vec::new()]).collect();
    }
    for steps in pipelines {
        let positions = replies_before_invalidations(&mut node, client, &steps);
        let (mut is_cached, mut replies, mut expected) = (true, 0, Vec::new());
        for step in &steps {
            replies += step.lines.lines().count();
            is_cached |= step.reads;
            expected.extend((step.writes && is_cached).then_some(replies));
            is_cached &= !step.writes;
        }
        assert_eq!(positions, expected, "an invalidation is out of place: {steps:?}");
    }
}

/// The connections of a pool share one cache, and a library reads that once its write has a reply.
#[test]
fn a_write_is_answered_after_the_invalidations_for_all_connections_of_its_node() {
    let nodes = Nodes::steady(3);
    let follower = (nodes.leader() + 1) % 3;
    for options in ["", "BCAST"] {
        let [mut reader, mut writer] = [(); 2].map(|()| tracking(&nodes, follower, options));
        for line in ["SET a new", "FLUSHDB", "EVAL redis.call('SET','a',1) 0"].repeat(5) {
            nodes.client(follower).ask("SET a old");
            for client in [&mut reader, &mut writer] {
                // The reply to a write follows all earlier invalidations.
                for line in ["DEL nothing", "GET a"] {
                    client.send(line);
                    while client.answer().starts_with('>') {}
                }
            }

            writer.send(line);
            let mut has_invalidation = false;
            while writer.answer().starts_with('>') {
                has_invalidation = true;
            }
            for (client, has_invalidation) in
                [(&mut reader, false), (&mut writer, has_invalidation)]
            {
                client.send("PING");
                let has_invalidation = has_invalidation | client.answer().starts_with('>');
                assert!(has_invalidation, "{options} {line}: a cache keeps the old value");
                client.send("ECHO end");
                while !client.answer().contains("end") {}
            }
        }
    }
}

/// A waiter that retries at each invalidation would otherwise never rest.
#[test]
#[cfg(feature = "lua")]
fn a_monitor_does_not_make_a_script_invalidate_a_key_that_the_client_has_not_cached() {
    let nodes = Nodes::start(1);
    let mut holder = nodes.client(0);
    // The counter separates the revisions of the lock and of a script's reads.
    for line in ["SET lock holder", "INCR counter"] {
        holder.ask(line);
    }
    let attempt = "EVAL redis.call('SET',KEYS[1],'me','NX');redis.call('GET',KEYS[1]) 1 lock";
    let attempts = || {
        let mut waiter = tracking(&nodes, 0, "");
        [(); 3].map(|()| invalidations_with(&mut waiter, &[attempt]))
    };

    let expected = [String::new(), invalidation(&["lock"]), String::new()];
    assert_eq!(attempts(), expected);
    assert_eq!(holder.ask("MONITOR"), OK);
    assert_eq!(attempts(), expected, "with a monitor");
}
