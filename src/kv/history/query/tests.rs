use super::*;
use crate::kv::data::value::Value;
use crate::kv::history::retention::Spare;
use crate::raft::tests::dice::Dice;
use crate::testkit::scaled;

const KEYS: [&str; 3] = ["a", "b", "c"];
const VALUES: [Values; 2] = [Values::New, Values::NewAndPrevious];

fn events_of(history: History) -> Events {
    let last = history.last();
    Events {
        history: Some(history),
        ..Events::new(last, 0, 0, None, &Users::default(), &Feed::default())
    }
}

/// Ten transactions that each delete the same 1,000 keys. The first two are compacted.
fn events() -> Events {
    let mut history = History::after(0);
    for (revision, number) in (1..=10).flat_map(|it| (0..1000).map(move |key| (it, key))) {
        let key = format!("{:03}", number * 7 % 1000);
        history.push(Event::new(revision, key.as_bytes(), Now::Deleted, None));
    }
    history.trim(history.bytes() / 10 * 8);
    events_of(history)
}

#[test]
fn many_watches_do_not_each_scan_the_whole_history() {
    let events = events();
    for number in 0..1000 {
        let reply = events.answer_watch(&Watch::key(format!("{number:03}"), 3), None);
        assert!(matches!(reply, Some(Reply::Changes(it)) if it.changes.len() == 8));
    }
    assert!(events.lookup.read.load(Ordering::Relaxed) <= (INDEX_COST + 1) * 8000);
}

#[test]
fn indexed_watch_queries_match_unindexed_ones() {
    let (plain, indexed) = (events(), events());
    indexed.lookup.read.store(1 << 30, Ordering::Relaxed);
    for range in [
        Watch::key("500", 0),
        Watch::key("x", 0),
        Watch::prefix("12", 0),
        Watch::prefix("", 0),
        Watch::range("990", None, 0),
        Watch::range("7", Some("6".into()), 0),
    ] {
        for (revision, skip) in [(2, 0), (3, 0), (3, 500), (4, 5000), (10, 999), (11, 0)] {
            for (limit_bytes, looked) in [(0, None), (300, None), (1, Some(5))] {
                let watch =
                    Watch { from: Position { revision, skip }, limit_bytes, ..range.clone() };
                plain.lookup.read.store(0, Ordering::Relaxed);
                let expected = plain.answer_watch(&watch, looked);
                assert_eq!(indexed.answer_watch(&watch, looked), expected, "{watch:?}");
            }
        }
    }
}

/// Adds a revision. Some have so many changes that they take several blocks.
fn write(history: &mut History, dice: &mut Dice, log: &mut Vec<(Position, Change)>) {
    let revision = history.last() + 1;
    let count = dice.pick(&[1, 1, 2, 3, 40]);
    let key_len = dice.pick(&[1, 1, 1, 400]);
    let len = dice.pick(&[0, 0, 9000, 50_000]) / count;
    for skip in 0..count {
        let key = dice.pick(&KEYS).repeat(key_len);
        let [now, previous] = [800, 500].map(|chance| {
            let len = (len + dice.below(50)) as usize;
            dice.chance(chance).then(|| Value::restored(vec![0; len], None))
        });
        let state = now.as_ref().map_or(Now::Deleted, |it| Now::Value(it.by_ref()));
        let before = previous.as_ref().map(Value::by_ref);
        let event = Event::new(revision, key.as_bytes(), state, before);
        history.push(event);
        log.push((Position { revision, skip }, event.change(Values::NewAndPrevious)));
    }
}

