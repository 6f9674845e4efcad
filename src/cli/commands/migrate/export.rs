//! `kvcli export`: writes the keys of one revision as JSON Lines.
//!
//! The store keeps no old revisions, so all but one page of strings is read from a node's snapshot.

use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use indicatif::ProgressBar;
use serde_json::{Value, json};

use super::{libraries, lines, path, pattern};
use crate::cli::commands::backup::contents::Contents;
use crate::cli::commands::backup::download;
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::output::Forms;
use crate::cli::output::format::progress_bar;
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::client::{Clerk, Error, transaction};
use crate::kv::redis::request::DATABASES;
use crate::kv::{Content, Expiry, Kv, Outcome, Record, Records, Revision, Scan};
use crate::resp;
use crate::storage::{check_absent, open_backup};

pub const SPEC: Spec = Spec {
    name: "export",
    usage: "export [FILE] [--prefix P]",
    summary: "write keys as JSON Lines",
    details: "Writes the keys of one revision, of all types and databases and with their TTLs, to \
              a new FILE or to standard output. kvcli import reads them. Without --prefix, the \
              function libraries follow. Collections, databases other than 0, and more than \
              10,000 keys or 8 MiB are read from a snapshot, which needs an administrator, and \
              room for it in TMPDIR.",
    examples: &["export keys.jsonl", "export --prefix config/"],
    options: &[Opt::taking("--prefix", "P", "only keys with this prefix")],
    operands: &[Operand::Value],
    ..Spec::BASE
};

const FROM_SNAPSHOT: &str = "collections, databases other than 0, and more than 10,000 keys or \
                             8 MiB are exported from a snapshot";

pub struct Args {
    /// `None`: standard output.
    pub file: Option<PathBuf>,
    prefix: Bytes,
}

impl Args {
    pub fn parse(arguments: &mut Arguments) -> Self {
        Self {
            file: arguments.operand().and_then(|word| path(&word)),
            prefix: arguments.take("--prefix").unwrap_or_default(),
        }
    }
}

#[derive(Debug)]
pub struct Exported {
    keys: u64,
    revision: Revision,
}

impl Forms for Exported {
    fn raw(&self) -> Vec<String> {
        vec![format!("exported={} revision={}", self.keys, self.revision)]
    }

    fn json(&self) -> Value {
        json!({"keys": self.keys, "revision": self.revision})
    }

    fn table(&self) -> String {
        format!("{} keys exported at revision {}", self.keys, self.revision)
    }
}

fn random_name() -> String {
    format!("kvcli-export-{:x}", RandomState::new().hash_one(0))
}

pub struct Export<'a> {
    pub clerk: &'a Clerk,
    /// The backup that `clerk` reads, if it does.
    pub backup: Option<&'a Contents>,
    pub args: &'a Args,
    pub interrupt: &'a Interrupt,
}

