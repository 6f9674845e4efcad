//! Catching up a new member before it becomes a voter (thesis 4.2.1).
//!
//! A lagging voter stalls commits as soon as another voter fails. So the leader first replicates in
//! *rounds*: a round ends when the member has everything the leader had at its start. If a round
//! takes at most an election timeout, the member is close enough to vote.
//!
//! After [`ROUNDS`] slow rounds the leader pauses, then retries. The intent to promote is in the
//! log; only the progress is kept here.

use crate::raft::types::Index;

/// How many rounds there are before a pause.
const ROUNDS: u32 = 10;

/// How long the pause is, in election timeouts.
const PAUSE: u32 = 10;

#[derive(Debug)]
pub(crate) struct CatchUp {
    /// The current round, from 1 to [`ROUNDS`].
    round: u32,
    /// The leader's last index when the round began: the round ends when the member has it.
    target: Index,
    /// Ticks since the round began.
    ticks: u32,
    /// Ticks until the retry; 0 unless the member was too slow.
    pause: u32,
    /// Whether the last round was short enough, and the current one has not become too long.
    ready: bool,
}

/// The result of [`CatchUp::update`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoundResult {
    /// Nothing to report.
    None,
    /// A round begins, after one that took too long.
    Round(u32),
    /// The rounds are used up.
    TooSlow,
}

impl CatchUp {
    /// Starts the first round, which ends at index `last`.
    pub fn new(last: Index) -> Self {
        Self { round: 1, target: last, ticks: 0, pause: 0, ready: false }
    }

    pub fn is_ready(&self) -> bool {
        self.ready
    }

    /// The current round; `None` during a pause.
    pub fn round(&self) -> Option<u32> {
        (self.pause == 0).then_some(self.round)
    }

    /// Advances by one tick. `last` is the leader's last index.
    pub fn tick(&mut self, last: Index, election_ticks: u32) {
        if self.pause > 0 {
            self.pause -= 1;
            if self.pause == 0 {
                *self = Self::new(last);
            }
            return;
        }

        self.ticks = self.ticks.saturating_add(1);
        self.ready &= self.ticks <= election_ticks;
    }

    /// Ends the round if `matched` has reached its target. `last` is the leader's last index.
    pub fn update(&mut self, matched: Index, last: Index, election_ticks: u32) -> RoundResult {
        if self.pause > 0 || matched < self.target {
            return RoundResult::None;
        }

        self.ready = self.ticks <= election_ticks;
        self.target = last;
        self.ticks = 0;
        if self.ready {
            return RoundResult::None;
        }

        if self.round == ROUNDS {
            self.pause = PAUSE.saturating_mul(election_ticks);
            return RoundResult::TooSlow;
        }
        self.round += 1;
        RoundResult::Round(self.round)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION: u32 = 10;

    fn wait(catch_up: &mut CatchUp, ticks: u32, last: Index) {
        (0..ticks).for_each(|_| catch_up.tick(last, ELECTION));
    }

    #[test]
    fn a_member_that_catches_up_within_an_election_timeout_is_ready() {
        let mut member = CatchUp::new(100);
        wait(&mut member, 500, 200);
        assert_eq!(member.update(99, 200, ELECTION), RoundResult::None);
        assert_eq!(member.update(100, 200, ELECTION), RoundResult::Round(2));
        assert!(!member.is_ready());
        wait(&mut member, ELECTION, 205);
        assert_eq!(member.update(200, 205, ELECTION), RoundResult::None);
        assert!(member.is_ready());
    }

    #[test]
    fn a_member_stays_ready_while_its_next_round_is_short_enough() {
        let mut member = CatchUp::new(100);
        member.update(100, 120, ELECTION);

        wait(&mut member, ELECTION, 120);

        assert!(member.is_ready());
    }

    #[test]
    fn a_member_that_falls_behind_again_is_no_longer_ready() {
        let mut member = CatchUp::new(100);
        member.update(100, 120, ELECTION);
        assert!(member.is_ready());
        wait(&mut member, ELECTION + 1, 500);
        assert!(!member.is_ready());
    }

    #[test]
    fn after_ten_slow_rounds_catch_up_pauses_and_restarts() {
        let mut member = CatchUp::new(1);
        for round in 2..=ROUNDS {
            wait(&mut member, ELECTION + 1, 1);
            assert_eq!(member.update(1, 1, ELECTION), RoundResult::Round(round));
        }
        wait(&mut member, ELECTION + 1, 1);
        assert_eq!(member.update(1, 1, ELECTION), RoundResult::TooSlow);
        assert_eq!(member.round(), None);
        wait(&mut member, PAUSE * ELECTION - 1, 1);
        assert_eq!(member.update(1, 1, ELECTION), RoundResult::None);
        assert!(!member.is_ready());
        wait(&mut member, 1, 7);
        assert_eq!(member.round(), Some(1));
        assert_eq!(member.update(1, 7, ELECTION), RoundResult::None);
        assert!(!member.is_ready());
        assert_eq!(member.update(7, 7, ELECTION), RoundResult::None);
        assert!(member.is_ready());
    }
}
