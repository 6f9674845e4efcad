//! The fixtures of 0.2.0 and later, written by each release's binaries with
//! `scripts/release/make_fixtures.sh`.
//!
//! Each has two clusters with native data: `open` and `users`. Keys under
//! `snapshot/` precede the newest snapshot and the backup; keys under `log/` are only in the log.
//! Node 4 joined and node 3 was removed before the snapshot; learner 5 joined after it.

mod archive;
mod cluster;
mod etcd;
mod frames;
mod limits;
mod outages;
mod redis;
mod replay;

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use raftkv::client::{Clerk, Error};
use raftkv::kv::{Changed, Expiry, Revision, Watch};
use raftkv::raft::MemberRole::{Learner, Voter};
use raftkv::raft::NodeId;
use raftkv::storage::open_backup;
use tempfile::TempDir;

use super::{PATIENCE, contents, unpack};
use cluster::{Cluster, MEMBERS};

const HOUR_MS: u64 = 3_600_000;

fn fixture(name: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    root.join("tests/upgrade").join(name)
}

fn json_fixture<T: serde::de::DeserializeOwned>(name: &str) -> T {
    let packed = fs::read(fixture(name)).unwrap();
    let json = lz4_flex::block::decompress_size_prepended(&packed).unwrap();
    serde_json::from_slice(&json).unwrap()
}

/// All changes, as `kvcli watch` of the release printed them.
fn history(name: &str) -> String {
    fs::read_to_string(fixture(name).join("history.txt")).unwrap()
}

fn revision_of(history: &str, change: &str) -> Revision {
    let revision = history.lines().find_map(|line| line.strip_suffix(change));
    revision.expect(change).trim().parse().unwrap()
}

fn assert_keys(clerk: &Clerk, prefixes: &[&str]) {
    let mut expected = contents::Table::new();
    for prefix in prefixes {
        let keys = [("plain", "three"), ("count", "42"), ("ttl", "hour"), ("leased", "held")];
        expected.extend(keys.map(|(key, value)| (format!("{prefix}{key}"), value.into())));
        let expiry = clerk.expiry(format!("{prefix}ttl")).unwrap();
        let is_kept = matches!(expiry, Some(Expiry::In(ms)) if ms > HOUR_MS / 2 && ms <= HOUR_MS);
        assert!(is_kept, "{expiry:?}");
    }
    assert_eq!(contents::read_all(clerk).unwrap(), expected);
}

fn assert_metadata(clerk: &Clerk, prefix: &str, history: &str) {
    let plain = clerk.get_versioned(format!("{prefix}plain")).unwrap().unwrap();
    let put = |value| revision_of(history, &format!("put {prefix}plain {value}"));
    assert_eq!((plain.version, plain.created, plain.modified), (3, put("one"), put("three")));
    let key = format!("{prefix}leased");
    let Some(Expiry::Lease(lease)) = clerk.expiry(&key).unwrap() else {
        panic!("{key} has lost its lease");
    };
    assert_eq!(clerk.lease_keys(lease).unwrap(), [key]);
    assert_eq!(clerk.renew(lease).unwrap().as_millis(), u128::from(2 * HOUR_MS));
}

fn assert_history(clerk: &Clerk, history: &str) {
    let first = revision_of(history, "put snapshot/plain one");
    let mut watcher = clerk.watch(Watch::prefix("", first));
    let mut seen = Vec::new();
    while seen.len() < 24 {
        for change in watcher.next_within(PATIENCE).unwrap().changes {
            let (revision, key) = (change.revision, change.key.escape_ascii());
            seen.push(match &change.now {
                Changed::Put { value, .. } => {
                    format!("{revision} put {key} {}", value.escape_ascii())
                }
                Changed::Deleted => format!("{revision} delete {key}"),
                Changed::Expired => format!("{revision} expire {key}"),
            });
        }
    }
    assert_eq!(seen, history.lines().collect::<Vec<_>>());
}

