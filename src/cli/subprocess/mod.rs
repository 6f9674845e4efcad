//! Runs the local programs of `watch`, `lock` and `elect`.
//!
//! A locked program runs under a `guard` process. `guarded` is kvcli's handle to it, `link` their
//! protocol, and `tree` finds and signals processes.

mod guard;
mod guarded;
mod link;
mod tree;

use std::ffi::OsStr;
use std::fs;
use std::io::{self, IsTerminal, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::{CommandExt, ExitStatusExt, parent_id};
use std::path::{self, Path};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use bytes::Bytes;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions};

use super::error::{Failure, tell};
use crate::client::Clerk;
use crate::client::settings::VARIABLES;
use guarded::Guarded;

pub use guard::run_if_guard;
pub(super) use link::now;

/// The maximum length of an environment value. Linux allows 128 KiB including the name.
const LONGEST_VARIABLE: usize = 120 << 10;

/// Builds a command whose environment points a nested kvcli at the same cluster. It gets the
/// password's file, but not the password, because the program may switch to another account.
pub fn command(words: &[Bytes], clerk: &Clerk, password_file: Option<&Path>) -> Command {
    restore_huge_pages();
    let word = |word| OsStr::from_bytes(word);
    let name = words.first().map_or(OsStr::new(""), |name| word(name));
    let mut command = Command::new(name);
    command.args(words.iter().skip(1).map(|argument| word(argument)));

    command.env(VARIABLES.servers, clerk.servers().join(","));
    if !clerk.options().cluster.is_empty() {
        command.env(VARIABLES.cluster_name, &clerk.options().cluster);
    }

    let tls = clerk.options().tls.as_ref();
    if let Some(settings) = tls.and_then(|tls| tls.settings()) {
        command.env(VARIABLES.tls_ca, &settings.authority);
        if let Some((certificate, key)) = &settings.own {
            command.env(VARIABLES.tls_cert, certificate);
            command.env(VARIABLES.tls_key, key);
        }
    }

    if let Some(login) = &clerk.options().login {
        command.env(VARIABLES.user, &login.user);
        let file = password_file.filter(|file| can_be_read_again(file));
        match file.and_then(|file| path::absolute(file).ok()) {
            Some(file) => command.env(VARIABLES.password_file, file),
            None => command.env_remove(VARIABLES.password_file),
        };
    }
    command
}

/// A pipe has been read, and a descriptor's name means another file in another process.
fn can_be_read_again(file: &Path) -> bool {
    let descriptors = ["-", "/dev/stdin", "/dev/fd", "/proc"];
    file.is_file() && !descriptors.iter().any(|start| file.starts_with(start))
}

/// The allocator turns transparent huge pages off before `main`, and programs would inherit that.
/// Only the parent process still has the original setting.
fn restore_huge_pages() {
    let status = fs::read_to_string(format!("/proc/{}/status", parent_id()));
    if !status.is_ok_and(|status| status.contains("THP_enabled:\t0")) {
        let _ = rustix::thread::disable_transparent_huge_pages(false);
    }
}

/// Sets an environment variable. Fails if it cannot hold the value.
pub fn set(command: &mut Command, name: &str, value: &[u8]) -> Result<(), String> {
    if value.contains(&0) || value.len() > LONGEST_VARIABLE {
        let longest = LONGEST_VARIABLE >> 10;
        return Err(format!("{name} cannot hold a NUL byte or more than {longest} KiB"));
    }
    command.env(name, OsStr::from_bytes(value));
    Ok(())
}

/// Runs a program to its end, with these bytes as its standard input.
pub fn feed(mut command: Command, input: &[u8]) -> Result<ExitStatus, Failure> {
    let child = command.stdin(Stdio::piped()).spawn();
    let mut child = child.map_err(|error| not_started(&command, &error))?;
    if let Some(mut stdin) = child.stdin.take() {
        // A program need not read its input: then the pipe breaks.
        let _ = stdin.write_all(input);
    }
    child.wait().map_err(Failure::Unreadable)
}

fn not_started(command: &Command, error: &io::Error) -> Failure {
    let name = command.get_program().to_string_lossy();
    Failure::Input(format!("cannot start {name}: {error}"))
}

/// Converts an exit status to an exit code as a shell does.
pub fn code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

/// A child process that receives kvcli's signals.
///
/// It gets its own process group, so that its descendants can be signalled too. At a terminal it
/// stays in kvcli's group, the only one allowed to read there; signals then go to the program
/// alone, and the terminal delivers Ctrl-C. Under a guard, SIGKILL always reaches all descendants.
#[derive(Debug)]
pub struct Program {
    /// The guard if there is one, else the program.
    child: Child,
    pid: Pid,
    at_terminal: bool,
    guarded: Option<Guarded>,
}

impl Program {
    /// Starts a program with the standard streams of kvcli.
    pub fn start(mut command: Command) -> Result<Self, Failure> {
        let at_terminal = io::stdin().is_terminal();
        if !at_terminal {
            command.process_group(0);
        }
        let child = command.spawn().map_err(|error| not_started(&command, &error))?;
        let pid = Pid::from_child(&child);
        Ok(Self { child, pid, at_terminal, guarded: None })
    }

    /// Starts a program under a guard, which kills it if kvcli dies or [`now`] reaches `deadline`.
    pub(super) fn start_guarded(command: Command, deadline: Duration) -> Result<Self, Failure> {
        if !guard::is_available() {
            return Self::start(command);
        }
        if !tree::is_visible() {
            tell("kvcli: without /proc, the program keeps running if kvcli is killed");
            return Self::start(command);
        }

        let started = Guarded::start(&command, deadline);
        let (child, guarded) = started.map_err(|error| not_started(&command, &error))?;
        Ok(Self {
            pid: Pid::from_child(&child),
            child,
            at_terminal: io::stdin().is_terminal(),
            guarded: Some(guarded),
        })
    }

    /// Gives the guard a new deadline. Must be called regularly until the program has ended.
    pub(super) fn tend(&mut self, deadline: Duration) {
        if let Some(guarded) = &mut self.guarded {
            guarded.tend(deadline);
        }
    }

    /// Whether the guard killed the program at its deadline.
    pub(super) fn has_expired(&self) -> bool {
        self.guarded.as_ref().is_some_and(|guarded| guarded.has_expired)
    }

    /// Forwards a signal that kvcli received.
    pub fn pass_on(&self, signal: Signal) {
        if !(self.at_terminal && signal == Signal::INT) {
            self.send(signal);
        } else if let Some(guarded) = &self.guarded {
            guarded.interrupt();
        }
    }

    /// Sends a signal to all processes of the program.
    pub fn send(&self, signal: Signal) {
        match &self.guarded {
            Some(guarded) => guarded.send(self.pid, signal),
            None => tree::signal_program(self.pid, self.at_terminal, signal),
        }
    }

    /// Whether the program has ended. Processes that it has started may still run.
    pub fn has_ended(&self) -> bool {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        // An error would mean that there is no such process.
        let status = rustix::process::waitid(WaitId::Pid(self.pid), options);
        status.map_or(true, |status| status.is_some())
    }

    /// Waits for the end of the program, and returns how it ended.
    pub fn end(&mut self) -> io::Result<ExitStatus> {
        let status = self.child.wait()?;
        match &mut self.guarded {
            Some(guarded) => guarded.end(status),
            None => Ok(status),
        }
    }
}
