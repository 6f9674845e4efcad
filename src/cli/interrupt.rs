//! Ctrl-C: cancels the command that is under way, or ends the program if there is none.
//!
//! At the prompt of the shell, Ctrl-C raises no signal: the line editor reads it as a key.
//!
//! While kvcli runs a [`Program`] under a lock, the signals that would end kvcli go to the program
//! instead. kvcli ends when the program has ended, so that nobody else gets the lock before.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use rustix::process::Signal;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use super::dispatch::exit;
use super::subprocess::Program;
use crate::client::Canceller;

const IDLE: u8 = 0;
const BUSY: u8 = 1;
const INTERRUPTED: u8 = 2;

/// The state that decides what Ctrl-C does: whether a command is under way, and whether it has been
/// cancelled.
#[derive(Debug)]
pub struct Interrupt {
    state: AtomicU8,
    stays: bool,
    /// The program that gets the signals in place of kvcli.
    program: Mutex<Option<Program>>,
    /// Notified when a command is cancelled. Whoever waits has the lock of `program`.
    cancelled: Condvar,
}

/// The effect of one Ctrl-C: cancel the command under way, or end the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Cancel,
    End,
}

impl Interrupt {
    /// Makes the state for a single command or a pipe: Ctrl-C cancels the command. Ctrl-C ends the
    /// program if no command is under way, or if the command was already cancelled and still goes
    /// on.
    pub fn that_ends() -> Self {
        Self {
            state: AtomicU8::new(IDLE),
            stays: false,
            program: Mutex::default(),
            cancelled: Condvar::new(),
        }
    }

    /// Makes the state for the shell: Ctrl-C cancels the command under way and never ends the
    /// program.
    pub fn that_stays() -> Self {
        Self {
            stays: true,
            ..Self::that_ends()
        }
    }

    /// Starts the thread that handles Ctrl-C (SIGINT); `canceller` cancels the Clerk's calls.
    /// SIGTERM and SIGHUP end kvcli as ever, unless there is a program to pass them on to.
    ///
    /// # Errors
    /// If the operating system refuses the handler or its thread.
    pub fn handle(self: &Arc<Self>, canceller: Canceller) -> io::Result<()> {
        let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
        let interrupt = Arc::clone(self);
        // The thread is never joined, because it has nothing to finish when the program ends.
        thread::Builder::new()
            .name("interrupt".into())
            .spawn(move || {
                for signal in signals.forever() {
                    if interrupt.passes_on(signal) {
                        continue;
                    }
                    if signal != SIGINT {
                        // This does not return: the default is to end.
                        let _ = emulate_default_handler(signal);
                    }
                    match interrupt.advance() {
                        Effect::Cancel => canceller.cancel(),
                        Effect::End => std::process::exit(i32::from(exit::INTERRUPTED)),
                    }
                }
            })?;
        Ok(())
    }

    fn advance(&self) -> Effect {
        let order = Ordering::SeqCst;
        let set = self.state.compare_exchange(BUSY, INTERRUPTED, order, order);
        // With the lock, nobody can have seen the former state and not wait yet.
        drop(self.program.lock());
        self.cancelled.notify_all();
        match set.is_ok() || self.stays {
            true => Effect::Cancel,
            false => Effect::End,
        }
    }

    /// Gives a signal to the program, if there is one.
    fn passes_on(&self, signal: i32) -> bool {
        let program = self.program.lock();
        let signal = Signal::from_named_raw(signal);
        if let Some((program, signal)) = program.as_ref().zip(signal) {
            program.pass_on(signal);
        }
        program.is_some()
    }

    /// From now on, this program gets the signals, until it is taken out.
    pub fn program(&self) -> &Mutex<Option<Program>> {
        &self.program
    }

    /// Waits for this time, or until the command under way is cancelled. Returns whether it is.
    pub fn wait(&self, time: Duration) -> bool {
        let end = Instant::now() + time;
        let mut program = self.program.lock();
        while !self.is_set() && Instant::now() < end {
            self.cancelled.wait_until(&mut program, end);
        }
        self.is_set()
    }

    /// Acts as Ctrl-C does on the command under way.
    #[cfg(test)]
    pub(super) fn press(&self) {
        self.advance();
    }

    /// Notes that a command begins. The command ends when the guard is dropped.
    pub fn begin(&self) -> Busy<'_> {
        self.state.store(BUSY, Ordering::SeqCst);
        Busy(self)
    }

    /// Whether the command under way was cancelled.
    pub fn is_set(&self) -> bool {
        self.state.load(Ordering::SeqCst) == INTERRUPTED
    }
}

/// A guard which says that a command is under way as long as the guard exists.
#[derive(Debug)]
pub struct Busy<'a>(&'a Interrupt);

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.state.store(IDLE, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_interrupt_cancels_the_command_and_the_next_one_ends_the_program() {
        let interrupt = Interrupt::that_ends();
        assert_eq!(interrupt.advance(), Effect::End);
        let busy = interrupt.begin();
        assert!(!interrupt.is_set());
        assert_eq!(interrupt.advance(), Effect::Cancel);
        assert!(interrupt.is_set());
        assert_eq!(interrupt.advance(), Effect::End);
        drop(busy);
        assert!(!interrupt.is_set());
    }

    #[test]
    fn no_interrupt_ends_a_shell() {
        let interrupt = Interrupt::that_stays();
        assert_eq!(interrupt.advance(), Effect::Cancel);
        let _busy = interrupt.begin();
        assert!(!interrupt.is_set());
        assert_eq!(
            [interrupt.advance(), interrupt.advance()],
            [Effect::Cancel; 2]
        );
        assert!(interrupt.is_set());
    }
}
