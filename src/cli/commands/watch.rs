//! `kvcli watch`: prints changes to keys, or runs a program for each.

mod read_ahead;

use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::{Value, json};

use super::database::DB_0;
use crate::cli::error::{Failure, Outcome, exit, tell};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::format::shortened;
use crate::cli::output::{Answer, Forms, Printer};
use crate::cli::parse::lexer;
use crate::cli::parse::request::{Command, Delivery, WatchArgs};
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::cli::subprocess;
use crate::client::{Cause, Clerk, Ended, Error, PresentPages};
use crate::kv::{Change, Changed, Revision, Values, Watch};
use crate::wire::json::text;
use read_ahead::ReadAhead;

/// Bounds each wait, because a Ctrl-C between two polls cancels neither.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// A start that takes longer has met an outage. Redirects, a login and an election are faster.
const LATE_START: Duration = Duration::from_secs(1);

/// The current values come in the order of their keys, so no revision resumes them.
const AGAIN: &str = "without gaps, use --present again";

pub const SPEC: Spec = Spec {
    name: "watch",
    usage: "watch KEY | watch --prefix PREFIX | watch ... -- COMMAND...",
    summary: "watch keys for changes",
    details: "Prints one line per change: REVISION put KEY VALUE, REVISION delete KEY, REVISION \
              expire KEY, or a JSON object. Changes arrive once and in order, even across node \
              failures; a transaction's changes share a revision. Runs until Ctrl-C, or until no \
              leader answers for --timeout, or six times as long if nodes are only slow. To resume \
              without gaps, set --from to the last change's revision plus one. --present first \
              prints the current values, each with its modification revision; if it ends among \
              those, use --present again. A compacted change is an \
              error. COMMAND gets the new value on standard input, and the variables \
              RAFTKV_REVISION, RAFTKV_CHANGE (put, delete or expire), RAFTKV_KEY, RAFTKV_VERSION, \
              RAFTKV_VALUE and RAFTKV_PREVIOUS. The watch fails if one would have a NUL byte or \
              over 120 KiB, or if the key now holds a Redis collection. If COMMAND fails, \
              kvcli exits with its exit code.",
    examples: &[
        "watch colour",
        "watch --prefix config/ --from 812 -o json",
        "watch --prefix config/ --present",
        "watch colour --limit 1",
        "watch config/proxy --value stdin -- sh -c 'cat > proxy.conf && nginx -s reload'",
    ],
    options: &[
        Opt::taking("--prefix", "PREFIX", "all keys with this prefix"),
        Opt::taking("--from", "REVISION", "start at this revision"),
        Opt::flag("--present", "print the current values first"),
        Opt::taking("--limit", "N", "exit after this many changes, and the rest of their revision"),
        Opt::flag("--previous", "also print the previous value"),
        Opt::taking("--value", "stdin|none", "give COMMAND the value only there, or not at all"),
        DB_0,
    ],
    operands: &[Operand::Key, Operand::Program],
    build,
    ..Spec::BASE
};

fn build(arguments: &mut Arguments) -> Result<Command, String> {
    // Without a revision, the watch begins now.
    let from = arguments.positive("--from")?.unwrap_or(0);
    let present = arguments.flag("--present");
    if present && from > 0 {
        return Err("--from and --present cannot be used together".into());
    }

    let mut watch = match (arguments.operand(), arguments.take("--prefix")) {
        (Some(key), None) => Watch::key(key, from),
        (None, Some(prefix)) => Watch::prefix(prefix, from),
        (Some(_), Some(_)) => return Err("KEY and --prefix cannot be used together".into()),
        (None, None) => return Err("KEY or --prefix is required".into()),
    };
    if arguments.flag("--previous") {
        watch.values = Values::NewAndPrevious;
    }

    let program = arguments.program();
    let delivery = match arguments.take("--value").as_deref() {
        None => Delivery::StdinAndVariable,
        Some(_) if program.is_empty() => return Err("--value needs a COMMAND after --".into()),
        Some(b"stdin") => Delivery::Stdin,
        Some(b"none") => Delivery::None,
        Some(_) => return Err("--value must be stdin or none".into()),
    };

    let limit = arguments.positive("--limit")?.unwrap_or(u64::MAX);
    Ok(Command::Watch(WatchArgs { watch, present, limit, program, delivery }))
}

