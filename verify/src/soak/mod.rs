//! The soak test: injects faults into `kvnode` processes behind proxies, and checks the clients'
//! history with the simulator's checker.
//!
//! The seed determines the plan of a run, but not thread scheduling. At the end all faults are
//! healed: clients must make progress, all nodes must converge, and their data directories must
//! hold the same state. The history is saved so that it can be checked again. See
//! `docs/internals/soak.md` for how to run the test and read its report.

mod accounts;
mod clients;
mod convergence;
mod disk;
mod etcd;
mod history;
mod judge;
mod nemesis;
mod plan;
mod redis;
mod report;
mod testbed;
mod transactions;
mod unsynced_disk;
mod upgrade;
mod workload;

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use raftkv::client::Clerk;
use raftkv::raft::Index;

use accounts::Accounts;
use clients::{Caller, ClerkCaller, CliCaller, History};
use disk::SmallDisk;
use etcd::EtcdCaller;
use history::{Line, Writer};
use nemesis::{Event, Nemesis};
use plan::Plan;
use report::Report;
use testbed::Testbed;
use transactions::{Clients, Note};
pub use unsynced_disk::UnsyncedDisk;
use workload::Keys;

/// The history file in the output directory.
const HISTORY: &str = "history.jsonl";
/// The report file in the output directory.
const REPORT: &str = "report.md";
/// The final comparison fails after this many attempts in which a node lacked the end of the log.
const MAX_COMPARISONS: usize = 3;

/// The programs under test.
#[derive(Clone, Debug)]
pub struct Programs {
    /// The server.
    pub kvnode: PathBuf,
    /// The command line client.
    pub kvcli: PathBuf,
}

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The programs under test.
    pub programs: Programs,
    /// The programs of an older release, to test a rolling upgrade from it.
    pub older: Option<Programs>,
    /// The seed for the faults, the clients and their requests.
    pub seed: u64,
    /// The duration of fault injection. The run lasts longer, because the final checks follow.
    pub seconds: u64,
    /// The output directory. It must be empty, and is created if it is missing.
    pub dir: PathBuf,
}

/// The result of a run.
#[derive(Debug)]
pub struct RunResult {
    /// `Ok` if all checks passed, otherwise a description of the failure.
    pub verdict: Result<(), String>,
    /// The Markdown report, which is also written to the output directory.
    pub report: String,
}

/// Runs one seed. Setting `interrupted` stops the run early.
///
/// # Errors
/// The run could not start, or its files could not be written.
pub fn run(options: &Options, interrupted: &AtomicBool) -> Result<RunResult, String> {
    let plan = match options.older {
        None => Plan::draw(options.seed, options.seconds),
        Some(_) => Plan::upgrade(options.seed, options.seconds),
    };
    let at = |error: std::io::Error| format!("{}: {error}", options.dir.display());
    fs::create_dir_all(&options.dir).map_err(at)?;
    if fs::read_dir(&options.dir).map_err(at)?.next().is_some() {
        return Err(format!("{} is not empty", options.dir.display()));
    }
    let history = History::new(Writer::create(&options.dir.join(HISTORY)).map_err(at)?);
    // Declared before the testbed, so that it is unmounted after the nodes have exited.
    let small = 1 + options.seed % plan.nodes;
    let mount = options.dir.join(format!("node-{small}"));
    fs::create_dir_all(&mount).map_err(at)?;
    let has_faults = options.older.is_none();
    let disk = has_faults.then(|| SmallDisk::mount(&mount, 200 + options.seconds));
    let disk = disk.flatten();
    let (size, bytes) = (plan.nodes, plan.snapshot_log_bytes);
    let testbed = match &options.older {
        None => Testbed::new(&options.programs, &options.dir, size, bytes),
        Some(older) => Testbed::with_older_release(older, &options.dir, size, bytes),
    };
    let mut run = Run {
        options,
        plan,
        etcd_clients: 0..0,
        history,
        keys: Keys::new(),
        notes: Mutex::default(),
        redis: Mutex::default(),
        cli: Mutex::new(0),
        older_cli: Mutex::new(0),
        small_disk: disk.is_some().then_some(small),
        testbed: testbed.map_err(at)?,
        events: Vec::new(),
        stalled_us: 0,
        converged_at: None,
    };
    let result = run.execute(interrupted);
    run.finish(result)
}

/// Checks the history in the output directory of an earlier run. Returns the number of operations.
///
/// # Errors
/// A check failed, or the history could not be read.
pub fn check(dir: &Path) -> Result<usize, String> {
    let lines = history::read(&dir.join(HISTORY)).map_err(|error| error.to_string())?;
    let notes = transactions::read(dir).map_err(|error| error.to_string())?;
    notes.map_or(Ok(()), |notes| transactions::judge(&notes))?;
    let events = redis::read(dir).map_err(|error| error.to_string())?;
    events.map_or(Ok(()), |events| redis::judge(&events))?;
    judge::judge(&lines).map(|()| lines.len())
}

