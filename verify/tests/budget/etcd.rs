//! The requests of the etcd API.

use bytes::Bytes;
use raftkv::kv::Comparison;
use raftkv::machine::StateMachine;
use raftkv::testkit::etcd::{
    self, Compare, Keys, Op, Outcome, Put, Range, Refusal, Request, Test, Txn,
};
use raftkv::testkit::store::{
    Field, MAX_DEPTH, MAX_OPS, MAX_REQUEST, etcd_command, read_etcd_locally,
};

use crate::data::{MAX_KEY, MAX_VALUE, SESSION, Store, name};
use crate::measure::{Report, Sizes, is_selected, measure};
use crate::native::leased;

fn txn(success: Vec<Op>) -> Op {
    Op::Txn(Txn { success, ..Txn::default() })
}

fn put(key: Bytes, value: Option<Bytes>, with_previous: bool) -> Op {
    Op::Put(Put { key, value, lease: Some(0), with_previous })
}

/// The most expensive forms of each operation, on `key` or on all keys.
#[rustfmt::skip]
fn ops(key: &Bytes, oldest: u64) -> Vec<(&'static str, Op)> {
    let one = || Keys::one(key.clone());
    let all = || Range { keys: Keys::prefix(""), ..Range::default() };
    let compare = |test| Op::Txn(Txn {
        compares: vec![Compare { keys: all().keys, is: Comparison::NotEqual, test }],
        ..Txn::default()
    });
    vec![
        ("Range of one key", Op::Range(Range { keys: one(), ..all() })),
        ("Range", Op::Range(all())),
        ("Range of names", Op::Range(Range { keys_only: true, ..all() })),
        ("Range count", Op::Range(Range { count_only: true, ..all() })),
        ("Range filtered", Op::Range(Range { modified: (u64::MAX, 0), ..all() })),
        ("Range descending", Op::Range(Range { is_descending: true, limit: 1, ..all() })),
        ("Range by value", Op::Range(Range { sort: Field::Value, limit: 1, ..all() })),
        ("Range by revision", Op::Range(Range { sort: Field::Modified, limit: 1, ..all() })),
        ("Range of the past", Op::Range(Range { revision: oldest, limit: 1, ..all() })),
        ("Range of one past key", Op::Range(Range { revision: oldest, keys: one(), ..all() })),
        ("Put", put(key.clone(), Some("1".into()), false)),
        ("Put with prev_kv", put(key.clone(), Some("1".into()), true)),
        ("Put with ignore_value", put(key.clone(), None, false)),
        ("Delete of one key", Op::Delete { keys: one(), with_previous: true }),
        ("Delete", Op::Delete { keys: all().keys, with_previous: false }),
        ("Delete with prev_kv", Op::Delete { keys: all().keys, with_previous: true }),
        ("Compare of versions", compare(Test::Version(0))),
        ("Compare of values", compare(Test::Value(name(2, 4000)))),
    ]
}

/// Whether the outcome is of the request's kind. Fails to compile when a kind is added, as a
/// reminder to give it a case.
fn answers(request: &Request, outcome: &Outcome) -> bool {
    match request {
        Request::Op(Op::Range(_)) => matches!(outcome, Outcome::Range { .. }),
        Request::Op(Op::Put(_)) => matches!(outcome, Outcome::Put(_)),
        Request::Op(Op::Delete { .. }) => matches!(outcome, Outcome::Delete { deleted: 1.., .. }),
        Request::Op(Op::Txn(_)) => matches!(outcome, Outcome::Txn { succeeded: true, .. }),
        Request::Compact(_) | Request::Erase(_) => {
            matches!(outcome, Outcome::Done | Outcome::Erasing)
        }
        Request::Revoke(_) | Request::Revision => *outcome == Outcome::Done,
        Request::Grant { .. } => matches!(outcome, Outcome::Granted { .. }),
        Request::Renew(_) => matches!(outcome, Outcome::Renewed(ttls) if !ttls.contains(&0)),
        Request::TimeToLive { .. } => matches!(outcome, Outcome::TimeToLive { left_s: 0.., .. }),
        Request::Leases => matches!(outcome, Outcome::Leases(ids) if !ids.is_empty()),
    }
}

