//! `kvcli import`: recognises the source, and loads its keys.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};

use super::sink::{Report, Sink};
use super::spool::Spool;
use super::{etcd, etcd_gateway, etcd_server, lines, path, redis};
use crate::cli::error::{Failure, exit, write_line};
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::forecast::{Capacity, Effect, Forecast, leader_status};
use crate::cli::loader::{Key, Loader};
use crate::cli::output::Forms;
use crate::cli::output::format::size;
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::cli::parse::values::database;
use crate::client::{Clerk, Error};
use crate::input;
use crate::storage::foreign_snapshot;
use crate::tls::Settings;

pub const SPEC: Spec = Spec {
    name: "import",
    usage: "import FILE | import - | import URL",
    summary: "load keys from JSON Lines, Redis or etcd",
    details: "FILE, or standard input, holds the output of kvcli export or of etcdctl get -w json. \
              A URL redis://[USER:PASSWORD@]HOST[:PORT][/DB] copies one database of a running \
              Redis, with all types and TTLs; REDISCLI_AUTH may hold the password. A URL \
              etcd://[USER:PASSWORD@]HOST[:PORT] copies one revision of a running etcd; leased \
              keys get the time that their lease has left, and ETCDCTL_PASSWORD may hold the \
              password. Keys keep their database number unless --db is given. Existing keys are \
              overwritten, so an interrupted import is safe to repeat. Each key or line that is \
              skipped is named on standard error, and the exit code is then 1. If the keys do not \
              fit the memory quota, nothing is written.",
    examples: &["import keys.jsonl", "import keys.jsonl --dry-run"],
    options: &[
        Opt::taking("--prefix", "P", "only keys with this prefix"),
        Opt::taking("--db", "N", "write all keys to this database"),
        Opt::flag("--dry-run", "read and check, but write nothing"),
        Opt::taking("--leased-ttl", "TIME", "import leased keys, with this TTL"),
        Opt::flag(
            "--empty-values",
            "let etcd output without values empty keys",
        ),
        Opt::taking("--redis-ca", "FILE", "the CA certificate for rediss://"),
        Opt::taking("--redis-cert", "FILE", "a client certificate for rediss://"),
        Opt::taking("--redis-key", "FILE", "its private key"),
        Opt::taking("--etcd-ca", "FILE", "the CA certificate for etcds://"),
        Opt::taking("--etcd-cert", "FILE", "a client certificate for etcds://"),
        Opt::taking("--etcd-key", "FILE", "its private key"),
    ],
    operands: &[Operand::Value],
    required: 1,
    ..Spec::BASE
};

/// The output of etcdctl starts with one of these, depending on what has reformatted it.
const ETCD_FIELDS: [&str; 4] = ["\"header\"", "\"kvs\"", "\"count\"", "\"more\""];

/// At most how many times larger keys are in the store than in a file, in Redis and in etcd's
/// database. A source that fits the quota even so is read only once.
const FILE_EXPANSION: u64 = 8;
const REDIS_EXPANSION: u64 = 4;
const ETCD_EXPANSION: u64 = 4;

/// The largest collection that a dry run builds in memory if there is no quota.
const MAX_COLLECTION_BYTES: u64 = 256 << 20;

pub struct Args {
    source: Source,
    prefix: Bytes,
    database: Option<u8>,
    is_dry_run: bool,
    leased_ttl: Option<Duration>,
    allows_empty_values: bool,
}

enum Source {
    /// `None`: standard input.
    File(Option<PathBuf>),
    Redis(redis::Url),
    Etcd(etcd_gateway::Url),
}

impl Source {
    fn parse(arguments: &mut Arguments) -> Result<Self, String> {
        let word = arguments.required("FILE")?;
        let (redis_tls, etcd_tls) = (tls(arguments, "redis")?, tls(arguments, "etcd")?);
        let url = str::from_utf8(&word).ok().filter(|it| it.contains("://"));
        let is_etcd = url.is_some_and(|it| it.starts_with("etcd://") || it.starts_with("etcds://"));
        if redis_tls.is_some() && (is_etcd || url.is_none()) {
            return Err("--redis-ca is for rediss:// only".into());
        }
        Ok(match url {
            Some(url) if is_etcd => Self::Etcd(etcd_gateway::Url::parse(url, etcd_tls)?),
            _ if etcd_tls.is_some() => return Err("--etcd-ca is for etcds:// only".into()),
            Some(url) => Self::Redis(redis::Url::parse(url, redis_tls)?),
            None => Self::File(path(&word)),
        })
    }
}