/// Watches until the limit is reached.
///
/// # Errors
/// On Ctrl-C, an unreachable cluster, a compacted revision, or a failed program.
pub fn run(
    clerk: &Clerk,
    password_file: Option<&Path>,
    args: &WatchArgs,
    interrupt: &Interrupt,
    printer: &mut Printer,
) -> Result<Outcome, Failure> {
    let began = Instant::now();
    let watcher = clerk.watch(args.watch.clone());
    if let Some(notice) = late_start(args, watcher.position(), began.elapsed()) {
        tell(&format!("kvcli: {notice}"));
    }

    let watcher = ReadAhead::start(watcher)
        .map_err(|error| Failure::Input(format!("cannot start a thread: {error}")))?;
    let mut emitter = Emitter { clerk, password_file, args, printer, left: args.limit };
    let scanned = if args.present { emitter.emit_current(interrupt)? } else { Some(Vec::new()) };
    let Some(scanned) = scanned else {
        let note = format!("--limit has ended the current values early; to continue {AGAIN}");
        return Ok(Outcome { note: Some(note), ..Outcome::default() });
    };

    while emitter.left > 0 {
        let next = watcher.next_within(MAX_WAIT);
        interrupt.check()?;

        match next {
            Ok(changeset) => {
                // The limit does not end a revision, or resuming after it would skip the rest.
                for change in changeset.changes {
                    if !is_in_initial_scan(&scanned, &change) {
                        let resume = format!("with this change: --from {}", change.revision);
                        emitter.emit(change, &resume)?;
                    }
                }
            }
            Err((Ended::Quiet, _)) => {}
            Err((Ended::Stopped, _)) => break,
            Err((Ended::Failed(error @ Error::Forgotten { .. }), _)) => return Err(error.into()),
            Err((Ended::Failed(error), position)) => {
                let done = match position {
                    0 => "the watch did not start".into(),
                    next => format!("the watch ends before revision {next}"),
                };
                return Err(Failure::Partly { done, error });
            }
        }
    }
    Ok(Outcome::default())
}

/// The notice for a watch from now on that has got its `position` only after an outage. If it has
/// none, the watch fails.
pub(in crate::cli) fn late_start(
    args: &WatchArgs,
    position: Revision,
    waited: Duration,
) -> Option<String> {
    let is_from_now = args.watch.from.revision == 0 && !args.present;
    (is_from_now && position > 0 && waited >= LATE_START).then(|| {
        format!(
            "the watch starts only now, at revision {position}, and may have missed changes in the \
             last {:.1} s. With --present it prints the current values first",
            waited.as_secs_f64()
        )
    })
}

/// A page of the initial scan: its exclusive end and the revision at which it was read.
type ScannedPage = (Option<Bytes>, Revision);

/// Whether the initial scan already included this change.
fn is_in_initial_scan(scanned: &[ScannedPage], change: &Change) -> bool {
    let ends_after_key = |next: &Option<Bytes>| next.as_ref().is_none_or(|next| change.key < *next);
    let page = scanned.iter().find(|(next, _)| ends_after_key(next));
    page.is_some_and(|(_, revision)| change.revision <= *revision)
}

/// Prints or handles changes, up to `--limit`.
struct Emitter<'a, 'b> {
    clerk: &'a Clerk,
    password_file: Option<&'a Path>,
    args: &'a WatchArgs,
    printer: &'a mut Printer<'b>,
    left: u64,
}

