//! Tests of single-node clusters recovered from a survivor's directory, with crashes in between.

use std::io;

use crate::raft::{LoggedConfiguration, Member, MemberRole};
use crate::storage::{DamagedDir, RealDisk, Recovery, Survivor, finish_recovery};
use crate::storage::{Disk, StoredState, finish_replacement};

use super::crashes::stop_everywhere;
use super::repairs::{contents, is_kept, lived, number};
use super::story::*;
use super::*;

const ASIDE: &str = "before-recover";
/// The length of the state, in bytes.
pub(super) const STATE: usize = 2_000;
pub(super) const ADDRESS: &str = "host:7001";

fn find(disk: &SimDisk) -> Result<Survivor, StorageError> {
    Survivor::find_on(Arc::new(disk.clone()), small(), usize::MAX)
}

/// What `kvnode recover` does, with a state that the last entry determines.
fn recover(disk: &SimDisk) -> Result<Recovery, StorageError> {
    let survivor = find(disk)?;
    let state = state(survivor.last(), STATE);
    survivor.recover(ADDRESS, |out| out.write_all(&state))
}

/// Checks that the directory is that of a cluster of one, which goes on behind the survivor's log.
#[track_caller]
pub(super) fn assert_alone(disk: &SimDisk, former: u128) {
    let (storage, recovered) = open(disk);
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
    let former = number(&disk).expect("it is sound");
    let before = contents(&disk);
    let survivor = find(&disk).expect("it is sound");
    assert_eq!(survivor.last(), id(4, 8));
    let certain = survivor.snapshot().map(|info| info.meta.last);
    assert_eq!(certain, Some(id(2, 5)));
    assert_eq!(survivor.entries().len(), 3);
    assert!(contents(&disk) == before, "it was only asked");
    let done = recover(&disk).expect("a good disk");
    assert!(done.aside.ends_with(ASIDE), "{:?}", done.aside);
    assert!(is_kept(&disk, ASIDE, &before));
    assert_alone(&disk, former);
    // Once more: the first files stay, as do those that are not the node's.
    disk.set_contents("staged.notes", b"mine");
    let second = recover(&disk).expect("a good disk");
    assert!(disk.contents("staged.notes").is_some());
    assert!(second.aside.ends_with("before-recover-2"));
    assert!(is_kept(&disk, ASIDE, &before));
}

#[test]
fn an_unexecuted_recovery_keeps_the_commands_and_drops_the_old_members() {
    use crate::raft::{Configuration, Entry, Payload, Write};
    let disk = lived();
    let (mut storage, old) = open(&disk);
    let lost = Member { id: 2, dir: Some(22), address: ADDRESS.into(), role: MemberRole::Voter };
    let entry = Entry {
        id: id(4, 9),
        time_ms: 90,
        payload: Payload::Configuration(Box::new(Configuration::of(1, vec![lost], Vec::new()))),
    };
    let write = Write { id: 1, hard_state: None, entries: vec![entry], restart: None };
    storage.write(&write).unwrap();
    drop(storage);
    let dir = find(&disk).unwrap().recover_unexecuted(ADDRESS).unwrap().dir;

    let disk = disk.crash();
    let members = find(&disk).unwrap().members().unwrap().configuration;
    let voters: Vec<_> = members.voters().map(|it| it.dir).collect();
    assert_eq!(voters, [Some(dir)]);
    let (storage, new) = open(&disk);
    assert_eq!((new.base, &new.entries[..3]), (old.base, &old.entries[..]));
    assert_eq!(new.entries[3].payload, Payload::Empty, "the lost members are back");
    assert_eq!(storage.origin().unwrap().index, 10);
}

#[test]
fn a_recovery_keeps_the_address_setting_or_else_takes_the_recorded_address() {
    use crate::raft::{Configuration, Entry, Payload, Write};
    use crate::storage::address_setting as setting;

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
        open(&disk).0.write(&write).unwrap();

        let old: Arc<dyn Disk> = Arc::new(disk.clone());
        if is_saved {
            setting::write(
                old.clone(),
                &setting::Saved { address: "saved:1".into(), list: String::new() },
            )
            .unwrap();
        }
        if is_moving {
            crate::storage::disk::DataDir::new(old).create(setting::MOVING, |_| Ok(())).unwrap();
        }
        let before = contents(&disk);

        if is_executed {
            recover(&disk).unwrap();
        } else {
            find(&disk).unwrap().recover_unexecuted(ADDRESS).unwrap();
        }

        let disk = disk.crash();
        let new: Arc<dyn Disk> = Arc::new(disk.clone());
        let saved = (is_saved && !is_moving).then_some("saved:1");
        let expected = saved.or(is_member.then_some("recorded:1"));
        assert_eq!(
            setting::read(new).map(|saved| saved.address).as_deref(),
            expected,
            "{case:04b}"
        );
        assert!(is_kept(&disk, ASIDE, &before), "the survivor has changed: {case:04b}");
    }
}

#[test]
fn an_unexecuted_recovery_copies_a_log_of_several_records() {
    let disk = lived();
    let (mut storage, _) = open(&disk);
    // The copy begins a new record after each MiB.
    storage.write(&crate::raft::Write { hard_state: None, ..write(4, 9, 7, 400 << 10) }).unwrap();
    drop(storage);
    let old = open(&disk).1;
    find(&disk).unwrap().recover_unexecuted(ADDRESS).expect("the log cannot be copied");
    let new = open(&disk.crash()).1;
    assert_eq!((new.base, new.entries.len()), (old.base, old.entries.len() + 1));
    assert!(new.entries.starts_with(&old.entries), "the entries have changed");
}

