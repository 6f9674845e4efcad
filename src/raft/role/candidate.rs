//! Pre-candidates (thesis 9.6) and candidates (paper 5.2).
//!
//! A [`PreCandidate`] persists nothing, so it counts its own pre-vote immediately. A [`Candidate`]
//! has entered a new term, and its own vote counts only once it is durable.

use std::collections::BTreeMap;

use super::transition::Transition;
use crate::raft::common::Common;
use crate::raft::configuration::VoteResult;
use crate::raft::event::Reason;
use crate::raft::message::{Message, Sender};
use crate::raft::types::{MemberId, Term};

/// The tally and election timer of one round of votes or pre-votes.
#[derive(Debug)]
struct Election {
    /// Each node's latest response: true if granted. Only voters' responses count.
    answers: BTreeMap<MemberId, bool>,
    /// Ticks since the voters were asked; `elapsed < timeout` between two inputs.
    elapsed: u32,
    /// The election timeout, in ticks. Randomized to resolve split votes (paper 5.2).
    timeout: u32,
}

impl Election {
    fn new(common: &mut Common) -> Self {
        Self { answers: BTreeMap::new(), elapsed: 0, timeout: common.random_timeout() }
    }

    /// Advances the timer. Returns whether it has expired.
    fn tick(&mut self) -> bool {
        self.elapsed += 1;
        self.elapsed >= self.timeout
    }

    fn result(&self, common: &Common) -> VoteResult {
        common.configuration().vote_result(&self.answers)
    }
}

/// A node that asks whether a majority would vote for it in the next term.
///
/// No term changes and nothing is written. Without pre-vote, a partitioned node would rejoin with a
/// higher term and depose a healthy leader.
#[derive(Debug)]
pub(crate) struct PreCandidate {
    election: Election,
    /// Whether the leader's address refuses connections; see [`Candidate::hurry_if_split`].
    leader_is_unreachable: bool,
}

impl PreCandidate {
    /// Asks all voters whether they would vote for this node in the next term.
    pub fn start(common: &mut Common, leader_is_unreachable: bool) -> Self {
        let mut election = Election::new(common);
        election.answers.insert(common.me(), true);
        let candidate = Self { election, leader_is_unreachable };
        candidate.ask(common);
        candidate
    }

    /// Requests the pre-votes that have not been granted yet.
    pub fn ask(&self, common: &mut Common) {
        let request = Message::PreVote { next_term: common.term() + 1, last: common.log.last() };
        for voter in common.other_voters() {
            let mut answers = self.election.answers.iter();
            if !answers.any(|(from, granted)| from.id == voter.id && *granted) {
                common.send_request((&voter).into(), request.clone());
            }
        }
    }

    /// Retries on timeout: requests or responses may have been lost.
    pub fn tick(&mut self) -> Option<Transition> {
        let expired = self.election.tick();
        expired.then_some(Transition::PreVote(Reason::VotesMissing))
    }

    /// Records a pre-vote response for `next_term`. The voter may be in any term.
    pub fn answered(
        &mut self,
        common: &Common,
        from: MemberId,
        next_term: Term,
        granted: bool,
    ) -> Option<Transition> {
        // Ignore responses to an earlier round: this node's log may have changed since.
        if next_term != common.term() + 1 {
            return None;
        }
        self.election.answers.insert(from, granted);
        self.count(common)
    }

    /// Tallies the pre-votes received so far.
    pub fn count(&self, common: &Common) -> Option<Transition> {
        match self.election.result(common) {
            VoteResult::Pending => None,
            VoteResult::Won => Some(Transition::Campaign {
                reason: Reason::PreVoteWon,
                leader_is_unreachable: self.leader_is_unreachable,
            }),
            // Wait for a leader or the next timeout: an immediate retry would lose again.
            VoteResult::Lost => Some(Transition::StepDown(Reason::VotesLost)),
        }
    }
}

/// A node that has incremented its term and is requesting votes.
#[derive(Debug)]
pub(crate) struct Candidate {
    election: Election,
    /// Whether this is the first election since the leader's address refused a connection.
    leader_is_unreachable: bool,
}

impl Candidate {
    /// Increments the term, votes for itself and requests votes. The requests are sent, and its own
    /// vote counts, once the term and vote are durable.
    pub fn campaign(common: &mut Common, transfer: bool, leader_is_unreachable: bool) -> Self {
        common.enter_term(common.min_campaign_term.max(common.term() + 1));
        common.vote_for(common.me());

        let request = Message::Vote { last: common.log.last(), transfer };
        for voter in common.other_voters() {
            common.send_request((&voter).into(), request.clone());
        }
        Self { election: Election::new(common), leader_is_unreachable }
    }

    pub fn tick(&mut self, common: &Common) -> Option<Transition> {
        // The timer starts when the requests are sent. Otherwise a disk slower than the election
        // timeout would make every election time out.
        if !common.hard_state_durable() {
            return None;
        }
        // Split vote or lost messages. Go back to pre-vote: a leader may have been elected by now.
        let expired = self.election.tick();
        expired.then_some(Transition::PreVote(Reason::VotesMissing))
    }

    pub fn step(
        &mut self,
        common: &mut Common,
        from: Sender,
        message: Message,
    ) -> Option<Transition> {
        match message {
            // A node campaigns once per term, so the reply belongs to this election.
            Message::VoteReply { granted } => self.answered(common, from.member, granted),
            // This node has requested nothing but votes in this term, so nothing else applies.
            _ => None,
        }
    }

    /// A write has completed, which may have made this node's own vote durable.
    pub fn on_durable(&mut self, common: &mut Common) -> Option<Transition> {
        if !common.hard_state_durable() {
            return None;
        }
        let me = common.me();
        self.answered(common, me, true)
    }

    fn answered(
        &mut self,
        common: &mut Common,
        from: MemberId,
        granted: bool,
    ) -> Option<Transition> {
        self.election.answers.insert(from, granted);
        match self.election.result(common) {
            VoteResult::Pending => {
                self.hurry_if_split(common);
                None
            }
            VoteResult::Won => Some(Transition::Lead),
            VoteResult::Lost => Some(Transition::StepDown(Reason::VotesLost)),
        }
    }

    /// Shortens the timeout if only the dead leader's vote is missing. If more are missing, a voter
    /// may just have a slow disk: with a second voter down, a split vote costs a full timeout.
    fn hurry_if_split(&mut self, common: &mut Common) {
        let election = &mut self.election;
        let mut silent = common.other_voters();
        silent.retain(|voter| election.answers.keys().all(|from| from.id != voter.id));
        if self.leader_is_unreachable && silent.len() == 1 {
            let soon = election.elapsed + common.config.heartbeat_ticks + common.short_timeout();
            election.timeout = election.timeout.min(soon);
        }
    }
}
