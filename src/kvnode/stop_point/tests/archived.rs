//! Restores from a backup directory, against the states that the cluster has had.

use std::fs;
use std::path::Path;
use std::path::PathBuf;

use tempfile::TempDir;

use super::*;
use crate::kv::{Command, Kv, Limits};
use crate::kvnode::lineages::Lineages;
use crate::machine::{At, StateMachine};
use crate::raft::{Configuration, LoggedConfiguration, SnapshotMeta};
use crate::storage::archive::{Archive, ArchiveWriter, Span};
use crate::storage::{Disk, SimDisk, write_backup};

const TERM: Term = 2;
/// The Unix time at cluster time 0. An entry follows every 10 ms.
const START_MS: u64 = 1_000_000;

fn command(index: Index) -> bytes::Bytes {
    match index {
        1 => Command::Raise { cluster_version: 7 }.to_bytes(),
        2 => Kv::set_unix_clock(START_MS as i64, false).unwrap(),
        _ => Command::OpenSession.to_bytes(),
    }
}

fn state_at(last: Index) -> Kv {
    let mut state = Kv::new(Limits::default());
    for index in 1..=last {
        let time_ms = 10 * index;
        state.apply(At { index, time_ms }, &command(index));
    }
    state
}

/// A log archive with one file for each entry.
fn log_of(term: Term, spans: &[Span]) -> SimDisk {
    let disk = SimDisk::new(1);
    let mut writer = ArchiveWriter::open(Arc::new(disk.clone())).unwrap();
    for index in spans.iter().cloned().flatten() {
        let entry = Entry {
            id: EntryId { term, index },
            time_ms: 10 * index,
            payload: Payload::Command(command(index)),
        };
        writer.append(&[entry], 0).unwrap();
    }
    disk
}

/// Backups up to the entries 3 and 9.
struct Backups {
    directory: TempDir,
    files: [PathBuf; 2],
}

impl Backups {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let files = [3, 9].map(|index| {
            let state = state_at(index);
            let identity = Identity { cluster: "c".into(), node: 1, machine: state.identity() };
            let meta = SnapshotMeta {
                last: EntryId { term: TERM, index },
                time_ms: 10 * index,
                configuration: LoggedConfiguration::founding(Configuration::of_voters([1])),
            };
            let file = directory.path().join(format!("c-{index}-node1-0000000000007.backup"));
            write_backup(&file, &identity, meta, |out| Kv::write_snapshot(&state.snapshot(), out))
                .unwrap();
            file
        });
        Self { directory, files }
    }

    fn with(&self, log: SimDisk) -> Archived {
        Archived {
            directory: self.directory.path().into(),
            archive: Archive::open(&self.files, [Arc::new(log) as Arc<dyn Disk>]),
        }
    }
}

fn open(path: &Path) -> Option<Archived> {
    Lineages::open(path).unwrap().choose(&StopPoint::default()).ok()
}

/// Checks the restored state, and returns its last entry. `None` if the restore is refused.
fn restore(
    from: &Archived,
    before_index: Option<Index>,
    before_time: Option<UnixMs>,
) -> Option<Index> {
    let replayed = from.replay(&StopPoint { before_index, before_time }).ok()?;
    let last = replayed.meta.last.index;
    assert_eq!(replayed.meta.time_ms, 10 * last);
    assert_eq!(replayed.state.digest(), state_at(last).digest(), "a restore has invented a state");
    Some(last)
}

#[test]
fn a_restore_reaches_exactly_the_points_that_follow_a_backup_without_a_gap() {
    let backups = Backups::new();
    for missing in [0, 3, 4, 6, 9, 10, 11] {
        let logged = Vec::from_iter((1..=12).filter(|it| *it != missing).map(|it| it..=it));
        let archived = backups.with(log_of(TERM, &logged));
        let expected = |last: Index| {
            let base = [9, 3].into_iter().find(|base| *base <= last)?;
            (last <= 12 && !(base + 1..=last).contains(&missing)).then_some(last)
        };
        assert_eq!(restore(&archived, None, None), expected(12));
        for index in 1..=14 {
            let last = restore(&archived, Some(index), None);
            assert_eq!(last, expected(index - 1), "before {index}, without {missing}");
        }
    }
}

#[test]
fn a_restore_to_a_time_needs_the_entries_on_both_sides_of_it() {
    let backups = Backups::new();
    let archived = backups.with(log_of(TERM, &[1..=6, 10..=12]));
    for index in 1..=13 {
        // The backup up to entry 9 may have writes from after a time in the gap, but dates
        // its own last entry.
        let expected = [4, 5, 6, 10, 11, 12].contains(&index).then_some(index - 1);
        for early_ms in [0, 9] {
            let time = UnixMs(START_MS + 10 * index - early_ms);
            assert_eq!(restore(&archived, None, Some(time)), expected, "before {index}");
        }
    }
}

#[test]
fn a_restore_does_not_skip_a_damaged_entry() {
    let backups = Backups::new();
    for damaged in 10..=12 {
        let log = log_of(TERM, &[1..=12]);
        log.flip_bit(&format!("log-{damaged:020}-{damaged:020}"), 20, 0);
        let archived = backups.with(log);
        assert_eq!(restore(&archived, None, None), None);
        assert_eq!(restore(&archived, Some(damaged), None), Some(damaged - 1));
    }
}

#[test]
fn a_restore_does_not_continue_a_backup_with_another_history() {
    let backups = Backups::new();
    for (term, first, expected) in
        [(TERM + 1, 10, Some(12)), (TERM + 1, 9, None), (TERM - 1, 10, None)]
    {
        let archived = backups.with(log_of(term, &[first..=12]));
        assert_eq!(restore(&archived, None, None), expected, "term {term} from {first}");
    }
}

#[test]
fn a_restore_falls_back_to_the_older_backup() {
    let backups = Backups::new();
    let archived = backups.with(log_of(TERM, &[1..=12]));
    fs::write(&backups.files[1], "damaged").unwrap();
    assert_eq!(restore(&archived, None, None), Some(12));
}

#[test]
fn a_restore_needs_a_stop_point_if_an_archive_cannot_be_listed() {
    let backups = Backups::new();
    fs::write(backups.directory.path().join("c-node2-0000000000007.archive"), "no directory")
        .unwrap();
    let archived = open(backups.directory.path()).unwrap();
    assert_eq!(restore(&archived, None, None), None);
    assert_eq!(restore(&archived, Some(10), None), Some(9));
}

#[test]
fn a_restore_does_not_choose_between_two_lineages() {
    let backups = Backups::new();
    let directory = backups.directory.path();
    fs::rename(&backups.files[1], directory.join("c-9-node1-0000000000008.backup")).unwrap();
    assert!(open(directory).is_none());
    for (lineage, last) in [(7, 3), (8, 9)] {
        let named = directory.join(format!("c-node1-{lineage:013}.archive"));
        fs::create_dir(&named).unwrap();
        let archived = open(&named).unwrap();
        assert_eq!(restore(&archived, None, None), Some(last));
    }
}
