//! The interactive shell: line editing here, candidates and hints in `completion`.

pub mod completion;
mod history;
mod secrets;

use std::borrow::Cow;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustyline::completion::{Completer, Pair};
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::{Hint, Hinter};
use rustyline::history::FileHistory;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{CompletionType, Config, Context, Editor, Helper};

use super::batch::{latency, report};
use super::dispatch::Session;
use super::error::{Failure, exit, write_line};
use super::output::Style;
use super::parse::reader::{self, Statement};
use super::parse::request::Command;
use super::script::Script;
use crate::client::{Clerk, Options};
use crate::kv::Scan;
use crate::users::prefix_end;
use history::HistoryFile;

/// How many lines the history keeps.
const HISTORY_LINES: usize = 1000;

/// How many keys completion offers at most.
const COMPLETED_KEYS: u32 = 50;

/// The timeout for fetching keys to complete; short, because the user is waiting.
const COMPLETION_DEADLINE: Duration = Duration::from_millis(500);

/// The options of the second Clerk, which finds keys for completion.
pub fn for_keys(options: Options) -> Options {
    Options {
        deadline: COMPLETION_DEADLINE,
        attempt_timeout: COMPLETION_DEADLINE / 2,
        ..options
    }
}

/// Reads commands from the terminal until Ctrl-D or `exit`. Returns the exit code.
pub fn run(session: &mut Session, keys: Clerk, out: &mut dyn Write) -> u8 {
    let (mut editor, mut history) = match editor(keys) {
        Ok(opened) => opened,
        Err(error) => {
            write_line(
                &mut io::stderr(),
                &format!(
                    "kvcli: cannot use the terminal: {error}; write commands into a pipe instead"
                ),
            );
            return exit::USAGE;
        }
    };
    write_line(
        &mut io::stderr(),
        &format!(
            "raftkv {}: help lists the commands, Tab completes, Ctrl-C cancels, Ctrl-D exits",
            env!("CARGO_PKG_VERSION")
        ),
    );
    let mut script = Script::default();
    loop {
        let database = session.selected.unwrap_or(0);
        if let Some(helper) = editor.helper_mut() {
            helper.keys.select(database);
        }
        // On a terminal without line editing, Ctrl-C arrives as a signal and the read goes on.
        let reading = session.interrupt.begin();
        let read = editor.readline(&prompt(database, &script));
        let is_interrupted = session.interrupt.is_set();
        drop(reading);
        if is_interrupted {
            script = Script::default();
        }
        match read {
            // It is unknown which of the lines came before Ctrl-C.
            Ok(text) if is_interrupted && text.contains('\n') => {
                write_line(&mut io::stderr(), "cancelled; nothing was executed");
            }
            Ok(text) => {
                // The editor returns pasted lines as one text.
                let statements = reader::statements(&text);
                for statement in &statements {
                    let line = String::from_utf8_lossy(statement.text.trim_ascii_end());
                    // Even a line that is not saved can be recalled, to correct it.
                    let _ = editor.add_history_entry(&*line);
                    history.add(&line);
                }
                match execute(session, &mut script, &statements, out) {
                    Ok(true) => {}
                    Ok(false) => return exit::DONE,
                    Err(error) => {
                        write_line(&mut io::stderr(), &format!("kvcli: {error}"));
                        return exit::NO;
                    }
                }
            }
            Err(ReadlineError::Interrupted) => script = Script::default(),
            Err(ReadlineError::Eof) => return exit::DONE,
            Err(error) => {
                write_line(
                    &mut io::stderr(),
                    &format!("kvcli: cannot read from the terminal: {error}"),
                );
                return exit::USAGE;
            }
        }
    }
}

fn prompt(database: u8, script: &Script) -> String {
    let state = if script.is_aborted() {
        "(aborted) "
    } else {
        ""
    };
    match database {
        0 => format!("{state}raftkv> "),
        _ => format!("{state}raftkv[{database}]> "),
    }
}

