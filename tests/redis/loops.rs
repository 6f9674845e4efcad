//! Clients of different event loops of one node affect each other as those of one loop do.

use std::thread;

use crate::common::resp::{Client, bulk, encoded, strings, words};
use crate::common::{Nodes, steady};

const OK: &str = "+OK\r\n";

fn start(size: usize) -> Nodes {
    Nodes::start_with(size, |config| {
        steady(config);
        config.io_threads = 4;
    })
}

/// One client for each of the three loops that take them, where they move after a few commands.
fn spread(nodes: &Nodes, place: usize) -> [Client; 3] {
    [(); 3].map(|()| {
        let mut client = nodes.client(place);
        (0..20).for_each(|_| assert_eq!(client.ask("PING"), "+PONG\r\n"));
        client
    })
}

#[test]
fn pipelines_keep_their_order_and_run_once_across_leader_changes() {
    const ROUNDS: usize = 40;
    const DEPTH: usize = 5;
    let nodes = start(3);
    let count = |name: usize| {
        // It moves in the middle of its pipelines.
        let mut client = nodes.client(name % 3);
        let pair =
            [format!("INCR own{name}"), "INCR all".into()].map(|line| encoded(&words(&line)));
        for round in 0..ROUNDS {
            client.write(&pair.concat().repeat(DEPTH));
            for expected in round * DEPTH + 1..=(round + 1) * DEPTH {
                assert_eq!(client.answer(), format!(":{expected}\r\n"));
                assert!(client.answer().starts_with(':'));
            }
        }
    };
    thread::scope(|scope| {
        (0..12).for_each(|name| drop(scope.spawn(move || count(name))));
        (0..3).for_each(|_| nodes.change_leader());
    });
    assert_eq!(nodes.client(0).ask("GET all"), bulk(&(12 * ROUNDS * DEPTH).to_string()));
}

#[test]
fn blocked_clients_are_served_in_order_and_one_that_has_left_takes_nothing() {
    let nodes = start(1);
    let mut producer = nodes.client(0);
    for _ in 0..10 {
        let mut workers = spread(&nodes, 0);
        for (waiting, worker) in (1..).zip(&mut workers) {
            worker.send("BLPOP jobs 0");
            producer.wait_for("INFO clients", &format!("blocked_clients:{waiting}\r"));
        }
        let [gone, mut second, mut third] = workers;
        drop(gone);
        producer.ask("RPUSH jobs a b");
        assert_eq!(strings(&second.answer()), ["jobs", "a"]);
        assert_eq!(strings(&third.answer()), ["jobs", "b"]);
        producer.wait_for("INFO clients", "blocked_clients:0\r");
    }
}

/// Celery subscribes to a result, and sends the task on another connection without waiting.
#[test]
fn a_subscription_that_is_not_awaited_gets_what_a_later_request_causes() {
    for size in [1, 3] {
        let nodes = start(size);
        let [mut subscriber, mut producer, mut worker] = spread(&nodes, 0);
        subscriber.ask("SUBSCRIBE first");
        for task in 0..50 {
            let channel = format!("result{task}");
            subscriber.send(&format!("SUBSCRIBE {channel}"));
            producer.ask("RPUSH tasks x");
            worker.ask(&format!("PUBLISH {channel} done"));
            assert_eq!(strings(&subscriber.answer())[..2], ["subscribe", &channel]);
            assert_eq!(strings(&subscriber.answer()), ["message", &channel, "done"]);
        }
    }
}

#[test]
fn an_invalidation_for_another_loop_is_sent_before_the_writers_reply() {
    let nodes = start(1);
    let [mut cache, mut other, mut writer] = spread(&nodes, 0);
    for client in [&mut cache, &mut other, &mut writer] {
        client.ask("HELLO 3");
        assert_eq!(client.ask("CLIENT TRACKING ON"), OK);
    }
    for round in 0..50 {
        cache.ask("GET key");
        other.ask("GET key");
        assert_eq!(writer.ask(&format!("SET key {round}")), OK);
        for client in [&mut cache, &mut other] {
            assert!(rustix::io::ioctl_fionread(client.socket()).unwrap() > 0, "the cache is stale");
            assert!(client.answer().contains("invalidate"));
        }
    }
}

#[test]
fn kill_and_monitor_reach_the_clients_of_other_loops() {
    let nodes = start(1);
    let [mut operator, mut victim, mut monitor] = spread(&nodes, 0);
    assert_eq!(
        operator.ask("CONFIG GET io-threads"),
        format!("*2\r\n{}{}", bulk("io-threads"), bulk("4"))
    );
    assert_eq!(monitor.ask("MONITOR"), OK);
    let id = victim.ask("CLIENT ID");
    victim.ask("SET seen 1");
    while !monitor.answer().contains("\"seen\"") {}

    assert_eq!(operator.ask(&format!("CLIENT KILL ID {}", id[1..].trim_end())), ":1\r\n");
    assert_eq!(victim.rest(), "");
    operator.wait_for("INFO clients", "connected_clients:2\r");
}