fn assert_upgrades(name: &str, admin: Option<&str>, also: impl Fn(&Cluster)) {
    assert_upgrades_with(&MEMBERS, name, admin, &also);
    assert_upgrades_with(&[1, 4, 5], name, admin, &also);
}

/// Checks the contents with the `first` members, then again after a restart of all members from a
/// snapshot that this version wrote.
fn assert_upgrades_with(
    first: &[NodeId],
    name: &str,
    admin: Option<&str>,
    also: impl Fn(&Cluster),
) {
    let directory = TempDir::new().unwrap();
    cluster::unpack_nodes(&fixture(name), directory.path());
    let history = history(name);
    for running in [first, &MEMBERS] {
        let cluster = Cluster::of_fixture(name, directory.path(), running);
        let clerk = cluster.clerk(admin);
        assert_keys(&clerk, &["snapshot/", "log/"]);
        assert_metadata(&clerk, "snapshot/", &history);
        assert_metadata(&clerk, "log/", &history);
        assert_history(&clerk, &history);
        let members = clerk.members().unwrap().configuration.configuration;
        let roles: Vec<_> = members.members().iter().map(|it| (it.id, it.role)).collect();
        assert_eq!(roles, [(1, Voter), (2, Voter), (4, Voter), (5, Learner)]);
        also(&cluster);
        cluster.take_snapshots();
    }
}

#[track_caller]
fn assert_denied<T: std::fmt::Debug>(result: Result<T, Error>) {
    assert!(matches!(result, Err(Error::Denied { .. })), "{result:?}");
}

fn assert_no_users(cluster: &Cluster) {
    assert_eq!(cluster.clerk(None).users().unwrap(), []);
}

fn assert_rights(cluster: &Cluster) {
    let ann = cluster.clerk(Some("ann"));
    assert_eq!(ann.get("snapshot/count").unwrap().unwrap(), "42");
    ann.put("log/count", "42").unwrap();
    assert_denied(ann.put("snapshot/count", "0"));
    assert_denied(cluster.clerk(Some("bob")).get("log/count"));
    assert_denied(cluster.clerk(None).get("log/count"));
}

#[test]
fn data_directories_of_0_2_0_keep_keys_leases_history_and_members() {
    assert_upgrades("0.2.0/open", None, assert_no_users);
}

#[test]
fn data_directories_of_0_2_0_keep_users_and_their_rights() {
    assert_upgrades("0.2.0/users", Some("root"), assert_rights);
}

#[test]
fn data_directories_of_0_3_0_keep_keys_leases_history_and_members() {
    assert_upgrades("0.3.0/open", None, assert_no_users);
}

#[test]
fn data_directories_of_0_3_0_keep_users_and_their_rights() {
    assert_upgrades("0.3.0/users", Some("root"), assert_rights);
}

#[test]
fn data_directories_of_0_4_0_keep_keys_leases_history_and_members() {
    assert_upgrades("0.4.0/open", None, assert_no_users);
}

#[test]
fn data_directories_of_0_4_0_keep_users_and_their_rights() {
    assert_upgrades("0.4.0/users", Some("root"), assert_rights);
}

#[test]
fn data_directories_of_0_5_0_keep_keys_leases_history_and_members() {
    assert_upgrades("0.5.0/open", None, assert_no_users);
}

#[test]
fn data_directories_of_0_6_0_keep_keys_leases_history_and_members() {
    assert_upgrades("0.6.0/open", None, assert_no_users);
}

#[test]
fn data_directories_of_0_7_0_keep_keys_leases_history_and_members() {
    assert_upgrades("0.7.0/open", None, assert_no_users);
}

#[test]
fn data_directories_of_0_10_0_keep_keys_leases_history_and_members() {
    assert_upgrades("0.10.0/open", None, assert_no_users);
}

#[test]
fn data_directories_of_0_12_0_keep_keys_leases_history_and_members() {
    assert_upgrades("0.12.0/open", None, assert_no_users);
}

