//! How the state machine raises its cluster version and applies [`Maintenance`] commands.

use bytes::Bytes;

use super::Kv;
use crate::kv::api::command::Reply;
use crate::kv::api::maintenance::{Maintenance, Quota};
use crate::kv::api::transaction::Transacted;
use crate::kv::etcd;
use crate::kv::history::feed::Feed;
use crate::kv::policy::cluster_version;
use crate::kv::policy::limits::Limits;
use crate::kv::policy::quota::QuotaState;
use crate::kv::policy::required_version;
use crate::kv::replicated::audit;
use crate::kv::replicated::maintenance_state::MaintenanceState;
use crate::kv::sessions::Sessions;
use crate::machine::{At, ClockBounds, OutageCommands, StateMachine};
use crate::users::Principal;
use crate::wire::codec;

/// What a command does, if only nodes may submit it.
fn task_of_nodes(command: Maintenance) -> Option<&'static str> {
    match command {
        Maintenance::Fork { .. } | Maintenance::ShortFork { .. } => Some("start a new history"),
        Maintenance::MemoryLimit { .. } => Some("report a memory limit"),
        Maintenance::EvictionThreshold { .. } => Some("report its memory"),
        Maintenance::ReleaseHistory => Some("report a lack of space"),
        Maintenance::Clock { .. }
        | Maintenance::ClockBounds { .. }
        | Maintenance::EndOutage { .. }
        | Maintenance::IgnoreOutage => Some("set the clock"),
        Maintenance::Checkpoint
        | Maintenance::Quota(_)
        | Maintenance::HistorySize { .. }
        | Maintenance::Restore { .. } => None,
    }
}

impl Kv {
    pub(super) fn raise_to(&mut self, cluster_version: u32) -> Reply {
        if self.version < cluster_version::V10_OUTAGES
            && cluster_version >= cluster_version::V10_OUTAGES
            && let Some(offset_ms) = self.keyspace.clock.offset_ms
        {
            // Earlier outages have extended the TTLs, and stay uncounted.
            self.keyspace.change_outages(|outages| outages.note_bounds(offset_ms, None));
        }

        self.version = self.version.max(cluster_version);
        if cluster_version >= cluster_version::V8_ISOLATION {
            self.users.raise_to_v8();
        }
        if cluster_version >= cluster_version::V2_DETAILED {
            self.keyspace.db0.raise(self.last);
        }

        if cluster_version >= cluster_version::V3_MAINTENANCE {
            let state = self.maintenance.get_or_insert(MaintenanceState {
                checkpoint_ms: self.last.time_ms,
                ..MaintenanceState::default()
            });
            if cluster_version >= cluster_version::V4_QUOTA {
                state.quota.get_or_insert_default();
            }
        }
        if cluster_version >= cluster_version::V6_BUDGET {
            self.etcd.get_or_insert(etcd::State::new(self.last.index));
        }

        if cluster_version >= cluster_version::V7_DATABASES {
            self.keyspace.raise(self.version);
            let is_forked = self.index_offset() > 0;
            let etcd_since = self.etcd.map_or(0, |state| state.since);
            let details = self.keyspace.db0.details_mut();
            let known_after = details.history.forgotten().max(etcd_since);
            // No change has a revision before the history's first, so none of them can be missed.
            let is_whole = known_after == details.since && !is_forked;
            details.history.raise(self.last.time_ms, if is_whole { 0 } else { known_after });
            if cluster_version >= cluster_version::V8_ISOLATION {
                details.history.require_credit(self.last.time_ms, self.limits.history_bytes);
            }
        }

        self.follow_quota();
        Reply::Done
    }

    pub(super) fn maintain(&mut self, principal: Principal, command: Maintenance) -> Reply {
        let reply = self.execute_maintenance(principal, command);
        self.follow_quota();
        reply
    }

    /// The cluster's quota under these limits, unless `maxmemory` overrides it.
    pub(super) fn base_quota(&self, limits: &Limits) -> Option<u64> {
        self.maintenance?.quota?.bytes(limits, self.version)
    }

