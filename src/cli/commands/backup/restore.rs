//! Restores keys and function libraries from a backup into a running cluster.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use serde_json::{Value, json};

use super::args::RestoreArgs;
use super::contents::Contents;
use crate::cli::confirm;
use crate::cli::error::{Failure, exit, write_line};
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::deadline::{add_field_deadline, cluster_time};
use crate::cli::loader::forecast::{Capacity, Effect, Footprint, Forecast, leader_status};
use crate::cli::loader::{Key, Loader, is_about_keys};
use crate::cli::migrate::libraries;
use crate::cli::output::Forms;
use crate::cli::output::format::progress_bar;
use crate::cli::parse::lexer;
use crate::client::{Clerk, Error, Options, transaction};
use crate::kv::redis::rdb::Fingerprint;
use crate::kv::{Condition, Content, Expiry, Kv, LeaseId, Life, Revision};
use crate::machine::StateMachine;
use crate::plural::counted;
use crate::resp;
use crate::wire::client::Status;

/// After this many refused keys the cause is probably a general one, so the restore stops.
const MAX_REFUSED: usize = 100;
const COMPARED_TOGETHER: usize = 500;
/// How many skipped keys that differ from the backup get a warning each.
const MAX_NAMED: usize = 100;

/// The answer to `restore`.
#[derive(Debug, Default)]
pub struct Restored {
    /// Keys restored.
    keys: u64,
    /// Keys skipped because they were attached to a lease.
    pub(super) leased: u64,
    /// Keys skipped because their TTLs have ended.
    expired: u64,
    /// Keys skipped because the cluster has them; `None` without `--missing`.
    pub(super) existing: Option<u64>,
    /// Existing keys whose value differs from the saved one, or could not be compared. An undo
    /// keeps its file for these keys, because the file has their only old value.
    pub(super) differing: u64,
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

        for (count, why) in [
            (self.leased, "belonged to leases"),
            (self.expired, "had expired"),
            (self.existing.unwrap_or(0), "existed"),
        ] {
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
        let warning = format!(
            "kvcli: warning: {} skipped, because the lease has ended or the value is not a \
             string. To give such keys a TTL instead, pass their lines of kvcli --backup FILE \
             export to kvcli import - --leased-ttl TIME",
            counted(plan.leased, "key is", "keys are")
        );
        write_line(&mut io::stderr(), &warning);
    }
    if args.is_dry_run {
        return Ok(plan);
    }

