//! Watches in and before the tail, against a list of all changes.

use super::*;
use crate::kv::history::History;
use crate::kv::history::resume::Resume;
use crate::kv::history::retention::Spare;
use crate::raft::tests::dice::Dice;
use crate::testkit::scaled;

const KEYS: [&str; 3] = ["a", "b", "c"];
const SIZE: usize = 60_000;
const NEEDS: [Detail; 3] = [Detail::NewState, Detail::BothStates, Detail::Whole];

/// A change with the lengths of its values.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Plain {
    revision: Revision,
    key: u8,
    now: Option<usize>,
    previous: Option<usize>,
}

impl Plain {
    fn of(event: Event) -> Self {
        let now = match event.now {
            Now::Value(value) => Some(value.len()),
            Now::Deleted | Now::Expired => None,
        };
        Self {
            revision: event.revision,
            key: event.key[0],
            now,
            previous: event.previous.map(|it| it.len()),
        }
    }

    fn cut_to(mut self, need: Detail) -> Self {
        self.previous = self.previous.filter(|_| need > Detail::NewState);
        self
    }
}

/// Adds a revision. Some have so many changes that they take several blocks.
fn write(history: &mut History, dice: &mut Dice, log: &mut Vec<(Position, Plain)>) {
    let revision = history.last() + 1;
    let count = dice.pick(&[1, 1, 2, 3, 40]);
    let key_len = dice.pick(&[1, 1, 1, 400]);
    let len = dice.pick(&[0, 0, 9000, 50_000]) / count;
    for skip in 0..count {
        let key = dice.pick(&KEYS).repeat(key_len);
        let [now, previous] = [800, 500].map(|chance| {
            let len = (len + dice.below(50)) as usize;
            dice.chance(chance)
                .then(|| Value::restored(vec![0; len], None))
        });
        let state = now
            .as_ref()
            .map_or(Now::Deleted, |it| Now::Value(it.by_ref()));
        let event = Event::new(
            revision,
            key.as_bytes(),
            state,
            previous.as_ref().map(Value::by_ref),
        );
        history.push(event);
        log.push((Position { revision, skip }, Plain::of(event)));
    }
    history.trim(SIZE);
}

fn check_bounds(history: &History) {
    let tail = &history.tail;
    let sum = |of: fn(&Dropped) -> usize| tail.blocks.iter().map(of).sum::<usize>();
    let whole = sum(|it| it.whole.as_ref().map_or(0, |block| block.weight()));
    let values = sum(|it| it.values.as_deref().map_or(0, bytes_of));
    let keys = sum(|it| it.keys.bytes());
    assert_eq!(
        [whole, values, keys],
        [tail.whole_bytes, tail.value_bytes, tail.key_bytes]
    );
    let excess_keys = keys.saturating_sub(SIZE / SHARE + tail.large.1);
    assert!(whole + excess_keys <= tail.room.saturating_sub(history.bytes()));
    assert!(values <= SIZE / SHARE);
}

/// Returns whether the watch gets a change that the history has dropped.
fn check_watch(history: &History, log: &[(Position, Plain)], watch: &Watch, need: Detail) -> bool {
    let from = watch.from;
    let own = log
        .iter()
        .filter(|(at, it)| *at >= from && watch.contains(&[it.key]));
    let expected = Vec::from_iter(own.map(|(at, it)| (*at, it.cut_to(need))));
    let is_dropped = expected
        .iter()
        .any(|(at, _)| at.revision <= history.forgotten());
    match history.resume(watch, from, need) {
        Resume::Lost => assert!(is_dropped, "ended for no reason: {watch:?}"),
        Resume::Unverified => assert!(from.revision <= history.tail.forgotten),
        Resume::Continue => {
            let later = history
                .in_blocks(from)
                .filter(|(_, it)| watch.contains(it.key));
            let found = history.tail.find(watch, from).chain(later);
            let found = found.map(|(at, it)| (at, Plain::of(it).cut_to(need)));
            assert_eq!(Vec::from_iter(found), expected, "a watch has a gap");
            if need == Detail::Whole && from.skip == 0 {
                let whole = history
                    .whole_since(from.revision)
                    .filter(|it| watch.contains(it.key));
                assert!(whole.map(Plain::of).eq(expected.iter().map(|it| it.1)));
            }
            return is_dropped;
        }
    }
    false
}

#[test]
fn a_watch_without_a_gap_gets_all_its_changes_with_their_values() {
    let mut served = [0; NEEDS.len()];
    for seed in 0..scaled(8, 100) {
        println!("seed {seed}");
        let mut dice = Dice::new(seed);
        let mut history = History::after(0);
        history.raise(0, 0);
        let mut log = Vec::new();
        let mut now_ms = 0;
        for last in 1..60_u64 {
            if dice.chance(seed % 4 * 200) {
                history.tail.note_watcher();
            }
            now_ms += dice.pick(&[0, 0, 0, 500, 1500]);
            let spare = Spare {
                replicated: 0,
                total: dice.pick(&[0, 100_000]),
            };
            history.tick(now_ms, SIZE, Some(spare), 0);
            // A watcher's copy makes the next change begin a block.
            let _copy = dice.chance(300).then(|| history.clone());
            write(&mut history, &mut dice, &mut log);
            check_bounds(&history);
            for key in KEYS {
                let revision = last - dice.below(last.min(20));
                let mut watch = Watch::prefix(key, revision);
                watch.from.skip = dice.pick(&[0, 0, 1, 30]);
                for (need, count) in NEEDS.into_iter().zip(&mut served) {
                    *count += usize::from(check_watch(&history, &log, &watch, need));
                }
                if let Some(keys) = history.dropped_keys(revision) {
                    let revisions = revision..=history.forgotten();
                    let dropped = log.iter().filter(|it| revisions.contains(&it.1.revision));
                    assert!(keys.map(|key| key[0]).eq(dropped.map(|it| it.1.key)));
                }
            }
        }
    }
    assert!(served[0] > served[2] && served[2] > 30, "{served:?}");
}
