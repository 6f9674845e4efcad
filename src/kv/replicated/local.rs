//! The part of the store that is not replicated.

use std::sync::Arc;
use std::time::Duration;

use super::Kv;
use crate::audit::Record;
use crate::kv::history::feed::Feed;
use crate::kv::history::query::Events;
use crate::kv::policy::budget::MAX_WORK;
use crate::kv::snapshot::Snapshot;
use crate::kv::store::defragment::Cursor;

/// No snapshot or digest includes these fields, and they may differ between replicas. Applying a
/// command may write them. If its effect or its reply depended on them, replicas would diverge.
#[derive(Clone)]
pub(super) struct Local {
    /// The log index from which the offset of revisions is known to be the current one.
    pub offset_since: u64,
    /// By how much the last end of an outage has shortened TTLs, for the operator's log.
    pub last_outage_ms: u64,
    /// Recent notices, for this node's subscribers and blocked clients.
    pub feed: Feed,
    /// [`Events::before_compaction`], and the cluster time at which it is freed.
    pub before_compaction: Option<(Arc<Events>, u64)>,
    /// A buffer for the notices of one command.
    pub notices: Vec<u8>,
    /// The audit records of the last command, until the node takes them.
    pub audited: Vec<Record>,
    /// The database and the place of the next step of a defragmentation.
    pub defragmented: (u8, Cursor),
    /// A setting of this replica, which counts while it leads.
    pub script_time_limit: Option<Duration>,
    /// A setting of this replica, which counts while it leads.
    pub verify_interval: Option<Duration>,
    /// A setting of this replica.
    pub memory_limit: Option<u64>,
    /// The work of the budget. Commands do depend on it, so only tests may change it.
    pub max_work: u64,
    /// The store calls this function before it runs a Redis write, script or local read. Tests
    /// block in the function to simulate a slow request. The default does nothing.
    pub redis_hook: fn(&[u8]),
    /// The latest checkpoint with its log index, until the node takes it.
    pub checkpoint: Option<Box<(u64, Snapshot)>>,
}

impl Default for Local {
    fn default() -> Self {
        Self {
            offset_since: 0,
            last_outage_ms: 0,
            feed: Feed::default(),
            before_compaction: None,
            notices: Vec::new(),
            audited: Vec::new(),
            defragmented: Default::default(),
            script_time_limit: Some(Kv::SCRIPT_TIME_LIMIT),
            verify_interval: Some(Kv::VERIFY_INTERVAL),
            memory_limit: None,
            max_work: MAX_WORK,
            redis_hook: |_| {},
            checkpoint: None,
        }
    }
}

impl Local {
    /// Copies the settings, which survive when a snapshot replaces the state.
    pub fn settings_only(&self) -> Self {
        Self {
            script_time_limit: self.script_time_limit,
            verify_interval: self.verify_interval,
            memory_limit: self.memory_limit,
            max_work: self.max_work,
            redis_hook: self.redis_hook,
            ..Self::default()
        }
    }
}
