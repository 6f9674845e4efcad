//! Lua scripts: compared with a real `redis-server`, under contention, and at their limits.
#![cfg(feature = "lua")]

use raftkv::kv::{Kv, Limits};

use super::differences::comparable;
use super::lua_library::eval;
use super::oracle::Redis;
use crate::common::Nodes;
use crate::common::resp::Client;

/// Each is called with the keys `a` and `list`, and the arguments `7` and `x`.
const SCRIPTS: &[&str] = &[
    "return {1, 2.9, -2.9, 'x', true, false, {3, {}}, nil, 4}",
    "return {KEYS[1], KEYS[2], ARGV[1], #ARGV, ARGV[1] + 1, ARGV[1] .. 1}",
    "return {redis.status_reply('fine'), {err = 'MY error'}}",
    "return redis.error_reply('MY error')",
    "return {tostring(1798272690605), tostring(0.1), 2^40 .. '', tostring(10 / 2), 1e100 .. ''}",
    "return {0.1 + 0.2 .. '', 2^53 .. '|' .. 1 / 3 .. '|' .. 1e14 .. 2 .. 'x' .. -1 / 7 .. 1e15}",
    "return {pcall(error, 'undo stack overflow', 0)}",
    "return {pcall(function() error('not enough memory', 0) end)}",
    "return {pcall(function() return cjson.decode('[1,') end)}",
    "return {pcall(function() return 1 < 'x' end)}",
    "return {xpcall(function() redis.call('NOSUCH') end, type)}",
    "return {_VERSION, xpcall(function() error('a') end, function() error('b') end)}",
    "return redis.nosuch()",
    "\nerror('in the second line')",
    "return {redis.acl_check_cmd('SET', 'a', 1), pcall(redis.acl_check_cmd, 'NOSUCH')}",
    "redis.call('SET', KEYS[1], 0.1 + 0.2) return redis.call('GET', KEYS[1])",
    "redis.call('SET', KEYS[1], 1798272690605 * 4096) return redis.call('GET', KEYS[1])",
    "return {redis.call('GET', 'missing') == false, redis.call('SET', KEYS[1], 1).ok}",
    "return redis.pcall('INCR', KEYS[2]).err",
    "redis.call('SET', KEYS[1], 'kept') redis.call('INCR', KEYS[2]) redis.call('DEL', KEYS[1])",
    "return redis.call('LRANGE', KEYS[2], 0, -1)",
    "return redis.call('RPUSH', KEYS[2], unpack(ARGV))",
    "redis.call('ZADD', 'z', 1.5, 'x') return redis.call('ZRANGE', 'z', 0, -1, 'WITHSCORES')",
    "redis.setresp(3) redis.call('HSET', 'h', 'f', 'v') return redis.call('HGETALL', 'h')",
    "redis.setresp(3) redis.call('ZADD', 'z', 1.5, 'x') return redis.call('ZSCORE', 'z', 'x')",
    "redis.call('SELECT', 1) return redis.call('SET', KEYS[1], 'elsewhere')",
    "return redis.call('NOSUCH')",
    "return redis.call('GET')",
    "return redis.call('GET', {})",
    "return redis.sha1hex(ARGV[2])",
    "return cjson.encode({1, 'a/b\\n', {x = 1.5}, {}, cjson.null})",
    "local it = cjson.decode('{\"a\":[1,2.5,null],\"b\":\"\\\\u00e9\"}') return {#it.a, it.b}",
    "return (pcall(cjson.decode, '{'))",
    "return {cmsgpack.pack(1, -300, 'x', {1, 2}, {a = 0.1}, true)}",
    "return {cmsgpack.unpack(cmsgpack.pack({1, {2}}, 'x', 2^40))}",
    "return {bit.band(12, 10), bit.bnot(0), bit.lshift(1, 31), bit.rshift(-1, 28), bit.tohex(255)}",
    "return {string.match('job:12', '^(%a+):(%d+)$'), (string.gsub('abc', '%w', '%0%0'))}",
    "return string.format('%d %5.2f %s %x', 3, 2.5, 'x', 255)",
    "local t = {3, 1, 2} table.sort(t) return {table.concat(t, ','), table.getn(t)}",
    "return (pcall(function() return unpack({}, 1, 9000) end))",
];

