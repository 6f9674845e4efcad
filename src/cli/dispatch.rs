//! Executes commands, in the same way for the shell, a pipe and a single command.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::commands::backup::contents::Contents;
use super::commands::member::list::Listing;
use super::commands::status::Report;
use super::commands::status::wait::Wait;
use super::commands::{
    backup, database, doctor, du, help, history, lease, lock, member, nodes, quota, show, snapshot,
    top, txn, user, verify, watch,
};
use super::error::{Failure, Outcome, exit, tell, warn};
use super::interrupt::Interrupt;
use super::migrate::export::{self, Export};
use super::migrate::import;
use super::output::metadata::{Conditional, Exists, KeyMetadata, RemainingTtl};
use super::output::{Answer, Forms, Printer, Style};
use super::parse::invocation::{Invocation, Target};
use super::parse::lexer;
use super::parse::request::{
    Command, Extent, Format, Input, LeaseCommand, LockArgs, Range, WatchArgs,
};
use super::{confirm, defaults, globs};
use crate::client::{CasOutcome, Clerk, Error};
use crate::kv::{Life, Scan};
use crate::util::input::quote;
use crate::wire::frame::MAX_PAYLOAD;

/// A client and the settings that persist between commands.
pub struct Session {
    clerk: Clerk,
    pub(super) interrupt: Arc<Interrupt>,
    /// The default output format.
    pub format: Format,
    /// Whether to print each command's latency.
    pub timing: bool,
    /// Whether to ask at the terminal before deleting every key.
    pub(super) confirms: bool,
    /// Whether the output goes to a terminal.
    pub(super) is_terminal: bool,
    /// The database chosen with `select` or the global `--db`.
    pub(super) selected: Option<u8>,
    /// Whether `select` set `selected`. Commands for the whole cluster then get no warning.
    has_selected: bool,
    pub(super) backend: Backend,
    /// The file of the login's password, for the programs that commands run.
    pub(super) password_file: Option<PathBuf>,
}

/// What a session's Clerk talks to.
pub(super) enum Backend {
    Tcp,
    Backup(Arc<Contents>),
    /// The transport of a test.
    Other,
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
            is_terminal: false,
            selected: None,
            has_selected: false,
            backend: Backend::Other,
            password_file: None,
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

