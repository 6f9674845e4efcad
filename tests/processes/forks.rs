//! What clients of the old cluster see after a restore or a recovery.

use std::time::Duration;

use raftkv::client::{Ended, Error};
use raftkv::kv::{Command, Op, Reply, Revision, Watch};
use raftkv::wire::client::{Answer, Ask, Response};

use crate::common::PATIENCE;
use crate::common::native::Raw;
use crate::common::processes::{Cluster, kvnode};

fn token(cluster: &Cluster) -> Revision {
    let clerk = cluster.clerk();
    let lock = clerk.lock("lock", "test", Duration::from_secs(5), PATIENCE);
    lock.unwrap().unwrap().token()
}

/// Submits a command as a client that ignores lineages.
fn submit(cluster: &Cluster, command: &Command) -> Reply {
    let mut reply = None;
    cluster.await_that("the command is answered", || {
        let mut raw = Raw::open(cluster.address(cluster.leader()));
        raw.send(Ask::Submit(command.to_bytes()));
        if let Answer::Reply(bytes) = raw.receive::<Response>().answer {
            reply = Some(Reply::decode(&bytes).unwrap());
        }
        reply.is_some()
    });
    reply.unwrap()
}

fn recover_node_3(cluster: &mut Cluster) {
    cluster.kill([1, 2]).unwrap();
    let output = kvnode().args(["recover", "--yes"]).arg(cluster.data(3)).output();
    assert!(output.unwrap().status.success());
    cluster.restart([3]).unwrap();
}

#[test]
fn fencing_tokens_rise_across_a_recovery_and_two_restores_of_one_backup() {
    let mut cluster = Cluster::start_settled(3);
    let backup = cluster.back_up("backup");
    cluster.kill([3]).unwrap();
    let mut tokens: Vec<_> = (0..5).map(|_| token(&cluster)).collect();
    recover_node_3(&mut cluster);
    tokens.push(token(&cluster));
    cluster.kill([3]).unwrap();
    for _ in 0..2 {
        cluster.restore(&backup, 1..=3);
        cluster.restart(1..=3).unwrap();
        tokens.extend([token(&cluster), token(&cluster)]);
        cluster.kill(1..=3).unwrap();
    }
    assert!(tokens.is_sorted_by(|a, b| a < b), "tokens fall: {tokens:?}");
    assert!(tokens.iter().all(|token| *token < 1 << 53));
}

#[test]
fn a_session_that_the_survivor_never_saw_is_not_confused_with_a_new_one() {
    let mut cluster = Cluster::start_settled(3);
    cluster.kill([3]).unwrap();
    (0..3).for_each(|_| cluster.clerk().put("lost", "v").unwrap());
    let Reply::Opened(session) = submit(&cluster, &Command::OpenSession) else {
        panic!("no session");
    };
    recover_node_3(&mut cluster);
    (0..session).for_each(|_| drop(submit(&cluster, &Command::OpenSession)));
    let op = Op::Delete { key: "k".into() };
    let command = Command::Execute { session, seq: 1, lowest_unanswered: 1, op };
    assert_eq!(submit(&cluster, &command), Reply::NoSession(session));
}

#[test]
fn a_watch_ends_at_a_restore_but_not_at_a_restart_of_the_restored_cluster() {
    let mut cluster = Cluster::start(1);
    let backup = cluster.back_up("first");
    let before = token(&cluster);
    cluster.kill([1]).unwrap();
    cluster.restore(&backup, [1]);
    cluster.restart([1]).unwrap();
    let (after, clerk) = (token(&cluster), cluster.clerk());
    (0..before).for_each(|_| clerk.put("k", "v").unwrap());
    let ended = clerk.watch(Watch::key("k", before)).next_within(PATIENCE);
    assert!(matches!(ended, Err(Ended::Failed(Error::Forgotten { .. }))), "{ended:?}");

    cluster.kill([1]).unwrap();
    cluster.restart([1]).unwrap();
    // `backup` compares revisions with the indexes of a status.
    cluster.back_up("second");
    let seen = clerk.watch(Watch::key("k", after)).next_within(PATIENCE);
    assert_eq!(seen.unwrap().changes.len(), 1);
}
