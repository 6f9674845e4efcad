//! Tests of damaged directories that are set aside, with crashes in between.

use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::raft::{Configuration, LoggedConfiguration, SnapshotMeta};
use crate::storage::disk::DataDir;
use crate::storage::repair::SetAside;
use crate::storage::voter::identity;
use crate::storage::{DamagedDir, Disk, RealDisk, Unreadable, block, snapshot};

use super::crashes::stop_everywhere;
use super::story::*;
use super::*;

/// The damage done to a directory, and a part of the message that reports it.
type Case<'a> = (&'static str, &'a dyn Fn(&SimDisk));

/// The length of the state in the snapshots, in bytes.
const STATE: usize = 5_000;

fn members() -> LoggedConfiguration {
    LoggedConfiguration { index: 3, configuration: Configuration::of_voters([1, 2, 3]) }
}

/// A disk with the data directory of a node that has voted in term 5, has snapshots up to the
/// entries 3 and 5, and a log up to entry 8 that reaches back to the first of them.
pub(super) fn lived() -> SimDisk {
    let disk = SimDisk::new(51);
    let (mut storage, _) = open(&disk);
    let write_one = |storage: &mut Storage, index, term| {
        let next = write(term, index, 1, 300);
        storage.write(&next).expect("a good disk");
    };
    (1..=3).for_each(|index| write_one(&mut storage, index, 2));
    take(&storage.snapshots(), id(2, 3), STATE).expect("a good disk");
    (4..=5).for_each(|index| write_one(&mut storage, index, 2));
    take(&storage.snapshots(), id(2, 5), STATE).expect("a good disk");
    let mut vote = write(4, 6, 1, 300);
    storage.write(&vote).expect("a good disk");
    vote = write(4, 7, 2, 300);
    storage.write(&vote).expect("a good disk");
    vote.entries.clear();
    vote.hard_state = term(5, Some(2));
    storage.write(&vote).expect("a good disk");
    let mut peers = storage.peers().expect("a good disk");
    peers.meet(2, 22).expect("a good disk");
    peers.admit().expect("a good disk");
    storage.address_book().and_then(|mut book| book.write(&members())).expect("a good disk");
    disk
}

type Files = BTreeMap<String, Vec<u8>>;

/// The files outside of subdirectories.
pub(super) fn contents(disk: &SimDisk) -> Files {
    let names = disk.list().expect("a good disk").into_iter();
    names.filter_map(|name| Some((name.clone(), disk.contents(&name)?))).collect()
}

pub(super) fn is_kept(disk: &SimDisk, aside: &str, files: &Files) -> bool {
    files
        .iter()
        .all(|(name, bytes)| disk.contents(&format!("{aside}/{name}")).as_ref() == Some(bytes))
}

fn find(disk: &SimDisk) -> Result<Option<DamagedDir>, StorageError> {
    DamagedDir::find_on(Arc::new(disk.clone()), &identity(), small())
}

/// What a node does at its start.
fn heal(disk: &SimDisk) -> Result<Option<SetAside>, StorageError> {
    find(disk)?.map(DamagedDir::set_aside).transpose()
}

pub(super) fn number(disk: &SimDisk) -> Option<u128> {
    let dir = DataDir::new(Arc::new(disk.clone()));
    identity::read_any(&dir).ok().map(|(owner, _)| owner.dir)
}

/// Checks that the node is rebuilt: as another member, which knows that its cluster exists, with
/// this snapshot and nothing else.
#[track_caller]
pub(super) fn assert_rebuilt(disk: &SimDisk, former: u128, kept: Option<EntryId>) {
    let dir = disk.clone();
    let (storage, recovered) = open(&dir);
    assert_ne!(storage.own_dir(), former, "it goes on as the same member");
    assert_eq!(recovered.base, kept.unwrap_or_default());
    assert_eq!(recovered.entries, []);
    let begun = HardState { term: kept.map_or(0, |last| last.term), vote: None };
    assert_eq!(recovered.hard_state, begun);
    let peers = storage.peers().expect("a good disk");
    assert!(!peers.is_founding(), "it would found its cluster again");
    assert!(!peers.admitted() && peers.known().is_empty());
    if let Some(last) = kept {
        let state_of = read(&storage.snapshots(), last).expect("it is whole");
        assert!(state_of == state(last, STATE), "it is another state");
    }
}

