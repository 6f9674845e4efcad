//! Scripts and scans cause no election however long they take. These tests hold one at the leader,
//! and require the leader to exchange messages with its followers meanwhile.

use crossbeam::channel::{Receiver, Sender, bounded};
use raftkv::node::{Config, Node};
use raftkv::raft::Raft;
use raftkv::wire::client::{Answer, Ask, Response};

use super::probe::{Probe, SCAN, SCRIPT};
use crate::common::native::Raw;
use crate::common::{Nodes, PATIENCE, steady, wait_until};

struct Held {
    /// Ends one script or scan. It is dropped before the nodes, which could not stop otherwise.
    release: Sender<()>,
    begun: Receiver<()>,
    cluster: Nodes<Probe<true>>,
    leader: usize,
}

impl Held {
    fn start() -> Self {
        let (release, released) = bounded(0);
        let (begins, begun) = bounded(1);
        let machine = Probe::with_long_work(move || {
            let _ = begins.send(());
            let _ = released.recv();
        });
        let adjust = |config: &mut Config| {
            steady(config);
            config.hosts.clear();
            config.max_request_time = PATIENCE;
        };
        let cluster = Nodes::start_as(3, adjust, |config| Node::start(config, machine.clone()));
        let leader = cluster.leader();
        // After this, only the test's commands enter the log.
        wait_until("the members are not logged", || {
            cluster.nodes[leader].with_raft(|raft| {
                let members = &raft.configuration().configuration;
                let is_logged = members.members().iter().all(|it| it.folder.is_some());
                is_logged && !members.is_joint() && raft.applied_index() == raft.last().index
            })
        });
        Self {
            release,
            begun,
            cluster,
            leader,
        }
    }

    fn send(&self, ask: Ask) -> Raw {
        let mut client = Raw::open(self.cluster.address(self.leader));
        client.send_within(ask, PATIENCE.as_millis() as u32);
        client
    }

    /// Waits until a script or a scan has begun, and the leader's heartbeat timer has run since.
    fn wait_for_work(&self) {
        self.begun.recv_timeout(PATIENCE).expect("the work begins");
        let leader = &self.cluster.nodes[self.leader];
        let before = leader.ticks();
        wait_until("the leader does not tick", || leader.ticks() > before + 5);
    }
}

#[track_caller]
fn assert_replied(mut client: Raw) {
    let answer = client.receive::<Response>().answer;
    assert!(matches!(answer, Answer::Reply(_)), "{answer:?}");
}

#[test]
fn heartbeat_rounds_complete_while_a_script_runs() {
    let held = Held::start();
    let script = held.send(Ask::Submit(SCRIPT.into()));
    held.wait_for_work();
    // Each read needs a heartbeat round of its own.
    for _ in 0..3 {
        assert_replied(held.send(Ask::Query("get".into())));
    }
    held.release.send(()).unwrap();
    assert_replied(script);
}

#[test]
fn a_write_is_committed_during_a_scan_and_waits_for_at_most_one_more() {
    let held = Held::start();
    let _scans = [(); 8].map(|()| held.send(Ask::Query(SCAN.into())));
    held.wait_for_work();
    let nodes = &held.cluster.nodes;
    let before = nodes[held.leader].with_raft(Raft::last).index;
    let write = held.send(Ask::Submit("put".into()));
    wait_until("nothing is committed during a scan", || {
        nodes.iter().all(|it| it.with_raft(Raft::commit) > before)
    });
    for _ in 0..2 {
        held.release.send(()).unwrap();
        held.wait_for_work();
    }
    assert_replied(write);
}
