//! `kvcli export`: writes the keys of one revision as JSON Lines or as an RDB file.
//!
//! One page of strings or a small [`selection`] is read in one transaction. Anything larger is read
//! from a node's snapshot.

mod rdb;
mod selection;
mod unfinished;

use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufWriter, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use indicatif::ProgressBar;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat};
use serde_json::{Value, json};

use super::files::lines;
use super::{libraries, path, pattern};
use crate::cli::commands::backup::contents::Contents;
use crate::cli::commands::backup::download_to;
use crate::cli::error::{Failure, exit};
use crate::cli::interrupt::Interrupt;
use crate::cli::loader::deadline::cluster_time;
use crate::cli::output::Forms;
use crate::cli::output::format::progress_bar;
use crate::cli::parse::request::Command;
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::client::{Clerk, Error, transaction};
use crate::kv::redis::rdb::Dialect;
use crate::kv::redis::request::DATABASES;
use crate::kv::{
    Content, Expiry, Kv, Outcome, Record, Records, Revision, Scan, without_newer_extension,
};
use crate::resp;
use crate::storage::{Received, SnapshotReader, check_absent};
use crate::util::plural::counted;
use unfinished::Unfinished;

pub const SPEC: Spec = Spec {
    name: "export",
    usage: "export [FILE] [--prefix P] [--format rdb]",
    summary: "write keys as JSON Lines or RDB",
    details: "Writes the keys of one revision, of all types and databases and with their TTLs, to \
              a new FILE or standard output. Without --prefix, the function libraries follow. More \
              than 10,000 strings, 1,000 other keys or 8 MiB are read from a snapshot, as are \
              streams with consumers, and collections that come and go meanwhile. That needs an \
              administrator, and room in TMPDIR. Without --for, RDB has the oldest version that \
              holds the data. What it cannot hold is named on standard error, with exit code 1.",
    examples: &["export keys.jsonl", "export dump.rdb --format rdb --for valkey-9.1"],
    options: &[
        Opt::taking("--prefix", "P", "only keys with this prefix"),
        Opt::taking("--format", "jsonl|rdb", "the file's format; jsonl by default"),
        Opt::taking("--for", "SERVER", "RDB for this server, such as redis-7.2"),
        Opt::taking("--leased-ttl", "TIME", "write leased keys to RDB, with this TTL"),
        Opt::flag("--remaining-ttls", "write remaining TTLs instead of deadlines"),
        Opt::flag("--no-libraries", "leave out the function libraries"),
    ],
    operands: &[Operand::Value],
    build: |arguments| Args::parse(arguments).map(Command::Export),
    ..Spec::BASE
};

const FROM_SNAPSHOT: &str = "many keys, streams with consumers, and collections that come and go \
                             meanwhile are exported from a snapshot";

#[cfg_attr(test, derive(Debug, PartialEq))]
pub struct Args {
    /// `None`: standard output.
    pub file: Option<PathBuf>,
    pub prefix: Bytes,
    has_libraries: bool,
    keeps_ttls: bool,
    /// `None`: JSON Lines.
    rdb: Option<rdb::Options>,
}

impl Args {
    pub(crate) fn is_binary(&self) -> bool {
        self.rdb.is_some()
    }

    pub fn parse(arguments: &mut Arguments) -> Result<Self, String> {
        let options = rdb::Options::parse(arguments)?;
        let file = arguments.operand().and_then(|word| path(&word));
        let is_named_rdb = file.as_ref().and_then(|file| file.extension()) == Some("rdb".as_ref());
        let rdb = match arguments.take("--format").as_deref() {
            None if is_named_rdb => {
                return Err("FILE ends in .rdb: add --format rdb, or --format jsonl".into());
            }
            Some(b"rdb") => Some(options),
            None | Some(b"jsonl") if options == rdb::Options::default() => None,
            None | Some(b"jsonl") => return Err("--for and --leased-ttl need --format rdb".into()),
            Some(_) => return Err("--format must be jsonl or rdb".into()),
        };

        let prefix = arguments.take("--prefix").unwrap_or_default();
        Ok(Self {
            file,
            has_libraries: !arguments.flag("--no-libraries") && prefix.is_empty(),
            keeps_ttls: arguments.flag("--remaining-ttls"),
            prefix,
            rdb,
        })
    }
}

#[derive(Debug, Default)]
pub struct Exported {
    pub keys: u64,
    pub(super) revision: Revision,
    /// `None` for JSON Lines, which hold everything.
    pub(super) dialect: Option<Dialect>,
    pub(super) skipped: u64,
}

impl Forms for Exported {
    fn code(&self) -> u8 {
        if self.skipped == 0 { exit::DONE } else { exit::NO }
    }

    fn raw(&self) -> Vec<String> {
        let mut line = format!("exported={} revision={}", self.keys, self.revision);
        if let Some(dialect) = self.dialect {
            line += &format!(" skipped={} rdb_version={}", self.skipped, dialect.version());
        }
        vec![line]
    }

