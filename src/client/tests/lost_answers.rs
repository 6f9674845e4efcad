//! A write whose answer is lost is retried in its session or reported as unknown, and never as not
//! executed. Each kind of request makes that choice in a place of its own.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::cluster::ScriptedCluster;
use super::with_enough_time;
use crate::client::{
    Answered, CallError, Canceller, Clerk, Dispatcher, Error, Kind, Options, RequestKind, Routes,
    Step, Stop, Transport,
};
use crate::kv::redis::request::Envelope;
use crate::kv::{Command, Kv, Limits, Op, Outcome, Query, Quota, Reply, Transacted, Transaction};
use crate::machine::{At, StateMachine};
use crate::raft::Index;
use crate::users::{Change, Principal};
use crate::wire::client::{Answer, Ask, UnknownCause};
use crate::wire::members::ChangeRequest;
use crate::wire::{codec, embedded};

/// A deadline that only a failing test reaches.
const LONG: Duration = Duration::from_secs(60);

fn lost() -> Result<Answer, CallError> {
    Err(CallError::Lost("the answer got lost".into()))
}

fn not_sent() -> Result<Answer, CallError> {
    Err(CallError::NotSent("refused".into()))
}

fn invalid() -> Result<Answer, CallError> {
    Ok(Answer::Invalid("not here".into()))
}

fn answer(reply: &Reply) -> Answer {
    Answer::Reply(codec::to_bytes(reply))
}

/// What happens to one copy of a write.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Answered,
    AnswerLost,
    /// It is answered, but all sessions have expired before it arrives.
    Late,
    NotSent,
    /// It is not sent, and the user cancels the call.
    Cancelled,
}

/// A real state machine, reached over a network that follows a script.
struct Leader<S> {
    machine: S,
    now: At,
    /// The fate of each copy of the write. The last one applies to all further copies.
    fates: &'static [Fate],
    /// How many copies have found their session.
    accepted: u64,
    canceller: Option<Canceller>,
}

impl<S: StateMachine<Reply = Reply>> Leader<S> {
    fn new(machine: S, fates: &'static [Fate]) -> Self {
        let now = At { index: 0, time_ms: 0 };
        let mut leader = Self { machine, now, fates, accepted: 0, canceller: None };
        for version in leader.machine.level() + 1..=leader.machine.newest_level() {
            leader.apply(&S::raise(version).unwrap());
        }
        leader
    }

    fn apply(&mut self, command: &Bytes) -> Reply {
        self.now.index += 1;
        self.machine.apply(self.now, command)
    }

    fn submit(&mut self, command: &Bytes) -> Result<Answer, CallError> {
        if *command == Command::OpenSession.to_bytes() {
            return Ok(answer(&self.apply(command)));
        }
        let fate = self.fates[0];
        if self.fates.len() > 1 {
            self.fates = &self.fates[1..];
        }
        match fate {
            Fate::Answered | Fate::AnswerLost => {}
            Fate::Late => self.now.time_ms += Limits::default().session_ttl_ms + 1,
            Fate::NotSent => return not_sent(),
            Fate::Cancelled => {
                self.canceller.iter().for_each(Canceller::cancel);
                return not_sent();
            }
        }

        let reply = self.apply(command);
        self.accepted += u64::from(!matches!(reply, Reply::NoSession(_)));
        if fate == Fate::AnswerLost { lost() } else { Ok(answer(&reply)) }
    }

    fn executions(&self) -> u64 {
        let gauges = self.machine.gauges();
        let (_, duplicates) = gauges.iter().find(|(name, _)| *name == "duplicates").unwrap();
        self.accepted - duplicates
    }
}

impl<S: StateMachine<Reply = Reply>> Transport for Mutex<Leader<S>> {
    fn call(
        &self,
        _: &str,
        ask: &Ask,
        _: Index,
        _: Duration,
        _: &Stop,
    ) -> Result<Answered, CallError> {
        let Ask::Submit(command) = ask else {
            panic!("{ask:?} is no write");
        };
        self.lock().submit(command).map(Answered::from)
    }

    /// Keeps a Clerk that is dropped from closing its session.
    fn is_connected(&self, _: &str) -> bool {
        false
    }
}

