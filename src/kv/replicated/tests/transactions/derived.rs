//! Steps that make a value of those that are there, and conditions on time.

use super::*;
use crate::kv::{Failure, MAX_LEASE_KEYS};

fn overwrite(key: &'static str, offset: u64, value: &'static str) -> Step {
    let (key, value) = (key.into(), value.into());
    Step::Overwrite { key, offset, value }
}

fn add_decimal(key: &'static str, amount: &'static str) -> Step {
    let (key, amount) = (key.into(), amount.into());
    Step::AddDecimal { key, amount }
}

#[test]
fn an_overwrite_replaces_a_range_and_fills_a_gap_with_zeros() {
    let mut store = store();
    assert_eq!(store.step(overwrite("k", 9, "")), Outcome::Length(0));
    assert_eq!(store.found("k"), None, "an empty part makes no key");
    store.step(put("k", "hello", Life::For(100)));
    assert_eq!(store.step(overwrite("k", 1, "a")), Outcome::Length(5));
    assert_eq!(store.step(overwrite("k", 7, "!")), Outcome::Length(8));
    let last = store.replica.at.index;
    let found = store.found("k").unwrap();
    assert_eq!(found.value, "hallo\0\0!");
    assert_eq!((found.version, found.expiry), (3, Expiry::In(100)));
    // The history shares bytes with the store. If the step had changed them in place, a client that
    // watches would get the new value as the previous one.
    let watch = Watch { values: Values::NewAndPrevious, ..Watch::key("k", last) };
    assert_eq!(store.changes(&watch)[0].previous, Some("hallo".into()));
}

#[test]
fn decimal_numbers_are_added_exactly() {
    let mut store = store();
    let number = |text: &'static str| Outcome::Decimal(text.into());
    assert_eq!(store.step(add_decimal("n", "0.1")), number("0.1"));
    assert_eq!(store.step(add_decimal("n", "0.2")), number("0.3"));
    assert_eq!(store.found("n").unwrap().value, "0.3");
    let refusal = store.refusal(steps([add_decimal("n", "x")]));
    assert!(refusal.contains("not a decimal number"), "{refusal}");
    store.step(plain("n", "text"));
    let refusal = store.refusal(steps([add_decimal("n", "1")]));
    assert!(refusal.contains("not a decimal number"), "{refusal}");
}

#[test]
fn a_copy_inherits_the_ttl_or_lease_of_its_source() {
    let mut store = store();
    let large = "x".repeat(5000);
    let granted = store.transact(steps([
        Step::Grant { ttl_ms: 1000 },
        Step::Put { key: "leased".into(), value: large.clone().into(), life: Life::Granted },
        put("timed", "t", Life::For(100)),
    ]));
    let lease = granted.revision;
    for copied in [copy("none", "timed"), rename("none", "timed")] {
        assert_eq!(store.step(copied), Outcome::Copied(false));
    }
    for same in [copy("timed", "timed"), rename("timed", "timed")] {
        assert_eq!(store.step(same), Outcome::Copied(true));
    }
    assert_eq!(store.found("timed").unwrap().version, 1, "nothing changed");
    store.wait(40);
    assert_eq!(store.step(copy("timed", "copy")), Outcome::Copied(true));
    assert_eq!(store.step(rename("leased", "new")), Outcome::Copied(true));
    assert_eq!(store.found("copy").unwrap().expiry, Expiry::In(60));
    assert_eq!(store.found("leased"), None);
    let new = store.found("new").unwrap();
    assert_eq!((new.version, new.created), (1, store.replica.at.index - 3));
    assert_eq!((new.value, new.expiry), (large.into(), Expiry::Lease(lease)));
    store.wait(61);
    assert_eq!(store.found("copy"), None);
    store.step(Step::Revoke { lease });
    assert_eq!(store.found("new"), None, "the lease was that of the copy");
}

#[test]
fn conditions_on_time_are_judged_by_cluster_time() {
    let mut store = store();
    store.transact(steps([
        Step::Grant { ttl_ms: 1000 },
        put("leased", "", Life::Granted),
        put("timed", "", Life::For(100)),
        plain("stays", ""),
    ]));
    store.wait(40);
    use Comparison::{Equal, Greater, Less};
    for (key, is, left_ms) in [
        ("missing", Equal, 0),
        ("leased", Equal, u64::MAX),
        ("stays", Equal, u64::MAX),
        ("timed", Equal, 60),
        ("timed", Less, 61),
        ("timed", Greater, 59),
    ] {
        let condition = |is| Transaction {
            conditions: vec![Condition { key: key.into(), is, test: Test::TimeLeft(left_ms) }],
            ..Transaction::default()
        };
        assert!(store.transact(condition(is)).held, "{key} {is:?} {left_ms}");
        let other = if is == Less { Greater } else { Less };
        assert!(!store.transact(condition(other)).held, "{key} {other:?}");
        let query = Query::Transact(condition(is)).to_bytes();
        let now_ms = store.replica.at.time_ms;
        let read = store.replica.kv.query(now_ms, &query);
        assert!(matches!(read, Reply::Transacted(read) if read.held));
    }
}

