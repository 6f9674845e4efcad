//! A node that has been through outages, large flushes and erasing compactions: once before
//! its snapshot, under `snapshot/`, and once more in its log, under `log/`.

use raftkv::kv::{Expiry, Scan};
use tempfile::TempDir;

use super::cluster::Cluster;
use super::replay::backup;
use super::{HOUR_MS, fixture};
use crate::upgrade::unpack_directory;

fn assert_upgrades(release: &str) {
    let directory = TempDir::new().unwrap();
    unpack_directory(&fixture(release).join("outages/node-1"), &directory.path().join("1"));
    // The second start is from a snapshot that this version wrote.
    for _ in 0..2 {
        let cluster = Cluster::of_one_node(release, directory.path());
        let clerk = cluster.clerk(None);
        let items = clerk.scan(Scan::all()).unwrap().items;
        let keys: Vec<_> = items.iter().map(|item| &item.key).collect();
        assert_eq!(keys, ["log/hour", "log/secret"]);

        // Of an outage of five seconds, four count.
        let expiry = clerk.expiry("log/hour").unwrap();
        let left = HOUR_MS / 2..HOUR_MS - 4000;
        assert!(matches!(expiry, Some(Expiry::In(ms)) if left.contains(&ms)), "{expiry:?}");
        cluster.take_snapshots();
    }
}

#[test]
fn a_data_directory_of_0_10_0_keeps_its_outages_and_flushes() {
    assert_upgrades("0.10.0");
}

#[test]
fn a_data_directory_of_0_12_0_keeps_its_outages_and_flushes() {
    assert_upgrades("0.12.0");
}

/// The log replays to these same bytes, so it erases the values too.
#[test]
fn the_backups_of_releases_lack_the_values_that_a_compaction_has_erased() {
    for (release, number) in [("0.10.0", 1), ("0.10.0", 2), ("0.12.0", 1), ("0.12.0", 2)] {
        let (_, state) = backup(&format!("{release}/outages/backup-{number}.lz4"));
        let state = String::from_utf8_lossy(&state);
        assert!(
            state.contains("new password") && !state.contains("old password"),
            "{release}, {number}"
        );
    }
}
