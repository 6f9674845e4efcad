//! A leader learns over TCP which followers can serve.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use crate::kv::{Kv, Limits};
use crate::node::{Config, Node};
use crate::storage::{Disk, SimDisk};
use crate::testkit::free_addresses;

#[test]
fn a_leader_takes_a_follower_as_replaying_until_it_has_applied_the_log() {
    let addresses = free_addresses(3).unwrap();
    let start = |id| {
        let members = (1..).zip(addresses.iter().map(ToString::to_string));
        let mut config = Config::new(id, members, "in memory");
        if id != 1 {
            config.timing.election = Duration::from_secs(600);
        }
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(id));
        Node::serve(config, Kv::new(Limits::default()), &disk).unwrap()
    };
    let await_that = |what, holds: &dyn Fn() -> bool| {
        let began = Instant::now();
        while !holds() {
            assert!(began.elapsed() < Duration::from_secs(60), "{what}");
            thread::sleep(Duration::from_millis(5));
        }
    };
    let followers = [2, 3].map(start);
    // Node 2 applies nothing while its machine is locked. The leader asks it before node 3.
    let leader = followers[0].with_machine(|_| {
        let leader = start(1);
        await_that("the leader does not tell its followers apart", &|| {
            leader.with_raft(|raft| {
                raft.commit() > 2 && raft.is_replaying(2) && !raft.is_replaying(3)
            })
        });
        leader
    });
    await_that("node 2 counts as replaying", &|| !leader.with_raft(|raft| raft.is_replaying(2)));
}
