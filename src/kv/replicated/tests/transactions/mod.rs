//! What the store does from cluster version 2: single cases, each with a message, then random
//! operations against the [`Model`](crate::testkit::Model).

mod derived;
mod found;
mod random;

use super::*;
use crate::kv::{
    Change, Changed, Changes, Comparison, Condition, Expiry, Life, OnFailure, Outcome, Position,
    Step, Test, Transacted, Transaction, Values, Versioned, Watch,
};
use crate::machine::Events;
use crate::users::Principal;

/// A replica at cluster version 2 with a session, in which it executes one operation after the
/// other.
struct Store {
    replica: Replica,
    session: u64,
    seq: u64,
}

impl Store {
    fn new(limits: Limits) -> Self {
        let mut replica = Replica::new(limits);
        replica.apply(&Command::Raise { cluster_version: 2 });
        let session = replica.open();
        Self { replica, session, seq: 0 }
    }

    fn execute(&mut self, op: Op) -> Reply {
        self.seq += 1;
        let command = numbered(self.session, self.seq, self.seq, op);
        self.replica.apply(&command)
    }

    fn transact(&mut self, transaction: Transaction) -> Transacted {
        match self.execute(Op::Transact(transaction)) {
            Reply::Transacted(transacted) => transacted,
            other => panic!("it must be executed: {other:?}"),
        }
    }

    fn step(&mut self, step: Step) -> Outcome {
        let mut transacted = self.transact(steps([step]));
        transacted.outcomes.remove(0)
    }

    fn refusal(&mut self, transaction: Transaction) -> String {
        match self.execute(Op::Transact(transaction)) {
            Reply::Failed { step, failure } => format!("step {step}: {failure}"),
            other => panic!("it must be refused: {other:?}"),
        }
    }

    /// Lets time pass, and has the machine do what is due, as the leader does.
    fn wait(&mut self, ms: u64) {
        self.replica.at.time_ms += ms;
        while let Some((due, command)) = self.replica.kv.due()
            && due <= self.replica.at.time_ms
        {
            self.replica.at.index += 1;
            self.replica.kv.apply(self.replica.at, &command);
        }
    }

    fn found(&mut self, key: &'static str) -> Option<Versioned> {
        match self.step(Step::Get { key: key.into() }) {
            Outcome::Found(found) => found,
            other => panic!("a get must find: {other:?}"),
        }
    }

    fn answer(&self, watch: &Watch) -> Option<Reply> {
        let question = <crate::kv::Events as Events<Reply>>::read(&watch.to_bytes()).unwrap();
        self.replica.kv.events().answer(&question, None)
    }

    fn changes(&self, watch: &Watch) -> Vec<Change> {
        match self.answer(watch).unwrap_or_else(|| {
            self.replica.kv.events().nothing(&(Principal::Anonymous, watch.clone()))
        }) {
            Reply::Changes(Changes { changes, .. }) => changes,
            other => panic!("there must be changes: {other:?}"),
        }
    }
}

fn steps(then: impl Into<Vec<Step>>) -> Transaction {
    Transaction { then: then.into(), ..Transaction::default() }
}

fn put(key: &'static str, value: &'static str, life: Life) -> Step {
    Step::Put { key: key.into(), value: value.into(), life }
}

fn plain(key: &'static str, value: &'static str) -> Step {
    put(key, value, Life::UntilDeleted)
}

fn add(key: &'static str, amount: i64) -> Step {
    Step::Add { key: key.into(), amount }
}

pub(super) fn copy(from: &'static str, to: &'static str) -> Step {
    let (from, to) = (from.into(), to.into());
    Step::Copy { from, to }
}

pub(super) fn rename(from: &'static str, to: &'static str) -> Step {
    let (from, to) = (from.into(), to.into());
    Step::Rename { from, to }
}

fn store() -> Store {
    Store::new(Limits::default())
}

#[test]
fn a_version_counts_the_changes_of_a_key_and_restarts_after_a_delete() {
    let mut store = store();
    assert_eq!(store.step(plain("k", "a")), Outcome::Put(1));
    store.execute(append("b"));
    let found = store.found("k").unwrap();
    assert_eq!((&found.value[..], found.version), (&b"ab"[..], 2));
    assert_eq!((found.created, found.modified), (3, 4));
    store.execute(Op::Delete { key: "k".into() });
    assert_eq!(store.found("k"), None);
    assert_eq!(store.step(plain("k", "c")), Outcome::Put(1));
}

