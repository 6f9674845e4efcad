//! Confirmations, with the test in the place of the thread that asks the leader.

use super::*;
use crate::kv::{Command, Kv, Limits, Reply, Transacted};
use crate::net::ConfirmTimeout;
use crate::node::steps::Stale;
use crate::wire::codec;

fn store() -> Handle<Kv> {
    let (kv, disk) = (Kv::new(Limits::default()), Arc::new(SimDisk::new(1)));
    let node = Node::start_on(config(), kv, disk, Arc::new(Nowhere)).unwrap();
    assert!(node.wait_until(PATIENCE, |raft| raft.applied_index() > 0));
    node
}

fn confirm(node: &Handle<Kv>) -> Receiver<Result<(), Stale>> {
    let (tell, told) = sync_channel(1);
    crate::node::auth::confirmer::confirm(
        &node.shared,
        ConfirmTimeout::WhileLed(PATIENCE),
        move |result| {
            let _ = tell.send(result);
        },
    );
    told
}

fn leader_at(revision: u64) -> Answer {
    let reply = Reply::Transacted(Transacted { revision, held: true, outcomes: Vec::new() });
    Answer::Reply(codec::to_bytes(&reply))
}

#[test]
fn a_read_confirms_only_requests_that_arrived_before_it_began() {
    let node = store();
    let early = confirm(&node);
    let read = node.shared.begin_confirmation().unwrap();
    let late = confirm(&node);
    assert!(!node.shared.finish_confirmation(&read, &Answer::Busy));
    assert!(node.shared.finish_confirmation(&read, &leader_at(1)));
    assert_eq!(early.recv_timeout(PATIENCE), Ok(Ok(())));
    assert!(node.shared.begin_confirmation().is_some(), "confirmed by an earlier read");
    node.shutdown();
    assert_eq!(late.recv_timeout(PATIENCE), Ok(Err(Stale::Stopping)));
}

#[test]
fn a_confirmation_waits_until_the_leaders_revision_is_applied() {
    let node = store();
    let told = confirm(&node);
    let read = node.shared.begin_confirmation().unwrap();
    node.shared.finish_confirmation(&read, &leader_at(20));
    assert!(node.shared.confirmations.is_awaited(), "confirmed while lagging");
    for _ in 0..20 {
        assert!(node.start(Command::OpenSession.to_bytes(), PATIENCE).is_ok());
    }
    assert_eq!(told.recv_timeout(PATIENCE), Ok(Ok(())));
}

#[test]
fn a_diverged_replica_confirms_nothing_and_lends_no_snapshot() {
    let node = store();
    let told = confirm(&node);
    let read = node.shared.begin_confirmation().unwrap();
    node.shared.update(Replica::abandon);
    node.shared.finish_confirmation(&read, &leader_at(1));
    for told in [told, confirm(&node)] {
        assert_eq!(told.recv_timeout(PATIENCE), Ok(Err(Stale::Stopping)));
    }
    let answer = node.ask(&Ask::Fetch { snapshot: 1, offset: 0 }, PATIENCE);
    assert_eq!(answer, Answer::Invalid(Stale::Stopping.refusal()), "a diverged replica lends");
}

#[test]
fn a_node_serves_local_reads_only_between_a_confirmation_and_its_removal() {
    let node = store();
    let told = confirm(&node);
    let floor = node.shared.read_floor();
    assert_eq!(floor, None, "a node serves a state from before its restart");
    let read = node.shared.begin_confirmation().unwrap();
    node.shared.finish_confirmation(&read, &leader_at(1));
    assert_eq!(told.recv_timeout(PATIENCE), Ok(Ok(())));
    assert_eq!(node.shared.read_floor(), Some(0));
    node.shared.lifecycle.note_removal(1000);
    assert_eq!(node.shared.read_floor(), None, "a removed node serves");
    assert!(node.shared.is_removed());
}
