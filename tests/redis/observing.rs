//! What tools ask about clients and their requests. A real `redis-server` says what the answers
//! are.

use super::oracle::Redis;
use crate::common::resp::{Client, encoded, words};
use crate::common::{Nodes, wait_for};

/// The answers without what differs from run to run: moments, times and ports.
fn plain(client: &mut Client, commands: &[&str]) -> Vec<String> {
    let plain = |line: &str| match line.strip_prefix("127.0.0.1:") {
        Some(_) => "address".to_string(),
        None if line.starts_with(':') => ":number".to_string(),
        None => line.to_string(),
    };
    let ask = |command: &&str| {
        let answer = client.ask(command);
        answer.lines().map(plain).collect::<Vec<_>>().join(" ")
    };
    commands.iter().map(ask).collect()
}

#[test]
#[ignore = "needs redis-server"]
fn the_slowlog_matches_redis_and_hides_passwords() {
    let (redis, nodes) = (Redis::start(), Nodes::start(1));
    let long_word = format!("SET a {}", "x".repeat(300));
    let many_words = format!("DEL{}", " k".repeat(50));
    let commands = [
        "CONFIG GET slowlog-max*",
        "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 8",
        "SLOWLOG RESET",
        "CLIENT SETNAME me",
        &long_word,
        &many_words,
        "AUTH secret",
        "HELLO 2 AUTH somebody secret",
        "SET auth value",
        "GET a b",
        "SLOWLOG GET",
        "SLOWLOG GET 2",
        "SLOWLOG GET -1",
        "SLOWLOG GET -2",
        "SLOWLOG GET x",
        "SLOWLOG LEN",
        "CONFIG SET slowlog-log-slower-than -2",
        "CONFIG SET slowlog-max-len x",
        "CONFIG SET slowlog-log-slower-than -1",
        "SLOWLOG RESET",
        "GET a",
        "SLOWLOG GET",
        "CONFIG GET slowlog-log-slower-than",
    ];
    let expected = plain(&mut Client::connect(redis.address), &commands);
    let found = plain(&mut nodes.client(0), &commands);
    for (command, (found, expected)) in commands.iter().zip(found.iter().zip(&expected)) {
        assert_eq!(found, expected, "the answer to {command}");
    }
}

#[test]
fn the_slowlog_measures_client_wait_time_and_logs_a_pipeline_once() {
    let nodes = Nodes::start(3);
    let mut client = nodes.client(0);
    let too_long = client.ask("CONFIG SET slowlog-max-len 1025");
    assert!(too_long.contains("must be between 0 and 1024"), "{too_long}");
    client.ask("CONFIG SET slowlog-log-slower-than 60000000");
    client.ask("SLOWLOG RESET");
    client.ask("SET a 1");
    assert_eq!(client.ask("SLOWLOG LEN"), ":0\r\n", "nobody waits a minute");
    // No answer comes from other nodes and three disks in a microsecond.
    client.ask("CONFIG SET slowlog-log-slower-than 1");
    client.ask("SLOWLOG RESET");
    let commands = ["SET a 1", "INCR a", "APPEND a x"];
    let sent = commands.iter().flat_map(|line| encoded(&words(line)));
    client.write(&sent.collect::<Vec<_>>());
    commands.iter().for_each(|_| drop(client.answer()));
    let noted = client.ask("SLOWLOG GET -1");
    assert_eq!(noted.matches("$3\r\nSET\r\n").count(), 1, "{noted}");
    assert!(noted.contains("... (2 more commands)"), "{noted}");
    assert!(!noted.contains("INCR"), "{noted}");
}

