//! Refuses peers of another history, and notices that this node has founded a second cluster.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Lineage;
use super::second_bootstrap::Call;
use crate::machine::StateMachine;
use crate::node::peers::handshake::HandshakeHandler;
use crate::node::peers::handshake_rules::{HelloVerdict, other_lineage, short};
use crate::node::shared::Shared;
use crate::raft::{DirectoryId, NodeId, Raft};
use crate::storage::QuarantineCause;
use crate::wire::client::{Answer, Ask};
use crate::wire::handshake::{Caller, Founding, Hello, PeerHello, PeerWelcome, Welcome};
use crate::wire::members::MembersReport;
use crate::wire::replica::describe_origin;

/// How long a peer may take to report its members.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Begins the refusal of a founder with another origin, in all versions.
const OTHER_DATA: &str = "the nodes have different initial data";

/// Implements [`Shared::judge_hello`].
pub fn judge_hello<S: StateMachine>(
    shared: &Shared<S>,
    handshake: &HandshakeHandler,
    hello: &Hello,
) -> HelloVerdict {
    let lineage = &shared.lineage;
    let (verdict, claimant) = shared.with_raft(|raft| {
        let mut verdict = handshake.judge(hello, raft);
        if let HelloVerdict::Answered(Welcome::Peer(probed)) = &mut verdict {
            probed.lineage = lineage.id_to_join(raft);
        }

        let Caller::Peer(peer) = &hello.caller else {
            return (verdict, None);
        };
        if matches!(verdict, HelloVerdict::Peer { .. }) {
            lineage.note_hello(peer, raft);
            if let Some(reason) = lineage.objection(peer, handshake.witnessed(peer.from), raft) {
                verdict = HelloVerdict::Answered(Welcome::Refused(reason));
            }
        }

        // A peer that expects another data directory here is refused. But this node may have lost
        // that directory and founded a second cluster, so `check_claimant` asks the peer.
        let claims = hello.cluster == shared.config.cluster && is_claimed(peer, raft);
        (verdict, claims.then(|| shared.config.dials(peer.from, &peer.address)))
    });

    if let (HelloVerdict::Peer { .. }, Caller::Peer(peer)) = (&verdict, &hello.caller) {
        shared.membership.note_call(peer.from, &peer.address);
    }
    if claimant.is_some() {
        *lineage.claimant.lock() = claimant;
        shared.verification.wake();
    }
    verdict
}

/// Asks the last peer that expected another data directory here for its members, and stops this
/// node if it belongs to that cluster. Blocks, so the event loop leaves it to the verifier.
pub(super) fn check_claimant<S: StateMachine>(shared: &Shared<S>) {
    let lineage = &shared.lineage;
    let Some(address) = lineage.claimant.lock().take() else {
        return;
    };
    let Ok(Answer::Members(report)) = shared.transport().ask(&address, &Ask::Members, TIMEOUT)
    else {
        return;
    };

    // A restore or a recovery replaces the old cluster on purpose, so this node does not stop.
    if shared.with_raft(|raft| lineage.is_replacement(raft)) {
        return note_old_cluster(shared, &report, &address);
    }

    if let Some(dir) = shared.with_raft(|raft| dir_in_larger_cluster(&report, raft)) {
        let evidence = format!(
            "node {} founded a new cluster on it, but node {} at {address} has this node as a \
             member of a larger cluster ({}), with the data directory {}",
            shared.config.id,
            report.id,
            report.configuration.configuration,
            short(dir),
        );
        shared.stop(lineage.quarantine(QuarantineCause::SecondCluster, &evidence));
    }
}

/// Reports that the cluster which this one replaces has a leader. This node goes on: only the
/// operator knows whether the restore was the mistake, or leaving the old nodes running.
fn note_old_cluster<S: StateMachine>(shared: &Shared<S>, report: &MembersReport, address: &str) {
    let lineage = &shared.lineage;
    let now = shared.uptime();
    let ours = shared.with_raft(|raft| lineage.id(raft));
    let is_another = ours != 0 && ours != report.configuration.configuration.lineage();
    let Some(leader) = report.leader.filter(|_| is_another) else {
        return;
    };

    if lineage.old_leader(now).is_none() {
        log::error!(
            "two clusters accept writes: this one was restored or recovered, but node {} at \
             {address} is in the old one, which node {leader} leads. Stop one of the clusters",
            report.id
        );
    }
    *lineage.old_leader.lock() = Some((leader, now));
}

