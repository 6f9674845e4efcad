//! A node's data directory: write-ahead log, snapshots, term and vote.
//!
//! [`Node::start`](crate::node::Node::start) manages the directory by itself. Use this module to
//! run a node on another disk, or to handle its errors.
//!
//! - [`Disk`] and [`DiskFile`] are the file operations that a node needs.
//! - [`RealDisk`] implements them on the file system.
//! - [`SimDisk`] implements them in memory. It simulates power failures ([`Outcome`]) and failed
//!   reads ([`Unreadable`]).
//! - [`StorageError`] says why a directory cannot be opened or written.
//!
//! An acknowledged write survives a crash. At the next start, a torn last record is cut off, but a
//! damaged log is left unchanged and the node does not start. After a failed write or sync, the
//! node writes nothing more; only a full disk that was noticed before the write is retried.
//!
//! [`node::offline`](crate::node::offline) recovers, backs up and restores a directory.

// One thread, the log writer, owns a `Storage` and passes it the writes of the Raft core, one
// after the other. Each write is durable when `Storage::write` returns.
//
// | module | what is in it | its files in the directory |
// | --- | --- | --- |
// | `log/` | writes, replays and cuts the log | `log-` and a number |
// | `snapshot/` | writes, receives and reads snapshots | `snapshot-`, an index and a term |
// | `voter/` | node identity, hard state and bootstrap admission | `identity`, `vote`, `peers`, `members`, `origin`, `quarantine` |
// | `disk/` | reads and writes any disk, real or simulated | `lock` |
// | `store.rs` | opens the directory and orders its writes | |
// | `recovery.rs` | chooses the snapshot to start from, and fits the log to it | |
// | `backup.rs` | makes backups, and data directories from backups | |
// | `pipe.rs` | sends and receives backups through pipes | |
// | `archive/` | writes and reads the log archive in a backup directory | `archive` |
// | `stored_state.rs` | reads the snapshots and the log, also of a running or damaged node | |
// | `apply_marker.rs` | records the entry on which a node dies | `applying` |
// | `clean_stop.rs` | records the end of the log for the next start | `stopped` |
// | `wall_clock.rs` | maps cluster time to the wall clock | `clock` |
// | `address_setting.rs` | remembers the node's address settings | `address`, `cluster` |
// | `layout.rs` | which names are the node's; refuses nested data directories | |
// | `repair/` | replaces a directory after damage or quorum loss | |
// | `scrub.rs` | reads the files of a running node again, and verifies them | |
// | `inspection.rs` | reports what a directory holds, for `kvnode inspect` | |
// | `block.rs` | the format of the small files, and of the heads of segments and snapshots | |
// | `options.rs` | the settings of the storage | |
// | `error.rs` | the errors, each with advice for the operator | |
//
// The format of each file is specified at the top of the source file that writes it. A file whose
// name ends in `.new` is either incomplete or a spare for the log's next segment; the next start
// removes it. A snapshot that is found damaged is renamed, so that its name ends in `.damaged`,
// and is never removed. A read that fails is not damage: nothing is changed because of it.
//
// # Invariants
//
// 1. **After any crash, recovery finds a log that the node once had.** Each write of the Raft core
//    becomes one record, appended to the records that are there. If the log already has an entry
//    at the index of the record's first entry, the record's entries replace the log's from that
//    index on; recovery reads the records in order and replaces in the same way. A record is valid
//    entirely or not at all. See `log/mod.rs`.
// 2. **An acknowledged write survives a crash; a write without an acknowledgement may survive.**
//    The second is safe either way, because other nodes rely only on what was acknowledged. Term
//    and vote are durable before the entries of the same write, so no entry on disk is of a later
//    term than the node's.
// 3. **A torn record is cut off; damage is not.** A record is written only when all earlier
//    records are durable. So only the last record can be torn, and a torn record was never
//    acknowledged. A record counts as torn only if one of its sectors was never written: see
//    `torn_bytes` in `log/segment.rs`. The operator is told of each cut. If the log is damaged,
//    recovery changes nothing and the node does not start.
// 4. **After the first write or sync that fails, the storage writes nothing more.** It is unknown
//    what the disk holds after such a failure, and a later sync that succeeds proves nothing. The
//    exception is a disk that is found full while space is allocated for a record: no record was
//    touched, so the same write is retried when there is space. A failed sync is never retried,
//    whatever its reason. The last process may have ended after such a failure, so a start does
//    not trust that what it can read is on the disk: it writes the log's last record and the vote
//    file once more, and syncs them.
// 5. **The log fits the snapshot from which the node starts.** A snapshot is durable under its own
//    name before the log changes on account of it. The log changes in one of two ways: the entries
//    that the snapshot covers are removed, or the log *is reset*, which means that all of its
//    entries are discarded and the next entry is the one after the snapshot's last. A crash
//    between snapshot and change leaves a log that is longer than needed, or a log that does not
//    fit the snapshot and that recovery resets. `recovery.rs` says why both are safe, and when an
//    older snapshot can replace a damaged one.
// 6. **A directory belongs to one node.** The segments and the files `identity`, `vote` and
//    `peers` name that node. A snapshot names only the cluster and the state machine, because
//    nodes send snapshots to each other.
//
// # Undetectable faults
//
// - The disk loses synced sectors of the last record and returns what was there before. Recovery
//   takes such a record for a torn one and cuts it off.
// - The first sector of the last record is changed in two places: in the record's header, and in
//   the number at the sector's end that tells that the sector was written (its *mark*, see
//   `log/sectors.rs`). Recovery takes such a record for one that was never written.
// - The directory is replaced by an older copy of itself.

