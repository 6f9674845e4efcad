//! Builds the node's reports about itself.

use super::survey;
use crate::machine::StateMachine;
use crate::net::Overview;
use crate::node::auth::access;
use crate::node::replica::resources::Space;
use crate::node::shared::Shared;
use crate::raft::Raft;
use crate::wire::client::{AccessStatus, Status};
use crate::wire::handshake::{PeerWelcome, Standing};
use crate::wire::replica::gauge;
use crate::wire::replica::release::Release;

/// The address of another node that leads and is still heard. A removed node or a partitioned
/// learner remembers its last leader indefinitely.
pub(crate) fn leader_elsewhere<S: StateMachine>(shared: &Shared<S>) -> Option<String> {
    let replica = shared.replica();
    let raft = replica.raft();
    let leader = raft.leader().filter(|_| raft.hears_leader());
    drop(replica);
    shared.membership.address_of(leader.filter(|leader| *leader != shared.config.id)?)
}

/// Implements [`Shared::status`].
pub fn status<S: StateMachine>(shared: &Shared<S>) -> Status {
    Status { stages: shared.stages.recent(), ..without_stages(shared) }
}

/// Summing up the histograms of the stages takes longer than all the rest.
pub(crate) fn without_stages<S: StateMachine>(shared: &Shared<S>) -> Status {
    let backups = *shared.backup_status.lock();
    let lineage = &shared.lineage;
    let verification = shared.verification.gauges();
    let health = shared.membership.health.lock().clone();
    let addresses = shared.membership.address_gauges();

    let replica = shared.replica();
    let raft = replica.raft();
    // Both are read under the replica lock. If read earlier, the gauges could miss an entry that
    // the status reports as applied, and `newest` a snapshot that is no longer pending.
    let gauges = shared.execution.gauges();
    let newest = shared.files.snapshots.newest();
    let sending = raft.snapshots_sending().into_iter();
    let sending = sending.map(|(to, received, snapshot)| (to, received, snapshot.bytes));
    let committed = raft.committed_configuration();
    let configuration = &committed.configuration;
    let learners = configuration.contacts();
    let learners = learners.filter(|member| !configuration.counts(member));

    Status {
        id: shared.config.id,
        cluster: shared.config.cluster.clone(),
        role: raft.role(),
        term: raft.term(),
        leader: raft.leader(),
        members: shared.membership.addresses(committed),
        learners: learners.map(|member| member.id).collect(),
        active: raft.heard(),
        commit: lineage.to_client(raft.commit()),
        applied: lineage.to_client(raft.applied_index()),
        last_index: lineage.to_client(raft.last().index),
        first_index: lineage.to_client(raft.first_index()),
        log_bytes: shared.files.log_bytes(),
        snapshot_index: lineage.revision_at(newest.as_ref().map_or(0, |info| info.meta.last.index)),
        snapshot_bytes: newest.as_ref().map_or(0, |info| info.bytes),
        snapshot_age_ms: newest.as_ref().map_or(0, |info| shared.files.snapshots.age_ms(info)),
        sending: sending.collect(),
        cluster_version: replica.cluster_version(),
        max_version: raft.max_version(),
        uptime_ms: u64::try_from(shared.uptime().as_millis()).unwrap_or(u64::MAX),
        gauges: gauges
            .into_iter()
            .chain(backups.into_iter().flat_map(|backups| backups.gauges()))
            .chain([("watches", shared.watches.count())])
            .chain(lineage.gauges(raft, shared.uptime()))
            .chain(replica.clock_gauges())
            .chain(shared.counters.last_trial.gauge())
            .chain([
                (gauge::DISK_RESERVE_BYTES, shared.files.reserve_bytes()),
                (gauge::DISK_LOW, (replica.own_space() == Space::Low).into()),
                (gauge::RESIDENT_BYTES, replica.resident()),
                (gauge::MEMORY_LOW, (replica.memory_space() == Space::NoMemory).into()),
                (gauge::DEFRAGMENTATIONS, replica.defragmentations()),
                (gauge::RELEASE, Release::own().0),
            ])
            .map(|(name, value)| (name.to_string(), value))
            .chain(verification)
            .chain(survey::gauges(shared, raft, health.as_ref()))
            .chain(addresses)
            .collect(),
        snapshot_pending: replica.snapshot_pending(),
        snapshot_written: if replica.snapshot_pending() {
            shared.files.snapshots.written()
        } else {
            0
        },
        stages: Vec::new(),
        access: AccessStatus {
            is_open: access::is_open(shared),
            certificate_left_s: shared.config.tls.as_ref().and_then(|tls| tls.left_s()),
        },
        disk: shared.files.disk_status(replica.write_ticks().saturating_mul(raft.tick_ms())),
    }
}

/// The data for metrics and the web page.
pub(crate) fn overview<S: StateMachine>(shared: &Shared<S>, clients: usize) -> Overview {
    let mut totals = shared.counters.totals();
    shared.stages.add_totals(&mut totals);
    let status = status(shared);
    let members = shared.members_report();
    Overview {
        status,
        members,
        durable: shared.with_raft(Raft::durable_index),
        totals,
        clients,
        waiting: shared.replica().waiting(),
    }
}

/// Implements [`Shared::introduction`].
pub fn introduction<S: StateMachine>(shared: &Shared<S>, standing: Standing) -> PeerWelcome {
    let replica = shared.replica();
    let raft = replica.raft();
    let is_empty = raft.last().index == 0 && raft.newest_snapshot().is_none();
    PeerWelcome {
        cluster: shared.config.cluster.clone(),
        id: shared.config.id,
        machine: shared.identity.clone(),
        max_version: raft.max_version(),
        dir: raft.member().dir,
        lineage: shared.lineage.id_to_join(raft),
        is_blank: is_empty && !raft.is_admitted(),
        standing,
    }
}