struct Run<'a> {
    options: &'a Options,
    plan: Plan,
    /// The numbers of the etcd clients in the history.
    etcd_clients: Range<usize>,
    history: History,
    keys: Keys,
    /// The observations of the transaction clients.
    notes: Mutex<Vec<Note>>,
    /// The history of the Redis clients.
    redis: Mutex<Vec<crate::sim::redis::Event>>,
    cli: Mutex<u32>,
    older_cli: Mutex<u32>,
    small_disk: Option<u64>,
    testbed: Testbed,
    events: Vec<Event>,
    /// How long the test runner itself was stalled.
    stalled_us: u64,
    /// The applied index at which the nodes converged.
    converged_at: Option<Index>,
}

impl Run<'_> {
    /// Runs the clients and the faults, then compares the nodes. Does not check the history.
    fn execute(&mut self, interrupted: &AtomicBool) -> Result<(), String> {
        let accounts = self.testbed.accounts.clone();
        let mut callers = callers(self.options, &self.plan, &self.testbed, &self.cli)?;
        if let Some(older) = &self.options.older {
            let servers = self.testbed.nodes.addresses().join(",");
            let older = CliCaller::new(
                older.kvcli.clone(),
                servers,
                accounts.shop.clone(),
                &self.older_cli,
            );
            callers.push(Box::new(older));
        }
        self.etcd_clients = callers.len()..callers.len() + etcd::CLIENTS;
        for client in self.etcd_clients.clone() {
            let seed = self.options.seed.wrapping_add(client as u64);
            let caller = EtcdCaller::new(self.testbed.sockets(), accounts.shop.clone(), seed);
            callers.push(Box::new(caller));
        }
        let last_reader = callers.len();
        let (history, keys, plan) = (&self.history, &self.keys, &self.plan);
        let seed = self.options.seed;
        let (servers, sockets) = (self.testbed.routes(), self.testbed.sockets());
        let redis = redis::Clients::new(sockets, accounts.queue, seed, history, &self.redis);
        let mut nemesis = Nemesis {
            testbed: &mut self.testbed,
            history,
            keys,
            client: &self.cli,
            programs: (&self.options.programs, self.options.older.as_ref()),
            small_disk: self.small_disk,
            may_exit: None,
            older_version: None,
            interrupted,
            ran_us: history.now_us(),
            stalled_us: 0,
        };
        nemesis.heal()?;
        if self.options.older.is_none() {
            let added = Accounts::add(&self.options.programs.kvcli, &nemesis.testbed.nodes);
            added.map_err(|error| error.to_string())?;
        }
        let txn_clients =
            Clients::connect(servers, accounts.kubernetes, seed, history, &self.notes)?;
        let result = thread::scope(|scope| {
            scope.spawn(|| txn_clients.work());
            scope.spawn(|| redis.work());
            for (client, mut caller) in callers.into_iter().enumerate() {
                let seed = seed.wrapping_mul(1000).wrapping_add(client as u64);
                scope.spawn(move || clients::run(client, &mut *caller, keys, history, seed));
            }
            let seconds = self.options.seconds;
            let result = inject_faults(&mut nemesis, plan, seconds, &mut self.events);
            history.stop();
            // Heal even after a failure: a frozen client would never exit.
            nemesis.heal().and(result)
        });
        self.stalled_us = nemesis.stalled_us;
        result?;
        redis.read_all()?;
        let clerk = self.last_clerk()?;
        clients::read_all(last_reader, clerk, &self.keys, &self.history)?;
        self.converged_at = Some(self.await_convergence()?);
        self.compare()
    }

    fn last_clerk(&self) -> Result<Clerk, String> {
        let options = raftkv::client::Options {
            deadline: nemesis::PROGRESS_TIMEOUT,
            ..self.testbed.accounts.shop.options(self.options.seed)
        };
        let clerk = Clerk::with_options(self.testbed.nodes.addresses(), options);
        clerk.map_err(|error| error.to_string())
    }

    fn await_convergence(&mut self) -> Result<Index, String> {
        let begun_us = self.history.now_us();
        loop {
            let ids = self.testbed.nodes.ids();
            let statuses = ids.iter().filter_map(|id| self.testbed.status(*id));
            let statuses: Vec<_> = statuses.collect();
            if let Some(index) = convergence::applied_index(&statuses, ids.len()) {
                return Ok(index);
            }
            if self.history.now_us() - begun_us > nemesis::PROGRESS_TIMEOUT.as_micros() as u64 {
                let known = statuses.iter().map(|s| (s.id, s.applied, s.commit, s.last_index));
                return Err(format!(
                    "no convergence within {:?}: (node, applied, committed, last) {:?}",
                    nemesis::PROGRESS_TIMEOUT,
                    known.collect::<Vec<_>>()
                ));
            }
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Checks that all data directories hold the same state. If a node was killed before it synced
    /// the end of its log, restarts the cluster and tries again.
    fn compare(&mut self) -> Result<(), String> {
        for _ in 0..MAX_COMPARISONS {
            if self.compare_digests()? {
                return Ok(());
            }
            let launched = self.testbed.launch_all();
            launched.map_err(|error| error.to_string())?;
            self.converged_at = Some(self.await_convergence()?);
        }
        Err(format!(
            "cannot compare the states: in each of {MAX_COMPARISONS} attempts, a node had not \
             synced the entries that it had applied"
        ))
    }

    /// Returns false if a log ends before the converged index. Uses SIGKILL, because a graceful
    /// shutdown transfers leadership, and the new leader would append to the log.
    fn compare_digests(&mut self) -> Result<bool, String> {
        let ids = self.testbed.nodes.ids();
        let killed = self.testbed.nodes.kill(ids.iter().copied());
        killed.map_err(|error| error.to_string())?;
        let index = self.converged_at.unwrap_or_default();
        let mut digests = Vec::new();
        for id in ids {
            let Some(digest) = convergence::digest(&self.testbed.nodes.data(id), index)? else {
                return Ok(false);
            };
            digests.push((id, digest));
        }
        match digests.windows(2).all(|pair| pair[0].1 == pair[1].1) {
            true => Ok(true),
            false => Err(format!("the states after entry {index} differ: {digests:x?}")),
        }
    }

    fn finish(self, result: Result<(), String>) -> Result<RunResult, String> {
        let lines = self.history.finish().map_err(|error| error.to_string())?;
        let ids = self.testbed.nodes.ids();
        let logs: Vec<String> = ids.iter().map(|id| self.testbed.log(*id)).collect();
        let mut logged = logs.iter().flat_map(|log| log.lines());
        let panicked = logged.find(|line| line.contains("panicked at"));
        let notes = self.notes.into_inner();
        transactions::write(&self.options.dir, &notes).map_err(|error| error.to_string())?;
        let redis = self.redis.into_inner();
        redis::write(&self.options.dir, &redis).map_err(|error| error.to_string())?;
        let etcd = etcd::answers(&lines, &self.etcd_clients);
        let verdict = result
            .and_then(|()| panicked.map_or(Ok(()), |line| Err(line.to_string())))
            .and_then(|()| each_client_was_served(&lines))
            .and_then(|()| transactions::judge(&notes))
            .and_then(|()| redis::judge(&redis))
            .and_then(|()| judge::judge(&lines))
            .and_then(|()| etcd::each_kind_was_answered(&etcd));
        let report = Report {
            options: self.options,
            plan: &self.plan,
            lines: &lines,
            notes: &notes,
            redis: &redis,
            etcd: &etcd,
            events: &self.events,
            stalled_us: self.stalled_us,
            logs: &logs,
            small_disk: self.small_disk,
            converged_at: self.converged_at,
            verdict: &verdict,
        };
        let report = report.to_string();
        let path = self.options.dir.join(REPORT);
        fs::write(&path, &report).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(RunResult { verdict, report })
    }
}

/// Creates the single-key clients. The last one is `kvcli`.
fn callers<'a>(
    options: &Options,
    plan: &Plan,
    testbed: &Testbed,
    cli: &'a Mutex<u32>,
) -> Result<Vec<Box<dyn Caller + 'a>>, String> {
    let mut callers: Vec<Box<dyn Caller>> = Vec::new();
    for client in 0..plan.direct + plan.proxied {
        let servers = match client < plan.direct {
            true => testbed.nodes.addresses(),
            false => testbed.proxied(),
        };
        let seed = options.seed.wrapping_add(client as u64);
        let clerk = Clerk::with_options(servers, testbed.accounts.shop.options(seed));
        callers.push(Box::new(ClerkCaller(clerk.map_err(|error| error.to_string())?)));
    }
    let (program, servers) = (options.programs.kvcli.clone(), testbed.nodes.addresses().join(","));
    let account = testbed.accounts.shop.clone();
    callers.push(Box::new(CliCaller::new(program, servers, account, cli)));
    Ok(callers)
}

/// Injects one fault after another until the time is up.
fn inject_faults(
    nemesis: &mut Nemesis,
    plan: &Plan,
    seconds: u64,
    events: &mut Vec<Event>,
) -> Result<(), String> {
    nemesis.await_progress("after the start")?;
    let end_us = nemesis.history.now_us() + seconds * 1_000_000;
    for fault in &plan.faults {
        // An upgrade always runs to completion.
        let is_upgrade = nemesis.programs.1.is_some();
        if nemesis.history.now_us() >= end_us && !is_upgrade {
            break;
        }
        let event = nemesis.inject(fault);
        events.push(event.map_err(|message| format!("{}: {message}", fault.kind))?);
    }
    nemesis.heal()?;
    nemesis.await_progress("after all faults")
}

fn each_client_was_served(lines: &[Line]) -> Result<(), String> {
    let clients = lines.iter().map(|line| line.client);
    let clients: std::collections::BTreeSet<_> = clients.collect();
    let unserved = clients.into_iter().find(|client| {
        let mut of_this = lines.iter().filter(|line| line.client == *client);
        !of_this.any(|line| line.outcome.is_answer())
    });
    match unserved {
        None => Ok(()),
        Some(client) => Err(format!("client {client} never received an answer")),
    }
}
