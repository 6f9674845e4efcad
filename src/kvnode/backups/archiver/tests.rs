use std::fs;

use tempfile::TempDir;

use super::*;
use crate::kvnode::backups::catalog::tests::write;
use crate::node::backup::BackupStatus;
use crate::raft::Payload;
use crate::testkit::Cluster;

/// An archiver without its thread.
struct Fixture {
    archiver: Archiver,
    open: Open,
    _directory: TempDir,
    cluster: Cluster<Kv>,
}

impl Fixture {
    /// A directory with these log files, and with backups up to these entries.
    fn new(files: &[Span], backups: &[Index]) -> Self {
        let cluster = Cluster::of_stores(1);
        let directory = tempfile::tempdir().unwrap();
        let schedule = Schedule {
            directory: directory.path().join("backups"),
            data: directory.path().join("data"),
            interval: Duration::MAX,
            keep: 2,
            archive_bytes: 1 << 20,
            address: Some("moved:1".into()),
            naming: Arc::default(),
        };
        let series =
            cluster.wait_for("a lineage", |cluster| schedule.series(&cluster.node(1)).unwrap());
        let mut archiver = Archiver::new(schedule, cluster.node(1), Arc::default());
        let mut open = archiver.open(series).unwrap();
        let entry =
            |index| Entry { id: EntryId { term: 1, index }, time_ms: 0, payload: Payload::Empty };
        for file in files {
            open.writer.append(&Vec::from_iter(file.clone().map(entry)), 0).unwrap();
        }
        archiver.reached = open.writer.last();
        for index in backups {
            write(&open.series, *index, *index);
        }
        Self { archiver, open, _directory: directory, cluster }
    }

    /// Lets the archiver read the directory and apply its bounds.
    fn settle(&mut self) -> ArchiveStatus {
        self.archiver.survey(&mut self.open).unwrap();
        self.archiver.make_room(&mut self.open, &Link::default()).unwrap();
        self.archiver.status(&self.open)
    }

    fn runs(&self) -> Vec<Span> {
        merged(self.open.writer.spans())
    }
}

const FILES: [Span; 3] = [1..=3, 4..=6, 7..=9];

#[test]
fn the_archive_keeps_the_log_from_the_last_entry_of_the_oldest_backup() {
    for (backups, first) in [(&[][..], 1), (&[3, 9], 1), (&[4, 9], 4), (&[7], 7)] {
        let mut fixture = Fixture::new(&FILES, backups);
        fixture.settle();
        assert_eq!(fixture.runs(), [first..=9], "{backups:?}");
    }
}

#[test]
fn a_gap_is_reported_and_needs_a_backup_that_covers_its_last_entry() {
    for (newest, is_needed) in [(5, true), (6, false)] {
        let mut fixture = Fixture::new(&[1..=3, 7..=9], &[2, newest]);
        let status = fixture.settle();
        assert_eq!(status.gaps, 1);
        assert_eq!(status.window_ms == 0, is_needed);
        assert_eq!(status.needs_backup, is_needed);
        assert_eq!(fixture.archiver.link.lock().wants_backup, is_needed);
    }
}

#[test]
fn the_window_ends_when_any_file_that_it_needs_is_removed() {
    for place in 0..=FILES.len() {
        let mut fixture = Fixture::new(&FILES, &[2]);
        assert!(fixture.settle().window_ms > 0);
        let series = &fixture.open.series;
        let logs = fs::read_dir(series.of_archive().directory()).unwrap();
        let mut files =
            Vec::from_iter(logs.map(|it| it.unwrap().path()).chain([series.path(2000)]));
        files.sort();
        fs::remove_file(&files[place]).unwrap();
        assert_eq!(fixture.settle().window_ms, 0, "a lost file is promised");
    }
}

#[test]
fn an_archive_above_its_size_loses_only_its_oldest_file_and_reports_the_gap() {
    let mut fixture = Fixture::new(&FILES, &[2]);
    let bytes = fixture.settle().bytes;
    for (excess, first) in [(0, 1), (1, 4)] {
        fixture.archiver.schedule.archive_bytes = bytes - excess;
        assert_eq!(fixture.settle().gaps, excess);
        assert_eq!(fixture.runs(), [first..=9]);
    }
}

