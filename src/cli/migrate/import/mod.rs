//! `kvcli import`: recognises the source, and loads its keys.

mod args;
pub(super) mod imported;

use std::cell::Cell;
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use super::etcd;
use super::etcd::copy::Copy;
use super::files::formats;
use super::files::rdb::{self, Clock, Selection};
use super::files::{etcdctl, lines};
use super::follow::{self, Until};
use super::redis::server::Server;
use super::sink::{Report, Sink};
use super::spool::Spool;
use super::{redis, retry};
use crate::cli::error::{Failure, tell};
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::forecast::{Capacity, Effect, Forecast, leader_status};
use crate::cli::loader::{Key, Loader};
use crate::cli::output::format::size;
use crate::client::{Canceller, Clerk, Error, Kind};
use crate::kv::redis::rdb::file::is_rdb;
use crate::storage::foreign_snapshot;
use crate::util::input;
use crate::util::plural::counted;
use args::Source;
pub use args::{Args, SPEC};
use imported::Imported;

/// The output of etcdctl starts with one of these, depending on what has reformatted it.
const ETCD_FIELDS: [&str; 4] = ["\"header\"", "\"kvs\"", "\"count\"", "\"more\""];

/// How many times more memory keys take in the store, at most, than in a file, in a compressed RDB
/// file, in Redis and in etcd's database. A source that fits the quota even so is read only once.
const FILE_EXPANSION: u64 = 8;
const RDB_EXPANSION: u64 = 64;
const REDIS_EXPANSION: u64 = 4;
const ETCD_EXPANSION: u64 = 4;

/// The largest collection that a dry run builds in memory if there is no quota.
const MAX_COLLECTION_BYTES: u64 = 256 << 20;

/// Standard input can be the source only if it does not carry commands.
pub fn run(
    clerk: &Clerk,
    args: &Args,
    stdin_is_free: bool,
    interrupt: &Interrupt,
) -> Result<Imported, Failure> {
    if matches!(args.source, Source::File(_)) {
        return run_with(clerk, clerk, args, stdin_is_free, interrupt);
    }

    let retrying = retry::outlasting_outages(clerk)?;
    thread::scope(|scope| {
        let canceller = Arc::new(retrying.canceller());
        // With `--follow`, a signal asks for the switch instead.
        if args.follow.is_none() {
            let canceller = Arc::downgrade(&canceller);
            scope.spawn(move || forward_interrupt(interrupt, &canceller));
        }
        run_with(clerk, &retrying, args, stdin_is_free, interrupt)
    })
}

/// Cancels the calls of a Clerk that the signal handler does not know, while `canceller` exists.
fn forward_interrupt(interrupt: &Interrupt, canceller: &Weak<Canceller>) {
    while let Some(canceller) = canceller.upgrade() {
        if interrupt.wait(Duration::from_millis(20)) {
            return canceller.cancel();
        }
    }
}

pub(super) fn run_with(
    first_contact: &Clerk,
    clerk: &Clerk,
    args: &Args,
    stdin_is_free: bool,
    interrupt: &Interrupt,
) -> Result<Imported, Failure> {
    let has_begun = &Cell::new(false);
    let (capacity, is_online) = (None, false);
    let mut import =
        Import { first_contact, clerk, args, interrupt, capacity, is_online, has_begun };

    let imported = match &args.source {
        Source::Redis(url) => import.redis(url),
        Source::Etcd(url) => import.etcd(url),
        Source::File(None) if stdin_is_free => import.pipe("standard input", &mut io::stdin()),
        Source::File(None) => Err(Failure::Input(
            "import - works for a single command only: here, commands come from standard input"
                .into(),
        )),
        Source::File(Some(path)) => {
            let name = path.display().to_string();
            let mut file = File::open(path).map_err(|error| unopened(&name, &error))?;
            match file.metadata() {
                Ok(metadata) if metadata.is_dir() => Err(formats::refuse_directory(path)),
                Ok(metadata) if metadata.is_file() && !formats::is_gzip(&file) => {
                    import.file(&name, &file, metadata.len())
                }
                _ => import.pipe(&name, &mut file),
            }
        }
    };
    imported.map_err(|failure| if has_begun.get() { incomplete(failure) } else { failure })
}

