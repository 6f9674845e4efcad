//! For each request that Raft resends: the reply to the first copy arrives after the second copy
//! was sent and the state has changed. That reply must count only for the earlier state.

use super::harness::Cluster;
use super::snapshots::{self, all_have, fall_behind};
use crate::raft::extension::Extension;
use crate::raft::{Envelope, Message, NodeId, RoleName};

impl Cluster {
    /// Ticks only `id`, until it sends such a request. Its earlier messages are lost.
    fn await_request(&mut self, id: NodeId, is_request: fn(&Message) -> bool) {
        for _ in 0..200 {
            self.queue.clear();
            self.node(id).tick();
            self.collect();
            if self.queue.iter().any(|sent| is_request(&sent.message)) {
                return;
            }
        }
        panic!("node {id} does not send the request");
    }

    /// Delivers all messages except the late ones, which it returns.
    fn withhold(&mut self, is_late: impl Fn(&Envelope) -> bool) -> Vec<Envelope> {
        let mut late = Vec::new();
        self.settle_for(|sent| {
            late.extend(is_late(sent).then(|| sent.clone()));
            !is_late(sent)
        });
        assert!(!late.is_empty(), "there is no reply to delay");
        late
    }

    /// Drops the messages in flight, and delivers the late ones. The reactions stay in the queue.
    fn deliver_late(&mut self, late: Vec<Envelope>) {
        self.settle_for(|_| false);
        for reply in late {
            self.node(reply.to).step(reply);
            self.collect();
        }
    }
}

fn is_pre_vote(message: &Message) -> bool {
    matches!(message, Message::PreVote { .. })
}

fn is_append(message: &Message) -> bool {
    matches!(message, Message::Append { .. })
}

fn is_heartbeat(message: &Message) -> bool {
    matches!(message, Message::Heartbeat { .. })
}

/// Lets node 1 win a pre-vote, and loses its requests for votes.
fn campaign_unheard(cluster: &mut Cluster) {
    cluster.await_request(1, is_pre_vote);
    cluster.settle_for(|sent| !matches!(sent.message, Message::Vote { .. }));
    assert_eq!(cluster.node(1).role(), RoleName::Candidate);
}

#[test]
fn a_late_pre_vote_starts_no_election_for_a_later_term() {
    for size in 3..=5 {
        let mut cluster = Cluster::new(size);
        cluster.await_request(1, is_pre_vote);
        let late = cluster.withhold(|sent| sent.to == 1);
        campaign_unheard(&mut cluster);
        cluster.await_request(1, is_pre_vote);
        cluster.deliver_late(late);
        assert_eq!(cluster.node(1).term(), 1);
    }
}

#[test]
fn a_late_vote_elects_nobody_in_a_later_term() {
    for size in 3..=5 {
        let mut cluster = Cluster::new(size);
        cluster.await_request(1, is_pre_vote);
        let late = cluster.withhold(|sent| matches!(sent.message, Message::VoteReply { .. }));
        campaign_unheard(&mut cluster);
        cluster.deliver_late(late);
        assert_eq!((cluster.node(1).term(), cluster.leader()), (2, None));
    }
}

#[test]
fn a_late_acknowledgement_commits_no_later_entry() {
    for size in 3..=5 {
        let mut cluster = Cluster::new(size);
        let leader = cluster.elect();
        let first = cluster.propose(leader, "a");
        let late = cluster.withhold(|sent| sent.to == leader);
        cluster.propose(leader, "b");
        cluster.settle_for(|_| false);
        cluster.await_request(leader, is_append);
        cluster.deliver_late(late);
        assert_eq!(cluster.node(leader).commit(), first);
    }
}

#[test]
fn a_late_rejection_resends_nothing_to_a_follower_that_has_caught_up() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    cluster.propose(leader, "a");
    cluster.settle_for(|_| false);
    cluster.await_request(leader, is_append);
    let late = cluster.withhold(|sent| matches!(sent.message, Message::Rejected { .. }));
    cluster.until("the repeated probe has helped", |cluster| all_have(cluster, &["a"]));
    cluster.deliver_late(late);
    assert_eq!(cluster.queue, []);
    let next = cluster.propose(leader, "b");
    cluster.settle();
    assert_eq!(cluster.node(leader).commit(), next);
}

#[test]
fn a_late_heartbeat_reply_confirms_no_later_read() {
    for size in 3..=5 {
        let mut cluster = Cluster::new(size);
        let leader = cluster.elect();
        let old = cluster.node(leader).commit();
        cluster.node(leader).read(1).unwrap();
        let late = cluster.withhold(|sent| sent.to == leader);
        // The leader is paused, and does not notice its successor.
        cluster.down.insert(leader);
        let successor = cluster.elect();
        cluster.propose(successor, "a");
        cluster.settle();
        cluster.down.remove(&leader);
        cluster.node(leader).read(2).unwrap();
        cluster.settle_for(|_| false);
        cluster.await_request(leader, is_heartbeat);
        cluster.deliver_late(late);
        assert_eq!(cluster.nodes[&leader].decided.ready, [(1, old)], "a stale read index");
    }
}

#[test]
fn a_late_read_index_releases_no_later_read() {
    for size in 3..=5 {
        let mut cluster = Cluster::new(size);
        let leader = cluster.elect();
        let follower = leader % size + 1;
        let old = cluster.node(leader).commit();
        cluster.node(follower).read_at_follower(1).unwrap();
        let late =
            cluster.withhold(|sent| sent.from == leader && Extension::of(&sent.message).is_some());
        let new = cluster.propose(leader, "a");
        cluster.settle_for(|sent| sent.to != follower);
        cluster.node(follower).read_at_follower(2).unwrap();
        cluster.await_request(follower, |message| Extension::of(message).is_some());
        cluster.deliver_late(late);
        cluster.settle();
        let ready = &cluster.nodes[&follower].decided.ready;
        assert_eq!(*ready, [(1, old), (2, new)], "a stale read index");
    }
}

#[test]
fn a_late_snapshot_reply_does_not_stall_a_follower_that_has_lost_its_chunks() {
    for has_newer_snapshot in [false, true] {
        let mut cluster = snapshots::cluster();
        let (leader, behind) = fall_behind(&mut cluster);
        cluster.heal();
        cluster.await_request(leader, is_append);
        let late = cluster.withhold(|sent| matches!(sent.message, Message::SnapshotReply { .. }));
        cluster.propose(leader, "e");
        cluster.crash(behind);
        cluster.settle();
        if has_newer_snapshot {
            cluster.take_snapshot(leader);
        }
        cluster.await_request(leader, |message| matches!(message, Message::Snapshot { .. }));
        cluster.restart(behind);
        cluster.deliver_late(late);
        let all = ["a", "b", "c", "d", "e"];
        cluster.until("the follower has caught up", |cluster| all_have(cluster, &all));
    }
}
