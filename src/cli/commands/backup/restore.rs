//! Restores keys and function libraries from a backup into a running cluster.

use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;
use serde_json::{Value, json};

use super::args::RestoreArgs;
use super::contents::Contents;
use super::skipped::{Comparison, Skipped};
use crate::cli::confirm;
use crate::cli::error::{Failure, tell, warn};
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::deadline::{add_field_deadline, cluster_time};
use crate::cli::loader::forecast::{Capacity, Effect, Footprint, Forecast, leader_status};
use crate::cli::loader::{Guard, Key, Loader, is_about_keys};
use crate::cli::migrate::libraries;
use crate::cli::output::Forms;
use crate::cli::output::format::progress_bar;
use crate::cli::parse::lexer;
use crate::client::{Clerk, Error, Options};
use crate::kv::{Condition, Content, Expiry, Kv, LeaseId, Life, Record, Revision, key_hash};
use crate::machine::StateMachine;
use crate::util::plural::counted;
use crate::wire::client::Status;

/// After this many refused keys the cause is probably a general one, so the restore stops.
const MAX_REFUSED: usize = 100;

const MORE_SKIPPED: &str =
    "differ or may differ. To see others, repeat this with --dry-run and a narrower --prefix";

/// The answer to `restore`.
#[derive(Debug, Default)]
pub struct Restored {
    /// Keys restored.
    pub(super) keys: u64,
    /// Keys skipped because they were attached to a lease.
    pub(super) leased: u64,
    /// Keys skipped because their TTLs have ended.
    expired: u64,
    /// Keys skipped because the cluster has them; `None` without `--missing`.
    pub(super) existing: Option<u64>,
    /// Keys skipped because they are among [`Restore::written`].
    pub(super) written: u64,
    /// How the existing and the written keys compare with their saved values.
    pub(super) skipped: Skipped,
    /// The databases of the restored keys.
    databases: BTreeSet<u8>,
    /// Set in a dry run, in which the counts say what would be restored.
    dry_run: Option<Effect>,
    /// Function libraries restored.
    libraries: usize,
    /// The keys that the cluster refused, for instance because it has lower limits.
    refused: Vec<(Key, Error)>,
}

impl Restored {
    /// Fails if any key was refused. `rest` says what became of the other keys.
    fn check(&self, rest: &str) -> Result<(), Failure> {
        let Some((_, error)) = self.refused.first() else {
            return Ok(());
        };
        let names: Vec<_> = self.refused.iter().map(|(key, _)| key.to_string()).collect();
        let keys = counted(self.keys, "key was", "keys were");
        let count = names.len();
        let names = names.join(" ");
        Err(Failure::Partly {
            done: format!("{keys} restored and {count} refused ({names}); {rest}"),
            error: error.clone(),
        })
    }
}

impl Forms for Restored {
    fn raw(&self) -> Vec<String> {
        let keys = self.keys;
        let leased = self.leased;
        let existing = self.existing.map_or(String::new(), |count| format!(" existing={count}"));
        let expired =
            if self.expired > 0 { format!(" expired={}", self.expired) } else { String::new() };
        let Some(effect) = self.dry_run else {
            return vec![format!("restored={keys} leased={leased}{existing}{expired}")];
        };

        let overwritten = effect.overwritten;
        let overwritten = overwritten.map_or("unknown".into(), |count| count.to_string());
        let databases = join(&self.databases, ",");
        vec![format!(
            "valid={keys} leased={leased} overwritten={overwritten} \
             databases={databases}{existing}{expired}"
        )]
    }

    fn json(&self) -> Value {
        let mut fields = json!({
            "restored": self.keys, "leased": self.leased, "expired": self.expired,
            "libraries": self.libraries, "databases": self.databases,
            "dry_run": self.dry_run.is_some(),
        });
        if let Some(existing) = self.existing {
            fields["existing"] = json!(existing);
        }
        if let Some(effect) = self.dry_run {
            fields["overwritten"] = json!(effect.overwritten);
        }
        fields
    }

