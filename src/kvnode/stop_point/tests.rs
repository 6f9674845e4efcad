mod archived;
mod moments;

use super::*;
use crate::raft::{Entry, EntryId, HardState, Payload, Term, Write};
use crate::storage::{Identity, Options, RealDisk, Storage, StoredState, WallClock};

/// Logs a command of each term and cluster time. The node has recorded its clock, which is 1000 ms
/// ahead, in the terms 1 and 3. Returns the stop for each time, or its error.
fn stops<const N: usize>(log: &[(Term, u64)], times: [u64; N]) -> [Result<Index, String>; N] {
    let directory = tempfile::tempdir().unwrap();
    let disk = Arc::new(RealDisk::open(directory.path()).unwrap());
    let identity = Identity { cluster: "c".into(), node: 1, machine: "m".into() };
    let options = Options::of_sizes(64 << 10, 4096);
    let (mut storage, _) = Storage::open(disk.clone(), &identity, options).unwrap();
    let entries = (1..).zip(log).map(|(index, &(term, time_ms))| Entry {
        id: EntryId { term, index },
        time_ms,
        payload: Payload::Command("command".into()),
    });
    let write = Write {
        id: 1,
        hard_state: Some(HardState { term: 3, vote: None }),
        entries: entries.collect(),
        restart: None,
    };
    storage.write(&write).unwrap();
    let mut clock = WallClock::default();
    clock.observe(1, 0, 1000);
    clock.observe(3, 0, 1000);
    clock.write(disk.clone()).unwrap();
    let stored = StoredState::read(disk, 0).unwrap();
    let log = Log::Node(directory.path(), &stored);
    times.map(|time| first_at(&log, UnixMs(time)).map_err(|failure| failure.message))
}

#[test]
fn all_entries_of_exactly_the_stop_time_are_left_out() {
    let found = stops(&[(1, 10), (1, 20), (1, 20), (1, 30)], [1011, 1020, 1021, 1030]);
    assert_eq!(found, [2, 2, 4, 4].map(Ok), "the wrong entry is the first to be left out");
}

#[test]
fn a_time_outside_the_log_is_refused() {
    let [early, late] = stops(&[(1, 10), (1, 20)], [1010, 1021]);
    assert!(early.unwrap_err().contains("the earliest point is before entry 2"));
    assert!(late.unwrap_err().contains("no entry is from"));
}

#[test]
fn a_time_is_refused_only_if_a_command_of_unknown_time_could_be_on_either_side() {
    let log = [(1, 10), (1, 20), (2, 30), (3, 40), (3, 50)];
    let [before, beside, after] = stops(&log, [1020, 1040, 1041]);
    assert_eq!([before, after], [Ok(2), Ok(5)]);
    assert!(beside.unwrap_err().contains("the time of entry 3 is unknown"));
}

#[test]
fn a_time_needs_a_zone_and_a_number_means_seconds() {
    for text in ["1970-01-01T00:01:00.5Z", "1970-01-01T01:01:00.5+01:00", "60.5"] {
        assert_eq!(UnixMs::parse(text), Ok(UnixMs(60_500)));
    }
    for text in ["2026-03-01T14:05:00", "1772373900000", "-1", "NaN"] {
        assert!(UnixMs::parse(text).is_err(), "{text}");
    }
}