#[test]
fn a_damaged_directory_is_set_aside_and_rebuilt_from_the_newest_valid_snapshot() {
    for (name, offset, kept) in [
        ("log-00000000000000000001", 4096 + 20, Some(id(2, 5))),
        ("snapshot-00000000000000000005-2", 5_000, Some(id(2, 3))),
        ("peers", 20, Some(id(2, 5))),
        ("identity", 20, Some(id(2, 5))),
    ] {
        let disk = lived();
        let dir = disk.clone();
        let former = number(&dir).expect("it is sound");
        dir.flip_bit(name, offset, 3);
        if name.starts_with("snapshot") {
            // The log cannot take its place: it starts behind the other one.
            dir.take_away("log-00000000000000000001");
        }
        let before = contents(&dir);
        assert!(try_open(&dir).is_err(), "{name}");
        assert!(contents(&dir) == before, "the failed start has changed it");
        let damaged = find(&disk).expect("it is damage").expect("it is damage");
        let problem = damaged.problem().to_string();
        assert_eq!((damaged.dir(), damaged.members()), (former, Some(members())));
        let done = damaged.set_aside().expect("a good disk");
        assert!(done.aside.ends_with("damaged-1"), "{:?}: {problem}", done.aside);
        assert_eq!(done.snapshot.map(|info| info.meta.last), kept, "{problem}");
        assert_eq!(Some(done.dir), number(&disk));
        assert!(is_kept(&disk, "damaged-1", &before), "{name}");
        assert_rebuilt(&disk, former, kept);
        let (storage, _) = open(&disk);
        let book = storage.address_book().expect("a good disk");
        assert_eq!((book.members(), book.is_join_pending()), (Some(&members()), true));
        assert!(heal(&disk).expect("a good disk").is_none(), "it is sound now");
    }
}

#[test]
fn a_lost_vote_a_lost_identity_and_an_older_vote_are_damage_of_the_directory() {
    let old_vote = lived().contents("vote");
    let cases: [Case<'_>; 5] = [
        ("both copies", &|dir| {
            dir.flip_bit("vote", 20, 1);
            dir.flip_bit("vote", 4096 + 20, 1);
        }),
        ("the file is missing", &|dir| dir.take_away("vote")),
        ("the file is missing", &|dir| dir.take_away("identity")),
        ("a vote has been lost", &|dir| {
            let fresh = SimDisk::new(1);
            let (owner, _) = identity::read_any(&DataDir::new(Arc::new(dir.clone()))).unwrap();
            crate::storage::voter::vote::create(&DataDir::new(Arc::new(fresh.clone())), &owner)
                .unwrap();
            dir.set_contents("vote", &fresh.contents("vote").unwrap());
        }),
        ("is missing", &|dir| {
            segments(dir).iter().for_each(|name| dir.take_away(name));
        }),
    ];
    for (problem, damage) in cases {
        let disk = lived();
        assert_eq!(disk.contents("vote"), old_vote);
        let former = number(&disk).expect("it is sound");
        damage(&disk);
        let damaged = find(&disk).expect("it is damage").expect("it is damage");
        let message = damaged.problem().to_string();
        assert!(message.contains(problem), "{message}");
        damaged.set_aside().expect("a good disk");
        assert_rebuilt(&disk, former, Some(id(2, 5)));
    }
}

/// A node cannot tell which cluster such a snapshot belongs to, so no leader would accept the
/// directory.
#[test]
fn a_snapshot_from_before_the_members_were_in_the_log_is_not_kept() {
    let disk = lived();
    let founders = Configuration::founding([(1, "a:1".into()), (2, "b:1".into())]);
    let (storage, _) = open(&disk);
    let founding = SnapshotMeta {
        configuration: LoggedConfiguration::founding(founders.clone()),
        ..meta(id(4, 7))
    };
    let writer = storage.snapshots().create(founding);
    writer.and_then(|it| it.finish()).expect("a good disk");
    drop(storage);
    let former = number(&disk).expect("it is sound");
    disk.take_away("members");
    disk.flip_bit("peers", 20, 1);
    let done = heal(&disk).expect("a good disk").expect("it is damaged");
    assert_eq!(done.snapshot, None);
    assert_rebuilt(&disk, former, None);
    let (storage, _) = open(&disk);
    let book = storage.address_book().expect("a good disk");
    let known = book.members().map(|known| &known.configuration);
    assert_eq!((known, book.is_join_pending()), (Some(&founders), true));
}

