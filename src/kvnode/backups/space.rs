//! How much of its volume the archive may use. [`plan`] is a pure function, and has all the rules.
//!
//! Space goes, in this order, to:
//!
//! 1. the node, if its data directory is on the volume;
//! 2. the scheduled backups, which the archive never deletes;
//! 3. the *current* files, which restore the latest state: the log after the newest backup, and
//!    that backup if it is an extra one;
//! 4. room for the next backup of each node;
//! 5. the *history*: all older log files and extra backups.
//!
//! A node therefore uses the room of its next backup until that backup is due.

/// A reader holds one file in memory.
const MAX_FILE_BYTES: u64 = 16 << 20;
pub(super) const MIN_FILE_BYTES: u64 = 64 << 10;

/// The state of this node's next backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum NextBackup {
    #[default]
    NotDue,
    /// It is being written, or has just failed for lack of space.
    Due,
    /// It keeps failing for lack of space.
    Blocked,
}

/// A volume as one node sees it. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Volume {
    pub free: u64,
    /// The node's disk reserve, or 0 if its data directory is on another volume.
    pub reserve: u64,
    /// How many other nodes of the cluster use the directory.
    pub other_nodes: u64,
    /// What the next backup has yet to write, by estimate.
    pub backup: u64,
    pub next_backup: NextBackup,
    /// `--backup-archive-size`.
    pub limit: u64,
    /// All log files.
    pub log: u64,
    /// The log files after the newest backup.
    pub tail: u64,
    pub current: u64,
    pub history: u64,
    /// The entries that wait to be written.
    pub pending: u64,
    /// Whether entries after the newest backup are missing.
    pub has_gap: bool,
}

/// What the archiver does. It deletes the oldest files first, so the history before the rest.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    /// The bytes of log above the limit.
    pub excess_log: u64,
    /// The bytes to delete now.
    pub delete: u64,
    /// The bytes to delete if the shortage lasts. Another program may fill the volume for a moment,
    /// and entries that the node has compacted cannot be archived again.
    pub delete_if_lasting: u64,
    /// Whether the pending entries fit after the deletion.
    pub may_append: bool,
    /// Whether an extra backup is needed, and fits after the deletion.
    pub wants_backup: bool,
    /// Whether the node's own files leave so little room that it should compact them.
    pub wants_compaction: bool,
    /// The size of a log file, which is the unit of deletion.
    pub file_bytes: u64,
}

pub(super) fn plan(volume: Volume) -> Plan {
    let lack = |wanted: u64| wanted.saturating_sub(volume.free);
    let held = volume.current + volume.history;

    // The free space that each use needs. A backup stops at 1.5 reserves, so the node's margin is
    // lower: a backup that fails must not cost the current files.
    let for_node = volume.reserve + volume.reserve / 4;
    let for_backup = volume.reserve + volume.reserve / 2 + volume.backup;
    // Another node cannot ask this one to make room for its backup.
    let for_others = volume.backup * volume.other_nodes.min(1);
    let for_extra = for_backup + for_others;
    let for_entries = for_node + for_others + volume.pending;

    // An extra backup turns the current files into history. It is wanted when the tail has half of
    // its room, unless it would free much less than it writes.
    let is_worthwhile = volume.current >= volume.backup && volume.tail > volume.backup / 8;
    let is_crowded = lack(for_extra + volume.tail + volume.pending) > volume.history;
    let is_long = volume.tail > volume.limit / 2 || is_worthwhile && is_crowded;
    let wants_backup = (volume.has_gap || is_long) && lack(for_extra) <= volume.history;
    // Nothing is deleted for a backup that would not fit anyway.
    let is_due = volume.next_backup != NextBackup::NotDue && lack(for_backup) <= held;
    let for_append = if wants_backup {
        for_extra + volume.pending
    } else if is_due {
        for_backup + volume.pending
    } else {
        for_entries
    };

    let required =
        if is_due && volume.next_backup == NextBackup::Blocked { for_backup } else { for_node };
    // The other nodes append the same entries, and the node's own files can grow quickly.
    let wanted = (for_append + volume.other_nodes * volume.pending).max(2 * volume.reserve);
    let delete = lack(wanted).min(volume.history).max(lack(required).min(held));

    let is_stuck = volume.pending > 0 && lack(for_entries) > volume.history;
    let lasting = if is_stuck && lack(for_extra + volume.pending) <= held {
        // Only a new backup in place of the current files lets the archive continue.
        held
    } else {
        // Each archive leaves a seventh of its history free, which divides a shared volume evenly.
        let ample = 2 * volume.reserve + (1 + volume.other_nodes) * volume.backup;
        (lack(ample + volume.history / 7) * 7).div_ceil(8).min(volume.history)
    };

    let room = (volume.free + held).saturating_sub(for_node);
    Plan {
        excess_log: (volume.log + volume.pending).saturating_sub(volume.limit),
        delete,
        delete_if_lasting: lasting.max(delete),
        may_append: lack(for_append) <= delete,
        wants_backup,
        wants_compaction: volume.reserve > 0
            && lack(for_extra + volume.reserve / 4 + volume.pending) > held,
        file_bytes: (room / 16).min(volume.limit / 8).clamp(MIN_FILE_BYTES, MAX_FILE_BYTES),
    }
}

#[cfg(test)]
mod tests;
