//! Cases in which the store was once wrong.

use super::super::snapshots::{restored, written};
use super::*;
use crate::wire::{codec, frame};

/// Each answer names the key where the next page starts. These keys once counted for nothing.
#[test]
fn continuation_keys_of_pages_count_towards_the_reply_limit() {
    let mut store = store();
    store.step(plain("a", ""));
    store.execute(Op::Put {
        key: vec![b'b'; Limits::default().max_key_bytes].into(),
        value: Bytes::new(),
    });
    let page = Step::Range { start: Bytes::new(), end: None, limit: 1, keys_only: true };
    let pages = steps(vec![page; 4096]);
    let reply = store.execute(Op::Transact(pages.clone()));
    assert!(codec::to_bytes(&reply).len() < frame::MAX_PAYLOAD);
    assert!(restored(Limits::default(), &written(&store.replica.kv)).is_ok());
    let goes_on = Transaction { on_failure: OnFailure::GoOn, ..pages };
    let reply = store.execute(Op::Transact(goes_on));
    assert!(codec::to_bytes(&reply).len() < frame::MAX_PAYLOAD);
    assert!(restored(Limits::default(), &written(&store.replica.kv)).is_ok());
}

/// The limit once counted for each step, and there are 4,096 of them.
#[test]
fn range_deletes_in_a_transaction_are_limited_in_keys() {
    let mut store = store();
    for part in 0..6 {
        let put = |number| Step::Put {
            key: format!("{}", part * 4000 + number).into(),
            value: Bytes::new(),
            life: Life::UntilDeleted,
        };
        store.transact(steps((0..4000).map(put).collect::<Vec<_>>()));
    }
    let all = Step::DeleteRange { start: Bytes::new(), end: None };
    let outcomes = store.transact(steps(vec![all; 3])).outcomes;
    let removed = |deleted| Outcome::DeletedRange { deleted, more: true };
    assert_eq!(outcomes, [removed(10_000), removed(0), removed(0)]);
    assert_eq!(store.replica.gauge("keys"), 14_000);
}

/// A change that was larger than the history was forgotten at once, and everybody who watched
/// anything was told to begin again.
#[test]
fn a_change_that_is_larger_than_the_history_can_be_watched() {
    let mut store = store();
    let value = Bytes::from(vec![0; Limits::default().max_value_bytes]);
    for _ in 0..2 {
        let (key, value) = ("k".into(), value.clone());
        store.execute(Op::Put { key, value });
    }
    let last = store.replica.at.index;
    assert_eq!(store.changes(&Watch::key("k", last)).len(), 1);
    assert_eq!(store.changes(&Watch::key("other", last)), []);
    let again = restored(Limits::default(), &written(&store.replica.kv)).unwrap();
    assert_eq!(again.digest(), store.replica.kv.digest());
}

/// Each change of a transaction was kept with the whole value before and after it. So a thousand
/// appends to a value of a megabyte, as a pipeline of a Redis client makes them, gave a snapshot of
/// two gigabytes.
#[test]
fn repeated_writes_to_a_key_in_a_transaction_leave_one_change() {
    let mut store = store();
    let value = Bytes::from(vec![0; 1 << 18]);
    let (key, life) = (Bytes::from("log"), Life::UntilDeleted);
    store.step(Step::Put { key, value, life });
    let append = |key: &'static str| Step::Append { key: key.into(), value: "x".into() };
    let delete = |key: &'static str| Step::Delete { key: key.into() };
    let mut all: Vec<Step> = (0..100).map(|_| append("log")).collect();
    all.extend([append("made"), append("passing"), delete("passing")]);
    all.push(append("made"));
    store.transact(steps(all));

    let bytes = written(&store.replica.kv);
    assert!(bytes.len() < 2 << 20, "a snapshot of {} bytes", bytes.len());
    let watch =
        Watch { values: Values::NewAndPrevious, ..Watch::prefix("", store.replica.at.index) };
    let told = store.changes(&watch).into_iter().map(|change| {
        let Changed::Put { value, version } = change.now else {
            panic!("both keys are there");
        };
        let before = change.previous.map(|previous| previous.len());
        (change.key, value.len(), version, before)
    });
    let log = ("log".into(), (1 << 18) + 100, 101, Some(1 << 18));
    let made = ("made".into(), 2, 2, None);
    assert_eq!(told.collect::<Vec<_>>(), [log, made]);
}

#[test]
fn an_explicitly_encoded_default_stamp_is_refused() {
    let mut replica = Replica::new(Limits::default());
    let session = replica.open();
    replica.apply(&numbered(session, 1, 1, append("old")));
    let raised = replica.at.index + 1;
    replica.apply(&Command::Raise { cluster_version: 2 });
    let mut bytes = written(&replica.kv);
    assert_eq!(bytes[60], 0, "the length of the key's stamp");
    bytes.splice(60..61, [4, 1, raised as u8, 0, 0]);
    let refused = restored(Limits::default(), &bytes).err().unwrap();
    assert!(refused.to_string().contains("first stamp"), "{refused}");
}

/// Two bytes for each step, and a hundred in memory.
#[test]
fn a_command_with_a_million_steps_is_refused_before_they_are_read() {
    let mut bytes = vec![3, 1, 1, 1, 5, 0, 0xfc];
    bytes.extend(1_000_000_u32.to_le_bytes());
    bytes.resize(bytes.len() + 2_000_000, 0);
    let reason = Limits::default().admit(&bytes).map(drop).unwrap_err();
    assert!(reason.contains("at most 65536 conditions or steps"), "{reason}");
}

#[test]
fn a_transaction_that_writes_or_reads_too_much_is_refused_with_the_limit() {
    let limits = Limits {
        max_key_bytes: 8,
        max_value_bytes: 10,
        max_scan_items: 2,
        max_scan_bytes: 10_000,
        ..Limits::default()
    };
    let mut store = Store::new(limits);
    store.step(plain("a", "0123456789"));
    let append = Step::Append { key: "a".into(), value: "+".into() };
    let get = Step::Get { key: "a".into() };
    let range = Step::Range { start: Bytes::new(), end: None, limit: 1, keys_only: true };
    for (steps_of_it, refusal) in [
        (vec![append], "step 1: the value would have 11 bytes; the limit is 10 (max_value_bytes)"),
        (
            vec![get; 1001],
            "step 1001: the answers of the transaction have more than 10000 bytes together; read \
             less at once",
        ),
        (
            vec![range; 3],
            "step 3: the transaction reads more than 2 keys of ranges (max_scan_items); read less \
             at once",
        ),
    ] {
        assert_eq!(store.refusal(steps(steps_of_it)), refusal);
    }
}
