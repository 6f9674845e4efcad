use tempfile::TempDir;

use super::*;
use crate::raft::{Configuration, EntryId, LoggedConfiguration, SnapshotMeta};
use crate::storage::{Identity, write_backup};

/// A series with valid backups of these times.
fn series_of(times_ms: &[u64]) -> (Series, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let series = Series::new(directory.path(), "c", 1, 7);
    let identity = Identity {
        cluster: "c".into(),
        node: 1,
        machine: "m".into(),
    };
    let meta = SnapshotMeta {
        last: EntryId { term: 1, index: 1 },
        time_ms: 0,
        configuration: LoggedConfiguration::founding(Configuration::of_voters([1])),
    };
    let first = series.path(times_ms[0]);
    write_backup(&first, &identity, meta, |out| out.write_all(b"state")).unwrap();
    for time_ms in &times_ms[1..] {
        fs::copy(&first, series.path(*time_ms)).unwrap();
    }
    (series, directory)
}

fn times(series: &Series, until_ms: u64) -> Vec<u64> {
    series
        .list(until_ms)
        .unwrap()
        .iter()
        .map(|it| it.0)
        .collect()
}

#[test]
fn retention_keeps_exactly_the_newest_backups() {
    let (series, _directory) = series_of(&[2000, 3000, 1000]);
    for (keep, left) in [
        (4, &[1000, 2000, 3000][..]),
        (2, &[2000, 3000]),
        (1, &[3000]),
    ] {
        series.delete_oldest(keep, 3000).unwrap();
        assert_eq!(times(&series, 3000), left);
    }
}

#[test]
fn backups_dated_in_the_future_neither_count_nor_are_deleted() {
    let all = [1000, 2000, 3000, 4000, 4_000_000_000_000];
    let (series, _directory) = series_of(&all);
    series.delete_oldest(2, 3000).unwrap();
    let exist = all.map(|time| series.path(time).exists());
    assert_eq!(
        exist,
        [false, true, true, true, true],
        "a good backup was displaced"
    );
    assert_eq!(times(&series, 3999), [2000, 3000]);
}

#[test]
fn a_truncated_backup_and_a_link_displace_no_good_backup() {
    let (series, _directory) = series_of(&[1000, 4000]);
    let whole = fs::read(series.path(1000)).unwrap();
    fs::write(series.path(2000), &whole[..whole.len() - 1]).unwrap();
    std::os::unix::fs::symlink(series.path(4000), series.path(3000)).unwrap();
    series.delete_oldest(2, 4000).unwrap();
    assert_eq!(times(&series, 4000), [1000, 4000]);
}

#[test]
fn a_series_deletes_no_file_of_another_cluster_node_or_lineage() {
    for (cluster, node, lineage, is_own) in [
        ("c", 1, 7, true),
        ("d", 1, 7, false),
        ("c", 11, 7, false),
        ("c", 1, 8, false),
    ] {
        let (series, directory) = series_of(&[2000]);
        let name = Series::new(directory.path(), cluster, node, lineage).name(1000);
        let files = [name.clone(), name + UNFINISHED].map(|name| directory.path().join(name));
        for file in &files {
            fs::copy(series.path(2000), file).unwrap();
        }
        series.prepare().unwrap();
        series.delete_oldest(1, 2000).unwrap();
        assert_eq!(files.map(|file| file.exists()), [!is_own; 2]);
    }
}
