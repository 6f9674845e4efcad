//! What `INFO`, `LATENCY` and `MEMORY` report.

use super::oracle::Redis;
use super::server::flat;
use crate::common::Nodes;
use crate::common::processes::Cluster;
use crate::common::resp::{Client, encoded, words};

fn field(client: &mut Client, name: &str) -> u64 {
    let info = client.ask("INFO all");
    let mut lines = info.lines();
    let found = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    found.expect(name).parse().unwrap()
}

#[test]
#[ignore = "needs redis-server"]
fn calls_and_errors_are_counted_as_by_redis() {
    let (redis, nodes) = (Redis::start(), Nodes::start(1));
    let commands = "CONFIG RESETSTAT;SET a x;SET a y;INCR a;LPUSH a x;GET a;GET;NOTHING;CLIENT ID;\
        AUTH x;MULTI;SET b 1;INCR a;ECHO x;EXEC;MULTI;SET c 1;DISCARD;MULTI;SET d 1;SET;EXEC;EXEC;\
        EVALSHA 0000000000000000000000000000000000000000 0;XINFO STREAM a;BLPOP q 0.01";
    let counted = |address| {
        let mut client = Client::connect(address);
        let sent = commands.split(';').flat_map(|line| encoded(&words(line)));
        client.write(&sent.collect::<Vec<_>>());
        for _ in commands.split(';') {
            client.answer();
        }
        let info = client.ask("INFO commandstats errorstats");
        let without_times = |line: &str| {
            let parts = line.split(',').filter(|it| !it.starts_with("usec"));
            parts.collect::<Vec<_>>().join(",")
        };
        let lines = info.lines().filter(|line| line.contains("stat_"));
        let mut lines: Vec<_> = lines.map(without_times).collect();
        lines.sort();
        (lines, field(&mut client, "total_error_replies"))
    };
    assert_eq!(counted(nodes.address(0)), counted(redis.address));
}

#[test]
fn invented_error_codes_are_counted_within_a_bound() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.ask("CONFIG RESETSTAT");
    let codes = ["a:b".to_string()].into_iter().chain((0..200).map(|it| format!("E{it}")));
    let script = "EVAL return{err=ARGV[1]..'\\032x'} 0";
    let sent = codes.flat_map(|code| encoded(&words(&format!("{script} {code}"))));
    client.write(&sent.collect::<Vec<_>>());
    for _ in 0..201 {
        assert!(client.answer().starts_with('-'));
    }
    let info = client.ask("INFO errorstats");
    assert_eq!(info.matches("errorstat_").count(), 128);
    assert!(info.contains("errorstat_ERR:count=1\r") && !info.contains("a:b"), "{info}");
    assert_eq!(field(&mut client, "total_error_replies"), 201);
}

#[test]
fn traffic_and_memory_follow_what_clients_do() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.ask(&format!("SET a {}", "x".repeat(100_000)));
    client.ask("GET a");
    client.ask("GET a");
    assert!((100_000..101_000).contains(&field(&mut client, "total_net_input_bytes")));
    assert!((200_000..220_000).contains(&field(&mut client, "total_net_output_bytes")));
    assert!(flat(&mut client, "MEMORY STATS").contains("keys.count 1 "));
    assert!(client.ask("MEMORY DOCTOR").contains("The store takes"));
    client.ask("DEL a");
    assert!(field(&mut client, "used_memory") < 100_000);
    assert!(field(&mut client, "used_memory_peak") > 100_000);
    client.ask("CONFIG RESETSTAT");
    assert!(field(&mut client, "used_memory_peak") < 100_000);
    assert!(field(&mut client, "total_net_input_bytes") < 1000);
    client.ask("WATCH a b");
    assert_eq!(field(&mut client, "watching_clients"), 1);
    assert_eq!(field(&mut client, "total_watched_keys"), 2);
    client.ask("MULTI");
    client.ask("MEMORY STATS");
    assert!(flat(&mut client, "EXEC").contains("keys.count 0 "));
}

#[test]
fn latencies_are_tracked_and_spikes_are_kept() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.ask("CONFIG SET latency-tracking-info-percentiles 99.5 latency-monitor-threshold 1");
    client.ask("CONFIG RESETSTAT");
    client.eval("for i = 1, 1e6 do end", "0");
    client.ask("CLIENT ID");
    client.ask("CLIENT ID");
    assert!(client.ask("INFO latencystats").contains("usec_client|id:p99.5="));
    let histogram = flat(&mut client, "LATENCY HISTOGRAM client nothing");
    assert!(histogram.starts_with("client|id calls 2 histogram_usec "), "{histogram}");
    assert!(histogram.ends_with(" 2"), "{histogram}");
    assert!(flat(&mut client, "LATENCY LATEST").starts_with("command "));
    assert!(client.ask("LATENCY GRAPH command").contains('#'));
    client.ask("CONFIG SET latency-tracking no latency-monitor-threshold 0");
    assert_eq!(client.ask("LATENCY RESET"), ":1\r\n");
    client.ask("GET a");
    assert_eq!(client.ask("LATENCY HISTOGRAM get"), "*0\r\n");
    assert_eq!(client.ask("LATENCY HISTORY command"), "*0\r\n");
}

#[test]
fn expired_keys_and_the_mean_ttl_are_reported() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    for database in [0, 3] {
        client.ask(&format!("SELECT {database}"));
        for command in ["SET a 1 EX 1000", "SET b 1 EX 9", "EXPIRE b 3000", "SET c 1 PX 1"] {
            client.ask(command);
        }
    }
    client.wait_for("INFO stats", "expired_keys:2\r");
    let info = client.ask("INFO keyspace");
    let ttls = info.lines().filter_map(|line| line.split_once("keys=2,expires=2,avg_ttl="));
    let is_mean = |ttl: &str| (1_900_000..=2_000_001).contains(&ttl.parse::<u64>().unwrap());
    assert_eq!(ttls.filter(|(_, ttl)| is_mean(ttl)).count(), 2, "{info}");
    client.ask("CONFIG RESETSTAT");
    assert_eq!(field(&mut client, "expired_keys"), 0);
}

#[test]
fn other_clients_are_served_during_a_pipeline_of_slow_commands_with_short_replies() {
    const COMMANDS: usize = 2000;
    let cluster = Cluster::start(1);
    let [mut other, mut busy] = [1, 1].map(|id| cluster.redis(id));
    // The node finds both requests when it resumes, the pipeline first.
    cluster.freeze(1);
    busy.write(&b"LASTSAVE\r\n".repeat(COMMANDS));
    other.send("INFO commandstats");
    cluster.node(1).signal("CONT").unwrap();
    let statistics = other.answer();
    assert!(statistics.contains("cmdstat_lastsave:"), "{statistics}");
    let all = format!("cmdstat_lastsave:calls={COMMANDS},");
    assert!(!statistics.contains(&all), "{statistics}");
    for _ in 0..COMMANDS {
        assert!(busy.answer().starts_with(':'));
    }
}

#[test]
fn a_transaction_takes_few_slow_commands_with_short_replies() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    for command in ["COMMAND LIST FILTERBY ACLCAT none", "LASTSAVE"] {
        for (count, start) in [(64, "*64\r\n"), (65, "-ERR a transaction takes at most 64")] {
            client.ask("MULTI");
            for _ in 0..count {
                client.ask(command);
            }
            let reply = client.ask("EXEC");
            assert!(reply.starts_with(start), "{command}: {reply}");
        }
    }
}