/// Gives the failure of an import that has written exit code 1 or 4. Codes 2 and 3 would tell a
/// script that the cluster is unchanged.
fn incomplete(failure: Failure) -> Failure {
    const DONE: &str = "the import is incomplete";
    match failure {
        Failure::Input(why) => Failure::no(format!("{DONE}: {why}")),
        Failure::Client(error) | Failure::Partly { error, .. }
            if !matches!(error.kind(), Kind::No | Kind::Unknown) =>
        {
            error.after(DONE).into()
        }
        other => other,
    }
}

/// Reads a source twice if it may not fit the quota: first to check it, then to load it.
struct Import<'a> {
    /// Has the timeout of the command line, while `clerk` outlasts an outage if a server is read.
    first_contact: &'a Clerk,
    clerk: &'a Clerk,
    args: &'a Args,
    interrupt: &'a Interrupt,
    capacity: Option<Capacity>,
    /// False in a dry run without a cluster.
    is_online: bool,
    /// Whether the import may have changed the cluster, so a failure must not exit with 2 or 3.
    /// A finished copy of an empty source counts too, because `--follow` then writes later changes.
    has_begun: &'a Cell<bool>,
}

impl Import<'_> {
    fn redis(&mut self, url: &redis::Url) -> Result<Imported, Failure> {
        let args = self.args;
        let failed = |error: io::Error| redis::unreadable(url, &error);
        let database = redis::target(url, args.database)?;
        let capacity = self.connect()?;
        let mut server = Server::open(url, self.timeout()).map_err(failed)?;
        server.interrupt = Some(self.interrupt);

        let follows = args.follow.is_some();
        let report = Report::new();
        redis::checks::note_surroundings(&server, follows, &report);
        redis::role::check_peers(&mut server, &report);

        if follows || args.is_dry_run && !server.info.is_raftkv() {
            match redis::checks::obstacle_to_following(&mut server, &report).map_err(failed)? {
                Some(why) if follows => return Err(failed(io::Error::other(why))),
                Some(why) => report.note(&format!("warning: {why}")),
                None => {}
            }
        }
        report.bar.finish_and_clear();

        if let Some(until) = args.follow {
            let target = follow::redis::Target { clerk: self.clerk, database };
            follow::redis::check_target(&mut server, target)?;
            if !args.is_dry_run {
                return self.follow_redis(server, target, until);
            }
        }

        let bytes = server.info.number("used_memory").unwrap_or(u64::MAX);
        if may_exceed(capacity, bytes, REDIS_EXPANSION) {
            self.check_quota(|sink| redis::read(&mut server, sink))?;
        }
        self.load(|sink| redis::read(&mut server, sink))
    }

    fn follow_redis(
        &self,
        server: Server,
        target: follow::redis::Target,
        until: Until,
    ) -> Result<Imported, Failure> {
        const NAME: &str = "the RDB file of the source";
        let keys = Cell::new(0);
        let report = Report::new();
        let load = |file: &File, selection: Selection, interrupt: &Interrupt| {
            let mut import = Import { interrupt, ..*self };
            let (imported, selected) = import.rdb(NAME, file, selection)?;
            // A new copy replaces all that was imported or skipped before.
            keys.set(imported.keys);
            report.skipped.set(imported.skipped);
            Ok::<_, Failure>(selected)
        };

        let followed =
            follow::redis::follow(server, target, &load, until, self.interrupt, &report)?;
        Ok(Imported {
            keys: keys.get(),
            skipped: report.skipped.get(),
            is_inconsistent: report.is_inconsistent.get(),
            followed: Some(followed),
            ..Imported::default()
        })
    }

    /// Also returns the result of [`rdb::verify`].
    fn rdb(
        &mut self,
        name: &str,
        file: &File,
        selection: Selection,
    ) -> Result<(Imported, i64), Failure> {
        let failed = |error| unreadable(name, &error);
        let rewound = || { file }.rewind().map(|()| file).map_err(failed);
        let selected = rdb::verify(name, rewound()?, self.interrupt)?;
        let read = |sink: &mut Sink| rdb::read(name, rewound()?, selection, sink);
        let bytes = file.metadata().map_err(failed)?.len();

        if may_exceed(self.connect()?, bytes, RDB_EXPANSION) {
            self.check_quota(read)?;
        }
        Ok((self.load(read)?, selected))
    }

    fn whole_file(&self) -> Selection {
        let clock = if self.args.keeps_ttls { Clock::Saved } else { Clock::Target };
        Selection { database: None, clock }
    }

    fn timeout(&self) -> Duration {
        self.first_contact.options().deadline
    }

    fn etcd(&mut self, url: &etcd::client::Url) -> Result<Imported, Failure> {
        let failed = |error| etcd::server::unreadable(url, &error);
        let capacity = self.connect()?;
        let mut etcd = etcd::client::Client::open(url, self.timeout()).map_err(failed)?;

        if self.args.follow.is_some() || self.args.is_dry_run {
            let why = "--follow must watch all keys, and this etcd user may not read them all";
            match etcd.count(b"", 0) {
                Err(error) if !error.says("permission denied") => return Err(failed(error)),
                Err(_) if self.args.follow.is_some() => return Err(Failure::Input(why.into())),
                Err(_) => tell(&format!("warning: {why}")),
                Ok(_) => {}
            }
        }

        let first_revision = self.first_revision()?;
        if self.args.follow.is_some() {
            follow::etcd::check_target(&mut etcd, self.clerk, &self.args.prefix)?;
        }
        // Without a quota, etcd need not be asked for its size.
        if capacity.is_some() {
            let bytes = etcd.database_bytes().map_err(failed)?.unwrap_or(u64::MAX);
            if may_exceed(capacity, bytes, ETCD_EXPANSION) {
                self.check_quota(|sink| etcd::server::read(&etcd, sink))?;
            }
        }

        match first_revision {
            Some(revision) if !self.args.is_dry_run => self.copy_etcd(etcd, revision),
            _ => self.load(|sink| etcd::server::read(&etcd, sink)),
        }
    }

    /// The lowest revision that a key can get; `None` if etcd's revisions cannot be kept.
    fn first_revision(&self) -> Result<Option<u64>, Failure> {
        if !self.is_online || self.args.database.is_some_and(|database| database != 0) {
            return Ok(None);
        }
        match self.clerk.first_revision() {
            Err(Error::Denied { .. }) => {}
            revision => return Ok(Some(revision?)),
        }

        if self.args.follow.is_some() {
            return Err(Failure::Input("--follow needs an administrator".into()));
        }
        tell(
            "warning: revisions start anew, and leases become TTLs. Restart every client that \
             watches. Keeping them needs an administrator",
        );
        Ok(None)
    }

    fn copy_etcd(
        &self,
        etcd: etcd::client::Client,
        first_revision: u64,
    ) -> Result<Imported, Failure> {
        let settings = etcd::copy::Settings {
            prefix: &self.args.prefix,
            leased_ttl: self.args.leased_ttl,
            first_revision,
            is_followed: self.args.follow.is_some(),
        };
        let report = Report::new();
        let mut copy = Copy::new(etcd, settings, self.clerk, &report);

        let copied = copy.copy_keys(self.interrupt);
        self.has_begun.set(copied.is_ok() || report.has_written.get());
        copied?;
        let keys = copy.written;
        let followed = match self.args.follow {
            Some(until) => Some(follow::etcd::follow(&mut copy, until, self.interrupt, &report)?),
            None => {
                etcd::server::warn_of_changes(copy.revision, copy.finish()?, &report);
                None
            }
        };
        Ok(Imported { keys, skipped: report.skipped.get(), followed, ..Imported::default() })
    }

    fn file(&mut self, name: &str, file: &File, bytes: u64) -> Result<Imported, Failure> {
        let args = self.args;
        if is_rdb(&head_of(name, file)?) {
            return Ok(self.rdb(name, file, self.whole_file())?.0);
        }

        let read = |sink: &mut Sink| {
            let mut file = file;
            file.rewind().map_err(|error| unreadable(name, &error))?;
            read_file(name, file, args, sink)
        };

        if may_exceed(self.connect()?, bytes, FILE_EXPANSION) {
            self.check_quota(read)?;
        }
        self.load(read)
    }

    fn pipe(&mut self, name: &str, input: &mut dyn Read) -> Result<Imported, Failure> {
        let args = self.args;
        let failed = |error: io::Error| unreadable(name, &error);
        let mut input = formats::unpacked(input).map_err(failed)?;
        let head = head_of(name, &mut input)?;
        let input = &mut (&head[..]).chain(input);

        if is_rdb(&head) {
            // An RDB file is read at least twice, because its checksum is verified first.
            let saved = formats::saved(input, self.interrupt).map_err(failed)?;
            let saved = saved.ok_or(Failure::Interrupted)?;
            return Ok(self.rdb(name, &saved, self.whole_file())?.0);
        }

        let Some(capacity) = self.connect()? else {
            return self.load(|sink| read_file(name, input, args, sink));
        };
        let limit = capacity.quota.unwrap_or(MAX_COLLECTION_BYTES).saturating_mul(2);
        let spool = Spool::fill(input, limit, self.interrupt).map_err(failed)?;

        if spool.incomplete.is_some() || !capacity.has_room_for(spool.len() * FILE_EXPANSION) {
            let saved = spool.reader().map_err(failed)?;
            self.check_quota(|sink| read_file(name, saved, args, sink))?;
        }

        let saved = spool.reader().map_err(failed)?;
        let Some(why) = &spool.incomplete else {
            return self.load(|sink| read_file(name, saved, args, sink));
        };
        let checked = size(spool.len());
        tell(&format!("only the first {checked} of {name} were checked against the quota: {why}"));
        self.load(|sink| read_file(name, saved.chain(input), args, sink))
    }

    /// Reads the quota. Returns it if it needs a pass of its own, which a dry run does not.
    fn connect(&mut self) -> Result<Option<Capacity>, Failure> {
        let clerk = if self.is_online { self.clerk } else { self.first_contact };
        match leader_status(clerk) {
            Ok(status) => {
                self.is_online = true;
                self.capacity = status.as_ref().and_then(Capacity::of);
            }
            // Whether a switch can succeed depends on the keys of the target.
            Err(error) if self.args.is_dry_run && self.args.follow.is_none() => {
                tell(&format!("the quota is not checked: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
        Ok(self.capacity.filter(|_| !self.args.is_dry_run))
    }

    /// Without a loader, the sink makes a dry run.
    fn sink<'a>(&'a self, report: &'a Report, loader: Option<Loader<'a>>) -> Sink<'a> {
        let args = self.args;
        let may_merge = args.database.is_some() && matches!(args.source, Source::File(_));
        Sink {
            clerk: self.clerk,
            report,
            interrupt: self.interrupt,
            prefix: &args.prefix,
            leased_ttl: args.leased_ttl,
            database: args.database,
            origins: may_merge.then(HashMap::new),
            forecast: (loader.is_none() && self.is_online).then(|| self.forecast()),
            loader,
            max_collection_bytes: self
                .capacity
                .and_then(|capacity| capacity.quota)
                .unwrap_or(MAX_COLLECTION_BYTES),
            accepted: 0,
            open: None,
            time_ms: (!self.is_online).then_some(0),
        }
    }

    fn forecast(&self) -> Forecast<'_> {
        let mut forecast = Forecast::new(self.clerk);
        // Only an administrator may ask for the first revision, and may write all keys.
        forecast.checks_rights = self.args.is_dry_run && self.clerk.first_revision().is_err();
        forecast
    }

    fn check_quota(
        &self,
        read: impl FnOnce(&mut Sink) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let report = Report::quiet();
        let mut sink = self.sink(&report, None);
        let read = read(&mut sink);
        report.bar.finish_and_clear();

        match read {
            _ if self.interrupt.is_set() => Err(Failure::Interrupted),
            // The import reports bad input, and a spool may end anywhere.
            Ok(()) | Err(Failure::Input(_)) => self.check_forecast(&mut sink).map(drop),
            Err(failure) => Err(failure),
        }
    }

    fn check_forecast(&self, sink: &mut Sink) -> Result<Effect, Failure> {
        let effect = sink.forecast.take().map(Forecast::finish).transpose()?;
        let effect = effect.unwrap_or_default();
        if let Some(capacity) = self.capacity
            && let Some(warning) = capacity.check(&effect)?
        {
            tell(&warning);
        }
        Ok(effect)
    }

    fn load(
        &self,
        read: impl FnOnce(&mut Sink) -> Result<(), Failure>,
    ) -> Result<Imported, Failure> {
        let is_dry_run = self.args.is_dry_run;
        let interrupt = self.interrupt;
        let report = Report::new();
        let mut on_refusal = |key: Key, error: Error, _| {
            match error {
                Error::No { reason, .. } => report.skip_key(&key, &reason),
                other => report.skip_key(&key, &other.to_string()),
            }
            Ok(())
        };
        let loader = Loader::new(self.clerk, interrupt, "imported", &mut on_refusal);
        let mut sink = self.sink(&report, (!is_dry_run).then_some(loader));

        // Ctrl-C also ends the program that feeds a pipe, which looks like the end of the input.
        let read = match read(&mut sink) {
            Ok(()) | Err(Failure::Input(_)) if interrupt.is_set() => Err(Failure::Interrupted),
            read => read,
        };
        let read = read.and_then(|()| sink.loader.as_mut().map_or(Ok(()), Loader::flush));
        report.bar.finish_and_clear();

        let written = sink.loader.as_ref().map(|loader| loader.written);
        if written.is_some_and(|keys| keys > 0 || read.is_ok() || report.has_written.get()) {
            self.has_begun.set(true);
        }
        if let (Err(Failure::Input(why)), Some(keys @ 1..)) = (&read, written) {
            let keys = counted(keys, "key was", "keys were");
            return Err(Failure::no(format!("{keys} imported before the error: {why}")));
        }
        read?;

        let effect = self.check_forecast(&mut sink)?;
        Ok(Imported {
            keys: written.unwrap_or(sink.accepted),
            skipped: report.skipped.get(),
            expired: report.expired.get() + sink.loader.as_ref().map_or(0, |loader| loader.expired),
            is_dry_run,
            overwritten: effect.overwritten,
            is_inconsistent: report.is_inconsistent.get() && !is_dry_run,
            followed: None,
        })
    }
}