struct Trial {
    report: Report,
    store: Store,
    /// Another replica of `store`.
    restored: Store,
}

impl Trial {
    /// The request must succeed, or exceed the budget. Any other refusal would measure nothing.
    fn run(&mut self, name: &str, request: &Request) {
        if !is_selected(name) {
            return;
        }
        let sizes = Sizes { request: request.encode().len() as u64, data: self.store.used_bytes() };
        let result = match etcd::query(request) {
            Some(query) => self.read(name, sizes, request, &query),
            None => self.write(name, sizes, request),
        };
        match result {
            Ok(response) if answers(request, &response.outcome) => {}
            Err(Refusal::Exceeded(_)) => {}
            other => self.report.fail(format!("{name}: {:.200}", format!("{other:?}"))),
        }
    }

    fn read(
        &mut self,
        name: &str,
        sizes: Sizes,
        request: &Request,
        query: &Bytes,
    ) -> Result<etcd::Response, Refusal> {
        let kv = &self.store.kv;
        let (reply, _) = self.report.judge(name.into(), sizes, || kv.query(0, query));
        match etcd::decode(&reply).unwrap() {
            Err(Refusal::ReadLocally { .. }) => {
                let name = format!("{name}, read locally");
                self.report.judge(name, sizes, || read_etcd_locally(kv, request)).0
            }
            result => result,
        }
    }

    fn write(
        &mut self,
        name: &str,
        sizes: Sizes,
        request: &Request,
    ) -> Result<etcd::Response, Refusal> {
        let command = etcd_command(request, SESSION, self.store.index);
        assert_eq!(self.store.kv.gate()(&command), Ok(()), "{name}");
        let execute = |store: &Store| {
            let mut store = store.clone();
            (store.apply(&command), store)
        };
        let ((reply, after), cost) = self.report.judge(name.into(), sizes, || execute(&self.store));
        let ((other_reply, _), other) = measure(|| execute(&self.restored));
        if reply != other_reply || cost.work != other.work {
            let works = [cost.work, other.work];
            self.report.fail(format!("{name}: replicas differ; they charge {works:?}"));
        }
        let result = etcd::decode(&reply).unwrap();
        if result.is_err() && after.used_bytes() != self.store.used_bytes() {
            self.report.fail(format!("{name}: the store has changed after {result:?}"));
        }
        result
    }
}

fn oldest_readable_revision(store: &Store) -> u64 {
    let revisions: Vec<_> = (1..=store.index).collect();
    revisions[revisions.partition_point(|&revision| {
        let range = Range { keys: Keys::one("none"), revision, ..Range::default() };
        read_etcd_locally(&store.kv, &Request::Op(Op::Range(range))) == Err(Refusal::Compacted)
    })]
}

