//! The scripts of libraries for locks, as they send them: a real `redis-server` executes them, and
//! a node has to give the same answers and leave the same keys.

use super::node::Nodes;
use super::oracle::Redis;
use super::resp::{Client, encoded};

/// Most libraries.
const RELEASE: &str = r#"
    if redis.call("get",KEYS[1]) == ARGV[1] then
        return redis.call("del",KEYS[1])
    else
        return 0
    end"#;
const RESET: &str = r#"if redis.call("GET", KEYS[1]) == ARGV[1] then
    return redis.call("PEXPIRE", KEYS[1], ARGV[2]) else return 0 end"#;
const RESET_SECONDS: &str = r#"if redis.call("get",KEYS[1]) == ARGV[1] then
    return redis.call("expire",KEYS[1],ARGV[2]) else return 0 end"#;

/// redis-py, with what each of its scripts does if the lock is the client's.
const OWN: &str = "
        local token = redis.call('get', KEYS[1])
        if not token or token ~= ARGV[1] then
            return 0
        end
";
const PY_RELEASE: &str = "redis.call('del', KEYS[1])
        return 1";
const PY_RESET: &str = "redis.call('pexpire', KEYS[1], ARGV[2])
        return 1";
const PY_RESET_8: &str = "if tonumber(ARGV[2]) > 0 then
            redis.call('pexpire', KEYS[1], ARGV[2])
        end
        return 1";
const PY_PROLONG: &str = r#"
        local expiration = redis.call('pttl', KEYS[1])
        if not expiration then
            expiration = 0
        end
        if expiration < 0 then
            return 0
        end

        local newttl = ARGV[2]
        if ARGV[3] == "0" then
            newttl = ARGV[2] + expiration
        end
"#;
const PY_PROLONG_8: &str = "if tonumber(newttl) <= 0 then
            return 1
        end
";
const PY_PROLONG_END: &str = "redis.call('pexpire', KEYS[1], newttl)
        return 1";

/// redsync.
const RELEASE_OR_MISS: &str = r#"local val = redis.call("GET", KEYS[1])
    if val == ARGV[1] then return redis.call("DEL", KEYS[1])
    elseif val == false then return -1 else return 0 end"#;
const RESET_OR_TAKE: &str = r#"if redis.call("GET", KEYS[1]) == ARGV[1] then
        return redis.call("PEXPIRE", KEYS[1], ARGV[2])
    elseif redis.call("SET", KEYS[1], ARGV[1], "PX", ARGV[2], "NX") then return 1
    else return 0 end"#;

/// redlock for Node.js.
const TAKE_ALL: &str = r#"
    -- Return 0 if an entry already exists.
    for i, key in ipairs(KEYS) do
        if redis.call("exists", key) == 1 then return 0 end
    end
    for i, key in ipairs(KEYS) do redis.call("set", key, ARGV[1], "PX", ARGV[2]) end
    return #KEYS"#;
const RESET_ALL: &str = r#"
    for i, key in ipairs(KEYS) do
        if redis.call("get", key) ~= ARGV[1] then return 0 end
    end
    for i, key in ipairs(KEYS) do redis.call("set", key, ARGV[1], "PX", ARGV[2]) end
    return #KEYS"#;
const RELEASE_ALL: &str = r#"local count = 0
    for i, key in ipairs(KEYS) do
        -- Only remove entries for *this* lock value.
        if redis.call("get", key) == ARGV[1] then
            redis.pcall("del", key)
            count = count + 1
        end
    end
    return count"#;

/// redis-semaphore.
const MUTEX_RELEASE: &str = "
    local key = KEYS[1]
    local identifier = ARGV[1]
    if redis.call('get', key) == identifier then return redis.call('del', key) end
    return 0";
const MUTEX_RESET: &str = "
    local key = KEYS[1]
    local identifier = ARGV[1]
    local lockTimeout = ARGV[2]
    local value = redis.call('get', key)
    if value == identifier then redis.call('pexpire', key, lockTimeout) return 1 end
    return 0";

