//! `kvcli import --follow`: keeps up with a source after the copy, and compares both sides at the
//! end.
//!
//! Each source has a stream of changes with a position. Changes are applied in order, in requests
//! that the session executes exactly once. The import ends if the outcome of one stays unknown.

mod backlog;
pub(super) mod etcd;
mod etcd_watch;
pub(super) mod redis;
mod redis_commands;
mod redis_comparison;
mod redis_forms;
mod replication;
mod withdrawal;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::sink::Report;
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::Key;
use crate::client::{Clerk, Options};

/// How long either side may be unreachable.
const MAX_OUTAGE: Duration = Duration::from_secs(60);
/// How long a step waits for a change.
const POLL: Duration = Duration::from_millis(20);
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How many differing keys are named.
const MAX_NAMED: u64 = 100;

/// When following ends, besides on a signal.
#[derive(Clone, Copy)]
pub struct Until {
    /// After this time without a change.
    pub idle: Option<Duration>,
}

/// The result of following.
#[derive(Debug)]
pub struct Followed {
    pub changes: u64,
    /// From the request to end until all changes were applied.
    pub catch_up: Duration,
    pub compared: u64,
    pub differing: u64,
    /// Whether clients wrote to the source after the request to end.
    pub is_source_busy: bool,
}

impl Followed {
    pub fn is_equal(&self) -> bool {
        self.differing == 0 && !self.is_source_busy
    }
}

/// What a source has applied so far.
#[derive(Clone, Copy, Default)]
struct Progress {
    position: u64,
    changes: u64,
    /// The changes that cannot be an expiry.
    writes: u64,
}

trait Source {
    /// What positions count.
    const UNIT: &'static str;

    fn progress(&self) -> Progress;

    /// The position of the source's latest change.
    fn head(&mut self) -> Result<u64, Failure>;

    /// Applies one batch of changes, or waits for [`POLL`].
    fn step(&mut self) -> Result<(), Failure>;

    fn compare(&mut self, comparison: &mut Comparison) -> Result<(), Failure>;

    /// Applies all changes that the source has made by now.
    fn catch_up(&mut self) -> Result<(), Failure> {
        let (head, mut advanced) = (self.head()?, Instant::now());
        while let before @ Progress { position, .. } = self.progress()
            && position < head
        {
            self.step()?;
            if self.progress().position > before.position {
                advanced = Instant::now();
            } else if advanced.elapsed() > MAX_OUTAGE {
                let why = "the source does not send its latest changes. Import again";
                return Err(Failure::Input(why.into()));
            }
        }
        Ok(())
    }
}

/// Counts the compared keys, and names the first that differ.
struct Comparison<'a> {
    report: &'a Report,
    compared: u64,
    differing: u64,
}

impl Comparison<'_> {
    fn count(&mut self, keys: usize) {
        self.compared += keys as u64;
        self.report.bar.set_position(self.compared);
    }

    fn differs(&mut self, key: &Key, how: &str) {
        self.differing += 1;
        if self.differing <= MAX_NAMED {
            self.report.note(&format!("key {key} {how}"));
        }
    }
}

const MISSING: &str = "is missing in raftkv";
const EXTRA: &str = "exists only in raftkv";
const DIFFERENT: &str = "has another value in raftkv";

/// A Clerk that outlasts an outage, and that Ctrl-C does not cancel: that only asks for the end.
pub fn patient(clerk: &Clerk) -> Result<Clerk, Failure> {
    let options = Options {
        deadline: clerk.options().deadline.max(MAX_OUTAGE),
        ..clerk.options().clone()
    };
    Ok(Clerk::with_options(clerk.servers(), options)?)
}

fn run<S: Source>(
    source: &mut S,
    until: Until,
    interrupt: &Interrupt,
    report: &Report,
) -> Result<Followed, Failure> {
    report.note("copied; following. Stop the source's writers, then press Ctrl-C to finish");
    interrupt.catches_termination.store(true, Ordering::SeqCst);
    let kept_up = keep_up(source, until, interrupt, report);
    interrupt.catches_termination.store(false, Ordering::SeqCst);
    kept_up?;
    let asked = Instant::now();
    source.catch_up()?;
    let (catch_up, writes) = (asked.elapsed(), source.progress().writes);
    let seconds = catch_up.as_secs_f64();
    report.note(&format!("caught up in {seconds:.2} s; comparing"));
    let mut comparison = Comparison {
        report,
        compared: 0,
        differing: 0,
    };
    source.compare(&mut comparison)?;
    source.catch_up()?;
    let is_source_busy = source.progress().writes > writes;
    if is_source_busy {
        report.note("clients still write to the source, so the copy is not complete");
    }
    Ok(Followed {
        changes: source.progress().changes,
        catch_up,
        compared: comparison.compared,
        differing: comparison.differing,
        is_source_busy,
    })
}

fn keep_up<S: Source>(
    source: &mut S,
    until: Until,
    interrupt: &Interrupt,
    report: &Report,
) -> Result<(), Failure> {
    let (mut written, mut reported, mut last_line) = (Instant::now(), None, String::new());
    while !interrupt.is_set() && until.idle.is_none_or(|idle| written.elapsed() < idle) {
        let before = source.progress();
        source.step()?;
        let progress = source.progress();
        if progress.changes > before.changes {
            written = Instant::now();
        }
        if reported.is_none_or(|at: Instant| at.elapsed() >= REPORT_INTERVAL) {
            reported = Some(Instant::now());
            // The stream reconnects by itself, so a failed position query is not fatal.
            let lag = source
                .head()
                .map(|head| head.saturating_sub(progress.position));
            let lag = lag.map_or("unknown".into(), |lag| format!("{lag} {}", S::UNIT));
            let line = format!("{} changes applied, lag {lag}", progress.changes);
            if line != last_line {
                report.note(&line);
                last_line = line;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies one write in each step.
    struct Counter {
        applied: u64,
        head: u64,
        written_during_comparison: u64,
    }

    impl Source for Counter {
        const UNIT: &'static str = "writes";

        fn progress(&self) -> Progress {
            Progress {
                position: self.applied,
                changes: self.applied,
                writes: self.applied,
            }
        }

        fn head(&mut self) -> Result<u64, Failure> {
            Ok(self.head)
        }

        fn step(&mut self) -> Result<(), Failure> {
            self.applied += 1;
            Ok(())
        }

        fn compare(&mut self, _: &mut Comparison) -> Result<(), Failure> {
            assert_eq!(self.applied, self.head);
            self.head += self.written_during_comparison;
            Ok(())
        }
    }

    #[test]
    fn the_last_change_is_applied_before_and_after_the_comparison() {
        for late in [0, 1] {
            let mut source = Counter {
                applied: 0,
                head: 3,
                written_during_comparison: late,
            };
            let idle = Some(Duration::ZERO);
            let followed = run(
                &mut source,
                Until { idle },
                &Interrupt::that_ends(),
                &Report::quiet(),
            )
            .unwrap();
            assert_eq!(
                (followed.changes, followed.is_equal()),
                (3 + late, late == 0)
            );
        }
    }
}
