//! Each write takes effect exactly once, over a network that loses, repeats and delays requests.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;

use super::cluster::{ScriptedCluster, Trouble};
use super::with_enough_time;
use crate::client::retry::call::{Call, Idempotency};
use crate::client::{CallError, CasOutcome, Clerk, Error, Kind};
use crate::kv::{Op, Reply, Scan};
use crate::wire::client::{Answer, Ask};

/// A deadline that only a failing test reaches.
const LONG: Duration = Duration::from_secs(60);

/// Appends with a short deadline, which passes after at least one attempt.
fn append_times_out(clerk: &Clerk) -> Error {
    let (key, value) = ("k".into(), "two".into());
    let (op, before) = (Op::Append { key, value }, clerk.stats().attempts);
    with_enough_time(100, |deadline| {
        let error = clerk.shared.execute_within(&op, deadline).unwrap_err();
        (clerk.stats().attempts > before).then_some(error)
    })
}

#[test]
fn concurrent_appends_over_a_lossy_network_are_executed_exactly_once() {
    let trouble = Trouble {
        not_sent: 3,
        request_lost: 5,
        answer_lost: 10,
        in_doubt: 10,
        busy: 2,
        leader_moves: 2,
    };
    let cluster = ScriptedCluster::new(41, trouble);
    let clerk = cluster.clerk(Duration::from_secs(60));
    thread::scope(|scope| {
        for name in ["k", "l", "m", "n"] {
            let clerk = &clerk;
            scope.spawn(move || {
                for number in 0..500 {
                    clerk.append("log", format!("{name}{number} ")).unwrap();
                }
            });
        }
    });
    let stats = clerk.stats();
    drop(clerk);
    let mut inner = cluster.inner.lock();
    for late in std::mem::take(&mut inner.late) {
        inner.store.submit(&late);
    }
    let log = String::from_utf8(inner.store.values[&b"log"[..]].clone()).unwrap();
    for name in ["k", "l", "m", "n"] {
        let theirs: Vec<_> = log.split(' ').filter(|word| word.starts_with(name)).collect();
        let expected: Vec<_> = (0..500).map(|number| format!("{name}{number}")).collect();
        assert_eq!(theirs, expected, "each append once, and those of a thread in order");
    }
    assert_eq!(inner.store.executed, 2000);
    assert_eq!(stats.calls, 2001, "2000 appends and one session");
    // The network has made enough trouble for this test to mean something.
    assert!(inner.store.repeats > 100, "{} repeats", inner.store.repeats);
    assert!(stats.repeats_in_doubt > 100 && stats.leader_changes > 5, "{stats:?}");
}

#[test]
fn every_operation_returns_its_own_result() {
    let clerk = ScriptedCluster::reliable().clerk(LONG);
    assert_eq!(clerk.get("k"), Ok(None));
    assert_eq!(clerk.put("k", "one"), Ok(()));
    assert_eq!(clerk.append("k", [0xff]), Ok(4));
    assert_eq!(clerk.get("k").unwrap().unwrap(), &b"one\xff"[..]);
    let other = CasOutcome::Mismatch(Some(Bytes::from_static(b"one\xff")));
    assert_eq!(clerk.cas("k", None, "two"), Ok(other));
    assert_eq!(clerk.cas("k", Some(b"one\xff"), ""), Ok(CasOutcome::Swapped));
    assert_eq!(clerk.get("k"), Ok(Some(Bytes::new())));
    assert_eq!(clerk.cas("nothing", Some(b""), "x"), Ok(CasOutcome::Mismatch(None)));
    assert_eq!(clerk.delete("k"), Ok(true));
    assert_eq!(clerk.delete("k"), Ok(false));
    let get = Op::Get { key: "k".into() };
    assert_eq!(clerk.execute(get), Ok(Reply::Value(None)));
    assert_eq!(clerk.transfer(None), Ok(()));
}

