//! The counters of `INFO`, for this node's Redis clients. `CONFIG RESETSTAT` clears them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use hdrhistogram::Histogram;
use parking_lot::Mutex;

use super::subcommands;
use crate::kv::redis::table::Spec;
use crate::redis::args::Word;

/// How many error codes are counted separately. Scripts can invent any number of them.
const MAX_ERROR_CODES: usize = 128;
const MAX_CODE_LEN: usize = 32;

/// The error codes that mean that a command was not executed.
#[rustfmt::skip]
const REJECTIONS: [&str; 9] = [
    "CLUSTERDOWN", "LOADING", "MOVED", "NOAUTH", "NOPERM", "OOM", "READONLY", "REDIRECT",
    "TRYAGAIN",
];

/// Identifies a command or a subcommand in the statistics.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Label(u16);

impl Label {
    /// `number` is the command's own.
    pub fn of(spec: &Spec, number: usize, args: &[impl Word]) -> Self {
        let index = subcommands::position(spec, args);
        Self(index.unwrap_or(subcommands::ALL.len() + number) as u16)
    }
}

/// The statistics of one command.
#[derive(Clone, Default)]
pub struct Calls {
    pub executed: u64,
    /// The executed calls that returned an error.
    pub failed: u64,
    pub rejected: u64,
    pub micros: u64,
    /// In microseconds. `None` until a latency is tracked.
    pub latencies: Option<Box<Histogram<u64>>>,
}

/// How long a command took, from dispatch to reply.
#[derive(Clone, Copy)]
pub struct Timing {
    /// The time of its whole batch, for which the client has waited.
    pub waited_us: u64,
    /// The part of that time that is charged to the command at once.
    pub share_us: u64,
}

#[derive(Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, count: u64) {
        if count > 0 {
            self.0.fetch_add(count, Relaxed);
        }
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

#[derive(Default)]
pub struct Stats {
    /// By [`Label`]. An unused number has an empty name.
    commands: Vec<(&'static str, Mutex<Calls>)>,
    errors: Mutex<BTreeMap<String, u64>>,
    skips_latencies: AtomicBool,
    /// Those that `INFO latencystats` shows.
    pub percentiles: Mutex<Vec<f64>>,
    /// The store's counters at the last reset, by the names of their gauges.
    baselines: Mutex<BTreeMap<&'static str, u64>>,
    pub error_replies: Counter,
    pub hits: Counter,
    pub misses: Counter,
    pub connections: Counter,
    pub rejected_connections: Counter,
    pub denied_logins: Counter,
    pub denied_commands: Counter,
    pub denied_keys: Counter,
    pub denied_channels: Counter,
    pub input_bytes: Counter,
    pub output_bytes: Arc<AtomicU64>,
}

impl Stats {
    /// Takes the number and the name of each command.
    pub fn new(commands: impl Iterator<Item = (usize, &'static str)>) -> Self {
        let mut names: Vec<_> = subcommands::ALL.iter().map(|subcommand| subcommand.name).collect();
        for (number, name) in commands {
            let index = subcommands::ALL.len() + number;
            names.resize(names.len().max(index + 1), "");
            names[index] = name;
        }

        Self {
            commands: names.into_iter().map(|name| (name, Mutex::default())).collect(),
            percentiles: Mutex::new(vec![50.0, 99.0, 99.9]),
            ..Self::default()
        }
    }

    pub fn name(&self, label: Label) -> &'static str {
        self.commands[usize::from(label.0)].0
    }

    /// Counts `count` executed calls, of which none or all have `failed`.
    pub fn count_calls(&self, label: Label, count: u64, failed: bool, timing: Timing) {
        let mut calls = self.commands[usize::from(label.0)].1.lock();
        calls.executed += count;
        calls.failed += count * u64::from(failed);
        calls.micros += count * timing.share_us;
        if self.tracks_latencies() {
            let new = || Box::new(Histogram::new(2).expect("two digits are a valid precision"));
            // The histogram grows as needed, so recording does not fail.
            let _ = calls.latencies.get_or_insert_with(new).record_n(timing.waited_us, count);
        }
    }

    pub fn add_time(&self, label: Label, micros: u64) {
        self.commands[usize::from(label.0)].1.lock().micros += micros;
    }

    pub fn count_rejection(&self, label: Label) {
        self.commands[usize::from(label.0)].1.lock().rejected += 1;
    }

    /// Counts an error reply. Returns whether it says that the command was not executed.
    pub fn count_error(&self, text: &str) -> bool {
        self.error_replies.add(1);

        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-';
        let is_code =
            |word: &&str| (1..=MAX_CODE_LEN).contains(&word.len()) && word.bytes().all(is_plain);
        let code = text.split(' ').next().filter(is_code).unwrap_or("ERR");

        let mut errors = self.errors.lock();
        if let Some(count) = errors.get_mut(code) {
            *count += 1;
        } else if errors.len() < MAX_ERROR_CODES {
            errors.insert(code.into(), 1);
        }
        REJECTIONS.contains(&code)
    }

    pub fn count_lookups(&self, (hits, misses): (u64, u64)) {
        self.hits.add(hits);
        self.misses.add(misses);
    }

    pub fn tracks_latencies(&self) -> bool {
        !self.skips_latencies.load(Relaxed)
    }

    pub fn track_latencies(&self, is_on: bool) {
        self.skips_latencies.store(!is_on, Relaxed);
    }

    /// Maps each command that was called, and returns the results by name.
    pub fn commands<T>(
        &self,
        map: impl Fn(&str, &Calls) -> Option<T>,
    ) -> BTreeMap<&'static str, T> {
        let found = self.commands.iter().filter_map(|(name, calls)| {
            let calls = calls.lock();
            let is_called = calls.executed + calls.rejected > 0;
            Some((*name, is_called.then(|| map(name, &calls))??))
        });
        found.collect()
    }

    pub fn executed(&self) -> u64 {
        self.commands.iter().map(|(_, calls)| calls.lock().executed).sum()
    }

    /// The number of error replies by their code.
    pub fn errors(&self) -> BTreeMap<String, u64> {
        self.errors.lock().clone()
    }

    /// How much a counter of the store has grown since the last reset.
    pub fn since_reset(&self, gauge: &str, value: u64) -> u64 {
        let baseline = self.baselines.lock().get(gauge).copied().unwrap_or(0);
        // The store's counters restart when it installs a snapshot.
        value.checked_sub(baseline).unwrap_or(value)
    }

    /// Clears all counters. `baselines` has the current values of the store's.
    pub fn reset(&self, baselines: BTreeMap<&'static str, u64>) {
        for (_, calls) in &self.commands {
            *calls.lock() = Calls::default();
        }
        self.errors.lock().clear();
        *self.baselines.lock() = baselines;
        self.output_bytes.store(0, Relaxed);

        for counter in [
            &self.error_replies,
            &self.hits,
            &self.misses,
            &self.connections,
            &self.rejected_connections,
            &self.denied_logins,
            &self.denied_commands,
            &self.denied_keys,
            &self.denied_channels,
            &self.input_bytes,
        ] {
            counter.0.store(0, Relaxed);
        }
    }
}
