//! Spreads the writes that fit beside a snapshot over the time that the snapshot takes.
//!
//! Writes add to the memory that the snapshot's copy retains. At full speed they would use up that
//! room early, and then wait for the rest of the snapshot, which can take many seconds.

/// A snapshot starts as if it had already made this much progress, so that a burst need not wait.
const HEAD_START: f64 = 0.25;
/// Pacing spreads the allowed growth as if a snapshot ended at this progress instead of at 1. The
/// snapshot still syncs its file at 1, and writes would otherwise stop for that time.
const END: f64 = 1.15;
/// After this long a wait, the remaining room is spread again. A sudden growth, such as of the
/// clients' buffers, would otherwise stop writes until the snapshot has caught up with it.
const LONGEST_WAIT_MS: u64 = 250;

/// Paces one quantity that grows during a snapshot.
#[derive(Debug)]
pub(super) struct Pacing {
    most: u64,
    /// The quantity that paced writes aim for. Writes stop only at `most`.
    target: u64,
    /// The quantity and the progress at the start, or after the last wait of [`LONGEST_WAIT_MS`].
    from: (u64, f64),
    waiting_since_ms: Option<u64>,
}

impl Pacing {
    pub fn new(used: u64, most: u64) -> Self {
        Self { most, target: most, from: (used, -HEAD_START), waiting_since_ms: None }
    }

    /// Paces the writes to end at `target` instead of at `most`. Without that margin, a burst of
    /// slow readers would reach `most`, and stop writes until the snapshot ends.
    pub fn aiming_at(mut self, target: u64) -> Self {
        self.target = target.min(self.most);
        self
    }

    /// Whether writes must wait, with this much `used` at a `progress` from 0 to 1.
    pub fn must_wait(&mut self, used: u64, progress: f64, now_ms: u64) -> bool {
        if used >= self.most {
            return true;
        }

        let (start, began) = self.from;
        // Near or above the target, writes would have no room without this minimum.
        let min_room = self.most.saturating_sub(start) / 3;
        let room = self.target.saturating_sub(start).max(min_room) as f64;
        let allowed = room * (progress - began) / (END - began);
        let is_ahead = used.saturating_sub(start) as f64 > allowed;

        if is_ahead && now_ms < *self.waiting_since_ms.get_or_insert(now_ms) + LONGEST_WAIT_MS {
            return true;
        }
        if is_ahead {
            self.from = (used, progress);
        }
        self.waiting_since_ms = None;
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: u64 = 100_000;

    /// A snapshot of 20 seconds, beside writes that add 200 in each tick of 10 ms. Something else
    /// adds `jump` at the start. Returns the longest wait and the final usage.
    fn run(jump: u64) -> (u64, u64) {
        run_with(Pacing::new(0, MOST), jump)
    }

    fn run_with(mut pacing: Pacing, jump: u64) -> (u64, u64) {
        let mut used = jump;
        let (mut last_write, mut longest) = (0, 0);
        for now_ms in (0..=20_000).step_by(10) {
            if !pacing.must_wait(used, now_ms as f64 / 20_000.0, now_ms) {
                (used, last_write) = (used + 200, now_ms);
            }
            longest = longest.max(now_ms - last_write);
        }
        (longest, used)
    }

    #[test]
    fn writes_use_most_of_the_room_and_never_wait_for_long() {
        for jump in [0, MOST / 4 * 3] {
            let (longest, used) = run(jump);
            assert!(longest <= LONGEST_WAIT_MS, "{longest} ms after {jump}");
            assert!((MOST / 5 * 4..MOST).contains(&used), "{used} after {jump}");
        }
    }

    #[test]
    fn writes_stay_below_the_target_and_go_on_after_a_jump_beyond_it() {
        let aimed = || Pacing::new(0, MOST).aiming_at(MOST / 2);
        assert!(run_with(aimed(), 0).1 <= MOST / 2);
        let (longest, used) = run_with(aimed(), MOST / 5 * 3);
        assert!(longest <= LONGEST_WAIT_MS && used < MOST, "{longest} ms");
    }

    #[test]
    fn writes_stop_when_the_room_is_used_up_however_long_they_wait() {
        assert_eq!(run(MOST), (20_000, MOST));
    }
}
