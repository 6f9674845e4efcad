//! Function libraries: compared with a real `redis-server`, as replicated state, and with users.
#![cfg(feature = "lua")]

use raftkv::client::Clerk;
use raftkv::kv::{Kv, Limits, Quota};
use raftkv::machine::StateMachine;
use raftkv::testkit::RedisNode;

use super::differences::comparable;
use super::oracle::Redis;
use super::store::{Store, TOO_NEW};
use crate::common;
use crate::common::Nodes;
use crate::common::resp::{Client, encoded, words};

const LIBRARY: &str = "#!lua name=shop
    local calls = 0
    redis.register_function('count', function() calls = calls + 1 return calls end)
    redis.register_function('Put', function(keys, args)
        return redis.call('SET', keys[1], args[1] / 3 .. '')
    end)
    redis.register_function('spin', function() calls = -100 while true do end end)
    redis.register_function('peek', function() return ARGV end)
    redis.register_function{function_name = 'get', flags = {'no-writes'}, description = 'Reads',
        callback = function(keys, args) return redis.call(args[1] or 'GET', keys[1]) end}";

/// A command whose last word is `code`.
fn with_code(line: &str, code: &[u8]) -> Vec<u8> {
    encoded(&[words(line), vec![code.into()]].concat())
}

fn load(client: &mut Client, line: &str, code: &str) -> String {
    client.write(&with_code(line, code.as_bytes()));
    client.answer()
}

fn library(name: &str, function: &str) -> String {
    format!("#!lua name={name}\nredis.register_function('{function}', function() return 1 end)")
}

struct Session(RedisNode);

impl Session {
    fn new(mut node: RedisNode) -> Self {
        node.connect().unwrap();
        Self(node)
    }

    fn send(&mut self, command: &[u8]) -> Vec<u8> {
        self.0.send(0, command);
        self.0.run();
        self.0.receive(0).unwrap()
    }

    fn ask(&mut self, line: &str) -> String {
        String::from_utf8(self.send(&encoded(&words(line)))).unwrap()
    }

    fn load(&mut self, code: &str) -> String {
        String::from_utf8(self.send(&with_code("FUNCTION LOAD", code.as_bytes()))).unwrap()
    }

    fn dump(&mut self) -> Vec<u8> {
        let reply = self.send(b"FUNCTION DUMP\r\n");
        let start = reply.iter().position(|byte| *byte == b'\n').unwrap() + 1;
        reply[start..reply.len() - 2].into()
    }

    fn restore(&mut self, payload: &[u8], policy: &str) -> String {
        let command = [words("FUNCTION RESTORE"), vec![payload.into(), policy.into()]].concat();
        String::from_utf8(self.send(&encoded(&command))).unwrap()
    }
}

fn session() -> Session {
    Session::new(RedisNode::new(Limits::default()).unwrap())
}