    /// Divides the cluster's quota again if it has changed.
    fn follow_quota(&mut self) {
        if self.version >= cluster_version::V8_ISOLATION {
            let bytes = self.base_quota(&self.limits);
            self.keyspace.follow_base_quota(bytes);
        }
    }

    fn execute_maintenance(&mut self, principal: Principal, command: Maintenance) -> Reply {
        let Some(state) = &mut self.maintenance else {
            return Reply::NotYet;
        };

        if principal != Principal::Node
            && let Some(task) = task_of_nodes(command)
        {
            return Reply::Denied(format!("only a node can {task}"));
        }
        if self.version < required_version::of_maintenance(command) {
            return Reply::NotYet;
        }

        match command {
            Maintenance::Fork { .. } | Maintenance::ShortFork { .. } => {
                let revision = command.revision(self.last.index);
                self.local.audited.push(audit::cluster_restore(self.last.index));
                state.offset += revision - self.last.index;
                state.imported = 0;
                self.last.index = revision;

                self.keyspace.fork(self.last);
                // The subscribers were clients of the old cluster.
                self.redis.subscribers = Default::default();
                self.local.feed = Feed::after(revision);
                // A session may have executed more in the discarded history than it remembers.
                self.sessions = Sessions::with_duplicates(self.sessions.duplicates());
                Reply::Done
            }
            Maintenance::Checkpoint => {
                if let Err(why) = self.users.allow_all(principal) {
                    return Reply::Denied(why);
                }
                state.checkpoint_ms = self.last.time_ms;
                self.local.checkpoint = Some(Box::new((self.last().index, self.snapshot())));
                self.empty_transaction()
            }
            Maintenance::Quota(setting) => {
                let before = self.quota_settings();
                let reply = self.set_quota(principal, setting);
                // This command has no session, so only its lack of effect marks a retry.
                if self.quota_settings() != before || matches!(reply, Reply::Denied(_)) {
                    let record = audit::quota(setting, principal, &self.users, &reply);
                    self.local.audited.push(record);
                }
                reply
            }
            Maintenance::MemoryLimit { bytes } => {
                let Some(quota) = &mut state.quota else {
                    return Reply::NotYet;
                };
                if bytes.unwrap_or(u64::MAX) > quota.memory.unwrap_or(u64::MAX) {
                    // The threshold describes smaller nodes, such as those of a restored backup.
                    state.eviction_threshold = None;
                }
                quota.memory = bytes;
                Reply::Done
            }
            Maintenance::ClockBounds { offset_ms, ceiling_ms, may_go_back, ends_outage } => {
                if ends_outage {
                    self.count_outage(offset_ms);
                }
                self.set_clock(offset_ms, Some(ceiling_ms), may_go_back)
            }
            Maintenance::Clock { offset_ms, may_go_back } => {
                self.set_clock(offset_ms, None, may_go_back)
            }
            Maintenance::EndOutage { offset_ms } => {
                self.count_outage(offset_ms);
                self.set_clock(offset_ms, None, false)
            }
            Maintenance::IgnoreOutage => {
                self.keyspace.change_outages(|outages| outages.ignore_next());
                Reply::Done
            }
            Maintenance::Restore { database, keys, revision } => {
                let reply = match self.users.allow_some_write(principal, database) {
                    Ok(()) => self.empty_transaction(),
                    Err(why) => Reply::Denied(why),
                };
                let record = audit::key_restore(keys, revision, principal, &self.users, &reply);
                self.local.audited.push(record);
                reply
            }
            Maintenance::EvictionThreshold { lower } => self.move_eviction_threshold(lower),
            Maintenance::ReleaseHistory => {
                self.keyspace.db0.details_mut().history.release(self.limits.history_bytes);
                Reply::Done
            }
            Maintenance::HistorySize { bytes } => {
                let before = self.limits.history_bytes;
                let reply = self.set_history_size(principal, bytes);
                if self.limits.history_bytes != before || matches!(reply, Reply::Denied(_)) {
                    let record = audit::history_size(bytes, principal, &self.users, &reply);
                    self.local.audited.push(record);
                }
                reply
            }
        }
    }

