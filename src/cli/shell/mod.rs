//! The interactive shell: line editing here, candidates and hints in `completion`.

pub mod completion;
mod history;
mod secrets;

use std::borrow::Cow;
use std::cell::RefCell;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustix::termios::{QueueSelector, tcflush};
use rustyline::completion::{Completer, Pair};
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::{Hint, Hinter};
use rustyline::history::FileHistory;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Context, Editor, Helper};

use super::batch::{latency, report};
use super::dispatch::Session;
use super::error::{Failure, exit, tell, write_line};
use super::output::Style;
use super::parse::reader::{self, Statement};
use super::script::Script;
use crate::client::{Clerk, Options};
use crate::kv::Scan;
use history::HistoryFile;

/// How many lines the history keeps.
const HISTORY_LINES: usize = 1000;

/// How many keys completion offers at most.
const COMPLETED_KEYS: u32 = 50;

/// The timeout for fetching keys to complete; short, because the user is waiting.
const COMPLETION_DEADLINE: Duration = Duration::from_millis(500);

/// After a mistake, the shell discards input until the terminal has been silent for this long. A
/// large paste arrives in parts, and the later parts would otherwise run as commands.
const PASTE_PAUSE: Duration = Duration::from_millis(100);

type LineEditor<'a> = Editor<ShellHelper<'a>, FileHistory>;

/// The options of the second Clerk, which finds keys for completion.
pub fn for_keys(options: Options) -> Options {
    Options { deadline: COMPLETION_DEADLINE, attempt_timeout: COMPLETION_DEADLINE / 2, ..options }
}

/// Reads commands from the terminal until Ctrl-D or `exit`. Returns the exit code.
pub fn run(session: &mut Session, keys: Clerk, out: &mut dyn Write) -> u8 {
    interact(session, &RefCell::new(keys), out).unwrap_or_else(|error| {
        let text =
            format!("kvcli: cannot use the terminal: {error}; write commands into a pipe instead");
        tell(&text);
        exit::USAGE
    })
}

fn interact(
    session: &mut Session,
    keys: &RefCell<Clerk>,
    out: &mut dyn Write,
) -> rustyline::Result<u8> {
    let config = Config::builder()
        .max_history_size(HISTORY_LINES)?
        .history_ignore_space(true)
        .history_ignore_dups(true)?
        .completion_type(CompletionType::List)
        .build();
    let mut history = HistoryFile::open(&config);
    let mut editor = LineEditor::with_config(config.clone())?;
    for line in history.lines() {
        editor.add_history_entry(line.as_str())?;
    }

    tell(&format!(
        "raftkv {}: help lists the commands, Tab completes, Ctrl-C cancels, Ctrl-D exits",
        env!("CARGO_PKG_VERSION")
    ));

    let mut script = Script::default();
    loop {
        let statements = match read(&mut editor, session, keys) {
            Err(ReadlineError::Interrupted) => {
                script = Script::default();
                continue;
            }
            Err(ReadlineError::Eof) => return Ok(exit::DONE),
            statements => statements?,
        };

        for statement in &statements {
            let line = String::from_utf8_lossy(statement.text.trim_ascii_end());
            // Even a line that is not saved can be recalled, to correct it.
            let _ = editor.add_history_entry(&*line);
            history.add(&line);
        }

        match execute(session, &mut script, &statements, out) {
            Ok(true) => {}
            Ok(false) => return Ok(exit::DONE),
            Err(error) => {
                tell(&format!("kvcli: {error}"));
                return Ok(exit::NO);
            }
        }

        if script.is_aborted() {
            script = Script::default();
            // The editor has no other way to forget the input that it has read ahead.
            let lines = std::mem::take(editor.history_mut());
            drop(editor);
            editor = LineEditor::with_history(config.clone(), lines)?;
        }
    }
}