#[test]
fn data_directories_of_0_5_0_keep_users_and_their_rights() {
    assert_upgrades("0.5.0/users", Some("root"), assert_rights);
}

#[test]
fn data_directories_of_0_6_0_keep_users_and_their_rights() {
    assert_upgrades("0.6.0/users", Some("root"), assert_rights);
}

#[test]
fn data_directories_of_0_7_0_keep_users_and_their_rights() {
    assert_upgrades("0.7.0/users", Some("root"), assert_rights);
}

#[test]
fn data_directories_of_0_10_0_keep_users_and_their_rights() {
    assert_upgrades("0.10.0/users", Some("root"), assert_rights);
}

#[test]
fn data_directories_of_0_12_0_keep_users_and_their_rights() {
    assert_upgrades("0.12.0/users", Some("root"), assert_rights);
}

#[test]
fn backups_of_0_2_0_become_clusters() {
    assert_restores([("0.2.0/open", 2, None), ("0.2.0/users", 3, Some("root"))]);
}

#[test]
fn backups_of_0_3_0_become_clusters() {
    assert_restores([("0.3.0/open", 6, None), ("0.3.0/users", 6, Some("root"))]);
}

#[test]
fn backups_of_0_4_0_become_clusters() {
    assert_restores([("0.4.0/open", 7, None), ("0.4.0/users", 7, Some("root"))]);
}

#[test]
fn backups_of_0_5_0_become_clusters() {
    assert_restores([("0.5.0/open", 8, None), ("0.5.0/users", 8, Some("root"))]);
}

#[test]
fn backups_of_0_6_0_become_clusters() {
    assert_restores([("0.6.0/open", 9, None), ("0.6.0/users", 9, Some("root"))]);
}

#[test]
fn backups_of_0_7_0_become_clusters() {
    assert_restores([("0.7.0/open", 10, None), ("0.7.0/users", 10, Some("root"))]);
}

#[test]
fn backups_of_0_10_0_become_clusters() {
    assert_restores([("0.10.0/open", 11, None), ("0.10.0/users", 11, Some("root"))]);
}

#[test]
fn backups_of_0_12_0_become_clusters() {
    assert_restores([("0.12.0/open", 12, None), ("0.12.0/users", 12, Some("root"))]);
}

#[test]
fn ttls_have_run_on_in_a_backup_of_an_old_release_and_leases_have_not() {
    const YEAR_2100_MS: u64 = 4_102_444_800_000;
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("backup");
    unpack(&fixture("0.7.0/open/backup.lz4"), &file);
    let cluster = Cluster::of_backup_at(&file, directory.path(), YEAR_2100_MS);
    let clerk = cluster.clerk(None);
    assert_eq!(clerk.get("snapshot/ttl").unwrap(), None);
    assert_eq!(clerk.get("snapshot/leased").unwrap().unwrap(), "held");
}

fn assert_restores(backups: [(&str, u32, Option<&str>); 2]) {
    for (name, state_version, admin) in backups {
        let directory = TempDir::new().unwrap();
        let file = directory.path().join("backup");
        unpack(&fixture(name).join("backup.lz4"), &file);
        let mut state = Vec::new();
        open_backup(&file).unwrap().1.read_to_end(&mut state).unwrap();
        // From state 9, an extension and its length come first.
        let at = if state_version < 9 { 8 } else { 12 };
        assert_eq!(state[at..at + 4], u32::to_le_bytes(state_version));

        let cluster = Cluster::of_backup(&file, directory.path());
        let clerk = cluster.clerk(admin);
        assert_keys(&clerk, &["snapshot/"]);
        assert_eq!(clerk.add("snapshot/count", 1), Ok(43));
        if admin.is_some() {
            // Bob was removed, and Ann was granted this right, only after the backup.
            cluster.clerk(Some("bob")).put("log/new", "x").unwrap();
            assert_denied(cluster.clerk(Some("ann")).put("log/new", "x"));
        }
    }
}