    fn table(&self) -> String {
        self.table_with(&[(self.existing.unwrap_or(0), "existed")])
    }
}

impl Restored {
    /// `skipped` has further counts of skipped keys, each with its reason.
    pub(super) fn table_with(&self, skipped: &[(u64, &str)]) -> String {
        let (would, was, were) = match self.dry_run {
            Some(_) => (" would be", "would be", "would be"),
            None => ("", "was", "were"),
        };
        let mut text = format!("{}{would} restored", counted(self.keys, "key", "keys"));
        if self.databases.iter().any(|database| *database != 0) {
            text += &format!(" in {}", named(&self.databases));
        }

        if let Some(count) = self.dry_run.and_then(|effect| effect.overwritten)
            && self.existing.is_none()
        {
            text += &format!(
                "; {} would be overwritten",
                counted(count, "existing key", "existing keys")
            );
        }

        let own = [(self.leased, "belonged to leases"), (self.expired, "had expired")];
        for &(count, why) in own.iter().chain(skipped) {
            if count > 0 {
                let verb = if count == 1 { was } else { were };
                text += &format!("; {count} {why} and {verb} skipped");
            }
        }
        if self.libraries > 0 {
            let libraries = counted(self.libraries, "function library", "function libraries");
            text += &format!("; {libraries}{would} restored");
        }
        text
    }
}

fn join(databases: &BTreeSet<u8>, separator: &str) -> String {
    let numbers: Vec<_> = databases.iter().map(u8::to_string).collect();
    numbers.join(separator)
}

fn named(databases: &BTreeSet<u8>) -> String {
    let plural = if databases.len() == 1 { "" } else { "s" };
    format!("database{plural} {}", join(databases, ", "))
}

/// Restores the selected keys, and the function libraries if the whole backup is selected.
/// `may_ask` is set if standard input is a terminal.
///
/// # Errors
/// The error says how many keys were already restored.
pub(crate) fn run(
    clerk: &Clerk,
    args: &RestoreArgs,
    may_ask: bool,
    interrupt: &Interrupt,
) -> Result<Restored, Failure> {
    let backup = Contents::open(&args.file).map_err(Failure::Input)?;
    let restore = Restore::new(clerk, &backup.store, backup.revision(), args, interrupt)?;

    let source = backup.clerk(Options::default());
    let names = if args.is_whole() { libraries::names(&source)? } else { Vec::new() };

    let plan = restore.check(&names, may_ask && !args.is_confirmed && !args.is_missing_only)?;
    if args.includes_leased && plan.leased > 0 {
        warn(&format!(
            "{} skipped, because the lease has ended or the value is not a string. To give such \
             keys a TTL instead, pass their lines of kvcli --backup FILE export to kvcli import - \
             --leased-ttl TIME",
            counted(plan.leased, "key is", "keys are")
        ));
    }
    if args.is_dry_run {
        if args.is_missing_only {
            restore.compare(|_| true)?.warn(MORE_SKIPPED);
        }
        return Ok(plan);
    }

    restore.announce(&plan)?;
    let mut restored = restore.copy(None)?;
    restored.skipped.warn(MORE_SKIPPED);

    if args.is_whole() {
        match libraries::copy(&source, clerk) {
            Ok(count) => restored.libraries = count,
            Err(error) => {
                let failed = "restoring the function libraries failed";
                restored.check(&format!("{failed} ({error})"))?;
                let keys = counted(restored.keys, "key was", "keys were");
                let done = format!("{keys} restored, but {failed}");
                return Err(Failure::after_keys(restored.keys, done, error));
            }
        }
    }

    restored.check("no others remain")?;
    Ok(restored)
}

/// What a restore does with a saved key.
pub(super) enum Choice {
    Write(Life),
    SkipExpired,
    SkipWritten,
    SkipLeased,
}

