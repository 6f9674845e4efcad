//! Tests of how much of the log is in memory while a start reads it.

use crate::raft::tests::dice::Dice;
use crate::raft::{Capacity, Config, Configuration, Envelope, Message, Raft, StoredSnapshot};
use crate::storage::Abridger;
use crate::storage::disk::DataDir;
use crate::storage::log::replay::{self, Replay};
use crate::storage::log::segment;
use crate::storage::voter::identity;

use super::story::*;
use super::*;

/// Reads the log segment by segment, as a start does. Returns the largest number of entries that
/// were in memory at a time, and the replay.
fn most_held(disk: &SimDisk, covered: Index) -> (usize, Replay) {
    let dir = DataDir::new(Arc::new(disk.clone()));
    let names = dir.list().expect("a simulated directory can be listed");
    let owner = identity::read(&dir, &names, &identity()).expect("nothing is damaged");
    let owner = owner.expect("the directory is complete");
    let mut replay = Replay::new(Abridger::after(usize::MAX), covered);
    let (mut bytes, mut most) = (Vec::new(), 0);
    for name in segments(disk) {
        let number = segment::number(&name).expect("it is a segment's name");
        let file = dir.open(&name).expect("it is there");
        file.read_all(&mut bytes).expect("this disk does not fail");
        let header = replay::read_header(&file, &bytes, number, &owner).expect("it is valid");
        let read = replay.records(number, &bytes, header.marks);
        read.expect("nothing is damaged");
        most = most.max(replay.entries.len());
    }
    (most, replay)
}

/// A node with a log of many segments, from the first entry on, whose end was replaced once.
fn long_log() -> (SimDisk, Memory) {
    let disk = SimDisk::new(51);
    let (mut storage, _) = open(&disk);
    let mut memory = Memory::default();
    let first = (1..=40).map(|index| write(1, index, 1, 800));
    let second = (36..=42).map(|index| write(2, index, 1, 800));
    for write in first.chain(second) {
        storage.write(&write).expect("this disk does not fail");
        memory = memory.after(&write);
    }
    (disk, memory)
}

#[test]
fn entries_that_the_snapshot_covers_are_never_held_while_the_log_is_read() {
    let (disk, memory) = long_log();
    assert!(segments(&disk).len() > 15, "{:?}", segments(&disk));
    for (covered, most) in [
        (0, 42),
        (30, 12),
        // In the first case the snapshot's last entry is among those that were replaced, in the
        // others it is a later one.
        (38, 4),
        (41, 1),
        (42, 0),
        (50, 0),
    ] {
        let (held, replay) = most_held(&disk, covered);
        assert_eq!(held, most, "behind {covered}");
        let rest = memory.entries.iter().skip(covered as usize);
        assert!(replay.entries.iter().eq(rest), "behind {covered}");
    }
}

/// Tests the whole start. The newest snapshot is verified before the log is read, so a damaged
/// snapshot does not cause any entry to be dropped.
#[test]
fn with_a_damaged_newest_snapshot_the_log_is_loaded_from_the_older_one() {
    let (disk, memory) = long_log();
    let (storage, _) = open(&disk);
    take(&storage.snapshots(), id(1, 5), 200).expect("this disk does not fail");
    take(&storage.snapshots(), id(2, 38), 200).expect("this disk does not fail");
    drop(storage);
    let (storage, recovered) = open(&disk);
    assert_eq!((recovered.base, recovered.entries.len()), (id(2, 38), 4));
    assert_eq!(memory.matches(&storage, &recovered), Ok(()));
    drop(storage);
    disk.flip_bit("snapshot-00000000000000000038-2", 4100, 3);
    let (storage, recovered) = open(&disk);
    assert_eq!((recovered.base, recovered.entries.len()), (id(1, 5), 37));
    assert_eq!(memory.matches(&storage, &recovered), Ok(()));
}

/// Appends entries of a new term to a random prefix of `log` that includes `committed`.
fn next_leader(dice: &mut Dice, log: &Memory, committed: Index) -> Write {
    let lost = dice.below(log.last().index - committed + 1) / dice.pick(&[1, 4]);
    let first = log.last().index - lost + 1;
    write(log.hard_state.term + 1, first, 1 + dice.below(30), 8)
}

