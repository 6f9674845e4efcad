//! Executes commands, in the same way for the shell, a pipe and a single command.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::commands::lease::Order;
use super::commands::member::list::Listing;
use super::commands::status::Report;
use super::commands::verify;
use super::commands::{
    backup, doctor, help, lease, lock, member, snapshot, tls, top, txn, user, watch,
};
use super::confirm;
use super::interrupt::Interrupt;
use super::output::metadata::{Conditional, Exists, Known, Left};
use super::output::{Answer, Forms, Printer};
use super::parse::invocation::Invocation;
use super::parse::lexer;
use super::parse::parser::{Command, Extent, Format, Input, Range, Request, UsageError};
use crate::client::{CasOutcome, Clerk, Error, Kind};
use crate::kv::{Life, Scan};
use crate::wire::frame::MAX_PAYLOAD;
use crate::wire::members::ChangeRequest;

/// The exit codes of kvcli.
pub mod exit {
    /// The command was executed, and the answer was not "no".
    pub const DONE: u8 = 0;
    /// A negative result: a missing key, a failed comparison or an exceeded limit.
    pub const NO: u8 = 1;
    /// The command or an option is wrong; nothing was sent.
    pub const USAGE: u8 = 2;
    /// Not executed: no connection, leader, quorum or capacity.
    pub const UNAVAILABLE: u8 = 3;
    /// A write may or may not have been executed, or its answer could not be written.
    pub const UNKNOWN: u8 = 4;
    /// Cancelled by Ctrl-C before execution. Shells report SIGINT with the same code.
    pub const INTERRUPTED: u8 = 130;
}

