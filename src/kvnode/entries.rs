//! `kvnode inspect --entries`: lists the log, one line for each command.

use std::ffi::OsString;
use std::io::{self, BufWriter, Write as _};
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::archived::Archived;
use super::exit::{Done, Exit, Failure, failed};
use crate::kv::describe;
use crate::raft::{Index, Payload};
use crate::replay::History;
use crate::replay::dated::{self, Dated};
use crate::storage::{StorageError, StoredState, UnixMs};

/// Which entries to list.
#[derive(clap::Args)]
pub struct Selection {
    /// List the log's entries instead: index, term, time (UTC), user, and each command with its
    /// first key. Values are never shown.
    #[arg(long)]
    entries: bool,
    /// List the entries from this index on.
    #[arg(long, value_name = "INDEX")]
    from: Option<Index>,
    /// List the entries up to this index, inclusive.
    #[arg(long, value_name = "INDEX")]
    to: Option<Index>,
    /// List only among the last COUNT entries, or those that end with --to.
    #[arg(long, value_name = "COUNT", conflicts_with = "from")]
    tail: Option<u64>,
    /// List the entries from this time on: RFC 3339 with a zone, or Unix seconds.
    #[arg(long, value_name = "TIME", value_parser = UnixMs::parse)]
    since: Option<UnixMs>,
    /// List the entries before this time.
    #[arg(long, value_name = "TIME", value_parser = UnixMs::parse)]
    until: Option<UnixMs>,
    /// List only the entries of this user.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// List only the commands whose description has these words, such as flushall or delete.
    #[arg(long, value_name = "WORDS")]
    command: Option<String>,
    /// List only the commands whose first key begins with this. Compares up to 40 bytes.
    #[arg(long, value_name = "PREFIX")]
    key: Option<OsString>,
}

impl Selection {
    pub fn is_given(&self) -> bool {
        self.entries || self.from.or(self.to).or(self.tail).is_some() || self.has_filters()
    }

    fn has_filters(&self) -> bool {
        self.since.or(self.until).is_some()
            || self.user.is_some()
            || self.command.is_some()
            || self.key.is_some()
    }

    /// An entry of unknown time passes, because it may be the one that is sought.
    fn admits(&self, listed: &Dated<'_>) -> bool {
        let is_within = |time| {
            self.since.is_none_or(|since| since <= time)
                && self.until.is_none_or(|until| time < until)
        };
        let is_user = |name: &String| {
            let shown = listed.user();
            shown == *name || shown == format!("\"{}\"", name.as_bytes().escape_ascii())
        };
        listed.time.is_none_or(is_within) && self.user.as_ref().is_none_or(is_user)
    }

    /// `command` is a description, which has its key in quotes.
    fn admits_command(&self, command: &str) -> bool {
        let (before, rest) = command.split_once('"').unwrap_or((command, ""));
        let has_key = |prefix: &OsString| {
            let shown = &prefix.as_bytes()[..prefix.len().min(describe::SHOWN)];
            !rest.is_empty() && rest.starts_with(&shown.escape_ascii().to_string())
        };
        let has_words = |words: &String| {
            let after = rest.rsplit_once('"').map_or("", |(_, after)| after);
            format!(" {before}{after} ").contains(&format!(" {} ", words.trim().to_lowercase()))
        };
        self.key.as_ref().is_none_or(has_key) && self.command.as_ref().is_none_or(has_words)
    }
}

/// The log of a data directory or of a backup directory.
pub(super) enum Log<'a> {
    Node(&'a Path, &'a StoredState),
    Archived(&'a Archived),
}

impl Log<'_> {
    pub fn path(&self) -> &Path {
        match self {
            Self::Node(path, _) => path,
            Self::Archived(archived) => &archived.directory,
        }
    }

    pub fn history(&self) -> &dyn History<Error = StorageError> {
        match self {
            Self::Node(_, stored) => *stored,
            Self::Archived(archived) => &archived.archive,
        }
    }

    fn last(&self) -> Index {
        match self {
            Self::Node(_, stored) => stored.log_end(),
            Self::Archived(archived) => archived.archive.last(),
        }
    }

    /// Visits the entries in order. It may skip those before `from`. An archive may have gaps.
    pub fn for_each(
        &self,
        from: Index,
        visit: impl FnMut(Dated<'_>) -> ControlFlow<()>,
    ) -> Result<(), StorageError> {
        let base = match self {
            Self::Node(..) => None,
            Self::Archived(_) => self.history().bases().into_iter().rfind(|base| *base <= from),
        };
        dated::for_each(self.history(), base.unwrap_or(0), visit)
    }
}

