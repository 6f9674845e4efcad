//! Checks that a node that starts again has not forgotten what it promised to other nodes: its
//! term, its vote, and the entries that it acknowledged.

use super::Checks;
use crate::sim::Failure;
use raftkv::raft::{EntryId, Envelope, HardState, MemberId, Message, Raft, Term};
use raftkv::storage::Recovered;

/// The promises of one node.
#[derive(Default)]
pub struct Promises {
    /// The highest term in which it has sent a message.
    term: Term,
    /// The last vote that it granted, with the term.
    vote: Option<(Term, MemberId)>,
    /// The last entry that it has acknowledged and that has not been overwritten since.
    acknowledged: EntryId,
}

impl Promises {
    /// Records the promises in an outgoing message.
    pub fn note(&mut self, envelope: &Envelope, raft: &Raft, checks: &Checks) {
        self.term = self.term.max(envelope.term);
        match &envelope.message {
            Message::VoteReply { granted: true } => {
                // The vote is for the candidate's specific data directory.
                let candidate = envelope.to_dir.map(|dir| MemberId { id: envelope.to, dir });
                self.vote = candidate.map(|candidate| (envelope.term, candidate));
            }
            Message::Accepted { matched } if *matched > self.acknowledged.index => {
                let index = *matched;
                let entry = raft.term_at(index).map(|term| EntryId { term, index });
                // An entry that is covered by a snapshot is committed.
                let id = entry.or_else(|| checks.id(*matched));
                self.acknowledged = id.unwrap_or(EntryId { term: envelope.term, index: *matched });
            }
            _ => {}
        }
    }

    /// Records a durable write that overwrote the entries after `kept`, which releases the node
    /// from its promise to keep them.
    pub fn replaced(&mut self, kept: Option<EntryId>) {
        if let Some(kept) = kept
            && self.acknowledged.index > kept.index
        {
            self.acknowledged = kept;
        }
    }

    /// Checks what a node recovered at startup against its promises.
    pub fn check(&self, n: usize, found: &Recovered) -> Result<(), Failure> {
        let HardState { term, vote } = found.hard_state;
        let acknowledged = self.acknowledged.index;
        let held = match acknowledged.checked_sub(found.base.index + 1) {
            // The snapshot covers it, and is checked separately.
            None => self.acknowledged,
            Some(at) => found.entries.get(at as usize).map_or(EntryId::ZERO, |e| e.id),
        };
        let broken = if term < self.term {
            format!("sent a message in term {} but restarted in term {term}", self.term)
        } else if let Some((voted_in, to)) = self.vote
            && voted_in == term
            && vote != Some(to)
        {
            format!("voted for {to} in term {term} but restarted with the vote {vote:?}")
        } else if held != self.acknowledged {
            let acknowledged = self.acknowledged;
            format!("acknowledged {acknowledged} but restarted with {held} instead")
        } else {
            return Ok(());
        };
        let detail = format!("node {} {broken}", n + 1);
        Err(Failure::new("terms, votes and entries survive a restart", detail))
    }
}
