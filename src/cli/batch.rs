//! Non-interactive modes: a single command from the command line, or one per line from a pipe.

use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::time::Instant;

use bytes::Bytes;

use super::commands::catalog;
use super::dispatch::Session;
use super::error::{Failure, Outcome, UsageError, exit, write_line};
use super::output::{Printer, Style};
use super::parse::invocation::Invocation;
use super::parse::request::Request;
use super::parse::{lexer, parser};
use crate::input::BOM;
use crate::wire::frame::MAX_PAYLOAD;

/// The maximum line length in bytes: the largest request, with each byte escaped as `\xNN`.
const MAX_LINE: usize = 4 * MAX_PAYLOAD;

/// Executes the single command of a command line. Returns the exit code.
pub fn one(
    session: &mut Session,
    request: &Request,
    out: &mut dyn Write,
    errors: &mut dyn Write,
) -> u8 {
    invoke(session, &request.clone().into(), out, errors)
}

/// As [`one`], for any command.
pub(super) fn invoke(
    session: &mut Session,
    request: &Invocation,
    out: &mut dyn Write,
    errors: &mut dyn Write,
) -> u8 {
    let terminal = io::stdout().is_terminal();
    let mut printer = session.printer(out, Style::Single { terminal });
    let start = Instant::now();
    let result = session.invoke(request, &mut printer);
    let code = report(&result, "kvcli: ", errors);
    if session.timing {
        write_line(errors, &latency(start));
    }
    code
}

/// Executes the commands of `input`. Returns the exit code of the first command that failed. If
/// none failed, returns 1 if an answer was "no", as for a missing key, else 0.
///
/// Blank lines and comments are skipped. Every other command gets one line of answer, `(error)` if
/// the command failed; the error itself goes to `errors` with the number of the line. The script
/// continues after a failed command, unless `stop_on_error` is set. Two failures always end the
/// script. After a failed `select`, later commands would run in the wrong database. After a
/// malformed line of a `txn`, the remaining steps would run without the condition.
pub fn run(
    session: &mut Session,
    input: &mut dyn BufRead,
    out: &mut dyn Write,
    errors: &mut dyn Write,
    stop_on_error: bool,
) -> u8 {
    let (mut failed, mut said_no) = (None, false);
    let mut printer = session.printer(out, Style::Piped);
    let mut lines = 0_u64;
    let mut input = Lines {
        input,
        rest: Bytes::new(),
    };
    loop {
        let (start, number) = (Instant::now(), lines + 1);
        let (mut is_select, mut is_fragment) = (false, false);
        let result = match next_command(&mut input, &mut lines) {
            Err(error) => Some(Err(Failure::Unreadable(error))),
            Ok(None) => break,
            Ok(Some(line)) => {
                let command = line.as_deref().ok().and_then(parser::intended_command);
                is_select = command == Some("select");
                let result = execute(session, line.as_deref(), &mut printer);
                is_fragment = matches!(result, Some(Err(_)))
                    && line.as_deref().is_ok_and(parser::is_transaction_fragment);
                result
            }
        };
        let Some(result) = result else {
            continue;
        };
        let code = report(&result, &format!("line {number}: "), errors);
        if session.timing {
            write_line(errors, &format!("line {number}: {}", latency(start)));
        }
        match result {
            Ok(Outcome { leave: true, .. }) => break,
            Ok(_) => said_no |= code != exit::DONE,
            Err(failure) => {
                failed = failed.or(Some(code));
                // Later commands would run in the wrong database, or without their condition.
                let is_needed = is_select || is_fragment && matches!(failure, Failure::Usage(_));
                if stop_on_error || failure.is_final() {
                    break;
                }
                if is_needed {
                    let reason = "the script ends here, because later lines may depend on this one";
                    write_line(errors, &format!("line {number}: {reason}"));
                    break;
                }
            }
        }
    }
    failed.unwrap_or(if said_no { exit::NO } else { exit::DONE })
}

/// Executes one line. `None` if the line is blank or a comment.
fn execute(
    session: &mut Session,
    line: Result<&[u8], &UsageError>,
    printer: &mut Printer,
) -> Option<Result<Outcome, Failure>> {
    let error = match line
        .map_err(UsageError::clone)
        .and_then(Invocation::parse_line)
        .transpose()?
    {
        Ok(request) => return Some(session.invoke(&request, printer)),
        Err(error) => error,
    };
    printer.format = session.format;
    let failure = Failure::Usage(error);
    Some(match printer.failed(failure.kind(), &failure.to_string()) {
        Ok(()) => Err(failure),
        Err(error) => Err(error.into()),
    })
}

