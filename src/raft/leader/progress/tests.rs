use super::*;
use crate::raft::{Configuration, LoggedConfiguration, SnapshotMeta};

fn replicating(last: Index) -> Progress {
    let mut progress = Progress::new(None, last);
    progress.maybe_update(last);
    progress
}

/// A snapshot of ten bytes that ends at `index`.
fn snapshot(index: Index) -> StoredSnapshot {
    let meta = SnapshotMeta {
        last: EntryId { term: 1, index },
        time_ms: 0,
        configuration: LoggedConfiguration::founding(Configuration::of_voters([1])),
    };
    StoredSnapshot { meta, bytes: 10 }
}

/// Another data directory does not have the entries that this one acknowledged.
#[test]
fn progress_applies_only_to_the_data_directory_that_made_it() {
    // The first is configured. The second is a founder's, and known only from its response.
    for configured in [Some(7), None] {
        let mut progress = Progress::new(configured, 5);
        assert!(progress.accepts_dir(7));
        assert!(progress.is_of(Some(7)));
        assert!(!progress.is_of(Some(8)));
    }
}

#[test]
fn a_probe_is_sent_once_and_repeated_with_each_heartbeat() {
    let mut progress = Progress::new(None, 5);
    assert!(progress.may_probe());
    progress.probe_sent();
    assert!(!progress.may_probe());
    assert!(progress.heartbeat_due());
}

#[test]
fn an_acknowledgement_before_the_probed_entry_does_not_end_the_probing() {
    let mut progress = Progress::new(None, 5);
    progress.maybe_update(4);
    assert!(!progress.may_send(9, 100), "entry 5 may still differ");

    progress.maybe_update(5);
    assert!(progress.may_send(9, 100));
}

#[test]
fn a_stale_rejection_is_ignored() {
    let mut progress = replicating(5);
    progress.record_sent(8, 100);
    assert!(!progress.maybe_decrease_next(5, 3), "matched up to 5 already");
    assert!(!progress.maybe_decrease_next(9, 3), "never sent");
    assert!(!Progress::new(None, 5).maybe_decrease_next(Index::MAX, 3), "never asked");
    assert_eq!((progress.matched(), progress.next()), (5, 9));
    assert!(progress.maybe_decrease_next(7, 3));
    assert_eq!((progress.matched(), progress.next()), (5, 6));
}

#[test]
fn a_rejection_lowers_the_next_index_by_at_least_one() {
    let mut progress = Progress::new(None, 5);
    assert!(progress.maybe_decrease_next(5, 99));
    assert_eq!(progress.next(), 5);
}

#[test]
fn a_rejection_with_any_index_is_handled() {
    let mut progress = Progress::new(None, 5);
    assert!(!progress.maybe_decrease_next(u64::MAX, u64::MAX));
    assert!(!progress.maybe_decrease_next(0, 0), "an empty log rejects nothing");
    assert_eq!(progress.next(), 6);
}

#[test]
fn a_follower_that_rejects_acknowledged_entries_is_not_retried_immediately() {
    let mut progress = replicating(5);
    progress.record_sent(6, 10);
    assert!(progress.maybe_decrease_next(6, 1));
    progress.probe_sent();
    assert!(!progress.maybe_decrease_next(5, 1));
    assert!(!progress.may_probe(), "not before the next heartbeat");
}

#[test]
fn appends_in_flight_are_bounded_and_acknowledged_in_order() {
    let mut progress = replicating(0);
    progress.record_sent(2, 60);
    assert!(progress.may_send(2, 100));
    progress.record_sent(4, 60);
    assert!(!progress.may_send(9, 100) && !progress.may_send(2, 1000));
    assert!(progress.maybe_update(2));
    assert!(progress.may_send(2, 100));
    assert!(!progress.maybe_update(2), "the same acknowledgement again");
}

#[test]
fn the_window_has_room_while_fewer_bytes_than_its_limit_are_unacknowledged() {
    let mut progress = replicating(0);
    progress.record_sent(1, 60);
    progress.record_sent(2, 40);
    for (matched, unacknowledged) in [(0, 100), (1, 40)] {
        progress.maybe_update(matched);
        assert!(!progress.may_send(9, unacknowledged));
        assert!(progress.may_send(9, unacknowledged + 1));
    }
}

#[test]
fn only_a_new_acknowledgement_postpones_the_probe_for_lost_appends() {
    let mut progress = replicating(0);
    progress.record_sent(1, 10);
    progress.record_sent(2, 10);
    progress.heartbeat_due();

    progress.maybe_update(1);
    assert!(!progress.heartbeat_due());

    progress.maybe_update(1);
    assert!(progress.heartbeat_due());
}

#[test]
fn a_follower_is_probed_only_if_it_made_no_progress_between_heartbeats() {
    let mut progress = replicating(0);
    progress.record_sent(1, 10);
    assert!(!progress.heartbeat_due(), "just begun");
    assert!(progress.heartbeat_due(), "nothing moved since");
    progress.maybe_update(1);
    assert!(!progress.heartbeat_due());
}

#[test]
fn a_follower_behind_the_compacted_log_gets_a_snapshot_until_it_catches_up() {
    let mut progress = replicating(3);
    assert!(!progress.needs_snapshot(3));
    assert!(progress.needs_snapshot(4));
    progress.send_snapshot(snapshot(9));
    assert!(!progress.needs_snapshot(4), "it is on its way");
    assert!(!progress.may_send(9, 100) && !progress.may_probe());
    progress.maybe_update(8);
    assert!(progress.sending().is_some(), "it has not all of it yet");
    progress.maybe_update(9);
    assert!(progress.sending().is_none() && progress.next() == 10);
}

#[test]
fn no_chunk_counts_as_lost_while_the_follower_is_inactive() {
    let mut progress = replicating(3);
    progress.send_snapshot(snapshot(9));
    progress.active = false;
    for _ in 0..10 {
        assert!(!progress.heartbeat_due());
    }

    progress.active = true;
    assert_eq!(progress.next_chunk(4, 100), Some((snapshot(9), 0..4)), "not a probe");
}