/// A few bytes for each step, and eight megabytes in the store.
#[test]
fn a_small_command_cannot_allocate_gigabytes() {
    let mut store = store();
    let value = Bytes::from(vec![b'x'; 8 << 20]);
    let (key, life) = ("large".into(), Life::UntilDeleted);
    store.step(Step::Put { key, value, life });
    let bytes = store.replica.gauge("bytes");
    let name = |number: u64| Bytes::from(number.to_string());
    let copies = (0..4096).map(|number| Step::Copy { from: "large".into(), to: name(number) });
    let overwrites = (0..4096).map(|number| Step::Overwrite {
        key: name(number),
        offset: (8 << 20) - 1,
        value: "x".into(),
    });
    for all in [copies.collect::<Vec<_>>(), overwrites.collect()] {
        for on_failure in [OnFailure::Undo, OnFailure::GoOn] {
            let refusal = store.refusal(Transaction { on_failure, ..steps(all.clone()) });
            assert!(refusal.contains("change less at once"), "{refusal}");
            assert_eq!(store.replica.gauge("bytes"), bytes);
        }
        // One alone is done, whatever its length.
        store.transact(steps([all[0].clone(), Step::Delete { key: name(0) }]));
    }
    let beyond = steps([overwrite("k", u64::MAX, "x")]);
    let command = numbered(1, 1, 1, Op::Transact(beyond)).to_bytes();
    let refusal = Limits::default().admit(&command).map(drop).unwrap_err();
    assert!(refusal.contains("max_value_bytes"), "{refusal}");
}

/// To read and remove a key is two steps. If the first one alone failed, the value would be lost.
#[test]
fn a_transaction_wide_limit_rolls_back_even_with_continue_on_failure() {
    let mut store = store();
    let value = Bytes::from(vec![b'x'; 5 << 20]);
    for key in ["a", "b"] {
        let (key, value, life) = (key.into(), value.clone(), Life::UntilDeleted);
        store.step(Step::Put { key, value, life });
    }
    let take =
        |key: &'static str| [Step::Get { key: key.into() }, Step::Delete { key: key.into() }];
    let both =
        Transaction { on_failure: OnFailure::GoOn, ..steps([take("a"), take("b")].concat()) };
    let refusal = store.refusal(both);
    assert!(refusal.starts_with("step 3: the answers"), "{refusal}");
    assert_eq!(store.replica.gauge("keys"), 2);
}

#[test]
fn a_full_lease_allows_a_rename_but_not_a_copy() {
    let mut store = store();
    store.step(Step::Grant { ttl_ms: 1000 });
    let lease = store.replica.at.index;
    for part in 0..10 {
        let names = (0..MAX_LEASE_KEYS / 10).map(|number| Step::Put {
            key: format!("{part}/{number}").into(),
            value: Bytes::new(),
            life: Life::Lease(lease),
        });
        store.transact(steps(names.collect::<Vec<_>>()));
    }
    let refusal = store.refusal(steps([copy("0/0", "copy")]));
    let full = Failure::LeaseFull(lease).to_string();
    assert_eq!(refusal, format!("step 1: {full}"));
    assert_eq!(store.step(rename("0/0", "new")), Outcome::Copied(true));
    assert_eq!(store.found("new").unwrap().expiry, Expiry::Lease(lease));
}

/// No snapshot with such a value could be read.
#[test]
fn a_sum_cannot_exceed_the_value_size_limit() {
    let mut store = Store::new(Limits { max_value_bytes: 3, ..Limits::default() });
    assert_eq!(store.step(add("n", 999)), Outcome::Sum(999));
    for longer in [add("n", 1), add_decimal("n", "0.5")] {
        let refusal = store.refusal(steps([longer]));
        assert!(refusal.contains("max_value_bytes"), "{refusal}");
    }
}

/// A sum that fails leaves the long number as it is, so every replica would read it in each step.
#[test]
fn failed_additions_count_towards_the_transaction_limit() {
    let mut store = store();
    let value = Bytes::from(vec![b'0'; crate::kv::data::decimal::LONGEST]);
    let (key, life) = ("k".into(), Life::UntilDeleted);
    store.step(Step::Put { key, value, life });
    let refusal = store.refusal(Transaction {
        on_failure: OnFailure::GoOn,
        ..steps(vec![add_decimal("k", "inf"); 2000])
    });
    assert!(refusal.contains("change less at once"), "{refusal}");
}