#[test]
fn pagination_reaches_the_end_of_the_range() {
    let clerk = ScriptedCluster::reliable().clerk(LONG);
    for key in ["a", "b", "c", "d", "e"] {
        clerk.put(key, key).unwrap();
    }
    let scan = Scan { start: "b".into(), end: None, limit: 2, limit_bytes: 0, keys_only: false };
    let pages: Vec<Vec<Bytes>> = clerk
        .pages(scan)
        .map(|page| page.unwrap().items.into_iter().map(|item| item.key).collect())
        .collect();
    assert_eq!(pages, [vec!["b", "c"], vec!["d", "e"]]);
}

#[test]
fn threads_that_start_concurrently_share_one_session() {
    let cluster = ScriptedCluster::reliable();
    let clerk = cluster.clerk(LONG);
    let barrier = std::sync::Barrier::new(8);
    thread::scope(|scope| {
        for number in 0..8 {
            let (clerk, barrier) = (&clerk, &barrier);
            scope.spawn(move || {
                barrier.wait();
                clerk.put(format!("k{number}"), "v").unwrap();
            });
        }
    });
    assert_eq!(clerk.stats().sessions, 1);
    assert_eq!(cluster.inner.lock().store.sessions.len(), 1);
}

#[test]
fn a_session_that_expired_while_idle_is_replaced_transparently() {
    let cluster = ScriptedCluster::reliable();
    let clerk = cluster.clerk(LONG);
    clerk.append("k", "one").unwrap();
    cluster.inner.lock().store.sessions.clear();
    assert_eq!(clerk.append("k", "two"), Ok(6));
    assert_eq!(clerk.stats().sessions, 2);
}

#[test]
fn a_session_that_expired_while_a_write_was_in_doubt_leaves_it_unknown() {
    let cluster = ScriptedCluster::reliable();
    let clerk = cluster.clerk(LONG);
    clerk.append("k", "one").unwrap();
    {
        let mut inner = cluster.inner.lock();
        inner.store.sessions.clear();
        inner.script.push(Err(CallError::Lost("reset".into())));
    }
    let error = clerk.append("k", "two").unwrap_err();
    assert!(matches!(error, Error::SessionExpired { session: 1, .. }), "{error}");
    assert_eq!(error.kind(), Kind::Unknown);
    assert_eq!(clerk.append("k", "three"), Ok(8), "the next write has a session again");
}

#[test]
fn an_abandoned_write_does_not_hold_back_the_lowest_unanswered_number() {
    let cluster = ScriptedCluster::reliable();
    let clerk = cluster.clerk(LONG);
    clerk.append("k", "one").unwrap();
    cluster.inner.lock().trouble.request_lost = 100;
    let error = append_times_out(&clerk);
    assert_eq!(error.kind(), Kind::Unknown, "{error}");
    cluster.inner.lock().trouble.request_lost = 0;
    assert_eq!(clerk.append("k", "three"), Ok(8));
    let inner = cluster.inner.lock();
    let (bound, replies) = &inner.store.sessions[&1];
    let writes = clerk.stats().calls - clerk.stats().sessions;
    assert_eq!((*bound, replies.len()), (writes, 1));
}

#[test]
fn a_late_copy_of_an_abandoned_write_is_not_executed_after_the_next_write() {
    let cluster = ScriptedCluster::reliable();
    let clerk = cluster.clerk(LONG);
    clerk.put("k", "one").unwrap();
    cluster.inner.lock().trouble.answer_lost = 100;
    append_times_out(&clerk);
    cluster.inner.lock().trouble.answer_lost = 0;
    clerk.put("k", "three").unwrap();
    let mut inner = cluster.inner.lock();
    let late = inner.store.commands.values().nth(1).unwrap().clone();
    assert_eq!(inner.store.submit(&late), Reply::AnswerDropped);
    assert_eq!(inner.store.value(&"k".into()).unwrap(), "three");
}

