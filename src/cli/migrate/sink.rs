//! Where the sources of an import put their keys: filters, counts, reports and writes them.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher;
use std::time::Duration;

use bytes::Bytes;
use indicatif::ProgressBar;

use crate::cli::error::{Failure, tell};
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::deadline::{Deadline, cluster_time};
use crate::cli::loader::forecast::{Footprint, Forecast};
use crate::cli::loader::{Key, Loader};
use crate::cli::output::format::progress_bar;
use crate::client::Clerk;
use crate::kv::collection::Collection;
use crate::kv::collection::rows::RowType;
use crate::kv::{Expiry, Life, Limits, MAX_MESSAGE};

/// The progress bar, and the messages on standard error.
pub struct Report {
    pub bar: ProgressBar,
    pub skipped: Cell<u64>,
    /// Keys of a file whose deadline has passed. They are no failure.
    pub expired: Cell<u64>,
    /// Set once the import is known not to be a true copy, although no key was skipped.
    pub is_inconsistent: Cell<bool>,
    /// Set by a write that no count of keys shows, such as a library, a lease or an earlier copy.
    pub has_written: Cell<bool>,
    noted_once: RefCell<HashSet<String>>,
    is_quiet: bool,
}

impl Report {
    pub fn new() -> Self {
        Self {
            bar: progress_bar("importing {spinner} {pos} keys, {elapsed}"),
            skipped: Cell::new(0),
            expired: Cell::new(0),
            is_inconsistent: Cell::new(false),
            has_written: Cell::new(false),
            noted_once: RefCell::default(),
            is_quiet: false,
        }
    }

    /// For the pass that checks the quota. The import that follows prints the messages.
    pub fn quiet() -> Self {
        Self {
            bar: progress_bar("checking the quota {spinner} {pos} keys, {elapsed}"),
            skipped: Cell::new(0),
            expired: Cell::new(0),
            is_inconsistent: Cell::new(false),
            has_written: Cell::new(false),
            noted_once: RefCell::default(),
            is_quiet: true,
        }
    }

    pub fn note(&self, text: &str) {
        if !self.is_quiet {
            self.bar.suspend(|| tell(text));
        }
    }

    pub fn note_once(&self, text: &str) {
        if self.noted_once.borrow_mut().insert(text.into()) {
            self.note(text);
        }
    }

    /// Names something that is not imported.
    pub fn skip(&self, what: &str, why: &str) {
        self.skipped.set(self.skipped.get() + 1);
        self.note(&format!("skipped {what}: {why}"));
    }

    pub fn count_expired(&self) {
        self.expired.update(|count| count + 1);
    }

    pub fn skip_key(&self, key: &Key, why: &str) {
        self.skip(&format!("key {key}"), why);
    }
}

pub struct Sink<'a> {
    pub clerk: &'a Clerk,
    pub report: &'a Report,
    pub interrupt: &'a Interrupt,
    pub prefix: &'a [u8],
    pub leased_ttl: Option<Duration>,
    /// Replaces the database of every key.
    pub database: Option<u8>,
    /// With `database`, the original database of each name so far, by the name's hash. `None` if
    /// the source has only one database.
    pub origins: Option<HashMap<u64, u8>>,
    /// `None` in a dry run.
    pub loader: Option<Loader<'a>>,
    /// Only in a dry run, and only if the cluster answers.
    pub forecast: Option<Forecast<'a>>,
    /// A dry run stops building a collection at this size, which the cluster cannot hold anyway.
    pub max_collection_bytes: u64,
    /// The keys that passed the checks here.
    pub accepted: u64,
    /// The collection whose rows are arriving, unless it is skipped.
    pub open: Option<Open>,
    /// The cluster's Unix time, once it was read; 0 if it is unknown. It only spares work on keys
    /// that had expired by then, since the loader compares again before it writes.
    pub time_ms: Option<u64>,
}

pub struct Open {
    key: Key,
    life: Life,
    has_rows: bool,
    has_expired_fields: bool,
    /// A dry run builds the collection to learn its size.
    built: Option<Collection>,
}

impl Open {
    /// Checks a row as the cluster would, with the default limits.
    fn check(&mut self, row_type: RowType, row: &[Bytes], max_bytes: u64) -> Result<(), String> {
        let longest = row.iter().map(Bytes::len).max().unwrap_or(0);
        Limits::default().check_put(&self.key.name, longest)?;

        let new = || Collection::new(row_type.kind());
        let built = self.built.get_or_insert_with(new);
        if built.size() as u64 > max_bytes {
            return Ok(());
        }
        let words: Vec<&[u8]> = row.iter().map(|word| &word[..]).collect();
        built.add_row(row_type.parse(&words)?, 0, false)
    }
}

