use crossbeam::channel::bounded;
use tempfile::TempDir;

use super::*;
use crate::raft::Payload;
use crate::storage::SimDisk;
use crate::testkit::Cluster;

/// An archiver without its thread.
struct Fixture {
    archiver: Archiver,
    requests: Receiver<Index>,
    directory: TempDir,
    _cluster: Cluster<Kv>,
}

impl Fixture {
    fn new() -> Self {
        let cluster = Cluster::of_stores(1);
        let directory = tempfile::tempdir().unwrap();
        let (sender, requests) = bounded(1);
        let archiver = Archiver {
            schedule: Schedule {
                directory: directory.path().join("backups"),
                data: directory.path().join("data"),
                interval: Duration::MAX,
                keep: 2,
                archive_bytes: 1 << 20,
            },
            node: cluster.node(1),
            link: Arc::default(),
            requests: sender,
            log: cluster.node(1).log_reader(),
            status: ArchiveStatus::default(),
            dropped: 0,
            has_spare_room: false,
            tight_since: None,
            short_since: None,
        };
        Self {
            archiver,
            requests,
            directory,
            _cluster: cluster,
        }
    }

    /// An archive with these files, after the archiver has learnt of backups up to these entries.
    /// The time of a backup equals its index.
    fn archive(&mut self, files: &[Span], backups: &[Index]) -> Open {
        let mut writer = ArchiveWriter::open(Arc::new(SimDisk::new(1))).unwrap();
        let entry = |index| Entry {
            id: EntryId { term: 1, index },
            time_ms: 0,
            payload: Payload::Empty,
        };
        for file in files {
            writer
                .append(&Vec::from_iter(file.clone().map(entry)), 0)
                .unwrap();
        }
        let backup = |&index: &Index| Backup {
            index,
            time_ms: index,
            bytes: 1000,
            is_scheduled: true,
        };
        *self.archiver.link.backups.lock() = backups.iter().map(backup).collect();
        let mut open = Open {
            series: Series::new(self.directory.path(), "c", 1, 7),
            writer,
            pending: Vec::new(),
            pending_bytes: 0,
            written: Instant::now(),
            backups: Vec::new(),
            others: Vec::new(),
            surveyed: None,
        };
        self.archiver.write(&mut open).unwrap();
        open
    }
}

const FILES: [Span; 3] = [1..=3, 4..=6, 7..=9];

#[test]
fn the_archive_keeps_the_log_from_the_last_entry_of_the_oldest_backup() {
    let mut fixture = Fixture::new();
    for (backups, first) in [(&[][..], 1), (&[3, 9], 1), (&[4, 9], 4), (&[7], 7)] {
        let open = fixture.archive(&FILES, backups);
        assert_eq!(merged(open.writer.spans()), [first..=9], "{backups:?}");
    }
}

#[test]
fn a_gap_is_reported_and_needs_a_backup_that_covers_its_last_entry() {
    let mut fixture = Fixture::new();
    for (newest, since_ms, request) in [(5, None, Some(6)), (6, Some(6), None)] {
        fixture.archive(&[1..=3, 7..=9], &[2, newest]);
        assert_eq!(fixture.archiver.status.gaps, 1);
        assert_eq!(fixture.archiver.status.since_ms, since_ms);
        assert_eq!(fixture.requests.try_recv().ok(), request);
    }
}

#[test]
fn an_archive_above_its_size_loses_only_its_oldest_file_and_reports_the_gap() {
    let mut fixture = Fixture::new();
    let bytes = fixture.archive(&FILES, &[2]).writer.bytes_after(0);
    for (excess, first) in [(0, 1), (1, 4)] {
        fixture.archiver.schedule.archive_bytes = bytes - excess;
        let open = fixture.archive(&FILES, &[2]);
        assert_eq!(merged(open.writer.spans()), [first..=9]);
        assert_eq!(fixture.archiver.status.gaps, excess);
    }
}

#[test]
fn only_a_lasting_shortage_deletes_log_and_none_after_the_newest_backup() {
    let mut fixture = Fixture::new();
    let mut open = fixture.archive(&FILES, &[2, 5]);
    let space = Space {
        free: 2 << 20,
        backup: 1 << 20,
        reserve: 0,
    };
    let now = Instant::now();
    // A start in the future keeps the shortage brief on a machine of any speed.
    for (since, first) in [(now + 1000 * LASTING, 1), (now - LASTING, 4)] {
        fixture.archiver.tight_since = Some(since);
        fixture.archiver.give_way(&mut open, space).unwrap();
        assert_eq!(merged(open.writer.spans()), [first..=9]);
    }
}
