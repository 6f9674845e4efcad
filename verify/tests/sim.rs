//! Runs the simulator: all checks must pass, and a seed must reproduce its trace. The mutants that
//! it must detect are in `verify/mutants`. See `docs/internals/simulator.md`.

use std::collections::BTreeMap;
use std::num::NonZero;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use raftkv_verify::sim::moments::trials;
use raftkv_verify::sim::{Options, Report, Scenario, Trace, run};

/// The default time budget for random seeds, in seconds.
const SECONDS: u64 = 150;
/// The minimum number of random seeds.
const MIN_SEEDS: u64 = 400;
/// The number of seeds with frequent membership changes.
const MEMBERS: u64 = 100;
/// The number of seeds with restores and recoveries.
const FORKS: u64 = 150;
/// The number of overload seeds. Only about one in six installs a snapshot.
const OVERLOAD: u64 = 96;
/// The number of seeds with the etcd workload. A key expires in fewer than one in two.
const ETCD: u64 = 80;

/// The events that must each occur at least ten times in the [`FORKS`] seeds.
const FORK_EVENTS: &[&str] = &[
    "backup",
    "restore",
    "restore on four of five",
    "restore beside another backup",
    "restore beside empty nodes",
    "restore beside old nodes",
    "restore beside stopped nodes",
    "same backup twice",
    "recover",
    "recover beside old nodes",
    "recover on two nodes",
    "peer refused",
    "rolled-back directory",
    "diverged replica",
    "quarantine",
    "rebuild",
    "append",
    "Redis push",
    "Redis list kept across a fork",
    "session meets another history",
    "token after a fork",
    "lock taken",
    "guarded write",
    "holder from another history fenced",
    "user change",
    "access granted",
    "access denied",
    "login",
    "login during a slow command",
    "login refused",
    "provisional login",
    "revoked password at a stale node",
];

/// Runs one seed. If a check fails, panics with the command that replays it.
#[track_caller]
fn run_checked(scenario: Scenario, seed: u64) -> Report {
    let report = run(Options { seed, scenario, ..Options::default() });
    if let Some(failure) = &report.failure {
        let flag = match scenario {
            Scenario::Drawn => "",
            Scenario::Members => "--members ",
            Scenario::Forks => "--forks ",
            Scenario::Overload => "--overload ",
            Scenario::Etcd => "--etcd ",
        };
        panic!("seed {seed}: {failure}\nreplay with a trace: scripts/sim.sh {flag}--seed {seed}");
    }
    report
}

