//! Names in [`Status::gauges`](crate::wire::client::Status::gauges).

/// The checksum of the state that the data directory was restored with; 0 if it started empty.
pub const ORIGIN: &str = "origin";
/// The cluster's lineage, [shortened](shorten); 0 if the node knows none.
pub const LINEAGE: &str = "lineage";
/// Present while the members' addresses may be those of the cluster that the node was copied from.
pub(crate) const UNCONFIRMED: &str = "health_unconfirmed";
/// By how much the indexes in the status exceed those in the log.
pub const INDEX_OFFSET: &str = "index_offset";
/// The part of the index offset that restores and recoveries have added. It is absent below
/// cluster version 7, where nothing else adds to that offset.
pub(crate) const FORK_OFFSET: &str = "fork_offset";
/// After a restore or a recovery, the leader of the old cluster if that still runs; else 0.
pub const OLD_LEADER: &str = "old_leader";
/// The revision of the last checkpoint that the node has hashed; 0 if none.
pub const VERIFY_INDEX: &str = "verify_index";
/// The state digest at that checkpoint.
pub const VERIFY_DIGEST: &str = "verify_digest";
/// How long hashing it took, pauses included.
pub const VERIFY_MS: &str = "verify_ms";
/// How many members had another digest at that checkpoint.
pub const VERIFY_DIFFERING: &str = "verify_differing";
/// At how many checkpoints since the node's start a member had another digest.
pub const VERIFY_MISMATCHES: &str = "verify_mismatches";
/// 1 if the node has installed a snapshot since all members last had equal digests, else 0.
pub const VERIFY_COPIED: &str = "verify_copied";
/// The keys in database 0.
pub(crate) const KEYS: &str = "keys";
/// How many of those keys have a TTL.
pub(crate) const EXPIRING_KEYS: &str = "expiring_keys";
/// The mean of those TTLs.
pub(crate) const MEAN_TTL_MS: &str = "mean_ttl_ms";
/// The size of the keys and values in database 0.
pub(crate) const BYTES: &str = "bytes";
/// The client sessions in memory.
#[cfg(feature = "cli")]
pub(crate) const SESSIONS: &str = "sessions";
/// The changes in the watch history.
#[cfg(feature = "cli")]
pub(crate) const CHANGES: &str = "changes";
/// The size of those changes.
#[cfg(feature = "cli")]
pub(crate) const CHANGE_BYTES: &str = "change_bytes";
/// The revision of the last write.
pub(crate) const LAST_WRITE: &str = "last_write";
/// The cached Redis scripts.
pub(crate) const SCRIPTS: &str = "scripts";
/// How long a script may run while this node leads; 0 if it refuses scripts.
pub(crate) const SCRIPT_TIME_LIMIT_MS: &str = "script_time_limit_ms";
/// The bytes that count against the memory quota.
pub const USED_BYTES: &str = "used_bytes";
/// The memory quota; 0 if there is none.
pub const QUOTA_BYTES: &str = "quota_bytes";
/// The quota that the smallest member's memory allows; 0 if unknown.
pub const AUTOMATIC_QUOTA_BYTES: &str = "automatic_quota_bytes";
/// The usage above which caches evict because memory is short; 0 if there is none.
#[cfg(feature = "cli")]
pub(crate) const EVICTION_THRESHOLD_BYTES: &str = "eviction_threshold_bytes";
/// The size up to which the watch history grows.
pub const HISTORY_LIMIT_BYTES: &str = "history_limit_bytes";
/// The percentage of keys that the eviction policy can remove.
pub const EVICTABLE_PERCENT: &str = "evictable_percent";
/// How many keys were ever evicted.
pub const EVICTED_KEYS: &str = "evicted_keys";
/// The memory that this node may use; 0 if unknown.
pub const MEMORY_LIMIT_BYTES: &str = "memory_limit_bytes";
/// The resident memory of this node's process; 0 if unknown.
pub(crate) const RESIDENT_BYTES: &str = "resident_bytes";
/// 1 if that is near the limit despite a defragmentation, so that growing writes are refused.
pub(crate) const MEMORY_LOW: &str = "memory_low";
/// How many defragmentations this node has completed since its start.
pub(crate) const DEFRAGMENTATIONS: &str = "defragmentations";
/// The free disk space that this node keeps for snapshots and deletes.
pub const DISK_RESERVE_BYTES: &str = "disk_reserve_bytes";
/// 1 if compaction cannot restore that reserve, so that growing writes are refused; else 0.
pub const DISK_LOW: &str = "disk_low";
/// At the leader, the largest distance of a member's wall clock from the majority's; else 0.
pub const CLOCK_SKEW_MS: &str = "clock_skew_ms";
/// That member.
pub const CLOCK_SKEW_NODE: &str = "clock_skew_node";
/// The interval of scheduled backups. Absent, like the next two, if none are scheduled.
pub const BACKUP_INTERVAL_MS: &str = "backup_interval_ms";
/// The age of this node's newest scheduled backup, or of the one that replaces it if it was
/// moved away; absent if the directory has none.
pub const BACKUP_AGE_MS: &str = "backup_age_ms";
/// How many attempts at a scheduled backup have failed since the node's start.
pub const BACKUP_FAILURES: &str = "backup_failures";
/// How many backups in the directory are of an earlier cluster, if this one started empty. On a
/// node without a lineage, 1 if it refuses to found a cluster for that reason.
pub(crate) const EARLIER_BACKUPS: &str = "earlier_backups";
/// 1 if the directory has lost the backup or the log that the latest state needs; else absent.
pub(crate) const BACKUP_NEEDED: &str = "backup_needed";
/// 1 if one of the archive's gaps is its oldest log, deleted to save space; else absent.
pub(crate) const ARCHIVE_TRIMMED: &str = "archive_trimmed";
/// 1 if the archive has deleted log since the oldest scheduled backup to save space; else absent.
pub(crate) const ARCHIVE_SHORTENED: &str = "archive_shortened";
/// The time that the log archive covers without a gap. Absent, like the next three, if the log
/// is not archived.
pub(crate) const ARCHIVE_WINDOW_MS: &str = "archive_window_ms";
/// The time since the archive last held all committed entries.
pub(crate) const ARCHIVE_LAG_MS: &str = "archive_lag_ms";
/// How many parts of the log are missing from the archive.
pub(crate) const ARCHIVE_GAPS: &str = "archive_gaps";
/// The size of the archived log.
pub(crate) const ARCHIVE_BYTES: &str = "archive_bytes";
/// The node's release, as the number of a `Release`; absent before 0.10.0.
pub(crate) const RELEASE: &str = "raftkv_release";
/// The client connections, without those of members and reserved ones.
pub const CLIENTS: &str = "clients";
/// The limit on them.
pub const MAX_CLIENTS: &str = "max_clients";
/// The number of event loops.
pub(crate) const IO_THREADS: &str = "io_threads";
/// The microseconds that they have spent on work that only one of them can do at a time.
pub(crate) const SERIAL_US: &str = "io_serial_us";

/// The first 52 bits of a number, which JSON readers keep exact.
pub fn shorten(number: u64) -> u64 {
    number >> 12
}