/// Loses the answer to `write`, and checks each way in which the call can go on.
pub(crate) fn check_lost_answer<S: StateMachine<Reply = Reply>>(
    name: &str,
    machine: impl Fn() -> S,
    write: impl Fn(Clerk) -> Result<(), Error>,
) {
    let run = |fates: &'static [Fate], deadline| {
        let leader = Arc::new(Mutex::new(Leader::new(machine(), fates)));
        let options = Options { deadline, ..Options::default() };
        let clerk = Clerk::over(leader.clone(), ["a:1"], options).unwrap();
        leader.lock().canceller = Some(clerk.canceller());
        let result = write(clerk);

        let mut leader = leader.lock();
        // The canceller and the leader would keep each other alive.
        leader.canceller = None;
        (result.map_err(|error| error.kind()), leader.executions())
    };
    let unknown = Err(Kind::Unknown);

    let cases: [(&[Fate], _); 4] = [
        (&[Fate::AnswerLost, Fate::Answered], Ok(())),
        (&[Fate::Late, Fate::AnswerLost, Fate::Answered], Ok(())),
        (&[Fate::AnswerLost, Fate::Late, Fate::Answered], unknown),
        (&[Fate::AnswerLost, Fate::Cancelled], unknown),
    ];
    for (fates, expected) in cases {
        let (result, executions) = run(fates, LONG);
        assert_eq!(executions, 1, "{name} is not executed exactly once: {fates:?}");
        assert_eq!(result, expected, "{name}: {fates:?}");
    }

    let timed_out = with_enough_time(50, |deadline| {
        let (result, executions) = run(&[Fate::AnswerLost, Fate::NotSent], deadline);
        (executions > 0).then_some(result)
    });
    assert_eq!(timed_out, unknown, "{name} times out");
}

fn check_in_store<T>(name: &str, write: impl Fn(&mut Clerk) -> Result<T, Error>) {
    let store = || Kv::new(Limits::default());
    check_lost_answer(name, store, |mut clerk| write(&mut clerk).map(drop));
}

#[test]
fn a_plain_write_whose_answer_is_lost_is_retried_in_its_session_or_unknown() {
    check_in_store("a put", |clerk| clerk.put("k", "v"));
    check_in_store("an append", |clerk| clerk.append("k", "v"));
    check_in_store("a delete", |clerk| clerk.delete("k"));
    check_in_store("a compare-and-swap", |clerk| clerk.cas("k", None, "v"));
    check_in_store("a transaction", |clerk| clerk.txn().get("k").add("k", 1).commit());
    check_in_store("a grant of a lease", |clerk| clerk.grant(LONG));
}

#[cfg(feature = "cli")]
#[test]
fn an_encoded_write_whose_answer_is_lost_is_retried_in_its_session_or_unknown() {
    use crate::client::transaction;
    use crate::kv::DatabaseOp;
    use crate::kv::etcd::import;

    check_in_store("a write in another database", |clerk| {
        clerk.select(3);
        clerk.append("k", "v")
    });
    check_in_store("a Redis command", |clerk| {
        let push = vec!["RPUSH".into(), "k".into(), "v".into()];
        clerk.redis(vec![transaction(0, [push])])?.remove(0)
    });
    check_in_store("a change of a database", |clerk| {
        clerk.administer(3, &DatabaseOp::SetQuota { quota: None, policy: None })
    });
    check_in_store("an import", |clerk| {
        let lease = import::Lease { id: 7, ttl_ms: 60_000, left_ms: 60_000 };
        clerk.import(&[import::Step::NewLease(lease)])
    });
}

/// Gives the next attempts these results.
fn script<const N: usize>(cluster: &ScriptedCluster, results: [Result<Answer, CallError>; N]) {
    cluster.inner.lock().script = results.into_iter().rev().collect();
}

#[test]
fn a_refused_retry_does_not_end_a_membership_change_whose_answer_is_lost() {
    let cluster = ScriptedCluster::reliable();
    script(&cluster, [lost(), invalid(), Ok(Answer::Changed { index: 5, is_new: false })]);

    let changed = cluster.clerk(LONG).change_members(ChangeRequest::Remove(3), false);
    assert_eq!(changed.map(|changed| changed.index), Ok(5));
}

#[test]
fn a_leadership_transfer_whose_answer_is_lost_is_unknown_and_not_repeated() {
    let cluster = ScriptedCluster::reliable();
    script(&cluster, [lost()]);

    let result = cluster.clerk(LONG).transfer(None);
    assert_eq!(result.map_err(|error| error.kind()), Err(Kind::Unknown));
}

#[test]
fn a_maintenance_command_whose_answer_is_lost_is_sent_again() {
    let cluster = ScriptedCluster::reliable();
    let clerk = cluster.clerk(LONG);
    let done = Reply::Transacted(Transacted { revision: 5, held: true, outcomes: Vec::new() });

    script(&cluster, [lost(), Ok(answer(&done))]);
    assert_eq!(clerk.checkpoint(), Ok(5));

    // An embedded cluster refuses the store's command, and gets one of its own.
    let refusal = Answer::Invalid(embedded::REFUSAL.into());
    script(&cluster, [Ok(refusal), lost(), Ok(answer(&done))]);
    assert_eq!(clerk.checkpoint(), Ok(5));
}