pub(super) struct Restore<'a> {
    /// Has the saved keys.
    store: &'a Kv,
    /// The Unix time from which their TTLs count, so that a question or a long restore prolongs
    /// none. `None`: they count from each key's write.
    since_ms: Option<u64>,
    /// That moment in the cluster time of `store`.
    pub now_ms: u64,
    /// The revision at which they were saved.
    revision: Revision,
    clerk: &'a Clerk,
    /// The leader's status, if the user may read it.
    status: Option<Status>,
    /// The leases whose keys are restored.
    leases: BTreeSet<LeaseId>,
    /// For an undo: the hashes of the keys that were written since the deletion.
    pub written: Option<&'a HashSet<u64>>,
    args: &'a RestoreArgs,
    interrupt: &'a Interrupt,
}

impl<'a> Restore<'a> {
    pub fn new(
        clerk: &'a Clerk,
        store: &'a Kv,
        revision: Revision,
        args: &'a RestoreArgs,
        interrupt: &'a Interrupt,
    ) -> Result<Self, Failure> {
        let mut leases = BTreeSet::new();
        if args.includes_leased {
            leases.extend(clerk.leases()?.iter().map(|lease| lease.id));
        }
        let status = leader_status(clerk)?;
        let since_ms = match store.latest_unix_ms() {
            Some(saved_ms) if !args.keeps_ttls => Some(saved_ms.max(cluster_time(clerk)?)),
            _ => None,
        };
        let now_ms = store.time_at(since_ms.unwrap_or(0));
        Ok(Self {
            store,
            since_ms,
            now_ms,
            revision,
            clerk,
            status,
            leases,
            written: None,
            args,
            interrupt,
        })
    }

    /// Writes the keys of a [checked](Self::check) plan without libraries.
    pub fn finish(&self, plan: &Restored, guard: &mut dyn Guard) -> Result<Restored, Failure> {
        self.announce(plan)?;
        let restored = self.copy(Some(guard))?;
        restored.check("no others remain")?;
        Ok(restored)
    }

    /// Runs the checks that precede the first write. Returns the answer of a dry run.
    pub fn check(&self, library_names: &[Vec<u8>], asks: bool) -> Result<Restored, Failure> {
        let args = self.args;
        let mut bytes = 0;
        let mut plan = self.select(args.database, |key, content, life| {
            bytes += footprint(&key, &content, life).bytes;
            Ok(())
        })?;
        if plan.keys + plan.leased + plan.expired + plan.written == 0 && !args.is_whole() {
            return Err(self.no_match()?);
        }

        plan.libraries = library_names.len();
        let capacity = self.status.as_ref().and_then(Capacity::of);
        let is_tight = capacity.is_some_and(|capacity| !capacity.has_room_for(bytes));
        let mut effect =
            if is_tight || asks || args.is_dry_run { self.forecast()? } else { Effect::default() };
        if let Some(capacity) = capacity
            && let Some(warning) = capacity.check(&effect)?
        {
            tell(&warning);
        }

        if args.is_dry_run {
            if args.is_missing_only {
                plan.existing = effect.overwritten.replace(0);
                plan.keys -= plan.existing.unwrap_or(0);
            }
            plan.dry_run = Some(effect);
        } else if asks {
            self.confirm(&plan, effect, library_names)?;
        }
        Ok(plan)
    }

