//! Which of a node's backups exist, and which of them are no longer needed.
//!
//! Backups are ordered by log position. The time in a name only breaks ties, because the clock may
//! have been wrong when the file was written, or may be wrong now.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::series::Series;
use crate::raft::Index;
use crate::storage::StorageError;
use crate::storage::archive::Base;

/// Extra backups are counted apart, so that repeated gaps cannot displace the scheduled ones.
const EXTRA_BACKUPS: usize = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Backup {
    pub path: PathBuf,
    /// The index and the cluster time of the backup's last entry.
    pub index: Index,
    pub cluster_ms: u64,
    /// The Unix time in the file's name.
    pub time_ms: u64,
    pub bytes: u64,
    /// False for an extra backup, which is in the archive's directory.
    pub is_scheduled: bool,
}

#[derive(Default)]
pub(super) struct Catalog {
    /// Oldest first.
    pub backups: Vec<Backup>,
    /// Why files with the name of a backup do not count.
    pub rejected: Vec<String>,
    /// Whether one of those files could not be read, and so may be intact.
    pub is_partial: bool,
}

impl Catalog {
    /// Lists the directory, and opens the files that are new or have another size. After an error
    /// the catalog is empty.
    pub fn refresh(&mut self, series: &Series, now_ms: u64) -> Result<(), String> {
        let known = std::mem::take(self).backups.into_iter();
        let mut known = BTreeMap::from_iter(known.map(|backup| (backup.path.clone(), backup)));
        let scheduled = series.files()?;
        // The archiver reports an archive that it cannot use. Scheduled backups go on without it.
        let extra = series.of_archive().files().unwrap_or_default();

        for (time_ms, path) in scheduled.into_iter().chain(extra) {
            let bytes = path.metadata().map_or(0, |metadata| metadata.len());
            if let Some(backup) = known.remove(&path).filter(|backup| backup.bytes == bytes) {
                self.backups.push(backup);
                continue;
            }

            match Base::open(&path) {
                Ok(base) => self.backups.push(Backup {
                    index: base.index(),
                    cluster_ms: base.info.meta.time_ms,
                    time_ms,
                    bytes,
                    is_scheduled: path.parent() == Some(series.directory()),
                    path,
                }),
                // The other thread has just deleted the file.
                Err(_) if matches!(path.try_exists(), Ok(false)) => {}
                Err(error) => {
                    self.is_partial |= matches!(error, StorageError::Io { .. });
                    self.rejected.push(error.to_string());
                }
            }
        }

        let order = |backup: &Backup| {
            (backup.index, backup.is_scheduled, backup.time_ms <= now_ms, backup.time_ms)
        };
        self.backups.sort_by_key(order);
        self.rejected.sort_unstable();
        Ok(())
    }

    pub fn scheduled(&self) -> impl DoubleEndedIterator<Item = &Backup> {
        self.backups.iter().filter(|backup| backup.is_scheduled)
    }

    pub fn extra(&self) -> impl DoubleEndedIterator<Item = &Backup> {
        self.backups.iter().filter(|backup| !backup.is_scheduled)
    }

    /// The backups to delete now that `new` is verified.
    pub fn obsolete(&self, new: &Backup, retention: Retention) -> Vec<&Backup> {
        let mut kept = Vec::from_iter(self.scheduled().filter(|backup| backup.index <= new.index));
        kept.sort_by_key(|backup| *backup == new);

        let mut obsolete = Vec::new();
        if new.is_scheduled && kept.len() > retention.keep {
            let surplus = kept.len() - retention.keep;
            obsolete.extend(kept.drain(..surplus - 1));
            let covered = Duration::from_millis(new.cluster_ms.saturating_sub(kept[1].cluster_ms));
            // A backup that only the wall clock has made due replaces its predecessor. Otherwise a
            // few starts with a wrong clock would delete the whole history.
            let position = if retention.is_early(covered) { kept.len() - 2 } else { 0 };
            obsolete.push(kept.remove(position));
        }

        let oldest = kept.first().map_or(0, |backup| backup.index);
        let extra = self.extra().rev().filter(|backup| backup.index <= new.index);
        for (newer, backup) in extra.enumerate() {
            if newer >= EXTRA_BACKUPS || backup.index <= oldest && retention.has_waited() {
                obsolete.push(backup);
            }
        }
        obsolete
    }
}

#[derive(Clone, Copy)]
pub(super) struct Retention {
    pub keep: usize,
    pub interval: Duration,
    /// The monotonic time since the previous scheduled backup, or else since the node's start.
    pub waited: Duration,
}

impl Retention {
    fn has_waited(self) -> bool {
        self.waited >= self.interval / 2
    }

    /// Whether neither the monotonic clock nor the log shows that the oldest backup has expired.
    /// `covered` is the cluster time that the other backups span.
    fn is_early(self, covered: Duration) -> bool {
        let planned = self.interval.saturating_mul(self.keep as u32 - 1);
        !self.has_waited() && covered.saturating_add(self.interval / 2) < planned
    }
}

#[cfg(test)]
pub(super) mod tests;
