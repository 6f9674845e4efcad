//! Measures a request, and checks its cost against the budget.

use std::collections::BTreeMap;
use std::env;
use std::hint::black_box;
use std::sync::LazyLock;
use std::time::Duration;

use raftkv::testkit::budget::{MAX_WORK, charged_work};
use rustix::time::{ClockId, clock_gettime};

pub const MIB: u64 = 1 << 20;
/// The memory budget of a cluster whose smallest node has up to 512 MiB.
pub const MEMORY: u64 = 64 * MIB;
/// Memory outside the budget: the buffer of a 16 MiB reply, while its capacity doubles.
const REPLY_BUFFER: u64 = 48 * MIB;

/// Converts [`reference_time`] to budget steps. A step is about a nanosecond, and the reference
/// workload takes about 75 ms on an idle AMD EPYC server.
const REFERENCE_STEPS: u64 = 75_000_000;
/// A request may take this many times the CPU time that its steps stand for. The margin absorbs
/// noise; a loop that charges no steps exceeds the margin by far. A debug build slows the store
/// much more than the reference workload, and so needs a larger factor.
const SLOWDOWN: u64 = if cfg!(debug_assertions) { 40 } else { 5 };
/// The uncharged work allowed per byte of the request, which is decoded several times, and per byte
/// of the data, which may be copied or freed once.
const WORK_PER_REQUEST_BYTE: u64 = 8;
const WORK_PER_DATA_BYTE: u64 = 1;

pub fn is_full() -> bool {
    env::var_os("RAFTKV_BUDGET_FULL").is_some()
}

pub fn max_work() -> u64 {
    if is_full() { MAX_WORK } else { MAX_WORK / 100 }
}

pub fn is_selected(case: &str) -> bool {
    env::var("RAFTKV_BUDGET_ONLY")
        .map_or(true, |names| names.split(',').any(|name| case.starts_with(name)))
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// The peak of the allocated bytes.
    pub memory: u64,
    pub cpu: Duration,
    /// The steps that the store has charged.
    pub work: u64,
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap()
}

pub fn measure<T>(run: impl FnOnce() -> T) -> (T, Cost) {
    let (mut result, mut work, start) = (None, 0, cpu_time());
    let memory = allocation_counter::measure(|| work = charged_work(|| result = Some(run())));
    let cost = Cost { memory: memory.bytes_max, cpu: cpu_time() - start, work };
    (result.unwrap(), cost)
}

/// Measures this machine's speed: the CPU time to fill and clone a fixed `BTreeMap`.
///
/// CPU limits are multiples of this time, because a limit in nanoseconds would fail correct code on
/// a slow machine. The workload must not call the store: a slower store would raise its own limits.
fn reference_time() -> Duration {
    let workload = || {
        let keys = (0..50_000_u32).map(|it| it.wrapping_mul(2_654_435_761).to_be_bytes());
        let mut map = BTreeMap::new();
        map.extend(keys.map(|key| (key.to_vec(), key.to_vec())));
        black_box(map.clone());
    };
    (0..3).map(|_| measure(workload).1.cpu).min().unwrap()
}

/// The bytes that a request's cost may depend on besides the budget.
#[derive(Clone, Copy)]
pub struct Sizes {
    pub request: u64,
    /// The data that the request may replace. The old version stays until the request ends.
    pub data: u64,
}

impl Sizes {
    fn most_memory(self) -> u64 {
        MEMORY + REPLY_BUFFER + 2 * self.request + self.data
    }

    /// The CPU time of `cost` as a fraction of its limit.
    fn cpu_share(self, cost: Cost, reference: Duration) -> f64 {
        let uncharged = WORK_PER_REQUEST_BYTE * self.request + WORK_PER_DATA_BYTE * self.data;
        let steps = SLOWDOWN * (cost.work.min(max_work()) + uncharged + 1_000_000);
        cost.cpu.div_duration_f64(reference) * REFERENCE_STEPS as f64 / steps as f64
    }
}

#[derive(Default)]
pub struct Report {
    costs: Vec<(String, Cost)>,
    /// The largest fraction of its CPU limit that a request has used, and that request.
    closest: (f64, String),
    failures: Vec<String>,
}

impl Report {
    /// Runs a request, and records a failure if the request exceeds its CPU or memory limit.
    ///
    /// Other processes inflate a thread's CPU time, which could fail a correct request. So a
    /// request over the CPU limit is timed up to three more times, each against a new
    /// [`reference_time`].
    pub fn judge<T>(&mut self, name: String, sizes: Sizes, run: impl Fn() -> T) -> (T, Cost) {
        static FIRST_REFERENCE: LazyLock<Duration> = LazyLock::new(reference_time);
        let (result, mut cost) = measure(&run);
        let mut share = sizes.cpu_share(cost, *FIRST_REFERENCE);
        for _ in 0..3 {
            if share > 1.0 {
                cost.cpu = measure(&run).1.cpu;
                share = sizes.cpu_share(cost, reference_time());
            }
        }
        if share > 1.0 {
            self.fail(format!("{name}: too much CPU time, {share:.1} times the limit: {cost:?}"));
        }
        if share > self.closest.0 {
            self.closest = (share, name.clone());
        }
        self.judge_memory(name, sizes, cost);
        (result, cost)
    }

    pub fn judge_memory(&mut self, name: String, sizes: Sizes, cost: Cost) {
        if cost.memory > sizes.most_memory() {
            self.fail(format!("{name}: too much memory: {cost:?}"));
        }
        self.costs.push((name, cost));
    }

    pub fn fail(&mut self, failure: String) {
        self.failures.push(failure);
    }

    pub fn finish(mut self) {
        println!("{} requests. The worst:", self.costs.len());
        let measures: [fn(&Cost) -> u128; 3] = [
            |cost| cost.memory.into(),
            |cost| cost.cpu.as_nanos(),
            |cost| 1000 * cost.cpu.as_nanos() / u128::from(cost.work + 50_000_000),
        ];
        for measure in measures {
            self.costs.sort_by_key(|(_, cost)| measure(cost));
            for (name, Cost { memory, cpu, work }) in self.costs.iter().rev().take(4) {
                let (memory, work) = (memory / MIB, Duration::from_nanos(*work));
                println!("{memory:4} MiB, {cpu:9.1?} of CPU, {work:9.1?} charged: {name}");
            }
        }
        let (share, name) = &self.closest;
        if *share > 0.0 {
            println!("At most {:.0} % of the CPU limit: {name}", 100.0 * share);
        }
        assert!(self.failures.is_empty(), "{}", self.failures.join("\n"));
    }
}