#[test]
fn older_keys_get_the_revision_of_the_cluster_version_upgrade() {
    let mut replica = Replica::new(Limits::default());
    let session = replica.open();
    replica.apply(&numbered(session, 1, 1, append("old")));
    replica.apply(&numbered(session, 2, 2, append("er")));
    let raised = replica.at.index + 1;
    replica.apply(&Command::Raise { cluster_version: 2 });
    let seq = 2;
    let mut store = Store { replica, session, seq };
    let found = store.found("k").unwrap();
    assert_eq!((found.version, found.created), (1, raised));
    store.execute(append("!"));
    let found = store.found("k").unwrap();
    assert_eq!((found.version, found.created), (2, raised));
}

#[test]
fn a_conditional_put_succeeds_only_at_the_expected_version() {
    let mut store = store();
    let put_if = |version, value| Transaction {
        conditions: vec![Condition {
            key: "k".into(),
            is: Comparison::Equal,
            test: Test::Version(version),
        }],
        then: vec![plain("k", value)],
        otherwise: vec![Step::Get { key: "k".into() }],
        on_failure: OnFailure::Undo,
    };
    assert!(store.transact(put_if(0, "first")).held);
    let second = store.transact(put_if(0, "second"));
    assert!(!second.held);
    assert!(matches!(&second.outcomes[..], [Outcome::Found(Some(found))] if found.version == 1));
    assert_eq!(store.transact(put_if(1, "third")).outcomes, [Outcome::Put(2)]);
}

#[test]
fn every_condition_of_a_transaction_counts() {
    let mut store = store();
    store.step(plain("a", "1"));
    let conditions = ["a", "b"].map(|key| Condition::version(key, 1)).to_vec();
    let transfer = Transaction { conditions, ..steps([add("a", -1), add("b", 1)]) };
    let held = store.transact(transfer).held;
    assert!(!held, "a condition that does not hold was not looked at");
}

#[test]
fn an_addition_needs_a_numeric_value_and_must_not_overflow() {
    let mut store = store();
    assert_eq!(store.step(add("n", 5)), Outcome::Sum(5));
    assert_eq!(store.step(add("n", -7)), Outcome::Sum(-2));
    store.step(plain("n", "9223372036854775807"));
    assert!(store.refusal(steps([add("n", 1)])).contains("does not fit"));
    for text in ["", " 1", "+1", "01", "-0", "1.0", "x", "9223372036854775808"] {
        store.step(plain("n", text));
        assert!(store.refusal(steps([add("n", 0)])).contains("not a decimal"), "{text:?}");
        assert_eq!(store.found("n").unwrap().value, text);
    }
}

#[test]
fn a_transaction_that_fails_at_a_later_step_is_rolled_back() {
    let mut store = store();
    store.step(plain("text", "x"));
    let digest = |store: &Store| {
        let mut out = crate::kv::data::digest::Digest::new();
        store.replica.kv.keyspace.db0.digest(&mut out);
        out.finish()
    };
    let before = digest(&store);
    let all = [plain("new", "1"), add("text", 1), plain("text", "y")];
    let reason = store.refusal(steps(all.clone()));
    assert!(reason.starts_with("step 2: the value is not"), "{reason}");
    assert_eq!(digest(&store), before, "something of the transaction is left");
    let goes_on = Transaction { on_failure: OnFailure::GoOn, ..steps(all) };
    let outcomes = store.transact(goes_on).outcomes;
    assert!(matches!(outcomes[1], Outcome::Failed(_)));
    assert_eq!(store.found("text").unwrap().value, "y");
}

#[test]
fn a_key_lasts_its_whole_ttl_and_is_visible_until_it_is_removed() {
    let mut store = store();
    store.step(put("k", "v", Life::For(100)));
    store.step(put("later", "v", Life::For(10_000)));
    store.wait(100);
    assert_eq!(store.found("k").unwrap().expiry, Expiry::In(0));
    // Its time is over, but no command has removed it.
    store.replica.at.time_ms += 5;
    assert_eq!(store.found("k").unwrap().expiry, Expiry::In(0));
    store.wait(0);
    assert_eq!(store.found("k"), None);
    assert!(store.found("later").is_some(), "its time is not over");
    let last = store.changes(&Watch::key("k", 2)).pop().unwrap();
    assert_eq!(last.now, Changed::Expired);
}

