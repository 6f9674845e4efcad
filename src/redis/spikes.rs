//! The latency monitor: for each recent second, the slowest request above a threshold.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use parking_lot::Mutex;

use super::time::now_ms;

/// How many seconds are kept, as in Redis.
const MAX_SPIKES: usize = 160;

#[derive(Clone, Copy)]
pub struct Spike {
    /// Unix time in seconds.
    pub at_s: i64,
    pub took_ms: i64,
}

#[derive(Clone, Default)]
pub struct History {
    /// Oldest first.
    pub spikes: VecDeque<Spike>,
    /// The highest latency since the last reset, also of spikes that are no longer kept.
    pub highest_ms: i64,
}

#[derive(Default)]
pub struct Spikes {
    /// 0 turns the monitor off.
    threshold_ms: AtomicI64,
    history: Mutex<History>,
}

impl Spikes {
    pub fn threshold_ms(&self) -> i64 {
        self.threshold_ms.load(Relaxed)
    }

    pub fn set_threshold_ms(&self, threshold_ms: i64) {
        self.threshold_ms.store(threshold_ms, Relaxed);
    }

    /// Records a request if it was slow.
    pub fn record(&self, took_ms: u64) {
        let took_ms = took_ms as i64;
        if !(1..=took_ms).contains(&self.threshold_ms()) {
            return;
        }
        let mut history = self.history.lock();
        let at_s = now_ms() / 1000;
        history.highest_ms = history.highest_ms.max(took_ms);
        match history.spikes.back_mut() {
            Some(last) if last.at_s == at_s => last.took_ms = last.took_ms.max(took_ms),
            _ => history.spikes.push_back(Spike { at_s, took_ms }),
        }
        if history.spikes.len() > MAX_SPIKES {
            history.spikes.pop_front();
        }
    }

    pub fn history(&self) -> History {
        self.history.lock().clone()
    }

    /// Returns whether there were any spikes.
    pub fn clear(&self) -> bool {
        !std::mem::take(&mut *self.history.lock()).spikes.is_empty()
    }
}