impl Dated<'_> {
    fn time(&self) -> String {
        self.time.map_or("unknown".into(), |time| time.to_string())
    }

    fn user(&self) -> String {
        match (&self.entry.payload, self.names) {
            (Payload::Command(command), Some(names)) => {
                describe::user(command, |id| names.user_name(id))
            }
            _ => "-".into(),
        }
    }

    fn command(&self) -> String {
        match (&self.entry.payload, self.names) {
            (Payload::Command(command), Some(_)) => describe::command(command),
            (Payload::Command(command), None) => format!("a command of {} bytes", command.len()),
            (Payload::Empty, _) if self.starts_term => "the start of a term".into(),
            (Payload::Empty, _) => "an empty entry".into(),
            (Payload::Configuration(_), _) => "a change of the members".into(),
        }
    }

    /// The entry in one line.
    pub fn summary(&self) -> String {
        let index = self.entry.id.index;
        let time = self.time();
        let user = self.user();
        format!("entry {index}, time {time}, user {user}: {}", self.command())
    }

    /// Prints the selected commands. Returns whether there were any.
    fn print(&self, selection: &Selection, out: &mut impl io::Write) -> io::Result<bool> {
        let id = self.entry.id;
        let time = self.time();
        let user = self.user();
        let head = columns(&id.index.to_string(), &id.term.to_string(), &time, &user);

        let mut printed = Ok(false);
        let mut has_parts = false;
        let mut print = |part: String| {
            if printed.is_ok() && selection.admits_command(&part) {
                printed = writeln!(out, "{head} {part}").map(|()| true);
            }
        };

        if let (Payload::Command(command), Some(_)) = (&self.entry.payload, self.names) {
            describe::each_part(command, &mut |part| {
                has_parts = true;
                print(part);
            });
        }
        if !has_parts {
            print(self.command());
        }
        printed
    }
}

fn columns(index: &str, term: &str, time: &str, user: &str) -> String {
    format!("{index:<9} {term:<5} {time:<24} {user:<12}")
}

pub(super) fn list(log: &Log<'_>, selection: &Selection) -> Done {
    let last = log.last();
    let to = selection.to.unwrap_or(last).min(last);
    let tail = selection.tail.map(|count| (to + 1).saturating_sub(count));
    let from = selection.from.or(tail).unwrap_or(0);

    let mut out = BufWriter::new(io::stdout().lock());
    let mut printed = writeln!(out, "{} command", columns("index", "term", "time", "user"));
    let mut first = None;
    let mut is_empty = true;
    let mut next = None;
    let listed = log.for_each(from, |listed| {
        let index = listed.entry.id.index;
        first.get_or_insert(index);
        if let Some(next) =
            next.replace(index + 1).filter(|next| *next < index && index > from && *next <= to)
        {
            eprintln!("kvnode: warning: entries {next} to {} are missing", index - 1);
        }

        if index > to || printed.is_err() {
            return ControlFlow::Break(());
        }
        if index >= from && selection.admits(&listed) {
            printed = listed.print(selection, &mut out).map(|any| is_empty &= !any);
        }
        ControlFlow::Continue(())
    });

    // The reader of a pipe may close it early.
    if let Err(error) = printed.and_then(|()| out.flush())
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        return Err(Failure::new(Exit::Failed, format!("cannot write the list: {error}")));
    }
    listed.map_err(failed)?;

    if let Log::Archived(archived) = log {
        archived.archive.damage().iter().for_each(|damage| eprintln!("kvnode: warning: {damage}"));
    }
    if selection.key.is_some() {
        eprintln!("kvnode: note: --key compares only the first key of each command");
    }
    match first {
        Some(first) if is_empty && selection.has_filters() => {
            eprintln!("kvnode: note: nothing matches. The log has entries {first} to {last}");
        }
        None => eprintln!("kvnode: note: the log has no entries"),
        Some(first) if is_empty => eprintln!("kvnode: note: the log has entries {first} to {last}"),
        Some(_) => {}
    }
    Ok(Exit::Stopped)
}