#[test]
fn the_slowlog_and_the_statistics_name_the_slow_command_of_a_pipeline_at_every_node() {
    let nodes = Nodes::start(3);
    let elements = String::from_iter((0..30_000).map(|n| format!(" {}", n * 7919 % 30_011)));
    nodes.client(0).ask(&format!("RPUSH long{elements}"));
    let script = "EVAL for\tn=1,3e6\tdo\tend 0";
    let pipelines = [
        ("GET a;SORT short STORE b;SORT long STORE b;GET c", "SORT long STORE b"),
        ("SORT short;SORT long LIMIT 0 1", "SORT long LIMIT 0 1"),
        ("MULTI;GET a;SORT long STORE d;EXEC", "SORT long STORE d"),
        (&format!("GET a;{script}"), script),
    ];
    for place in 0..3 {
        let mut client = nodes.client(place);
        client.ask("CONFIG SET slowlog-log-slower-than 1000");
        for (pipeline, slow) in pipelines {
            let split = |line: &str| {
                encoded(&Vec::from_iter(line.split(' ').map(|word| word.as_bytes().to_vec())))
            };
            // A slow disk can take so long that no command explains the time.
            wait_for(|| {
                client.ask("SLOWLOG RESET");
                client.write(&Vec::from_iter(pipeline.split(';').flat_map(split)));
                pipeline.split(';').for_each(|_| drop(client.answer()));
                let log = client.ask("SLOWLOG GET -1");
                let named = String::from_utf8(split(slow)).unwrap();
                let named = named.split_once("\r\n").unwrap().1;
                log.contains(named).then_some(()).ok_or(format!("{pipeline} at {place}: {log}"))
            });
        }
    }

    let mut client = nodes.client(0);
    wait_for(|| {
        let info = client.ask("INFO commandstats");
        let micros = |name: &str| -> u64 {
            let line = info.split_once(&format!("cmdstat_{name}:")).unwrap().1;
            line.split(',').nth(1).unwrap().strip_prefix("usec=").unwrap().parse().unwrap()
        };
        (micros("sort") > micros("get")).then_some(()).ok_or(info.clone())
    });
}

#[test]
#[ignore = "needs redis-server"]
fn subscription_introspection_matches_redis() {
    let (redis, nodes) = (Redis::start(), Nodes::start(1));
    let questions = [
        "PUBSUB CHANNELS",
        "PUBSUB CHANNELS b*",
        "PUBSUB NUMSUB a b",
        "PUBSUB NUMSUB",
        "PUBSUB NUMPAT",
        "CLIENT TRACKINGINFO",
        "CLIENT UNPAUSE",
        "LATENCY LATEST",
        "LATENCY HISTORY command",
        "LATENCY RESET",
    ];
    let told = |address| {
        let (mut asks, mut others) =
            (Client::connect(address), [(); 2].map(|()| Client::connect(address)));
        let before = questions.map(|question| asks.ask(question));
        for client in &mut others {
            client.ask("SUBSCRIBE a");
            client.ask("PSUBSCRIBE p*");
        }
        let refused = others[0].ask("PUBSUB NUMPAT");
        let is_refused = refused.starts_with("-ERR Can't execute 'pubsub");
        let during = questions.map(|question| asks.ask(question));
        asks.ask("HELLO 3");
        asks.ask("CLIENT TRACKING ON BCAST PREFIX a");
        (before, is_refused, during, asks.ask("CLIENT TRACKINGINFO"))
    };
    assert_eq!(told(nodes.address(0)), told(redis.address));
}

/// `redis-cli --stat` shows a nonsensical number if one of them is missing.
#[test]
fn clients_and_commands_are_counted() {
    let nodes = Nodes::start(1);
    let count = |name: &str| -> u64 {
        let info = nodes.client(0).ask("INFO stats");
        let mut lines = info.lines();
        let found = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        found.expect(name).parse().unwrap()
    };
    for name in ["total_connections_received", "total_commands_processed"] {
        let before = count(name);
        assert!(count(name) > before, "{name}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn client_kill_filters_by_type_and_user() {
    let (redis, nodes) = (Redis::start(), Nodes::start(1));
    for address in [redis.address, nodes.address(0)] {
        let (mut admin, mut listener) = (Client::connect(address), Client::connect(address));
        listener.ask("SUBSCRIBE news");
        for (command, answer) in [
            ("CLIENT KILL TYPE master", ":0\r\n"),
            ("CLIENT KILL TYPE robot", "-ERR Unknown client type 'robot'\r\n"),
            ("CLIENT KILL USER nobody", "-ERR No such user 'nobody'\r\n"),
            ("CLIENT KILL SKIPME perhaps", "-ERR syntax error\r\n"),
            ("CLIENT KILL TYPE pubsub USER default", ":1\r\n"),
            ("CLIENT KILL TYPE pubsub", ":0\r\n"),
            ("CLIENT KILL TYPE normal SKIPME no", ":1\r\n"),
        ] {
            assert_eq!(admin.ask(command), answer, "{command} at {address}");
        }
        assert_eq!(admin.rest(), "", "it has ended itself");
        assert_eq!(listener.rest(), "", "its connection has ended");
    }
}

#[test]
fn keys_with_a_time_to_live_are_counted() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.ask("MSET a 1 b 2");
    // Many times, because the reply and the statistics are produced by different steps.
    for expiring in 1..=300 {
        client.ask(&format!("SET key{expiring} v EX 1000"));
        let keyspace = client.ask("INFO keyspace");
        let expected = format!("db0:keys={},expires={expiring},", expiring + 2);
        assert!(keyspace.contains(&expected), "{keyspace}");
    }
}