#[test]
fn a_setting_whose_answer_is_lost_is_sent_again_or_unknown() {
    type Setting = fn(&Clerk) -> Result<u64, Error>;
    let settings: [Setting; 2] =
        [|clerk| clerk.set_quota(Quota::Bytes(1 << 20)), |clerk| clerk.set_history_size(None)];
    let done = Reply::Transacted(Transacted { revision: 5, held: true, outcomes: Vec::new() });
    let refused = || Ok(answer(&Reply::Refused("too small".into())));

    for set in settings {
        let cluster = ScriptedCluster::reliable();
        let set = || set(&cluster.clerk(LONG)).map_err(|error| error.kind());
        script(&cluster, [lost(), Ok(answer(&done))]);
        assert_eq!(set(), Ok(5));
        script(&cluster, [lost(), refused()]);
        assert_eq!(set(), Err(Kind::Unknown), "the first copy may have been executed");
        script(&cluster, [refused()]);
        assert_eq!(set(), Err(Kind::No));
    }
}

#[test]
fn a_range_deletion_that_fails_after_a_batch_is_incomplete() {
    let cluster = ScriptedCluster::reliable();
    let clerk = cluster.clerk(LONG);
    clerk.put("k", "opens the session").unwrap();
    let outcomes = vec![Outcome::DeletedRange { deleted: 7, more: true }];
    let batch = Reply::Transacted(Transacted { revision: 5, held: true, outcomes });

    script(&cluster, [invalid()]);
    assert_eq!(clerk.delete_prefix("k").unwrap_err().kind(), Kind::No);

    script(&cluster, [Ok(answer(&batch)), invalid()]);
    let error = clerk.delete_prefix("k").unwrap_err();
    assert_eq!(error.kind(), Kind::Unknown, "keys were deleted");
    assert!(error.to_string().starts_with("7 keys were deleted"), "{error}");
}

#[test]
fn a_lost_answer_to_a_read_or_to_opening_a_session_puts_no_call_in_doubt() {
    let cluster = ScriptedCluster::reliable();
    let clerk = cluster.clerk(LONG);

    script(&cluster, [lost(), invalid()]);
    assert_eq!(clerk.get("k").map_err(|error| error.kind()), Err(Kind::No));

    script(&cluster, [lost(), invalid()]);
    assert_eq!(clerk.put("k", "v").map_err(|error| error.kind()), Err(Kind::No));

    clerk.put("k", "v").unwrap();
    script(&cluster, [lost(), invalid()]);
    let logged_read = clerk.execute(Op::Get { key: "k".into() });
    assert_eq!(logged_read.map_err(|error| error.kind()), Err(Kind::No));
}

/// Begins a request at a forwarder's dispatcher.
type Begin = Box<dyn Fn(&mut Dispatcher<()>)>;

const USER: Principal = Principal::Anonymous;
const START: Duration = Duration::ZERO;

fn native(request: RequestKind) -> Begin {
    Box::new(move |dispatcher| dispatcher.begin(START, request.clone(), ()))
}

fn forwarded_writes() -> Vec<(&'static str, Begin)> {
    let write = |op| native(RequestKind::Write(op));
    let key = || Bytes::from("k");
    let value = || Bytes::from("v");
    vec![
        ("a put", write(Op::Put { key: key(), value: value() })),
        ("an append", write(Op::Append { key: key(), value: value() })),
        ("a delete", write(Op::Delete { key: key() })),
        ("a compare-and-swap", write(Op::Cas { key: key(), expected: None, value: value() })),
        ("a transaction", write(Op::Transact(Transaction::default()))),
        ("a change of users", write(Op::ChangeUsers(Change::Remove { name: "ann".into() }))),
        ("a command in the caller's session", native(RequestKind::Submit("command".into()))),
        ("a Redis command", Box::new(|to| to.begin_redis(USER, START, "body".into(), ()))),
        ("a script", Box::new(|to| to.begin_scripts(USER, START, "body".into(), ()))),
        #[cfg(feature = "cli")]
        ("an etcd request", Box::new(|to| to.begin_etcd(USER, START, "body".into(), ()))),
        #[cfg(feature = "cli")]
        (
            "a change of roles",
            Box::new(|to| {
                to.begin_roles(USER, START, Box::new(crate::users::roles::RoleChange::Enable), ());
            }),
        ),
    ]
}