#[test]
#[ignore = "needs redis-server"]
fn scripts_match_redis() {
    let (redis, nodes) = (Redis::start(), Nodes::start(1));
    let mut clients = [Client::connect(redis.address), nodes.client(0)];
    let mut differences = Vec::new();
    for (version, script) in
        [2, 3].into_iter().flat_map(|it| SCRIPTS.iter().map(move |script| (it, script)))
    {
        let [expected, found] = clients.each_mut().map(|client| {
            for line in [&format!("HELLO {version}"), "FLUSHALL", "RPUSH list 1 2"] {
                client.ask(line);
            }
            let reply = comparable(&client.eval(script, "2 a list 7 x"));
            [reply, client.ask("GET a"), client.ask("LRANGE list 0 -1")]
        });
        if found != expected {
            differences.push(format!("RESP{version} {script}: {found:?}, not {expected:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
#[ignore = "needs redis-server"]
fn evalsha_matches_redis() {
    let (redis, nodes) = (Redis::start(), Nodes::start(1));
    let mut clients = [Client::connect(redis.address), nodes.client(0)];
    // Without spaces, so that it is one word.
    let script = "return(redis.call('DECRBY',KEYS[1],ARGV[1]))";
    let digest = clients[0].ask(&format!("SCRIPT LOAD {script}"));
    let digest = digest.lines().nth(1).unwrap().to_string();
    clients[0].ask("SCRIPT FLUSH");
    for line in [
        "EVALSHA DIGEST 1 a 1",
        "SCRIPT EXISTS DIGEST x",
        "SCRIPT LOAD SCRIPT",
        "SCRIPT EXISTS DIGEST x",
        "EVALSHA DIGEST 1 a 1",
        "EVALSHA_RO DIGEST 1 a 1",
        "SCRIPT FLUSH",
        "EVALSHA DIGEST 1 a 1",
        "EVAL SCRIPT 1 a 1",
        "EVAL_RO return(1) 0",
        "EVALSHA DIGEST 1 a 1",
        "EVALSHA DIGEST 3 a 1",
        "EVALSHA DIGEST -1 a 1",
        "EVALSHA DIGEST x a 1",
        "EVALSHA DIGEST",
        "COMMAND GETKEYS EVAL SCRIPT 2 a b c",
        "MULTI",
        "SET a 10",
        "EVALSHA DIGEST 1 a 1",
        "INCR a",
        "EXEC",
        "EVAL SCRIPT",
        "SCRIPT",
    ] {
        let line = line.replace("DIGEST", &digest).replace(" SCRIPT", &format!(" {script}"));
        let [expected, found] = clients.each_mut().map(|it| comparable(&it.ask(&line)));
        assert_eq!(found, expected, "{line}");
    }
}

#[test]
fn scripts_on_one_key_lose_no_update_at_any_node_while_leaders_change() {
    let nodes = Nodes::start(3);
    let script = "local n=(redis.call('GET','n')or(0))+1;redis.call('SET','n',n);return(n)"
        .replace(' ', "\t");
    let digest = nodes.client(0).ask(&format!("SCRIPT LOAD {script}"));
    let call = &format!("EVALSHA {} 0", digest.lines().nth(1).unwrap());
    let mut counts: Vec<u64> = std::thread::scope(|scope| {
        let count = |place: usize| {
            let mut client = nodes.client(place % 3);
            scope.spawn(move || Vec::from_iter((0..50).map(|_| client.ask(call))))
        };
        let threads: Vec<_> = (0..6).map(count).collect();
        nodes.change_leader();
        nodes.change_leader();
        let answers = threads.into_iter().flat_map(|it| it.join().unwrap());
        answers.map(|it| it[1..].trim_end().parse().expect(&it)).collect()
    });
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(1..=300));
}

#[test]
fn random_writes_of_a_script_are_the_same_at_the_next_leader() {
    let nodes = Nodes::start(3);
    let script = "for i = 1, 50 do redis.call('SADD', 's', math.random(1e6)) end
        redis.call('SPOP', 's', 20) redis.call('SET', 't', redis.call('TIME')[2])
        return {redis.call('SORT', 's'), redis.call('GET', 't')}";
    let mut client = nodes.client(0);
    let written = client.eval(script, "0");
    nodes.change_leader();
    assert_eq!(format!("*2\r\n{}{}", client.ask("SORT s"), client.ask("GET t")), written);
}

/// `node::long_work` shows that the length of a script does not matter.
#[test]
fn a_script_beyond_a_limit_changes_nothing_and_causes_no_election() {
    let nodes = Nodes::steady(3);
    let mut client = nodes.client(0);
    let term = || nodes.nodes[0].status().term;
    let before = term();
    for excess in [
        "while true do pcall(function() while true do end end) end",
        "string.find(string.rep('a', 5000), string.rep('a-', 30) .. 'b')",
        "local t = {} for i = 1, 99 do pcall(function() t[i] = ('x'):rep(2^26) .. i end) end",
        "local t = {} t[1] = t return t",
        "local s = string.rep('x', 2^20) for i = 1, 100 do redis.pcall('RPUSH', 'l', s) end",
    ] {
        let answer = client.eval(&format!("redis.call('SET', 'a', 1) {excess}"), "0");
        assert!(answer.contains("changed nothing"), "{excess}: {answer:.200}");
        assert_eq!(client.ask("DBSIZE"), ":0\r\n");
    }
    assert_eq!(term(), before, "there was an election");
}

#[test]
fn a_script_reaches_nothing_outside_and_leaves_nothing_for_the_next() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    for script in [
        "return io",
        "return os.execute('true')",
        "return require('os')",
        "return loadstring('return 1')",
        "return getfenv(0)",
        "leak = 1",
        "string.rep = nil",
        "rawset(_G, 'leak', 1)",
        "getmetatable('').__index = {}",
        "redis.call = nil",
        "\x1bLua",
    ] {
        let answer = client.eval(script, "0");
        assert!(answer.starts_with("-ERR"), "{script}: {answer}");
    }
}

/// Redis 7.0 differs in these, so the replies are those of Redis 8.
#[test]
fn scripts_match_redis_7_2() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.ask("RPUSH l a");
    for (script, reply) in [
        ("return redis.call('BLPOP', 'l', 0)[2]", "$1\r\na"),
        ("return redis.call('BLPOP', 'l', 0)", "$-1"),
        ("return redis.call('BZPOPMIN', 'z', 0)", "$-1"),
        ("return redis.call('WAIT', 1, 0)", ":0"),
        ("return redis.call('ECHO', 19.99)", "$5\r\n19.99"),
        ("return redis.call('ECHO', 1e17)", "$18\r\n100000000000000000"),
        ("return redis.call('INCRBY', 'n', -tonumber('0'))", ":0"),
        ("return os.clock() <= os.clock()", ":1"),
    ] {
        assert_eq!(client.eval(script, "0"), format!("{reply}\r\n"), "{script}");
    }
}

#[test]
fn a_seed_does_not_outlast_its_script() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    let mut draw = || {
        client.eval("math.randomseed(1)", "0");
        client.eval("return {math.random(1e9), math.random(1e9)}", "0")
    };
    assert_ne!(draw(), draw());
}

#[test]
fn eval_evicts_neither_a_loaded_script_nor_one_that_is_in_use() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    let digests =
        [1, 2, 3].map(|it| client.eval(&format!("return redis.sha1hex('return({it})')"), "0"));
    let [loaded, used, idle] = digests.each_ref().map(|it| it.lines().nth(1).unwrap());
    for line in
        ["EVAL return(1) 0", "SCRIPT LOAD return(1)", "EVAL return(2) 0", "EVAL return(3) 0"]
    {
        client.ask(line);
    }
    let comment = "x".repeat(1_000_000);
    for round in 0..20 {
        let script = format!("--{round}{comment}");
        assert_eq!(eval(&mut client, &script), "$-1\r\n");
        assert_eq!(client.ask(&format!("EVALSHA {used} 0")), ":2\r\n");
    }
    let found = client.ask(&format!("SCRIPT EXISTS {loaded} {used} {idle}"));
    assert_eq!(found, "*3\r\n:1\r\n:1\r\n:0\r\n");
}

#[test]
fn scripting_can_be_turned_off() {
    let store = || Kv::new(Limits::default()).with_script_time_limit(None);
    let nodes = Nodes::of_store(store);
    let answer = nodes.client(0).eval("return 1", "0");
    assert!(answer.contains("scripting is turned off"), "{answer}");
}