/// Runs seeds from 1 on all cores for `RAFTKV_SIM_SECONDS`, but at least [`MIN_SEEDS`] of them.
#[test]
fn safety_and_liveness_hold_under_random_faults() {
    let seconds = std::env::var("RAFTKV_SIM_SECONDS");
    let seconds = seconds.map_or(Ok(SECONDS), |text| text.parse());
    let seconds = seconds.expect("RAFTKV_SIM_SECONDS is a number of seconds");
    let end = Instant::now() + Duration::from_secs(seconds);
    let next = AtomicU64::new(1);
    let work = || {
        let mut reports = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed > MIN_SEEDS && Instant::now() >= end {
                return reports;
            }
            reports.push(run_checked(Scenario::Drawn, seed));
        }
    };
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let reports: Vec<Report> = thread::scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        let joined = threads.into_iter().map(|thread| thread.join());
        let reports = joined.map(|reports| reports.expect("every seed passes"));
        reports.flatten().collect()
    });
    println!("{} seeds passed", reports.len());
    // Guard the coverage: each kind of event must occur often enough.
    let sum = |of: fn(&Report) -> u64| reports.iter().map(of).sum::<u64>();
    let per_hundred = |of| sum(of) * 100 / reports.len() as u64;
    assert!(per_hundred(|report| report.stats.replies) > 10_000);
    assert!(per_hundred(|report| report.stats.transactions) > 1000);
    assert!(per_hundred(|report| report.stats.redis) > 1000);
    assert!(per_hundred(|report| report.stats.scripts) > 200);
    assert!(per_hundred(|report| report.stats.script_coverage.unlogged) > 20);
    assert!(per_hundred(|report| report.stats.script_coverage.condition_false) > 20);
    assert!(per_hundred(|report| report.stats.script_coverage.saw_expiry) > 20);
    assert!(per_hundred(|report| report.stats.script_coverage.failed_after_write) > 20);
    assert!(per_hundred(|report| report.stats.script_coverage.on_lost_entry) > 1);
    assert!(per_hundred(|report| report.stats.early_renewals) > 20);
    assert!(per_hundred(|report| report.stats.woken) > 15);
    assert!(per_hundred(|report| report.stats.watched) > 1000);
    assert!(per_hundred(|report| report.stats.crashes) > 600);
    assert!(per_hundred(|report| report.stats.elections) > 400);
    assert!(per_hundred(|report| report.stats.disk_failures) > 30);
    assert!(per_hundred(|report| report.stats.hangs) > 50);
    assert!(per_hundred(|report| report.stats.waits_for_space) > 10);
    assert!(per_hundred(|report| report.stats.rot_found) > 5);
    assert!(per_hundred(|report| report.stats.rot_repaired) > 2);
    assert!(per_hundred(|report| report.stats.snapshots) > 600);
    assert!(per_hundred(|report| report.stats.installs) > 50);
    assert!(per_hundred(|report| report.stats.cuts) > 80);
    assert!(sum(|report| report.stats.went_back) > 0);
    assert!(per_hundred(|report| report.stats.corrupted) > 100);
    assert!(per_hundred(|report| report.stats.rotted) > 100);
    assert!(per_hundred(|report| report.stats.failed_reads) > 100);
    assert!(per_hundred(|report| report.stats.wiped) > 10);
    assert!(sum(|report| report.stats.self_repairs) > 0);
    assert!(per_hundred(|report| report.stats.admitted) > 100);
    assert!(sum(|report| report.stats.refused) > 0);
    assert!(per_hundred(|report| report.stats.changes) > 100);
    assert!(per_hundred(|report| report.stats.verified) > 300);
    assert!(per_hundred(|report| report.stats.store_full) > 100);
    let latest = reports.iter().map(|report| report.stats.led_after_us).max();
    println!("slowest election after the faults: {} us", latest.unwrap_or(0));
}

#[test]
fn a_founder_rejoins_if_its_id_is_added_with_a_directory_that_it_has_lost() {
    run_checked(Scenario::Drawn, 178_982_222);
}

#[test]
fn a_quorum_converges_without_a_node_that_has_yet_to_replay_a_corrupt_log() {
    run_checked(Scenario::Drawn, 178_981_750);
}

#[test]
fn a_stopped_founder_does_not_count_as_connected_to_the_leader() {
    run_checked(Scenario::Drawn, 271_011_904);
}

#[test]
fn the_live_nodes_stay_a_quorum_when_one_of_two_joining_members_is_promoted() {
    run_checked(Scenario::Drawn, 271_013_056);
}

#[test]
fn the_live_nodes_stay_a_quorum_when_the_founders_are_about_to_be_logged() {
    run_checked(Scenario::Drawn, 128_931_451);
}

#[test]
fn a_founder_is_admitted_soon_after_its_slow_disk_recovers() {
    run_checked(Scenario::Drawn, 487_409_219);
}

#[test]
fn a_renewal_that_is_retried_in_a_full_session_gets_no_wrong_early_reply() {
    run_checked(Scenario::Drawn, 128_935_229);
}

#[test]
fn an_overloaded_cluster_serves_a_reading_script_whose_reply_was_lost() {
    run_checked(Scenario::Overload, 13_540_901);
}