#[test]
#[ignore = "needs redis-server"]
fn functions_match_redis() {
    let (redis, nodes) = (Redis::start(), Nodes::start(1));
    let mut clients = [Client::connect(redis.address), nodes.client(0)];
    let bad = |code: &str| format!("#!lua name=bad\n{code}");
    let named = |rest: &str| bad(&format!("redis.register_function{{function_name='f',{rest}}}"));
    for code in [
        LIBRARY.into(),
        LIBRARY.into(),
        library("other", "count"),
        library("a-b", "f"),
        library("bad", "a-b"),
        library("bad name=twice", "f"),
        library("bad x=y", "f"),
        "return 1".into(),
        "#!js name=bad\n".into(),
        "#!lua\n".into(),
        bad("return 1"),
        bad("x = 1"),
        bad("return math.random()"),
        bad("redis.call('SET', 'k', 1)"),
        bad("redis.register_function('f')"),
        bad("redis.register_function('f', 1)"),
        named(""),
        named("callback=function() end, flags={'x'}"),
        named("callback=function() end, x=1"),
    ] {
        let [expected, found] =
            clients.each_mut().map(|it| comparable(&load(it, "FUNCTION LOAD", &code)));
        assert_eq!(found, expected, "{code}");
    }
    let lines = "FCALL count 0, FCALL COUNT 0, FCALL put 1 k 1, FCALL_RO get 1 k, \
        FCALL_RO put 1 k 1, FCALL get 1 k DEL, FCALL get 1 k LLEN, FCALL peek 0, FCALL nosuch 0, \
        FCALL get x, FCALL get -1, FCALL get 2 k, MULTI, FCALL put 1 k 6, GET k, EXEC, FLUSHALL, \
        FUNCTION STATS, FUNCTION LIST LIBRARYNAME x*, FUNCTION LIST x, FUNCTION LIST LIBRARYNAME, \
        FUNCTION KILL, FUNCTION RESTORE x, FUNCTION RESTORE x y, FUNCTION FLUSH x, FUNCTION LOAD, \
        FUNCTION LOAD x y, FUNCTION DELETE SHOP, FUNCTION DELETE shop, FCALL count 0, \
        EVAL_RO #!lua\nreturn(1) 0, EVAL_RO #!lua\tflags=no-writes\nreturn(1) 0, \
        FUNCTION LOAD #!lua\tname=one\nredis.register_function{function_name='f',\
        description='d',flags={'allow-oom','no-writes'},callback=function()end}, \
        FUNCTION LIST, HELLO 3, FUNCTION LIST WITHCODE LIBRARYNAME O*, FUNCTION STATS, \
        FUNCTION FLUSH ASYNC, FUNCTION LIST";
    for line in lines.split(", ") {
        let [expected, found] = clients.each_mut().map(|it| comparable(&it.ask(line)));
        assert!(found == expected || line == "HELLO 3", "{line}: {found}, not {expected}");
    }
}

#[test]
fn a_library_works_at_every_node_and_under_the_next_leader() {
    let nodes = Nodes::start(3);
    assert_eq!(load(&mut nodes.client(0), "FUNCTION LOAD", LIBRARY), "$4\r\nshop\r\n");
    nodes.change_leader();
    for place in 0..3 {
        let mut client = nodes.client(place);
        assert_eq!(client.ask(&format!("FCALL put 1 k {}", 3 * place)), "+OK\r\n");
        assert_eq!(client.ask("FCALL_RO get 1 k"), format!("$1\r\n{place}\r\n"));
    }
}

#[test]
fn snapshots_and_digests_cover_libraries_and_loaded_scripts() {
    let with = |code: &str, script: &str| {
        let mut session = session();
        session.load(code);
        session.ask(script);
        session
    };
    let session = with(LIBRARY, "SCRIPT LOAD return(1)");
    let (store, mut bytes) = (session.0.store(), Vec::new());
    Kv::write_snapshot(&store.snapshot(), &mut bytes).unwrap();
    assert_eq!(store.restore(&mut &bytes[..]).unwrap().digest(), store.digest());
    let digest = |code, script| with(code, script).0.store().digest();
    assert_eq!(digest(LIBRARY, "SCRIPT LOAD return(1)"), store.digest());
    assert_ne!(digest(LIBRARY, "EVAL return(1) 0"), store.digest());
    let other = LIBRARY.replace("-100", "-101");
    assert_ne!(digest(&other, "SCRIPT LOAD return(1)"), store.digest());
}

