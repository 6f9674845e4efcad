//! The status of a node, as clients get it.

use crate::machine::StateMachine;
use crate::net::Overview;
use crate::node::auth::access;
use crate::node::membership::state::list_of;
use crate::node::shared::Hub;
use crate::raft::Raft;
use crate::wire::client::{AccessStatus, Status};
use crate::wire::handshake::{PeerWelcome, Standing};

/// The address of the leader that this node follows and still hears. A removed node, or a
/// learner that is cut off, remembers its last leader for ever, and that leader may be gone.
pub(crate) fn leader_elsewhere<S: StateMachine>(hub: &Hub<S>) -> Option<String> {
    let replica = hub.replica();
    let raft = replica.raft();
    let leader = raft.leader().filter(|_| raft.hears_leader());
    drop(replica);
    hub.membership
        .address_of(leader.filter(|leader| *leader != hub.config.id)?)
}

/// Implements [`Shared::status`].
pub fn status<S: StateMachine>(hub: &Hub<S>) -> Status {
    let gauges = hub.execution.gauges();
    let stages = hub.stages.lately();
    let (history, verification) = (&hub.history, hub.verification.gauges());
    let replica = hub.replica();
    let raft = replica.raft();
    // Read under the replica's lock: when the replica says that no snapshot is pending, the one
    // that was taken must be seen here.
    let newest = hub.files.snapshots.newest();
    let sending = raft.snapshots_sending().into_iter();
    let sending = sending.map(|(to, received, snapshot)| (to, received, snapshot.bytes));
    let committed = raft.committed_configuration();
    let configuration = &committed.configuration;
    let learners = configuration.contacts();
    let learners = learners.filter(|member| !configuration.counts(member));
    Status {
        id: hub.config.id,
        cluster: hub.config.cluster.clone(),
        role: raft.role(),
        term: raft.term(),
        leader: raft.leader(),
        members: list_of(committed).members,
        learners: learners.map(|member| member.id).collect(),
        active: raft.active(),
        commit: history.to_client(raft.commit()),
        applied: history.to_client(raft.applied_index()),
        last_index: history.to_client(raft.last().index),
        first_index: history.to_client(raft.first_index()),
        log_bytes: hub.files.log_bytes(),
        snapshot_index: history.to_client(newest.as_ref().map_or(0, |info| info.meta.last.index)),
        snapshot_bytes: newest.as_ref().map_or(0, |info| info.bytes),
        snapshot_age_ms: (newest.as_ref()).map_or(0, |info| hub.files.snapshots.age_ms(info)),
        sending: sending.collect(),
        level: replica.level(),
        newest_level: raft.newest_level(),
        uptime_ms: u64::try_from(hub.uptime().as_millis()).unwrap_or(u64::MAX),
        gauges: gauges
            .into_iter()
            .chain([("watches", hub.watching.count())])
            .chain(history.gauges(raft))
            .chain(verification)
            .map(|(name, value)| (name.to_string(), value))
            .collect(),
        snapshot_pending: replica.snapshot_pending(),
        snapshot_written: match replica.snapshot_pending() {
            true => hub.files.snapshots.written(),
            false => 0,
        },
        stages,
        access: AccessStatus {
            is_open: access::is_open(hub),
            certificate_left_s: hub.config.tls.as_ref().and_then(|tls| tls.left_s()),
        },
        disk: (hub.files).disk_status(replica.write_ticks().saturating_mul(raft.tick_ms())),
    }
}

/// All that the node shows of itself, with so many clients.
pub(crate) fn overview<S: StateMachine>(hub: &Hub<S>, clients: usize) -> Overview {
    let mut totals = hub.tally.totals();
    hub.stages.add_totals(&mut totals);
    let status = status(hub);
    let members = hub.replica().members_report();
    Overview {
        status,
        members,
        durable: hub.with_raft(Raft::durable_index),
        totals,
        clients,
        waiting: hub.replica().waiting(),
    }
}

/// Implements [`Shared::introduction`].
pub fn introduction<S: StateMachine>(hub: &Hub<S>, standing: Standing) -> PeerWelcome {
    let replica = hub.replica();
    let raft = replica.raft();
    let is_empty = raft.last().index == 0 && raft.newest_snapshot().is_none();
    PeerWelcome {
        cluster: hub.config.cluster.clone(),
        id: hub.config.id,
        machine: hub.identity.clone(),
        level: raft.newest_level(),
        folder: raft.member().folder,
        lineage: hub.history.lineage_to_join(raft),
        is_blank: is_empty && !raft.is_admitted(),
        standing,
    }
}
