use super::*;
use crate::client::{OVERDUE, Rerouter};
use crate::kv::{Command, SessionId};
use crate::raft::RoleName;
use crate::wire::client::{Answer, NotLeader};
use crate::wire::codec;
use crate::wire::routing::Routing;

const PATIENCE: Duration = Duration::from_secs(4);

fn dispatcher() -> Dispatcher<&'static str> {
    let routes = Routes::new(["a:1", "b:1", "c:1"], 7).unwrap();
    Dispatcher::new(routes, PATIENCE, Duration::from_millis(500))
}

fn write(key: &'static str) -> RequestKind {
    let (key, value) = (key.into(), "v".into());
    RequestKind::Write(Op::Append { key, value })
}

/// The next attempt.
fn asked(dispatcher: &mut Dispatcher<&'static str>) -> Attempt {
    match dispatcher.step() {
        Some(Step::Ask(attempt)) => attempt,
        other => panic!("{other:?} instead of an attempt"),
    }
}

fn answer(dispatcher: &mut Dispatcher<&'static str>, attempt: &Attempt, answer: Answer) {
    let of = (attempt.request_id, attempt.server);
    dispatcher.heard(Duration::ZERO, of, Ok(answer));
}

fn reply(reply: Reply) -> Answer {
    Answer::Reply(codec::to_bytes(&reply))
}

/// Session and number of a command.
fn numbered(attempt: &Attempt) -> Option<(SessionId, u64)> {
    let Ask::Submit(bytes) = &attempt.ask else {
        return None;
    };
    match codec::decode(bytes).unwrap() {
        Command::Execute { session, seq, .. } => Some((session, seq)),
        _ => None,
    }
}

#[test]
fn a_write_opens_a_session_and_is_retried_with_the_same_sequence_number() {
    let mut dispatcher = dispatcher();
    dispatcher.begin(Duration::ZERO, write("x"), "first");
    dispatcher.begin(Duration::ZERO, write("y"), "second");
    let opening = asked(&mut dispatcher);
    assert_eq!(numbered(&opening), None);
    assert!(dispatcher.step().is_none(), "one session is enough for both");
    answer(&mut dispatcher, &opening, reply(Reply::Opened(40)));
    let (first, second) = (asked(&mut dispatcher), asked(&mut dispatcher));
    assert_eq!((numbered(&first), numbered(&second)), (Some((40, 1)), Some((40, 2))));
    let not_leader = Answer::NotLeader(NotLeader {
        id: 1,
        role: RoleName::Follower,
        term: 2,
        leader: Some((3, "c:1".into())),
    });
    answer(&mut dispatcher, &first, not_leader);
    let again = asked(&mut dispatcher);
    assert_eq!(again.ask, first.ask, "a repeated write keeps its number");
    assert_eq!(again.address, "c:1");
    // The server was lost after it got the command.
    let lost: Result<Answer, _> = Err(CallError::Lost("it is gone".into()));
    dispatcher.heard(Duration::ZERO, (again.request_id, again.server), lost);
    let third = asked(&mut dispatcher);
    assert_eq!(third.ask, first.ask, "a repeated write keeps its number");
    answer(&mut dispatcher, &third, reply(Reply::Appended(1)));
    let Some(Step::Done("first", Ok(Reply::Appended(1)))) = dispatcher.step() else {
        panic!("the first write is done");
    };
}

/// Runs a write at a leader that takes `latency` for each reply. Returns the attempts' timeouts.
fn timeouts_of_write(
    dispatcher: &mut Dispatcher<&'static str>,
    now: &mut Duration,
    latency: Duration,
) -> Vec<u128> {
    dispatcher.begin(*now, write("x"), "write");
    let mut timeouts = Vec::new();
    while let Some(Step::Ask(attempt)) = dispatcher.step() {
        timeouts.push(attempt.timeout.as_millis());
        *now += latency.min(attempt.timeout);
        let result = match numbered(&attempt) {
            _ if attempt.timeout < latency => Err(CallError::Lost("timed out".into())),
            Some(_) => Ok(reply(Reply::Appended(1))),
            None => Ok(reply(Reply::Opened(40))),
        };
        dispatcher.heard(*now, (attempt.request_id, attempt.server), result);
    }
    assert!(dispatcher.is_idle());
    timeouts
}

