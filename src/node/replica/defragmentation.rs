//! Decides when the state machine [defragments](crate::machine::StateMachine::defragment), and
//! when nothing is left to try.
//!
//! An embedding program may use any allocator, so the node cannot ask for the fragmentation. It
//! follows its *overhead* instead: resident memory beyond the size of the state. A pass begins when
//! the overhead has risen well above its lowest value since the last pass. An overhead that a pass
//! cannot lower therefore causes no further pass.

use crate::memory::pressure::{FULL, UNENFORCED};

/// With plenty of memory, the overhead must rise by this many bytes before a pass begins.
const LEAST_RISE: u64 = 256 << 20;
/// While memory is not short, the pause after a pass is this multiple of its duration.
const REST: u64 = 4;
/// How long the allocator may take to return the memory that a pass has freed.
pub(super) const RELEASE_MS: u64 = 3000;
/// At high usage, passes repeat after this time. A pass moves nothing that a backup or a read
/// shares, so a later one may succeed.
const RETRY_MS: u64 = 30_000;

/// A measurement, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    pub limit: u64,
    pub resident: u64,
    pub state: u64,
    /// The pools' bytes are no overhead, or slow readers would start passes that free nothing.
    pub of_clients: u64,
}

impl Usage {
    /// Whether writes that add data must stop. They go on far above the limit, which nothing then
    /// enforces, and with a tiny state, which is then not the cause.
    pub fn is_high(self) -> bool {
        let percent = self.limit / 100;
        (FULL * percent..UNENFORCED * percent).contains(&self.resident)
            && self.state > self.limit / 32
    }

    fn is_short(self) -> bool {
        self.resident > self.limit / 3 * 2
    }
}

/// How much of its time the apply thread gives to a pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effort {
    Low,
    High,
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Idle,
    Running {
        began_ms: u64,
        effort: Effort,
    },
}

#[derive(Debug, Default)]
pub(super) struct Defragmentation {
    state: State,
    /// The lowest overhead since the last pass. Negative if the state's size is overestimated.
    lowest: Option<i64>,
    ended_ms: u64,
    took_ms: u64,
    /// How many passes have begun since the usage became high.
    attempts: u32,
    pub passes: u64,
}

impl Defragmentation {
    /// `has_copy`: a snapshot shares the state, so nothing can move, and its memory is no waste.
    pub fn note(&mut self, usage: Usage, has_copy: bool, now_ms: u64) {
        let effort = if usage.is_short() { Effort::High } else { Effort::Low };
        if !usage.is_high() {
            self.attempts = 0;
        }

        if let State::Running { began_ms, .. } = self.state {
            self.state = State::Running { began_ms, effort };
            return;
        }
        if has_copy {
            return;
        }

        let overhead =
            usage.resident.cast_signed() - (usage.state + usage.of_clients).cast_signed();
        let lowest = self.lowest.map_or(overhead, |lowest| lowest.min(overhead));
        self.lowest = Some(lowest);

        // The less room is left below the limit, the smaller the rise that begins a pass.
        let room = usage.limit.saturating_sub(usage.state.saturating_add_signed(lowest));
        let near_limit = (room / 8).max(usage.limit / 64);
        let rise = near_limit.min(LEAST_RISE.max(usage.state / 2));

        let is_rested = usage.is_short() || now_ms >= self.ended_ms + REST * self.took_ms;
        let is_retry_due = now_ms >= self.ended_ms + RETRY_MS.max(REST * self.took_ms);
        let is_needed = usage.is_high() && (self.attempts == 0 || is_retry_due);
        if is_needed || overhead.abs_diff(lowest) > rise && is_rested {
            let began_ms = now_ms;
            self.state = State::Running { began_ms, effort };
            self.attempts += u32::from(usage.is_high());
        }
    }

    /// The effort of the running pass; `None` if no pass is running.
    pub fn effort(&self) -> Option<Effort> {
        match self.state {
            State::Idle => None,
            State::Running { effort, .. } => Some(effort),
        }
    }

    pub fn end_pass(&mut self, now_ms: u64) {
        if let State::Running { began_ms, .. } = std::mem::take(&mut self.state) {
            self.ended_ms = now_ms;
            self.took_ms = now_ms - began_ms;
            self.lowest = None;
            self.passes += 1;
        }
    }

    /// Whether a pass has begun after `since_ms`, and its memory has been returned. Begins a pass
    /// if there was none.
    pub fn ensure_pass_since(&mut self, since_ms: u64, now_ms: u64) -> bool {
        let has_run = self.ended_ms - self.took_ms > since_ms;
        if !has_run && self.effort().is_none() {
            self.state = State::Running { began_ms: now_ms, effort: Effort::High };
        }
        has_run && now_ms >= self.ended_ms + RELEASE_MS
    }

    /// Whether the usage is still high after a pass, so that waiting would not help.
    pub fn is_exhausted(&self, now_ms: u64) -> bool {
        let is_released = self.effort().is_none() && now_ms >= self.ended_ms + RELEASE_MS;
        self.attempts > 1 || self.attempts == 1 && is_released
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Notes a usage in MiB on a node of 1,000 MiB, and returns the effort.
    fn note(
        policy: &mut Defragmentation,
        resident: u64,
        state: u64,
        now_ms: u64,
    ) -> Option<Effort> {
        let [limit, resident, state] = [1000, resident, state].map(|mib| mib << 20);
        let usage = Usage { limit, resident, state, of_clients: 0 };
        policy.note(usage, false, now_ms);
        policy.effort()
    }

    #[test]
    fn a_pass_follows_deletions_but_not_growth_and_is_not_repeated_in_vain() {
        let policy = &mut Defragmentation::default();
        assert_eq!(note(policy, 50, 0, 0), None);
        assert_eq!(note(policy, 450, 400, 0), None);
        assert_eq!(note(policy, 450, 20, 0), Some(Effort::Low));
        policy.end_pass(100);
        assert_eq!(note(policy, 450, 20, 10_000), None);
        assert_eq!(note(policy, 70, 20, 11_000), None);
        assert_eq!(note(policy, 700, 20, 12_000), Some(Effort::High));
    }

    #[test]
    fn a_node_gives_up_only_after_a_pass_at_high_usage() {
        let policy = &mut Defragmentation::default();
        assert_eq!(note(policy, 910, 860, 0), None);
        assert_eq!(note(policy, 930, 880, 0), Some(Effort::High));
        assert!(!policy.is_exhausted(10_000));
        policy.end_pass(10_000);
        assert_eq!(note(policy, 930, 880, 10_000), None);
        assert!(!policy.is_exhausted(12_000) && policy.is_exhausted(13_000));
        assert_eq!(note(policy, 930, 880, 50_000), Some(Effort::High));
        assert!(policy.is_exhausted(50_000), "writes wait for each retry");
        note(policy, 900, 850, 51_000);
        assert!(!policy.is_exhausted(51_000));
    }
}
