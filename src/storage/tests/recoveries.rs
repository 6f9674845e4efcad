//! Tests of single-node clusters recovered from a survivor's directory, with crashes in between.

use std::io;

use crate::raft::{LoggedConfiguration, Member, MemberRole};
use crate::storage::repair::finish_recovery_in;
use crate::storage::{DamagedDir, Parent, RealDisk, Recovery, Survivor, finish_recovery};

use super::crashes::stop_everywhere;
use super::repairs::{NAME, contents, lived, number, of};
use super::story::*;
use super::*;

const ASIDE: &str = "1.before-recover";
/// The length of the state, in bytes.
pub(super) const STATE: usize = 2_000;
pub(super) const ADDRESS: &str = "host:7001";

fn find(disk: &SimDisk) -> Result<Survivor, StorageError> {
    Survivor::find_in(Arc::new(disk.clone()), NAME, small())
}

/// What `kvnode recover` does, with a state that the last entry determines.
fn recover(disk: &SimDisk) -> Result<Option<Recovery>, StorageError> {
    if finish_recovery_in(Arc::new(disk.clone()), NAME)? {
        return Ok(None);
    }
    let survivor = find(disk)?;
    let state = state(survivor.last(), STATE);
    let done = survivor.recover(ADDRESS, |out| out.write_all(&state))?;
    Ok(Some(done))
}

/// Checks that the directory is that of a cluster of one, which goes on behind the survivor's log.
#[track_caller]
pub(super) fn assert_alone(disk: &SimDisk, former: u128) {
    let (storage, recovered) = open(&of(disk, NAME));
    let last = id(4, 8);
    let dir = storage.own_dir();
    assert_ne!(dir, former);
    assert_eq!((recovered.base, recovered.entries), (last, vec![]));
    let (term, vote) = (5, None);
    assert_eq!(recovered.hard_state, HardState { term, vote });
    let info = recovered.snapshot.expect("it has the state");
    let LoggedConfiguration { index, configuration } = info.meta.configuration;
    let alone = Member { id: 1, dir: Some(dir), address: ADDRESS.into(), role: MemberRole::Voter };
    assert_eq!((index, configuration.members()), (8, &[alone][..]));
    assert!(!configuration.is_founding() && configuration.lineage() != 1);
    assert_eq!(info.meta.time_ms, 80, "the cluster's time goes back");
    let found = read(&storage.snapshots(), last).expect("it is whole");
    assert!(found == state(last, STATE), "it is another state");
    assert!(!storage.peers().expect("a good disk").is_founding());
}

#[test]
fn a_survivor_reports_its_state_and_becomes_a_single_node_cluster() {
    let disk = lived();
    let former = number(&of(&disk, NAME)).expect("it is sound");
    let before = contents(&of(&disk, NAME));
    let survivor = find(&disk).expect("it is sound");
    assert_eq!(survivor.last(), id(4, 8));
    let certain = survivor.snapshot().map(|info| info.meta.last);
    assert_eq!(certain, Some(id(2, 5)));
    assert_eq!(survivor.entries().len(), 3);
    assert!(contents(&of(&disk, NAME)) == before, "it was only asked");
    let done = recover(&disk).expect("a good disk").expect("it is done");
    assert!(done.aside.ends_with(ASIDE), "{:?}", done.aside);
    assert!(contents(&of(&disk, ASIDE)) == before);
    assert_alone(&disk, former);
    // Once more: the first directory stays.
    let second = recover(&disk).expect("a good disk").expect("it is done");
    assert!(second.aside.ends_with("1.before-recover-2"));
    assert!(contents(&of(&disk, ASIDE)) == before);
}

#[test]
fn an_unexecuted_recovery_keeps_the_commands_and_drops_the_old_members() {
    use crate::raft::{Configuration, Entry, Payload, Write};
    let disk = lived();
    let (mut storage, old) = open(&of(&disk, NAME));
    let lost = Member { id: 2, dir: Some(22), address: ADDRESS.into(), role: MemberRole::Voter };
    let entry = Entry {
        id: id(4, 9),
        time_ms: 90,
        payload: Payload::Configuration(Box::new(Configuration::of(1, vec![lost], Vec::new()))),
    };
    let write = Write { id: 1, hard_state: None, entries: vec![entry], restart: None };
    storage.write(&write).unwrap();
    drop(storage);
    let (_, dir) = find(&disk).unwrap().recover_unexecuted(ADDRESS).unwrap();

    let disk = disk.crash();
    let members = find(&disk).unwrap().members().unwrap().configuration;
    let voters: Vec<_> = members.voters().map(|it| it.dir).collect();
    assert_eq!(voters, [Some(dir)]);
    let (storage, new) = open(&of(&disk, NAME));
    assert_eq!((new.base, &new.entries[..3]), (old.base, &old.entries[..]));
    assert_eq!(new.entries[3].payload, Payload::Empty, "the lost members are back");
    assert_eq!(storage.origin().unwrap().index, 10);
}

