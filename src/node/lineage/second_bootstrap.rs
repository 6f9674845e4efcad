//! Keeps the leader of a second bootstrap from overwriting the log of the first cluster.
//!
//! Founders that restart empty can found another cluster. It has no lineage until it logs its
//! members, so the handshake cannot tell its nodes from late founders, and its leader sends entries
//! to every founder's address.
//!
//! Every leader has all committed configurations. So once one of them names this data directory, a
//! leader that addresses this node by its id alone has another history.
//!
//! After a restart, only a snapshot or the `members` file says what is committed, and both may be
//! missing or old. The log is therefore consulted too. If it has no answer either, the core
//! verifies the leader (`raft/founders.rs`), and this file reports a failure to the operator.

use std::sync::atomic::Ordering;

use super::Lineage;
use crate::machine::StateMachine;
use crate::node::shared::Shared;
use crate::raft::{Configuration, DirectoryId, Envelope, MemberId, Message, NodeId, Raft};

/// How many requests of an unverified leader are ignored before that is logged: about five seconds.
const UNVERIFIED_REQUESTS: u64 = 200;

/// What a member has said in its handshake.
#[derive(Clone, Copy)]
pub(super) struct Call {
    pub dir: DirectoryId,
    pub lineage: u64,
    /// Whether that directory takes or took part in a bootstrap, rather than having joined.
    pub is_founder: bool,
}

/// Whether the message is a request from a second cluster, which must not reach the core.
pub(crate) fn is_from_second_cluster<S: StateMachine>(
    shared: &Shared<S>,
    envelope: &Envelope,
) -> bool {
    if envelope.to_dir.is_some() || envelope.message.is_response() {
        return false;
    }

    let lineage = &shared.lineage;
    let is_foreign = shared.with_raft(|raft| lineage.is_foreign(raft, envelope));
    let is_unverified = shared.with_raft(|raft| raft.is_unverified(envelope));
    if is_unverified
        && !is_foreign
        && shared.with_raft(|raft| lineage.is_vouched_for(raft, envelope))
    {
        shared.update(|replica| replica.peer_verified(envelope.sender()));
        return false;
    }

    // A candidate may also be a founder that started late.
    if let Message::PreVote { .. } | Message::Vote { .. } = envelope.message {
        return is_foreign;
    }

    let is_proven = shared.with_raft(|raft| lineage.is_proven_foreign(raft, envelope));
    if is_proven {
        lineage.foreign_leader.store(envelope.from, Ordering::SeqCst);
    }

    if !is_unverified {
        lineage.unverified_requests.store(0, Ordering::SeqCst);
    }
    let is_ignored = is_foreign
        || is_proven
        || lineage.unverified_requests.fetch_add(1, Ordering::SeqCst) > UNVERIFIED_REQUESTS;
    if is_ignored && lineage.foreign_requests.fetch_add(1, Ordering::SeqCst) == 0 {
        let advice = shared.with_raft(|raft| lineage.advice(raft, envelope));
        log::error!("{advice}");
    }
    is_foreign
}

impl Lineage {
    pub fn foreign_leader(&self) -> Option<NodeId> {
        Some(self.foreign_leader.load(Ordering::SeqCst)).filter(|id| *id != 0)
    }

    /// Records a handshake. One node id may call from both clusters, so the last call counts.
    pub(super) fn note_caller(&self, id: NodeId, call: Call, raft: &Raft) {
        if raft.configuration().configuration.contact(id).is_some() {
            self.callers.lock().insert(id, call);
        }
    }

    /// Whether a request that addresses this node by its id alone comes from another history.
    fn is_foreign(&self, raft: &Raft, envelope: &Envelope) -> bool {
        self.is_foreign_to_committed(raft, envelope)
            || is_foreign_to_log(raft, envelope) && !self.is_vouched_for(raft, envelope)
    }

    fn is_foreign_to_committed(&self, raft: &Raft, envelope: &Envelope) -> bool {
        let committed = self.committed_members(raft);
        committed.is_some_and(|members| is_foreign_to(members, raft.member(), envelope))
    }

