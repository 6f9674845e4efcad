//! Which files of a backup directory are a node's own, form one history, or have later writes.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::tempdir;

use super::later::{after_backup, after_log};
use super::lineage::{Lineage, count_other_archives};
use super::owner::{Naming, Owner};
use super::series::{Series, delete};
use crate::raft::{Configuration, Entry, EntryId, Index, LoggedConfiguration, NodeId};
use crate::raft::{Payload, SnapshotMeta};
use crate::storage::archive::{ArchiveWriter, note_location, shared_disk};
use crate::storage::{Identity, write_backup};
use crate::wire::replica::gauge;

const TERM: u64 = 2;
const HERE: &str = "here:1";
const THERE: &str = "there:1";

fn members(address: &str) -> Configuration {
    Configuration::founding([(1, address.to_string())])
}

fn own_lineage() -> u64 {
    gauge::shorten(members(HERE).lineage())
}

fn series(directory: &Path, node: NodeId) -> Series {
    Series::new(directory, "c", node, own_lineage())
}

/// Each entry follows the previous one by a second.
fn meta(index: Index, address: &str) -> SnapshotMeta {
    let configuration = LoggedConfiguration::founding(members(address));
    SnapshotMeta { last: EntryId { term: TERM, index }, time_ms: index * 1000, configuration }
}

/// Returns the file, and when it was written.
fn back_up(series: &Series, meta: &SnapshotMeta) -> (PathBuf, u64) {
    let path = series.path(meta.last.index * 1000);
    fs::create_dir_all(series.directory()).unwrap();
    delete(&path).unwrap();
    let identity = Identity { cluster: "c".into(), node: 1, machine: "m".into() };
    let info = write_backup(&path, &identity, meta.clone(), |out| out.write_all(b"s")).unwrap();
    (path, info.created_ms)
}

/// Archives the entries up to `last`, and returns the archive's directory.
fn archive(series: &Series, last: Index) -> PathBuf {
    let own = series.of_archive();
    own.create_directory().unwrap();
    let entries = (1..=last).map(|index| {
        let SnapshotMeta { last: id, time_ms, .. } = meta(index, HERE);
        Entry { id, time_ms, payload: Payload::Empty }
    });
    let mut writer = shared_disk(own.directory()).and_then(ArchiveWriter::open).unwrap();
    writer.append(&Vec::from_iter(entries), 0).unwrap();
    own.directory().into()
}

#[test]
fn each_sign_of_a_move_or_a_copy_alone_puts_the_address_into_the_names() {
    type Prepare = fn(&Series);
    let cases: [(&str, &str, Prepare, bool); 10] = [
        ("no directory", HERE, |plain| fs::remove_dir(plain.directory()).unwrap(), true),
        ("no files", HERE, |_| (), true),
        ("its own backup", HERE, |plain| _ = back_up(plain, &meta(1, HERE)), true),
        ("a copy's names", HERE, |plain| _ = back_up(&plain.at(THERE), &meta(1, THERE)), true),
        ("another recorded address", THERE, |_| (), false),
        ("an addressed backup", HERE, |plain| _ = back_up(&plain.at(HERE), &meta(1, HERE)), false),
        ("an addressed archive", HERE, |plain| _ = archive(&plain.at(HERE), 1), false),
        ("another's backup", HERE, |plain| _ = back_up(plain, &meta(1, THERE)), false),
        ("another's extra", HERE, |plain| _ = back_up(&plain.of_archive(), &meta(1, THERE)), false),
        (
            "another's backup between its own",
            HERE,
            |plain| {
                for (index, address) in [(1, HERE), (2, THERE), (3, HERE)] {
                    back_up(plain, &meta(index, address));
                }
            },
            false,
        ),
    ];
    for (name, recorded, prepare, is_plain) in cases {
        let directory = tempdir().unwrap();
        let plain = series(directory.path(), 1);
        prepare(&plain);
        let expected = if is_plain { plain.clone() } else { plain.at(HERE) };
        let owner = Owner { id: 1, address: HERE, recorded };
        assert_eq!(Naming::default().choose(plain, &owner), Ok(expected), "{name}");
    }
}

#[test]
fn a_node_leaves_the_plain_names_when_another_owner_appears_and_does_not_return() {
    let directory = tempdir().unwrap();
    let plain = series(directory.path(), 1);
    let mut naming = Naming::default();
    let owner = Owner { id: 1, address: HERE, recorded: HERE };
    assert_eq!(naming.choose(plain.clone(), &owner), Ok(plain.clone()));
    let (file, _) = back_up(&plain, &meta(1, THERE));
    assert_eq!(naming.choose(plain.clone(), &owner), Ok(plain.at(HERE)));
    delete(&file).unwrap();
    assert_eq!(naming.choose(plain.clone(), &owner), Ok(plain.at(HERE)));
}

#[test]
fn addresses_that_differ_only_in_their_last_character_get_different_names_at_any_length() {
    let plain = series(Path::new("backups"), 1);
    for len in 1..=300 {
        let [one, other] = ["1", "2"].map(|last| plain.at(&("h".repeat(len - 1) + last)).path(0));
        assert_ne!(one, other, "{len} characters");
        assert!(one.file_name().unwrap().len() <= 255, "{len} characters");
    }
}

#[test]
fn a_backup_counts_as_earlier_up_to_the_founding_with_or_without_an_address() {
    for is_addressed in [false, true] {
        let directory = tempdir().unwrap();
        let plain = Series::new(directory.path(), "c", 1, own_lineage() + 1);
        back_up(&if is_addressed { plain.at("kv-1:7000") } else { plain }, &meta(5, HERE));
        let own = series(directory.path(), 1);
        let counts = [4999, 5000, 5001].map(|ms| own.count_earlier("c", ms).unwrap());
        assert_eq!(counts, [0, 1, 1], "with an address: {is_addressed}");
    }
}

