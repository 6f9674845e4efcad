//! Watches from every position, against a list of all changes.

use super::client::{Client, all, delete, leased, put};
use super::*;
use crate::kv::etcd::request::Keys;
use crate::kv::{Changed, Watch};
use crate::machine::Events as _;
use crate::raft::tests::dice::Dice;

const KEYS: [&str; 4] = ["a", "b", "c", "d"];
/// In etcd's notation, where an empty end means one key.
const RANGES: [(&str, &str); 5] = [("a", ""), ("c", ""), ("a", "c"), ("b", "d"), ("b", "e")];

/// A revision, a key, and its new value unless it is gone.
type Written = (Revision, Bytes, Option<Bytes>);

/// Changes some keys, or pushes older changes out of the history.
fn write(client: &mut Client, dice: &mut Dice, log: &mut Vec<Written>) {
    let key = dice.pick(&KEYS);
    let next = client.revision() + 1;
    // A node remembers the values of small dropped changes only.
    let value = Bytes::from(vec![next as u8; dice.pick(&[1, 1, 500])]);
    match dice.below(10) {
        0 | 1 if client.replica.read(key).is_some() => {
            client.run(delete(Keys::one(key))).unwrap();
            log.push((next, key.into(), None));
        }
        0..3 => {
            client.run(put(key, value.clone())).unwrap();
            log.push((next, key.into(), Some(value)));
        }
        3 => {
            let keys = ["b", "c"];
            client.run(all(keys.map(|key| put(key, value.clone())).into())).unwrap();
            log.extend(keys.map(|key| (next, Bytes::from(key), Some(value.clone()))));
        }
        4 => {
            let lease = client.grant(0).unwrap();
            client.run(leased(key, value.clone(), lease)).unwrap();
            client.replica.at.time_ms += 10_001;
            client.replica.apply(&Command::Expire);
            log.push((next + 1, key.into(), Some(value)));
            log.push((next + 2, key.into(), None));
        }
        5 => {
            // A large value makes this change the last that the history drops: the boundary case.
            let value = Bytes::from(vec![0; 40_000]);
            client.run(put(key, value.clone())).unwrap();
            log.push((next, key.into(), Some(value)));
        }
        _ => _ = client.run(put("other", vec![0; 20_000])).unwrap(),
    }
}

/// Polls a watch to its end. Returns the changes, and whether the store reported lost history.
fn follow(client: &Client, mut watch: Watch) -> (Vec<Written>, bool) {
    let mut seen = Vec::new();
    loop {
        let page = match client.watch(watch.clone()) {
            None => return (seen, false),
            Some(Reply::Forgotten(_)) => return (seen, true),
            Some(Reply::Changes(page)) => page,
            Some(other) => panic!("{other:?}"),
        };
        assert!(page.next > watch.from);
        watch.from = page.next;
        seen.extend(page.changes.into_iter().map(|it| match it.now {
            Changed::Put { value, .. } => (it.revision, it.key, Some(value)),
            Changed::Deleted | Changed::Expired => (it.revision, it.key, None),
        }));
    }
}

fn check_watches(client: &Client, log: &[Written], from: Revision) {
    let events = client.replica.kv.complete_events();
    let forgotten = events.history.as_ref().unwrap().forgotten();
    let later = &log[log.partition_point(|it| it.0 < from)..];
    for (start, end) in RANGES {
        let mut watch = match end {
            "" => Watch::key(start, from),
            _ => Watch::range(start, Some(end.into()), from),
        };
        watch.limit_bytes = from as u32 % 2;
        let is_watched = |it: &&Written| it.1 == start || it.1 > start && it.1 < end;
        let expected = Vec::from_iter(later.iter().filter(is_watched).cloned());
        let is_dropped = expected.first().is_some_and(|it| it.0 <= forgotten);
        let (seen, has_ended) = follow(client, watch.clone());
        assert!(
            seen == expected || has_ended && expected.starts_with(&seen),
            "a resumed watch misses a change: {watch:?}"
        );
        assert!(is_dropped || !has_ended, "ended for no reason: {watch:?}");

        let keys = Keys { key: start.into(), end: end.into() };
        let lacks = client.is_canceled(&keys, from);
        assert_eq!(lacks, is_dropped, "etcd's view of {watch:?}");
    }

    // The keys by which a node finds the waiting watches that it must wake.
    let mut told = Vec::new();
    if events.since(from - 1, &mut |key| told.push(key.to_vec())) {
        assert!(later.iter().all(|it| told.contains(&it.1.to_vec())));
    }
    if let Some(keys) = events.dropped_keys(from) {
        let dropped = later.iter().filter(|it| it.0 <= forgotten);
        assert!(keys.filter(|key| *key != b"other").eq(dropped.map(|it| &it.1[..])));
    }
}

#[test]
fn a_watch_from_any_position_gets_every_change_or_learns_of_the_loss() {
    for seed in 0..10 {
        let mut dice = Dice::new(seed);
        let mut client =
            Client::of(Replica::new(Limits { history_bytes: 64 << 10, ..Limits::default() }));
        client.replica.apply(&Command::Raise { cluster_version: 7 });
        let first = client.revision() + 1;
        let mut log = Vec::new();
        for _ in 0..4 {
            (0..5).for_each(|_| write(&mut client, &mut dice, &mut log));
            // A restart leaves only the stamps and the record of deletions.
            if dice.chance(600) {
                client.restart();
            }
            (first..=client.revision()).for_each(|from| check_watches(&client, &log, from));
        }
    }
}

#[test]
fn no_watch_resumes_across_a_deletion_that_was_dropped_before_the_upgrade_or_a_restore() {
    let mut client = Client::of(Replica::new(Limits { history_bytes: 1000, ..Limits::default() }));
    client.run(put("k", "v")).unwrap();
    client.run(delete(Keys::one("k"))).unwrap();
    let deleted = client.revision();
    client.run(put("other", vec![0; 2000])).unwrap();
    client.replica.apply(&Command::Raise { cluster_version: 7 });
    client.restart();
    assert_eq!(follow(&client, Watch::key("k", deleted)), (vec![], true));

    // The old cluster may have changed any key after its backup.
    let watch = Watch::key("k", client.revision() + 1);
    let restored = Client::of(client.replica.forked(1_800_000_000_000));
    assert_eq!(follow(&restored, watch), (vec![], true));
}
