//! The backup directory of a release's node: one scheduled backup, and the log archive after it.
//!
//! The release also wrote `backup-1` and `backup-2` from its running node. Between them lie the
//! moment in `time.txt` and a restart, which begins another file of the archive.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::cluster::Cluster;
use super::replay::{backup, read_backup};
use super::{assert_denied, assert_keys, fixture};
use crate::common::processes::{kvnode, text};
use crate::common::resp;
use crate::upgrade::unpack_directory;

const RELEASES: [&str; 5] = ["0.5.0", "0.6.0", "0.7.0", "0.10.0", "0.12.0"];

/// Replays the archive into a backup file, with these options of `kvnode backup`.
fn replay(release: &str, directory: &Path, options: &[&str]) -> PathBuf {
    let backups = directory.join("backups");
    unpack_directory(&fixture(release).join("archive/backups"), &backups);
    let file = directory.join("replayed");
    let output = kvnode().arg("backup").args([&backups, &file]).args(options).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    file
}

#[test]
fn the_log_archive_of_a_release_replays_to_the_same_snapshot_bytes() {
    for release in RELEASES {
        for number in [1, 2] {
            let directory = TempDir::new().unwrap();
            let expected = backup(&format!("{release}/archive/backup-{number}.lz4"));
            let next = (expected.0 + 1).to_string();
            let file = replay(release, directory.path(), &["--before-index", &next]);
            assert!(read_backup(&file) == expected, "{release}, backup {number}");
        }
    }
}

#[test]
fn the_log_archive_of_a_release_restores_a_moment() {
    for release in RELEASES {
        let directory = TempDir::new().unwrap();
        let time = fs::read_to_string(fixture(release).join("archive/time.txt")).unwrap();
        let file = replay(release, directory.path(), &["--before-time", time.trim()]);
        let cluster = Cluster::of_backup(&file, directory.path());
        assert_keys(&cluster.clerk(None), &["early/"]);
    }
}

#[test]
fn the_log_archive_of_a_release_restores_the_grants_and_quotas_of_databases() {
    for release in RELEASES {
        let directory = TempDir::new().unwrap();
        let cluster = Cluster::of_backup(&replay(release, directory.path(), &[]), directory.path());
        assert_keys(&cluster.clerk(Some("root")), &["early/", "late/"]);
        assert_denied(cluster.clerk(Some("ann")).get("late/count"));
        let mut ann = resp::Client::connect(cluster.first_address());
        assert_eq!(ann.call(&["AUTH", "ann", "password of ann"]), "+OK\r\n");
        ann.ask("SELECT 1");
        assert_eq!(ann.ask("SET small v"), "+OK\r\n");
        assert!(ann.ask("SETRANGE large 200000 v").starts_with("-OOM"));
    }
}
