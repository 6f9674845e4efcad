//! Reads at followers.

use super::harness::{Cluster, envelope, take_messages};
use crate::raft::{
    Capacity, Change, Config, Configuration, Envelope, Extension, HardState, Index, Message,
    NodeId, Raft, ReadError, ReadId,
};

/// A cluster with a committed command, its leader, a follower, and the command's index.
fn settled(size: u64) -> (Cluster, NodeId, NodeId, Index) {
    let mut cluster = Cluster::new(size);
    let leader = cluster.elect();
    let index = cluster.propose(leader, "x");
    cluster.settle();
    (cluster, leader, leader % size + 1, index)
}

fn ready(cluster: &Cluster, id: NodeId) -> &[(ReadId, Index)] {
    &cluster.nodes[&id].decided.ready
}

#[test]
fn many_reads_cost_the_leader_of_three_one_message_each_way() {
    let (mut cluster, _, follower, index) = settled(3);
    (1..=100).for_each(|id| cluster.node(follower).read_at_follower(id).unwrap());
    let mut messages = 0;
    cluster.settle_for(|_| {
        messages += 1;
        true
    });
    assert_eq!(messages, 2);
    let expected: Vec<_> = (1..=100).map(|id| (id, index)).collect();
    assert_eq!(ready(&cluster, follower), expected);
    assert_eq!(cluster.node(follower).commit(), index);
}

#[test]
fn a_leader_of_five_gives_no_read_index_without_a_quorum() {
    let (mut cluster, leader, follower, index) = settled(5);
    cluster.node(follower).read_at_follower(1).unwrap();
    let pair = [leader, follower];
    cluster.settle_for(|it| pair.contains(&it.from) && pair.contains(&it.to));
    assert_eq!(ready(&cluster, follower), [], "confirmed by a minority");
    cluster.until("the read index", |it| !ready(it, follower).is_empty());
    assert_eq!(ready(&cluster, follower), [(1, index)]);
}

#[test]
fn a_read_index_covers_only_the_reads_before_its_request() {
    let (mut cluster, leader, follower, old) = settled(3);
    cluster.node(follower).read_at_follower(1).unwrap();
    for request in take_messages(cluster.node(follower)) {
        cluster.node(leader).step(request);
    }
    let delayed = take_messages(cluster.node(leader));
    let new = cluster.propose(leader, "y");
    cluster.settle_for(|it| it.to != follower);
    cluster.node(follower).read_at_follower(2).unwrap();
    // The second copy arrives when the next request is in flight.
    for response in delayed.iter().chain(&delayed) {
        cluster.node(follower).step(response.clone());
        cluster.collect();
    }
    cluster.settle();
    let expected = [(1, old), (2, new)];
    assert_eq!(ready(&cluster, follower), expected, "a stale read index");
}

#[test]
fn a_lost_request_is_sent_again() {
    let (mut cluster, _, follower, index) = settled(3);
    cluster.node(follower).read_at_follower(1).unwrap();
    cluster.settle_for(|_| false);
    cluster.until("the read index", |it| !ready(it, follower).is_empty());
    assert_eq!(ready(&cluster, follower), [(1, index)]);
}

#[test]
fn reads_fail_when_the_follower_stops_hearing_its_leader() {
    let (mut cluster, _, follower, _) = settled(3);
    cluster.isolate(follower);
    cluster.node(follower).read_at_follower(1).unwrap();
    cluster.until("the failure", |it| it.nodes[&follower].decided.failed == [1]);
    assert!(cluster.node(follower).read_at_follower(2).is_err());
    assert_eq!(ready(&cluster, follower), []);
}

fn heartbeat(time_ms: u64) -> Message {
    Message::Heartbeat { commit: 0, matched_by_all: 0, round: 0, time_ms }
}

/// Node 1 of three, which follows node 2 in term 1. Its cluster time is 100 ms.
fn lone_follower() -> Raft {
    let config = Config::new(1, Configuration::of_voters(1..=3), 7);
    let mut raft = Raft::new(config, HardState { term: 1, vote: None }, Vec::new());
    raft.step(envelope(2, 1, 1, heartbeat(100)));
    raft
}

