//! etcd requests: the past against a model that keeps every revision, then the limits and traps.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::client::*;
use super::*;
use crate::kv::Comparison;
use crate::kv::etcd::request::{self, Compare, Field, Keys, Op, Put, Range, Request, Test, Txn};
use crate::kv::etcd::response::{self, Outcome, Refusal};
use crate::users::Right;

fn keys(first: u8, end: u8) -> Keys {
    Keys {
        key: vec![b'a' + first].into(),
        end: if end == 0 { vec![] } else { vec![b'a' + end] }.into(),
    }
}

proptest! {
    #[test]
    fn a_read_of_the_past_returns_what_a_read_returned_then(
        steps in prop::collection::vec((0..6_u8, 0..6_u8, 0..7_u8), 1..30),
        (first, end, limit) in (0..6_u8, 0..7_u8, 0..3_u64),
        (sort, is_descending) in (0..5_usize, any::<bool>()),
    ) {
        let fields = [Field::Key, Field::Version, Field::Created, Field::Modified, Field::Value];
        let range = Range {
            keys: keys(first, end),
            limit,
            sort: fields[sort],
            is_descending,
            ..Range::default()
        };
        let (mut client, mut seen) = (Client::new(), BTreeMap::new());
        let lease = client.grant(5).unwrap();
        for (kind, first, end) in steps {
            let key = char::from(b'a' + first).to_string();
            match kind {
                0 => drop(client.run(delete(keys(first, end))).unwrap()),
                1 => drop(client.run(all(vec![leased(&key, "x", lease), put("z", "")])).unwrap()),
                2 => client.restart(),
                // Native transactions can change a key twice in one revision.
                3 => {
                    let (key, value) = (Bytes::from(key), Bytes::from("+"));
                    client.replica.take_steps(vec![crate::kv::Step::Append { key, value }; 2]);
                }
                _ => drop(client.run(put(&key, vec![end])).unwrap()),
            }
            seen.insert(client.revision(), client.run(Op::Range(range.clone())));
        }
        for (revision, then) in seen {
            let past = Op::Range(Range { revision, ..range.clone() });
            let response = client.send(Request::Op(past)).unwrap();
            prop_assert_eq!(response.revision, client.revision());
            prop_assert_eq!(Ok(response.outcome), then, "at {}", revision);
        }
    }
}

#[test]
fn the_count_ignores_the_limit_and_the_filters() {
    let mut client = Client::new();
    for key in ["c", "b", "a"] {
        client.run(put(key, "v")).unwrap();
    }
    let range = Range { limit: 1, modified: (0, client.revision() - 1), ..everything(0) };
    let Ok(Outcome::Range { found, more, count }) = client.run(Op::Range(range)) else {
        panic!("the range is valid");
    };
    assert_eq!((&found[0].key[..], found.len()), (&b"b"[..], 1));
    assert_eq!((more, count), (true, 3), "the count is of the whole range");
}

#[test]
fn comparisons_see_the_state_before_the_transaction_and_reads_see_earlier_steps() {
    let mut client = Client::new();
    let is_missing =
        Compare { keys: Keys::one("k"), is: Comparison::Equal, test: Test::Version(0) };
    let nested = Op::Txn(Txn {
        compares: vec![is_missing],
        success: vec![Op::Range(everything(0))],
        failure: Vec::new(),
    });
    let Ok(Outcome::Txn { outcomes, .. }) = client.run(all(vec![put("k", "v"), nested])) else {
        panic!("the transaction is valid");
    };
    assert!(
        matches!(&outcomes[1], Outcome::Txn { succeeded: true, outcomes }
            if matches!(outcomes[..], [Outcome::Range { count: 1, .. }])),
        "a nested comparison has seen an earlier step: {outcomes:?}"
    );
}

#[test]
fn a_refused_transaction_changes_nothing() {
    let mut client = Client::new();
    client.maintain(Maintenance::Quota(Quota::Bytes(1 << 16)));
    let future = Op::Range(everything(1 << 40));
    for (second, refusal) in [
        (leased("b", "v", 404), Refusal::LeaseNotFound),
        (put("b", vec![0; 1 << 16]), Refusal::NoSpace),
        (put("b", vec![0; (8 << 20) + 1]), Refusal::TooLarge),
        (put("", "v"), Refusal::EmptyKey),
        (all(vec![put("a", "w")]), Refusal::DuplicateKey),
        (delete(Keys::prefix("a")), Refusal::DuplicateKey),
        (future, Refusal::FutureRevision),
    ] {
        assert_eq!(client.run(all(vec![put("a", "v"), second])), Err(refusal));
        assert_eq!(client.read(everything(0)), [], "a refused write was kept");
        assert_eq!(client.replica.gauge("changes"), 0);
    }
}

