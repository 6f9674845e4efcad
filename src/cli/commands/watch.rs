//! The command `watch`: tells what changes, or runs a program for each change.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};

use super::catalog::{Operand, Opt, Spec, number};
use crate::cli::dispatch::{Failure, Outcome};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::{Answer, Forms, Printer, shortened, text};
use crate::cli::parse::lexer;
use crate::cli::parse::parser::{Arguments, Command};
use crate::cli::subprocess;
use crate::client::{Clerk, Ended, Error};
use crate::kv::{Change, Changed, Outcome as Found, Revision, Scan, Values, Versioned, Watch};

/// How long the watch waits for a change before it looks whether Ctrl-C was pressed. Ctrl-C ends
/// the wait, unless it comes right before.
const GLANCE: Duration = Duration::from_secs(1);

/// What to watch, and what to do with the changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watching {
    /// The keys, and from where on.
    pub watch: Watch,
    /// Whether to begin with the present values.
    pub present: bool,
    /// After how many changes the watch ends.
    pub limit: u64,
    /// The program to run for each change, with its arguments. Empty: tell the change.
    pub program: Vec<Bytes>,
}

/// The row of the catalogue.
pub const SPEC: Spec = Spec {
    name: "watch",
    aliases: &[],
    usage: "watch KEY | watch --prefix PREFIX | watch ... -- COMMAND...",
    summary: "show what changes",
    details: "Each change is one line, REVISION put KEY VALUE, REVISION delete KEY or REVISION \
              expire KEY, or one json object. Every change comes once and in order, also if nodes \
              fail meanwhile; changes of one transaction have the same revision. The watch goes on \
              until Ctrl-C, or until no node has answered for --timeout. To miss nothing between \
              two watches, begin with --from one behind the last revision, or with --present: then \
              the values that are there come first, each with the revision of its last change, and \
              all changes since then. The cluster keeps the latest changes only, and says so if \
              the watch comes too late. COMMAND gets the new value as its standard input, and in \
              its environment RAFTKV_REVISION, RAFTKV_CHANGE (put, delete or expire), RAFTKV_KEY, \
              RAFTKV_VERSION, RAFTKV_VALUE and RAFTKV_PREVIOUS; a value with a zero byte or of \
              more than 120 KiB is not there. If COMMAND fails, the watch ends with its exit code.",
    examples: &[
        "watch colour",
        "watch --prefix config/ --from 812 -o json",
        "watch --prefix config/ --present",
        "watch colour --limit 1",
        "watch config/proxy -- sh -c 'cat > proxy.conf && systemctl reload proxy'",
    ],
    options: &[
        Opt::taking("--prefix", "PREFIX", "all keys that start with this"),
        Opt::taking(
            "--from",
            "REVISION",
            "begin with the changes of this revision",
        ),
        Opt::flag("--present", "begin with the present values"),
        Opt::taking("--limit", "N", "end after this many changes"),
        Opt::flag("--previous", "also tell the value before each change"),
    ],
    operands: &[Operand::Key, Operand::Program],
    required: 0,
    repeats: false,
    build,
};

fn build(arguments: &mut Arguments) -> Result<Command, String> {
    let from_one = |option, arguments: &mut Arguments| match arguments.take(option) {
        None => Ok(None),
        Some(given) => match number(&given, option)? {
            0 => Err(format!("{option} starts at 1")),
            number => Ok(Some(number)),
        },
    };
    // Without a revision, the watch begins now.
    let from = from_one("--from", arguments)?.unwrap_or(0);
    let present = arguments.flag("--present");
    if present && from > 0 {
        return Err("--from and --present: one is too many".into());
    }
    let mut watch = match (arguments.operand(), arguments.take("--prefix")) {
        (Some(key), None) => Watch::key(key, from),
        (None, Some(prefix)) => Watch::prefix(prefix, from),
        (Some(_), Some(_)) => return Err("KEY and --prefix: one is too many".into()),
        (None, None) => return Err("KEY is missing, or --prefix".into()),
    };
    if arguments.flag("--previous") {
        watch.values = Values::NewAndPrevious;
    }
    Ok(Command::Watch(Watching {
        watch,
        present,
        limit: from_one("--limit", arguments)?.unwrap_or(u64::MAX),
        program: arguments.program(),
    }))
}

/// Watches until the limit is reached.
///
/// # Errors
/// [`Failure::Interrupted`] on Ctrl-C, others if the cluster cannot be reached, does not know the
/// changes any more, or the program fails.
pub fn run(
    clerk: &Clerk,
    wish: &Watching,
    interrupt: &Interrupt,
    printer: &mut Printer,
) -> Result<Outcome, Failure> {
    let mut watcher = clerk.watch(wish.watch.clone());
    let mut teller = Teller {
        clerk,
        wish,
        printer,
        left: wish.limit,
    };
    let read = match wish.present {
        true => teller.tell_present(interrupt)?,
        false => Vec::new(),
    };
    while teller.left > 0 {
        let next = watcher.next_within(GLANCE);
        if interrupt.is_set() {
            return Err(Failure::Interrupted);
        }
        match next {
            Ok(changeset) => {
                for change in changeset.changes {
                    if !is_told(&read, &change) {
                        teller.tell(change)?;
                    }
                }
            }
            Err(Ended::Quiet) => {}
            Err(Ended::Stopped) => break,
            Err(Ended::Failed(error @ Error::Forgotten { .. })) => return Err(error.into()),
            Err(Ended::Failed(error)) => {
                let done = match watcher.position() {
                    0 => "the watch has not begun".into(),
                    next => format!("the watch ends before revision {next}"),
                };
                return Err(Failure::Partly { done, error });
            }
        }
    }
    Ok(Outcome::default())
}