    pub(super) fn printer<'a>(&self, out: &'a mut dyn Write, style: Style) -> Printer<'a> {
        Printer::new(out, style, self.format).on_terminal(self.is_terminal)
    }

    /// Executes one command and writes its answer. A failure is also marked in the output, where
    /// the output would be misread otherwise.
    pub(super) fn invoke(
        &mut self,
        invocation: &Invocation,
        printer: &mut Printer,
    ) -> Result<Outcome, Failure> {
        let interrupt = Arc::clone(&self.interrupt);
        let _busy = interrupt.begin();
        self.invoke_begun(invocation, printer)
    }

    /// Executes one command and writes its answer. The caller must hold the guard of
    /// [`Interrupt::begin`], or Ctrl-C would end kvcli instead of cancelling the command.
    pub(super) fn invoke_begun(
        &mut self,
        invocation: &Invocation,
        printer: &mut Printer,
    ) -> Result<Outcome, Failure> {
        printer.format = invocation.format.unwrap_or(self.format);
        match self.perform(invocation, printer) {
            Err(Failure::Output(error)) => Err(Failure::Output(error)),
            Err(failure) => {
                let failure = defaults::add_hint(&self.clerk, failure);
                let failure = shortened(failure, &invocation.long_words);
                printer.failed(failure.kind(), &failure.to_string())?;
                Err(failure)
            }
            done => done,
        }
    }

    fn perform(
        &mut self,
        invocation: &Invocation,
        printer: &mut Printer,
    ) -> Result<Outcome, Failure> {
        let database = database::resolve(invocation, self.selected)?;
        self.clerk.select(database);

        if !printer.is_single()
            && let Some(warning) =
                database::check_line(invocation, self.selected, self.has_selected)?
        {
            warn(&warning);
        }
        lease::check_unambiguous(&self.clerk, &invocation.padded_leases)?;

        if self.confirms && confirm::deletes_everything(&invocation.command) {
            let action = format!("Delete ALL keys in database {database}");
            confirm::ask_to(&action, "deleted", &self.clerk.servers(), &self.interrupt)?;
        }
        self.execute(invocation, database, printer)
    }

    /// An arm yields the command's answer, or returns early if the command streams its output or
    /// has a note of its own.
    fn execute(
        &mut self,
        invocation: &Invocation,
        database: u8,
        printer: &mut Printer,
    ) -> Result<Outcome, Failure> {
        let (clerk, interrupt) = (&self.clerk, &*self.interrupt);
        let command = &invocation.command;
        let chosen = database::chosen(invocation, self.selected);
        let is_single = printer.is_single();

        let answer = match command {
            Command::Get { key, meta: false } => Answer::Value(clerk.get(key)?),
            Command::Get { key, meta: true } => of(KeyMetadata(clerk.get_versioned(key)?)),
            Command::Put { key, value, version, life } => {
                self.put(key, load(value, is_single)?, *version, *life)?
            }
            Command::Append { key, value } => {
                Answer::Length(clerk.append(key, load(value, is_single)?)?)
            }
            Command::Add { key, amount } => Answer::Number(clerk.add(key, *amount)?),
            Command::Delete { keys } => self.delete(keys)?,
            Command::DeleteRange { start, end } => {
                let removed = clerk.delete_range(start.clone(), end.clone())?;
                Answer::Deleted { removed, named: None }
            }
            Command::Cas { key, expected, value } => {
                match clerk.cas(key, expected.as_deref(), value)? {
                    CasOutcome::Swapped => Answer::Swapped(Ok(())),
                    CasOutcome::Mismatch(present) => Answer::Swapped(Err(present)),
                }
            }
            Command::Scan(range) => return self.scan(range, database, printer),
            Command::Show(args) => {
                let shown = show::run(clerk, database, args)?;
                let hint = globs::hint(&args.key).filter(|_| shown.is_no());
                return print(of(shown), hint, printer);
            }
            Command::Count => Answer::Number(database::count(clerk, database)?),
            Command::Transact(transaction) => {
                let transacted = clerk.transact(transaction.clone())?;
                let hint = globs::for_transaction(transaction, &transacted);
                let reply = txn::TxnReply::new(transaction.clone(), transacted);
                let note = reply.unfinished().map(String::from).or(hint);
                return print(of(reply), note, printer);
            }
            Command::Watch(args) => return self.watch(args, printer),

            Command::Expire { key, life } => of(Exists(clerk.expire(key, *life)?)),
            Command::Ttl { key } => of(RemainingTtl(clerk.expiry(key)?)),
            Command::Lease(subcommand @ LeaseCommand::Keep { lease, once: false }) => {
                printer.answer(&of(lease::execute(clerk, *subcommand)?))?;
                return Err(lease::keep(clerk, *lease, interrupt));
            }
            Command::Lease(subcommand) => of(lease::execute(clerk, *subcommand)?),
            Command::Hold(args) => return self.hold(args, printer),
            Command::Holder { name } => of(lock::Holder(clerk.lock_holder(name)?)),

            Command::Status { verbose, wait } => {
                return self.status(*verbose, wait.as_ref(), printer);
            }
            Command::Top { is_once: true } => of(top::once(clerk)?),
            Command::Top { is_once: false } => return top::run(clerk, interrupt, printer),
            Command::Du(args) => {
                let sizes = du::run(clerk, chosen, args, interrupt)?;
                let hint = globs::hint(&args.prefix).filter(|_| sizes.total.keys == 0);
                return print(of(sizes), hint, printer);
            }
            Command::Doctor => of(doctor::run(clerk, matches!(self.backend, Backend::Tcp))?),
            Command::Verify => of(verify::run(clerk, interrupt)?),

            Command::Members => Answer::Members(Listing::new(clerk.members()?)),
            Command::ChangeMembers { change, force } => {
                Answer::MembersChanged(member::change(clerk, change, *force, interrupt)?)
            }
            Command::Transfer { to } => {
                nodes::transfer(clerk, *to, interrupt)?;
                Answer::Done
            }
            Command::Snapshot { id } => Answer::Snapshots(snapshot::take(clerk, *id, interrupt)?),
            Command::Quota(args) => {
                let usage = quota::run(clerk, *args, chosen)?;
                let warning = quota::eviction_warning(*args, &usage);
                return print(of(usage), warning, printer);
            }
            Command::History(args) => of(history::run(clerk, *args)?),
            Command::User(subcommand) => {
                // After `select 0`, a revocation also finds the grants in database 0.
                let chosen = chosen.or(self.has_selected.then_some(0));
                let is_named = matches!(invocation.target, Target::Named(_));
                let answer = user::run(clerk, subcommand, chosen, is_named, printer.is_piped())?;
                let note = user::note(clerk, subcommand).filter(|_| !is_single);
                return print(answer, note.or_else(|| globs::for_grants(subcommand)), printer);
            }
            Command::Tls(args) => of(args.run()?),

            Command::Backup { file, node, before } => {
                let is_streamed = backup::uses_stream(file, io::stdout(), is_single)?;
                let answer = of(backup::download(clerk, file, *node, *before, interrupt)?);
                if is_streamed {
                    let (mut errors, style) = (io::stderr(), Style::Single { terminal: false });
                    return print(
                        answer,
                        None,
                        &mut Printer::new(&mut errors, style, printer.format),
                    );
                }
                answer
            }
            Command::Restore(args) => {
                backup::uses_stream(&args.file, io::stdin(), is_single)?;
                match backup::restore::run(clerk, args, self.confirms, interrupt) {
                    // Unlike other commands, a restore fails if no key matches.
                    Err(Failure::Unfinished { message, code }) => {
                        let message = with_hint(&message, globs::hint(&args.start));
                        return Err(Failure::Unfinished { message, code });
                    }
                    restored => of(restored?),
                }
            }
            Command::Undo(None) => of(backup::undo::list(clerk, interrupt)?),
            Command::Undo(Some((id, args))) => {
                of(backup::undo::run(clerk, *id, chosen, args, self.confirms, interrupt)?)
            }
            Command::Export(args) => return self.export(args, printer),
            Command::Import(args) => {
                let imported = import::run(clerk, args, is_single, interrupt)?;
                let hint = globs::hint(&args.prefix).filter(|_| imported.keys == 0);
                return print(of(imported), hint, printer);
            }

            Command::Select(number) if is_single => {
                return Err(Failure::Input(format!(
                    "select lasts only for a shell or a pipe: add --db {number} to each command"
                )));
            }
            Command::Select(number) => {
                // `select 0` restores the initial state.
                self.selected = (*number != 0).then_some(*number);
                self.has_selected = true;
                Answer::Done
            }
            Command::Timing(on) => {
                self.timing = *on;
                Answer::Done
            }
            Command::Output(format) => {
                self.format = *format;
                printer.format = *format;
                Answer::Done
            }
            Command::Help(name) => help::answer(*name),
            Command::Exit => return Ok(Outcome { leave: true, ..Outcome::default() }),
        };

        let mut note = globs::for_answer(command, &answer);
        if matches!(answer, Answer::Value(None)) && printer.hides_missing() {
            note = Some(with_hint("(missing)", note));
        }
        print(answer, note, printer)
    }

    fn watch(&self, args: &WatchArgs, printer: &mut Printer) -> Result<Outcome, Failure> {
        refuse_program_in_pipe(&args.program, printer)?;
        if let Some(hint) = globs::for_watch(&self.clerk, &args.watch) {
            tell(&format!("kvcli: {hint}"));
        }
        watch::run(&self.clerk, self.password_file.as_deref(), args, &self.interrupt, printer)
    }

    fn hold(&self, args: &LockArgs, printer: &Printer) -> Result<Outcome, Failure> {
        refuse_program_in_pipe(&args.program, printer)?;
        let password_file = self.password_file.as_deref();
        let mut outcome = lock::hold(&self.clerk, password_file, args, &self.interrupt)?;
        // The interactive shell does not show exit codes.
        if outcome.code != exit::DONE && !printer.is_single() {
            outcome.note.get_or_insert(format!("exited with code {}", outcome.code));
        }
        Ok(outcome)
    }

    fn status(
        &self,
        verbose: bool,
        wait: Option<&Wait>,
        printer: &mut Printer,
    ) -> Result<Outcome, Failure> {
        let Some(wait) = wait else {
            let report = Box::new(Report::survey(&self.clerk)?);
            let needs_hint = report.statuses().next().is_none() && defaults::are_used(&self.clerk);
            let hint = needs_hint.then(|| defaults::HINT.into());
            return print(Answer::Status { report, verbose }, hint, printer);
        };
        let (report, obstacle) = wait.run(&self.clerk, &self.interrupt)?;
        printer.answer(&Answer::Status { report: Box::new(report), verbose })?;
        Ok(Outcome {
            code: if obstacle.is_some() { exit::UNAVAILABLE } else { exit::DONE },
            note: obstacle.map(|why| format!("not ready within --timeout: {why}")),
            ..Outcome::default()
        })
    }

    fn export(&self, args: &export::Args, printer: &mut Printer) -> Result<Outcome, Failure> {
        let export = Export {
            clerk: &self.clerk,
            backup: match &self.backend {
                Backend::Backup(contents) => Some(contents),
                Backend::Tcp | Backend::Other => None,
            },
            args,
            interrupt: &self.interrupt,
        };
        let hint = |keys: u64| globs::hint(&args.prefix).filter(|_| keys == 0);

        match &args.file {
            Some(file) => {
                let exported = export.to_file(file)?;
                let note = hint(exported.keys);
                print(of(exported), note, printer)
            }
            None if printer.is_piped() => Err(Failure::Input(
                "piped commands print one line each: name a FILE to export to".into(),
            )),
            None if self.is_terminal && args.is_binary() => Err(Failure::Input(
                "an RDB file is binary, and standard output is a terminal: name a FILE, or use \
                 a pipe"
                    .into(),
            )),
            None => export.to(printer.stream()).map(|exported| Outcome {
                code: exported.code(),
                note: Some(with_hint(&exported.table(), hint(exported.keys))),
                ..Outcome::default()
            }),
        }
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
            (None, Life::UntilDeleted) => self.clerk.put(key, value)?,
            (None, life) => {
                self.clerk.put_with(key, value, life)?;
            }
        }
        Ok(Answer::Done)
    }

    fn delete(&self, keys: &[Bytes]) -> Result<Answer, Failure> {
        let mut removed = 0;
        let named = keys.len();
        for (done, key) in keys.iter().enumerate() {
            let deleted = if done > 0 && self.interrupt.is_set() {
                Err(Error::Cancelled { maybe_executed: false })
            } else {
                self.clerk.delete(key)
            };
            let deleted = deleted.map_err(|error| match done {
                0 => error,
                _ => error.after(format!("{done} of {named} keys were done before the error")),
            })?;
            removed += u64::from(deleted);
        }

        Ok(Answer::Deleted { removed, named: Some(named as u64) })
    }

    fn scan(&self, range: &Range, database: u8, printer: &mut Printer) -> Result<Outcome, Failure> {
        // Only a person sees the note that there are more keys.
        let is_read_by_person =
            self.is_terminal && printer.format == Format::Table && !printer.is_piped();
        let is_one_page = range.extent == Extent::Page && is_read_by_person;
        let mut left = match range.extent {
            Extent::Limit(limit) => limit,
            Extent::Page | Extent::All => u64::MAX,
        };
        let mut start = range.start.clone();
        let mut is_empty = true;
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

            let with_values = if range.keys_only { &[][..] } else { &page.items };
            let types = show::collection_types(&self.clerk, database, with_values)?;
            printer.scan_items(&page.items, &types, range.keys_only)?;

            is_empty &= page.items.is_empty();
            left = left.saturating_sub(page.items.len() as u64);
            match page.next {
                Some(next) if !is_one_page && left > 0 => start = next,
                next => break next,
            }
            self.interrupt.check()?;
        };

        printer.scan_ends(next.as_ref())?;
        let note = next.filter(|_| is_one_page).map(|next| {
            let next = lexer::word(&next);
            format!("there are more keys: continue with --from {next}, or read all with --all")
        });
        Ok(Outcome {
            note: note.or_else(|| globs::hint(&range.start).filter(|_| is_empty)),
            ..Outcome::default()
        })
    }
}

