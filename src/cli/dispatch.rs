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
use super::parse::request::{Command, Extent, Format, Input, LeaseCommand, Range};
use super::{confirm, defaults, globs};
use crate::client::{CasOutcome, Clerk, Error};
use crate::kv::{Life, Scan};
use crate::util::input::quote;
use crate::wire::frame::MAX_PAYLOAD;
use crate::wire::members::ChangeRequest;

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
        let chosen = database::chosen(invocation, self.selected);

        if !printer.is_single()
            && let Some(warning) =
                database::check_line(invocation, self.selected, self.has_selected)?
        {
            warn(&warning);
        }
        lease::check_unambiguous(&self.clerk, &invocation.padded_leases)?;

        match &invocation.command {
            Command::User(command) => {
                // After `select 0`, a revocation also finds the grants in database 0.
                let chosen = chosen.or(self.has_selected.then_some(0));
                let is_named = matches!(invocation.target, Target::Named(_));
                let answer = user::run(&self.clerk, command, chosen, is_named, printer.is_piped())?;
                printer.answer(&answer)?;
                let note = user::note(&self.clerk, command).filter(|_| !printer.is_single());
                Ok(Outcome {
                    note: note.or_else(|| globs::for_grants(command)),
                    ..Outcome::default()
                })
            }
            Command::Count => {
                printer.answer(&Answer::Number(database::count(&self.clerk, database)?))?;
                Ok(Outcome::default())
            }
            Command::Du(args) => {
                let sizes = du::run(&self.clerk, chosen, args, &self.interrupt)?;
                let hint = globs::hint(&args.prefix).filter(|_| sizes.total.keys == 0);
                print_with_note(sizes, hint, printer)
            }
            Command::Select(number) if printer.is_single() => Err(Failure::Input(format!(
                "select lasts only for a shell or a pipe: add --db {number} to each command"
            ))),
            Command::Select(number) => {
                // `select 0` restores the initial state.
                self.selected = (*number != 0).then_some(*number);
                self.has_selected = true;
                printer.answer(&Answer::Done)?;
                Ok(Outcome::default())
            }
            Command::Top { is_once: true } => print(top::once(&self.clerk), printer),
            Command::Verify => print(verify::run(&self.clerk, &self.interrupt), printer),
            Command::Quota(args) => {
                let usage = quota::run(&self.clerk, *args, chosen)?;
                let warning = quota::eviction_warning(*args, &usage);
                print_with_note(usage, warning, printer)
            }
            Command::History(args) => print(history::run(&self.clerk, *args), printer),
            Command::Show(args) => {
                let shown = show::run(&self.clerk, database, args)?;
                let hint = globs::hint(&args.key).filter(|_| shown.is_no());
                print_with_note(shown, hint, printer)
            }
            Command::Export(args) => self.export(args, printer),
            Command::Import(args) => {
                let imported =
                    import::run(&self.clerk, args, printer.is_single(), &self.interrupt)?;
                let hint = globs::hint(&args.prefix).filter(|_| imported.keys == 0);
                print_with_note(imported, hint, printer)
            }
            Command::Undo(Some((id, args))) => {
                let (clerk, interrupt) = (&self.clerk, &self.interrupt);
                print(
                    backup::undo::run(clerk, *id, chosen, args, self.confirms, interrupt),
                    printer,
                )
            }
            Command::Restore(args) => {
                backup::uses_stream(&args.file, io::stdin(), printer.is_single())?;
                match backup::restore::run(&self.clerk, args, self.confirms, &self.interrupt) {
                    // Unlike other commands, a restore fails if no key matches.
                    Err(Failure::Unfinished { message, code }) => {
                        let message = with_hint(&message, globs::hint(&args.start));
                        Err(Failure::Unfinished { message, code })
                    }
                    restored => print(restored, printer),
                }
            }
            command => self.execute(command, database, printer),
        }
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
                print_with_note(exported, note, printer)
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

    /// Handles streaming commands and built-ins. [`ask`](Self::ask) handles those with one result.
    fn execute(
        &mut self,
        command: &Command,
        database: u8,
        printer: &mut Printer,
    ) -> Result<Outcome, Failure> {
        if self.confirms && confirm::deletes_everything(command) {
            confirm::ask(&self.clerk.servers(), database, &self.interrupt)?;
        }

        let password_file = self.password_file.as_deref();
        match command {
            Command::Scan(range) => return self.scan(range, database, printer),
            Command::Transact(transaction) => {
                let transacted = self.clerk.transact(transaction.clone())?;
                let hint = globs::for_transaction(transaction, &transacted);
                let reply = txn::TxnReply::new(transaction.clone(), transacted);
                let note = reply.unfinished().map(String::from).or(hint);
                return print_with_note(reply, note, printer);
            }
            Command::Watch(args) => {
                refuse_program_in_pipe(&args.program, printer)?;
                if let Some(hint) = globs::for_watch(&self.clerk, &args.watch) {
                    tell(&format!("kvcli: {hint}"));
                }
                return watch::run(&self.clerk, password_file, args, &self.interrupt, printer);
            }
            Command::Backup { file, .. }
                if backup::uses_stream(file, io::stdout(), printer.is_single())? =>
            {
                let answer = self.ask(command, printer)?;
                let style = Style::Single { terminal: false };
                Printer::new(&mut io::stderr(), style, printer.format).answer(&answer)?;
                return Ok(Outcome::default());
            }
            Command::Status { verbose, wait: Some(wait) } => {
                let (report, obstacle) = wait.run(&self.clerk, &self.interrupt)?;
                printer.answer(&Answer::Status { report: Box::new(report), verbose: *verbose })?;
                return Ok(Outcome {
                    code: if obstacle.is_some() { exit::UNAVAILABLE } else { exit::DONE },
                    note: obstacle.map(|why| format!("not ready within --timeout: {why}")),
                    ..Outcome::default()
                });
            }
            Command::Top { is_once: false } => top::run(&self.clerk, &self.interrupt, printer)?,
            Command::Hold(args) => {
                refuse_program_in_pipe(&args.program, printer)?;
                let mut outcome = lock::hold(&self.clerk, password_file, args, &self.interrupt)?;
                // The interactive shell does not show exit codes.
                if outcome.code != exit::DONE && !printer.is_single() {
                    let ended = format!("exited with code {}", outcome.code);
                    outcome.note.get_or_insert(ended);
                }
                return Ok(outcome);
            }
            Command::Timing(on) => self.timing = *on,
            Command::Output(format) => {
                self.format = *format;
                printer.format = *format;
            }
            Command::Exit => {
                return Ok(Outcome { leave: true, ..Outcome::default() });
            }
            _ => {}
        }

        let answer = self.ask(command, printer)?;
        let mut outcome = Outcome {
            code: answer.code(),
            note: globs::for_answer(command, &answer),
            ..Outcome::default()
        };
        if matches!(answer, Answer::Value(None)) && printer.hides_missing() {
            outcome.note = Some(with_hint("(missing)", outcome.note.take()));
        }
        if let Answer::Status { report, .. } = &answer
            && report.statuses().next().is_none()
            && defaults::are_used(&self.clerk)
        {
            outcome.note = Some(defaults::HINT.into());
        }

        printer.answer(&answer)?;
        if let Command::Lease(LeaseCommand::Keep { lease, once: false }) = command {
            return Err(lease::keep(&self.clerk, *lease, &self.interrupt));
        }
        Ok(outcome)
    }

    fn ask(&self, command: &Command, printer: &Printer) -> Result<Answer, Failure> {
        let clerk = &self.clerk;
        let single = printer.is_single();
        Ok(match command {
            Command::Get { key, meta: false } => Answer::Value(clerk.get(key)?),
            Command::Get { key, meta: true } => of(KeyMetadata(clerk.get_versioned(key)?)),
            Command::Put { key, value, version, life } => {
                self.put(key, load(value, single)?, *version, *life)?
            }
            Command::Append { key, value } => {
                Answer::Length(clerk.append(key, load(value, single)?)?)
            }
            Command::Add { key, amount } => Answer::Number(clerk.add(key, *amount)?),
            Command::Delete { keys } => self.delete(keys)?,
            Command::DeleteRange { start, end } => {
                let removed = clerk.delete_range(start.clone(), end.clone())?;
                Answer::Deleted { removed, named: None }
            }
            Command::Cas { key, expected, value } => {
                Answer::Swapped(self.cas(key, expected.as_deref(), value)?)
            }
            Command::Expire { key, life } => of(Exists(clerk.expire(key, *life)?)),
            Command::Ttl { key } => of(RemainingTtl(clerk.expiry(key)?)),
            Command::Lease(subcommand) => of(lease::execute(clerk, *subcommand)?),
            Command::Holder { name } => of(lock::Holder(clerk.lock_holder(name)?)),
            Command::Transfer { to } => {
                nodes::transfer(clerk, *to, &self.interrupt)?;
                Answer::Done
            }
            Command::Snapshot { id } => {
                Answer::Snapshots(snapshot::take(clerk, *id, &self.interrupt)?)
            }
            Command::Backup { file, node, before } => {
                of(backup::download(clerk, file, *node, *before, &self.interrupt)?)
            }
            Command::Undo(None) => of(backup::undo::list(clerk, &self.interrupt)?),
            Command::Status { verbose, .. } => {
                Answer::Status { report: Box::new(Report::survey(clerk)?), verbose: *verbose }
            }
            Command::Doctor => of(doctor::run(clerk, matches!(self.backend, Backend::Tcp))?),
            Command::Members => Answer::Members(Listing::new(clerk.members()?)),
            Command::ChangeMembers { change, force } => self.change_members(change, *force)?,
            Command::Tls(args) => of(args.run()?),
            Command::Help(name) => help::answer(*name),
            // Handled by the callers.
            Command::User(_)
            | Command::Count
            | Command::Du(_)
            | Command::Select(_)
            | Command::Verify
            | Command::Quota(_)
            | Command::History(_)
            | Command::Show(_)
            | Command::Export(_)
            | Command::Import(_)
            | Command::Restore(_)
            | Command::Undo(Some(_))
            | Command::Scan(_)
            | Command::Transact(_)
            | Command::Watch(_)
            | Command::Hold(_)
            | Command::Top { .. }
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

        let named = Some(named as u64);
        Ok(Answer::Deleted { removed, named })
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

fn print(
    result: Result<impl Forms + 'static, Failure>,
    printer: &mut Printer,
) -> Result<Outcome, Failure> {
    print_with_note(result?, None, printer)
}

fn print_with_note(
    result: impl Forms + 'static,
    note: Option<String>,
    printer: &mut Printer,
) -> Result<Outcome, Failure> {
    let answer = of(result);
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
