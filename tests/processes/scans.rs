//! Reads with large answers, many at once.

use std::thread;

use raftkv::client::Clerk;
use raftkv::kv::Scan;
use raftkv::raft::Term;

use super::load::Load;
use crate::common::processes::Cluster;

/// How many clients scan at once.
const SCANS: usize = 40;
/// How many pages each of them reads.
const PAGES: usize = 4;

fn highest_term(clerk: &Clerk) -> Option<Term> {
    let told = clerk.status().into_iter();
    told.filter_map(|server| Some(server.result.ok()?.term)).max()
}

/// The thread that answers heartbeats also reads what clients ask. It must leave large answers to
/// another one, and they must not keep a writer from its turn. `node::long_work` checks that order.
#[test]
fn many_scans_at_once_depose_no_leader_and_stop_no_writer() {
    let cluster = Cluster::steady(3, &[]);
    let filled = cluster.run(&["bench", "--prefill", "-c", "64", "-k", "5k", "-n", "1", "-w", "0"]);
    assert!(filled.status.success(), "{filled:?}");
    let clerk = cluster.clerk();
    let load = Load::start(&cluster, 1);
    load.await_more(10);
    let before = highest_term(&clerk);
    thread::scope(|scope| {
        for _ in 0..SCANS {
            scope.spawn(|| {
                let clerk = cluster.clerk();
                for _ in 0..PAGES {
                    let page = clerk.scan(Scan::prefix("b")).unwrap();
                    assert_eq!(page.items.len(), 5000);
                }
            });
        }
        load.await_more(10);
    });
    load.await_more(10);
    assert_eq!(highest_term(&clerk), before, "there was an election");
    let written = load.stop();
    written.check(&clerk);
    written.check_no_stall();
}