#[test]
fn a_repeated_command_gets_its_first_reply() {
    let mut client = Client::new();
    let command = client.command(&Request::Op(put("k", "v")).encode());
    let first = client.replica.apply_encoded(&command);
    client.restart();
    assert_eq!(client.replica.apply_encoded(&command), first);
    assert_eq!(client.read(everything(0))[0].version, 1);
}

#[test]
fn reads_below_a_compaction_or_the_raise_are_refused() {
    let mut replica = Replica::new(Limits::default());
    replica.apply(&Command::Raise { cluster_version: 5 });
    replica.take_steps(vec![crate::kv::Step::Delete { key: "k".into() }]);
    let mut client = Client::of(replica);
    let read_at = |client: &mut Client, at| client.run(Op::Range(everything(at))).map(drop);
    assert_eq!(read_at(&mut client, 3), Err(Refusal::Compacted));
    assert_eq!(read_at(&mut client, 4), Ok(()));
    client.send(Request::Compact(5)).unwrap();
    client.restart();
    assert_eq!(read_at(&mut client, 4), Err(Refusal::Compacted));
    assert_eq!(read_at(&mut client, 5), Ok(()));
    assert_eq!(client.send(Request::Compact(5)), Err(Refusal::Compacted));
    let next = Request::Compact(client.revision() + 1);
    assert_eq!(client.send(next), Err(Refusal::FutureRevision));
}

#[test]
fn the_size_of_the_history_is_replicated_and_leaves_the_identity_alone() {
    let mut client = Client::new();
    let (identity, first) = (client.replica.kv.identity(), client.revision());
    let size = |bytes| Maintenance::HistorySize { bytes };
    assert!(matches!(client.maintain(size(Some(64))), Reply::Refused(_)));
    client.maintain(size(Some(64 << 20)));
    for _ in 0..10 {
        client.run(put("k", vec![0; 1 << 20])).unwrap();
    }
    client.restart();
    client.run(put("k", "v")).unwrap();
    assert_eq!(client.read(everything(first)), []);
    assert_eq!(client.replica.kv.identity(), identity);
    client.maintain(size(None));
    let past = Op::Range(everything(first));
    assert_eq!(client.run(past), Err(Refusal::Compacted));
}

#[test]
fn a_chosen_lease_id_never_collides_with_a_revision() {
    let mut client = Client::new();
    let next = client.revision().cast_signed() + 2;
    assert_eq!(client.grant(next), Ok(next));
    let assigned = client.grant(0).unwrap();
    assert_ne!(assigned, next);
    let ids = [next, assigned, -1, i64::MAX, client.grant(0).unwrap()];
    assert_eq!((client.grant(-1), client.grant(ids[3])), (Ok(-1), Ok(ids[3])));
    assert!(matches!(client.grant(i64::MIN), Err(Refusal::Exceeded(_))));
    for (id, key) in ids.into_iter().zip(["a", "b", "c", "d", "e"]) {
        assert_eq!(client.grant(id), Err(Refusal::LeaseExists));
        client.run(leased(key, "v", id)).unwrap();
    }
    let before = client.revision();
    client.send(Request::Revoke(next)).unwrap();
    client.restart();
    assert_eq!(client.read(everything(0)).len(), 4);
    let leases = client.read(everything(before)).into_iter().map(|it| it.lease);
    assert_eq!(leases.collect::<Vec<_>>(), ids);
    client.replica.at.time_ms += 10_001;
    client.replica.apply(&Command::Expire);
    assert_eq!(client.read(everything(0)), []);
}

#[test]
fn after_a_restore_lock_waiters_keep_their_order_and_the_holder_cannot_write() {
    for id in [0, 7] {
        let mut client = Client::new();
        let lease = client.grant(id).unwrap();
        client.run(leased("lock/holder", "", lease)).unwrap();
        let held = client.revision();
        client.run(leased("lock/waiter", "", lease)).unwrap();
        let mut client = Client::of(client.replica.forked(1_800_000_000_000));
        client.restart();
        for (modified, created) in [((0, held), (0, 0)), ((0, 0), (0, held))] {
            let range = Range { modified, created, ..everything(0) };
            assert_eq!(client.read(range).len(), 1, "nobody is ahead of the waiter");
        }
        let compares = vec![Compare {
            keys: Keys::one("lock/holder"),
            is: Comparison::Equal,
            test: Test::Created(held.cast_signed()),
        }];
        let guarded = client.run(Op::Txn(Txn { compares, ..Txn::default() }));
        assert!(matches!(guarded, Ok(Outcome::Txn { succeeded, .. }) if !succeeded));
        let renewed = client.send(Request::Renew(vec![lease])).unwrap();
        assert_eq!(renewed.outcome, Outcome::Renewed(vec![0]));
        let past = Op::Range(everything(held));
        assert_eq!(client.run(past), Err(Refusal::Compacted));
    }
}