#[test]
fn a_forwarder_sends_each_write_once_to_a_distant_leader() {
    let mut dispatcher = dispatcher().with_adaptive_timeouts();
    let mut now = Duration::ZERO;
    let mut write = |ms| timeouts_of_write(&mut dispatcher, &mut now, Duration::from_millis(ms));
    assert_eq!(write(800), [2000, 3200], "the session, and the write");
    assert_eq!(write(1600), [3200]);
    assert_eq!(write(800), [3200]);
}

#[test]
fn a_forwarder_keeps_its_timeout_on_a_fast_network_until_all_replies_are_slow() {
    let mut dispatcher = dispatcher().with_adaptive_timeouts();
    let mut now = Duration::ZERO;
    let mut write = |ms| timeouts_of_write(&mut dispatcher, &mut now, Duration::from_millis(ms));
    assert_eq!(write(2), [2000, 500]);
    for _ in 0..4 {
        assert_eq!(write(800), [500, 1000]);
    }
    assert_eq!(write(2), [3200]);
    assert_eq!(write(2), [500]);
}

#[test]
fn a_session_opens_at_a_slow_leader_that_admits_one_attempt_of_each_call() {
    const LATENCY: Duration = Duration::from_millis(1500);
    let mut dispatcher = dispatcher();
    let mut now = Duration::ZERO;
    for _ in 0..3 {
        dispatcher.open_session(now, 0, None);
        let first = asked(&mut dispatcher);
        now += first.timeout.min(LATENCY);
        let result = match first.timeout < LATENCY {
            true => Err(CallError::Lost("timed out".into())),
            false => Ok(reply(Reply::Opened(40))),
        };
        dispatcher.heard(now, (first.request_id, first.server), result);
        while !dispatcher.is_idle() {
            if let Some(Step::Ask(it)) = dispatcher.step() {
                dispatcher.heard(now, (it.request_id, it.server), Ok(Answer::Busy));
            } else {
                now = dispatcher.due().unwrap();
                dispatcher.wake(now);
            }
        }
    }
    assert_eq!(Vec::from_iter(dispatcher.sessions()), [40]);
}

#[test]
fn writes_beyond_the_session_window_open_another_session() {
    let mut dispatcher = dispatcher();
    let count = crate::client::retry::session::WINDOW as usize + 1;
    for _ in 0..count {
        dispatcher.begin(Duration::ZERO, write("x"), "write");
    }
    for session in [40, 41] {
        let opening = asked(&mut dispatcher);
        assert_eq!(numbered(&opening), None);
        let writes: Vec<Attempt> = {
            answer(&mut dispatcher, &opening, reply(Reply::Opened(session)));
            let most = if session == 40 { count - 1 } else { 1 };
            (0..most).map(|_| asked(&mut dispatcher)).collect()
        };
        assert!(writes.iter().all(|it| numbered(it).unwrap().0 == session));
    }
    assert!(dispatcher.step().is_none());
}

#[test]
fn all_waiting_writes_fail_if_no_session_can_be_opened() {
    let mut dispatcher = dispatcher();
    dispatcher.begin(Duration::ZERO, write("x"), "write");
    let mut now = Duration::ZERO;
    let error = loop {
        match dispatcher.step() {
            Some(Step::Done("write", result)) => break result.unwrap_err(),
            Some(Step::Done(..)) => panic!("nobody else waits"),
            Some(Step::Ask(attempt)) => {
                let not_sent: Result<Answer, _> = Err(CallError::NotSent("it is down".into()));
                dispatcher.heard(now, (attempt.request_id, attempt.server), not_sent);
            }
            None => {
                now = dispatcher.due().expect("it is tried again");
                dispatcher.wake(now);
            }
        }
    };
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
    assert!(now >= PATIENCE && now < 2 * PATIENCE, "{now:?}");
}

#[test]
fn an_expired_caller_owned_session_is_reported_and_not_replaced() {
    let mut dispatcher = dispatcher();
    dispatcher.begin(Duration::ZERO, RequestKind::Submit(Bytes::from_static(b"any")), "own");
    let attempt = asked(&mut dispatcher);
    answer(&mut dispatcher, &attempt, reply(Reply::NoSession(40)));
    let Some(Step::Done("own", Err(error @ Error::No { .. }))) = dispatcher.step() else {
        panic!("it has failed");
    };
    assert!(error.to_string().contains("no such session"), "{error}");
}

