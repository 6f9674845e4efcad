//! Tests the checker on small histories of one key, both linearizable and not.

use super::*;
use crate::sim::client::history::End;

/// An operation and its reply.
type Done = (Action, Reply);

fn at(called: Time, returned: Time, (action, reply): Done) -> Record {
    Record { client: 0, action, called, number: None, end: Some((returned, End::Reply(reply))) }
}

/// An operation with an unknown outcome.
fn unheard(called: Time, (action, _): Done) -> Record {
    Record { client: 0, action, called, number: None, end: None }
}

fn key() -> Bytes {
    Bytes::from_static(b"key")
}

fn read(value: Option<&str>) -> Done {
    let value = value.map(|value| Bytes::from(value.to_string()));
    (Action::Get(key()), Reply::Value(value))
}

fn get(value: &str) -> Done {
    read(Some(value))
}

fn put(value: &str) -> Done {
    let (key, value) = (key(), value.to_string().into());
    (Action::Execute(Op::Put { key, value }), Reply::Done)
}

fn append(more: &str, len: u64) -> Done {
    let (key, value) = (key(), more.to_string().into());
    (Action::Execute(Op::Append { key, value }), Reply::Appended(len))
}

/// A swap from one value to another.
fn swap(from: &str, to: &str, swapped: Result<(), &str>) -> Done {
    let (expected, value) = (Some(from.to_string().into()), to.to_string().into());
    let swapped = swapped.map_err(|seen| Some(seen.to_string().into()));
    let op = Op::Cas { key: key(), expected, value };
    (Action::Execute(op), Reply::Swapped(swapped))
}

#[track_caller]
fn good(history: &[Record]) {
    assert_eq!(check(history, None), Ok(()));
}

#[track_caller]
fn bad(history: &[Record]) {
    let failure = check(history, None).expect_err("no order explains it");
    let detail = failure.to_string();
    assert!(detail.contains("no order of the operations"), "{detail}");
}

#[test]
fn a_sequential_history_is_linearizable() {
    good(&[]);
    good(&[
        at(0, 1, read(None)),
        at(2, 3, put("a")),
        at(4, 5, append("b", 2)),
        at(6, 7, get("ab")),
    ]);
}

#[test]
fn concurrent_operations_may_take_effect_in_either_order() {
    for (value, lens) in [("ab", (1, 2)), ("ba", (2, 1))] {
        good(&[
            at(0, 10, append("a", lens.0)),
            at(0, 10, append("b", lens.1)),
            at(11, 12, get(value)),
        ]);
    }
    good(&[at(0, 10, put("a")), at(1, 2, read(None)), at(3, 4, get("a"))]);
}

#[test]
fn a_stale_read_is_detected() {
    bad(&[at(0, 1, put("a")), at(2, 3, put("b")), at(4, 5, get("a"))]);
    bad(&[at(0, 1, put("a")), at(2, 3, read(None))]);
}

#[test]
fn non_monotonic_reads_are_detected() {
    // Both overlap the write, but the later one sees the earlier value.
    bad(&[at(0, 10, put("a")), at(1, 2, get("a")), at(3, 4, read(None))]);
}

#[test]
fn lost_duplicated_and_reordered_appends_are_detected() {
    let appends = [at(0, 1, append("a", 1)), at(2, 3, append("b", 2))];
    for read in ["a", "b", "abb", "aab", "ba"] {
        bad(&[appends[0].clone(), appends[1].clone(), at(4, 5, get(read))]);
    }
}

#[test]
fn a_lost_append_is_detected_from_the_returned_length() {
    bad(&[at(0, 1, append("a", 1)), at(2, 3, append("b", 1))]);
    bad(&[at(0, 10, append("a", 1)), at(0, 10, append("b", 1))]);
}

#[test]
fn an_unanswered_operation_may_happen_late_or_never_but_not_before_its_call() {
    let write = unheard(5, append("x", 0));
    good(&[at(0, 1, put("a")), write.clone(), at(6, 7, get("a"))]);
    good(&[at(0, 1, put("a")), write.clone(), at(60, 70, get("ax"))]);
    bad(&[at(0, 1, put("a")), write.clone(), at(2, 3, get("ax"))]);
    bad(&[at(0, 1, put("a")), write.clone(), at(6, 7, get("ax")), at(8, 9, get("a"))]);
    bad(&[at(0, 1, put("a")), write, at(60, 70, get("axx"))]);
}

#[test]
fn the_check_fails_if_the_search_exceeds_its_budget() {
    let history = (0..30).map(|n| at(0, 100, append(&format!("{n},"), 0)));
    let history = history.map(|record| Record { end: None, ..record });
    let impossible = at(101, 102, get("none of them"));
    let history: Vec<_> = history.chain([impossible]).collect();
    let detail = check(&history, None).expect_err("no proof").to_string();
    assert!(detail.contains("too many orders"), "{detail}");
}

#[test]
fn a_long_history_with_little_concurrency_fits_the_budget() {
    let appends = (0..1000).map(|n| at(10 * n, 10 * n + 15, append("x", n + 1)));
    good(&appends.collect::<Vec<_>>());
}

#[test]
fn a_wrongly_failed_compare_and_swap_is_detected() {
    good(&[at(0, 1, put("a")), at(2, 3, swap("b", "c", Err("a")))]);
    bad(&[at(0, 1, put("a")), at(2, 3, swap("b", "c", Err("d")))]);
    bad(&[at(0, 1, put("a")), at(2, 3, swap("a", "c", Err("a")))]);
}

#[test]
fn many_concurrent_failed_swaps_fit_the_budget() {
    let lost = (0..30).map(|n| at(2, 50 + n, swap("a", "c", Err("b"))));
    let one = [at(0, 1, put("a")), at(2, 100, swap("a", "b", Ok(())))];
    good(&lost.chain(one).collect::<Vec<_>>());
}
