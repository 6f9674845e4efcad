//! Polls on a thread of its own, so that a watch keeps its place in the history while a program
//! runs or the output is blocked.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};

use crate::client::{Changeset, Ended, Error, WatchStop, Watcher};
use crate::kv::{Change, Changed, Revision};

/// Polling pauses while this many revisions wait, or this many bytes of changes.
const MAX_REVISIONS: usize = 16 << 10;
const MAX_BYTES: usize = 32 << 20;

/// The watcher leaves a node that hangs after this time.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// A revision's changes, or why there are none, with the watcher's position.
type Next = Result<Changeset, (Ended, Revision)>;

/// A watcher that is polled in the background until this is dropped.
pub struct ReadAhead {
    changes: Receiver<Next>,
    /// Tells the thread the size of each changeset that is taken.
    taken: Sender<usize>,
    /// Whether all changes so far have been handled.
    is_idle: Arc<AtomicBool>,
    stop: WatchStop,
}

impl ReadAhead {
    pub fn start(watcher: Watcher) -> io::Result<Self> {
        let (sender, changes) = bounded(MAX_REVISIONS);
        let (taken, sizes) = bounded(MAX_REVISIONS + 2);
        let read_ahead = Self { changes, taken, is_idle: Arc::default(), stop: watcher.stopper() };

        let is_idle = read_ahead.is_idle.clone();
        let thread = thread::Builder::new().name("watch".into());
        thread.spawn(move || poll(watcher, &sender, &sizes, &is_idle))?;
        Ok(read_ahead)
    }

    pub fn next_within(&self, timeout: Duration) -> Next {
        self.is_idle.store(self.changes.is_empty(), Ordering::SeqCst);
        match self.changes.recv_timeout(timeout) {
            Ok(next) => {
                self.is_idle.store(false, Ordering::SeqCst);
                // This fails only if the thread has ended.
                let _ = self.taken.send(next.as_ref().map_or(0, size));
                next
            }
            Err(RecvTimeoutError::Timeout) => Err((Ended::Quiet, 0)),
            Err(RecvTimeoutError::Disconnected) => Err((Ended::Stopped, 0)),
        }
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.stop.stop();
    }
}

fn size(changeset: &Changeset) -> usize {
    let size = |change: &Change| {
        let value = match &change.now {
            Changed::Put { value, .. } => value.len(),
            Changed::Deleted | Changed::Expired => 0,
        };
        let previous = change.previous.as_ref().map_or(0, |previous| previous.len());
        size_of::<Change>() + change.key.len() + value + previous
    };
    changeset.changes.iter().map(size).sum()
}

/// Runs until the watch or the receiver ends.
fn poll(
    mut watcher: Watcher,
    changes: &Sender<Next>,
    taken: &Receiver<usize>,
    is_idle: &AtomicBool,
) -> Option<()> {
    let mut waiting_bytes = 0;
    loop {
        match watcher.next_within_or_slower(POLL_TIMEOUT) {
            Ok(changeset) => {
                waiting_bytes += size(&changeset);
                changes.send(Ok(changeset)).ok()?;
            }
            Err(Ended::Quiet) => {}
            // The cluster may be back by the time that the next change is needed.
            Err(Ended::Failed(Error::Unavailable { .. }))
                if watcher.position() > 0 && !is_idle.load(Ordering::SeqCst) => {}
            Err(ended) => return changes.send(Err((ended, watcher.position()))).ok(),
        }

        waiting_bytes -= taken.try_iter().sum::<usize>();
        while waiting_bytes > MAX_BYTES {
            waiting_bytes -= taken.recv().ok()?;
        }
    }
}