/// The end of each write began the next one that waited, within the same call. If the time of all
/// of them was up, each of these ended at once, too: the thread had no stack left.
#[test]
fn many_queued_writes_time_out_together_without_a_stack_overflow() {
    // As many as there can be Redis clients at a node.
    const MANY: usize = 4096;
    let mut dispatcher = dispatcher();
    for _ in 0..MANY {
        dispatcher.begin(Duration::ZERO, write("x"), "write");
    }
    let opening = asked(&mut dispatcher);
    answer(&mut dispatcher, &opening, reply(Reply::Opened(40)));
    let window = crate::client::retry::session::WINDOW;
    let attempts: Vec<Attempt> = (0..window).map(|_| asked(&mut dispatcher)).collect();
    // The process was stopped for a while. Then all answers come at once.
    for attempt in attempts {
        let of = (attempt.request_id, attempt.server);
        dispatcher.heard(2 * PATIENCE, of, Ok(reply(Reply::Appended(1))));
    }
    dispatcher.wake(2 * PATIENCE);
    let ended = std::iter::from_fn(|| dispatcher.step());
    let ended = ended.filter(|step| matches!(step, Step::Done(..)));
    assert_eq!(ended.count(), MANY);
}

#[cfg(feature = "cli")]
#[test]
fn each_client_reopens_only_its_own_session_and_abandoned_writes_stay_silent() {
    let (mut all, now) = (dispatcher().with_clients(2), Duration::ZERO);
    let [first, second] = [(0, 40), (1, 41)].map(|(client, session)| {
        all.begin_in(client, Principal::Anonymous, now, write("x"), "write");
        let opening = asked(&mut all);
        answer(&mut all, &opening, reply(Reply::Opened(session)));
        let attempt = asked(&mut all);
        assert_eq!(numbered(&attempt), Some((session, 1)));
        attempt
    });
    answer(&mut all, &second, reply(Reply::NoSession(41)));
    let opening = asked(&mut all);
    assert_eq!(all.client_of(&opening), 1);
    answer(&mut all, &opening, reply(Reply::Opened(42)));
    all.wake(PATIENCE / 2);
    assert_eq!(numbered(&asked(&mut all)), Some((42, 1)));
    assert_eq!(all.sessions().collect::<Vec<_>>(), [40, 42]);
    all.abandon(now);
    answer(&mut all, &first, reply(Reply::Appended(1)));
    assert!(all.is_idle() && all.step().is_none());
}

#[test]
fn a_read_goes_to_the_reader_once_and_then_to_the_leader() {
    let mut dispatcher = dispatcher().reading_at(1);
    dispatcher.follow(Duration::ZERO, "c:1", true);
    let routing = |it: &Attempt| (it.server, Routing::decode(it.known).0);
    for refusal in [Answer::Busy, Answer::Unknown(UnknownCause::LeadershipLost)] {
        dispatcher.begin(Duration::ZERO, RequestKind::Read(Query::Size), "read");
        let first = asked(&mut dispatcher);
        assert_eq!(routing(&first), (1, Routing::AnyNode));
        answer(&mut dispatcher, &first, refusal);
        assert_eq!(routing(&asked(&mut dispatcher)), (2, Routing::Leader));
    }
    dispatcher.begin(Duration::ZERO, RequestKind::Read(Query::Size), "read");
    let first = asked(&mut dispatcher);
    answer(&mut dispatcher, &first, reply(Reply::Done));
    assert_eq!(dispatcher.routes().leader(), Some(2));
}

#[test]
fn a_new_leader_ends_pauses_and_overdue_attempts_elsewhere() {
    let (mut dispatcher, mut rerouter) = (dispatcher(), Rerouter::default());
    assert_eq!(rerouter.due(&dispatcher), Duration::MAX);
    dispatcher.begin(Duration::ZERO, RequestKind::Read(Query::Size), "read");
    for _ in 0..3 {
        let attempt = asked(&mut dispatcher);
        answer(&mut dispatcher, &attempt, Answer::Unknown(UnknownCause::Timeout));
    }
    assert_eq!(rerouter.due(&dispatcher), OVERDUE);
    let mut check = |dispatcher: &mut _, leader: Option<&str>| {
        rerouter.check(OVERDUE, dispatcher, leader.map(Into::into), |it| it == "a:1")
    };
    assert!(check(&mut dispatcher, None).is_empty());
    assert!(dispatcher.step().is_none());
    assert_eq!(check(&mut dispatcher, Some("c:1")), [1]);
    assert_eq!(asked(&mut dispatcher).server, 2);
    check(&mut dispatcher, Some("c:1"));
    assert!(dispatcher.step().is_none(), "the leader gets a second copy");
}

