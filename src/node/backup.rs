//! Writes a backup from a running node's memory, for the scheduled backups of `kvnode`.
//!
//! It does not take a snapshot. That would need space in the data directory, and would discard the
//! log that point-in-time recovery reads.

use std::cell::Cell;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use super::Handle;
use super::auth::confirmation::Stale;
use super::auth::confirmer::confirm;
use super::runtime::memory::resident_bytes;
use super::runtime::sync::{self, bounded};
use super::snapshot::throttle::{Pace, Throttled};
use crate::machine::StateMachine;
use crate::net::ConfirmTimeout;
use crate::storage::{Identity, SnapshotInfo, StorageError, write_backup};
use crate::wire::replica::gauge;

/// How often a backup checks the node's memory. A check takes a third as long as a burst of writes.
const BURSTS_PER_CHECK: u64 = 64;

/// How long a backup waits for a leader, and for the node to catch up with it.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error("{0}, so its data may be out of date")]
    Stale(#[from] Stale),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// What a node's status reports about its scheduled backups.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BackupStatus {
    pub interval_ms: u64,
    /// The Unix time of the newest backup.
    pub newest_ms: Option<u64>,
    pub failures: u64,
}

impl BackupStatus {
    pub(super) fn gauges(self, now_ms: u64) -> Vec<(&'static str, u64)> {
        let mut gauges = vec![
            (gauge::BACKUP_INTERVAL_MS, self.interval_ms),
            (gauge::BACKUP_FAILURES, self.failures),
        ];
        if let Some(newest_ms) = self.newest_ms {
            gauges.push((gauge::BACKUP_AGE_MS, now_ms.saturating_sub(newest_ms)));
        }
        gauges
    }
}

impl<S: StateMachine> Handle<S> {
    /// Writes and verifies a backup with every write that was acknowledged before this call. A
    /// failure leaves no file. The calling thread keeps a low priority afterwards.
    pub(crate) fn back_up(&self, file: &Path) -> Result<SnapshotInfo, BackupError> {
        let shared = &*self.shared;
        sync::lower_priority();
        self.confirm_current()?;
        let is_on_data_disk = file.parent().and_then(device) == device(&shared.config.data);
        let members = |index| shared.with_raft(|raft| raft.configuration_at(index).cloned());
        let copy = shared.execution.copy(members).ok_or(Stale::Lagging)?;
        let identity = Identity {
            cluster: shared.config.cluster.clone(),
            node: shared.config.id,
            machine: shared.identity.clone(),
        };
        let check = || {
            if shared.is_stopping() {
                Err(io::Error::other(Stale::Stopping))
            } else if is_on_data_disk && self.is_near_disk_reserve() {
                Err(io::Error::other(
                    "the data directory is on the same disk, and needs the remaining space",
                ))
            } else {
                Ok(())
            }
        };
        let memory_limit = self.status().gauge(gauge::MEMORY_LIMIT_BYTES).unwrap_or(0);
        // No quota leaves room for two copies of the state. A snapshot takes precedence, because
        // writes wait for it.
        let bursts = Cell::new(0_u64);
        let is_short_of_memory = || {
            if !bursts
                .replace(bursts.get() + 1)
                .is_multiple_of(BURSTS_PER_CHECK)
            {
                return false;
            }
            let is_beside_snapshot = shared.replica().snapshot_pending();
            is_beside_snapshot && is_near_memory_limit(resident_bytes(), memory_limit)
        };
        let (has_yielded, resident) = (Cell::new(false), shared.replica().resident());
        let own_pace = || Pace::under(shared.replica().copy_pressure(resident));
        // The copy retains every value that is overwritten meanwhile, so the backup is not
        // throttled under heavy writes, and frees the copy before the sync and the verification.
        let pace = || match check().map(|()| own_pace()) {
            Err(_) => Pace::GiveUp,
            Ok(pace) if pace == Pace::GiveUp || is_short_of_memory() => {
                has_yielded.set(true);
                Pace::GiveUp
            }
            Ok(_) if shared.replica().snapshot_is_late() => Pace::Hurry,
            Ok(pace) => pace,
        };
        let info = write_backup(file, &identity, copy.meta, |out| {
            let mut out = Throttled::new(out, shared.clock(), pace);
            let written = S::write_snapshot(&copy.state, &mut out);
            drop(copy.state);
            if has_yielded.get() {
                return Err(io::Error::other(
                    "the node needs its remaining memory. If this repeats, lower the quota or \
                     use a faster directory",
                ));
            }
            check().and(written)
        });
        Ok(info?)
    }

    /// Waits until this node has applied all that a quorum has committed by now.
    fn confirm_current(&self) -> Result<(), Stale> {
        let (sender, confirmed) = bounded(1);
        let timeout = ConfirmTimeout::AcrossElections(CONFIRM_TIMEOUT);
        confirm(&self.shared, timeout, move |result| {
            // Sending fails only if the receiver has given up.
            let _ = sender.try_send(result);
        });
        let result = confirmed.recv_timeout(2 * CONFIRM_TIMEOUT);
        result.unwrap_or(Err(Stale::NoAnswer))
    }

    /// At the reserve itself the node would refuse writes, so a backup stops well before it.
    fn is_near_disk_reserve(&self) -> bool {
        let files = &self.shared.files;
        let needed = files.reserve_bytes().saturating_mul(3) / 2;
        let free = files.snapshots.free_bytes();
        free.is_some_and(|free| free < needed)
    }

    pub(crate) fn set_backup_status(&self, status: BackupStatus) {
        *self.shared.backup_status.lock() = Some(status);
    }

    /// The wall clock, in Unix milliseconds.
    pub(crate) fn now_ms(&self) -> u64 {
        self.shared.files.snapshots.now_ms()
    }
}

fn device(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|metadata| metadata.dev())
}

/// Whether less than an eighth of `limit` bytes is left. A limit of 0 is unknown.
fn is_near_memory_limit(resident: Option<u64>, limit: u64) -> bool {
    limit > 0 && resident.is_some_and(|bytes| bytes > limit - limit / 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_short_in_the_last_eighth_of_a_known_limit() {
        let resident = Some(7 << 20);
        assert!(!is_near_memory_limit(resident, 8 << 20));
        assert!(is_near_memory_limit(resident, (8 << 20) - 1024));
        assert!(!is_near_memory_limit(resident, 0));
        assert!(!is_near_memory_limit(None, 1));
    }
}