    fn is_proven_foreign(&self, raft: &Raft, envelope: &Envelope) -> bool {
        self.is_foreign_to_committed(raft, envelope)
            || raft.is_unverified(envelope) && self.has_quorum_refounded(raft)
    }

    /// Whether so many voters have called as founders with new directories that no quorum is left.
    fn has_quorum_refounded(&self, raft: &Raft) -> bool {
        let callers = self.callers.lock();
        let has_refounded = |id| {
            callers.get(&id).is_some_and(|call| {
                let dir = call.dir;
                call.is_founder && raft.knows_other_dir(MemberId { id, dir })
            })
        };
        let members = &raft.configuration().configuration;
        !members.has_quorum(|voter| !has_refounded(voter.id))
    }

    /// What to tell the operator about an ignored leader. The log alone does not prove a second
    /// cluster, and recovering a node that merely lags would discard the later writes.
    fn advice(&self, raft: &Raft, envelope: &Envelope) -> String {
        let from = envelope.from;
        if self.is_proven_foreign(raft, envelope) {
            return format!(
                "node {from} has started empty and founded another cluster. This node ignores it \
                 and keeps its own data: run kvcli doctor"
            );
        }
        format!(
            "node {from} leads with a data directory that this node's log does not name, so this \
             node ignores it and keeps its own data. Check that this node reaches a majority of \
             the members. If it does and stays behind, read a key through node {from}. If your \
             data is missing there, empty nodes have founded another cluster: stop them, and run \
             kvnode recover on the newest survivor. If it is there, restart this node; if that \
             does not help, move its data directory away and start it again"
        )
    }

    /// Whether the sender has called with the lineage of this log, or with that of a data directory
    /// which this log names. Such a leader may have replaced this node's newest configuration, and
    /// may itself have rejoined with a new directory since.
    fn is_vouched_for(&self, raft: &Raft, envelope: &Envelope) -> bool {
        let newest = &raft.configuration().configuration;
        let callers = self.callers.lock();
        let Some(&Call { dir, lineage, .. }) = callers.get(&envelope.from) else {
            return false;
        };

        let mut named = callers.iter().filter(|(id, call)| dir_of(newest, **id) == Some(call.dir));
        dir == envelope.from_dir
            && lineage != 0
            && (lineage == newest.lineage() || named.any(|(_, call)| call.lineage == lineage))
    }
}

/// Judges the sender by the last two configurations in the log.
///
/// A leader appends one only after the previous one is committed. The newest may still be replaced
/// by a leader that it does not name, so it counts only against a sender that it names with another
/// data directory: two directories of one founder are never both admitted.
fn is_foreign_to_log(raft: &Raft, envelope: &Envelope) -> bool {
    let newest = raft.configuration();
    let me = raft.member();
    if newest.configuration.is_founding() {
        return false;
    }

    let before = newest.index.checked_sub(1);
    let former = before.and_then(|index| raft.configuration_at(index));
    former.is_some_and(|former| is_foreign_to(&former.configuration, me, envelope))
        || dir_of(&newest.configuration, envelope.from).is_some()
            && is_foreign_to(&newest.configuration, me, envelope)
}

/// Whether `committed` names this data directory, but not the sender's. A founder that merely lags
/// is a member with the directory that it always had.
fn is_foreign_to(committed: &Configuration, me: MemberId, envelope: &Envelope) -> bool {
    dir_of(committed, me.id) == Some(me.dir)
        && dir_of(committed, envelope.from) != Some(envelope.from_dir)
}

