//! Requests at the limits of the executor. Most are built by no front end of this release, but a
//! native client could send them.

use super::*;
use crate::kv::redis::request::{self, Call};
use crate::kv::redis::response::{self, JobResult};
use crate::kv::store::EXPIRED_AT_ONCE;
use crate::kv::{Command, Kv, SessionSeq};
use crate::machine::StateMachine;

/// Applies the jobs as one request, after two elements of almost 8 MiB were pushed to `jobs`.
/// Returns the results, and how many elements are left.
fn apply(jobs: Vec<Job>) -> (Vec<JobResult>, Value) {
    let (mut kv, mut index) = (Kv::new(Limits::default()), 0);
    let mut apply = |command: Bytes| {
        index += 1;
        kv.apply(At { index, time_ms: 0 }, &command)
    };
    apply(Command::Raise { cluster_version: 6 }.to_bytes());
    apply(Command::OpenSession.to_bytes());
    let mut submit = |seq, jobs| {
        let numbers = SessionSeq { session: 2, seq, lowest_unanswered: seq };
        let request = Request { unix_us: 0, seed: 0, jobs };
        response::decode(&apply(numbers.command(&request.encode()))).expect("the response is lost")
    };
    let element = Bytes::from(vec![b'x'; 8_300_000]);
    let push = vec!["rpush".into(), "jobs".into(), element.clone(), element];
    submit(1, vec![Job::single(0, push)]);
    let results = submit(2, jobs);
    let length = Job::single(0, vec!["llen".into(), "jobs".into()]);
    (results, submit(3, vec![length])[0].replies[0].clone())
}

fn pop() -> Job {
    Job::single(0, vec!["lpop".into(), "jobs".into(), "2".into()])
}

#[test]
fn a_job_that_follows_a_long_wait_is_left_for_another_request() {
    // With more keys, the work limit would end the request before the response size limit does.
    let keys = vec![Bytes::from(vec![b'k'; 50_000]); 26];
    let words = [vec!["blpop".into()], keys, vec!["1".into()]].concat();
    let wait = Job::of(Mode::Blocking, [Call { database: 0, words }]);
    let (results, left) = apply(vec![wait, pop()]);
    assert_eq!((results[1].replies.len(), left), (0, Value::Int(2)));
}

#[test]
fn logged_replies_do_not_push_those_of_executed_commands_out_of_the_response() {
    let reply = |len| {
        let mut encoded = Vec::new();
        put_value(&mut encoded, &Value::copied(&vec![b'r'; len]));
        encoded
    };
    let aborted = Job::of(Mode::Aborted(reply(2 << 20).into()), []);
    let (results, left) = apply(vec![pop(), aborted]);
    assert_eq!((results[0].replies.len(), left), (1, Value::Int(0)));

    let mut calls = Vec::new();
    Effects::add(&mut calls, 1, 0, &[b"del", b"jobs"]);
    let script = Job {
        mode: Mode::Pipeline,
        steps: [Step::Effects(Effects::encode(&reply(17 << 20), &calls))].into(),
    };
    let (results, left) = apply(vec![script]);
    assert!(matches!(results[0].replies[..], [Value::Error(_)]));
    assert_eq!(left, Value::Int(2), "a refused script is rolled back");
}

#[test]
fn overdue_fields_do_not_abort_a_transaction_that_watches_only_for_deletion() {
    for (revision, expected) in [(u64::MAX, End::Committed), (3, End::Aborted)] {
        let mut kv = Kv::new(Limits::default());
        let at = |index, time_ms| At { index, time_ms };
        kv.apply(at(1, 0), &Command::Raise { cluster_version: 6 }.to_bytes());
        kv.apply(at(2, 0), &Command::OpenSession.to_bytes());
        let mut submit = |seq: u64, time_ms, job| {
            let numbers = SessionSeq { session: 2, seq, lowest_unanswered: seq };
            let request: Request = Request { unix_us: 0, seed: 0, jobs: vec![job] };
            let reply = kv.apply(at(2 + seq, time_ms), &numbers.command(&request.encode()));
            response::decode(&reply).unwrap().remove(0).end
        };
        // More fields expire than one request removes.
        let mut words = Vec::from(["loadrows", "h", "hash", "2", "kept", "v"].map(Bytes::from));
        for name in 0..3 * EXPIRED_AT_ONCE {
            words.extend(["3".into(), name.to_string().into(), "v".into(), "1".into()]);
        }
        submit(1, 0, Job::single(0, words));
        let mut job = Job::single(0, vec!["persist".into(), "h".into()]);
        job.mode = Mode::Transaction(vec![Watched {
            database: 0,
            key: "h".into(),
            revision,
            left_ms: Some(u64::MAX),
        }]);
        assert_eq!(submit(2, 10, job), expected);
    }
}

#[test]
fn a_quick_query_keeps_any_number_of_short_replies_but_no_long_one() {
    const ROOM: usize = 16 << 10;
    let mut kv = Kv::new(Limits::default());
    let at = |index| At { index, time_ms: 0 };
    kv.apply(at(1), &Command::Raise { cluster_version: cluster_version::NEWEST }.to_bytes());
    kv.apply(at(2), &Command::OpenSession.to_bytes());
    let body = |job| Request { unix_us: 0, seed: 0, jobs: vec![job] }.encode();

    for (seq, (len, count)) in (1..).zip([(128, 256), (1000, 256), (10, 50_000), (5000, 32)]) {
        let set = Job::single(0, vec!["set".into(), "k".into(), vec![b'v'; len].into()]);
        let numbers = SessionSeq { session: 2, seq, lowest_unanswered: seq };
        kv.apply(at(2 + seq), &numbers.command(&body(set)));

        let get = Call { database: 0, words: vec!["get".into(), "k".into()] };
        let query = request::query(&body(Job::of(Mode::Pipeline, vec![get; count])));
        let reply = kv.query_within(0, &query, ROOM);
        let answered = reply.map(|reply| response::decode(&reply).unwrap()[0].replies.len());
        match (len, count) {
            (5000, _) => assert_eq!(answered, None, "long replies are left to another thread"),
            (_, 50_000) => assert!(matches!(answered, Some(1000..10_000)), "work is not limited"),
            _ => assert_eq!(answered, Some(count), "short replies were discarded"),
        }
    }
}
