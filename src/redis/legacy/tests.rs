use super::fragment::{expire, put};
use super::*;
use crate::machine::At;
use crate::testkit::Model;

/// Whether the conditions hold after a step, for a key that was read with this TTL just before.
fn holds_after(ttl_ms: Option<u64>, step: impl FnOnce(&Bytes) -> Step) -> bool {
    let (mut model, key) = (Model::default(), Bytes::from("k"));
    let at = |index| At { index, time_ms: 0 };
    model.raise(at(1));
    let mut transact = |index, conditions, then| {
        let op = Op::Transact(Transaction { conditions, then, ..Transaction::default() });
        transacted(model.execute(at(index), &op)).unwrap().held
    };
    let life = ttl_ms.map_or(Life::UntilDeleted, Life::For);
    transact(2, Vec::new(), vec![put(&key, &"old".into(), life)]);
    transact(3, Vec::new(), vec![step(&key)]);
    let watched =
        Watched { database: 0, key, revision: 2, left_ms: Some(ttl_ms.unwrap_or(u64::MAX)) };
    transact(4, unchanged(&[watched]), Vec::new())
}

#[test]
fn a_key_that_was_written_after_it_was_read_fails_the_conditions() {
    assert!(holds_after(None, fragment::get));
    assert!(!holds_after(None, fragment::delete));
    let holds = holds_after(None, |key| put(key, &"new".into(), Life::AsBefore));
    assert!(!holds, "what was seen must still be so");
}

#[test]
fn a_ttl_that_was_added_or_extended_fails_the_conditions() {
    for before in [None, Some(100)] {
        assert!(holds_after(before, fragment::get));
        let holds = holds_after(before, |key| expire(key, Life::For(200)));
        assert!(!holds, "a time must still be what it was");
    }
}

#[test]
fn a_command_leaves_no_outcome_to_the_next() {
    let mut outcomes = Vec::from([1, 2, 3].map(Outcome::Length)).into_iter();
    let mut length = |count| Outcomes::new(true, &mut outcomes, count).length();
    assert_eq!(length(2), Ok(Value::Int(1)));
    assert_eq!(length(1), Ok(Value::Int(3)), "each command has its own answer");
}
