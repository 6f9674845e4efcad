//! Compares a database of Redis with its copy while clients write.
//!
//! One pass scans both sides. After that, a key is compared again if either side changes it: the
//! stream tells the source's changes, and raftkv is asked for its own. If that knowledge is lost,
//! the pass is repeated.
//!
//! Keys are read at the source first. The stream is then applied up to that moment, and the copies
//! are read. The result counts for each key that the stream has not written in between.

use std::collections::{BTreeMap, HashSet};
use std::mem;
use std::time::Instant;

use bytes::Bytes;

use super::Following;
use super::keys::{Meanwhile, hash};
use super::verdict::{self, Summary, Verdict};
use crate::cli::migrate::follow::{Compared, Comparison, Source, Stop};
use crate::cli::migrate::redis::server::Cursor;
use crate::cli::migrate::redis::values;
use crate::client::Error;
use crate::kv::Position;

/// The changed keys that are compared together.
const BATCH: usize = 2000;
/// How often the switch compares the keys that have changed. Expiry never lets them run out.
const ROUNDS: usize = 4;
/// How many differing keys are kept by name.
const MAX_NAMES: usize = 10_000;
/// After this many pages of changed keys in a row, other clients write faster than they are read.
const MAX_PAGES: usize = 1000;
/// All TTLs are compared again once outages of raftkv have added this much to them.
const MAX_DRIFT_MS: u64 = 1000;
/// A key with a longer TTL in raftkv has not expired at the source.
const EXPIRY_MARGIN_MS: u64 = 2000;

/// Where the comparison of all keys continues.
#[derive(Default)]
enum Pass {
    Source(Cursor),
    Target(Bytes),
    #[default]
    Done,
}

#[derive(Default)]
pub struct State {
    pass: Pass,
    /// The hashes of the keys that the pass has found at the source.
    scanned: HashSet<u64>,
    /// The hashes of the keys that differed when they were last compared.
    differing: HashSet<u64>,
    /// How some of these keys differed.
    named: BTreeMap<Bytes, String>,
    /// Where raftkv's list of changed keys continues.
    position: Option<Position>,
    clock_offset_ms: Option<i64>,
    /// What outages of raftkv have added to TTLs since the import began, and before the last pass.
    drift_ms: u64,
    corrected_drift_ms: u64,
}

impl State {
    fn forget_differences(&mut self) {
        self.differing.clear();
        self.named.clear();
    }

    /// The longest TTL that the copy of a key can have when the key expires at the source.
    pub fn expiry_margin_ms(&self) -> i64 {
        (EXPIRY_MARGIN_MS + self.drift_ms) as i64
    }

    fn differs(&mut self, key: &Bytes, how: String) {
        self.differing.insert(hash(key));
        if self.named.len() < MAX_NAMES {
            self.named.insert(Bytes::copy_from_slice(key), how);
        }
    }

    fn matches(&mut self, key: &Bytes) {
        self.differing.remove(&hash(key));
        self.named.remove(key);
    }
}

