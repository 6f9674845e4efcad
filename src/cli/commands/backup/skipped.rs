//! Compares the keys that a restore or an undo has skipped with their saved values.

use crate::cli::error::warn;
use crate::cli::loader::Key;
use crate::client::{Clerk, transaction};
use crate::kv::Content;
use crate::kv::redis::rdb::Fingerprint;
use crate::resp::Value;

const COMPARED_TOGETHER: usize = 500;
/// How many keys get a warning each.
const MAX_NAMED: usize = 100;

/// What the cluster has under the names of the skipped keys.
#[derive(Debug, Default)]
pub(super) struct Skipped {
    pub equal: u64,
    /// Includes the keys that could not be compared.
    pub differing: u64,
    pub missing: u64,
    /// The first keys that are not equal, each with the words for how.
    named: Vec<(Key, &'static str)>,
}

impl Skipped {
    /// Names keys that are not equal. `more` follows the number of the others.
    pub fn warn(&self, more: &str) {
        for (key, how) in &self.named {
            warn(&format!("key {key} is skipped, and {how}"));
        }
        let unnamed = self.differing + self.missing - self.named.len() as u64;
        if unnamed > 0 {
            warn(&format!("{unnamed} more skipped keys {more}"));
        }
    }
}

pub(super) struct Comparison<'a> {
    /// `None` after a request has failed.
    clerk: Option<&'a Clerk>,
    /// Otherwise a missing key is ignored, because it is not skipped.
    counts_missing: bool,
    batch: Vec<(Key, Fingerprint)>,
    skipped: Skipped,
}

impl<'a> Comparison<'a> {
    pub fn new(clerk: &'a Clerk, counts_missing: bool) -> Self {
        Self { clerk: Some(clerk), counts_missing, batch: Vec::new(), skipped: Skipped::default() }
    }

    pub fn add(&mut self, key: Key, saved: &Content) {
        self.batch.push((key, Fingerprint::of(saved)));
        if self.batch.len() == COMPARED_TOGETHER {
            self.compare();
        }
    }

    pub fn finish(mut self) -> Skipped {
        self.compare();
        self.skipped
    }

    fn compare(&mut self) {
        let Self { clerk, batch, skipped, .. } = self;
        let jobs = batch.iter().map(|(key, _)| {
            transaction(key.database, [vec!["fingerprint".into(), key.name.clone()]])
        });
        let results = clerk.map(|clerk| clerk.redis(jobs.collect()));
        // The other keys are restored, so a failed comparison is only a warning.
        if let Some(Err(error)) = &results {
            warn(&format!("cannot compare the skipped keys: {error}"));
            *clerk = None;
        }
        let Some(Ok(results)) = results else {
            skipped.differing += batch.drain(..).len() as u64;
            return;
        };

        for ((key, saved), result) in batch.drain(..).zip(results) {
            let (count, how) = match result.as_deref() {
                Ok([Value::Int(fingerprint)]) if *fingerprint == saved.to_integer() => {
                    skipped.equal += 1;
                    continue;
                }
                Ok([Value::Int(_)]) => (&mut skipped.differing, "differs from its earlier value"),
                Ok(_) if self.counts_missing => {
                    (&mut skipped.missing, "was written and removed since")
                }
                Ok(_) => continue,
                Err(_) => (&mut skipped.differing, "may differ from its earlier value"),
            };
            *count += 1;
            if skipped.named.len() < MAX_NAMED {
                skipped.named.push((key, how));
            }
        }
    }
}
