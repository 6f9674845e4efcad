//! Which files in a backup directory belong to one history, and may complete each other.
//!
//! Normally these are the files of one lineage. But a cluster of copied data directories keeps its
//! original's lineage, and commits other entries: a replay of both would give a state that never
//! existed. So if one node has files under several addresses, their contents must show a move.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::series::{ARCHIVE, AT, BACKUP};
use crate::raft::{EntryId, Index, NodeId};
use crate::storage::archive::{Archive, Base};
use crate::storage::{Disk, ReadOnlyDisk};

/// The files that all nodes of one cluster have written since it was founded or restored.
#[derive(Default)]
pub(in crate::kvnode) struct Lineage {
    pub backups: Vec<PathBuf>,
    /// The directories of the log archives.
    pub archives: Vec<PathBuf>,
}

impl Lineage {
    /// The lineages in a backup directory, with their numbers, which copies share. Empty for any
    /// other directory.
    pub fn all_in(directory: &Path) -> Vec<(String, Self)> {
        let series = Vec::from_iter(series_in(directory));
        let mut all = Vec::new();
        for series in series.chunk_by(|(one, _), (other, _)| one.lineage == other.lineage) {
            let number = &series[0].0.lineage;
            all.extend(histories(series).into_iter().map(|files| (number.clone(), files)));
        }
        all
    }

    /// The lineage that has this archive.
    pub(super) fn with_archive(archive: &Path) -> Option<(String, Self)> {
        let mut all = Self::all_in(archive.parent()?).into_iter();
        all.find(|(_, lineage)| lineage.archives.iter().any(|path| path == archive))
    }

    /// Whether the path is named like the directory of an archive.
    pub fn is_archive(path: &Path) -> bool {
        Name::of(path, ARCHIVE).is_some()
    }

    /// The archives, for reading.
    pub fn disks(&self) -> impl Iterator<Item = Arc<dyn Disk>> {
        self.archives.iter().map(|path| Arc::new(ReadOnlyDisk::new(path)) as _)
    }

    pub(super) fn open(&self) -> Archive {
        Archive::open(&self.backups, self.disks())
    }

    fn union<'a>(parts: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut all = Self::default();
        for part in parts {
            all.backups.extend_from_slice(&part.backups);
            all.archives.extend_from_slice(&part.archives);
        }
        all.backups.sort_unstable();
        all
    }
}

/// What a file's name says about its series.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    lineage: String,
    node: NodeId,
    /// Empty in a plain name.
    address: String,
}

impl Name {
    fn of(path: &Path, extension: &str) -> Option<Self> {
        let stem = path.file_name()?.to_str()?.strip_suffix(extension)?;
        let (start, end) = stem.rsplit_once("-node")?;
        let (node, lineage) = end.split_once('-')?;
        let address = start.split_once(AT).map_or("", |(_, address)| address);
        let name =
            Self { lineage: lineage.into(), node: node.parse().ok()?, address: address.into() };
        (lineage.len() >= 13 && u64::from_str_radix(lineage, 16).is_ok()).then_some(name)
    }
}

