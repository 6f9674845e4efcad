//! Asks the user at a terminal before a command deletes every key or overwrites keys.

use std::io::{self, IsTerminal, Write};
use std::os::fd::AsRawFd;
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

use super::error::Failure;
use super::interrupt::Interrupt;
use super::parse::request::Command;

/// How often the prompt checks for Ctrl-C.
const PAUSE: Duration = Duration::from_millis(50);

/// Whether the command deletes the whole key space. No step of a `txn` can.
pub fn deletes_everything(command: &Command) -> bool {
    // No key is empty, so "\0" is the first one. No UTF-8 key reaches "\xff".
    matches!(command, Command::DeleteRange { start, end }
        if matches!(**start, [] | [0]) && matches!(end.as_deref(), None | Some([0xff, ..])))
}

/// Succeeds only if the user answers yes. Standard input must be a terminal. `done` is the
/// participle for the message after a no.
pub fn ask_to(
    action: &str,
    done: &str,
    servers: &[String],
    interrupt: &Interrupt,
) -> Result<(), Failure> {
    let question = format!("{action} of the cluster at {}? [y/N] ", servers.join(","));
    // A question in a redirected standard error would look like a hang.
    if io::stderr().is_terminal() || rustix::io::write(io::stdin(), question.as_bytes()).is_err() {
        let _ = io::stderr().write_all(question.as_bytes());
    }

    let answer = read_line(interrupt).map_err(Failure::Unreadable)?;
    match answer.ok_or(Failure::Interrupted)?.trim() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::no(format!("not confirmed; nothing was {done}"))),
    }
}

/// Reads one line, in lower case; `None` after Ctrl-C, which does not end a blocking read.
fn read_line(interrupt: &Interrupt) -> io::Result<Option<String>> {
    let stdin = io::stdin();
    let mut poll = Poll::new()?;
    let mut events = Events::with_capacity(1);
    poll.registry().register(&mut SourceFd(&stdin.as_raw_fd()), Token(0), Interest::READABLE)?;

    while events.is_empty() {
        match poll.poll(&mut events, Some(PAUSE)) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            _ if interrupt.is_set() => return Ok(None),
            _ => {}
        }
    }

    // A terminal returns one line per read, of at most 4096 bytes.
    let mut line = [0; 4096];
    let length = rustix::io::read(&stdin, &mut line)?;
    Ok(Some(String::from_utf8_lossy(&line[..length]).to_lowercase()))
}