/// The options `--SERVER-ca`, `--SERVER-cert` and `--SERVER-key`.
fn tls(arguments: &mut Arguments, server: &str) -> Result<Option<Settings>, String> {
    let files = ["ca", "cert", "key"].map(|file| arguments.take(&format!("--{server}-{file}")));
    let (authority, own) = match files.map(|file| file.and_then(|it| path(&it))) {
        [None, None, None] => return Ok(None),
        [Some(ca), None, None] => (ca, None),
        [Some(ca), Some(certificate), Some(key)] => (ca, Some((certificate, key))),
        _ => {
            return Err(format!(
                "give --{server}-ca alone, or with --{server}-cert and --{server}-key"
            ));
        }
    };
    Ok(Some(Settings {
        authority,
        own,
        ..Settings::default()
    }))
}

impl Args {
    pub fn parse(arguments: &mut Arguments) -> Result<Self, String> {
        let source = Source::parse(arguments)?;
        let ttl = |text: Bytes| {
            let ttl = input::duration(&String::from_utf8_lossy(&text), Duration::from_secs(1));
            let ttl = ttl.filter(|ttl| !ttl.is_zero());
            ttl.ok_or("--leased-ttl must be a time such as 30s or 1h")
        };
        Ok(Self {
            source,
            prefix: arguments.take("--prefix").unwrap_or_default(),
            database: arguments.take("--db").map(|it| database(&it)).transpose()?,
            is_dry_run: arguments.flag("--dry-run"),
            leased_ttl: arguments.take("--leased-ttl").map(ttl).transpose()?,
            allows_empty_values: arguments.flag("--empty-values"),
        })
    }
}

#[derive(Debug)]
pub struct Imported {
    keys: u64,
    skipped: u64,
    is_dry_run: bool,
    /// The existing keys that a dry run would overwrite, if that is known.
    overwritten: Option<u64>,
}

impl Forms for Imported {
    fn code(&self) -> u8 {
        match self.skipped {
            0 => exit::DONE,
            _ => exit::NO,
        }
    }

    fn raw(&self) -> Vec<String> {
        let name = if self.is_dry_run { "valid" } else { "imported" };
        vec![format!("{name}={} skipped={}", self.keys, self.skipped)]
    }

    fn json(&self) -> Value {
        let mut fields =
            json!({"keys": self.keys, "skipped": self.skipped, "dry_run": self.is_dry_run});
        if self.is_dry_run {
            fields["overwritten"] = json!(self.overwritten);
        }
        fields
    }

    fn table(&self) -> String {
        let would = if self.is_dry_run { " would be" } else { "" };
        let (keys, skipped) = (self.keys, self.skipped);
        let mut text = format!("{keys} keys{would} imported, {skipped} skipped");
        if let Some(count @ 1..) = self.overwritten {
            text += &format!("; {count} existing keys would be overwritten");
        }
        text
    }
}

/// Standard input can be the source only if it does not carry commands.
pub fn run(
    clerk: &Clerk,
    args: &Args,
    stdin_is_free: bool,
    interrupt: &Interrupt,
) -> Result<Imported, Failure> {
    let mut import = Import {
        clerk,
        args,
        interrupt,
        capacity: None,
        version: None,
        is_online: false,
    };
    match &args.source {
        Source::Redis(url) => import.redis(url),
        Source::Etcd(url) => import.etcd(url),
        Source::File(None) if stdin_is_free => import.pipe("standard input", &mut io::stdin()),
        Source::File(None) => Err(Failure::Input(
            "import - works for a single command only: here, commands come from standard input"
                .into(),
        )),
        Source::File(Some(path)) => {
            let name = path.display().to_string();
            let mut file = File::open(path).map_err(|error| unreadable(&name, &error))?;
            match file.metadata() {
                Ok(it) if it.is_file() => import.file(&name, &file, it.len()),
                _ => import.pipe(&name, &mut file),
            }
        }
    }
}

/// Reads a source twice if it may not fit the quota: first to check it, then to load it.
struct Import<'a> {
    clerk: &'a Clerk,
    args: &'a Args,
    interrupt: &'a Interrupt,
    capacity: Option<Capacity>,
    version: Option<u32>,
    /// False in a dry run without a cluster.
    is_online: bool,
}

