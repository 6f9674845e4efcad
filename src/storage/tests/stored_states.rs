//! What a backup reads from a data directory.

use std::ops::ControlFlow;

use crate::raft::{Configuration, LoggedConfiguration, Member, MemberRole};
use crate::storage::{StoredState, Unreadable};

use super::story::*;
use super::*;

/// A log of 20 entries in four segments, one sector each, and a snapshot up to entry 7.
fn used() -> SimDisk {
    let disk = SimDisk::new(61);
    let (mut storage, _) = open(&disk);
    (1..=20).for_each(|index| storage.write(&write(1, index, 1, 100)).unwrap());
    take(&storage.snapshots(), id(1, 7), 100).unwrap();
    assert_eq!(segments(&disk).len(), 4);
    disk
}

/// All entries of the state, even if it has abridged them.
pub(super) fn entries_of(state: &StoredState) -> Vec<Entry> {
    let mut entries = Vec::new();
    let visit = |entry: &Entry| {
        entries.extend((entry.id.index <= state.last().index).then(|| entry.clone()));
        ControlFlow::Continue(())
    };
    state.for_each(state.base().index, visit).unwrap();
    entries
}

fn stored(disk: &SimDisk) -> StoredState {
    StoredState::read(Arc::new(disk.clone()), usize::MAX).unwrap()
}

#[test]
fn the_log_is_included_and_not_claimed_to_be_committed() {
    let state = stored(&used());
    assert!(state.entries() == write(1, 8, 13, 100).entries, "the log is left out");
    assert_eq!((state.committed(), state.damage().len()), (7, 0));
}

#[test]
fn a_damaged_log_is_salvaged_up_to_the_first_gap_after_the_snapshot() {
    for damaged in 1..=20_u64 {
        let disk = used();
        let at = damaged as usize - 1;
        disk.flip_bit(&segments(&disk)[at / 5], 4096 + at % 5 * 512 + 60, 0);
        let last = if damaged <= 5 { 20 } else { (damaged - 1).max(7) };
        let state = stored(&disk);
        let expected = write(1, 8, last - 7, 100).entries;
        assert!(state.entries() == expected, "wrong entries after damage to {damaged}");
        assert_eq!(state.damage().len(), 1);
    }
}

#[cfg(feature = "cli")]
#[test]
fn a_damaged_log_is_salvaged_without_loading_it() {
    for at in (0..5).chain(10..20) {
        let disk = used();
        disk.flip_bit(&segments(&disk)[at / 5], 4096 + at % 5 * 512 + 60, 0);
        let mut expected = stored(&disk).entries().to_vec();
        let mut state = StoredState::read(Arc::new(disk), 0).unwrap();
        while !expected.is_empty() {
            assert!(state.entries().len() <= 2, "damage at {at}");
            assert_eq!(entries_of(&state), expected, "damage at {at}");
            state.stop_before(expected.pop().unwrap().id.index).unwrap();
        }
    }
}

#[test]
fn an_entry_that_is_lost_after_the_first_reading_is_an_error_unless_it_is_in_memory() {
    for damaged in (1..=5).chain(8..=20) {
        let disk = used();
        let (whole, abridged) = (stored(&disk), StoredState::read(Arc::new(disk.clone()), 0));
        let at = damaged - 1;
        disk.flip_bit(&segments(&disk)[at / 5], 4096 + at % 5 * 512 + 60, 0);
        assert_eq!(entries_of(&whole), write(1, 8, 13, 100).entries);

        let result = abridged.unwrap().for_each(7, |_| ControlFlow::Continue(()));
        let expected = format!("has changed while entry {damaged} was read");
        match result {
            Ok(()) => assert!(damaged <= 5, "entry {damaged} is skipped"),
            Err(error) => assert!(error.to_string().contains(&expected), "{error}"),
        }
    }
}

#[test]
fn the_log_substitutes_for_a_damaged_snapshot() {
    let disk = used();
    disk.flip_bit("snapshot-00000000000000000007-1", 20, 0);
    let state = stored(&disk);
    assert_eq!(state.entries(), write(1, 1, 20, 100).entries);
    assert_eq!((state.committed(), state.damage().len()), (0, 1));
    disk.take_away(&segments(&disk)[0]);
    assert!(StoredState::read(Arc::new(disk), usize::MAX).is_err());
}

#[test]
fn a_read_that_fails_once_does_not_shorten_a_backup() {
    let disk = used();
    let retried = (0..60).filter(|after| {
        disk.fail_reads(Unreadable::Once(*after));
        let found = StoredState::read(Arc::new(disk.clone()), usize::MAX);
        if let Ok(state) = &found {
            assert_eq!((state.last().index, state.damage().len()), (20, 0));
        }
        !disk.take_failed_reads().is_empty() && found.is_ok()
    });
    assert!(retried.count() >= 12);
}

#[test]
fn a_segment_that_cannot_be_read_shortens_a_backup_unless_only_the_permission_is_missing() {
    let disk = used();
    let last_segment = segments(&disk)[3].clone();
    disk.fail_reads(Unreadable::File(last_segment.clone()));
    let state = stored(&disk);
    assert_eq!((state.last().index, state.damage().len()), (15, 1));

    disk.fail_reads(Unreadable::Forbidden(last_segment));
    assert!(StoredState::read(Arc::new(disk), usize::MAX).is_err(), "intact writes are left out");
}

#[test]
fn the_whole_log_counts_as_committed_only_for_the_sole_voter_of_a_committed_configuration() {
    // The configuration is entry 3 of 5.
    for (case, expected) in [
        ("sole voter", 5),
        ("with a learner", 5),
        ("with a voter", 3),
        ("with an empty seat", 3),
        ("joint", 3),
        ("another directory", 3),
        ("not in the address book", 0),
    ] {
        let disk = SimDisk::new(62);
        let (mut storage, _) = open(&disk);
        let voter =
            |id, dir| Member { id, dir, address: format!("n{id}:1"), role: MemberRole::Voter };
        let (own, other) = (voter(1, Some(storage.own_dir())), voter(2, Some(22)));
        let (members, outgoing) = match case {
            "with a learner" => (vec![own, Member { role: MemberRole::Learner, ..other }], vec![]),
            "with a voter" => (vec![own, other], vec![]),
            "with an empty seat" => (vec![own, voter(2, None)], vec![]),
            "joint" => (vec![own.clone()], vec![own, other]),
            "another directory" => (vec![voter(1, Some(11))], vec![]),
            _ => (vec![own], vec![]),
        };
        let configuration = Configuration::of(7, members, outgoing);
        let mut log = write(1, 1, 5, 100);
        log.entries[2].payload = Payload::Configuration(Box::new(configuration.clone()));
        storage.write(&log).unwrap();
        if case != "not in the address book" {
            let logged = LoggedConfiguration { index: 3, configuration };
            storage.address_book().unwrap().write(&logged).unwrap();
        }
        assert_eq!(stored(&disk).committed(), expected, "{case}");
    }
}
