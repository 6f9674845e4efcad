//! Syntax and help of `backup`, `restore` and `undo`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use bytes::Bytes;

use super::earlier::Before;
use crate::cli::commands::database::DB_ONLY;
use crate::cli::parse::request::Command;
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::cli::parse::values::{database, number};
use crate::storage::UnixMs;
use crate::users::prefix_end;

pub const BACKUP: Spec = Spec {
    name: "backup",
    usage: "backup FILE [--node ID] [--before-index INDEX | --before-time TIME]",
    summary: "save a backup to a local file",
    details: "The backup is taken online, by default from a follower. It is verified and includes \
              every write acknowledged before the command. Use it with kvcli --backup, kvcli \
              restore or kvnode restore. FILE may be a pipe, or - for standard output; the backup \
              is then verified in TMPDIR first. An earlier moment must still be in the nodes' logs \
              or log archives. It needs an administrator, and as much memory here as the store \
              had.",
    examples: &["backup monday.backup", "backup earlier.backup --before-time 2026-03-01T14:05:00Z"],
    options: &[
        Opt::taking("--node", "ID", "back up from this node"),
        Opt::taking("--before-index", "INDEX", "leave out this log entry and all later ones"),
        Opt::taking(
            "--before-time",
            "TIME",
            "likewise from this time on: RFC 3339 or Unix seconds",
        ),
    ],
    operands: &[Operand::Value],
    required: 1,
    build: |arguments| {
        let node = arguments.number("--node")?;
        let before = match (arguments.take("--before-index"), arguments.take("--before-time")) {
            (Some(_), Some(_)) => return Err("give either --before-index or --before-time".into()),
            (Some(index), None) => Some(Before::Index(number(&index, "--before-index")?)),
            (None, Some(time)) => {
                let time = UnixMs::parse(&String::from_utf8_lossy(&time));
                Some(Before::Time(time.map_err(|why| format!("--before-time: {why}"))?.0))
            }
            (None, None) => None,
        };
        Ok(Command::Backup { file: file(arguments)?, node, before })
    },
    ..Spec::BASE
};

pub const UNDO: Spec = Spec {
    name: "undo",
    usage: "undo | undo ID",
    summary: "list range deletions and flushes, or undo one",
    details: "Lists those, of any protocol, that the nodes' logs or log archives still reach. With \
              an ID, it asks and then restores the deleted keys that nobody has written since. \
              Deleting a missing key is no write. It needs an administrator, and about twice the \
              store's memory here. It first saves the keys, and those of the other deletions, in \
              the current directory or in TMPDIR, so it can be repeated after an interruption. If \
              it skips a written or leased key, it keeps its file and exits with 1.",
    examples: &["undo 5212"],
    options: &[
        DB_ONLY,
        Opt::flag("--leased", "also keys whose lease still exists"),
        Opt::flag("--dry-run", "count and check, but write nothing"),
        Opt::flag("--yes", "do not ask"),
    ],
    operands: &[Operand::Value],
    required: 0,
    build: |arguments| {
        let args = UndoArgs {
            includes_leased: arguments.flag("--leased"),
            is_dry_run: arguments.flag("--dry-run"),
            is_confirmed: arguments.flag("--yes"),
        };
        match arguments.operand() {
            Some(id) => Ok(Command::Undo(Some((number(&id, "ID")?, args)))),
            None if args == UndoArgs::default() => Ok(Command::Undo(None)),
            None => Err("the ID is missing: undo without options lists them".into()),
        }
    },
    ..Spec::BASE
};

/// The options of `undo ID`.
#[derive(Debug, Default, PartialEq)]
pub struct UndoArgs {
    pub includes_leased: bool,
    pub is_dry_run: bool,
    pub is_confirmed: bool,
}

pub const RESTORE: Spec = Spec {
    name: "restore",
    usage: "restore FILE [KEY] [--db N] | restore FILE --prefix P [--db N]",
    summary: "restore keys from a backup",
    details: "At a terminal it asks before it overwrites keys. Keys not in the backup are \
              unchanged. If no key matches, or the keys exceed the memory quota, nothing is \
              written and the exit code is 1. Restored keys get a new revision. Keys that have \
              expired by the cluster's clock are skipped, and without --leased so are keys with a \
              lease, because they may be released locks. Keys over the size limits are listed, \
              with exit code 1. Without KEY, --prefix, --db and --missing, the function libraries \
              are restored too. An interrupted restore is safe to repeat. FILE may be a pipe, or - \
              for standard input.",
    examples: &["restore monday.backup --prefix config/ --dry-run"],
    options: &[
        Opt::taking("--prefix", "P", "only keys with this prefix"),
        Opt::taking("--db", "N", "only keys of this database; default: all"),
        Opt::flag("--remaining-ttls", "keys get the TTL they had left, even if expired"),
        Opt::flag("--missing", "only keys that the cluster does not have"),
        Opt::flag("--leased", "also keys whose lease still exists"),
        Opt::flag("--dry-run", "count and check, but write nothing"),
        Opt::flag("--yes", "overwrite keys without asking"),
    ],
    operands: &[Operand::Value, Operand::Key],
    required: 1,
    build: |arguments| RestoreArgs::parse(arguments).map(Command::Restore),
    ..Spec::BASE
};

/// The arguments of `restore`.
#[derive(Default)]
#[cfg_attr(test, derive(Debug, PartialEq))]
pub struct RestoreArgs {
    pub file: PathBuf,
    /// The keys in `[start, end)` are restored.
    pub start: Bytes,
    pub end: Option<Bytes>,
    /// `None`: every database.
    pub database: Option<u8>,
    pub is_missing_only: bool,
    /// Whether TTLs count from the restore instead of the backup.
    pub keeps_ttls: bool,
    pub includes_leased: bool,
    pub is_dry_run: bool,
    pub is_confirmed: bool,
}

impl RestoreArgs {
    pub fn parse(arguments: &mut Arguments) -> Result<Self, String> {
        let file = file(arguments)?;
        let is_missing_only = arguments.flag("--missing");
        let (start, end) = match (arguments.operand(), arguments.take("--prefix")) {
            (Some(_), Some(_)) => return Err("KEY and --prefix cannot be used together".into()),
            (Some(key), None) => {
                let after = [&key[..], b"\0"].concat();
                (key, Some(after.into()))
            }
            // An unset variable must not roll back every key.
            (None, Some(prefix)) if prefix.is_empty() && !is_missing_only => {
                return Err("the prefix is empty. To restore all keys, leave out --prefix".into());
            }
            (None, Some(prefix)) => {
                let end = prefix_end(&prefix);
                (prefix, end)
            }
            (None, None) => (Bytes::new(), None),
        };

        Ok(Self {
            file,
            start,
            end,
            database: arguments.take("--db").map(|text| database(&text)).transpose()?,
            is_missing_only,
            keeps_ttls: arguments.flag("--remaining-ttls"),
            includes_leased: arguments.flag("--leased"),
            is_dry_run: arguments.flag("--dry-run"),
            is_confirmed: arguments.flag("--yes"),
        })
    }

    /// Whether the whole backup is restored, with its function libraries.
    pub fn is_whole(&self) -> bool {
        self.start.is_empty()
            && self.end.is_none()
            && self.database.is_none()
            && !self.is_missing_only
    }
}

fn file(arguments: &mut Arguments) -> Result<PathBuf, String> {
    let name = arguments.required("FILE")?;
    Ok(OsStr::from_bytes(&name).into())
}
