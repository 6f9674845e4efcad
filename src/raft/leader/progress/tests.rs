use super::*;
use crate::raft::{Configuration, LoggedConfiguration, SnapshotMeta};

fn replicating(last: Index) -> Progress {
    let mut progress = Progress::new(None, last);
    progress.maybe_update(last);
    progress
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
    let last = EntryId { term: 1, index: 9 };
    let meta = SnapshotMeta {
        last,
        time_ms: 0,
        configuration: LoggedConfiguration::founding(Configuration::of_voters([1])),
    };
    progress.send_snapshot(StoredSnapshot { meta, bytes: 10 });
    assert!(!progress.needs_snapshot(4), "it is on its way");
    assert!(!progress.may_send(9, 100) && !progress.may_probe());
    progress.maybe_update(8);
    assert!(progress.sending().is_some(), "it has not all of it yet");
    progress.maybe_update(9);
    assert!(progress.sending().is_none() && progress.next() == 10);
}
