//! `kvcli import --follow`: keeps up with a source after the copy, and compares both sides.
//!
//! Each source has a stream of changes with a position. Changes are applied in order, in requests
//! that the session executes exactly once. If the position is lost, the source is copied again.
//!
//! The application is down during the switch. So all keys are compared while its clients still
//! write, and the switch compares only those that have changed since.

pub(super) mod etcd;
pub(super) mod redis;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::retry::MAX_OUTAGE;
use super::sink::Report;
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::Key;
use crate::util::plural::counted;

/// How long a step waits for a change.
const POLL: Duration = Duration::from_millis(20);
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How often in a row the position may be lost before the import is ready. Each copy burdens the
/// source.
const MAX_LOSSES: u32 = 5;
/// How many differing keys are named.
const MAX_NAMED: u64 = 100;

/// When following ends, besides on a signal.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Until {
    /// After this time without a change.
    pub idle: Option<Duration>,
}

/// The result of following.
#[derive(Debug, Default)]
pub struct Followed {
    pub changes: u64,
    /// From the request to end until all changes were applied.
    pub catch_up: Duration,
    /// From the request to end until the result was known.
    pub switch: Duration,
    /// How often the source was copied.
    pub copies: u64,
    pub compared: u64,
    pub differing: u64,
    /// Whether clients wrote to the source after the request to end.
    pub is_source_busy: bool,
    /// Whether the source may lack some of the application's writes.
    pub is_in_doubt: bool,
}

impl Followed {
    pub fn is_equal(&self) -> bool {
        self.differing == 0 && !self.is_source_busy && !self.is_in_doubt
    }
}

/// What a source has applied so far.
#[derive(Clone, Copy, Default)]
struct Progress {
    position: u64,
    changes: u64,
    /// The changes that are no expiry or eviction.
    writes: u64,
    /// How often the connection to the source was lost.
    outages: u64,
}

/// Why following cannot continue.
#[derive(Debug)]
enum Stop {
    /// The position in the stream is lost, for this reason. A new copy recovers.
    Lost(String),
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<crate::client::Error> for Stop {
    fn from(error: crate::client::Error) -> Self {
        let done = "the copy is incomplete".into();
        Self::Failed(Failure::Partly { done, error })
    }
}

/// How far the comparison has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Compared {
    /// Some keys were never compared.
    Partly,
    /// Keys that have changed since their comparison are waiting.
    Behind,
    /// The rest is left for the switch.
    Fully,
}

trait Source {
    /// What positions count.
    const UNIT: &'static str;

    fn progress(&self) -> Progress;

    /// The position of the source's latest change.
    fn head(&mut self) -> Result<u64, Stop>;

    /// Applies one batch of changes. Waits at most this long for the first.
    fn step(&mut self, wait: Duration) -> Result<(), Stop>;

    /// Replaces the copy, and restarts the comparison. Ctrl-C does not cancel it.
    fn copy_again(&mut self) -> Result<(), Stop>;

    /// Compares a bounded number of keys, while clients write.
    fn compare_some(&mut self) -> Result<Compared, Stop>;

    /// How many changed keys the switch would have to read again.
    fn keys_to_compare(&self) -> usize {
        0
    }

    /// Completes the comparison, and reports all of its results.
    fn compare_rest(&mut self, comparison: &mut Comparison) -> Result<(), Stop>;

    /// Why the source may lack some of the application's writes, if it may.
    fn doubt(&mut self) -> Result<Option<String>, Stop>;

    /// Applies all changes that the source has made by now.
    fn catch_up(&mut self) -> Result<(), Stop> {
        let head = self.head()?;
        let mut advanced = Instant::now();
        while self.progress().position < head {
            let position = self.progress().position;
            self.step(POLL)?;
            if self.progress().position > position {
                advanced = Instant::now();
            } else if advanced.elapsed() > MAX_OUTAGE {
                return Err(Stop::Lost(STALLED.into()));
            }
        }
        Ok(())
    }
}

const READY: &str = "ready to switch. Stop the source's writers, then press Ctrl-C to finish";
const INCOMPLETE: &str = "the copy lacks what was skipped, so the import will exit with 1. To \
                          finish without that, stop the source's writers, then press Ctrl-C";
const STALLED: &str = "the source does not send its latest changes";

/// Fails if a source that has returned with another history lacks most of the `imported` keys. An
/// empty source would be too narrow a test, because the application writes again at once.
pub(super) fn check_loss(gone: usize, imported: usize) -> Result<(), Failure> {
    if gone <= imported / 2 {
        return Ok(());
    }
    Err(loss_at_source(&format!("has come back without {gone} of its {imported} keys")))
}

