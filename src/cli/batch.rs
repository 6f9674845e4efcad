//! Non-interactive modes: a single command from the command line, or one per line from a pipe.

use std::io::{self, BufRead, IsTerminal, Write};
use std::sync::Arc;
use std::time::Instant;

use super::dispatch::Session;
use super::error::{Failure, Outcome, exit, write_line, write_whole_line};
use super::output::Style;
use super::parse::invocation::Invocation;
use super::parse::reader::Reader;
use super::script::Script;

/// Executes the single command of a command line. Returns the exit code.
pub(super) fn invoke(
    session: &mut Session,
    request: &Invocation,
    out: &mut dyn Write,
    errors: &mut dyn Write,
) -> u8 {
    let terminal = io::stdout().is_terminal();
    let mut printer = session.printer(out, Style::Single { terminal });
    let start = Instant::now();

    // A signal ends kvcli unless a command is running. The guard therefore outlives `report`, or a
    // late signal would end kvcli before it has written the command's error.
    let interrupt = Arc::clone(&session.interrupt);
    let _busy = interrupt.begin();
    let result = session.invoke_begun(request, &mut printer);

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
/// continues after a failed command, unless `stop_on_error` is set. Some failures always end the
/// script. After a failed `select`, later commands would run in the wrong database. After a
/// malformed line of a `txn`, the remaining steps would run without the condition. After a
/// missing quote, the rest of a value would run.
pub fn run(
    session: &mut Session,
    input: &mut dyn BufRead,
    out: &mut dyn Write,
    errors: &mut dyn Write,
    stop_on_error: bool,
) -> u8 {
    let mut failed = None;
    let mut said_no = false;
    let mut printer = session.printer(out, Style::Piped);
    let mut reader = Reader::new(input);
    let mut script = Script::default();

    loop {
        let location = format!("line {}: ", reader.line_number());
        let statement = reader.read();
        let start = Instant::now();
        let result = match statement {
            Err(error) => Some(Err(Failure::Unreadable(error))),
            Ok(None) => break,
            Ok(Some(statement)) => script.execute(session, &statement, &mut printer),
        };
        let Some(result) = result else {
            continue;
        };

        let code = report(&result, &location, errors);
        if session.timing {
            write_line(errors, &format!("{location}{}", latency(start)));
        }
        match result {
            Ok(Outcome { leave: true, .. }) => break,
            Ok(_) if code <= exit::NO => said_no |= code == exit::NO,
            // The reader of the output has left. That is no error, unless commands remain.
            Err(Failure::Output(_)) if code == exit::DONE => {
                if has_command(&mut reader) {
                    let reason = "the output was closed, so later lines were not executed";
                    write_line(errors, &format!("{location}{reason}"));
                    failed = failed.or(Some(exit::UNKNOWN));
                }
                break;
            }
            result => {
                failed = failed.or(Some(code));
                if stop_on_error || result.is_err_and(|failure| failure.is_final()) {
                    break;
                }
            }
        }

        if script.is_aborted() {
            let reason = "the script ends here, because later lines may depend on this one";
            write_line(errors, &format!("{location}{reason}"));
            break;
        }
    }

    failed.unwrap_or(if said_no { exit::NO } else { exit::DONE })
}

/// Whether the rest of the input has more than blank lines and comments.
fn has_command(reader: &mut Reader) -> bool {
    let mut rest = std::iter::from_fn(|| reader.read().transpose());
    rest.any(|next| !next.is_ok_and(|statement| matches!(statement.parse(), Ok(None))))
}

/// Writes a command's note or error to `errors`. Returns the exit code.
pub(super) fn report(
    result: &Result<Outcome, Failure>,
    prefix: &str,
    errors: &mut dyn Write,
) -> u8 {
    match result {
        Ok(outcome) => {
            if let Some(note) = &outcome.note {
                // A successful scan's note names the key at which its next page starts. If that key
                // were truncated, the user would continue the scan at the wrong key.
                let write = if outcome.code == 0 { write_whole_line } else { write_line };
                write(errors, &format!("{prefix}{note}"));
            }
            outcome.code
        }
        Err(failure) => {
            if failure.code() != exit::DONE {
                write_line(errors, &format!("{prefix}{failure}"));
            }
            failure.code()
        }
    }
}

pub(super) fn latency(start: Instant) -> String {
    format!("({:.2} ms)", start.elapsed().as_secs_f64() * 1000.0)
}
