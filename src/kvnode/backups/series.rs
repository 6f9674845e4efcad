//! One node's backups in a directory that may hold any other files.
//!
//! A file is named `CLUSTER-TIME-nodeID-LINEAGE.backup`. The lineage changes when a cluster is
//! founded again, restored or recovered. A cluster that has lost its data therefore starts a new
//! series, and never deletes the backups that still have that data.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use jiff::Timestamp;

use crate::raft::NodeId;
use crate::storage::{cluster_of_backup, open_backup};

/// The suffix of a file until it is complete and verified.
const UNFINISHED: &str = ".new";

/// How much of the cluster's name is in a file name.
const MAX_CLUSTER_CHARS: usize = 64;

pub(super) struct Series {
    directory: PathBuf,
    /// What precedes and follows the time in a file name.
    prefix: String,
    suffix: String,
}

impl Series {
    pub fn new(directory: &Path, cluster: &str, node: NodeId, lineage: u64) -> Self {
        let portable = |c: char| match c {
            'a'..='z' | 'A'..='Z' | '0'..='9' | '-' => c,
            _ => '_',
        };
        let cluster = cluster.chars().take(MAX_CLUSTER_CHARS).map(portable);
        Self {
            directory: directory.into(),
            prefix: cluster.chain(['-']).collect(),
            suffix: format!("-node{node}-{lineage:013x}.backup"),
        }
    }

    pub fn path(&self, time_ms: u64) -> PathBuf {
        self.directory.join(self.name(time_ms))
    }

    fn name(&self, time_ms: u64) -> String {
        let time = Timestamp::from_millisecond(time_ms as i64).unwrap_or(Timestamp::MAX);
        let time = time.strftime("%Y%m%dT%H%M%SZ");
        format!("{}{time}{}", self.prefix, self.suffix)
    }

    /// The inverse of [`name`](Self::name); `None` for any other name.
    fn time_of(&self, name: &str) -> Option<u64> {
        let time = name.strip_prefix(&self.prefix)?;
        let time: Timestamp = time.strip_suffix(&self.suffix)?.parse().ok()?;
        let time_ms = u64::try_from(time.as_millisecond()).ok()?;
        (self.name(time_ms) == name).then_some(time_ms)
    }

    /// The names of the regular files in the directory.
    fn names(&self) -> Result<Vec<String>, String> {
        let cannot_read = |error| failure("read", &self.directory, &error);
        let entries = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(cannot_read)?,
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(cannot_read)?;
            if entry.file_type().is_ok_and(|kind| kind.is_file()) {
                names.extend(entry.file_name().into_string());
            }
        }
        Ok(names)
    }

    /// The times of the backups up to `until_ms`, oldest first. A later time comes from a wrong
    /// clock. Such a file, or a truncated one, must not delay or displace a good backup.
    pub fn list(&self, until_ms: u64) -> Result<Vec<u64>, String> {
        let names = self.names()?;
        let mut times: Vec<u64> = names.iter().filter_map(|it| self.time_of(it)).collect();
        times.retain(|time| *time <= until_ms && self.is_readable(*time));
        times.sort_unstable();
        Ok(times)
    }

    /// How many backups are of another cluster with this name.
    pub fn count_earlier(&self, cluster: &str) -> Result<u64, String> {
        let lineage = |name: &str| Some(name.rsplit_once('-')?.1.to_owned());
        let is_earlier = |name: &&String| {
            let rest = name.strip_prefix(&self.prefix).unwrap_or_default();
            let time = rest.split_once("-node").map(|it| it.0.parse::<Timestamp>());
            time.is_some_and(|it| it.is_ok())
                && name.ends_with(".backup")
                && lineage(name) != lineage(&self.suffix)
                // Different names can have the same prefix.
                && cluster_of_backup(&self.directory.join(name)).is_ok_and(|it| it == cluster)
        };
        Ok(self.names()?.iter().filter(is_earlier).count() as u64)
    }

    /// Checks the header and the footer of a backup.
    fn is_readable(&self, time_ms: u64) -> bool {
        open_backup(&self.path(time_ms))
            .inspect_err(|error| log::warn!("a file does not count as a backup: {error}"))
            .is_ok()
    }

    /// Creates the directory, and deletes what an interrupted backup has left. A missing parent is
    /// an error, because it is probably a volume that is not mounted.
    pub fn prepare(&self) -> Result<(), String> {
        if let Err(error) = DirBuilder::new().mode(0o700).create(&self.directory)
            && error.kind() != ErrorKind::AlreadyExists
        {
            return Err(failure("create", &self.directory, &error));
        }
        for name in self.names()? {
            let finished = name.strip_suffix(UNFINISHED);
            if finished.and_then(|name| self.time_of(name)).is_some() {
                delete(&self.directory.join(name))?;
            }
        }
        Ok(())
    }

    /// Keeps the last `keep` backups up to the one of `newest_ms`.
    pub fn delete_oldest(&self, keep: usize, newest_ms: u64) -> Result<(), String> {
        let times = self.list(newest_ms)?;
        let mut result = Ok(());
        for time in &times[..times.len().saturating_sub(keep)] {
            // One file that cannot be deleted must not make the others pile up.
            result = result.and(delete(&self.path(*time)));
        }
        result
    }
}

fn delete(file: &Path) -> Result<(), String> {
    fs::remove_file(file).map_err(|error| failure("delete", file, &error))
}

pub(super) fn failure(action: &str, path: &Path, error: &io::Error) -> String {
    let advice = match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            ". Make room for one backup more than --backup-keep"
        }
        ErrorKind::ReadOnlyFilesystem => ". Under systemd, add the directory to ReadWritePaths",
        ErrorKind::PermissionDenied => ". Give the directory to the node's user",
        ErrorKind::NotFound => ". Check that its volume is mounted",
        _ => "",
    };
    format!("cannot {action} {}: {error}{advice}", path.display())
}

#[cfg(test)]
mod tests;