#[test]
fn two_series_of_one_node_are_one_history_only_if_the_longer_can_continue_the_shorter() {
    // The shorter one ends with entry 5. The backups are in the order in which they are written.
    // Their members differ, or two series with a common entry would be joined in any case.
    let (shorter, longer) = (|| (HERE, meta(5, HERE)), |index| (THERE, meta(index, THERE)));
    let other_time = (THERE, SnapshotMeta { time_ms: 5001, ..meta(5, HERE) });
    let last = EntryId { term: TERM + 1, index: 5 };
    let other_term = (THERE, SnapshotMeta { last, ..meta(5, HERE) });
    for (name, backups, histories) in [
        ("it begins before the end", vec![shorter(), longer(4), longer(9)], 2),
        ("it begins at the end", vec![shorter(), longer(5), longer(9)], 1),
        ("it begins after the end", vec![shorter(), longer(6), longer(9)], 1),
        ("that entry has another time", vec![shorter(), other_time, longer(9)], 2),
        ("that entry has another term", vec![shorter(), other_term, longer(9)], 2),
        ("it was as far earlier", vec![longer(5), shorter(), longer(9)], 1),
        ("it was further earlier", vec![longer(6), shorter(), longer(9)], 2),
    ] {
        let directory = tempdir().unwrap();
        let mut previous_ms = 0;
        for (address, meta) in backups {
            let own = series(directory.path(), 1).at(address);
            let mut times = std::iter::repeat_with(|| back_up(&own, &meta).1);
            previous_ms = times.find(|ms| *ms > previous_ms).unwrap();
        }
        assert_eq!(Lineage::all_in(directory.path()).len(), histories, "{name}");
    }
}

#[test]
fn only_the_archives_of_the_same_lineage_count_as_other_archives() {
    let directory = tempdir().unwrap();
    let own = archive(&series(directory.path(), 1), 1);
    back_up(&series(directory.path(), 2), &meta(1, HERE));
    archive(&Series::new(directory.path(), "c", 2, own_lineage() + 1), 1);
    assert_eq!(count_other_archives(&own), 0);
    archive(&series(directory.path(), 2).at(THERE), 1);
    assert_eq!(count_other_archives(&own), 1);
}

#[test]
fn a_recovery_is_refused_only_if_the_archive_would_win_an_election_against_the_log() {
    let (data, directory) = (tempdir().unwrap(), tempdir().unwrap());
    let is_refused =
        |term, index| after_log(data.path(), &members(HERE), EntryId { term, index }).is_some();
    assert!(!is_refused(1, 1), "the node has never had an archive");

    let own = series(directory.path(), 1);
    note_location(data.path(), own.of_archive().directory()).unwrap();
    assert!(!is_refused(1, 1), "the archive is missing");
    own.of_archive().create_directory().unwrap();
    assert!(!is_refused(1, 1), "the archive is empty");

    back_up(&own, &meta(2, HERE));
    archive(&series(directory.path(), 2), 5);
    assert_eq!([4, 5, 6].map(|index| is_refused(TERM, index)), [true, false, false]);
    assert!(is_refused(TERM - 1, 6), "a deposed leader's longer log lacks committed entries");
    assert!(!is_refused(TERM + 1, 4));

    let foreign = Series::new(directory.path(), "c", 1, own_lineage() + 1);
    back_up(&foreign, &meta(2, HERE));
    note_location(data.path(), &archive(&foreign, 9)).unwrap();
    assert!(!is_refused(TERM, 5), "the archive is that of another cluster");
}

#[test]
fn a_restore_warns_from_one_later_entry_on_and_names_the_file_that_has_it() {
    for (backed_up, archived, place) in [
        (4, 4, None),
        (5, 5, None),
        (6, 5, Some("the backup")),
        (6, 6, Some("the backup")),
        (5, 6, Some("the log archive")),
    ] {
        let directory = tempdir().unwrap();
        let (own, other) = (series(directory.path(), 1), series(directory.path(), 2));
        back_up(&other, &meta(backed_up, HERE));
        archive(&other, archived);
        // An extra backup lies one directory further down.
        for series in [own.clone(), own.of_archive()] {
            let (file, _) = back_up(&series, &meta(5, HERE));
            match (&after_backup(&file, &meta(5, HERE), None)[..], place) {
                ([], None) => {}
                ([warning], Some(place)) => {
                    assert!(warning.starts_with(place), "{warning}");
                    assert!(warning.contains("entry 6, at least 1s further"), "{warning}");
                }
                (warnings, _) => panic!("{backed_up}, {archived}, {file:?}: {warnings:?}"),
            }
        }
    }
}

#[test]
fn a_restore_does_not_warn_of_the_writes_of_a_copy_or_of_another_cluster() {
    let (directory, elsewhere) = (tempdir().unwrap(), tempdir().unwrap());
    let own = series(directory.path(), 1);
    let (file, _) = back_up(&own, &meta(5, HERE));
    back_up(&Series::new(directory.path(), "c", 1, own_lineage() + 1), &meta(9, HERE));
    let (moved, _) = back_up(&series(elsewhere.path(), 1), &meta(5, HERE));
    let warnings = after_backup(&moved, &meta(5, HERE), Some(directory.path().into()));
    assert!(warnings.is_empty(), "{warnings:?}");

    for index in [4, 9] {
        back_up(&own.at(THERE), &meta(index, THERE));
    }
    let warnings = after_backup(&file, &meta(5, HERE), None);
    assert!(warnings.is_empty(), "{warnings:?}");
}
