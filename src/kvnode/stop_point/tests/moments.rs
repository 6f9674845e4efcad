//! Generated backup directories with restores, drills and wrong clocks, against the true time of
//! each entry.

use std::fs;
use std::path::Path;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::*;
use crate::kv::{Command, Kv, Limits};
use crate::kvnode::lineages::Lineages;
use crate::machine::{At, StateMachine};
use crate::raft::{Configuration, LoggedConfiguration, SnapshotMeta};
use crate::storage::archive::{ArchiveWriter, shared_disk};
use crate::storage::write_backup;
use crate::testkit::scaled;

const START_MS: u64 = 1_800_000_000_000;
const YEAR_MS: i64 = 365 * 86_400_000;
/// An entry follows every so many milliseconds.
const PACE_MS: u64 = 1000;
/// The last entry of the first backup, and of the log.
const BASE: Index = 3;
const LAST: Index = 20;

/// A lineage. Its number is also its term, which identifies it in a restored state.
struct History {
    number: u64,
    address: &'static str,
    start_ms: u64,
    /// The entries whose times are wrong by `error_ms`.
    wrong: std::ops::Range<Index>,
    error_ms: i64,
    is_restored: bool,
}

impl History {
    fn new(number: u64, address: &'static str, start_ms: u64) -> Self {
        Self { number, address, start_ms, wrong: 0..0, error_ms: 0, is_restored: false }
    }

    /// A true time just before this entry.
    fn before(&self, index: Index) -> u64 {
        self.start_ms + index * PACE_MS - 1
    }

    fn has(&self, time: u64) -> bool {
        (self.before(BASE + 1)..=self.before(LAST)).contains(&time)
    }

    fn write(&self, directory: &Path) {
        let suffix = format!("node1-{:013x}", self.number);
        let archive = directory.join(format!("c-{suffix}.archive"));
        fs::create_dir(&archive).unwrap();
        let mut state = Kv::new(Limits::default());
        let mut entries = Vec::new();
        for index in 1..=LAST {
            let error_ms = self.error_ms * i64::from(self.wrong.contains(&index));
            let command = match index {
                1 => Command::Raise { cluster_version: 7 }.to_bytes(),
                2 if self.is_restored => state.fork(1, self.start_ms).unwrap(),
                _ => Kv::set_unix_clock(self.start_ms as i64 + error_ms, true).unwrap(),
            };
            let id = EntryId { term: self.number, index };
            let time_ms = index * PACE_MS;
            state.apply(At { index, time_ms }, &command);
            entries.push(Entry { id, time_ms, payload: Payload::Command(command) });
            if index == BASE || index == LAST / 2 {
                let members = Configuration::founding([(1, self.address.to_string())]);
                let configuration = LoggedConfiguration::founding(members);
                let meta = SnapshotMeta { last: id, time_ms, configuration };
                let identity = Identity { cluster: "c".into(), node: 1, machine: state.identity() };
                let file = directory.join(format!("c-{index}-{suffix}.backup"));
                write_backup(&file, &identity, meta, |out| {
                    Kv::write_snapshot(&state.snapshot(), out)
                })
                .unwrap();
            }
        }
        let mut writer = ArchiveWriter::open(shared_disk(&archive).unwrap()).unwrap();
        writer.append(&entries[BASE as usize..], 0).unwrap();
    }
}

/// The lineage and the first entry that a restore leaves out; `None` if it is refused.
fn found(path: &Path, time: u64) -> Option<(u64, Index)> {
    let stop = StopPoint { before_index: None, before_time: Some(UnixMs(time)) };
    let archived = Lineages::open(path).unwrap().choose(&stop).ok()?;
    let last = archived.replay(&stop).ok()?.meta.last;
    Some((last.term, last.index + 1))
}

#[test]
fn a_time_is_found_beside_a_wrong_clock_and_refused_if_it_is_ambiguous() {
    for seed in 0..scaled(4, 16) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let first = 7 + random.next_u64() % 4;
        // The smaller errors repeat the times of four other entries.
        let history = History {
            wrong: first..first + 4,
            error_ms: [YEAR_MS, -YEAR_MS, 5000, -5000][seed as usize % 4],
            ..History::new(1, "a:1", START_MS)
        };
        let directory = tempfile::tempdir().unwrap();
        history.write(directory.path());
        // The clock is wrong from the first of those entries until the one that corrects it.
        let was_wrong = |index| (first + 1..=first + 4).contains(&index);
        for index in BASE + 1..=LAST {
            let is_repeated = was_wrong(index.saturating_add_signed(-history.error_ms / 1000));
            let result = found(directory.path(), history.before(index));
            let may_refuse = was_wrong(index) || is_repeated || index == first;
            assert!(
                result == Some((1, index)) || result.is_none() && may_refuse,
                "seed {seed}: the moment before entry {index} is taken for {result:?}"
            );
        }
    }
}

#[test]
fn a_time_selects_the_only_lineage_that_can_be_meant() {
    for seed in 0..scaled(2, 8) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut after = |entries: u64| START_MS + (entries + random.next_u64() % LAST) * PACE_MS;
        let all = [
            History::new(2, "a:1", START_MS),
            History::new(1, "a:1", after(LAST)),
            History::new(3, "drill:1", after(seed % 2 * 2 * LAST)),
        ];
        let directory = tempfile::tempdir().unwrap();
        all.iter().for_each(|it| it.write(directory.path()));
        for history in &all {
            let name = format!("c-node1-{:013x}.archive", history.number);
            for index in (BASE + 1..=LAST).step_by(4) {
                let time = history.before(index);
                let own = Some((history.number, index));
                assert_eq!(found(&directory.path().join(&name), time), own, "seed {seed}");
                let may_run = |it: &&History| {
                    it.has(time) || it.address != history.address && it.before(LAST) < time
                };
                let expected = own.filter(|_| all.iter().filter(may_run).count() == 1);
                assert_eq!(found(directory.path(), time), expected, "seed {seed}, entry {index}");
            }
        }
    }
}

#[test]
fn an_old_drill_does_not_replace_the_expired_files_of_its_source() {
    for is_drill_earlier in [true, false] {
        let earlier = History { is_restored: is_drill_earlier, ..History::new(1, "a:1", START_MS) };
        let later = History {
            is_restored: !is_drill_earlier,
            ..History::new(2, "b:1", earlier.before(2 * LAST))
        };
        let directory = tempfile::tempdir().unwrap();
        earlier.write(directory.path());
        later.write(directory.path());
        let time = earlier.before(LAST);
        let named = directory.path().join("c-node1-0000000000001.archive");
        let own = Some((1, LAST));
        assert_eq!(found(&named, time), own);
        assert_eq!(found(directory.path(), time), own.filter(|_| !is_drill_earlier));
    }
}

#[test]
fn an_index_has_a_place_from_just_after_the_first_backup_to_just_after_the_archive() {
    let directory = tempfile::tempdir().unwrap();
    History::new(1, "a:1", START_MS).write(directory.path());
    let Ok(archived) = Lineages::open(directory.path()).unwrap().choose(&StopPoint::default())
    else {
        panic!("the only lineage is not chosen");
    };
    let place =
        |index| StopPoint { before_index: Some(index), before_time: None }.place_in(&archived);
    assert!(matches!(place(BASE), Some(Place::BeforeStart)));
    for index in [BASE + 1, LAST, LAST + 1] {
        assert!(matches!(place(index), Some(Place::Entry(found)) if found == index), "{index}");
    }
    assert!(matches!(place(LAST + 2), Some(Place::Unknown(Obstacle::Gap))));
}