/// Executes what was typed or pasted before one Enter. Returns false to exit, and an error if the
/// terminal is no longer writable.
///
/// A script may be pasted in parts, and not every terminal marks pasted text, so any line may be
/// the rest of an aborted script. Lines are skipped until Ctrl-C, which no script contains.
fn execute(
    session: &mut Session,
    script: &mut Script,
    statements: &[Statement],
    out: &mut dyn Write,
) -> Result<bool, Failure> {
    let mut errors = io::stderr();
    let was_aborted = script.is_aborted();
    let mut rest = statements.iter();
    while let Some(statement) = rest.next() {
        if was_aborted && !is_exit_or_help(statement) {
            continue;
        }
        let mut printer = session.printer(out, Style::Shell);
        let start = Instant::now();
        let result = match script.execute(session, statement, &mut printer) {
            None => continue,
            Some(Err(Failure::Output(error))) => return Err(Failure::Output(error)),
            Some(result) => result,
        };
        let before = if result.is_ok() { "" } else { "error: " };
        report(&result, before, &mut errors);
        if result.as_ref().is_ok_and(|outcome| outcome.leave) {
            return Ok(false);
        }
        if session.timing && !matches!(result, Err(Failure::Usage(_))) {
            writeln!(out, "{}", latency(start))?;
            out.flush()?;
        }
        if result.is_err_and(|failure| failure.is_final() || script.is_aborted())
            && rest.any(|it| !matches!(it.parse(), Ok(None)))
        {
            write_line(&mut errors, "the rest of the pasted text was not executed");
            break;
        }
    }
    if script.is_aborted() {
        let advice = "commands are skipped until you press Ctrl-C, because they may depend on \
            the line that failed";
        write_line(&mut errors, advice);
    }
    Ok(true)
}

fn is_exit_or_help(statement: &Statement) -> bool {
    let invocation = statement.parse().ok().flatten();
    invocation.is_some_and(|it| matches!(it.command(), Some(Command::Exit | Command::Help(_))))
}

fn editor(keys: Clerk) -> rustyline::Result<(Editor<ShellHelper, FileHistory>, HistoryFile)> {
    let config = Config::builder()
        .max_history_size(HISTORY_LINES)?
        .history_ignore_space(true)
        .history_ignore_dups(true)?
        .completion_type(CompletionType::List)
        .build();
    let history = HistoryFile::open(&config);
    let mut editor = Editor::with_config(config)?;
    editor.set_helper(Some(ShellHelper { keys }));
    for line in history.lines() {
        editor.add_history_entry(line.as_str())?;
    }
    Ok((editor, history))
}

/// Offers completions and hints for the line that is being typed.
struct ShellHelper {
    keys: Clerk,
}

impl ShellHelper {
    /// Some keys with this prefix; none on timeout.
    fn keys(&self, prefix: &[u8]) -> Vec<Bytes> {
        let page = self.keys.scan(Scan {
            start: Bytes::copy_from_slice(prefix),
            end: prefix_end(prefix),
            limit: COMPLETED_KEYS,
            limit_bytes: 0,
            keys_only: true,
        });
        page.map_or(Vec::new(), |page| {
            page.items.into_iter().map(|item| item.key).collect()
        })
    }
}

impl Helper for ShellHelper {}

impl Validator for ShellHelper {
    /// A transaction may be typed in several lines.
    fn validate(&self, line: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        let statements = reader::statements(line.input());
        Ok(if statements.last().is_some_and(Statement::is_incomplete) {
            ValidationResult::Incomplete
        } else {
            ValidationResult::Valid(None)
        })
    }
}

impl Completer for ShellHelper {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        pos: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<Pair>)> {
        let typed = line.get(..pos).unwrap_or(line);
        let (start, candidates) = completion::complete(typed, |prefix| self.keys(prefix));
        let pair = |candidate: completion::Candidate| Pair {
            display: candidate.shown,
            replacement: candidate.replacement,
        };
        Ok((start, candidates.into_iter().map(pair).collect()))
    }
}

/// A hint that is shown but cannot be accepted, because it names operands that only the user knows.
struct UsageHint(String);

impl Hint for UsageHint {
    fn display(&self) -> &str {
        &self.0
    }

    fn completion(&self) -> Option<&str> {
        None
    }
}

impl Hinter for ShellHelper {
    type Hint = UsageHint;

    fn hint(&self, line: &str, pos: usize, _: &Context<'_>) -> Option<UsageHint> {
        completion::hint(line)
            .filter(|_| pos == line.len())
            .map(UsageHint)
    }
}

impl Highlighter for ShellHelper {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        // The escape sequences make the hint grey.
        Cow::Owned(format!("\x1b[90m{hint}\x1b[0m"))
    }
}