fn dir_of(configuration: &Configuration, id: NodeId) -> Option<DirectoryId> {
    configuration.contact(id)?.dir
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::raft::{Config, Entry, EntryId, HardState, Payload};
    use crate::storage::{Identity, Options, SimDisk, Storage};

    /// Node 5 after a restart without a snapshot or a `members` file. Its log has configurations of
    /// lineage 1 with these voters, whose directory ids equal their node ids.
    fn restarted(logged: &[&[NodeId]]) -> (Lineage, Raft) {
        let identity = Identity { cluster: "c".into(), node: 5, machine: "m".into() };
        let (storage, _) =
            Storage::open(Arc::new(SimDisk::new(1)), &identity, Options::default()).unwrap();
        let log = (1..).zip(logged).map(|(index, voters)| Entry {
            id: EntryId { term: 1, index },
            time_ms: 0,
            payload: Payload::Configuration(Configuration::of_voters(voters.to_vec()).into()),
        });
        let founders = Configuration::founding((1..=5).map(|id| (id, format!("n{id}:1"))));
        let hard_state = HardState { term: 1, vote: None };
        let raft = Raft::new(Config::new(5, founders, 1), hard_state, log.collect());
        (Lineage::of(&storage).unwrap(), raft)
    }

    fn request(from: NodeId, from_dir: DirectoryId) -> Envelope {
        Envelope { from, from_dir, to: 5, to_dir: None, term: 1, message: Message::TimeoutNow }
    }

    #[test]
    fn the_log_identifies_a_second_cluster_without_the_members_file() {
        let is_foreign = |logged: &[&[NodeId]], from, dir| {
            let (lineage, raft) = restarted(logged);
            lineage.is_foreign(&raft, &request(from, dir))
        };
        assert!(is_foreign(&[&[1, 2, 3, 4, 5]], 1, 11));
        assert!(is_foreign(&[&[3, 4, 5], &[4, 5]], 1, 11));
        assert!(is_foreign(&[&[1, 2, 3, 4], &[1, 2, 3, 4, 5]], 1, 11));
        // A later leader may replace the newest configuration, whether that names it or not.
        assert!(!is_foreign(&[&[1, 2, 3, 4, 5]], 1, 1));
        assert!(!is_foreign(&[&[2, 3, 4, 5]], 1, 1));
        // This directory is not a member yet.
        assert!(!is_foreign(&[], 1, 11));
        assert!(!is_foreign(&[&[1, 2, 3], &[1, 2, 3, 4]], 1, 11));
    }

    #[test]
    fn a_second_cluster_is_asserted_only_if_the_members_are_known_to_be_committed() {
        let (mut lineage, raft) = restarted(&[&[1, 2, 3, 4, 5]]);
        let advice = lineage.advice(&raft, &request(1, 11));
        assert!(advice.contains("restart this node"), "{advice}");
        lineage.stored_members = Some(Configuration::of_voters(1..=5));
        let advice = lineage.advice(&raft, &request(1, 11));
        assert!(advice.contains("node 1 has started empty"), "{advice}");
    }

    #[test]
    fn a_rejoined_leader_may_replace_an_uncommitted_configuration() {
        let is_foreign_after = |calls: &[(NodeId, DirectoryId, u64)]| {
            let (lineage, raft) = restarted(&[&[1, 2, 3, 4, 5]]);
            for &(id, dir, theirs) in calls {
                let call = Call { dir, lineage: theirs, is_founder: false };
                lineage.note_caller(id, call, &raft);
            }
            lineage.is_foreign(&raft, &request(1, 11))
        };
        assert!(!is_foreign_after(&[(1, 11, 1)]));
        assert!(!is_foreign_after(&[(1, 11, 8), (2, 2, 8)]));
        // A second cluster with a lineage, and survivors that do not belong to it.
        assert!(is_foreign_after(&[(1, 11, 8), (2, 22, 8), (3, 3, 1)]));
        assert!(is_foreign_after(&[(1, 11, 0), (2, 2, 0)]));
        assert!(is_foreign_after(&[(1, 1, 1)]));
    }

    #[test]
    fn a_sender_is_foreign_if_it_was_removed_or_has_another_data_directory() {
        let committed = Configuration::of_voters([4, 5]);
        let is_foreign = |own_dir, from, from_dir| {
            let me = MemberId { id: 5, dir: own_dir };
            is_foreign_to(&committed, me, &request(from, from_dir))
        };
        assert!(is_foreign(5, 4, 44));
        assert!(is_foreign(5, 1, 11), "a removed founder counts as a member");
        assert!(!is_foreign(5, 4, 4));
        // A node that is not a member yet is addressed by its id.
        assert!(!is_foreign(55, 1, 11));
    }
}
