//! The nudge: how one task wakes another.
//!
//! [`Handle::start`](super::Handle::start) nudges [`Task::Replicate`], the log writer, which sends
//! and syncs the new entry as soon as it is free. The RPC loop sends clients' entries itself, and
//! nudges the log writer only to sync them.
//!
//! Any thread that leaves work for a task nudges it, after releasing the replica lock. Each channel
//! holds one token, so a nudge never blocks, and many nudges cost one wake-up. None is lost: a task
//! that is nudged during a step takes another.

use super::runtime::sync::{Nudged, nudges};

/// A node's tasks. Each has a thread in production; the simulator steps them all in one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// The apply loop.
    Apply,
    /// The [`LogWriter`](super::steps::LogWriter), which syncs the local log on every node.
    Replicate,
    /// The [`IoWorker`](super::steps::IoWorker).
    Io,
    /// The [`Snapshotter`](super::steps::Snapshotter).
    TakeSnapshot,
    /// The [`Watcher`](super::steps::Watcher).
    Watch,
    /// The [`Ticker`](super::steps::Ticker). It runs on a timer, and is woken only to stop.
    Tick,
    /// The [`Scrubber`](super::steps::Scrubber). It runs on a timer, and is woken only to stop.
    Scrub,
}

/// Wakes the thread of a task. It must neither block nor lose a wake-up: a task that is woken
/// during a step takes another step afterwards. It is called without the replica's lock.
pub type Wake = Box<dyn Fn(Task) + Send + Sync>;

/// All tasks, in declaration order.
pub(super) const TASKS: [Task; 7] = [
    Task::Apply,
    Task::Replicate,
    Task::Io,
    Task::TakeSnapshot,
    Task::Watch,
    Task::Tick,
    Task::Scrub,
];

/// The receiving ends of the nudge channels, in the order of [`TASKS`].
pub(super) type Receivers = [Nudged; TASKS.len()];

/// A channel for each task. One token is enough, because a woken thread sees all earlier work.
pub(super) fn channels() -> (Wake, Receivers) {
    let channels = TASKS.map(|_| nudges());
    let mut nudgers = Vec::new();
    let receivers = channels.map(|(nudger, nudged)| {
        nudgers.push(nudger);
        nudged
    });
    let wake = move |task: Task| nudgers[task as usize].nudge();
    (Box::new(wake), receivers)
}
