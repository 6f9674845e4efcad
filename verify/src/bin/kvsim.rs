//! Runs simulator seeds and reports the results. See `docs/internals/simulator.md`.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use raftkv_verify::sim::lab::distances::{self as far, Shown, Spread};
use raftkv_verify::sim::moments::{Trial, trials};
use raftkv_verify::sim::{self, Failure, Options, Report, Scenario, Trace};

const USAGE: &str = "\
Simulates one cluster per seed in virtual time, and checks its invariants.

Usage: kvsim [--members | --forks | --overload | --etcd] [--seeds N] [--start SEED] [--threads T]
       kvsim [--members | --forks | --overload | --etcd] --seed SEED    one seed, with a trace
       kvsim --moments [--seeds N] [--start SEED] [--threads T]
       kvsim --moments --seed SEED --at NUMBER
       kvsim --distances [--seeds N]

  --members    change the membership continuously in every run, not only in some
  --forks      restore and recover the cluster, with operator mistakes, and change users
  --overload   send more load than the links, disks and memory can handle
  --etcd       send etcd's requests, and follow them with its watches
  --moments    replace, add or remove a member, and take each node down at each step in turn
  --distances  measure write latency and failover time between continents";

/// The remaining seeds are skipped after this many failures.
const MAX_FAILURES: usize = 10;

struct Arguments {
    seeds: Option<u64>,
    start: u64,
    threads: u64,
    seed: Option<u64>,
    scenario: Scenario,
    /// Set by `--moments`. The inner value is the single trial that `--at` selects.
    moments: Option<Option<usize>>,
    distances: bool,
}