/// Runs a request to its end in virtual time. For each attempt, `server` gets the virtual time and
/// the request, and returns the attempt's result. So a test can end an outage at a chosen time.
fn forward(
    begin: &Begin,
    mut server: impl FnMut(Duration, Ask) -> Result<Answer, CallError>,
) -> Result<Reply, Kind> {
    let routes = Routes::new(["a:1", "b:1"], 7).unwrap();
    let mut dispatcher =
        Dispatcher::new(routes, Duration::from_secs(1), Duration::from_millis(100));
    let mut now = START;
    begin(&mut dispatcher);
    loop {
        match dispatcher.step() {
            Some(Step::Done((), result)) => return result.map_err(|error| error.kind()),
            Some(Step::Ask(attempt)) => {
                let result = server(now, attempt.ask);
                dispatcher.heard(now, (attempt.request_id, attempt.server), result);
            }
            None => {
                now = dispatcher.due().expect("the request waits for nothing");
                dispatcher.wake(now);
            }
        }
    }
}

/// Answers the first copy of a request with `first`, and all others with `later`. Returns the
/// request's result and its copies.
fn forward_in_session(
    begin: &Begin,
    first: &Result<Answer, CallError>,
    later: &Result<Answer, CallError>,
) -> (Result<Reply, Kind>, Vec<Ask>) {
    let mut session = 0;
    let mut copies = Vec::new();
    let result = forward(begin, |_, ask| {
        if ask == Ask::Submit(Command::OpenSession.to_bytes()) {
            session += 1;
            return Ok(answer(&Reply::Opened(session)));
        }
        copies.push(ask);
        if copies.len() == 1 { first.clone() } else { later.clone() }
    });
    (result, copies)
}

fn is_sole_copy(ask: &Ask) -> bool {
    matches!(ask, Ask::Submit(command) if Envelope::open(command).is_some_and(|copy| copy.is_sole))
}

#[test]
fn a_forwarded_write_whose_answer_is_lost_is_retried_in_its_session_or_unknown() {
    let garbled = Answer::Reply(Bytes::new());
    let losses = [lost(), Ok(Answer::Unknown(UnknownCause::LeadershipLost)), Ok(garbled)];
    let sequels = [
        (Ok(answer(&Reply::Done)), Ok(Reply::Done)),
        (Ok(answer(&Reply::NoSession(1))), Err(Kind::Unknown)),
        (Ok(Answer::Busy), Err(Kind::Unknown)),
        (Ok(Answer::Denied("no right".into())), Err(Kind::Unknown)),
        (invalid(), Err(Kind::Unknown)),
        (not_sent(), Err(Kind::Unknown)),
    ];
    for (name, begin) in forwarded_writes() {
        for loss in &losses {
            for (later, expected) in &sequels {
                let (result, mut copies) = forward_in_session(&begin, loss, later);
                assert_eq!(result, *expected, "{name}: {loss:?}, then {later:?}");

                // Retries must be identical, or the server could not recognise them. Only the first
                // attempt of a script differs: a flag marks it as the sole copy.
                copies.retain(|copy| !is_sole_copy(copy));
                copies.dedup();
                assert_eq!(copies.len(), 1, "{name} changes: {loss:?}, then {later:?}");
            }
        }
    }
}

#[test]
fn a_pop_in_doubt_is_repeated_until_its_deadline_and_its_reply_is_sought_for_two_minutes() {
    let pop: Begin = Box::new(|to| to.begin_pops(USER, START, "the pop".into(), ()));
    for (first, outage_ms, expected) in [
        (lost(), 500, Ok(Reply::Done)),
        (lost(), 1_500, Ok(Reply::Done)),
        (lost(), 119_000, Ok(Reply::Done)),
        (lost(), 121_000, Err(Kind::Unknown)),
        (not_sent(), 1_500, Err(Kind::Unavailable)),
    ] {
        let mut first = Some(first);
        let result = forward(&pop, |now, ask| {
            let Ask::Submit(command) = ask else { panic!("{ask:?} is no write") };
            if command == Command::OpenSession.to_bytes() {
                return Ok(answer(&Reply::Opened(1)));
            }
            assert_eq!(command.ends_with(b"the pop"), now.as_secs() < 1, "a copy at {now:?}");
            let is_over = now.as_millis() >= outage_ms;
            first.take().unwrap_or(if is_over { Ok(answer(&Reply::Done)) } else { not_sent() })
        });
        assert_eq!(result, expected, "an outage of {outage_ms} ms");
    }
}

#[test]
fn a_lost_answer_to_a_read_or_to_opening_a_session_puts_no_forwarded_request_in_doubt() {
    let reads: [Begin; 3] = [
        native(RequestKind::Read(Query::Size)),
        native(RequestKind::Write(Op::Get { key: "k".into() })),
        Box::new(|to| to.begin_query(USER, START, "query".into(), ())),
    ];
    for (number, begin) in reads.iter().enumerate() {
        let (result, _) = forward_in_session(begin, &lost(), &not_sent());
        assert_eq!(result, Err(Kind::Unavailable), "read {number}");
    }

    let write = native(RequestKind::Write(Op::Delete { key: "k".into() }));
    assert_eq!(forward(&write, |_, _| lost()), Err(Kind::Unavailable));
}