pub(crate) mod address_setting;
mod apply_marker;
#[cfg(feature = "cli")]
pub(crate) mod archive;
mod backup;
mod block;
mod clean_stop;
mod disk;
mod error;
mod inspection;
mod layout;
mod log;
mod options;
mod pipe;
mod recovery;
mod repair;
mod scrub;
mod snapshot;
mod store;
mod stored_state;
#[cfg(test)]
mod tests;
mod voter;
mod wall_clock;

pub(crate) use apply_marker::{ApplyMark, ApplyMarker};
#[cfg(feature = "cli")]
pub(crate) use backup::{Received, open_verified, read_preface, write_partial};
#[cfg(feature = "cli")]
pub(crate) use backup::{Source, check_restorable, cluster_of_backup, foreign_snapshot};
pub(crate) use backup::{check_target, write_backup, write_backup_for};
pub(crate) use clean_stop::CleanStop;
#[cfg(feature = "cli")]
pub(crate) use disk::temporary::{check_space, unlinked_file};
pub use disk::{Disk, DiskFile, Outcome, RealDisk, SimDisk, Unreadable};
pub use error::StorageError;
pub(crate) use layout::HeldIdentity;
pub(crate) use log::{Abridger, OldEntries};
#[cfg(feature = "cli")]
pub(crate) use pipe::{Pipe, names_stream};
#[cfg(feature = "cli")]
pub(crate) use repair::overwriting;
#[cfg(feature = "cli")]
pub(crate) use snapshot::padding::padding;
pub use voter::QuarantineCause;
#[cfg(feature = "cli")]
pub(crate) use wall_clock::UnixMs;
pub(crate) use wall_clock::WallClock;

pub(crate) use {
    backup::check_absent,
    inspection::{CommandValidator, InspectedCommand},
    inspection::{identity_of, inspect_with, origin_of, quarantine_of},
    log::{ObsoleteSegments, Shortage, Spares},
    repair::{finish_interrupted, finish_recovery, interrupted_recovery},
    scrub::{DamagedPart, Scrubbed},
    snapshot::{Sealed, SnapshotReader, SnapshotWriter},
    voter::{Quarantine, Quarantined, WitnessFacts, may_witness},
};

// For the node, the programs, the tests and the simulator.
unstable! {
    use {
        backup::{back_up, gather, open_backup, restore},
        disk::ReadOnlyDisk,
        inspection::Inspection,
        options::Options,
        repair::{DamagedDir, Recovery, Survivor},
        scrub::Scrub,
        snapshot::{Incoming, SnapshotInfo, Snapshots},
        store::{Recovered, Storage},
        stored_state::StoredState,
        voter::{AddressBook, Identity, Origin, Peers, welcomes_needed},
    };
}
#[cfg(any(test, feature = "unstable"))]
pub use {backup::restore_in, inspection::inspect, repair::finish_replacement};

/// As `buffer.resize(len, 0)`, which takes several function calls per byte in an unoptimised build.
fn resize_zeroed(buffer: &mut Vec<u8>, len: usize) {
    static ZEROS: [u8; 4096] = [0; 4096];
    buffer.truncate(len);
    buffer.reserve(len - buffer.len());
    while buffer.len() < len {
        buffer.extend_from_slice(&ZEROS[..ZEROS.len().min(len - buffer.len())]);
    }
}
