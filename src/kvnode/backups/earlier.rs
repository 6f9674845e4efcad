//! Keeps a node on an empty data directory from founding a cluster beside its own backups.
//!
//! Nodes whose volumes are not mounted would otherwise form an empty cluster that looks healthy.
//! Clusters may share a backup directory and the default name, so a backup counts only if it has
//! this node's id and address among its members.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use super::Schedule;
use super::series::{ARCHIVE, BACKUP};
use crate::node::Config;
use crate::storage::archive::Base;
use crate::storage::cluster_of_backup;

/// A hung mount must not keep the node from starting.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Schedule {
    /// Whether the backup directory shows that this node has had data. Logs what to do then.
    pub fn shows_earlier_data(&self, config: &Config) -> bool {
        let (sender, found) = crossbeam::channel::bounded(1);
        let (directory, config) = (self.directory.clone(), config.clone());
        let search = move || sender.send(own_backup(&directory, &config));
        // Detached, because it may never return. Without the thread, the channel is closed.
        let _ = thread::Builder::new().name("backup".into()).spawn(search);
        let Ok(Some(file)) = found.recv_timeout(TIMEOUT) else {
            return false;
        };

        log::warn!(
            "the data directory is empty, but {} is a backup of this node's cluster. The node \
             rejoins that cluster if it runs, and founds no new one. If all nodes are empty, stop \
             them, and mount their volumes, or save the latest state with `kvnode backup \
             {directory} FILE` and run `kvnode restore` with that file. To start without the data, \
             move the contents of {directory} away, and restart",
            file.display(),
            directory = self.directory.display()
        );
        true
    }
}

/// A backup in the directory or in one of its log archives that has this node as a member.
fn own_backup(directory: &Path, config: &Config) -> Option<PathBuf> {
    let addresses = [config.members.get(&config.id), config.address.as_ref()];
    let is_own = |file: &PathBuf| {
        let Ok(base) = Base::open(file) else {
            return false;
        };
        let member = base.info.meta.configuration.configuration.contact(config.id);
        member.is_some_and(|member| addresses.contains(&Some(&member.address)))
            && cluster_of_backup(file).is_ok_and(|cluster| cluster == config.cluster)
    };

    let archived = entries(directory, ARCHIVE).flat_map(|archive| entries(&archive, BACKUP));
    entries(directory, BACKUP).chain(archived).find(is_own)
}

/// The readable entries of a directory whose names have this suffix.
fn entries(directory: &Path, suffix: &'static str) -> impl Iterator<Item = PathBuf> + use<> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(move |path| path.as_os_str().as_encoded_bytes().ends_with(suffix.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Configuration, EntryId, LoggedConfiguration, SnapshotMeta};
    use crate::storage::{Identity, write_backup};

    const FIRST: &str = "127.0.0.1:1";
    const SECOND: &str = "127.0.0.1:2";

    /// Writes a backup that node 2 has taken in the cluster `blue`.
    fn write(file: &Path) {
        let identity = Identity { cluster: "blue".into(), node: 2, machine: "m".into() };
        let members = Configuration::founding([(1, FIRST.into()), (2, SECOND.into())]);
        let meta = SnapshotMeta {
            last: EntryId { term: 1, index: 1 },
            time_ms: 0,
            configuration: LoggedConfiguration::founding(members),
        };
        write_backup(file, &identity, meta, |out| out.write_all(b"state")).unwrap();
    }

    fn node(cluster: &str, id: u64, address: &str) -> Config {
        Config { cluster: cluster.into(), ..Config::new(id, [(id, address.into())], "data") }
    }

    #[test]
    fn a_backup_counts_only_with_the_cluster_name_the_id_and_the_address_of_the_node() {
        let directory = tempfile::tempdir().unwrap();
        write(&directory.path().join("one.backup"));
        let advertising = Config { address: Some(FIRST.into()), ..node("blue", 1, "127.0.0.1:9") };
        for (case, config, is_own) in [
            ("its author", node("blue", 2, SECOND), true),
            ("another member", node("blue", 1, FIRST), true),
            ("the advertised address", advertising, true),
            ("another name", node("green", 1, FIRST), false),
            ("another id", node("blue", 3, FIRST), false),
            ("another member's address", node("blue", 1, SECOND), false),
        ] {
            assert_eq!(own_backup(directory.path(), &config).is_some(), is_own, "{case}");
        }
    }

    #[test]
    fn a_backup_is_found_in_a_log_archive_and_beside_unreadable_ones() {
        let above = tempfile::tempdir().unwrap();
        let directory = above.path().join("backups");
        let found = || own_backup(&directory, &node("blue", 1, FIRST));
        assert_eq!(found(), None, "missing");
        fs::create_dir(&directory).unwrap();
        assert_eq!(found(), None, "empty");

        fs::write(directory.join("damaged.backup"), "no backup").unwrap();
        fs::create_dir(directory.join("log.archive")).unwrap();
        assert_eq!(found(), None, "unreadable");
        let base = directory.join("log.archive/base.backup");
        write(&base);
        assert_eq!(found(), Some(base));
    }
}
