//! Tracks the snapshots that followers and backup clients are copying. Their files stay although
//! there are two newer snapshots, or a slow copy would never end.

use super::SnapshotInfo;
use crate::raft::{EntryId, Index};

/// How long a file stays after a client has read a piece of it: long enough for the next piece,
/// also over a slow network.
const LENT_MS: u64 = 60_000;

/// How many files clients can keep from being removed.
const MAX_BACKUPS: usize = 3;

#[derive(Default)]
pub(super) struct Loans {
    /// The snapshots that are being sent to followers, at most one for each.
    transfers: Vec<EntryId>,
    backups: Vec<Backup>,
}

/// A snapshot that clients copy piece by piece.
struct Backup {
    info: SnapshotInfo,
    /// When the latest piece was read, and whether that was the end of the file.
    read_ms: u64,
    is_complete: bool,
}

impl Loans {
    pub fn set_transfers(&mut self, sending: Vec<EntryId>) {
        self.transfers = sending;
    }

    /// Stops keeping files older than `newest` for followers. Returns whether there were any.
    pub fn end_transfers_before(&mut self, newest: EntryId) -> bool {
        let before = self.transfers.len();
        self.transfers.retain(|last| last.index >= newest.index);
        self.transfers.len() < before
    }

    /// The snapshot up to `index`, if a client is copying it.
    pub fn backup_of(&mut self, index: Index, now_ms: u64) -> Option<SnapshotInfo> {
        self.expire(now_ms);
        let mut infos = self.backups.iter().map(|backup| &backup.info);
        infos.find(|info| info.meta.last.index == index).cloned()
    }

    /// Records that a client reads a piece. A completely read file stays for a retry of its last
    /// piece, but only until the backup of another snapshot begins.
    pub fn note_backup(&mut self, info: &SnapshotInfo, is_complete: bool, now_ms: u64) {
        let begins = self.backups.iter().all(|backup| backup.info != *info);
        self.backups.retain(|backup| backup.info != *info && !(begins && backup.is_complete));
        // Beyond the limit a client can still read, but newer snapshots may remove its file.
        if self.backups.len() < MAX_BACKUPS {
            self.backups.push(Backup { info: info.clone(), read_ms: now_ms, is_complete });
        }
    }

    /// The last entries of the snapshots whose files must stay.
    pub fn in_use(&mut self, now_ms: u64) -> Vec<EntryId> {
        self.expire(now_ms);
        let backups = self.backups.iter().map(|backup| backup.info.meta.last);
        backups.chain(self.transfers.iter().copied()).collect()
    }

    fn expire(&mut self, now_ms: u64) {
        self.backups.retain(|backup| now_ms.saturating_sub(backup.read_ms) < LENT_MS);
    }
}
