//! Finds the writes in a backup directory that a restore or a recovery would leave out.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use jiff::SignedDuration;

use super::lineage::{Lineage, point};
use crate::raft::{Configuration, EntryId, SnapshotMeta};
use crate::storage::archive;
use crate::wire::replica::gauge;

/// A hung mount must not prevent a restore or a recovery.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The end of a lineage's files.
struct End {
    last: EntryId,
    cluster_ms: u64,
    /// Where it is, and how to restore it.
    place: String,
    advice: String,
}

impl End {
    /// `None` unless the files reach beyond this entry, in the order of an election.
    fn after(lineage: &Lineage, entry: EntryId) -> Option<Self> {
        let archive = lineage.open();
        let newest = archive.bases().last()?;
        // If the last file is damaged, a replay says how much of it is left.
        let (last, cluster_ms) = point(&archive, archive.last())
            .unwrap_or((EntryId { index: archive.last(), ..newest.info.meta.last }, 0));

        let (place, advice) = match lineage.archives.first() {
            Some(path) if newest.index() < last.index => (
                format!("the log archive {}", path.display()),
                format!("run kvnode backup {} FILE, and restore that file", path.display()),
            ),
            _ => (format!("the backup {}", newest.path.display()), "restore that file".into()),
        };
        let is_later = (last.term, last.index) > (entry.term, entry.index);
        is_later.then_some(Self { last, cluster_ms, place, advice })
    }
}

/// A warning for each lineage that continues the backup `file`, beside it or in `backup_dir`.
pub(in crate::kvnode) fn after_backup(
    file: &Path,
    meta: &SnapshotMeta,
    backup_dir: Option<PathBuf>,
) -> Vec<String> {
    // Standard input may be redirected from a file.
    let file = if file == "-" { Path::new("/dev/stdin") } else { file }.to_owned();
    let meta = meta.clone();
    let search = move || {
        let file = file.canonicalize().unwrap_or(file);
        let beside = file.ancestors().skip(1).find(|path| !Lineage::is_archive(path));
        let configured = backup_dir.and_then(|path| path.canonicalize().ok());
        let directories =
            beside.into_iter().chain(configured.as_deref().filter(|path| Some(*path) != beside));

        let own = number_of(&meta.configuration.configuration);
        let mut warnings = Vec::new();
        for directory in directories {
            let mut all = Lineage::all_in(directory);
            all.retain(|(number, _)| *number == own);
            // The others are those of copies.
            if all.iter().any(|(_, lineage)| lineage.backups.contains(&file)) {
                all.retain(|(_, lineage)| lineage.backups.contains(&file));
            }
            let ends = all.iter().filter_map(|(_, lineage)| End::after(lineage, meta.last));
            warnings.extend(ends.map(|End { last, cluster_ms, place, advice }| {
                let ms = cluster_ms.saturating_sub(meta.time_ms);
                let ms = if ms < 1000 { ms } else { ms - ms % 1000 };
                format!(
                    "{place} reaches entry {}, at least {:#} further than this backup. To keep the \
                     writes in between, {advice} on every node",
                    last.index,
                    SignedDuration::from_millis(ms as i64)
                )
            }));
        }
        warnings
    };
    within_timeout(search).unwrap_or_default()
}

/// Why a data directory whose log ends at `last` should not be recovered, if its node's backup
/// directory has more. Other nodes may have archived there while it was down.
pub(in crate::kvnode) fn after_log(
    data: &Path,
    members: &Configuration,
    last: EntryId,
) -> Option<String> {
    let (own, archive) = (number_of(members), archive::location(data)?);
    let End { last: end, place, advice, .. } = within_timeout(move || {
        let (_, lineage) = Lineage::with_archive(&archive).filter(|(number, _)| *number == own)?;
        End::after(&lineage, last)
    })??;
    Some(format!(
        "{place} reaches entry {}, and has committed entries that this log lacks. Recover a node \
         that has them, or {advice} on every node. To go on without them, use --force",
        end.index
    ))
}

/// The lineage as file names have it.
fn number_of(members: &Configuration) -> String {
    format!("{:013x}", gauge::shorten(members.lineage()))
}

fn within_timeout<T: Send + 'static>(search: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (sender, found) = crossbeam::channel::bounded(1);
    // Detached, because it may never return. Without the thread, the channel is closed.
    let _ = thread::Builder::new().spawn(move || sender.send(search()));
    let found = found.recv_timeout(TIMEOUT).ok();
    if found.is_none() {
        eprintln!(
            "kvnode: warning: the backup directory does not answer, and may have later writes"
        );
    }
    found
}