/// Reads lines until the last command is complete. Otherwise the rest of a quoted value or of a
/// `txn` would run as separate commands. A paste can contain several commands.
fn read<'a>(
    editor: &mut LineEditor<'a>,
    session: &Session,
    keys: &'a RefCell<Clerk>,
) -> rustyline::Result<Vec<Statement>> {
    let database = session.selected.unwrap_or(0);
    keys.borrow_mut().select(database);
    let mut prompt = match database {
        0 => "raftkv> ".to_string(),
        _ => format!("raftkv[{database}]> "),
    };

    let mut text = String::new();
    let _reading = session.interrupt.begin();
    loop {
        let earlier = text.clone();
        editor.set_helper(Some(ShellHelper { keys, earlier }));
        let line = editor.readline(&prompt);
        // A cancelled command can be recalled, to add the quote that it lacked.
        if line.is_err()
            && let Some(entered) = text.strip_suffix('\n')
        {
            let _ = editor.add_history_entry(entered);
        }

        text += &line?;
        let statements = reader::statements(&text);
        // On a terminal without line editing, Ctrl-C arrives as a signal and the read goes on. It
        // is then unknown which of the lines came before it.
        if session.interrupt.is_set() && text.contains('\n') {
            discard_waiting_input();
            tell("cancelled; nothing was executed");
            return Err(ReadlineError::Interrupted);
        }

        if !statements.last().is_some_and(Statement::is_incomplete) {
            return Ok(statements);
        }
        text.push('\n');
        prompt = format!("{:>1$}", "...> ", prompt.len());
    }
}

/// Not every terminal marks pasted text, so the rest of a paste may still wait there.
fn discard_waiting_input() {
    loop {
        std::thread::sleep(PASTE_PAUSE);
        let waiting = rustix::io::ioctl_fionread(io::stdin()).unwrap_or(0);
        if tcflush(io::stdin(), QueueSelector::IFlush).is_err() || waiting == 0 {
            return;
        }
    }
}

/// Executes what was typed or pasted before one Enter. Returns false to exit, and an error if the
/// terminal is no longer writable.
fn execute(
    session: &mut Session,
    script: &mut Script,
    statements: &[Statement],
    out: &mut dyn Write,
) -> Result<bool, Failure> {
    let mut errors = io::stderr();
    let mut rest = statements.iter();
    while let Some(statement) = rest.next() {
        let mut printer = session.printer(out, Style::Shell);
        let start = Instant::now();
        let result = match script.execute(session, statement, &mut printer) {
            None => continue,
            Some(Err(Failure::Output(error))) => return Err(Failure::Output(error)),
            Some(result) => result,
        };

        if script.is_aborted() {
            // Discard before printing the error, or the user's next command could be lost too.
            discard_waiting_input();
            report(&result, "error: ", &mut errors);
            write_line(&mut errors, "any text pasted or typed ahead was not executed");
            break;
        }

        let prefix = if result.is_ok() { "" } else { "error: " };
        report(&result, prefix, &mut errors);
        if result.as_ref().is_ok_and(|outcome| outcome.leave) {
            return Ok(false);
        }

        if session.timing && !matches!(result, Err(Failure::Usage(_))) {
            writeln!(out, "{}", latency(start))?;
            out.flush()?;
        }
        if result.is_err_and(|failure| failure.is_final())
            && rest.any(|next| !matches!(next.parse(), Ok(None)))
        {
            write_line(&mut errors, "the rest of the pasted text was not executed");
            break;
        }
    }
    Ok(true)
}

/// Offers completions and hints for the line that is being typed.
struct ShellHelper<'a> {
    keys: &'a RefCell<Clerk>,
    /// The lines that this one continues.
    earlier: String,
}

impl ShellHelper<'_> {
    /// Some keys with this prefix; none on timeout.
    fn keys(&self, prefix: &[u8]) -> Vec<Bytes> {
        let scan = Scan { limit: COMPLETED_KEYS, keys_only: true, ..Scan::prefix(prefix.to_vec()) };
        let page = self.keys.borrow().scan(scan);
        page.map_or(Vec::new(), |page| page.items.into_iter().map(|item| item.key).collect())
    }
}

impl Helper for ShellHelper<'_> {}

impl Validator for ShellHelper<'_> {}

impl Completer for ShellHelper<'_> {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        pos: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<Pair>)> {
        let typed = self.earlier.clone() + line.get(..pos).unwrap_or(line);
        let (start, candidates) = completion::complete(&typed, |prefix| self.keys(prefix));
        let Some(start) = start.checked_sub(self.earlier.len()) else {
            // The word is in quotes since an earlier line, so a Tab is data.
            let [display, replacement] = ["\t"; 2].map(String::from);
            return Ok((pos, vec![Pair { display, replacement }]));
        };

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

impl Hinter for ShellHelper<'_> {
    type Hint = UsageHint;

    fn hint(&self, line: &str, pos: usize, _: &Context<'_>) -> Option<UsageHint> {
        completion::hint(&(self.earlier.clone() + line))
            .filter(|_| pos == line.len())
            .map(UsageHint)
    }
}

impl Highlighter for ShellHelper<'_> {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        // The escape sequences make the hint grey.
        Cow::Owned(format!("\x1b[90m{hint}\x1b[0m"))
    }
}
