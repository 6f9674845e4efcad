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
    /// The server said no: the key is missing, the value is not the expected one, or the request
    /// breaks a limit.
    pub const NO: u8 = 1;
    /// The command or an option is wrong; nothing was sent.
    pub const USAGE: u8 = 2;
    /// Not executed: no connection, no leader, no quorum, or no room.
    pub const UNAVAILABLE: u8 = 3;
    /// A write may or may not have been executed, or its answer could not be written.
    pub const UNKNOWN: u8 = 4;
    /// Ctrl-C ended the command before it was executed. A shell gives the same code to a program
    /// that SIGINT has ended.
    pub const INTERRUPTED: u8 = 130;
}

/// The result of a command, besides the answer that was written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The exit code of kvcli if this was its only command. It is [`exit::NO`] if the answer was
    /// "no".
    pub code: u8,
    /// A sentence for a person. It goes to standard error, so that a script does not read it as an
    /// answer.
    pub note: Option<String>,
    /// Whether kvcli is to end after this command.
    pub leave: bool,
}

/// Why a command has no answer.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The words that were typed are not a command.
    #[error(transparent)]
    Usage(#[from] UsageError),
    /// The file that holds the command's value cannot be read, or its program cannot be started.
    #[error("{0}")]
    Input(String),
    /// Standard input with the commands cannot be read any further, so some of them may not have
    /// been executed.
    #[error("cannot read on: {0}")]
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
    /// A command that waits for something is not done, or not as it should: a change of members
    /// goes on without it, a lock is not free, a program has failed.
    #[error("{sentence}")]
    Unfinished {
        /// What has become of it, and what to do.
        sentence: String,
        /// The exit code.
        code: u8,
    },
    /// Ctrl-C came between two requests of the command.
    #[error("cancelled")]
    Interrupted,
    /// The answer cannot be written to standard output.
    #[error("cannot write the answer: {0}")]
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

/// Executes commands one after the other: a Clerk, and the settings that commands can change.
pub struct Session {
    clerk: Clerk,
    interrupt: Arc<Interrupt>,
    /// The format of answers whose command does not ask for another one.
    pub format: Format,
    /// Whether kvcli tells after each answer how long it took.
    pub timing: bool,
    /// Whether to ask at the terminal before deleting every key.
    pub(super) confirms: bool,
}

impl Session {
    /// Makes a session that executes commands through `clerk`. A command with several requests
    /// looks at `interrupt` between them.
    pub fn new(clerk: Clerk, interrupt: Arc<Interrupt>, format: Format, timing: bool) -> Self {
        Self {
            clerk,
            interrupt,
            format,
            timing,
            confirms: false,
        }
    }

    /// Logs in, if kvcli has a user: so who has the wrong password learns it before the first
    /// command. Without an answer of any node, the commands themselves say what is wrong.
    ///
    /// # Errors
    /// [`Error::Denied`].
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

    /// Executes the commands that write their answer themselves, and those about kvcli. The others
    /// have one answer, which [`ask`](Self::ask) gets.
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
                // A person at the shell of kvcli does not see its exit code.
                if outcome.code != exit::DONE && !printer.is_single() {
                    let ended = format!("ended with exit code {}", outcome.code);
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
            // These have been executed before.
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
            // This one is understood by older nodes, too.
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
                done: format!("{done} of {named} keys were done before this one"),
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
                    done: format!("{removed} keys were removed before"),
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
                // Zero means the server's own limit. A number that does not fit into 32 bits
                // becomes zero, which is right because the server's limit is lower.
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
            format!("there are more keys: go on with --from {next}, or read all with --all")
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

/// Commands in a pipe start no programs: who writes them may be allowed to change the store, and
/// nothing else on this machine. Also, a program would read the commands behind it as its input.
fn runs_no_program_in_a_pipe(program: &[Bytes], printer: &Printer) -> Result<(), Failure> {
    match program.is_empty() || !printer.is_piped() {
        true => Ok(()),
        false => Err(Failure::Input(
            "commands that come from a pipe run no programs: write kvcli lock or kvcli watch"
                .into(),
        )),
    }
}

/// Reads the value of a command. The value may come from standard input only if the commands do not
/// come from there.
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
            "{name} is larger than {MAX_PAYLOAD} bytes, the most that can be sent"
        ))),
        false => Ok(value.into()),
    }
}
