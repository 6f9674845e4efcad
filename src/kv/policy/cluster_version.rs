//! Cluster versions: which commands all replicas can execute.

/// Keys and values.
pub(in crate::kv) const V1_PLAIN: u32 = 1;

/// Also versions, transactions, expiry, leases and the latest changes.
pub(in crate::kv) const V2_DETAILED: u32 = 2;

/// Also forks and checkpoints.
pub(in crate::kv) const V3_MAINTENANCE: u32 = 3;

/// Also the quota. Keys and leases expire in the order of their deadlines, and at the pace of
/// writes.
pub(in crate::kv) const V4_QUOTA: u32 = 4;

/// Also Redis requests, with collections and databases.
pub(crate) const V5_REDIS: u32 = 5;

/// Also the [budget](crate::kv::policy::budget) of work and memory, the commands marked `SINCE_V6`,
/// eviction, the backup permission, and [etcd requests](crate::kv::etcd).
pub(crate) const V6_BUDGET: u32 = 6;

/// Also [grants and quotas of single databases](crate::kv::api::administration), compactions per
/// user, keys for tokens, an exact `WATCH`, renewals of leases during a script, and a larger
/// automatic quota.
pub(crate) const V7_DATABASES: u32 = 7;

/// Also keeps applications apart: in their quotas, their channels and their use of the history.
pub(crate) const V8_ISOLATION: u32 = 8;

/// Also corrects results of Redis commands: `RESTORE` takes payloads of newer servers, scripts that
/// write get distinct times, and mass deletions need less memory.
pub(crate) const V9_CORRECTIONS: u32 = 9;

/// Also lets TTLs run on through outages, hides and expires overdue keys for native clients,
/// flushes a database in one step, and erases the history that a compaction names.
pub(crate) const V10_OUTAGES: u32 = 10;

/// Also logs an upper bound of the time, from which outages count, refuses or completes reads
/// whose replies would look whole, and limits users.
pub(crate) const V11_BOUNDS: u32 = 11;

/// The lowest cluster version at which a node serves clients. Lower ones occur in old logs and
/// snapshots, and at the start of every log.
pub(in crate::kv) const OLDEST_SERVED: u32 = V9_CORRECTIONS;

/// The highest cluster version that this release supports.
pub(in crate::kv) const NEWEST: u32 = V11_BOUNDS;

/// The variant number of [`CommandOf::Execute`](crate::kv::CommandOf::Execute).
pub(in crate::kv) const EXECUTE: u32 = 3;