/// Reads the next command, joining continuation lines and counting them; `None` at end of input.
fn next_command(
    input: &mut Lines,
    lines: &mut u64,
) -> io::Result<Option<Result<Vec<u8>, UsageError>>> {
    let mut whole = Vec::new();
    loop {
        let line = match input.next_line()? {
            None if whole.is_empty() => return Ok(None),
            None => return Ok(Some(Ok(whole))),
            Some(line) => line,
        };
        *lines += 1;
        match line {
            Ok(line) if !whole.is_empty() && line.trim_ascii_start().starts_with(b"#") => {}
            Ok(line) if whole.len() + line.len() <= MAX_LINE => whole.extend(line),
            Ok(_) => return Ok(Some(Err(too_long()))),
            Err(error) => return Ok(Some(Err(error))),
        }
        if !parser::goes_on(&whole) {
            return Ok(Some(Ok(whole)));
        }
    }
}

/// Splits the input at line feeds, or at carriage returns if it has those alone as line ends.
struct Lines<'a> {
    input: &'a mut dyn BufRead,
    /// Lines that were read as one, because they end with carriage returns.
    rest: Bytes,
}

impl Lines<'_> {
    fn next_line(&mut self) -> io::Result<Option<Result<Vec<u8>, UsageError>>> {
        if self.rest.trim_ascii_start().is_empty() {
            let mut read = next_line(self.input)?;
            // Windows editors begin a file with a byte-order mark, and no command begins with one.
            if let Some(Ok(line)) = &mut read
                && let Some(rest) = line.strip_prefix(BOM.to_string().as_bytes())
            {
                *line = rest.to_vec();
            }
            match read {
                Some(Ok(line)) if has_several_lines(&line) => self.rest = line.into(),
                other => return Ok(other),
            }
        }
        let len = lexer::until_carriage_return(&self.rest);
        Ok(Some(Ok(self.rest.split_to(len).to_vec())))
    }
}

/// Whether the carriage returns in what was read as one line are line ends. One between the
/// arguments of an incomplete command is a blank, if that command ends with a line feed and no
/// later part looks like a command or a comment.
fn has_several_lines(text: &[u8]) -> bool {
    if !text.trim_ascii().contains(&b'\r') {
        return false;
    }
    let (first, mut rest) = text.split_at(lexer::until_carriage_return(text));
    if !text.ends_with(b"\n") || Invocation::parse_line(first).is_ok() {
        return true;
    }
    while !rest.is_empty() {
        let line = rest.split_off(..lexer::until_carriage_return(rest));
        let mut words = line
            .unwrap_or_default()
            .trim_ascii()
            .split(u8::is_ascii_whitespace);
        if (words.next()).is_some_and(|it| it.starts_with(b"#") || catalog::find(it).is_some()) {
            return true;
        }
    }
    false
}

/// Reads a line; `None` at end of input. An overlong line is consumed and reported as an error.
fn next_line(input: &mut dyn BufRead) -> io::Result<Option<Result<Vec<u8>, UsageError>>> {
    let mut line = Vec::new();
    let limit = MAX_LINE as u64 + 1;
    if input.take(limit).read_until(b'\n', &mut line)? == 0 {
        return Ok(None);
    }
    if line.len() <= MAX_LINE || line.ends_with(b"\n") {
        return Ok(Some(Ok(line)));
    }
    while !line.ends_with(b"\n") {
        line.clear();
        if input.take(limit).read_until(b'\n', &mut line)? == 0 {
            break;
        }
    }
    Ok(Some(Err(too_long())))
}

fn too_long() -> UsageError {
    UsageError(format!(
        "the line is longer than {MAX_LINE} bytes, the request size limit"
    ))
}

/// Writes a command's note or error to `errors`. Returns the exit code.
pub(super) fn report(
    result: &Result<Outcome, Failure>,
    before: &str,
    errors: &mut dyn Write,
) -> u8 {
    match result {
        Ok(outcome) => {
            if let Some(note) = &outcome.note {
                write_line(errors, &format!("{before}{note}"));
            }
            outcome.code
        }
        Err(failure) => {
            if failure.code() != exit::DONE {
                write_line(errors, &format!("{before}{failure}"));
            }
            failure.code()
        }
    }
}

pub(super) fn latency(start: Instant) -> String {
    format!("({:.2} ms)", start.elapsed().as_secs_f64() * 1000.0)
}