#[test]
fn after_a_restore_a_filter_finds_the_change_of_a_key_with_an_old_lease() {
    let mut client = Client::new();
    let lease = client.grant(0).unwrap();
    client.run(leased("k", "old", lease)).unwrap();
    let mut client = Client::of(client.replica.forked(1_800_000_000_000));
    let keeps_lease = Op::Put(Put {
        key: "k".into(),
        value: Some("new".into()),
        lease: None,
        with_previous: false,
    });
    client.run(keeps_lease).unwrap();
    let changed = Range { modified: (client.revision(), 0), ..everything(0) };
    assert_eq!(client.read(changed).len(), 1);
}

#[test]
fn both_branches_and_all_comparisons_need_their_permissions() {
    let mut client = Client::new();
    let grants = [(Right::Admin, ""), (Right::Write, "a/"), (Right::Read, "")];
    let [admin, ann, reader] = grants.map(|grant| client.add_user(&[grant]));
    assert_eq!(client.run(put("a/k", "v")), Err(Refusal::NoLogin));
    client.principal = admin;
    let foreign = client.grant(0).unwrap();
    client.principal = ann;
    client.run(delete(Keys::prefix("a/"))).unwrap();
    let compares = vec![Compare {
        keys: Keys::one("b"),
        is: Comparison::Less,
        test: Test::Value("secret".into()),
    }];
    let failure = vec![all(vec![put("b", "v")])];
    for op in [
        Op::Range(everything(0)),
        delete(Keys::prefix("a")),
        leased("a/k", "v", foreign),
        Op::Txn(Txn { compares, ..Txn::default() }),
        Op::Txn(Txn { failure, ..Txn::default() }),
    ] {
        assert_eq!(client.run(op), Err(Refusal::PermissionDenied));
    }
    let revoked = client.send(Request::Revoke(foreign));
    assert_eq!(revoked, Err(Refusal::PermissionDenied));
    client.send(Request::Compact(1)).unwrap();
    client.principal = reader;
    let compacted = client.send(Request::Compact(2));
    assert_eq!(compacted, Err(Refusal::PermissionDenied));
}

#[test]
fn requests_are_bounded_in_parts_depth_and_work() {
    let mut client = Client::new();
    let nested = |depth| (1..depth).fold(put("k", "v"), |op, _| all(vec![op]));
    client.run(nested(request::MAX_DEPTH)).unwrap();
    let too_deep = nested(request::MAX_DEPTH + 1);
    assert_eq!(client.run(too_deep), Err(Refusal::TooManyOps));
    let too_many = all(vec![delete(Keys::one("k")); request::MAX_OPS]);
    assert_eq!(client.run(too_many), Err(Refusal::TooManyOps));
    // A million transactions within each other, which no encoder could write.
    let command = client.command(&[&[0, 0][..], &[3, 0, 1].repeat(1 << 20)].concat());
    let reply = response::decode(&client.replica.apply_encoded(&command));
    assert_eq!(reply, Some(Err(Refusal::TooManyOps)));

    let puts = (0..1000).map(|number| put(&number.to_string(), vec![0; 1000]));
    client.run(all(puts.collect())).unwrap();
    let large = client.run(Op::Range(everything(0)));
    assert!(matches!(large, Err(Refusal::ReadLocally { .. })));
    let reads = vec![Op::Range(everything(0)); 20];
    let too_long = client.run(all([vec![put("new", "v")], reads].concat()));
    assert!(matches!(too_long, Err(Refusal::Exceeded(_))));
    client.replica.kv.local.max_work = 500_000;
    let deleted = client.run(delete(Keys::prefix("")));
    assert!(matches!(deleted, Err(Refusal::Exceeded(_))), "{deleted:?}");
    assert_eq!(client.replica.gauge("keys"), 1001);
}

#[test]
fn a_write_stops_reading_once_its_reply_is_too_large() {
    let mut client = Client::new();
    client.run(put("k", vec![0; 1 << 20])).unwrap();
    // This is enough to read the value about 40 times.
    client.replica.kv.local.max_work = 20 << 20;
    let reads = |count| all([vec![put("new", "")], vec![Op::Range(everything(0)); count]].concat());
    assert_eq!(client.run(reads(127)), Err(Refusal::reply_too_large()));
    assert_eq!(client.replica.gauge("keys"), 1);
    assert!(client.run(reads(16)).is_ok());
}