impl Export<'_> {
    /// Writes a temporary file and renames it, so that a failed export never looks complete.
    pub fn to_file(&self, path: &Path) -> Result<Exported, Failure> {
        check_absent(path)?;
        let unfinished = path.with_added_extension(random_name());
        let write = || {
            let mut options = File::options();
            let file = options.write(true).create_new(true).mode(0o600);
            let mut out = BufWriter::new(file.open(&unfinished)?);
            let exported = self.to(&mut out)?;
            out.get_ref().sync_all()?;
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
        let revision = self.records(out, &bar);
        let keys = bar.position();
        bar.finish_and_clear();
        let revision = revision?;
        if self.args.prefix.is_empty() {
            libraries::export(self.clerk, out)?;
        }
        out.flush()?;
        Ok(Exported { keys, revision })
    }

    fn records(&self, out: &mut dyn Write, bar: &ProgressBar) -> Result<Revision, Failure> {
        if let Some(backup) = self.backup {
            backup.try_for_each(|record| self.write(out, bar, &record))?;
            return Ok(backup.revision());
        }
        let Some((records, revision)) = self.one_page()? else {
            return self.snapshot(out, bar);
        };
        records.iter().try_for_each(|it| self.write(out, bar, it))?;
        Ok(revision)
    }

    /// The keys, if they are one page of strings in database 0.
    fn one_page(&self) -> Result<Option<(Vec<Record>, Revision)>, Error> {
        // Asked before and after the scan, because a key may move between databases.
        if self.is_in_other_databases()? == Some(true) {
            return Ok(None);
        }
        let scan = Scan::prefix(self.args.prefix.clone());
        let read = self.clerk.txn().scan(scan).commit()?;
        let Some(Outcome::Records { records, next }) = read.outcomes.into_iter().next() else {
            return Err(Error::BadAnswer(
                "a range was answered without records".into(),
            ));
        };
        let elsewhere = self.is_in_other_databases()?;
        if next.is_some() || elsewhere == Some(true) {
            return Ok(None);
        }
        if elsewhere.is_some() {
            // A scan returns a collection or a long string as an empty string.
            let empty = records.iter().filter(|(_, record)| record.value.is_empty());
            let empty: Vec<Bytes> = empty.map(|(key, _)| key.clone()).collect();
            let mut previews = self.clerk.previews(0, &empty, 0)?.into_iter();
            if !previews.all(|it| {
                it.is_some_and(|it| {
                    it.is_string() && it.length == 0 && it.modified <= read.revision
                })
            }) {
                return Ok(None);
            }
        }
        let records = records.into_iter().map(|(key, record)| Record {
            database: 0,
            key,
            content: Content::String(record.value),
            expiry: record.expiry,
        });
        Ok(Some((records.collect(), read.revision)))
    }

    /// Whether another database may have a key with the prefix. `None` below cluster version 5.
    fn is_in_other_databases(&self) -> Result<Option<bool>, Error> {
        let pattern = Bytes::from(pattern(&self.args.prefix));
        let mut scan = Vec::from(["scan", "0", "count", "1", "match"].map(Bytes::from));
        scan.push(pattern);
        let jobs = (1..DATABASES).map(|database| transaction(database, [scan.clone()]));
        let results = match self.clerk.redis(jobs.collect()) {
            Err(Error::No { .. }) => return Ok(None),
            results => results?,
        };
        let end = vec![resp::Value::text("0"), resp::Value::Array(Vec::new())];
        let nothing = [resp::Value::Array(end)];
        for replies in results {
            match replies {
                Ok(replies) if replies == nothing => {}
                Err(error @ Error::Denied { .. }) => return Err(error),
                _ => return Ok(Some(true)),
            }
        }
        Ok(Some(false))
    }

    fn snapshot(&self, out: &mut dyn Write, bar: &ProgressBar) -> Result<Revision, Failure> {
        let folder = std::env::temp_dir().join(random_name());
        DirBuilder::new()
            .mode(0o700)
            .create(&folder)
            .map_err(|error| {
                let folder = folder.display();
                Failure::Input(format!("cannot create {folder}: {error}. Set TMPDIR"))
            })?;
        let file = folder.join("snapshot");
        let downloaded = download(self.clerk, &file, None, self.interrupt);
        let opened = downloaded.and_then(|_| Ok(open_backup(&file)?));
        // The open file stays readable, and cannot be left behind.
        let _ = fs::remove_dir_all(&folder);
        let (machine, mut state) = opened.map_err(|failure| match failure {
            Failure::Unfinished { sentence, code } => Failure::Unfinished {
                sentence: format!("{FROM_SNAPSHOT}: {sentence}"),
                code,
            },
            Failure::Client(error) => Failure::Partly {
                done: FROM_SNAPSHOT.into(),
                error,
            },
            other => other,
        })?;
        let invalid = |why: io::Error| Failure::Input(format!("cannot read the snapshot: {why}"));
        let store = Kv::of_identity(&machine);
        let store = store.ok_or_else(|| invalid(io::Error::other("kvcli is too old for it")))?;
        let records = Records::new(&mut state, store.limits()).map_err(invalid)?;
        let revision = records.revision();
        for record in records {
            self.write(out, bar, &record.map_err(invalid)?)?;
        }
        Ok(revision)
    }

    fn write(
        &self,
        out: &mut dyn Write,
        bar: &ProgressBar,
        record: &Record,
    ) -> Result<(), Failure> {
        if self.interrupt.is_set() {
            return Err(Failure::Interrupted);
        }
        // A key without time left is about to be removed.
        if record.key.starts_with(&self.args.prefix) && record.expiry != Expiry::In(0) {
            lines::write(out, record)?;
            bar.inc(1);
        }
        Ok(())
    }
}
