//! The boundaries of etcd's comparisons, revisions, leases and limits.

use super::Replica;
use super::client::*;
use crate::kv::etcd::request::{Compare, Keys, MAX_OPS, Op, Put, Range, Request, Test, Txn};
use crate::kv::etcd::response::{Outcome, Refusal};
use crate::kv::{Command, Comparison, Limits};

fn holds(client: &mut Client, compares: Vec<Compare>) -> bool {
    let outcome = client.run(Op::Txn(Txn { compares, ..Txn::default() }));
    matches!(outcome.unwrap(), Outcome::Txn { succeeded, .. } if succeeded)
}

fn equal(keys: Keys, test: Test) -> Compare {
    let is = Comparison::Equal;
    Compare { keys, is, test }
}

fn between(key: &'static str, end: &'static str) -> Keys {
    let (key, end) = (key.into(), end.into());
    Keys { key, end }
}

#[test]
fn a_transaction_succeeds_only_if_every_comparison_holds_for_every_key() {
    let mut client = Client::new();
    client.redis("MSET a 1 b 1 c 2");
    let is_one = |keys| equal(keys, Test::Value("1".into()));
    let (right, wrong) = (is_one(between("a", "c")), is_one(between("a", "c\0")));
    assert!(holds(&mut client, vec![right.clone()]));
    assert!(!holds(&mut client, vec![wrong.clone()]));
    assert!(!holds(&mut client, vec![right, wrong]));
    for missing in [Keys::one("x"), Keys::prefix("x")] {
        let mut differs = is_one(missing.clone());
        differs.is = Comparison::NotEqual;
        assert!(!holds(&mut client, vec![differs]));
        for (created, expected) in [(0, true), (1, false)] {
            let compare = equal(missing.clone(), Test::Created(created));
            assert_eq!(holds(&mut client, vec![compare]), expected);
        }
    }
}

#[test]
fn each_comparison_tests_its_own_number() {
    let mut client = Client::new();
    client.grant(70).unwrap();
    client.run(put("k", "v")).unwrap();
    client.run(leased("k", "v", 70)).unwrap();
    let last = client.revision().cast_signed();
    let tests = [Test::Version, Test::Created, Test::Modified, Test::Lease];
    for (test, actual) in tests.into_iter().zip([2, last - 1, last, 70]) {
        for (is, expected) in [
            (Comparison::Greater, [true, false, false]),
            (Comparison::Equal, [false, true, false]),
            (Comparison::Less, [false, false, true]),
        ] {
            let found = [actual - 1, actual, actual + 1].map(|number| {
                let (keys, test) = (Keys::one("k"), test(number));
                holds(&mut client, vec![Compare { keys, is, test }])
            });
            assert_eq!(found, expected, "{is:?} {:?}", test(actual));
        }
    }
}

#[test]
fn revision_filters_include_both_bounds() {
    let mut client = Client::new();
    for key in ["a", "b", "c"] {
        client.run(put(key, "v")).unwrap();
    }
    let only = (client.revision() - 1, client.revision() - 1);
    for (modified, created) in [(only, (0, 0)), ((0, 0), only)] {
        let found = client.read(Range { modified, created, ..everything(0) });
        assert_eq!(Vec::from_iter(found.into_iter().map(|it| it.key)), ["b"]);
    }
}

#[test]
fn the_revision_after_the_last_one_is_in_the_future() {
    let client = Client::new();
    let last = client.revision();
    for (revision, refusal) in [(last, None), (last + 1, Some(Refusal::FutureRevision))] {
        let read = Op::Range(everything(revision));
        let logged = all(vec![put("k", "v"), read.clone()]);
        for request in [Request::Op(read), Request::Op(logged), Request::Compact(revision)] {
            assert_eq!(client.clone().send(request).err(), refusal);
        }
    }
}

#[test]
fn a_revision_is_readable_exactly_while_the_history_has_all_later_changes() {
    let mut client = Client::new();
    client.replica.kv.limits.history_bytes = 1 << 20;
    for _ in 0..20 {
        let revision = client.revision() as u8 + 1;
        client.run(put("k", vec![revision; 60_000])).unwrap();
    }
    let kept = client.replica.gauge("changes");
    assert!(kept < 20);
    let oldest = client.revision() - kept;
    assert_eq!(client.read(everything(oldest))[0].value[0], oldest as u8);
    let older = client.run(Op::Range(everything(oldest - 1)));
    assert_eq!(older.err(), Some(Refusal::Compacted));
}

#[test]
fn a_large_read_is_given_the_last_log_index_also_after_a_restore() {
    let mut client = Client::of(Client::new().replica.forked(1_800_000_000_000));
    client.run(put("k", vec![0; 300_000])).unwrap();
    let index = client.replica.at.index;
    assert_eq!(client.run(Op::Range(everything(0))).err(), Some(Refusal::ReadLocally { index }));
}

#[test]
fn a_key_is_a_duplicate_only_if_one_execution_could_change_it_twice() {
    let either = |success, failure| Op::Txn(Txn { compares: Vec::new(), success, failure });
    let own = || put("k", "v");
    for (ops, is_duplicate) in [
        (vec![own(), own()], true),
        (vec![all(vec![own(), own()])], true),
        (vec![delete(Keys::one("k")), own()], true),
        (vec![own(), delete(between("a", "k\0"))], true),
        (vec![own(), delete(between("a", "k"))], false),
        (vec![own(), either(vec![], vec![delete(Keys::one("k"))])], true),
        (vec![either(vec![own()], vec![own()])], false),
    ] {
        for txn in [all(ops.clone()), either(Vec::new(), ops)] {
            let refusal = Client::new().run(txn.clone()).err();
            assert_eq!(refusal, is_duplicate.then_some(Refusal::DuplicateKey), "{txn:?}");
        }
    }
}