#[test]
fn reads_fail_when_the_leader_is_reported_absent() {
    let mut raft = lone_follower();
    raft.read_at_follower(1).unwrap();
    raft.report_unreachable(2);

    assert_eq!(raft.output(Capacity::MESSAGES).reads.failed, [1]);
    assert_eq!(raft.read_at_follower(2), Err(ReadError::NotLeader));
}

#[test]
fn reads_fail_when_their_term_ends_even_if_the_next_leader_is_heard() {
    let mut raft = lone_follower();
    raft.read_at_follower(1).unwrap();
    raft.step(envelope(3, 1, 2, heartbeat(100)));

    assert_eq!(raft.output(Capacity::MESSAGES).reads.failed, [1]);
}

#[test]
fn a_follower_that_may_not_respond_to_its_leader_refuses_reads() {
    let config = Config { admitted: false, ..Config::new(1, Configuration::of_voters(1..=3), 7) };
    let mut raft = Raft::new(config, HardState::default(), Vec::new());
    raft.step(Envelope { to_dir: None, ..envelope(2, 1, 1, heartbeat(0)) });

    assert!(raft.hears_leader());
    assert_eq!(raft.read_at_follower(1), Err(ReadError::NotLeader));
}

#[test]
fn a_removed_follower_refuses_reads_although_it_still_hears_the_leader() {
    let (mut cluster, _, follower, _) = settled(3);
    cluster.change(&Change::Remove(follower));
    cluster.until("the removal", |cluster| cluster.node(follower).is_removed());

    assert!(cluster.node(follower).hears_leader());
    assert_eq!(cluster.node(follower).read_at_follower(1), Err(ReadError::NotLeader));
}

#[test]
fn reads_use_the_time_of_the_leaders_response_until_its_term_ends() {
    let mut raft = lone_follower();
    assert_eq!(raft.read_time_ms(), 100);

    raft.read_at_follower(1).unwrap();
    let request = take_messages(&mut raft).iter().find_map(|sent| Extension::of(&sent.message));
    let Some(Extension::ReadIndexRequest { id }) = request else {
        panic!("no read index was requested");
    };
    let response = Extension::ReadIndexReply { id, index: 0, commit: 0, time_ms: 9000 };
    raft.step(envelope(2, 1, 1, response.into_message(1)));
    assert_eq!((raft.time_ms(), raft.read_time_ms()), (100, 9000));

    // The next leader may resume from an earlier time.
    raft.step(envelope(3, 1, 2, heartbeat(200)));
    assert_eq!(raft.read_time_ms(), 200);
}

/// The messages of one write, and whether each node then knows that it is committed.
fn write(cluster: &mut Cluster, leader: NodeId) -> (usize, [bool; 3]) {
    let index = cluster.propose(leader, "y");
    let mut messages = 0;
    cluster.settle_for(|_| {
        messages += 1;
        true
    });
    (messages, [1, 2, 3].map(|id| cluster.node(id).commit() == index))
}

#[test]
fn the_announcement_of_a_commit_is_answered_at_most_once_in_a_tick() {
    let (mut cluster, leader, ..) = settled(3);
    assert_eq!(write(&mut cluster, leader), (6, [true; 3]));
    cluster.tick();
    assert!(write(&mut cluster, leader).0 <= 8);
    assert_eq!(write(&mut cluster, leader), (6, [true; 3]));
}

#[test]
fn a_leader_that_withholds_commits_announces_them_to_the_followers_that_ask() {
    let (mut cluster, leader, follower, _) = settled(3);
    let only = |ids: &[NodeId]| [1, 2, 3].map(|id| ids.contains(&id));
    let ticks = 5 * cluster.node(leader).election_ticks();
    cluster.node(leader).withhold_commits(true);

    for _ in 0..2 {
        (0..ticks).for_each(|_| cluster.tick());
        assert_eq!(write(&mut cluster, leader), (4, only(&[leader])));

        cluster.node(follower).ask_for_commits();
        cluster.settle();
        let commit = cluster.node(leader).commit();
        assert_eq!(cluster.node(follower).commit(), commit, "a first listener waits for a tick");
        for _ in 0..ticks {
            cluster.node(follower).ask_for_commits();
            cluster.tick();
            assert_eq!(write(&mut cluster, leader).1, only(&[leader, follower]));
        }
    }
}