fn paths_in(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn series_in(directory: &Path) -> BTreeMap<Name, Lineage> {
    let mut all = BTreeMap::<Name, Lineage>::new();
    for path in paths_in(directory) {
        if let Some(name) = Name::of(&path, BACKUP) {
            all.entry(name).or_default().backups.push(path);
        } else if let Some(name) = Name::of(&path, ARCHIVE) {
            let is_own = |file: &PathBuf| {
                Name::of(file, BACKUP).is_some_and(|other| other.lineage == name.lineage)
            };
            let extra = Vec::from_iter(paths_in(&path).filter(is_own));
            let series = all.entry(name).or_default();
            series.backups.extend(extra);
            series.archives.push(path);
        }
    }
    all
}

/// How many other archives of its lineage are beside this one. Opens no file.
pub(super) fn count_other_archives(archive: &Path) -> usize {
    let lineage = |path: &Path| Name::of(path, ARCHIVE).map(|name| name.lineage);
    let others = archive.parent().into_iter().flat_map(paths_in).filter(|path| path != archive);
    others.filter(|path| lineage(path) == lineage(archive)).count()
}

/// Whether the node of this archive has files under another address beside it.
pub(super) fn has_other_address(archive: &Path) -> bool {
    Name::of(archive, ARCHIVE).zip(archive.parent()).is_some_and(|(own, directory)| {
        let is_same_node = |name: &Name| name.lineage == own.lineage && name.node == own.node;
        series_in(directory).keys().any(|name| is_same_node(name) && *name != own)
    })
}

/// Divides the series of one lineage, which are ordered by node, into histories.
fn histories(series: &[(Name, Lineage)]) -> Vec<Lineage> {
    let mut by_node = series.chunk_by(|(one, _), (other, _)| one.node == other.node);
    if !by_node.any(has_copy) {
        return vec![Lineage::union(series.iter().map(|(_, files)| files))];
    }

    // Names no longer tell which nodes belong together, so a series joins only a longer one that
    // has its last entry and its members.
    let mut opened = Vec::from_iter(series.iter().map(|(_, files)| (files.open(), files)));
    opened.sort_by_key(|(archive, _)| Reverse(archive.last()));
    let mut groups = Vec::<(Archive, Vec<&Lineage>)>::new();
    for (archive, files) in opened {
        let continues = |longer: &Archive| {
            members(longer) == members(&archive) && agree(longer, &archive) == Some(true)
        };
        match groups.iter_mut().find(|(longest, _)| continues(longest)) {
            Some((_, group)) => group.push(files),
            None => groups.push((archive, vec![files])),
        }
    }
    groups.into_iter().map(|(_, group)| Lineage::union(group)).collect()
}

/// Whether a move cannot explain two of these series, which have the same node id.
fn has_copy(same_node: &[(Name, Lineage)]) -> bool {
    if same_node.len() < 2 {
        return false;
    }
    let all = Vec::from_iter(same_node.iter().map(|(_, files)| files.open()));
    (0..all.len()).any(|at| all[..at].iter().any(|other| !is_move(&all[at], other)))
}

/// Whether one node can have written both series, first at one address and then at the other.
fn is_move(one: &Archive, other: &Archive) -> bool {
    let (shorter, longer) = if one.last() <= other.last() { (one, other) } else { (other, one) };

    // A backup has every earlier write, so in one history a later backup is never behind.
    let is_behind = |base: &Base| {
        let mut earlier =
            longer.bases().iter().filter(|other| other.info.created_ms < base.info.created_ms);
        earlier.any(|other| other.index() > shorter.last())
    };
    // Without an entry in common, the longer series must begin where the shorter has ended.
    let begins_after = || longer.bases().first().is_none_or(|base| base.index() >= shorter.last());
    !shorter.bases().iter().any(is_behind) && agree(longer, shorter).unwrap_or_else(begins_after)
}

/// Whether `longer` has the last entry of `shorter`; `None` if it has none with that index.
fn agree(longer: &Archive, shorter: &Archive) -> Option<bool> {
    Some(point(shorter, shorter.last())? == point(longer, shorter.last())?)
}

/// The id and the cluster time of an entry. Two histories can have different entries with one id.
pub(super) fn point(archive: &Archive, index: Index) -> Option<(EntryId, u64)> {
    let mut logged = None;
    archive.for_each(index, |entry| {
        logged = (entry.id.index == index).then_some((entry.id, entry.time_ms));
        ControlFlow::Break(())
    });
    let base = archive.bases().iter().find(|base| base.index() == index);
    logged.or(base.map(|base| (base.info.meta.last, base.info.meta.time_ms)))
}

/// The addresses in the newest backup.
fn members(archive: &Archive) -> Vec<&str> {
    let newest = archive.bases().last().map(|base| &base.info.meta.configuration.configuration);
    newest
        .iter()
        .flat_map(|configuration| configuration.members())
        .map(|member| member.address.as_str())
        .collect()
}