/// redlock for Ruby.
const TAKE_OR_RESET: &str = r#"
    if (redis.call("exists", KEYS[1]) == 0 and ARGV[3] == "yes")
        or redis.call("get", KEYS[1]) == ARGV[1] then
        return redis.call("set", KEYS[1], ARGV[1], "PX", ARGV[2])
    end"#;
const LOOK: &str = r#"return { redis.call("get", KEYS[1]), redis.call("pttl", KEYS[1]) }"#;

/// The cache of Laravel.
const SET_IF_FREE: &str =
    "return redis.call('exists',KEYS[1])<1 and redis.call('setex',KEYS[1],ARGV[2],ARGV[1])";

/// django-redis, and limits.
const ADD_IF_THERE: &str = "
    local exists = redis.call('EXISTS', KEYS[1])
    if (exists == 1) then
        return redis.call('INCRBY', KEYS[1], ARGV[1])
    else return false end";
const ADD: &str = "return redis.call('INCRBY', KEYS[1], ARGV[1])";
const COUNT_IN_WINDOW: &str = r#"
    local current
    local amount = tonumber(ARGV[2])
    current = redis.call("incrby", KEYS[1], amount)
    if tonumber(current) == amount then redis.call("expire", KEYS[1], ARGV[1]) end
    return current"#;

/// The scripts, each with arguments for it.
fn calls() -> Vec<(String, &'static [&'static str])> {
    let python = |parts: &[&str]| [&[OWN], parts].concat().concat();
    let (old, new) = (
        [PY_PROLONG, PY_PROLONG_END],
        [PY_PROLONG, PY_PROLONG_8, PY_PROLONG_END],
    );
    let mut calls = vec![
        (python(&[PY_RELEASE]), &["token"][..]),
        (python(&[PY_RESET]), &["token", "90000"]),
        (python(&[PY_RESET]), &["token", "0"]),
        (python(&[PY_RESET_8]), &["token", "90000"]),
        (python(&[PY_RESET_8]), &["token", "0"]),
    ];
    for script in [python(&old), python(&new)] {
        for args in [
            ["token", "30000", "0"],
            ["token", "30000", "1"],
            ["token", "-60000", "0"],
        ] {
            calls.push((script.clone(), Vec::leak(args.to_vec())));
        }
    }
    for script in [RELEASE, RELEASE_OR_MISS, RELEASE_ALL, MUTEX_RELEASE] {
        calls.push((script.into(), &["token"]));
    }
    for script in [RESET, RESET_OR_TAKE, TAKE_ALL, RESET_ALL, MUTEX_RESET] {
        calls.push((script.into(), &["token", "90000"]));
    }
    calls.push((RESET.into(), &["token", "-1"]));
    calls.push((RESET_SECONDS.into(), &["token", "90"]));
    for script in [ADD_IF_THERE, ADD] {
        calls.push((script.into(), &["7"]));
    }
    calls.push((TAKE_OR_RESET.into(), &["token", "90000", "yes"]));
    calls.push((TAKE_OR_RESET.into(), &["token", "90000", "no"]));
    calls.push((LOOK.into(), &[]));
    calls.push((SET_IF_FREE.into(), &["token", "90"]));
    calls.push((COUNT_IN_WINDOW.into(), &["90", "7"]));
    calls
}

/// What a key may have before the call.
const BEFORE: &[&str] = &[
    "PING",
    "SET a token",
    "SET a token PX 50000",
    "SET a other PX 50000",
    "SET a 0",
    "MSET a token b token",
    "MSET a 5 b token",
];

fn eval(client: &mut Client, script: &str, keys: &[&str], args: &[&str]) -> String {
    let count = keys.len().to_string();
    let words = [&["EVAL", script, &count], keys, args].concat();
    let words: Vec<Vec<u8>> = words.iter().map(|word| word.as_bytes().to_vec()).collect();
    client.write(&encoded(&words));
    client.answer()
}