#[test]
#[cfg(feature = "cli")]
fn a_local_read_stays_within_its_share_of_the_budget() {
    let mut client = Client::new();
    client.run(put("k", vec![0; 1 << 20])).unwrap();
    // This is enough to read the value about 40 times.
    client.replica.kv.local.max_work = 20 << 20;
    let request = Request::Op(all(vec![Op::Range(everything(0)); 16]));
    let read = |shares| client.replica.kv.read_etcd(Principal::Anonymous, &request, shares);
    assert!(matches!(read(8), Err(Refusal::Exceeded(_))));
    assert!(read(1).is_ok());
}

#[test]
fn kept_values_count_against_the_budget() {
    let mut client = Client::new();
    let keys = ["a", "b", "c", "d"];
    for key in keys {
        client.run(put(key, vec![0; 1 << 20])).unwrap();
    }
    let keep = |key: &'static str| {
        Op::Put(Put { key: key.into(), value: None, lease: Some(0), with_previous: false })
    };
    client.replica.kv.local.max_work = 3 << 20;
    let refused = client.run(all(keys.map(keep).to_vec()));
    assert!(matches!(refused, Err(Refusal::Exceeded(_))), "{refused:?}");
    assert_eq!(client.run(keep("a")), Ok(Outcome::Put(None)));
}

/// Logs contain these bytes.
#[test]
fn requests_keep_their_encoding() {
    let body = Request::Op(all(vec![leased("k", "v", -1), delete(Keys::prefix("a"))])).encode();
    let expected = b"\x03\0\x03\0\x02\x01\x01k\x01\x01v\x01\x01\0\x02\x01a\x01b\0\0";
    assert_eq!(body, expected[..]);
}

#[test]
#[cfg(feature = "cli")]
fn the_keys_of_a_backup_with_a_chosen_lease_id_can_be_exported() {
    let mut client = Client::new();
    client.grant(7).unwrap();
    client.run(leased("a", "v", 7)).unwrap();
    client.run(put("b", "v")).unwrap();
    let (mut backup, limits) = (Vec::new(), Limits::default());
    Kv::write_snapshot(&client.replica.kv.snapshot(), &mut backup).unwrap();
    let mut input = &backup[..];
    let records = crate::kv::snapshot::records::Records::new(&mut input, &limits).unwrap();
    let keys: Vec<_> = records.map(|record| record.unwrap().key).collect();
    assert_eq!(keys, ["a", "b"]);
}

#[test]
fn the_description_of_a_request_shows_what_it_deletes() {
    let describe = |request: Request| Kv::describe(&Client::new().command(&request.encode()));
    let txn = Op::Txn(Txn {
        success: vec![put("b", "v")],
        failure: vec![delete(Keys::one("c")), delete(Keys::prefix("a/"))],
        ..Txn::default()
    });
    assert_eq!(
        describe(Request::Op(txn)),
        "etcd transaction with delete from \"a/\" in its else branch, and 2 more"
    );
    assert_eq!(describe(Request::Op(delete(Keys::prefix("")))), "etcd delete all keys");
    assert_eq!(describe(Request::Revoke(17)), "etcd revoke lease 0x11");
}

#[test]
fn a_large_transaction_needs_version_8_and_its_reply_survives_a_snapshot() {
    let mut client = Client::new();
    client.replica.apply(&Command::Raise { cluster_version: 7 });
    let mut states = Vec::new();
    for op in [put("a", "1"), put("b", "2"), delete(Keys::one("a")), put("b", "3")] {
        client.run(op).unwrap();
        for key in ["a", "b", "c"] {
            let keys = Keys::one(key);
            let read = Op::Range(Range { keys, ..everything(client.revision()) });
            states.push((read.clone(), client.run(read).unwrap()));
        }
    }
    let write = (put("c", "4"), Outcome::Put(None));
    let steps = [write].into_iter().chain(states.into_iter().cycle()).take(10_000);
    let (ops, outcomes): (Vec<_>, Vec<_>) = steps.unzip();
    let request = Request::Op(all(ops));
    assert_eq!(client.send(request.clone()), Err(Refusal::TooManyOps));
    client.replica.apply(&Command::Raise { cluster_version: 8 });
    let command = client.command(&request.encode());
    let reply = client.replica.apply_encoded(&command);
    let outcome = response::decode(&reply).unwrap().unwrap().outcome;
    assert!(outcome == Outcome::Txn { succeeded: true, outcomes });
    client.restart();
    assert!(client.replica.apply_encoded(&command) == reply);
}