    fn json(&self) -> Value {
        let mut fields = json!({"keys": self.keys, "revision": self.revision});
        if let Some(dialect) = self.dialect {
            fields["skipped"] = json!(self.skipped);
            fields["rdb_version"] = json!(dialect.version());
        }
        fields
    }

    fn table(&self) -> String {
        let keys = counted(self.keys, "key", "keys");
        let mut line = format!("{keys} exported at revision {}", self.revision);
        if let Some(dialect) = self.dialect {
            line += &format!(", {} skipped. The file is for {}", self.skipped, dialect.readers());
        }
        line
    }
}

/// Keys that one request has read.
struct Page {
    records: Vec<Record>,
    revision: Revision,
}

enum Source<'a> {
    Backup(&'a Contents),
    /// With the Unix time from which its TTLs count; 0 if the cluster has no clock.
    Page(Page, u64),
    /// For each pass, the name of the snapshot's state machine and a reader of its state.
    Snapshot(Vec<(String, SnapshotReader)>),
}

/// The keys to export, which can be read twice.
pub(super) struct Keys<'a> {
    source: Source<'a>,
    prefix: &'a [u8],
    interrupt: &'a Interrupt,
}

impl Keys<'_> {
    /// Calls `each` with every key, and with the Unix time from which its TTLs count, if the source
    /// has a clock.
    pub fn visit(
        &mut self,
        mut each: impl FnMut(&Record, Option<u64>) -> io::Result<()>,
    ) -> Result<Revision, Failure> {
        let mut pass_on = |record: &Record, since_ms: Option<u64>| -> Result<(), Failure> {
            self.interrupt.check()?;
            // A key without time left is about to be removed.
            if record.key.starts_with(self.prefix) && record.expiry != Expiry::In(0) {
                each(record, since_ms)?;
            }
            Ok(())
        };

        let (machine, state) = match &mut self.source {
            Source::Backup(backup) => {
                backup.try_for_each(|record| pass_on(&record, backup.unix_ms()))?;
                return Ok(backup.revision());
            }
            Source::Page(page, time_ms) => {
                let since_ms = Some(*time_ms).filter(|ms| *ms > 0);
                page.records.iter().try_for_each(|record| pass_on(record, since_ms))?;
                return Ok(page.revision);
            }
            Source::Snapshot(passes) => passes.pop().expect("there are at most two passes"),
        };

        let invalid = |why: io::Error| Failure::Input(format!("cannot read the snapshot: {why}"));
        let store = Kv::of_identity(&machine);
        let store = store.ok_or_else(|| invalid(io::Error::other("kvcli is too old for it")))?;
        let mut state = without_newer_extension(state).map_err(invalid)?;
        let records = Records::new(&mut state, store.limits()).map_err(invalid)?;

        let revision = records.revision();
        let since_ms = records.unix_ms().and_then(|ms| u64::try_from(ms).ok());
        for record in records {
            pass_on(&record.map_err(invalid)?, since_ms)?;
        }
        Ok(revision)
    }
}

/// A file beside `path` that has no name, and the path through which it can get one. `None` on a
/// file system without `O_TMPFILE`, such as NFS, or without `/proc`.
fn unnamed_file(path: &Path) -> Option<(File, String)> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let dir = std::path::absolute(path).ok()?.parent()?.to_owned();
    let file = rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR).ok()?;
    let link = format!("/proc/self/fd/{}", file.as_raw_fd());
    Path::new(&link).exists().then(|| (file.into(), link))
}

pub struct Export<'a> {
    pub clerk: &'a Clerk,
    /// The backup that `clerk` reads, if it does.
    pub backup: Option<&'a Contents>,
    pub args: &'a Args,
    pub interrupt: &'a Interrupt,
}

