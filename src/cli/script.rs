//! Executes the statements of a pipe or of the shell, and decides when a mistake aborts the rest.
//!
//! A script usually continues after a failed command. It is aborted if later lines would then run
//! in the wrong database, although they are part of a quoted value, or without their condition: a
//! `txn` has no end marker, and a step such as `delete b` is also a valid command.

use super::commands::catalog;
use super::dispatch::Session;
use super::error::{Failure, Outcome, UsageError};
use super::output::Printer;
use super::parse::reader::Statement;
use super::parse::request::Command;
use super::parse::{lexer, parser, transaction};

const AMBIGUOUS: &str = "this line could be a command or a step of the txn before it, and was not \
    executed. If it is a step, that txn lacks a word such as and, and has ended without this step. \
    If it is a command, indent it no more than the txn, and quote each key or value that is and, \
    then or else";

#[derive(Default)]
pub struct Script {
    /// The previous command, if it was a `txn` that has a condition or is malformed.
    previous: Option<Conditional>,
    is_aborted: bool,
}

impl Script {
    /// Whether the caller must not execute further statements.
    pub fn is_aborted(&self) -> bool {
        self.is_aborted
    }

    /// Executes one statement. `None` if it is blank or a comment.
    pub fn execute(
        &mut self,
        session: &mut Session,
        statement: &Statement,
        printer: &mut Printer,
    ) -> Option<Result<Outcome, Failure>> {
        let parsed = statement.parse().transpose()?;
        let previous = self.previous.take();

        let result = match parsed {
            Ok(invocation) => {
                if let Command::Transact(txn) = &invocation.command
                    && !txn.conditions.is_empty()
                {
                    self.previous = Some(Conditional::of(statement));
                }
                if previous.is_some_and(|txn| txn.may_include(statement)) {
                    self.is_aborted = true;
                    refuse(UsageError(AMBIGUOUS.into()), session, printer)
                } else {
                    session.invoke(&invocation, printer)
                }
            }
            Err(error) => {
                self.is_aborted |=
                    statement.has_quoted_lines || may_precede_steps(statement, previous.is_some());
                if parser::intended_command(&statement.text) == Some("txn") {
                    self.previous =
                        Some(Conditional { is_malformed: true, ..Conditional::of(statement) });
                }
                refuse(error, session, printer)
            }
        };

        self.is_aborted |=
            result.is_err() && parser::intended_command(&statement.text) == Some("select");
        Some(result)
    }
}

fn refuse(error: UsageError, session: &Session, printer: &mut Printer) -> Result<Outcome, Failure> {
    let failure = Failure::Usage(error);
    printer.format = session.format;
    printer.failed(failure.kind(), &failure.to_string())?;
    Err(failure)
}

/// Whether the lines after a malformed statement could be steps of a transaction.
fn may_precede_steps(malformed: &Statement, follows_txn: bool) -> bool {
    let command = parser::intended_command(&malformed.text);
    // A mistyped step can resemble any command, so only an exact name rules a step out.
    let mut words = malformed.text.trim_ascii_start().split(u8::is_ascii_whitespace);
    let named = words.next().and_then(catalog::find);
    if follows_txn && named.is_none_or(|spec| transaction::STEPS.contains(&spec.name)) {
        return true;
    }

    if malformed.is_too_long() {
        // Its last word is unknown.
        return matches!(command, None | Some("txn"));
    }
    parser::is_transaction_fragment(&malformed.text)
}

/// The layout of a `txn`, which its author may have meant to continue.
#[derive(Clone, Copy)]
struct Conditional {
    is_malformed: bool,
    /// Whether the last key or value is `and`, as in `put k $EMPTY and`.
    ends_with_connective: bool,
    indentation: usize,
    /// The indentation of the last line, if there are several.
    step_indentation: Option<usize>,
}

impl Conditional {
    fn of(statement: &Statement) -> Self {
        let text = statement.text.trim_ascii_end();
        let last_line = text.rsplit(|byte| b"\r\n".contains(byte)).next();
        Self {
            is_malformed: false,
            ends_with_connective: parser::ends_with_connective(text),
            indentation: indentation(text),
            step_indentation: last_line.filter(|_| statement.is_multiline).map(indentation),
        }
    }

    /// Whether a valid command looks like a further step of this `txn`.
    fn may_include(&self, next: &Statement) -> bool {
        let command = parser::intended_command(&next.text);
        let Some(step) = command.filter(|name| transaction::STEPS.contains(name)) else {
            return false;
        };

        let words = lexer::split(&next.text).unwrap_or_default();
        let mut after_key = words.iter().skip(2).filter(|word| !word.quoted);
        let has_connective = after_key.any(|word| parser::ends_with_connective(&word.bytes));
        let is_indented = indentation(&next.text) > self.indentation;
        let is_aligned = is_indented || self.step_indentation == Some(indentation(&next.text));

        // Only `delete` takes any number of keys. In other steps, surplus words are an error.
        let continues = has_connective && (step == "delete" || is_aligned);
        // A generated `txn` may end with the value `and`, and a read after it does no harm.
        let is_announced = self.ends_with_connective && !matches!(step, "get" | "scan");
        is_indented
            || continues
            || is_announced
            || (is_aligned && (self.ends_with_connective || self.is_malformed))
    }
}

fn indentation(line: &[u8]) -> usize {
    line.len() - line.trim_ascii_start().len()
}
