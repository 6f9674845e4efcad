//! The nudge: how one task wakes another.
//!
//! [`Handle::start`](super::Handle::start) nudges [`Task::Replicate`], so a new entry is replicated
//! at once and not at the next tick.

use super::runtime::sync::{Nudged, Nudger, nudges};

/// A node's tasks. Each has a thread in production; the simulator steps them all in one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// The apply loop.
    Apply,
    /// The [`LogWriter`](super::steps::LogWriter).
    Replicate,
    /// The [`IoWorker`](super::steps::IoWorker).
    Carry,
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

/// The receiving end of each task's nudge channel.
pub(super) struct Receivers {
    pub apply: Nudged,
    pub replicate: Nudged,
    pub carry: Nudged,
    pub take_snapshot: Nudged,
    pub watch: Nudged,
    pub tick: Nudged,
    pub scrub: Nudged,
}

/// A channel for each task. One token is enough, because a woken thread sees all earlier work.
pub(super) fn channels() -> (Wake, Receivers) {
    let (apply_end, apply) = nudges();
    let (replicate_end, replicate) = nudges();
    let (carry_end, carry) = nudges();
    let (snapshot_end, take_snapshot) = nudges();
    let (watch_end, watch) = nudges();
    let (tick_end, tick) = nudges();
    let (scrub_end, scrub) = nudges();
    let wake = move |task| {
        let nudger: &Nudger = match task {
            Task::Apply => &apply_end,
            Task::Replicate => &replicate_end,
            Task::Carry => &carry_end,
            Task::TakeSnapshot => &snapshot_end,
            Task::Watch => &watch_end,
            Task::Tick => &tick_end,
            Task::Scrub => &scrub_end,
        };
        nudger.nudge();
    };
    let receivers = Receivers {
        apply,
        replicate,
        carry,
        take_snapshot,
        watch,
        tick,
        scrub,
    };
    (Box::new(wake), receivers)
}