#[test]
fn dropping_the_clerk_closes_its_session() {
    let cluster = ScriptedCluster::reliable();
    let clerk = cluster.clerk(LONG);
    clerk.put("k", "v").unwrap();
    drop(clerk);
    assert_eq!(cluster.inner.lock().store.closed, [1]);
    drop(cluster.clerk(LONG));
    assert_eq!(cluster.inner.lock().store.closed, [1], "no session, nothing to close");
}

#[test]
fn without_a_leader_a_write_fails_as_not_executed_and_lists_each_servers_reply() {
    let cluster = ScriptedCluster::reliable();
    cluster.inner.lock().trouble.not_sent = 100;
    let error = with_enough_time(50, |deadline| {
        let clerk = cluster.clerk(deadline);
        let error = clerk.put("k", "v").unwrap_err();
        (clerk.stats().attempts >= 3).then_some(error)
    });
    assert_eq!(error.kind(), Kind::Unavailable);
    let text = error.to_string();
    for part in ["not executed", "a:1: not reached (refused)", "c:1", "None of 3 servers"] {
        assert!(text.contains(part), "{part:?} is missing: {text}");
    }
}

#[test]
fn a_request_too_large_for_a_frame_is_refused_before_it_is_sent() {
    let cluster = ScriptedCluster::reliable();
    let clerk = cluster.clerk(LONG);
    let error = clerk.put("k", vec![0; 18 << 20]).unwrap_err();
    assert_eq!(error.kind(), Kind::No, "{error}");
    let error = clerk.get(vec![0; 18 << 20]).unwrap_err();
    assert_eq!(error.kind(), Kind::No, "{error}");
    assert_eq!(clerk.put("k", "v"), Ok(()));
}

/// Cancels a write after ten attempts.
fn cancel_in_trouble(trouble: Trouble, maybe_executed: bool) {
    let cluster = ScriptedCluster::reliable();
    let clerk = cluster.clerk(Duration::from_secs(60));
    clerk.put("k", "v").unwrap();
    cluster.inner.lock().trouble = trouble;
    let tried = clerk.stats().attempts;
    let canceller = clerk.canceller();
    thread::scope(|scope| {
        let call = scope.spawn(|| clerk.put("k", "w"));
        while clerk.stats().attempts < tried + 10 {
            thread::yield_now();
        }
        canceller.cancel();
        let cancelled = Err(Error::Cancelled { maybe_executed });
        assert_eq!(call.join().unwrap(), cancelled);
    });
    cluster.inner.lock().trouble = Trouble::default();
    assert_eq!(clerk.put("k", "x"), Ok(()), "later calls are not affected");
}

#[test]
fn a_cancelled_call_says_whether_the_write_is_in_doubt() {
    let trouble = Trouble { not_sent: 100, ..Trouble::default() };
    cancel_in_trouble(trouble, false);
    let trouble = Trouble { request_lost: 100, ..Trouble::default() };
    cancel_in_trouble(trouble, true);
    let trouble = Trouble { busy: 100, ..Trouble::default() };
    cancel_in_trouble(trouble, false);
}

#[test]
fn a_cancelled_pause_ends_at_once() {
    const DAY: Duration = Duration::from_secs(86_400);
    let clerk = ScriptedCluster::reliable().clerk(LONG);
    // A refusal that is dated tomorrow makes the call pause until then.
    let mut call = Call::new(Idempotency::Harmless, Duration::ZERO, 2 * DAY, LONG);
    call.heard(DAY, 0, Ok(Answer::Busy), &mut clerk.shared.state.lock().routes);
    let (sender, ended) = mpsc::sync_channel(1);
    let shared = clerk.shared.clone();
    thread::spawn(move || {
        drop(sender.send(shared.run(&mut call, &Ask::Status, &shared.cancel_token())))
    });
    while !clerk.shared.has_pausing_call() {
        assert!(ended.recv_timeout(Duration::from_millis(1)).is_err());
    }
    clerk.canceller().cancel();
    let maybe_executed = false;
    assert_eq!(ended.recv_timeout(LONG), Ok(Err(Error::Cancelled { maybe_executed })));
}