#[test]
fn reads_skip_a_silent_reader_for_a_while() {
    let mut dispatcher = dispatcher().reading_at(1);
    dispatcher.follow(Duration::ZERO, "c:1", true);
    let read = |dispatcher: &mut Dispatcher<_>, now| {
        dispatcher.begin(now, RequestKind::Read(Query::Size), "read");
        asked(dispatcher)
    };
    let first = read(&mut dispatcher, Duration::ZERO);
    answer(&mut dispatcher, &first, Answer::Unknown(UnknownCause::Timeout));
    assert_eq!((first.server, asked(&mut dispatcher).server), (1, 2));
    assert_eq!(read(&mut dispatcher, READER_PAUSE / 2).server, 2);
    assert_eq!(read(&mut dispatcher, READER_PAUSE).server, 1);
}

#[test]
fn a_write_that_a_full_session_refused_acknowledges_the_replies_since() {
    let mut dispatcher = dispatcher();
    dispatcher.begin(Duration::ZERO, write("x"), "first");
    dispatcher.begin(Duration::ZERO, write("y"), "second");
    let opening = asked(&mut dispatcher);
    answer(&mut dispatcher, &opening, reply(Reply::Opened(40)));
    let (first, second) = (asked(&mut dispatcher), asked(&mut dispatcher));
    answer(&mut dispatcher, &second, reply(Reply::TooManyInFlight));
    answer(&mut dispatcher, &first, reply(Reply::Appended(1)));
    assert!(matches!(dispatcher.step(), Some(Step::Done("first", _))));
    dispatcher.wake(PATIENCE / 2);
    let Ask::Submit(again) = asked(&mut dispatcher).ask else {
        panic!("the write is not repeated");
    };
    let Command::Execute { seq, lowest_unanswered, .. } = codec::decode(&again).unwrap() else {
        panic!("the write is not repeated");
    };
    assert_eq!((seq, lowest_unanswered), (2, 2), "the session stays full");
}

#[test]
fn a_request_that_a_server_finds_invalid_is_not_prolonged() {
    let mut dispatcher = dispatcher();
    dispatcher.begin(Duration::ZERO, write("x"), "write");
    let opening = asked(&mut dispatcher);
    answer(&mut dispatcher, &opening, reply(Reply::Opened(40)));
    let first = asked(&mut dispatcher);
    answer(&mut dispatcher, &first, Answer::Unknown(UnknownCause::Timeout));
    let second = asked(&mut dispatcher);
    answer(&mut dispatcher, &second, Answer::Invalid("too long".into()));
    let (id, late) = (second.request_id, Answer::Unknown(UnknownCause::Timeout));
    dispatcher.prolong(PATIENCE, id, Ok(&late), || true);
    assert_eq!(dispatcher.in_flight[&id].call.deadline(), PATIENCE);
}

#[test]
fn a_script_is_the_sole_copy_only_until_an_attempt_is_in_doubt() {
    let mut dispatcher = dispatcher();
    dispatcher.begin_scripts(Principal::Anonymous, Duration::ZERO, "body".into(), "script");
    let opening = asked(&mut dispatcher);
    answer(&mut dispatcher, &opening, reply(Reply::Opened(40)));
    for (is_sole, result) in [
        (true, Answer::Busy),
        (true, Answer::Unknown(UnknownCause::Timeout)),
        (false, Answer::Busy),
        (false, reply(Reply::Done)),
    ] {
        dispatcher.wake(PATIENCE / 2);
        let attempt = asked(&mut dispatcher);
        let Ask::Submit(command) = &attempt.ask else {
            panic!("{attempt:?}");
        };
        let envelope = crate::kv::redis::request::Envelope::open(command).unwrap();
        assert_eq!((envelope.is_sole, envelope.numbers.seq), (is_sole, 1));
        answer(&mut dispatcher, &attempt, result);
    }
}