impl Following<'_> {
    /// Whether a key of raftkv must be as at the source.
    fn is_compared(&self, key: &[u8]) -> bool {
        super::must_have(&self.server, key) || self.keys.owns(key)
    }

    /// Enqueues the keys that anyone has changed in raftkv.
    pub(super) fn notice_target_changes(&mut self) -> Result<(), Error> {
        for _ in 0..MAX_PAGES {
            let state = &mut self.comparison;
            let page = self.target.clerk.changed_keys(self.target.database, state.position)?;

            state.position = Some(page.next);
            let before = state.clock_offset_ms.replace(page.clock_offset_ms);
            state.drift_ms +=
                before.map_or(0, |offset_ms| offset_ms.abs_diff(page.clock_offset_ms));
            let has_drifted = state.drift_ms > state.corrected_drift_ms + MAX_DRIFT_MS;
            self.keys.has_unknown_changes |= page.keys.is_none() || has_drifted;

            let now = Instant::now();
            for key in page.keys.iter().flatten() {
                if self.is_compared(key) {
                    self.keys.enqueue(key, now);
                }
            }

            if !page.has_more {
                return Ok(());
            }
        }

        self.keys.has_unknown_changes = true;
        Ok(())
    }

    /// Ensures that every change so far is covered by a waiting key or by the rest of the pass.
    fn plan(&mut self) -> Result<(), Stop> {
        self.notice_target_changes()?;
        if mem::take(&mut self.keys.has_unknown_changes) {
            self.keys.take_all();
            self.comparison.forget_differences();
            self.comparison.corrected_drift_ms = self.comparison.drift_ms;
            self.comparison.scanned.clear();
            self.comparison.pass = Pass::Source(Cursor::default());
        }
        Ok(())
    }

    /// Compares one page of the pass. Returns false if there is none left.
    fn continue_pass(&mut self) -> Result<bool, Stop> {
        let keys = match &mut self.comparison.pass {
            Pass::Done => {
                self.comparison.scanned = HashSet::new();
                return Ok(false);
            }
            Pass::Source(cursor) => {
                let page = self.server.scan(cursor, b"*");
                let page = page.map_err(|error| self.source_failed(&error))?;
                if page.is_none() {
                    self.comparison.pass = Pass::Target(Bytes::new());
                }
                let keys = page.unwrap_or_default();
                self.comparison.scanned.extend(keys.iter().map(|key| hash(key)));
                keys
            }
            Pass::Target(from) => {
                let mut page = self.target.scan(from)?;
                self.comparison.pass = page.next.map_or(Pass::Done, Pass::Target);
                let scanned = &self.comparison.scanned;
                page.keys.retain(|key| !scanned.contains(&hash(key)) && self.is_compared(key));
                page.keys
            }
        };

        self.compare(&keys)?;
        Ok(true)
    }

    pub(super) fn compare_before_switch(&mut self) -> Result<Compared, Stop> {
        self.plan()?;
        let due = self.keys.take_due(Instant::now(), BATCH);
        self.compare(&due)?;
        Ok(if self.continue_pass()? {
            Compared::Partly
        } else if due.is_empty() {
            Compared::Fully
        } else {
            Compared::Behind
        })
    }

    pub(super) fn compare_at_switch(&mut self, comparison: &mut Comparison) -> Result<(), Stop> {
        for _ in 0..ROUNDS {
            self.plan()?;
            // Nothing else reports that a key which only raftkv had has expired.
            for key in self.comparison.named.keys() {
                self.keys.enqueue(key, Instant::now());
            }
            while self.continue_pass()? {}
            for keys in self.keys.take_all().chunks(BATCH) {
                self.compare(keys)?;
            }
        }

        comparison.count(self.keys.count());
        let State { differing, named, .. } = &self.comparison;
        for (name, how) in named {
            comparison.differs(&self.key(name), how);
        }
        comparison.differing = differing.len() as u64;
        Ok(())
    }

    fn compare(&mut self, keys: &[Bytes]) -> Result<(), Stop> {
        if keys.is_empty() {
            return Ok(());
        }

        self.keys.begin_comparison(keys);
        let found = values::visit::<Summary>(&mut self.server, keys);
        let mut found = found.map_err(|error| self.source_failed(&error))?;
        let size =
            |found: &Option<values::Found<Summary>>| found.as_ref().map(|found| found.value.bytes);
        let sizes: Vec<_> = found.iter().map(size).collect();

        let now = Instant::now();
        for (key, size) in keys.iter().zip(&sizes) {
            self.keys.was_read(key, size.unwrap_or(0), now);
        }

        self.catch_up()?;
        let mut verdicts = verdict::of(self.target, self.clocks, keys, &mut found)?;
        // Corrections have absolute times, so an outdated offset would make them all wrong.
        let is_exact = verdicts.iter().all(|verdict| *verdict == Verdict::Equal(Vec::new()));
        if !is_exact && self.measure_clocks()? {
            verdicts = verdict::of(self.target, self.clocks, keys, &mut found)?;
        }

        let mut corrections = Vec::new();
        let mut outdated = Vec::new();
        for ((key, size), verdict) in keys.iter().zip(sizes).zip(verdicts) {
            let meanwhile = self.keys.meanwhile(key);
            let exists = size.is_some() && (meanwhile == Meanwhile::Nothing || self.keys.owns(key));
            match verdict {
                // The write has enqueued the key again.
                _ if meanwhile == Meanwhile::Written => {}
                Verdict::Equal(commands) => {
                    self.keys.settle(key, exists);
                    self.comparison.matches(key);
                    corrections.extend(commands);
                }
                Verdict::Differs(how) => {
                    if self.keys.is_unverified(key) {
                        self.remark(&format!("key {} {how}, and is copied again", self.key(key)));
                        self.keys.settle(key, exists);
                        outdated.push(key.clone());
                    } else if meanwhile == Meanwhile::Deleted {
                        self.keys.enqueue(key, now);
                    }
                    self.comparison.differs(key, how);
                }
            }
        }

        let results = self.target.run(corrections.iter().map(|words| vec![words.clone()]))?;
        for (words, result) in corrections.iter().zip(results) {
            if let Err(error) = result {
                self.comparison.differs(&words[1], format!("cannot get its TTL: {error}"));
            }
        }

        self.repair(outdated)?;
        // raftkv would forget its changes during a long comparison, which would then start over.
        Ok(self.notice_target_changes()?)
    }
}