    restore.announce(&plan)?;
    let mut restored = restore.copy()?;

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
        Ok(Self { store, since_ms, now_ms, revision, clerk, status, leases, args, interrupt })
    }

    /// Writes the keys of a [checked](Self::check) plan without libraries.
    pub fn finish(&self, plan: &Restored) -> Result<Restored, Failure> {
        self.announce(plan)?;
        let restored = self.copy()?;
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
        if plan.keys + plan.leased + plan.expired == 0 && !args.is_whole() {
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
            write_line(&mut io::stderr(), &warning);
        }

        if args.is_dry_run {
            if args.is_missing_only {
                plan.existing = effect.overwritten.replace(0);
                plan.keys -= plan.existing.unwrap_or(0);
                // An undo has no file. It names these keys when it has run.
                if !args.file.as_os_str().is_empty() {
                    self.name_differing(|_| true)?;
                }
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
        let code = exit::NO;
        Ok(Failure::Unfinished { message, code })
    }

    fn forecast(&self) -> Result<Effect, Failure> {
        let bar = progress_bar("checking {spinner} {pos} keys, {elapsed}");
        let mut forecast = Forecast::new(self.clerk);
        forecast.keeps_existing = self.args.is_missing_only;
        let selected = self.select(self.args.database, |key, content, life| {
            bar.inc(1);
            let footprint = footprint(&key, &content, life);
            forecast.add(key, footprint)
        });
        bar.finish_and_clear();
        selected?;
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

    /// Visits and counts the keys in the range, with the TTL that they have left. Skips
    /// expired keys, and those of other leases than [`leases`](Self::leases).
    fn select(
        &self,
        database: Option<u8>,
        mut visit: impl FnMut(Key, Content, Life) -> Result<(), Failure>,
    ) -> Result<Restored, Failure> {
        let (start, end) = (&self.args.start, self.args.end.as_ref());
        let mut restored = Restored::default();
        self.store.snapshot().records(self.now_ms).try_for_each(|record| {
            let is_outside = record.key < start || end.is_some_and(|end| record.key >= end);
            if is_outside || database.is_some_and(|wanted| wanted != record.database) {
                return Ok(());
            }

            let life = match record.expiry {
                Expiry::Never => Life::UntilDeleted,
                Expiry::In(0) => {
                    restored.expired += 1;
                    return Ok(());
                }
                Expiry::In(ms) => Life::For(ms),
                Expiry::Lease(id)
                    if self.leases.contains(&id)
                        && matches!(record.content, Content::String(_)) =>
                {
                    Life::Lease(id)
                }
                Expiry::Lease(_) => {
                    restored.leased += 1;
                    return Ok(());
                }
            };

            let database = record.database;
            let name = record.key;
            restored.keys += 1;
            restored.databases.insert(database);
            visit(Key { database, name }, record.content, life)
        })?;
        Ok(restored)
    }

    pub(super) fn copy(&self) -> Result<Restored, Failure> {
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
            restored.differing = self.name_differing(|key| existing.contains(key))?;
        }
        drop(loader);
        restored.refused = refusals.refused;
        Ok(restored)
    }

    /// Warns of skipped keys that have another value in the cluster. Collections come first: an
    /// application may have created one again after the deletion, without its former elements.
    /// Returns their number.
    fn name_differing(&self, is_skipped: impl Fn(&Key) -> bool) -> Result<u64, Failure> {
        let mut collections = Vec::new();
        let mut strings = Vec::new();
        self.select(self.args.database, |key, content, _| {
            let list = match content {
                Content::Collection(_) => &mut collections,
                Content::String(_) => &mut strings,
            };
            list.extend(is_skipped(&key).then(|| (key, Fingerprint::of(&content))));
            Ok(())
        })?;

        let mut differing = 0;
        for batch in collections.chunks(COMPARED_TOGETHER).chain(strings.chunks(COMPARED_TOGETHER))
        {
            let jobs = batch.iter().map(|(key, _)| {
                transaction(key.database, [vec!["fingerprint".into(), key.name.clone()]])
            });
            let results = match self.clerk.redis(jobs.collect()) {
                Ok(results) => results,
                // The keys are restored, so a failed comparison is only a warning.
                Err(error) => {
                    let warning =
                        format!("kvcli: warning: cannot compare the skipped keys: {error}");
                    write_line(&mut io::stderr(), &warning);
                    return Ok((collections.len() + strings.len()) as u64);
                }
            };

            for ((key, saved), result) in batch.iter().zip(results) {
                let how = match result.as_deref() {
                    Ok([resp::Value::Int(fingerprint)]) if *fingerprint != saved.to_integer() => {
                        "differs"
                    }
                    Ok(_) => continue,
                    Err(_) => "may differ",
                };
                differing += 1;
                if differing <= MAX_NAMED {
                    let warning = format!(
                        "kvcli: warning: key {key} is skipped, and {how} from its earlier value"
                    );
                    write_line(&mut io::stderr(), &warning);
                }
            }
        }

        if differing > MAX_NAMED {
            let warning = format!(
                "kvcli: warning: {} more skipped keys differ or may differ. To see others, repeat \
                 this with --dry-run and a narrower --prefix",
                differing - MAX_NAMED
            );
            write_line(&mut io::stderr(), &warning);
        }
        Ok(differing as u64)
    }

    /// Writes the key itself, because the loader's Redis commands cannot attach a lease.
    fn put_leased(
        &self,
        loader: &mut Loader,
        key: Key,
        value: Bytes,
        life: Life,
    ) -> Result<(), Failure> {
        if self.interrupt.is_set() {
            return Err(Failure::Interrupted);
        }

        let mut txn = self.clerk.txn();
        if self.args.is_missing_only {
            txn = txn.when(Condition::missing(key.name.clone()));
        }
        match txn.put_with(&key.name, value, life).commit() {
            Ok(done) if done.held => loader.written += 1,
            Ok(_) => _ = loader.existing.get_or_insert_default().insert(key),
            Err(error) if is_about_keys(&error) => loader.refuse(key, &error.to_string())?,
            Err(error) => {
                let keys = counted(loader.written, "key was", "keys were");
                let done = format!("{keys} restored before the error");
                return Err(Failure::after_keys(loader.written, done, error));
            }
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
