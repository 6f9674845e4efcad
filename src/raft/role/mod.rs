//! The Raft roles and the transitions between them.
//!
//! Each role is a type that holds only its own state. It handles an input and may return a
//! [`Transition`], which this file carries out. The leader has its own directory, `../leader/`.
//!
//! ```text
//!              timeout                  quorum would vote             quorum voted
//!  follower ------------> pre-candidate ------------------> candidate ------------> leader
//!     ^                      |                                 |                      |
//!     +----------------------+---------------------------------+----------------------+
//!       a higher term, a leader of this term, votes lost; for a leader: no quorum answers
//! ```
//!
//! The rules for all servers are here too: term checks (paper 5.1), votes and pre-votes.

pub(crate) mod candidate;
pub(crate) mod follower;
pub(crate) mod transition;

use super::common::Common;
use super::event::Reason;
use super::leader::Leader;
use super::message::{Message, Sender};
use super::types::{EntryId, MemberId, NodeId, RoleName, Term};
use candidate::{Candidate, PreCandidate};
use follower::Follower;
use transition::Transition;

#[derive(Debug)]
pub(crate) enum Role {
    Follower(Follower),
    /// Asks whether it could win an election (thesis 9.6). Its term and its vote are untouched.
    PreCandidate(PreCandidate),
    /// Asks for votes in a term that it has entered (paper 5.2).
    Candidate(Candidate),
    Leader(Leader),
}

impl Role {
    pub fn name(&self) -> RoleName {
        match self {
            Role::Follower(_) => RoleName::Follower,
            Role::PreCandidate(_) => RoleName::PreCandidate,
            Role::Candidate(_) => RoleName::Candidate,
            Role::Leader(_) => RoleName::Leader,
        }
    }

    /// The leader of the current term, as far as this node knows.
    pub fn leader(&self, common: &Common) -> Option<NodeId> {
        match self {
            Role::Follower(follower) => follower.leader().map(|leader| leader.member.id),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
            Role::Leader(_) => Some(common.id()),
        }
    }

    /// Whether this node believes a leader is alive, and so refuses votes (thesis 4.2.3).
    pub fn hears_leader(&self, common: &Common) -> bool {
        match self {
            Role::Follower(follower) => follower.hears_leader(common),
            // A message of the leader would have made this node a follower.
            Role::PreCandidate(_) | Role::Candidate(_) => false,
            // Check-quorum deposes an isolated leader, so it does not refuse votes for long.
            Role::Leader(_) => true,
        }
    }

    /// Advances the logical clock by one tick.
    pub fn tick(&mut self, common: &mut Common) {
        let next = match self {
            Role::Follower(follower) => follower.tick(common),
            Role::PreCandidate(candidate) => candidate.tick(),
            Role::Candidate(candidate) => candidate.tick(common),
            Role::Leader(leader) => leader.tick(common),
        };
        self.transition(common, next);
    }

    /// A write has become durable.
    pub fn on_durable(&mut self, common: &mut Common) {
        let next = match self {
            Role::Follower(follower) => {
                follower.on_durable();
                None
            }
            // A pre-candidate waits for no write: its own pre-vote needs no disk.
            Role::PreCandidate(_) => None,
            Role::Candidate(candidate) => candidate.on_durable(common),
            // The leader's own disk counts as one of the quorum that commits (thesis 10.2.1).
            Role::Leader(leader) => {
                leader.advance_commit(common);
                leader.note_matched_by_all(common);
                leader.advance_configuration(common)
            }
        };
        self.transition(common, next);
    }

    /// Changes role, if an input calls for it.
    fn transition(&mut self, common: &mut Common, transition: Option<Transition>) {
        match transition {
            None => {}
            Some(Transition::PreVote(reason)) => {
                let candidate = PreCandidate::start(common, reason == Reason::LeaderUnreachable);
                common.report(RoleName::PreCandidate, None, reason);
                // A sole voter wins its pre-vote immediately.
                let next = candidate.count(common);
                *self = Role::PreCandidate(candidate);
                self.transition(common, next);
            }
            // Not even a sole voter wins the election before its own vote is durable.
            Some(Transition::Campaign { reason, leader_is_unreachable }) => {
                let transfer = reason == Reason::AskedToLead;
                *self =
                    Role::Candidate(Candidate::campaign(common, transfer, leader_is_unreachable));
                common.report(RoleName::Candidate, None, reason);
            }
            Some(Transition::Lead) => *self = Role::Leader(Leader::elected(common)),
            Some(Transition::StepDown(reason)) => self.step_down(common, reason),
        }
    }

    /// Checks a message's term (paper 5.1), then passes it to the current role.
    pub fn receive(&mut self, common: &mut Common, from: Sender, term: Term, message: Message) {
        // Drop responses from non-members before comparing terms, so that they cannot depose a
        // leader. Accept requests from any node: our configuration may be outdated (thesis 4.1).
        if message.is_response() && !self.accepts_response_from(common, from, term, &message) {
            return;
        }

        match message {
            // A pre-vote never changes the receiver's term (thesis 9.6).
            Message::PreVote { next_term, last } => {
                self.pre_vote(common, from, next_term, last);
                return;
            }
            // A grant may carry any term up to `next_term`, so its term is ignored. A rejection
            // with a higher term falls through, and this node adopts that term.
            Message::PreVoteReply { next_term, granted } if granted || term <= common.term() => {
                if let Role::PreCandidate(candidate) = self {
                    let next = candidate.answered(common, from.member, next_term, granted);
                    self.transition(common, next);
                }
                // In any other role the round of pre-votes is over: won, lost or given up.
                return;
            }
            // Ignore the request and its term while the leader is alive, so that a partitioned or
            // removed node cannot disrupt the cluster (thesis 4.2.3).
            Message::Vote { transfer: false, .. }
                if term > common.term() && self.hears_leader(common) =>
            {
                return;
            }
            _ => {}
        }

        if term < common.term() {
            return receive_outdated(common, from, &message);
        }
        if term > common.term() {
            common.enter_term(term);
            self.step_down(common, Reason::HigherTerm { from: from.member.id });
        }
        self.step(common, from, message);
    }