#[test]
fn a_put_clears_the_ttl_and_an_addition_keeps_it() {
    let mut store = store();
    let life = |store: &mut Store| store.found("n").unwrap().expiry;
    store.step(put("n", "1", Life::For(100)));
    store.step(add("n", 1));
    assert_eq!(life(&mut store), Expiry::In(100));
    store.step(put("n", "1", Life::AsBefore));
    assert_eq!(life(&mut store), Expiry::In(100));
    store.step(plain("n", "1"));
    assert_eq!(life(&mut store), Expiry::Never);
    store.wait(1000);
    assert!(store.found("n").is_some());
}

#[test]
fn the_keys_of_a_lease_expire_together_unless_it_is_renewed() {
    let mut store = store();
    let granted = store.transact(steps([
        Step::Grant { ttl_ms: 100 },
        put("a", "1", Life::Granted),
        put("b", "1", Life::Granted),
    ]));
    let Outcome::Granted(lease) = granted.outcomes[0] else {
        panic!("{granted:?}");
    };
    store.wait(99);
    assert_eq!(store.step(Step::Renew { lease }), Outcome::Renewed(100));
    store.wait(99);
    assert!(store.found("b").is_some(), "a renewed lease lasts for its whole time");
    store.step(put("a", "free", Life::UntilDeleted));
    store.step(put("c", "1", Life::Lease(lease)));
    store.wait(2);
    assert_eq!(store.found("a").unwrap().value, "free");
    let gone = store.changes(&Watch::prefix("", 2));
    let gone: Vec<_> = gone.iter().filter(|change| change.now == Changed::Expired).collect();
    assert_eq!(gone.iter().map(|it| &it.key[..]).collect::<Vec<_>>(), [b"b", b"c"]);
    assert_eq!(gone[0].revision, gone[1].revision);
    assert!(store.refusal(steps([Step::Renew { lease }])).contains("no lease"));
    assert!(store.refusal(steps([put("d", "1", Life::Lease(lease))])).contains("no lease"));
}

#[test]
fn a_million_keys_that_expire_together_are_removed_a_few_at_a_time() {
    let mut store = store();
    for number in 0..3000 {
        let key = format!("{number}").into();
        let value = "v".into();
        let life = Life::For(10);
        store.step(Step::Put { key, value, life });
    }
    store.replica.at.time_ms += 11;
    let (_, expire) = store.replica.kv.due().unwrap();
    store.replica.at.index += 1;
    store.replica.kv.apply(store.replica.at, &expire);
    let left = store.replica.gauge("keys");
    assert_eq!(left, 3000 - 1024, "one command has removed {}", 3000 - left);
    store.wait(0);
    assert_eq!(store.replica.gauge("keys"), 0);
    assert_eq!(store.replica.kv.due(), None);
}

#[test]
fn a_range_is_deleted_atomically_up_to_the_limit() {
    let mut store = store();
    store.transact(steps([plain("a", ""), plain("b", ""), plain("c", "")]));
    let range = |start: &'static str, end: &'static str| Step::DeleteRange {
        start: start.into(),
        end: Some(end.into()),
    };
    let deleted = |deleted| Outcome::DeletedRange { deleted, more: false };
    assert_eq!(store.step(range("c", "a")), deleted(0));
    assert_eq!(store.step(range("a", "c")), deleted(2));
    assert_eq!(store.replica.gauge("keys"), 1);
}

#[test]
fn trimmed_history_is_reported_and_a_transaction_is_trimmed_as_a_whole() {
    let mut store = Store::new(Limits { history_bytes: 600, ..Limits::default() });
    store.transact(steps([plain("a", "1"), plain("b", "1")]));
    let first = store.replica.at.index;
    store.step(plain("c", "1"));
    store.step(plain("d", "1"));
    assert_eq!(store.changes(&Watch::prefix("", first)).len(), 4);
    store.step(plain("e", "1"));
    let answer = store.answer(&Watch::prefix("", first));
    let whole = Some(Reply::Forgotten(first + 1));
    assert_eq!(answer, whole, "a transaction is there in part");
    assert_eq!(store.changes(&Watch::prefix("", first + 1)).len(), 3);
}

