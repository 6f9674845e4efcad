//! Random operations against the model, with a snapshot in the middle.

use proptest::prelude::*;

use super::super::snapshots::{restored, written};
use super::*;
use crate::testkit::Model;

fn a_key() -> impl Strategy<Value = Bytes> {
    let keys = vec!["a", "b", "ba", "c", "a key that takes an allocation"];
    prop::sample::select(keys).prop_map(Bytes::from)
}

fn a_value() -> impl Strategy<Value = Bytes> {
    let text = prop::sample::select(vec!["", "1", "-5", "9223372036854775807", "text"]);
    prop_oneof![
        9 => text.prop_map(Bytes::from),
        1 => (4000..5000usize).prop_map(|len| vec![b'x'; len].into()),
    ]
}

/// Only decimal numbers are added to this key, and nothing else is written to it: the model does
/// not know all the forms that such a number can have.
const SUM: &str = "bb";

fn a_key_or_sum() -> impl Strategy<Value = Bytes> {
    prop_oneof![4 => a_key(), 1 => Just(Bytes::from(SUM))]
}

fn an_amount() -> impl Strategy<Value = Bytes> {
    let amounts = vec!["0.1", "-2.5", "1", "-0.00000000000000001", "text"];
    prop::sample::select(amounts).prop_map(Bytes::from)
}

/// Leases have the indexes of the commands that granted them, which are below 30 mostly.
fn a_lease() -> impl Strategy<Value = u64> {
    1..30u64
}

fn a_life() -> impl Strategy<Value = Life> {
    prop_oneof![
        Just(Life::UntilDeleted),
        Just(Life::AsBefore),
        Just(Life::Granted),
        (1..50u64).prop_map(Life::For),
        a_lease().prop_map(Life::Lease),
    ]
}

fn a_step() -> impl Strategy<Value = Step> {
    let range = || (a_key(), prop::option::of(a_key()));
    prop_oneof![
        2 => a_key().prop_map(|key| Step::Get { key }),
        1 => (range(), 0..4u32, any::<bool>()).prop_map(|((start, end), limit, keys_only)| {
            Step::Range { start, end, limit, keys_only }
        }),
        6 => (a_key(), a_value(), a_life())
            .prop_map(|(key, value, life)| Step::Put { key, value, life }),
        2 => (a_key(), a_value()).prop_map(|(key, value)| Step::Append { key, value }),
        2 => (a_key(), -3..3i64).prop_map(|(key, amount)| Step::Add { key, amount }),
        1 => a_key().prop_map(|key| Step::Delete { key }),
        1 => range().prop_map(|(start, end)| Step::DeleteRange { start, end }),
        2 => (a_key(), a_life()).prop_map(|(key, life)| Step::Expire { key, life }),
        2 => a_lease().prop_map(|lease| Step::Renew { lease }),
        2 => (a_key(), 0..9u64, a_value())
            .prop_map(|(key, offset, value)| Step::Overwrite { key, offset, value }),
        2 => an_amount().prop_map(|amount| Step::AddDecimal { key: SUM.into(), amount }),
        2 => (a_key_or_sum(), a_key()).prop_map(|(from, to)| Step::Copy { from, to }),
        2 => (a_key_or_sum(), a_key()).prop_map(|(from, to)| Step::Rename { from, to }),
    ]
}

fn a_condition() -> impl Strategy<Value = Condition> {
    use Comparison::{Equal, Greater, Less, NotEqual};
    let test = prop_oneof![
        a_value().prop_map(Test::Value),
        (0..4u64).prop_map(Test::Version),
        (0..40u64).prop_map(Test::Modified),
        (0..40u64).prop_map(Test::Created),
        prop_oneof![0..50u64, Just(u64::MAX)].prop_map(Test::TimeLeft),
    ];
    let is = prop::sample::select(vec![Equal, NotEqual, Less, Greater]);
    (a_key(), is, test).prop_map(|(key, is, test)| Condition { key, is, test })
}

fn a_transaction() -> impl Strategy<Value = Transaction> {
    let steps = || prop::collection::vec(a_step(), 0..5);
    let granting = prop::option::weighted(0.3, 1..60u64);
    let revoking = prop::option::weighted(0.2, a_lease());
    let on_failure = prop::sample::select(vec![OnFailure::Undo, OnFailure::GoOn]);
    let conditions = prop::collection::vec(a_condition(), 0..2);
    let leasing = (granting, revoking);
    (conditions, leasing, steps(), steps(), on_failure).prop_map(
        |(conditions, (granting, revoking), mut then, otherwise, on_failure)| {
            let grant = granting.map(|ttl_ms| Step::Grant { ttl_ms });
            then.splice(..0, grant);
            then.extend(revoking.map(|lease| Step::Revoke { lease }));
            Transaction { conditions, then, otherwise, on_failure }
        },
    )
}

/// Mostly transactions, and the plain operations, which the store keeps in step with these.
fn an_op() -> impl Strategy<Value = Op> {
    let pair = || (a_key(), a_value());
    prop_oneof![
        12 => a_transaction().prop_map(Op::Transact),
        1 => a_key().prop_map(|key| Op::Get { key }),
        1 => pair().prop_map(|(key, value)| Op::Put { key, value }),
        1 => pair().prop_map(|(key, value)| Op::Append { key, value }),
        1 => a_key().prop_map(|key| Op::Delete { key }),
        1 => (pair(), prop::option::of(a_value()))
            .prop_map(|((key, value), expected)| Op::Cas { key, expected, value }),
    ]
}

proptest! {
    #[test]
    fn random_operations_match_the_model_across_a_snapshot(
        all in prop::collection::vec((0..30u64, an_op()), 1..40),
        snapshot_at in 0..40usize,
    ) {
        let mut store = Store::new(Limits::default());
        let mut model = Model::default();
        model.raise(At { index: 1, time_ms: 0 });
        for (number, (wait_ms, op)) in all.iter().enumerate() {
            if number == snapshot_at {
                let bytes = written(&store.replica.kv);
                let copy = restored(Limits::default(), &bytes).unwrap();
                prop_assert_eq!(copy.digest(), store.replica.kv.digest());
                prop_assert_eq!(copy.gauges(), store.replica.kv.gauges());
                prop_assert!(written(&copy) == bytes);
                store.replica.kv = copy;
            }
            store.replica.at.time_ms += wait_ms;
            let due = store.replica.kv.due().filter(|(due, _)| *due <= store.replica.at.time_ms);
            if due.is_some() {
                store.wait(0);
                model.expire(store.replica.at);
            }
            let reply = store.execute(op.clone());
            prop_assert_eq!(reply, model.execute(store.replica.at, op));
        }
        let first = Watch { values: Values::NewAndPrevious, ..Watch::prefix("", 2) };
        prop_assert_eq!(Model::in_order(store.changes(&first)), model.changes());
    }
}
