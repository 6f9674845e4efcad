//! The two roles of a node that wants to lead: one that asks whether it could win an election
//! (thesis 9.6), and one that asks for votes (paper 5.2).
//!
//! They are two types because they may do different things: a [`PreCandidate`] has written nothing
//! and disturbs nobody, so it counts its own yes at once. A [`Candidate`] has entered a new term,
//! and its own vote counts only once it is on disk.

use std::collections::BTreeMap;

use super::transition::Transition;
use crate::raft::common::Common;
use crate::raft::configuration::VoteResult;
use crate::raft::event::Reason;
use crate::raft::message::{Message, Sender};
use crate::raft::types::{MemberId, Term};

/// The voters' answers to one request for votes or pre-votes, and how long they are waited for.
#[derive(Debug)]
struct Poll {
    /// The last answer of each node that has answered: true if it gives its vote. Only the answers
    /// of voters count.
    answers: BTreeMap<MemberId, bool>,
    /// Ticks since the voters were asked; `elapsed < timeout` between two inputs.
    elapsed: u32,
    /// After this many ticks without a decision the node begins anew. Random, so that of two nodes
    /// that split the votes one asks again before the other (paper 5.2).
    timeout: u32,
}

impl Poll {
    fn new(common: &mut Common) -> Self {
        Self {
            answers: BTreeMap::new(),
            elapsed: 0,
            timeout: common.random_timeout(),
        }
    }

    /// One tick has passed. Returns whether the time for answers is over.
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
/// Nothing is written and no term changes: a node that was cut off and comes back asks, hears no,
/// and follows the leader again. Without the question it would come back with a higher term and
/// depose the leader, once for every time that it was cut off.
#[derive(Debug)]
pub(crate) struct PreCandidate {
    poll: Poll,
    /// Whether nobody listens at the leader's address. The candidate takes the flag over, so that
    /// it [does not wait](Candidate::hurry_if_split) for that leader to decide a split election.
    leader_is_absent: bool,
}

impl PreCandidate {
    /// Asks all voters whether they would vote for this node in the next term.
    pub fn ask(common: &mut Common, leader_is_absent: bool) -> Self {
        let question = Message::PreVote {
            next_term: common.term() + 1,
            last: common.log.last(),
        };
        for voter in common.other_voters() {
            common.ask((&voter).into(), question.clone());
        }
        let mut poll = Poll::new(common);
        poll.answers.insert(common.me(), true);
        Self {
            poll,
            leader_is_absent,
        }
    }

    /// After a timeout the node asks again: the questions or the answers may have been lost.
    pub fn tick(&mut self) -> Option<Transition> {
        let expired = self.poll.tick();
        expired.then_some(Transition::PreVote(Reason::VotesMissing))
    }

    /// A voter, which may be in any term, has answered the question about `next_term`.
    pub fn answered(
        &mut self,
        common: &Common,
        from: MemberId,
        next_term: Term,
        granted: bool,
    ) -> Option<Transition> {
        // An answer about another term answers a question of a round that is over. It must not
        // count: the voter has not been asked about the log that this node has now.
        if next_term != common.term() + 1 {
            return None;
        }
        self.poll.answers.insert(from, granted);
        self.count(common)
    }

    /// Decides the round by the answers so far: won, lost or still open.
    pub fn count(&self, common: &Common) -> Option<Transition> {
        match self.poll.result(common) {
            VoteResult::Pending => None,
            VoteResult::Won => Some(Transition::Campaign {
                reason: Reason::PreVoteWon,
                leader_is_absent: self.leader_is_absent,
            }),
            // The round is lost. The node waits for a leader, or for its next timeout: to ask again
            // at once would bring the same answers.
            VoteResult::Lost => Some(Transition::StepDown(Reason::VotesLost)),
        }
    }
}

/// A node that asks for votes in the present term, which it entered for this purpose.
#[derive(Debug)]
pub(crate) struct Candidate {
    poll: Poll,
    /// Whether this is the first election since nobody listens at the leader's address.
    leader_is_absent: bool,
}

impl Candidate {
    /// Enters the next term, votes for itself and asks all voters for their vote. Its own vote
    /// counts, like every other, from the moment at which it is durable; the requests leave then as
    /// well, because no message of a term leaves before the term is durable.
    pub fn campaign(common: &mut Common, transfer: bool, leader_is_absent: bool) -> Self {
        common.enter_term(common.term() + 1);
        common.vote_for(common.me());
        let question = Message::Vote {
            last: common.log.last(),
            transfer,
        };
        for voter in common.other_voters() {
            common.ask((&voter).into(), question.clone());
        }
        Self {
            poll: Poll::new(common),
            leader_is_absent,
        }
    }

    pub fn tick(&mut self, common: &Common) -> Option<Transition> {
        // The requests leave once this node's own vote is on disk. If the time before that counted,
        // a disk slower than the timeout would let no election ever be won.
        if !common.hard_state_durable() {
            return None;
        }
        // Votes were split or messages lost. The node asks for pre-votes first, and not for votes
        // in yet another term: in the meantime there may be a leader that the others hear.
        let expired = self.poll.tick();
        expired.then_some(Transition::PreVote(Reason::VotesMissing))
    }

    pub fn step(
        &mut self,
        common: &mut Common,
        from: Sender,
        message: Message,
    ) -> Option<Transition> {
        match message {
            // The reply is of this very term, so it answers this election: a node campaigns once in
            // a term.
            Message::VoteReply { granted } => self.answered(common, from.member, granted),
            // Nothing else of this term is meant for a candidate: it entered the term by itself,
            // and has asked for nothing but votes in it.
            _ => None,
        }
    }

    /// The disk has done a write: this node's own vote may have become durable.
    pub fn disk_returned(&mut self, common: &mut Common) -> Option<Transition> {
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
        self.poll.answers.insert(from, granted);
        match self.poll.result(common) {
            VoteResult::Pending => {
                self.hurry_if_split(common);
                None
            }
            VoteResult::Won => Some(Transition::Lead),
            VoteResult::Lost => Some(Transition::StepDown(Reason::VotesLost)),
        }
    }

    /// Ends the election soon if it waits only for the vote of the absent leader. All nodes learn
    /// at the same moment that the leader is gone, so they often split the votes. While more
    /// answers are missing, the election keeps its time: a voter may be writing to a slow disk.
    /// So if a second voter is down, split votes cost a whole election timeout.
    fn hurry_if_split(&mut self, common: &mut Common) {
        let poll = &mut self.poll;
        let mut silent = common.other_voters();
        silent.retain(|voter| poll.answers.keys().all(|from| from.id != voter.id));
        if self.leader_is_absent && silent.len() == 1 {
            let soon = poll.elapsed + common.config.heartbeat_ticks + common.short_timeout();
            poll.timeout = poll.timeout.min(soon);
        }
    }
}
