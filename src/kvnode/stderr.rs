//! Writes to standard error on a thread of its own, so that a full pipe cannot stop the node.
//!
//! A writer waits briefly for its line, so that a crash does not lose the last lines. While the
//! pipe is full, lines are queued without waiting, and then dropped and counted.

use std::io::{self, Write};
use std::time::{Duration, Instant};
use std::{mem, panic, thread};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// How long a line is waited for.
const PATIENCE: Duration = Duration::from_millis(20);

/// Clients can cause any number of audit records of changes, and the event loop writes them. So
/// after waiting this long for one, it does not wait for others during [`AUDIT_PAUSE`].
const SLOW_WRITE: Duration = Duration::from_millis(5);
const AUDIT_PAUSE: Duration = Duration::from_millis(200);

/// How long the last lines are waited for.
const EXIT_PATIENCE: Duration = Duration::from_secs(1);

const MAX_QUEUED: usize = 1 << 20;

/// Audit records of changes may fill the queue further, so that no other line displaces them.
const MAX_QUEUED_CHANGES: usize = 8 << 20;

struct Queue {
    bytes: Vec<u8>,
    is_writing: bool,
    dropped: u64,
}

static QUEUE: Mutex<Queue> = Mutex::new(Queue { bytes: Vec::new(), is_writing: false, dropped: 0 });
static QUEUED: Condvar = Condvar::new();
static WRITTEN: Condvar = Condvar::new();

impl Queue {
    fn is_busy(&self) -> bool {
        self.is_writing || !self.bytes.is_empty()
    }
}

/// Standard error. Each write must be whole lines.
pub(super) struct Stderr;

/// As [`Stderr`], for audit records.
pub(super) enum Audit {
    Changes {
        /// When a record was last written [slowly](SLOW_WRITE).
        slow_at: Option<Instant>,
    },
    /// Any client can cause them, so nothing waits for them.
    Refusals,
}

/// Starts the thread. If that fails, nothing is ever written.
pub(super) fn start() -> io::Result<()> {
    thread::Builder::new().name("stderr".into()).spawn(run)?;
    // A thread that blocks on its panic message would never stop the node.
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if drain() {
            print(info);
        }
    }));
    Ok(())
}

/// Waits for the queued lines, briefly. Returns whether they were written.
pub(super) fn drain() -> bool {
    let mut queue = QUEUE.lock();
    WRITTEN.wait_while_for(&mut queue, |queue| queue.is_busy(), EXIT_PATIENCE);
    !queue.is_busy()
}

fn run() {
    let mut queue = QUEUE.lock();
    loop {
        QUEUED.wait_while(&mut queue, |queue| queue.bytes.is_empty());
        let bytes = mem::take(&mut queue.bytes);
        queue.is_writing = true;
        // There is nowhere to report a failure.
        let _ = MutexGuard::unlocked(&mut queue, || io::stderr().write_all(&bytes));

        // A full queue would drop this warning too, and the count with it.
        if queue.dropped > 0 && queue.bytes.len() < MAX_QUEUED {
            let dropped = mem::take(&mut queue.dropped);
            MutexGuard::unlocked(&mut queue, || {
                log::warn!("{dropped} log lines were dropped: standard error was not being read");
            });
        }

        queue.is_writing = false;
        WRITTEN.notify_all();
    }
}

fn push(lines: &[u8], max_queued: usize, may_wait: bool) {
    let mut queue = QUEUE.lock();
    if queue.bytes.len() >= max_queued {
        queue.dropped += 1;
        return;
    }
    let was_busy = queue.is_busy();
    queue.bytes.extend_from_slice(lines);
    QUEUED.notify_one();
    if may_wait && !was_busy {
        WRITTEN.wait_while_for(&mut queue, |queue| queue.is_busy(), PATIENCE);
    }
}

impl Write for Stderr {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        push(lines, MAX_QUEUED, true);
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Write for Audit {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        match self {
            Self::Changes { slow_at } => {
                let started = Instant::now();
                let may_wait = slow_at.is_none_or(|slow_at| started >= slow_at + AUDIT_PAUSE);
                push(lines, MAX_QUEUED_CHANGES, may_wait);
                if may_wait && started.elapsed() >= SLOW_WRITE {
                    *slow_at = Some(started);
                }
            }
            Self::Refusals => push(lines, MAX_QUEUED, false),
        }
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