impl Lineage {
    fn note_hello(&self, peer: &PeerHello, raft: &Raft) {
        let call = Call {
            dir: peer.dir,
            lineage: peer.lineage,
            is_founder: peer.admitted || Founding::unpack(peer.founding).founders != 0,
        };
        self.note_caller(peer.from, call, raft);

        if Founding::unpack(peer.founding).origin != self.checksum() {
            return;
        }
        if peer.lineage != 0 {
            self.origin_lineage.store(peer.lineage, Ordering::SeqCst);
        } else if raft.configuration().configuration.contact(peer.from).is_some() {
            self.of_same_origin.lock().insert(peer.from, peer.dir);
        }
    }

    /// Learns the lineage from a founder that called before it had one, and does not call again. A
    /// welcome has no origin, so its data directory identifies the founder.
    pub fn note_welcome(&self, welcome: &PeerWelcome) {
        let is_same = self.of_same_origin.lock().get(&welcome.id) == Some(&welcome.dir);
        if is_same && welcome.lineage != 0 {
            self.origin_lineage.store(welcome.lineage, Ordering::SeqCst);
        }
    }

    /// Keeps an empty founder from founding a cluster while another founder has restored data. The
    /// empty nodes could be a quorum, and would report every key as missing.
    pub fn note_refusal(&self, handshake: &HandshakeHandler, peer: NodeId, why: &str) {
        if self.checksum() == 0 && why.starts_with(OTHER_DATA) {
            handshake.note_objection(peer);
        }
    }

    /// Why a peer is refused, if it is. `witnessed` is the data directory with which this node
    /// first met the peer's id as a founder.
    fn objection(
        &self,
        peer: &PeerHello,
        witnessed: Option<DirectoryId>,
        raft: &Raft,
    ) -> Option<String> {
        let id = raft.id();
        let from = peer.from;
        let lineage = self.id(raft);
        if let Some(reason) = other_lineage(peer, id, lineage) {
            return Some(reason);
        }

        // A configuration names a directory only after these checks. Nodes that joined later have
        // no origin, so founders must not be compared with them.
        let recorded = recorded_dir(raft, from);
        if recorded == Some(peer.dir) || peer.lineage != 0 && peer.to_dir.is_some() {
            return None;
        }

        let ours = self.checksum();
        let theirs = Founding::unpack(peer.founding);
        let is_founding = raft.configuration().index == 0;
        let is_peer_founding = theirs.founders != 0;
        // An empty directory is safe in any cluster that exists: it receives the state from there.
        // An admitted founder may have a log, even if it started empty.
        let is_at_risk = is_founding && (ours != 0 || raft.is_admitted())
            || is_peer_founding && (theirs.origin != 0 || peer.admitted);
        if is_at_risk && ours != theirs.origin {
            return Some(format!(
                "{OTHER_DATA}: node {id} {}, node {from} {}. To restore a \
                 cluster, stop all of its nodes and restore the same backup on each. To bring one \
                 node back into a running cluster, start it on an empty data directory",
                describe_origin(ours),
                describe_origin(theirs.origin),
            ));
        }

        // Two restores of one backup have the same origin, and different histories.
        let is_same_backup = ours != 0 && ours == theirs.origin;
        if is_same_backup && recorded.or(witnessed).is_none() && may_be_another_restore(peer, raft)
        {
            return Some(format!(
                "nodes {id} and {from} did not meet while their cluster was founded, so they may \
                 belong to two restores of one backup. A founder that started late joins by \
                 itself. If a node stays outside, start it on an empty data directory"
            ));
        }

        let is_replaced = recorded.or(witnessed).is_some_and(|known| known != peer.dir);
        ((is_peer_founding && theirs.origin != 0 || is_same_backup && peer.admitted) && is_replaced)
            .then(|| {
                format!(
                    "node {from} was restored again, while node {id} still belongs to an earlier \
                 restore of that backup. To restore a cluster, stop all of its nodes and restore \
                 the same backup on each. To bring one node back into a running cluster, start it \
                 on an empty data directory"
                )
            })
    }

    /// Whether a restore or a recovery made this cluster, to replace another one on purpose.
    fn is_replacement(&self, raft: &Raft) -> bool {
        self.origin.is_some() || raft.configuration().configuration.is_made_anew()
    }
}

/// Whether the peer expects another data directory here, while this node has founded a cluster.
fn is_claimed(peer: &PeerHello, raft: &Raft) -> bool {
    let me = raft.member();
    let is_another = peer.to_dir.is_some_and(|dir| dir != me.dir);
    peer.to == me.id && is_another && raft.is_admitted()
}

