//! A node of 0.10.0 that has been through outages, large flushes and erasing compactions: once
//! before its snapshot, under `snapshot/`, and once more in its log, under `log/`.

use raftkv::kv::{Expiry, Scan};
use tempfile::TempDir;

use super::cluster::Cluster;
use super::replay::backup;
use super::{HOUR_MS, fixture};
use crate::upgrade::unpack_directory;

#[test]
fn a_data_directory_of_0_10_0_keeps_its_outages_and_flushes() {
    let directory = TempDir::new().unwrap();
    unpack_directory(&fixture("0.10.0/outages/node-1"), &directory.path().join("1"));
    // The second start is from a snapshot that this version wrote.
    for _ in 0..2 {
        let cluster = Cluster::of_one_node("0.10.0", directory.path());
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

/// The log replays to these same bytes, so it erases the values too.
#[test]
fn the_backups_of_0_10_0_lack_the_values_that_a_compaction_has_erased() {
    for number in [1, 2] {
        let (_, state) = backup(&format!("0.10.0/outages/backup-{number}.lz4"));
        let state = String::from_utf8_lossy(&state);
        assert!(state.contains("new password") && !state.contains("old password"), "{number}");
    }
}