impl Export<'_> {
    /// Names the file only when it is complete, so that a failed or killed export leaves none.
    pub fn to_file(&self, path: &Path) -> Result<Exported, Failure> {
        check_absent(path)?;

        let fill = |file: &File| {
            let exported = self.to(&mut BufWriter::new(file))?;
            file.sync_all()?;
            Ok::<_, Failure>(exported)
        };
        let random = RandomState::new().hash_one(0);
        let unfinished = path.with_added_extension(format!("kvcli-export-{random:x}"));
        let write = || {
            if let Some((file, link)) = unnamed_file(path) {
                let exported = fill(&file)?;
                linkat(CWD, link, CWD, path, AtFlags::SYMLINK_FOLLOW).map_err(io::Error::from)?;
                return Ok(exported);
            }
            let mut options = File::options();
            let exported =
                fill(&options.write(true).create_new(true).mode(0o600).open(&unfinished)?)?;
            fs::rename(&unfinished, path)?;
            Ok(exported)
        };

        write().map_err(|failure| {
            let _ = fs::remove_file(&unfinished);
            match failure {
                Failure::Output(error) => {
                    Failure::Input(format!("cannot write {}: {error}", path.display()))
                }
                other => other,
            }
        })
    }

    pub fn to(&self, out: &mut dyn Write) -> Result<Exported, Failure> {
        let bar = progress_bar("exporting {spinner} {pos} keys, {elapsed}");
        let exported = self.write(out, &bar);
        bar.finish_and_clear();
        let exported = exported?;
        out.flush()?;
        Ok(exported)
    }

    fn write(&self, out: &mut dyn Write, bar: &ProgressBar) -> Result<Exported, Failure> {
        let mut keys =
            Keys { source: self.source()?, prefix: &self.args.prefix, interrupt: self.interrupt };
        let read = self.args.has_libraries.then(|| libraries::read(self.clerk));
        let functions = read.transpose()?.unwrap_or_default();

        if let Some(options) = self.args.rdb {
            return rdb::write(&mut keys, &functions, options, self.args.keeps_ttls, out, bar);
        }

        let mut out = Unfinished::new(out);
        let revision = keys.visit(|record, since_ms| {
            bar.inc(1);
            lines::write(&mut out, record, since_ms.filter(|_| !self.args.keeps_ttls))
        })?;
        libraries::export(&functions, &mut out)?;
        out.finish()?;
        Ok(Exported { keys: bar.position(), revision, ..Exported::default() })
    }

    fn source(&self) -> Result<Source<'_>, Failure> {
        if let Some(backup) = self.backup {
            return Ok(Source::Backup(backup));
        }
        let read = match self.one_page()? {
            None => selection::read(self.clerk, &self.args.prefix)?,
            page => page,
        };
        let Some(page) = read else {
            return self.snapshot();
        };

        // Read after the keys, so that no deadline is too early.
        let time_ms = match self.clerk.latest_time() {
            // Nodes of 0.11.0 and earlier know no upper bound.
            Err(Error::No { .. }) => cluster_time(self.clerk)?,
            time_ms => time_ms?,
        };
        Ok(Source::Page(page, time_ms))
    }

    /// The keys, if they are one page of strings in database 0.
    fn one_page(&self) -> Result<Option<Page>, Error> {
        // Asked before and after the scan, because a key may move between databases.
        if self.is_in_other_databases()? {
            return Ok(None);
        }

        let scan = Scan::prefix(self.args.prefix.clone());
        let read = self.clerk.txn().scan(scan).commit()?;
        let Some(Outcome::Records { records, next }) = read.outcomes.into_iter().next() else {
            return Err(Error::BadAnswer("a range was answered without records".into()));
        };

        if next.is_some() || self.is_in_other_databases()? {
            return Ok(None);
        }

        // A scan returns a collection or a long string as an empty string.
        let empty = records.iter().filter(|(_, record)| record.value.is_empty());
        let empty: Vec<Bytes> = empty.map(|(key, _)| key.clone()).collect();
        let mut previews = self.clerk.previews(0, &empty, 0)?.into_iter();
        if !previews.all(|preview| {
            preview.is_some_and(|preview| {
                preview.is_string() && preview.length == 0 && preview.modified <= read.revision
            })
        }) {
            return Ok(None);
        }

        let records = records.into_iter().map(|(key, record)| Record {
            database: 0,
            key,
            content: Content::String(record.value),
            expiry: record.expiry,
        });
        Ok(Some(Page { records: records.collect(), revision: read.revision }))
    }

    /// Whether another database may have a key with the prefix.
    fn is_in_other_databases(&self) -> Result<bool, Error> {
        let pattern = Bytes::from(pattern(&self.args.prefix));
        let mut scan = Vec::from(["scan", "0", "count", "1", "match"].map(Bytes::from));
        scan.push(pattern);
        let jobs = (1..DATABASES).map(|database| transaction(database, [scan.clone()]));
        let results = self.clerk.redis(jobs.collect())?;

        let empty_last_page = vec![resp::Value::text("0"), resp::Value::Array(Vec::new())];
        let nothing = [resp::Value::Array(empty_last_page)];
        for replies in results {
            match replies {
                Ok(replies) if replies == nothing => {}
                Err(error @ Error::Denied { .. }) => return Err(error),
                _ => return Ok(true),
            }
        }
        Ok(false)
    }

    fn snapshot(&self) -> Result<Source<'_>, Failure> {
        let saved = download_to(self.clerk, None, self.interrupt, |next| Received::gather(next));
        let opened = saved.and_then(|(file, ..)| Ok(vec![file.open()?, file.open()?]));
        opened.map(Source::Snapshot).map_err(|failure| match failure {
            Failure::Unfinished { message, code } => {
                Failure::Unfinished { message: format!("{FROM_SNAPSHOT}: {message}"), code }
            }
            Failure::Client(error) => Failure::Partly { done: FROM_SNAPSHOT.into(), error },
            other => other,
        })
    }
}