/// Its log never had a configuration, and it has no snapshot: nothing else says whom to ask.
#[test]
fn a_rebuilt_founder_remembers_the_other_founders() {
    let disk = SimDisk::new(52);
    let (storage, _) = open(&disk);
    let mut peers = storage.peers().expect("a good disk");
    peers.meet(2, 22).expect("a good disk");
    drop(storage);
    disk.flip_bit("peers", 20, 1);
    let founders = Configuration::founding([(1, "a:1".into()), (2, "b:1".into())]);
    let damaged = find(&disk).expect("it is damage").expect("it is damage");
    let damaged = damaged.with_founders(founders.clone());
    damaged.set_aside().expect("a good disk");
    let (storage, _) = open(&disk);
    let book = storage.address_book().expect("a good disk");
    let known = book.members().map(|known| &known.configuration);
    assert_eq!((known, book.is_join_pending()), (Some(&founders), true));
}

#[test]
fn a_second_damaged_directory_gets_a_name_of_its_own() {
    let disk = lived();
    disk.flip_bit("peers", 20, 1);
    heal(&disk).expect("a good disk").expect("it is damaged");
    disk.flip_bit("identity", 20, 1);
    let second = heal(&disk).expect("a good disk").expect("it is damaged");
    assert!(second.aside.ends_with("damaged-2"), "{:?}", second.aside);
    let first = disk.contents("damaged-1/peers");
    assert!(first.is_some(), "the first one is gone");
}

#[test]
fn a_crash_at_any_step_leaves_the_damaged_directory_or_a_complete_new_one() {
    let disk = lived();
    let former = number(&disk).expect("it is sound");
    disk.flip_bit("log-00000000000000000001", 4096 + 20, 3);
    let before = contents(&disk);
    stop_everywhere(
        &disk,
        50,
        |disk| heal(disk).map(drop),
        |disk| {
            // The next start, whenever it comes, ends in the same way. It may be interrupted too.
            let next = disk.fork();
            next.stop_at(next.operations() + 7);
            drop(heal(&next));
            for disk in [disk.clone(), next.crash()] {
                let done = heal(&disk).expect("the directory is a mixture");
                assert_rebuilt(&disk, former, Some(id(2, 5)));
                assert!(done.is_none_or(|done| done.aside.ends_with("damaged-1")));
                assert!(!disk.list().unwrap().contains(&"damaged-2".into()));
                // After a kill the last name may not be durable yet: the next start gives it again.
                let disk = disk.crash();
                assert!(heal(&disk).expect("it is sound").is_none());
                assert_rebuilt(&disk, former, Some(id(2, 5)));
                assert!(is_kept(&disk, "damaged-1", &before), "what was set aside has changed");
            }
        },
    );
}

#[test]
fn a_foreign_newer_or_unreadable_directory_is_left_alone() {
    let cases: [Case<'_>; 5] = [
        ("belongs to node 9", &|dir| {
            let other = SimDisk::new(4);
            let mut other_node = identity();
            other_node.node = 9;
            drop(Storage::open(Arc::new(other.clone()), &other_node, small()));
            for (name, bytes) in contents(&other) {
                dir.set_contents(&name, &bytes);
            }
        }),
        ("its files are of node 9", &|dir| {
            let other = SimDisk::new(4);
            let mut other_node = identity();
            other_node.node = 9;
            drop(Storage::open(Arc::new(other.clone()), &other_node, small()));
            dir.set_contents("vote", &other.contents("vote").expect("it is there"));
            dir.flip_bit("identity", 20, 1);
        }),
        ("but no \"identity\"", &|dir| {
            for name in dir.list().expect("a good disk") {
                if !name.starts_with("snapshot") {
                    dir.take_away(&name);
                }
            }
        }),
        ("has the format", &|dir| {
            let bytes = dir.contents("identity").expect("it is there");
            dir.set_contents("identity", &block::with_format(bytes, block::FORMAT + 1));
        }),
        ("cannot read this", &|dir| {
            let last = snapshot::name(id(2, 5));
            dir.fail_reads(Unreadable::File(last));
            dir.take_away("log-00000000000000000001");
            dir.fail_reads(Unreadable::Everything);
        }),
    ];
    for (problem, change) in cases {
        let disk = lived();
        change(&disk);
        let before = disk.operations();
        let error = find(&disk).err().unwrap_or_else(|| panic!("no refusal: {problem}"));
        assert!(error.to_string().contains(problem), "{error}");
        assert!(!matches!(error, StorageError::Damaged { .. }), "{error}");
        assert_eq!(disk.operations(), before, "something was written");
    }
}

