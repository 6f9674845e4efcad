//! Keeps the logs of two bootstraps apart while data directories are not in the log.
//!
//! If most founders lose their directories, they can found a second cluster, whose terms and
//! indexes repeat those of the first. To a survivor, a node of that cluster looks like a founder
//! that started late, and Log Matching would take the two logs for equal. Two restores of one
//! backup have the same problem.
//!
//! So a node that has a log *verifies* a peer before it exchanges votes or entries with it, unless
//! a configuration links their directories. It polls the voters at the directories that it knows.
//! If a quorum responds, too few directories are lost for a second bootstrap. The peer must respond
//! too, which a survivor refuses if it leads, or if it knows the asker with another directory.
//!
//! A poll is a pre-vote for [`POLL_TERM`], which every release rejects without changing its state.

use std::collections::{BTreeMap, BTreeSet};

use super::common::Common;
use super::extension::POLL_TERM;
use super::message::{Envelope, Message, Receiver};
use super::node::Raft;
use super::types::{DirectoryId, EntryId, MemberId, NodeId, RoleName};

/// With so few founders, a bootstrap needs them all. A directory that this node has met then
/// belongs to its cluster.
const FEW_FOUNDERS: usize = 3;
/// The limit on tracked peers. One that is dropped is verified again.
const MAX_PEERS: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Founders {
    /// The directory with which this node first met each other founder.
    dirs: BTreeMap<NodeId, DirectoryId>,
    peers: BTreeMap<MemberId, Verification>,
    /// Ticks until the voters may be polled again.
    poll_in: u32,
}

#[derive(Debug, Default)]
struct Verification {
    is_done: bool,
    /// Who has responded since the peer's first message. Earlier responses may predate the loss.
    responders: BTreeSet<MemberId>,
    /// The peer's last vote request or response. Dropping it would cost an election timeout.
    deferred: Option<Envelope>,
}

impl Founders {
    pub fn tick(&mut self) {
        self.poll_in = self.poll_in.saturating_sub(1);
    }

    fn verification(&mut self, peer: MemberId) -> &mut Verification {
        if !self.peers.contains_key(&peer) {
            self.poll_in = 0;
            if self.peers.len() == MAX_PEERS {
                self.peers.pop_last();
            }
        }
        self.peers.entry(peer).or_default()
    }
}

impl Raft {
    /// Reports the data directory with which this node first met a founder. Until the first call,
    /// no peer is verified.
    pub(crate) fn founder_met(&mut self, founder: MemberId) {
        let dirs = &mut self.common.founders.dirs;
        dirs.entry(founder.id).or_insert(founder.dir);
    }

    /// Reports other proof that a peer belongs to this cluster.
    pub(crate) fn peer_verified(&mut self, peer: MemberId) {
        self.common.founders.verification(peer).is_done = true;
    }

    /// Whether the sender of a message has yet to be verified.
    pub(crate) fn is_unverified(&self, envelope: &Envelope) -> bool {
        self.last() != EntryId::ZERO && self.common.needs_verification(envelope, self.role())
    }

    /// Whether this node knows the peer's id with another data directory.
    pub(crate) fn knows_other_dir(&self, peer: MemberId) -> bool {
        self.common.knows_other_dir(peer)
    }
}

impl Common {
    /// Returns the message if it may be handled now. Starts to verify its sender, if necessary.
    pub fn verify_sender(&mut self, envelope: Envelope, role: RoleName) -> Option<Envelope> {
        if !self.needs_verification(&envelope, role) {
            return Some(envelope);
        }

        let peer = envelope.sender();
        // An empty log matches every other, and has nothing to lose.
        if self.log.last() == EntryId::ZERO {
            self.founders.verification(peer).is_done = true;
            return Some(envelope);
        }

        self.poll(peer);
        match envelope.message {
            // A pre-vote changes no log. If it waited, two nodes would wait for each other's poll.
            Message::PreVote { .. } => (self.answers_polls_of(peer, role)
                || self.has_responding_quorum(peer))
            .then_some(envelope),
            Message::PreVoteReply { .. } | Message::Vote { .. } | Message::VoteReply { .. } => {
                self.founders.verification(peer).deferred = Some(envelope);
                None
            }
            // The leader retries at its next heartbeat.
            _ => None,
        }
    }