    /// Handles a message of the current term.
    fn step(&mut self, common: &mut Common, from: Sender, message: Message) {
        // Another node has won this term: follow it (paper 5.2).
        if matches!(self, Role::PreCandidate(_) | Role::Candidate(_)) && message.is_from_leader() {
            *self = Role::Follower(Follower::new(common, None));
        }

        let next = match (&mut *self, message) {
            (_, Message::Vote { last, .. }) => {
                self.vote(common, from, last);
                None
            }
            (Role::Follower(follower), message) => follower.step(common, from, message),
            // Responses to an earlier role, whose senders wait for nothing, or a late `TimeoutNow`,
            // which a node that is already starting an election can ignore.
            (Role::PreCandidate(_), _) => None,
            (Role::Candidate(candidate), message) => candidate.step(common, from, message),
            (Role::Leader(leader), message) => leader.step(common, from, message),
        };
        self.transition(common, next);
    }

    /// Whether this node may have sent a request to the sender of a response.
    fn accepts_response_from(
        &self,
        common: &Common,
        from: Sender,
        term: Term,
        message: &Message,
    ) -> bool {
        let of_log = matches!(
            message,
            Message::Accepted { .. } | Message::Rejected { .. } | Message::SnapshotReply { .. }
        );
        match self {
            // A departing member may report its progress, but only in the current term.
            Role::Leader(leader) if of_log && term == common.term() => {
                common.accepts_response_from(from.member) || leader.is_departing(from.member)
            }
            _ => common.accepts_response_from(from.member),
        }
    }

    /// Becomes a follower that knows no leader.
    fn step_down(&mut self, common: &mut Common, reason: Reason) {
        if let Role::Leader(leader) = self {
            leader.abandon_reads(common);
        }
        *self = Role::Follower(Follower::new(common, None));
        common.report(RoleName::Follower, None, reason);
    }

    /// Answers a pre-vote (thesis 9.6). It is granted if a real vote would be and no leader is
    /// alive. Nothing is promised, so any number of pre-votes may be granted.
    fn pre_vote(&mut self, common: &mut Common, from: Sender, next_term: Term, last: EntryId) {
        let is_open =
            common.may_respond(from) && next_term > common.term() && !self.hears_leader(common);
        let granted = is_open && is_up_to_date(common, last);
        common.respond(from, Message::PreVoteReply { next_term, granted });

        if is_open && !common.has_yielded && common.configuration().is_voter(from.member) {
            self.choose_candidate(common, from.member, last);
        }
    }

    /// Decides whether this node or `rival`, which has requested a pre-vote, should campaign.
    ///
    /// Random timeouts prevent a split vote only if they differ by more than a round trip. So a
    /// follower waits for the rival, and of two pre-candidates the one with the longer log goes on,
    /// or else the one with the higher id. A node yields only once: the rival may be unable to win.
    fn choose_candidate(&mut self, common: &mut Common, rival: MemberId, last: EntryId) {
        let is_behind = !is_up_to_date(common, last);
        let outranks = (last, rival.id) > (common.log.last(), common.id());
        match self {
            Role::Follower(follower) if is_behind => follower.expire_timeout(),
            Role::Follower(follower) => {
                common.has_yielded = true;
                follower.postpone_campaign(common);
            }
            // Voters may have refused this node's request while they still heard the leader.
            Role::PreCandidate(candidate) if is_behind => candidate.ask(common),
            Role::PreCandidate(_) if outranks => {
                common.has_yielded = true;
                self.step_down(common, Reason::NoLeaderHeard);
            }
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => {}
        }
    }

    /// RequestVote (paper 5.2, 5.4.1). A retry gets the same response. The candidate's
    /// configuration decides whether the vote counts: this node may not know yet that it votes.
    fn vote(&mut self, common: &mut Common, from: Sender, last: EntryId) {
        // Election Safety: one vote per term, persisted before the response is sent.
        let free = common.may_respond(from) && common.vote().is_none_or(|vote| vote == from.member);
        // If the term already has a leader, the candidate cannot win.
        let granted = free && self.leader(common).is_none() && is_up_to_date(common, last);
        if granted {
            common.vote_for(from.member);
            if let Role::Follower(follower) = self {
                follower.voted();
            }
        }
        common.respond(from, Message::VoteReply { granted });
    }
}

/// Handles a message with a stale term.
fn receive_outdated(common: &mut Common, from: Sender, message: &Message) {
    match message {
        // Tell the sender the current term, so that it steps down.
        Message::Append { .. }
        | Message::Heartbeat { .. }
        | Message::Snapshot { .. }
        | Message::Vote { .. } => common.respond(from, Message::Outdated),
        // Responses and `TimeoutNow` are meaningless once their term is over.
        _ => {}
    }
}

/// The election restriction: whether a log ending in `last` is at least as up-to-date as ours
/// (paper 5.4.1). A majority holds each committed entry, so a candidate without it cannot win.
fn is_up_to_date(common: &Common, last: EntryId) -> bool {
    last >= common.log.last()
}