fn run_all(keys: usize, key_len: usize, len: usize) {
    let (store, leases) = leased(Store::newest(), keys, key_len, len);
    let oldest = oldest_readable_revision(&store);
    let store = store.with_less_work();
    let mut trial = Trial { report: Report::default(), restored: store.restored(), store };
    // A comparison counts twice, with its transaction.
    let count = (MAX_OPS / 2 - MAX_DEPTH).min(MAX_REQUEST / (key_len + 4100));
    let all: Vec<_> = (0..count).map(|it| ops(&name(it % keys, key_len), oldest)).collect();
    for (place, (case, op)) in all[0].iter().enumerate() {
        trial.run(case, &Request::Op(op.clone()));
        // A transaction may put each key only once.
        let count = if matches!(op, Op::Put(_)) { keys } else { count };
        let mut repeated: Vec<_> = all.iter().take(count).map(|it| it[place].1.clone()).collect();
        trial.run(&format!("{case}, repeated"), &Request::Op(txn(repeated.clone())));
        if !op.writes() {
            repeated.insert(0, put("new".into(), Some("1".into()), false));
        }
        let nested = (3..MAX_DEPTH).fold(txn(repeated), |op, _| txn(vec![op]));
        trial.run(&format!("{case}, nested in a write"), &Request::Op(nested));
    }
    let id = leases[0] as i64;
    let renewed = leases.iter().cycle().take(MAX_OPS).map(|id| *id as i64);
    let longest = put(name(0, MAX_KEY), Some(name(1, MAX_VALUE)), true);
    for (case, request) in [
        ("Put of the longest value", Request::Op(longest)),
        ("Compact", Request::Compact(trial.store.index)),
        ("Grant", Request::Grant { id: 0, ttl_s: 9 }),
        ("Revoke", Request::Revoke(id)),
        ("Renew", Request::Renew(renewed.collect())),
        ("TimeToLive", Request::TimeToLive { id, with_keys: true }),
        ("Leases", Request::Leases),
        ("Revision", Request::Revision),
    ] {
        trial.run(case, &request);
    }

    // Only a compaction leaves something to erase.
    let revision = trial.store.index;
    let compact = etcd_command(&Request::Compact(revision), SESSION, revision);
    trial.store.apply(&compact);
    trial.restored.apply(&compact);
    trial.run("Erase", &Request::Erase(revision));
    trial.report.finish();
}

#[test]
fn etcd_requests_on_many_keys_keep_the_budget() {
    run_all(100_000, 1, 1);
}

#[test]
fn etcd_requests_on_long_names_keep_the_budget() {
    run_all(400, MAX_KEY, 1);
}

#[test]
fn etcd_requests_on_inline_values_keep_the_budget() {
    run_all(10_000, 1, 4000);
}

#[test]
fn etcd_requests_on_long_values_keep_the_budget() {
    run_all(4, 1, MAX_VALUE);
}

/// Transactions with `count` parts in each list, for a store that has that many keys.
fn long_transactions(count: usize, past: u64) -> [(&'static str, Op); 3] {
    let keys = || (0..count).map(|it| name(it, 8));
    let puts = || Vec::from_iter(keys().map(|key| put(key, Some("2".into()), true)));
    let reads = |revision| {
        let range = |keys| Range { keys, revision, ..Range::default() };
        Vec::from_iter(keys().map(|key| Op::Range(range(Keys::one(key)))))
    };
    let exists = |keys| Compare { keys, is: Comparison::NotEqual, test: Test::Version(0) };
    let guarded = |success, failure| {
        let compares = keys().map(Keys::one).map(exists).collect();
        Op::Txn(Txn { compares, success, failure })
    };
    let all = Keys { key: "\0".into(), end: vec![0xff].into() };
    let deletes = vec![Op::Delete { keys: all, with_previous: false }; count];
    let write = put("new".into(), Some("1".into()), false);
    [
        ("Txn of three long lists", guarded(puts(), reads(0))),
        ("Txn of puts, or else deletions of them", txn(vec![guarded(puts(), deletes)])),
        ("Txn of many past keys", guarded(reads(past), vec![write])),
    ]
}

#[test]
fn etcd_transactions_of_ten_thousand_operations_succeed_with_linear_work() {
    let [half, whole] = [5000, 10_000].map(|count| {
        let mut store = Store::newest();
        let past = store.index;
        let puts = (0..count).map(|it| put(name(it, 8), Some("1".into()), false));
        store.apply(&etcd_command(&Request::Op(txn(puts.collect())), SESSION, past));
        long_transactions(count, past).map(|(case, op)| {
            let request = Request::Op(op);
            let command = etcd_command(&request, SESSION, store.index);
            let sizes = Sizes { request: command.len() as u64, data: store.used_bytes() };
            let mut report = Report::default();
            let (reply, cost) = report.judge(case.into(), sizes, || store.clone().apply(&command));
            report.finish();
            let response = etcd::decode(&reply).unwrap().expect(case);
            assert!(answers(&request, &response.outcome), "{case}");
            (case, cost.work)
        })
    });
    for ((case, half), (_, whole)) in half.into_iter().zip(whole) {
        assert!(2 * whole < 5 * half, "{case}: {half}, then {whole}");
    }
}
