//! Where the sources of an import put their keys: filters, counts, reports and writes them.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use indicatif::ProgressBar;

use crate::cli::error::{Failure, write_line};
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::Loader;
use crate::cli::output::format::progress_bar;
use crate::cli::parse::lexer;
use crate::kv::{Expiry, Life, Limits};

/// The progress bar, and the messages on standard error.
pub struct Report {
    pub bar: ProgressBar,
    pub skipped: Cell<u64>,
}

impl Report {
    pub fn new() -> Self {
        Self {
            bar: progress_bar("importing {spinner} {pos} keys, {elapsed}"),
            skipped: Cell::new(0),
        }
    }

    pub fn note(&self, text: &str) {
        self.bar.suspend(|| write_line(&mut io::stderr(), text));
    }

    /// Names something that is not imported.
    pub fn skip(&self, what: &str, why: &str) {
        self.skipped.set(self.skipped.get() + 1);
        self.note(&format!("skipped {what}: {why}"));
    }

    pub fn skip_key(&self, key: &[u8], why: &str) {
        self.skip(&format!("key {}", lexer::word(key)), why);
    }
}

pub struct Sink<'a> {
    pub report: &'a Report,
    pub interrupt: &'a Interrupt,
    pub prefix: &'a [u8],
    pub leased_ttl: Option<Duration>,
    /// `None` in a dry run.
    pub loader: Option<Loader<'a>>,
    /// The keys that passed the checks here.
    pub accepted: u64,
}

impl Sink<'_> {
    pub fn put(&mut self, key: Bytes, value: Bytes, expiry: Expiry) -> Result<(), Failure> {
        if self.interrupt.is_set() {
            return Err(Failure::Interrupted);
        }
        if !key.starts_with(self.prefix) {
            return Ok(());
        }
        let life = match (expiry, self.leased_ttl) {
            (Expiry::Never, _) => Life::UntilDeleted,
            (Expiry::In(ms), _) => Life::For(ms.max(1)),
            (Expiry::Lease(_), Some(ttl)) => Life::For(ttl.as_millis().max(1) as u64),
            (Expiry::Lease(_), None) => {
                let why = "it has a lease, which nothing would renew: see --leased-ttl";
                self.report.skip_key(&key, why);
                return Ok(());
            }
        };
        if let Some(loader) = &mut self.loader {
            loader.put(key, value, life)?;
        } else if let Err(why) = Limits::default().check_put(&key, value.len()) {
            self.report.skip_key(&key, &why);
            return Ok(());
        }
        self.accepted += 1;
        self.report.bar.set_position(self.accepted);
        Ok(())
    }
}
