use std::io::ErrorKind;

use bytes::Bytes;

use super::*;
use crate::client::retry::call::Idempotency;
use crate::client::{Attempt, Dispatcher, Error, Kind, RequestKind, Routes, Step};
use crate::kv::redis::request::{self, Job, Request};
use crate::kv::redis::response;
use crate::kv::{Command, Kv, Limits};
use crate::machine::{At, StateMachine};
use crate::resp::Value;
use crate::wire::codec;

const SCRIPT: &[&str] = &["EVAL", "return redis.call('INCR', 'n')", "0"];
const AT_ONCE: Duration = Duration::from_millis(1);

/// A dispatcher, and the store that all its leaders share.
struct Bench {
    dispatcher: Dispatcher<()>,
    store: Kv,
    now: Duration,
}

fn body(words: &[&'static str]) -> Bytes {
    let words = words.iter().map(|word| Bytes::from(*word)).collect();
    let request = Request { unix_us: 0, seed: 0, jobs: vec![Job::single(0, words)] };
    request.encode().into()
}

fn expensive_read() -> Ask {
    Ask::Query(request::query(&body(&["SUNION", "a", "b"])))
}

fn closed() -> Result<Answer, CallError> {
    Err(CallError::Lost(crate::client::cause::CLOSED.into()))
}

fn follows() -> Result<Answer, CallError> {
    Ok(Answer::NotLeader(crate::wire::client::NotLeader {
        id: 1,
        role: crate::raft::RoleName::Follower,
        term: 1,
        leader: None,
    }))
}

/// The results that confirm a server's death.
fn deaths() -> [Result<Answer, CallError>; 4] {
    [
        closed(),
        Err(CallError::NotSent(ErrorKind::ConnectionRefused.to_string())),
        Err(CallError::NotSent(ErrorKind::HostUnreachable.to_string())),
        Ok(Answer::Unknown(UnknownCause::ShuttingDown)),
    ]
}

impl Bench {
    fn new() -> Self {
        Self::with_trust(false)
    }

    fn with_trust(is_trusting: bool) -> Self {
        let mut routes = Routes::new(["a:1", "b:1", "c:1"], 7).unwrap();
        routes.known_good.is_trusting = is_trusting;
        let second = Duration::from_secs(1);
        let mut bench = Self {
            dispatcher: Dispatcher::new(routes, 4 * second, second / 2),
            store: Kv::new(Limits::default()),
            now: Duration::ZERO,
        };
        let cluster_version = bench.store.newest_level();
        bench.execute(&Ask::Submit(Command::Raise { cluster_version }.to_bytes()));
        bench.write(&["SET", "n", "0"]);
        bench.finish().unwrap();
        bench
    }

    fn write(&mut self, words: &[&'static str]) {
        self.dispatcher.begin_redis(Principal::Anonymous, self.now, body(words), ());
    }

    fn read(&mut self, words: &[&'static str]) {
        let query = request::query(&body(words));
        self.dispatcher.begin_query(Principal::Anonymous, self.now, query, ());
    }

    fn execute(&mut self, ask: &Ask) -> Answer {
        let at = At { index: self.store.last().index + 1, time_ms: 0 };
        Answer::Reply(codec::to_bytes(&match ask {
            Ask::Submit(command) => self.store.apply(at, &self.store.evaluate(at, command)),
            Ask::Query(query) => self.store.query(0, query),
            other => panic!("{other:?} is not for the store"),
        }))
    }

    fn attempt(&mut self) -> Attempt {
        match self.dispatcher.step() {
            Some(Step::Ask(attempt)) => attempt,
            other => panic!("{other:?} instead of an attempt"),
        }
    }

    /// The next attempt fails after this time.
    fn fail(&mut self, after: Duration, error: CallError) -> Attempt {
        let attempt = self.attempt();
        self.now += after;
        let of = (attempt.request_id, attempt.server);
        self.dispatcher.heard(self.now, of, Err::<Answer, _>(error));
        attempt
    }

    fn disconnect(&mut self, after: Duration) -> Attempt {
        let why = "the server closed the connection";
        self.fail(after, CallError::Lost(why.into()))
    }

    fn refuse(&mut self) -> Attempt {
        let why = ErrorKind::ConnectionRefused.to_string();
        self.fail(Duration::ZERO, CallError::NotSent(why))
    }

    /// The leader dies with the request, and the dispatcher checks that.
    fn die(&mut self, after: Duration) -> Attempt {
        let held = self.disconnect(after);
        let next = self.refuse();
        assert_eq!(next.server, held.server, "a suspect goes to another server");
        held
    }

    /// Serves all further attempts. Returns the reply to the request's command.
    fn finish(&mut self) -> Result<Value, Error> {
        loop {
            match self.dispatcher.step() {
                Some(Step::Ask(attempt)) => {
                    let (of, answer) =
                        ((attempt.request_id, attempt.server), self.execute(&attempt.ask));
                    self.dispatcher.heard(self.now, of, Ok(answer));
                }
                Some(Step::Done((), result)) => {
                    return Ok(response::decode(&result?).unwrap()[0].replies[0].clone());
                }
                None => {
                    self.now = self.dispatcher.due().expect("the request goes on");
                    self.dispatcher.wake(self.now);
                }
            }
        }
    }

    fn is_withdrawn(&mut self) -> bool {
        self.finish().is_err_and(|error| error.refusal() == Some(crate::client::Cause::LeaderDied))
    }
}

#[test]
fn a_trusted_script_outlives_one_leader_but_not_two() {
    let mut bench = Bench::with_trust(true);
    bench.write(SCRIPT);
    let first = bench.die(LONG);
    assert_ne!(bench.refuse().server, first.server);
    assert_eq!(bench.finish(), Ok(Value::Int(1)));

    bench.write(SCRIPT);
    bench.die(AT_ONCE);
    bench.die(AT_ONCE);
    assert!(bench.is_withdrawn(), "the script reached a third leader");
}

/// A network fault also breaks connections to live servers. If those counted as deaths, an import
/// would give up after a single crash.
#[test]
fn a_trusted_request_is_withdrawn_only_if_two_servers_are_dead() {
    let known_good = KnownGood { is_trusting: true, ..KnownGood::default() };
    for death in deaths() {
        for dead in 0..8_u8 {
            let mut check = PoisonCheck::of(&expensive_read()).unwrap();
            let is_withdrawn = (0..3).cycle().take(6).any(|server| {
                let mut judge =
                    |result: &_| check.judge(AT_ONCE, LONG, server, result, &known_good);
                let is_dead = dead & (1 << server) != 0;
                let again = if is_dead { &death } else { &follows() };
                judge(&closed()) == Verdict::Confirm && judge(again) == Verdict::Withdraw
            });
            assert_eq!(is_withdrawn, dead.count_ones() >= 2, "dead: {dead:03b}, {death:?}");
        }
    }
}

/// A leader that crashed and restarted answers as a follower, so that answer clears no request.
#[test]
fn a_proven_request_is_withdrawn_at_its_second_disconnect_from_any_server() {
    for again in deaths().into_iter().chain([follows()]) {
        for second in 0..2 {
            let mut check = PoisonCheck::of(&expensive_read()).unwrap();
            let known_good = KnownGood {
                succeeded: check.fingerprints.concat().into_iter().flatten().collect(),
                is_trusting: false,
            };
            let verdicts = [(0, &closed()), (second, &closed()), (second, &again)]
                .map(|(server, result)| check.judge(LONG, LONG, server, result, &known_good));
            let expected = [Verdict::Proceed, Verdict::Confirm, Verdict::Withdraw];
            assert_eq!(verdicts, expected, "server {second}, {again:?}");
        }
    }
}

#[test]
fn a_suspect_is_not_redirected_to_a_new_leader() {
    for is_trusting in [false, true] {
        let routes = &mut Routes::new(["a:1", "b:1", "c:1"], 7).unwrap();
        routes.known_good.is_trusting = is_trusting;
        routes.set_leader(0);
        let mut call = crate::client::Call::new(Idempotency::Harmless, AT_ONCE, 10 * LONG, LONG);
        call.arm_poison_check(&expensive_read());
        let first = call.next(AT_ONCE, routes);
        call.heard(AT_ONCE, 0, closed(), routes);
        routes.set_leader(1);
        call.redirect(1);
        assert_eq!(call.next(AT_ONCE, routes), first, "the suspect reached the next leader");
    }
}

#[test]
fn a_withdrawn_script_is_never_executed_even_if_a_copy_arrives_late() {
    let mut bench = Bench::new();
    bench.write(SCRIPT);
    let late = bench.die(AT_ONCE);
    assert!(bench.is_withdrawn(), "the script reached the next leader");
    bench.execute(&late.ask);
    bench.write(&["INCR", "n"]);
    assert_eq!(bench.finish(), Ok(Value::Int(1)));
}

#[test]
fn a_withdrawn_script_that_was_logged_gets_its_reply() {
    let mut bench = Bench::new();
    bench.write(SCRIPT);
    let logged = bench.die(LONG);
    bench.execute(&logged.ask);
    assert_eq!(bench.finish(), Ok(Value::Int(1)));
}

#[test]
fn a_withdrawn_script_has_an_unknown_outcome_unless_its_session_answers() {
    let mut bench = Bench::new();
    bench.write(SCRIPT);
    bench.die(LONG);
    bench.fail(Duration::from_secs(4), CallError::NotSent("down".into()));
    assert_eq!(bench.finish().unwrap_err().kind(), Kind::Unknown);

    // The number of a `ONCE` script belongs to its client.
    let numbers = crate::kv::SessionSeq { session: 2, seq: 9, lowest_unanswered: 1 };
    let once = RequestKind::Submit(numbers.command(&body(SCRIPT)));
    bench.dispatcher.begin(bench.now, once, ());
    bench.die(LONG);
    assert_eq!(bench.finish().unwrap_err().kind(), Kind::Unknown);
}

#[test]
fn a_proven_script_fails_over_unless_it_was_held_long_or_meets_a_second_death() {
    let mut bench = Bench::new();
    bench.write(SCRIPT);
    bench.finish().unwrap();
    bench.write(SCRIPT);
    let held = bench.disconnect(AT_ONCE);
    assert_ne!(bench.refuse().server, held.server);
    assert_eq!(bench.finish(), Ok(Value::Int(2)));

    bench.write(SCRIPT);
    bench.die(LONG);
    assert!(bench.is_withdrawn());

    bench.write(SCRIPT);
    bench.disconnect(AT_ONCE);
    bench.die(AT_ONCE);
    assert!(bench.is_withdrawn());
}

#[test]
fn an_error_does_not_prove_a_script() {
    let mut bench = Bench::new();
    let unknown = &["EVALSHA", "0123456789012345678901234567890123456789", "0"];
    bench.write(unknown);
    assert!(matches!(bench.finish(), Ok(Value::Error(_))));
    bench.write(unknown);
    bench.die(AT_ONCE);
    assert!(bench.is_withdrawn());
}

#[test]
fn a_broken_connection_or_a_silent_leader_withdraws_nothing() {
    let mut bench = Bench::new();
    bench.write(SCRIPT);
    bench.disconnect(LONG);
    assert_eq!(bench.finish(), Ok(Value::Int(1)));
    bench.write(SCRIPT);
    bench.fail(5 * LONG, CallError::Lost("timed out".into()));
    assert_eq!(bench.finish(), Ok(Value::Int(2)));
}

#[test]
fn an_expensive_read_is_withdrawn_also_if_its_leader_dies_between_two_attempts() {
    let mut bench = Bench::new();
    bench.read(&["SUNION", "a", "b"]);
    bench.die(AT_ONCE);
    assert!(bench.is_withdrawn());

    bench.read(&["SUNION", "a", "b"]);
    let held = bench.fail(5 * LONG, CallError::Lost("timed out".into()));
    bench.refuse();
    bench.refuse();
    bench.now = bench.dispatcher.due().unwrap();
    bench.dispatcher.wake(bench.now);
    assert_eq!([bench.refuse().server, bench.refuse().server], [held.server; 2]);
    assert!(bench.is_withdrawn());
}

#[test]
fn writes_and_simple_reads_always_fail_over() {
    let mut bench = Bench::new();
    bench.write(&["SUNIONSTORE", "a", "b"]);
    bench.disconnect(LONG);
    bench.disconnect(LONG);
    assert_eq!(bench.finish(), Ok(Value::Int(0)));
    bench.read(&["EXISTS", "n"]);
    bench.disconnect(LONG);
    bench.disconnect(LONG);
    assert_eq!(bench.finish(), Ok(Value::Int(1)));
}
