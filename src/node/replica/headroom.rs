//! Decides whether this node needs the [caches](Caches) to shrink, or has room for them to grow.
//!
//! Evicted keys are lost, so only a lasting shortage counts: one that remains without the clients'
//! memory, without a snapshot, and after a defragmentation. A step up from below [`AMPLE`] stays
//! below [`SHORT`], so the threshold does not oscillate.

use super::defragmentation::{Defragmentation, RELEASE_MS, Usage};
use crate::machine::Caches;
use crate::memory::pressure::{AMPLE, SHORT, UNENFORCED};

/// The numbers are sent to the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Headroom {
    /// The eviction threshold should stay.
    #[default]
    Adequate = 0,
    Short = 1,
    Ample = 2,
}

#[derive(Debug, Default)]
pub(super) struct HeadroomMonitor {
    pub headroom: Headroom,
    /// Whether memory is short now, and evictions can free some.
    pub expects_evictions: bool,
    threshold: Option<u64>,
    /// When the shortage began, or the evictions for the current threshold ended.
    short_since_ms: u64,
    /// When a snapshot last shared the state.
    pub copy_seen_ms: u64,
}

impl HeadroomMonitor {
    /// Begins a pass if the decision needs one.
    pub fn note(
        &mut self,
        usage: Usage,
        caches: Caches,
        passes: &mut Defragmentation,
        now_ms: u64,
    ) {
        let percent = usage.limit / 100;
        let lasting = usage.resident.saturating_sub(usage.of_clients);
        let has_moved =
            std::mem::replace(&mut self.threshold, caches.threshold) != caches.threshold;
        self.expects_evictions =
            caches.can_shrink && (SHORT * percent..UNENFORCED * percent).contains(&lasting);

        // A new threshold or running evictions may yet free the memory, so a shortage counts only
        // from the end of those evictions.
        if !self.expects_evictions || has_moved || caches.is_evicting {
            self.short_since_ms = now_ms;
        }
        let has_lasted = now_ms >= self.short_since_ms.max(self.copy_seen_ms) + RELEASE_MS;

        // The store may still grow to its threshold, so that room counts as used when deciding
        // whether the threshold may rise.
        let max_state_bytes =
            caches.threshold.map(|threshold| threshold.min(caches.quota.unwrap_or(u64::MAX)));
        let unused = max_state_bytes.map(|bytes| bytes.saturating_sub(usage.state));
        self.headroom = if has_lasted && passes.ensure_pass_since(self.short_since_ms, now_ms) {
            Headroom::Short
        } else if unused.is_some_and(|unused| lasting.saturating_add(unused) < AMPLE * percent) {
            Headroom::Ample
        } else {
            Headroom::Adequate
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The headroom of a node of 1,000 MiB after a minute at `resident_mib`. `disturb` runs before
    /// each measurement, and gets the time.
    fn after_a_minute(
        resident_mib: u64,
        disturb: impl Fn(&mut HeadroomMonitor, &mut Usage, &mut Caches, u64),
    ) -> (Headroom, u64) {
        let mut monitor = HeadroomMonitor::default();
        let mut passes = Defragmentation::default();
        for now_ms in (0..60_000).step_by(500) {
            let mut usage = Usage {
                limit: 1000 * MIB,
                resident: resident_mib * MIB,
                state: 400 * MIB,
                of_clients: 0,
            };
            let mut caches =
                Caches { threshold: Some(400 * MIB), can_shrink: true, ..Caches::default() };
            disturb(&mut monitor, &mut usage, &mut caches, now_ms);
            passes.end_pass(now_ms);
            monitor.note(usage, caches, &mut passes, now_ms);
        }
        (monitor.headroom, passes.passes)
    }

    #[test]
    fn only_a_shortage_that_outlasts_clients_snapshots_and_a_pass_shrinks_caches() {
        assert_eq!(after_a_minute(900, |_, _, _, _| {}), (Headroom::Short, 1));
        let transient = [
            after_a_minute(900, |_, usage, _, _| usage.of_clients = 100 * MIB),
            after_a_minute(900, |monitor, _, _, now_ms| monitor.copy_seen_ms = now_ms),
            after_a_minute(900, |_, _, caches, _| caches.is_evicting = true),
            after_a_minute(800, |_, usage, _, now_ms| usage.resident += now_ms % 1000 * MIB / 5),
        ];
        assert_eq!(transient, [(Headroom::Adequate, 0); 4], "a passing shortage evicts keys");
    }

    #[test]
    fn headroom_is_ample_only_if_a_store_at_the_threshold_leaves_room() {
        assert_eq!(after_a_minute(740, |_, _, _, _| {}).0, Headroom::Ample);
        assert_eq!(after_a_minute(760, |_, _, _, _| {}).0, Headroom::Adequate);
        let half_full = after_a_minute(600, |_, usage, _, _| usage.state /= 2);
        assert_eq!(half_full.0, Headroom::Adequate);
        let at_lower_quota = after_a_minute(600, |_, usage, caches, _| {
            usage.state /= 2;
            caches.quota = Some(usage.state);
        });
        assert_eq!(at_lower_quota.0, Headroom::Ample);
    }
}
