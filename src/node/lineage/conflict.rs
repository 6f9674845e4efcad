//! Notices that the only voter of a cluster runs on an older copy of its data directory.
//!
//! Such a node elects itself in a term that it has used before. Its new entries then have the terms
//! and indexes of other entries, and Raft's consistency check would take the two logs for equal.
//!
//! A sole voter is part of every quorum, also of the change that adds other voters. So no other
//! node can have led a later term, or hold more of a term that this node leads. A message that
//! shows either must not reach the core.

use crate::machine::StateMachine;
use crate::node::shared::Shared;
use crate::raft::{Envelope, Message, Raft, RoleName};
use crate::storage::QuarantineCause;

/// Stops the node, and returns true, if the message proves that its cluster went on without it.
pub(crate) fn stop_if_outgrown<S: StateMachine>(shared: &Shared<S>, envelope: &Envelope) -> bool {
    if envelope.message.is_response() || !shared.with_raft(|raft| is_outgrown(raft, envelope)) {
        return false;
    }

    let evidence = format!(
        "node {} is the only voter by its own log, but node {} has a later log of the same cluster",
        envelope.to, envelope.from
    );
    let cause = QuarantineCause::Conflict;
    shared.stop(shared.lineage.quarantine(cause, &evidence));
    true
}

fn is_outgrown(raft: &Raft, envelope: &Envelope) -> bool {
    let leads = raft.role() == RoleName::Leader;
    let is_ahead = match envelope.message {
        Message::PreVote { last, .. } | Message::Vote { last, .. } => leads && last > raft.last(),
        // A leader that hands the cluster to this node still sends in its own term.
        _ => envelope.term > raft.term() || leads && envelope.term == raft.term(),
    };

    let members = &raft.configuration().configuration;
    let me = raft.member();
    is_ahead
        && (envelope.to, envelope.to_dir) == (me.id, Some(me.dir))
        && !members.is_founding()
        && !members.is_joint()
        && members.voters().all(|voter| members.seats(voter, me))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Capacity, Config, Configuration, EntryId, HardState};

    /// Node 1 as a follower in term 2.
    fn follower(voters: &[u64]) -> Raft {
        let config = Config::new(1, Configuration::of_voters(voters.iter().copied()), 1);
        let hard_state = HardState { term: 2, vote: None };
        Raft::new(config, hard_state, Vec::new())
    }

    /// Node 1 as the only voter and the leader of term 3.
    fn leader() -> Raft {
        let mut raft = follower(&[1]);
        while raft.role() != RoleName::Leader {
            raft.tick();
            if let Some(write) = raft.output(Capacity::EVERYTHING).write {
                raft.durable(write.id);
            }
        }
        raft
    }

    fn from_2(term: u64, message: Message) -> Envelope {
        Envelope { from: 2, from_dir: 2, to: 1, to_dir: Some(1), term, message }
    }

    fn heartbeat(term: u64) -> Envelope {
        let message = Message::Heartbeat { commit: 0, matched_by_all: 0, round: 0, time_ms: 0 };
        from_2(term, message)
    }

    #[test]
    fn another_leader_proves_a_rollback_only_to_a_sole_voter_that_it_did_not_precede() {
        let proves = |raft: Raft| [2, 3, 4].map(|term| is_outgrown(&raft, &heartbeat(term)));
        assert_eq!(proves(follower(&[1])), [false, true, true]);
        assert_eq!(proves(leader()), [false, true, true]);
        assert_eq!(proves(follower(&[1, 2])), [false; 3]);
    }

    #[test]
    fn a_candidate_proves_a_rollback_only_with_a_later_log_than_the_leader() {
        let proves = |raft: &Raft, term, index| {
            let (next_term, last) = (9, EntryId { term, index });
            is_outgrown(raft, &from_2(8, Message::PreVote { next_term, last }))
        };
        let (raft, last) = (leader(), leader().last().index);
        assert!(proves(&raft, 3, last + 1) && proves(&raft, 4, 1));
        assert!(!proves(&raft, 3, last) && !proves(&raft, 2, 99));
        // A leader sends entries before it syncs them, so it may lose them in a crash.
        assert!(!proves(&follower(&[1]), 2, 99));
    }
}
