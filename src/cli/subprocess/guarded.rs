//! kvcli's side of a [guard](super::guard).

use std::os::fd::OwnedFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

use rustix::process::{self, Pid, Signal, WaitOptions};

use super::link::{self, Order, Report};
use super::{guard, tree};

/// How long the descendants of an interrupted program may clean up after it has ended.
const GRACE: Duration = Duration::from_secs(2);

/// The connection to a guard, and what the guard has reported.
#[derive(Debug)]
pub struct Guarded {
    socket: OwnedFd,
    /// Descendants that kvcli had before, such as a shell's process substitution.
    unrelated: Vec<Pid>,
    is_interrupted: AtomicBool,
    exited: Option<(ExitStatus, Instant)>,
    start_errno: Option<i32>,
    /// Whether the guard's deadline has passed.
    pub has_expired: bool,
}

impl Guarded {
    /// Starts a guard that runs the program of `command` with its arguments and environment.
    pub fn start(command: &Command, deadline: Duration) -> io::Result<(Child, Self)> {
        let (socket, theirs) = link::open(deadline)?;

        // This path works even after an upgrade has replaced the file.
        let mut guard = Command::new("/proc/self/exe");
        // Another name, so that killing every "kvcli" spares the guard.
        guard.arg0("lock-guard").arg(guard::ARGUMENT).stdin(theirs);
        guard.arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => guard.env(name, value),
                None => guard.env_remove(name),
            };
        }

        let guarded = Self {
            socket,
            unrelated: tree::descendants(&[]),
            is_interrupted: AtomicBool::new(false),
            exited: None,
            start_errno: None,
            has_expired: false,
        };
        // If the guard dies, its descendants become children of kvcli.
        process::set_child_subreaper(Some(process::getpid()))?;
        Ok((guard.spawn()?, guarded))
    }

    /// Notes that the program was told to end, so none of its descendants may stay.
    pub fn interrupt(&self) {
        self.is_interrupted.store(true, Ordering::SeqCst);
    }

    /// Has the guard signal the program. SIGKILL goes to all descendants.
    pub fn send(&self, guard: Pid, signal: Signal) {
        self.interrupt();
        let order =
            if signal == Signal::KILL { Order::Kill } else { Order::Signal(signal.as_raw()) };
        link::send(&self.socket, &order);
        // The guard itself may be stopped.
        let _ = process::kill_process(guard, Signal::CONT);
    }

    /// Extends the deadline and, once the program has ended, decides about its descendants.
    pub fn tend(&mut self, deadline: Duration) {
        link::send(&self.socket, &Order::Extend(deadline));
        // Act on reports one round later: Ctrl-C at a terminal reaches the program directly, and
        // may end it before kvcli has noted the signal.
        if let Some((status, since)) = self.exited {
            if status.code().is_some() && !self.is_interrupted.load(Ordering::SeqCst) {
                // A program that exits by itself may have started a daemon on purpose.
                let _ = process::set_child_subreaper(None);
                link::send(&self.socket, &Order::Detach);
            } else if since.elapsed() >= GRACE {
                link::send(&self.socket, &Order::Kill);
            }
        }
        self.read_reports();
    }

    fn read_reports(&mut self) {
        while let Some(report) = link::receive(&self.socket) {
            match report {
                Report::Failed(errno) => self.start_errno = Some(errno),
                Report::Exited(raw) => {
                    self.exited = Some((ExitStatus::from_raw(raw), Instant::now()))
                }
                Report::Expired => self.has_expired = true,
            }
        }
    }

    /// Given the guard's exit status, returns the program's, or why it could not be started.
    pub fn end(&mut self, guard: ExitStatus) -> io::Result<ExitStatus> {
        self.read_reports();
        if !guard.success() {
            self.kill_orphans();
        }
        let _ = process::set_child_subreaper(None);
        match self.start_errno {
            Some(errno) => Err(io::Error::from_raw_os_error(errno)),
            None => Ok(self.exited.map_or(guard, |(status, _)| status)),
        }
    }

    fn kill_orphans(&self) {
        loop {
            let orphans = tree::descendants(&self.unrelated);
            if orphans.is_empty() {
                return;
            }
            tree::kill(&orphans);
            thread::sleep(Duration::from_millis(20));
            for pid in orphans {
                let _ = process::waitpid(Some(pid), WaitOptions::NOHANG);
            }
        }
    }
}
