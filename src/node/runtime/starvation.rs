//! Lengthens the election timeout while this node's threads wait long for a CPU.
//!
//! A starved node reads its peers' messages late, and cannot tell that from their silence. An
//! election would not help: it interrupts all clients, whose retries add to the load. The ticker
//! wakes often and does little, so its delay measures the wait. The idea is that of the local
//! health multiplier in Lifeguard (Dadgar et al., 2018).
//!
//! A pause of the process or its virtual machine makes one wake-up late and says nothing about the
//! next. So only a delay that recurs counts.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The timeout grows by its configured length for each `STEP` of delay.
const STEP: Duration = Duration::from_millis(20);
const MAX_FACTOR: u32 = 8;
/// A delay counts if this many wake-ups within [`WINDOW`] were at least as late.
const RECURRENCES: usize = 3;
const WINDOW: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Starvation {
    /// The late wake-ups within the window, and their delays. Each took at least a [`STEP`].
    late: VecDeque<(Instant, Duration)>,
    /// How many ticks were excused since the last one that counted.
    in_a_row: u32,
}

impl Starvation {
    /// Records how late the ticker has woken.
    pub fn note(&mut self, delay: Duration, now: Instant) {
        self.late.retain(|(at, _)| now < *at + WINDOW);
        if delay >= STEP {
            self.late.push_back((now, delay));
        }
    }

    /// Whether the next tick does not count towards the election timeout.
    pub fn excuses_tick(&mut self) -> bool {
        let steps = self.in_a_row + 1;
        let as_late = self.late.iter().filter(|(_, delay)| *delay >= STEP * steps);
        let is_excused = steps < MAX_FACTOR && as_late.count() >= RECURRENCES;
        self.in_a_row = if is_excused { steps } else { 0 };
        is_excused
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::runtime::sync;

    /// The factor on the timeout after wake-ups with these delays, half a second apart.
    fn factor(delays_ms: &[u64]) -> usize {
        let mut starvation = Starvation::default();
        let mut now = sync::now();
        for delay in delays_ms {
            now += Duration::from_millis(500);
            starvation.note(Duration::from_millis(*delay), now);
        }
        80 / (0..80).filter(|_| !starvation.excuses_tick()).count()
    }

    #[test]
    fn a_recurring_delay_lengthens_the_timeout_for_a_while_and_up_to_a_limit() {
        assert_eq!(factor(&[19, 19, 19]), 1);
        assert_eq!(factor(&[20, 20, 20]), 2);
        assert_eq!(factor(&[400, 400, 400, 0, 0, 0]), 8);
        assert_eq!(factor(&[400, 400, 400, 0, 0, 0, 0]), 1);
    }

    #[test]
    fn a_pause_does_not_lengthen_the_timeout() {
        assert_eq!(factor(&[160, 0]), 1);
        assert_eq!(factor(&[160, 160]), 1);
        assert_eq!(factor(&[20, 160, 20]), 2);
    }
}