#[test]
fn a_dump_is_restored_whole_or_not_at_all() {
    let (mut from, mut to) = (session(), session());
    from.load(LIBRARY);
    from.load(&library("a", "f"));
    to.load(&library("z", "count"));
    let (payload, before) = (from.dump(), to.dump());
    let mut damaged = payload.clone();
    damaged[100] ^= 1;
    assert!(to.restore(&damaged, "FLUSH").contains("checksum"));
    assert!(to.restore(&payload, "REPLACE").contains("Function count already"));
    assert_eq!(to.dump(), before);
    assert_eq!(to.restore(&payload, "FLUSH"), "+OK\r\n");
    assert!(to.restore(&payload, "APPEND").contains("Library a already"));
    assert_eq!(to.restore(&payload, "REPLACE"), "+OK\r\n");
    assert_eq!(to.dump(), payload);
    assert_eq!(to.ask("FCALL put 1 k 1"), "+OK\r\n");
}

#[test]
fn libraries_are_bounded() {
    let mut session = session();
    let large = |name: &str| {
        format!(
            "#!lua name={name}\nlocal text = ('x'):rep(1e6) redis.register_function{{\
             function_name = '{name}', description = text, callback = function() end}}"
        )
    };
    let replies = Vec::from_iter((0..16).map(|it| session.load(&large(&format!("l{it}")))));
    assert_eq!(replies[14], "$3\r\nl14\r\n");
    assert!(replies[15].contains("limited to"), "{}", replies[15]);
    let payload = session.dump();
    assert_eq!(session.restore(&payload, "FLUSH"), "+OK\r\n");
}

#[test]
fn libraries_count_against_the_quota() {
    let nodes = Nodes::start(1);
    let clerk = Clerk::connect([nodes.address(0).to_string()]).unwrap();
    clerk.set_quota(Quota::Bytes(1 << 20)).unwrap();
    let mut client = nodes.client(0);
    let large = |name| format!("{}--{}", library(name, name), "x".repeat(600_000));
    assert_eq!(load(&mut client, "FUNCTION LOAD", &large("a")), "$1\r\na\r\n");
    assert!(load(&mut client, "FUNCTION LOAD", &large("b")).starts_with("-OOM"));
    assert!(client.ask("SETRANGE k 600000 x").starts_with("-OOM"));
    assert_eq!(load(&mut client, "FUNCTION LOAD REPLACE", &large("a")), "$1\r\na\r\n");
    assert_eq!(client.ask("FUNCTION DELETE a"), "+OK\r\n");
    assert_eq!(client.ask("SETRANGE k 600000 x"), ":600001\r\n");
}

#[test]
fn a_full_cache_evicts_keys_for_a_library() {
    let mut session = session();
    session.ask("CONFIG SET maxmemory 256kb maxmemory-policy allkeys-random");
    for number in 0..30 {
        session.ask(&format!("SETRANGE page{number} 10000 x"));
    }
    let padded = |name, len| format!("{}--{}", library(name, name), "x".repeat(len));
    assert_eq!(session.load(&padded("a", 20_000)), "$1\r\na\r\n");
    let keys = session.ask("DBSIZE");
    let reply = session.load(&padded("b", 250_000));
    assert!(reply.starts_with("-OOM"), "{reply}");
    assert_eq!(session.ask("DBSIZE"), keys);
    assert!(session.ask("FCALL b 0").contains("not found"));
}

#[test]
fn the_time_limit_stops_a_load_and_a_call() {
    let mut session = session();
    let reply = session.load("#!lua name=slow\nwhile true do end");
    assert!(reply.contains("FUNCTION LOAD timeout"), "{reply}");
    session.load(LIBRARY);
    assert!(session.ask("FCALL spin 0").contains("changed nothing"));
    assert_eq!(session.ask("FCALL count 0"), ":1\r\n");
}