#[test]
#[ignore = "needs redis-server"]
fn scripts_of_locks_do_what_they_do_in_redis() {
    let (redis, nodes) = (Redis::start(), Nodes::start(1));
    let mut clients = [Client::connect(redis.address), nodes.client(0)];
    for version in [2, 3] {
        for client in &mut clients {
            client.ask(&format!("HELLO {version}"));
        }
        for (script, args) in calls() {
            let keys = if script.contains("ipairs") {
                &["a", "b"][..]
            } else {
                &["a"]
            };
            // The milliseconds in an answer are never the same.
            let tells_time = |before: &&&str| script == LOOK && before.contains("PX");
            for before in BEFORE.iter().filter(|before| !tells_time(before)) {
                let [expected, found] = clients.each_mut().map(|client| {
                    client.ask("FLUSHALL");
                    client.ask(before);
                    let told = eval(client, &script, keys, args);
                    let left = ["MGET a b", "TTL a", "TTL b"].map(|line| client.ask(line));
                    (told, left)
                });
                // Redis adds where in the script the error was.
                let is_error = expected.0.starts_with('-');
                let is_same = is_error && expected.0.starts_with(found.0.trim_end());
                assert!(
                    is_same || found.0 == expected.0,
                    "{before}: {found:?}, not {expected:?} {script}"
                );
                assert_eq!(found.1, expected.1, "{before} {args:?} {script}");
            }
        }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn scripts_are_called_by_their_digests_as_in_redis() {
    let (redis, nodes) = (Redis::start(), Nodes::start(1));
    let mut clients = [Client::connect(redis.address), nodes.client(0)];
    // Without spaces, so that it is one word.
    let script = ADD.replace(' ', "\t");
    let digest = clients[0].ask(&format!("SCRIPT LOAD {script}"));
    let digest = digest.lines().nth(1).unwrap().to_string();
    clients[0].ask("SCRIPT FLUSH");
    for line in [
        "EVALSHA DIGEST 1 a 1",
        "SCRIPT EXISTS DIGEST x",
        "SCRIPT LOAD SCRIPT",
        "SCRIPT EXISTS DIGEST x",
        "EVALSHA DIGEST 1 a 1",
        "SCRIPT FLUSH",
        "EVALSHA DIGEST 1 a 1",
        "EVAL SCRIPT 1 a 1",
        "EVALSHA DIGEST 1 a 1",
        "EVALSHA DIGEST 3 a 1",
        "EVALSHA DIGEST -1 a 1",
        "EVALSHA DIGEST x a 1",
        "EVALSHA DIGEST",
        "EVAL SCRIPT",
        "SCRIPT",
    ] {
        let line = line
            .replace("DIGEST", &digest)
            .replace(" SCRIPT", &format!(" {script}"));
        let [expected, found] = clients.each_mut().map(|client| client.ask(&line));
        assert_eq!(found, expected, "{line}");
    }
    let ours = &mut clients[1];
    for line in ["SCRIPT LOAD return\t1", "EVAL return\t1 0"] {
        let answer = ours.ask(line);
        assert!(answer.contains("see docs/redis.md"), "{line}: {answer}");
    }
}

#[test]
fn a_lock_that_several_prolong_at_the_same_time_gets_all_their_times() {
    let nodes = Nodes::start(3);
    let script = [OWN, PY_PROLONG, PY_PROLONG_END].concat();
    nodes.client(0).ask("SET lock token PX 1000000");
    std::thread::scope(|scope| {
        for place in 0..6 {
            let (mut client, script) = (nodes.client(place % 3), &script);
            scope.spawn(move || {
                for _ in 0..5 {
                    let args = ["token", "1000000", "0"];
                    assert_eq!(eval(&mut client, script, &["lock"], &args), ":1\r\n");
                }
            });
        }
    });
    let left = nodes.client(0).ask("PTTL lock");
    let left: u64 = left[1..].trim_end().parse().unwrap();
    assert_eq!((left + 500_000) / 1_000_000, 31, "{left}");
}

#[test]
fn a_long_token_is_not_multiplied_by_many_locks() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    let token = "x".repeat(1 << 10);
    let args = [&token, "100000"];
    for script in [TAKE_ALL, RESET_ALL] {
        let answer = eval(&mut client, script, &["a"; 1025], &args);
        assert!(
            answer.contains("use a shorter token"),
            "not refused: {answer}"
        );
        assert_eq!(eval(&mut client, script, &["a"; 1024], &args), ":1024\r\n");
    }
}
