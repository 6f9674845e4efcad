//! A watch ends only if it has lost an event.

use super::*;
use crate::kv::redis::request::{Job, Request};
use crate::kv::{Maintenance, Quota};

impl Node {
    fn newest() -> Self {
        Self::with(Limits::default().history_bytes, 7)
    }

    /// Replaces the state by its snapshot, which drops what only this node has kept.
    fn install_snapshot(&mut self) {
        let mut bytes = Vec::new();
        Kv::write_snapshot(&self.kv.snapshot(), &mut bytes).unwrap();
        self.kv = self.kv.restore(&mut &bytes[..]).unwrap();
    }
}

#[test]
fn a_new_cluster_can_be_watched_from_revision_1() {
    let mut node = Node::new();
    node.kv = Kv::new(Limits::default());
    node.apply(&Command::Raise { cluster_version: 7 }.to_bytes());
    node.open_session();
    let written = node.put("k", "v");
    assert_eq!(node.watch(key("k", 1)).revisions(), [written]);
}

#[test]
fn quiet_watches_outlast_a_snapshot_but_not_a_compaction() {
    let mut node = Node::with(1 << 20, 7);
    let start = node.put("lock/1", "v") + 1;
    let running = [range("lock/", "lock0", 0), key("k", 0)].map(|it| node.watch(it));
    node.put("k", "v");
    for _ in 0..5 {
        node.put("large", vec![0; 400_000]);
    }
    node.install_snapshot();
    let resumed = [range("lock/", "lock0", start), key("k", start)].map(|it| node.watch(it));
    let deleted = node.transact(vec![delete("lock/1")]);
    node.settle();
    for [quiet, changed] in [running, resumed] {
        assert_eq!(quiet.revisions(), [deleted]);
        assert!(changed.only().canceled);
    }
    node.compact(start + 1);
    assert!(node.watch(key("other", start)).only().canceled);
}

#[test]
fn a_prompt_watcher_gets_a_deletion_that_exceeds_the_history() {
    let mut node = Node::newest();
    for number in 0..20 {
        node.put(&format!("jobs/{number}"), vec![0; 1 << 20]);
    }
    let mut request = range("jobs/", "jobs0", 0);
    request.prev_kv = true;
    let peer = node.watch(request);
    let deleted = node.transact(Vec::from_iter((0..20).map(|it| delete(&format!("jobs/{it}")))));
    node.put("heartbeat", "v");
    node.put("heartbeat", "v");
    node.settle();
    assert_eq!(peer.revisions(), [deleted; 20]);
}

#[test]
fn large_writes_to_a_full_store_end_only_their_own_watches() {
    let mut node = Node::newest();
    node.apply(&Maintenance::MemoryLimit { bytes: Some(1) }.to_bytes());
    node.apply(&Maintenance::Quota(Quota::Unlimited).to_bytes());
    let [small, large] = ["small", "large"].map(|it| node.watch(key(it, 0)));
    let written = node.put("small", "v");
    for _ in 0..8 {
        node.put("large", vec![0; 8 << 20]);
    }
    node.settle();
    assert_eq!(small.revisions(), [written]);
    let ended = large.only();
    assert!(ended.canceled && ended.events.is_empty());
}

#[test]
fn each_redis_write_of_a_revision_is_an_event() {
    let mut node = Node::newest();
    let peer = node.watch(key("n", 0));
    let set = |fill| Job::single(0, vec!["SET".into(), "n".into(), vec![fill; 1 << 20].into()]);
    let request = Request { unix_us: 0, seed: 0, jobs: Vec::from_iter((0..5).map(set)) };
    let numbers = SessionSeq { session: node.session, seq: 1, lowest_unanswered: 1 };
    node.apply(&numbers.command(&request.encode()));
    node.settle();
    let events = peer.only().events.into_iter();
    assert_eq!(Vec::from_iter(events.map(|it| it.kv.unwrap().value[0])), [0, 1, 2, 3, 4]);
}