#[test]
fn a_keys_only_watch_gets_no_values_and_larger_batches() {
    let mut store = store();
    let first = store.replica.at.index + 1;
    store.step(plain("a", "a value of some length"));
    store.step(plain("a", "a value of some length"));
    let watch = |values| Watch { values, limit_bytes: 150, ..Watch::prefix("", first) };
    let answer = |watch| match store.answer(&watch) {
        Some(Reply::Changes(answer)) => answer.changes,
        other => panic!("{other:?}"),
    };
    assert_eq!(answer(watch(Values::New)).len(), 1);
    let keys = answer(watch(Values::None));
    let put = |version| Changed::Put { value: "".into(), version };
    assert_eq!([&keys[0].now, &keys[1].now], [&put(1), &put(2)]);
}

#[test]
fn a_watch_resumes_in_the_middle_of_a_large_transaction() {
    let mut store = store();
    store.transact(steps(["a", "b", "c", "d"].map(|key| plain(key, "a value"))));
    store.step(plain("a", "later"));
    let mut watch =
        Watch { limit_bytes: 150, values: Values::NewAndPrevious, ..Watch::range("b", None, 3) };
    let mut seen = Vec::new();
    let end = Position::before(store.replica.at.index + 1);
    while watch.from != end {
        let Some(Reply::Changes(mut answer)) = store.answer(&watch) else {
            panic!("there must be more");
        };
        assert!(answer.changes.len() <= 2);
        seen.append(&mut answer.changes);
        watch.from = answer.next;
    }
    let keys: Vec<_> = seen.iter().map(|change| &change.key[..]).collect();
    assert_eq!(keys, [b"b", b"c", b"d"]);
    assert_eq!(watch.from, end);
}

#[test]
fn a_transaction_beyond_a_limit_is_refused_with_the_limit() {
    let gate = |transaction| {
        let command = numbered(1, 1, 1, Op::Transact(transaction)).to_bytes();
        Limits::default().admit(&command).map(drop).unwrap_err()
    };
    let many = steps(vec![add("k", 1); crate::kv::MAX_STEPS + 1]);
    assert_eq!(gate(many), "the transaction has 10001 conditions and steps; the limit is 10000");
    assert_eq!(
        gate(steps([plain("a", ""), plain("", "")])),
        "step 2: the key is empty; a key has at least one byte"
    );
    assert!(gate(steps([put("a", "", Life::For(0))])).contains("time to live is 0"));
    let grant = Step::Grant { ttl_ms: 1 };
    assert!(gate(steps([grant.clone(), grant])).contains("makes one lease"));
    let revoke = Step::Revoke { lease: 1 };
    assert!(gate(steps([revoke.clone(), revoke])).contains("ends one lease"));
}

#[test]
fn a_query_reads_many_keys_atomically_and_changes_none() {
    let mut store = store();
    store.transact(steps([plain("a", "1"), plain("b", "2")]));
    let query = |transaction| {
        let query = Query::Transact(transaction).to_bytes();
        store.replica.kv.query(0, &query)
    };
    let both = steps(["a", "b"].map(|key| Step::Get { key: key.into() }));
    let Reply::Transacted(read) = query(both) else {
        panic!("it must be answered");
    };
    assert_eq!(read.revision, store.replica.at.index);
    assert!(matches!(&read.outcomes[..], [Outcome::Found(Some(_)), Outcome::Found(Some(_))]));
    assert!(matches!(query(steps([plain("a", "3")])), Reply::Refused(_)));
}

#[test]
fn cluster_version_1_refuses_transactions_and_watches_and_keeps_its_snapshots() {
    let mut replica = Replica::new(Limits::default());
    let session = replica.open();
    replica.apply(&numbered(session, 1, 1, append("a")));
    let query = Query::Transact(Transaction::default()).to_bytes();
    assert_eq!(replica.kv.query(0, &query), Reply::NotYet);
    let watch = Watch::key("k", 1);
    assert_eq!(
        replica.kv.events().answer(&(Principal::Anonymous, watch), None),
        Some(Reply::NotYet)
    );
    assert_eq!(super::snapshots::written(&replica.kv)[8], 1);
    replica.apply(&Command::Raise { cluster_version: 2 });
    assert_eq!(super::snapshots::written(&replica.kv)[8], 2);
}
