//! How a wait ends around its deadline, and around the end of the [`GRACE`] after it.

use super::*;

const DEADLINE: Duration = Duration::from_secs(10);
const LAST_CHANCE: Duration = DEADLINE.saturating_add(GRACE);
const TICK: Duration = Duration::from_nanos(1);

type Reply = &'static str;

fn list() -> Wait {
    Wait { database: 0, keys: vec!["jobs".into()], demand: Demand::List }
}

/// Blocks client 1 until the [`DEADLINE`] at a node without a leader, which cannot read the list
/// again. `has_found_nothing` is whether a read before the outage has shown the list to be empty.
fn leaderless(has_found_nothing: bool) -> Waiters<Reply> {
    let mut waiters = Waiters::default();
    waiters.set_leader(false);
    waiters.block(1, list(), Some(DEADLINE), has_found_nothing.then_some(5));
    assert_eq!(waiters.poll(), [Output::Blocked(1)]);
    waiters
}

#[test]
fn a_wait_times_out_if_it_has_found_nothing_and_is_otherwise_closed_after_the_grace() {
    for (has_found_nothing, end, ending) in
        [(true, DEADLINE, Output::TimedOut(1)), (false, LAST_CHANCE, Output::Close(1))]
    {
        for (now, has_ended) in [(end - TICK, false), (end, true), (end + TICK, true)] {
            let mut waiters = leaderless(has_found_nothing);
            waiters.time_out(now);
            assert_eq!(waiters.poll(), Vec::from_iter(has_ended.then(|| ending.clone())));
            assert_eq!(waiters.first_deadline(), (!has_ended).then_some(end), "at {now:?}");
        }
    }
}

#[test]
fn an_attempt_in_flight_decides_a_wait_but_is_repeated_only_within_the_grace() {
    let attempt = Output::Attempt { id: 1, is_first: true };
    let served = Outcome::Served { revision: 5, key: "jobs".into(), reply: "job" };
    for (outcome, within_grace, after_grace) in [
        (served, Output::Reply(1, "job"), Output::Reply(1, "job")),
        (Outcome::Failed("error"), Output::Reply(1, "error"), Output::Reply(1, "error")),
        (Outcome::Empty(5), Output::TimedOut(1), Output::TimedOut(1)),
        (Outcome::Unknown, Output::Close(1), Output::Close(1)),
        (Outcome::NotExecuted, attempt.clone(), Output::Close(1)),
    ] {
        for (now, expected) in [(LAST_CHANCE - TICK, within_grace), (LAST_CHANCE, after_grace)] {
            let mut waiters = leaderless(false);
            waiters.set_leader(true);
            assert_eq!(waiters.poll(), std::slice::from_ref(&attempt));
            waiters.time_out(now);
            assert_eq!(waiters.poll(), []);

            waiters.result(1, outcome.clone());
            assert_eq!(waiters.poll(), [expected], "{outcome:?} at {now:?}");
        }
    }
}

#[test]
fn an_interruption_replaces_a_timeout_but_no_other_ending() {
    let time_out: fn(&mut Waiters<Reply>) = |waiters| waiters.time_out(DEADLINE);
    let unblock: fn(&mut Waiters<Reply>) = |waiters| waiters.unblock(1, "unblocked");
    let disconnect: fn(&mut Waiters<Reply>) = |waiters| waiters.disconnect(1);
    for has_found_nothing in [false, true] {
        for (events, expected) in [
            ([time_out, unblock], Output::Reply(1, "unblocked")),
            ([unblock, time_out], Output::Reply(1, "unblocked")),
            ([unblock, disconnect], Output::Reply(1, "unblocked")),
            ([time_out, disconnect], Output::Close(1)),
            ([disconnect, time_out], Output::Close(1)),
            ([disconnect, unblock], Output::Close(1)),
        ] {
            let mut waiters = leaderless(has_found_nothing);
            events.iter().for_each(|event| event(&mut waiters));
            assert_eq!(waiters.poll(), [expected]);
            assert_eq!(waiters.first_deadline(), None);
        }
    }
}

#[test]
fn a_late_client_whose_probe_found_an_element_makes_an_attempt_when_a_leader_returns() {
    for (len, at_deadline, with_leader) in [
        (0, Some(Output::TimedOut(2)), None),
        (1, None, Some(Output::Attempt { id: 2, is_first: false })),
    ] {
        let mut waiters = Waiters::<Reply>::default();
        waiters.block(1, list(), None, None);
        waiters.block(2, list(), Some(DEADLINE), None);
        assert_eq!(waiters.poll(), [Output::Attempt { id: 1, is_first: true }, Output::Probe(2)]);
        waiters.result(2, Outcome::Probed { unseen: 5, lengths: vec![len] });
        assert_eq!(waiters.poll(), [Output::Blocked(2)]);

        waiters.set_leader(false);
        waiters.time_out(DEADLINE);
        assert_eq!(waiters.poll(), Vec::from_iter(at_deadline));
        waiters.set_leader(true);
        assert_eq!(waiters.poll(), Vec::from_iter(with_leader));
    }
}