#[test]
fn only_administrators_change_libraries_and_users_share_no_variables() {
    let nodes = Nodes::start(1);
    common::add_users(nodes.address(0));
    let [mut admin, mut ann, mut eve] = ["admin", "ann", "eve"].map(|user| {
        let mut client = nodes.client(0);
        assert_eq!(client.ask(&format!("AUTH {user} {user}'s")), "+OK\r\n");
        client
    });
    assert_eq!(ann.ask("FUNCTION FLUSH"), "+OK\r\n");
    assert_eq!(ann.ask("FUNCTION LIST WITHCODE"), "*0\r\n");
    assert!(load(&mut ann, "FUNCTION LOAD", LIBRARY).starts_with("-NOPERM"));
    load(&mut admin, "FUNCTION LOAD", LIBRARY);
    for line in ["FLUSH", "DELETE shop", "RESTORE x FLUSH", "DUMP", "LIST WITHCODE"] {
        let reply = ann.ask(&format!("FUNCTION {line}"));
        assert!(reply.starts_with("-NOPERM"), "{line}: {reply}");
    }
    assert!(ann.ask("FUNCTION LIST").contains("shop"));
    assert_eq!(ann.ask("FCALL put 1 a/1 3"), "+OK\r\n");
    assert!(eve.ask("FCALL put 1 a/1 6").starts_with("-NOPERM"));

    assert_eq!([0; 2].map(|_| ann.ask("FCALL count 0")), [":1\r\n", ":2\r\n"]);
    assert_eq!(eve.ask("FCALL count 0"), ":1\r\n", "the variables of another user");
    ann.eval("return 1", "0 secret");
    assert!(eve.ask("FCALL peek 0").contains("nonexistent global"));

    let check = "local may = redis.acl_check_cmd \
        return {may('SET', 'a/1', 7), may('GET', 'b'), may('FLUSHALL'), redis.call('GET', 'a/1')}";
    assert_eq!(ann.eval(check, "0"), "*4\r\n:1\r\n$-1\r\n$-1\r\n$1\r\n1\r\n");
    assert_eq!(eve.eval(check, "0"), "*4\r\n$-1\r\n$-1\r\n$-1\r\n$1\r\n1\r\n");
}

#[test]
fn an_older_cluster_version_has_no_libraries() {
    for version in [4, 5] {
        let mut store = Store::at_cluster_version(Limits::default(), version);
        assert_eq!(store.log(&["loadlibrary", LIBRARY, "append"]), TOO_NEW);
        assert_eq!(store.log(&["FCALL", "count", "0"]), TOO_NEW);
    }
}

#[test]
fn any_user_may_load_the_same_code_again_and_nothing_is_logged() {
    let nodes = Nodes::steady(1);
    common::add_users(nodes.address(0));
    let [mut admin, mut ann, mut eve] = ["admin", "ann", "eve"].map(|user| {
        let mut client = nodes.client(0);
        assert_eq!(client.ask(&format!("AUTH {user} {user}'s")), "+OK\r\n");
        client
    });
    let (replace, name) = ("FUNCTION LOAD REPLACE", "$4\r\nshop\r\n");
    assert!(load(&mut ann, replace, LIBRARY).starts_with("-NOPERM"));
    assert_eq!(load(&mut admin, replace, LIBRARY), name);

    assert_eq!(eve.ask("FCALL count 0"), ":1\r\n");
    let revision = || nodes.nodes[0].with_machine(Kv::revision);
    let before = revision();
    assert_eq!(load(&mut ann, replace, LIBRARY), name);
    assert_eq!(eve.ask("FCALL count 0"), ":2\r\n", "a user has reset the variables of another");
    for _ in 0..20 {
        assert_eq!(load(&mut ann, replace, LIBRARY), name);
    }
    // The leader logs a few entries of its own.
    assert!(revision() < before + 10, "the loads were logged");

    let changed = LIBRARY.replace("calls + 1", "calls + 2");
    for (line, code) in [(replace, &*changed), (replace, "return 1"), ("FUNCTION LOAD", LIBRARY)] {
        assert!(load(&mut ann, line, code).starts_with("-NOPERM"), "other code was accepted");
    }
    assert_eq!(load(&mut admin, replace, &changed), name);
    assert_eq!(ann.ask("FCALL count 0"), ":2\r\n");
    assert!(load(&mut ann, replace, LIBRARY).starts_with("-NOPERM"));
}
