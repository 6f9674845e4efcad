//! Watches of a cluster of stores: what every node tells is the same, whatever befalls it.

use std::time::{Duration, Instant};

use raftkv::client::Error;
use raftkv::kv::{Changed, Command, Kv, Limits, Op, Position, Reply, Revision, Watch};
use raftkv::node::Outcome;
use raftkv::raft::NodeId;
use raftkv::testkit::Cluster;
use raftkv::wire::client::{Answer, Ask};
use raftkv::wire::codec;

use crate::common::PATIENCE;

/// What a node answers to a question about all keys.
fn ask(cluster: &Cluster<Kv>, id: NodeId, from: Position, timeout: Duration) -> Answer {
    let mut watch = Watch::prefix("", 0);
    watch.from = from;
    let node = cluster.node_if_up(id);
    let ask = Ask::Watch(watch.to_bytes());
    node.map_or(Answer::Busy, |node| node.ask(&ask, timeout))
}

/// Waits until new commands may be used, and returns the revision from which on all is told.
fn first_revision(cluster: &Cluster<Kv>) -> Revision {
    cluster.wait_for("the history to begin", |cluster| {
        let versions = cluster.ids().map(|id| cluster.node(id).status().cluster_version);
        let is_raised = versions.min() >= Some(2);
        is_raised.then(|| cluster.wait_for_agreement() + 1)
    })
}

#[test]
fn each_change_is_delivered_once_and_in_order_across_nodes() {
    const CHANGES: u64 = 300;
    let cluster = Cluster::of_stores(3);
    let mut from = Position::before(first_revision(&cluster));
    let mut told = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let clerk = cluster.clerk();
            cluster.while_taking_snapshots(40, || {
                for number in 0..CHANGES {
                    match number {
                        // The leader dies, and comes back to a snapshot.
                        60 => cluster.crash(cluster.wait_for_leader()),
                        180 => cluster.ids().for_each(|id| {
                            if !cluster.is_up(id) {
                                cluster.restart(id);
                            }
                        }),
                        _ => {}
                    }
                    clerk.put(format!("key {}", number % 7), number.to_string()).unwrap();
                }
            });
        });
        let deadline = Instant::now() + PATIENCE;
        for id in (1..=3).cycle() {
            if told.len() as u64 == CHANGES {
                break;
            }
            assert!(Instant::now() < deadline, "{} changes are told", told.len());
            let Answer::Reply(bytes) = ask(&cluster, id, from, Duration::from_millis(300)) else {
                continue;
            };
            match codec::decode(&bytes) {
                Ok(Reply::Changes(changes)) => {
                    from = changes.next;
                    told.extend(changes.changes);
                }
                other => panic!("node {id} says {other:?}"),
            }
        }
    });
    for (number, change) in told.iter().enumerate() {
        let Changed::Put { value, .. } = &change.now else {
            panic!("{change:?}");
        };
        let value = std::str::from_utf8(value).unwrap();
        assert_eq!(value, number.to_string(), "missed, repeated or out of order");
    }
    assert!(told.is_sorted_by_key(|change| change.revision));
}

/// It does not know what happens, and what it has in its log may never have happened.
#[test]
fn an_isolated_node_delivers_no_changes_and_turns_its_watchers_away() {
    let cluster = Cluster::of_stores(3);
    let from = Position::before(first_revision(&cluster));
    let leader = cluster.wait_for_leader();
    let node = cluster.node(leader);
    let opened = node.start(Command::OpenSession.to_bytes(), PATIENCE);
    let opened = opened.ok().map(|pending| pending.wait(PATIENCE));
    let Some(Outcome::Reply(Reply::Opened(session))) = opened else {
        panic!("no session: {opened:?}");
    };
    let put = Command::Execute {
        session,
        seq: 1,
        lowest_unanswered: 1,
        op: Op::Put { key: "key".into(), value: "of a leader without followers".into() },
    };
    std::thread::scope(|scope| {
        let waits = scope.spawn(|| ask(&cluster, leader, from, PATIENCE));
        cluster.wait_for("the question to wait", |cluster| {
            let gauges = cluster.node(leader).status().gauges;
            gauges.contains(&("watches".to_string(), 1)).then_some(())
        });
        cluster.isolate(leader);
        drop(node.start(put.to_bytes(), PATIENCE));
        let begun = Instant::now();
        let answer = waits.join().unwrap();
        assert!(matches!(answer, Answer::NotLeader(_)), "a node that is cut off says {answer:?}");
        assert!(begun.elapsed() < PATIENCE / 4, "the client hangs");
    });
    let answer = ask(&cluster, leader, from, PATIENCE);
    assert!(matches!(answer, Answer::NotLeader(_)), "{answer:?}");
}

/// A store whose history holds about 100 changes of 10 KB.
fn small_history() -> Kv {
    Kv::new(Limits { history_bytes: 1 << 20, ..Limits::default() })
}

#[test]
fn a_watch_ends_only_if_one_of_its_own_changes_is_lost() {
    let cluster = Cluster::start(1, small_history);
    let (from, clerk) = (first_revision(&cluster), cluster.clerk());
    let both = clerk.txn().put("small/1", "a").put("small/2", "b");
    both.commit().unwrap();
    for _ in 0..3 {
        clerk.put("large", vec![0; 600_000]).unwrap();
    }
    clerk.put("quiet", "now").unwrap();
    let keys = |watch| {
        let changes = clerk.watch(watch).next().unwrap()?.changes;
        Ok(changes.into_iter().map(|it| it.key).collect::<Vec<_>>())
    };
    assert_eq!(keys(Watch::key("quiet", from)).unwrap(), ["quiet"]);
    let one_by_one = Watch { limit_bytes: 1, ..Watch::prefix("small/", from) };
    assert_eq!(keys(one_by_one).unwrap(), ["small/1", "small/2"]);
    let lost = keys(Watch::prefix("", from));
    assert!(matches!(lost, Err(Error::Forgotten { .. })), "{lost:?}");
    // Last, because this watch would wait for ever if it skipped its changes.
    let lost = keys(Watch::key("large", from));
    assert!(matches!(lost, Err(Error::Forgotten { .. })), "{lost:?}");
}

#[test]
fn a_waiting_watch_gets_a_new_position_when_its_own_is_compacted() {
    let cluster = Cluster::start(1, small_history);
    let (from, clerk) = (first_revision(&cluster), cluster.clerk());
    let (node, began) = (cluster.node(1), Instant::now());
    let ask = Ask::Watch(Watch::key("quiet", from).to_bytes());
    let answer = std::thread::scope(|scope| {
        let poll = scope.spawn(|| node.ask(&ask, PATIENCE));
        for _ in 0..3 {
            clerk.put("large", vec![0; 600_000]).unwrap();
        }
        poll.join().unwrap()
    });
    assert!(began.elapsed() < PATIENCE / 4, "it waited for its timeout");
    let Answer::Reply(reply) = answer else {
        panic!("{answer:?}");
    };
    let reply = codec::decode(&reply).unwrap();
    assert!(matches!(reply, Reply::Changes(it) if it.next.revision > from));
}
