//! How much unapplied work a user may have in the log while users take turns.
//!
//! A fixed amount would cost a cluster with slow disks or links most of its throughput. So it
//! follows the time that an idle log takes to commit and apply an entry. A full window or a large
//! batch prolongs that time, which would enlarge both again. So only a *probe* measures it, as in
//! TCP's BBR: each user has one entry in the log, batches are smallest, and the quickest commit
//! counts.

use std::time::Duration;

use crate::raft::Index;

pub(super) const MIN_BATCH_BYTES: usize = 4 << 10;
const MIN_COMMIT: Duration = Duration::from_micros(100);
/// A shorter turn causes no pause, which would slow down a busy queue beside any other user.
const MIN_LONG_TURN: Duration = Duration::from_millis(5);

const PROBE_INTERVAL: Duration = Duration::from_secs(10);
const SAMPLES: u32 = 8;
/// A probe waits this long for the batches to shrink. Large commands never do.
const SHRINK_TIME: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Probe {
    /// The last entry from before the probe.
    after: Index,
    began: Duration,
    samples: u32,
    quickest: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Window {
    commit: Duration,
    next_probe: Duration,
    probe: Option<Probe>,
}

impl Window {
    /// A little less than a [batch](Self::batch), so that a second one waits.
    pub fn size(&self) -> Duration {
        self.batch() * 7 / 8
    }

    /// The work of a front end's batch. With one in the log at a time, a user has two thirds of the
    /// time.
    pub fn batch(&self) -> Duration {
        if self.probe.is_some() { Duration::ZERO } else { 2 * self.commit }
    }

    /// Whether a turn is followed by a pause.
    pub fn is_long(&self, turn: Duration) -> bool {
        turn >= MIN_LONG_TURN.max(4 * self.commit)
    }

    /// Begins a probe if one is due. Returns whether the entry's commit will be a sample.
    /// `unapplied_bytes` includes the entry.
    pub fn note_logged(
        &mut self,
        index: Index,
        applied: Index,
        now: Duration,
        unapplied_bytes: impl FnOnce() -> usize,
    ) -> bool {
        if self.probe.is_none() && now >= self.next_probe {
            let quickest = Duration::MAX;
            self.probe = Some(Probe { after: index - 1, began: now, samples: 0, quickest });
        }
        self.probe.as_ref().is_some_and(|probe| {
            probe.after <= applied
                && (now >= probe.began + SHRINK_TIME || unapplied_bytes() <= 2 * MIN_BATCH_BYTES)
        })
    }

    /// `commit` leaves out the entry's own work.
    pub fn note_sample(&mut self, commit: Duration, now: Duration) {
        let ended = self.probe.take_if(|probe| {
            probe.samples += 1;
            probe.quickest = probe.quickest.min(commit);
            probe.samples == SAMPLES
        });
        if let Some(probe) = ended {
            self.commit = probe.quickest.max(MIN_COMMIT);
            self.next_probe = now + PROBE_INTERVAL;
        }
    }
}