    /// Leaves an audit record, whose index is the point from which to undo the restore.
    fn announce(&self, plan: &Restored) -> Result<(), Failure> {
        let database = plan.databases.first().copied().unwrap_or(0);
        match self.clerk.announce_restore(database, plan.keys, self.revision) {
            // The cluster will refuse or deny the first key with a better message.
            Ok(_) | Err(Error::No { .. } | Error::Denied { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn no_match(&self) -> Result<Failure, Failure> {
        let args = self.args;
        let mut message = format!("nothing was restored: {} has no key", args.file.display());
        let start = lexer::excerpt(&args.start);
        if args.end.as_deref().and_then(|end| end.strip_suffix(b"\0")) == Some(&args.start[..]) {
            message += &format!(" {start}");
        } else if !args.start.is_empty() {
            message += &format!(" with the prefix {start}");
        }
        if let Some(database) = args.database {
            message += &format!(" in database {database}");
        }

        let elsewhere = self.select(None, |_, _, _| Ok(()))?.databases;
        message += &if elsewhere.is_empty() {
            ". List its keys with kvcli --backup FILE export".to_string()
        } else {
            format!(", only in {}", named(&elsewhere))
        };
        Ok(Failure::no(message))
    }

    fn forecast(&self) -> Result<Effect, Failure> {
        let bar = progress_bar("checking {spinner} {pos} keys, {elapsed}");
        let mut forecast = Forecast::new(self.clerk);
        forecast.keeps_existing = self.args.is_missing_only;
        self.select(self.args.database, |key, content, life| {
            bar.inc(1);
            let footprint = footprint(&key, &content, life);
            forecast.add(key, footprint)
        })?;
        forecast.finish()
    }

    /// Asks, unless the restore is known to overwrite nothing.
    fn confirm(&self, plan: &Restored, effect: Effect, names: &[Vec<u8>]) -> Result<(), Failure> {
        let databases = named(&plan.databases);
        let mut parts = match effect.overwritten {
            Some(0) => Vec::new(),
            Some(count) => {
                vec![format!("{} in {databases}", counted(count, "existing key", "existing keys"))]
            }
            None => vec![format!("up to {} in {databases}", counted(plan.keys, "key", "keys"))],
        };

        if !names.is_empty() {
            let existing = libraries::names(self.clerk).unwrap_or_else(|_| names.to_vec());
            let count = names.iter().filter(|name| existing.contains(name)).count();
            parts.extend((count > 0).then(|| format!("{count} function libraries")));
        }

        if parts.is_empty() {
            return Ok(());
        }
        let action = format!("Overwrite {}", parts.join(" and "));
        confirm::ask_to(&action, "restored", &self.clerk.servers(), self.interrupt)
    }

    /// Visits the saved keys in the range, with the TTL that they have left.
    pub fn for_each(
        &self,
        database: Option<u8>,
        mut visit: impl FnMut(Key, Content, Choice) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (start, end) = (&self.args.start, self.args.end.as_ref());
        self.store.snapshot().records(self.now_ms).try_for_each(|record| {
            let is_outside = record.key < start || end.is_some_and(|end| record.key >= end);
            if is_outside || database.is_some_and(|wanted| wanted != record.database) {
                return Ok(());
            }
            let choice = self.choose(&record);
            visit(Key { database: record.database, name: record.key }, record.content, choice)
        })
    }

    fn choose(&self, record: &Record) -> Choice {
        let is_written = |keys: &HashSet<_>| keys.contains(&key_hash(record.database, &record.key));
        let is_string = matches!(record.content, Content::String(_));
        match record.expiry {
            Expiry::In(0) => Choice::SkipExpired,
            _ if self.written.is_some_and(is_written) => Choice::SkipWritten,
            Expiry::Never => Choice::Write(Life::UntilDeleted),
            Expiry::In(ms) => Choice::Write(Life::For(ms)),
            Expiry::Lease(id) if is_string && self.leases.contains(&id) => {
                Choice::Write(Life::Lease(id))
            }
            Expiry::Lease(_) => Choice::SkipLeased,
        }
    }

    /// Visits the keys that are to be written, and counts all.
    pub fn select(
        &self,
        database: Option<u8>,
        mut visit: impl FnMut(Key, Content, Life) -> Result<(), Failure>,
    ) -> Result<Restored, Failure> {
        let mut restored = Restored::default();
        self.for_each(database, |key, content, choice| {
            match choice {
                Choice::SkipExpired => restored.expired += 1,
                Choice::SkipWritten => restored.written += 1,
                Choice::SkipLeased => restored.leased += 1,
                Choice::Write(life) => {
                    restored.keys += 1;
                    restored.databases.insert(key.database);
                    return visit(key, content, life);
                }
            }
            Ok(())
        })?;
        Ok(restored)
    }

    pub(super) fn copy(&self, guard: Option<&mut dyn Guard>) -> Result<Restored, Failure> {
        let bar = progress_bar("restoring {spinner} {pos} keys, {elapsed}");
        let mut refusals = Restored::default();
        let mut on_refusal = |key, error, written| {
            refusals.keys = written;
            refusals.refused.push((key, error));
            match refusals.refused.len() {
                MAX_REFUSED => refusals.check("later keys were not tried"),
                _ => Ok(()),
            }
        };

        let mut loader = Loader::new(self.clerk, self.interrupt, "restored", &mut on_refusal);
        loader.existing = self.args.is_missing_only.then(BTreeSet::new);
        loader.guard = guard.map(|guard| guard as _);

        let mut restored = self.select(self.args.database, |key, content, life| {
            bar.set_position(loader.written);
            match content {
                Content::String(value) if matches!(life, Life::Lease(_)) => {
                    self.put_leased(&mut loader, key, value, life)
                }
                content => write(&mut loader, key, content, life, self.since_ms),
            }
        })?;
        loader.flush()?;
        bar.finish_and_clear();

        restored.keys = loader.written;
        restored.expired += loader.expired;
        if let Some(existing) = &loader.existing {
            restored.existing = Some(existing.len() as u64);
            if restored.written > 0 || !existing.is_empty() {
                restored.skipped = self.compare(|key| existing.contains(key))?;
            }
        }
        drop(loader);
        restored.refused = refusals.refused;
        Ok(restored)
    }

    /// Compares the written keys, and those that may exist, with the cluster's. Collections come
    /// first: an application may have created one again, without its former elements.
    pub fn compare(&self, may_exist: impl Fn(&Key) -> bool) -> Result<Skipped, Failure> {
        let mut comparison = Comparison::new(self.clerk, self.written.is_some());
        for wants_strings in [false, true] {
            self.for_each(self.args.database, |key, content, choice| {
                let is_skipped = match choice {
                    Choice::SkipWritten => true,
                    Choice::Write(_) => may_exist(&key),
                    Choice::SkipExpired | Choice::SkipLeased => false,
                };
                if is_skipped && matches!(content, Content::String(_)) == wants_strings {
                    comparison.add(key, &content);
                }
                Ok(())
            })?;
        }
        Ok(comparison.finish())
    }

    /// Writes the key itself, because the loader's Redis commands cannot attach a lease.
    fn put_leased(
        &self,
        loader: &mut Loader,
        key: Key,
        value: Bytes,
        life: Life,
    ) -> Result<(), Failure> {
        self.interrupt.check()?;
        if loader.skip_written(&key)? {
            return Ok(());
        }

        let mut txn = self.clerk.txn();
        if self.args.is_missing_only {
            txn = txn.when(Condition::missing(key.name.clone()));
        }
        match txn.put_with(&key.name, value, life).commit() {
            Ok(done) if done.held => loader.written += 1,
            Ok(_) => _ = loader.existing.get_or_insert_default().insert(key),
            Err(error) if is_about_keys(&error) => loader.refuse(key, &error.to_string())?,
            Err(error) => return Err(Failure::after_writing(loader.written, "restored", error)),
        }
        Ok(())
    }
}

fn footprint(key: &Key, content: &Content, life: Life) -> Footprint {
    match content {
        Content::String(value) => Footprint::of_string(key, value.len(), life),
        Content::Collection(collection) => Footprint::of_collection(key, collection, life),
    }
}

fn write(
    loader: &mut Loader,
    key: Key,
    content: Content,
    life: Life,
    since_ms: Option<u64>,
) -> Result<(), Failure> {
    let end_ms = match life {
        Life::For(ttl_ms) => since_ms.map(|since_ms| since_ms.saturating_add(ttl_ms)),
        _ => None,
    };
    let collection = match content {
        Content::String(value) => return loader.put(key, value, life, end_ms),
        Content::Collection(collection) => collection,
    };

    loader.begin(key, life, end_ms);
    for (row_type, row) in collection.rows() {
        let mut words = Vec::from_iter(row.into_iter().map(|word| word.into_owned().into()));
        add_field_deadline(row_type, &mut words, since_ms);
        loader.row(row_type, words)?;
    }
    loader.finish()
}
