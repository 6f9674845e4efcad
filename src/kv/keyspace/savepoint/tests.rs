use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::kv::collection::Kind;
use crate::kv::data::digest::Digest;
use crate::kv::data::stamp::Until;
use crate::kv::history::Now;
use crate::kv::keyspace::evict::{self, Write};
use crate::kv::keyspace::eviction::Policy;
use crate::kv::keyspace::shares::Share;
use crate::kv::keyspace::unstamped::Unstamped;
use crate::kv::policy::limits::Limits;
use crate::machine::At;

/// A kind of change, a database, a key and an argument.
type Change = (u8, u8, u8, u8);

const LEASE: u64 = 1;
static ZEROS: [u8; 3 << 20] = [0; _];

fn limits() -> Limits {
    Limits { history_bytes: 20_000, ..Limits::default() }
}

fn new_keyspace() -> Keyspace {
    let mut keyspace = Keyspace::default();
    keyspace.watch_records.unstamped = Some(Unstamped::default());
    let (index, time_ms) = (1, 0);
    keyspace.db0.raise(At { index, time_ms });
    keyspace.db0.details_mut().deadlines.grant(LEASE, 100, u64::MAX);
    keyspace.settings.entry(1).or_default();
    keyspace
}

fn make(keyspace: &mut Keyspace, at: At, (kind, database, key, argument): Change) {
    let key = vec![key; 1 + usize::from(key)];
    let store = keyspace.database_mut(database);
    let value = |len| Bytes::from_static(&ZEROS[..len]);
    let until = match argument % 3 {
        0 => Until::Time(at.time_ms + u64::from(argument)),
        1 if database == 0 => Until::Lease(LEASE),
        _ => Until::Deleted,
    };
    match kind {
        0..=3 => {
            // A few of the largest make a batch heavy.
            let value = value([3, 100, 5000, ZEROS.len()][usize::from(argument / 80)]);
            store.put(at, &value, &key, &value, Some(until));
        }
        4 => _ = store.remove(at, &key, Now::Deleted),
        5 => _ = store.set_until(at, &key, until),
        6 | 7 => {
            store.update(at, &key, Kind::List, "push", |list| {
                list.splice(0..0, Some(&[argument; 30]));
            });
        }
        8 => keyspace.expire(at, 3, &limits()),
        9 => {
            let policy = Policy::from_number(u64::from(argument % 8)).unwrap();
            keyspace.eviction_of_mut(database).set_policy(policy);
        }
        10 => keyspace.swap(at, [[1, 2], [2, 3], [3, 1]][usize::from(database)]),
        _ => {
            let usage = keyspace.usage();
            let quota = usage.saturating_sub(argument.into());
            evict::make_room(keyspace, at, Share::Shared, quota, &Write::step(usage, at));
        }
    }
    keyspace.take_notices(&mut Vec::new());
}

/// The stored state, and the state that is derived from it.
fn summary(keyspace: &Keyspace) -> u64 {
    let mut digest = Digest::new();
    for store in keyspace.all() {
        let details = store.details().unwrap();
        let (deadlines, history) = (&details.deadlines, &details.history);
        let leased = deadlines.lease(LEASE).into_iter().flat_map(|it| it.keys.iter());
        let expiring = (0..deadlines.keys()).filter_map(|rank| deadlines.nth_key(rank));
        for key in leased.map(|(key, ())| key.convert()).chain(expiring) {
            digest.bytes(&key);
        }
        // Hashing the values would take most of the test's time.
        for (key, value) in store.iter() {
            digest.bytes(format!("{key:?} {} {:?}", value.size(), value.stamp()).as_bytes());
        }
        for event in history.iter() {
            let previous = event.previous.map(|it| (it.len(), it.stamp()));
            digest.bytes(format!("{} {:?} {previous:?}", event.revision, event.key).as_bytes());
        }
        let sums = (store.usage(), deadlines.mean_end(), deadlines.leased_keys());
        let sizes = (history.len(), history.bytes(), history.forgotten());
        digest.bytes(format!("{} {sums:?} {sizes:?}", store.database()).as_bytes());
    }
    let numbers = keyspace
        .numbers_since_v7()
        .chain(keyspace.division.iter().flat_map(|it| it.numbers()))
        .chain(keyspace.eviction.numbers());
    numbers.for_each(|number| digest.number(number));
    digest.number(keyspace.activity.expired_keys);
    digest.finish()
}

/// Whether a unit is rolled back, and its changes.
fn unit() -> impl Strategy<Value = (bool, Vec<Change>)> {
    (any::<bool>(), vec((0..12u8, 0..3u8, 0..30u8, any::<u8>()), 0..12))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_rollback_equals_the_restoring_of_a_clone(
        commands in vec((any::<bool>(), vec(unit(), 1..4)), 1..20),
    ) {
        let (mut keyspace, mut oracle) = (new_keyspace(), new_keyspace());
        let mut cursor = Default::default();
        for (index, (is_batch, units)) in (2..).zip(commands) {
            let at = At { index, time_ms: 20 * index };
            if is_batch {
                keyspace.db0.begin();
                oracle.db0.begin();
            }
            for (is_undone, changes) in units {
                let (saved, clone) = (keyspace.save(), oracle.clone());
                // Expiry trims the history, which no batch does.
                for change in changes.into_iter().filter(|it| !is_batch || it.0 != 8) {
                    make(&mut keyspace, at, change);
                    make(&mut oracle, at, change);
                }
                if is_undone {
                    keyspace.roll_back(saved);
                    oracle = clone;
                } else {
                    keyspace.commit(saved);
                }
            }
            keyspace.db0.settle(at, &limits());
            oracle.db0.settle(at, &limits());
            (0..3).for_each(|_| _ = keyspace.defragment(&mut cursor));
            prop_assert_eq!(summary(&keyspace), summary(&oracle), "the rollback differs");
        }
    }
}
