//! Compiles on a thread, in a program that has no [child process](super::process) for it.

use std::cell::Cell;
use std::sync::mpsc::sync_channel;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::{Compiled, TOO_SLOW, translate};

/// Enough for the 1,000 levels that the parser accepts.
const BASE_STACK: usize = 16 << 20;
/// The parser accepts a chain of operators on each level, and the compiler recurses once for each
/// operator. So only the length of the text bounds the depth. Unused stack takes no memory.
const STACK_PER_BYTE: usize = 1 << 10;
/// A text of up to this many bytes compiles quickly, whatever it holds.
const SHORT: usize = 8 << 10;

thread_local! {
    /// A thread cannot be stopped, so one that exceeds the time limit is left to finish.
    static OVERDUE: Cell<Option<JoinHandle<()>>> = const { Cell::new(None) };
}

pub fn compile(text: &[u8], time_limit: Duration) -> Compiled {
    let is_long = text.len() > SHORT;
    if is_long && let Some(overdue) = OVERDUE.take().filter(|handle| !handle.is_finished()) {
        OVERDUE.set(Some(overdue));
        return Err("an earlier script is still being compiled; try again later".into());
    }

    let (sender, receiver) = sync_channel(1);
    let text = text.to_vec();
    let thread = thread::Builder::new()
        .name("compile".into())
        .stack_size(BASE_STACK + STACK_PER_BYTE * text.len())
        .spawn(move || drop(sender.send(translate(&text))))
        .map_err(|error| format!("cannot start a thread for the compiler: {error}"))?;

    receiver.recv_timeout(time_limit).unwrap_or_else(|_| {
        if is_long {
            OVERDUE.set(Some(thread));
        }
        Err(TOO_SLOW.into())
    })
}