#[test]
fn a_directory_in_use_is_not_set_aside() {
    let above = tempfile::tempdir().expect("a temporary directory");
    let path = above.path().join("1");
    let disk = Arc::new(RealDisk::open(&path).expect("it is nobody's"));
    drop(Storage::open(disk.clone(), &identity(), small()).expect("a good disk"));
    let refused = DamagedDir::find(&path, &identity()).err();
    assert!(matches!(refused, Some(StorageError::Locked { .. })), "{refused:?}");
    drop(disk);
    let sound = DamagedDir::find(&path, &identity()).expect("it is sound");
    assert!(sound.is_none());
}

#[test]
fn a_real_directory_is_set_aside_in_place_even_through_a_symlink() {
    let above = tempfile::tempdir().expect("a temporary directory");
    let (path, link) = (above.path().join("big/1"), above.path().join("link"));
    let disk = Arc::new(RealDisk::open(&path).expect("it is nobody's"));
    drop(Storage::open(disk, &identity(), small()).expect("a good disk"));
    std::os::unix::fs::symlink(&path, &link).expect("a link can be made");
    std::fs::remove_file(path.join("vote")).expect("it is there");
    let stale = ["healing", "healed", "recovering", "recovered"].map(|it| path.with_extension(it));
    stale.iter().for_each(|dir| std::fs::create_dir_all(dir.join("rest")).unwrap());
    let damaged = DamagedDir::find(&link, &identity()).expect("it is damage");
    let done = damaged.expect("it is damage").set_aside().expect("it can be renamed");
    assert!(done.aside.ends_with("link/damaged-1"), "{:?}", done.aside);
    assert!(done.aside.join("identity").is_file() && path.join("vote").is_file());
    assert!(!stale.iter().any(|dir| dir.exists()), "a later start could install them");
    // As a crash of 0.10.0 before its last step leaves it: the next start takes that step.
    std::fs::rename(&path, above.path().join("big/1.healed")).expect("it can be renamed");
    let disk = RealDisk::open(&link).expect("it is nobody's");
    assert!(disk.list().expect("a list").contains(&"vote".to_string()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// A bit of any file flips: the directory is sound, as far as a start can tell, or the node is
    /// rebuilt with a snapshot that verifies.
    #[test]
    fn repair_after_any_bit_flip_keeps_neither_the_log_nor_the_vote(
        which in any::<prop::sample::Index>(),
        place in any::<prop::sample::Index>(),
        bit in 0..8_u8,
    ) {
        let disk = lived();
        let dir = disk.clone();
        let former = number(&dir).expect("it is sound");
        let files: Vec<(String, Vec<u8>)> = contents(&dir).into_iter().collect();
        let (name, bytes) = &files[which.index(files.len())];
        dir.flip_bit(name, place.index(bytes.len()), bit);
        let is_damaged = try_open(&dir.fork()).is_err();
        let done = heal(&disk).expect("it is damage, or sound");
        prop_assert_eq!(done.is_some(), is_damaged);
        if let Some(done) = done {
            let kept = done.snapshot.map(|info| info.meta.last);
            assert_rebuilt(&disk, former, kept);
        }
    }
}

#[test]
fn a_rebuilt_node_takes_its_members_from_the_address_book_then_a_snapshot_then_the_founders() {
    let founders = Configuration::founding([(1, "a:1".into()), (2, "b:1".into())]);
    for (lost, founders, expected) in [
        (&[][..], founders.clone(), Some(members())),
        (&["members"], founders.clone(), Some(meta(id(2, 5)).configuration)),
        (
            &["members", "snapshot-"],
            founders.clone(),
            Some(LoggedConfiguration::founding(founders)),
        ),
        (&["members", "snapshot-"], Configuration::founding([]), None),
    ] {
        let disk = lived();
        let is_lost = |name: &String| lost.iter().any(|prefix| name.starts_with(prefix));
        contents(&disk).into_keys().filter(is_lost).for_each(|name| disk.take_away(&name));
        disk.flip_bit("peers", 20, 1);
        find(&disk).unwrap().unwrap().with_founders(founders).set_aside().unwrap();
        let (storage, _) = open(&disk);
        assert_eq!(storage.address_book().unwrap().members(), expected.as_ref(), "{lost:?}");
    }
}
