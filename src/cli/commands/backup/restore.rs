//! Restores keys from a backup into a running cluster.

use std::path::Path;

use bytes::Bytes;
use serde_json::{Value, json};

use super::contents::Contents;
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::Loader;
use crate::cli::output::Forms;
use crate::cli::output::format::progress_bar;
use crate::cli::parse::lexer;
use crate::client::{Clerk, Error, Options};
use crate::kv::{Expiry, Life, Outcome, Step, Transaction, Versioned};

/// After this many refused keys the cause is hardly a single key, and the restore stops.
const MAX_REFUSED: usize = 100;

/// The answer to `restore`.
#[derive(Debug, Default)]
pub struct Restored {
    /// Keys restored.
    keys: u64,
    /// Keys skipped because they were attached to a lease.
    leased: u64,
    /// Keys skipped because they had expired when the backup was taken.
    expired: u64,
    /// The keys that the cluster refused, for instance because it has lower limits.
    refused: Vec<(Bytes, Error)>,
}

impl Restored {
    /// Fails if any key was refused. `rest` says what became of the other keys.
    fn check(&self, rest: &str) -> Result<(), Failure> {
        let Some((_, error)) = self.refused.first() else {
            return Ok(());
        };
        let names: Vec<_> = self
            .refused
            .iter()
            .map(|(key, _)| lexer::word(key))
            .collect();
        let (keys, count, names) = (self.keys, names.len(), names.join(" "));
        Err(Failure::Partly {
            done: format!("{keys} keys were restored and {count} refused ({names}); {rest}"),
            error: error.clone(),
        })
    }
}

impl Forms for Restored {
    fn raw(&self) -> Vec<String> {
        vec![format!("restored={} leased={}", self.keys, self.leased)]
    }

    fn json(&self) -> Value {
        json!({"restored": self.keys, "leased": self.leased, "expired": self.expired})
    }

    fn table(&self) -> String {
        let mut text = format!("{} keys restored", self.keys);
        for (count, why) in [
            (self.leased, "belonged to leases"),
            (self.expired, "had expired"),
        ] {
            if count > 0 {
                text += &format!("; {count} {why} and were skipped");
            }
        }
        text
    }
}

/// Restores the keys in `[start, end)` in batches, with the TTL they had left in the backup. Skips
/// expired keys, and leased keys because nothing would renew their lease.
///
/// # Errors
/// The error says how many keys were already restored.
pub fn restore(
    clerk: &Clerk,
    file: &Path,
    (start, end): (&Bytes, Option<&Bytes>),
    interrupt: &Interrupt,
) -> Result<Restored, Failure> {
    let backup = Contents::open(file).map_err(Failure::Input)?;
    copy(
        &backup.clerk(Options::default()),
        clerk,
        (start, end),
        interrupt,
    )
}

pub(super) fn copy(
    backup: &Clerk,
    clerk: &Clerk,
    (start, end): (&Bytes, Option<&Bytes>),
    interrupt: &Interrupt,
) -> Result<Restored, Failure> {
    let bar = progress_bar("restoring {spinner} {pos} keys, {elapsed}");
    let mut restored = Restored::default();
    let mut refusals = Restored::default();
    let mut on_refusal = |key, error, written| {
        refusals.keys = written;
        refusals.refused.push((key, error));
        match refusals.refused.len() {
            MAX_REFUSED => refusals.check("later keys were not tried"),
            _ => Ok(()),
        }
    };
    let mut loader = Loader::new(clerk, interrupt, "restored", &mut on_refusal);
    let (mut start, end) = (start.clone(), end.cloned());
    loop {
        let (records, next) = page(backup, start, end.clone())?;
        for (key, record) in records {
            let life = match record.expiry {
                Expiry::Never => Life::UntilDeleted,
                // The key was due, but the command that removes it came after the backup.
                Expiry::In(0) => {
                    restored.expired += 1;
                    continue;
                }
                Expiry::In(ms) => Life::For(ms),
                Expiry::Lease(_) => {
                    restored.leased += 1;
                    continue;
                }
            };
            loader.put(key, record.value, life)?;
        }
        loader.flush()?;
        bar.set_position(loader.written);
        match next {
            Some(next) => start = next,
            None => break,
        }
    }
    bar.finish_and_clear();
    restored.keys = loader.written;
    restored.refused = refusals.refused;
    restored.check("no others remain")?;
    Ok(restored)
}

/// A page of keys with their metadata, and the start of the next page.
type Page = (Vec<(Bytes, Versioned)>, Option<Bytes>);

fn page(backup: &Clerk, start: Bytes, end: Option<Bytes>) -> Result<Page, Failure> {
    let range = Step::Range {
        start,
        end,
        limit: 0,
        keys_only: false,
    };
    let then = vec![range];
    let answer = backup.transact(Transaction {
        then,
        ..Transaction::default()
    })?;
    match answer.outcomes.into_iter().next() {
        Some(Outcome::Records { records, next }) => Ok((records, next)),
        other => unreachable!("a range is answered with records, and not with {other:?}"),
    }
}