#[test]
fn recovery_keeps_the_old_directory_if_any_one_operation_fails() {
    let original = lived();
    let former = number(&original).unwrap();
    let before = contents(&original);
    let healthy = original.fork();
    recover(&healthy).unwrap();
    for operation in original.operations()..healthy.operations() {
        let disk = original.fork();
        disk.fail_at(operation);
        let has_failed = recover(&disk).is_err();
        // A crash could hide an ignored error.
        for disk in [disk.crash(), disk] {
            if has_failed {
                repeat(&disk, former);
            }
            let disk = disk.crash();
            assert!(is_kept(&disk, ASIDE, &before), "a file was not kept, at {operation}");
            assert_alone(&disk, former);
        }
    }
}

#[test]
fn a_crash_during_recovery_leaves_the_node_unchanged_or_recovered() {
    let disk = lived();
    let former = number(&disk).unwrap();
    let before = contents(&disk);
    let old = recovered(&disk.fork());
    let check = |disk: &SimDisk| {
        // A backup sees the old state, the new one, or a refusal.
        match StoredState::read(Arc::new(disk.clone()), 0) {
            Ok(state) => assert_eq!(state.last(), id(4, 8), "the directory is a mixture"),
            Err(error) => assert!(
                error.to_string().contains("Start the node"),
                "the directory is a mixture: {error}"
            ),
        }
        // Either the node starts,
        let started = disk.fork();
        let (storage, found) = try_open(&started).expect("the directory is a mixture");
        if storage.own_dir() == former {
            assert_eq!(Memory::from(&found), old);
            let names = started.list().unwrap();
            assert!(names.iter().all(|name| before.contains_key(name)), "{names:?}");
        } else {
            assert_alone(&started.crash(), former);
        }
        // or the operator repeats the command, which may be interrupted too.
        let next = disk.fork();
        next.stop_at(next.operations() + 5);
        drop(finish_replacement(Arc::new(next.clone())));
        for disk in [disk.clone(), next.crash()] {
            repeat(&disk, former);
            let disk = disk.crash();
            assert_alone(&disk, former);
            assert!(is_kept(&disk, ASIDE, &before), "a file was not kept");
            assert!(!disk.list().unwrap().contains(&"before-recover-2".into()));
        }
    };
    stop_everywhere(&disk, 50, |disk| recover(disk).map(drop), check);
}

#[test]
fn a_crash_during_an_unexecuted_recovery_loses_no_entry() {
    let disk = lived();
    let old = open(&disk).1;
    let former = number(&disk);
    let copy = |disk: &SimDisk| find(disk)?.recover_unexecuted(ADDRESS).map(drop);
    stop_everywhere(&disk, 40, copy, |disk| {
        finish_replacement(Arc::new(disk.clone())).unwrap();
        if number(disk) == former {
            copy(disk).unwrap();
        }
        let (storage, new) = open(disk);
        assert_eq!((new.base, &new.entries[..3]), (old.base, &old.entries[..]));
        assert_eq!(new.entries.len(), 4);
        assert_eq!(storage.origin().unwrap().index, 9);
    });
}

/// The command again, if the directory is still the former one.
#[track_caller]
fn repeat(disk: &SimDisk, former: u128) {
    finish_replacement(Arc::new(disk.clone())).expect("this disk does not fail");
    if number(disk) == Some(former) {
        recover(disk).expect("this disk does not fail");
    }
}

#[test]
fn recovery_tolerates_a_damaged_vote_but_not_a_damaged_log() {
    let disk = lived();
    disk.take_away("vote");
    assert_eq!(find(&disk).expect("nobody needs it").last(), id(4, 8));
    disk.flip_bit("log-00000000000000000001", 4096 + 20, 3);
    let refused = find(&disk).err().expect("it is not known what is missing");
    assert!(matches!(refused, StorageError::Damaged { .. }), "{refused}");
}

#[test]
fn a_state_that_cannot_be_written_leaves_the_directory_as_it_is() {
    let disk = lived();
    let before = contents(&disk);
    let survivor = find(&disk).expect("it is sound");
    let failed = survivor.recover(ADDRESS, |_| Err(io::Error::other("no state")));
    let message = failed.expect_err("it failed").to_string();
    assert!(message.contains("no state"), "{message}");
    assert!(contents(&disk) == before);
    assert!(!disk.list().unwrap().contains(&ASIDE.into()));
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
fn a_node_does_not_start_empty_after_an_interrupted_recovery_of_an_older_release() {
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

#[test]
fn a_recovery_counts_as_done_only_afterwards_and_for_the_same_address_and_point() {
    let disk = lived();
    let mut survivor = find(&disk).unwrap();
    assert!(!survivor.is_recovered(ADDRESS, None));
    survivor.stop_before(8).unwrap();
    let state = state(survivor.last(), STATE);
    survivor.recover(ADDRESS, |out| out.write_all(&state)).unwrap();

    let recovered = find(&disk).unwrap();
    for (stop, is_done) in [(None, true), (Some(7), false), (Some(8), true), (Some(9), false)] {
        assert_eq!(recovered.is_recovered(ADDRESS, stop), is_done, "{stop:?}");
        assert!(!recovered.is_recovered("other:7001", stop), "{stop:?}");
    }
}

#[test]
fn a_survivor_is_damaged_only_if_its_log_is_shorter_than_at_its_clean_stop() {
    for (durable, is_short) in [(7, false), (8, false), (9, true)] {
        let disk = lived();
        let last = id(4, durable);
        let stop = crate::storage::CleanStop { durable, last, commit: 5, is_read_floor: false };
        stop.write(&open(&disk).0.snapshots()).unwrap();
        match find(&disk) {
            Ok(survivor) => assert!(!is_short && survivor.can_vote(), "{durable}"),
            Err(error) => {
                assert!(is_short && matches!(error, StorageError::Damaged { .. }), "{error}")
            }
        }
    }
}