/// Two followers get the same appends and snapshots. One has loaded its whole log, and the other
/// reads it from disk with delays.
#[test]
fn a_follower_that_replays_from_disk_behaves_like_one_that_has_loaded_its_log() {
    let mut reads = 0;
    for seed in 0..150 {
        let dice = &mut Dice::new(seed);
        let disk = SimDisk::new(seed);
        let mut log = Memory::default();
        let (mut storage, _) = open(&disk);
        for _ in 0..4 {
            let write = next_leader(dice, &log, 0);
            storage.write(&write).unwrap();
            log = log.after(&write);
        }
        drop(storage);
        let held = dice.pick(&[0, 10, 40]);
        let abridger = Abridger::after(held * entry(1, 1, 8).weight());
        let (mut storage, found) =
            Storage::open_abridged(Arc::new(disk), &identity(), small(), abridger).unwrap();
        assert!(found.entries.len() <= held + 5, "seed {seed}");
        let config = Config::new(1, Configuration::of_voters(1..=3), seed);
        let mut loaded = Raft::new(config.clone(), log.hard_state, log.entries.clone());
        let mut replaying = Raft::restore_abridged(config, log.hard_state, None, found.entries);
        replaying.limit_log_memory(100);
        let mut reader = storage.old_entries();
        let mut in_flight: Option<crate::raft::LogRead> = None;
        let mut commit = 0;
        for step in 0..200 {
            if step < 12 {
                if dice.chance(300) {
                    log = log.after(&next_leader(dice, &log, commit));
                }
                let last = log.last().index;
                commit = last.min(commit + dice.below(5));
                let prev = loaded.commit() + dice.below(last - loaded.commit() + 1);
                let append = Envelope {
                    from: 2,
                    from_dir: MemberId::plain(2).dir,
                    to: 1,
                    to_dir: Some(MemberId::plain(1).dir),
                    term: log.hard_state.term,
                    message: Message::Append {
                        prev: log.id_at(prev),
                        entries: log.entries[prev as usize..].to_vec(),
                        commit: if step == 11 { last } else { commit },
                    },
                };
                loaded.step(append.clone());
                replaying.step(append);
                if commit > loaded.commit() && dice.chance(300) {
                    let info = take(&storage.snapshots(), log.id_at(commit), 1).unwrap();
                    let meta = info.meta;
                    let snapshot = StoredSnapshot { meta, bytes: 1 };
                    assert!(loaded.install(snapshot.clone()) && replaying.install(snapshot));
                }
            } else if replaying.applied_index() == loaded.commit() {
                break;
            }
            let expected = loaded.output(Capacity::EVERYTHING);
            let output = replaying.output(Capacity::EVERYTHING);
            assert_eq!(output.fault, None, "seed {seed}");
            assert_eq!(output.write, expected.write, "seed {seed}");
            if let Some(write) = output.write {
                storage.write(&write).unwrap();
                loaded.durable(write.id);
                replaying.durable(write.id);
            }
            if let Some(meta) = output.install {
                replaying.applied(meta.last.index);
            }
            for entry in output.entries {
                let expected = &log.entries[replaying.applied_index() as usize];
                assert!(entry == *expected, "seed {seed}: a wrong entry is applied");
                replaying.applied(entry.id.index);
            }
            assert_eq!(replaying.commit(), loaded.commit(), "seed {seed}");
            in_flight = in_flight.or_else(|| replaying.take_log_read());
            if let Some(mut read) = in_flight.take_if(|_| dice.chance(600)) {
                read.max_bytes = 200;
                let entries = reader.read(&read);
                assert!(entries.is_ok() || !replaying.depends_on(&read), "seed {seed}");
                replaying.log_read(&read, entries.unwrap_or_default());
                reads += 1;
            }
        }
        assert_eq!(replaying.applied_index(), loaded.commit(), "seed {seed}");
    }
    assert!(reads > 150, "only {reads} reads");
}
