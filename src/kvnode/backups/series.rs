//! One node's backups in a directory that may hold any other files.
//!
//! A file is named `CLUSTER-TIME-nodeID-LINEAGE.backup`. The lineage changes when a cluster is
//! founded again, restored or recovered. A cluster that has lost its data therefore starts a new
//! series, and never deletes the backups that still have that data.
//!
//! The node's log archive is the directory `CLUSTER-nodeID-LINEAGE.archive` beside them.
//!
//! If these plain names [may be another node's](super::owner), `@ADDRESS` precedes `-nodeID`.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use jiff::Timestamp;

use crate::raft::NodeId;
use crate::storage::cluster_of_backup;

/// The suffix of a file until it is complete and verified.
const UNFINISHED: &str = ".new";

/// How much of the cluster's name is in a file name.
const MAX_CLUSTER_CHARS: usize = 64;
/// A longer address is cut, and ends with its checksum.
const MAX_ADDRESS_CHARS: usize = 80;

/// Precedes the address. It is in no other part of a name.
pub(super) const AT: char = '@';

pub(super) const BACKUP: &str = ".backup";
pub(super) const ARCHIVE: &str = ".archive";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Series {
    directory: PathBuf,
    /// What precedes and follows the time in a file name.
    prefix: String,
    suffix: String,
}

impl Series {
    pub fn new(directory: &Path, cluster: &str, node: NodeId, lineage: u64) -> Self {
        let cluster = cluster.chars().take(MAX_CLUSTER_CHARS).map(portable);
        Self {
            directory: directory.into(),
            prefix: cluster.chain(['-']).collect(),
            suffix: format!("-node{node}-{lineage:013x}{BACKUP}"),
        }
    }

    /// This plain series, with the address in its names.
    pub fn at(&self, address: &str) -> Self {
        let mut name = String::from_iter(address.chars().take(MAX_ADDRESS_CHARS).map(portable));
        if address.len() > MAX_ADDRESS_CHARS {
            name += &format!("{:08x}", crc32c::crc32c(address.as_bytes()));
        }
        Self { suffix: format!("{AT}{name}{}", self.suffix), ..self.clone() }
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The extra backups in the directory of the log archive.
    pub fn of_archive(&self) -> Self {
        let cluster = &self.prefix[..self.prefix.len() - 1];
        let name = format!("{cluster}{}{ARCHIVE}", self.suffix.trim_end_matches(BACKUP));
        Self { directory: self.directory.join(name), ..self.clone() }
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

    /// The files that are named like a backup, with the times in their names.
    pub fn files(&self) -> Result<Vec<(u64, PathBuf)>, String> {
        let file = |name: &String| Some((self.time_of(name)?, self.directory.join(name)));
        Ok(self.names()?.iter().filter_map(file).collect())
    }

    /// How many backups another cluster with this name had written when this one was founded. Later
    /// ones are of a copy, such as a restore drill.
    pub fn count_earlier(&self, cluster: &str, founded_ms: u64) -> Result<u64, String> {
        let lineage = |name: &str| Some(name.rsplit_once('-')?.1.to_owned());
        let is_earlier = |name: &&String| {
            let rest = name.strip_prefix(&self.prefix).unwrap_or_default();
            let time = rest.split_once(['-', AT]).map(|(time, _)| time.parse::<Timestamp>());
            time.is_some_and(|parsed| {
                parsed.is_ok_and(|time| time.as_millisecond() <= founded_ms as i64)
            })
                && name.ends_with(BACKUP)
                && lineage(name) != lineage(&self.suffix)
                // Different names can have the same prefix.
                && cluster_of_backup(&self.directory.join(name)).is_ok_and(|owner| owner == cluster)
        };
        Ok(self.names()?.iter().filter(is_earlier).count() as u64)
    }

    /// A missing parent is an error, because it is probably a volume that is not mounted.
    pub fn create_directory(&self) -> Result<(), String> {
        match DirBuilder::new().mode(0o700).create(&self.directory) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                Err(failure("create", &self.directory, &error))
            }
            _ => Ok(()),
        }
    }

    /// Creates the directory, and deletes what an interrupted backup has left.
    pub fn prepare(&self) -> Result<(), String> {
        self.create_directory()?;
        self.delete_unfinished()
    }

    /// Deletes this node's unfinished backups, scheduled and extra.
    pub fn delete_unfinished(&self) -> Result<(), String> {
        // A scheduled backup does not depend on the archive's directory.
        let _ = self.of_archive().delete_unfinished_here();
        self.delete_unfinished_here()
    }

    fn delete_unfinished_here(&self) -> Result<(), String> {
        for name in self.names()? {
            let finished = name.strip_suffix(UNFINISHED);
            if finished.and_then(|name| self.time_of(name)).is_some() {
                delete(&self.directory.join(name))?;
            }
        }
        Ok(())
    }
}

fn portable(c: char) -> char {
    if c.is_ascii_alphanumeric() || c == '-' { c } else { '_' }
}

/// Succeeds if the file is gone already: both threads delete extra backups.
pub(super) fn delete(file: &Path) -> Result<(), String> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failure("delete", file, &error)),
        _ => Ok(()),
    }
}

/// The size so far of a backup in progress.
pub(super) fn written_bytes(file: &Path) -> u64 {
    let mut unfinished = file.as_os_str().to_owned();
    unfinished.push(UNFINISHED);
    let metadata = fs::metadata(unfinished).or_else(|_| fs::metadata(file));
    metadata.map_or(0, |metadata| metadata.len())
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
