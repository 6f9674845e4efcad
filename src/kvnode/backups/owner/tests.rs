//! Clusters that move and are copied, with one backup directory.

use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::kvnode::backups::Lineage;
use crate::kvnode::backups::catalog::{Catalog, Retention};
use crate::kvnode::backups::series::delete;
use crate::raft::{Configuration, Entry, EntryId, LoggedConfiguration, Payload, SnapshotMeta};
use crate::storage::archive::{ArchiveWriter, shared_disk};
use crate::storage::{Identity, write_backup};

const KEEP: usize = 2;

#[derive(Clone, Copy, Debug)]
enum Event {
    /// Commits this many entries, and makes a backup on each node.
    BackUp(usize),
    Restart,
    Move,
    Copy,
    /// The log gets the addresses in the settings.
    Record,
}

#[derive(Default)]
struct Cluster {
    /// The number of the hosts in the settings, and in the log.
    hosts: u64,
    recorded: u64,
    /// The time of each entry. No two clusters commit at the same time.
    log: Vec<u64>,
    namings: BTreeMap<NodeId, Naming>,
}

struct World {
    directory: tempfile::TempDir,
    size: NodeId,
    has_archives: bool,
    clusters: Vec<Cluster>,
    clock: u64,
    created_ms: u64,
    /// The hosts that have written each backup, and the log in it.
    backups: BTreeMap<PathBuf, (u64, Vec<u64>)>,
    archives: BTreeMap<PathBuf, u64>,
}

fn address(hosts: u64, id: NodeId) -> String {
    // Some differ only beyond the part that fits into a name.
    format!("{}-node{id}.{hosts}:7000", "h".repeat(hosts as usize % 2 * 200))
}

fn entry(log: &[u64], index: u64) -> Entry {
    let time_ms = log[index as usize - 1];
    Entry { id: EntryId { term: 1, index }, time_ms, payload: Payload::Empty }
}

impl World {
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn play(&mut self, at: usize, event: Event) {
        let hosts = self.tick();
        let cluster = &mut self.clusters[at];
        match event {
            Event::Restart => cluster.namings.clear(),
            Event::Record => cluster.recorded = cluster.hosts,
            Event::Move => {
                cluster.hosts = hosts;
                cluster.namings.clear();
            }
            Event::Copy => {
                let (recorded, log) = (cluster.recorded, cluster.log.clone());
                self.clusters.push(Cluster { hosts, recorded, log, ..Cluster::default() });
            }
            Event::BackUp(entries) => {
                let times = Vec::from_iter((0..entries).map(|_| self.tick()));
                self.clusters[at].log.extend(times);
                (1..=self.size).for_each(|id| self.back_up(at, id));
            }
        }
    }

    fn back_up(&mut self, at: usize, id: NodeId) {
        let cluster = &mut self.clusters[at];
        let (hosts, recorded, log) = (cluster.hosts, cluster.recorded, cluster.log.clone());
        let owner = Owner { id, address: &address(hosts, id), recorded: &address(recorded, id) };
        let plain = Series::new(self.directory.path(), "c", id, 7);
        let series = cluster.namings.entry(id).or_default().choose(plain, &owner).unwrap();
        let last = entry(&log, log.len() as u64);

        if self.has_archives {
            let own = series.of_archive();
            let first_owner = *self.archives.entry(own.directory().into()).or_insert(hosts);
            assert_eq!(first_owner, hosts, "two owners share an archive");
            own.create_directory().unwrap();
            let mut writer = shared_disk(own.directory()).and_then(ArchiveWriter::open).unwrap();
            let new = (writer.last() + 1..=last.id.index).map(|index| entry(&log, index));
            writer.append(&Vec::from_iter(new), 0).unwrap();
        }

        let members =
            Configuration::founding((1..=self.size).map(|id| (id, address(recorded, id))));
        let configuration = LoggedConfiguration::founding(members);
        let meta = SnapshotMeta { last: last.id, time_ms: last.time_ms, configuration };
        let path = series.path(self.clock * 1000);
        self.write(&path, &meta);
        self.backups.insert(path.clone(), (hosts, log));

        let mut catalog = Catalog::default();
        catalog.refresh(&series, u64::MAX).unwrap();
        let counted = Vec::from_iter(catalog.backups.iter().map(|it| self.backups[&it.path].0));
        assert!(
            counted.iter().all(|it| *it == hosts),
            "a node counts the backups of another owner"
        );
        let written = self.backups.iter().filter(|(path, (owner, _))| {
            *owner == hosts && path.exists() && path.to_string_lossy().contains(&format!("e{id}-"))
        });
        assert_eq!(counted.len(), written.count(), "a node has abandoned its backups");

        let new = catalog.backups.iter().find(|backup| backup.path == path).unwrap();
        let retention = Retention { keep: KEEP, interval: Duration::ZERO, waited: Duration::ZERO };
        catalog.obsolete(new, retention).iter().for_each(|old| delete(&old.path).unwrap());
    }

    /// Writes a backup in a later millisecond than the one before.
    fn write(&mut self, path: &Path, meta: &SnapshotMeta) {
        let identity = Identity { cluster: "c".into(), node: 1, machine: "m".into() };
        let previous = self.created_ms;
        while self.created_ms == previous {
            delete(path).unwrap();
            let written = write_backup(path, &identity, meta.clone(), |out| out.write_all(b"s"));
            self.created_ms = written.unwrap().created_ms;
        }
    }
}

fn events() -> impl Strategy<Value = Vec<(usize, Event)>> {
    let others = [Event::Restart, Event::Move, Event::Copy, Event::Record].as_slice();
    let event = prop_oneof![(1..9_usize).prop_map(Event::BackUp), prop::sample::select(others)];
    prop::collection::vec((0..6_usize, event), 0..12)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::testkit::scaled(24, 200)))]

    #[test]
    fn owners_in_one_directory_delete_only_their_own_files_and_no_restore_mixes_histories(
        events in events(),
        size in 1..=2_u64,
        has_archives: bool,
    ) {
        let mut world = World {
            directory: tempfile::tempdir().unwrap(),
            size,
            has_archives,
            clusters: vec![Cluster::default()],
            clock: 0,
            created_ms: 0,
            backups: BTreeMap::new(),
            archives: BTreeMap::new(),
        };
        world.play(0, Event::BackUp(1));
        for (at, event) in events {
            world.play(at % world.clusters.len(), event);
        }
        // Only an original that goes on shows that its copy is no move.
        for at in (0..KEEP).flat_map(|_| 0..world.clusters.len()).collect::<Vec<_>>() {
            world.play(at, Event::BackUp(1));
        }

        let all = Lineage::all_in(world.directory.path());
        prop_assert!(world.clusters.len() > 1 || all.len() == 1, "a move has split the history");
        let mut ends = Vec::new();
        for (_, lineage) in &all {
            let logs = lineage.backups.iter().map(|path| &world.backups[path].1);
            let longest = logs.clone().max_by_key(|log| log.len()).unwrap();
            let is_one = logs.into_iter().all(|log| longest.starts_with(log));
            prop_assert!(is_one, "a restore would mix two histories");
            ends.push(longest);
        }
        prop_assert!(world.clusters.iter().all(|cluster| ends.contains(&&cluster.log)));
    }
}