    /// Records a response to a poll. Returns the deferred messages of the peers that it verifies.
    pub fn poll_answered(&mut self, responder: MemberId) -> Vec<Envelope> {
        let is_known = self.known_dir(responder.id) == Some(responder.dir);
        let mut answered = Vec::new();
        for (peer, verification) in &mut self.founders.peers {
            if !verification.is_done && (is_known || *peer == responder) {
                verification.responders.insert(responder);
                answered.extend(verification.responders.get(peer).copied());
            }
        }

        answered.retain(|peer| self.has_responding_quorum(*peer));
        let verified = answered.into_iter().filter_map(|peer| {
            let verification = self.founders.verification(peer);
            verification.is_done = true;
            verification.deferred.take()
        });
        verified.collect()
    }

    fn needs_verification(&self, envelope: &Envelope, role: RoleName) -> bool {
        let met = &self.founders.dirs;
        let peer = envelope.sender();
        let are_few = self.config.founding.members().len().max(met.len() + 1) <= FEW_FOUNDERS;
        if met.is_empty() || are_few && met.get(&peer.id) == Some(&peer.dir) {
            return false;
        }

        let logged = self.configuration().contact(peer.id).map(|member| member.dir);
        let is_linked = match &envelope.message {
            _ if logged == Some(Some(peer.dir)) => true,
            poll if poll.is_poll() => self.answers_polls_of(peer, role),
            // Only a member without a directory accepts responses from any.
            response if response.is_response() => logged != Some(None),
            _ => envelope.to_dir.is_some(),
        };
        !is_linked
            && !self.founders.peers.get(&peer).is_some_and(|verification| verification.is_done)
    }

    /// Whether an unverified peer gets a response before a quorum has responded to this node. A
    /// leader may have been paused during a second bootstrap, and must not win followers there.
    fn answers_polls_of(&self, peer: MemberId, role: RoleName) -> bool {
        role != RoleName::Leader && !self.knows_other_dir(peer)
    }

    /// Polls the voters and the unverified peers: at once for a new peer, otherwise at most once
    /// per heartbeat interval.
    fn poll(&mut self, peer: MemberId) {
        self.founders.verification(peer);
        if self.founders.poll_in > 0 {
            return;
        }
        self.founders.poll_in = self.config.heartbeat_ticks;

        let voters = self.other_voters().into_iter().filter_map(|voter| {
            let id = voter.id;
            self.known_dir(id).map(|dir| MemberId { id, dir })
        });
        let unverified =
            self.founders.peers.iter().filter(|(_, verification)| !verification.is_done);
        let polled: BTreeSet<_> = voters.chain(unverified.map(|(peer, _)| *peer)).collect();

        for MemberId { id, dir } in polled {
            let poll = Message::PreVote { next_term: POLL_TERM, last: EntryId::ZERO };
            let dir = Some(dir);
            self.send_request(Receiver { id, dir }, poll);
        }
    }

    /// Whether a quorum has shown its known data directories since the peer's first message.
    fn has_responding_quorum(&self, peer: MemberId) -> bool {
        let Some(verification) = self.founders.peers.get(&peer) else {
            return false;
        };
        self.configuration().has_quorum(|voter| {
            let mut responders = verification.responders.iter();
            voter.id == self.id()
                || responders
                    .any(|responder| responder.id == voter.id && !self.knows_other_dir(*responder))
        })
    }

    fn knows_other_dir(&self, peer: MemberId) -> bool {
        self.known_dir(peer.id).is_some_and(|known| known != peer.dir)
    }

    fn known_dir(&self, id: NodeId) -> Option<DirectoryId> {
        let logged = self.configuration().contact(id).and_then(|member| member.dir);
        logged.or_else(|| self.founders.dirs.get(&id).copied())
    }
}