    /// The quota's setting, and the `maxmemory` that overrides it.
    fn quota_settings(&self) -> (Option<Quota>, Option<u64>) {
        let quota = self.maintenance.and_then(|state| state.quota);
        let maxmemory = self.keyspace.eviction.maxmemory;
        (quota.map(|quota| quota.setting), maxmemory)
    }

    fn set_quota(&mut self, principal: Principal, setting: Quota) -> Reply {
        let Some(quota) = self.maintenance.as_mut().and_then(|state| state.quota.as_mut()) else {
            return Reply::NotYet;
        };
        if let Err(why) = self.users.allow_all(principal) {
            return Reply::Denied(why);
        }

        let changed = QuotaState { setting, ..*quota };
        let bytes = changed.bytes(&self.limits, self.version);
        let result = self.keyspace.change_settings(|keyspace| {
            keyspace.set_base_quota(bytes);
            keyspace.eviction.maxmemory = None;
            keyspace.check_cluster_quota(bytes)
        });
        if let Err(why) = result {
            return Reply::Refused(why);
        }

        *quota = changed;
        self.empty_transaction()
    }

    /// The clock commands of this cluster version, if it counts outages.
    pub(super) fn outage_commands(&self) -> Option<OutageCommands> {
        let has_ceiling = self.version >= cluster_version::V11_BOUNDS;
        let set: fn(ClockBounds) -> Bytes = if has_ceiling {
            |ClockBounds { offset_ms, ceiling_ms, may_go_back, ends_outage }| {
                Maintenance::ClockBounds { offset_ms, ceiling_ms, may_go_back, ends_outage }
                    .by_node()
            }
        } else {
            |ClockBounds { offset_ms, may_go_back, ends_outage, .. }| {
                if ends_outage {
                    Maintenance::EndOutage { offset_ms }.by_node()
                } else {
                    Maintenance::Clock { offset_ms, may_go_back }.by_node()
                }
            }
        };
        let since = cluster_version::V10_OUTAGES;
        let ignore = || Maintenance::IgnoreOutage.by_node();
        (self.version >= since).then_some(OutageCommands { since, has_ceiling, set, ignore })
    }

    fn count_outage(&mut self, offset_ms: i64) {
        self.local.last_outage_ms =
            self.keyspace.change_outages(|outages| outages.count(offset_ms));
    }

    fn set_clock(&mut self, offset_ms: i64, ceiling_ms: Option<i64>, may_go_back: bool) -> Reply {
        self.keyspace.clock.set(offset_ms, may_go_back);
        if self.version >= cluster_version::V10_OUTAGES {
            self.keyspace.change_outages(|outages| outages.note_bounds(offset_ms, ceiling_ms));
        }
        Reply::Done
    }

    /// Answers the [`LATEST_TIME_QUERY`](crate::kv::api::administration::LATEST_TIME_QUERY).
    pub(super) fn latest_time(&self, now_ms: u64, principal: Principal) -> Reply {
        if let Err(why) = self.users.allow_any(principal) {
            return Reply::Denied(why);
        }
        let unix_ms = self.keyspace.latest_unix_ms(At { time_ms: now_ms, ..self.last });
        Reply::Value(Some(codec::to_bytes(&unix_ms.unwrap_or(0))))
    }

    /// The cluster time at which the next periodic checkpoint is due.
    pub(super) fn checkpoint_due(&self) -> Option<u64> {
        let interval = u64::try_from(self.local.verify_interval?.as_millis()).ok()?;
        self.maintenance?.checkpoint_ms.checked_add(interval)
    }

    pub(super) fn empty_transaction(&self) -> Reply {
        Reply::Transacted(Transacted {
            revision: self.last.index,
            held: true,
            outcomes: Vec::new(),
        })
    }
}
