//! Common scripts give the results of Redis, however the calls of many clients are batched.

use std::net::SocketAddr;

use super::oracle::Redis;
use crate::common::Nodes;
use crate::common::resp::{Client, encoded};

const CLIENTS: usize = 20;
const CALLS: usize = 10;

const PRELUDE: &str = "local call, key, time = redis.call, KEYS[1], redis.call('TIME')
    local now = time[1] .. string.format('%06d', time[2])";

/// Each returns 1 for as many of the calls as is given.
const RECIPES: [(&str, usize, &str); 7] = [
    (
        "sliding window",
        50,
        "call('ZREMRANGEBYSCORE', key, 0, time[1] - 600)
        if call('ZCARD', key) >= 50 then return 0 end
        call('ZADD', key, time[1], now) return 1",
    ),
    (
        "fixed window",
        50,
        "local count = call('INCR', key)
        if count == 1 then call('EXPIRE', key, 600) end
        return count <= 50",
    ),
    (
        "token bucket",
        50,
        "local old = call('HMGET', key, 'tokens', 'at')
        local tokens = (old[1] or 50) + (now - (old[2] or now)) / 1e10
        if tokens < 1 then return 0 end
        call('HSET', key, 'tokens', tokens - 1, 'at', now) return 1",
    ),
    (
        "semaphore",
        5,
        "local holder = math.random(1e9) .. math.random(1e9)
        call('ZADD', key, now, holder)
        if call('ZRANK', key, holder) < 5 then return 1 end
        call('ZREM', key, holder) return 0",
    ),
    (
        "delayed jobs",
        CLIENTS * CALLS - 1,
        "local due = call('ZRANGEBYSCORE', key, 0, '(' .. now, 'LIMIT', 0, 1)[1]
        call('ZADD', key, now, 'job' .. now)
        return due and call('ZREM', key, due)",
    ),
    (
        "ids seeded by the time",
        CLIENTS * CALLS,
        "math.randomseed(now % 1e9) return call('SADD', key, math.random(1e9) .. math.random(1e9))",
    ),
    (
        "random members",
        CLIENTS * CALLS,
        "call('SADD', 'letters', 'a', 'b', 'c', 'd')
        return call('SADD', key, table.concat(call('SRANDMEMBER', 'letters', -30)))",
    ),
];

fn successes(addresses: &[SocketAddr], key: &str, script: &str) -> usize {
    let script = format!("{PRELUDE} {script}");
    let calls = encoded(&["EVAL", &script, "1", key]).repeat(CALLS);
    let addresses = addresses.iter().copied().cycle().take(CLIENTS);
    let mut clients = Vec::from_iter(addresses.map(Client::connect));
    clients.iter_mut().for_each(|it| it.write(&calls));
    let replies = clients.iter_mut().flat_map(|it| [(); CALLS].map(|()| it.answer()));
    replies
        .inspect(|it| assert!(!it.starts_with('-'), "{key}: {it}"))
        .filter(|it| it == ":1\r\n")
        .count()
}

fn check_recipes(addresses: &[SocketAddr]) {
    for (name, expected, script) in RECIPES {
        assert_eq!(successes(addresses, name, script), expected, "{name}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn recipes_have_the_expected_results_in_redis() {
    check_recipes(&[Redis::start().address]);
}

#[test]
fn recipes_have_the_same_results_in_a_cluster() {
    let cluster = Nodes::start(3);
    check_recipes(&[0, 1, 2].map(|it| cluster.client(it).socket().peer_addr().unwrap()));
}
