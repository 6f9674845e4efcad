//! `kill -9`: nothing that was acknowledged is lost, and nothing happens twice.

use std::hash::{BuildHasher, RandomState};
use std::thread;

use bytes::Bytes;
use raftkv::embed;

use super::load::Load;
use crate::common::processes::Cluster;
use crate::common::scaled;
use crate::common::subject::{Bank, BankMachine};

/// A number below `bound`, another one in each run: where in its work a node is hit must differ.
/// It is printed for a failure's report. A seed would not repeat the timing of real processes.
fn chance(bound: u64) -> usize {
    let number = RandomState::new().hash_one(bound) % bound;
    println!("drew {number} of {bound}");
    number as usize
}

#[test]
fn acknowledged_writes_outlive_a_crash_of_all_nodes_under_load() {
    let mut cluster = Cluster::start(3);
    for _ in 0..scaled(1, 3) {
        let load = Load::start(&cluster, 4);
        load.await_more(20 + chance(200));
        cluster.kill(1..=3).unwrap();
        cluster.restart(1..=3).unwrap();
        // The clients retry the requests that were in flight, and continue.
        load.await_more(20);
        let expected = load.stop();
        cluster.kill(1..=3).unwrap();
        cluster.restart(1..=3).unwrap();
        expected.check(&cluster.clerk());
        clear(&cluster);
    }
}

#[test]
fn each_deposit_counts_once_when_all_nodes_of_the_bank_crash() {
    let mut cluster = Cluster::of::<BankMachine>(3, &[]);
    let bank = embed::Client::<Bank>::from(cluster.clerk());
    let (sender, balances) = crossbeam::channel::bounded(1000);
    let depositor = thread::spawn(move || {
        let deposit = ("ann".to_string(), Bytes::new());
        for expected in 1.. {
            assert_eq!(bank.apply(&deposit), Ok(expected));
            if sender.send(expected).is_err() {
                break;
            }
        }
    });
    for _ in 0..3 {
        balances.iter().nth(20 + chance(200)).unwrap();
        cluster.kill(1..=3).unwrap();
        balances.try_iter().for_each(drop);
        cluster.restart(1..=3).unwrap();
    }
    balances.iter().nth(20).unwrap();
    drop(balances);
    depositor.join().unwrap();
}

/// The next round begins with nothing.
fn clear(cluster: &Cluster) {
    let clerk = cluster.clerk();
    for client in 0..4 {
        assert_eq!(clerk.delete(format!("key-{client}")), Ok(true));
    }
}

#[test]
fn killing_the_leader_under_load_loses_no_write() {
    let mut cluster = Cluster::start(3);
    let load = Load::start(&cluster, 4);
    for _ in 0..scaled(1, 3) {
        let leader = cluster.leader();
        load.await_more(20 + chance(100));
        cluster.kill([leader]).unwrap();
        load.await_more(50);
        cluster.restart([leader]).unwrap();
        load.await_more(20);
    }
    let expected = load.stop();
    expected.check(&cluster.clerk());
}