/// Whether a source of this size needs a pass that checks the quota.
fn may_exceed(capacity: Option<Capacity>, bytes: u64, expansion: u64) -> bool {
    capacity.is_some_and(|capacity| !capacity.has_room_for(bytes.saturating_mul(expansion)))
}

fn unreadable(name: &str, error: &io::Error) -> Failure {
    Failure::Input(format!("cannot read {name}: {error}"))
}

/// A name that may be a mistyped URL is not quoted, because it may hold a password.
fn unopened(name: &str, error: &io::Error) -> Failure {
    if !name.contains(['@', '=']) {
        return unreadable(name, error);
    }
    Failure::Input(format!(
        "cannot read the file to import: {error}. A URL begins with redis:// or etcd://"
    ))
}

/// The first bytes, which tell the formats apart.
fn head_of(name: &str, input: impl Read) -> Result<Vec<u8>, Failure> {
    let mut head = Vec::new();
    let read = input.take(64).read_to_end(&mut head);
    read.map(|_| head).map_err(|error| unreadable(name, &error))
}

/// Reads one of the JSON formats.
fn read_file(name: &str, mut file: impl Read, args: &Args, sink: &mut Sink) -> Result<(), Failure> {
    let head = head_of(name, &mut file)?;
    let refuse = |why: &str| Err(Failure::Input(format!("cannot import {name}: {why}")));
    if head.is_empty() {
        return refuse("it is empty. Did the command that wrote it fail?");
    }

    if let Some((problem, advice)) = foreign_snapshot(&head) {
        return refuse(&format!("{problem}. {advice}"));
    }
    if let Some(advice) = formats::advice(&head) {
        return refuse(&advice);
    }
    if let Err(why) = input::refuse_utf16(&head) {
        return refuse(&why.to_string());
    }

    let head = head.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&head);
    if head.contains(&0) {
        return refuse("it is not JSON. For a backup, use kvcli restore");
    }

    let object = head.trim_ascii_start().strip_prefix(b"{");
    let fields = object.unwrap_or_default().trim_ascii_start();
    let is_etcd = ETCD_FIELDS.iter().any(|field| fields.starts_with(field.as_bytes()));
    let input: &mut dyn BufRead = &mut BufReader::with_capacity(64 << 10, head.chain(file));
    if is_etcd {
        etcdctl::read(name, input, args.allows_empty_values, sink)
    } else {
        lines::read(name, input, args.keeps_ttls, sink)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_file_is_named_unless_its_name_may_hold_a_password() {
        for (name, is_named) in
            [("keys.jsonl", true), (":secret@host", false), ("host,password=secret", false)]
        {
            let message = unopened(name, &io::ErrorKind::NotFound.into()).to_string();
            assert_eq!(message.contains(name), is_named, "{message}");
        }
    }
}