/// A part of the keys that was read before the changes came: where the next part begins, and the
/// revision of the state that was read.
type Part = (Option<Bytes>, Revision);

/// Whether a change was made before its key was read.
fn is_told(read: &[Part], change: &Change) -> bool {
    let ends_behind = |next: &Option<Bytes>| next.as_ref().is_none_or(|next| change.key < *next);
    let part = read.iter().find(|(next, _)| ends_behind(next));
    part.is_some_and(|(_, revision)| change.revision <= *revision)
}

/// Tells changes, until there were enough.
struct Teller<'a, 'b> {
    clerk: &'a Clerk,
    wish: &'a Watching,
    printer: &'a mut Printer<'b>,
    left: u64,
}

impl Teller<'_, '_> {
    fn tell(&mut self, change: Change) -> Result<(), Failure> {
        if self.left == 0 {
            return Ok(());
        }
        self.left -= 1;
        if !self.wish.program.is_empty() {
            return handle(self.clerk, &self.wish.program, &change);
        }
        let with_previous = self.wish.watch.values == Values::NewAndPrevious;
        let event = Event {
            change,
            with_previous,
        };
        Ok(self.printer.answer(&Answer::Of(Rc::new(event)))?)
    }

    /// Tells the present values as if they had just been put. Returns which parts of the range were
    /// read when.
    fn tell_present(&mut self, interrupt: &Interrupt) -> Result<Vec<Part>, Failure> {
        let mut parts = Vec::new();
        let Watch { start, end, .. } = self.wish.watch.clone();
        let mut rest = Some(Scan::range(start, end));
        while let Some(scan) = rest.take() {
            if interrupt.is_set() {
                return Err(Failure::Interrupted);
            }
            let mut read = self.clerk.txn().scan(scan.clone()).commit()?;
            let Some(Found::Records { records, next }) = read.outcomes.pop() else {
                let answer = "a scan has another answer".into();
                return Err(Error::BadAnswer(answer).into());
            };
            for (key, found) in records {
                let Versioned { value, version, .. } = found;
                self.tell(Change {
                    revision: found.modified,
                    key,
                    now: Changed::Put { value, version },
                    previous: None,
                })?;
            }
            parts.push((next.clone(), read.revision));
            rest = next.map(|start| Scan { start, ..scan });
        }
        Ok(parts)
    }
}

/// Runs the program for one change.
fn handle(clerk: &Clerk, words: &[Bytes], change: &Change) -> Result<(), Failure> {
    let mut command = subprocess::command(words, clerk);
    let revision = change.revision;
    command.env("RAFTKV_REVISION", revision.to_string());
    command.env("RAFTKV_CHANGE", name(&change.now));
    subprocess::set(&mut command, "RAFTKV_KEY", &change.key);
    let value = match &change.now {
        Changed::Put { value, version } => {
            command.env("RAFTKV_VERSION", version.to_string());
            subprocess::set(&mut command, "RAFTKV_VALUE", value);
            value.clone()
        }
        Changed::Deleted | Changed::Expired => Bytes::new(),
    };
    if let Some(previous) = &change.previous {
        subprocess::set(&mut command, "RAFTKV_PREVIOUS", previous);
    }
    let status = subprocess::feed(command, &value)?;
    if status.success() {
        return Ok(());
    }
    let (program, key) = (lexer::word(&words[0]), lexer::word(&change.key));
    Err(Failure::Unfinished {
        sentence: format!(
            "{program} failed ({status}) for the change of {key} at revision {revision}; to go on \
             with this change: --from {revision}"
        ),
        code: subprocess::code(status),
    })
}

/// One change.
#[derive(Debug)]
struct Event {
    change: Change,
    with_previous: bool,
}

fn name(change: &Changed) -> &'static str {
    match change {
        Changed::Put { .. } => "put",
        Changed::Deleted => "delete",
        Changed::Expired => "expire",
    }
}

impl Event {
    fn line(&self, value_word: fn(&[u8]) -> String) -> String {
        let Change { revision, key, .. } = &self.change;
        let (what, key) = (name(&self.change.now), lexer::word(key));
        let mut line = format!("{revision} {what} {key}");
        if let Changed::Put { value, .. } = &self.change.now {
            line = line + " " + &value_word(value);
        }
        if self.with_previous {
            let previous = self.change.previous.as_deref();
            line = line + " " + &previous.map_or("(missing)".into(), value_word);
        }
        line
    }
}

impl Forms for Event {
    fn raw(&self) -> Vec<String> {
        vec![self.line(|value| lexer::word(value).into_owned())]
    }

    fn json(&self) -> Value {
        let mut event = json!({
            "revision": self.change.revision,
            "change": name(&self.change.now),
            "key": text(&self.change.key),
        });
        if let Changed::Put { value, version } = &self.change.now {
            event["value"] = text(value);
            event["version"] = json!(version);
        }
        if self.with_previous {
            event["previous"] = self.change.previous.as_deref().map_or(Value::Null, text);
        }
        event
    }

    fn table(&self) -> String {
        self.line(shortened)
    }
}
