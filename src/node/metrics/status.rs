//! The status of a node, as clients get it.

use crate::machine::StateMachine;
use crate::node::membership::state::list_of;
use crate::node::shared::Hub;
use crate::wire::client::{AccessStatus, Status};

impl<S: StateMachine> Hub<S> {
    /// The address of the leader that this node follows and still hears. A removed node, or a
    /// learner that is cut off, remembers its last leader for ever, and that leader may be gone.
    pub(crate) fn leader_elsewhere(&self) -> Option<String> {
        let replica = self.replica();
        let raft = replica.raft();
        let leader = raft.leader().filter(|_| raft.hears_leader());
        drop(replica);
        self.address_of(leader.filter(|leader| *leader != self.config.id)?)
    }

    /// The node's status at present.
    pub fn status(&self) -> Status {
        let gauges = self.execution.gauges();
        let stages = self.stages.lately();
        let (history, verification) = (&self.files.history, self.verification.gauges());
        let replica = self.replica();
        let raft = replica.raft();
        // Read under the replica's lock: when the replica says that no snapshot is pending, the one
        // that was taken must be seen here.
        let newest = self.files.snapshots.newest();
        let sending = raft.snapshots_sending().into_iter();
        let sending = sending.map(|(to, received, snapshot)| (to, received, snapshot.bytes));
        let committed = raft.committed_configuration();
        let configuration = &committed.configuration;
        let learners = configuration.contacts();
        let learners = learners.filter(|member| !configuration.counts(member));
        Status {
            id: self.config.id,
            cluster: self.config.cluster.clone(),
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
            log_bytes: self.files.log_bytes(),
            snapshot_index: history
                .to_client(newest.as_ref().map_or(0, |info| info.meta.last.index)),
            snapshot_bytes: newest.as_ref().map_or(0, |info| info.bytes),
            snapshot_age_ms: (newest.as_ref()).map_or(0, |info| self.files.snapshots.age_ms(info)),
            sending: sending.collect(),
            level: replica.level(),
            newest_level: raft.newest_level(),
            uptime_ms: u64::try_from(self.uptime().as_millis()).unwrap_or(u64::MAX),
            gauges: gauges
                .into_iter()
                .chain([("watches", self.watching.count())])
                .chain(history.gauges(raft))
                .chain(verification)
                .map(|(name, value)| (name.to_string(), value))
                .collect(),
            snapshot_pending: replica.snapshot_pending(),
            snapshot_written: match replica.snapshot_pending() {
                true => self.files.snapshots.written(),
                false => 0,
            },
            stages,
            access: AccessStatus {
                is_open: self.is_open(),
                certificate_left_s: self.config.tls.as_ref().and_then(|tls| tls.left_s()),
            },
            disk: (self.files).disk_status(replica.write_ticks().saturating_mul(raft.tick_ms())),
        }
    }
}
