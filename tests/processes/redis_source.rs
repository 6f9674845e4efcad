//! What `kvcli import` does to a Redis source, by that server's own counters.

use super::migration::check;
use super::redis_import::Follower;
use crate::common::processes::{Cluster, text};
use crate::common::resp::Client;
use crate::redis::oracle::Redis;

struct Source {
    server: Redis,
    client: Client,
}

impl Source {
    fn start() -> Self {
        let server = Redis::start();
        let mut client = Client::connect(server.address);
        client.ask("CONFIG SET repl-diskless-sync-delay 0");
        Self { server, client }
    }

    fn url(&self) -> String {
        format!("redis://{}", self.server.address)
    }

    fn counter(&mut self, name: &str) -> u64 {
        let info = self.client.ask("INFO");
        let value = info.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(':'));
        value.expect(name).parse().unwrap()
    }
}

#[test]
#[ignore = "needs redis-server"]
fn keys_that_are_larger_than_the_spare_memory_are_read_without_evictions() {
    let mut source = Source::start();
    let script = "for i = 1, 120 do \
                    local value = i .. string.rep('x', i > 60 and 50000 or 1) \
                    redis.call('set', i, value) redis.call('append', 'string', value) \
                    redis.call('rpush', 'list', value) redis.call('hset', 'hash', i, value) \
                    redis.call('xadd', 'stream', '*', 'f', value) \
                  end";
    source.client.eval(script, "0");
    let limit = source.counter("used_memory") + (2 << 20);
    // Redis closes a connection whose replies exceed the buffer limit.
    for [name, value] in [
        ["maxmemory", &limit.to_string()],
        ["maxmemory-policy", "allkeys-lru"],
        ["client-output-buffer-limit", "normal 1mb 0 0"],
    ] {
        assert_eq!(source.client.call(&["CONFIG", "SET", name, value]), "+OK\r\n");
    }
    let cluster = Cluster::start_newest(1, &[]);
    check(&cluster.run(&["import", &source.url()]), 0, "imported=124 skipped=0", &[]);
    for line in ["STRLEN string", "LLEN list", "HLEN hash", "XLEN stream"] {
        assert_eq!(cluster.redis(1).ask(line), source.client.ask(line));
    }
    let (code, output) = Follower::start(&cluster, &source.url()).finish();
    assert_eq!((code, source.counter("evicted_keys")), (0, 0), "{output}");
}

#[test]
#[ignore = "needs redis-server"]
fn an_import_confirms_no_write_and_delays_no_shutdown() {
    let mut source = Source::start();
    let cluster = Cluster::start_newest(1, &[]);
    let _follower = Follower::start(&cluster, &source.url());
    let redis = &mut source.client;
    redis.ask("SET a first");
    cluster.redis(1).wait_for("GET a", "first");
    assert_eq!(redis.ask("WAIT 1 300"), ":0\r\n");

    redis.ask("CONFIG SET min-replicas-to-write 1");
    redis.wait_for("SET a second", "NOREPLICAS");
    redis.ask("CONFIG SET min-replicas-to-write 0");
    redis.ask("SET a third");
    cluster.redis(1).wait_for("GET a", "third");
    assert_eq!(source.counter("sync_full"), 1);

    source.client.ask("CONFIG SET shutdown-timeout 3600");
    source.client.send("SHUTDOWN");
    assert_eq!(source.client.rest(), "");
}

#[test]
#[ignore = "needs redis-server"]
fn a_dry_run_names_each_missing_right_without_a_fork() {
    let mut source = Source::start();
    source.client.ask("SET a 1");
    let cluster = Cluster::start_newest(1, &[]);
    let url = format!("redis://mover:secret@{}", source.server.address);
    for (denied, code) in
        [("psync", 2), ("replconf", 2), ("info", 2), ("scan", 2), ("get", 1), ("set", 0)]
    {
        source.client.ask(&format!("ACL SETUSER mover on >secret ~* +@all -{denied}"));
        let output = cluster.run(&["import", &url, "--follow", "--dry-run"]);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        let is_named = text(&output.stderr).to_lowercase().contains(denied);
        assert_eq!(is_named, code != 0, "{output:?}");
    }
    assert_eq!((source.counter("sync_full"), source.counter("total_forks")), (0, 0));
    assert_eq!(cluster.redis(1).ask("DBSIZE"), ":0\r\n");
}