impl Emitter<'_, '_> {
    /// `resume` says how to continue if the program fails.
    fn emit(&mut self, change: Change, resume: &str) -> Result<(), Failure> {
        self.left = self.left.saturating_sub(1);
        if !self.args.program.is_empty() {
            return self.handle(&change, resume);
        }
        let with_previous = self.args.watch.values == Values::NewAndPrevious;
        let event = Event { change, with_previous };
        Ok(self.printer.answer(&Answer::Of(Rc::new(event)))?)
    }

    /// Emits the current values as puts. Returns the revision of each page, or `None` if the limit
    /// has left values out.
    fn emit_current(&mut self, interrupt: &Interrupt) -> Result<Option<Vec<ScannedPage>>, Failure> {
        let mut pages = Vec::new();
        for page in PresentPages::of(self.clerk, &self.args.watch) {
            let page = page?;
            for change in page.changes {
                if self.left == 0 {
                    return Ok(None);
                }
                self.emit(change, AGAIN)?;
            }
            pages.push((page.end, page.revision));

            interrupt.check()?;
        }
        Ok(Some(pages))
    }

    /// Runs the program for one change.
    fn handle(&self, change: &Change, resume: &str) -> Result<(), Failure> {
        let program = lexer::word(&self.args.program[0]);
        let (key, revision) = (lexer::word(&change.key), change.revision);
        let failed = |what: String, code| Failure::Unfinished {
            message: format!(
                "{program} {what} for the change of {key} at revision {revision}; to continue \
                 {resume}"
            ),
            code,
        };

        let value = match &change.now {
            Changed::Put { value, .. } if self.args.delivery != Delivery::None => Some(&value[..]),
            _ => None,
        };
        // A watch reports a collection or a long Redis string as empty. Only a read tells them
        // apart, so one that has been replaced since goes unnoticed.
        if value.is_some_and(<[u8]>::is_empty)
            && let Err(error) = self.clerk.get(&change.key)
        {
            let advice = match error.refusal() {
                Some(Cause::WrongType) => ". If it needs no value, add --value none",
                _ => "",
            };
            let failure = Failure::from(error);
            return Err(failed(format!("was not run ({failure}{advice})"), failure.code()));
        }

        let mut command = subprocess::command(&self.args.program, self.clerk, self.password_file);
        let in_variable = value.filter(|_| self.args.delivery == Delivery::StdinAndVariable);
        describe(&mut command, change, in_variable)
            .map_err(|why| failed(format!("was not run ({why})"), exit::NO))?;
        match subprocess::feed(command, value.unwrap_or_default())? {
            status if status.success() => Ok(()),
            status => Err(failed(format!("failed ({status})"), subprocess::code(status))),
        }
    }
}

/// Puts a change into the program's environment.
fn describe(
    command: &mut std::process::Command,
    change: &Change,
    value: Option<&[u8]>,
) -> Result<(), String> {
    // kvcli may itself be the program of a watch.
    command.env_remove("RAFTKV_VERSION").env_remove("RAFTKV_VALUE").env_remove("RAFTKV_PREVIOUS");
    command.env("RAFTKV_REVISION", change.revision.to_string());
    command.env("RAFTKV_CHANGE", name(&change.now));
    subprocess::set(command, "RAFTKV_KEY", &change.key)?;
    if let Changed::Put { version, .. } = &change.now {
        command.env("RAFTKV_VERSION", version.to_string());
    }
    if let Some(value) = value {
        subprocess::set(command, "RAFTKV_VALUE", value)
            .map_err(|why| why + ". If it reads standard input, add --value stdin")?;
    }
    if let Some(previous) = &change.previous {
        subprocess::set(command, "RAFTKV_PREVIOUS", previous)
            .map_err(|why| why + ". Omit --previous")?;
    }
    Ok(())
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
        let what = name(&self.change.now);
        let key = lexer::word(key);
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