#[test]
fn a_recovery_keeps_the_address_settings_or_else_takes_the_recorded_address() {
    use crate::raft::{Configuration, Entry, Payload, Write};
    use crate::storage::Disk;
    use crate::storage::address_setting::{self as setting, LISTEN};

    // Each of the lowest four bits is one property of the survivor or of the recovery.
    for case in 0..16 {
        let [is_saved, is_member, is_moving, is_executed] =
            [0, 1, 2, 3].map(|bit| case >> bit & 1 == 1);
        let disk = lived();
        let members = [1, 2].into_iter().filter(|id| *id != 1 || is_member).map(|id| Member {
            id,
            dir: Some(id.into()),
            address: format!("recorded:{id}"),
            role: MemberRole::Voter,
        });
        let members = Configuration::of(1, members.collect(), Vec::new());
        let entry =
            Entry { id: id(4, 9), time_ms: 90, payload: Payload::Configuration(members.into()) };
        let write = Write { id: 1, hard_state: None, entries: vec![entry], restart: None };
        open(&of(&disk, NAME)).0.write(&write).unwrap();

        let old: Arc<dyn Disk> = Arc::new(of(&disk, NAME));
        setting::write(old.clone(), LISTEN, "listen:1").unwrap();
        if is_saved {
            setting::write(old.clone(), setting::NAME, "saved:1").unwrap();
        }
        if is_moving {
            setting::begin_move(old).unwrap();
        }
        let before = contents(&of(&disk, NAME));

        if is_executed {
            recover(&disk).unwrap();
        } else {
            find(&disk).unwrap().recover_unexecuted(ADDRESS).unwrap();
        }

        let disk = disk.crash();
        let new: Arc<dyn Disk> = Arc::new(of(&disk, NAME));
        let expected = if is_saved { Some("saved:1") } else { is_member.then_some("recorded:1") };
        assert_eq!(setting::read(new.clone(), setting::NAME).as_deref(), expected, "{case:04b}");
        assert_eq!(setting::read(new.clone(), LISTEN).as_deref(), Some("listen:1"), "{case:04b}");
        assert_eq!(setting::is_moving(new), is_moving, "{case:04b}");
        assert!(contents(&of(&disk, ASIDE)) == before, "the survivor has changed: {case:04b}");
    }
}

#[test]
fn an_unexecuted_recovery_copies_a_log_of_several_records() {
    let disk = lived();
    let (mut storage, _) = open(&of(&disk, NAME));
    // The copy begins a new record after each MiB.
    storage.write(&crate::raft::Write { hard_state: None, ..write(4, 9, 7, 400 << 10) }).unwrap();
    drop(storage);
    let old = open(&of(&disk, NAME)).1;
    find(&disk).unwrap().recover_unexecuted(ADDRESS).expect("the log cannot be copied");
    let new = open(&of(&disk.crash(), NAME)).1;
    assert_eq!((new.base, new.entries.len()), (old.base, old.entries.len() + 1));
    assert!(new.entries.starts_with(&old.entries), "the entries have changed");
}

#[test]
fn recovery_keeps_the_old_directory_if_any_one_operation_fails() {
    let original = lived();
    let former = number(&of(&original, NAME)).unwrap();
    let before = contents(&of(&original, NAME));
    let healthy = original.fork();
    recover(&healthy).unwrap();
    for operation in original.operations()..healthy.operations() {
        let mut disk = original.fork();
        disk.fail_at(operation);
        let has_failed = recover(&disk).is_err();
        disk = disk.crash();
        if has_failed {
            repeat(&disk, former);
        }
        assert_alone(&disk, former);
        assert!(contents(&of(&disk, ASIDE)) == before, "at {operation}");
    }
}

#[test]
fn a_crash_during_recovery_leaves_the_node_unchanged_waiting_or_recovered() {
    let disk = lived();
    let former = number(&of(&disk, NAME)).expect("it is sound");
    let before = contents(&of(&disk, NAME));
    let there = |disk: &SimDisk| disk.dir_named(NAME);
    stop_everywhere(
        &disk,
        40,
        |disk| recover(disk).map(drop),
        |disk| {
            match there(disk) {
                Some(dir) if number(&dir) == Some(former) => {
                    assert!(contents(&dir) == before, "it is no longer what it was");
                }
                Some(_) => assert_alone(disk, former),
                None => {
                    let refused = Parent::open(disk, NAME).err();
                    let message = refused.expect("a node would begin with nothing").to_string();
                    assert!(message.contains("Repeat `kvnode recover`"), "{message}");
                }
            }
            // The operator repeats the command, until the directory is another one.
            let next = disk.fork();
            next.stop_at(next.operations() + 5);
            drop(recover(&next));
            for disk in [disk.clone(), next.crash()] {
                repeat(&disk, former);
                assert_alone(&disk, former);
                // After a kill the last name may not be durable yet.
                let disk = disk.crash();
                repeat(&disk, former);
                assert_alone(&disk, former);
                assert!(contents(&of(&disk, ASIDE)) == before, "it was not kept");
                assert!(disk.dir_named("1.before-recover-2").is_none());
            }
        },
    );
}