/// Cuts the `words` that a failure quotes. One that ends a script must keep its variant.
fn shortened(failure: Failure, words: &[Vec<u8>]) -> Failure {
    let whole = failure.to_string();
    let message = quote::shorten(&whole, words);
    if message == whole || failure.is_final() {
        return failure;
    }
    Failure::Unfinished { message, code: failure.code() }
}

fn print(answer: Answer, note: Option<String>, printer: &mut Printer) -> Result<Outcome, Failure> {
    printer.answer(&answer)?;
    Ok(Outcome { code: answer.code(), note, ..Outcome::default() })
}

fn with_hint(note: &str, hint: Option<String>) -> String {
    hint.map_or_else(|| note.to_string(), |hint| format!("{note}; {hint}"))
}

fn of(answer: impl Forms + 'static) -> Answer {
    Answer::Of(Rc::new(answer))
}

/// Piped commands must not run programs: their author may be trusted with the store but not with
/// this machine. A program would also consume the remaining commands as its input.
fn refuse_program_in_pipe(program: &[Bytes], printer: &Printer) -> Result<(), Failure> {
    if program.is_empty() || !printer.is_piped() {
        Ok(())
    } else {
        Err(Failure::Input(
            "piped commands cannot run programs: use kvcli lock or kvcli watch".into(),
        ))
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
            // The path may be the value itself.
            let name = "the file of --file";
            let mut file = File::open(path)
                .map_err(|error| Failure::Input(format!("cannot open {name}: {error}")))?;
            read(name, &mut file)
        }
    }
}

/// Reads a file to its end. Returns an error if it is larger than any request can be.
fn read(name: &str, from: &mut dyn Read) -> Result<Bytes, Failure> {
    let mut value = Vec::new();
    from.take(MAX_PAYLOAD as u64 + 1)
        .read_to_end(&mut value)
        .map_err(|error| Failure::Input(format!("cannot read {name}: {error}")))?;
    if value.len() > MAX_PAYLOAD {
        Err(Failure::Input(format!(
            "{name} is larger than {MAX_PAYLOAD} bytes, the request size limit"
        )))
    } else {
        Ok(value.into())
    }
}
