//! `PUBLISH` across the cluster.

use std::sync::Arc;

use parking_lot::Mutex;
use raftkv::kv::{Kv, Limits};
use raftkv::storage::SimDisk;
use raftkv::testkit::{Access, HookedDisk};

use crate::common::{Nodes, steady};

#[test]
fn subscribers_at_all_nodes_get_messages_once_and_in_order_with_writes() {
    let nodes = Nodes::start(3);
    let mut subscribers = [0, 1, 2].map(|place| nodes.client(place));
    for subscriber in &mut subscribers {
        subscriber.ask("SUBSCRIBE news");
        subscriber.ask("SUBSCRIBE __keyspace@0__:result");
    }
    let mut publisher = nodes.client(1);
    for number in 0..30 {
        publisher.send(&format!("SET result {number}"));
        publisher.send(&format!("PUBLISH news m{number}"));
        assert_eq!([publisher.answer(), publisher.answer()], ["+OK\r\n", ":3\r\n"]);
        if number == 15 {
            nodes.change_leader();
        }
    }
    for subscriber in &mut subscribers {
        for number in 0..30 {
            assert!(subscriber.answer().ends_with("\nset\r\n"));
            assert!(subscriber.answer().ends_with(&format!("\nm{number}\r\n")));
        }
    }
}

#[test]
fn subscriber_counts_cover_the_cluster_and_forget_closed_connections() {
    let nodes = Nodes::start(3);
    let [mut first, mut second, mut asker] = [0, 1, 2].map(|place| nodes.client(place));
    first.ask("SUBSCRIBE news");
    second.ask("SUBSCRIBE news");
    second.ask("PSUBSCRIBE n*");
    assert!(asker.ask("PUBSUB NUMSUB news").ends_with(":2\r\n"));
    assert_eq!(asker.ask("PUBSUB NUMPAT"), ":1\r\n");
    assert_eq!(asker.ask("PUBLISH news x"), ":3\r\n");
    drop(second);
    asker.wait_for("PUBSUB NUMSUB news", ":1\r\n");
}

#[test]
fn a_subscription_is_confirmed_although_replies_are_off() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.ask("HELLO 3");
    client.send("CLIENT REPLY OFF");
    assert!(client.ask("SUBSCRIBE news").contains("subscribe"));
}

#[test]
fn a_script_that_is_stopped_publishes_nothing() {
    let nodes = Nodes::start(1);
    let (mut subscriber, mut client) = (nodes.client(0), nodes.client(0));
    subscriber.ask("SUBSCRIBE news");
    let script = "redis.call('PUBLISH', 'news', 'first') return #string.rep('x', 2^29)";
    assert!(client.eval(script, "0").starts_with('-'));
    assert_eq!(client.eval("return redis.call('PUBLISH', 'news', 'second')", "0"), ":1\r\n");
    assert!(subscriber.answer().ends_with("second\r\n"));
}

/// Celery subscribes to a task's result, and sends the task on another connection at once.
#[test]
fn a_subscription_does_not_wait_for_the_confirmations_before_it() {
    let syncs = Arc::new(Mutex::new(()));
    let nodes = Nodes::start_as(1, steady, |config| {
        let syncs = syncs.clone();
        let disk = HookedDisk::new(SimDisk::new(1), move |_, access| {
            if access == Access::Sync {
                drop(syncs.lock());
            }
        });
        raftkv::testkit::server::start_with(config, Kv::new(Limits::default()), |_| {
            Ok(Arc::new(disk))
        })
    });
    let [mut client, mut subscriber] = [0, 0].map(|place| nodes.client(place));
    // A confirmation needs a commit, and nothing is committed while this is held.
    let held = syncs.lock();
    for number in 0..100 {
        subscriber.send(&format!("SUBSCRIBE task{number}"));
        subscriber.send(&format!("UNSUBSCRIBE task{number}"));
    }
    subscriber.send("SUBSCRIBE result other");
    client.wait_for("CLIENT LIST", " sub=2 ");
    client.send("PUBLISH result done");
    drop(held);
    for _ in 0..202 {
        assert!(subscriber.answer().contains("subscribe"));
    }
    assert!(subscriber.answer().ends_with("done\r\n"));
}

#[test]
fn a_new_subscriber_gets_no_earlier_message() {
    let nodes = Nodes::start(3);
    let leader = nodes.leader();
    let (mut publisher, follower) = (nodes.client(leader), (leader + 1) % 3);
    for _ in 0..20 {
        let mut subscriber = nodes.client(follower);
        subscriber.ask("PING");
        publisher.ask("PUBLISH news early");
        subscriber.ask("SUBSCRIBE news");
        publisher.ask("PUBLISH news late");
        assert!(subscriber.answer().ends_with("late\r\n"));
    }
}