#[test]
fn a_crash_during_an_unexecuted_recovery_loses_no_entry() {
    let disk = lived();
    let old = open(&of(&disk, NAME)).1;
    let former = number(&of(&disk, NAME));
    let copy = |disk: &SimDisk| find(disk)?.recover_unexecuted(ADDRESS).map(drop);
    stop_everywhere(&disk, 40, copy, |disk| {
        finish_recovery_in(Arc::new(disk.clone()), NAME).unwrap();
        if number(&of(disk, NAME)) == former {
            copy(disk).unwrap();
        }
        let (storage, new) = open(&of(disk, NAME));
        assert_eq!((new.base, &new.entries[..3]), (old.base, &old.entries[..]));
        assert_eq!(new.entries.len(), 4);
        assert_eq!(storage.origin().unwrap().index, 9);
    });
}

/// The command again, if the directory is still the former one, or is not there.
#[track_caller]
fn repeat(disk: &SimDisk, former: u128) {
    let dir = disk.dir_named(NAME);
    if dir.is_none_or(|dir| number(&dir) == Some(former)) {
        recover(disk).expect("this disk does not fail");
    }
}

#[test]
fn recovery_tolerates_a_damaged_vote_but_not_a_damaged_log() {
    let disk = lived();
    of(&disk, NAME).take_away("vote");
    assert_eq!(find(&disk).expect("nobody needs it").last(), id(4, 8));
    of(&disk, NAME).flip_bit("log-00000000000000000001", 4096 + 20, 3);
    let refused = find(&disk).err().expect("it is not known what is missing");
    assert!(matches!(refused, StorageError::Damaged { .. }), "{refused}");
}

#[test]
fn a_state_that_cannot_be_written_leaves_the_directory_as_it_is() {
    let disk = lived();
    let before = contents(&of(&disk, NAME));
    let survivor = find(&disk).expect("it is sound");
    let failed = survivor.recover(ADDRESS, |_| Err(io::Error::other("no state")));
    let message = failed.expect_err("it failed").to_string();
    assert!(message.contains("no state"), "{message}");
    assert!(contents(&of(&disk, NAME)) == before);
    assert!(disk.dir_named(ASIDE).is_none());
}

#[test]
fn empty_locked_and_missing_directories_are_not_recovered() {
    let above = tempfile::tempdir().expect("a temporary directory");
    let path = above.path().join("1");
    let missing = Survivor::find(&path).err().expect("it is missing").to_string();
    assert!(missing.contains("open the data directory"), "{missing}");
    let disk = Arc::new(RealDisk::open(&path).expect("it is nobody's"));
    let (mut storage, _) = Storage::open(disk, &identity(), small()).expect("a good disk");
    let locked = Survivor::find(&path).err();
    assert!(matches!(locked, Some(StorageError::Locked { .. })), "{locked:?}");
    storage.write(&write(1, 1, 1, 10)).expect("a good disk");
    drop(storage);
    let survivor = Survivor::find(&path).expect("it has an entry");
    // No node can start on it between the question and the answer.
    let refused = RealDisk::open(&path).err();
    assert!(matches!(refused, Some(StorageError::Locked { .. })), "{refused:?}");
    drop(survivor);
    let empty = above.path().join("2");
    let disk = Arc::new(RealDisk::open(&empty).expect("it is nobody's"));
    drop(Storage::open(disk, &identity(), small()).expect("a good disk"));
    let refused = Survivor::find(&empty).err().expect("it is empty").to_string();
    assert!(refused.contains("nothing to recover"), "{refused}");
}

#[test]
fn a_node_does_not_start_empty_after_an_interrupted_recovery() {
    let above = tempfile::tempdir().expect("a temporary directory");
    let (path, half) = (above.path().join("1"), above.path().join("1.recovered"));
    std::fs::create_dir(&half).expect("it can be made");
    let refused = RealDisk::open(&path).expect_err("it would begin with nothing").to_string();
    assert!(refused.contains("1.recovered cannot be used"), "{refused}");
    assert!(DamagedDir::find(&path, &identity()).is_err());
    assert!(finish_recovery(&path).expect("it can be renamed"));
    assert!(path.is_dir() && !half.exists());
    assert!(!finish_recovery(&path).expect("nothing is to be done"));
}