#[test]
fn only_a_lasting_shortage_deletes_log_and_none_after_the_newest_backup() {
    let mut fixture = Fixture::new(&FILES, &[2, 5]);
    let now = Instant::now();
    // A start in the future keeps the shortage brief on a machine of any speed.
    for (since, first) in [(now + 1000 * LASTING, 1), (now - LASTING, 4)] {
        fixture.archiver.is_full = true;
        fixture.archiver.short_since = Some(since);
        fixture.settle();
        assert_eq!(fixture.runs(), [first..=9]);
    }
}

#[test]
fn the_node_does_not_wait_for_an_archiver_that_hangs() {
    let now = Instant::now();
    for (reported_at, waits) in [(now + 1000 * LASTING, true), (now - 2 * LASTING, false)] {
        let status = BackupStatus {
            archive: Some(ArchiveStatus { reported_at, ..ArchiveStatus::empty(now) }),
            ..BackupStatus::default()
        };
        assert_eq!(status.responsive_archive().is_some(), waits);
    }
}

#[test]
fn a_truncated_log_file_ends_the_window_and_needs_a_backup() {
    for place in 0..FILES.len() {
        let mut fixture = Fixture::new(&FILES, &[2]);
        assert!(fixture.settle().window_ms > 0);
        let file = fixture.open.writer.complete_files().nth(place).unwrap();
        let whole = fs::read(&file).unwrap();
        fs::write(&file, &whole[..whole.len() - 1]).unwrap();
        assert_eq!(fixture.settle().window_ms, 0);
        assert!(fixture.archiver.link.lock().wants_backup);
        fs::write(&file, whole).unwrap();
        assert!(fixture.settle().window_ms > 0);
    }
}

#[test]
fn an_archive_of_another_history_is_neither_continued_nor_promised() {
    let mut fixture = Fixture::new(&[], &[1]);
    fixture.cluster.clerk().put("k", "v").unwrap();
    let last = fixture.archiver.node.durable_commit().unwrap();
    for index in [last.index, last.index + 1000] {
        let entry =
            Entry { id: EntryId { index, ..last }, time_ms: 1 << 40, payload: Payload::Empty };
        fixture.open.writer.append(&[entry], 0).unwrap();
        fixture.open = fixture.archiver.open(fixture.open.series.clone()).unwrap();
        let progress = fixture.archiver.catch_up(&mut fixture.open, true);
        assert!(matches!(progress, Ok(Progress::Foreign)));
        assert!(fixture.settle().needs_backup);
    }
}

#[test]
#[cfg(target_os = "linux")]
fn an_unreadable_backup_among_good_and_corrupt_ones_keeps_its_log() {
    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
    use std::os::unix::fs::PermissionsExt;

    let mut fixture = Fixture::new(&FILES, &[2, 7, 8]);
    let series = fixture.open.series.clone();
    let [older, newer] = [2000, 7000].map(|time| fs::read(series.path(time)).unwrap());
    // Overwriting the files keeps the order in which the directory lists them.
    let files = series.files().unwrap();
    // Without capabilities, a file's mode binds root too. They belong to this thread alone.
    let usual = capabilities(None).unwrap();
    let mut reduced = usual;
    reduced.effective = CapabilitySet::empty();
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let [unreadable, good, corrupt] = order.map(|place: usize| &files[place].1);
        fs::write(unreadable, &older).unwrap();
        fs::write(good, &newer).unwrap();
        fs::write(corrupt, b"corrupt").unwrap();
        fs::set_permissions(unreadable, fs::Permissions::from_mode(0o200)).unwrap();
        fixture.archiver.catalog = Catalog::default();
        set_capabilities(None, reduced).unwrap();
        fixture.settle();
        set_capabilities(None, usual).unwrap();
        assert_eq!(fixture.archiver.catalog.rejected.len(), 2);
        assert_eq!(fixture.runs(), [1..=9], "{order:?}: an unreadable backup lost its log");
        fs::set_permissions(unreadable, fs::Permissions::from_mode(0o600)).unwrap();
    }
    // The corrupt file alone keeps no log.
    fs::remove_file(&files[2].1).unwrap();
    fixture.settle();
    assert_eq!(fixture.runs(), [7..=9]);
}