/// The result of a command, besides the answer that was written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The exit code if this was the only command.
    pub code: u8,
    /// A message for standard error, where scripts cannot mistake it for a result.
    pub note: Option<String>,
    /// Whether kvcli is to end after this command.
    pub leave: bool,
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// A syntax error.
    #[error(transparent)]
    Usage(#[from] UsageError),
    /// An input file cannot be read, or a program cannot be started.
    #[error("{0}")]
    Input(String),
    /// Reading commands from standard input failed, so some may not have run.
    #[error("cannot read input: {0}")]
    Unreadable(io::Error),
    /// The cluster did not execute the command, or it is not known whether it did.
    #[error(transparent)]
    Client(#[from] Error),
    /// A command of several steps failed at one of them.
    #[error("{done}: {error}")]
    Partly {
        /// What was done before.
        done: String,
        /// Why the next step failed.
        error: Error,
    },
    /// A failure with its own exit code, such as a lock timeout or a stalled membership change.
    #[error("{sentence}")]
    Unfinished {
        /// The error message.
        sentence: String,
        /// The exit code.
        code: u8,
    },
    /// Ctrl-C came between two requests of the command.
    #[error("cancelled")]
    Interrupted,
    /// The answer cannot be written to standard output.
    #[error("cannot write output: {0}")]
    Output(#[from] io::Error),
}

impl Failure {
    /// The exit code of kvcli for this failure.
    pub fn code(&self) -> u8 {
        match self {
            Failure::Usage(_) | Failure::Input(_) | Failure::Unreadable(_) => exit::USAGE,
            Failure::Client(Error::Cancelled {
                maybe_executed: false,
            })
            | Failure::Interrupted => exit::INTERRUPTED,
            Failure::Unfinished { code, .. } => *code,
            Failure::Client(error) | Failure::Partly { error, .. } => match error.kind() {
                Kind::No => exit::NO,
                Kind::Usage => exit::USAGE,
                Kind::Refused | Kind::Unavailable => exit::UNAVAILABLE,
                Kind::Unknown => exit::UNKNOWN,
            },
            // A closed pipe is no error: its reader has read enough, as in `kvcli scan | head`.
            Failure::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => exit::DONE,
            // The command was executed, but its answer could not be written.
            Failure::Output(_) => exit::UNKNOWN,
        }
    }

    /// The name of the exit code, as json output has it.
    pub fn kind(&self) -> &'static str {
        match self.code() {
            exit::DONE => "done",
            exit::NO => "no",
            exit::USAGE => "usage",
            exit::UNAVAILABLE => "unavailable",
            exit::INTERRUPTED => "interrupted",
            _ => "unknown",
        }
    }

    /// Whether the commands after the failed one must not, or cannot, be executed.
    pub fn is_final(&self) -> bool {
        matches!(
            self,
            Failure::Output(_)
                | Failure::Unreadable(_)
                | Failure::Interrupted
                | Failure::Unfinished {
                    code: exit::INTERRUPTED,
                    ..
                }
                | Failure::Client(Error::Cancelled { .. })
                | Failure::Partly {
                    error: Error::Cancelled { .. },
                    ..
                }
        )
    }
}

/// A client and the settings that persist between commands.
pub struct Session {
    clerk: Clerk,
    interrupt: Arc<Interrupt>,
    /// The default output format.
    pub format: Format,
    /// Whether to print each command's latency.
    pub timing: bool,
    /// Whether to ask at the terminal before deleting every key.
    pub(super) confirms: bool,
}

impl Session {
    /// Creates a session. Commands with several requests check `interrupt` between them.
    pub fn new(clerk: Clerk, interrupt: Arc<Interrupt>, format: Format, timing: bool) -> Self {
        Self {
            clerk,
            interrupt,
            format,
            timing,
            confirms: false,
        }
    }

    /// Checks the credentials before the first command. Fails only with [`Error::Denied`];
    /// connection errors are left for the commands to report.
    pub fn log_in(&self) -> Result<(), Failure> {
        let has_user = self.clerk.options().login.is_some();
        match has_user.then(|| self.clerk.members()) {
            Some(Err(error @ Error::Denied { .. })) => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// The Clerk's counters so far, in one line of `name=value` words.
    pub fn stats(&self) -> String {
        let stats = self.clerk.stats();
        format!(
            "calls={} attempts={} retries={} leader_changes={}",
            stats.calls, stats.attempts, stats.retries, stats.leader_changes
        )
    }

    /// Executes one command and writes its answer.
    ///
    /// # Errors
    /// [`Failure`]. It is also marked in the output, where the output would be misread otherwise.
    pub fn run(&mut self, request: &Request, printer: &mut Printer) -> Result<Outcome, Failure> {
        self.invoke(&Invocation::Request(request.clone()), printer)
    }

    /// As [`run`](Self::run), for any command.
    pub(super) fn invoke(
        &mut self,
        invocation: &Invocation,
        printer: &mut Printer,
    ) -> Result<Outcome, Failure> {
        let interrupt = Arc::clone(&self.interrupt);
        let _busy = interrupt.begin();
        printer.format = invocation.format().unwrap_or(self.format);
        let result = match invocation {
            Invocation::Request(request) => self.execute(&request.command, printer),
            Invocation::Verify(_) => self.verify(printer),
        };
        match result {
            Err(Failure::Output(error)) => Err(Failure::Output(error)),
            Err(failure) => {
                printer.failed(failure.kind(), &failure.to_string())?;
                Err(failure)
            }
            done => done,
        }
    }

    fn verify(&self, printer: &mut Printer) -> Result<Outcome, Failure> {
        let answer = of(verify::run(&self.clerk, &self.interrupt)?);
        printer.answer(&answer)?;
        Ok(Outcome {
            code: answer.code(),
            ..Outcome::default()
        })
    }

    /// Handles streaming commands and built-ins. [`ask`](Self::ask) handles those with one result.
    fn execute(&mut self, command: &Command, printer: &mut Printer) -> Result<Outcome, Failure> {
        if self.confirms && confirm::deletes_everything(command) {
            confirm::ask(&self.clerk.servers(), &self.interrupt)?;
        }
        match command {
            Command::Scan(range) => return self.scan(range, printer),
            Command::Watch(wish) => {
                runs_no_program_in_a_pipe(&wish.program, printer)?;
                return watch::run(&self.clerk, wish, &self.interrupt, printer);
            }
            Command::Top => top::run(&self.clerk, &self.interrupt, printer)?,
            Command::Hold(wish) => {
                runs_no_program_in_a_pipe(&wish.program, printer)?;
                let mut outcome = lock::hold(&self.clerk, wish, &self.interrupt)?;
                // The interactive shell does not show exit codes.
                if outcome.code != exit::DONE && !printer.is_single() {
                    let ended = format!("exited with code {}", outcome.code);
                    outcome.note.get_or_insert(ended);
                }
                return Ok(outcome);
            }
            Command::Timing(on) => self.timing = *on,
            Command::Output(format) => (self.format, printer.format) = (*format, *format),
            Command::Exit => {
                return Ok(Outcome {
                    leave: true,
                    ..Outcome::default()
                });
            }
            _ => {}
        }
        let answer = self.ask(command, printer)?;
        let mut outcome = Outcome {
            code: answer.code(),
            ..Outcome::default()
        };
        if matches!(answer, Answer::Value(None)) && printer.hides_missing() {
            outcome.note = Some("(missing)".into());
        }
        printer.answer(&answer)?;
        if let Command::User(order) = command
            && !printer.is_single()
        {
            outcome.note = user::note(&self.clerk, order);
        }
        if let Command::Lease(Order::Keep { lease, once: false }) = command {
            return Err(lease::keep(&self.clerk, *lease, &self.interrupt));
        }
        Ok(outcome)
    }

    fn ask(&self, command: &Command, printer: &Printer) -> Result<Answer, Failure> {
        let (clerk, single) = (&self.clerk, printer.is_single());
        Ok(match command {
            Command::Get { key, meta: false } => Answer::Value(clerk.get(key)?),
            Command::Get { key, meta: true } => of(Known(clerk.get_versioned(key)?)),
            Command::Put {
                key,
                value,
                version,
                life,
            } => self.put(key, load(value, single)?, *version, *life)?,
            Command::Append { key, value } => {
                Answer::Length(clerk.append(key, load(value, single)?)?)
            }
            Command::Add { key, amount } => Answer::Number(clerk.add(key, *amount)?),
            Command::Delete { keys } => self.delete(keys)?,
            Command::DeleteRange { start, end } => self.delete_range(start, end.as_ref())?,
            Command::Cas {
                key,
                expected,
                value,
            } => Answer::Swapped(self.cas(key, expected.as_deref(), value)?),
            Command::Transact(transaction) => {
                let transacted = clerk.transact(transaction.clone())?;
                of(txn::Answered::new(transaction.clone(), transacted))
            }
            Command::Expire { key, life } => of(Exists(clerk.expire(key, *life)?)),
            Command::Ttl { key } => of(Left(clerk.expiry(key)?)),
            Command::Lease(order) => of(lease::execute(clerk, *order)?),
            Command::Holder { name } => of(lock::Holder(clerk.lock_holder(name)?)),
            Command::Transfer { to } => {
                clerk.transfer(*to)?;
                Answer::Done
            }
            Command::Snapshot { id } => {
                Answer::Snapshots(snapshot::take(clerk, *id, &self.interrupt)?)
            }
            Command::Backup(order) => backup::execute(clerk, order, &self.interrupt)?,
            Command::Status { verbose } => Answer::Status {
                report: Box::new(Report::ask(clerk)?),
                verbose: *verbose,
            },
            Command::Doctor => of(doctor::examine(clerk)?),
            Command::Members => Answer::Members(Listing::new(clerk.members()?)),
            Command::ChangeMembers { change, force } => self.change_members(change, *force)?,
            Command::User(order) => user::execute(clerk, order, printer.is_piped())?,
            Command::Tls(wanted) => of(tls::init(wanted)?),
            Command::Help(name) => help::answer(*name),
            // Handled by `execute`.
            Command::Scan(_)
            | Command::Watch(_)
            | Command::Hold(_)
            | Command::Top
            | Command::Timing(_)
            | Command::Output(_)
            | Command::Exit => Answer::Done,
        })
    }

    fn put(
        &self,
        key: &Bytes,
        value: Bytes,
        version: Option<u64>,
        life: Life,
    ) -> Result<Answer, Error> {
        match (version, life) {
            (Some(version), life) => {
                let outcome = self.clerk.put_if_with(key, value, version, life)?;
                return Ok(of(Conditional(outcome)));
            }
            // A plain put also works on older nodes.
            (None, Life::UntilDeleted) => self.clerk.put(key, value)?,
            (None, life) => {
                self.clerk.put_with(key, value, life)?;
            }
        }
        Ok(Answer::Done)
    }

    fn cas(
        &self,
        key: &Bytes,
        expected: Option<&[u8]>,
        value: &Bytes,
    ) -> Result<Result<(), Option<Bytes>>, Error> {
        Ok(match self.clerk.cas(key, expected, value)? {
            CasOutcome::Swapped => Ok(()),
            CasOutcome::Mismatch(present) => Err(present),
        })
    }

    fn change_members(&self, change: &ChangeRequest, force: bool) -> Result<Answer, Failure> {
        let done = member::change(&self.clerk, change, force, &self.interrupt)?;
        Ok(Answer::MembersChanged(done))
    }

    fn delete(&self, keys: &[Bytes]) -> Result<Answer, Failure> {
        let (mut removed, named) = (0, keys.len());
        for (done, key) in keys.iter().enumerate() {
            let partly = |done, error| Failure::Partly {
                done: format!("{done} of {named} keys were done before the error"),
                error,
            };
            let deleted = match self.clerk.delete(key) {
                Err(error) if named > 1 => return Err(partly(done, error)),
                deleted => deleted?,
            };
            removed += u64::from(deleted);
            if self.interrupt.is_set() && done + 1 < named {
                let maybe_executed = false;
                return Err(partly(done + 1, Error::Cancelled { maybe_executed }));
            }
        }
        let named = Some(named as u64);
        Ok(Answer::Deleted { removed, named })
    }

    /// Removes the keys of a range, in as many steps as that takes.
    fn delete_range(&self, start: &Bytes, end: Option<&Bytes>) -> Result<Answer, Failure> {
        let (mut removed, mut has_more) = (0, true);
        while has_more {
            let deleted = match self.interrupt.is_set() {
                true => Err(Error::Cancelled {
                    maybe_executed: false,
                }),
                false => self.clerk.delete_some(start.clone(), end.cloned()),
            };
            let (deleted, more) = deleted.map_err(|error| match removed {
                0 => Failure::Client(error),
                _ => Failure::Partly {
                    done: format!("{removed} keys were deleted before the error"),
                    error,
                },
            })?;
            removed += deleted;
            has_more = more;
        }
        let named = None;
        Ok(Answer::Deleted { removed, named })
    }

    fn scan(&self, range: &Range, printer: &mut Printer) -> Result<Outcome, Failure> {
        let mut left = match range.extent {
            Extent::Limit(limit) => limit,
            Extent::Page | Extent::All => u64::MAX,
        };
        let mut start = range.start.clone();
        printer.scan_begins()?;
        let next = loop {
            let page = self.clerk.scan(Scan {
                start,
                end: range.end.clone(),
                // Zero selects the server's limit, which is below any count that overflows.
                limit: u32::try_from(left).unwrap_or(0),
                limit_bytes: 0,
                keys_only: range.keys_only,
            })?;
            printer.scan_items(&page.items, range.keys_only)?;
            left = left.saturating_sub(page.items.len() as u64);
            match page.next {
                Some(next) if range.extent != Extent::Page && left > 0 => start = next,
                next => break next,
            }
            if self.interrupt.is_set() {
                return Err(Failure::Interrupted);
            }
        };
        printer.scan_ends(next.as_ref())?;
        let note = next.filter(|_| range.extent == Extent::Page).map(|next| {
            let next = lexer::word(&next);
            format!("there are more keys: continue with --from {next}, or read all with --all")
        });
        Ok(Outcome {
            note,
            ..Outcome::default()
        })
    }
}

fn of(answer: impl Forms + 'static) -> Answer {
    Answer::Of(Rc::new(answer))
}

/// Piped commands must not run programs: their author may be trusted with the store but not with
/// this machine. A program would also consume the remaining commands as its input.
fn runs_no_program_in_a_pipe(program: &[Bytes], printer: &Printer) -> Result<(), Failure> {
    match program.is_empty() || !printer.is_piped() {
        true => Ok(()),
        false => Err(Failure::Input(
            "piped commands cannot run programs: use kvcli lock or kvcli watch".into(),
        )),
    }
}

/// Loads a value. Standard input can supply it only if it does not carry commands.
fn load(input: &Input, stdin_is_free: bool) -> Result<Bytes, Failure> {
    match input {
        Input::Here(value) => Ok(value.clone()),
        Input::File(path) if path == Path::new("-") && !stdin_is_free => Err(Failure::Input(
            "--file - works for a single command only: here, commands come from standard input"
                .into(),
        )),
        Input::File(path) if path == Path::new("-") => {
            read("standard input", &mut io::stdin().lock())
        }
        Input::File(path) => {
            let name = path.display().to_string();
            let mut file = File::open(path)
                .map_err(|error| Failure::Input(format!("cannot open {name}: {error}")))?;
            read(&name, &mut file)
        }
    }
}

/// Reads a file to its end. Returns an error if it is larger than any request can be.
fn read(name: &str, from: &mut dyn Read) -> Result<Bytes, Failure> {
    let mut value = Vec::new();
    from.take(MAX_PAYLOAD as u64 + 1)
        .read_to_end(&mut value)
        .map_err(|error| Failure::Input(format!("cannot read {name}: {error}")))?;
    match value.len() > MAX_PAYLOAD {
        true => Err(Failure::Input(format!(
            "{name} is larger than {MAX_PAYLOAD} bytes, the request size limit"
        ))),
        false => Ok(value.into()),
    }
}