impl Import<'_> {
    fn redis(&mut self, url: &redis::Url) -> Result<Imported, Failure> {
        let timeout = self.clerk.options().deadline;
        let read = |sink: &mut Sink| redis::read(url, timeout, sink);
        if let Some(capacity) = self.connect()? {
            let bytes = redis::used_memory(url, timeout)?.unwrap_or(u64::MAX);
            if !capacity.has_room_for(bytes.saturating_mul(REDIS_EXPANSION)) {
                self.check_quota(read)?;
            }
        }
        self.load(read)
    }

    fn etcd(&mut self, url: &etcd_gateway::Url) -> Result<Imported, Failure> {
        let timeout = self.clerk.options().deadline;
        let read = |sink: &mut Sink| etcd_server::read(url, timeout, sink);
        if let Some(capacity) = self.connect()? {
            let bytes = etcd_server::database_bytes(url, timeout)?.unwrap_or(u64::MAX);
            if !capacity.has_room_for(bytes.saturating_mul(ETCD_EXPANSION)) {
                self.check_quota(read)?;
            }
        }
        self.load(read)
    }

    fn file(&mut self, name: &str, file: &File, bytes: u64) -> Result<Imported, Failure> {
        let args = self.args;
        let read = |sink: &mut Sink| {
            let mut file = file;
            file.rewind().map_err(|error| unreadable(name, &error))?;
            read_file(name, file, args, sink)
        };
        if let Some(capacity) = self.connect()?
            && !capacity.has_room_for(bytes.saturating_mul(FILE_EXPANSION))
        {
            self.check_quota(read)?;
        }
        self.load(read)
    }

    fn pipe(&mut self, name: &str, input: &mut dyn Read) -> Result<Imported, Failure> {
        let args = self.args;
        let Some(capacity) = self.connect()? else {
            return self.load(|sink| read_file(name, input, args, sink));
        };
        let failed = |error: io::Error| unreadable(name, &error);
        let limit = (capacity.quota.unwrap_or(MAX_COLLECTION_BYTES)).saturating_mul(2);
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
        warn(&format!(
            "only the first {checked} of {name} were checked against the quota: {why}"
        ));
        self.load(|sink| read_file(name, saved.chain(input), args, sink))
    }

    /// Reads the quota. Returns it if it needs a pass of its own, which a dry run does not.
    fn connect(&mut self) -> Result<Option<Capacity>, Failure> {
        match leader_status(self.clerk) {
            Ok(status) => {
                self.is_online = true;
                self.capacity = status.as_ref().and_then(Capacity::of);
                self.version = status.map(|status| status.level);
            }
            Err(error) if self.args.is_dry_run => {
                warn(&format!("the quota is not checked: {error}"));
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
            version: self.version,
            origins: may_merge.then(HashMap::new),
            forecast: (loader.is_none() && self.is_online)
                .then(|| Forecast::new(self.clerk, self.version)),
            loader,
            max_collection_bytes: (self.capacity.and_then(|it| it.quota))
                .unwrap_or(MAX_COLLECTION_BYTES),
            accepted: 0,
            open: None,
        }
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
            warn(&warning);
        }
        Ok(effect)
    }

    fn load(
        &self,
        read: impl FnOnce(&mut Sink) -> Result<(), Failure>,
    ) -> Result<Imported, Failure> {
        let (is_dry_run, interrupt) = (self.args.is_dry_run, self.interrupt);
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
        if let (Err(Failure::Input(why)), Some(keys @ 1..)) = (&read, written) {
            return Err(Failure::Unfinished {
                sentence: format!("{keys} keys were imported before the error: {why}"),
                code: exit::NO,
            });
        }
        read?;
        let effect = self.check_forecast(&mut sink)?;
        Ok(Imported {
            keys: written.unwrap_or(sink.accepted),
            skipped: report.skipped.get(),
            is_dry_run,
            overwritten: effect.overwritten,
        })
    }
}

fn warn(text: &str) {
    write_line(&mut io::stderr(), text);
}

fn unreadable(name: &str, error: &io::Error) -> Failure {
    Failure::Input(format!("cannot read {name}: {error}"))
}

/// Tells the formats apart by their first bytes.
fn read_file(name: &str, mut file: impl Read, args: &Args, sink: &mut Sink) -> Result<(), Failure> {
    let mut head = Vec::new();
    let read = file.by_ref().take(64).read_to_end(&mut head);
    read.map_err(|error| unreadable(name, &error))?;
    let refuse = |why: &str| Err(Failure::Input(format!("cannot import {name}: {why}")));
    if head.is_empty() {
        return refuse("it is empty. Did the command that wrote it fail?");
    }
    if let Some((problem, advice)) = foreign_snapshot(&head) {
        return refuse(&format!("{problem}. {advice}"));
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
    let is_etcd = ETCD_FIELDS
        .iter()
        .any(|it| fields.starts_with(it.as_bytes()));
    let input: &mut dyn BufRead = &mut BufReader::with_capacity(64 << 10, head.chain(file));
    match is_etcd {
        true => etcd::read(name, input, args.allows_empty_values, sink),
        false => lines::read(name, input, sink),
    }
}