/// See `Plan::focus_on_membership`.
#[test]
fn safety_and_liveness_hold_under_frequent_membership_changes() {
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let next = AtomicU64::new(1);
    let work = || {
        let mut changes = 0;
        while let seed = next.fetch_add(1, Ordering::Relaxed)
            && seed <= MEMBERS
        {
            changes += run_checked(Scenario::Members, seed).stats.changes;
        }
        changes
    };
    let changes: u64 = thread::scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        let joined = threads.into_iter().map(|thread| thread.join());
        joined.map(|changes| changes.expect("every seed passes")).sum()
    });
    // Guard the coverage: the changes must actually happen.
    assert!(changes / MEMBERS > 20, "{changes} membership changes");
}

#[test]
fn safety_holds_across_restores_recoveries_and_operator_mistakes() {
    let mut occurred = BTreeMap::new();
    for seed in 1..=FORKS {
        let report = run_checked(Scenario::Forks, seed);
        for (what, count) in report.occurred {
            *occurred.entry(what).or_insert(0) += count;
        }
    }
    for what in FORK_EVENTS {
        assert!(occurred.get(what) >= Some(&10), "{what}: {occurred:?}");
    }
}

#[test]
fn overloaded_and_full_clusters_keep_their_leader_and_recover() {
    let mut occurred = BTreeMap::new();
    for seed in 1..=OVERLOAD {
        let report = run_checked(Scenario::Overload, seed);
        for (what, count) in report.occurred {
            *occurred.entry(what).or_insert(0) += count;
        }
    }
    // Guard the coverage: each kind of event must occur often enough.
    for what in [
        "refused by the quota",
        "refused by a full disk",
        "snapshot installed",
        "Redis command",
        "script",
    ] {
        assert!(occurred.get(what) >= Some(&3), "{what}: {occurred:?}");
    }
}

#[test]
fn etcd_reads_watches_and_leases_hold_under_random_faults() {
    let mut occurred = BTreeMap::new();
    for seed in 1..=ETCD {
        for (what, count) in run_checked(Scenario::Etcd, seed).occurred {
            *occurred.entry(what).or_insert(0) += count;
        }
    }
    // Guard the coverage: each kind of event must occur often enough.
    for (what, least) in [
        ("write", 1000),
        ("past read", 500),
        ("read compacted", 100),
        ("lease expired", 30),
        ("early renewal", 100),
        ("key expired", 20),
        ("key revoked", 10),
        ("watch created", 1000),
        ("watch event", 3000),
        ("watch progress", 1000),
        ("watch compacted", 50),
        ("snapshot installed", 10),
    ] {
        assert!(occurred.get(what) >= Some(&least), "{what}: {occurred:?}");
    }
}

/// In a cluster of three, a node is replaced, a node is added, or the leader is removed.
/// `scripts/sim.sh --moments` also covers clusters of four.
#[test]
fn a_membership_change_completes_after_a_crash_at_any_point() {
    let trials = trials(3, 1).expect("the changes succeed without a crash");
    assert!(trials.len() > 500, "{} crash points", trials.len());
    let next = AtomicUsize::new(0);
    let work = || {
        while let at = next.fetch_add(1, Ordering::Relaxed)
            && let Some(trial) = trials.get(at)
        {
            if let Err(failure) = trial.play(Trace::Off) {
                let again = "replay with a trace: scripts/sim.sh --moments --seed 1 --at";
                panic!("{trial}: {failure}\n{again} {at}");
            }
        }
    };
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(work);
        }
    });
}

#[test]
fn the_same_seed_gives_the_same_trace_byte_for_byte() {
    let hash = |seed| {
        let trace = Trace::Hash;
        let options = Options {
            seed,
            trace,
            scenario: if seed > 20 { Scenario::Forks } else { Scenario::Drawn },
        };
        run(options).trace_hash
    };
    let first: Vec<u64> = (1..=25).map(hash).collect();
    // In reverse order, to detect state that leaks from one run into the next.
    for seed in (1..=25).rev() {
        assert_eq!(hash(seed), first[seed as usize - 1], "seed {seed}");
    }
    assert_ne!(first[0], first[1]);
}