/// Whether a peer with the same origin, which this node has never met, may have another history.
///
/// With five or more founders, each of two restores can leave out one node, and those two look like
/// late founders to each other. A restored cluster logs its members before any command, so two
/// nodes without a logged configuration have the same state. Once one of them has it, a late
/// founder comes in by a membership change, which checks that its state is untouched.
fn may_be_another_restore(peer: &PeerHello, raft: &Raft) -> bool {
    let logged = raft.configuration();
    // The peer knows this directory from its log, or has accepted it by these rules.
    if peer.to_dir.is_some() {
        return false;
    }

    if logged.index == 0 {
        return Founding::unpack(peer.founding).founders == 0;
    }
    // The welcome tells a node that is not admitted to join, if a configuration is committed.
    let will_join = !peer.admitted && raft.committed_configuration().index > 0;
    !will_join && peer.lineage != logged.configuration.lineage()
}

/// The data directory that the newest configuration has for a node.
fn recorded_dir(raft: &Raft, id: NodeId) -> Option<DirectoryId> {
    raft.configuration().configuration.contact(id)?.dir
}

/// The data directory that another, larger cluster has for this node.
///
/// That cluster has to have a leader, unless this node is alone. Otherwise one forgotten node of a
/// dismantled cluster could stop all nodes of its successor.
fn dir_in_larger_cluster(report: &MembersReport, raft: &Raft) -> Option<DirectoryId> {
    let (theirs, ours) = (&report.configuration.configuration, &raft.configuration().configuration);
    let size = ours.contacts().count();
    let is_larger = theirs.lineage() != ours.lineage() && theirs.contacts().count() > size;
    let is_live = report.leader == Some(report.id);
    let dir = theirs.contact(raft.id())?.dir?;
    (is_larger && (size == 1 || is_live) && dir != raft.member().dir).then_some(dir)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::raft::{Config, Configuration, Entry, EntryId, HardState, Payload};
    use crate::storage::{Identity, Options, Origin, SimDisk, Storage};

    fn lineage(checksum: u32) -> Lineage {
        let identity = Identity { cluster: "c".into(), node: 1, machine: "m".into() };
        let (storage, _) =
            Storage::open(Arc::new(SimDisk::new(1)), &identity, Options::default()).unwrap();
        Lineage {
            origin: (checksum != 0).then_some(Origin { index: 1, checksum }),
            ..Lineage::of(&storage).unwrap()
        }
    }

    fn core(admitted: bool, log: Vec<Entry>) -> Raft {
        let founders = Configuration::founding((1..=5).map(|id| (id, format!("n{id}:1"))));
        let config = Config { admitted, ..Config::new(1, founders, 1) };
        Raft::new(config, HardState { term: 1, vote: None }, log)
    }

    fn peer(origin: u32, founds: bool, admitted: bool) -> PeerHello {
        PeerHello {
            from: 5,
            to: 1,
            machine: "m".into(),
            dir: 55,
            to_dir: None,
            address: "n5:1".into(),
            lineage: 0,
            configuration: 0,
            founding: Founding::pack(origin, founds.into()),
            admitted,
        }
    }

    #[test]
    fn a_founder_from_another_restore_of_the_same_backup_is_refused() {
        let raft = core(true, Vec::new());
        let refuses = |origin, witnessed| {
            lineage(origin).objection(&peer(origin, true, false), witnessed, &raft).is_some()
        };
        assert!(refuses(7, Some(54)), "two restores mix");
        assert!(!refuses(7, Some(55)) && !refuses(7, None));
        assert!(!refuses(0, Some(54)), "a wiped founder cannot rejoin");
    }

    #[test]
    fn an_admitted_founder_of_an_old_cluster_does_not_count_as_empty() {
        let members = Entry {
            id: EntryId { term: 1, index: 1 },
            time_ms: 0,
            payload: Payload::Configuration(Configuration::of_voters(1..=4).into()),
        };
        let restored = core(true, vec![members]);
        for admitted in [false, true] {
            let by_new = lineage(7).objection(&peer(0, true, admitted), None, &restored);
            let by_old =
                lineage(0).objection(&peer(7, false, true), None, &core(admitted, Vec::new()));
            assert_eq!(
                [by_new.is_some(), by_old.is_some()],
                [admitted; 2],
                "an old log counts as empty"
            );
        }
    }
}