fn main() -> ExitCode {
    let arguments = match parse(std::env::args().skip(1)) {
        Ok(arguments) => arguments,
        Err(problem) => {
            eprintln!("{problem}\n\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    if arguments.distances {
        distances(arguments.seeds.unwrap_or(50));
        return ExitCode::SUCCESS;
    }
    let passed = if let Some(at) = arguments.moments {
        each_moment(&arguments, at)
    } else if let Some(seed) = arguments.seed {
        run_one_seed(seed, arguments.scenario)
    } else {
        std::panic::set_hook(Box::new(|_| {}));
        run_seeds(&arguments)
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Arguments, String> {
    let mut parsed = Arguments {
        seeds: None,
        start: 1,
        threads: 2,
        seed: None,
        scenario: Scenario::Drawn,
        moments: None,
        distances: false,
    };
    while let Some(name) = arguments.next() {
        if name == "--members" {
            parsed.scenario = Scenario::Members;
            continue;
        }
        if name == "--forks" {
            parsed.scenario = Scenario::Forks;
            continue;
        }
        if name == "--overload" {
            parsed.scenario = Scenario::Overload;
            continue;
        }
        if name == "--etcd" {
            parsed.scenario = Scenario::Etcd;
            continue;
        }
        if name == "--distances" {
            parsed.distances = true;
            continue;
        }
        if name == "--moments" {
            parsed.moments = Some(None);
            continue;
        }
        let value = arguments.next().ok_or(format!("{name} needs a value"))?;
        let number = || value.parse().map_err(|_| format!("{value:?} is not a number"));
        match name.as_str() {
            "--seeds" => parsed.seeds = Some(number()?),
            "--start" => parsed.start = number()?,
            "--threads" => parsed.threads = number()?.max(1),
            "--seed" => parsed.seed = Some(number()?),
            "--at" => parsed.moments = Some(Some(number()? as usize)),
            _ => return Err(format!("unknown option {name:?}")),
        }
    }
    Ok(parsed)
}

/// Runs membership changes with a node failure at each step in turn. With `at`, runs only that
/// trial and prints its trace.
fn each_moment(arguments: &Arguments, at: Option<usize>) -> bool {
    std::panic::set_hook(Box::new(|_| {}));
    let first = arguments.seed.unwrap_or(arguments.start);
    let seeds = first..first.saturating_add(arguments.seeds.unwrap_or(1));
    seeds.fold(true, |passed, seed| {
        let trials = match trials_for_three_and_four_nodes(seed) {
            Ok(trials) => trials,
            Err(failure) => {
                println!("seed {seed} FAILED without a node failure: {failure}");
                return false;
            }
        };
        let seed_passed = match at {
            None => all_moments(seed, &trials, arguments.threads),
            Some(at) => trials.get(at).is_some_and(|trial| {
                let played = trial.play(Trace::Print);
                println!("{played:?}");
                played.is_ok()
            }),
        };
        passed && seed_passed
    })
}

fn trials_for_three_and_four_nodes(seed: u64) -> Result<Vec<Trial>, Failure> {
    Ok([trials(3, seed)?, trials(4, seed)?].concat())
}

fn all_moments(seed: u64, trials: &[Trial], threads: u64) -> bool {
    let started = Instant::now();
    let (next, failed) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let work = || {
        while let at = next.fetch_add(1, Ordering::Relaxed)
            && let Some(trial) = trials.get(at)
        {
            if let Err(failure) = trial.play(Trace::Off) {
                println!("seed {seed}: {trial}: FAILED: {failure}");
                println!("  to replay: scripts/sim.sh --moments --seed {seed} --at {at}");
                failed.fetch_add(1, Ordering::Relaxed);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    let (all, failed) = (trials.len(), failed.into_inner());
    let seconds = started.elapsed().as_secs_f64();
    println!("seed {seed}: {} of {all} trials passed in {seconds:.1} s", all - failed);
    failed == 0
}

/// Prints the table in docs/operate/sizing.md, with `seeds` runs per row.
fn distances(seeds: u64) {
    let numbers = "write at the leader, ms | failover, ms | needless elections per minute";
    println!("| nodes | `--election-ms` | {numbers} |");
    println!("| --- | --- | --- | --- | --- |");
    for (is_wide, election_ms) in [(false, 250), (true, 250), (true, 1000)] {
        for nodes in [3, 5, 7] {
            let spread = Spread { nodes, is_wide, election_ms };
            let results: Vec<Shown> = (1..=seeds).map(|seed| far::run(spread, seed)).collect();
            let range = |of: fn(&Shown) -> f64| {
                let mut all: Vec<f64> = results.iter().map(of).collect();
                all.sort_by(f64::total_cmp);
                format!("{:.0} ({:.0})", all[all.len() / 2], all[all.len() - 1])
            };
            let place = if is_wide { far::PLACES[nodes - 1] } else { "one region" };
            let needless: u64 = results.iter().map(|it| it.needless).sum();
            println!(
                "| {nodes}, {}{place} | {election_ms} | {} | {} | {:.1} |",
                if is_wide { "up to " } else { "" },
                range(|it| it.write),
                range(|it| it.outage),
                needless as f64 * 3.0 / seeds as f64
            );
        }
    }
}

/// Runs one seed and prints its trace.
fn run_one_seed(seed: u64, scenario: Scenario) -> bool {
    let trace = Trace::Print;
    let report = sim::run(Options { seed, trace, scenario });
    println!("{:#?}", report.stats);
    match &report.failure {
        None => println!("seed {seed} passed"),
        Some(failure) => println!("seed {seed} FAILED: {failure}"),
    }
    report.failure.is_none()
}

/// Statistics over all seeds.
#[derive(Default)]
struct Total {
    runs: u64,
    failures: Vec<u64>,
    virtual_us: u64,
    operations: u64,
    replies: u64,
    transactions: u64,
    redis: u64,
    scripts: u64,
    unlogged_scripts: u64,
    rounds_on_lost_entries: u64,
    woken: u64,
    watched: u64,
    elections: u64,
    crashes: u64,
    disk_failures: u64,
    hangs: u64,
    snapshots: u64,
    installs: u64,
    cuts: u64,
    wiped: u64,
    self_repairs: u64,
    refused: u64,
    change_requests: u64,
    changes: u64,
    led_after_us: u64,
    occurred: BTreeMap<&'static str, u64>,
}

impl Total {
    fn add(&mut self, report: &Report) {
        let stats = &report.stats;
        self.runs += 1;
        for (what, count) in &report.occurred {
            *self.occurred.entry(what).or_default() += count;
        }
        self.virtual_us += stats.virtual_us;
        self.operations += stats.operations;
        self.replies += stats.replies;
        self.transactions += stats.transactions;
        self.redis += stats.redis;
        self.scripts += stats.scripts;
        self.unlogged_scripts += stats.script_coverage.unlogged;
        self.rounds_on_lost_entries += stats.script_coverage.on_lost_entry;
        self.woken += stats.woken;
        self.watched += stats.watched;
        self.elections += stats.elections;
        self.crashes += stats.crashes;
        self.disk_failures += stats.disk_failures;
        self.hangs += stats.hangs;
        self.snapshots += stats.snapshots;
        self.installs += stats.installs;
        self.cuts += stats.cuts;
        self.wiped += stats.wiped;
        self.self_repairs += stats.self_repairs;
        self.refused += stats.refused;
        self.change_requests += stats.change_requests;
        self.changes += stats.changes;
        self.led_after_us = self.led_after_us.max(stats.led_after_us);
    }
}

fn run_seeds(arguments: &Arguments) -> bool {
    let started = Instant::now();
    let next = AtomicU64::new(arguments.start);
    let end = arguments.start.saturating_add(arguments.seeds.unwrap_or(1000));
    let total = Mutex::new(Total::default());
    let work = || {
        while let seed = next.fetch_add(1, Ordering::Relaxed)
            && seed < end
        {
            let trace = Trace::Off;
            let report = sim::run(Options { seed, trace, scenario: arguments.scenario });
            let mut total = total.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
            total.add(&report);
            if let Some(failure) = report.failure {
                println!("seed {seed} FAILED: {failure}");
                let flag = match arguments.scenario {
                    Scenario::Drawn => "",
                    Scenario::Members => "--members ",
                    Scenario::Forks => "--forks ",
                    Scenario::Overload => "--overload ",
                    Scenario::Etcd => "--etcd ",
                };
                println!("  to replay: scripts/sim.sh {flag}--seed {seed}");
                total.failures.push(seed);
                if total.failures.len() >= MAX_FAILURES {
                    next.store(end, Ordering::Relaxed);
                }
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..arguments.threads {
            scope.spawn(work);
        }
    });
    let total = total.into_inner().unwrap_or_else(|poisoned| poisoned.into_inner());
    summary(&total, started.elapsed().as_secs_f64())
}

fn summary(total: &Total, seconds: f64) -> bool {
    println!(
        "{} of {} seeds passed, {:.1} seeds/s; {:.2} virtual hours in {seconds:.1} s; \
         {} operations, {} with a reply; {}",
        total.runs - total.failures.len() as u64,
        total.runs,
        total.runs as f64 / seconds,
        total.virtual_us as f64 / 3.6e9,
        total.operations,
        total.replies,
        details(total)
    );
    total.failures.is_empty()
}

fn details(total: &Total) -> String {
    if !total.occurred.is_empty() {
        let counts = total.occurred.iter().map(|(what, count)| format!("{what}: {count}"));
        return counts.collect::<Vec<_>>().join("; ");
    }
    format!(
        "{} transactions; {} Redis commands, {} of them scripts, {} of those unlogged; \
         {} evaluations on lost entries; {} blocked clients served; \
         {} watch replies; {} elections; {} crashes; {} disk failures, {} disk hangs; \
         {} snapshots taken, {} installed; {} log compactions; {} data directories lost, \
         {} self-repairs, {} handshakes refused; {} of {} requested membership changes made; \
         a leader within {} ms after the faults",
        total.transactions,
        total.redis,
        total.scripts,
        total.unlogged_scripts,
        total.rounds_on_lost_entries,
        total.woken,
        total.watched,
        total.elections,
        total.crashes,
        total.disk_failures,
        total.hangs,
        total.snapshots,
        total.installs,
        total.cuts,
        total.wiped,
        total.self_repairs,
        total.refused,
        total.changes,
        total.change_requests,
        total.led_after_us / 1000
    )
}