#[test]
fn a_put_keeps_the_lease_only_on_request_and_only_of_an_existing_key() {
    for (lease, expected) in [(None, 7), (Some(0), 0)] {
        let mut client = Client::new();
        let keep = Op::Put(Put { key: "k".into(), value: None, lease, with_previous: false });
        let both = all(vec![put("a", "v"), keep.clone()]);
        assert_eq!(client.run(both), Err(Refusal::KeyNotFound));
        client.grant(7).unwrap();
        client.run(leased("k", "old", 7)).unwrap();
        client.run(keep).unwrap();
        let found = client.read(everything(0)).remove(0);
        assert_eq!((found.value, found.lease), ("old".into(), expected));
        client.send(Request::Revoke(7)).unwrap();
        assert_eq!(client.replica.read("k").is_some(), expected == 0);
    }
}

#[test]
fn a_lease_lasts_for_its_whole_ttl_from_its_grant_or_renewal() {
    for (renewed, end_ms) in [(vec![], 10_500), (vec![404, 7], 14_000)] {
        let mut client = Client::new();
        client.replica.at.time_ms = 500;
        client.grant(7).unwrap();
        client.run(leased("k", "v", 7)).unwrap();
        client.replica.at.time_ms = 4000;
        client.send(Request::Renew(renewed)).unwrap();
        for (time_ms, keys) in [(end_ms, 1), (end_ms + 1, 0)] {
            client.replica.at.time_ms = time_ms;
            client.replica.apply(&Command::Expire);
            assert_eq!(client.replica.gauge("keys"), keys, "at {time_ms} ms");
        }
    }
}

#[test]
fn a_lease_from_before_a_restore_takes_no_new_key_but_can_be_revoked() {
    let mut client = Client::new();
    client.grant(7).unwrap();
    let mut client = Client::of(client.replica.forked(1_800_000_000_000));
    assert_eq!(client.run(leased("k", "v", 7)), Err(Refusal::LeaseNotFound));
    assert_eq!(client.send(Request::Revoke(7)).err(), None);
}

#[test]
fn a_request_may_reach_each_limit_but_not_exceed_it() {
    let limits = Limits { max_key_bytes: 8, max_value_bytes: 16, ..Limits::default() };
    let mut client = Client::of(Replica::new(limits));
    let grant = |ttl_s| Request::Grant { id: 0, ttl_s };
    for excess in [0, 1] {
        for (request, refusal) in [
            (Request::Op(put(&"k".repeat(8 + excess), "")), Refusal::TooLarge),
            (Request::Op(put("k", vec![0; 16 + excess])), Refusal::TooLarge),
            (Request::Renew(vec![1; MAX_OPS + excess]), Refusal::TooManyOps),
            (grant(9_000_000_000 + excess as i64), Refusal::LeaseTtlTooLarge),
        ] {
            assert_eq!(client.send(request).err(), (excess > 0).then_some(refusal));
        }
    }
    let shortest = client.send(grant(-1)).unwrap().outcome;
    assert!(matches!(shortest, Outcome::Granted { ttl_s: 2, .. }));
}

/// The node decides by the flags whether a full disk accepts the request.
#[test]
fn a_request_with_wrong_flags_is_malformed() {
    let mut body = Request::Op(put("k", "v")).encode().to_vec();
    assert!(Request::decode(&body).is_some());
    body[0] = 0;
    assert_eq!(Request::decode(&body), None);
}

#[test]
fn a_read_of_one_key_is_refused_exactly_if_its_value_would_look_empty() {
    let mut client = Client::newest();
    let long = client.replica.kv.limits.max_value_bytes;
    client.redis(&format!("SETRANGE long {long} x; HSET hash f v; SET plain v; SET empty v"));
    client.redis(&format!("RPUSH list{}; XADD stream 1 f v", " element".repeat(500)));
    client.run(put("empty", "")).unwrap();
    let now = client.revision();

    for key in ["long", "hash", "list", "stream", "plain", "empty", "missing"] {
        for choices in 0..16 {
            let [is_range, keys_only, count_only, has_revision] =
                [1, 2, 4, 8].map(|bit| choices & bit != 0);
            let keys = if is_range { Keys::prefix(key) } else { Keys::one(key) };
            let revision = if has_revision { now } else { 0 };
            let read =
                Op::Range(Range { keys, keys_only, count_only, revision, ..Range::default() });
            let is_hidden = !["plain", "empty", "missing"].contains(&key);
            let is_refused = is_hidden && !is_range && !keys_only && !count_only;
            let refusal = is_refused.then(|| Refusal::WrongType(key.into()));

            assert_eq!(client.run(read.clone()).err(), refusal, "a value looks empty: {read:?}");
            assert_eq!(client.run(all(vec![all(vec![read.clone()])])).err(), refusal);
            assert_eq!(client.run(all(vec![read, put("z", "")])).err(), None, "a write fails");
        }
    }
}