/// Reads all pages of a watch. Returns whether it got them all, including a dropped change.
fn check_watch(events: &Events, log: &[(Position, Change)], mut watch: Watch) -> bool {
    let history = events.history.as_ref().unwrap();
    let from = watch.from;
    let own = log.iter().filter(|(at, it)| *at >= from && watch.contains(&it.key));
    let mut expected = Vec::from_iter(own.map(|(_, it)| it.clone()));
    if watch.values == Values::New {
        expected.iter_mut().for_each(|it| it.previous = None);
    }
    let has_dropped =
        |changes: &[Change]| changes.iter().any(|it| it.revision <= history.forgotten());
    // etcd watches read the blocks without pages.
    if history.gap(&watch, from.revision).is_none() {
        let all = history.for_watchers(from.revision, from.skip as usize);
        let own = all.filter(|it| watch.contains(it.key));
        assert!(own.map(|it| it.change(watch.values)).eq(expected.clone()));
    }
    let mut rest = &expected[..];
    while let Some(reply) = events.answer_watch(&watch, None) {
        let Reply::Changes(page) = reply else {
            let is_unknown = watch.from.revision <= history.compacted.forgotten();
            assert!(is_unknown || has_dropped(rest), "ended for no reason: {watch:?}");
            return false;
        };
        assert!(rest.starts_with(&page.changes), "a gap: {watch:?}");
        rest = &rest[page.changes.len()..];
        watch.from = page.next;
    }
    assert!(rest.is_empty(), "a gap at the end: {watch:?}");
    has_dropped(&expected)
}

#[test]
fn a_watch_without_a_gap_gets_all_its_changes_with_their_values() {
    let mut served = [0; VALUES.len()];
    for seed in 0..scaled(8, 100) {
        println!("seed {seed}");
        let mut dice = Dice::new(seed);
        let size = dice.pick(&[4000, 60_000, 60_000]);
        let mut history = History::after(0);
        history.raise(0, 0);
        let mut log = Vec::new();
        let mut now_ms = 0;
        for last in 1..60_u64 {
            now_ms += dice.pick(&[0, 0, 0, 500, 1500]);
            let spare = Spare { replicated: 0, total: dice.pick(&[0, 100_000]) };
            history.tick(now_ms, size, Some(spare), 0);
            // A watcher's copy makes the next change begin a block.
            let _copy = dice.chance(300).then(|| history.clone());
            write(&mut history, &mut dice, &mut log);
            history.trim(size);
            let room = (size * 3 / 2 + spare.total).saturating_sub(history.bytes());
            assert!(history.retained_bytes() <= room);
            assert!(!history.compacted.is_too_large(last, size));
            // While nobody reads, the node retains no blocks.
            if dice.chance(seed % 4 * 300) {
                continue;
            }
            let events = events_of(history.clone());
            for key in KEYS {
                let revision = last - dice.below(last.min(20));
                let mut watch = Watch::prefix(key, revision);
                watch.from.skip = dice.pick(&[0, 0, 1, 30]);
                watch.limit_bytes = dice.pick(&[0, 2000]);
                for (values, count) in VALUES.into_iter().zip(&mut served) {
                    watch.values = values;
                    *count += usize::from(check_watch(&events, &log, watch.clone()));
                }
                if revision > history.compacted.forgotten() {
                    let revisions = revision..=history.forgotten();
                    let dropped = log.iter().filter(|it| revisions.contains(&it.1.revision));
                    let keys = history.compacted.keys_since(revision);
                    assert!(keys.eq(dropped.map(|it| &it.1.key[..])));
                }
            }
        }
    }
    assert!(served.iter().all(|count| *count > 30), "{served:?}");
}

#[test]
fn a_watch_outlasts_many_large_changes_and_gets_the_pages_before_a_loss() {
    let large = Value::restored(vec![0; 10_000], None);
    for size in [4000, 100_000] {
        let mut history = History::after(0);
        for revision in 1..size as u64 / 100 {
            history.push(match revision {
                1 | 2 => Event::new(revision, b"a", Now::Deleted, None),
                _ => Event::new(revision, b"b", Now::Value(large.by_ref()), None),
            });
            history.trim(size);
        }
        let events = events_of(history);
        let reply = events.answer_watch(&Watch::key("a", 1), None);
        assert!(matches!(reply, Some(Reply::Changes(it)) if it.changes.len() == 2));
        let mut all = Watch::prefix("", 1);
        assert!(matches!(events.answer_watch(&all, None), Some(Reply::Forgotten(_))));
        all.limit_bytes = 1;
        assert!(matches!(events.answer_watch(&all, None), Some(Reply::Changes(_))));
    }
}
