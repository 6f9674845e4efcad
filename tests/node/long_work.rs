//! Scripts and scans cause no election however long they take. These tests hold one at the leader,
//! and require the leader to exchange messages with its followers meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use raftkv::node::{Config, Node};
use raftkv::raft::Raft;
use raftkv::wire::client::{Answer, Ask, Response};

use super::probe::{Probe, SCAN, SCRIPT};
use crate::common::native::Raw;
use crate::common::{Nodes, PATIENCE, steady, wait_until};

const TIMEOUT_MS: u32 = PATIENCE.as_millis() as u32;

struct Held {
    /// Ends one script or scan. It is dropped before the nodes, which could not stop otherwise.
    release: Sender<()>,
    begun: Receiver<()>,
    /// Set if a script or scan stopped waiting for `release`. Work that wrongly holds the leader's
    /// lock blocks the test before the release, so only this timeout turns the hang into a failure.
    has_timed_out: Arc<AtomicBool>,
    cluster: Nodes<Probe<true>>,
    leader: usize,
}

impl Held {
    fn start() -> Self {
        let (release, released) = bounded(0);
        let (begins, begun) = bounded(1);
        let has_timed_out = Arc::new(AtomicBool::new(false));
        let times_out = has_timed_out.clone();
        let machine = Probe::with_long_work(move || {
            let _ = begins.send(());
            if released.recv_timeout(2 * PATIENCE) == Err(RecvTimeoutError::Timeout) {
                times_out.store(true, Ordering::SeqCst);
            }
        });
        let adjust = |config: &mut Config| {
            steady(config);
            config.max_request_time = PATIENCE;
        };
        let cluster = Nodes::of_machines(3, adjust, |config| Node::start(config, machine.clone()));
        let leader = cluster.leader();
        // After this, only the test's commands enter the log.
        wait_until("the members are not logged", || {
            cluster.nodes[leader].with_raft(|raft| {
                let members = &raft.configuration().configuration;
                let is_logged = members.members().iter().all(|it| it.dir.is_some());
                is_logged && !members.is_joint() && raft.applied_index() == raft.last().index
            })
        });
        Self { release, begun, has_timed_out, cluster, leader }
    }

    fn connect(&self) -> Raw {
        Raw::open(self.cluster.address(self.leader))
    }

    fn send(&self, ask: Ask) -> Raw {
        let mut client = self.connect();
        client.send_within(ask, TIMEOUT_MS);
        client
    }

    /// Waits until a script or a scan has begun, and the leader's heartbeat timer has run since.
    fn wait_for_work(&self) {
        self.begun.recv_timeout(PATIENCE).expect("the work begins");
        let leader = &self.cluster.nodes[self.leader];
        let before = leader.ticks();
        wait_until("the leader does not tick", || leader.ticks() > before + 5);
        let has_waited = self.has_timed_out.load(Ordering::SeqCst);
        assert!(!has_waited, "the leader ticks only after the work");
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
    let [first, second, mut scans @ ..] = [(); 10].map(|()| held.connect());
    for client in &mut scans {
        client.send_within(Ask::Query(SCAN.into()), TIMEOUT_MS);
    }
    held.wait_for_work();
    let nodes = &held.cluster.nodes;
    // Only by the second write are all the waiting scans known to be large.
    for mut write in [first, second] {
        let before = nodes[held.leader].with_raft(Raft::last).index;
        write.send_within(Ask::Submit("put".into()), TIMEOUT_MS);
        wait_until("nothing is committed during a scan", || {
            nodes.iter().all(|it| it.with_raft(Raft::commit) > before)
        });
        for _ in 0..2 {
            held.release.send(()).unwrap();
            held.wait_for_work();
        }
        assert_replied(write);
    }
}
