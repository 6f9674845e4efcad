//! How long a write may wait, and what must cause no election, with the default timeouts. Virtual
//! time makes the limits independent of the machine, so they hold for every write.

use std::time::Duration;

use raftkv::kv::Op;
use raftkv::raft::{Raft, RoleName};
use raftkv_verify::course::Procedures;
use raftkv_verify::sim::lab::{Every, Lab, Setup};
use raftkv_verify::sim::moments::{Changed, Trial};
use raftkv_verify::sim::{Action, Time, Trace};

const MS: Time = 1000;
/// A write that waits only for syncs, which take 5 ms on average.
const UNDISTURBED: Time = 100 * MS;
/// The shortest election timeout.
const ELECTION: Time = 250 * MS;
const SEEDS: u64 = if cfg!(debug_assertions) { 1 } else { 3 };

/// Runs a test from each seed, with three servers and a client that has found this leader.
fn with_leader(test: impl Fn(&mut Lab, usize)) {
    for seed in 1..=SEEDS {
        println!("seed {seed}");
        let mut lab = Lab::new(Setup { seed, servers: 3, clients: 1, trace: Trace::Off });
        let leader = lab.check_one_leader();
        write(&mut lab, 1000 * MS, |_| {});
        test(&mut lab, leader);
    }
}

/// Writes a new key, and requires the reply within `limit`. Calls `meanwhile` after each event.
#[track_caller]
fn write(lab: &mut Lab, limit: Time, mut meanwhile: impl FnMut(&mut Lab)) {
    let key = lab.now().to_string().into();
    let value = (0..200).map(|_| lab.below(256) as u8).collect();
    let call = lab.begin(0, Action::Execute(Op::Put { key, value }));
    let is_answered = lab.run_until(Duration::from_micros(limit), |lab| {
        meanwhile(lab);
        lab.record(call).reply().is_some()
    });
    assert!(is_answered, "a write waits for {} ms", limit / MS);
}

#[test]
fn delays_of_75_ms_with_jitter_cause_no_elections() {
    let jitter = |lab: &mut Lab| {
        for link in 0..9 {
            let delay = Duration::from_millis(25 + lab.below(101));
            lab.set_delay(link / 3, link % 3, delay);
        }
    };
    with_leader(|lab, _| {
        let term = lab.check_terms();
        for _ in 0..60 {
            write(lab, 2 * 125 * MS + UNDISTURBED, jitter);
        }
        assert_eq!(lab.check_terms(), term, "there was an election");
    });
}

#[test]
fn no_write_waits_for_the_hung_disk_of_a_follower() {
    with_leader(|lab, leader| {
        let term = lab.check_terms();
        lab.hang_disk((leader + 1) % 3);
        // The node reports its disk as hung after a second.
        let end = lab.after(Duration::from_secs(3));
        while lab.now() < end {
            write(lab, UNDISTURBED, |_| {});
        }
        assert_eq!(lab.check_terms(), term, "there was an election");
    });
}

#[test]
fn no_write_waits_for_a_snapshot_on_a_slow_link() {
    with_leader(|lab, leader| {
        let term = lab.check_terms();
        let slow = (leader + 1) % 3;
        lab.crash(slow);
        lab.snapshot(Every::Entries(50));
        for _ in 0..200 {
            write(lab, UNDISTURBED, |_| {});
        }
        lab.limit_bandwidth(slow, 30_000);
        lab.start(slow);
        let began = lab.now();
        while lab.installs() == 0 {
            write(lab, UNDISTURBED, |_| {});
        }
        assert!(lab.now() - began > 4 * ELECTION, "the link is not slow");
        assert_eq!(lab.check_terms(), term, "there was an election");
    });
}

#[test]
fn no_write_waits_for_an_election_timeout_when_the_leader_stops() {
    with_leader(|lab, leader| {
        lab.resign(leader);
        for _ in 0..20 {
            write(lab, ELECTION, |lab| {
                if lab.with_raft(leader, Raft::role) == Some(RoleName::Follower) {
                    lab.stop(leader);
                }
            });
        }
        assert!(!lab.is_up(leader), "the leader stays");
    });
}

#[test]
fn no_operation_waits_for_an_election_timeout_while_members_change() {
    for seed in 1..=SEEDS {
        for changed in [Changed::Added, Changed::Replaced, Changed::Removed] {
            let trial = Trial { nodes: 3, changed, seed, crash: None };
            let slowest = trial.slowest_operation();
            let slowest = slowest.unwrap_or_else(|failure| panic!("{trial:?}: {failure}"));
            assert!(slowest < ELECTION, "{trial:?}: {} ms", slowest / MS);
        }
    }
}