/// The refusal of a target with a key that the source lacks, over which the switch would fail.
fn extra_key(key: &Key) -> Failure {
    Failure::Input(format!(
        "key {key} {EXTRA}, so the switch would fail. Nothing was imported. Delete the keys that \
         the source lacks, or import into an empty database"
    ))
}

fn loss_at_source(what: &str) -> Failure {
    Failure::no(format!(
        "the source {what}. The copy is kept as it was, because it may be the only one: save \
         it before you import again"
    ))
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

fn run<S: Source>(
    source: &mut S,
    until: Until,
    interrupt: &Interrupt,
    report: &Report,
) -> Result<Followed, Failure> {
    let mut driver = Driver { source, until, interrupt, report, copies: 1, losses: 0 };
    interrupt.catches_termination.store(true, Ordering::SeqCst);
    driver.run()
}

struct Driver<'a, S> {
    source: &'a mut S,
    until: Until,
    interrupt: &'a Interrupt,
    report: &'a Report,
    copies: u64,
    /// The lost positions since the import was last ready.
    losses: u32,
}

impl<S: Source> Driver<'_, S> {
    fn run(&mut self) -> Result<Followed, Failure> {
        let mut copied = Ok(());
        let mut asked: Option<Instant> = None;
        loop {
            let followed = copied
                .and_then(|()| self.keep_up())
                .and_then(|()| self.switch(*asked.get_or_insert_with(Instant::now)));
            let why = match followed {
                Ok(followed) => return Ok(followed),
                Err(Stop::Failed(failure)) => return Err(failure),
                Err(Stop::Lost(why)) => why,
            };

            self.losses += 1;
            if self.losses > MAX_LOSSES {
                return Err(Failure::Input(format!(
                    "{why}, also after {MAX_LOSSES} new copies. Let the source keep more changes, \
                     delete the imported keys, and import again"
                )));
            }

            self.report.note(&format!("{why}; copying again"));
            self.copies += 1;
            // Without a signal, the wait for an idle source starts over.
            asked = asked.filter(|_| self.interrupt.is_set());
            copied = self.source.copy_again();
        }
    }

    /// Applies changes and compares keys until it is time to switch.
    fn keep_up(&mut self) -> Result<(), Stop> {
        self.report.note("copied; following and comparing");
        let activity = |progress: Progress| (progress.writes, progress.outages);
        let mut active = Instant::now();
        let mut reported: Option<Instant> = None;
        let mut last_line = String::new();
        let mut compared = Compared::Partly;

        while !self.interrupt.is_set() {
            let before = activity(self.source.progress());
            let is_idle = self.until.idle.is_some_and(|idle| active.elapsed() >= idle);
            if is_idle {
                // The stream is also silent while it lags, or while the source is down.
                self.source.catch_up()?;
            } else {
                compared = self.advance(compared)?;
            }

            if reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
                let line = self.progress_line()?;
                reported = Some(Instant::now());
                if line != last_line {
                    self.report.note(&line);
                    last_line = line;
                }
            }

            if activity(self.source.progress()) != before {
                active = Instant::now();
            } else if is_idle {
                break;
            }
        }
        Ok(())
    }

    /// Applies one batch, and compares one.
    fn advance(&mut self, before: Compared) -> Result<Compared, Stop> {
        let has_time = before == Compared::Fully;
        let was_whole = self.report.skipped.get() == 0;
        self.source.step(if has_time { POLL } else { Duration::ZERO })?;
        let compared = self.source.compare_some()?;
        let is_whole = self.report.skipped.get() == 0;

        match (before, compared) {
            (Compared::Partly, Compared::Partly) => {}
            (Compared::Partly, _) => {
                self.losses = 0;
                self.report.note(if is_whole { READY } else { INCOMPLETE });
            }
            (_, Compared::Partly) => self.report.note("comparing all keys again"),
            _ if was_whole && !is_whole => self.report.note(INCOMPLETE),
            _ => {}
        }
        Ok(compared)
    }

    fn progress_line(&mut self) -> Result<String, Stop> {
        let head = self.source.head()?;
        let progress = self.source.progress();
        let lag = head.saturating_sub(progress.position);
        let waiting = match self.source.keys_to_compare() {
            0 => String::new(),
            count => format!(", {count} changed keys to compare"),
        };
        let changes = counted(progress.changes, "change", "changes");
        Ok(format!("{changes} applied, lag {lag} {}{waiting}", S::UNIT))
    }

    fn switch(&mut self, asked: Instant) -> Result<Followed, Stop> {
        let report = self.report;
        let mut doubt = self.source.doubt()?;
        self.source.catch_up()?;
        let catch_up = asked.elapsed();

        let writes = self.source.progress().writes;
        let seconds = catch_up.as_secs_f64();
        report.note(&format!("caught up in {seconds:.2} s; comparing"));

        let mut comparison = Comparison { report, compared: 0, differing: 0 };
        self.source.compare_rest(&mut comparison)?;
        if doubt.is_none() {
            // The source may have been replaced during the comparison.
            doubt = self.source.doubt()?;
        }

        self.source.catch_up()?;
        let is_source_busy = self.source.progress().writes > writes;
        if is_source_busy {
            report.note("clients still write to the source, so the copy is not complete");
        }
        if let Some(why) = &doubt {
            report.note(why);
        }

        Ok(Followed {
            changes: self.source.progress().changes,
            catch_up,
            switch: asked.elapsed(),
            copies: self.copies,
            compared: comparison.compared,
            differing: comparison.differing,
            is_source_busy,
            is_in_doubt: doubt.is_some(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies one write in each step.
    #[derive(Default)]
    struct Counter {
        applied: u64,
        head: u64,
        written_during_comparison: u64,
        /// How many comparisons lose the position.
        losses: u32,
        is_deposed_during_comparison: bool,
        is_deposed: bool,
    }

    impl Source for Counter {
        const UNIT: &'static str = "writes";

        fn progress(&self) -> Progress {
            Progress {
                position: self.applied,
                changes: self.applied,
                writes: self.applied,
                outages: 0,
            }
        }

        fn head(&mut self) -> Result<u64, Stop> {
            Ok(self.head)
        }

        fn step(&mut self, _: Duration) -> Result<(), Stop> {
            self.applied += 1;
            Ok(())
        }

        fn copy_again(&mut self) -> Result<(), Stop> {
            self.losses -= 1;
            Ok(())
        }

        fn compare_some(&mut self) -> Result<Compared, Stop> {
            Ok(Compared::Fully)
        }

        fn compare_rest(&mut self, _: &mut Comparison) -> Result<(), Stop> {
            assert_eq!(self.applied, self.head);
            if self.losses > 0 {
                return Err(Stop::Lost("restarted".into()));
            }
            self.head += self.written_during_comparison;
            self.is_deposed = self.is_deposed_during_comparison;
            Ok(())
        }

        fn doubt(&mut self) -> Result<Option<String>, Stop> {
            Ok(self.is_deposed.then(|| "deposed".into()))
        }
    }

    fn follow(change: impl FnOnce(&mut Counter)) -> Result<Followed, Failure> {
        let mut source = Counter { head: 3, ..Counter::default() };
        change(&mut source);
        let idle = Some(Duration::ZERO);
        run(&mut source, Until { idle }, &Interrupt::that_ends(), &Report::quiet())
    }

    #[test]
    fn the_last_change_is_applied_before_and_after_the_comparison() {
        for late in [0, 1] {
            let followed = follow(|it| it.written_during_comparison = late).unwrap();
            assert_eq!(followed.changes, 3 + late);
            assert_eq!(followed.is_equal(), late == 0);
        }
    }

    #[test]
    fn a_source_is_copied_again_only_a_few_times_in_a_row() {
        let followed = follow(|it| it.losses = MAX_LOSSES).unwrap();
        assert_eq!(followed.copies, u64::from(MAX_LOSSES) + 1);
        assert!(follow(|it| it.losses = MAX_LOSSES + 1).is_err());
    }

    #[test]
    fn sigterm_is_caught_after_a_failure_until_the_command_ends() {
        let mut source = Counter { losses: MAX_LOSSES + 1, ..Counter::default() };
        let interrupt = Interrupt::that_ends();
        let is_caught = || interrupt.catches_termination.load(Ordering::SeqCst);
        let busy = interrupt.begin();
        let idle = Some(Duration::ZERO);
        run(&mut source, Until { idle }, &interrupt, &Report::quiet()).unwrap_err();
        assert!(is_caught(), "SIGTERM would suppress the error");
        drop(busy);
        assert!(!is_caught());
    }

    #[test]
    fn a_source_that_is_deposed_during_the_comparison_is_not_equal() {
        let followed = follow(|it| it.is_deposed_during_comparison = true).unwrap();
        assert!(!followed.is_equal());
    }
}
