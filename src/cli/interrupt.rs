//! Signal handling: Ctrl-C cancels the running command, or exits if there is none.
//!
//! At the prompt of the shell, Ctrl-C raises no signal: the line editor reads it as a key.
//!
//! While a [`Program`] runs under a lock, termination signals are forwarded to it. kvcli exits only
//! after the program does, so the lock is not released early.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

use parking_lot::{Condvar, Mutex};
use rustix::process::Signal;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use super::error::{Failure, exit};
use super::subprocess::Program;
use crate::client::Canceller;

const IDLE: u8 = 0;
const BUSY: u8 = 1;
const INTERRUPTED: u8 = 2;

/// Tracks whether a command is running and whether it was cancelled.
#[derive(Debug)]
pub struct Interrupt {
    state: AtomicU8,
    is_shell: bool,
    /// Whether SIGTERM acts as Ctrl-C instead of ending kvcli. `import --follow` sets this flag, so
    /// that a script can ask for the switch. Dropping [`Busy`] clears it, so that SIGTERM can end
    /// kvcli again after the import.
    pub(crate) catches_termination: AtomicBool,
    /// The program that gets the signals in place of kvcli.
    program: Mutex<Option<Program>>,
    /// Notified on cancellation; paired with the `program` mutex.
    cancelled: Condvar,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Cancel,
    End,
}

impl Interrupt {
    /// For a single command or a pipe: Ctrl-C exits when idle or when pressed a second time.
    pub fn that_ends() -> Self {
        Self {
            state: AtomicU8::new(IDLE),
            is_shell: false,
            catches_termination: AtomicBool::new(false),
            program: Mutex::default(),
            cancelled: Condvar::new(),
        }
    }

    /// For the shell: Ctrl-C cancels commands and never exits.
    pub fn that_stays() -> Self {
        Self { is_shell: true, ..Self::that_ends() }
    }

    /// Starts the signal thread. SIGINT triggers `canceller`; SIGTERM and SIGHUP keep their default
    /// action unless they are forwarded to a program.
    ///
    /// # Errors
    /// If the operating system refuses the handler or its thread.
    pub fn handle(self: &Arc<Self>, canceller: Canceller) -> io::Result<()> {
        let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
        let interrupt = Arc::clone(self);

        // The thread is never joined, because it has nothing to finish when the program ends.
        thread::Builder::new().name("interrupt".into()).spawn(move || {
            for signal in signals.forever() {
                if interrupt.forward(signal) {
                    continue;
                }

                let is_caught = interrupt.catches_termination.load(Ordering::SeqCst);
                if signal != SIGINT && !(signal == SIGTERM && is_caught) {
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
        // Taking the lock prevents a lost wake-up between a waiter's check and its wait.
        drop(self.program.lock());
        self.cancelled.notify_all();
        if set.is_ok() || self.is_shell { Effect::Cancel } else { Effect::End }
    }

    /// Forwards a signal to the program. Returns whether there is one.
    fn forward(&self, signal: i32) -> bool {
        let program = self.program.lock();
        let signal = Signal::from_named_raw(signal);
        if let Some((program, signal)) = program.as_ref().zip(signal) {
            program.pass_on(signal);
        }
        program.is_some()
    }

    /// The slot for the program that receives forwarded signals.
    pub fn program(&self) -> &Mutex<Option<Program>> {
        &self.program
    }

    /// Sleeps for `time` or until cancellation. Returns whether the command was cancelled.
    pub fn wait(&self, time: Duration) -> bool {
        let deadline = Instant::now() + time;
        let mut program = self.program.lock();
        while !self.is_set() && Instant::now() < deadline {
            self.cancelled.wait_until(&mut program, deadline);
        }
        self.is_set()
    }

    /// Simulates Ctrl-C.
    #[cfg(test)]
    pub(super) fn press(&self) {
        self.advance();
    }

    /// Marks a command as running until the guard is dropped.
    pub fn begin(&self) -> Busy<'_> {
        self.state.store(BUSY, Ordering::SeqCst);
        Busy(self)
    }

    /// Whether the running command was cancelled.
    pub fn is_set(&self) -> bool {
        self.state.load(Ordering::SeqCst) == INTERRUPTED
    }

    /// Fails if the running command was cancelled.
    pub fn check(&self) -> Result<(), Failure> {
        if self.is_set() { Err(Failure::Interrupted) } else { Ok(()) }
    }
}

/// Marks a command as running while it exists.
#[derive(Debug)]
pub struct Busy<'a>(&'a Interrupt);

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.catches_termination.store(false, Ordering::SeqCst);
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
    fn interrupts_never_exit_the_shell() {
        let interrupt = Interrupt::that_stays();
        assert_eq!(interrupt.advance(), Effect::Cancel);
        let _busy = interrupt.begin();
        assert!(!interrupt.is_set());
        assert_eq!([interrupt.advance(), interrupt.advance()], [Effect::Cancel; 2]);
        assert!(interrupt.is_set());
    }
}