impl Sink<'_> {
    pub fn put(&mut self, key: Key, value: Bytes, expiry: Expiry) -> Result<(), Failure> {
        self.put_until(key, value, expiry, None)
    }

    /// `end_ms` is the Unix time at which the TTL ends, if the source tells it.
    pub fn put_until(
        &mut self,
        key: Key,
        value: Bytes,
        expiry: Expiry,
        end_ms: Option<u64>,
    ) -> Result<(), Failure> {
        let Some((key, life)) = self.admit(key, expiry, end_ms)? else {
            return Ok(());
        };

        if let Some(loader) = &mut self.loader {
            loader.put(key, value, life, end_ms)?;
        } else if let Err(why) = self.check_string(&key, value.len()) {
            self.report.skip_key(&key, &why);
            return Ok(());
        } else {
            let footprint = Footprint::of_string(&key, value.len(), life);
            self.predict(key, footprint)?;
        }
        self.count();
        Ok(())
    }

    /// Checks a string as a cluster with the default limits and enough memory would.
    fn check_string(&self, key: &Key, len: usize) -> Result<(), String> {
        let limits = Limits::default();
        let fits = len <= limits.max_string_bytes(u32::MAX, u64::MAX);
        limits.check_put(&key.name, if fits { 0 } else { len })
    }

    /// Begins a collection, which [`finish`](Self::finish) or [`abandon`](Self::abandon) ends.
    pub fn begin(&mut self, key: Key, expiry: Expiry, end_ms: Option<u64>) -> Result<(), Failure> {
        if let Some((key, life)) = self.admit(key, expiry, end_ms)? {
            self.open = Some(Open {
                key: key.clone(),
                life,
                has_rows: false,
                has_expired_fields: false,
                built: None,
            });
            if let Some(loader) = &mut self.loader {
                loader.begin(key, life, end_ms);
            }
        }
        Ok(())
    }

    /// A hash field may have a [deadline](Deadline::of_field).
    pub fn row(&mut self, row_type: RowType, mut row: Vec<Bytes>) -> Result<(), Failure> {
        self.interrupt.check()?;
        let deadline = Deadline::of_field(row_type, &row);
        let has_expired = self.has_passed(deadline)?;
        let Some(open) = &mut self.open else {
            return Ok(());
        };
        if has_expired {
            open.has_expired_fields = true;
            return Ok(());
        }
        open.has_rows = true;

        if let Some(len) = row.iter().map(Bytes::len).find(|len| *len > MAX_MESSAGE / 2) {
            let why = format!("an element has {len} bytes, more than any cluster takes");
            self.report.skip_key(&open.key, &why);
            self.abandon();
            return Ok(());
        }

        if let Some(loader) = &mut self.loader {
            return loader.row(row_type, row);
        }
        if deadline.is_some() {
            row.truncate(3);
        }
        if let Err(why) = open.check(row_type, &row, self.max_collection_bytes) {
            self.report.skip_key(&open.key, &why);
            self.open = None;
        }
        Ok(())
    }

    pub fn finish(&mut self) -> Result<(), Failure> {
        if self.open.as_ref().is_some_and(|open| open.has_expired_fields && !open.has_rows) {
            self.report.count_expired();
        }
        // Without rows, the key was deleted at the source while it was being read.
        let Some(open) = self.open.take().filter(|open| open.has_rows) else {
            self.abandon();
            return Ok(());
        };

        self.count();
        if let Some(built) = open.built {
            let footprint = Footprint::of_collection(&open.key, &built, open.life);
            self.predict(open.key, footprint)?;
        }
        self.loader.as_mut().map_or(Ok(()), Loader::finish)
    }

    fn predict(&mut self, key: Key, footprint: Footprint) -> Result<(), Failure> {
        let forecast = self.forecast.as_mut();
        forecast.map_or(Ok(()), |forecast| forecast.add(key, footprint))
    }

    pub fn abandon(&mut self) {
        self.open = None;
        self.loader.iter_mut().for_each(Loader::abandon);
    }

    /// Resets the counts, because the source is read again from its start.
    pub fn start_over(&mut self) -> Result<(), Failure> {
        if let Some(loader) = &mut self.loader {
            loader.flush()?;
            if std::mem::take(&mut loader.written) > 0 {
                self.report.has_written.set(true);
            }
            loader.expired = 0;
        }
        self.accepted = 0;
        self.report.skipped.set(0);
        self.report.expired.set(0);
        Ok(())
    }

    /// The cluster's Unix time when this was first called; 0 if it is unknown.
    pub fn time(&mut self) -> Result<u64, Failure> {
        let time_ms = match (self.time_ms, &mut self.loader) {
            (Some(time_ms), _) => time_ms,
            (None, Some(loader)) => loader.time()?,
            (None, None) => cluster_time(self.clerk)?,
        };
        Ok(*self.time_ms.insert(time_ms))
    }

    fn has_passed(&mut self, deadline: Option<Deadline>) -> Result<bool, Failure> {
        let Some(deadline) = deadline else { return Ok(false) };
        Ok(deadline.left_ms(self.time()?).is_none())
    }

    /// Where a key goes and how long it lives; `None` if it is not imported.
    fn admit(
        &mut self,
        mut key: Key,
        expiry: Expiry,
        end_ms: Option<u64>,
    ) -> Result<Option<(Key, Life)>, Failure> {
        self.interrupt.check()?;
        if !key.name.starts_with(self.prefix) {
            return Ok(None);
        }

        let life = match (expiry, self.leased_ttl) {
            (Expiry::Never, _) => Life::UntilDeleted,
            (Expiry::In(ms), _) => Life::For(ms.max(1)),
            (Expiry::Lease(_), Some(ttl)) => Life::For(ttl.as_millis().max(1) as u64),
            (Expiry::Lease(_), None) => {
                let why = "it has a lease, which nothing would renew: see --leased-ttl";
                self.report.skip_key(&key, why);
                return Ok(None);
            }
        };

        if self.has_passed(Deadline::of_key(life, end_ms))? {
            self.report.count_expired();
            return Ok(None);
        }

        if let Some(origins) = &mut self.origins {
            let hash = origins.hasher().hash_one(&key.name);
            let first = *origins.entry(hash).or_insert(key.database);
            if first != key.database {
                let why = format!(
                    "with --db it would overwrite the key of this name from database {first}. \
                     Without --db, keys keep their databases, and overwrite existing keys there"
                );
                self.report.skip_key(&key, &why);
                return Ok(None);
            }
        }

        key.database = self.database.unwrap_or(key.database);
        Ok(Some((key, life)))
    }

    fn count(&mut self) {
        self.accepted += 1;
        self.report.bar.set_position(self.accepted);
    }
}
