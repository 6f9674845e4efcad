use std::fs;

use super::*;
use crate::raft::{Configuration, EntryId, LoggedConfiguration, SnapshotMeta};
use crate::storage::{Identity, write_backup};

/// Writes a backup up to the entry `index`. Entries are a second of cluster time apart.
pub fn write(series: &Series, index: Index, unix_seconds: u64) -> PathBuf {
    let identity = Identity { cluster: "c".into(), node: 1, machine: "m".into() };
    let meta = SnapshotMeta {
        last: EntryId { term: 1, index },
        time_ms: index * 1000,
        configuration: LoggedConfiguration::founding(Configuration::of_voters([1])),
    };
    let path = series.path(unix_seconds * 1000);
    series.create_directory().unwrap();
    write_backup(&path, &identity, meta, |out| out.write_all(b"state")).unwrap();
    path
}

/// The indexes of what the backup up to `new` makes obsolete, at an interval of ten seconds.
fn obsolete(series: &Series, new: Index, keep: usize, waited_seconds: u64) -> Vec<Index> {
    let mut catalog = Catalog::default();
    catalog.refresh(series, 1_000_000).unwrap();
    let retention = Retention {
        keep,
        interval: Duration::from_secs(10),
        waited: Duration::from_secs(waited_seconds),
    };
    let new = catalog.backups.iter().find(|it| it.index == new).unwrap();
    catalog.obsolete(new, retention).iter().map(|it| it.index).collect()
}

#[test]
fn retention_goes_by_log_position_whatever_the_clock_showed() {
    for times in [[110, 120, 130], [110, 1, 130], [110, 9999, 130], [9999, 120, 1]] {
        let directory = tempfile::tempdir().unwrap();
        let series = Series::new(directory.path(), "c", 1, 7);
        for (index, time) in [10, 20, 30].into_iter().zip(times) {
            write(&series, index, time);
        }
        for (keep, expected) in [(3, &[][..]), (2, &[10]), (1, &[10, 20])] {
            assert_eq!(obsolete(&series, 30, keep, 10), expected, "a newer backup was deleted");
        }
    }
}

#[test]
fn a_backup_that_only_the_wall_clock_made_due_keeps_the_oldest() {
    for (new, waited, expected) in [(31, 0, 30), (31, 10, 10), (40, 0, 10)] {
        let directory = tempfile::tempdir().unwrap();
        let series = Series::new(directory.path(), "c", 1, 7);
        for index in [10, 20, 30, new] {
            write(&series, index, index);
        }
        assert_eq!(obsolete(&series, new, 3, waited), [expected]);
    }
}

#[test]
fn extra_backups_displace_only_each_other() {
    let directory = tempfile::tempdir().unwrap();
    let series = Series::new(directory.path(), "c", 1, 7);
    write(&series, 10, 10);
    for index in [11, 12, 13] {
        write(&series.of_archive(), index, 100 - index);
    }
    assert_eq!(obsolete(&series, 13, 1, 10), [11]);
    write(&series, 20, 20);
    assert_eq!(obsolete(&series, 20, 1, 10), [10, 13, 12, 11]);
    assert_eq!(obsolete(&series, 20, 1, 0), [10, 11]);
}

#[test]
fn a_truncated_backup_and_a_link_do_not_count() {
    let directory = tempfile::tempdir().unwrap();
    let series = Series::new(directory.path(), "c", 1, 7);
    let [first, second] = [1, 2].map(|index| write(&series, index, index));
    let mut catalog = Catalog::default();
    catalog.refresh(&series, 0).unwrap();
    let whole = fs::read(&second).unwrap();
    fs::write(&second, &whole[..whole.len() - 1]).unwrap();
    std::os::unix::fs::symlink(&first, series.path(3000)).unwrap();
    catalog.refresh(&series, 0).unwrap();
    assert!(catalog.backups.iter().map(|it| &it.path).eq([&first]));
    assert!(!catalog.is_partial);
}

#[test]
fn a_series_deletes_no_file_of_another_cluster_node_or_lineage() {
    for (cluster, node, lineage, is_own) in
        [("c", 1, 7, true), ("d", 1, 7, false), ("c", 11, 7, false), ("c", 1, 8, false)]
    {
        let directory = tempfile::tempdir().unwrap();
        let series = Series::new(directory.path(), "c", 1, 7);
        let other = write(&Series::new(directory.path(), cluster, node, lineage), 1, 1);
        let unfinished = other.with_extension("backup.new");
        fs::copy(&other, &unfinished).unwrap();
        write(&series, 2, 2);
        series.prepare().unwrap();
        assert_eq!(unfinished.exists(), !is_own);
        assert_eq!(obsolete(&series, 2, 1, 10).len(), usize::from(is_own));
    }
}
