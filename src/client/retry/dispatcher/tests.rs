use super::*;
use crate::kv::SessionId;
use crate::raft::RoleName;
use crate::wire::client::{Answer, NotLeader};
use crate::wire::codec;

const PATIENCE: Duration = Duration::from_secs(4);

fn errands() -> Errands<&'static str> {
    let routes = Routes::new(["a:1", "b:1", "c:1"], 7).unwrap();
    Errands::new(routes, PATIENCE, Duration::from_millis(500))
}

fn write(key: &'static str) -> Wish {
    let (key, value) = (key.into(), "v".into());
    Wish::Write(Op::Append { key, value })
}

/// The next attempt.
fn asked(errands: &mut Errands<&'static str>) -> Attempt {
    match errands.step() {
        Some(Step::Ask(attempt)) => attempt,
        other => panic!("{other:?} instead of an attempt"),
    }
}

fn answer(errands: &mut Errands<&'static str>, attempt: &Attempt, answer: Answer) {
    let of = (attempt.errand, attempt.server);
    errands.heard(Duration::ZERO, of, Ok(answer));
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
fn a_write_opens_a_session_and_is_repeated_under_its_number() {
    let mut errands = errands();
    errands.begin(Duration::ZERO, write("x"), "first");
    errands.begin(Duration::ZERO, write("y"), "second");
    let opening = asked(&mut errands);
    assert_eq!(numbered(&opening), None);
    assert!(errands.step().is_none(), "one session is enough for both");
    answer(&mut errands, &opening, reply(Reply::Opened(40)));
    let (first, second) = (asked(&mut errands), asked(&mut errands));
    assert_eq!(
        (numbered(&first), numbered(&second)),
        (Some((40, 1)), Some((40, 2)))
    );
    let not_leader = Answer::NotLeader(NotLeader {
        id: 1,
        role: RoleName::Follower,
        term: 2,
        leader: Some((3, "c:1".into())),
    });
    answer(&mut errands, &first, not_leader);
    let again = asked(&mut errands);
    assert_eq!(again.ask, first.ask, "a repeated write keeps its number");
    assert_eq!(again.address, "c:1");
    // The server was lost after it got the command.
    let lost: Result<Answer, _> = Err(CallError::Lost("it is gone".into()));
    errands.heard(Duration::ZERO, (again.errand, again.server), lost);
    let third = asked(&mut errands);
    assert_eq!(third.ask, first.ask, "a repeated write keeps its number");
    answer(&mut errands, &third, reply(Reply::Appended(1)));
    let Some(Step::Done("first", Ok(Reply::Appended(1)))) = errands.step() else {
        panic!("the first write is done");
    };
}

#[test]
fn writes_that_no_session_has_room_for_get_another_one() {
    let mut errands = errands();
    let count = crate::client::retry::session::WINDOW as usize + 1;
    for _ in 0..count {
        errands.begin(Duration::ZERO, write("x"), "write");
    }
    for session in [40, 41] {
        let opening = asked(&mut errands);
        assert_eq!(numbered(&opening), None);
        let writes: Vec<Attempt> = {
            answer(&mut errands, &opening, reply(Reply::Opened(session)));
            let most = if session == 40 { count - 1 } else { 1 };
            (0..most).map(|_| asked(&mut errands)).collect()
        };
        assert!(writes.iter().all(|it| numbered(it).unwrap().0 == session));
    }
    assert!(errands.step().is_none());
}

#[test]
fn everybody_hears_of_it_if_no_session_can_be_opened() {
    let mut errands = errands();
    errands.begin(Duration::ZERO, write("x"), "write");
    let mut now = Duration::ZERO;
    let error = loop {
        match errands.step() {
            Some(Step::Done("write", result)) => break result.unwrap_err(),
            Some(Step::Done(..)) => panic!("nobody else waits"),
            Some(Step::Ask(attempt)) => {
                let not_sent: Result<Answer, _> = Err(CallError::NotSent("it is down".into()));
                errands.heard(now, (attempt.errand, attempt.server), not_sent);
            }
            None => {
                now = errands.due().expect("it is tried again");
                errands.wake(now);
            }
        }
    };
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
    assert!(now >= PATIENCE && now < 2 * PATIENCE, "{now:?}");
}

#[test]
fn a_session_of_the_callers_own_that_is_gone_is_told_and_not_replaced() {
    let mut errands = errands();
    errands.begin(
        Duration::ZERO,
        Wish::Submit(Bytes::from_static(b"any")),
        "own",
    );
    let attempt = asked(&mut errands);
    answer(&mut errands, &attempt, reply(Reply::NoSession(40)));
    let Some(Step::Done("own", Err(error @ Error::No { .. }))) = errands.step() else {
        panic!("it has failed");
    };
    assert!(error.to_string().contains("no such session"), "{error}");
}

/// The end of each write began the next one that waited, within the same call. If the time of all
/// of them was up, each of these ended at once, too: the thread had no stack left.
#[test]
fn any_number_of_writes_that_wait_in_vain_may_end_together() {
    // As many as there can be Redis clients at a node.
    const MANY: usize = 4096;
    let mut errands = errands();
    for _ in 0..MANY {
        errands.begin(Duration::ZERO, write("x"), "write");
    }
    let opening = asked(&mut errands);
    answer(&mut errands, &opening, reply(Reply::Opened(40)));
    let window = crate::client::retry::session::WINDOW;
    let attempts: Vec<Attempt> = (0..window).map(|_| asked(&mut errands)).collect();
    // The process was stopped for a while. Then all answers come at once.
    for attempt in attempts {
        let of = (attempt.errand, attempt.server);
        errands.heard(2 * PATIENCE, of, Ok(reply(Reply::Appended(1))));
    }
    errands.wake(2 * PATIENCE);
    let ended = std::iter::from_fn(|| errands.step());
    let ended = ended.filter(|step| matches!(step, Step::Done(..)));
    assert_eq!(ended.count(), MANY);
}
