//! The guard: a process between kvcli and a program that runs under a lock.
//!
//! A killed or stopped kvcli cannot end its program, so the guard does. It is kvcli's own
//! executable, in its own process group, and a child subreaper: every process that the program
//! starts stays its descendant, even after `setsid` or a double fork. It kills them all when its
//! socket to kvcli closes, or when the deadline passes that kvcli extends as it renews the lease.
//! If the guard is killed instead, kvcli kills them ([`super::guarded`]).
//!
//! Not covered: SIGKILL for both at once, and processes that the user may not signal.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crossbeam::channel::{Receiver, bounded};
use rustix::io::Errno;
use rustix::process::{self, Pid, Signal, WaitOptions};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::link::{self, Order, Report};
use super::tree;

/// The first argument of a guard process. The program and its arguments follow.
pub(super) const ARGUMENT: &str = "--internal-lock-guard";

/// The longest wait between two reads of the clock. Timeouts do not count a suspend; leases do.
const PAUSE: Duration = Duration::from_millis(50);

static IS_AVAILABLE: AtomicBool = AtomicBool::new(false);

/// Runs the guard of a locked program and returns its exit code, if this process was started as
/// one. Call this first in `main`. In an executable that does not, `lock` and `elect` run their
/// program without a guard, and it survives a SIGKILL of that executable.
pub fn run_if_guard() -> Option<ExitCode> {
    let arguments: Vec<_> = std::env::args_os().collect();
    match &arguments[..] {
        [_, first, program, arguments @ ..] if first == ARGUMENT => {
            if let Err(error) = run(program, arguments) {
                let errno = Errno::from_io_error(&error).unwrap_or(Errno::IO);
                link::send(io::stdin(), &Report::Failed(errno.raw_os_error()));
                return Some(ExitCode::FAILURE);
            }
            Some(ExitCode::SUCCESS)
        }
        _ => {
            IS_AVAILABLE.store(true, Ordering::Relaxed);
            None
        }
    }
}

/// Whether this executable can act as a guard.
pub(super) fn is_available() -> bool {
    IS_AVAILABLE.load(Ordering::Relaxed)
}

enum Event {
    Order(Order),
    ChildChanged,
}

fn run(program: &OsString, arguments: &[OsString]) -> io::Result<()> {
    let _ = rustix::thread::set_name(c"lock-guard");
    process::set_child_subreaper(Some(process::getpid()))?;
    let (input, deadline) = link::receive_start(io::stdin())?;
    let events = listen()?;
    if link::now() >= deadline {
        link::send(io::stdin(), &Report::Expired);
        return Ok(());
    }

    super::restore_huge_pages();
    let at_terminal = input.is_terminal();
    let mut command = Command::new(program);
    // The guard leaves kvcli's process group to survive a signal for that group. At a terminal
    // the program has to inherit the group first, because no other group may read from there.
    if !at_terminal {
        process::setpgid(None, None)?;
        command.process_group(0);
    }
    let child = command.args(arguments).stdin(input).spawn()?;
    drop(command);
    process::setpgid(None, None)?;

    supervise(Pid::from_child(&child), at_terminal, deadline, &events);
    Ok(())
}

/// Starts the threads that wait for kvcli's orders and for signals. They end with the process.
fn listen() -> io::Result<Receiver<Event>> {
    let (orders, events) = bounded(16);
    let children = orders.clone();
    let kvcli = process::getppid();
    let mut signals = Signals::new([SIGCHLD, SIGINT, SIGTERM, SIGHUP])?;

    thread::Builder::new().name("signals".into()).spawn(move || {
        for signal in signals.forever().filter_map(Signal::from_named_raw) {
            if signal == Signal::CHILD {
                let _ = children.send(Event::ChildChanged);
            } else if let Some(kvcli) = kvcli
                && process::getppid() == Some(kvcli)
            {
                // A program that signals its parent means kvcli. If the guard has another parent
                // by now, kvcli is dead, and its id may belong to another process.
                let _ = process::kill_process(kvcli, signal);
            }
        }
    })?;

    thread::Builder::new().name("orders".into()).spawn(move || {
        while let Some(order) = link::receive(io::stdin()) {
            let _ = orders.send(Event::Order(order));
        }
        // The socket has closed, so kvcli is dead.
        let _ = orders.send(Event::Order(Order::Kill));
    })?;
    Ok(events)
}

/// Returns when no descendant is left, or when kvcli detaches them.
fn supervise(program: Pid, at_terminal: bool, mut deadline: Duration, events: &Receiver<Event>) {
    let mut is_running = true;
    let mut is_killing = false;
    loop {
        match process::wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => {
                if is_running && pid == program {
                    is_running = false;
                    link::send(io::stdin(), &Report::Exited(status.as_raw()));
                }
                continue;
            }
            Err(Errno::CHILD) => return,
            _ => {}
        }

        let left = deadline.saturating_sub(link::now());
        if left.is_zero() && !is_killing && events.is_empty() {
            link::send(io::stdin(), &Report::Expired);
            is_killing = true;
        }
        if is_killing {
            // In every round, because a process may fork between the listing and the signal.
            tree::kill(&tree::descendants(&[]));
        }

        match events.recv_timeout(if is_killing { PAUSE } else { left.min(PAUSE) }) {
            Ok(Event::Order(Order::Extend(until))) => deadline = until,
            Ok(Event::Order(Order::Kill)) => is_killing = true,
            Ok(Event::Order(Order::Detach)) if !is_killing => return,
            // Once the program is reaped, its id may belong to another process.
            Ok(Event::Order(Order::Signal(signal))) if is_running => {
                if let Some(signal) = Signal::from_named_raw(signal) {
                    tree::signal_program(program, at_terminal, signal);
                }
            }
            _ => {}
        }
    }
}
